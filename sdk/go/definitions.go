package campanile

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
)

// A Definition describes a task. Its short forms are merged with Fields at any depth, so MaxAttempts keeps the rest of
// "retry", and Queue the queue's "labels". Two different values for one field are an error, and so are two lists, such as
// Cron beside "schedules".
type Definition struct {
	// Queue makes this queue the "target".
	Queue string
	// Cron is one of the "schedules", in TimeZone or else in UTC.
	Cron, TimeZone string
	// Every is one of the "schedules".
	Every time.Duration
	// Timeout is the "timeout" of one attempt.
	Timeout time.Duration
	// MaxAttempts is "max_attempts" of "retry".
	MaxAttempts int
	// Durable makes the task a "durable" function, for [Worker.HandleDurable].
	Durable bool
	// Calls names the tasks that a Durable function may call.
	Calls []string
	// Breaker is the "breaker", unless it is zero.
	Breaker Breaker
	// RunLabels are the "run_labels", which every run of the task has.
	RunLabels map[string]string
	// Fields has any fields of docs/reference/tasks.md, under their names in JSON.
	Fields map[string]any
}

// A Breaker holds a task's waiting runs after failures, and lets them go once a probe has succeeded.
type Breaker struct {
	// After is the number of failures in a row that opens the breaker, from 1 to 1,000.
	After int
	// Probe is the time between two probes. The default is 30 seconds.
	Probe time.Duration
	// Key is a template such as "customer-{{ payload.customer }}", for one breaker for each key. The default is the task.
	Key string
}

func (b Breaker) shortForm() map[string]any {
	fields := map[string]any{}
	if b.After != 0 {
		fields["after"] = b.After
	}
	if b.Probe != 0 {
		fields["probe"] = duration(b.Probe)
	}
	if b.Key != "" {
		fields["key"] = b.Key
	}
	return fields
}

// MarshalJSON returns the definition as the API takes it.
func (d Definition) MarshalJSON() ([]byte, error) {
	short, err := d.shortForms()
	if err != nil {
		return nil, err
	}
	fields, err := marshalWhole("Fields", d.Fields)
	if err != nil {
		return nil, err
	}
	return merge("Fields", fields, short)
}

func (d Definition) shortForms() (map[string]any, error) {
	type object = map[string]any
	fields := object{}
	var schedules []object
	if d.Cron != "" {
		schedules = append(schedules, object{"cron": d.Cron})
	}
	if d.TimeZone != "" {
		if d.Cron == "" {
			return nil, errors.New("TimeZone needs Cron")
		}
		schedules[0]["time_zone"] = d.TimeZone
	}
	if d.Every != 0 {
		schedules = append(schedules, object{"every": duration(d.Every)})
	}
	if schedules != nil {
		fields["schedules"] = schedules
	}
	if d.Queue != "" {
		fields["target"] = object{"queue": object{"name": d.Queue}}
	}
	if d.Timeout != 0 {
		fields["timeout"] = duration(d.Timeout)
	}
	if d.MaxAttempts != 0 {
		fields["retry"] = object{"max_attempts": d.MaxAttempts}
	}
	if d.Breaker != (Breaker{}) {
		fields["breaker"] = d.Breaker.shortForm()
	}
	if len(d.RunLabels) > 0 {
		labels := object{}
		for key, value := range d.RunLabels {
			labels[key] = value
		}
		fields["run_labels"] = labels
	}
	switch {
	case d.Durable && len(d.Calls) > 0:
		fields["durable"] = object{"calls": d.Calls}
	case d.Durable:
		fields["durable"] = object{}
	case len(d.Calls) > 0:
		return nil, errors.New("Calls needs Durable")
	}
	return fields, nil
}

// merge adds a short form to the JSON that Fields has at this path. It drops nothing of either.
func merge(path string, given json.RawMessage, short any) (json.RawMessage, error) {
	if withoutNull(given) == nil || string(given) == "[]" {
		return marshal(short)
	}
	var fields map[string]json.RawMessage
	added, isObject := short.(map[string]any)
	if !isObject || json.Unmarshal(given, &fields) != nil {
		if isSame(given, short) {
			return given, nil
		}
		encoded, _ := marshal(short)
		return nil, fmt.Errorf("%s is %s, but a short form makes it %s: set it in one place", path, given, encoded)
	}
	for name, value := range added {
		merged, err := merge(fmt.Sprintf("%s[%q]", path, name), fields[name], value)
		if err != nil {
			return nil, err
		}
		fields[name] = merged
	}
	if path == `Fields["target"]` && len(fields) > 1 {
		return nil, fmt.Errorf("a task has one target, but %s has another beside Queue", path)
	}
	return marshal(fields)
}

func isSame(given json.RawMessage, short any) bool {
	if length, isDuration := short.(duration); isDuration {
		var other duration
		return json.Unmarshal(given, &other) == nil && other == length
	}
	first, _ := canonicalJSON(given)
	second, _ := canonicalJSON(short)
	return first == second
}

