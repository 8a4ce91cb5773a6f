package campanile

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"
)

const (
	chunkJobs  = 1000
	chunkBytes = 1 << 20
)

// A BatchError says that some jobs of [Task.EnqueueMany] were not accepted. The others were.
type BatchError struct {
	// Errors has one entry for each job, which is nil if the job was accepted.
	Errors []error
	// Key is the batch's idempotency key. Repeating the whole call with [WithKey] stores no job twice.
	Key string
}

func (e *BatchError) Error() string {
	failed := e.Unwrap()
	return fmt.Sprintf("campanile: %d of %d jobs failed, the first with: %v", len(failed), len(e.Errors), cmp.Or(failed...))
}

// Unwrap returns the errors of the jobs that failed.
func (e *BatchError) Unwrap() []error {
	return slices.DeleteFunc(slices.Clone(e.Errors), func(err error) bool { return err == nil })
}

// EnqueueMany submits any number of jobs, and returns one entry for each. With a [BatchError], the entries of the jobs
// that failed are nil. With any other error, nothing was sent.
func (t Task[P, R]) EnqueueMany(ctx context.Context, c *Client, payloads []P, options ...Option) ([]*Triggered, error) {
	jobs, key, err := t.batchJobs(payloads, options)
	if err != nil {
		return nil, err
	}
	b := batchCall{client: c, key: cmp.Or(key, randomKey())}
	if c.enqueuer == nil {
		return b.send(ctx, t.Name, jobs)
	}
	return c.throughMiddleware(ctx, &EnqueueCall{Task: t.Name, send: b.send}, jobs)
}

// batchJobs returns the settings of each job, and the caller's key for the batch or "".
func (t Task[P, R]) batchJobs(payloads []P, options []Option) (jobs []jobSettings, key string, err error) {
	var common jobSettings
	common.apply(options)
	jobs = make([]jobSettings, len(payloads))
	for index, payload := range payloads {
		job := &jobs[index]
		*job = common
		job.key = ""
		job.value = payload
		if common.each != nil {
			job.apply(common.each(index))
		}
		if job.keyTTL != common.keyTTL {
			return nil, "", errors.New("campanile: WithKeyTTL applies to a whole batch, so WithEach cannot return it")
		}
		if common.key != "" && job.key == "" {
			// Without WithEach, only their payloads tell the jobs of a call apart.
			content := jobSettings{value: payload}
			if common.each != nil {
				content = *job
			}
			encoded, err := content.encode()
			if err != nil {
				return nil, "", invalidJob(t.Name, index, err)
			}
			job.content = hashContent(encoded.body)
		}
	}
	return jobs, common.key, nil
}

func invalidJob(task string, index int, err error) error {
	return fmt.Errorf("campanile: invalid job at index %d for task %q: %w", index, task, err)
}

// A batchCall is one call of [Task.EnqueueMany].
type batchCall struct {
	client *Client
	key    string
}

// encode gives a job without a key of its own one by its position and, under the caller's key, one by its content.
func (b batchCall) encode(task string, settings []jobSettings) ([]*submission, error) {
	hash := sha256.Sum256([]byte(b.key)) // It leaves room for the index in a key of any length.
	prefix := hex.EncodeToString(hash[:16]) + "-"
	equals := map[string]int{}
	jobs := make([]*submission, len(settings))
	for index := range settings {
		job, err := settings[index].encode()
		if err != nil {
			return nil, invalidJob(task, index, err)
		}
		jobs[index] = job
		if job.key != "" {
			continue
		}
		job.key = prefix + strconv.Itoa(index)
		if content := settings[index].content; content != "" {
			job.contentKey = prefix + content + "-" + strconv.Itoa(equals[content])
			equals[content]++
		}
	}
	return jobs, nil
}

// hashContent does not depend on the order of an object's keys.
func hashContent(body []byte) string {
	decoder := json.NewDecoder(bytes.NewReader(body))
	decoder.UseNumber()
	var content any
	if decoder.Decode(&content) == nil {
		body, _ = marshal(content)
	}
	hash := sha256.Sum256(body)
	return hex.EncodeToString(hash[:16])
}

func (b batchCall) send(ctx context.Context, task string, settings []jobSettings) ([]*Triggered, error) {
	to := destination{task: task}
	for index := range settings {
		to.keyTTL = max(to.keyTTL, settings[index].keyTTL)
	}
	jobs, err := b.encode(task, settings)
	if err = cmp.Or(err, checkPath("/"+taskPath(task))); err != nil {
		return nil, err
	}
	stopped := b.client.triggerAll(ctx, to, jobs)

	stored := make([]*Triggered, len(jobs))
	errs := make([]error, len(jobs))
	var withoutRun []*Triggered
	for index, job := range jobs {
		switch {
		case job.stored != nil:
			stored[index] = job.stored
			if job.stored.willNotRun(settings[index].hasCallersKey) {
				withoutRun = append(withoutRun, job.stored)
			}
		case job.maybeApplied:
			errs[index] = outcomeUnknown(job.failure, job.key)
		case job.failure != nil:
			errs[index] = job.failure
		default:
			errs[index] = notSent(stopped)
		}
	}
	warnOfNoRun(ctx, task, withoutRun...)
	if cmp.Or(errs...) != nil {
		return stored, &BatchError{errs, b.key}
	}
	return stored, nil
}

