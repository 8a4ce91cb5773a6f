package campanile

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"
)

const everySecond = "* * * * * *"

func TestAScheduleRunsTheTasksHandlerWithItsPayloadLabelsAndRetries(t *testing.T) {
	f := setUp(t)
	type letter struct{ Text string }
	payload := letter{"{{ payload.id }} ${ 1 + 1 } 'é"}
	task := Task[letter, any]{Name: "job"}
	f.client.Use(func(next Enqueuer) Enqueuer {
		return func(ctx context.Context, call *EnqueueCall) ([]*Triggered, error) {
			call.Jobs[0].Labels["tenant"] = "acme"
			return next(ctx, call)
		}
	})
	var seen list[string]
	w := &Worker{}
	task.Handle(w, func(_ context.Context, job *Job, got letter) (any, error) {
		if job.Attempt == 1 {
			return nil, errors.New("not yet")
		}
		seen.add(fmt.Sprint(got, job.Labels))
		return nil, nil
	})
	f.start(w)
	options := ScheduleOptions{Cron: everySecond, Labels: map[string]string{"plan": "gold"}}
	f.ok(task.Schedule(f.ctx, f.client, "acme", payload, options))
	f.waitFor("an occurrence", func() bool { return len(seen.all()) > 0 })
	f.equal(seen.all()[0], fmt.Sprint(payload, map[string]string{"plan": "gold", "tenant": "acme"}))
	f.equal(must(f.client.GetTask(f.ctx, "job/schedules/acme")).Fields["labels"], object{scheduleOfLabel: "job"})
	f.equal(must(task.Unschedule(f.ctx, f.client, "acme")), true)
}

func TestReplacingAScheduleRepeatsAndLosesNoOccurrence(t *testing.T) {
	f := setUp(t)
	var times list[time.Time]
	f.start(&Worker{Default: func(_ context.Context, job *Job) (any, error) {
		times.add(f.get(job.Step.RunID).DueAt)
		return nil, nil
	}})
	version := 0
	f.waitFor("three occurrences", func() bool {
		version++
		f.ok(anyJob.Schedule(f.ctx, f.client, "acme", version, ScheduleOptions{Cron: everySecond}))
		return len(times.all()) >= 3
	})
	f.equal(must(anyJob.Unschedule(f.ctx, f.client, "acme")), true)
	f.waitFor("an unbroken series", func() bool {
		all := slices.SortedFunc(slices.Values(times.all()), time.Time.Compare)
		f.equal(len(slices.Compact(slices.Clone(all))), len(all))
		return all[len(all)-1].Sub(all[0]) == time.Duration(len(all)-1)*time.Second
	})
}

func TestSchedulesAreListedInPagesAndRemoved(t *testing.T) {
	f := setUp(t)
	client := f.connect(f.proxy(func(e *exchange) {
		e.request.URL.RawQuery = strings.Replace(e.request.URL.RawQuery, "limit=1000", "limit=1", 1)
		e.forward()
	}))
	task := Task[int, any]{Name: "job"}
	f.putTask("job/schedules/by-hand", Definition{Queue: "jobs", Cron: "@yearly"})
	f.equal(must(task.Unschedule(f.ctx, client, "by-hand")), false)
	f.equal(len(must(task.Schedules(f.ctx, client))), 0)
	f.ok(task.Schedule(f.ctx, client, "b", 1, ScheduleOptions{Cron: "0 0 0 1 1 * 2098"}))
	f.ok(task.Schedule(f.ctx, client, "b", 2, ScheduleOptions{Cron: "0 0 0 1 1 * 2099"}))
	f.ok(task.Schedule(f.ctx, client, "a", 3, ScheduleOptions{Cron: "0 0 9 1 1 * 2099", TimeZone: "Asia/Tokyo"}))
	next := time.Date(2099, 1, 1, 0, 0, 0, 0, time.UTC)
	both := []Schedule[int]{{"a", "0 0 9 1 1 * 2099", "Asia/Tokyo", 3, next}, {"b", "0 0 0 1 1 * 2099", "UTC", 2, next}}
	f.equal(must(task.Schedules(f.ctx, client)), both)
	f.equal(must(task.Unschedule(f.ctx, client, "a")), true)
	f.equal(must(task.Unschedule(f.ctx, client, "a")), false)
	f.equal(must(task.Schedules(f.ctx, client)), both[1:])
}

func TestUnschedulingLetsARunFinishAlsoAfterAFailedOccurrence(t *testing.T) {
	f := setUp(t)
	var workflows list[string]
	finish := make(chan struct{})
	f.start(&Worker{Default: func(_ context.Context, job *Job) (any, error) {
		if workflows.add(job.Step.RunID); len(workflows.all()) == 1 {
			return nil, Permanent(errors.New("no such customer"))
		}
		<-finish
		return nil, nil
	}})
	f.ok(anyJob.Schedule(f.ctx, f.client, "acme", nil, ScheduleOptions{Cron: everySecond}))
	f.waitFor("two occurrences", func() bool { return len(workflows.all()) == 2 })
	_, err := f.client.WaitForRun(f.ctx, workflows.all()[0])
	existed, unscheduleErr := anyJob.Unschedule(f.ctx, f.client, "acme")
	close(finish)
	f.ok(errors.Join(err, unscheduleErr))
	f.equal(existed, true)
	f.ended(workflows.all()[1], "succeeded")
	f.equal(len(must(anyJob.Schedules(f.ctx, f.client))), 0)
	f.equal(must(anyJob.Unschedule(f.ctx, f.client, "acme")), false)
}

func TestAnInvalidScheduleIsNotSent(t *testing.T) {
	f := setUp(t)
	client := f.connect(f.proxy(func(e *exchange) {
		t.Errorf("a request to %s", e.request.URL)
		e.refuse(http.StatusBadRequest, "invalid_field")
	}))
	daily := ScheduleOptions{Cron: "@daily"}
	for id, reason := range map[string]string{
		"": "only letters", "a/b": "only letters", "é": "only letters", "a\n": "only letters", strings.Repeat("x", 187): "201 bytes",
	} {
		f.contains(anyJob.Schedule(f.ctx, client, id, nil, daily), reason)
		_, err := anyJob.Unschedule(f.ctx, client, id)
		f.contains(err, reason)
	}
	f.contains(anyJob.Schedule(f.ctx, client, "acme", nil, ScheduleOptions{}), "needs Cron")
	f.contains(anyJob.Schedule(f.ctx, client, "acme", struct{ id int }{7}, daily), "would arrive empty")
}
