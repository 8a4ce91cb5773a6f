package campanile

import (
	"context"
	"errors"
	"io"
	"math/big"
	"strings"
	"sync"
	"testing"
	"time"
)

func TestAPayloadThatWouldArriveEmptyIsRefused(t *testing.T) {
	f := setUp(t)
	type hidden struct{ id int }
	type inner struct{ Items []*hidden }
	for path, payload := range map[string]any{
		"":          hidden{7},
		".Items[1]": struct{ *inner }{&inner{[]*hidden{nil, {7}}}},
		`["a"][0]`:  object{"a": [1]any{struct{ hidden }{hidden{7}}}},
		".Cause":    struct{ Cause error }{errors.New("lost")},
		".Sum":      struct{ Sum big.Int }{*big.NewInt(7)},
	} {
		_, err := anyJob.Enqueue(f.ctx, f.client, payload)
		f.contains(err, "payload"+path+" would arrive empty")
		_, err = anyJob.EnqueueMany(f.ctx, f.client, []any{1, payload})
		f.contains(err, "at index 1")
		_, err = f.client.SendEvent(f.ctx, Event{Type: "placed", Source: "/shop", Data: payload})
		f.contains(err, "would arrive empty")
		f.contains(new(Job).SaveCheckpoint(payload), "checkpoint"+path+" would arrive empty")
		_, err = f.client.PutTask(f.ctx, "job", Definition{Queue: "jobs", Fields: object{"payload": payload}})
		f.contains(err, `Fields["payload"]`+path+" would arrive empty")
		err = f.client.Do(f.ctx, Request{Method: "POST", Path: "tasks/job/trigger", Body: object{"payload": payload}}, nil)
		f.contains(err, `Body["payload"]`+path+" would arrive empty")
	}
	f.equal(f.countRuns(), 0)

	type optional struct {
		*inner
		Note    string `json:",omitempty"`
		Cache   hidden `json:"-"`
		private int
	}
	whole := []any{struct{}{}, &sync.Mutex{}, optional{Cache: hidden{7}, private: 7}, big.NewInt(7), time.Unix(0, 0).UTC()}
	f.equal(string(f.get(f.enqueue(whole)).Payload), `[{},{},{},7,"1970-01-01T00:00:00Z"]`)
}

func TestAnOutputThatArrivesEmptyIsReported(t *testing.T) {
	f := setUp(t)
	type place struct{ done int }
	f.start(&Worker{Default: returning(object{"pages": 2, "place": place{3}})})
	run := f.ended(f.enqueue(nil), "succeeded")
	f.equal(string(run.Output), `{"pages":2,"place":{}}`)
	f.waitForError(run.ID + ` (task "job"): the output["place"] would arrive empty`)
	var logged []byte
	f.ok(f.client.Do(f.ctx, Request{Path: "runs/" + run.ID + "/logs"}, &logged))
	f.contains(string(logged), "would arrive empty")
}

func echo[P any]() Handler {
	return Typed(func(_ context.Context, _ *Job, payload P) (P, error) { return payload, nil })
}

func TestOnlyAHandlerThatHasNotStartedReportsAnUnreadablePayload(t *testing.T) {
	f := setUp(t)
	var unreadable list[string]
	worker := &Worker{Client: f.connect(f.proxy(func(e *exchange) {
		const field = `,"unreadable":true`
		if strings.Contains(e.body, field) {
			unreadable.add(e.body)
		}
		// The node would otherwise wait for other workers.
		body := strings.ReplaceAll(e.body, field, "")
		e.request.Body = io.NopCloser(strings.NewReader(body))
		e.request.ContentLength = int64(len(body))
		e.forward()
	}))}
	worker.Default = Typed(func(ctx context.Context, job *Job, _ string) (any, error) { return echo[int]()(ctx, job) })
	worker.Use(func(next Handler) Handler {
		return func(ctx context.Context, job *Job) (any, error) { job.Log("before"); return next(ctx, job) }
	})
	f.start(worker)
	f.ended(f.enqueue("text"), "failed")
	f.equal(len(unreadable.all()), 0)
	run := f.ended(f.enqueue(true), "failed")
	f.contains(unreadable.all(), run.ID)
	f.contains(run.OutputTail, "before")
	f.equal(len(run.Attempts), 1)
}
