// A program written for the Go SDK of release 0.4. It creates its namespace.
package main

import (
	"campanile"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"reflect"
	"strings"
	"sync/atomic"
	"time"
)

type Order struct{ ID int }

var (
	ctx, cancel = context.WithTimeout(context.Background(), 4*time.Minute)
	client      = must(campanile.NewClient(campanile.Config{Timeout: 90 * time.Second}))
	mail        = campanile.Task[Order, int]{Name: "mail"}
	export      = campanile.Task[any, int]{Name: "export"}
	broken      = campanile.Task[any, any]{Name: "broken"}
	undone      atomic.Int32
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
		Client: client, Queues: []string{"shop"}, Concurrency: 4, Lease: time.Minute, DrainTimeout: time.Minute,
		Name: "w", Labels: map[string]string{"zone": "eu"}, OnError: func(error) {},
		Default: func(context.Context, *campanile.Job) (any, error) {
			return nil, campanile.Permanent(errors.New("no paper"))
		},
	}
	logger := slog.New(campanile.NewLogHandler(slog.DiscardHandler, nil))
	mail.Handle(worker, func(ctx context.Context, job *campanile.Job, order Order) (int, error) {
		job.Log("mailing", order.ID)
		job.Logf("attempt %d", job.Attempt)
		logger.WarnContext(ctx, "no stamp")
		return order.ID, nil
	})
	worker.Handle("export", campanile.Typed(func(_ context.Context, job *campanile.Job, _ any) (int, error) {
		page := 0
		check(job.LoadCheckpoint(&page))
		check(job.SaveCheckpoint(page + 1))
		job.SetProgress(0.5)
		return job.Attempt, []error{campanile.Release(0), campanile.RetryAfter(errors.New("busy"), time.Millisecond), nil}[page]
	}))
	worker.HandleStep("trip", "book", func(_ context.Context, job *campanile.Job) (any, error) { return job.Step.Name, nil })
	worker.HandleUndo("trip", "book", func(context.Context, *campanile.Job) (any, error) { return undone.Add(1), nil })
	return worker
}

func tasks() {
	for _, name := range []string{"mail", "export", "broken"} {
		definition := campanile.Definition{Queue: "shop", Timeout: time.Hour, MaxAttempts: 3}
		equal(must(client.PutTask(ctx, name, definition)).Change, "created")
	}
	must(client.PutTask(ctx, "report", campanile.Definition{Queue: "idle", Cron: "0 0 6 1 1 * 2099", TimeZone: "Asia/Tokyo"}))
	must(client.PutTask(ctx, "report", campanile.Definition{Queue: "idle", Every: 24 * time.Hour}))
	equal(must(client.GetTask(ctx, "report")).Version, 2)
	check(client.DeleteTask(ctx, "report"))
	_, err := client.GetTask(ctx, "report")
	var refusal *campanile.Error
	equal(errors.As(err, &refusal) && refusal.Status == 404, true)
	equal(campanile.ErrorCode(err), "task_not_found")
}

func jobs() {
	options := []campanile.Option{
		campanile.WithDelay(time.Hour), campanile.WithPriority(5), campanile.WithLabel("order", "1"),
		campanile.WithKey("first"), campanile.WithKeyTTL(24 * time.Hour),
	}
	traced := campanile.WithTrace(ctx, "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "")
	id := must(mail.Enqueue(traced, client, Order{1}, options...)).RunID
	equal(must(mail.Enqueue(ctx, client, Order{1}, options...)).RunID, id)
	run := must(client.GetRun(ctx, id))
	equal([]any{run.State, run.Priority, run.Labels["order"]}, []any{"pending", 5, "1"})
	now := map[string]string{"delay": "0s"}
	check(client.Do(ctx, campanile.Request{Method: "POST", Path: "runs/" + id + "/reschedule", Body: now}, nil))
	equal(must(mail.Result(ctx, client, id)), 1)
	equal(must(client.RunLog(ctx, id, campanile.LogQuery{Wait: 30 * time.Second})).Lines[0].Text, "mailing 1\n")

	keys := campanile.WithEach(func(i int) []campanile.Option {
		return []campanile.Option{campanile.WithKey([]string{"second", "first"}[i])}
	})
	batch, err := mail.EnqueueMany(ctx, client, []Order{{2}, {3}}, keys, campanile.WithDueAt(time.Now().Add(time.Hour)))
	var partial *campanile.BatchError
	equal(errors.As(err, &partial) && batch[1] == nil, true)
	equal(campanile.ErrorCode(partial.Errors[1]), "idempotency_mismatch")
	equal(must(client.CancelRun(ctx, batch[0].RunID)).State, "cancelled")
}

func failures() {
	equal(must(export.Result(ctx, client, must(export.Enqueue(ctx, client, nil)).RunID)), 2)
	_, err := broken.Result(ctx, client, must(broken.Enqueue(ctx, client, nil)).RunID)
	var failure *campanile.RunError
	equal(errors.As(err, &failure) && strings.Contains(failure.Run.Attempts[0].Error, "no paper"), true)
	equal(must(client.WaitForRun(ctx, must(client.RetryRun(ctx, failure.Run.ID)).RunID)).State, "failed")
}

type object = map[string]any

func steps() {
	target := object{"queue": object{"name": "shop"}}
	graph := object{
		"book": object{"target": target, "undo": object{"target": target}},
		"pay":  object{"task": "broken", "needs": []string{"book"}},
	}
	must(client.PutTask(ctx, "trip", campanile.Definition{Fields: object{"target": object{"workflow": object{"steps": graph}}}}))
	job := must(campanile.Task[any, any]{Name: "trip"}.Enqueue(ctx, client, nil))
	equal(must(client.WaitForRun(ctx, job.RunID)).State, "failed")
	equal(undone.Load(), 1)
}

func eventsAndWebhooks() {
	const secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
	received := make(chan *campanile.Webhook, 10)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		received <- must(campanile.VerifyWebhook(r, secret))
	}))
	defer server.Close()
	must(client.PutTask(ctx, "notify", campanile.Definition{Fields: object{
		"target":   object{"http": object{"url": server.URL, "signing_secret": secret}},
		"triggers": []object{{"event": object{"type": "order.placed"}}},
	}}))
	event := campanile.Event{ID: "1", Source: "/shop", Type: "order.placed", Subject: "ann", Time: time.Now(), Data: 7}
	equal(must(client.SendEvent(ctx, event)).Matched, 1)
	equal(must(client.SendEvent(ctx, event)).Duplicate, true)
	hook := <-received
	equal([]string{hook.Task, string(hook.Body)}, []string{"notify", "7"})
	must(client.WaitForRun(ctx, hook.RunID))
	_, err := campanile.VerifyWebhook(httptest.NewRequest("POST", "/", nil), secret)
	equal(errors.Is(err, campanile.ErrSignature), true)
}

func main() {
	check(client.Do(ctx, campanile.Request{Method: "PUT", Path: "/v1/namespaces/" + os.Getenv("CAMPANILE_NAMESPACE")}, nil))
	tasks()
	stopped := make(chan error)
	go func() { stopped <- newWorker().Run(ctx) }()
	jobs()
	failures()
	steps()
	eventsAndWebhooks()
	cancel()
	check(<-stopped)
	fmt.Println("finished")
}
