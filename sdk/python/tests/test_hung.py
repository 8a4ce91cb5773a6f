"""Handlers that keep running after their timeout, a cancel, or the end of their attempt."""

import asyncio
import math
import threading

from sdk_support import Case, wait
from support.harness import DEADLINE_SECONDS, wait_for

ONE_KEY = {"key": "one", "limit": 1}
ONE_SHORT_ATTEMPT = {"timeout": "1s", "retry": {"max_attempts": 1}}

HANGING_WORKER = """
import asyncio, sys, threading, campanile
sys.stderr = sys.stdout
worker = campanile.Worker(queues=["q"], lease=1, concurrency=int(sys.argv[1]), hung_after=0.2)
worker.task("quick")(lambda job: "done")

@worker.task("plain")
def plain(job):
    threading.Event().wait()

@worker.task("stubborn")
async def stubborn(job):
    while True:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            pass

@worker.task("blocking")
async def blocking(job):
    threading.Event().wait()

worker.run()
"""


class Hung(Case):
    def exit(self, process):
        printed = process.communicate(timeout=DEADLINE_SECONDS)[0]
        return process.returncode, printed

    def test_a_hung_handler_is_logged_and_holds_up_neither_the_next_job_nor_sigterm(self):
        # An async handler that ignores its cancellation keeps the event loop from closing.
        for task, expected_status in (("plain", 0), ("stubborn", 1)):
            with self.subTest(task):
                hung = self.submit(task, **ONE_SHORT_ATTEMPT)
                following = self.submit("quick")
                process = self.spawn("-u", "-c", HANGING_WORKER, "1")
                self.ended(following)
                process.terminate()
                status, printed = self.exit(process)
                self.assertEqual(status, expected_status, printed)
                self.assertRegex(printed, rf"(?s)run {hung} \({task}, attempt 1\) is hung.*It is at:.*in {task}")

    def test_the_process_exits_if_a_hung_handler_blocks_the_event_loop(self):
        self.submit("blocking", **ONE_SHORT_ATTEMPT)
        following = self.submit("quick")
        status, printed = self.exit(self.spawn("-u", "-c", HANGING_WORKER, "1"))
        self.assertEqual(status, 1)
        self.assertRegex(printed, "(?s)in blocking.*blocks the event loop")
        self.assertEqual(self.client.get_run(following)["attempts"], [])

    def test_the_worker_stops_if_hung_handlers_pile_up(self):
        for _ in range(20):
            self.submit("plain", **ONE_SHORT_ATTEMPT)
        status, printed = self.exit(self.spawn("-u", "-c", HANGING_WORKER, "10"))
        self.assertEqual(status, 1)
        self.assertIn("RuntimeError: the worker cannot continue: 20 handlers are hung", printed)

    def test_a_drain_names_the_handler_that_it_waits_for(self):
        worker = self.worker(hung_after=0.1)
        worker.default(lambda job: worker.drain() or wait(proceed))
        self.start(worker)
        proceed = self.gate()
        with self.assertLogs("campanile") as logs:
            run = self.submit()
            wait_for("the warning", lambda: f"the drain waits for the handler of run {run}" in "".join(logs.output))
        proceed.set()
        self.ended(run)

    def test_a_run_does_not_start_while_its_earlier_attempt_executes(self):
        url, requests = self.proxy()
        worker = self.worker(url, concurrency=8, hung_after=0.2)
        events = []
        proceed = threading.Event()

        @worker.default
        def handle(job):
            events.append(("start", job.attempt))
            wait(proceed)
            events.append(("end", job.attempt))

        self.start(worker)
        self.addCleanup(proceed.set)
        run = self.submit(timeout="2s")
        wait_for("the release of the retry", lambda: "'result': 'release'" in str(requests))
        proceed.set()
        self.assertEqual([attempt["result"] for attempt in self.ended(run)["attempts"]], ["timed_out", "succeeded"])
        self.assertEqual(events, [("start", 1), ("end", 1), ("start", 2), ("end", 2)])

    def test_a_hung_handlers_last_attempt_is_reported_dead_once(self):
        worker = self.worker(hung_after=0.2)
        worker.default(lambda job: wait(proceed))
        self.start(worker)
        proceed = self.gate()
        with self.assertLogs("campanile") as logs:
            run = self.ended(self.submit(**ONE_SHORT_ATTEMPT), "timed_out")
            wait_for("the report", lambda: "failed for good" in str(logs.output))
            proceed.set()
            wait_for("the handler's end", lambda: "has ended now" in str(logs.output))
        self.assertEqual(run["attempts"][0]["error"], "the attempt has reached its timeout of 1 s")
        errors = [record.getMessage() for record in logs.records if record.levelname == "ERROR"]
        self.assertEqual(["failed for good" in error for error in errors], [False, True])


