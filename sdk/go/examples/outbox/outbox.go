// Package outbox enqueues a job if, and only if, a database transaction commits. Copy it into your program.
package outbox

import (
	"context"
	"crypto/rand"
	"database/sql"
	"encoding/json"
	"errors"
	"time"

	"campanile"
)

// Schema creates the table.
const Schema = `CREATE TABLE outbox (
	id TEXT PRIMARY KEY,
	task TEXT NOT NULL,
	payload TEXT NOT NULL,
	failures INTEGER NOT NULL DEFAULT 0,
	created_at TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP)`

// keyTTL must be longer than the time from a relay's crash to the next relay.
const keyTTL = 7 * 24 * time.Hour

// Add stores a job with the transaction's other changes.
func Add[P, R any](ctx context.Context, tx *sql.Tx, task campanile.Task[P, R], payload P) error {
	encoded, err := json.Marshal(payload)
	if err == nil {
		const insert = "INSERT INTO outbox (id, task, payload) VALUES ($1, $2, $3)"
		_, err = tx.ExecContext(ctx, insert, rand.Text(), task.Name, string(encoded))
	}
	return err
}

// Relay enqueues one stored job, and reports whether it did. Call it in a loop, with a pause after false. The row's id
// is the job's key, so neither a crash nor a second relay doubles the job.
func Relay(ctx context.Context, db *sql.DB, client *campanile.Client) (bool, error) {
	var id, payload string
	var task campanile.Task[json.RawMessage, any]
	// A job that the cluster refuses goes behind the others.
	row := db.QueryRowContext(ctx, "SELECT id, task, payload FROM outbox ORDER BY failures, created_at LIMIT 1")
	if err := row.Scan(&id, &task.Name, &payload); errors.Is(err, sql.ErrNoRows) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	_, err := task.Enqueue(ctx, client, json.RawMessage(payload), campanile.WithKey(id), campanile.WithKeyTTL(keyTTL))
	if err != nil {
		_, countErr := db.ExecContext(ctx, "UPDATE outbox SET failures = failures + 1 WHERE id = $1", id)
		return false, errors.Join(err, countErr)
	}
	_, err = db.ExecContext(ctx, "DELETE FROM outbox WHERE id = $1", id)
	return err == nil, err
}
