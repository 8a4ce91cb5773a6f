package campanile

// The cluster counts a lease from the arrival of a heartbeat, and the worker from its sending. The lease therefore ends
// on the worker first. Heartbeats continue until the result is reported or the run is lost, even for a handler that was
// told to stop. The lease outlasts the attempt's timeout by the claim's grace, so the worker reports the timeout.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"
	"time"
)

const (
	retryDelay     = 250 * time.Millisecond // Also the least time between two renewals.
	deadlineMargin = 50 * time.Millisecond  // How long before its timeout a handler is told to stop.
	minBeatTimeout = 500 * time.Millisecond
	reportMargin   = 2 * time.Second // How long a lease outlasts a hung handler's time, so that the worker can report it.
)

const heartbeatsPath = "heartbeats"

// hungAfter is the time that a handler has to return once its attempt has timed out or is lost. Tests shorten it.
var hungAfter = 10 * time.Second

var errExpired = fmt.Errorf("%w: the attempt has timed out, or no node has renewed its lease", ErrLeaseLost)

// A timeoutError has the time that the handler was given.
type timeoutError time.Duration

func (e timeoutError) Error() string {
	given := time.Duration(e).Round(100 * time.Millisecond)
	return fmt.Sprintf("campanile: the attempt has timed out after %s, at its task's timeout or deadline", given)
}

func (timeoutError) Unwrap() []error { return []error{ErrLeaseLost, context.DeadlineExceeded} }

// An attemptID names an attempt in the worker's calls.
type attemptID struct {
	Run   string `json:"run"`
	Token uint64 `json:"token"`
}

// A lease is the worker's state of one attempt.
type lease struct {
	attemptID
	session     *session
	job         *Job
	handler     Handler
	journal     *journal // Only a durable handler has one.
	progress    attemptProgress
	log         attemptLog
	isLast      atomic.Bool  // As in the job, which belongs to the handler.
	wasRead     atomic.Bool  // A typed handler has started.
	isReplaying atomic.Bool  // A durable function repeats code that an earlier claim has run.
	failure     atomic.Value // What a failure would say now. It is not kept in the error, which middleware may replace.

	// These do not change once the handler has started.
	ctx            context.Context
	hung           *time.Timer
	deadline       time.Time
	latestDeadline time.Time // The task's timeout after the claim's response.
	timeout        timeoutError
	stopDeadline   context.CancelFunc

	// The session's lock guards the rest. Only an attempt whose handler has started has cancel and expiry.
	cancel               context.CancelCauseFunc
	expiry               *time.Timer
	confirmedAt          time.Time // From then on, the run waits only for a slot.
	renewedAt, expiresAt time.Time
	length               time.Duration
	reachesDeadline      bool
	hasSlot              bool // It is one of session.busySlots.
	isCounted            bool // It is one of session.claimed.
	isLost, isForgotten  bool
	hasGrace             bool // The run was cancelled with a grace period, whose end is no timeout.
	isHung               bool // The timeout was reported before the handler had returned.
	ending               ending

	// These belong to the goroutine that reports results, once the attempt is in session.results.
	result    completion
	goesAlone bool
}

func newLease(s *session, job *Job, expiresAt time.Time) *lease {
	id := attemptID{job.RunID, job.FencingToken}
	l := &lease{attemptID: id, session: s, job: job, log: attemptLog{attemptID: id}, expiresAt: expiresAt, isCounted: true}
	job.Payload = withoutNull(job.Payload)
	job.Checkpoint = withoutNull(job.Checkpoint)
	job.lease = l
	l.failure.Store(failureRefused)
	l.isLast.Store(job.IsLastAttempt)
	return l
}

// settleDeadline corrects the claim's deadline, which may be a second early, by the first lease. That never outlasts the
// run's deadline, but may outlast the timeout.
func (l *lease) settleDeadline(sentAt time.Time, length time.Duration) {
	left := min(max(l.deadline.Sub(sentAt), length), l.latestDeadline.Sub(sentAt))
	l.timeout = timeoutError(left)
	l.deadline = sentAt.Add(left - min(left/10, deadlineMargin))
}

