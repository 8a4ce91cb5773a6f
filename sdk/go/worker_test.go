package campanile

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func returning(output any) Handler {
	return func(context.Context, *Job) (any, error) { return output, nil }
}

// untilStopped returns a handler that reports its start and then why its context ended.
func untilStopped() (Handler, chan *Job, chan error) {
	started := make(chan *Job, 10)
	stopped := make(chan error, 10)
	return func(ctx context.Context, job *Job) (any, error) {
		started <- job
		<-ctx.Done()
		stopped <- context.Cause(ctx)
		return nil, ctx.Err()
	}, started, stopped
}

func TestInvalidSettingsAreRefused(t *testing.T) {
	f := setUp(t)
	for reason, change := range map[string]func(*Worker){
		"Client":      func(w *Worker) { w.Client = nil },
		"Queues":      func(w *Worker) { w.Queues = nil },
		"Concurrency": func(w *Worker) { w.Concurrency = -1 },
		"Lease":       func(w *Worker) { w.Lease = 30 },
		"Weights":     func(w *Worker) { w.Weights = map[string]int{"other": 1} },
		"1 to 100":    func(w *Worker) { w.Weights = map[string]int{"jobs": 0} },
		"no handler":  func(w *Worker) { w.Default = nil },
	} {
		worker := &Worker{Client: f.client, Queues: []string{"jobs"}, Default: returning(nil)}
		change(worker)
		f.contains(worker.Run(f.ctx), reason)
	}
}

func TestHowAHandlerEndsDecidesTheResult(t *testing.T) {
	f := setUp(t)
	broken := errors.New("broken")
	cases := map[string]struct {
		handler  func() (any, error)
		attempts int
		reason   string
	}{
		"error":      {func() (any, error) { return nil, broken }, 2, "broken"},
		"long error": {func() (any, error) { return nil, errors.New(strings.Repeat("é", 1<<20) + "end") }, 2, "éend"},
		"permanent":  {func() (any, error) { return nil, fmt.Errorf("outer: %w", Permanent(broken)) }, 1, "outer: broken"},
		"panic":      {func() (any, error) { panic("at the disco") }, 2, "panic: at the disco"},
		"nil error":  {func() (any, error) { return nil, (*RunError)(nil) }, 2, "nil pointer"},
		"Goexit":     {func() (any, error) { runtime.Goexit(); return nil, nil }, 2, "Goexit"},
		"no JSON":    {func() (any, error) { return make(chan int), nil }, 1, "invalid output"},
		"too large":  {func() (any, error) { return strings.Repeat("x", 512<<10), nil }, 1, "the limit is 524288"},
		"too deep":   {func() (any, error) { return nested(200), nil }, 1, "rejected the output"},
		"not UTF-8":  {func() (any, error) { return json.RawMessage("\"\xff\""), nil }, 1, "rejected the output"},
	}
	runs := map[string]string{}
	for name := range cases {
		runs[name] = f.enqueue(name)
	}
	good := f.enqueue("good")
	f.start(&Worker{Concurrency: 20, Default: Typed(func(_ context.Context, _ *Job, name string) (any, error) {
		if name == "good" {
			return strings.Repeat("<", 500<<10), Permanent(nil)
		}
		return cases[name].handler()
	})})
	f.ended(good, "succeeded")
	for name, c := range cases {
		run := f.ended(runs[name], "failed")
		f.contains(&RunError{run}, c.reason)
		f.equal([]any{name, len(run.Attempts)}, []any{name, c.attempts})
	}
	f.contains(f.get(runs["panic"]).Stack, "worker_test.go")
	f.waitForError("at the disco")
}

func nested(depth int) json.RawMessage {
	return json.RawMessage(strings.Repeat("[", depth) + strings.Repeat("]", depth))
}

