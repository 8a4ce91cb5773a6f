package campanile_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"os"
	"time"

	"campanile"
)

// The guide quotes some of these examples. They have no output, so they are only compiled.

var (
	ctx    = context.Background()
	client *campanile.Client
	worker *campanile.Worker
	db     *sql.DB
)

type Order struct {
	ID    int    `json:"id"`
	Email string `json:"email"`
}

var SendReceipt = campanile.Task[Order, string]{Name: "send-receipt"}

func ExampleTask_Enqueue() {
	job, err := SendReceipt.Enqueue(ctx, client, Order{8812, "ann@example.org"},
		campanile.WithDelay(15*time.Minute), campanile.WithKey("receipt-8812"))
	if err != nil {
		log.Fatal(err)
	}
	messageID, err := SendReceipt.Result(ctx, client, job.RunID)
	fmt.Println(messageID, err)
}

func ExampleTask_EnqueueMany() {
	orders := []Order{{8812, "ann@example.org"}, {8813, "bob@example.org"}}
	jobs, err := SendReceipt.EnqueueMany(ctx, client, orders, campanile.WithEach(func(i int) []campanile.Option {
		return []campanile.Option{campanile.WithLabel("order", fmt.Sprint(orders[i].ID))}
	}))
	fmt.Println(jobs, err)
}

func ExampleOutbox() {
	outbox := &campanile.Outbox{Client: client, DB: db, App: "shop"}
	worker.Outbox = outbox

	placeOrder := func(order Order) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if _, err := tx.ExecContext(ctx, "INSERT INTO orders (id) VALUES ($1)", order.ID); err != nil {
			return err
		}
		if err := SendReceipt.EnqueueTx(ctx, outbox, tx, order, campanile.WithDelay(5*time.Minute)); err != nil {
			return err
		}
		return tx.Commit()
	}
	fmt.Println(placeOrder(Order{8812, "ann@example.org"}))
}

func ExampleClient_Sync() {
	tasks := []campanile.AppTask{
		{Name: SendReceipt.Name, Definition: campanile.Definition{Queue: "mail", MaxAttempts: 5}},
		{Name: "digest", FormerNames: []string{"summary"}, Definition: campanile.Definition{Queue: "mail", Cron: "0 8 * * *"}},
	}
	synced, err := client.Sync(ctx, tasks, campanile.SyncOptions{App: "shop", Removed: campanile.RemovedPause})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(synced.Changes["digest"]) // created, updated, unchanged or skipped
}

var Report = campanile.Task[string, any]{Name: "report"}

func ExampleTask_Schedule() {
	err := Report.Schedule(ctx, client, "acme", "ann@acme.example", campanile.ScheduleOptions{
		Cron: "0 8 * * mon", TimeZone: "Europe/Berlin", Labels: map[string]string{"customer": "acme"},
	})
	fmt.Println(err)
}

func ExampleBreaker() {
	_, err := client.PutTask(ctx, "embed", campanile.Definition{
		Queue:   "ai",
		Breaker: campanile.Breaker{After: 5, Probe: time.Minute, Key: "provider-{{ payload.provider }}"},
	})
	fmt.Println(err)
}

func ExampleJob_SetProgressData() {
	worker.Handle("index", func(ctx context.Context, job *campanile.Job) (any, error) {
		err := job.SetProgressData(0.4, map[string]any{"stage": "embedding", "page": 12})
		return nil, err
	})
}

func ExampleClient_Erase() {
	erasure, err := client.Erase(ctx, map[string]string{"customer": "acme"}, time.Minute)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(erasure.Erased, "runs are erased, and these are not:", erasure.Remaining)
}

func ExampleJob_SaveCheckpoint() {
	worker.Handle("export", campanile.Typed(func(ctx context.Context, job *campanile.Job, pages int) (int, error) {
		done := 0
		if err := job.LoadCheckpoint(&done); err != nil {
			return 0, campanile.Permanent(err)
		}
		for ; done < pages && ctx.Err() == nil; done++ {
			job.Log("exporting page", done)
			job.SetProgress(float64(done) / float64(pages))
			if err := job.SaveCheckpoint(done + 1); err != nil {
				return 0, err
			}
		}
		return done, ctx.Err()
	}))
}

