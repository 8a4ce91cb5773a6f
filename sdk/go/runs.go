package campanile

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"time"
)

// A Run is one execution of a task, with all its attempts.
type Run struct {
	ID         string `json:"id"`
	Occurrence string `json:"occurrence_id"`
	Task       string `json:"task"`
	// State is "pending", "running", "retrying", "succeeded", "failed", "cancelled", "timed_out" or "missed".
	State    string            `json:"state"`
	Payload  json.RawMessage   `json:"payload"`
	Output   json.RawMessage   `json:"output"`
	Labels   map[string]string `json:"labels"`
	Priority int               `json:"priority"`
	Progress float64           `json:"progress"`
	// ProgressData is the last data of [Job.SetProgressData], or nil.
	ProgressData json.RawMessage `json:"progress_data"`
	// Erased means that [Client.Erase] has blanked the run's data.
	Erased bool      `json:"erased"`
	DueAt  time.Time `json:"due_at"`
	// FinishedAt is zero until the run has ended.
	FinishedAt time.Time `json:"finished_at"`
	// Attempts are the last 10 attempts that have ended.
	Attempts []Attempt `json:"attempts"`
	// Error says why the run ended without an attempt.
	Error string `json:"error"`
	// Stack is the stack trace of the latest failure that had one.
	Stack string `json:"stack"`
	// OutputTail is the end of the log of the latest failed attempt.
	OutputTail string `json:"output_tail"`
}

func (r *Run) isComplete() bool { return r.ID != "" }

// An Attempt is an attempt of a run that has ended.
type Attempt struct {
	Number int `json:"number"`
	// Result is "succeeded", "failed", "timed_out", "cancelled" or "outcome_unknown".
	Result  string    `json:"result"`
	Error   string    `json:"error"`
	EndedAt time.Time `json:"ended_at"`
}

// A RunError says that a run has ended without success.
type RunError struct{ Run *Run }

func (e *RunError) Error() string {
	reason := e.Run.Error
	if count := len(e.Run.Attempts); reason == "" && count > 0 {
		reason = e.Run.Attempts[count-1].Error
	}
	if reason != "" {
		reason = ": " + reason
	}
	return fmt.Sprintf("campanile: run %s ended as %s%s", e.Run.ID, e.Run.State, reason)
}

func runPath(id string) string { return "runs/" + url.PathEscape(id) }

// GetRun reads a run.
func (c *Client) GetRun(ctx context.Context, id string) (*Run, error) {
	return call[Run](ctx, c, Request{Path: runPath(id)})
}

// CancelRun cancels a run that has not ended.
func (c *Client) CancelRun(ctx context.Context, id string) (*Run, error) {
	return call[Run](ctx, c, Request{Method: http.MethodPost, Path: runPath(id) + "/cancel"})
}

// RetryRun starts a finished run again, and returns the new run.
func (c *Client) RetryRun(ctx context.Context, id string) (*Triggered, error) {
	header := http.Header{keyHeader: {rand.Text()}}
	request := Request{Method: http.MethodPost, Path: runPath(id) + "/retry", Header: header, Idempotent: true}
	return call[Triggered](ctx, c, request)
}

// A LogQuery selects a page of a run's log. The zero value selects the start of the latest attempt's.
type LogQuery struct {
	Attempt int
	// From is the previous page's Next.
	From int64
	// Wait is how long to wait for more lines, up to 30 seconds.
	Wait time.Duration
}

// A LogPage is a part of an attempt's log.
type LogPage struct {
	Attempt int       `json:"attempt"`
	Lines   []LogLine `json:"items"`
	Next    int64     `json:"next"`
	// Ended means that no more lines follow.
	Ended bool `json:"ended"`
	// Unreachable lists the nodes that did not answer, and may hold more lines.
	Unreachable []int `json:"unreachable"`
}

func (p *LogPage) isComplete() bool { return p.Lines != nil }

// A LogLine is a piece of text, with its own line break.
type LogLine struct {
	// Number counts the attempt's lines from 0. A gap means that lines were dropped.
	Number int64  `json:"number"`
	Text   string `json:"text"`
	// Error marks standard error, or the levels from warning up.
	Error bool `json:"error,omitempty"`
}

// RunLog reads a page of a run's log.
func (c *Client) RunLog(ctx context.Context, id string, query LogQuery) (*LogPage, error) {
	path := fmt.Sprintf("%s/logs?from=%d", runPath(id), query.From)
	if query.Attempt != 0 {
		path += fmt.Sprintf("&attempt=%d", query.Attempt)
	}
	if query.Wait > 0 {
		path += "&wait=" + duration(query.Wait).String()
	}
	return call[LogPage](ctx, c, Request{Path: path, Wait: query.Wait})
}
