"""The logs of runs: `job.log`, the handler for `logging`, and nodes that do not take the lines."""

import asyncio
import logging
import threading
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from campanile import ApiError, JobLogHandler, PermanentError, Release
from campanile.testing import FakeJob, call
from sdk_support import DROP, Case, guide_example, problem, wait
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

    def work(self, handler, endpoint=None, **options):
        worker = self.worker(endpoint, **options)
        worker.default(handler)
        return worker, self.start(worker)

    def lines(self, run, **query):
        try:
            return self.client.run_logs(run, **query)["items"]
        except ApiError as error:
            if error.code != "log_not_found":
                raise
            return []

    def text(self, run, **query):
        return "".join(line["text"] for line in self.lines(run, **query))

    def log_proxy(self, rule):
        """Returns a proxy that gives log requests to `rule`, and a function that counts them."""
        endpoint, requests = self.proxy(lambda path, _, forward: rule(forward) if path.endswith("/logs") else forward())
        return endpoint, lambda: sum(path.endswith("/logs") for path, _ in requests)

    def test_lines_appear_while_the_job_runs_and_all_are_there_when_it_ends(self):
        def handle(job):
            job.log("first", 1, None)
            wait(proceed)
            for number in range(100):
                job.log(f"{number}\n")
            job.log("last", error=True)

        self.work(handle)
        proceed = self.gate()
        run = self.submit()
        wait_for("the first line", lambda: self.text(run) == "first 1 None\n")
        proceed.set()
        self.assertNotIn("output_tail", self.ended(run))
        lines = self.lines(run)
        self.assertEqual([line["text"] for line in lines[1:-1]], [f"{number}\n" for number in range(100)])
        self.assertEqual(lines[-1], {"number": 101, "text": "last\n", "error": True})

    def test_a_job_that_does_not_log_sends_no_log_and_no_tail(self):
        endpoint, count = self.log_proxy(lambda forward: forward())
        self.work(lambda job: 1 / 0, endpoint)
        self.assertNotIn("output_tail", self.ended(self.submit(), "failed"))
        self.assertEqual(count(), 0)

    def test_each_attempt_has_its_own_log_and_a_failure_keeps_the_tail(self):
        def handle(job):
            job.log("€" * 2000, "in attempt", job.attempt)
            raise OSError

        self.work(handle)
        run = self.ended(self.submit(), "failed")
        self.assertEqual(run["output_tail"], "€" * 1360 + " in attempt 3\n")
        self.assertIn("OSError", run["stack"])
        self.assertEqual(self.text(run["id"], attempt=2), "€" * 2000 + " in attempt 2\n")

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

    def test_invalid_and_long_text_is_repaired_and_split(self):
        class Unprintable:
            def __str__(self):
                raise ValueError

        def handle(job):
            job.log("a\udcff", b"b\xff", Unprintable())
            job.log("€" * 10_000)
            # As JSON, this exceeds the limit of a request.
            job.log("\0" * 200_000)

        self.work(handle)
        expected = "a\ufffd b\ufffd <unprintable Unprintable>\n" + "€" * 10_000 + "\n" + "\0" * 200_000 + "\n"
        self.assertEqual(self.text(self.ended(self.submit())["id"]), expected)

    def test_a_flood_keeps_its_start_and_its_end_in_bounded_memory(self):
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
        self.work(handle, self.log_proxy(lambda forward: wait(flooded) or forward())[0])
        run = self.ended(self.submit())
        self.assertLess(run["output"], 5_000_000)
        lines = self.lines(run["id"])
        numbers = [line["number"] for line in lines]
        self.assertEqual([int(line["text"].split()[0]) for line in lines], numbers)
        self.assertEqual(numbers[:16] + numbers[-200:], [*range(16), *range(19_800, 20_000)])

    def test_a_stale_token_is_reported_once_and_its_lines_are_dropped(self):
        def handle(job):
            started.set()
            wait(taken_over)
            job.log("stale")
            wait_for("the refusal", lambda: any("the rest of the log" in line for line in logged.output))
            job.log("dropped")

        endpoint, requests = self.proxy(
            lambda path, _, forward: DROP if path.endswith("heartbeats") and started.is_set() else forward()
        )
        started = self.gate()
        taken_over = self.gate()
        with self.assertLogs("campanile") as logged:
            stale, thread = self.work(handle, endpoint, lease=3)
            run = self.submit()
            wait(started)
            self.work(lambda job: job.log("current"))
            self.ended(run)
            taken_over.set()
            stale.drain()
            self.join(thread)
        self.assertEqual(sum("the rest of the log" in line for line in logged.output), 1)
        self.assertEqual(sum(path.endswith("/logs") for path, _ in requests), 1)
        self.assertEqual([self.text(run, attempt=number) for number in (1, 2)], ["", "current\n"])

    def test_results_do_not_wait_while_log_requests_fail_and_the_lines_follow(self):
        is_back = self.gate()
        endpoint, _ = self.log_proxy(lambda forward: forward() if is_back.is_set() else DROP)
        # This creates the queue, without which the worker would warn of that too.
        first = self.submit()
        with self.assertLogs("campanile") as logged:
            self.work(lambda job: job.log(job.run_id), endpoint)
            runs = [self.ended(first)["id"], *(self.ended(self.submit())["id"] for _ in range(2))]
            is_back.set()
            wait_for("the lines", lambda: all(self.text(run) == f"{run}\n" for run in runs))
        [warning] = logged.output
        self.assertIn("a log request failed", warning)

    def test_lines_go_to_the_next_node_if_one_is_away(self):
        away, count = self.log_proxy(lambda _: DROP)
        self.work(lambda job: job.log("line"), [away, self.endpoint])
        self.assertEqual([self.text(self.ended(self.submit())["id"]) for _ in range(2)], ["line\n"] * 2)
        self.assertEqual(count(), 1)

    def test_a_log_request_without_an_answer_holds_back_neither_the_result_nor_the_stop(self):
        self.enterContext(mock.patch("campanile._log_sender.WAIT", 0.1))
        self.enterContext(mock.patch("campanile._log_sender.REQUEST_TIMEOUT", 3600))
        self.enterContext(mock.patch("campanile._failover.REQUEST_TIMEOUT", 3600))
        answered = self.gate()
        endpoint, _ = self.log_proxy(lambda _: answered.wait() and DROP)
        worker, thread = self.work(lambda job: job.log("line"), endpoint)
        self.ended(self.submit())
        worker.drain()
        self.join(thread)

    def test_lines_are_given_up_after_their_attempt(self):
        self.enterContext(mock.patch("campanile._log_sender.LATE_SECONDS", 0))
        answers = iter([problem(503, "not_ready")])
        endpoint, _ = self.log_proxy(lambda forward: next(answers, None) or forward())
        self.enterContext(mock.patch("campanile._log_sender.INTERVAL", 3600))
        self.work(lambda job: job.log("line"), endpoint)
        lost, kept = (self.ended(self.submit())["id"] for _ in range(2))
        wait_for("the second log", lambda: self.text(kept))
        self.assertEqual(self.text(lost), "")

    def test_a_fake_job_takes_lines(self):
        self.assertEqual(call(lambda job: job.log("line") or 7, job=FakeJob()), 7)
