package campanile

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// A Worker claims the runs of queues, and does each in a goroutine. Set its fields and add its handlers before
// [Worker.Run].
type Worker struct {
	Client *Client
	// Queues has 1 to 16 queues, in order of preference. The worker waits for one that does not exist yet.
	Queues []string
	// Weights, unless nil, makes the queues take turns instead: each comes first for its share of the claimed runs. A
	// weight is from 1 to 100. A queue without one has 1, so an empty map gives equal turns.
	Weights map[string]int
	// Concurrency is the most handlers to run at a time, up to 1,000. The default is 1. While jobs are short, the worker
	// also holds up to 128 runs that wait for a slot, each for at most 0.1 seconds.
	Concurrency int
	// Lease is how long the worker keeps a run without a successful heartbeat, from a second to a minute. The default
	// is 30 seconds.
	Lease time.Duration
	// DrainTimeout is how long after the start of a drain the handlers are told to stop. The default is no limit.
	DrainTimeout time.Duration
	// Name must be one that no other process uses. The default has the host's name, the process id and a random part.
	Name string
	// Labels give the worker the runs of tasks that require them.
	Labels map[string]string
	// Default gets the runs that have no other handler. Without it, they are left to other workers.
	Default Handler
	// Outbox, unless nil, is relayed to the cluster while the worker runs. Of all its workers, one relays at a time.
	Outbox *Outbox
	// OnError gets the errors of attempts and of calls to the cluster, one at a time. The worker continues. The default
	// logs with [slog]: an error for [ErrDeadRun], for an outbox's row that is refused for good and for a relay's refused
	// token, and otherwise a warning. It gets each message at most once a minute.
	OnError func(error)

	handlers   map[string]Handler // By the description of the runs that they take.
	durable    []string           // The keys of the handlers that are durable.
	middleware []func(Handler) Handler
}

// Handle sets the handler of a task's runs. It panics if the task has one already.
//
// The handler never gets a run by the name of its workflow step.
func (w *Worker) Handle(task string, handler Handler) { w.add(describeTask(task), handler) }

// HandleStep sets the handler of a workflow's step. It wins over the handler of a task that the step triggers.
func (w *Worker) HandleStep(workflow, step string, handler Handler) {
	w.add(describeStep(&Step{Workflow: workflow, Name: step}), handler)
}

// HandleUndo sets the handler of the undo of a workflow's step.
func (w *Worker) HandleUndo(workflow, step string, handler Handler) {
	w.add(describeStep(&Step{Workflow: workflow, Name: step, Undo: true}), handler)
}

func describeTask(name string) string { return `task "` + name + `"` }

func describeStep(step *Step) string {
	description := `step "` + step.Name + `" of workflow "` + step.Workflow + `"`
	if step.Undo {
		return "the undo of " + description
	}
	return description
}

func (w *Worker) add(runs string, handler Handler) {
	if handler == nil || w.handlers[runs] != nil {
		panic("campanile: a nil or second handler for " + runs)
	}
	if w.handlers == nil {
		w.handlers = map[string]Handler{}
	}
	w.handlers[runs] = handler
}

// find returns a run's handler or nil, and describes what it looked for.
func (w *Worker) find(job *Job) (Handler, string) {
	runs := describeTask(job.Task)
	// A step with its own target has the name of its workflow as its task.
	if job.Step != nil && (job.Task == job.Step.Workflow || w.handlers[describeStep(job.Step)] != nil) {
		runs = describeStep(job.Step)
	}
	if handler := w.handlers[runs]; handler != nil {
		return handler, runs
	}
	return w.Default, runs
}

// Run works until ctx is done, or the cluster orders a drain. It then drains: it claims no more runs, and returns nil
// once the handlers have ended and their results are reported. It returns an error only for invalid settings.
//
// The handlers' contexts have the values of ctx, but do not end with it.
func (w *Worker) Run(ctx context.Context) error {
	s, err := newSession(*w)
	if err != nil {
		return err
	}
	s.base = context.WithoutCancel(ctx)
	s.draining, s.drain = context.WithCancel(ctx)
	defer s.drain()
	background, stop := context.WithCancel(s.base)
	if !s.Client.customTransport {
		s.Client.dialer.resolveAll(background, s.Client.endpoints)
	}
	var loops sync.WaitGroup
	for _, loop := range []func(context.Context){s.renewLeases, s.reportProgress, s.reportResults, s.logs.ship, s.deliverErrors} {
		loops.Go(func() { loop(background) })
	}
	if s.Outbox != nil {
		loops.Go(func() { s.relayOutbox(background) })
	}

	context.AfterFunc(s.draining, s.checkWaiting)
	s.claimUntilDrain()
	if s.DrainTimeout > 0 {
		defer time.AfterFunc(s.DrainTimeout, s.stopHandlers).Stop()
	}
	s.held.Wait()
	s.logs.flushAll()
	stop()
	loops.Wait()
	return nil
}

