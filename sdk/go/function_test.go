package campanile

// tests/conformance has the rules of durable functions. These tests have what is particular to Go.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"runtime"
	"strings"
	"testing"
	"time"
)

// startFunction makes "job" a function with one attempt, and starts a worker for it.
func (f *fixture) startFunction(w *Worker, function func(ctx context.Context, payload string) (any, error)) func() {
	f.putTask("child", Definition{Queue: "children"})
	f.putTask("job", Definition{Queue: "jobs", MaxAttempts: 1, Durable: true, Calls: []string{"child"}})
	Task[string, any]{Name: "job"}.HandleDurable(w, func(ctx context.Context, _ *Job, payload string) (any, error) {
		return function(ctx, payload)
	})
	return f.start(w)
}

func (f *fixture) steps(run string) []stepRow {
	f.Helper()
	var page struct{ Items []stepRow }
	f.ok(f.client.Do(f.ctx, Request{Path: runPath(run) + "/steps?limit=1000"}, &page))
	return page.Items
}

// record is a body that adds its input to the list, and returns it.
func (l *list[T]) record(_ context.Context, input T, _ string) (T, error) {
	l.add(input)
	return input, nil
}

func TestCarelessCodeAndMiddlewareCannotFailOrRefundARunThatParks(t *testing.T) {
	f := setUp(t)
	var refunds list[string]
	var seen list[bool]
	w := &Worker{}
	w.Use(func(next Handler) Handler {
		return func(ctx context.Context, job *Job) (any, error) {
			output, err := next(ctx, job)
			seen.add(errors.Is(err, ErrParked))
			if err != nil {
				output, err = next(ctx, job)
			}
			return output, Permanent(err)
		}
	})
	f.startFunction(w, func(ctx context.Context, then string) (any, error) {
		if err := Sleep(ctx, "rest", 0); err != nil {
			RunStep(ctx, "refund", refunds.record, then)
			switch then {
			case "panic":
				panic(err)
			case "exit":
				runtime.Goexit()
			}
			return "refunded", nil
		}
		return "shipped", nil
	})
	for _, then := range []string{"return", "panic", "exit"} {
		f.equal(string(f.ended(f.enqueue(then), "succeeded").Output), `"shipped"`)
	}
	f.equal(refunds.all(), []string(nil))
	f.equal(seen.all(), []bool{true, false, true, false, false})
	f.equal(f.errors.all(), []error(nil))
}

func brokenBody(_ context.Context, how, _ string) (any, error) {
	switch how {
	case "panic":
		panic("no card")
	case "exit":
		runtime.Goexit()
	case "private":
		return struct{ id int }{7}, nil
	case "foreign":
		return nil, &StepFailed{"other", "declined"}
	}
	return nil, errors.New("")
}

func TestABrokenBodyLeavesItsStepInDoubt(t *testing.T) {
	f := setUp(t)
	w := &Worker{}
	w.Use(func(next Handler) Handler {
		return func(ctx context.Context, job *Job) (any, error) {
			next(ctx, job)
			return "swallowed", nil
		}
	})
	f.startFunction(w, func(ctx context.Context, how string) (any, error) {
		if _, err := RunStep(ctx, "charge", brokenBody, how); err == nil || errors.As(err, new(*StepFailed)) {
			t.Errorf("%s: the function got %v", how, err)
		}
		return nil, nil
	})
	for how, why := range map[string]string{
		"panic": "panic: no card", "exit": "Goexit", "private": "result would arrive empty", "foreign": "declined", "mute": "failed",
	} {
		run := f.ended(f.enqueue(how), "failed")
		f.contains(run.Attempts[0].Error, `step "charge"`)
		f.equal(strings.Contains(run.Stack, "brokenBody"), how == "panic" || how == "exit")
		step := f.steps(run.ID)[0]
		f.contains(step.Why, why)
		f.equal(step.IsInDoubt, true)
	}
}

func TestAStepInAGoroutineFailsTheRunAndKeepsItsResult(t *testing.T) {
	f := setUp(t)
	var bodies list[int]
	f.startFunction(&Worker{}, func(ctx context.Context, then string) (any, error) {
		started := make(chan struct{})
		go RunStep(ctx, "first", func(ctx context.Context, input int, _ string) (int, error) {
			close(started)
			f.waitFor("the stop", func() bool { return ctx.Value(journalKey{}).(*journal).stopped() != nil })
			return input, nil
		}, 1)
		if <-started; then == "step" {
			RunStep(ctx, "second", bodies.record, 2)
		}
		return nil, nil
	})
	for then, why := range map[string]string{"step": `"second": step "first" has not ended`, "return": `before step "first"`} {
		run := f.ended(f.enqueue(then), "failed")
		f.contains(run.Attempts[0].Error, why)
		f.equal(string(f.steps(run.ID)[0].Output), "1")
	}
	f.equal(bodies.all(), []int(nil))
}

func TestAStepNeedsTheContextOfARunningFunction(t *testing.T) {
	f := setUp(t)
	contexts := make(chan context.Context, 2)
	f.startFunction(&Worker{}, func(ctx context.Context, payload string) (any, error) {
		if contexts <- ctx; payload == "background" {
			Sleep(context.Background(), "rest", time.Hour)
		}
		return nil, nil
	})
	f.ended(f.enqueue(""), "succeeded")
	f.equal(Sleep(receive(f, contexts), "late", time.Hour), errClosed)
	f.contains(f.ended(f.enqueue("background"), "failed").Attempts[0].Error, "HandleDurable")
}

