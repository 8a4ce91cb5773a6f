package campanile

import (
	"encoding/json"
	"testing"
	"time"
)

func TestShortFormsAreMergedWithFields(t *testing.T) {
	f := setUp(t)
	type retry struct {
		Initial string `json:"initial"`
	}
	fields := object{
		"retry":     retry{"5s"},
		"target":    json.RawMessage(`{"queue": {"labels": {"gpu": "yes"}}}`),
		"durable":   map[string][]string{"calls": {"job"}},
		"timeout":   "1m",
		"schedules": []object{},
	}
	definition := Definition{Queue: "q", MaxAttempts: 10, Timeout: time.Minute, Every: time.Hour, Durable: true, Fields: fields}
	f.putTask("merged", definition)
	task := must(f.client.GetTask(f.ctx, "merged")).Fields
	f.contains(task["retry"], "initial:5s")
	f.contains(task["retry"], "max_attempts:10")
	f.contains(task["target"], "labels:map[gpu:yes] name:q")
	f.contains(task["durable"], "calls:[job]")
	f.contains(task["schedules"], "every:1h")
	f.equal(fields["retry"], retry{"5s"})
	f.equal(must(f.client.PutTask(f.ctx, "merged", Definition{Queue: "q", MaxAttempts: 10, Fields: task})).Change, "unchanged")
}

func TestAShortFormThatContradictsFieldsIsRefused(t *testing.T) {
	f := setUp(t)
	for message, definition := range map[string]Definition{
		`["retry"]["max_attempts"] is 3, but`: {MaxAttempts: 10, Fields: object{"retry": object{"max_attempts": 3}}},
		`["retry"] is 3, but`:                 {MaxAttempts: 10, Fields: object{"retry": 3}},
		`["timeout"] is "2m", but`:            {Timeout: time.Minute, Fields: object{"timeout": "2m"}},
		`["queue"]["name"] is "a", but`:       {Queue: "b", Fields: object{"target": object{"queue": object{"name": "a"}}}},
		"a task has one target":               {Queue: "b", Fields: object{"target": object{"workflow": object{}}}},
		`["schedules"] is [{"every":"1h"}]`:   {Cron: "@daily", Fields: object{"schedules": []object{{"every": "1h"}}}},
		`["durable"]["calls"] is ["a"], but`:  {Durable: true, Calls: []string{"b"}, Fields: object{"durable": object{"calls": []string{"a"}}}},
	} {
		_, err := f.client.PutTask(f.ctx, "refused", definition)
		f.contains(err, message)
	}
}

func TestABreakerAndRunLabelsHaveShortForms(t *testing.T) {
	f := setUp(t)
	f.putTask("job", Definition{
		Queue:     "jobs",
		Breaker:   Breaker{After: 3, Probe: time.Minute, Key: "mail"},
		RunLabels: map[string]string{"team": "billing"},
		Fields:    object{"run_labels": object{"region": "eu"}},
	})
	f.equal(must(f.client.GetTask(f.ctx, "job")).Fields["breaker"], object{"after": json.Number("3"), "probe": "1m", "key": "mail"})
	f.equal(f.get(f.enqueue(nil)).Labels, map[string]string{"team": "billing", "region": "eu"})
}