class Stopping(Case):
    """The first attempt is slow to stop, and a second worker has a free slot."""

    def setUp(self):
        super().setUp()
        self.events = []
        self.is_told = threading.Event()
        self.proceed = threading.Event()

    def plain(self, job):
        self.events.append("start")
        if not self.is_told.is_set():
            job.wait_cancelled()
            self.is_told.set()
            wait(self.proceed)
        self.events.append("end")

    def plain_that_raises(self, job):
        self.plain(job)
        job.raise_if_cancelled()

    async def coroutine(self, job):
        self.events.append("start")
        try:
            if not self.is_told.is_set():
                await asyncio.Event().wait()
        finally:
            self.is_told.set()
            await asyncio.to_thread(wait, self.proceed)
            self.events.append("end")

    def serve(self, handler, lease=2, hung_after=math.inf):
        url, self.requests = self.proxy()
        for _ in range(2):
            worker = self.worker(url, lease=lease, hung_after=hung_after)
            worker.default(handler)
            self.start(worker)
        self.addCleanup(self.proceed.set)

    def check_lease_is_kept(self, run):
        """Lets the handler stop after more heartbeats than one lease has."""

        def heartbeats():
            return sum(path.endswith("heartbeats") for path, _ in self.requests)

        wait(self.is_told)
        target = heartbeats() + 5
        wait_for("heartbeats", lambda: heartbeats() >= target)
        self.assertEqual((self.client.get_run(run)["state"], self.events), ("running", ["start"]))
        self.proceed.set()

    def check_timeout(self, handler):
        self.serve(handler)
        run = self.submit(timeout=1)
        self.check_lease_is_kept(run)
        self.assertEqual([attempt["result"] for attempt in self.ended(run)["attempts"]], ["timed_out", "succeeded"])
        self.assertEqual(self.events, ["start", "end"] * 2)

    def test_a_retry_waits_for_the_thread_that_has_timed_out(self):
        self.check_timeout(self.plain)

    def test_a_retry_waits_for_the_coroutine_that_has_timed_out(self):
        self.check_timeout(self.coroutine)

    def test_a_keys_next_job_waits_for_the_handler_that_was_cancelled(self):
        self.serve(self.plain_that_raises)
        run = self.submit(concurrency=ONE_KEY)
        wait_for("the handler", lambda: self.events)
        following = self.client.trigger("job")["run"]
        self.client.cancel_run(run)
        self.check_lease_is_kept(run)
        self.ended(run, "cancelled")
        self.ended(following)
        self.assertEqual(self.events, ["start", "end"] * 2)

    def test_a_coroutine_is_interrupted_in_time_to_report_within_its_grace_period(self):
        self.proceed.set()
        self.serve(self.coroutine, lease=9)
        run = self.submit()
        wait_for("the handler", lambda: self.events)
        self.client.cancel_run(run, grace=7)
        self.ended(run, "cancelled")
        self.assertEqual(self.events, ["start", "end"])
        self.assertIn("CancelledError", str(self.requests))
