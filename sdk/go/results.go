package campanile

// Results are reported in batches, one call at a time unless a call is slow. While runs are waiting, or if a healthy
// worker holds no others, that call also claims the next runs.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"
)

const (
	gatherTime      = time.Millisecond       // How long a result waits for those of other handlers.
	resultsWait     = 50 * time.Millisecond  // How long a claim with results may wait for runs.
	backlogClaims   = 2                      // So many full claims in a row suggest that more runs are waiting.
	holdTime        = 250 * time.Millisecond // How long results wait for an earlier call, to share the next one.
	maxResults      = 1000
	maxResultsBytes = 512 << 10 // The rest of the body limit is for the fields of a fixed size.
	maxErrorBytes   = 4 << 10
	maxStackBytes   = 16 << 10
)

type completion struct {
	attemptID
	progressReport
	Result     string          `json:"result"`
	Output     json.RawMessage `json:"output,omitempty"`
	Error      string          `json:"error,omitempty"`
	Retry      string          `json:"retry,omitempty"` // Also the delay of a release.
	Failure    failureKind     `json:"failure,omitempty"`
	Stack      string          `json:"stack,omitempty"`
	OutputTail string          `json:"output_tail,omitempty"`
	Unreadable bool            `json:"unreadable,omitempty"`
	Unhandled  bool            `json:"unhandled,omitempty"`
	Throttled  bool            `json:"throttled,omitempty"`
}

// A completed is the cluster's answer to a completion.
type completed struct {
	Error
	State           string `json:"state"`
	UntakenMessages int    `json:"untaken_messages"`
}

// A failureKind is what a failure says about the work.
type failureKind string

const (
	failureError   failureKind = "error"   // Its own code has failed.
	failureRefused failureKind = "refused" // It never began.
	failureUnknown failureKind = "unknown" // It may have had its effect.
	failureStopped failureKind = "stopped" // The SDK has ended its function for good.
)

// releaseBriefly gives other workers the time to claim a run.
var releaseBriefly = completion{Result: "release", Retry: "5s"}

func failure(reason, retry string) completion {
	return completion{Result: "fail", Error: shorten(reason, maxErrorBytes), Retry: retry}
}

func shorten(text string, limit int) string {
	const gap = " … "
	if len(text) <= limit {
		return text
	}
	half := (limit - len(gap)) / 2
	return firstBytes(text, half) + gap + lastBytes(text, half)
}

// size is at least that of the variable fields in JSON, where an escape takes up to six bytes.
func (c *completion) size() int {
	return len(c.Output) + len(c.ProgressData) + 6*(len(c.Error)+len(c.Stack)+len(c.OutputTail))
}

// addResult queues a result. The caller holds the lock.
func (s *session) addResult(l *lease, result completion) {
	result.progressReport, _ = l.progress.unstored()
	l.result = result
	if s.results = append(s.results, l); len(s.results) == 1 {
		s.resultAdded.notify()
	}
}

// reportResults runs in one goroutine. If a call is slow, a successor takes over, and this one ends with that call.
func (s *session) reportResults(ctx context.Context) {
	successor := time.AfterFunc(time.Hour, func() { s.reportResults(ctx) })
	successor.Stop()
	for ctx.Err() == nil {
		s.mu.Lock()
		isEmpty := len(s.results) == 0
		expectsMore := len(s.executing) > 0 && (s.fullClaims >= backlogClaims || time.Now().Before(s.gatherUntil))
		if len(s.waiting) > 0 && len(s.results) >= s.Concurrency {
			expectsMore = false // The next claim must return before the waiting runs are used up.
		}
		if !isEmpty {
			select {
			case <-s.resultAdded: // The next notification then means that the last handler has ended.
			default:
			}
		}
		s.mu.Unlock()
		if isEmpty {
			s.resultAdded.wait(ctx, nil)
			continue
		}
		if expectsMore {
			s.resultAdded.wait(ctx, time.After(gatherTime))
		}
		batch, size := s.takeResults()
		successor.Reset(holdTime + transferTime(size))
		mustPause := s.complete(ctx, batch, size)
		if !successor.Stop() {
			return
		}
		if mustPause {
			sleep(ctx, retryDelay)
		}
	}
}

func (s *session) takeResults() (batch []*lease, size int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	count := 1
	size = s.results[0].result.size()
	for ; count < min(len(s.results), maxResults) && !s.results[0].goesAlone; count++ {
		larger := size + s.results[count].result.size()
		if larger > maxResultsBytes || s.results[count].goesAlone {
			break
		}
		size = larger
	}
	batch = s.results[:count]
	s.results = append([]*lease(nil), s.results[count:]...)
	return batch, size
}

