package outbox

// The standard library has no SQL driver. This one passes each statement to Python's SQLite, in memory.

import (
	"context"
	"database/sql/driver"
	"encoding/json"
	"errors"
	"io"
	"os/exec"
)

const server = `
import json, sqlite3, sys
db = sqlite3.connect(":memory:", isolation_level=None)
for query, values in map(json.loads, sys.stdin):
    try:
        rows = db.execute(query, {str(value["Ordinal"]): value["Value"] for value in values or []})
        answer = {"names": [column[0] for column in rows.description or []], "rows": rows.fetchall()}
    except sqlite3.Error as error:
        answer = {"error": str(error)}
    print(json.dumps(answer), flush=True)
`

type sqlite struct {
	process *exec.Cmd
	input   io.WriteCloser
	output  *json.Decoder
}

func (sqlite) Open(string) (driver.Conn, error) {
	process := exec.Command("python3", "-c", server)
	return sqlite{process, must(process.StdinPipe()), json.NewDecoder(must(process.StdoutPipe()))}, process.Start()
}

func (s sqlite) QueryContext(_ context.Context, query string, values []driver.NamedValue) (driver.Rows, error) {
	var a answer
	err := errors.Join(json.NewEncoder(s.input).Encode([]any{query, values}), s.output.Decode(&a))
	if a.Error != "" {
		err = errors.New(a.Error)
	}
	return &a, err
}

func (s sqlite) ExecContext(_ context.Context, query string, values []driver.NamedValue) (driver.Result, error) {
	return driver.ResultNoRows, s.exec(query, values...)
}

func (s sqlite) exec(query string, values ...driver.NamedValue) error {
	_, err := s.QueryContext(context.Background(), query, values)
	return err
}

func (s sqlite) Prepare(string) (driver.Stmt, error) { return nil, errors.ErrUnsupported }
func (s sqlite) Begin() (driver.Tx, error)           { return s, s.exec("BEGIN") }
func (s sqlite) Commit() error                       { return s.exec("COMMIT") }
func (s sqlite) Rollback() error                     { return s.exec("ROLLBACK") }
func (s sqlite) Close() error                        { return errors.Join(s.input.Close(), s.process.Wait()) }

type answer struct {
	Names []string
	Rows  [][]driver.Value
	Error string
}

func (a *answer) Columns() []string { return a.Names }
func (a *answer) Close() error      { return nil }

func (a *answer) Next(row []driver.Value) error {
	if len(a.Rows) == 0 {
		return io.EOF
	}
	copy(row, a.Rows[0])
	a.Rows = a.Rows[1:]
	return nil
}
