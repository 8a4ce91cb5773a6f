package campanile

// The operations of a durable function, and their types. The journal has the rules.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"
)

// StepFailed is the error of a step that has failed for good. If the function goes on to another step or succeeds, the
// failure is final. If the function returns it, the run fails, and a retry of the run tries the step again.
//
// Any other error of a step means that the function has stopped, to wait or because its attempt has failed. Return it.
// From then on no step does anything, and what the function returns is ignored.
type StepFailed struct {
	Step string
	// Why is the same in every replay. That is why the body's error is here only as text.
	Why string
}

func (e *StepFailed) Error() string { return fmt.Sprintf("step %q failed: %s", e.Step, e.Why) }

// A Body does the work of a step. It may repeat until its result is stored, always with the same key: use that as the
// idempotency key of its effect. An error from [Permanent] becomes [StepFailed]. Any other error, or a panic, ends the
// attempt as a handler's does, and the function does not see it.
type Body[I, R any] func(ctx context.Context, input I, key string) (R, error)

// RunStep runs body in the worker, and stores its result, unless one is stored. It returns the result as decoded from
// JSON. The input is part of the key, so it must be the same in every replay.
//
// Like every step, it needs a name that the run uses once, and panics unless ctx comes from a durable handler. Steps
// that are nested or concurrent fail the run: use [All].
func RunStep[I, R any](ctx context.Context, name string, body Body[I, R], input I) (R, error) {
	var result R
	err := All(ctx, RunInto(&result, name, body, input))
	return result, err
}

// Sleep is a step that waits for d without holding the worker.
func Sleep(ctx context.Context, name string, d time.Duration) error {
	return All(ctx, Branch{name: name, kind: "sleep", opening: stepReport{Sleep: duration(d).String()}})
}

// WaitOptions describe a [Wait].
type WaitOptions struct {
	// Timeout is when the step fails. The default is no limit.
	Timeout time.Duration
	// Prompt is the question for the approver.
	Prompt string
	// Data is what the approver sees. The default is the run's payload.
	Data any
	// Signal names the signals to take the next of, instead of the step's own. Those queue, so that the waits of a loop
	// can listen for one name.
	Signal string
}

// Wait is a step that waits for its signal without holding the worker, and returns the signal's output. After a
// rejection or the timeout, the error is a [StepFailed].
func Wait[R any](ctx context.Context, name string, options WaitOptions) (R, error) {
	opening := stepReport{Signal: &signalWait{Name: options.Signal}}
	if options.Prompt != "" {
		opening.Signal.Prompt = &options.Prompt
	}
	if options.Timeout != 0 {
		opening.Timeout = duration(options.Timeout).String()
	}
	var result R
	err := All(ctx, Branch{name: name, kind: "wait", input: options.Data, opening: opening, read: readInto(&result)})
	return result, err
}

// WaitTimedOut reports whether err says that no signal came in time. Any other [StepFailed] of a [Wait] is a rejection.
func WaitTimedOut(ctx context.Context, err error) bool {
	failed, isStepFailure := errors.AsType[*StepFailed](err)
	j, isDurable := ctx.Value(journalKey{}).(*journal)
	if !isDurable || !isStepFailure {
		return false
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.rows[failed.Step].TimedOut
}

// Call is a step that runs the task, which must be in the function's [Definition.Calls], and returns its result. It does
// not hold the worker. If that run fails, the error is a [StepFailed].
func (t Task[P, R]) Call(ctx context.Context, name string, payload P) (R, error) {
	var result R
	err := All(ctx, t.CallInto(&result, name, payload))
	return result, err
}

// A Branch is a step for [All], from [RunInto] or [Task.CallInto]. Making one starts nothing.
type Branch struct {
	name, kind string
	input      any
	opening    stepReport // The fields that open a sleep, a wait or a call.
	body       func(ctx context.Context, key string) (any, error)
	read       func(output json.RawMessage) error
}

// RunInto describes a [RunStep] whose result goes to result, unless that is nil.
func RunInto[I, R any](result *R, name string, body Body[I, R], input I) Branch {
	run := func(ctx context.Context, key string) (any, error) { return body(ctx, input, key) }
	return Branch{name: name, kind: "run", input: input, body: run, read: readInto(result)}
}

// CallInto describes a [Task.Call] whose result goes to result, unless that is nil.
func (t Task[P, R]) CallInto(result *R, name string, payload P) Branch {
	return Branch{name: name, kind: "call", input: payload, opening: stepReport{Task: &t.Name}, read: readInto(result)}
}

// All does steps in parallel, with up to 16 bodies at a time, and returns when all have ended. If some have failed, it
// returns the [StepFailed] of the first in order, and still sets the results of the others. If the steps would take the
// function beyond 10,000, the run fails before any of them starts.
func All(ctx context.Context, branches ...Branch) error {
	j, isDurable := ctx.Value(journalKey{}).(*journal)
	if !isDurable {
		// An error could be ignored, or be taken for the step's failure.
		panic("campanile: a step needs the context of a handler that was added with HandleDurable")
	}
	return j.operate(ctx, branches)
}

func readInto[R any](result *R) func(json.RawMessage) error {
	if result == nil {
		return nil
	}
	return func(output json.RawMessage) error {
		*result = *new(R) // Decoding would keep the fields that the output lacks.
		return unmarshal(output, result)
	}
}
