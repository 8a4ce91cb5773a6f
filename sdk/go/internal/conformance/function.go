package main

import (
	"context"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"campanile"
)

// An operation is an item in the script of a durable function.
type operation struct {
	Op, Name, Task, Prompt, Signal, Do, File, Text string
	Fraction                                       float64
	Input, Data                                    json.RawMessage
	Ms, Attempt, Bytes                             int
	Steps, Catch                                   []operation
	Rethrow                                        bool
}

type interpreter struct {
	job     *campanile.Job
	results []any
}

func handleFunction(ctx context.Context, job *campanile.Job, payload struct{ Script string }) ([]any, error) {
	var script []operation
	text, err := os.ReadFile(payload.Script)
	// Raw JSON keeps its escapes, which would make a large text too large.
	err = errors.Join(err, (*jsontext.Value)(&text).Format())
	if err = errors.Join(err, json.Unmarshal(text, &script)); err != nil {
		return nil, err
	}
	printEvent("start", job)
	defer printEvent("end", job)
	i := &interpreter{job, []any{}}
	err = i.block(ctx, script)
	return i.results, err
}

func (i *interpreter) block(ctx context.Context, operations []operation) error {
	for _, op := range operations {
		if err := i.operate(ctx, op); err != nil {
			return err
		}
	}
	return nil
}

func (i *interpreter) add(result any, err error) error {
	if err == nil {
		i.results = append(i.results, result)
	}
	return err
}

func (i *interpreter) operate(ctx context.Context, op operation) error {
	length := time.Duration(op.Ms) * time.Millisecond
	switch op.Op {
	case "run":
		return i.add(campanile.RunStep(ctx, op.Name, i.body(op), op.input()))
	case "sleep":
		return i.add(nil, campanile.Sleep(ctx, op.Name, length))
	case "wait":
		options := campanile.WaitOptions{Timeout: length, Prompt: op.Prompt, Data: op.input(), Signal: op.Signal}
		return i.add(campanile.Wait[any](ctx, op.Name, options))
	case "first_run":
		return i.add(i.job.FirstRunID(), nil)
	case "call":
		return i.add(op.task().Call(ctx, op.Name, op.input()))
	case "all":
		results := make([]any, len(op.Steps))
		var branches []campanile.Branch
		for index, step := range op.Steps {
			if step.Op == "call" {
				branches = append(branches, step.task().CallInto(&results[index], step.Name, step.input()))
			} else {
				branches = append(branches, campanile.RunInto(&results[index], step.Name, i.body(step), step.input()))
			}
		}
		return i.add(results, campanile.All(ctx, branches...))
	case "loop":
		for number := 0; ; number++ {
			turn := op
			turn.Op = "run"
			turn.Name = fmt.Sprint(op.Name, "-", number)
			if err := i.operate(ctx, turn); err != nil {
				return err
			}
		}
	case "try":
		err := i.block(ctx, op.Steps)
		failed, ok := errors.AsType[*campanile.StepFailed](err)
		if !ok {
			return err
		}
		result := object{"failed": failed.Step, "why": failed.Why}
		if campanile.WaitTimedOut(ctx, failed) {
			result["timed_out"] = true
		}
		i.results = append(i.results, result)
		if err := i.block(ctx, op.Catch); err != nil || !op.Rethrow {
			return err
		}
		return failed
	case "ignore":
		_ = i.block(ctx, op.Steps)
		return nil
	case "progress":
		return i.job.SetProgressData(op.Fraction, op.Data)
	case "log":
		i.job.Log(op.Text)
		return nil
	case "throw":
		return campanile.Permanent(errors.New("asked to stop"))
	}
	return fmt.Errorf("cannot do %q", op.Op)
}

func (op operation) task() campanile.Task[any, any] { return campanile.Task[any, any]{Name: op.Task} }

func (op operation) input() any {
	if op.Do == "bad_input" {
		return func() {}
	}
	return op.Input
}

func (i *interpreter) body(op operation) campanile.Body[any, any] {
	return func(ctx context.Context, input any, key string) (any, error) {
		job := i.job
		json.NewEncoder(os.Stdout).Encode(object{
			"event": "body", "run": job.RunID, "attempt": job.Attempt, "step": op.Name, "key": key, "last": job.IsLastAttempt,
		})
		if op.File != "" {
			waitForFile(context.Background(), op.File)
		}
		if op.Attempt != 0 && op.Attempt != job.Attempt {
			return input, nil
		}
		switch op.Do {
		case "fail":
			return nil, errors.New("asked to fail")
		case "fatal":
			return nil, campanile.Permanent(errors.New("asked to stop"))
		case "later":
			return nil, campanile.RetryAfter(errors.New("asked to wait"), time.Hour)
		case "release":
			return nil, campanile.Release(time.Hour)
		case "throttle":
			return nil, campanile.Throttled(time.Hour)
		case "text":
			return strings.Repeat("x", op.Bytes), nil
		case "not_json":
			return func() {}, nil
		case "nest":
			return input, i.block(ctx, op.Steps)
		}
		return input, nil
	}
}
