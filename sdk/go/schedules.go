package campanile

// A schedule is a workflow whose one step triggers the task, so the task's handler and policies apply to each
// occurrence. The job's payload is the workflow's, which the step inherits: in "with", its strings would be expressions.

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"time"
)

const scheduleOfLabel = "campanile/schedule-of"

var scheduleIDPattern = regexp.MustCompile(`^[A-Za-z0-9._:-]+$`)

// ScheduleOptions describe a [Task.Schedule].
type ScheduleOptions struct {
	// Cron says when the job is due. It is required.
	Cron string
	// TimeZone is a name such as "Europe/Berlin". The default is UTC.
	TimeZone string
	// Labels are those of each run.
	Labels map[string]string
}

// A Schedule is one that [Task.Schedule] has stored.
type Schedule[P any] struct {
	ID       string
	Cron     string
	TimeZone string
	Payload  P
	// Next is the time of the next occurrence, or zero if there is none.
	Next time.Time
}

func (t Task[P, R]) schedulesPrefix() string { return t.Name + "/schedules/" }

func (t Task[P, R]) scheduleName(id string) (string, error) {
	if !scheduleIDPattern.MatchString(id) {
		return "", fmt.Errorf("campanile: the id %.200q of a schedule must have only letters, digits and . _ - :", id)
	}
	name := t.schedulesPrefix() + id
	if err := checkTaskName(name); err != nil {
		return "", fmt.Errorf("campanile: invalid schedule: %w", err)
	}
	return name, nil
}

// Schedule runs the task with this payload at each occurrence of a cron expression. It replaces the task's schedule with
// the same id, which has only letters, digits and . _ - :. It needs the permission to write.
//
// The client's middleware sees the job once, during this call. Only its payload and its labels are kept.
func (t Task[P, R]) Schedule(ctx context.Context, c *Client, id string, payload P, options ScheduleOptions) error {
	name, err := t.scheduleName(id)
	if err != nil {
		return err
	}
	if options.Cron == "" {
		return errors.New("campanile: a schedule needs Cron")
	}
	put := func(ctx context.Context, task string, jobs []jobSettings) error {
		encoded, err := marshalPayload(jobs[0].value)
		if err != nil {
			return fmt.Errorf("campanile: invalid job for task %q: %w", task, err)
		}
		type object = map[string]any
		definition := Definition{Cron: options.Cron, TimeZone: options.TimeZone, RunLabels: jobs[0].Labels, Fields: object{
			"target":  object{"workflow": object{"steps": object{"run": object{"task": task}}}},
			"payload": encoded,
			"labels":  object{scheduleOfLabel: firstBytes(t.Name, maxLabelBytes)},
		}}
		return c.Do(ctx, Request{Method: http.MethodPut, Path: taskPath(name), Body: definition}, &TaskInfo{})
	}
	return c.storeThroughMiddleware(ctx, t.Name, []jobSettings{{value: payload, Labels: options.Labels}}, put)
}

// A scheduleTask is the task of a schedule, as the cluster has it.
type scheduleTask struct {
	ID, Name, State string
	Labels          map[string]string
	Target, Payload json.RawMessage
	Schedules       []struct {
		Cron     string
		TimeZone string `json:"time_zone"`
	}
	Next struct {
		ScheduledAt time.Time `json:"scheduled_at"`
	}
}

func (t *scheduleTask) isComplete() bool { return t.ID != "" }

func (t *scheduleTask) isSchedule() bool {
	return t.Labels[scheduleOfLabel] != "" && len(t.Schedules) > 0 && t.State != "deleted"
}

type schedulePage struct {
	Items         []scheduleTask
	NextPageToken string `json:"next_page_token"`
}

func (p *schedulePage) isComplete() bool { return p.Items != nil }

// Schedules returns all the task's schedules, in the order of their ids.
func (t Task[P, R]) Schedules(ctx context.Context, c *Client) ([]Schedule[P], error) {
	query := url.Values{"prefix": {t.schedulesPrefix()}, "limit": {"1000"}}
	var schedules []Schedule[P]
	for {
		page, err := call[schedulePage](ctx, c, Request{Path: "tasks?" + query.Encode()})
		if err != nil {
			return nil, err
		}
		for _, stored := range page.Items {
			id := strings.TrimPrefix(stored.Name, t.schedulesPrefix())
			if !stored.isSchedule() || !scheduleIDPattern.MatchString(id) {
				continue
			}
			when := stored.Schedules[0]
			schedule := Schedule[P]{ID: id, Cron: when.Cron, TimeZone: cmp.Or(when.TimeZone, "UTC"), Next: stored.Next.ScheduledAt}
			if err := unmarshal(stored.Payload, &schedule.Payload); err != nil {
				return nil, fmt.Errorf("campanile: cannot decode the payload of %q: %w", stored.Name, err)
			}
			schedules = append(schedules, schedule)
		}
		if page.NextPageToken == "" {
			return schedules, nil
		}
		query.Set("page_token", page.NextPageToken)
	}
}

// Unschedule removes a schedule, and reports whether it existed. The runs that it has started go on. If some have failed,
// the cluster keeps their task, without its cron expression and its payload.
func (t Task[P, R]) Unschedule(ctx context.Context, c *Client, id string) (bool, error) {
	name, err := t.scheduleName(id)
	if err != nil {
		return false, err
	}
	stored, err := call[scheduleTask](ctx, c, Request{Path: taskPath(name)})
	if ErrorCode(err) == "task_not_found" || err == nil && !stored.isSchedule() {
		return false, nil
	} else if err != nil {
		return false, err
	}
	// Only a deletion by id can be repeated after a lost response.
	switch err = c.DeleteTask(ctx, stored.ID); ErrorCode(err) {
	case "task_not_found":
		return false, nil
	case "run_live": // Deleting it with its failed runs would also cancel the live ones.
		// Its history must not keep the customer's payload.
		body := map[string]any{"target": stored.Target, "labels": stored.Labels, "keep_versions": 1}
		err = c.Do(ctx, Request{Method: http.MethodPut, Path: taskPath(name), Body: body}, &TaskInfo{})
	}
	return err == nil, err
}