// complete reports results, and queues those again that need another call. It returns whether to pause before that.
func (s *session) complete(ctx context.Context, batch []*lease, size int) (mustPause bool) {
	items := make([]completion, len(batch))
	for index, l := range batch {
		items[index] = l.result
		items[index].attemptID = l.attemptID
	}
	answers := s.completeAndClaim(ctx, batch, items, s.completionTimeout.limit(s.Lease, size))
	var err error
	if answers == nil {
		sentAt := time.Now()
		if answers, err = postResults[completed](s, &s.completionTimeout, "completions", items, size); err == nil {
			s.mu.Lock()
			s.pace.claimTime.add(time.Since(sentAt)) // It needs one commit, like a claim.
			s.mu.Unlock()
		}
	}
	s.isHealthy.Store(err == nil && !slices.ContainsFunc(answers, func(answer completed) bool { return answer.Code != "" }))

	s.mu.Lock()
	defer s.mu.Unlock()
	for index, l := range batch {
		var answer *Error
		if err != nil {
			answer = asError(err)
		} else {
			answer = &answers[index].Error
		}
		again := true
		switch {
		case err == nil && answer.Code == "":
			l.ending.accept(answers[index].State)
			if count := answers[index].UntakenMessages; count > 0 {
				s.report("run %s has succeeded with %d messages that no wait took", l.Run, count)
			}
			again = false
		case err != nil && len(batch) > 1 && answer.mayBeDueToOneItem():
			l.goesAlone = true
		default:
			var isLater bool
			again, isLater = s.afterFailure(l, answer)
			mustPause = mustPause || isLater
		}
		if again {
			s.addResult(l, l.result)
		} else {
			s.forget(l)
		}
	}
	return mustPause
}

// afterFailure returns whether to send a result again, and whether only after a pause. The caller holds the lock.
func (s *session) afterFailure(l *lease, answer *Error) (again, isLater bool) {
	fate := s.fateAfter(answer, l)
	// A permission may take effect in a moment.
	if fate == resend || answer.Status == http.StatusForbidden && !s.isOverdue(l) {
		s.report("a completion failed: %w", answer)
		return true, true
	}
	if fate == rejected && l.replaceRejected(answer.Detail) {
		return true, false
	}
	if answer.Status == http.StatusConflict {
		l.noteLoss(answer, answer.Code == "run_finished")
	}
	givesBack := l.result.Result != "succeed" && l.result.Result != "fail"
	switch {
	case fate == late:
		// A node may have taken it all the same.
		l.ending.fate = runGoesOn
		l.ending.problem = errors.New("its result was not reported in time")
		if l.result.Result == "fail" && !l.result.Unreadable && !l.hasGrace {
			l.ending.fate = runExpired
		}
	case !givesBack && l.ending.problem == nil: // A refused release is no error: the run is gone either way.
		l.ending.problem = fmt.Errorf("its result was refused: %w", answer)
	}
	return false, false
}

// replaceRejected changes a result whose contents the cluster rejected. It returns false if nothing can replace it.
func (l *lease) replaceRejected(reason string) bool {
	c := &l.result
	if c.Result == "succeed" {
		l.ending.failure = errors.New("the cluster rejected the output: " + reason)
		// The work is done, and a retry would repeat it.
		*c = failure(l.ending.failure.Error(), "never")
		c.Failure = failureUnknown
		return true
	}
	hasDetails := c.Stack != "" || c.OutputTail != ""
	c.Stack = ""
	c.OutputTail = ""
	return hasDetails
}

// completeAndClaim returns nil if the results must go in a call of their own. A claim's error must not hold them back.
func (s *session) completeAndClaim(ctx context.Context, batch []*lease, items []completion, limit time.Duration) []completed {
	s.mu.Lock()
	confirms := s.isHealthy.Load()
	free, ahead := s.room(len(batch), confirms)
	holdsNoOthers := confirms && free == s.Concurrency
	isWorthIt := (holdsNoOthers || s.fullClaims >= backlogClaims) && free+ahead > 0 && s.draining.Err() == nil
	for _, l := range batch {
		isWorthIt = isWorthIt && l.isCounted && !l.goesAlone
	}
	if !isWorthIt {
		s.mu.Unlock()
		return nil
	}
	request := s.newClaim(free, ahead, confirms)
	s.mu.Unlock()
	request.Completions = items
	if confirms {
		limit = shortClaimTimeout
	}
	// Later results would have to wait for the claim, so it waits only if there can be none. More results than slots
	// suggest a backlog, in which the claim's time should be measured.
	if holdsNoOthers && len(batch) <= s.Concurrency {
		request.Wait = duration(resultsWait)
	}

	claimed, err := s.postClaim(ctx, &request, Request{once: limit})
	hasFailed := err != nil || len(claimed.Completions) != len(items)
	s.mu.Lock()
	if hasFailed {
		s.fullClaims = 0
	} else if request.Wait == 0 {
		s.pace.claimTime.add(time.Since(claimed.sentAt))
	}
	if hasFailed && !confirms {
		s.endClaim(&request) // The cluster takes back its runs.
	} else {
		for _, l := range batch {
			s.uncount(l) // The claim or its repeat has the room.
		}
	}
	s.mu.Unlock()
	switch {
	case !hasFailed:
		s.accept(request, claimed)
		return claimed.Completions
	case confirms:
		s.held.Go(func() {
			if claimed := s.recoverClaim(&request); claimed != nil {
				s.accept(request, claimed)
			}
		})
	}
	return nil
}
