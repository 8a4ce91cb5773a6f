"""A backfill runs a task's past occurrences, each once."""

import json

import pytest

from support.case import warnings
from support.harness import BINARY, wait_for
from support.workflows import FAIL, WorkflowCase, step, workflow

NIGHTLY = [{"cron": "30 0 * * *", "time_zone": "Europe/Berlin"}]
# Berlin's clock goes forward on the 30th.
DAYS = ("--from", "2025-03-29", "--to", "2025-03-31")
TIMES = ["2025-03-28T23:30:00.000Z", "2025-03-29T23:30:00.000Z", "2025-03-30T22:30:00.000Z"]


class Backfill(WorkflowCase):
    def backfill(self, *arguments, status=0):
        return self.cli("task", "backfill", "a", *arguments, status=status)

    def preview(self, *arguments):
        options = {argument.removeprefix("--"): True for argument in arguments}
        request = {"from": "2025-03-29T00:00:00+01:00", "to": "2025-03-31T23:59:59+02:00", **options}
        return self.call("POST", "tasks/a/backfills/preview", request)

    def latest(self):
        return self.get("tasks/a/backfills")["items"][0]

    def wait_until_started(self):
        wait_for("all runs to start", lambda: self.latest()["state"] == "finished")

    def times(self):
        return sorted(run["scheduled_at"] for run in self.runs("a"))

    @pytest.mark.short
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
            self.assertEqual(self.cli("task", command, "a").count("backfill"), 6)

    def test_waiting_fails_if_a_run_fails(self):
        self.put("a", {"http": self.receiver(status=500)[0]}, schedules=NIGHTLY, retry={"max_attempts": 1})
        self.assertIn("3 failed", self.backfill(*DAYS, "--wait", status=1))

    def test_only_the_failed_days_run_again(self):
        self.put("a", schedules=NIGHTLY, overlap="skip")
        self.backfill(*DAYS)
        for result in (None, FAIL, FAIL):
            self.complete(self.take("a"), result)
        self.wait_until_started()
        self.assertRegex(self.backfill(*DAYS, "--wait", status=1), "2 of the .* have failed.*--failed")
        self.backfill(*DAYS, "--failed")
        for result in (None, FAIL):
            self.complete(self.take("a"), result)
        self.assertIn("1 failed", self.backfill("--wait", status=1))
        self.assertEqual(self.times(), sorted(TIMES + TIMES[1:]))
        self.assertEqual(self.preview("--failed")["items"], TIMES[2:])
        failed = [run for run in self.runs("a") if run["scheduled_at"] == TIMES[2]]
        self.cli("run", "retry", failed[0]["id"])
        self.complete(self.take("a"))
        self.assertEqual(self.preview("--failed")["items"], [])
        self.assertIn("3 left out", self.backfill(*DAYS, "--wait"))

    def test_days_that_ran_at_another_hour_are_left_out(self):
        self.put("a", schedules=NIGHTLY)
        self.backfill("--from", "2025-03-29", "--to", "2025-03-30")
        self.complete(self.take("a", "a"))
        self.wait_until_started()
        self.put("a", schedules=[{"cron": "0 22 * * *", "time_zone": "Europe/Berlin"}])
        preview = self.preview()
        self.assertEqual((preview["items"], warnings(preview)), (["2025-03-31T20:00:00.000Z"], ["ran_at_other_time"]))
        self.assertEqual(len(self.preview("--again")["items"]), 3)
        self.assertIn("2 of the occurrences are left out", self.backfill(*DAYS))
        self.wait_until_started()
        self.assertEqual(self.times(), [*TIMES[:2], "2025-03-31T20:00:00.000Z"])

    def test_a_new_second_occurrence_of_a_day_is_not_left_out(self):
        self.put("a", schedules=NIGHTLY)
        self.backfill(*DAYS)
        self.wait_until_started()
        self.put("a", schedules=[{"cron": "30 0,12 * * *", "time_zone": "Europe/Berlin"}])
        preview = self.preview()
        self.assertEqual(
            ([time[11:16] for time in preview["items"]], warnings(preview)), (["11:30", "10:30", "10:30"], [])
        )

    def check_live_occurrences_wait(self, overlap):
        self.put("a", schedules=NIGHTLY, overlap=overlap)
        self.backfill(*DAYS)
        first = self.take("a")
        self.put("a", schedules=[{"every": "100ms"}], remaining=2, overlap=overlap, catch_up={"policy": "fire_all"})
        wait_for("two live occurrences", lambda: len(self.runs("a")) == 3)
        self.assertEqual(self.claim(), [])
        self.complete(first)
        order = []
        for _ in range(4):
            (lease,) = self.take("a")
            order.append(lease["scheduled_at"])
            self.complete([lease])
        self.assertEqual(order, self.times()[3:] + TIMES[1:])
        self.assertEqual([run["state"] for run in self.runs("a")], ["succeeded"] * 5)
        self.assertEqual({entry["kind"] for entry in self.get("tasks/a/ledger")["items"]}, {"fired"})

    def test_live_occurrences_are_not_skipped(self):
        self.check_live_occurrences_wait("skip")

    def test_live_occurrences_cancel_no_day(self):
        self.check_live_occurrences_wait("cancel_other")

    def test_live_occurrences_do_not_replace_each_other(self):
        self.check_live_occurrences_wait("buffer_one")

    def test_failures_do_not_pause_the_task(self):
        for status in (500, 410):
            target = {"http": self.receiver(status=status)[0]}
            self.put("a", target, schedules=NIGHTLY, retry={"max_attempts": 1}, pause_on_failure=2)
            self.assertIn("3 failed", self.backfill(*DAYS, "--again", "--wait", status=1))
            self.assertEqual(self.get("tasks/a")["state"], "active")

    def test_a_shifted_day_runs_once_across_a_clock_change(self):
        self.call("PUT", "calendars/workdays", {"weekdays": ["mon-fri"]})
        self.put("a", schedules=[NIGHTLY[0] | {"cron": "30 2 * * *", "only_in": "workdays", "shift": "next"}])
        self.assertEqual(self.preview()["items"], ["2025-03-31T00:30:00.000Z"])

    def test_an_occurrence_that_ran_on_another_day_is_left_out(self):
        self.call("PUT", "calendars/off", {"dates": ["2025-03-31"]})
        self.put("a", schedules=[NIGHTLY[0] | {"cron": "30 0 31 3 *", "except_in": "off", "shift": "previous"}])
        self.backfill(*DAYS)
        self.wait_until_started()
        self.assertEqual(self.times(), [TIMES[1]])
        self.call("PUT", "calendars/off", {"dates": ["12-25"]})
        preview = self.preview()
        self.assertEqual((preview["items"], warnings(preview)), ([], ["ran_at_other_time"]))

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
            (["--from", "1m", "--again", "--failed"], 2, "cannot be used with"),
            (["--to", "1m"], 2, "--from"),
            ([], 2, "--from"),
        ):
            self.assertIn(text, self.backfill(*arguments, status=status))
        self.assertEqual((self.runs("a"), self.get("tasks/a/backfills")["items"]), ([], []))
        self.put("a")
        self.assertIn("has no schedule", self.backfill(*DAYS, status=1))

    @pytest.mark.short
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
