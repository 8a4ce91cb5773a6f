package campanile

// A relay sends an outbox's rows to the cluster, in passes. Each pass is a transaction that holds the app's lock. It
// must delete a row only after a node has accepted it, and must never send a row before the earlier ones of its ordered
// key are accepted. It remembers nothing between passes, because transactions commit out of order.

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"strconv"
	"strings"
	"time"
)

const (
	relayInterval     = 200 * time.Millisecond
	relayRetryDelay   = time.Second // After a pass has failed, or for a row that a busy node has refused.
	refusedRowDelay   = time.Minute
	passSendTime      = time.Second // After it, a pass starts no further request.
	passTimeout       = time.Minute
	passRows          = 1000
	passBytes         = 4 << 20
	relayRequestBytes = 256 << 10 // With one further row, a request still has less than 1 MiB.
	outboxKeyTTL      = duration(7 * 24 * time.Hour)
	neverRetried      = 1<<53 - 1 // The retry_at of a row that is refused for good.
)

const keyIsTaken = "idempotency_mismatch: the row's idempotency key belongs to another job, which stands. " +
	"The row will not be sent again"

// An outboxError says that jobs will not run unless somebody acts. A worker logs it as an error.
type outboxError struct{ error }

func (e outboxError) Unwrap() error { return e.error }

// lockOutbox also makes PostgreSQL end the connection of a frozen relay, whether that sends nothing or reads nothing.
// The time is longer than a pass may send for.
const lockOutbox = `
SELECT pg_try_advisory_xact_lock(hashtext('campanile_outbox:' || $1::text)),
	set_config('idle_in_transaction_session_timeout', '30s', true),
	set_config('tcp_user_timeout', '30s', true)`

// selectRows prefers the rows that have not been tried, so that no number of refused ones can hide them.
const selectRows = `
WITH refused AS (
	SELECT ordered_key, min(id) AS first_id FROM campanile_outbox
	WHERE app = $1 AND ordered_key IS NOT NULL AND retry_at IS NOT NULL
	GROUP BY ordered_key
), due AS (
	SELECT * FROM campanile_outbox LEFT JOIN refused USING (ordered_key)
	WHERE app = $1 AND coalesce(retry_at, 0) <= $2 AND id <= coalesce(first_id, id)
	ORDER BY retry_at NULLS FIRST, id LIMIT $3
), measured AS (
	SELECT *, sum(octet_length(job)) OVER (ORDER BY retry_at NULLS FIRST, id) AS bytes FROM due
)
SELECT id, job_key, job, coalesce(ordered_key, ''), coalesce(traceparent, '') FROM measured
WHERE bytes - octet_length(job) < $4 ORDER BY retry_at NULLS FIRST, id`

func (s *session) relayOutbox(ctx context.Context) {
	for ctx.Err() == nil {
		pass := relayPass{outbox: s.Outbox, heldKeys: map[string]bool{}}
		err := pass.run(ctx)
		if len(pass.refusals) > 0 {
			first := pass.refusals[0]
			s.report("the cluster refused %d of the outbox's rows, which stay in campanile_outbox; the first is row %d: %w",
				len(pass.refusals), first.id, first.failure)
		}
		for _, id := range pass.givenUp {
			s.report("the cluster refused row %d of campanile_outbox: %w", id, outboxError{errors.New(keyIsTaken)})
		}
		switch {
		case ctx.Err() != nil:
		case isDenial(err):
			s.report("cannot relay the outbox until the worker's token has the permission run: %w", outboxError{err})
			sleep(ctx, relayRetryDelay)
		case err != nil:
			s.report("cannot relay the outbox: %w", err)
			sleep(ctx, relayRetryDelay)
		case len(pass.accepted) == 0 && len(pass.refusals) == 0 && len(pass.givenUp) == 0:
			sleep(ctx, relayInterval)
		}
	}
}

func isDenial(err error) bool {
	code := ErrorCode(err)
	return code == "forbidden" || code == "unauthenticated"
}

type relayPass struct {
	outbox   *Outbox
	accepted []string // The ids of rows.
	refusals []refusedRow
	givenUp  []int64         // Once their key has expired, the cluster would accept these rows, and run a second job.
	heldKeys map[string]bool // The ordered keys of the refused rows.
}

type refusedRow struct {
	id      int64
	failure *Error
}

func (p *relayPass) run(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, passTimeout)
	defer cancel()
	// At a stricter level, the pass could read rows that the lock's previous holder has deleted.
	tx, err := p.outbox.DB.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelReadCommitted})
	if err != nil {
		return err
	}
	defer tx.Rollback()
	var hasLock bool
	if err := tx.QueryRowContext(ctx, lockOutbox, p.outbox.App).Scan(&hasLock, new(string), new(string)); err != nil || !hasLock {
		return err
	}
	rows, err := p.read(ctx, tx)
	if err != nil {
		return err
	}
	sendErr := p.sendAll(ctx, rows)
	return errors.Join(sendErr, p.record(ctx, tx))
}

func (p *relayPass) read(ctx context.Context, tx *sql.Tx) (rows []outboxRow, err error) {
	found, err := tx.QueryContext(ctx, selectRows, p.outbox.App, time.Now().UnixMilli(), passRows, passBytes)
	if err != nil {
		return nil, err
	}
	defer found.Close()
	for found.Next() {
		var row outboxRow
		if err := found.Scan(&row.id, &row.jobKey, &row.job, &row.orderedKey, &row.traceparent); err != nil {
			return nil, err
		}
		rows = append(rows, row)
	}
	return rows, found.Err()
}