// triggerAll sends jobs in chunks. It stops at an error that the remaining jobs would get too, and returns that.
func (c *Client) triggerAll(ctx context.Context, to destination, jobs []*submission) error {
	for len(jobs) > 0 {
		count := 1
		for size := len(jobs[0].body); count < min(len(jobs), chunkJobs); count++ {
			if size += len(jobs[count].body); size > chunkBytes {
				break
			}
		}
		failure := c.triggerBatch(ctx, to, jobs[:count], 0)
		// If a proxy lacks the route, or has a lower limit, the jobs can still go one by one.
		if failure != nil && !failure.lacksRoute() && failure.Status != http.StatusRequestEntityTooLarge {
			return failure
		}
		for _, job := range jobs[:count] {
			if job.stored != nil || failure == nil && !job.failure.isTransient() {
				continue
			}
			var err error
			if job.stored, err = c.triggerAlone(ctx, to, job); err != nil {
				job.fail(asError(err))
				if job.failure.isTransient() {
					return err
				}
			}
		}
		jobs = jobs[count:]
	}
	return nil
}

// triggerAlone sends one job of a batch. Without its content key, a job that has moved would be stored twice.
func (c *Client) triggerAlone(ctx context.Context, to destination, job *submission) (*Triggered, error) {
	if job.contentKey == "" || job.failure.lacksRoute() {
		return c.trigger(ctx, to, job)
	}
	var line batchLine
	err := c.Do(ctx, to.batchRequest(job), func(content []byte) error {
		if err := line.read(json.NewDecoder(bytes.NewReader(content))); err != nil || line.Error == nil {
			return err
		}
		return line.Error
	})
	if asError(err).lacksRoute() {
		return c.trigger(ctx, to, job)
	}
	return line.Job, err
}

func (s *submission) fail(failure *Error) {
	s.failure = failure
	s.maybeApplied = s.maybeApplied || failure.mayHaveApplied()
}

// A batchLine is the answer for one job.
type batchLine struct {
	Job   *Triggered `json:"job"`
	Error *Error     `json:"error"`
}

func (l *batchLine) read(decoder *json.Decoder) error {
	*l = batchLine{}
	if err := decoder.Decode(l); err != nil || l.Job != nil || l.Error != nil {
		return err
	}
	return errIncomplete
}

func (d destination) batchRequest(jobs ...*submission) Request {
	const namesBytes = 64 // With the values, it is room for the fields before a job's own.
	size := 0
	for _, job := range jobs {
		size += namesBytes + len(job.key) + len(job.task) + len(job.contentKey) + len(job.body)
	}
	body := make([]byte, 0, size)
	for _, job := range jobs {
		body = append(job.appendLine(body, d.task == anyTask), '\n')
	}
	return d.request("/trigger:batch", http.Header{"Content-Type": {"application/x-ndjson"}}, body)
}

// appendLine appends the job as a line of a batch, without the line break. It must have a key or name its task.
func (s *submission) appendLine(line []byte, namesTask bool) []byte {
	before := byte('{')
	add := func(name, value string) {
		encoded, _ := json.Marshal(value)
		line = append(append(append(line, before), name...), encoded...)
		before = ','
	}
	if s.key != "" {
		add(`"key":`, s.key)
	}
	if namesTask {
		add(`"task":`, s.task)
	}
	if s.contentKey != "" {
		add(`"content_key":`, s.contentKey)
	}
	return append(append(line, separator(s.body)...), s.body[1:]...)
}

// triggerBatch sends jobs in one request, and records what became of each. It returns the error of the whole request.
func (c *Client) triggerBatch(ctx context.Context, to destination, jobs []*submission, once time.Duration) *Error {
	request := to.batchRequest(jobs...)
	request.once = once
	err := c.do(ctx, &request, func(content []byte) error {
		decoder := json.NewDecoder(bytes.NewReader(content))
		var line batchLine
		for _, job := range jobs {
			if err := line.read(decoder); err != nil {
				return err
			}
			if line.Error != nil {
				job.fail(line.Error)
				// A busy node's refusal does not show that an earlier try stored nothing.
				job.maybeApplied = job.maybeApplied || request.maybeApplied && line.Error.isTransient()
			} else {
				job.stored = line.Job
			}
		}
		return nil
	})
	if err == nil {
		return nil
	}
	failure := asError(err)
	for _, job := range jobs {
		job.fail(failure)
	}
	return failure
}
