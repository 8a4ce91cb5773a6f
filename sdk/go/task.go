package campanile

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"
)

// A Task gives types to a task of the cluster: P is the payload of its jobs, and R their result. Both travel as JSON.
// Declare it once, for the programs that enqueue jobs and those that do them.
type Task[P, R any] struct {
	Name string
	// OrderedKey repeats the key of the task's "concurrency" if that is ordered, as in "account-{{ payload.account }}".
	// Only an [Outbox] uses it: without it, a job can pass an earlier one that the cluster has refused.
	OrderedKey string
}

// Triggered describes a run that the cluster has stored.
type Triggered struct {
	RunID      string `json:"run"`
	Occurrence string `json:"occurrence_id"`
	// DueAt is set for a delayed job.
	DueAt time.Time `json:"due_at"`
	// Deduplicated means that nothing started: RunID is another run, which holds the task's "dedup" key.
	Deduplicated bool `json:"deduplicated"`
	// Repeated means that nothing new was stored: the idempotency key was used before, perhaps by the client's own resend.
	Repeated bool `json:"repeated"`
	// State is set with Deduplicated or Repeated, unless retention has removed the run. If the run has ended without
	// success, the client logs a warning with [slog].
	State string `json:"state"`
}

// willNotRun reports whether the job added no run, and the run that stands has ended without success. Only the client's
// own resend repeats a random key, and that is no surprise to the caller.
func (t *Triggered) willNotRun(hasCallersKey bool) bool {
	addedNoRun := t.Deduplicated || t.Repeated && hasCallersKey
	return addedNoRun && slices.Contains([]string{"failed", "timed_out", "cancelled", "missed"}, t.State)
}

// warnOfNoRun warns once for all the jobs of a call that will not run, and names the run of the first.
func warnOfNoRun(ctx context.Context, task string, jobs ...*Triggered) {
	const message = "campanile: nothing new will run, because the job's key belongs to a run that has ended without success"
	if len(jobs) > 0 {
		slog.WarnContext(ctx, message, "task", task, "run", jobs[0].RunID, "state", jobs[0].State, "jobs", len(jobs))
	}
}

func (t *Triggered) isComplete() bool { return t.RunID != "" }

// Enqueue submits one job, and returns once the cluster has stored it. The client's retries never store it twice.
//
// JSON has only exported fields. So a payload is refused if, at any depth, it has a struct that holds a value and
// exports no field.
func (t Task[P, R]) Enqueue(ctx context.Context, c *Client, payload P, options ...Option) (*Triggered, error) {
	settings := jobSettings{value: payload}
	settings.apply(options)
	settings.key = cmp.Or(settings.key, randomKey())
	if c.enqueuer == nil {
		return c.enqueue(ctx, t.Name, &settings)
	}
	send := func(ctx context.Context, task string, jobs []jobSettings) ([]*Triggered, error) {
		stored, err := c.enqueue(ctx, task, &jobs[0])
		return []*Triggered{stored}, err
	}
	stored, err := c.throughMiddleware(ctx, &EnqueueCall{Task: t.Name, send: send}, []jobSettings{settings})
	if err != nil {
		return nil, err
	}
	return stored[0], nil
}

func (c *Client) enqueue(ctx context.Context, task string, settings *jobSettings) (*Triggered, error) {
	job, err := settings.encode()
	if err != nil {
		return nil, fmt.Errorf("campanile: invalid job for task %q: %w", task, err)
	}
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	stored, err := c.triggerShared(ctx, destination{task, settings.keyTTL}, job)
	if err == nil && stored.willNotRun(settings.hasCallersKey) {
		warnOfNoRun(ctx, task, stored)
	}
	return stored, err
}

// Result waits until a run has ended, and returns its output. Unless the run has succeeded, the error is a [RunError].
// If it has, and its data was erased, the error has [CodeRunErased].
func (t Task[P, R]) Result(ctx context.Context, c *Client, runID string) (R, error) {
	var result R
	run, err := c.WaitForRun(ctx, runID)
	if err != nil {
		return result, err
	}
	if run.State != "succeeded" {
		return result, &RunError{run}
	}
	if run.Erased {
		detail := "run " + runID + " succeeded, but its data was erased, so it has no result"
		return result, &Error{Code: CodeRunErased, Detail: detail}
	}
	if err := unmarshal(run.Output, &result); err != nil {
		return result, fmt.Errorf("campanile: cannot decode the output of run %s: %w", runID, err)
	}
	return result, nil
}

// Handle makes the worker do the task's runs with this function. See [Typed] and [Worker.Handle].
func (t Task[P, R]) Handle(w *Worker, handler func(ctx context.Context, job *Job, payload P) (R, error)) {
	w.Handle(t.Name, Typed(handler))
}

