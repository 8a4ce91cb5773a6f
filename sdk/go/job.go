package campanile

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"
)

// A Handler does one attempt of a run. Its value is the run's output. An error or a panic fails the attempt, and the
// task's retry policy applies unless the error is from [Permanent], [RetryAfter], [Release] or [Throttled].
//
// It should return soon after ctx is done. [context.Cause] then wraps [ErrCancelled], [ErrLeaseLost] or [ErrShutdown].
// The deadline of ctx is the attempt's timeout, at which the cause also wraps [context.DeadlineExceeded].
//
// If it then returns an ordinary error: after [ErrCancelled], the run ends as the cluster has decided. After
// [ErrLeaseLost], the worker reports nothing, and the cluster ends the attempt with the lease. After [ErrShutdown], the
// run is released. Returning no error counts as returning the cause, unless the handler cannot have seen the stop: it
// never asked for ctx.Done, not even through another call, and ctx.Err never gave it an error.
//
// An attempt that outlasts its timeout has timed out, however it ends. After a timeout or a cancel, the retry and the
// next job of its concurrency key wait up to 10 seconds for the handler to return.
type Handler func(ctx context.Context, job *Job) (any, error)

// Typed returns a handler that decodes the payload first. A payload that does not fit P is left to the queue's other
// workers. Once all have refused it, its run fails without a retry.
func Typed[P, R any](handler func(ctx context.Context, job *Job, payload P) (R, error)) Handler {
	return func(ctx context.Context, job *Job) (any, error) {
		var payload P
		if err := unmarshal(job.Payload, &payload); err != nil {
			isUnreadable := job.lease != nil && !job.lease.wasRead.Load()
			err = fmt.Errorf("invalid payload: %w", err)
			return nil, &outcome{error: err, result: "fail", retry: "never", isUnreadable: isUnreadable}
		}
		if job.lease != nil {
			job.lease.wasRead.Store(true)
		}
		return handler(ctx, job, payload)
	}
}

// The reasons for which a handler's context ends.
var (
	ErrCancelled = errors.New("campanile: the run was cancelled")
	ErrLeaseLost = errors.New("campanile: the worker no longer holds the run")
	ErrShutdown  = errors.New("campanile: the worker is shutting down")
)

// A Job is one attempt of a run. Its methods are safe for concurrent use. A test can make its own Job, whose methods
// send nothing.
type Job struct {
	RunID string `json:"run"`
	Task  string `json:"task"`
	Queue string `json:"queue"`
	// Attempt counts from 1.
	Attempt int `json:"attempt"`
	// IsLastAttempt says that the task allows no further attempt. In a durable function, a stored step renews the
	// attempts and changes it.
	IsLastAttempt bool `json:"last_attempt"`
	// Labels are the job's own, without its task's.
	Labels map[string]string `json:"labels"`
	// Occurrence is the same in all attempts. Use it as the idempotency key of the run's effects.
	Occurrence string `json:"occurrence"`
	// FencingToken is higher in each later attempt of the run.
	FencingToken uint64    `json:"token"`
	ScheduledAt  time.Time `json:"scheduled_at"`
	// Payload is nil if the run has none.
	Payload json.RawMessage `json:"payload"`
	// Checkpoint is the last one that an earlier attempt saved, or nil.
	Checkpoint json.RawMessage `json:"checkpoint"`
	// Step is set if a workflow's step started the run.
	Step *Step `json:"workflow"`
	// Part is set if the run is a part of a fan-out.
	Part *Part `json:"part"`
	// Event has the attributes of the CloudEvent that started the run, if one did.
	Event map[string]any `json:"event"`
	// Traceparent and Tracestate are the W3C Trace Context of the request that caused the run, if it had one.
	Traceparent string `json:"traceparent"`
	Tracestate  string `json:"tracestate"`

	lease *lease
}

