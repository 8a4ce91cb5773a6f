package campanile

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"time"
)

const (
	syncWait       = time.Minute
	movingSyncWait = 10 * time.Minute // A sync that moves runs answers once it has moved all of them.
	// A node answers "overloaded" while it deletes an earlier task with one of the names, which can take minutes.
	overloadedWait  = 10 * time.Minute
	overloadedPause = time.Second
)

// An AppTask is a task in an app's code, for [Client.Sync].
type AppTask struct {
	Name string
	// FormerNames are the task's earlier names. Their tasks get this definition, without its schedules and triggers.
	// They keep their jobs, so the worker needs a handler for each.
	FormerNames []string
	Definition  Definition
}

// Removed says what a sync does with the app's tasks that are no longer in its code. It always warns of them.
type Removed string

const (
	// RemovedKeep is the default, and leaves them as they are.
	RemovedKeep Removed = "keep"
	// RemovedPause pauses them, until a sync has them again.
	RemovedPause Removed = "pause"
	// RemovedPrune deletes those without live runs, dead letters and schedules that trigger them, and pauses the others.
	RemovedPrune Removed = "prune"
)

// SyncOptions are the options of [Client.Sync].
type SyncOptions struct {
	// App is the app's name, which marks its tasks. Only a named app can pause or prune.
	App string `json:"app,omitempty"`
	// Force also takes over the tasks that another app or a person has written, unless they are in a set.
	Force bool `json:"force,omitempty"`
	// DryRun reports what would happen, and changes nothing.
	DryRun bool `json:"dry_run,omitempty"`
	// Move moves live runs out of the queues that their tasks have left.
	Move    bool    `json:"move_runs,omitempty"`
	Removed Removed `json:"removed,omitempty"`
}

// A SyncReport says what [Client.Sync] did.
type SyncReport struct {
	// Changes has "created", "updated" or "unchanged" for each task's name, or "skipped" if the task is not this app's.
	Changes  map[string]string
	Warnings []Warning
}

type syncRequest struct {
	SyncOptions
	Tasks []encodedTask `json:"tasks"`
}

type encodedTask struct {
	Name        string          `json:"name"`
	FormerNames []string        `json:"former_names,omitempty"`
	Definition  json.RawMessage `json:"definition"`
}

type syncResponse struct {
	Tasks    []struct{ Name, Change string }
	Warnings []Warning
}

func (r *syncResponse) isComplete() bool { return r.Tasks != nil }

// Sync makes the cluster's tasks match tasks, which must be all of the app's. It logs the warnings with [slog].
//
// It needs the permissions "read" and "write", and several processes may call it at once. While the cluster is
// overloaded, it keeps trying for ten minutes. After an error some tasks may be written, and a repeat writes the rest.
// Each call has a minute more than [Config.Timeout], or ten more with Move. Use ctx for a shorter limit.
func (c *Client) Sync(ctx context.Context, tasks []AppTask, options SyncOptions) (*SyncReport, error) {
	body := syncRequest{options, make([]encodedTask, len(tasks))}
	for i, task := range tasks {
		definition, err := task.Definition.MarshalJSON()
		if err != nil {
			return nil, fmt.Errorf("campanile: invalid definition of the task %q: %w", task.Name, err)
		}
		body.Tasks[i] = encodedTask{task.Name, task.FormerNames, definition}
	}
	response, err := c.sendSync(ctx, body)
	if asError(err).lacksRoute() {
		return nil, fmt.Errorf("%w (upgrade the nodes first: a sync needs nodes of 0.7 or later)", err)
	}
	if err != nil {
		return nil, err
	}
	report := &SyncReport{Changes: map[string]string{}, Warnings: response.Warnings}
	for _, task := range response.Tasks {
		report.Changes[task.Name] = cmp.Or(task.Change, "skipped")
	}
	for _, warning := range report.Warnings {
		slog.WarnContext(ctx, "campanile: "+warning.Message)
	}
	return report, nil
}

func (c *Client) sendSync(ctx context.Context, body syncRequest) (*syncResponse, error) {
	request := Request{Method: http.MethodPost, Path: "tasks:sync", Body: body, Idempotent: true, Wait: syncWait}
	if body.Move {
		request.Wait = movingSyncWait
	}
	giveUpAt := time.Now().Add(overloadedWait)
	for isFirst := true; ; isFirst = false {
		response, err := call[syncResponse](ctx, c, request)
		if !isOverloaded(err) || time.Now().After(giveUpAt) {
			return response, err
		}
		if isFirst {
			slog.WarnContext(ctx, "campanile: sync waits up to ten minutes for the cluster", "error", err)
		}
		if !sleep(ctx, overloadedPause) {
			return nil, errors.Join(err, ctx.Err())
		}
	}
}

// isOverloaded also finds the node's answer in the error of a call that had another try without a clear answer.
func isOverloaded(err error) bool {
	if ErrorCode(err) == CodeOutcomeUnknown {
		err = errors.Unwrap(err)
	}
	return ErrorCode(err) == "overloaded"
}
