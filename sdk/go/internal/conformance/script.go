package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"campanile"
)

// A script describes one thing to do with typed tasks.
type script struct {
	Tasks []struct {
		Name, Queue, File string
		Numbers           bool
		Every             int
		FormerNames       []string `json:"former_names"`
	}
	Name               string
	Force, Move        bool
	DryRun             bool `json:"dry_run"`
	Removed            campanile.Removed
	Do, Task, Key, Run string
	Payloads           []any
	Rounds             [][]trigger
}

type refund struct{ order int }

func runScript(ctx context.Context, client *campanile.Client, text string) error {
	var s script
	if err := json.Unmarshal([]byte(text), &s); err != nil {
		return err
	}
	if s.Do == "work" {
		return s.worker(client).Run(ctx)
	}
	client.Use(addLabel)
	result, err := s.act(ctx, client)
	if err != nil {
		return json.NewEncoder(os.Stdout).Encode(object{"error": err.Error()})
	}
	return json.NewEncoder(os.Stdout).Encode(object{"result": result})
}

func addLabel(next campanile.Enqueuer) campanile.Enqueuer {
	return func(ctx context.Context, call *campanile.EnqueueCall) ([]*campanile.Triggered, error) {
		for _, job := range call.Jobs {
			job.Labels["via"] = "middleware"
		}
		return next(ctx, call)
	}
}

func failOnRequest(next campanile.Handler) campanile.Handler {
	return func(ctx context.Context, job *campanile.Job) (any, error) {
		if job.Labels["break"] != "" && !job.IsLastAttempt {
			return nil, errors.New("the middleware failed")
		}
		return next(ctx, job)
	}
}

func echo[P any](file string) campanile.Handler {
	return campanile.Typed(func(ctx context.Context, _ *campanile.Job, payload P) (P, error) {
		if file != "" {
			waitForFile(ctx, file)
		}
		return payload, ctx.Err()
	})
}

func (s script) worker(client *campanile.Client) *campanile.Worker {
	worker := &campanile.Worker{Client: client, DrainTimeout: time.Nanosecond}
	worker.Use(failOnRequest)
	for _, task := range s.Tasks {
		worker.Queues = append(worker.Queues, task.Queue)
		handler := echo[any](task.File)
		if task.Numbers {
			handler = echo[int](task.File)
		}
		for _, name := range append(task.FormerNames, task.Name) {
			worker.Handle(name, handler)
		}
	}
	return worker
}

func (s script) sync(ctx context.Context, client *campanile.Client) (map[string]string, error) {
	var tasks []campanile.AppTask
	for _, task := range s.Tasks {
		definition := campanile.Definition{Queue: task.Queue, Every: time.Duration(task.Every) * time.Second}
		tasks = append(tasks, campanile.AppTask{Name: task.Name, FormerNames: task.FormerNames, Definition: definition})
	}
	options := campanile.SyncOptions{App: s.Name, Force: s.Force, DryRun: s.DryRun, Move: s.Move, Removed: s.Removed}
	synced, err := client.Sync(ctx, tasks, options)
	if err != nil {
		return nil, err
	}
	return synced.Changes, nil
}

func (s script) act(ctx context.Context, client *campanile.Client) (any, error) {
	task := campanile.Task[any, any]{Name: s.Task}
	switch s.Do {
	case "sync":
		return s.sync(ctx, client)
	case "enqueue":
		runs, err := task.EnqueueMany(ctx, client, s.Payloads, campanile.WithKey(s.Key))
		if err != nil {
			return nil, err
		}
		var ids []string
		for _, run := range runs {
			ids = append(ids, run.RunID)
		}
		return ids, nil
	case "corrupt":
		return task.Enqueue(ctx, client, []refund{{order: 7}})
	case "trigger":
		return triggerRounds(ctx, client, s.Rounds), nil
	case "result":
		return task.Result(ctx, client, s.Run)
	}
	return nil, fmt.Errorf("cannot do %q", s.Do)
}