func TestAHandlerPostponesItsRun(t *testing.T) {
	f := setUp(t)
	later := f.enqueue("later")
	released := f.enqueue("release")
	f.start(&Worker{Default: Typed(func(_ context.Context, _ *Job, action string) (any, error) {
		if action == "later" {
			return nil, RetryAfter(errors.New("busy"), 1000*time.Hour)
		}
		return nil, Release(2 * time.Hour)
	})})
	for id, attempts := range map[string]int{later: 1, released: 0} {
		f.waitFor("a long delay", func() bool {
			var why struct{ Until time.Time }
			f.ok(f.client.Do(f.ctx, Request{Path: runPath(id) + "/why"}, &why))
			return time.Until(why.Until) > time.Hour
		})
		f.equal(len(f.get(id).Attempts), attempts)
	}
}

func TestAHandlersCallsContinueItsTrace(t *testing.T) {
	f := setUp(t)
	const traceID = "4bf92f3577b34da6a3ce929d0e0e4736"
	f.start(&Worker{Concurrency: 2, Default: func(ctx context.Context, job *Job) (any, error) {
		if job.Payload == nil {
			return job.Traceparent + " " + job.Tracestate, nil
		}
		return anyJob.Result(ctx, f.client, must(anyJob.Enqueue(ctx, f.client, nil)).RunID)
	}})
	job := must(anyJob.Enqueue(WithTrace(f.ctx, "00-"+traceID+"-00f067aa0ba902b7-01", "a=1"), f.client, "parent"))
	output := string(f.ended(job.RunID, "succeeded").Output)
	f.contains(output, traceID)
	f.contains(output, " a=1")
}

func TestStepsAndUndosGoToTheirHandlers(t *testing.T) {
	f := setUp(t)
	queue := object{"queue": object{"name": "jobs"}}
	f.putTask("order", Definition{Fields: object{"target": object{"workflow": object{"steps": object{
		"charge": object{"target": queue, "undo": object{"target": queue}},
		"ship":   object{"task": "job", "needs": []string{"charge"}},
	}}}}})
	var calls list[string]
	record := func(name string, err error) Handler {
		return func(_ context.Context, job *Job) (any, error) { calls.add(name + " " + job.Step.Name); return nil, err }
	}
	worker := &Worker{}
	worker.HandleStep("order", "charge", record("step", nil))
	worker.HandleUndo("order", "charge", record("undo", nil))
	worker.Handle("job", record("task", Permanent(errors.New("no stock"))))
	f.start(worker)
	f.ended(f.enqueueTo("order", nil), "failed")
	f.equal(calls.all(), []string{"step charge", "task ship", "undo charge"})
}

func TestARunWithoutAHandlerWaitsForAnotherWorker(t *testing.T) {
	f := setUp(t)
	id := f.enqueue(nil)
	old := &Worker{}
	next := &Worker{}
	old.Handle("other", returning("old"))
	next.Handle("job", returning("next"))
	f.start(old)
	f.waitForError(`no handler for task "job"`)
	f.start(next)
	run := f.ended(id, "succeeded")
	f.equal([]any{string(run.Output), len(run.Attempts)}, []any{`"next"`, 1})
}

func TestACancellationEndsTheContext(t *testing.T) {
	f := setUp(t)
	handler, started, stopped := untilStopped()
	f.start(&Worker{Concurrency: 2, Lease: 6 * time.Second, Default: handler})
	for _, query := range []string{"", "?grace=1h"} {
		id := f.enqueue(nil)
		receive(f, started)
		f.ok(f.client.Do(f.ctx, Request{Method: http.MethodPost, Path: runPath(id) + "/cancel" + query}, nil))
		f.equal(errors.Is(receive(f, stopped), ErrCancelled), true)
		f.ended(id, "cancelled")
	}
}

