package campanile

// A handler must never start before a claim or a heartbeat has confirmed its run, or while an earlier attempt of that
// run still executes here. A claim with Confirm must not be abandoned: its runs would lose an attempt.

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"net/http"
	"runtime/debug"
	"slices"
	"time"
)

const (
	claimWait = 20 * time.Second
	// claimInterval separates empty or failed claims. It is also the wait while a queue is missing, because only a new
	// claim notices that it exists.
	claimInterval = time.Second
	// shortClaimTimeout leaves time to repeat a claim on another node before the runs that it has confirmed are lost.
	shortClaimTimeout = 2500 * time.Millisecond
)

type claimRequest struct {
	Worker      string            `json:"worker"`
	ID          string            `json:"claim_id"`
	Queues      []string          `json:"queues"`
	Max         int               `json:"max"`
	Ahead       int               `json:"ahead,omitzero"`
	Capacity    int               `json:"capacity"`
	Lease       duration          `json:"lease"`
	Grace       duration          `json:"grace"`
	Wait        duration          `json:"wait,omitzero"`
	Labels      map[string]string `json:"labels,omitempty"`
	Handlers    string            `json:"handlers,omitempty"`
	Confirm     bool              `json:"confirm,omitempty"`
	Durable     bool              `json:"durable,omitempty"`
	Completions []completion      `json:"completions,omitempty"`
}

type claimedRun struct {
	Job
	TimesOutIn duration        `json:"times_out_in"`
	ExpiresIn  duration        `json:"expires_in"`
	Confirmed  bool            `json:"confirmed"`
	Journal    *claimedJournal `json:"journal"`
}

type claimResponse struct {
	Runs       []*claimedRun `json:"runs"`
	Timeouts   []duration    `json:"timeouts"`
	BeatWithin duration      `json:"beat_within"`
	Cancelled  []struct{}    `json:"cancelled"`
	Order      string        `json:"order"`
	Refused    []struct {
		Queue string `json:"queue"`
		Error
	} `json:"refused"`
	Completions []completed `json:"completions"`

	sentAt time.Time // Of the request.
}

// onePass has the rules of json.Unmarshal, which would first read all the payloads only to check their syntax.
var onePass = jsonv2.JoinOptions(json.DefaultOptionsV1(), json.ReportErrorsWithLegacySemantics(false))

func (r *claimResponse) read(content []byte) error {
	*r = claimResponse{}
	if err := jsonv2.Unmarshal(content, r, onePass); err != nil || r.Runs != nil && len(r.Timeouts) == len(r.Runs) {
		return err
	}
	return errIncomplete
}

// newClaim reserves the room for a claim's runs until endClaim. The caller holds the lock.
func (s *session) newClaim(free, ahead int, confirms bool) claimRequest {
	s.requested += free + ahead
	request := claimRequest{Worker: s.Name, ID: rand.Text(), Queues: s.turns.order(), Max: free, Ahead: ahead}
	request.Confirm = confirms
	request.Capacity = s.Concurrency
	request.Lease = duration(s.Lease)
	request.Labels = s.Labels
	request.Grace = duration(hungAfter + reportMargin)
	request.Handlers = s.handlersID
	request.Durable = s.durable != nil
	return request
}

// endClaim needs the lock.
func (s *session) endClaim(request *claimRequest) {
	s.requested -= request.Max + request.Ahead
	s.notifyOfRoom()
}

func (s *session) claimUntilDrain() {
	wait := claimInterval
	for s.draining.Err() == nil {
		s.mu.Lock()
		confirms := s.isHealthy.Load()
		free, ahead := s.room(0, confirms)
		if free == 0 {
			s.mu.Unlock()
			s.slotFreed.wait(s.draining, nil)
			continue
		}
		if pause := time.Until(s.gatherUntil); pause > 0 {
			s.mu.Unlock()
			time.Sleep(pause)
			continue
		}
		request := s.newClaim(free, ahead, confirms)
		s.mu.Unlock()
		request.Wait = duration(wait)
		sentAt := time.Now()
		claimed := s.claim(&request, false)
		if claimed == nil {
			return
		}
		s.accept(request, claimed)
		wait = claimWait
		if len(claimed.Refused) > 0 {
			wait = claimInterval
		}
		if len(claimed.Runs) == 0 {
			sleep(s.draining, claimInterval-time.Since(sentAt))
		}
	}
}

