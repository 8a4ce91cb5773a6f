package campanile

import (
	"context"
	"errors"
	"fmt"
	"testing"
)

func TestMiddlewareSurroundsEachJob(t *testing.T) {
	f := setUp(t)
	var calls list[string]
	worker := &Worker{}
	worker.Handle("job", func(context.Context, *Job) (any, error) { return nil, errors.New("broken") })
	for _, name := range []string{"outer", "inner"} {
		worker.Use(func(next Handler) Handler {
			return func(ctx context.Context, job *Job) (any, error) {
				if job.Attempt == 1 {
					panic("in " + name)
				}
				calls.add(name)
				output, err := next(ctx, job)
				calls.add(fmt.Sprint(name, " ", err))
				return output, err
			}
		})
	}
	f.start(worker)
	attempts := f.ended(f.enqueue(nil), "failed").Attempts
	f.equal([]string{attempts[0].Error, attempts[1].Error}, []string{"panic: in outer", "broken"})
	f.equal(calls.all(), []string{"outer", "inner", "inner broken", "outer broken"})
}

func TestMiddlewareSurroundsEachEnqueue(t *testing.T) {
	f := setUp(t)
	var calls []string
	twice := func(next Enqueuer) Enqueuer {
		return func(ctx context.Context, call *EnqueueCall) ([]*Triggered, error) {
			next(ctx, call)
			stored, err := next(ctx, call)
			calls = append(calls, fmt.Sprint(call.Task, " ", len(stored), " ", ErrorCode(err)))
			return stored, err
		}
	}
	f.client.Use(twice, func(next Enqueuer) Enqueuer {
		return func(ctx context.Context, call *EnqueueCall) ([]*Triggered, error) {
			for _, job := range call.Jobs {
				job.Labels["payload"] = fmt.Sprint(job.Payload)
				job.Apply(WithPriority(9))
			}
			return next(ctx, call)
		}
	})
	f.equal(f.get(f.enqueue(1)).Labels, map[string]string{"payload": "1"})
	run := f.get(must(anyJob.EnqueueMany(f.ctx, f.client, []any{2, 3}, WithLabel("a", "b")))[0].RunID)
	f.equal([]any{run.Labels, run.Priority, f.countRuns()}, []any{map[string]string{"a": "b", "payload": "2"}, 9, 3})
	Task[any, any]{Name: "missing"}.Enqueue(f.ctx, f.client, nil)
	f.equal(calls, []string{"job 1 ", "job 2 ", "missing 1 task_not_found"})
}

func TestAFaultyMiddlewareStoresNothing(t *testing.T) {
	f := setUp(t)
	for reason, faulty := range map[string]func(Enqueuer, *EnqueueCall) ([]*Triggered, error){
		"no tenant": func(Enqueuer, *EnqueueCall) ([]*Triggered, error) { return nil, errors.New("no tenant") },
		"neither":   func(Enqueuer, *EnqueueCall) ([]*Triggered, error) { return nil, nil },
		"same number": func(next Enqueuer, call *EnqueueCall) ([]*Triggered, error) {
			call.Jobs = call.Jobs[1:]
			return next(f.ctx, call)
		},
	} {
		client := f.connect(node.Endpoints...)
		client.Use(func(next Enqueuer) Enqueuer {
			return func(_ context.Context, call *EnqueueCall) ([]*Triggered, error) { return faulty(next, call) }
		})
		_, err := anyJob.Enqueue(f.ctx, client, 1)
		f.contains(err, reason)
		_, err = anyJob.EnqueueMany(f.ctx, client, []any{1, 2})
		f.contains(err, reason)
	}
	f.equal(f.countRuns(), 0)
}