var (
	Fulfil = campanile.Task[Order, string]{Name: "fulfil"}
	Ship   = campanile.Task[Order, string]{Name: "ship"}

	charge func(ctx context.Context, order Order, key string) (payment string, err error)
	refund func(ctx context.Context, payment, key string) (cents int, err error)
)

func ExampleTask_HandleDurable() {
	definition := campanile.Definition{Queue: "orders", Durable: true, Calls: []string{Ship.Name}}
	if _, err := client.PutTask(ctx, Fulfil.Name, definition); err != nil {
		log.Fatal(err)
	}
	Fulfil.HandleDurable(worker, func(ctx context.Context, job *campanile.Job, order Order) (string, error) {
		payment, err := campanile.RunStep(ctx, "charge", charge, order) // charge(ctx, order, key)
		if err != nil {
			return "", err
		}
		parcel, err := Ship.Call(ctx, "parcel", order)
		if failed, ok := errors.AsType[*campanile.StepFailed](err); ok {
			_, err = campanile.RunStep(ctx, "refund", refund, payment)
			return "", errors.Join(failed, err)
		}
		return parcel, err
	})
}

func ExampleAll() {
	Fulfil.HandleDurable(worker, func(ctx context.Context, job *campanile.Job, order Order) (parcel string, err error) {
		approval := campanile.WaitOptions{Prompt: "Ship it?", Timeout: 24 * time.Hour}
		if _, err := campanile.Wait[any](ctx, "approve", approval); err != nil {
			return "", err
		}
		err = campanile.All(ctx, campanile.RunInto(nil, "charge", charge, order), Ship.CallInto(&parcel, "parcel", order))
		return parcel, err
	})
}

func ExampleNewLogHandler() {
	slog.SetDefault(slog.New(campanile.NewLogHandler(slog.NewJSONHandler(os.Stderr, nil), nil)))
	slog.InfoContext(ctx, "charging", "order", 8812) // With a handler's ctx, this also goes to its run's log.
}

func ExampleClient_Do() {
	var queue struct{ Waiting int }
	err := client.Do(ctx, campanile.Request{Path: "queues/mail"}, &queue)
	fmt.Println(queue.Waiting, campanile.ErrorCode(err))
}

func ExampleVerifyWebhook() {
	http.HandleFunc("POST /nightly", func(w http.ResponseWriter, r *http.Request) {
		hook, err := campanile.VerifyWebhook(r, os.Getenv("SIGNING_SECRET"))
		switch {
		case errors.Is(err, campanile.ErrSignature):
			w.WriteHeader(http.StatusUnauthorized)
		case err != nil:
			w.WriteHeader(http.StatusInternalServerError)
		default:
			log.Printf("%s: %s", hook.ID, hook.Body)
		}
	})
}

func ExampleWorker_Use() {
	worker.Use(func(next campanile.Handler) campanile.Handler {
		return func(ctx context.Context, job *campanile.Job) (any, error) {
			startedAt := time.Now()
			output, err := next(ctx, job)
			slog.Info("handled", "task", job.Task, "region", job.Labels["region"], "took", time.Since(startedAt))
			return output, err
		}
	})
}

func ExampleErrDeadRun() {
	worker.OnError = func(err error) {
		if errors.Is(err, campanile.ErrDeadRun) {
			slog.Error("a job is dead", "error", err) // Or give it to your error tracker.
		} else {
			slog.Warn("campanile worker", "error", err)
		}
	}
}

func ExampleClient_Use() {
	client.Use(func(next campanile.Enqueuer) campanile.Enqueuer {
		return func(ctx context.Context, call *campanile.EnqueueCall) ([]*campanile.Triggered, error) {
			for _, job := range call.Jobs {
				job.Labels["region"] = os.Getenv("REGION")
			}
			return next(ctx, call)
		}
	})
}
