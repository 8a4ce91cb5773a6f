package campanile

// Concurrent jobs of any tasks share batch requests, which cost the cluster much less. A shared request takes the place
// of each call's first try: a job that it does not store goes on alone, with its own key, retries and error.

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	laneRequests = 2                     // While so many requests are in flight, further jobs wait for the next one.
	maxShareWait = 50 * time.Millisecond // A request in flight may never be answered.
	// A node admits a batch of up to 128 jobs and 1 MiB like a single request.
	maxSharedJobs     = 128
	maxSharedJobBytes = 64 << 10
	fullBatchBytes    = 512 << 10
	// anyTask is in the path of a mixed batch, whose lines each name their task.
	anyTask = "-"
)

type sharing struct {
	batchRoute   feature
	mixedBatches feature
	mu           sync.Mutex
	lanes        map[laneKey]*lane
}

type laneKey struct {
	destination
	trace trace
}

// A lane has the jobs that can share a request. It exists while it has requests in flight.
type lane struct {
	key      laneKey
	requests int
	next     *sharedBatch
}

type sharedBatch struct {
	jobs  []*submission
	bytes int
	timer *time.Timer
	done  chan struct{}
}

func (c *Client) triggerShared(ctx context.Context, to destination, job *submission) (*Triggered, error) {
	s := &c.sharing
	if c.customTransport || len(job.body) > maxSharedJobBytes || !s.batchRoute.isLikely() || ctx.Err() != nil {
		return c.trigger(ctx, to, job)
	}
	job.task = to.task
	key := laneKey{to, traceOf(ctx)}
	if s.mixedBatches.isLikely() {
		key.task = anyTask
	}
	l, batch := c.enterLane(key, job)
	if batch == nil {
		defer c.leaveLane(l)
		return c.trigger(ctx, to, job)
	}
	select {
	case <-batch.done:
		if job.stored != nil {
			return job.stored, nil
		}
		return c.trigger(ctx, to, job)
	case <-ctx.Done():
		s.mu.Lock()
		defer s.mu.Unlock()
		if l.next != batch {
			return nil, outcomeUnknown(ctx.Err(), job.key)
		}
		batch.jobs = slices.DeleteFunc(batch.jobs, func(other *submission) bool { return other == job })
		return nil, notSent(ctx.Err())
	}
}

// enterLane returns the batch that the job has joined. Without one, the job goes alone and must then leave the lane.
func (c *Client) enterLane(key laneKey, job *submission) (*lane, *sharedBatch) {
	s := &c.sharing
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.lanes[key]
	if l == nil {
		if s.lanes == nil {
			s.lanes = map[laneKey]*lane{}
		}
		l = &lane{key: key}
		s.lanes[key] = l
	}
	if l.requests < laneRequests {
		l.requests++
		return l, nil
	}
	batch := l.next
	if batch == nil {
		batch = &sharedBatch{done: make(chan struct{})}
		batch.timer = time.AfterFunc(maxShareWait, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			if l.next == batch {
				c.sendNext(l)
			}
		})
		l.next = batch
	}
	batch.jobs = append(batch.jobs, job)
	batch.bytes += len(job.body)
	if len(batch.jobs) == maxSharedJobs || batch.bytes >= fullBatchBytes {
		c.sendNext(l)
	}
	return l, batch
}

func (c *Client) leaveLane(l *lane) {
	s := &c.sharing
	s.mu.Lock()
	defer s.mu.Unlock()
	if l.requests--; l.next != nil && l.requests < laneRequests {
		c.sendNext(l)
	} else if l.requests == 0 {
		delete(s.lanes, l.key)
	}
}

// sendNext starts the request of the lane's waiting jobs. The caller holds the lock.
func (c *Client) sendNext(l *lane) {
	batch := l.next
	batch.timer.Stop()
	l.next = nil
	l.requests++
	go func() {
		defer c.leaveLane(l)
		defer close(batch.done)
		if len(batch.jobs) > 0 {
			c.sendShared(l.key, batch.jobs)
		}
	}()
}

// sendShared sends a batch, and remembers if the node or a proxy takes none of its kind.
func (c *Client) sendShared(key laneKey, jobs []*submission) {
	to := destination{jobs[0].task, key.keyTTL}
	kind := &c.sharing.batchRoute
	if slices.ContainsFunc(jobs, func(job *submission) bool { return job.task != to.task }) {
		to.task = anyTask
		kind = &c.sharing.mixedBatches
	}
	// No caller's context may end the request of the others.
	ctx := WithTrace(context.Background(), key.trace.parent, key.trace.state)
	failure := c.triggerBatch(ctx, to, jobs, minTryTimeout)
	if failure != nil && (failure.lacksRoute() || failure.Status == http.StatusForbidden) {
		kind.setMissing()
	}
}

// A feature remembers for a time that a node or a proxy has refused a kind of request.
type feature struct{ missingSince atomic.Pointer[time.Time] }

func (f *feature) isLikely() bool {
	since := f.missingSince.Load()
	return since == nil || time.Since(*since) > 5*time.Minute
}

func (f *feature) setMissing() {
	now := time.Now()
	f.missingSince.Store(&now)
}
