package campanile

// tests/conformance has what a reader sees of progress. These tests have the worker's requests.

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"
)

func TestInvalidDataOfProgressIsAnErrorAtTheCall(t *testing.T) {
	f := setUp(t)
	job := &Job{}
	f.ok(job.SetProgressData(0.5, strings.Repeat("é", 511)))
	f.ok(job.SetProgressData(0.5, nil))
	f.contains(job.SetProgressData(0.5, strings.Repeat("x", 1023)), "1025 bytes as JSON, and the limit is 1024")
	f.contains(job.SetProgressData(0.5, math.NaN()), "NaN")
	f.contains(job.SetProgressData(0.5, struct{ page int }{7}), "would arrive empty")
	f.contains(job.SetProgressData(0.5, json.RawMessage("\"\xff\"")), "invalid Unicode")
}

func TestProgressIsSentAtMostOnceASecondAndOnlyIfItHasChanged(t *testing.T) {
	f := setUp(t)
	var beats, completions list[string]
	client := f.connect(f.proxy(func(e *exchange) {
		if strings.Contains(e.body, `"progress`) && e.route == heartbeatsPath {
			beats.add(e.body)
		} else if strings.Contains(e.body, `"progress`) {
			completions.add(e.body)
		}
		e.forward()
	}))
	run := f.enqueue(nil)
	startedAt := time.Now()
	f.start(&Worker{Client: client, Default: func(_ context.Context, job *Job) (any, error) {
		for count := 0; len(beats.all()) < 2; count++ {
			job.SetProgressData(0.5, count)
			time.Sleep(time.Millisecond)
		}
		job.SetProgressData(0.75, "last")
		f.waitFor("the last change", func() bool {
			_, changes := job.lease.progress.unstored()
			return changes == 0
		})
		return nil, job.SetProgressData(0.75, "last")
	}})
	f.equal(string(f.ended(run, "succeeded").ProgressData), `"last"`)
	f.equal(len(beats.all()) <= 1+int(time.Since(startedAt)/time.Second), true)
	f.equal(completions.all(), []string(nil))
}

func TestProgressIsSentAgainAfterAFailedHeartbeat(t *testing.T) {
	f := setUp(t)
	var refused list[string]
	client := f.connect(f.proxy(func(e *exchange) {
		if strings.Contains(e.body, `"progress_data"`) && len(refused.all()) == 0 {
			refused.add(e.route)
			e.refuse(503, "no_leader")
			return
		}
		e.forward()
	}))
	run := f.enqueue(nil)
	f.start(&Worker{Client: client, Default: func(_ context.Context, job *Job) (any, error) {
		err := job.SetProgressData(0.5, "reading")
		f.waitFor("the progress", func() bool { return string(f.get(run).ProgressData) == `"reading"` })
		return nil, err
	}})
	f.ended(run, "succeeded")
	f.equal(refused.all(), []string{heartbeatsPath})
}

func TestTheProgressOfAThousandRunsFitsTheLimitOfARequest(t *testing.T) {
	f := setUp(t)
	s := must(newSession(Worker{Client: f.client, Queues: []string{"jobs"}, Default: returning(nil)}))
	for index := range 1000 {
		job := &Job{RunID: fmt.Sprint("r", math.MaxInt64-index), FencingToken: math.MaxUint64}
		s.executing[job.RunID] = newLease(s, job, time.Now())
		f.ok(job.SetProgressData(0.125, strings.Repeat("x", 1022)))
	}
	var counts []int
	for _, beat := range s.progressBeats() {
		f.equal(len(must(marshal(beat.items))) < 1000<<10, true)
		counts = append(counts, len(beat.items))
	}
	f.equal(counts, []int{768, 232})
}
