"""The example outbox loses and doubles no job, wherever its relay is killed."""

import queue
import sqlite3
from contextlib import closing

from sdk_support import DROP, SDK, Case
from support.harness import DEADLINE_SECONDS, ROOT, wait_for

EXAMPLE = ROOT / "examples/outbox/python"


class Outbox(Case):
    def module(self, *arguments, **variables):
        return self.spawn("-B", "-m", *arguments, PYTHONPATH=f"{SDK / 'src'}:{EXAMPLE}", **variables)

    def sql(self, statement):
        with closing(sqlite3.connect(self.directory / "orders.db", timeout=DEADLINE_SECONDS)) as database, database:
            return database.execute(statement).fetchall()

    def runs(self):
        return self.client.list_runs("send_receipt")["items"]

    def kill_a_relay(self, after_enqueue):
        relays = queue.Queue()

        def rule(path, body, forward):
            if after_enqueue:
                forward()
            relays.get().kill()
            return DROP

        relay = self.module("outbox", "relay", CAMPANILE_ENDPOINT=self.proxy(rule)[0])
        relays.put(relay)
        self.assertEqual(relay.wait(DEADLINE_SECONDS), -9)

    def test_crashes_a_refused_row_and_two_relays(self):
        self.output(self.module("campanile", "sync", "outbox:app"))
        for name in ("ann", "bob"):
            self.output(self.module("outbox", "order", name))
        for after_enqueue, jobs in ((False, 0), (True, 1)):
            self.kill_a_relay(after_enqueue)
            self.assertEqual((len(self.runs()), len(self.sql("SELECT 1 FROM outbox"))), (jobs, 2))

        self.sql("INSERT INTO outbox VALUES ('first', 'unknown', 'null', 0, NULL)")
        for _ in range(2):
            self.module("outbox", "relay")
        worker = self.module("campanile", "worker", "outbox:app", "--concurrency=1")
        left = [("first", "task_not_found")]
        wait_for("the relays", lambda: self.sql("SELECT key, substr(error, 1, 14) FROM outbox") == left)
        for run in self.runs():
            self.ended(run["id"])
        worker.terminate()
        receipts = [line for line in self.output(worker).splitlines() if line.startswith("receipt")]
        self.assertCountEqual(receipts, ["receipt for order 1 to ann", "receipt for order 2 to bob"])
