"""What surrounds a handler: middleware, the turns of queues, unreadable payloads and warnings."""

import asyncio
import contextlib
import sys
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar

from campanile import App
from sdk_support import Case, guide_example, problem
from support.harness import DEADLINE_SECONDS, wait_for

ONCE = {"max_attempts": 1}


class AroundHandlers(Case):
    def test_middleware_surrounds_each_kind_of_handler_in_its_context(self):
        worker = self.worker()
        events = []
        variable = ContextVar("variable")

        @worker.around_job
        def outer(job):
            token = variable.set(job.task)
            yield
            variable.reset(token)
            events.append("outer")

        @worker.around_job
        @contextlib.contextmanager
        def inner(job):
            yield
            events.append("inner")

        @worker.task("async")
        async def handle(job):
            await asyncio.sleep(0)
            events.append(variable.get())

        worker.task("plain")(lambda job: events.append(variable.get()))
        worker.task("wrapped")(lambda job: handle(job))
        self.start(worker)
        for task in ("plain", "async", "wrapped"):
            self.ended(self.submit(task, retry=ONCE))
            self.assertEqual(events[-3:], [task, "inner", "outer"])
        self.assertRaisesRegex(TypeError, "a plain function", worker.around_job, handle)

    def test_faulty_middleware_fails_only_its_attempt(self):
        worker = self.worker()
        worker.around_job(lambda job: {"swallow": contextlib.suppress(Exception), "none": None}[job.task])
        worker.default(lambda job: 1 / job.payload)
        self.start(worker)
        for task, error in (("swallow", "ZeroDivisionError"), ("none", "must yield once"), ("raise", "KeyError")):
            self.assertIn(error, self.ended(self.submit(task, 0, retry=ONCE), "failed")["attempts"][0]["error"])
        self.assertEqual(self.ended(self.submit("swallow", 2))["output"], 0.5)

    def test_an_exit_in_a_subtask_fails_only_its_job(self):
        async def leave(job):
            return job.payload or sys.exit(0)

        async def handle(job):
            return await asyncio.gather(leave(job))

        worker = self.worker()
        worker.default(handle)
        self.start(worker)
        self.assertIn("SystemExit(0)", self.ended(self.submit(retry=ONCE), "failed")["attempts"][0]["error"])
        self.assertEqual(self.ended(self.submit(payload=1))["output"], [1])

    def test_queues_take_turns_by_weight(self):
        # With so short a timeout no run is claimed ahead, so each claim gets one.
        runs = [self.submit(queue, queue=queue, timeout="9s") for queue in "aaaabbbb"]
        worker = self.worker(queues=["a", "b"], weights={"b": 2})
        order = []
        worker.default(lambda job: order.append(job.queue))
        self.start(worker)
        for run in runs:
            self.ended(run)
        self.assertEqual("".join(order), "babbabaa")
        self.assertRaisesRegex(ValueError, "not one of the worker's queues", self.worker, weights={"b": 1})

    def test_the_guides_tenant_reaches_a_call_and_a_successor(self):
        app = App(self.endpoint, queue="q", **self.options)
        self.enterContext(app.client)
        guide = {"app": app}
        exec(guide_example("def pass_tenant"), guide)
        tenant = guide["tenant"]
        seen = {}

        def note(job):
            seen[job.task] = tenant.get()

        called = app.task("called")(note)
        app.task("successor")(note)

        @app.task(durable={"calls": [called]}, on_success="successor")
        def function(job):
            job.steps.call("call", called)

        app.sync()
        self.start(app.worker())
        tenant.set("acme")
        function.enqueue()
        wait_for("both jobs", lambda: len(seen) == 2)
        self.assertEqual(seen, {"called": "acme", "successor": "acme"})

    def test_a_timeout_is_named(self):
        worker = self.worker()
        worker.default(lambda job: job.wait_cancelled(DEADLINE_SECONDS))
        self.submit(timeout=1, retry={"max_attempts": 20, "initial": "10ms"})
        with self.assertLogs("campanile") as logs:
            self.start(worker)
            wait_for("the warning", lambda: "has reached its timeout of" in str(logs.output))
        self.assertNotIn("lease has expired", str(logs.output))

    def test_heartbeats_need_no_thread_of_the_handlers_executor(self):
        def rule(path, body, forward):
            # The worker then reads its token again, and looks up the name for a new connection.
            return refusals.pop() if refusals and "checkpoint" in str(body) else forward()

        refusals = [problem(401, "unauthenticated", False)]
        port = self.proxy(rule)[0].rpartition(":")[2]
        worker = self.worker(f"http://localhost:{port}", token=lambda: self.node.token)

        @worker.default
        async def handle(job):
            asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
            await asyncio.to_thread(job.save_checkpoint, 1)
            return job.attempt

        self.start(worker)
        self.assertEqual((self.ended(self.submit())["output"], refusals), (1, []))
