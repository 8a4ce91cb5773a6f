package campanile

// When the result of an attempt or of a step is sent again. A result that is given up makes its work run twice, so a
// proxy's answer must never count as a node's refusal.

import (
	"net/http"
	"sync/atomic"
	"time"
)

const (
	firstTimeout   = 2 * time.Second       // How long a result first waits for its answer.
	timePerByte    = 20 * time.Microsecond // On the slowest link on which a call does not time out.
	lateResultTime = time.Minute           // How long after its lease a result is resent: a new leader renews leases.
)

// A fate is what becomes of a result after its call has failed.
type fate int

const (
	resend   fate = iota
	rejected      // The body cannot be sent as it is.
	refused       // A node has said no.
	late          // The lease has ended.
)

// fateAfter needs the lock.
func (s *session) fateAfter(e *Error, l *lease) fate {
	switch {
	case e.Code == "" || e.isInvalid():
		return rejected
	case e.isRefusal():
		return refused
	case s.isOverdue(l):
		return late
	}
	return resend
}

// isOverdue reports whether it is too late to hear from the cluster about an attempt. The caller holds the lock.
func (s *session) isOverdue(l *lease) bool {
	return l.hasExpired() && (s.draining.Err() != nil || time.Since(l.expiresAt) >= lateResultTime)
}

// isRefusal reports whether a node has refused a request, for a reason that does not pass.
func (e *Error) isRefusal() bool {
	switch e.Status {
	case http.StatusUnauthorized, http.StatusRequestTimeout, http.StatusTooManyRequests:
		return false // A token may be replaced in a moment, and the other two are about the load or the link.
	}
	return e.Status/100 == 4 && e.Code != CodeInvalidResponse && e.Code != codeUnknownField && !e.Retryable
}

// mayBeDueToOneItem reports whether one item may have spoiled a call. A firewall forbids a body that it dislikes.
func (e *Error) mayBeDueToOneItem() bool {
	return e.Code == "" || e.isInvalid() || e.Status == http.StatusForbidden
}

func transferTime(bytes int) time.Duration { return time.Duration(bytes) * timePerByte }

// An answerTimeout is the time for a call with results. It is twice what the last one took, so that a slow cluster
// still gets them.
type answerTimeout struct{ doubled atomic.Int64 }

func (t *answerTimeout) limit(lease time.Duration, bytes int) time.Duration {
	longest := max(lease/3, 5*time.Second)
	return min(max(time.Duration(t.doubled.Load()), firstTimeout), longest) + transferTime(bytes)
}

// note takes the end of a call. A quick failure says nothing about the time that an answer needs.
func (t *answerTimeout) note(took time.Duration, err error) {
	if doubled := int64(2 * took); err == nil || doubled > t.doubled.Load() {
		t.doubled.Store(doubled)
	}
}

// postResults is postRuns with the time that a call of this size gets. A proxy's rejection is about the body only if
// the proxy passes an empty call, and then rejects the body again.
func postResults[Result, Item any](s *session, t *answerTimeout, path string, items []Item, bytes int) ([]Result, error) {
	post := func(items []Item) ([]Result, error) {
		return postRuns[Result](s.base, s.Client, path, s.Name, items, t.limit(s.Lease, bytes))
	}
	sentAt := time.Now()
	answers, err := post(items)
	if err != nil && asError(err).Code == CodeInvalidResponse && asError(err).isInvalid() {
		if _, probed := post(items[:0]); probed == nil || asError(probed).isRefusal() {
			answers, err = post(items)
		} else {
			err = notSent(err)
		}
	}
	t.note(time.Since(sentAt), err)
	return answers, err
}
