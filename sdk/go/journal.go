package campanile

// The rules of a durable function, with their numbers from docs/reference/functions.md. No operation may start after
// the function has stopped, or before the failures that the code has seen are stored. A method that returns false has
// stopped the function.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	parallelBodies  = 16
	maxIgnoredStops = 100 // A loop that ignores every error would otherwise hold its slot for ever.
)

const (
	unstoredNote = "a step's result was not stored"
	forGoodNote  = "the function cannot go on"
	chunksAdvice = "split the items into chunks, with a step or a call for each"
)

type claimedJournal struct {
	Seed         string
	FirstRun     string `json:"first_run"`
	Rows         int
	AttemptsLeft int `json:"attempts_left"`
	Announce     bool
}

// A journal is the state of a function during one claim.
type journal struct {
	lease   *lease
	changed changedSteps

	once    sync.Once // Runs the handler, whose result follows.
	output  any
	err     error
	failure failureKind // Set if the failure is not the code's own.

	// These belong to the operation that has the turn.
	reached   map[string]bool
	unreached map[string]stepRow // The stored steps that the code has yet to reach (rule 5).
	toReplay  int                // How many of the loaded steps, in any state, the code has yet to reach.
	raised    []stepReport       // The failures that the code has seen, and that are not stored as handled (rule 3).

	// The bodies of an operation share these under the lock. While none runs, the operation needs no lock.
	claimedJournal
	rows                map[string]stepRow
	isFull, isCancelled bool
	hasUnstored         bool // A body has run, and the cluster has not confirmed its outcome (rule 7).

	mu           sync.Mutex
	stop         error  // How the attempt ends, whatever the handler does (rule 4).
	current      string // Describes the operation that has the turn.
	operating    sync.WaitGroup
	isClosed     bool
	ignoredStops atomic.Int32
}

func newJournal(l *lease, claimed claimedJournal) *journal {
	return &journal{lease: l, claimedJournal: claimed, reached: map[string]bool{}, rows: map[string]stepRow{}}
}

func stepError(name, format string, values ...any) error {
	return fmt.Errorf("step %.200q: %w", name, fmt.Errorf(format, values...))
}

// otherCode says that the journal does not fit this worker's code. The run fails unless another worker can continue it.
func otherCode(err error) error {
	return &outcome{error: err, result: "fail", retry: "never", isUnreadable: true}
}

// The severities of the reasons to stop.
const (
	releasesRun = iota
	failsAttempt
	failsRun
)

func severity(err error) int {
	requested := &outcome{}
	switch errors.As(err, &requested); {
	case requested.result == "release":
		return releasesRun
	case requested.retry == "never":
		return failsRun
	}
	return failsAttempt
}

// halt stops the function, and returns false. The first of the most severe reasons wins.
func (j *journal) halt(reason error) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.stop == nil || severity(reason) > severity(j.stop) {
		j.stop = reason
	}
	return false
}

func (j *journal) stopped() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.stop
}

func (j *journal) load() bool {
	for after := new(int); j.Rows > 0 && after != nil; {
		page := &stepsItem{After: after}
		if !j.request(page) {
			return false
		}
		after = page.answer.Next
	}
	j.toReplay = len(j.rows)
	j.lease.isReplaying.Store(j.toReplay > 0)
	j.unreached = maps.Clone(j.rows)
	maps.DeleteFunc(j.unreached, func(_ string, row stepRow) bool { return !row.isFinal() && !row.IsInDoubt })
	j.updateJob()
	return true
}

// close follows the handler. It waits for the step of a goroutine that the handler has left, and allows no other.
func (j *journal) close(hasSucceeded bool) {
	j.lease.isReplaying.Store(false)
	j.mu.Lock()
	j.isClosed = true
	if j.current != "" && j.stop == nil {
		j.stop = Permanent(fmt.Errorf("the function returned before %s had ended: run steps in parallel with All", j.current))
	}
	j.mu.Unlock()
	j.operating.Wait()
	if hasSucceeded && j.stopped() == nil && j.hasReachedAll("returned") {
		j.storeRaised()
	}
	j.explainStop()
}

// explainStop keeps rule 7.
func (j *journal) explainStop() {
	j.mu.Lock()
	defer j.mu.Unlock()
	switch {
	case j.stop == nil || severity(j.stop) == releasesRun:
	case j.hasUnstored:
		j.failure = failureUnknown
		j.stop = fmt.Errorf("%s: %w", unstoredNote, j.stop)
	case severity(j.stop) == failsRun:
		j.failure = failureStopped
		j.stop = fmt.Errorf("%s: %w", forGoodNote, j.stop)
	}
}

