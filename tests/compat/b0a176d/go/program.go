// A program of release 0.6 with middleware, batches and a durable function. It creates its namespace.
package main

import (
	"campanile"
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"sync/atomic"
	"time"
)

var (
	ctx, cancel = context.WithTimeout(context.Background(), 4*time.Minute)
	client      = must(campanile.NewClient(campanile.Config{Timeout: 90 * time.Second}))
	describe    = campanile.Task[int, string]{Name: "describe"}
	review      = campanile.Task[int, string]{Name: "review"}
	parked      atomic.Int32
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func equal[T any](found, expected T) {
	if !reflect.DeepEqual(found, expected) {
		panic(fmt.Sprintf("expected %v, found %v", expected, found))
	}
}

func newWorker() *campanile.Worker {
	worker := &campanile.Worker{
		Client: client, Queues: []string{"urgent", "shop"}, Weights: map[string]int{"urgent": 3}, OnError: func(error) {},
	}
	worker.Use(func(next campanile.Handler) campanile.Handler {
		return func(ctx context.Context, job *campanile.Job) (any, error) {
			output, err := next(ctx, job)
			if errors.Is(err, campanile.ErrParked) {
				parked.Add(1)
			}
			return output, err
		}
	})
	describe.Handle(worker, func(ctx context.Context, job *campanile.Job, number int) (string, error) {
		_, hasDeadline := ctx.Deadline()
		return fmt.Sprintf("%d %s %t %t", number, job.Labels["tenant"], job.IsLastAttempt, hasDeadline), nil
	})
	worker.HandleDurable("review", campanile.Typed(func(ctx context.Context, _ *campanile.Job, number int) (string, error) {
		text, err := describe.Call(ctx, "describe", number)
		if err != nil {
			return "", err
		}
		_, err = campanile.Wait[any](ctx, "approve", campanile.WaitOptions{Signal: "answer", Timeout: 10 * time.Millisecond})
		var failure *campanile.StepFailed
		if errors.As(err, &failure) && failure.Why != "" && campanile.WaitTimedOut(ctx, err) {
			return text[:1] + " " + failure.Step, nil
		}
		return "", err
	}), "removed")
	return worker
}

func addTenant(next campanile.Enqueuer) campanile.Enqueuer {
	return func(ctx context.Context, call *campanile.EnqueueCall) ([]*campanile.Triggered, error) {
		for _, job := range call.Jobs {
			job.Labels["tenant"] = "north"
			job.Apply(campanile.WithPriority(5))
		}
		return next(ctx, call)
	}
}

func jobs() {
	first := must(describe.EnqueueMany(ctx, client, []int{1, 2}, campanile.WithKey("list")))
	equal(must(describe.Result(ctx, client, first[0].RunID)), "1 north true true")
	equal(must(client.GetRun(ctx, first[0].RunID)).Priority, 5)
	again := must(describe.EnqueueMany(ctx, client, []int{2, 1}, campanile.WithKey("list")))
	equal([]string{again[1].RunID, again[0].RunID}, []string{first[0].RunID, first[1].RunID})
}

func main() {
	client.Use(addTenant)
	check(client.Do(ctx, campanile.Request{Method: "PUT", Path: "/v1/namespaces/" + os.Getenv("CAMPANILE_NAMESPACE")}, nil))
	must(client.PutTask(ctx, "describe", campanile.Definition{Queue: "urgent", MaxAttempts: 1, Timeout: time.Hour}))
	must(client.PutTask(ctx, "review", campanile.Definition{Queue: "shop", Durable: true, Calls: []string{"describe"}}))
	stopped := make(chan error)
	go func() { stopped <- newWorker().Run(ctx) }()
	jobs()
	equal(must(review.Result(ctx, client, must(review.Enqueue(ctx, client, 3)).RunID)), "3 approve")
	equal(parked.Load() > 0, true)
	cancel()
	check(<-stopped)
	fmt.Println("finished")
}
