package campanile

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"campanile/internal/devnode"
)

// deadEndpoint refuses connections: its socket is bound, which keeps other programs off the port, but does not listen.
func (f *fixture) deadEndpoint() string {
	socket := must(syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0))
	f.Cleanup(func() { syscall.Close(socket) })
	f.ok(syscall.Bind(socket, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}))
	return fmt.Sprint("127.0.0.1:", must(syscall.Getsockname(socket)).(*syscall.SockaddrInet4).Port)
}

func TestEndpointsAreParsed(t *testing.T) {
	f := &fixture{T: t}
	endpoints, err := parseEndpoints("a:1, 2,https://[::1]:3/api/,4")
	f.ok(err)
	f.equal(endpoints, []string{"http://a:1", "http://a:2", "https://[::1]:3/api", "https://[::1]:4/api"})
	for _, invalid := range []string{",", "7701", "ftp://a", "http://", "a:b", "a?x", "user:hunter2@a"} {
		if _, err := parseEndpoints(invalid); err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%q gave the error %v", invalid, err)
		}
	}
}

func TestATokenAndACAComeFromTheEnvironment(t *testing.T) {
	f := &fixture{T: t}
	secure, err := devnode.Start("--secure")
	f.ok(err)
	defer secure.Stop()
	get := func(config Config) error {
		return must(NewClient(config)).Do(t.Context(), Request{Path: "tasks"}, nil)
	}
	t.Setenv("CAMPANILE_ENDPOINT", secure.Endpoints[0])
	t.Setenv("CAMPANILE_CA", secure.Keys+"/ca.pem")
	t.Setenv("CAMPANILE_TOKEN", string(must(os.ReadFile(secure.Keys+"/admin.token"))))
	f.ok(get(Config{}))
	f.equal(asError(get(Config{Token: "cmp_wrong"})).Status, http.StatusUnauthorized)
	err = get(Config{TokenSource: func(context.Context) (string, error) { return "", os.ErrNotExist }})
	f.equal([]any{ErrorCode(err), errors.Is(err, os.ErrNotExist)}, []any{CodeTokenUnavailable, true})
	_, err = NewClient(Config{CAFile: secure.Keys + "/admin.token"})
	f.contains(err, "has no certificate")
}

func TestTasksAreWrittenReadAndDeleted(t *testing.T) {
	f := setUp(t)
	const name = "reports/nightly"
	definition := Definition{Queue: "q", Cron: "30 2 * * *", TimeZone: "Europe/Berlin", Every: time.Hour}
	definition.Timeout = time.Minute
	definition.MaxAttempts = 7
	definition.Fields = object{"payload": uint64(1<<60 + 1)}
	f.equal(must(f.client.PutTask(f.ctx, name, definition)).Change, "created")
	task := must(f.client.GetTask(f.ctx, name))
	f.equal([]any{task.Name, task.Version, task.State, task.Fields["timeout"]}, []any{name, 1, "active", "1m"})
	f.contains(task.Fields["schedules"], "Europe/Berlin")
	f.contains(task.Fields["retry"], "max_attempts:7")
	f.equal(must(f.client.PutTask(f.ctx, name, Definition{Fields: task.Fields})).Change, "unchanged")

	f.ok(f.client.DeleteTask(f.ctx, name))
	_, err := f.client.GetTask(f.ctx, name)
	var refused *Error
	f.equal([]any{errors.As(err, &refused), refused.Code, refused.Status}, []any{true, "task_not_found", 404})
	_, err = f.client.PutTask(f.ctx, name, Definition{Queue: "q", TimeZone: "UTC"})
	f.contains(err, "TimeZone needs Cron")
	for _, name := range []string{"", ".", ".."} {
		f.contains(f.client.DeleteTask(f.ctx, name), "is not a valid name")
	}
}

func TestARunIsCancelledAndRetried(t *testing.T) {
	f := setUp(t)
	id := f.enqueue("text")
	f.equal(must(f.client.CancelRun(f.ctx, id)).State, "cancelled")
	var failed *RunError
	_, err := anyJob.Result(f.ctx, f.client, id)
	f.equal([]any{errors.As(err, &failed), failed.Run.State}, []any{true, "cancelled"})

	retry := must(f.client.RetryRun(f.ctx, id))
	f.equal(string(f.get(retry.RunID).Payload), `"text"`)
	ctx, cancel := context.WithTimeout(f.ctx, 50*time.Millisecond)
	defer cancel()
	_, err = f.client.WaitForRun(ctx, retry.RunID)
	f.equal(errors.Is(err, context.DeadlineExceeded), true)
}

