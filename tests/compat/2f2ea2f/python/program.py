"""A program that uses what release 0.4 added to the SDK. It creates its namespace, and prints where the SDK is."""

import asyncio
import logging
import os
import threading
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from decimal import Decimal

import campanile
from campanile import App, BatchError, Job, JobLogHandler, PermanentError, Run, RunFailedError, Task

DEADLINE = 90
NOON = datetime(2020, 1, 1, 12, tzinfo=timezone.utc)

app = App(os.environ["CAMPANILE_ENDPOINT"], queue="shop", timeout=DEADLINE)
client = app.client
logger = logging.getLogger("shop")
logger.addHandler(JobLogHandler())


@dataclass
class Order:
    id: int
    total: Decimal = Decimal("9.90")


@dataclass
class Receipt:
    order: Order
    at: datetime


@app.task(retry={"max_attempts": 3}, timeout=timedelta(minutes=5), description="Sends a receipt")
def mail(order: Order, job: Job) -> Receipt:
    assert job.scheduled_time > NOON
    job.log("mailing", order.id)
    logger.warning("no stamp")
    return Receipt(order, NOON)


@app.task("double", queue="sums", concurrency={"key": "sums", "limit": 1, "ordered": True})
async def twice(number: int) -> int:
    return 2 * number


@app.task(dedup={"key": "once", "ttl": 3600})
def once(job):
    return job.attempt


@app.task(every=timedelta(days=1))
def broken() -> None:
    raise PermanentError("no paper")


def raised(kind, call, *arguments, **options):
    try:
        call(*arguments, **options)
    except kind as error:
        return error
    raise AssertionError(f"{call} did not raise {kind}")


def sync():
    client.put_task("once", queue="other")
    assert app.sync() == {"mail": "created", "double": "created", "once": "skipped", "broken": "created"}
    assert app.sync(force=True) == {
        "mail": "unchanged",
        "double": "unchanged",
        "once": "updated",
        "broken": "unchanged",
    }
    assert "campanile/app" in client.get_task("mail")["labels"]
    assert isinstance(mail, Task) and twice.name == "double"


def enqueue():
    options = {"priority": 5, "labels": {"order": "1"}, "idempotency_key": "1", "idempotency_ttl": timedelta(days=1)}
    run = mail.enqueue(Order(1), delay=timedelta(hours=1), **options)
    assert isinstance(run, Run) and mail.enqueue(Order(1), delay=3600, **options).id == run.id
    assert [one["id"] for one in client.find_runs(run_label="order=1", delayed=True)["items"]] == [run.id]
    raised(TimeoutError, run.result, timeout=0.01)
    run.reschedule(at=NOON)
    assert mail.run(run.id).result(timeout=DEADLINE) == Receipt(Order(1), NOON)
    lines = client.run_logs(run.id, wait=30)["items"]
    assert lines[0]["text"] == "mailing 1\n", lines

    raised(TypeError, mail.enqueue, "no order")
    later = mail.enqueue(Order(2), at=datetime.now(timezone.utc) + timedelta(days=1))
    assert later.cancel()["state"] == raised(RunFailedError, later.result, DEADLINE).state == "cancelled"
    first, second = once.enqueue(), once.enqueue()
    assert (second.id, second.deduplicated, first.result(DEADLINE)) == (first.id, True, 1)
    runs = twice.enqueue_many([1, 2, 3], key=lambda number: f"double-{number}")
    assert [one.result(DEADLINE) for one in runs] == [2, 4, 6]


async def enqueue_async():
    assert set((await app.sync_async()).values()) == {"unchanged"}
    assert await (await twice.enqueue_async(4)).result_async(DEADLINE) == 8
    moved, cancelled = await twice.enqueue_many_async([5, 6], delay="1h")
    await moved.reschedule_async(delay=0)
    await cancelled.cancel_async()
    assert (await app.async_client.wait_for_run(moved.id, DEADLINE))["output"] == 10
    await app.async_client.close()


def batches_and_filters():
    assert client.trigger("double", 7, wait=60)["output"] == 14
    jobs = [{"payload": 1, "delay": "1h", "labels": {"batch": "a"}}, {"payload": 9, "key": "double-1"}]
    error = raised(BatchError, client.trigger_many, "double", jobs)
    assert error.errors[1].code == "idempotency_mismatch"
    assert [one["run"] for one in client.cancel_matching(run_labels={"batch": "a"})] == [error.results[0]["run"]]

    run = broken.enqueue()
    failure = raised(RunFailedError, run.result, DEADLINE)
    assert failure.state == "failed" and "no paper" in failure.error and "in broken" in failure.stack
    [retried] = client.retry_matching(task="broken")
    assert client.wait_for_run(retried["retried_as"], timeout=DEADLINE)["retry_of"] == run.id


def steps():
    target = {"queue": {"name": "shop"}}
    graph = {"book": {"target": target, "undo": {"target": target}}, "pay": {"task": "broken", "needs": ["book"]}}
    client.put_task("trip", target={"workflow": {"steps": graph}})
    assert client.wait_for_run(client.trigger("trip")["run"], DEADLINE)["state"] == "failed"
    assert handled == ["book", "undo"], handled


client.create_namespace(os.environ["CAMPANILE_NAMESPACE"], {})
sync()
handled = []
worker = app.worker(concurrency=4, lease=timedelta(minutes=1), drain_timeout=60, hung_after=60, name="w", labels={})
worker.step("trip", "book")(lambda job: handled.append(job.step))
worker.undo("book", workflow="trip")(lambda job: handled.append("undo"))
thread = threading.Thread(target=worker.run, daemon=True)
thread.start()
enqueue()
asyncio.run(enqueue_async())
batches_and_filters()
steps()
worker.drain()
thread.join()
print(campanile.__file__)
