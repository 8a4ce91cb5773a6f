"""Finding what failed, explaining why a task did not run, and acting on many tasks at once."""

import json
import os
import pty
import subprocess
from datetime import UTC, datetime, timedelta

import pytest

from support.case import ONCE, Case
from support.harness import BINARY, DEADLINE_SECONDS, DEFAULT, HOST, environment, run, wait_for

YEARLY = [{"cron": "0 9 1 1 *", "time_zone": "Asia/Tokyo"}]


class FindCase(Case):
    def listed(self, *arguments, field="name"):
        return [item[field] for item in json.loads(self.cli(*arguments, "--json"))["items"]]

    def finish(self, task, result):
        run_id = self.node.trigger(DEFAULT, task)
        self.node.complete(DEFAULT, "w", wait_for("a run", lambda: self.node.claim(DEFAULT, "q", "w")), result)
        return run_id

    def fails(self, task):
        return self.finish(task, {"result": "fail", "error": "boom"})

    def succeeds(self, task, output=None):
        return self.finish(task, {"result": "succeed", "output": output})


class Results(FindCase):
    def setUp(self):
        super().setUp()
        self.start()
        self.put("daily-report", retry=ONCE, labels={"team": "a", "env": "prod"}, schedules=YEARLY)
        self.put("cleanup", retry=ONCE, labels={"team": "a", "env": "test"})
        self.ids = [self.fails("cleanup"), self.succeeds("cleanup"), self.fails("daily-report")]
        self.ids.append(self.fails("daily-report"))

    def test_runs_are_listed_across_tasks(self):
        first, good, third, last = self.ids
        found = self.node.get(f"{DEFAULT}/runs?state=failed&since=1h&label=team=a")["items"]
        self.assertEqual([one["id"] for one in found], [last, third, first])
        today = datetime.now(UTC).date().isoformat()
        for arguments, expected in (
            (["--until", today], [last, third, good, first]),
            (["--state", "succeeded,cancelled", "--since", "1h"], [good]),
            (["--label", "team=a", "--label", "env=prod"], [last, third]),
            (["--limit", "1"], [last]),
            (["--until", "1h"], []),
        ):
            self.assertEqual(self.listed("run", "list", *arguments, field="id"), expected, arguments)
        self.assertRegex(self.cli("run", "list"), rf"{last} +daily-report +failed +\S+\+09:00 .* boom")
        self.assertRegex(self.cli("run", "counts"), r"total +1 +3 +0")
        for bad in (["--since", "soon"], ["--state", "broken"], ["--label", "a"], ["--since", "1h", "--until", "2h"]):
            self.cli("run", "list", *bad, status=2)

    def test_a_listing_with_a_relative_time_can_be_continued(self):
        query = ["run", "list", "--since", "1h", "--limit", "2"]
        token = json.loads(self.cli(*query, "--json"))["next_page_token"]
        self.assertEqual(self.listed(*query, "--page-token", token, field="id"), self.ids[1::-1])
        # A token may start with a hyphen. This one is refused by the node, and is no wrong flag.
        self.assertIn("page_token", self.cli(*query, "--page-token", "-Fx", status=1))

    def test_tasks_show_their_results(self):
        status = self.node.get(f"{DEFAULT}/tasks/daily-report?include=status")["status"]
        self.assertEqual((status["last_result"], status["consecutive_failures"]), ("failed", 2))
        self.assertNotIn("status", self.node.get(f"{DEFAULT}/tasks/daily-report"))
        self.assertNotIn('"status"', self.cli("task", "list", "--json"))
        self.assertIn('"consecutive_failures": 2', self.cli("task", "list", "--json", "--status"))
        self.assertRegex(self.cli("task", "list"), r"daily-report .*T09:00:00.000\+09:00 \(in .* failed .* 2\n")
        self.assertIn("2 in a row", self.cli("task", "get", "daily-report"))
        self.assertEqual(self.listed("task", "list", "--failing"), ["daily-report"])
        self.assertEqual(self.listed("task", "list", "--search", "REP"), ["daily-report"])
        self.assertEqual(self.listed("task", "list", "--label", "team=a", "--label", "env=test"), ["cleanup"])
        self.succeeds("daily-report")
        self.assertEqual(self.listed("task", "list", "--failing"), [])

    def test_logs_show_the_last_output_or_error(self):
        self.assertIn("boom", self.cli("task", "logs", "daily-report"))
        self.succeeds("daily-report", {"rows": 7})
        self.assertIn('{"rows":7}', self.cli("task", "logs", "daily-report"))
        self.put("new")
        self.assertIn("has not run yet", self.cli("task", "logs", "new"))