func TestAnEventFiresATaskOnce(t *testing.T) {
	f := setUp(t)
	f.putTask("job", Definition{Queue: "jobs", Fields: object{"triggers": []object{{"event": object{"type": "placed"}}}}})
	event := Event{Type: "placed", Source: "/shop", Subject: "21", Time: time.Now(), Data: object{"id": 21}}
	sent := must(f.client.SendEvent(f.ctx, event))
	f.equal(*sent, EventResult{ID: sent.ID, Matched: 1})
	event.ID = sent.ID
	f.equal(must(f.client.SendEvent(f.ctx, event)).Duplicate, true)
	_, err := f.client.SendEvent(f.ctx, Event{Type: "placed"})
	f.equal(ErrorCode(err), "invalid_field")

	jobs := make(chan *Job, 1)
	f.start(&Worker{Default: func(_ context.Context, job *Job) (any, error) { jobs <- job; return nil, nil }})
	job := receive(f, jobs)
	f.equal([]any{job.Event["subject"], string(job.Payload)}, []any{"21", `{"id":21}`})
}

func TestDoReachesAnyRoute(t *testing.T) {
	f := setUp(t)
	var queue struct{ Concurrency int }
	f.ok(f.client.Do(f.ctx, Request{Method: http.MethodPut, Path: "queues/q", Body: object{"concurrency": 5}}, nil))
	f.ok(f.client.Do(f.ctx, Request{Path: "queues/q"}, &queue))
	f.equal(queue.Concurrency, 5)
	f.contains(f.client.Do(f.ctx, Request{Path: "queues/q"}, new(int)), "cannot unmarshal object")
	f.ok(f.client.Do(f.ctx, Request{Method: http.MethodDelete, Path: "queues/q"}, nil))
	var page []byte
	f.ok(f.client.Do(f.ctx, Request{Path: "/v1/errors/task_not_found"}, &page))
	f.contains(string(page), "task_not_found")
}

func TestACallPassesFailedNodesAndTheNextOneAvoidsThem(t *testing.T) {
	f := setUp(t)
	var refusals atomic.Int32
	leaderless := f.proxy(func(e *exchange) { refusals.Add(1); e.refuse(503, "no_leader") })
	client := f.connect(f.deadEndpoint(), leaderless, node.Endpoints[0])
	f.ok(client.DeleteTask(f.ctx, "job"))
	f.equal(ErrorCode(client.DeleteTask(f.ctx, "job")), "task_not_found")
	f.equal(refusals.Load(), int32(1))
}

func TestAWriteThatWasNotSentIsUnreachable(t *testing.T) {
	f := setUp(t)
	config := Config{Endpoints: []string{f.deadEndpoint()}, Timeout: time.Second}
	for _, config.Transport = range []http.RoundTripper{nil, &http.Transport{}} {
		_, err := anyJob.Enqueue(f.ctx, must(NewClient(config)), nil)
		f.equal(ErrorCode(err), CodeUnreachable)
	}
	ctx, cancel := context.WithCancel(f.ctx)
	cancel()
	_, err := anyJob.Enqueue(ctx, f.client, nil)
	f.equal([]any{ErrorCode(err), errors.Is(err, context.Canceled), f.countRuns()}, []any{CodeUnreachable, true, 0})
}

func TestAWriteWithoutAKeyIsNotRepeatedAfterALostResponse(t *testing.T) {
	f := setUp(t)
	client := f.connect(f.proxy((*exchange).loseResponse), node.Endpoints[0])
	err := client.Do(f.ctx, Request{Method: http.MethodPost, Path: "tasks/job/trigger"}, nil)
	f.equal([]any{ErrorCode(err), f.countRuns()}, []any{CodeOutcomeUnknown, 1})
}