// start returns the handler's context, which ends with the lease.
func (l *lease) start() context.Context {
	ctx := WithTrace(context.WithValue(l.session.base, jobKey{}, l.job), l.job.Traceparent, l.job.Tracestate)
	ctx, l.stopDeadline = context.WithDeadlineCause(ctx, l.deadline, l.timeout)
	ctx, l.cancel = context.WithCancelCause(ctx)
	l.expiry = time.AfterFunc(time.Until(l.expiresAt), func() { l.stop(errExpired) })
	l.hung = time.AfterFunc(time.Until(l.deadline)+hungAfter, func() { l.session.giveUpHung(l) })
	l.ctx = ctx
	return ctx
}

// timedOut returns the completion of an attempt that has outlasted its timeout.
func (l *lease) timedOut(stack string) completion {
	result := failure(l.timeout.Error(), "timed_out")
	result.Failure = failureUnknown
	result.Stack = stack
	return result
}

// giveUpHung reports an attempt's timeout without waiting for its handler any longer.
func (s *session) giveUpHung(l *lease) {
	result := l.timedOut("")
	result.OutputTail = s.logs.tail(&l.log)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.executing[l.Run] != l || l.isLost {
		return
	}
	l.isHung = true
	l.ending.failure = l.timeout
	s.reportHung(l, l.timeout)
	s.addResult(l, result)
	s.freeSlot(l)
}

func (s *session) reportHung(l *lease, cause error) {
	s.report("the handler of run %s ignores its context, so the worker continues without it: %w", l.Run, cause)
}

// stop ends the handler's context, unless its deadline is about to, which says more than a lease that has ended.
func (l *lease) stop(cause error) {
	if l.cancel != nil && !l.isAtDeadline() {
		l.cancel(cause)
	}
}

func (l *lease) renew(sentAt time.Time, length duration) {
	if sentAt.Before(l.renewedAt) {
		return // A heartbeat with a checkpoint or progress has overtaken this one.
	}
	l.renewedAt = sentAt
	l.length = time.Duration(length)
	// A little early, because timers fire late and stopping takes time.
	l.expiresAt = sentAt.Add(l.length / 10 * 9)
	l.reachesDeadline = l.reachesDeadline || l.deadline.Sub(sentAt) <= l.length
	if l.reachesDeadline && l.expiresAt.Before(l.deadline) {
		l.expiresAt = l.deadline
	}
	if l.session.executing[l.Run] == l {
		l.expiry.Reset(time.Until(l.expiresAt))
	}
}

func (l *lease) isAtDeadline() bool {
	return time.Until(l.deadline) <= deadlineMargin
}

func (l *lease) hasTimedOut() bool { return !time.Now().Before(l.deadline) }

func (l *lease) hasExpired() bool { return !time.Now().Before(l.expiresAt) }

// forget ends the worker's part in an attempt. The caller holds the lock.
func (s *session) forget(l *lease) {
	if l.isForgotten {
		return
	}
	l.isForgotten = true
	delete(s.renewing, l)
	s.freeSlot(l)
	s.uncount(l)
	s.reportEnd(l)
	s.held.Done()
}

// lose stops the handler of a run that the worker no longer holds. The caller holds the lock.
func (s *session) lose(l *lease, cause error, hasRunEnded bool) {
	l.noteLoss(cause, hasRunEnded)
	l.isLost = true
	l.stop(cause)
	delete(s.renewing, l)
	if s.executing[l.Run] != l || l.isHung {
		return
	}
	if l.isAtDeadline() {
		cause = l.timeout
	}
	time.AfterFunc(hungAfter, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if !l.isForgotten {
			s.reportHung(l, cause)
			s.forget(l)
		}
	})
}

func (s *session) holds(l *lease) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !l.isLost && !l.hasExpired()
}

// abandon gives up a run without a completion.
func (s *session) abandon(l *lease, cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !l.isLost {
		s.lose(l, cause, false)
	}
}

// renewLeases renews all leases in one call, whenever one of them has used a third of its time.
func (s *session) renewLeases(ctx context.Context) {
	for ctx.Err() == nil {
		leases, shortest, dueIn := s.nextRenewal()
		if len(leases) == 0 {
			s.leasesChanged.wait(ctx, nil)
			continue
		}
		if dueIn > 0 {
			s.leasesChanged.wait(ctx, time.After(dueIn))
			continue
		}
		// This leaves time for three unresponsive nodes in the rest of the shortest lease.
		beats, err := s.renew(ctx, beatItems(leases), shortest/6)
		if err != nil && ctx.Err() == nil {
			s.report("a heartbeat failed: %w", err)
		}
		for _, beat := range beats {
			if beat.State == "refused" {
				s.report("a heartbeat was refused: %s", beat.Reason)
			}
		}
		sleep(ctx, retryDelay)
	}
}

