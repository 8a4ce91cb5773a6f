package campanile

import (
	"net/http"
	"sync/atomic"
	"testing"
)

func TestSyncReturnsChangesAndWarnings(t *testing.T) {
	f := setUp(t)
	daily := Definition{Queue: "mail", Cron: "0 8 * * *"}
	options := SyncOptions{App: "shop"}
	f.equal(must(f.client.Sync(f.ctx, nil, options)).Changes, map[string]string{})

	tasks := []AppTask{{Name: "summary", Definition: daily}, {Name: "job", Definition: daily}}
	report := must(f.client.Sync(f.ctx, tasks, options))
	f.equal(report.Changes, map[string]string{"summary": "created", "job": "skipped"})
	f.equal(len(report.Warnings), 1)
	f.equal(report.Warnings[0].Code, "task_skipped")

	tasks[0] = AppTask{Name: "digest", FormerNames: []string{"summary"}, Definition: daily}
	options.Force = true
	f.equal(must(f.client.Sync(f.ctx, tasks, options)).Changes, map[string]string{"digest": "created", "job": "updated"})
	f.contains(must(f.client.GetTask(f.ctx, "summary")).Fields["labels"], "campanile/app-renamed-to:digest")

	_, err := f.client.Sync(f.ctx, []AppTask{{Name: "zoned", Definition: Definition{TimeZone: "UTC"}}}, options)
	f.contains(err, `"zoned": TimeZone needs Cron`)
}

func TestSyncOutlastsALostAnswerAndAnOverload(t *testing.T) {
	f := setUp(t)
	var requests atomic.Int32
	client := f.connect(f.proxy(func(e *exchange) {
		switch count := requests.Add(1); {
		case count == 1:
			e.loseResponse()
		case count <= maxBackOffs+1:
			e.refuse(http.StatusServiceUnavailable, "overloaded")
		default:
			e.forward()
		}
	}))
	client.hasOwnTimeout = false // So the first call ends after its back-offs.
	report := must(client.Sync(f.ctx, []AppTask{{Name: "mail", Definition: Definition{Queue: "mail"}}}, SyncOptions{}))
	f.equal(report.Changes, map[string]string{"mail": "unchanged"})
}

func TestSyncAsksForAnUpgradeOfANodeWithoutItsRoute(t *testing.T) {
	f := setUp(t)
	client := f.connect(f.proxy(func(e *exchange) { e.refuse(http.StatusNotFound, "not_found") }))
	_, err := client.Sync(f.ctx, nil, SyncOptions{})
	f.equal(ErrorCode(err), "not_found")
	f.contains(err, "upgrade the nodes first")
}