func (p *relayPass) sendAll(ctx context.Context, rows []outboxRow) error {
	most := maxSharedJobs
	for startedAt := time.Now(); len(rows) > 0 && time.Since(startedAt) < passSendTime; {
		batch, rest := p.nextBatch(rows, most)
		err := p.send(ctx, batch)
		failure := asError(err)
		switch {
		case err == nil:
			rows = rest
		case isDenial(err) || !failure.mayBeDueToOneItem():
			return err
		case len(batch) > 1:
			most = len(batch) / 2
		default:
			p.refuse(batch[0], failure)
			rows = rest
		}
	}
	return nil
}

// nextBatch returns the first rows that can share a request: they have one trace context, and no ordered key twice.
func (p *relayPass) nextBatch(rows []outboxRow, most int) (batch, rest []outboxRow) {
	keys := map[string]bool{}
	bytes := 0
	for index, row := range rows {
		if p.heldKeys[row.orderedKey] {
			continue
		}
		isFull := len(batch) == most || bytes >= relayRequestBytes
		if isFull || keys[row.orderedKey] || len(batch) > 0 && row.traceparent != batch[0].traceparent {
			return batch, rows[index:]
		}
		batch = append(batch, row)
		bytes += len(row.job)
		keys[row.orderedKey] = row.orderedKey != ""
	}
	return batch, nil
}

// send notes what became of each row. It returns the error of the whole request, or of a row whose outcome is unknown.
func (p *relayPass) send(ctx context.Context, batch []outboxRow) (err error) {
	var rows []outboxRow
	var jobs []*submission
	bytes := 0
	for _, row := range batch {
		job, err := row.submission()
		if err != nil {
			p.refuse(row, &Error{Code: "invalid_field", Detail: "the row's job is invalid: " + err.Error()})
			continue
		}
		rows = append(rows, row)
		jobs = append(jobs, job)
		bytes += len(row.job)
	}
	if len(jobs) == 0 {
		return nil
	}
	ctx = WithTrace(ctx, rows[0].traceparent, "")
	to := destination{anyTask, outboxKeyTTL}
	if failure := p.outbox.Client.triggerBatch(ctx, to, jobs, minTryTimeout+transferTime(bytes)); failure != nil {
		return failure
	}
	for index, job := range jobs {
		switch {
		case job.stored != nil:
			p.accepted = append(p.accepted, strconv.FormatInt(rows[index].id, 10))
			if job.stored.willNotRun(job.key != rows[index].jobKey) {
				warnOfNoRun(ctx, job.task, job.stored)
			}
		case job.maybeApplied:
			err = outcomeUnknown(job.failure, job.key)
		case job.failure.Code == "idempotency_mismatch":
			p.givenUp = append(p.givenUp, rows[index].id)
		default:
			p.refuse(rows[index], job.failure)
		}
	}
	return err
}

// submission keeps the bytes of the payload, by which the cluster recognises a job that another relay has sent.
func (r outboxRow) submission() (*submission, error) {
	var own struct{ Task, Key string }
	var fields map[string]json.RawMessage
	if err := cmp.Or(json.Unmarshal([]byte(r.job), &own), json.Unmarshal([]byte(r.job), &fields)); err != nil {
		return nil, err
	}
	if own.Task == "" {
		return nil, errors.New("it names no task")
	}
	delete(fields, "task")
	delete(fields, "key")
	body, err := jsonv2.Marshal(fields, unescaped, jsontext.EscapeForJS(false))
	return &submission{task: own.Task, key: cmp.Or(own.Key, r.jobKey), body: body}, err
}

func (p *relayPass) refuse(row outboxRow, failure *Error) {
	p.refusals = append(p.refusals, refusedRow{row.id, failure})
	p.heldKeys[row.orderedKey] = row.orderedKey != ""
}

// record ends the transaction. If that fails, a later pass sends the rows again, under the same keys.
func (p *relayPass) record(ctx context.Context, tx *sql.Tx) error {
	if len(p.accepted) > 0 {
		ids := "{" + strings.Join(p.accepted, ",") + "}"
		if _, err := tx.ExecContext(ctx, "DELETE FROM campanile_outbox WHERE id = ANY($1::text::bigint[])", ids); err != nil {
			return err
		}
	}
	for _, row := range p.refusals {
		delay := refusedRowDelay
		if row.failure.isTransient() {
			delay = relayRetryDelay
		}
		// A node may quote the job, and PostgreSQL's text cannot hold NUL.
		reason := strings.ReplaceAll(strings.TrimPrefix(whyOf(row.failure), "campanile: "), "\x00", "")
		const update = "UPDATE campanile_outbox SET error = $1, retry_at = $2 WHERE id = $3"
		if _, err := tx.ExecContext(ctx, update, reason, time.Now().Add(delay).UnixMilli(), row.id); err != nil {
			return err
		}
	}
	for _, id := range p.givenUp {
		const update = "UPDATE campanile_outbox SET error = $1, retry_at = $2, ordered_key = NULL WHERE id = $3"
		if _, err := tx.ExecContext(ctx, update, keyIsTaken, int64(neverRetried), id); err != nil {
			return err
		}
	}
	return tx.Commit()
}
