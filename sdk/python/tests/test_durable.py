"""What Python adds to the rules of durable functions, which tests/conformance holds."""

import asyncio
import functools
import threading
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal

import pytest

from campanile import App, CallStep, RunStep
from sdk_support import Case, problem, wait
from support.harness import wait_for

POOL_APP = """
import os, campanile
app = campanile.App(queue="q")

def charge(key):
    is_first = not os.path.exists("keys")
    with open("keys", "a") as keys:
        print(key, file=keys)
    return os._exit(1) if is_first else 5

@app.task(durable=True)
async def child(cents, job):
    return await job.steps.run_async("double", lambda cents, key: 2 * cents, cents)

@app.task(durable={"calls": [child]}, retry={"initial": "10ms"})
def parent(job):
    return job.steps.call("child", child, job.steps.run("charge", charge))
"""


@dataclass
class Payment:
    total: Decimal


def charge(total, key) -> Payment:
    return Payment(total)


async def charge_async(total, key) -> Payment:
    return Payment(total)


class Durable(Case):
    def app(self, endpoint=None):
        app = App(endpoint or self.endpoint, queue="q", **self.options)
        self.addCleanup(app.client.close)
        return app

    def error(self, run):
        return self.ended(run.id, "failed")["attempts"][-1]["error"]

    def test_results_have_their_types_and_waiting_is_no_failure(self):
        app = self.app()
        seen = []
        failures = []

        @app.around_job
        def report(job):
            try:
                yield
            except Exception as error:
                failures.append(error)
                raise

        @app.task(durable={"calls": ["double"]})
        def plain(job) -> Payment:
            seen.append(job.steps.run("charge", charge, Decimal("1.5")))
            bare, doubled = job.steps.all(RunStep("bare", lambda _: (1, 2)), CallStep("double", double, seen[-1]))
            seen.append(bare)
            return doubled

        async def wrapped(paid: Payment, job) -> Payment:
            await job.steps.sleep_async("rest", "1ms")
            parts = RunStep("a", charge_async, paid.total), RunStep("b", functools.partial(charge, paid.total))
            return Payment(sum(part.total for part in await job.steps.all_async(*parts)))

        double = app.task("double", durable=True)(functools.wraps(wrapped)(lambda *args: wrapped(*args)))
        with self.assertNoLogs("campanile", "WARNING"):
            app.sync()
            self.start(app.worker())
            self.assertEqual(plain.enqueue().result(), Payment(Decimal(3)))
        self.assertEqual((seen, failures), ([Payment(Decimal("1.5"))] * 2 + [[1, 2]], []))
        self.assertEqual(set(app.sync().values()), {"unchanged"})

    @pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
    def test_a_wrong_use_never_skips_a_step(self):
        async def blocks(job):
            job.steps.sleep("a", 1)

        async def forgets(job):
            job.steps.sleep_async("a", 1)

        async def gathers(job):
            await asyncio.gather(job.steps.sleep_async("a", 1), job.steps.sleep_async("b", 1))

        async def gives_up(job):
            started = asyncio.Event()

            async def hang(key):
                started.set()
                await asyncio.Future()

            step = asyncio.create_task(job.steps.all_async(*(RunStep(f"a{n}", hang) for n in range(20))))
            await started.wait()
            step.cancel()
            with suppress(BaseException):
                await step

        def mistyped(key) -> int:
            return "one"

        functions = {
            "step 'a': an async handler must await": blocks,
            "returned before step 'a' had ended": forgets,
            "step 'b': step 'a' has not ended": gathers,
            "step 'a0': CancelledError": gives_up,
            "step 'a': a plain handler must use": lambda job: job.steps.sleep_async("a", 1),
            "step 'a': an async body needs": lambda job: job.steps.run("a", charge_async, 1),
            "must be a RunStep or a CallStep": lambda job: job.steps.all([RunStep("a", charge, 1)]),
            "step 'a' has a stored result that cannot be read": lambda job: job.steps.run("a", mistyped),
            "step 'a': ZeroDivisionError": lambda job: job.steps.run("a", lambda _: 1 / 0),
        }
        app = self.app()
        options = {"durable": True, "retry": {"max_attempts": 1}}
        tasks = [app.task(f"f-{n}", **options)(function) for n, function in enumerate(functions.values())]
        app.sync()
        self.start(app.worker())
        for text, task in zip(functions, tasks, strict=True):
            self.assertIn(text, self.error(run := task.enqueue()))
        self.assertIn("lambda _: 1 / 0", self.client.get_run(run.id)["stack"])

    def test_a_body_that_returns_because_of_a_cancel_is_in_doubt(self):
        app = self.app()
        started = threading.Event()

        @app.task(durable=True)
        def copy(job):
            job.steps.run("a", lambda _: started.set() or wait_for("the cancel", lambda: job.cancelled))

        app.sync()
        self.start(app.worker())
        run = copy.enqueue().id
        wait(started)
        self.client.cancel_run(run, grace=60)
        self.assertEqual([work["step"] for work in self.ended(run, "cancelled")["unsettled"]], ["a"])

    def test_wrong_options_are_refused(self):
        app = self.app()
        for options in ({"durable": {"calls": "ship"}}, {"durable": {"call": []}}, {"durable": True, "changed": "a"}):
            self.assertRaises(TypeError, app.task, **options)
        self.assertRaisesRegex(ValueError, "changed needs durable", app.task, changed=["a"])
        self.assertRaisesRegex(RuntimeError, "durable=True", app.task("plain")(lambda job: job.steps))

    def test_threads_share_a_request_and_its_refusal_fails_only_the_run_at_fault(self):
        in_flight = threading.Event()
        sizes = []

        def rule(path, body, forward):
            if path.endswith("/steps"):
                sizes.append(len(body["runs"]))
                if not in_flight.is_set():
                    in_flight.set()
                    wait_for("the other steps", lambda: len(worker._step_sender._waiting) == 3)
                if any(item["steps"][0]["step"] == "bad" for item in body["runs"]):
                    return problem(400, "invalid_json", retryable=False)
            return forward()

        app = self.app(self.proxy(rule)[0])
        task = app.task("f", durable=True)(lambda name, job: job.steps.run(name, lambda _: name))
        app.sync()
        self.start(worker := app.worker(concurrency=4))
        first = task.enqueue("first")
        wait(in_flight)
        bad, *others = task.enqueue_many(["bad", "b", "c"])
        self.assertEqual([run.result() for run in (first, *others)], ["first", "b", "c"])
        self.assertIn("step 'bad': invalid_json", self.error(bad))
        self.assertEqual(sizes, [1, 3, 1, 1, 1])

    def test_async_functions_share_requests_within_the_limits(self):
        endpoint, requests = self.proxy()
        app = self.app(endpoint)

        async def text(size, key):
            return "x" * size

        @app.task(durable=True)
        async def function(size, job):
            return sum(map(len, await job.steps.all_async(*(RunStep(f"s{n}", text, size) for n in range(16)))))

        app.sync()
        runs = function.enqueue_many([1] * 16)
        self.start(app.worker(concurrency=16))
        self.assertEqual([run.result() for run in runs], [16] * 16)
        self.assertEqual(function.enqueue(60_000).result(), 960_000)
        self.assertEqual([len(body["runs"]) for path, body in requests if path.endswith("/steps")], [250, 6, 13, 3])

    def test_a_drain_releases_a_function_at_its_next_step(self):
        worker = self.worker()

        @worker.task("job", durable=True)
        def function(job):
            job.steps.run("first", lambda _: worker.drain())
            job.steps.run("second", charge, 1)

        run = self.submit(durable={})
        self.join(self.start(worker))
        self.assertEqual(self.client.get_run(run)["state"], "pending")
        self.assertEqual([step["step"] for step in self.client.list_steps(run)["items"]], ["first"])

    def test_a_pool_repeats_the_step_of_a_dead_process_under_its_key(self):
        (self.directory / "pool_app.py").write_text(POOL_APP)
        worker = self.spawn("-m", "campanile", "worker", "pool_app:app", "--sync", "--processes=1")
        wait_for("the tasks", lambda: len(self.client.list_tasks()["items"]) == 2)
        run = self.client.trigger("parent")["run"]
        self.assertEqual(self.ended(run)["output"], 10)
        self.assertIn("exited with status 1", self.ended(run)["attempts"][0]["error"])
        key = self.client.list_steps(run)["items"][0]["key"]
        self.assertEqual((self.directory / "keys").read_text().split(), [key, key])
        worker.terminate()
        self.output(worker)
