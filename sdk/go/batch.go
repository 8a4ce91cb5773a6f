package campanile

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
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
	var common jobSettings
	common.apply(options)
	key := cmp.Or(common.key, rand.Text())
	hash := sha256.Sum256([]byte(key)) // It leaves room for the index in a key of any length.
	jobs := make([]*submission, len(payloads))
	for index, payload := range payloads {
		settings := common
		settings.key = ""
		if common.each != nil {
			settings.apply(common.each(index))
		}
		if settings.keyTTL != common.keyTTL {
			return nil, errors.New("campanile: WithKeyTTL applies to a whole batch, so WithEach cannot return it")
		}
		settings.key = cmp.Or(settings.key, fmt.Sprintf("%x-%d", hash[:16], index))
		var err error
		if jobs[index], err = settings.encode(payload); err != nil {
			return nil, fmt.Errorf("campanile: invalid job at index %d for task %q: %w", index, t.Name, err)
		}
	}
	if err := checkPath("/" + taskPath(t.Name)); err != nil {
		return nil, err
	}
	stopped := c.triggerAll(ctx, destination{t.Name, common.keyTTL}, jobs)

	stored, errs := make([]*Triggered, len(jobs)), make([]error, len(jobs))
	for index, job := range jobs {
		switch {
		case job.stored != nil:
			stored[index] = job.stored
		case job.maybeApplied:
			errs[index] = outcomeUnknown(job.failure, job.key)
		case job.failure != nil:
			errs[index] = job.failure
		default:
			errs[index] = notSent(stopped)
		}
	}
	if cmp.Or(errs...) != nil {
		return stored, &BatchError{errs, key}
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
		// Without the route, or beyond a proxy's limit, the jobs can still go one by one.
		if failure != nil && !failure.lacksRoute() && failure.Status != http.StatusRequestEntityTooLarge {
			return failure
		}
		for _, job := range jobs[:count] {
			if job.stored != nil || failure == nil && !job.failure.isTransient() {
				continue
			}
			var err error
			if job.stored, err = c.trigger(ctx, to, job); err != nil {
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

func (s *submission) fail(failure *Error) {
	s.failure = failure
	s.maybeApplied = s.maybeApplied || failure.mayHaveApplied()
}

// triggerBatch sends jobs in one request, and records what became of each. It returns the error of the whole request.
func (c *Client) triggerBatch(ctx context.Context, to destination, jobs []*submission, once time.Duration) *Error {
	var body []byte
	for _, job := range jobs {
		key, _ := json.Marshal(job.key)
		body = append(append(body, `{"key":`...), key...)
		if string(job.body) != "{}" {
			body = append(body, ',')
		}
		body = append(append(body, job.body[1:]...), '\n')
	}
	request := to.request("/trigger:batch", http.Header{"Content-Type": {"application/x-ndjson"}}, body)
	request.once = once
	err := c.do(ctx, &request, func(content []byte) error {
		decoder := json.NewDecoder(bytes.NewReader(content))
		for _, job := range jobs {
			var line struct {
				Job   *Triggered `json:"job"`
				Error *Error     `json:"error"`
			}
			if err := decoder.Decode(&line); err != nil {
				return err
			}
			if line.Error != nil {
				job.fail(line.Error)
				// A busy node's refusal does not show that an earlier try stored nothing.
				job.maybeApplied = job.maybeApplied || request.maybeApplied && line.Error.isTransient()
			} else if job.stored = line.Job; job.stored == nil {
				return errIncomplete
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
