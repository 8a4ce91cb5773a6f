"""A backfill runs a task's past occurrences, each once."""

import json

from harness import wait_for
from support import BINARY
from workflow_support import WorkflowCase, step, workflow

NIGHTLY = [{"cron": "30 0 * * *", "time_zone": "Europe/Berlin"}]
# Berlin's clock goes forward on the 30th.
DAYS = ("--from", "2025-03-29", "--to", "2025-03-31")
TIMES = ["2025-03-28T23:30:00.000Z", "2025-03-29T23:30:00.000Z", "2025-03-30T22:30:00.000Z"]


class Backfill(WorkflowCase):
    def backfill(self, *arguments, status=0):
        return self.cli("-n", self.namespace, "task", "backfill", "a", *arguments, status=status)

    def latest(self):
        return self.get("tasks/a/backfills")["items"][0]

    def wait_until_started(self):
        wait_for("all runs to start", lambda: self.latest()["state"] == "finished")

    def times(self):
        return sorted(run["scheduled_at"] for run in self.runs("a"))

    def test_a_preview_lists_whole_days_in_the_zone_of_the_task(self):
        self.put("a", schedules=NIGHTLY)
        self.assertEqual(json.loads(self.backfill(*DAYS, "--preview", "--json"))["items"], TIMES)
        self.assertRegex(self.backfill(*DAYS, "--dry-run"), r"(?s)2025-03-31T00:30:00.000\+02:00.*would start 3 runs")
        self.assertEqual((self.runs("a"), self.get("tasks/a/backfills")["items"]), ([], []))

    def test_times_that_fired_are_left_out_unless_again(self):
        target, received = self.receiver()
        self.put("a", {"http": target}, schedules=NIGHTLY)
        self.assertIn("3 succeeded", self.backfill(*DAYS, "--wait", "--reason", "new report"))
        self.assertEqual(self.times(), TIMES)
        self.assertIn("3 left out", self.backfill(*DAYS, "--wait"))
        self.assertIn("3 succeeded", self.backfill(*DAYS, "--again", "--wait"))
        self.assertEqual(self.times(), sorted(TIMES * 2))
        self.assertEqual(len({received.get_nowait()["webhook-id"] for _ in range(6)}), 6)
        self.assertRegex(self.backfill("--list"), r"\n1 +finished .* 3/3 .* file:admin +new report")
        for command in ("runs", "ledger"):
            self.assertEqual(self.cli("-n", self.namespace, "task", command, "a").count("backfill"), 6)

    def test_waiting_fails_if_a_run_fails(self):
        self.put("a", {"http": self.receiver(status=500)[0]}, schedules=NIGHTLY, retry={"max_attempts": 1})
        self.assertIn("3 failed", self.backfill(*DAYS, "--wait", status=1))

    def test_a_slow_backfill_can_be_cancelled(self):
        self.put("a", schedules=NIGHTLY)
        self.backfill(*DAYS, "--rate", "1/h")
        wait_for("the first run", lambda: self.runs("a"))
        self.assertIn("backfill_running", self.backfill(*DAYS, status=1))
        self.assertIn("cancelled, 1 of 3 runs started", self.backfill("--cancel"))
        self.assertIn("no running backfill", self.backfill("--cancel", status=1))
        self.backfill(*DAYS)
        self.wait_until_started()
        self.assertEqual(self.times(), TIMES)

    def test_a_workflow_runs_all_its_steps_for_each_time(self):
        self.put("a", workflow({"first": step(), "second": step("first")}), schedules=NIGHTLY, overlap="skip")
        request = {"from": TIMES[0], "to": TIMES[1]}
        self.assertEqual(self.call("POST", "tasks/a/backfills", request)["total"], 2)
        for name in ("first", "second") * 2:
            self.complete(self.take(name))
        self.assertIn("2 succeeded", self.backfill("--wait"))
        self.assertEqual(self.times(), TIMES[:2])

    def test_bad_requests_change_nothing(self):
        self.put("a", schedules=[{"every": "1s"}], state="paused")
        for arguments, status, text in (
            (["--from", "3650d"], 1, "more than 10000 occurrences"),
            (["--from", "3650d", "--preview"], 1, "more than 10000 occurrences"),
            (["--from", "1h", "--to", "2h"], 1, "ends before it starts"),
            (["--from", "9000-01-01"], 1, "in the past"),
            (["--from", "1m", "--rate", "1000000/s"], 1, "faster than"),
            (["--from", "2025-02-30"], 2, "not an existing date"),
            (["--from", "1m", "--cancel"], 2, "cannot be used with"),
            (["--to", "1m"], 2, "--from"),
            ([], 2, "--from"),
        ):
            self.assertIn(text, self.backfill(*arguments, status=status))
        self.assertEqual((self.runs("a"), self.get("tasks/a/backfills")["items"]), ([], []))
        self.put("a")
        self.assertIn("has no schedule", self.backfill(*DAYS, status=1))

    def test_a_backfill_survives_a_restart(self):
        self.put("a", schedules=NIGHTLY, overlap="skip")
        self.backfill(*DAYS)
        first = self.take("a")
        self.node.kill()
        self.node.start(BINARY)
        self.node.wait_until_ready()
        self.complete(first)
        for _ in TIMES[1:]:
            self.complete(self.take("a"))
        self.assertIn("3 succeeded", self.backfill("--wait"))
        self.assertEqual(self.times(), TIMES)