func (j *journal) operate(ctx context.Context, branches []Branch) error {
	label := "All"
	if len(branches) > 0 {
		label = fmt.Sprintf("step %.200q", branches[0].name)
	}
	err := errClosed
	if j.takeTurn(label) {
		defer j.endTurn()
		if steps, ok := j.reach(branches); ok && j.act(ctx, steps) {
			err = j.deliver(steps)
		}
	}
	stop := j.stopped()
	if stop != nil && j.ignoredStops.Add(1) > maxIgnoredStops {
		runtime.Goexit()
	}
	if stop != nil && !errors.Is(stop, ErrParked) {
		return fmt.Errorf("campanile: the function has stopped: %v", stop) // It does not wrap a body's error (rule 2).
	}
	return cmp.Or(stop, err)
}

var errClosed = errors.New("campanile: the function has returned, and can have no more steps")

// takeTurn keeps rules 1 and 4.
func (j *journal) takeTurn(label string) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.current != "" && j.stop == nil {
		j.stop = Permanent(fmt.Errorf("%s: %s has not ended: nest no steps, and run them in parallel with All", label, j.current))
	}
	if j.stop != nil || j.isClosed {
		return false
	}
	j.current = label
	j.operating.Add(1)
	return true
}

func (j *journal) endTurn() {
	j.updateJob()
	j.mu.Lock()
	defer j.mu.Unlock()
	j.current = ""
	j.operating.Done()
}

// updateJob must not be called while bodies run, because they may read the job.
func (j *journal) updateJob() {
	if isLast := j.AttemptsLeft == 0; j.lease.job.IsLastAttempt != isLast {
		j.lease.job.IsLastAttempt = isLast
		j.lease.isLast.Store(isLast)
	}
}

func (j *journal) reach(branches []Branch) (steps []*checkedStep, ok bool) {
	for _, branch := range branches {
		step, err := checkStep(j.Seed, branch)
		if j.reached[branch.name] {
			err = errors.New("the name is used twice")
		}
		if err != nil {
			return nil, j.halt(Permanent(stepError(branch.name, "%v", err)))
		}
		if row, isStored := j.unreached[step.name]; isStored && row.Key != step.key && !j.acceptChange(step, row) {
			return nil, false
		}
		j.reached[step.name] = true
		delete(j.unreached, step.name)
		if _, isStored := j.rows[step.name]; isStored {
			if j.toReplay--; j.toReplay == 0 {
				j.lease.isReplaying.Store(false)
			}
		}
		steps = append(steps, step)
	}
	return steps, true
}

// firstUnreached returns the least name of the unreached steps that match, or "".
func (j *journal) firstUnreached(matches func(stepRow) bool) (first string) {
	for name, row := range j.unreached {
		if matches(row) && (first == "" || name < first) {
			first = name
		}
	}
	return first
}

// acceptChange keeps rule 6, for a step that still counts as unreached.
func (j *journal) acceptChange(step *checkedStep, row stepRow) bool {
	isUnaccepted := func(row stepRow) bool { return row.isApproval() && !j.changed.has(row.Step) }
	refuse := func(format string, values ...any) bool {
		return j.halt(otherCode(stepError(step.name, format, values...)))
	}
	switch wait := j.firstUnreached(isUnaccepted); {
	case row.Kind != step.kind:
		return refuse("it is stored as a %s, and is a %s now", row.Kind, step.kind)
	case row.isApproval():
		return refuse("it has another prompt or other data now, for which its signal does not hold: restore the code")
	case wait != "":
		return refuse("it has another input now, for which the signal of step %q may not hold: restore the code, "+
			"or name both steps as changed in HandleDurable if it does", wait)
	case !j.changed.has(step.name):
		return refuse("it has another input now: restore the code, or name it as changed in HandleDurable")
	case step.body != nil:
		step.key = row.Key
	}
	return true
}

// hasReachedAll keeps rule 5.
func (j *journal) hasReachedAll(action string) bool {
	missed := j.firstUnreached(func(row stepRow) bool { return !j.changed.has(row.Step) })
	return missed == "" || j.halt(otherCode(fmt.Errorf("the code %s without reaching the stored step %q: restore the code. "+
		"Name a step as changed in HandleDurable only if it was inserted or removed on purpose: "+
		"going on after a refund would ship an order unpaid, and a renamed step would run again", action, missed)))
}