func (s *session) nextRenewal() (leases []*lease, shortest, dueIn time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	isDraining := s.draining.Err() != nil
	shortest = s.Lease
	dueIn = s.Lease
	for l := range s.renewing {
		// A new leader may still renew an expired lease, but a drain does not wait for that.
		if isDraining && s.isOverdue(l) {
			s.lose(l, errExpired, false)
			continue
		}
		leases = append(leases, l)
		shortest = min(shortest, l.length)
		dueIn = min(dueIn, l.length/3-now.Sub(l.renewedAt))
	}
	if s.beatNow {
		s.beatNow = false
		dueIn = 0
	}
	return leases, shortest, dueIn
}

// renew sends a heartbeat for confirmed runs, and acts on its results.
func (s *session) renew(ctx context.Context, items []beatItem, limit time.Duration) ([]beatResult, error) {
	sentAt := time.Now()
	beats, err := s.beat(ctx, items, limit)
	s.mu.Lock()
	defer s.mu.Unlock()
	for index, beat := range beats {
		l := items[index].lease
		cause := ErrLeaseLost
		if beat.State == "cancel" && l.cancel == nil {
			l.isLost = true // It has not started, so a grace period is of no use.
		} else if beat.State == "cancel" {
			cause = fmt.Errorf("%w: %s", ErrCancelled, beat.Reason)
			l.cancel(cause)
			l.hasGrace = l.hasGrace || beat.ExpiresIn > 0
		}
		switch {
		case l.isLost:
		case beat.State == "lost" || beat.State == "cancel" && beat.ExpiresIn == 0:
			s.lose(l, cause, beat.State == "cancel")
		case beat.ExpiresIn > 0:
			l.renew(sentAt, beat.ExpiresIn)
		}
	}
	s.settleWaiting()
	return beats, err
}

// saveCheckpoint uses a heartbeat of its own, so that a checkpoint which the cluster rejects harms no other lease.
func (s *session) saveCheckpoint(l *lease, checkpoint json.RawMessage) error {
	for {
		beats, err := s.renew(s.base, []beatItem{{attemptID: l.attemptID, Checkpoint: checkpoint, lease: l}}, s.Lease/6)
		switch {
		case err == nil && beats[0].Code != "":
			return &Error{Code: beats[0].Code, Detail: beats[0].Reason}
		case err == nil && beats[0].ExpiresIn > 0:
			return nil
		case err == nil || !s.holds(l):
			return errors.Join(ErrLeaseLost, err)
		case asError(err).isInvalid():
			return err
		}
		time.Sleep(retryDelay)
	}
}

type beatItem struct {
	attemptID
	progressReport
	Checkpoint json.RawMessage `json:"checkpoint,omitempty"`

	lease *lease
}

// beatItems returns items that only renew their leases.
func beatItems(leases []*lease) []beatItem {
	items := make([]beatItem, len(leases))
	for index, l := range leases {
		items[index] = beatItem{attemptID: l.attemptID, lease: l}
	}
	return items
}

type beatResult struct {
	State     string   `json:"state"`
	ExpiresIn duration `json:"expires_in"`
	Code      string   `json:"code"`
	Reason    string   `json:"reason"`
}

func (s *session) beat(ctx context.Context, items []beatItem, limit time.Duration) ([]beatResult, error) {
	beats, err := postRuns[beatResult](ctx, s.Client, heartbeatsPath, s.Name, items, max(limit, minBeatTimeout))
	if err != nil {
		s.isHealthy.Store(false)
	}
	return beats, err
}

// postRuns makes one of the worker's calls that have a result for each item. It tries one node.
func postRuns[Result, Item any](
	ctx context.Context, c *Client, path, worker string, items []Item, limit time.Duration,
) ([]Result, error) {
	body := struct {
		Worker string `json:"worker"`
		Runs   []Item `json:"runs"`
	}{worker, items}
	response := runResults[Result]{expected: len(items)}
	post := Request{Method: http.MethodPost, Path: path, Body: body, once: limit, isHeartbeat: path == heartbeatsPath}
	if err := c.Do(ctx, post, &response); err != nil {
		return nil, err
	}
	return response.Runs, nil
}

type runResults[Result any] struct {
	Runs     []Result `json:"runs"`
	expected int
}

func (r *runResults[Result]) isComplete() bool { return len(r.Runs) == r.expected }