// TaskInfo is a task as the cluster has it.
type TaskInfo struct {
	ID      string `json:"id"`
	Name    string `json:"name"`
	Version int    `json:"version"`
	// State is "active", "paused" or "finished".
	State string `json:"state"`
	// Change is what a write did: "created", "updated" or "unchanged".
	Change string `json:"change"`
	// Warnings say why a write may not do what was meant. It has still been made.
	Warnings []Warning `json:"warnings"`
	// Fields is set by [Client.GetTask]. It has the whole response, and can be written back as [Definition.Fields].
	Fields map[string]any `json:"-"`
}

func (t *TaskInfo) isComplete() bool { return t.ID != "" }

// A Warning is about a write that succeeded.
type Warning struct {
	Code    string `json:"code"`
	Message string `json:"message"`
}

func taskPath(name string) string { return "tasks/" + url.PathEscape(name) }

// PutTask creates a task, or replaces its whole definition. If that takes the task from a named app, it
// adds the warning "app_task_replaced", and logs it with [slog]. Noticing that needs the permission to read.
func (c *Client) PutTask(ctx context.Context, name string, definition Definition) (*TaskInfo, error) {
	body, err := definition.MarshalJSON()
	if err != nil {
		return nil, fmt.Errorf("campanile: invalid definition: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	var before []byte
	if err := c.Do(ctx, Request{Path: taskPath(name)}, &before); asError(err).isTransient() {
		return nil, err
	}
	task, err := call[TaskInfo](ctx, c, Request{Method: http.MethodPut, Path: taskPath(name), Body: body})
	if app := appOf(before); err == nil && app != "" && app != appOf(body) {
		message := fmt.Sprintf("the task %q belonged to the app %q, whose jobs now follow this definition: "+
			"give this task another name, and sync that app with force", name, app)
		task.Warnings = append(task.Warnings, Warning{"app_task_replaced", message})
		slog.WarnContext(ctx, "campanile: "+message)
	}
	return task, err
}

// appOf returns the name of the app that a definition belongs to, or "".
func appOf(definition []byte) string {
	var task struct{ Labels map[string]string }
	if json.Unmarshal(definition, &task) != nil {
		return ""
	}
	return task.Labels["campanile/app-name"]
}

// GetTask reads a task by its name or id.
func (c *Client) GetTask(ctx context.Context, name string) (*TaskInfo, error) {
	var task TaskInfo
	err := c.Do(ctx, Request{Path: taskPath(name)}, func(content []byte) error {
		decoder := json.NewDecoder(bytes.NewReader(content))
		decoder.UseNumber() // A float64 would change a large integer of the payload.
		return cmp.Or(decode(http.StatusOK, content, &task), decoder.Decode(&task.Fields))
	})
	if err != nil {
		return nil, err
	}
	return &task, nil
}

// DeleteTask deletes a task by its name or id. Its live runs continue.
//
// After a lost response, only a deletion by id is repeated, because a new task may have taken the name.
func (c *Client) DeleteTask(ctx context.Context, name string) error {
	err := c.Do(ctx, Request{Method: http.MethodDelete, Path: taskPath(name), Idempotent: isTaskID(name)}, &TaskInfo{})
	if ErrorCode(err) == CodeOutcomeUnknown && ErrorCode(errors.Unwrap(err)) == "task_not_found" {
		return nil // The repeat has found the task deleted.
	}
	return err
}

func isTaskID(name string) bool {
	number, err := strconv.ParseUint(strings.TrimPrefix(name, "t"), 10, 64)
	return err == nil && name == "t"+strconv.FormatUint(number, 10)
}

// An Event is a CloudEvent. It needs a Type and a Source.
type Event struct {
	// ID defaults to a random one. The cluster drops an event that repeats the Source and ID of a recent one.
	ID      string    `json:"id"`
	Source  string    `json:"source"`
	Type    string    `json:"type"`
	Subject string    `json:"subject,omitempty"`
	Time    time.Time `json:"time,omitzero"`
	Data    any       `json:"data,omitempty"`
}

// An EventResult describes an accepted event.
type EventResult struct {
	ID string `json:"id"`
	// Duplicate means that the event was accepted before, and now fires nothing.
	Duplicate bool `json:"duplicate"`
	// Matched counts the tasks that have a trigger for the event's type.
	Matched int `json:"matched"`
}

type eventResults struct {
	Results []EventResult `json:"results"`
}

func (r *eventResults) isComplete() bool { return len(r.Results) == 1 }

// SendEvent returns once the cluster has stored the event.
func (c *Client) SendEvent(ctx context.Context, event Event) (*EventResult, error) {
	event.ID = cmp.Or(event.ID, rand.Text())
	if event.Data != nil {
		var err error
		if event.Data, err = marshalPayload(event.Data); err != nil {
			return nil, fmt.Errorf("campanile: invalid data of an event: %w", err)
		}
	}
	body := struct {
		Event
		SpecVersion string `json:"specversion"`
	}{event, "1.0"}
	header := http.Header{"Content-Type": {"application/cloudevents+json"}}
	request := Request{Method: http.MethodPost, Path: "cloudevents", Header: header, Body: body, Idempotent: true}
	sent, err := call[eventResults](ctx, c, request)
	if err != nil {
		return nil, err
	}
	return &sent.Results[0], nil
}