class Work(FindCase):
    def test_logs_show_what_the_last_command_printed(self):
        self.start("--exec-shell")
        for word in ("first", "second"):
            self.put("a", {"exec": {"argv": [f"echo {word}"], "shell": True}})
            self.ended("a", "succeeded")
        self.assertRegex(self.cli("task", "logs", "a"), r"^second\n")

    def test_a_successor_shows_its_cause(self):
        self.start()
        self.put("b")
        self.put("a", on_success="b")
        cause = self.succeeds("a")
        wait_for("the successor", lambda: self.runs("b"))
        for command in ("runs", "ledger"):
            self.assertIn(f"after:{cause}", self.cli("task", command, "b"))

    def test_the_forecast_counts_active_tasks(self):
        self.start()
        self.put("often", schedules=[{"every": "25m"}], labels={"team": "a"})
        self.put("once", schedules=[{"delay": "30m"}])
        self.put("paused", schedules=[{"every": "1m"}], state="paused")
        self.assertEqual(self.listed("forecast", "--within", "1h", field="task"), ["often", "once", "often"])
        self.assertIn("2 occurrences due", self.cli("forecast", "--within", "1h", "--label", "team=a", "--limit", "1"))
        self.assertIn("limit_exceeded", self.cli("forecast", "--within", "8d", status=1))

    def test_a_run_that_is_released_with_a_delay_waits(self):
        self.start()
        self.put("a", retry=ONCE)
        released_at = datetime.now(UTC)
        run_id = self.finish("a", {"result": "release", "delay": "2s"})
        leases = wait_for("the run again", lambda: self.node.claim(DEFAULT, "q", "w"))
        self.assertGreaterEqual(datetime.now(UTC) - released_at, timedelta(seconds=2))
        self.node.complete(DEFAULT, "w", leases, {"result": "succeed"})
        self.node.wait_for_run(DEFAULT, run_id, "succeeded")


class Why(FindCase):
    def wait_for_tally(self, task, outcome):
        wait_for(outcome, lambda: self.node.get(f"{DEFAULT}/tasks/{task}")["tally"].get(outcome))

    def test_nothing_was_due(self):
        self.start()
        self.put("a", schedules=YEARLY)
        printed = self.cli("task", "why", "a", "--since", "12h")
        self.assertRegex(
            printed, r"(?s)Nothing was due since .* JST .*created by file:admin.*next occurrence .* 09:00:00"
        )
        self.cli("task", "why", "a", "--since", "9000-01-01", status=2)

    def test_a_pause_names_who_and_why(self):
        self.start()
        self.put("a", schedules=[{"every": "1s"}], overlap="skip")
        self.wait_for_tally("a", "overlap")
        self.cli("task", "pause", "a", "--reason", "database upgrade")
        printed = self.cli("task", "why", "a")
        for text in (
            "paused by file:admin",
            '"database upgrade"',
            "an earlier run had not ended",
            "until it is resumed",
        ):
            self.assertIn(text, printed)
        self.cli("task", "resume", "a")
        self.assertIn("resumed by file:admin", self.cli("task", "why", "a"))

    def test_an_outage_is_named(self):
        self.start()
        self.put("a", schedules=[{"every": "1s"}], catch_up={"policy": "fire_all"})
        self.node.kill()
        back_at = datetime.now(UTC) + timedelta(seconds=9)
        wait_for("the task to be overdue", lambda: datetime.now(UTC) > back_at)
        self.node.start(BINARY)
        wait_for("the overdue runs", lambda: len(self.runs("a")) >= 8)
        self.assertEqual(len(self.node.get(f"{DEFAULT}/outages")["items"]), 1)
        self.assertRegex(self.cli("task", "why", "a"), r"(?s)fired late.*The cluster was down")

    def test_a_calendar_is_named(self):
        self.start()
        now = datetime.now(UTC).replace(microsecond=0)
        window = {"from": now.isoformat(), "until": (now + timedelta(minutes=10)).isoformat()}
        self.node.call("PUT", f"{DEFAULT}/calendars/freeze", {"windows": [window]})
        self.put("a", schedules=[{"every": "1s", "except_in": "freeze"}])
        self.wait_for_tally("a", "calendar")
        self.assertIn("the calendar freeze excludes", self.cli("task", "why", "a"))
        self.assertRegex(self.cli("task", "get", "a"), r"(?s)except in freeze.*excluded by a calendar")

    @pytest.mark.short
    def test_a_failure_is_quoted(self):
        self.start()
        self.put("a", retry=ONCE)
        run_id = self.fails("a")
        self.assertRegex(self.cli("task", "why", "a"), rf"Run {run_id} failed at .*: boom")