func TestAnAttemptEndsAtItsTimeout(t *testing.T) {
	f := setUp(t)
	f.putTask("job", Definition{Queue: "jobs", Timeout: 4 * time.Second, MaxAttempts: 1})
	handler, _, stopped := untilStopped()
	f.start(&Worker{Default: handler})
	f.ended(f.enqueue(nil), "timed_out")
	cause := receive(f, stopped)
	f.equal([]bool{errors.Is(cause, context.DeadlineExceeded), errors.Is(cause, ErrLeaseLost)}, []bool{true, true})
	f.waitForError("the attempt has timed out after")
}

func TestAHandlerThatReturnsNoErrorAfterADrainIsReleasedIfItCanHaveSeenIt(t *testing.T) {
	f := setUp(t)
	ways := map[string]func(ctx context.Context, stopped <-chan struct{}) any{
		"done":   func(ctx context.Context, _ <-chan struct{}) any { return <-ctx.Done() },
		"err":    func(ctx context.Context, stopped <-chan struct{}) any { <-stopped; return ctx.Err() != nil },
		"cause":  func(ctx context.Context, stopped <-chan struct{}) any { <-stopped; return context.Cause(ctx) != nil },
		"unseen": func(ctx context.Context, stopped <-chan struct{}) any { <-stopped; return ctx.Value(jobKey{}) != nil },
	}
	started := make(chan struct{}, len(ways))
	handler := Typed(func(ctx context.Context, job *Job, way string) (any, error) {
		started <- struct{}{}
		return ways[way](ctx, job.lease.ctx.Done()), nil
	})
	drain := f.start(&Worker{Concurrency: len(ways), DrainTimeout: time.Millisecond, Default: handler})
	runs := map[string]string{}
	for way := range ways {
		runs[way] = f.enqueue(way)
		receive(f, started)
	}
	drain()
	states := map[string]string{}
	for way, id := range runs {
		states[way] = f.get(id).State
	}
	f.equal(states, map[string]string{"done": "pending", "err": "pending", "cause": "pending", "unseen": "succeeded"})
}

func TestASuccessAfterTheTimeoutIsATimeout(t *testing.T) {
	f := setUp(t)
	f.putTask("job", Definition{Queue: "jobs", Timeout: 2 * time.Second, MaxAttempts: 1})
	f.start(&Worker{Default: func(_ context.Context, job *Job) (any, error) {
		<-job.lease.ctx.Done()
		return "late", nil
	}})
	f.contains(f.ended(f.enqueue(nil), "timed_out").Attempts[0].Error, "the attempt has timed out after")
}

func TestAHandlerThatIgnoresItsContextLosesItsSlot(t *testing.T) {
	f := setUp(t)
	hung := f.enqueue("hang")
	following := f.enqueue(nil)
	started := make(chan struct{})
	drain := f.start(&Worker{Lease: 6 * time.Second, Default: func(_ context.Context, job *Job) (any, error) {
		if job.RunID == hung {
			close(started)
			<-f.Context().Done()
		}
		return nil, nil
	}})
	receive(f, started)
	must(f.client.CancelRun(f.ctx, hung))
	f.ended(following, "succeeded")
	drain()
	f.equal(f.countErrors("ignores its context"), 1)
}

func TestADrainReleasesARunWithItsCheckpoint(t *testing.T) {
	f := setUp(t)
	id := f.enqueue(nil)
	wait, started, stopped := untilStopped()
	saved := make(chan error, 1)
	drain := f.start(&Worker{DrainTimeout: time.Millisecond, Default: func(ctx context.Context, job *Job) (any, error) {
		defer func() { saved <- job.SaveCheckpoint(7) }()
		return wait(ctx, job)
	}})
	job := receive(f, started)
	f.contains(job.SaveCheckpoint(nil), "null")
	f.equal(asError(job.SaveCheckpoint(nested(200))).Code != "", true)
	drain()
	f.equal(receive(f, stopped), ErrShutdown)
	f.ok(receive(f, saved))
	f.equal(errors.Is(job.SaveCheckpoint(8), ErrLeaseLost), true)

	f.start(&Worker{Default: func(_ context.Context, job *Job) (any, error) {
		var step int
		err := job.LoadCheckpoint(&step)
		return step, err
	}})
	run := f.ended(id, "succeeded")
	f.equal([]any{string(run.Output), len(run.Attempts)}, []any{"7", 1})
}

