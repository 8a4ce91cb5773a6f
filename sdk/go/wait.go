package campanile

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"time"
)

const (
	longPollWait    = 30 * time.Second
	minLongPollWait = 250 * time.Millisecond
	maxLongPolls    = 64 // Each holds a connection. Further callers poll.
	minPollInterval = 50 * time.Millisecond
	maxPollInterval = 2 * time.Second
)

// WaitForRun returns a run once it has ended, in any state. If ctx ends first, the run continues. The wait outlasts an
// outage of the cluster, which it logs with [slog].
func (c *Client) WaitForRun(ctx context.Context, id string) (*Run, error) {
	wait := longPollWait
	failures := 0 // In a row.
	var outage error
	for interval := minPollInterval; ; interval = min(interval*3/2, maxPollInterval) {
		askedAt := time.Now()
		run, err := c.pollRun(ctx, id, wait)
		elapsed := time.Since(askedAt)
		pause := interval - elapsed
		switch failure := asError(err); {
		case err == nil:
			c.hasLoggedOutage.Store(false)
			if !run.FinishedAt.IsZero() {
				return run, nil
			}
			failures = 0
			outage = nil
		case ctx.Err() != nil:
		case !failure.isTransient() && failure.Status < http.StatusBadGateway:
			return nil, err
		default:
			outage = err
			// A proxy may allow less time than the poll takes.
			if failure.wasCut || failure.Code == CodeInvalidResponse && failure.Status >= 500 {
				wait = max(min(wait/2, max(elapsed/2, maxPollInterval)), minLongPollWait)
			}
			if failures++; failures > len(c.endpoints) && !c.hasLoggedOutage.Swap(true) {
				slog.WarnContext(ctx, "campanile: the cluster is unavailable; still waiting", "run", id, "error", err)
			}
			pause = max(pause, failure.retryAfter)
			if failures%len(c.endpoints) != 0 && !failure.isBusy() {
				pause = 0 // The next poll goes to another node.
			}
		}
		if !sleep(ctx, pause) {
			return nil, fmt.Errorf("campanile: waiting for run %s: %w", id, errors.Join(ctx.Err(), outage))
		}
	}
}

// pollRun asks one node.
func (c *Client) pollRun(ctx context.Context, id string, wait time.Duration) (*Run, error) {
	polls := c.longPolls.Add(1)
	defer c.longPolls.Add(-1)
	request := Request{Path: runPath(id), once: minTryTimeout}
	if polls <= maxLongPolls {
		request.Path += "?wait=" + duration(wait).String()
		request.Wait = wait
	}
	return call[Run](ctx, c, request)
}