// claim repeats a claim under one id, which gets the same runs, until it has a response. Only in a drain can it return
// nil.
func (s *session) claim(request *claimRequest, mayHaveConfirmed bool) *claimResponse {
	for {
		wait := time.Duration(request.Wait)
		claimed, err := s.postClaim(s.draining, request, Request{Idempotent: true, Wait: wait})
		switch {
		case err == nil:
			return claimed
		case request.Confirm:
			return s.recoverClaim(request)
		case s.draining.Err() != nil:
			return s.lastClaim(request, mayHaveConfirmed)
		default:
			s.report("a claim failed: %w", err)
			sleep(s.draining, claimInterval)
		}
	}
}

// recoverClaim gets the runs that a failed or aborted claim may have confirmed.
func (s *session) recoverClaim(request *claimRequest) *claimResponse {
	request.Confirm = false
	request.Completions = nil
	return s.claim(request, true)
}

// lastClaim repeats a claim that a drain has aborted. That may have got runs, or a proxy may keep it open.
func (s *session) lastClaim(request *claimRequest, mayHaveConfirmed bool) *claimResponse {
	request.Wait = 0
	ctx, cancel := context.WithTimeout(s.base, shortClaimTimeout)
	defer cancel()
	post := Request{Idempotent: true}
	if !mayHaveConfirmed {
		post.once = shortClaimTimeout // The cluster takes back the runs within seconds.
	}
	claimed, err := s.postClaim(ctx, request, post)
	if err != nil && mayHaveConfirmed {
		s.report("if the last claim got runs, they lose an attempt: %w", err)
	}
	return claimed
}

func (s *session) postClaim(ctx context.Context, request *claimRequest, post Request) (*claimResponse, error) {
	post.Body = request
	post.Method = http.MethodPost
	post.Path = "claims"
	post.isClaim = true
	claimed := &claimResponse{}
	if err := s.Client.do(ctx, &post, claimed.read); err != nil {
		s.isHealthy.Store(false)
		return nil, err
	}
	claimed.sentAt = post.sentAt
	return claimed, nil
}