func (j *journal) mayStart(step *checkedStep) bool {
	j.mu.Lock()
	lacksRoom := j.isFull && j.rows[step.name].State == ""
	stored := len(j.rows)
	isCancelled := j.isCancelled
	j.mu.Unlock()
	s := j.lease.session
	// The handler may give its steps a context that does not end with the lease.
	switch cause := context.Cause(j.lease.ctx); {
	case cause == j.lease.timeout:
		return j.halt(stepError(step.name, "%w", cause))
	case errors.Is(cause, ErrLeaseLost) || !s.holds(j.lease):
		s.abandon(j.lease, errExpired)
		return j.halt(stepError(step.name, "%w", cmp.Or(cause, errExpired)))
	case cause != nil || isCancelled || s.draining.Err() != nil:
		return j.halt(parked)
	case lacksRoom:
		return j.halt(journalFull(step.name, stored))
	}
	return true
}

// journalFull names the limit that a journal with so many steps has reached.
func journalFull(step string, stored int) error {
	if stored >= maxJournalSteps {
		return Permanent(stepError(step, "the journal is full, with its limit of %d steps: %s", maxJournalSteps, chunksAdvice))
	}
	return Permanent(stepError(step, "the journal is full, because its %d steps have reached its limit of 16 MiB: "+
		"store large values elsewhere, and pass references to them", stored))
}

// hasRoomFor keeps an operation that cannot end from doing a part of its work.
func (j *journal) hasRoomFor(steps []*checkedStep) bool {
	total := len(j.rows)
	for _, step := range steps {
		if _, isStored := j.rows[step.name]; !isStored {
			total++
		}
	}
	if total <= max(maxJournalSteps, len(j.rows)) {
		return true
	}
	const problem = "All would give the journal %d steps, and its limit is %d, so it has started none: %s"
	return j.halt(Permanent(stepError(steps[0].name, problem, total, maxJournalSteps, chunksAdvice)))
}

// act opens or runs the steps that are not final.
func (j *journal) act(ctx context.Context, steps []*checkedStep) bool {
	isFinal := func(step *checkedStep) bool { return j.rows[step.name].isFinal() }
	if steps = slices.DeleteFunc(slices.Clone(steps), isFinal); len(steps) == 0 {
		return true
	}
	j.lease.isReplaying.Store(false) // The code may never reach a step that was removed.
	for _, step := range steps {
		isExempt := j.changed.has(step.name)
		if !isExempt && !j.hasReachedAll(fmt.Sprintf("asked for step %q", step.name)) || !j.mayStart(step) {
			return false
		}
	}
	if !j.hasRoomFor(steps) || !j.storeRaised() {
		return false
	}
	var announcements, openings []stepReport
	for _, step := range steps {
		if step.body == nil {
			openings = append(openings, step.report(step.opening))
		} else if j.Announce {
			announcements = append(announcements, step.report(stepReport{Doubt: "an attempt was lost, and may have sent it"}))
		}
	}
	// Any other write ends the node's doubt about the lost attempt, so the announcements come first.
	if !j.store(append(announcements, openings...)...) || j.stopped() != nil {
		return false
	}
	j.updateJob()
	j.runBodies(ctx, slices.DeleteFunc(steps, func(step *checkedStep) bool { return step.body == nil || isFinal(step) }))
	return j.stopped() == nil
}

// runBodies gives even a single body a goroutine, so that runtime.Goexit cannot skip the rest of the operation.
func (j *journal) runBodies(ctx context.Context, steps []*checkedStep) {
	var bodies sync.WaitGroup
	defer bodies.Wait()
	slots := make(chan struct{}, parallelBodies)
	for _, step := range steps {
		if slots <- struct{}{}; !j.mayStart(step) {
			return
		}
		bodies.Go(func() {
			defer func() { <-slots }()
			j.runBody(ctx, step)
		})
	}
}

