package campanile

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"
	"unicode/utf8"
)

func (f *fixture) readLog(id string) []LogLine {
	f.Helper()
	var lines []LogLine
	for query := (LogQuery{Attempt: 1, Wait: time.Second}); ; {
		page, err := f.client.RunLog(f.ctx, id, query)
		f.ok(err)
		lines = append(lines, page.Lines...)
		query.From = page.Next
		if page.Ended {
			return lines
		}
	}
}

func textOf(lines []LogLine) string {
	var text strings.Builder
	for _, line := range lines {
		text.WriteString(line.Text)
	}
	return text.String()
}

func TestLinesAndRecordsReachTheRunsLog(t *testing.T) {
	f := setUp(t)
	var local strings.Builder
	withoutTime := func(_ []string, attr slog.Attr) slog.Attr {
		if attr.Key == slog.TimeKey {
			return slog.Attr{}
		}
		return attr
	}
	next := slog.NewTextHandler(&local, &slog.HandlerOptions{Level: slog.LevelWarn, ReplaceAttr: withoutTime})
	logger := slog.New(NewLogHandler(next, &slog.HandlerOptions{ReplaceAttr: withoutTime})).With("a", 1).WithGroup("g")
	drain := f.start(&Worker{Default: func(ctx context.Context, job *Job) (any, error) {
		job.Log("plain", 1)
		job.Logf("bad %s", "\xff")
		logger.DebugContext(ctx, "hidden")
		logger.InfoContext(ctx, "info", "b", 2)
		logger.WarnContext(ctx, "warn")
		logger.Error("outside")
		return nil, Permanent(errors.New("broken"))
	}})
	run := f.ended(f.enqueue(nil), "failed")
	want := []LogLine{
		{0, "plain 1\n", false},
		{1, "bad \uFFFD\n", false},
		{2, "level=INFO msg=info a=1 g.b=2\n", false},
		{3, "level=WARN msg=warn a=1\n", true},
	}
	f.equal(f.readLog(run.ID), want)
	f.equal(run.OutputTail, textOf(want))
	drain()
	f.equal(local.String(), "level=WARN msg=warn a=1\nlevel=ERROR msg=outside a=1\n")
}

func TestTheFirstDefaultHandlerIsNotWrapped(t *testing.T) {
	next := NewLogHandler(slog.Default().Handler(), nil).(*logHandler).next
	if _, ok := next.(*slog.TextHandler); !ok {
		t.Fatalf("%T would call itself through the log package", next)
	}
}

func TestLinesArriveWhileTheHandlerRuns(t *testing.T) {
	f := setUp(t)
	id := f.enqueue(nil)
	handler, started, _ := untilStopped()
	f.start(&Worker{DrainTimeout: time.Millisecond, Default: handler})
	receive(f, started).Log("working")
	page, err := f.client.RunLog(f.ctx, id, LogQuery{Wait: 30 * time.Second})
	f.ok(err)
	f.equal([]any{textOf(page.Lines), page.Ended}, []any{"working\n", false})
}

func TestAFloodKeepsItsStartAndItsEnd(t *testing.T) {
	f := setUp(t)
	var isUp atomic.Bool
	client := f.connect(f.proxy(func(e *exchange) {
		if e.route == "logs" && !isUp.Load() {
			e.refuse(503, "not_ready")
		} else {
			e.forward()
		}
	}))
	var buffered atomic.Int64
	f.start(&Worker{Client: client, Default: func(_ context.Context, job *Job) (any, error) {
		job.Log("first")
		job.Log(strings.Repeat("€", 1<<20))
		job.Log(strings.Repeat("\x1b", 200<<10)) // In JSON, this does not fit one request.
		job.Log(strings.Repeat("€", 2000), "last")
		logs := job.lease.session.logs
		logs.mu.Lock()
		defer logs.mu.Unlock()
		buffered.Store(int64(job.lease.log.buffered))
		return nil, Permanent(errors.New("broken"))
	}})
	run := f.ended(f.enqueue(nil), "failed")
	f.equal([]bool{buffered.Load() <= logBufferBytes, len(run.OutputTail) > logTailBytes-utf8.UTFMax}, []bool{true, true})
	f.equal(strings.TrimLeft(run.OutputTail, "€"), " last\n")

	isUp.Store(true)
	f.waitFor("the last line", func() bool {
		_, err := f.client.RunLog(f.ctx, run.ID, LogQuery{})
		return err == nil && strings.HasSuffix(textOf(f.readLog(run.ID)), " last\n")
	})
	lines := f.readLog(run.ID)
	text := textOf(lines)
	f.equal([]any{lines[0].Text, strings.Count(text, "\x1b"), strings.Count(text, "\uFFFD")}, []any{"first\n", 200 << 10, 0})
	f.equal(lines[len(lines)-1].Number >= int64(len(lines)), true)
}

func TestAStalledLogRequestHoldsBackNoResultAndNoDrain(t *testing.T) {
	f := setUp(t)
	client := f.connect(f.proxy(func(e *exchange) {
		if e.route == "logs" {
			<-e.request.Context().Done()
		} else {
			e.forward()
		}
	}))
	drain := f.start(&Worker{Client: client, Default: func(_ context.Context, job *Job) (any, error) {
		job.Log("working")
		return nil, nil
	}})
	f.equal(len(f.ended(f.enqueue(nil), "succeeded").Attempts), 1)
	drain()
}

func TestLinesWithAStaleTokenAreDroppedAndReportedOnce(t *testing.T) {
	f := setUp(t)
	var requests list[string]
	client := f.connect(f.proxy(func(e *exchange) {
		if e.route == "logs" {
			requests.add(e.body)
		}
		e.forward()
	}))
	id := f.enqueue(nil)
	wait, started, _ := untilStopped()
	drain := f.start(&Worker{Client: client, DrainTimeout: 1, Default: func(ctx context.Context, job *Job) (any, error) {
		if job.Attempt == 1 {
			started <- job
			return nil, errors.New("broken")
		}
		return wait(ctx, job)
	}})
	stale := receive(f, started)
	current := receive(f, started)
	f.equal(len(requests.all()), 0)
	stale.Log("refused")
	f.waitForError("the log of run " + id + " is incomplete: campanile: lease_lost")
	stale.Log("dropped")
	current.Log("stored")
	f.waitFor("the current attempt's line", func() bool { return strings.Contains(fmt.Sprint(requests.all()), "stored") })
	drain()
	f.equal([]any{strings.Contains(fmt.Sprint(requests.all()), "dropped"), f.countErrors("incomplete")}, []any{false, 1})
}

func TestAJobOfATestSendsNothing(t *testing.T) {
	job := &Job{}
	job.Log("text")
	job.SetProgress(0.5)
	if err := errors.Join(job.SaveCheckpoint(1), job.LoadCheckpoint(new(int))); err != nil {
		t.Fatal(err)
	}
}
