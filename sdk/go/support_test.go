package campanile

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"campanile/internal/devnode"
)

const patience = time.Minute

var node *devnode.Node

func TestMain(m *testing.M) {
	var err error
	if node, err = devnode.Start(); err != nil {
		log.Fatal(err)
	}
	defer node.Stop()
	hungAfter = time.Second
	m.Run()
}

type object = map[string]any

// A fixture is a test's own namespace, with the task "job" for the queue "jobs".
type fixture struct {
	*testing.T
	ctx       context.Context
	namespace string
	client    *Client
	errors    list[error]
}

var anyJob = Task[any, any]{Name: "job"}

func setUp(t *testing.T) *fixture {
	t.Parallel()
	return newFixture(t)
}

func newFixture(t *testing.T) *fixture {
	ctx, cancel := context.WithTimeout(context.Background(), 2*patience)
	t.Cleanup(cancel)
	f := &fixture{T: t, ctx: ctx, namespace: strings.ToLower(rand.Text())}
	f.client = f.connect(node.Endpoints...)
	f.ok(f.client.Do(ctx, Request{Method: http.MethodPut, Path: "/v1/namespaces/" + f.namespace, Body: object{}}, nil))
	f.putTask("job", Definition{Queue: "jobs", Fields: object{"retry": object{"initial": "10ms", "max_attempts": 2}}})
	return f
}

// must ends the tests at an error that none of them expects.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func (f *fixture) ok(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) equal(got, want any) {
	f.Helper()
	if !reflect.DeepEqual(got, want) {
		f.Fatalf("got %.500s, want %.500s", fmt.Sprintf("%#v", got), fmt.Sprintf("%#v", want))
	}
}

func (f *fixture) contains(got any, want string) {
	f.Helper()
	if text := fmt.Sprint(got); !strings.Contains(text, want) {
		f.Fatalf("got %.500q, which lacks %q", text, want)
	}
}

func (f *fixture) waitFor(what string, condition func() bool) {
	f.Helper()
	for deadline := time.Now().Add(patience); !condition(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			f.Fatalf("timed out waiting for %s", what)
		}
	}
}

func receive[T any](f *fixture, channel <-chan T) T {
	f.Helper()
	select {
	case value := <-channel:
		return value
	case <-time.After(patience):
		f.Fatal("timed out waiting for a channel")
		panic("unreachable")
	}
}

func (f *fixture) connect(endpoints ...string) *Client {
	f.Helper()
	client, err := NewClient(Config{Endpoints: endpoints, Namespace: f.namespace, Timeout: patience})
	f.ok(err)
	return client
}

func (f *fixture) putTask(name string, definition Definition) {
	f.Helper()
	_, err := f.client.PutTask(f.ctx, name, definition)
	f.ok(err)
}

func (f *fixture) enqueue(payload any, options ...Option) string {
	f.Helper()
	return f.enqueueTo("job", payload, options...)
}

func (f *fixture) enqueueTo(task string, payload any, options ...Option) string {
	f.Helper()
	job, err := Task[any, any]{Name: task}.Enqueue(f.ctx, f.client, payload, options...)
	f.ok(err)
	return job.RunID
}

func (f *fixture) get(id string) *Run {
	f.Helper()
	run, err := f.client.GetRun(f.ctx, id)
	f.ok(err)
	return run
}

func (f *fixture) ended(id, state string) *Run {
	f.Helper()
	run, err := f.client.WaitForRun(f.ctx, id)
	f.ok(err)
	if run.State != state {
		f.Fatalf("%v, want %s", &RunError{run}, state)
	}
	return run
}

func (f *fixture) countRuns() int {
	f.Helper()
	var queue struct{ Waiting int }
	f.ok(f.client.Do(f.ctx, Request{Path: "queues/jobs"}, &queue))
	return queue.Waiting
}

// start runs a worker, by default for the queue "jobs". It returns a function that drains it.
func (f *fixture) start(w *Worker) (drain func()) {
	if w.Client == nil {
		w.Client = f.client
	}
	if w.Queues == nil {
		w.Queues = []string{"jobs"}
	}
	w.OnError = f.errors.add
	ctx, cancel := context.WithCancel(f.ctx)
	stopped := make(chan error, 1)
	go func() { stopped <- w.Run(ctx) }()
	drain = sync.OnceFunc(func() {
		cancel()
		f.ok(receive(f, stopped))
	})
	f.Cleanup(func() {
		drain()
		f.Logf("the worker's errors: %.3000s", fmt.Sprint(f.errors.all()))
	})
	return drain
}

func (f *fixture) countErrors(text string) int {
	return len(slices.DeleteFunc(f.errors.all(), func(err error) bool { return !strings.Contains(err.Error(), text) }))
}

func (f *fixture) waitForError(text string) {
	f.Helper()
	f.waitFor("the error "+text, func() bool { return f.countErrors(text) > 0 })
}

type list[T any] struct {
	mu    sync.Mutex
	items []T
}

func (l *list[T]) add(item T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.items = append(l.items, item)
}

func (l *list[T]) all() []T {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.items)
}

// An exchange is a request that has reached a proxy.
type exchange struct {
	http.ResponseWriter
	request *http.Request
	route   string // The last segment of the path.
	body    string
	node    http.Handler
}

func (e *exchange) forward() { e.node.ServeHTTP(e.ResponseWriter, e.request) }

// loseResponse lets the node serve the request, and then closes the connection.
func (e *exchange) loseResponse() {
	e.node.ServeHTTP(httptest.NewRecorder(), e.request)
	panic(http.ErrAbortHandler)
}

func (e *exchange) refuse(status int, code string) {
	e.Header().Set("Content-Type", "application/problem+json")
	e.WriteHeader(status)
	json.NewEncoder(e).Encode(Error{Code: code, Detail: "from the proxy", Status: status})
}

// proxy returns the endpoint of a server that stands before the node.
func (f *fixture) proxy(serve func(*exchange)) string {
	forwarder := httputil.NewSingleHostReverseProxy(must(url.Parse(f.client.endpoints[0])))
	forwarder.ErrorLog = log.New(io.Discard, "", 0)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if body, err := io.ReadAll(r.Body); err == nil {
			r.Body = io.NopCloser(bytes.NewReader(body))
			serve(&exchange{w, r, path.Base(r.URL.Path), string(body), forwarder})
		}
	}))
	f.Cleanup(func() {
		server.CloseClientConnections()
		server.Close()
	})
	return server.URL
}
