package campanile

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log"
	"math"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"
)

// runIDs has an empty id for a job that was not accepted.
func runIDs(jobs ...*Triggered) []string {
	ids := make([]string, len(jobs))
	for index, job := range jobs {
		if job != nil {
			ids[index] = job.RunID
		}
	}
	return ids
}

func TestATypedJobGivesATypedResult(t *testing.T) {
	f := setUp(t)
	type sum struct{ A, B int64 }
	add := Task[sum, int64]{Name: "job"}
	worker := &Worker{}
	add.Handle(worker, func(_ context.Context, _ *Job, s sum) (int64, error) { return s.A + s.B, nil })
	f.start(worker)
	job := must(add.Enqueue(f.ctx, f.client, sum{1 << 60, 1}))
	f.equal(must(add.Result(f.ctx, f.client, job.RunID)), int64(1<<60+1))
	_, err := Task[sum, string]{Name: "job"}.Result(f.ctx, f.client, job.RunID)
	f.contains(err, "cannot decode the output")

	f.putTask("job", Definition{Queue: "jobs", MaxAttempts: 1})
	invalid := f.enqueue("text")
	_, err = add.Result(f.ctx, f.client, invalid)
	f.contains(err, "ended as failed: invalid payload")
	f.equal(len(f.get(invalid).Attempts), 1)
}

func TestARepeatedKeyShowsItsRunsStateAndWarnsIfNothingWillRun(t *testing.T) {
	// The default logger belongs to the process, so this test does not run in parallel.
	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)
	f := newFixture(t)
	enqueue := func() *Triggered { return must(anyJob.Enqueue(f.ctx, f.client, 1, WithKey("one"))) }
	enqueueMany := func() []*Triggered { return must(anyJob.EnqueueMany(f.ctx, f.client, []any{1, 2}, WithKey("many"))) }
	shown := func(job *Triggered) string { return fmt.Sprint(job.Repeated, " ", job.State) }

	first := enqueue()
	batch := enqueueMany()
	f.equal([]string{shown(first), shown(enqueue()), logged.String()}, []string{"false ", "true pending", ""})
	must(f.client.CancelRun(f.ctx, first.RunID))
	must(f.client.CancelRun(f.ctx, batch[1].RunID))
	f.equal([]string{shown(enqueue()), shown(enqueueMany()[1])}, []string{"true cancelled", "true cancelled"})
	f.contains(&logged, "run="+first.RunID+" state=cancelled")
	f.contains(&logged, "run="+batch[1].RunID+" state=cancelled jobs=1")
	f.equal((&Triggered{Repeated: true, State: "failed"}).willNotRun(false), false)
}

func TestOptionsReachTheRun(t *testing.T) {
	f := setUp(t)
	f.putTask("job", Definition{Queue: "jobs", Fields: object{"priority": 5, "payload": "default"}})
	due := time.Now().Add(time.Hour)
	run := f.get(f.enqueue(nil, WithDueAt(due), WithPriority(0), WithLabel("a", "1"), WithLabel("b", "2")))
	f.equal([]any{run.DueAt.UnixMilli(), run.Priority, string(run.Payload)}, []any{due.UnixMilli(), 0, `"default"`})
	f.equal(run.Labels, map[string]string{"a": "1", "b": "2"})
	f.equal(must(anyJob.Enqueue(f.ctx, f.client, 1, WithDelay(2*time.Hour+1))).DueAt.After(due), true)

	key := []Option{WithKey("order 8812"), WithKeyTTL(24 * time.Hour)}
	f.equal(f.enqueue(1, key...), f.enqueue(1, key...))
	_, err := anyJob.Enqueue(f.ctx, f.client, 2, key...)
	f.equal(ErrorCode(err), "idempotency_mismatch")
	var usage struct {
		Keys int `json:"long_idempotency_keys"`
	}
	f.ok(f.client.Do(f.ctx, Request{Path: "/v1/namespaces/" + f.namespace}, &usage))
	f.equal(usage.Keys, 1)

	_, err = anyJob.Enqueue(f.ctx, f.client, 1, WithKey("a\nb"))
	f.contains(err, "is not printable")
	_, err = anyJob.Enqueue(f.ctx, f.client, math.NaN())
	f.contains(err, "unsupported value")
}

