package campanile

import (
	"context"
	"errors"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"
)

// checkKinds runs a job of each task behind a proxy that refuses steps and the output "rejected". A task's name
// begins with the kind of its failure.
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
	setUp(t).checkKinds(&Worker{}, map[string]Handler{
		"error-panic":      causes["error-panic"],
		"unknown-unusable": causes["unknown-unusable"],
	})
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
	f := setUp(t)
	w := &Worker{}
	started := make(chan struct{})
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
