package campanile

import (
	"context"
	"errors"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// checkKinds runs a job of each task behind a proxy that takes the field "failure", and that refuses steps and the
// output "rejected". A task's name begins with the kind of its failure.
func (f *fixture) checkKinds(w *Worker, handlers map[string]Handler) {
	field := regexp.MustCompile(`,"failure":"(\w+)"`)
	var kinds list[string]
	w.Client = f.connect(f.proxy(func(e *exchange) {
		if e.route == "steps" || strings.Contains(e.body, `"output":"rejected"`) {
			e.refuse(http.StatusBadRequest, "invalid_field")
			return
		}
		if found := field.FindStringSubmatch(e.body); found != nil {
			kinds.add(found[1])
		}
		body := field.ReplaceAllString(e.body, "")
		e.request.Body, e.request.ContentLength = io.NopCloser(strings.NewReader(body)), int64(len(body))
		e.forward()
	}))
	for task, handler := range handlers {
		isDurable := strings.Contains(task, "function")
		f.putTask(task, Definition{Queue: "jobs", MaxAttempts: 1, Durable: isDurable})
		if isDurable {
			w.HandleDurable(task, handler)
		} else {
			w.Handle(task, handler)
		}
	}
	f.start(w)
	for task := range handlers {
		f.ended(f.enqueueTo(task, "text"), "failed")
		all := kinds.all()
		f.contains(task, all[len(all)-1]+"-")
	}
}

func failing(context.Context, *Job) (any, error) {
	return nil, Permanent(errors.New("invalid output: no title"))
}

var causes = map[string]Handler{
	"error-returned":     failing,
	"error-panic":        func(context.Context, *Job) (any, error) { panic("broken") },
	"refused-unreadable": echo[int](),
	"unknown-unusable":   returning(failing),
	"unknown-rejected":   returning("rejected"),
	"error-function":     failing,
	"stopped-function":   func(ctx context.Context, _ *Job) (any, error) { return nil, Sleep(ctx, "", time.Second) },
	"unknown-function": func(ctx context.Context, _ *Job) (any, error) {
		return RunStep(ctx, "unstored", new(list[int]).record, 1)
	},
}

func TestTheKindOfAFailureComesFromItsCause(t *testing.T) {
	setUp(t).checkKinds(&Worker{}, causes)
}

func TestMiddlewareThatReplacesTheErrorKeepsItsKind(t *testing.T) {
	w := &Worker{}
	w.Use(func(next Handler) Handler {
		return func(ctx context.Context, job *Job) (any, error) {
			output, err := next(ctx, job)
			if err != nil {
				err = errors.New(forGoodNote)
			}
			return output, err
		}
	})
	setUp(t).checkKinds(w, causes)
}

func TestMiddlewareFailsBeforeDuringOrAfterTheWork(t *testing.T) {
	f, w, started := setUp(t), &Worker{}, make(chan struct{})
	w.Use(func(next Handler) Handler {
		return func(ctx context.Context, job *Job) (any, error) {
			switch job.Task {
			case "unknown-during":
				go next(ctx, job)
				<-started
			case "unknown-after":
				next(ctx, job)
			}
			return failing(ctx, job)
		}
	})
	f.checkKinds(w, map[string]Handler{
		"refused-before": returning(nil),
		"unknown-after":  returning(nil),
		"unknown-during": func(ctx context.Context, job *Job) (any, error) {
			close(started)
			<-f.ctx.Done()
			return failing(ctx, job)
		},
	})
}

func TestAClaimThatIsRefusedForTheKindOfAFailureLosesOnlyThatField(t *testing.T) {
	f := setUp(t)
	var refused, claims list[string]
	w := &Worker{Concurrency: 1, Client: f.connect(f.proxy(func(e *exchange) {
		if strings.Contains(e.body, `"failure":`) {
			refused.add(e.route)
			e.refuse(http.StatusBadRequest, "unknown_field")
			return
		}
		if e.route == "claims" {
			claims.add(e.body)
		}
		e.forward()
	}))}
	w.HandleDurable("function", failing)
	w.Handle("job", Typed(func(_ context.Context, _ *Job, number int) (any, error) {
		if number > 3 {
			panic("broken")
		}
		return nil, nil
	}))
	jobs := must(anyJob.EnqueueMany(f.ctx, f.client, []any{0, 1, 2, 3, 4, 5, 6, 7}))
	f.start(w)
	for _, job := range jobs[4:] {
		f.contains(f.ended(job.RunID, "failed").Stack, "failure_test.go")
	}
	f.equal(refused.all(), []string{"claims", "completions"})
	for _, claim := range claims.all() {
		f.contains(claim, `"durable":true`)
	}
	f.contains(slices.DeleteFunc(claims.all(), func(claim string) bool { return !strings.Contains(claim, `"fail"`) }), `"confirm"`)
}
