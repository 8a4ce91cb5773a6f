package campanile

// How an attempt has ended is reported in one place, once the worker no longer holds its run. Only a node knows whether
// a retry follows. Without its word, a run counts as dead only if its last attempt is used up.

import (
	"cmp"
	"errors"
	"fmt"
)

// ErrDeadRun is in the chain of the error that [Worker.OnError] gets when a run has failed for good. So is the cause.
var ErrDeadRun = errors.New("failed for good")

// A runFate is what the worker has learnt about a run at the end of an attempt.
type runFate int

const (
	runGoesOn  runFate = iota // Or it has succeeded, or was cancelled.
	runExpired                // The attempt is used up, and no node has said what follows.
	runDead
)

// An ending is what is known about the end of an attempt. The session's lock guards it.
type ending struct {
	fate       runFate
	problem    error // What went wrong outside the handler.
	failure    error // What has failed the attempt.
	isExpected bool  // The failure was asked for, or has followed a cancellation.
}

// accept notes that the cluster has taken the result, which has left the run in this state.
func (e *ending) accept(state string) {
	e.fate = runGoesOn
	e.problem = nil
	if state == "failed" || state == "timed_out" {
		e.fate = runDead
	}
}

// noteLoss notes that the worker no longer holds the run. Before the lease expires, the cause is a cancellation.
func (l *lease) noteLoss(cause error, hasRunEnded bool) {
	if l.isLost || l.hasGrace || l.cancel == nil || cause != errExpired && !l.hasExpired() {
		return
	}
	l.ending.fate = runExpired
	l.ending.problem = errExpired
	if hasRunEnded {
		l.ending.fate = runDead
	}
	if l.isAtDeadline() {
		l.ending.problem = l.timeout
	}
}

// because returns an error that has both, unless one is nil or the second has the first already.
func because(first, second error) error {
	if first == nil || second == nil || errors.Is(second, first) {
		return cmp.Or(second, first)
	}
	return fmt.Errorf("%w: %w", first, second)
}

// reportEnd needs the lock.
func (s *session) reportEnd(l *lease) {
	e := l.ending
	isDead := e.fate == runDead || e.fate == runExpired && l.isLast.Load()
	if !isDead && e.problem == nil && (e.failure == nil || e.isExpected) {
		return
	}
	cause := cmp.Or(because(e.problem, e.failure), errors.New("the worker gave it back"))
	var stack string
	if panicked, ok := errors.AsType[*panicError](cause); ok {
		stack = "\n" + panicked.stack
	}
	if isDead {
		s.report("run %s (task %q) %w: %w%s", l.Run, l.job.Task, ErrDeadRun, cause, stack)
	} else {
		s.report("attempt %d of run %s (task %q): %w%s", l.job.Attempt, l.Run, l.job.Task, cause, stack)
	}
}