func TestADeletionIsRepeatedOnlyByIDAfterALostResponse(t *testing.T) {
	f := setUp(t)
	unanswered := f.proxy(func(*exchange) { panic(http.ErrAbortHandler) })
	// The last two only look like ids.
	for _, name := range []string{"job", "t01", "t18446744073709551616"} {
		f.equal(ErrorCode(f.connect(unanswered, node.Endpoints[0]).DeleteTask(f.ctx, name)), CodeOutcomeUnknown)
	}
	id := must(f.client.GetTask(f.ctx, "job")).ID
	f.ok(f.connect(f.proxy((*exchange).loseResponse), node.Endpoints[0]).DeleteTask(f.ctx, id))
	f.equal(ErrorCode(f.client.DeleteTask(f.ctx, id)), "task_not_found")
}

func TestAnUnknownFieldSaysToUpgradeTheNodes(t *testing.T) {
	f := setUp(t)
	_, err := f.client.PutTask(f.ctx, "job", Definition{Queue: "jobs", Fields: object{"novelty": 1}})
	f.equal(ErrorCode(err), "unknown_field")
	f.contains(err, "an SDK needs nodes of its own release")
}

func TestAnotherProgramsResponseIsNoSuccess(t *testing.T) {
	f := setUp(t)
	for _, body := range []string{"<html>", "{}", ""} {
		impostor := f.proxy(func(e *exchange) { fmt.Fprint(e, body) })
		job := must(anyJob.Enqueue(f.ctx, f.connect(impostor, node.Endpoints[0]), nil))
		f.equal(f.get(job.RunID).State, "pending")
	}
	_, err := f.connect(f.proxy(func(e *exchange) { http.Error(e, "sign in", 403) })).GetTask(f.ctx, "job")
	f.equal([]any{ErrorCode(err), asError(err).Status}, []any{CodeInvalidResponse, 403})
}

func TestUnknownFieldsAndStatesAreAccepted(t *testing.T) {
	f := setUp(t)
	newer := f.proxy(func(e *exchange) {
		json.NewEncoder(e).Encode(object{"id": "r1", "state": "hibernating", "mood": object{}, "task": nil})
	})
	f.equal(must(f.connect(newer).GetRun(f.ctx, "r1")).State, "hibernating")
}

func TestWebhooksAreVerified(t *testing.T) {
	f := setUp(t)
	const secret, other = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", "whsec_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
	received := make(chan *exchange, 10)
	target := object{"http": object{"url": f.proxy(func(e *exchange) { received <- e }), "signing_secret": secret}}
	f.putTask("hook", Definition{Fields: object{"target": target}})
	id := f.enqueueTo("hook", "text")
	sent := receive(f, received)
	verify := func(body, header, value string, secrets ...string) (*Webhook, error) {
		request := httptest.NewRequest(http.MethodPost, "/", strings.NewReader(body))
		request.Header = sent.request.Header.Clone()
		request.Header.Set(header, value)
		return VerifyWebhook(request, secrets...)
	}
	hook, err := verify(sent.body, "Accept", "", other, secret)
	f.ok(err)
	f.equal([]any{hook.RunID, hook.Task, hook.Attempt, string(hook.Body)}, []any{id, "hook", 1, `"text"`})

	for _, c := range []struct{ body, header, value, secret, reason string }{
		{`"other"`, "Accept", "", secret, "no signature matches"},
		{sent.body, "Accept", "", other, "no signature matches"},
		{sent.body, "Webhook-Id", "other", secret, "no signature matches"},
		{sent.body, "Webhook-Signature", "", secret, "no signature matches"},
		{sent.body, "Webhook-Timestamp", "1", secret, "from now"},
		{sent.body, "Webhook-Timestamp", "9223372036854775807", secret, "from now"},
		{sent.body, "Webhook-Timestamp", "soon", secret, "no valid"},
	} {
		_, err := verify(c.body, c.header, c.value, c.secret)
		f.equal(errors.Is(err, ErrSignature), true)
		f.contains(err, c.reason)
	}
	_, err = verify(sent.body, "Accept", "", "")
	f.contains(err, "must be whsec_")
}

func TestTakingANamedAppsTaskWarns(t *testing.T) {
	f := setUp(t)
	shops := Definition{Queue: "shop", Fields: object{"labels": object{"campanile/app-name": "shop"}}}
	for range 2 {
		f.equal(len(must(f.client.PutTask(f.ctx, "mail", shops)).Warnings), 0)
	}
	taken := must(f.client.PutTask(f.ctx, "mail", Definition{Queue: "billing"}))
	f.contains(taken.Warnings, `app_task_replaced the task "mail" belonged to the app "shop"`)
}