func TestAJobWhoseResponseIsLostIsStoredOnce(t *testing.T) {
	f := setUp(t)
	must(anyJob.Enqueue(f.ctx, f.connect(f.proxy((*exchange).loseResponse), node.Endpoints[0]), 1))
	f.equal(f.countRuns(), 1)

	refusing := f.proxy(func(e *exchange) { e.refuse(403, "forbidden") })
	_, err := anyJob.Enqueue(f.ctx, f.connect(f.proxy((*exchange).loseResponse), refusing), 2)
	f.equal(ErrorCode(err), CodeOutcomeUnknown)
	f.enqueue(2, WithKey(asError(err).Key))
	f.equal(f.countRuns(), 2)
}

func TestABatchReportsEachJobAndCanBeRepeated(t *testing.T) {
	f := setUp(t)
	payloads := make([]any, chunkJobs+2)
	each := WithEach(func(index int) []Option {
		if index == 1 {
			return []Option{WithPriority(1000)}
		}
		return []Option{WithLabel("index", fmt.Sprint(index))}
	})
	options := []Option{WithLabel("batch", "7"), WithKeyTTL(time.Hour), each}
	jobs, err := anyJob.EnqueueMany(f.ctx, f.client, payloads, options...)
	var batch *BatchError
	f.equal(errors.As(err, &batch), true)
	f.equal([]any{len(batch.Unwrap()), asError(batch.Errors[1]).Field, jobs[1] == nil}, []any{1, "priority", true})
	f.equal(f.get(jobs[chunkJobs].RunID).Labels, map[string]string{"batch": "7", "index": fmt.Sprint(chunkJobs)})
	again, _ := anyJob.EnqueueMany(f.ctx, f.client, payloads, append(options, WithKey(batch.Key))...)
	f.equal(runIDs(again...), runIDs(jobs...))

	_, err = anyJob.EnqueueMany(f.ctx, f.client, []any{1, func() {}})
	f.contains(err, "invalid job at index 1")
	f.equal(f.countRuns(), chunkJobs+1)
	_, err = Task[any, any]{Name: "missing"}.EnqueueMany(f.ctx, f.client, payloads)
	f.equal(ErrorCode(err), "task_not_found")
}

func TestABatchTellsJobsThatWereNotSentFromThoseWithAnUnknownOutcome(t *testing.T) {
	f := setUp(t)
	client := f.connect(f.proxy((*exchange).loseResponse), f.proxy(func(e *exchange) { e.refuse(403, "forbidden") }))
	_, err := anyJob.EnqueueMany(f.ctx, client, make([]any, chunkJobs+1))
	errs := err.(*BatchError).Errors
	f.equal([]string{ErrorCode(errs[0]), ErrorCode(errs[chunkJobs])}, []string{CodeOutcomeUnknown, CodeUnreachable})
}

// busyLane returns a client whose further jobs share requests, because earlier ones get no response.
func (f *fixture) busyLane(serve func(*exchange)) *Client {
	held := make(chan struct{})
	client := f.connect(f.proxy(func(e *exchange) {
		if !strings.Contains(e.body, "hold") {
			serve(e)
			return
		}
		select {
		case held <- struct{}{}:
		case <-e.request.Context().Done():
		}
		<-e.request.Context().Done()
	}))
	for range laneRequests {
		go anyJob.Enqueue(f.Context(), client, "hold")
		receive(f, held)
	}
	return client
}

func TestLargeJobsOfSeveralTasksShareRequestsUnlessThatIsRefused(t *testing.T) {
	for name, serveMixed := range map[string]func(*exchange){
		"answered": (*exchange).forward,
		"proxy":    func(e *exchange) { http.Error(e, "no", 403) },
	} {
		t.Run(name, func(t *testing.T) {
			f := setUp(t)
			f.putTask("a/b", Definition{Queue: "jobs"})
			var mixed list[int]
			client := f.busyLane(func(e *exchange) {
				if !strings.Contains(e.request.URL.Path, "/-/") {
					e.forward()
					return
				}
				mixed.add(len(e.body))
				serveMixed(e)
			})
			const count = 60
			tasks := []Task[any, any]{anyJob, {Name: "a/b"}}
			jobs := make([]*Triggered, count)
			errs := make([]error, count)
			var calls sync.WaitGroup
			for index := range count {
				calls.Go(func() {
					jobs[index], errs[index] = tasks[index%2].Enqueue(f.ctx, client, strings.Repeat("x", 20_000))
				})
			}
			calls.Wait()
			f.ok(errors.Join(errs...))
			for index, job := range jobs {
				f.equal(f.get(job.RunID).Task, tasks[index%2].Name)
			}
			for _, size := range mixed.all() {
				f.equal(size <= 1<<20, true)
			}
			f.equal([]any{f.countRuns(), len(mixed.all()) > 0, client.sharing.batchRoute.isLikely()}, []any{count, true, true})
			f.equal(client.sharing.mixedBatches.isLikely(), name == "answered")
		})
	}
}

