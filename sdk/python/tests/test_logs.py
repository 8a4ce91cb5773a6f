"""The logs of runs: `job.log`, the handler for `logging`, and forks. tests/conformance checks how lines are sent."""

import asyncio
import logging
import threading
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from campanile import ApiError, JobLogHandler, PermanentError, Release
from campanile.testing import FakeJob, call
from sdk_support import Case, guide_example, problem, wait
from support.harness import DEADLINE_SECONDS, wait_for

FORKED_WORKERS = """
import logging, os, campanile
logging.basicConfig(level=logging.INFO, format="%(message)s", handlers=[campanile.JobLogHandler()])
worker = campanile.Worker(queues=["q"])

@worker.default
def handle(job):
    logging.info("before %s", job.run_id)
    if (child := os.fork()) == 0:
        logging.info("child")
        return job.log("child")
    assert os.waitpid(child, 0)[1] == 0
    logging.info("after %s", job.run_id)
    worker.drain()

child = os.fork()
worker.run()
assert child == 0 or os.waitpid(child, 0)[1] == 0
"""


class Logs(Case):
    def setUp(self):
        super().setUp()
        # On a busy machine, a completion must not give up on its lines.
        self.enterContext(mock.patch("campanile._log_sender.WAIT", DEADLINE_SECONDS))

    def work(self, handler, endpoint=None):
        worker = self.worker(endpoint)
        worker.default(handler)
        self.start(worker)

    def lines(self, run):
        try:
            return self.client.run_logs(run)["items"]
        except ApiError as error:
            if error.code != "log_not_found":
                raise
            return []

    def text(self, run):
        return "".join(line["text"] for line in self.lines(run))

    def log_proxy(self, rule):
        """Returns the endpoint of a proxy that gives log requests to `rule`."""
        return self.proxy(lambda path, _, forward: rule(forward) if path.endswith("/logs") else forward())[0]

    def test_a_released_run_continues_its_log(self):
        starts = []

        def handle(job):
            starts.append(job)
            # An ended job's lines are dropped.
            starts[0].log("first job")
            job.log("start", len(starts))
            if len(starts) == 1:
                raise Release

        self.work(handle)
        self.assertEqual(self.text(self.ended(self.submit())["id"]), "first job\nstart 1\nstart 2\n")

    def test_the_records_of_concurrent_jobs_do_not_mix(self):
        root = logging.getLogger()
        logger = logging.getLogger("shop")
        barrier = threading.Barrier(8)
        self.enterContext(mock.patch.object(root, "handlers", []))
        self.addCleanup(root.setLevel, root.level)
        exec(guide_example("JobLogHandler()"), {})
        [handler] = [handler for handler in root.handlers if isinstance(handler, JobLogHandler)]
        root.handlers = [handler]
        worker = self.worker(concurrency=8)

        @worker.task("plain")
        def plain(job):
            logger.info("start %s", job.run_id)
            barrier.wait(DEADLINE_SECONDS)
            thread = threading.Thread(target=logger.info, args=("in no job",))
            thread.start()
            thread.join()
            logger.warning("end %s", job.run_id)
            raise PermanentError("which the worker logs")

        @worker.task("async")
        async def on_loop(job):
            logger.info("start %s", job.run_id)
            await asyncio.sleep(0)
            await asyncio.get_running_loop().run_in_executor(pool, barrier.wait, DEADLINE_SECONDS)
            await asyncio.to_thread(logger.warning, "end %s", job.run_id)
            raise PermanentError("which the worker logs")

        pool = self.enterContext(ThreadPoolExecutor(4))
        runs = [self.submit(task) for task in ("plain", "async") * 4]
        self.start(worker)
        for run in runs:
            self.ended(run, "failed")
            lines = [(line["text"], "error" in line) for line in self.lines(run)]
            self.assertEqual(lines, [(f"INFO start {run}\n", False), (f"WARNING end {run}\n", True)])

    def test_forked_workers_log_and_the_children_of_their_handlers_do_not(self):
        process = self.spawn("-c", FORKED_WORKERS)
        runs = [self.submit(), self.submit()]
        self.output(process)
        for run in runs:
            wait_for("both lines", lambda run=run: "after" in self.text(run))
            self.assertEqual(self.text(run), f"before {run}\nafter {run}\n")

    def test_values_are_joined_and_invalid_text_is_repaired(self):
        class Unprintable:
            def __str__(self):
                raise ValueError

        def handle(job):
            job.log("a\udcff", b"b\xff", Unprintable())
            job.log("second", 1, None)
            job.log("last\n", error=True)

        self.work(handle)
        expected = [
            {"number": 0, "text": "a\ufffd b\ufffd <unprintable Unprintable>\n"},
            {"number": 1, "text": "second 1 None\n"},
            {"number": 2, "text": "last\n", "error": True},
        ]
        self.assertEqual(self.lines(self.ended(self.submit())["id"]), expected)

    def test_a_flood_needs_bounded_memory(self):
        def handle(job):
            tracemalloc.start()
            try:
                for number in range(20_000):
                    job.log(number, "x" * 1000)
                return tracemalloc.get_traced_memory()[0]
            finally:
                tracemalloc.stop()
                flooded.set()

        flooded = self.gate()
        self.work(handle, self.log_proxy(lambda forward: wait(flooded) or forward()))
        self.assertLess(self.ended(self.submit())["output"], 5_000_000)

    def test_lines_are_given_up_after_their_attempt(self):
        self.enterContext(mock.patch("campanile._log_sender.LATE_SECONDS", 0))
        answers = iter([problem(503, "not_ready")])
        endpoint = self.log_proxy(lambda forward: next(answers, None) or forward())
        self.enterContext(mock.patch("campanile._log_sender.INTERVAL", 3600))
        self.work(lambda job: job.log("line"), endpoint)
        lost, kept = (self.ended(self.submit())["id"] for _ in range(2))
        wait_for("the second log", lambda: self.text(kept))
        self.assertEqual(self.text(lost), "")

    def test_a_fake_job_takes_lines(self):
        self.assertEqual(call(lambda job: job.log("line") or 7, job=FakeJob()), 7)
