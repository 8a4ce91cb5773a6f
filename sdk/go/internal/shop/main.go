// Shop uses an outbox with a real driver, for tests/go. It is a module of its own, so that the SDK needs no driver.
//
//	shop DATABASE_URL schema    creates the table
//	shop DATABASE_URL work      relays the outbox, and claims from a queue that has no jobs
//	shop DATABASE_URL produce   does each line of standard input, and prints its error as a JSON string
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"campanile"

	_ "github.com/jackc/pgx/v5/stdlib"
)

// A command is "begin", "commit", "rollback", "sql", "enqueue" or "enqueue_many".
type command struct {
	Do, SQL, Task, Key, Traceparent string
	OrderedKey                      string `json:"ordered_key"`
	Payload                         json.RawMessage
	Payloads                        []json.RawMessage
	Labels                          map[string]string
	Priority                        *int
	DelayHours                      int `json:"delay_hours"`
	KeyTTLHours                     int `json:"key_ttl_hours"`
}

func (c command) options() []campanile.Option {
	options := []campanile.Option{
		campanile.WithKey(c.Key),
		campanile.WithDelay(time.Duration(c.DelayHours) * time.Hour),
		campanile.WithKeyTTL(time.Duration(c.KeyTTLHours) * time.Hour),
	}
	if c.Priority != nil {
		options = append(options, campanile.WithPriority(*c.Priority))
	}
	for key, value := range c.Labels {
		options = append(options, campanile.WithLabel(key, value))
	}
	return options
}

type tenantKey struct{}

func addTenant(next campanile.Enqueuer) campanile.Enqueuer {
	return func(ctx context.Context, call *campanile.EnqueueCall) ([]*campanile.Triggered, error) {
		tenant, isKnown := ctx.Value(tenantKey{}).(string)
		if !isKnown {
			tenant = "public"
		}
		for _, job := range call.Jobs {
			job.Labels["tenant"] = tenant
		}
		return next(ctx, call)
	}
}

type producer struct {
	outbox *campanile.Outbox
	tx     *sql.Tx
}

func (p *producer) do(ctx context.Context, c command) (err error) {
	task := campanile.Task[json.RawMessage, any]{Name: c.Task, OrderedKey: c.OrderedKey}
	switch c.Do {
	case "begin":
		p.tx, err = p.outbox.DB.Begin()
		return err
	case "commit":
		return p.tx.Commit()
	case "rollback":
		return p.tx.Rollback()
	case "sql":
		_, err = p.tx.Exec(c.SQL)
		return err
	case "enqueue":
		return task.EnqueueTx(ctx, p.outbox, p.tx, c.Payload, c.options()...)
	case "enqueue_many":
		return task.EnqueueManyTx(ctx, p.outbox, p.tx, c.Payloads, c.options()...)
	}
	return errors.New("cannot do " + c.Do)
}

func (p *producer) run() error {
	ctx := context.WithValue(context.Background(), tenantKey{}, "acme")
	for input := json.NewDecoder(os.Stdin); ; {
		var c command
		if err := input.Decode(&c); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		var answer string
		if err := p.do(campanile.WithTrace(ctx, c.Traceparent, ""), c); err != nil {
			answer = err.Error()
		}
		if err := json.NewEncoder(os.Stdout).Encode(answer); err != nil {
			return err
		}
	}
}

func work(outbox *campanile.Outbox) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	worker := &campanile.Worker{Client: outbox.Client, Queues: []string{"idle"}, Outbox: outbox}
	worker.Handle("idle", func(context.Context, *campanile.Job) (any, error) { return nil, nil })
	return worker.Run(ctx)
}

func run(databaseURL, mode string) error {
	db, err := sql.Open("pgx", databaseURL)
	if err != nil {
		return err
	}
	client, err := campanile.NewClient(campanile.Config{})
	if err != nil {
		return err
	}
	client.Use(addTenant)
	outbox := &campanile.Outbox{Client: client, DB: db, App: "shop"}
	switch mode {
	case "schema":
		_, err := db.Exec(campanile.OutboxSchema)
		return err
	case "work":
		return work(outbox)
	}
	return (&producer{outbox: outbox}).run()
}

func main() {
	if err := run(os.Args[1], os.Args[2]); err != nil {
		log.Fatal(err)
	}
}
