package campanile

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"
)

var acme = map[string]string{"customer": "acme"}

func TestEraseWaitsForLiveRunsAndSparesOtherCustomers(t *testing.T) {
	f := setUp(t)
	f.putTask("own", Definition{Queue: "jobs", RunLabels: acme})
	started := make(chan struct{})
	f.start(&Worker{Lease: 3 * time.Second, Default: Typed(func(ctx context.Context, job *Job, address string) (string, error) {
		if job.Task == "own" {
			close(started)
			<-ctx.Done()
		}
		return address, nil
	})})
	ended := f.ended(f.enqueue("ann@acme.example", WithLabel("customer", "acme")), "succeeded").ID
	other := f.ended(f.enqueue("bob@globex.example", WithLabel("customer", "globex")), "succeeded").ID
	live := f.enqueueTo("own", "ann@acme.example")
	receive(f, started)

	erasure := must(f.client.Erase(f.ctx, acme, 0))
	f.equal(*erasure, Erasure{Erased: 2})
	for _, id := range []string{ended, live} {
		run := f.get(id)
		f.equal(run.Erased, true)
		f.equal(strings.Contains(string(run.Payload)+string(run.Output), "ann@"), false)
	}
	f.equal(string(f.get(other).Output), `"bob@globex.example"`)
	_, err := Task[string, string]{}.Result(f.ctx, f.client, ended)
	f.equal(ErrorCode(err), CodeRunErased)
	f.contains(err, "its data was erased")
	_, err = f.client.Erase(f.ctx, nil, 0)
	f.contains(err, "at least one label")
}

func TestEraseReturnsItsLastPassWithAllPages(t *testing.T) {
	f := setUp(t)
	var passes list[bool]
	client := f.connect(f.proxy(func(e *exchange) {
		if strings.Contains(e.body, `"page_token":"second"`) {
			fmt.Fprint(e, `{"erased": 2, "remaining": [{"run": "r2", "reason": "unsettled"}]}`)
		} else if passes.add(true); len(passes.all()) <= 2 {
			fmt.Fprint(e, `{"erased": 1, "remaining": [{"run": "r1", "reason": "live"}], "next_page_token": "second"}`)
		} else {
			fmt.Fprint(e, `{"erased": 2, "remaining": [], "next_page_token": "second"}`)
		}
	}))
	f.equal(*must(client.Erase(f.ctx, acme, time.Nanosecond)), Erasure{3, []RemainingRun{{"r1", "live"}, {"r2", "unsettled"}}})
	f.equal(*must(client.Erase(f.ctx, acme, 0)), Erasure{4, []RemainingRun{{"r2", "unsettled"}}})
	f.equal(len(passes.all()), 3)
}
