package campanile

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"time"
)

const erasePause = 500 * time.Millisecond

// An Erasure is what [Client.Erase] has achieved.
type Erasure struct {
	// Erased counts the runs whose data is gone, also those that an earlier call erased.
	Erased int `json:"erased"`
	// Remaining has the runs that still have their data.
	Remaining []RemainingRun `json:"remaining"`
}

// A RemainingRun is one that could not be erased.
type RemainingRun struct {
	RunID string `json:"run"`
	// Reason is "live" if the run was cancelled and has not ended yet, or "unsettled" if its work must be settled first.
	Reason string `json:"reason"`
}

// Erase blanks the data of all runs that have these labels, of which there must be at least one. It needs the permission
// to operate. It cancels live runs, and tries again until they have ended or the timeout has passed, which is a minute
// if it is 0. A timeout is no error, so check [Erasure.Remaining].
func (c *Client) Erase(ctx context.Context, runLabels map[string]string, timeout time.Duration) (*Erasure, error) {
	if len(runLabels) == 0 {
		return nil, errors.New("campanile: Erase needs at least one label")
	}
	deadline := time.Now().Add(cmp.Or(timeout, time.Minute))
	isLive := func(run RemainingRun) bool { return run.Reason == "live" }
	for {
		erasure, err := c.eraseOnce(ctx, runLabels)
		if err != nil || !slices.ContainsFunc(erasure.Remaining, isLive) || !time.Now().Before(deadline) {
			return erasure, err
		}
		sleep(ctx, min(erasePause, time.Until(deadline)))
	}
}

type erasurePage struct {
	Erased        *int           `json:"erased"`
	Remaining     []RemainingRun `json:"remaining"`
	NextPageToken string         `json:"next_page_token"`
}

func (p *erasurePage) isComplete() bool { return p.Erased != nil }

// eraseOnce goes through all pages.
func (c *Client) eraseOnce(ctx context.Context, runLabels map[string]string) (*Erasure, error) {
	erasure := &Erasure{}
	body := map[string]any{"run_labels": runLabels}
	for {
		page, err := call[erasurePage](ctx, c, Request{Method: http.MethodPost, Path: "runs:erase", Body: body, Idempotent: true})
		if err != nil {
			return nil, err
		}
		erasure.Erased += *page.Erased
		erasure.Remaining = append(erasure.Remaining, page.Remaining...)
		if page.NextPageToken == "" {
			return erasure, nil
		}
		body["page_token"] = page.NextPageToken
	}
}