class ByLabel(FindCase):
    LABELS = ("--label", "team=a", "--label", "env=test")

    def setUp(self):
        super().setUp()
        self.start()
        self.names = [f"task-{number:02}" for number in range(25)]
        for name in self.names:
            self.put(name, schedules=YEARLY, labels={"team": "a", "env": "test"})
        self.put("other", schedules=YEARLY, labels={"team": "a", "env": "prod"})

    def paused(self):
        return self.listed("task", "list", "--state", "paused")

    def on_terminal(self, answer, *arguments):
        """Runs the command line on a terminal and types the answer. Returns the status and what it printed."""
        master, terminal = pty.openpty()
        self.addCleanup(os.close, master)
        self.addCleanup(os.close, terminal)
        os.write(master, answer)
        command = [BINARY, "-e", f"{HOST}:{self.node.port}", "--token", self.token, *arguments]
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), terminal)
        status = subprocess.run(command, env=environment(), timeout=DEADLINE_SECONDS, check=False, **streams).returncode
        os.write(terminal, b"<end>")
        printed = b""
        while not printed.endswith(b"<end>"):
            printed += os.read(master, 4096)
        return status, printed.decode()

    def test_nothing_changes_without_confirmation(self):
        self.assertRegex(self.cli("task", "pause", *self.LABELS, "--dry-run"), r"(?s)task-24.*would pause 25 tasks")
        self.assertIn("--yes", self.cli("task", "pause", *self.LABELS, stdin="y\n", status=2))
        self.cli("task", "pause", "other", *self.LABELS, "--yes", status=2)
        self.cli("task", "pause", "other", "--dry-run", status=2)
        self.cli("task", "pause", "--yes", status=2)
        status, printed = self.on_terminal(b"\n", "task", "pause", *self.LABELS)
        self.assertEqual(status, 1)
        self.assertRegex(printed, r"(?s)task-00.*and 5 more.*pause 25 tasks\? \[y/N\]")
        self.assertEqual(self.paused(), [])

    def test_each_action_changes_only_the_matching_tasks(self):
        status, printed = self.on_terminal(b"y\n", "task", "pause", *self.LABELS)
        self.assertEqual(status, 0)
        self.assertIn("#] 25/25 tasks", printed)
        self.assertEqual(self.paused(), self.names)
        self.assertIn("resumed 25 of 25", self.cli("task", "resume", *self.LABELS, "--yes"))
        self.assertIn("no paused task", self.cli("task", "resume", *self.LABELS, "--yes"))
        for _ in range(2):
            self.cli("task", "trigger", *self.LABELS, "--yes", "--idempotency-key", "once")
        self.assertEqual(sorted(self.listed("run", "list", field="task")), self.names)
        self.cli("task", "delete", *self.LABELS, "--yes", "--cancel-runs")
        self.assertEqual(self.listed("task", "list"), ["other"])

    def test_failures_are_reported(self):
        token = self.node.call("POST", "/v1/tokens", {"name": "reader", "grants": [{"role": "viewer"}]})["secret"]
        result = run(BINARY, ["-e", f"{HOST}:{self.node.port}", "--token", token, "task", "pause", *self.LABELS, "-y"])
        self.assertEqual((result.returncode, result.stdout), (1, "paused 0 of 25 tasks\n"))
        self.assertRegex(result.stderr, r"(?s)could not pause 25 of 25 tasks\n  task-00: .*and 5 more")


class Lists(FindCase):
    def setUp(self):
        super().setUp()
        self.start()
        self.put("job", retry=ONCE, schedules=YEARLY)

    def test_the_ledger_pages_newest_first(self):
        runs = [self.node.trigger(DEFAULT, "job") for _ in range(5)]
        found = []
        token = ""
        while token is not None:
            page = self.node.get(f"{DEFAULT}/tasks/job/ledger?newest_first=true&limit=2{token}")
            found += [entry["run"] for entry in page["items"]]
            token = f"&page_token={page['next_page_token']}" if "next_page_token" in page else None
        self.assertEqual(found, runs[::-1])

    def test_a_queue_names_its_oldest_waiting_run_only_when_asked(self):
        waiting = [self.node.trigger(DEFAULT, "job") for _ in range(3)]
        wait_for("a run", lambda: self.node.claim(DEFAULT, "q", "w"))
        queues = {queue["name"]: queue for queue in self.node.get(f"{DEFAULT}/queues?include=age")["items"]}
        self.assertEqual(queues["q"]["oldest_waiting"], self.node.get(f"{DEFAULT}/runs/{waiting[1]}")["fired_at"])
        self.assertNotIn("oldest_waiting", json.dumps(self.node.get(f"{DEFAULT}/queues")))
