package campanile

// The OpenAPI document says in x-resend which writes may be sent again after a lost response.

import (
	"context"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"testing"
)

type operation struct {
	ID     string `json:"operationId"`
	Resend string `json:"x-resend"`

	method string
	path   *regexp.Regexp
}

// operations returns those of the document, by id.
func (f *fixture) operations() map[string]operation {
	var document struct {
		Paths map[string]map[string]operation
	}
	f.ok(f.client.Do(f.ctx, Request{Path: "/v1/openapi.json"}, &document))
	all := map[string]operation{}
	for path, methods := range document.Paths {
		pattern := regexp.MustCompile(`\{\w+\}`).ReplaceAllString(path, "[^/]+")
		for method, one := range methods {
			one.method = strings.ToUpper(method)
			one.path = regexp.MustCompile("^" + pattern + "$")
			all[one.ID] = one
		}
	}
	return all
}

func (o operation) matches(e *exchange) bool {
	return o.method == e.request.Method && o.path.MatchString(e.request.URL.Path)
}

// mayResend applies the operation's rule to a request. The lines of a batch have their keys in the body.
func (o operation) mayResend(e *exchange) bool {
	header := e.request.Header
	switch o.Resend {
	case "always":
		return header.Get("If-Match") == "" && header.Get("If-None-Match") == ""
	case "with_key":
		return header.Get(keyHeader) != "" || strings.Contains(e.body, `"claim_id":`) || strings.HasPrefix(e.body, `{"key":`)
	case "by_id":
		return isTaskID(e.route)
	}
	return o.Resend == "read"
}

// A lossyWrite is what a proxy has seen of one operation, whose first response it has lost.
type lossyWrite struct {
	mu        sync.Mutex
	requests  int
	mayResend bool
}

func (f *fixture) loseFirst(o operation) (*Client, *lossyWrite) {
	write := &lossyWrite{}
	return f.connect(f.proxy(func(e *exchange) {
		if o.matches(e) && write.isFirst(o.mayResend(e)) {
			e.loseResponse()
		}
		e.forward()
	})), write
}

func (w *lossyWrite) isFirst(mayResend bool) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.requests++
	if w.requests == 1 {
		w.mayResend = mayResend
	}
	return w.requests == 1
}

func (w *lossyWrite) read() (requests int, mayResend bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.requests, w.mayResend
}

// Each name begins with the id of the operation whose response is lost.
var writes = map[string]func(*fixture, *Client){
	"put_task":          func(f *fixture, c *Client) { c.PutTask(f.ctx, "job", Definition{Queue: "jobs"}) },
	"delete_task":       func(f *fixture, c *Client) { c.DeleteTask(f.ctx, "job") },
	"delete_task by id": func(f *fixture, c *Client) { c.DeleteTask(f.ctx, must(c.GetTask(f.ctx, "job")).ID) },
	"trigger_task":      func(f *fixture, c *Client) { anyJob.Enqueue(f.ctx, c, nil) },
	"trigger_batch":     func(f *fixture, c *Client) { anyJob.EnqueueMany(f.ctx, c, []any{1, 2}) },
	"cancel_run":        func(f *fixture, c *Client) { c.CancelRun(f.ctx, f.enqueue(nil)) },
	"retry_run":         func(f *fixture, c *Client) { c.RetryRun(f.ctx, must(f.client.CancelRun(f.ctx, f.enqueue(nil))).ID) },
	"send_events":       func(f *fixture, c *Client) { c.SendEvent(f.ctx, Event{Type: "placed", Source: "/shop"}) },
}

func TestEachWriteIsResentOnlyAsTheDocumentSays(t *testing.T) {
	operations := setUp(t).operations()
	for name, write := range writes {
		t.Run(name, func(t *testing.T) {
			f := setUp(t)
			id, _, _ := strings.Cut(name, " ")
			client, lost := f.loseFirst(operations[id])
			write(f, client)
			requests, mayResend := lost.read()
			f.equal([]bool{requests > 0, requests > 1}, []bool{true, mayResend})
		})
	}
}

func TestTheDocumentAllowsAWorkerToResendEachOfItsCalls(t *testing.T) {
	operations := setUp(t).operations()
	for _, id := range []string{"claim", "beat", "store_steps", "append_logs", "complete"} {
		t.Run(id, func(t *testing.T) {
			f := setUp(t)
			f.putTask("job", Definition{Queue: "jobs", Durable: true})
			run := f.enqueue(nil)
			client, lost := f.loseFirst(operations[id])
			worker := &Worker{Client: client}
			worker.HandleDurable("job", func(ctx context.Context, job *Job) (any, error) {
				job.Log("line")
				return RunStep(ctx, "step", new(list[int]).record, 1)
			})
			f.start(worker)
			f.waitFor("the repeat", func() bool {
				requests, _ := lost.read()
				return requests > 1
			})
			_, mayResend := lost.read()
			f.equal([]any{mayResend, len(f.ended(run, "succeeded").Attempts)}, []any{true, 1})
		})
	}
}

// [Client.Do] repeats every unconditional PUT.
func TestEveryPutMayBeResent(t *testing.T) {
	f := setUp(t)
	for _, o := range f.operations() {
		if o.method == http.MethodPut {
			f.equal([]string{o.ID, o.Resend}, []string{o.ID, "always"})
		}
	}
}
