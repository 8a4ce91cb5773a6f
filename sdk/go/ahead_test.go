package campanile

import (
	"context"
	"net/http"
	"testing"
	"time"
)

func TestAClaimAsksForWhatTheSlotsFinishDuringTwoClaims(t *testing.T) {
	f := setUp(t)
	const ms = average(time.Millisecond)
	usual := pace{jobTime: ms, claimTime: 3 * ms}
	for name, c := range map[string]struct {
		slots, claimed, reported, requested int
		pace                                pace
		free, ahead                         int
	}{
		"idle":            {slots: 4, pace: usual, free: 4, ahead: 24},
		"busy":            {slots: 4, claimed: 28, reported: 12, pace: usual, ahead: 12},
		"nearly done":     {slots: 4, claimed: 28, reported: 27, pace: usual, free: 3, ahead: 24},
		"another is open": {slots: 4, requested: 3, pace: usual, free: 1},
		"not measured":    {slots: 4, pace: pace{claimTime: ms}, free: 4},
		"slow jobs":       {slots: 4, pace: pace{jobTime: 51 * ms, claimTime: ms}, free: 4},
		"slow claims":     {slots: 4, pace: pace{jobTime: 10 * ms, claimTime: 900 * ms}, free: 4, ahead: 20},
		"stalled":         {slots: 4, pace: pace{jobTime: ms, claimTime: ms, isStalled: true}, free: 4},
		"many slots":      {slots: 200, pace: usual, free: 200, ahead: 128},
		"a full claim":    {slots: 990, pace: usual, free: 990, ahead: 10},
	} {
		s := &session{Worker: Worker{Concurrency: c.slots}, claimed: c.claimed, requested: c.requested, pace: c.pace}
		free, ahead := s.room(c.reported, true)
		f.equal([]any{name, free, ahead}, []any{name, c.free, c.ahead})
	}
}

// idleSession has one slot, and makes no call by itself.
func (f *fixture) idleSession() *session {
	s := must(newSession(Worker{Client: f.client, Queues: []string{"jobs"}, Default: returning(nil)}))
	s.base = context.Background()
	s.draining = f.ctx
	return s
}

// addWaiting adds a run that, if it is confirmed, has an hour to wait.
func (s *session) addWaiting(job *Job, isConfirmed bool) *lease {
	later := time.Now().Add(time.Hour)
	l := newLease(s, job, later)
	l.deadline = later
	l.handler = s.Default
	if isConfirmed {
		l.confirmedAt = later
	}
	s.waiting = append(s.waiting, l)
	return l
}

func TestARunKeepsItsSlotDuringItsFirstHeartbeat(t *testing.T) {
	f := setUp(t)
	s := f.idleSession()
	s.addWaiting(&Job{RunID: "r1"}, false)
	s.addWaiting(&Job{RunID: "r2"}, true)
	s.checkWaiting()
	f.equal([]int{len(s.waiting), s.busySlots}, []int{2, 0})
}

func TestAWaitingRunIsDeclinedWhenAHeartbeatSaysThatItIsCancelledOrLost(t *testing.T) {
	f := setUp(t)
	s := f.idleSession()
	s.busySlots = 1
	must(anyJob.EnqueueMany(f.ctx, f.client, make([]any, 4)))
	request := s.newClaim(4, 0, true)
	var leases []*lease
	for _, run := range must(s.postClaim(f.ctx, &request, Request{Idempotent: true})).Runs {
		leases = append(leases, s.addWaiting(&run.Job, true))
	}
	for index, query := range []string{"", "?grace=1h"} {
		f.ok(f.client.Do(f.ctx, Request{Method: http.MethodPost, Path: runPath(leases[index].Run) + "/cancel" + query}, nil))
	}
	leases[2].Token++
	must(s.renew(f.ctx, beatItems(leases), patience))
	var results []string
	for _, l := range leases {
		results = append(results, l.result.Result)
	}
	f.equal(results, []string{"decline", "decline", "decline", ""})
	f.equal(s.waiting, leases[3:])
}
