package campanile

// Log lines wait in bounded buffers, and one goroutine sends them. They must never block a handler, delay a heartbeat
// or lose a result.

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"
)

const (
	maxLineBytes    = 16 << 10
	minLineCost     = 32
	logHeadBytes    = 16 << 10 // The cluster keeps the start of a log, so it is never dropped here.
	logBufferBytes  = 256 << 10
	logTailBytes    = 4 << 10
	logRequestBytes = 800 << 10 // Of lines in JSON. The rest of the body limit is for the other fields.
	logRequestRuns  = 1000
	logInterval     = 200 * time.Millisecond
	logRetryDelay   = time.Second
	logRequestTime  = 5 * time.Second
	logFlushTime    = time.Second
	logLateTime     = time.Minute // How long after an attempt the cluster accepts its lines.
)

// An attemptLog has an attempt's unsent lines. The shipper's lock guards it.
type attemptLog struct {
	attemptID
	head, rest []LogLine
	next       int64
	written    int64 // The cost of all lines so far.
	buffered   int   // The cost of head and rest.
	tail       []byte
	endedAt    time.Time
	isRefused  bool
}

func lineCost(line LogLine) int { return max(len(line.Text), minLineCost) }

func (l *attemptLog) add(line LogLine) {
	if l.written < logHeadBytes {
		l.head = append(l.head, line)
	} else {
		l.rest = append(l.rest, line)
	}
	l.written += int64(lineCost(line))
	l.buffered += lineCost(line)
	for l.buffered > logBufferBytes {
		l.dropFirst(&l.rest)
	}
}

func (l *attemptLog) dropFirst(lines *[]LogLine) {
	l.buffered -= lineCost((*lines)[0])
	(*lines)[0] = LogLine{}
	*lines = (*lines)[1:]
}

type logShipper struct {
	client          *Client
	worker          string
	report          func(format string, values ...any)
	added, isUrgent signal

	mu        sync.Mutex
	pending   map[*attemptLog]struct{} // The logs that have unsent lines.
	isFailing bool
	sent      chan struct{} // Closed and replaced after each request.
}

func newLogShipper(client *Client, worker string, report func(string, ...any)) *logShipper {
	return &logShipper{
		client:   client,
		worker:   worker,
		report:   report,
		added:    newSignal(),
		isUrgent: newSignal(),
		pending:  map[*attemptLog]struct{}{},
		sent:     make(chan struct{}),
	}
}

func (s *logShipper) write(log *attemptLog, text string, isError bool) {
	text = strings.ToValidUTF8(text, "\uFFFD")
	isLong := len(text) > maxLineBytes
	for text != "" {
		piece := firstBytes(text, maxLineBytes)
		text = text[len(piece):]
		if isLong {
			piece = strings.Clone(piece) // It must not keep the whole text in memory.
		}
		s.mu.Lock()
		if log.tail = append(log.tail, piece...); len(log.tail) > 2*logTailBytes {
			log.tail = append(log.tail[:0], log.tail[len(log.tail)-logTailBytes:]...)
		}
		if !log.isRefused {
			log.add(LogLine{log.next, piece, isError})
			if len(s.pending) == 0 {
				s.added.notify()
			}
			s.pending[log] = struct{}{}
		}
		log.next++
		s.mu.Unlock()
	}
}

func (s *logShipper) tail(log *attemptLog) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return lastBytes(string(log.tail), logTailBytes)
}

// flush sends the lines of an attempt that has ended, and waits briefly for that.
func (s *logShipper) flush(log *attemptLog) {
	s.mu.Lock()
	defer s.mu.Unlock()
	log.endedAt = time.Now()
	s.await(func() bool { return log.buffered == 0 })
}

func (s *logShipper) flushAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.await(func() bool { return len(s.pending) == 0 })
}