// A Step is the step of a workflow run that started a run.
type Step struct {
	Workflow string `json:"task"`
	RunID    string `json:"run"`
	Name     string `json:"step"`
	// Item is the index in a "for_each".
	Item int  `json:"item"`
	Undo bool `json:"undo"`
}

// A Part is one of the runs of a fan-out.
type Part struct {
	// Of is the id of the whole run.
	Of    string `json:"of"`
	Index int    `json:"index"`
	Total int    `json:"total"`
}

type jobKey struct{}

// FirstRunID returns the id of a durable function that its retries keep. Put this one into links, and send signals to it.
func (j *Job) FirstRunID() string {
	if j.lease == nil || j.lease.journal == nil {
		return j.RunID
	}
	return cmp.Or(j.lease.journal.FirstRun, j.RunID)
}

// LoadCheckpoint decodes [Job.Checkpoint] into out. Without a checkpoint, it leaves out unchanged.
func (j *Job) LoadCheckpoint(out any) error { return unmarshal(j.Checkpoint, out) }

// SaveCheckpoint stores a value for the next attempt, and returns once the cluster has it or the lease has ended. It
// takes no context, so that a handler can still save its place when it is told to stop. It refuses a struct
// without exported fields, of which JSON would keep nothing.
func (j *Job) SaveCheckpoint(value any) error {
	checkpoint, err := marshalStored("checkpoint", value, maxCheckpointBytes)
	if err == nil && checkpoint == nil {
		err = errors.New("null means that there is none")
	}
	if err == nil && j.lease != nil {
		err = j.lease.session.saveCheckpoint(j.lease, checkpoint)
	}
	if err != nil {
		return fmt.Errorf("campanile: the checkpoint was not saved: %w", err)
	}
	return nil
}

// Log adds a line to the run's log, formatted as by [fmt.Println]. It never waits for the cluster, and never fails.
// While a durable function replays its stored steps, its lines are dropped, because the log has them already.
func (j *Job) Log(values ...any) { j.log(fmt.Sprintln(values...), false) }

// Logf is like [Job.Log], but formats as [fmt.Printf] does.
func (j *Job) Logf(format string, values ...any) {
	text := fmt.Sprintf(format, values...)
	if text == "" || text[len(text)-1] != '\n' {
		text += "\n"
	}
	j.log(text, false)
}

func (j *Job) log(text string, isError bool) {
	if j.lease != nil && !j.lease.isReplaying.Load() {
		j.lease.session.logs.write(&j.lease.log, text, isError)
	}
}

// An outcome is a handler's error that says what happens to the run.
type outcome struct {
	error
	result, retry string
	isUnreadable  bool
	isThrottled   bool
}

func (o *outcome) Unwrap() error { return o.error }

// Permanent marks a handler's error: the run fails without a retry. Permanent(nil) is nil.
func Permanent(err error) error {
	if err == nil {
		return nil
	}
	return &outcome{error: err, result: "fail", retry: "never"}
}

// RetryAfter marks a handler's error: if the task allows another attempt, it starts after delay, or at most a week.
// RetryAfter(nil, delay) is nil.
func RetryAfter(err error, delay time.Duration) error {
	if err == nil {
		return nil
	}
	return &outcome{error: err, result: "fail", retry: formatDelay(delay)}
}

// Release returns an error with which a handler gives its run back for delay, or at most a week. No attempt is counted.
func Release(delay time.Duration) error {
	released := &outcome{error: errors.New("the handler released the run"), result: "release"}
	if delay > 0 {
		released.retry = formatDelay(delay)
	}
	return released
}

// Throttled is like [Release], for a service that has asked for a pause, as with the status 429. If the task has a
// [Breaker], all runs of its key wait for delay.
func Throttled(delay time.Duration) error {
	return &outcome{error: errors.New("the handler was throttled"), result: "release", retry: formatDelay(delay), isThrottled: true}
}

func formatDelay(delay time.Duration) string { return duration(min(delay, 7*24*time.Hour)).String() }