// accept takes over the runs of a claim, and frees the room that it did not fill.
func (s *session) accept(request claimRequest, claimed *claimResponse) {
	for _, refused := range claimed.Refused {
		s.report("cannot claim from queue %q: %w", refused.Queue, &refused.Error)
	}
	if claimed.Order == "drain" {
		s.drain()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fullClaims++
	if len(claimed.Runs) < max(request.Max, 1) {
		s.fullClaims = 0
	}
	s.claimed += len(claimed.Runs)
	s.endClaim(&request)
	s.turns.charge(request.Queues[0], len(claimed.Runs))
	if len(claimed.Cancelled) > 0 {
		// The heartbeat's response says whether they have a grace period.
		s.beatNow = true
		s.leasesChanged.notify()
	}
	s.held.Add(len(claimed.Runs))
	var unconfirmed []*lease
	beatWithin := time.Duration(claimed.BeatWithin)
	now := time.Now()
	elapsed := now.Sub(claimed.sentAt)
	for index, run := range claimed.Runs {
		job := &run.Job
		l := newLease(s, job, now.Add(beatWithin))
		l.deadline = claimed.sentAt.Add(time.Duration(run.TimesOutIn))
		l.latestDeadline = now.Add(time.Duration(claimed.Timeouts[index]))
		handler, runs := s.find(job)
		switch {
		case run.Journal == nil:
		case slices.Contains(s.durable, runs):
			l.journal = newJournal(l, *run.Journal)
		default:
			handler = nil // It would do the steps again, under other keys.
			runs += " that is durable"
		}
		l.handler = handler
		left := time.Duration(run.ExpiresIn) - elapsed
		switch {
		case s.draining.Err() != nil:
			s.decline(l)
		case s.executing[job.RunID] != nil:
			s.report("run %s returns to its queue: an earlier attempt still executes here", job.RunID)
			s.addResult(l, releaseBriefly)
		case handler == nil:
			s.report("worker %q has no handler for %s, and leaves its runs to other workers", s.Name, runs)
			s.addResult(l, completion{Result: "decline", Unhandled: true})
		case run.Confirmed && left >= s.Lease/2:
			s.gatherUntil = now.Add(gatherTime)
			s.noteConfirmed(l, now, duration(left))
			s.waiting = append(s.waiting, l)
		default:
			unconfirmed = append(unconfirmed, l)
			s.waiting = append(s.waiting, l)
		}
	}
	s.startOrWait()
	if len(unconfirmed) > 0 {
		go s.confirm(unconfirmed, beatWithin)
	}
}

// confirm sends the first heartbeat of claimed runs, after which they may start.
func (s *session) confirm(leases []*lease, beatWithin time.Duration) {
	// A heartbeat may have confirmed the runs although its response was lost, so keep trying after beatWithin.
	giveUpAt := time.Now().Add(max(s.Lease, beatWithin))
	var beats []beatResult
	var sentAt time.Time
	for sentAt = time.Now(); sentAt.Before(giveUpAt); sentAt = time.Now() {
		var err error
		// This leaves time for three unresponsive nodes before the cluster takes the runs back.
		if beats, err = s.beat(s.base, beatItems(leases), beatWithin/3); err == nil {
			break
		}
		s.report("a heartbeat failed: %w", err)
		time.Sleep(retryDelay)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for index, l := range leases {
		if beats == nil || beats[index].State != "ok" {
			s.forget(l)
		} else {
			s.noteConfirmed(l, sentAt, beats[index].ExpiresIn)
		}
	}
	s.startOrWait()
}

// noteConfirmed begins the lease of a run that may now start. The caller holds the lock.
func (s *session) noteConfirmed(l *lease, from time.Time, length duration) {
	l.confirmedAt = time.Now()
	l.settleDeadline(from, time.Duration(length))
	l.renew(from, length)
	s.renewing[l] = struct{}{}
}

// begin starts the handler of a confirmed run. The caller holds the lock.
func (s *session) begin(l *lease) {
	l.hasSlot = true
	s.busySlots++
	s.executing[l.Run] = l
	go s.execute(l.start(), l)
}

// execute runs a handler, and hands its result to the goroutine that reports results.
func (s *session) execute(ctx context.Context, l *lease) {
	var result completion
	var end ending
	hasReturned := false
	startedAt := time.Now()
	defer func() {
		if !hasReturned {
			result, end = resultOfAttempt(ctx, l, nil, newPanicError(recover(), "handler"))
		}
		if l.hasTimedOut() {
			result = l.timedOut(result.Stack)
			end = ending{failure: because(l.timeout, end.failure)}
		}
		l.cancel(nil)
		l.stopDeadline()
		l.hung.Stop()
		took := time.Since(startedAt)
		s.mu.Lock()
		s.pace.noteJob(took)
		s.freeSlot(l)
		s.mu.Unlock()
		s.logs.flush(&l.log)
		if result.Result == "fail" {
			result.Failure = cmp.Or(result.Failure, l.failure.Load().(failureKind))
			result.OutputTail = s.logs.tail(&l.log)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		l.expiry.Stop()
		delete(s.executing, l.Run)
		if l.isHung {
			return // Its timeout has been reported.
		}
		l.ending.failure = end.failure
		l.ending.isExpected = end.isExpected
		switch {
		case l.isLost:
			s.forget(l)
		case result.Result != "":
			s.addResult(l, result)
		default:
			l.noteLoss(errExpired, false)
			s.forget(l)
		}
		if len(s.executing) == 0 {
			s.resultAdded.notify()
		}
	}()
	output, err := l.handler(ctx, l.job)
	result, end = resultOfAttempt(ctx, l, output, err)
	hasReturned = true
}

// notingFailure returns a handler that notes how far this one got, and fails if a stop has interrupted it. It goes
// inside the middleware.
func notingFailure(handler Handler) Handler {
	return func(ctx context.Context, job *Job) (any, error) {
		l := job.lease
		if l == nil {
			return handler(ctx, job)
		}
		// Middleware may stop waiting for the handler, or call it again after a success.
		isRepeat := l.failure.Swap(failureUnknown) == failureUnknown
		kind := failureError
		defer func() {
			if isRepeat {
				return
			}
			if l.journal != nil {
				kind = cmp.Or(l.journal.failure, kind)
			}
			l.failure.Store(kind)
		}()
		watched := l.watch(ctx)
		output, err := handler(watched, job)
		var requested *outcome
		if err == nil {
			kind = failureUnknown // The work may be done, whatever fails later.
			err = watched.interruption()
		} else if errors.Is(err, errNotDurable) || errors.As(err, &requested) && requested.isUnreadable {
			kind = failureRefused
		}
		return output, err
	}
}

// A panicError says that a handler or a step's body did not return.
type panicError struct{ reason, stack string }

func (e *panicError) Error() string { return e.reason }

// newPanicError takes the value of recover, in the deferred function that got it.
func newPanicError(value any, function string) error {
	reason := "the " + function + " called runtime.Goexit"
	if value != nil {
		reason = fmt.Sprint("panic: ", value)
	}
	return &panicError{reason, shorten(string(debug.Stack()), maxStackBytes)}
}

// resultOfAttempt turns what a handler returned into a completion. That has no Result if the worker must send none.
func resultOfAttempt(ctx context.Context, l *lease, output any, err error) (completion, ending) {
	if l.journal != nil {
		err = l.journal.overrule(err)
	}
	if err == nil {
		encoded, err := marshalStored("output", output, maxValueBytes)
		if errors.Is(err, errArrivesEmpty) {
			// A handler may return a library's value without meaning to, and its work is done.
			l.job.log("campanile: the "+err.Error()+"\n", true)
			l.session.report("run %s (task %q): the %w", l.Run, l.job.Task, err)
			err = nil
		}
		if err == nil {
			return completion{Result: "succeed", Output: encoded}, ending{}
		}
		err = fmt.Errorf("invalid output: %w", err)
		// The work is done, and a retry would repeat it.
		return failure(err.Error(), "never"), ending{failure: err}
	}
	stopped := context.Cause(ctx)
	end := ending{failure: err}
	var panicked *panicError
	var requested *outcome
	switch {
	case errors.As(err, &panicked):
		result := failure(err.Error(), "auto")
		result.Stack = panicked.stack
		return result, end
	case errors.As(err, &requested) && requested.result == "release":
		end.isExpected = true
		return completion{Result: "release", Retry: requested.retry, Throttled: requested.isThrottled}, end
	case requested != nil:
		result := failure(err.Error(), requested.retry)
		result.Unreadable = requested.isUnreadable
		return result, end
	case errors.Is(stopped, ErrShutdown):
		return completion{Result: "release"}, ending{failure: stopped, isExpected: true}
	case errors.Is(stopped, ErrLeaseLost):
		return completion{}, ending{failure: because(stopped, err)}
	}
	end.isExpected = stopped != nil
	return failure(err.Error(), "auto"), end
}

// stopHandlers ends the time that a drain gives the handlers.
func (s *session) stopHandlers() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.executing {
		l.cancel(ErrShutdown)
	}
}
