"""A program of release 0.6 with middleware, named apps, durable functions and the worker command.

It creates its namespace, and prints where the SDK is.
"""

import asyncio
import os
import subprocess
import sys
import threading
import uuid
from contextvars import ContextVar
from pathlib import Path

from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import campanile
from campanile import App, CallStep, EnqueueCall, Job, RunFailedError, RunStep, UnreadablePayload, WaitTimedOut
from campanile.opentelemetry import instrument
from campanile.testing import FakeJob, call, capture_jobs, crash_test

DEADLINE = 90

app = App(name="shop", queue="shop", timeout=DEADLINE)
client = app.client
tenant = ContextVar("tenant", default="public")
payments = {}
enqueued = []

spans = InMemorySpanExporter()
provider = TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(spans))
instrument(app, tracer_provider=provider)


@app.around_enqueue
def pass_tenant(outgoing: EnqueueCall):
    for job in outgoing.jobs:
        job["labels"] = {**(job.get("labels") or {}), "tenant": "north"}
    yield
    enqueued.append((outgoing.task, outgoing.runs))


@app.around_job
def adopt_tenant(job: Job):
    tenant.set(job.labels.get("tenant", "public"))
    yield


@app.task(queue="urgent", retry={"max_attempts": 1}, former_names=["explain"], exclude_unset=True)
def describe(number: int, job: Job) -> str:
    return f"{number} {tenant.get()} {job.is_last_attempt}"


async def book(cents: int, key: str) -> int:
    return payments.setdefault(key, cents)


@app.task(durable={"calls": [describe]}, changed=["removed"])
async def review(cents: int, job: Job) -> int:
    paid, _ = await job.steps.all_async(RunStep("charge", book, cents), CallStep("first", describe, 1))
    await job.steps.call_async("second", "describe", 2)
    await job.steps.sleep_async("rest", 0.01)
    try:
        await job.steps.wait_async("approve", signal="answer", timeout=0.01)
    except WaitTimedOut as failure:
        assert failure.step == "approve" and failure.why
        return await job.steps.run_async("refund", book, -paid)
    return paid


def charge(cents: int, key: str) -> int:
    if cents < 0:
        raise ConnectionError("connection reset")
    return payments.setdefault(key, cents)


@app.task(durable=True, retry={"max_attempts": 1})
def pay(cents: int, job: Job) -> int:
    return job.steps.run("charge", charge, cents)


@app.task(retry={"max_attempts": 1})
def picky() -> None:
    raise UnreadablePayload("a newer format")


def raised(kind, function, *arguments, **options):
    try:
        function(*arguments, **options)
    except kind as error:
        return error
    raise AssertionError(f"{function} did not raise {kind}")


def without_a_cluster():
    assert call(describe, 1, job=FakeJob(labels={"tenant": "south"}, is_last_attempt=True)) == "1 south True"
    assert crash_test(pay, 25, reset=payments.clear, effects=payments.copy, signals={}, calls={}) == 25
    with capture_jobs(app) as captured:
        pay.enqueue(25)
    assert len(captured) == 1
    enqueued.clear()


def deploy():
    earlier = App(name="shop", queue="old")
    for name in ("describe", "explain", "dropped"):
        earlier.task(name)(lambda number: None)
    earlier.sync()
    waiting = earlier.tasks["describe"].enqueue(5)

    assert app.sync(dry_run=True)["review"] == app.sync(move=True, removed="pause")["review"] == "created"
    assert client.get_task("dropped")["state"] == "paused"
    assert client.get_task("pay")["labels"]["campanile/app-name"] == app.name == "shop"
    assert app.queues == ["urgent", "shop"] and app.tasks["pay"] is pay

    other = App(name="other", queue="other")
    other.task("pay")(lambda: None)
    assert asyncio.run(other.sync_async(removed="prune")) == {"pay": "skipped"}
    return waiting


def jobs():
    send = describe.prepare(1)
    run = send()
    assert (send().id, run.result(DEADLINE), enqueued[0]) == (run.id, "1 north True", ("describe", [run.id]))
    assert client.wait_for_run(client.trigger("explain", 2, app="shop")["run"], DEADLINE)["output"] == "2 public True"
    key = uuid.uuid4()
    first, again = (describe.enqueue_many(numbers, idempotency_key=key) for numbers in ([3, 4], [4, 3]))
    assert [one.id for one in first] == [one.id for one in reversed(again)]
    assert "a newer format" in raised(RunFailedError, picky.enqueue().result, DEADLINE).error


def functions():
    assert review.enqueue(30).result(DEADLINE) == -30
    run = pay.enqueue(-1)
    raised(RunFailedError, run.result, DEADLINE)
    assert client.get_run(run.id)["in_doubt"] == 1
    assert client.plan_retry(run.id, {})["steps"]
    client.settle_run(run.id, {"step": "charge", "made": True, "output": 7})
    assert pay.run(client.retry_run(run.id)["run"]).result(DEADLINE) == 7


def command():
    module = [sys.executable, "-m", "campanile"]
    here = Path(__file__).parent
    sync = [*module, "sync", "program:app", "--dry-run", "--removed", "keep"]
    subprocess.run(sync, cwd=here, stdout=sys.stderr, check=True)
    options = "--queues urgent=3,shop --processes 1 --max-jobs 10 --max-memory 512MiB --lease 1m --drain-timeout 1m"
    options += " --hung-after 1m --name pool --label zone=eu --log-level debug --sync"
    with subprocess.Popen([*module, "worker", "program:app", *options.split()], cwd=here, stdout=sys.stderr) as process:
        try:
            assert describe.enqueue(6).result(DEADLINE) == "6 north True"
        finally:
            process.terminate()
    assert process.returncode == 0


if __name__ == "__main__":
    client.create_namespace(os.environ["CAMPANILE_NAMESPACE"], {})
    without_a_cluster()
    moved = deploy()
    worker = app.worker(weights={"urgent": 3})
    thread = threading.Thread(target=worker.run, daemon=True)
    thread.start()
    assert describe.run(moved.id).result(DEADLINE) == "5 public False"
    jobs()
    functions()
    worker.drain()
    thread.join()
    assert {"send describe", "process describe"} <= {span.name for span in spans.get_finished_spans()}
    command()
    print(campanile.__file__)
