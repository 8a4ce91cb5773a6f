"""Handlers that keep running after their attempt has ended."""

import threading

from sdk_support import Case, wait
from support.harness import DEADLINE_SECONDS, wait_for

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
                hung, following = self.submit(task, **ONE_SHORT_ATTEMPT), self.submit("quick")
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
        worker, events, proceed = self.worker(url, concurrency=8), [], threading.Event()

        @worker.default
        def handle(job):
            events.append(("start", job.attempt))
            wait(proceed)
            events.append(("end", job.attempt))

        self.start(worker)
        self.addCleanup(proceed.set)
        run = self.submit(timeout="2s")
        wait_for("a completion", lambda: any(path.endswith("completions") for path, _ in requests))
        proceed.set()
        self.assertEqual([attempt["result"] for attempt in self.ended(run)["attempts"]], ["timed_out", "succeeded"])
        self.assertEqual(events, [("start", 1), ("end", 1), ("start", 2), ("end", 2)])
