"""What the application hears of the end of each attempt, with Sentry's own SDK as the error tracker."""

import gzip
import logging
import threading
from collections import Counter
from contextvars import ContextVar
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest import mock

import pytest
from sentry_sdk.envelope import Envelope

from campanile import PermanentError, Release
from sdk_support import Case, wait
from support.harness import HOST, wait_for

SENTRY_APP = """
import asyncio, logging, os, signal, time
import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
from campanile import App

sentry_sdk.init(os.environ["SINK"], integrations=[LoggingIntegration(level=None, event_level=logging.ERROR)])
app = App(queue="q")
ONCE, TWICE = {"max_attempts": 1}, {"max_attempts": 2, "initial": "10ms"}

async def wait_async():
    await asyncio.sleep(600)

app.task("raises", retry=TWICE)(lambda: 1 / 0)
app.task("times_out", retry=ONCE, timeout=2)(lambda: time.sleep(600))
app.task("times_out_async", retry=ONCE, timeout=2)(wait_async)
app.task("killed", retry=ONCE)(lambda: os.kill(os.getpid(), signal.SIGKILL))
app.task("too_large")(lambda: "x" * 600_000)
app.task("not_json")(lambda: object())
app.task("raises_near_deadline", deadline="1h", retry={"initial": "2h", "max": "2h"})(lambda: {}["key"])
app.task("passes_deadline", deadline=5)(wait_async)
app.task("recovers", retry=TWICE)(lambda job: 1 / (job.attempt - 1))
"""
CAUSES = {
    "raises": "ZeroDivisionError",
    "times_out": "timeout",
    "times_out_async": "timeout",
    "killed": "SIGKILL",
    "too_large": "the output is too large",
    "not_json": "the output is not JSON",
    "raises_near_deadline": "KeyError",
    "passes_deadline": "timeout",
}
ONCE = {"max_attempts": 1}


class Sentry(Case):
    def start_sink(self):
        """Returns a DSN, and the list of the events that are sent to it, except those about hung handlers."""
        events = []

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                body = gzip.decompress(self.rfile.read(int(self.headers["content-length"])))
                event = Envelope.deserialize(body).get_event()
                if event and "is hung" not in event["logentry"]["message"]:
                    events.append(event)
                self.send_response_only(200)
                self.end_headers()

        server = self.enterContext(ThreadingHTTPServer((HOST, 0), Handler))
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        self.addCleanup(server.shutdown)
        return f"http://key@{HOST}:{server.server_port}/1", events

    def check(self, option, causes):
        (self.directory / "jobs.py").write_text(SENTRY_APP)
        sink, events = self.start_sink()
        worker = self.spawn("-m", "campanile", "worker", "jobs:app", "--sync", "--hung-after=1s", option, SINK=sink)
        wait_for("the tasks", lambda: len(self.client.list_tasks()["items"]) == len(CAUSES) + 1)
        self.ended(self.client.trigger("recovers")["run"])
        for task, cause in causes.items():
            run = self.client.trigger(task)["run"]
            event = wait_for(
                task, lambda run=run: next((one for one in events if f"{run} " in str(one["logentry"])), 0)
            )
            self.assertRegex(event["logentry"]["formatted"], f"(?s)^run {run} .{task}, .* failed for good: .*{cause}")
            self.assertIn(self.client.wait_for_run(run, 60)["state"], ("failed", "timed_out"))
        worker.kill()
        self.assertEqual(len({event["logentry"]["message"] for event in events}), len(events), "one group each")
        self.assertEqual(len(events), len(causes))
        return events[0]

    def test_it_hears_once_of_each_dead_job_of_a_pool(self):
        self.assertIn("Traceback", self.check("--processes=1", CAUSES)["logentry"]["formatted"])

    @pytest.mark.long
    def test_it_hears_once_of_each_dead_job_of_a_thread(self):
        event = self.check("--concurrency=2", {task: cause for task, cause in CAUSES.items() if task != "killed"})
        self.assertEqual(event["exception"]["values"][0]["type"], "ZeroDivisionError")


class Reports(Case):
    def levels(self, handler, act, **options):
        """Returns how many records of each level a worker logs about the run that `act` returns."""
        worker = self.worker(lease=3, **options)
        worker.default(handler)
        with self.assertLogs("campanile") as logs:
            thread = self.start(worker)
            run = act()
            worker.drain()
            self.join(thread)
        return Counter(record.levelname for record in logs.records if f"{run} " in record.getMessage())

    def test_only_the_last_failure_is_an_error(self):
        levels = self.levels(mock.Mock(side_effect=KeyError), lambda: self.ended(self.submit(), "failed")["id"])
        self.assertEqual(levels, {"WARNING": 2, "ERROR": 1})

    def test_a_timeout_with_an_attempt_left_is_no_error(self):
        levels = self.levels(
            lambda job: job.attempt > 1 or job.wait_cancelled(), lambda: self.ended(self.submit(timeout=2))["id"]
        )
        self.assertEqual(levels, {"WARNING": 1})

    def test_the_release_of_a_run_that_starts_only_once_is_an_error(self):
        def submit():
            return self.ended(self.submit(delivery="at_most_once", retry=ONCE), "failed")["id"]

        self.assertEqual(self.levels(mock.Mock(side_effect=Release), submit), {"ERROR": 1})

    def test_a_cancelled_last_attempt_is_no_error(self):
        jobs = []

        def handle(job):
            jobs.append(job)
            wait_for("the end of the lease", lambda: job._attempt.is_expired)

        def cancel(grace):
            run = self.submit(retry=ONCE)
            wait_for("the handler", lambda: any(job.run_id == run for job in jobs))
            self.client.cancel_run(run, grace=grace)
            return run

        for grace in (None, 1):
            self.assertNotIn("ERROR", self.levels(handle, lambda grace=grace: cancel(grace)))

    def test_a_blocked_log_handler_has_the_jobs_context_and_holds_up_no_other_job(self):
        tenant = ContextVar("tenant")
        seen = []
        proceed = threading.Event()
        handler = logging.Handler(logging.ERROR)
        handler.emit = lambda record: seen.append(tenant.get(None)) or wait(proceed)
        logging.getLogger("campanile").addHandler(handler)
        self.addCleanup(logging.getLogger("campanile").removeHandler, handler)
        worker = self.worker()
        worker.task("fails")(lambda job: tenant.set("acme") and 1 / 0)
        worker.default(str)
        self.start(worker)
        self.addCleanup(proceed.set)
        self.submit("fails", retry=ONCE)
        self.assertEqual(wait_for("the record", lambda: seen), ["acme"])
        self.ended(self.submit())

    def test_middleware_sees_an_unusable_output_and_cannot_make_it_repeat_the_work(self):
        worker = self.worker()
        errors = []

        @worker.around_job
        def replace(job):
            try:
                yield
            except Exception as error:
                errors.append(type(error))
                raise ValueError from error

        worker.task("plain")(lambda job: object())
        worker.task("async")(mock.AsyncMock(return_value="x" * 600_000))
        self.start(worker)
        for task in ("plain", "async"):
            self.assertEqual(self.ended(self.submit(task), "failed")["attempt"], 1)
        self.assertEqual(errors, [PermanentError] * 2)
