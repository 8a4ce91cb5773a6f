package campanile

import (
	"context"
	"testing"
	"time"
)

func TestAResultIsGivenUpOnlyIfItIsRefusedRejectedOrLate(t *testing.T) {
	f := &fixture{T: t}
	s := &session{}
	s.draining, s.drain = context.WithCancel(t.Context())
	ofProxy := func(status int) *Error { return &Error{Code: CodeInvalidResponse, Status: status} }
	ofNode := func(status int) *Error { return &Error{Code: "code", Status: status} }
	expiredFor := func(d time.Duration) *lease { return &lease{expiresAt: time.Now().Add(-d)} }
	for want, failures := range map[fate][]*Error{
		resend:   {ofProxy(200), ofProxy(403), ofProxy(404), ofProxy(408), ofNode(401), ofNode(429), ofNode(500), notSent(errBroken)},
		rejected: {ofProxy(413), ofNode(400), ofNode(422), asError(errBroken)},
		refused:  {ofNode(403), ofNode(404)},
	} {
		for _, e := range failures {
			f.equal([]any{e, s.fateAfter(e, expiredFor(-time.Hour))}, []any{e, want})
		}
	}
	f.equal([]fate{s.fateAfter(ofProxy(404), expiredFor(0)), s.fateAfter(ofProxy(404), expiredFor(time.Minute))}, []fate{resend, late})
	s.drain()
	f.equal(s.fateAfter(ofProxy(404), expiredFor(0)), late)
}

func TestAResultWaitsLongerIfItIsLargeOrTheClusterIsSlow(t *testing.T) {
	f := &fixture{T: t}
	var timeout answerTimeout
	var limits []float64
	note := func(took time.Duration, err error) {
		limits = append(limits, timeout.limit(30*time.Second, 0).Seconds())
		timeout.note(took*time.Millisecond, err)
	}
	for _, took := range []time.Duration{2000, 1, 4000, 8000} {
		note(took, errBroken)
	}
	for _, took := range []time.Duration{3000, 1, 1} {
		note(took, nil)
	}
	f.equal(append(limits, timeout.limit(30*time.Second, 500_000).Seconds()), []float64{2, 4, 4, 8, 10, 6, 2, 12})
}
