"""What handlers receive, and what their outcomes do to a run."""

import asyncio
import contextvars
import functools
import json
import re
import threading
from datetime import timedelta
from unittest import mock

import pytest

from campanile import App, AsyncClient, Job, PermanentError, Release, RetryLater, Worker, trace_context
from sdk_support import SDK, Case, guide_example, wait
from support.harness import DEADLINE_SECONDS, wait_for

TRACE_ID = "4bf92f3577b34da6a3ce929d0e0e4736"


def nested(levels):
    return json.loads("[" * levels + "]" * levels)


class Handlers(Case):
    def serve(self, handler, **options):
        worker = self.worker(**options)
        worker.default(handler)
        self.start(worker)

    def test_handlers_are_chosen_by_name_and_may_be_plain_async_or_wrapped(self):
        worker = self.worker(concurrency=4)

        @worker.task("async")
        async def on_loop(job):
            await asyncio.sleep(0)
            return "async"

        worker.task("plain")(lambda job: [job.payload, job.task, job.step, job.queue, job.run_id, job.attempt])
        worker.task("wrapped")(functools.wraps(on_loop)(lambda job: on_loop(job)))
        self.start(worker)
        run = self.submit("plain", {"ü": 1})
        self.assertEqual(self.ended(run)["output"], [{"ü": 1}, "plain", None, "q", run, 1])
        self.assertEqual(self.ended(self.submit("async"))["output"], "async")
        self.assertEqual(self.ended(self.submit("wrapped"))["output"], "async")

    @pytest.mark.short
    def test_steps_and_their_undos_have_their_own_handlers(self):
        worker = self.worker()
        calls = []
        for name in ("order", "reserve", "notify", "mail"):
            worker.task(name)(lambda job, name=name: calls.append((name, job.step)))
        worker.undo("reserve")(lambda job: calls.append(("undo", job.step)))

        @worker.task("charge")
        def charge(job):
            raise PermanentError("declined")

        self.start(worker)
        queue = {"queue": {"name": "q"}}
        steps = {
            "reserve": {"target": queue, "undo": {"target": queue}},
            "notify": {"needs": ["reserve"], "task": "mail"},
            "pack": {"needs": ["notify"], "target": queue},
            "charge": {"needs": ["pack"], "target": queue},
        }
        self.client.put_task("mail", queue="q")
        self.client.put_task("order", target={"workflow": {"steps": steps}})
        self.ended(self.client.trigger("order")["run"], "failed")
        self.assertEqual(calls, [("reserve", "reserve"), ("mail", "notify"), ("order", "pack"), ("undo", "reserve")])

    def test_an_undo_never_reaches_the_handler_of_its_workflow(self):
        worker = self.worker()
        calls = []
        worker.task("charge")(lambda job: calls.append(job.step))
        worker.task("ship")(mock.Mock(side_effect=PermanentError))
        queue = {"queue": {"name": "q"}}
        steps = {"charge": {"target": queue, "undo": {"target": queue}}, "ship": {"needs": ["charge"], "target": queue}}
        self.client.put_task("charge", target={"workflow": {"steps": steps}})
        with self.assertLogs("campanile") as logs:
            self.start(worker)
            run = self.client.trigger("charge")["run"]
            wait_for("the warning", lambda: "no handler for the undo of the step 'charge'" in "".join(logs.output))
        newer = self.worker()
        newer.undo("charge", workflow="charge")(lambda job: calls.append("refund"))
        self.start(newer)
        self.ended(run, "failed")
        self.assertEqual(calls, ["charge", "refund"])

    def test_handlers_can_name_their_workflow_or_stay_out_of_workflows(self):
        worker = self.worker()
        worker.task("notify")(lambda job: "the task")
        worker.step("order", "notify")(lambda job: "the order's step")
        worker.task("mail", steps=False)(lambda job: "the mail task")
        worker.task("signup")(lambda job: "the signup workflow")
        self.start(worker)
        for workflow, step, output in (
            ("order", "notify", "the order's step"),
            ("signup", "mail", "the signup workflow"),
        ):
            self.client.put_task(workflow, target={"workflow": {"steps": {step: {"target": {"queue": {"name": "q"}}}}}})
            run = self.ended(self.client.trigger(workflow)["run"])
            self.assertEqual(self.client.list_steps(run["id"])["items"][0]["output"], output)
        self.assertEqual(self.ended(self.submit("notify"))["output"], "the task")

    def test_a_run_without_a_handler_waits_for_a_worker_that_has_one(self):
        old = self.worker()
        new = self.worker()
        old.task("known")(lambda job: "old")
        new.task("new")(lambda job: job.attempt)
        run = self.submit("new", delivery="at_most_once", retry={"max_attempts": 1})
        with self.assertLogs("campanile") as logs:
            self.start(old)
            wait_for("the reason", lambda: "handler" in str(self.client.why(run)))
        self.assertIn("no handler for the task 'new'", logs.output[0])
        self.assertEqual(self.ended(self.submit("known"))["output"], "old")
        self.start(new)
        self.assertEqual(self.ended(run)["output"], 1)

    def test_no_job_sees_the_context_variables_of_another(self):
        tenant = contextvars.ContextVar("tenant", default=None)
        worker = self.worker()

        @worker.task("plain")
        def swap(job):
            before = tenant.get()
            tenant.set(job.run_id)
            return [before]

        @worker.task("async")
        async def swap_async(job):
            return swap(job)

        worker.task("wrapped")(lambda job: swap_async(job))
        runs = [self.submit(task) for task in ("plain", "async", "wrapped") * 3]
        self.start(worker)
        self.assertEqual([self.ended(run)["output"] for run in runs], [[None]] * 9)

    def test_the_members_of_an_exception_group_decide(self):
        errors = {
            "permanent": [KeyError("to"), PermanentError("no such customer")],
            "later": [RetryLater("busy", timedelta(hours=1)), Release()],
            "release": [Release(timedelta(hours=1))],
        }

        async def fail(error):
            raise error

        async def fail_all(task):
            async with asyncio.TaskGroup() as group:
                for error in errors[task]:
                    group.create_task(fail(error))

        async def handle(job):
            async with asyncio.TaskGroup() as group:
                group.create_task(fail_all(job.task))

        self.serve(handle)
        run = self.ended(self.submit("permanent"), "failed")
        self.assertEqual([attempt["error"] for attempt in run["attempts"]], ["KeyError: 'to'; no such customer"])
        for task, messages in (("later", ["busy"]), ("release", [])):
            run = self.submit(task)
            wait_for("the delay", lambda run=run: self.client.why(run)["why"] == "retrying")
            self.assertEqual([attempt["error"] for attempt in self.client.get_run(run)["attempts"]], messages)

    def test_a_failure_keeps_its_stack_trace(self):
        def read_address(job):
            try:
                return job.payload["to"]
            except KeyError as error:
                raise PermanentError("🔥" * job.payload["length"] + " no address") from error

        self.serve(read_address)
        for length in (0, 100_000):
            stack = self.ended(self.submit(payload={"length": length}), "failed")["stack"]
            self.assertRegex(stack, r"(?s)^Traceback.*in read_address.*KeyError: 'to'.* no address\s*$")
            self.assertNotIn("_executor.py", stack)

    @pytest.mark.short
    def test_exceptions_fail_the_attempt(self):
        errors = {
            "ordinary": (KeyError("x"), 3, "KeyError: 'x'"),
            "permanent": (PermanentError("no such customer"), 1, "no such customer"),
            "exit": (SystemExit(3), 3, "SystemExit: 3"),
            "long": (PermanentError("start \udcff" + "🔥" * 100_000 + " end"), 1, "^start .* … .* end$"),
        }

        def fail(job):
            raise errors[job.task][0]

        async def fail_async(job):
            fail(job)

        for queue, handler in (("plain", fail), ("async", fail_async)):
            self.serve(handler, queues=[queue])
            for task, (_, attempts, message) in errors.items():
                with self.subTest(queue=queue, task=task), self.assertLogs("campanile") as logs:
                    run = self.ended(self.submit(task, queue=queue), "failed")
                    self.assertEqual(run["attempt"], attempts)
                    self.assertRegex(run["attempts"][0]["error"], message)
                    report = f"(?s)ERROR:campanile:run {run['id']} .*Traceback"
                    wait_for("the report", lambda report=report: re.search(report, "".join(logs.output)))

    def test_retry_later_counts_an_attempt_and_release_does_not(self):
        errors = {"later": [RetryLater("busy", delay=3600)], "release": [Release(3600), Release()]}

        def handle(job):
            if errors[job.task]:
                raise errors[job.task].pop()
            return job.attempt

        self.serve(handle)
        later = self.submit("later")
        released = self.submit("release", retry={"max_attempts": 1})
        wait_for("both errors", lambda: not errors["later"] and not errors["release"])
        wait_for("both delays", lambda: all(self.client.why(run)["why"] == "retrying" for run in (later, released)))
        self.assertEqual(self.client.get_run(released)["state"], "pending")
        self.client.retry_run_now(later)
        self.assertEqual(self.ended(later)["output"], 2)

    def test_an_invalid_output_fails_only_its_own_run_and_is_not_retried(self):
        outputs = {
            "object": (object(), "the output is not JSON"),
            "nan": (float("nan"), "the output is not JSON"),
            "surrogate": ("\udcff", "the output is not JSON"),
            "large": ("x" * 524287, "524289 bytes as JSON, the limit is 524288"),
            "deep": (nested(125), "deeper than 124 levels"),
            "duplicate": ({1: 1, "1": 2}, "the output was rejected"),
            "largest": ("x" * 524286, None),
            "deepest": ([nested(123), []], None),
        }
        runs = {task: self.submit(task) for task in outputs}
        self.serve(lambda job: outputs[job.task][0], concurrency=8)
        for task, (output, message) in outputs.items():
            with self.subTest(task):
                run = self.ended(runs[task], "failed" if message else "succeeded")
                self.assertEqual(run["attempt"], 1)
                if message:
                    self.assertIn(message, run["attempts"][0]["error"])
                else:
                    self.assertEqual(run["output"], output)

    def test_checkpoints_and_outputs_that_together_exceed_a_request(self):
        count = 20
        barrier = threading.Barrier(count, timeout=DEADLINE_SECONDS)

        def handle(job):
            if job.checkpoint is None:
                barrier.wait()
                job.save_checkpoint([job.payload, "x" * 65000])
                raise Release
            barrier.wait()
            return job.checkpoint

        runs = [self.submit(payload=n) for n in range(count)]
        self.serve(handle, concurrency=count)
        for n, run in enumerate(runs):
            self.assertEqual(self.ended(run)["output"], [n, "x" * 65000])

    def test_invalid_checkpoints_and_progress_raise_in_the_handler(self):
        def handle(job):
            for value in (None, object(), "x" * 70_000, {1: 1, "1": 2}):
                self.assertRaisesRegex(ValueError, "the checkpoint", job.save_checkpoint, value)
            for fraction in (-0.1, 50, float("nan")):
                self.assertRaisesRegex(ValueError, "from 0 to 1", job.set_progress, fraction)
            for data, message in ((object(), "is not JSON"), ("é" * 511 + "x", "is too large: 1025 bytes")):
                self.assertRaisesRegex(ValueError, f"the progress data {message}", job.set_progress, 0.5, data)

        self.serve(handle)
        self.ended(self.submit())

    def test_the_guides_export_resumes_from_its_checkpoint(self):
        app = App(self.endpoint, queue="q", **self.options)
        pages = []
        proceed = self.gate()
        self.addCleanup(app.client.close)

        def export_page(page):
            pages.append(page)
            if pages == [0, 1, 2]:
                wait(proceed)
                raise OSError("the disk is full")

        exec(guide_example("export_page"), {"app": app, "Job": Job, "export_page": export_page})
        self.start(app.worker(lease=6))
        run = self.submit("export", 4)
        wait_for("the progress", lambda: self.client.get_run(run).get("progress") == 0.5)
        proceed.set()
        self.assertEqual(self.ended(run)["output"], 4)
        self.assertEqual(pages, [0, 1, 2, 2, 3])

    def test_the_trace_context_passes_through_handlers(self):
        worker = self.worker()
        traces = []
        worker.task("first")(lambda job: self.client.trigger("second"))

        @worker.task("second")
        async def second(job):
            async with AsyncClient(self.endpoint, **self.options) as client:
                await client.trigger("third")

        worker.task("third")(lambda job: traces.append((job.traceparent, job.tracestate)))
        for task in ("first", "second", "third"):
            self.client.put_task(task, queue="q")
        self.start(worker)
        with trace_context(f"00-{TRACE_ID}-00f067aa0ba902b7-01", "vendor=1"):
            self.client.trigger("first")
        wait_for("the third run", lambda: traces)
        self.assertEqual((traces[0][0].split("-")[1], traces[0][1]), (TRACE_ID, "vendor=1"))
        self.ended(self.client.trigger("third")["run"])
        self.assertEqual(traces[1], (None, None))

    def test_the_worker_holds_no_more_runs_than_its_concurrency(self):
        started = []
        self.serve(lambda job: started.append(job) or wait(proceed), concurrency=3)
        proceed = self.gate()
        runs = [self.submit() for _ in range(5)]
        wait_for("three handlers", lambda: len(started) == 3)
        started[0].save_checkpoint("a round trip, during which the worker could claim")
        queue = self.client.get_queue("q")
        self.assertEqual((queue["leased"], queue["waiting"]), (3, 2))
        proceed.set()
        self.assertEqual([self.ended(run)["attempt"] for run in runs], [1] * 5)

    def test_labels_and_the_name_reach_the_cluster(self):
        self.serve(lambda job: None, name="painter", labels={"gpu": "yes"})
        self.client.put_task("render", target={"queue": {"name": "q", "labels": {"gpu": "yes"}}})
        self.ended(self.client.trigger("render")["run"])
        self.assertEqual([worker["name"] for worker in self.client.list_workers()["items"]], ["painter"])

    def test_invalid_options_and_registrations(self):
        for options in (
            *({"queues": queues} for queues in ("mail", [], ["a b"], [str(n) for n in range(17)])),
            *({"lease": 0.5}, {"lease": 61}, {"concurrency": 0}, {"concurrency": 1001}),
            *({"drain_timeout": -1}, {"hung_after": 0}, {"name": ""}),
        ):
            with self.subTest(options), self.assertRaises(ValueError):
                Worker(self.endpoint, **{"queues": ["q"], **options})
        worker = self.worker()
        self.assertRaisesRegex(RuntimeError, "no handler", worker.run)
        self.assertRaisesRegex(TypeError, "needs a name", worker.task, print)
        worker.task("a")(print)
        self.assertRaisesRegex(ValueError, "twice", worker.task("a"), print)

    def test_the_benchmark_completes_its_jobs(self):
        for name in ("lone", "job"):
            self.client.put_task(name, queue=name)
        for kind in ("threads", "asyncio"):
            row = json.dumps(["busy", kind, self.endpoint, []])
            printed = self.output(self.spawn(SDK / "bench.py", "--seconds", "0.05", "--round", row))
            self.assertGreater(json.loads(printed)[0], 0)
