package campanile

// tests/go has the tests of the outbox on PostgreSQL.

import (
	"encoding/json"
	"testing"
	"time"
)

func TestAnOrderedKeyIsFilledInFromTheTaskAndThePayload(t *testing.T) {
	f := setUp(t)
	payload := json.RawMessage(`{"id": 18446744073709551616, "a.b": {"list": [true, "é"]}, "none": null, "line": "\n"}`)
	for template, want := range map[string]string{
		"":                                       "",
		"{{ task }}/{{payload.id}}":              "book/18446744073709551616",
		`{{ payload."a.b".list.0 }}`:             "true",
		`{{ queue }}-{{ payload."a.b".list.1 }}`: "{{ queue }}-é",
	} {
		f.equal(must(fillKey(template, "book", payload)), want)
	}
	for _, path := range []string{"payload", "payload.none", "payload.missing.id", `payload."a.b".list.2`} {
		_, err := fillKey("{{ "+path+" }}", "book", payload)
		f.contains(err, "a boolean at "+path)
	}
	_, err := fillKey("{{ payload.line }}", "book", payload)
	f.contains(err, "control character")
}

func TestARelayKeepsTheBytesOfAnotherSDKsPayload(t *testing.T) {
	f := setUp(t)
	const payload = "{\"z\":1E+2,\"a\":\"<\u2028\\u00e9>\"}"
	job := must(outboxRow{jobKey: "random", job: "{\"task\": \"book\",\n\"payload\": " + payload + "}"}.submission())
	f.equal(string(job.appendLine(nil, true)), `{"key":"random","task":"book","payload":`+payload+"}")
	f.equal(must(outboxRow{jobKey: "random", job: `{"task": "book", "key": "own"}`}.submission()).key, "own")
}

func TestARepeatWithADelayHasTheSameContentKey(t *testing.T) {
	f := setUp(t)
	contentKey := func(key, payload string, now time.Time) string {
		settings := jobSettings{value: payload, key: key, hasCallersKey: true, Delay: duration(time.Hour)}
		f.equal(settings.prepareForOutbox(now), nil)
		job := must(settings.encode())
		must(outboxCall{}.row("book", &settings, job))
		return job.contentKey
	}
	first := contentKey("a", "x", time.Now())
	f.equal(contentKey("a", "x", time.Now().Add(time.Minute)), first)
	f.equal(contentKey("a", "y", time.Now()) == first, false)
	f.equal(contentKey("b", "x", time.Now()) == first, false)
}

func TestAnIncompleteOutboxIsAnError(t *testing.T) {
	f := setUp(t)
	outbox := &Outbox{Client: f.client, App: "shop"}
	f.contains(anyJob.EnqueueTx(f.ctx, &Outbox{Client: f.client}, nil, nil), "needs a Client and an App")
	f.contains(anyJob.EnqueueTx(f.ctx, outbox, nil, nil), "the transaction is nil")
	worker := &Worker{Client: f.client, Queues: []string{"jobs"}, Default: returning(nil), Outbox: outbox}
	f.contains(worker.Run(f.ctx), "needs a Client, a DB and an App")
}
