// A durable function of release 0.5. `orders.py` describes its commands.
package main

import (
	"campanile"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"
)

type Order struct {
	ID int `json:"id"`
}

// The encoding of a Payment is part of the keys of steps.
type Payment struct {
	Order Order
	Day   time.Time
	Rates map[string]float64
}

var (
	pack   = campanile.Task[Order, string]{Name: "pack"}
	fulfil = campanile.Task[Order, []string]{Name: "fulfil"}
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func charge(_ context.Context, payment Payment, key string) (Payment, error) {
	fmt.Println(payment.Order.ID, "charge", key)
	if payment.Order.ID == 2 && slices.Contains(os.Args, "flaky") {
		return payment, errors.New("connection reset")
	}
	return payment, nil
}

func redeem(_ context.Context, order Order, key string) (any, error) {
	fmt.Println(order.ID, "coupon", key)
	return nil, campanile.Permanent(errors.New("expired"))
}

func reserve(_ context.Context, order Order, key string) (any, error) {
	fmt.Println(order.ID, "reserve", key)
	return nil, nil
}

func mail(_ context.Context, payment Payment, key string) (any, error) {
	fmt.Println(payment.Order.ID, "mail", key)
	return nil, nil
}

func handleOrder(ctx context.Context, _ *campanile.Job, order Order) ([]string, error) {
	rates := map[string]float64{"z": 1.0, "é": 0.19, "10": 1e-7, "9": 1e21, "<😀>": -2.5, "\uff5e": 0}
	day := time.Date(2020, 1, 2, 0, 0, 0, 0, time.UTC)
	payment, err := campanile.RunStep(ctx, "charge", charge, Payment{order, day, rates})
	if err != nil {
		return nil, err
	}
	var failure *campanile.StepFailed
	if _, err := campanile.RunStep(ctx, "coupon", redeem, order); !errors.As(err, &failure) {
		return nil, err
	}
	var reserved any
	var parcel string
	branch := campanile.RunInto(&reserved, "reserve", reserve, order)
	if err := campanile.All(ctx, branch, pack.CallInto(&parcel, "pack", order)); err != nil {
		return nil, err
	}
	if err := campanile.Sleep(ctx, "rest", 10*time.Millisecond); err != nil {
		return nil, err
	}
	approver, err := campanile.Wait[string](ctx, "approve", campanile.WaitOptions{Prompt: "Ship it?", Data: payment})
	if err != nil {
		return nil, err
	}
	address, err := campanile.Wait[string](ctx, "address", campanile.WaitOptions{})
	if err != nil {
		return nil, err
	}
	_, err = campanile.RunStep(ctx, "mail", mail, payment)
	return []string{failure.Step, parcel, approver, address}, err
}

func deploy(ctx context.Context, client *campanile.Client) {
	fields := map[string]any{"retention": map[string]string{"age": "36500d"}}
	definition := campanile.Definition{Queue: "orders", MaxAttempts: 1, Fields: fields}
	first := must(client.PutTask(ctx, "pack", definition)).Change
	definition.Durable = true
	definition.Calls = []string{"pack"}
	if second := must(client.PutTask(ctx, "fulfil", definition)).Change; second != first {
		fmt.Print(second, " ")
	}
	fmt.Println(first)
}

func main() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	client := must(campanile.NewClient(campanile.Config{Timeout: 90 * time.Second}))
	if os.Args[1] == "deploy" {
		deploy(ctx, client)
		return
	}
	worker := &campanile.Worker{Client: client, Queues: []string{"orders"}}
	pack.Handle(worker, func(_ context.Context, job *campanile.Job, order Order) (string, error) {
		fmt.Println(order.ID, "pack", job.Occurrence)
		return fmt.Sprint("parcel-", order.ID), nil
	})
	fulfil.HandleDurable(worker, handleOrder)
	go func() {
		must(io.ReadAll(os.Stdin))
		stop()
	}()
	must(0, worker.Run(ctx))
}