func TestAJobThatIsAbandonedInASharedRequestHasAnUnknownOutcome(t *testing.T) {
	f := setUp(t)
	ctx, cancel := context.WithCancel(f.ctx)
	defer cancel()
	client := f.busyLane(func(e *exchange) {
		cancel()
		<-f.Context().Done()
	})
	_, err := anyJob.Enqueue(ctx, client, 1, WithKey("k"))
	f.equal([]any{ErrorCode(err), asError(err).Key, errors.Is(err, context.Canceled)}, []any{CodeOutcomeUnknown, "k", true})
}

func TestAJobThatHasMovedInItsBatchGetsItsFirstRun(t *testing.T) {
	f := setUp(t)
	oneByOne := f.connect(f.proxy(func(e *exchange) {
		if strings.Count(e.body, "\n") > 1 {
			http.Error(e, "too large", 413)
		} else {
			e.forward()
		}
	}))
	first := must(anyJob.EnqueueMany(f.ctx, f.client, []any{"b", "c", "c"}, WithKey("news")))
	for _, client := range []*Client{f.client, oneByOne} {
		again, err := anyJob.EnqueueMany(f.ctx, client, []any{"a", "b", "c", "c"}, WithKey("news"))
		f.equal([]any{ErrorCode(err), runIDs(again[1:]...), f.countRuns()}, []any{"idempotency_mismatch", runIDs(first...), 3})
	}
}

func TestOnlyACallersKeyGivesContentKeys(t *testing.T) {
	f := setUp(t)
	var keyed list[string]
	client := f.connect(f.proxy(func(e *exchange) {
		for line := range strings.Lines(e.body) {
			if strings.Contains(line, "content_key") {
				keyed.add(line)
			}
		}
		e.forward()
	}))
	payloads := []any{struct{ B, A int }{2, 1}, object{"A": 1, "B": 2}}
	must(anyJob.EnqueueMany(f.ctx, client, payloads))
	must(anyJob.EnqueueMany(f.ctx, client, payloads, WithKey("news")))
	f.equal([]int{len(keyed.all()), f.countRuns()}, []int{2, 4})
	prefix := sha256.Sum256([]byte("news"))
	content := sha256.Sum256([]byte(`{"payload":{"A":1,"B":2}}`))
	f.contains(keyed.all()[1], fmt.Sprintf(`"key":"%.16x-1","content_key":"%.16x-%.16x-1"`, prefix, prefix, content))
}

func TestMiddlewareAndCommonOptionsDoubleNoJobOfARepeatedBatch(t *testing.T) {
	f := setUp(t)
	calls := 0
	f.client.Use(func(next Enqueuer) Enqueuer {
		return func(ctx context.Context, call *EnqueueCall) ([]*Triggered, error) {
			calls++
			for _, job := range call.Jobs {
				job.Labels["request"] = fmt.Sprint(calls)
				job.Payload = []any{calls, job.Payload}
			}
			return next(ctx, call)
		}
	})
	first := must(anyJob.EnqueueMany(f.ctx, f.client, []any{"a", "b"}, WithKey("news"), WithPriority(1)))
	again := must(anyJob.EnqueueMany(f.ctx, f.client, []any{"b", "a"}, WithKey("news"), WithPriority(2)))
	f.equal(runIDs(again...), runIDs(first[1], first[0]))
	sendTo := func(users ...string) []*Triggered {
		each := WithEach(func(index int) []Option { return []Option{WithLabel("user", users[index])} })
		return must(anyJob.EnqueueMany(f.ctx, f.client, []any{"hi", "hi"}, WithKey("greetings"), each))
	}
	first = sendTo("ann", "bo")
	f.equal([]any{runIDs(sendTo("bo", "ann")...), f.countRuns()}, []any{runIDs(first[1], first[0]), 4})
}
