package campanile

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"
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

func TestAJobOfATestSendsNothing(t *testing.T) {
	job := &Job{}
	job.Log("text")
	job.SetProgress(0.5)
	if err := errors.Join(job.SaveCheckpoint(1), job.LoadCheckpoint(new(int))); err != nil {
		t.Fatal(err)
	}
}