// A session is one call of [Worker.Run]. Its claims, heartbeats, completions and logs each have a goroutine, so that a
// heartbeat never waits for another call.
type session struct {
	Worker
	handlersID string          // The same in all workers that handle the same runs. Empty if it handles all.
	base       context.Context // It never ends.
	draining   context.Context
	drain      context.CancelFunc
	held       sync.WaitGroup // Counts the runs from their claim until the worker is done with them.
	logs       *logShipper
	steps      stepQueue
	errors     chan error
	isHealthy  atomic.Bool // A result was accepted, and no call has failed since.

	completionTimeout                     answerTimeout
	slotFreed, leasesChanged, resultAdded signal
	progressChanged                       signal

	mu          sync.Mutex
	turns       *turns
	pace        pace
	requested   int                 // The runs that open claims may bring.
	claimed     int                 // The runs that the worker holds and has not reported.
	busySlots   int                 // The handlers that run and are not hung.
	waiting     []*lease            // They wait for their first heartbeat or for a slot, in the order of their arrival.
	gatherUntil time.Time           // Free slots wait for the results of new runs, so that one claim serves both.
	fullClaims  int                 // How many claims in a row have got runs, and filled all free slots.
	renewing    map[*lease]struct{} // The leases that get heartbeats.
	beatNow     bool
	executing   map[string]*lease // The handlers that have not returned, by run.
	results     []*lease          // They wait for their completion.
}

func newSession(w Worker) (*session, error) {
	host, _ := os.Hostname()
	w.Name = cmp.Or(w.Name, fmt.Sprintf("%.64s-%d-%.8s", host, os.Getpid(), rand.Text()))
	w.Concurrency = cmp.Or(w.Concurrency, 1)
	w.Lease = cmp.Or(w.Lease, 30*time.Second)
	w.handlers = maps.Clone(w.handlers)
	if w.OnError == nil {
		w.OnError = logError
	}
	switch {
	case w.Client == nil:
		return nil, errors.New("campanile: the worker has no Client")
	case len(w.Queues) < 1 || len(w.Queues) > 16:
		return nil, errors.New("campanile: a worker needs 1 to 16 Queues")
	case w.Concurrency < 1 || w.Concurrency > 1000:
		return nil, errors.New("campanile: a worker's Concurrency must be from 1 to 1,000")
	case w.Lease < time.Second || w.Lease > time.Minute:
		return nil, errors.New("campanile: a worker's Lease must be from a second to a minute")
	case len(w.handlers) == 0 && w.Default == nil:
		return nil, errors.New("campanile: the worker has no handler")
	case w.Outbox != nil && (w.Outbox.check() != nil || w.Outbox.DB == nil):
		return nil, errors.New("campanile: a worker's Outbox needs a Client, a DB and an App")
	}
	turns, err := newTurns(w.Queues, w.Weights)
	if err != nil {
		return nil, err
	}
	for runs, handler := range w.handlers {
		w.handlers[runs] = wrap(notingFailure(handler), w.middleware)
	}
	if w.Default != nil {
		w.Default = wrap(notingFailure(w.Default), w.middleware)
	}
	s := &session{
		Worker:          w,
		turns:           turns,
		errors:          make(chan error, 1000),
		slotFreed:       newSignal(),
		leasesChanged:   newSignal(),
		resultAdded:     newSignal(),
		progressChanged: newSignal(),
		renewing:        map[*lease]struct{}{},
		executing:       map[string]*lease{},
	}
	s.logs = newLogShipper(w.Client, w.Name, s.report)
	if w.Default == nil || w.durable != nil {
		names := slices.Concat(slices.Sorted(maps.Keys(w.handlers)), slices.Sorted(slices.Values(w.durable)))
		if w.Default != nil {
			names = append(names, "default")
		}
		hash := sha256.Sum256([]byte(strings.Join(names, "\n")))
		s.handlersID = fmt.Sprintf("%x", hash[:8])
	}
	return s, nil
}

func logError(err error) {
	level := slog.LevelWarn
	if _, isStuck := errors.AsType[outboxError](err); isStuck || errors.Is(err, ErrDeadRun) {
		level = slog.LevelError
	}
	slog.Log(context.Background(), level, "campanile worker", "error", err)
}

// report never blocks: a slow OnError loses errors, and not leases.
func (s *session) report(format string, values ...any) {
	select {
	case s.errors <- fmt.Errorf(format, values...):
	default:
	}
}

// deliverErrors calls OnError, with the same message at most once a minute.
func (s *session) deliverErrors(ctx context.Context) {
	recent := map[string]time.Time{}
	for ctx.Err() == nil || len(s.errors) > 0 {
		select {
		case <-ctx.Done():
		case err := <-s.errors:
			if at, ok := recent[err.Error()]; ok && time.Since(at) < time.Minute {
				continue
			}
			if len(recent) == cap(s.errors) {
				clear(recent)
			}
			recent[err.Error()] = time.Now()
			s.OnError(err)
		}
	}
}
