package campanile

// While jobs are short, a worker claims runs ahead, so that a slot need not idle for a commit after each job. Every
// claimed run passes the list of waiting runs, and leaves it under the lock, either started or declined.

import (
	"math"
	"slices"
	"time"
)

const (
	maxAhead     = 128
	maxAheadTime = 50 * time.Millisecond  // The most work to hold for each slot.
	maxSlotWait  = 100 * time.Millisecond // A run that has waited so long is declined.
	maxClaimRuns = 1000
)

// An average follows the recent values. It is 0 until it has one.
type average time.Duration

func (a *average) add(value time.Duration) {
	if *a == 0 {
		*a = average(max(value, 1))
	}
	*a += (average(value) - *a) / 8
}

// A pace has the times that decide how many runs a worker claims ahead.
type pace struct {
	jobTime   average
	claimTime average // Of the calls with results that cannot have waited for runs.
	isStalled bool    // A run has waited too long, and no job has ended since.
}

func (p *pace) noteJob(took time.Duration) {
	p.jobTime.add(took)
	p.isStalled = false
}

// target returns how many runs should wait: those that the slots finish during two claims.
func (p *pace) target(slots int) int {
	if p.isStalled || p.jobTime == 0 || time.Duration(p.jobTime) > maxAheadTime {
		return 0
	}
	covered := min(2*time.Duration(p.claimTime), maxAheadTime)
	return int(min(math.Ceil(float64(slots)*float64(covered)/float64(p.jobTime)), maxAhead))
}

// room returns Max and Ahead for a claim that reports so many runs. The caller holds the lock.
func (s *session) room(reported int, confirms bool) (free, ahead int) {
	taken := s.claimed - reported + s.requested
	free = max(s.Concurrency-taken, 0)
	// An open claim may bring runs that must not wait, and runs ahead would take their slots.
	if confirms && s.requested == 0 {
		ahead = max(s.Concurrency+s.pace.target(s.Concurrency)-taken-free, 0)
	}
	return free, min(ahead, maxClaimRuns-free)
}

// startOrWait makes the runs of a claim or of a first heartbeat start, now or later. The caller holds the lock.
func (s *session) startOrWait() {
	s.leasesChanged.notify()
	s.settleWaiting()
	if len(s.waiting) > 0 {
		time.AfterFunc(maxSlotWait, s.checkWaiting)
	}
}

func (s *session) checkWaiting() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.settleWaiting()
}

// settleWaiting starts the runs that have a slot, and declines those that must wait no longer. The caller holds the lock.
func (s *session) settleWaiting() {
	free := s.Concurrency - s.busySlots
	now := time.Now()
	isDraining := s.draining.Err() != nil
	s.waiting = slices.DeleteFunc(s.waiting, func(l *lease) (leaves bool) {
		switch {
		case l.isForgotten:
		case l.confirmedAt.IsZero():
			free-- // It keeps its turn during its first heartbeat.
			return false
		case isDraining || l.isLost:
			s.decline(l)
		case free > 0 && (s.executing[l.Run] != nil || l.hasExpired() || l.hasTimedOut()):
			s.decline(l)
		case free > 0:
			free--
			s.begin(l)
		case now.Sub(l.confirmedAt) >= maxSlotWait:
			s.pace.isStalled = true
			s.decline(l)
		default:
			return false
		}
		return true
	})
}

// decline gives back a run that has not started. The caller holds the lock.
func (s *session) decline(l *lease) {
	delete(s.renewing, l)
	s.addResult(l, completion{Result: "decline"})
}

// freeSlot passes on the slot of a handler that has ended or is hung. The caller holds the lock.
func (s *session) freeSlot(l *lease) {
	if l.hasSlot {
		l.hasSlot = false
		s.busySlots--
		s.settleWaiting()
	}
}

// uncount makes room for another claim. The caller holds the lock.
func (s *session) uncount(l *lease) {
	if l.isCounted {
		l.isCounted = false
		s.claimed--
		s.notifyOfRoom()
	}
}

func (s *session) notifyOfRoom() {
	if s.claimed+s.requested < s.Concurrency {
		s.slotFreed.notify()
	}
}