// runBody stores what became of a body, unless that has failed for good (rule 3).
func (j *journal) runBody(ctx context.Context, step *checkedStep) {
	startedAt := time.Now()
	store := func(report stepReport) {
		report.Took = duration(time.Since(startedAt)).String()
		isStored := j.store(step.report(report))
		j.mu.Lock()
		defer j.mu.Unlock()
		j.hasUnstored = j.hasUnstored || !isStored
	}
	doubt := func(err error) {
		why := whyOf(err)
		j.halt(stepError(step.name, "%w", err))
		store(stepReport{Doubt: why})
	}
	hasReturned := false
	defer func() {
		if !hasReturned {
			doubt(newPanicError(recover(), "body"))
		}
	}()
	watched := j.lease.watch(ctx)
	result, err := step.body(watched, step.key)
	if err == nil {
		err = watched.interruption()
	}
	switch {
	case err == nil:
		j.warnOfChangedInput(step)
		if output, err := marshalResult(result); err != nil {
			doubt(Permanent(err))
		} else {
			store(stepReport{Output: output})
		}
	case severity(err) == failsRun:
		failed := stepRow{Step: step.name, State: "failed", Why: whyOf(err)}
		j.mu.Lock()
		j.rows[step.name] = failed
		j.mu.Unlock()
	default:
		doubt(err)
	}
	hasReturned = true
}

func (j *journal) warnOfChangedInput(step *checkedStep) {
	if j.changed.has(step.name) { // The step may have the key of another input.
		return
	}
	if now, err := checkStep(j.Seed, step.Branch); err != nil || now.key != step.key {
		j.lease.session.report("the body of step %q has changed its input, and that change is gone after the next wait", step.name)
	}
}

// whyOf returns a text that the cluster stores unchanged. It is never empty: that would be stored as a success.
func whyOf(err error) string {
	return cmp.Or(shorten(strings.ToValidUTF8(err.Error(), "\uFFFD"), maxErrorBytes), "failed")
}

// deliver gives the code the results, and returns the first failure. It stops the function unless all steps have ended.
func (j *journal) deliver(steps []*checkedStep) (failed error) {
	for _, step := range steps {
		if row := j.rows[step.name]; row.State == "running" {
			j.halt(parked)
		} else if row.IsInDoubt && !row.isFinal() {
			const problem = "it is in doubt, because run %s may have had its effect (%s): retry, or settle the step"
			j.halt(Permanent(stepError(step.name, problem, row.Run, row.Why)))
		}
	}
	if stop := j.stopped(); stop != nil {
		return stop
	}
	for _, step := range steps {
		row := j.rows[step.name]
		if row.State != "succeeded" {
			why := cmp.Or(row.Why, row.State)
			failed = cmp.Or[error](failed, &StepFailed{step.name, why})
			if !row.Handled {
				j.raised = append(j.raised, step.report(stepReport{Error: why}))
			}
		} else if step.read != nil {
			if err := step.read(row.Output); err != nil {
				j.halt(otherCode(stepError(step.name, "its stored result cannot be read: %v", err)))
			}
		}
	}
	return failed
}

func (j *journal) storeRaised() bool {
	raised := j.raised
	j.raised = nil
	return j.store(raised...)
}

func (j *journal) store(reports ...stepReport) bool {
	for len(reports) > 0 {
		count := fitting(reports)
		if !j.request(&stepsItem{Steps: reports[:count]}) {
			return false
		}
		reports = reports[count:]
	}
	return true
}

func (j *journal) request(item *stepsItem) bool {
	err := j.lease.session.sendSteps(j.lease, item)
	answer := &item.answer
	if err != nil || answer.Status != http.StatusOK {
		return j.halt(j.refusal(item, err))
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, row := range answer.Steps {
		if row.State != "waiting" { // That is an early signal.
			j.rows[row.Step] = row
		}
	}
	j.Announce = answer.Announce
	// The answers of parallel bodies arrive in any order.
	j.AttemptsLeft = max(j.AttemptsLeft, answer.AttemptsLeft)
	j.isFull = j.isFull || answer.Full
	j.isCancelled = j.isCancelled || answer.Cancelled
	return true
}

// refusal returns how the attempt ends after a request's error, or else after the code in its answer.
func (j *journal) refusal(item *stepsItem, err error) error {
	answer := &item.answer
	reason := cmp.Or(err, errors.New(answer.Detail))
	if stored := len(answer.Steps); stored < len(item.Steps) && !strings.HasPrefix(answer.Detail, "step ") {
		reason = stepError(item.Steps[stored].Step, "%w", reason)
	}
	switch {
	case answer.Code == "lease_lost":
		j.lease.session.abandon(j.lease, ErrLeaseLost)
		return fmt.Errorf("%w: %w", ErrLeaseLost, reason)
	case answer.Cancelled:
		return parked
	case answer.Code == "overloaded":
		return parkedBriefly
	case answer.Code == "signal_refused":
		return otherCode(reason)
	case answer.Code == "task_not_found" || err != nil && !asError(err).isInvalid():
		return reason
	}
	return Permanent(reason)
}
