package campanile

// Steps that come while a request is in flight share the next one. A lone run must never wait for company, and no run's
// item may fail another run.

import (
	"encoding/json"
	"slices"
	"sync"
	"time"
)

const (
	maxSteps      = 250
	maxStepsBytes = 768 << 10 // The rest of the body limit is for the fields of a fixed size.
)

type stepReport struct {
	Step    string          `json:"step"`
	Key     string          `json:"key"`
	Output  json.RawMessage `json:"output,omitempty"`
	Error   string          `json:"error,omitempty"`
	Doubt   string          `json:"doubt,omitempty"`
	Took    string          `json:"took,omitempty"`
	Sleep   string          `json:"sleep,omitempty"`
	Signal  *signalWait     `json:"signal,omitempty"`
	Timeout string          `json:"timeout,omitempty"`
	Task    *string         `json:"task,omitempty"` // Without the field, a call would be stored as a success.
	Payload json.RawMessage `json:"payload,omitempty"`
}

type signalWait struct {
	Prompt *string `json:"prompt,omitempty"`
	Name   string  `json:"name,omitempty"`
}

// weight returns the number of steps, and at least the size of the variable fields in JSON.
func (r stepReport) weight() (steps, bytes int) {
	text := len(r.Error) + len(r.Doubt)
	if r.Signal != nil {
		text += len(r.Signal.Name)
	}
	if r.Signal != nil && r.Signal.Prompt != nil {
		text += len(*r.Signal.Prompt)
	}
	return 1, len(r.Output) + len(r.Payload) + 6*text
}

type stepRow struct {
	Step, Kind, Key, State, Why, Run string
	Output                           json.RawMessage
	Handled                          bool
	IsInDoubt                        bool `json:"outcome_unknown"`
	TimedOut                         bool `json:"timed_out"`
}

func (r stepRow) isFinal() bool    { return r.State == "succeeded" || r.Handled }
func (r stepRow) isApproval() bool { return r.State == "succeeded" && r.Kind == "wait" }

type stepsAnswer struct {
	Status                    int
	Code, Detail              string
	Steps                     []stepRow
	Next                      *int
	AttemptsLeft              int `json:"attempts_left"`
	Full, Cancelled, Announce bool
}

// A stepsItem stores steps of one run, or reads a page of them.
type stepsItem struct {
	attemptID
	Steps []stepReport `json:"steps,omitempty"`
	After *int         `json:"after,omitempty"`

	answer stepsAnswer
	done   chan error
}

func (item *stepsItem) weight() (steps, bytes int) {
	for _, report := range item.Steps {
		_, size := report.weight()
		bytes += size
	}
	return max(len(item.Steps), 1), bytes
}

// fitting returns how many of the items one request holds. The first always fits.
func fitting[T interface{ weight() (int, int) }](items []T) int {
	var steps, bytes int
	for index, item := range items {
		count, size := item.weight()
		steps += count
		bytes += size
		if index > 0 && (steps > maxSteps || bytes > maxStepsBytes) {
			return index
		}
	}
	return len(items)
}

type stepQueue struct {
	mu        sync.Mutex
	waiting   []*stepsItem
	isSending bool
	timeout   answerTimeout
}

// add reports whether the caller must start a goroutine that sends.
func (q *stepQueue) add(item *stepsItem) (wasIdle bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting = append(q.waiting, item)
	wasIdle = !q.isSending
	q.isSending = true
	return wasIdle
}

// take returns the items of the next request. If there are none, the goroutine that sends must end.
func (q *stepQueue) take() []*stepsItem {
	q.mu.Lock()
	defer q.mu.Unlock()
	batch := slices.Clone(q.waiting[:fitting(q.waiting)])
	q.waiting = slices.Delete(q.waiting, 0, len(batch))
	q.isSending = len(batch) > 0
	return batch
}

// sendSteps sets the item's answer. It repeats the request while the lease lasts.
func (s *session) sendSteps(l *lease, item *stepsItem) error {
	item.attemptID = l.attemptID
	item.done = make(chan error, 1)
	for {
		if s.steps.add(item) {
			go func() {
				for batch := s.steps.take(); len(batch) > 0; batch = s.steps.take() {
					s.postSteps(batch)
				}
			}()
		}
		err := <-item.done
		if err == nil {
			return nil
		}
		s.mu.Lock()
		fate := s.fateAfter(asError(err), l)
		isLost := l.isLost
		s.mu.Unlock()
		if fate == rejected || fate == refused {
			return err
		}
		s.report("a request for steps failed: %w", err)
		if fate == late || isLost {
			s.abandon(l, errExpired) // A completion would hide that a step may have been sent.
			return err
		}
		time.Sleep(retryDelay)
	}
}

func (s *session) postSteps(batch []*stepsItem) {
	var bytes int
	for _, item := range batch {
		_, size := item.weight()
		if bytes += size; item.After != nil {
			bytes = maxStepsBytes // The answer to a read may be as large as a request.
		}
	}
	answers, err := postResults[stepsAnswer](s, &s.steps.timeout, "steps", batch, bytes)
	for index, item := range batch {
		switch {
		case err != nil && len(batch) > 1 && asError(err).mayBeDueToOneItem():
			s.postSteps(batch[index : index+1])
		case err != nil:
			item.done <- err
		case answers[index].Code == codeUnknownField:
			item.done <- &Error{Code: codeUnknownField, Detail: answers[index].Detail, Status: answers[index].Status}
		default:
			item.answer = answers[index]
			item.done <- nil
		}
	}
}