// An Option changes a job that is being enqueued.
type Option func(*jobSettings)

// WithDelay makes the job due after d.
func WithDelay(d time.Duration) Option {
	return func(s *jobSettings) { s.Delay, s.At = duration(d), "" }
}

// WithDueAt makes the job due at t.
func WithDueAt(t time.Time) Option {
	return func(s *jobSettings) { s.Delay, s.At = 0, formatInstant(t) }
}

// WithPriority replaces the task's priority. It is from -100 to 100, and the highest goes first.
func WithPriority(priority int) Option {
	return func(s *jobSettings) { s.Priority = &priority }
}

// WithLabel gives the run a label to find it by.
func WithLabel(key, value string) Option {
	return func(s *jobSettings) {
		labels := map[string]string{}
		maps.Copy(labels, s.Labels) // The jobs of a batch share the earlier map.
		labels[key] = value
		s.Labels = labels
	}
}

// WithKey sets the idempotency key, in up to 128 ASCII characters. The default is random. The same job with the same
// key returns the first run. [Task.EnqueueMany] makes each job's key from this one and its index. A job that
// has moved to another index gets its first run too.
func WithKey(key string) Option {
	return func(s *jobSettings) {
		s.key = key
		s.hasCallersKey = s.hasCallersKey || key != ""
	}
}

// WithKeyTTL makes the cluster remember the key for up to 30 days instead of 10 minutes. A key also lasts while its run
// is live.
func WithKeyTTL(ttl time.Duration) Option {
	return func(s *jobSettings) { s.keyTTL = duration(ttl) }
}

// WithEach gives each job of [Task.EnqueueMany] its own options, which win over the common ones. They cannot include
// [WithKeyTTL].
//
// With it, a repeated call recognises a job by its payload and all its options, and otherwise by its payload alone.
func WithEach(options func(index int) []Option) Option {
	return func(s *jobSettings) { s.each = options }
}

// jobSettings has the body of a trigger in its exported fields, except the payload.
type jobSettings struct {
	Delay    duration          `json:"delay,omitzero"`
	At       string            `json:"at,omitempty"`
	Priority *int              `json:"priority,omitempty"`
	Labels   map[string]string `json:"labels,omitempty"`

	value   any    // The payload before it is encoded.
	content string // The hash that identifies the job in a repeated batch. Empty unless the caller gave a key.
	key     string
	keyTTL  duration
	each    func(index int) []Option

	hasCallersKey bool // The key is, or is made from, one of WithKey.
}

func (s *jobSettings) apply(options []Option) {
	for _, option := range options {
		option(s)
	}
}

func (s *jobSettings) encode() (*submission, error) {
	// A key travels in a header or in JSON, and must be the same in both.
	if strings.ContainsFunc(s.key, func(r rune) bool { return r < ' ' || r > '~' }) || strings.TrimSpace(s.key) != s.key {
		return nil, fmt.Errorf("the key %q is not printable ASCII without spaces at its ends", s.key)
	}
	encoded, err := marshalPayload(s.value)
	if err != nil {
		return nil, err
	}
	body, err := marshal(s)
	if err != nil {
		return nil, err
	}
	if encoded != nil {
		// As a field of the struct, the payload would be parsed again.
		body = slices.Concat([]byte(`{"payload":`), encoded, separator(body), body[1:])
	}
	return &submission{key: s.key, body: body}, nil
}

// separator returns what must stand between a new first field of a JSON object and its own fields.
func separator(object []byte) []byte {
	if string(object) == "{}" {
		return nil
	}
	return []byte(",")
}

// A submission is one job on its way to the cluster.
type submission struct {
	task       string // Only for a batch of several tasks.
	key        string
	contentKey string // Only a line of a batch can carry it.
	body       []byte // A JSON object.

	// What a batch did with the job.
	stored       *Triggered
	failure      *Error
	maybeApplied bool
}

// A destination is what the jobs of one request have in common.
type destination struct {
	task   string
	keyTTL duration
}

func (d destination) request(route string, header http.Header, body []byte) Request {
	if d.keyTTL != 0 {
		header.Set("Idempotency-TTL", d.keyTTL.String())
	}
	return Request{Method: http.MethodPost, Path: taskPath(d.task) + route, Header: header, Body: body, Idempotent: true}
}

// trigger sends a job in a request of its own.
func (c *Client) trigger(ctx context.Context, to destination, job *submission) (*Triggered, error) {
	request := to.request("/trigger", http.Header{keyHeader: {job.key}}, job.body)
	request.maybeApplied = job.maybeApplied
	return call[Triggered](ctx, c, request)
}

// randomKey begins with the time, so that a node need not look for it among older keys.
func randomKey() string {
	return fmt.Sprintf("%012x%.14s", time.Now().UnixMilli(), rand.Text())
}
