package outbox

import (
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"testing"

	"campanile"
	"campanile/internal/devnode"
)

func init() { sql.Register("sqlite", sqlite{}) }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func TestTheOutboxEnqueuesEachCommittedJobOnce(t *testing.T) {
	ctx := t.Context()
	node := must(devnode.Start())
	defer node.Stop()
	client := must(campanile.NewClient(campanile.Config{Endpoints: node.Endpoints, Namespace: "default"}))
	db := must(sql.Open("sqlite", ""))
	defer db.Close()
	db.SetMaxOpenConns(1)
	must(db.Exec(Schema))
	add := func(task, payload string, end func(*sql.Tx) error) {
		tx := must(db.Begin())
		if err := errors.Join(Add(ctx, tx, campanile.Task[string, any]{Name: task}, payload), end(tx)); err != nil {
			t.Fatal(err)
		}
	}
	relay := func(want string) {
		t.Helper()
		if got := fmt.Sprint(Relay(ctx, db, client)); !strings.HasPrefix(got, want) {
			t.Fatalf("got %s, want %s", got, want)
		}
	}

	must(client.PutTask(ctx, "mail", campanile.Definition{Queue: "mail"}))
	add("mail", "rolled back", (*sql.Tx).Rollback)
	relay("false <nil>")
	add("missing", "refused", (*sql.Tx).Commit)
	relay("false campanile: task_not_found")
	add("mail", "committed", (*sql.Tx).Commit)
	must(db.Exec("CREATE TRIGGER crash BEFORE DELETE ON outbox BEGIN SELECT RAISE(ABORT, 'crash'); END"))
	relay("false crash")
	must(db.Exec("DROP TRIGGER crash"))
	relay("true <nil>")
	relay("false campanile: task_not_found")

	var runs struct{ Items []campanile.Run }
	if err := client.Do(ctx, campanile.Request{Path: "tasks/mail/runs"}, &runs); err != nil || len(runs.Items) != 1 {
		t.Fatalf("got the runs %v and the error %v", runs, err)
	}
	if payload := must(client.GetRun(ctx, runs.Items[0].ID)).Payload; string(payload) != `"committed"` {
		t.Fatalf("got the payload %s", payload)
	}
}
