package campanile

// A durable handler runs between the reading of its journal and the check before a success. Once the function has
// stopped, nothing that the handler returns, and no panic, may change how the attempt ends.

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// ErrParked is what a worker's middleware gets from a durable function that gives its run back, to go on later. It is
// neither a failure nor a success.
var ErrParked = errors.New("campanile: the function goes on at a later claim")

var (
	parked        = &outcome{error: ErrParked, result: "release"}
	parkedBriefly = &outcome{error: ErrParked, result: "release", retry: "1s"}
)

var errNotDurable = errors.New("not durable")

type journalKey struct{}

// HandleDurable is like [Task.Handle], for a durable function. See [Worker.HandleDurable].
func (t Task[P, R]) HandleDurable(
	w *Worker, handler func(ctx context.Context, job *Job, payload P) (R, error), changed ...string,
) {
	w.HandleDurable(t.Name, Typed(handler), changed...)
}

// HandleDurable sets the handler of a task with [Definition.Durable]. Its context serves [RunStep], [Sleep], [Wait],
// [Task.Call] and [All]. At every claim it runs from the top, and the stored steps return their results.
//
// The handler must reach every stored step, with the same input, before it starts a new one. The steps named in changed
// are exempt: those that a deployment has inserted, removed or given another input. In a name, * matches any text, as
// in "llm-*".
func (w *Worker) HandleDurable(task string, handler Handler, changed ...string) {
	runs := describeTask(task)
	w.add(runs, handler)
	w.handlers[runs] = durableHandler(handler, newChangedSteps(changed))
	w.durable = slices.Concat(w.durable, []string{runs})
}

// changedSteps has a pattern for each name in the "changed" of a handler.
type changedSteps []*regexp.Regexp

func newChangedSteps(names []string) (changed changedSteps) {
	for _, name := range names {
		quoted := regexp.QuoteMeta(strings.ToValidUTF8(name, "\uFFFD"))
		changed = append(changed, regexp.MustCompile("^"+strings.ReplaceAll(quoted, `\*`, ".*")+"$"))
	}
	return changed
}

func (c changedSteps) has(step string) bool {
	return slices.ContainsFunc(c, func(pattern *regexp.Regexp) bool { return pattern.MatchString(step) })
}

func durableHandler(handler Handler, changed changedSteps) Handler {
	return func(ctx context.Context, job *Job) (any, error) {
		if job.lease == nil || job.lease.journal == nil {
			return nil, fmt.Errorf("the handler is durable, but the task %q is %w: add that to its definition", job.Task, errNotDurable)
		}
		j := job.lease.journal
		// Middleware that tries again gets the first result.
		j.once.Do(func() {
			j.changed = changed
			j.err = errors.New("the function did not return")
			j.output, j.err = j.handle(context.WithValue(ctx, journalKey{}, j), job, handler)
		})
		return j.output, j.err
	}
}

func (j *journal) handle(ctx context.Context, job *Job, handler Handler) (output any, err error) {
	hasReturned := false
	defer func() {
		j.close(hasReturned && err == nil)
		if stop := j.stopped(); stop != nil {
			_ = recover() // The handler may have ignored the error, and used a result that it never got.
			output = nil
			err = stop
		}
	}()
	if j.load() {
		output, err = handler(ctx, job)
		hasReturned = true
	} else {
		j.failure = failureRefused
	}
	if errors.As(err, new(*StepFailed)) && !errors.As(err, new(*outcome)) {
		err = Permanent(err)
	}
	return output, err
}

// overrule corrects the error from the outermost middleware. That may wrap the failure of a stopped function, but can
// neither drop it nor fail a function that parks.
func (j *journal) overrule(err error) error {
	if stop := j.stopped(); stop != nil && (errors.Is(stop, ErrParked) || !errors.Is(err, stop)) {
		return stop
	}
	return err
}
