package campanile

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
)

// An Enqueuer does one call of [Task.Enqueue] or [Task.EnqueueMany], and returns an entry for each job. It also does
// those of [Task.EnqueueTx], [Task.EnqueueManyTx] and [Task.Schedule], whose entries are empty because no run exists yet.
type Enqueuer func(ctx context.Context, call *EnqueueCall) ([]*Triggered, error)

// An EnqueueCall is what the middleware of [Client.Use] sees. It may change the jobs, but not their number.
type EnqueueCall struct {
	Task string
	Jobs []*NewJob

	count int
	send  func(ctx context.Context, task string, jobs []jobSettings) ([]*Triggered, error)
}

// A NewJob is a job that is being enqueued.
type NewJob struct {
	// Payload is the caller's value, before it is encoded.
	Payload any
	// Labels is the job's own map, and is not nil.
	Labels map[string]string

	settings jobSettings
}

// Apply gives the job options, which win over the caller's.
func (j *NewJob) Apply(options ...Option) {
	key := j.settings.key
	j.settings.Labels = j.Labels
	j.settings.apply(options)
	j.settings.key = cmp.Or(j.settings.key, key)
	j.Labels = j.settings.Labels
}

// Use adds middleware around each call that enqueues jobs. The first added is outermost. Add it before the client is
// used. It panics if the middleware is nil, or returns nil.
//
// To set the trace context, give next a context from [WithTrace].
func (c *Client) Use(middleware ...func(next Enqueuer) Enqueuer) {
	c.middleware = append(c.middleware, middleware...)
	c.enqueuer = wrap(Enqueuer(sendCall), c.middleware)
}

// Use adds middleware around each handler. The first added is outermost. It runs in the handler's goroutine, and what it
// returns is the attempt's result. [Worker.Run] panics if the middleware is nil, or returns nil.
func (w *Worker) Use(middleware ...func(next Handler) Handler) {
	w.middleware = slices.Concat(w.middleware, middleware)
}

func wrap[F Handler | Enqueuer](inner F, middleware []func(F) F) F {
	for _, around := range slices.Backward(middleware) {
		if around == nil {
			panic("campanile: a middleware is nil")
		}
		if inner = around(inner); inner == nil {
			panic("campanile: a middleware returned nil instead of a function")
		}
	}
	return inner
}

// throughMiddleware needs a call whose random key is already chosen, so that repeating it stores nothing twice.
func (c *Client) throughMiddleware(ctx context.Context, call *EnqueueCall, jobs []jobSettings) ([]*Triggered, error) {
	call.count = len(jobs)
	for _, settings := range jobs {
		job := &NewJob{Payload: settings.value, Labels: map[string]string{}, settings: settings}
		maps.Copy(job.Labels, settings.Labels)
		call.Jobs = append(call.Jobs, job)
	}
	stored, err := c.enqueuer(ctx, call)
	if err == nil && (len(stored) != len(jobs) || slices.Contains(stored, nil)) {
		err = errors.New("campanile: a middleware returned neither an error nor a run for each job")
	}
	return stored, err
}

// storeThroughMiddleware does a call that stores its jobs without starting their runs.
func (c *Client) storeThroughMiddleware(
	ctx context.Context, task string, jobs []jobSettings, store func(context.Context, string, []jobSettings) error,
) error {
	if c.enqueuer == nil {
		return store(ctx, task, jobs)
	}
	send := func(ctx context.Context, task string, jobs []jobSettings) ([]*Triggered, error) {
		if err := store(ctx, task, jobs); err != nil {
			return nil, err
		}
		entries := make([]*Triggered, len(jobs))
		for index := range entries {
			entries[index] = &Triggered{}
		}
		return entries, nil
	}
	_, err := c.throughMiddleware(ctx, &EnqueueCall{Task: task, send: send}, jobs)
	return err
}

func sendCall(ctx context.Context, call *EnqueueCall) ([]*Triggered, error) {
	if call.send == nil || len(call.Jobs) != call.count || slices.Contains(call.Jobs, nil) {
		return nil, errors.New("campanile: a middleware must pass on the call that it got, with the same number of jobs")
	}
	jobs := make([]jobSettings, len(call.Jobs))
	for index, job := range call.Jobs {
		jobs[index] = job.settings
		jobs[index].value = job.Payload
		jobs[index].Labels = job.Labels
	}
	return call.send(ctx, call.Task, jobs)
}
