package campanile

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

var errBroken = errors.New("broken")

func failingWith(err error) Handler {
	return func(context.Context, *Job) (any, error) { return nil, err }
}

// reportsOf returns what OnError has got about the ends of a run's attempts.
func (f *fixture) reportsOf(id string) []error {
	return slices.DeleteFunc(f.errors.all(), func(err error) bool { return !strings.Contains(err.Error(), id+` (task "job")`) })
}

func TestARunThatFailsForGoodIsReportedOnceWithItsCause(t *testing.T) {
	once := Definition{MaxAttempts: 1}
	brief := Definition{MaxAttempts: 1, Timeout: 3 * time.Second}
	noTimeToRetry := Definition{Fields: object{"deadline": "10m", "retry": object{"initial": "1h", "max": "1h"}}}
	briefWithNoTimeToRetry := Definition{Timeout: brief.Timeout, Fields: noTimeToRetry.Fields}
	stops, _, _ := untilStopped()
	hangs := func(context.Context, *Job) (any, error) { <-t.Context().Done(); return nil, nil }
	for name, c := range map[string]struct {
		definition Definition
		handler    Handler
		cause      string
	}{
		"error":                   {once, failingWith(errBroken), "for good: broken"},
		"permanent":               {Definition{}, failingWith(Permanent(errBroken)), "broken"},
		"panic":                   {once, func(context.Context, *Job) (any, error) { panic("broken") }, "endings_test.go"},
		"too large":               {Definition{}, returning(strings.Repeat("x", 600_000)), "invalid output"},
		"no JSON":                 {Definition{}, returning(make(chan int)), "invalid output"},
		"rejected":                {Definition{}, returning(nested(200)), "rejected the output"},
		"released":                {Definition{Fields: object{"delivery": "at_most_once"}}, failingWith(Release(0)), "released"},
		"error at the deadline":   {noTimeToRetry, failingWith(errBroken), "broken"},
		"timeout":                 {brief, stops, "timed out"},
		"hung":                    {brief, hangs, "timed out"},
		"timeout at the deadline": {briefWithNoTimeToRetry, stops, "timed out"},
	} {
		t.Run(name, func(t *testing.T) {
			f := setUp(t)
			c.definition.Queue = "jobs"
			f.putTask("job", c.definition)
			id := f.enqueue(nil)
			drain := f.start(&Worker{Default: c.handler})
			f.waitFor("the report", func() bool { return len(f.reportsOf(id)) > 0 })
			drain()
			reports := f.reportsOf(id)
			f.contains(reports[0], c.cause)
			f.equal([]any{len(reports), errors.Is(reports[0], ErrDeadRun)}, []any{1, true})
			f.contains("failed timed_out", must(f.client.WaitForRun(f.ctx, id)).State)
		})
	}
}

func TestAFailureThatIsRetriedIsNoDeadRun(t *testing.T) {
	f := setUp(t)
	id := f.enqueue(nil)
	drain := f.start(&Worker{Default: failingWith(errBroken)})
	f.ended(id, "failed")
	drain()
	var got []bool
	for _, err := range f.reportsOf(id) {
		got = append(got, errors.Is(err, errBroken), errors.Is(err, ErrDeadRun))
	}
	f.equal(got, []bool{true, false, true, true})
}

func TestACancellationIsNoFailure(t *testing.T) {
	for _, query := range []string{"", "?grace=1h"} {
		t.Run(query, func(t *testing.T) {
			f := setUp(t)
			f.putTask("job", Definition{Queue: "jobs", MaxAttempts: 1})
			handler, started, stopped := untilStopped()
			id := f.enqueue(nil)
			drain := f.start(&Worker{Lease: 6 * time.Second, Default: handler})
			receive(f, started)
			f.ok(f.client.Do(f.ctx, Request{Method: http.MethodPost, Path: runPath(id) + "/cancel" + query}, nil))
			receive(f, stopped)
			drain()
			f.equal(len(f.reportsOf(id)), 0)
		})
	}
}

func TestASuccessIsNoDeadRunIfAHeartbeatHearsOfItsEndFirst(t *testing.T) {
	f := setUp(t)
	f.putTask("job", Definition{Queue: "jobs", MaxAttempts: 1})
	var answers atomic.Bool
	client := f.connect(f.proxy(func(e *exchange) {
		if e.route == "completions" && !answers.Load() {
			e.loseResponse()
		}
		e.forward()
	}))
	id := f.enqueue(nil)
	leases := make(chan *lease, 1)
	drain := f.start(&Worker{Client: client, Lease: 6 * time.Second, Default: func(_ context.Context, job *Job) (any, error) {
		leases <- job.lease
		return nil, nil
	}})
	l := receive(f, leases)
	f.waitFor("the heartbeat", func() bool { return !l.session.holds(l) })
	answers.Store(true)
	drain()
	f.equal([]any{f.get(id).State, len(f.reportsOf(id))}, []any{"succeeded", 0})
}
