"""What the tests do inside the web server."""

import sys
from contextlib import suppress
from datetime import datetime, timedelta
from uuid import uuid4

from asgiref.sync import async_to_sync
from django.db import connection, transaction
from django.test import override_settings
from django.utils import timezone

from campanile.django import enqueue_on_commit

from . import tasks
from .models import Order


def error_of(function, *args, **kwargs):
    try:
        function(*args, **kwargs)
    except Exception as error:  # noqa: BLE001
        return f"{type(error).__name__}: {error}"


def transactions():
    with transaction.atomic():
        values = ["committed"]
        enqueue_on_commit(tasks.echo, values, priority=7)
        values.append("changed later")
        with suppress(KeyError), transaction.atomic():
            enqueue_on_commit(tasks.echo, ["savepoint"])
            raise KeyError
        early = tasks.app.client.list_runs("echo")["items"]
    with transaction.atomic():
        enqueue_on_commit(tasks.echo, ["rolled back"])
        errors = [error_of(enqueue_on_commit, tasks.echo, 1), error_of(enqueue_on_commit, tasks.greet, "Ann")]
        transaction.set_rollback(True)
    enqueue_on_commit(tasks.echo, ["no transaction"])
    return early, errors


@transaction.atomic
def refused_at_commit():
    enqueue_on_commit(tasks.echo, [], priority=1000, robust=True)


def enqueue_both(email):
    """Enqueues in both APIs and in each form, and returns the ids."""
    order = Order.objects.create(email=email)
    return [
        tasks.read_email.enqueue(order.pk).id,
        async_to_sync(tasks.read_email.aenqueue)(order.pk).id,
        tasks.send_receipt.enqueue(order.pk).id,
        async_to_sync(tasks.send_receipt.enqueue_async)(order.pk).id,
        tasks.send_receipt.enqueue_many([order.pk])[0].id,
        async_to_sync(tasks.send_receipt.enqueue_many_async)([order.pk])[0].id,
        tasks.send_receipt.prepare(order.pk)().id,
    ]


def commits_and_rollbacks():
    """Returns the ids of the jobs that must run, and of those that must not."""
    with transaction.atomic():
        dropped = enqueue_both("rolled back")
        transaction.set_rollback(True)
    with transaction.atomic():
        with transaction.atomic():
            dropped += enqueue_both("savepoint")
            transaction.set_rollback(True)
        kept = enqueue_both("old")
        Order.objects.filter(email="old").update(email="new")
    with transaction.atomic(using="other"):
        dropped += enqueue_both("other database")
        transaction.set_rollback(True, using="other")
    with transaction.atomic(using="other"):
        kept += enqueue_both("new")
    transaction.set_autocommit(False)
    dropped += enqueue_both("manual")
    transaction.rollback()
    kept += enqueue_both("new")
    transaction.commit()
    transaction.set_autocommit(True)
    return kept, dropped


def receipt(id):
    run = tasks.send_receipt.run(id)
    return error_of(run.result, 60) or async_to_sync(run.result_async)(60)


def waiting_in_the_outbox():
    at = timezone.now().replace(microsecond=0) + timedelta(hours=1)
    with transaction.atomic():
        result = tasks.greet.using(run_after=at, priority=3).enqueue("Ann", greeting="Hi")
        waiting = tasks.greet.get_result(result.id)
        assert (waiting.id, waiting.enqueued_at, waiting.status) == (result.id, result.enqueued_at, "READY")
        assert (waiting.args, waiting.kwargs) == (["Ann"], {"greeting": "Hi"})
        assert (waiting.task.run_after, waiting.task.priority) == (at, 3)
        runs = [tasks.send_receipt.enqueue(1, delay="1h", idempotency_key="remind-1") for _ in range(2)]
        early = error_of(runs[0].result, 0)
        with_tx = error_of(tasks.send_receipt.enqueue, 1, tx=connection)
    assert runs[0] == runs[1]
    assert runs[0].reschedule(delay="2h")["delayed"]
    assert async_to_sync(runs[1].cancel_async)()["state"] == "cancelled"
    return early, with_tx


def times():
    result = tasks.outlast_lease.enqueue()
    first = result.enqueued_at
    run = tasks.app.client.wait_for_run(result.id, 60)
    result.refresh()
    assert first == result.enqueued_at == datetime.fromisoformat(run["output"])
    assert first <= result.started_at == result.last_attempted_at <= result.finished_at
    assert result.worker_ids == [run["worker"]]
    return result.id


def greet(name):
    return tasks.greet.enqueue(name, greeting="Hi").id


def flaky():
    return async_to_sync(tasks.flaky.aenqueue)().id


def find_order(exists=False):
    return tasks.find_order.enqueue(Order.objects.create().pk if exists else 0).id


def defer(at):
    time = datetime.fromisoformat(at)
    with override_settings(USE_TZ=bool(time.tzinfo), TIME_ZONE="Asia/Tokyo"):
        result = tasks.clean_up.using(run_after=time, priority=0).enqueue()
        assert tasks.clean_up.get_result(result.id).task.run_after == time
    return result.id


def result(id):
    found = async_to_sync(tasks.greet.get_backend().aget_result)(id)
    found.refresh()
    assert found.attempts < 2 or (found.started_at < found.last_attempted_at and "unknown" not in found.worker_ids)
    assert not found.is_finished or found.enqueued_at <= found.finished_at
    return {
        "status": found.status,
        "call": [found.task.name, found.args, found.kwargs],
        "attempts": found.attempts,
        "value": found.return_value if found.status == "SUCCESSFUL" else None,
        "errors": [[error.exception_class.__qualname__, error.traceback.splitlines()[-1]] for error in found.errors],
    }


def is_imported(module):
    return module in sys.modules


def late():
    pass


def refusals(other_run):
    return [
        error_of(tasks.greet.using, queue_name="default"),
        error_of(tasks.greet.enqueue),
        error_of(tasks.greet.enqueue, Order()),
        error_of(tasks.task(late).enqueue),
        error_of(tasks.task, tasks.app.tasks["wrapped"].function),
        error_of(tasks.task, tasks.flaky.func),
        *(error_of(tasks.greet.get_result, id) for id in ("r999999999", "r0", "r007", "", "a/b", other_run, uuid4())),
    ]