// await waits for at most logFlushTime, and not while requests fail. The caller holds the lock.
func (s *logShipper) await(isDone func() bool) {
	var timeout <-chan time.Time
	for isLate := false; !isLate && !s.isFailing && !isDone(); s.mu.Lock() {
		if timeout == nil {
			timeout = time.After(logFlushTime)
		}
		sent := s.sent
		s.isUrgent.notify()
		s.mu.Unlock()
		select {
		case <-sent:
		case <-timeout:
			isLate = true
		}
	}
}

func (s *logShipper) ship(ctx context.Context) {
	for ctx.Err() == nil {
		s.mu.Lock()
		isIdle := len(s.pending) == 0
		isFailing := s.isFailing
		s.mu.Unlock()
		switch {
		case isIdle:
			s.added.wait(ctx, nil)
			continue
		case isFailing:
			sleep(ctx, logRetryDelay)
		default:
			s.isUrgent.wait(ctx, time.After(logInterval))
		}
		s.send(ctx)
	}
}

type logItem struct {
	attemptID
	Lines []json.RawMessage `json:"lines"`

	log  *attemptLog
	last int64 // The number of the last line.
}

// nextRequest encodes as many lines as fit a request. Attempts that have ended go first, because results wait for them.
func (s *logShipper) nextRequest() []logItem {
	var ended, live []*attemptLog
	s.mu.Lock()
	for log := range s.pending {
		switch {
		case log.endedAt.IsZero():
			live = append(live, log)
		case time.Since(log.endedAt) < logLateTime:
			ended = append(ended, log)
		default:
			s.discard(log, log.next)
		}
	}
	s.mu.Unlock()
	var items []logItem
	size := 0
	for _, log := range append(ended, live...) {
		s.mu.Lock()
		lines := slices.Concat(log.head, log.rest)
		s.mu.Unlock()
		item := logItem{attemptID: log.attemptID, log: log}
		for _, line := range lines {
			encoded, _ := marshal(line)
			if size += len(encoded) + 1; size > logRequestBytes {
				break
			}
			item.Lines = append(item.Lines, encoded)
			item.last = line.Number
		}
		if len(item.Lines) > 0 {
			items = append(items, item)
		}
		if size > logRequestBytes || len(items) == logRequestRuns {
			s.isUrgent.notify()
			break
		}
	}
	return items
}

func (s *logShipper) send(ctx context.Context) {
	items := s.nextRequest()
	if len(items) == 0 {
		return
	}
	answers, err := postRuns[Error](ctx, s.client, "logs", s.worker, items, logRequestTime)
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.sent)
	s.sent = make(chan struct{})
	s.isFailing = false
	switch failure := asError(err); {
	case err == nil:
		for index, item := range items {
			if answer := &answers[index]; answer.Code != "" {
				s.report("the log of run %s is incomplete: %w", item.Run, answer)
				item.log.isRefused = true
				item.last = item.log.next
			}
			s.discard(item.log, item.last)
		}
	case failure.isInvalid():
		s.report("log lines were rejected: %w", err)
		for _, item := range items {
			s.discard(item.log, item.last)
		}
	case ctx.Err() == nil:
		s.report("cannot send log lines: %w", err)
		s.isFailing = true
	}
}

// discard removes a log's lines up to this number. The caller holds the lock.
func (s *logShipper) discard(log *attemptLog, last int64) {
	for _, lines := range []*[]LogLine{&log.head, &log.rest} {
		for len(*lines) > 0 && (*lines)[0].Number <= last {
			log.dropFirst(lines)
		}
	}
	if log.buffered == 0 {
		delete(s.pending, log)
	}
}

// firstBytes returns at most limit bytes from the start of text, in whole characters.
func firstBytes(text string, limit int) string {
	for limit > 0 && limit < len(text) && !utf8.RuneStart(text[limit]) {
		limit--
	}
	return text[:min(limit, len(text))]
}

// lastBytes returns at most limit bytes from the end of text, in whole characters.
func lastBytes(text string, limit int) string {
	text = text[max(len(text)-limit, 0):]
	for text != "" && !utf8.RuneStart(text[0]) {
		text = text[1:]
	}
	return text
}
