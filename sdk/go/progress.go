package campanile

// Changes of progress have heartbeats of their own, so that their size never delays the renewal of a lease. One
// goroutine sends them, so an older value cannot overtake a newer one. What it has not stored goes with the completion.

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"sync"
	"time"
)

const (
	progressInterval     = time.Second
	maxProgressBeatBytes = 768 << 10 // Of data. The rest of the body limit is for the fields of a fixed size.
)

// SetProgress reports a fraction from 0 to 1, which [Run.Progress] shows within two seconds. It never waits for the
// cluster. A durable function's calls do nothing while it replays its stored steps.
func (j *Job) SetProgress(fraction float64) { j.setProgress(fraction, nil) }

// SetProgressData is like [Job.SetProgress], and also replaces [Run.ProgressData], unless data is nil. It returns an
// error, and reports nothing, if data is not JSON or has more than 1 KiB.
func (j *Job) SetProgressData(fraction float64, data any) error {
	encoded, err := marshalStrict("data", data, maxProgressBytes)
	if err != nil {
		return fmt.Errorf("campanile: invalid data of progress: %w", err)
	}
	j.setProgress(fraction, encoded)
	return nil
}

func (j *Job) setProgress(fraction float64, data json.RawMessage) {
	if j.lease != nil && !j.lease.isReplaying.Load() && j.lease.progress.set(fraction, data) {
		j.lease.session.progressChanged.notify()
	}
}

// A progressReport has the fields for progress in a heartbeat or a completion.
type progressReport struct {
	Progress     *float64        `json:"progress,omitempty"`
	ProgressData json.RawMessage `json:"progress_data,omitempty"`
}

// An attemptProgress is what a handler has reported.
type attemptProgress struct {
	mu             sync.Mutex
	latest         progressReport
	changes        int
	changesInStore int
}

// set reports whether the progress has changed.
func (p *attemptProgress) set(fraction float64, data json.RawMessage) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	before := p.changes
	fraction = math.Round(min(max(fraction, 0), 1)*1000) / 1000
	if !math.IsNaN(fraction) && (p.latest.Progress == nil || *p.latest.Progress != fraction) {
		p.latest.Progress = &fraction
		p.changes++
	}
	if data != nil && string(data) != string(p.latest.ProgressData) {
		p.latest.ProgressData = data
		p.changes++
	}
	return p.changes > before
}

// unstored returns the progress and the number of its changes, or nothing if the cluster is known to have it.
func (p *attemptProgress) unstored() (report progressReport, changes int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.changes == p.changesInStore {
		return progressReport{}, 0
	}
	return p.latest, p.changes
}

func (p *attemptProgress) noteStored(changes int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.changesInStore = changes
}

// reportProgress sends the changes of all runs, at most once in each interval.
func (s *session) reportProgress(ctx context.Context) {
	for s.progressChanged.wait(ctx, nil) {
		beats := s.progressBeats()
		for _, beat := range beats {
			s.sendProgress(ctx, beat)
		}
		if len(beats) > 0 {
			sleep(ctx, progressInterval)
		}
	}
}

// A progressBeat is one heartbeat with changes of progress.
type progressBeat struct {
	items   []beatItem
	changes []int
	bytes   int
}

// progressBeats returns more than one heartbeat only if the data does not fit one request.
func (s *session) progressBeats() (beats []*progressBeat) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var beat *progressBeat
	for _, l := range s.executing {
		report, changes := l.progress.unstored()
		if changes == 0 || l.isLost || l.isHung {
			continue
		}
		if beat == nil || beat.bytes+len(report.ProgressData) > maxProgressBeatBytes {
			beat = &progressBeat{}
			beats = append(beats, beat)
		}
		beat.items = append(beat.items, beatItem{attemptID: l.attemptID, progressReport: report, lease: l})
		beat.changes = append(beat.changes, changes)
		beat.bytes += len(report.ProgressData)
	}
	return beats
}

func (s *session) sendProgress(ctx context.Context, beat *progressBeat) {
	results, err := s.renew(ctx, beat.items, min(s.Lease/6, firstTimeout)+transferTime(beat.bytes))
	if err != nil && ctx.Err() == nil {
		s.report("a heartbeat failed: %w", err)
		s.progressChanged.notify()
	}
	for index, result := range results {
		item := beat.items[index]
		if result.Code != "" {
			s.report("the progress of run %s was refused: %s", item.Run, result.Reason)
		}
		if result.ExpiresIn > 0 {
			item.lease.progress.noteStored(beat.changes[index])
		}
	}
}