func TestAllTakesMoreStepsThanOneRequest(t *testing.T) {
	f := setUp(t)
	child := Task[int, int]{Name: "child"}
	w := &Worker{Queues: []string{"jobs", "children"}, Concurrency: 100}
	child.Handle(w, func(_ context.Context, _ *Job, n int) (int, error) { return 2 * n, nil })
	var bodies list[int]
	f.startFunction(w, func(ctx context.Context, _ string) (any, error) {
		var called, ran [maxSteps + 1]int
		var branches []Branch
		for n := range called {
			branches = append(branches, child.CallInto(&called[n], fmt.Sprint("call-", n), n))
			branches = append(branches, RunInto(&ran[n], fmt.Sprint("run-", n), bodies.record, n))
		}
		err := All(ctx, branches...)
		return []int{called[1], called[maxSteps], ran[1], ran[maxSteps]}, err
	})
	f.equal(string(f.ended(f.enqueue(""), "succeeded").Output), "[2,500,1,250]")
	f.equal(len(bodies.all()), maxSteps+1)
}

func TestRunsShareARequestAndARefusedItemFailsOnlyItsOwn(t *testing.T) {
	f := setUp(t)
	sessions := make(chan *session, 3)
	proceed := make(chan struct{})
	var sizes list[int]
	w := &Worker{Concurrency: 3, Lease: time.Minute, Client: f.connect(f.proxy(func(e *exchange) {
		if e.route == "steps" {
			sizes.add(strings.Count(e.body, `"token"`))
			if receive(f, proceed); strings.Contains(e.body, "spoiled") {
				e.refuse(http.StatusBadRequest, "invalid_json")
				return
			}
		}
		e.forward()
	}))}
	f.startFunction(w, func(ctx context.Context, payload string) (any, error) {
		sessions <- ctx.Value(journalKey{}).(*journal).lease.session
		return RunStep(ctx, "echo", new(list[string]).record, payload)
	})
	f.enqueue("first")
	f.waitFor("the first request", func() bool { return len(sizes.all()) == 1 })
	good := f.enqueue("good")
	bad := f.enqueue("spoiled")
	queue := &receive(f, sessions).steps
	f.waitFor("two waiting items", func() bool {
		queue.mu.Lock()
		defer queue.mu.Unlock()
		return len(queue.waiting) == 2
	})
	close(proceed)
	f.equal(string(f.ended(good, "succeeded").Output), `"good"`)
	f.contains(f.ended(bad, "failed").Attempts[0].Error, `step "echo"`)
	f.equal(sizes.all(), []int{1, 2, 1, 1})
}

func TestADrainReleasesAFunctionAtItsNextStep(t *testing.T) {
	f := setUp(t)
	var bodies list[int]
	drain := f.startFunction(&Worker{DrainTimeout: time.Nanosecond}, func(ctx context.Context, _ string) (any, error) {
		RunStep(ctx, "first", bodies.record, 1)
		<-ctx.Done()
		return RunStep(context.WithoutCancel(ctx), "second", bodies.record, 2)
	})
	run := f.enqueue("")
	f.waitFor("the first body", func() bool { return len(bodies.all()) == 1 })
	drain()
	f.equal(f.get(run).State, "pending")
	f.equal(bodies.all(), []int{1})
}

func TestAKeyDoesNotDependOnGoTypes(t *testing.T) {
	input := struct {
		Z uint64
		A json.RawMessage
		M string
	}{1<<63 + 1, json.RawMessage(`{"b": 1e2, "a": -0.0}`), "\u2028" + `\u2028`}
	want := `{"A":{"a":0,"b":100},"M":"` + "\u2028" + `\\u2028","Z":9223372036854775809}`
	(&fixture{T: t}).equal(must(canonicalJSON(input)), want)
}

func TestABodyThatReturnsNoErrorAfterItSawADrainHasNotSucceeded(t *testing.T) {
	f := setUp(t)
	started := make(chan struct{})
	drain := f.startFunction(&Worker{DrainTimeout: time.Millisecond}, func(ctx context.Context, _ string) (any, error) {
		return RunStep(ctx, "export", func(ctx context.Context, _ int, _ string) (string, error) {
			close(started)
			<-ctx.Done()
			return "half", nil
		}, 1)
	})
	id := f.enqueue("")
	receive(f, started)
	drain()
	f.equal([]any{f.get(id).State, f.steps(id)[0].IsInDoubt}, []any{"pending", true})
}

func TestOnlyAStarIsSpecialInTheNameOfAChangedStep(t *testing.T) {
	changed := newChangedSteps([]string{"llm-*", "a.b[1]", "*/end*"})
	for step, want := range map[string]bool{
		"llm-": true, "llm-4/é": true, "my-llm-4": false, "a.b[1]": true, "axb1": false, "a.b[1]c": false, "x/y/end": true,
	} {
		if changed.has(step) != want {
			t.Errorf("%q: want %v", step, want)
		}
	}
}

func TestAFullJournalNamesItsLimit(t *testing.T) {
	f := setUp(t)
	var bodies list[int]
	f.startFunction(&Worker{}, func(ctx context.Context, _ string) (any, error) {
		large := func(_ context.Context, number int, _ string) (string, error) {
			bodies.add(number)
			return strings.Repeat("x", 500<<10), nil
		}
		for number := 0; ; number++ {
			if _, err := RunStep(ctx, fmt.Sprint("part-", number), large, number); err != nil {
				return nil, err
			}
		}
	})
	reason := f.ended(f.enqueue(""), "failed").Attempts[0].Error
	f.contains(reason, "its 33 steps have reached its limit of 16 MiB: store large values elsewhere, and pass references")
	f.equal(len(bodies.all()), 33)
	f.contains(journalFull("next", maxJournalSteps), "limit of 10000 steps: split the items into chunks")
}