func TestADrainEndsWithoutTheCluster(t *testing.T) {
	f := setUp(t)
	f.enqueue(nil)
	var isAway atomic.Bool
	client := f.connect(f.proxy(func(e *exchange) {
		if isAway.Load() {
			panic(http.ErrAbortHandler)
		}
		e.forward()
	}))
	handler, started, stopped := untilStopped()
	drain := f.start(&Worker{Client: client, Lease: 4 * time.Second, Default: handler})
	receive(f, started)
	isAway.Store(true)
	drain()
	f.equal(errors.Is(receive(f, stopped), ErrLeaseLost), true)
}

func TestAJobHasItsLabelsAndKnowsItsLastAttempt(t *testing.T) {
	f := setUp(t)
	f.start(&Worker{Default: func(ctx context.Context, job *Job) (any, error) {
		deadline, _ := ctx.Deadline()
		return nil, fmt.Errorf("%v %v %v", job.Labels, job.IsLastAttempt, time.Until(deadline).Round(time.Hour))
	}})
	attempts := f.ended(f.enqueue(nil, WithLabel("a", "1")), "failed").Attempts
	f.equal([]string{attempts[0].Error, attempts[1].Error}, []string{"map[a:1] false 24h0m0s", "map[a:1] true 24h0m0s"})
}

func TestQueuesTakeTurnsByWeight(t *testing.T) {
	for want, weights := range map[string]map[string]int{"aaaabbbb": nil, "abababab": {}, "babbbaaa": {"b": 3}} {
		t.Run(want, func(t *testing.T) {
			f := setUp(t)
			queues := []string{"a", "b"}
			for _, name := range queues {
				f.putTask(name, Definition{Queue: name, MaxAttempts: 1}) // So no claim gets runs ahead.
				must(Task[any, any]{Name: name}.EnqueueMany(f.ctx, f.client, make([]any, 4)))
			}
			var served list[string]
			f.start(&Worker{Queues: queues, Weights: weights, Default: func(_ context.Context, job *Job) (any, error) {
				served.add(job.Queue)
				return nil, nil
			}})
			f.waitFor("all jobs", func() bool { return len(served.all()) == len(want) })
			f.equal(strings.Join(served.all(), ""), want)
		})
	}
}

func TestWeightsCountRunsAndNotClaims(t *testing.T) {
	turns := must(newTurns([]string{"a", "b"}, map[string]int{}))
	served := map[string]int{}
	for claim := range 400 {
		runs := []int{1, 99}[claim%2]
		first := turns.order()[0]
		turns.charge(first, runs)
		served[first] += runs
	}
	if max(served["a"], served["b"]) > 10_000+99 {
		t.Errorf("equal weights served %v", served)
	}
}

func TestAStepsNameAloneSelectsNoHandler(t *testing.T) {
	worker := &Worker{}
	worker.Handle("charge", returning(nil))
	for _, task := range []string{"order", "other"} {
		if handler, _ := worker.find(&Job{Task: task, Step: &Step{Workflow: "order", Name: "charge"}}); handler != nil {
			t.Errorf("a step of the task %q got the handler of another task", task)
		}
	}
}

func TestThrottledWithoutADelayCostsNoAttempt(t *testing.T) {
	f := setUp(t)
	var attempts list[int]
	f.start(&Worker{Default: func(_ context.Context, job *Job) (any, error) {
		if attempts.add(job.Attempt); len(attempts.all()) < 3 {
			return nil, fmt.Errorf("embedding: %w", Throttled(-time.Second))
		}
		return nil, nil
	}})
	f.ended(f.enqueue(nil), "succeeded")
	f.equal(attempts.all(), []int{1, 1, 1})
	f.equal(f.errors.all(), []error(nil))
}
