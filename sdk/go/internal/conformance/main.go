// Conformance is the worker that tests/conformance drives. The payload's "do" selects what the handler does.
//
//	conformance ENDPOINTS QUEUE LEASE_SECONDS CONCURRENCY [TOKEN_FILE]
//	conformance ENDPOINTS SCRIPT
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"campanile"
)

const pollInterval = 20 * time.Millisecond

type object = map[string]any

type action struct {
	Do, File  string
	Times, Ms int
	Reports   []struct {
		Fraction float64
		Data     any
		File     string
	}
	Fatal, Panic bool
}

func printEvent(event string, job *campanile.Job) {
	fmt.Printf(`{"event": %q, "run": %q, "attempt": %d}`+"\n", event, job.RunID, job.Attempt)
}

func handle(ctx context.Context, job *campanile.Job, action action) (object, error) {
	printEvent("start", job)
	defer printEvent("end", job)
	switch action.Do {
	case "echo":
		output := object{"payload": job.Payload, "task": job.Task, "attempt": job.Attempt, "traceparent": nil}
		if job.Traceparent != "" {
			output["traceparent"] = job.Traceparent
		}
		return output, nil
	case "fail":
		if job.Attempt <= action.Times {
			if action.Panic {
				panic("asked to fail")
			}
			return nil, errors.New("asked to fail")
		}
	case "fatal":
		return nil, campanile.Permanent(errors.New("asked to stop"))
	case "block":
		waitForFile(context.Background(), action.File)
	case "wait":
		job.SetProgress(0.5)
		if !waitForFile(ctx, action.File) {
			printEvent("cancelled", job)
			return nil, ctx.Err()
		}
	case "progress":
		for _, report := range action.Reports {
			if err := job.SetProgressData(report.Fraction, report.Data); err != nil {
				return nil, err
			}
			if report.File != "" {
				waitForFile(context.Background(), report.File)
			}
		}
		if action.Fatal {
			return nil, campanile.Permanent(errors.New("asked to stop"))
		}
	case "throttle":
		if _, err := os.Stat(action.File); err != nil {
			return nil, campanile.Throttled(time.Duration(action.Ms) * time.Millisecond)
		}
	case "checkpoint":
		if job.Checkpoint != nil {
			return object{"resumed": job.Checkpoint}, nil
		}
		return nil, errors.Join(job.SaveCheckpoint(object{"step": 1}), errors.New("asked to fail after a checkpoint"))
	}
	return object{"attempt": job.Attempt}, nil
}

func waitForFile(ctx context.Context, path string) bool {
	for ; ctx.Err() == nil; time.Sleep(pollInterval) {
		if _, err := os.Stat(path); err == nil {
			return true
		}
	}
	return false
}

func run(ctx context.Context) error {
	config := campanile.Config{Endpoints: os.Args[1:2]}
	if len(os.Args) > 5 {
		config.TokenSource = func(context.Context) (string, error) {
			token, err := os.ReadFile(os.Args[5])
			return string(token), err
		}
	}
	client, err := campanile.NewClient(config)
	if err != nil {
		return err
	}
	if len(os.Args) == 3 {
		return runScript(ctx, client, os.Args[2])
	}
	lease, leaseErr := time.ParseDuration(os.Args[3] + "s")
	concurrency, concurrencyErr := strconv.Atoi(os.Args[4])
	if err := errors.Join(leaseErr, concurrencyErr); err != nil {
		return err
	}
	worker := campanile.Worker{Client: client, Queues: os.Args[2:3], Lease: lease, Concurrency: concurrency}
	worker.Default = campanile.Typed(handle)
	for task := range strings.SplitSeq(os.Getenv("CONFORMANCE_FUNCTIONS"), ",") {
		if task != "" {
			worker.HandleDurable(task, campanile.Typed(handleFunction), "changed", "changed-wait", "llm-*.ask")
		}
	}
	return worker.Run(ctx)
}

func main() {
	if file := os.Getenv("CONFORMANCE_DNS"); file != "" {
		net.DefaultResolver = fakeDNS(file)
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	if err := run(ctx); err != nil {
		log.Fatal(err)
	}
}
