package campanile

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func TestAWaitOutlastsAnOutageAndShortensItsPolls(t *testing.T) {
	for name, fail := range map[string]func(*exchange){
		"504": func(e *exchange) { http.Error(e, "timed out", 504) },
		"cut": func(*exchange) { panic(http.ErrAbortHandler) },
	} {
		t.Run(name, func(t *testing.T) {
			f := setUp(t)
			id := must(f.client.CancelRun(f.ctx, f.enqueue(nil))).ID
			var waits list[string]
			proxy := f.proxy(func(e *exchange) {
				if waits.add(e.request.URL.Query().Get("wait")); len(waits.all()) > maxBackOffs+2 {
					e.forward()
				} else {
					fail(e)
				}
			})
			client := must(NewClient(Config{Endpoints: []string{proxy}, Namespace: f.namespace}))
			f.equal(must(client.WaitForRun(f.ctx, id)).State, "cancelled")
			f.equal([]string{waits.all()[0], waits.all()[maxBackOffs+2]}, []string{"30000ms", "250ms"})
			_, err := client.WaitForRun(f.ctx, "r1")
			f.equal(ErrorCode(err), "run_not_found")
		})
	}
}

func TestACallUsesAllOfATimeoutThatWasSet(t *testing.T) {
	for timeout, code := range map[time.Duration]string{0: "no_leader", patience: ""} {
		t.Run(timeout.String(), func(t *testing.T) {
			f := setUp(t)
			var tries atomic.Int32
			proxy := f.proxy(func(e *exchange) {
				if tries.Add(1) > maxBackOffs+1 {
					e.forward()
				} else {
					e.refuse(503, "no_leader")
				}
			})
			client := must(NewClient(Config{Endpoints: []string{proxy}, Namespace: f.namespace, Timeout: timeout}))
			_, err := anyJob.Enqueue(f.ctx, client, nil)
			f.equal(ErrorCode(err), code)
		})
	}
}

func TestHeartbeatsKeepTheirOwnConnection(t *testing.T) {
	f := setUp(t)
	var beats, others list[string]
	client := f.connect(f.proxy(func(e *exchange) {
		if e.route == heartbeatsPath {
			beats.add(e.request.RemoteAddr)
		} else {
			others.add(e.request.RemoteAddr)
		}
		e.forward()
	}))
	f.start(&Worker{Client: client, Lease: time.Minute, Default: func(ctx context.Context, job *Job) (any, error) {
		return nil, errors.Join(job.SaveCheckpoint(1), client.Do(ctx, Request{Path: "tasks"}, nil), job.SaveCheckpoint(2))
	}})
	f.ended(f.enqueue(nil), "succeeded")
	last := beats.all()[len(beats.all())-2:]
	f.equal([]any{last[0], strings.Contains(strings.Join(others.all(), " "), last[0])}, []any{last[1], false})
}

func TestASlowLookupStillChangesTheAddress(t *testing.T) {
	f := setUp(t)
	answered := make(chan struct{})
	var lookups atomic.Int32
	d := dialer{lookUpHost: func(context.Context, string) ([]string, error) {
		switch lookups.Add(1) {
		case 2:
			return []string{"old"}, nil
		case 3:
			<-answered
			return []string{"new"}, nil
		}
		return nil, errors.New("no answer")
	}}
	_, err := d.resolve(f.ctx, "node")
	f.contains(err, "no answer")
	for range 2 {
		f.equal(must(d.resolve(f.ctx, "node")), []string{"old"})
	}
	close(answered)
	f.waitFor("the new address", func() bool { return must(d.resolve(f.ctx, "node"))[0] == "new" })
}

func TestAnAbandonedCallDiscardsIdleConnections(t *testing.T) {
	f := setUp(t)
	ctx, cancel := context.WithCancel(f.ctx)
	defer cancel()
	var peers list[string]
	held := make(chan struct{})
	abandoned := make(chan error)
	proxy := f.proxy(func(e *exchange) {
		if peers.add(e.request.RemoteAddr); len(peers.all()) > 1 {
			e.forward()
			return
		}
		close(held)
		<-e.request.Context().Done()
	})
	client := must(NewClient(Config{Endpoints: []string{proxy}, Namespace: f.namespace}))
	go func() { abandoned <- client.Do(ctx, Request{Path: "tasks"}, nil) }()
	<-held
	f.ok(client.Do(f.ctx, Request{Path: "tasks"}, nil))
	cancel()
	f.contains(<-abandoned, "canceled")
	f.ok(client.Do(f.ctx, Request{Path: "tasks"}, nil))
	f.equal(peers.all()[1] == peers.all()[2], false)
}
