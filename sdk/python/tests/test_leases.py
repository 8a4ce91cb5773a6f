"""Heartbeats, cancellation, drains and network faults, as a worker in this process sees them."""

import asyncio
import threading
from unittest import mock

from sdk_support import DROP, Case, problem, wait
from support.harness import DEADLINE_SECONDS, wait_for

LEASE = 3


def count(requests, call):
    return sum(path.endswith(call) for path, _ in requests)


def carried(requests):
    """Returns how many completions each claim had, for those that had any."""
    return [len(body["completions"]) for _, body in requests if "completions" in body]


class Leases(Case):
    def serve(self, handler, endpoints=None, **options):
        worker = self.worker(endpoints, **{"lease": LEASE, **options})
        worker.default(handler)
        return worker, self.start(worker)

    def outlast_a_lease(self, requests):
        """Waits for more heartbeats than one lease has."""
        target = count(requests, "heartbeats") + 5
        wait_for("heartbeats", lambda: count(requests, "heartbeats") >= target)

    def test_a_blocked_event_loop_keeps_its_lease_through_a_drain_and_past_its_deadline(self):
        url, requests = self.proxy()
        started = threading.Event()

        async def block(job):
            started.set()
            wait(proceed)
            return "done"

        worker, thread = self.serve(block, url, concurrency=2)
        proceed = self.gate()
        run = self.submit()
        wait(started)
        worker.drain(0)
        self.outlast_a_lease(requests)
        self.assertEqual((self.client.get_run(run)["state"], count(requests, "completions")), ("running", 0))
        proceed.set()
        self.join(thread)
        run = self.ended(run)
        self.assertEqual((run["output"], run["attempt"]), ("done", 1))

    def test_runs_whose_handlers_stop_at_the_drains_deadline_are_released(self):
        started = []
        worker = self.worker(concurrency=2)

        @worker.task("plain")
        def returns_early(job):
            started.append(job)
            job.wait_cancelled()

        @worker.task("async")
        async def never_looks(job):
            started.append(job)
            await asyncio.Event().wait()

        thread = self.start(worker)
        runs = [self.submit("plain"), self.submit("async")]
        wait_for("both handlers", lambda: len(started) == 2)
        worker.drain(0.1)
        self.join(thread)
        self.serve(lambda job: job.attempt)
        self.assertEqual([self.ended(run)["output"] for run in runs], [1, 1])

    def test_cancelling_run_async_waits_for_the_handler_and_releases_its_run(self):
        worker = self.worker()
        events = []

        async def main():
            started = asyncio.Event()

            @worker.default
            async def handle(job):
                started.set()
                await job.wait_cancelled_async()
                events.append(self.client.get_run(job.run_id)["state"])

            working = asyncio.create_task(worker.run_async())
            await started.wait()
            working.cancel()
            with self.assertRaises(asyncio.CancelledError):
                await working

        run = self.submit()
        asyncio.run(main())
        self.assertEqual([*events, self.client.get_run(run)["state"]], ["running", "pending"])

    def test_the_worker_stops_when_its_event_loop_does(self):
        worker = self.worker()
        jobs = []
        loop = asyncio.new_event_loop()
        self.addCleanup(loop.close)

        @worker.default
        def handle(job):
            jobs.append(job)
            loop.call_soon_threadsafe(loop.stop)
            job.wait_cancelled()

        self.submit()
        working = loop.create_task(worker.run_async())
        loop.run_forever()
        wait_for("the cancellation", lambda: jobs[0].cancelled)
        loop.run_until_complete(working)

    def test_a_cancellation_interrupts_an_async_handler(self):
        started = threading.Event()
        interrupted = threading.Event()

        async def handle(job):
            started.set()
            try:
                await asyncio.Event().wait()
            finally:
                interrupted.set()

        self.serve(handle, concurrency=2, lease=60)
        run = self.submit()
        wait(started)
        self.client.cancel_run(run)
        wait(interrupted)
        self.ended(run, "cancelled")

    def test_a_handler_can_finish_in_the_grace_period(self):
        started = threading.Event()
        self.serve(lambda job: started.set() or job.wait_cancelled())
        run = self.submit()
        wait(started)
        self.client.cancel_run(run, grace="1m")
        self.assertIs(self.ended(run)["output"], True)

    def test_a_handler_is_cancelled_when_no_heartbeat_succeeds_and_its_half_done_work_is_no_success(self):
        is_cut = threading.Event()
        url, requests = self.proxy(lambda path, body, forward: DROP if is_cut.is_set() else forward())

        def handle(job):
            if job.attempt == 1:
                is_cut.set()
                job.wait_cancelled()
                is_cut.clear()
            return job.attempt

        self.serve(handle, url)
        self.assertEqual(self.ended(self.submit())["output"], 2)
        self.assertEqual(count(requests, "completions") + len(carried(requests)), 1)

    def test_heartbeats_leave_a_node_that_stops_responding(self):
        hangs = threading.Event()
        resume = self.gate()
        jobs = []
        first, _ = self.proxy(lambda path, body, forward: (resume.wait() and DROP) if hangs.is_set() else forward())
        second, requests = self.proxy()

        def handle(job):
            jobs.append(job)
            hangs.set()
            self.outlast_a_lease(requests)
            return job.cancelled

        self.serve(handle, [first, second], lease=6)
        self.assertEqual((self.ended(self.submit())["output"], len(jobs)), (False, 1))

    def test_a_silent_completion_is_repeated_on_the_next_node(self):
        """The first endpoint never answers the first completion, and no request times out."""
        resume = threading.Event()
        silent = []

        def rule(path, body, forward):
            if path.endswith("completions") and not silent:
                silent.append(body)
                return resume.wait() and DROP
            return forward()

        for module in ("_failover", "_completion_sender"):
            self.enterContext(mock.patch(f"campanile.{module}.REQUEST_TIMEOUT", 3600))
        second, requests = self.proxy()
        self.serve(lambda job: None, [self.proxy(rule)[0], second], concurrency=2, lease=60, timeout=3600)
        self.addCleanup(resume.set)
        run = self.submit()
        wait_for("the completion", lambda: silent)
        self.assertEqual(self.ended(run)["attempt"], 1)
        self.assertTrue(count(requests, "completions"))

    @mock.patch("campanile._completion_sender.REPEAT_AFTER", 0)
    def test_a_slow_answer_counts_although_its_completion_was_repeated(self):
        resume = self.gate()

        def rule(path, body, forward):
            if not path.endswith("completions"):
                return forward()
            if count(requests, "completions") > 1:
                return resume.wait() and DROP
            wait_for("the repeat", lambda: count(requests, "completions") > 1)
            return forward()

        url, requests = self.proxy(rule)
        run = self.submit()
        with self.assertNoLogs("campanile", "WARNING"):
            worker, thread = self.serve(lambda job: None, url, lease=60)
            self.ended(run)
            worker.drain()
            self.join(thread)

    @mock.patch("campanile._failover.REQUEST_TIMEOUT", 3600)
    @mock.patch("campanile._step_sender.REQUEST_TIMEOUT", 3600)
    def test_a_silent_step_is_repeated(self):
        def rule(path, body, forward):
            return resume.wait() and DROP if path.endswith("steps") and count(requests, "steps") == 1 else forward()

        (url, requests) = self.proxy(rule)
        calls = []
        worker = self.worker(url, timeout=3600)
        worker.task("job", durable=True)(lambda job: job.steps.run("pay", calls.append))
        self.start(worker)
        resume = self.gate()
        self.assertEqual((self.ended(self.submit(durable={}))["attempt"], len(calls)), (1, 1))

    def test_a_proxys_own_errors_cost_no_result_while_the_lease_lasts(self):
        statuses = {"steps": 404, "completions": 408}
        calls = []

        def rule(path, body, forward):
            status = statuses.get(path.rpartition("/")[2])
            return (status, b"no route") if status else forward()

        url, requests = self.proxy(rule)
        worker = self.worker(url, lease=LEASE)
        worker.task("job", durable=True)(lambda job: job.steps.run("pay", calls.append))
        self.start(worker)
        run = self.submit(durable={})
        wait_for("the step", lambda: count(requests, "steps"))
        worker.drain(0)
        self.outlast_a_lease(requests)
        del statuses["steps"]
        wait_for("the repeat of the completion", lambda: count(requests, "completions") > 1)
        statuses.clear()
        self.assertEqual((self.ended(run)["attempt"], len(calls)), (1, 1))

    def test_a_run_that_arrives_as_the_drain_starts_is_declined(self):
        def rule(path, body, forward):
            if path.endswith("heartbeats"):
                worker.drain()
            return forward()

        url, _ = self.proxy(rule)
        worker, thread = self.serve(lambda job: "first", url)
        run = self.submit(delivery="at_most_once", retry={"max_attempts": 1})
        self.join(thread)
        self.serve(lambda job: "second")
        self.assertEqual(self.ended(run)["output"], "second")

    def test_a_drain_ends_although_no_node_takes_the_result(self):
        is_cut = threading.Event()
        url, _ = self.proxy(lambda path, body, forward: problem(503, "no_leader") if is_cut.is_set() else forward())
        worker, thread = self.serve(lambda job: is_cut.set() or worker.drain(), url, timeout=1)
        with self.assertLogs("campanile") as logs:
            self.submit()
            self.join(thread)
        self.assertIn("no node accepted it in time", "".join(logs.output))

    def work_off_a_backlog(self, on_carrying_claim, jobs=6, concurrency=1):
        """Checks that each job runs once, and returns the worker's requests. The limit keeps runs from waiting."""
        self.client.put_task("job", queue="q", concurrency={"key": "all", "limit": 100})
        runs = self.client.trigger_many("job", [{"payload": n} for n in range(jobs)])
        handled = []
        url, requests = self.proxy(
            lambda _, body, forward: on_carrying_claim(forward) if "completions" in body else forward()
        )
        self.serve(lambda job: handled.append(job.payload) or job.payload, url, lease=60, concurrency=concurrency)
        ended = [self.ended(run["run"]) for run in runs]
        self.assertEqual([(run["output"], run["attempt"]) for run in ended], [(n, 1) for n in range(jobs)])
        self.assertCountEqual(handled, range(jobs))
        return requests

    def test_claims_carry_the_completions_of_a_backlog(self):
        requests = self.work_off_a_backlog(lambda forward: forward())
        self.assertEqual((count(requests, "completions"), count(requests, "heartbeats")), (1, 1))
        self.assertEqual([body["max"] for _, body in requests if "completions" in body], [1] * 5)
        self.ended(self.client.trigger("job")["run"])

    @mock.patch("campanile._protocol.GATHER_DELAY", DEADLINE_SECONDS)
    def test_the_slots_of_short_jobs_share_their_claims(self):
        requests = self.work_off_a_backlog(lambda forward: forward(), jobs=30, concurrency=3)
        self.assertIn(3, carried(requests))

    def test_a_long_job_does_not_hold_back_the_rest_of_a_backlog(self):
        self.client.put_task("job", queue="q")
        long, *short = self.client.trigger_many("job", [{"payload": n} for n in range(8)])
        proceed = threading.Event()
        self.serve(lambda job: job.payload or proceed.wait(), concurrency=2)
        self.addCleanup(proceed.set)
        self.assertEqual([self.ended(run["run"])["output"] for run in short], list(range(1, 8)))
        self.assertEqual(self.client.get_run(long["run"])["state"], "running")

    def test_a_claim_with_completions_ignores_retry_after(self):
        self.work_off_a_backlog(lambda forward: (502, forward(), {"retry-after": "3600"}))

    def test_the_decline_of_a_confirmed_run_is_repeated_for_as_long_as_its_lease(self):
        refusals = []

        def intercept(path, body, forward):
            if refusals and path.endswith("completions"):
                return refusals.pop()
            status, answer = forward()
            if "confirm" in body and answer["runs"]:
                worker.drain()
                refusals.append(problem(403, "forbidden", retryable=False))
                answer["beat_within"] = "0ms"
            return status, answer

        worker, thread = self.serve(lambda job: None, self.proxy(intercept)[0], concurrency=1, lease=60)
        self.client.put_task("job", queue="q")
        _, second = self.client.trigger_many("job", [{}, {}])
        thread.join(DEADLINE_SECONDS)
        self.assertEqual((thread.is_alive(), self.client.get_run(second["run"])["state"]), (False, "pending"))

    def test_the_worker_waits_for_its_queues(self):
        url, requests = self.proxy()
        with self.assertLogs("campanile") as logs:
            self.serve(lambda job: job.queue, url, queues=["a", "b"])
            wait_for("three claims", lambda: count(requests, "claims") >= 3)
        self.assertEqual(sum("queue_not_found" in line for line in logs.output), 1)
        for queue in ("a", "b"):
            self.assertEqual(self.ended(self.submit(queue=queue))["output"], queue)
