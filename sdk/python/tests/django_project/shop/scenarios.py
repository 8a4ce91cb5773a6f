"""What the tests do inside the web server."""

import sys
from contextlib import nullcontext, suppress
from datetime import datetime, timedelta
from time import monotonic
from unittest import mock

from asgiref.sync import async_to_sync
from django.db import transaction
from django.test import override_settings
from django.utils import timezone

from campanile import UnreachableError
from campanile.django import enqueue_on_commit

from . import models, tasks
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


@transaction.atomic
def at_once():
    runs = [tasks.app.tasks["plain"].enqueue().id for _ in range(2)]
    transaction.set_rollback(True)
    return runs


def due_in(result):
    """The seconds from when a job was stored to when it is due."""
    due_at = datetime.fromisoformat(tasks.app.client.get_run(result.id)["due_at"])
    return (due_at - result.enqueued_at).total_seconds()


def is_held(result):
    return due_in(result) == 60


def held():
    order = Order.objects.create(email="old")
    with transaction.atomic():
        with transaction.atomic(using="other"), transaction.atomic():
            results = [tasks.read_email.enqueue(order.pk), async_to_sync(tasks.read_email.aenqueue)(order.pk)]
        Order.objects.filter(pk=order.pk).update(email="new")
        before = list(map(is_held, results))
    return [result.id for result in results], before, list(map(is_held, results))


def held_for_a_time():
    times = [timezone.now().replace(microsecond=0) + timedelta(seconds=seconds) for seconds in (-5, 50, 3600)]
    with transaction.atomic():
        results = [tasks.clean_up.using(run_after=time).enqueue() for time in times]
        before = list(map(is_held, results))
    due = [datetime.fromisoformat(tasks.app.client.get_run(result.id)["due_at"]) for result in results]
    for result in results[1:]:
        tasks.app.client.cancel_run(result.id)
    return before, due[0] <= timezone.now(), due[1:] == times[1:]


@transaction.atomic
def not_held():
    return [due_in(task.enqueue()) for task in (tasks.deduplicated, tasks.ordered)]


@transaction.atomic
def without_delayed_runs():
    return due_in(tasks.clean_up.enqueue())


def held_on(fault):
    now = monotonic()
    faults = {
        "outage": mock.patch.object(tasks.app.client, "reschedule_run", side_effect=UnreachableError("no node")),
        "late": mock.patch("campanile.django._hold.time", **{"monotonic.side_effect": [now, now + 61]}),
    }
    with faults.get(fault, nullcontext()), transaction.atomic():
        with transaction.atomic():
            result = tasks.clean_up.enqueue()
            transaction.set_rollback(fault == "savepoint")
        transaction.set_rollback(fault == "rollback")
    is_stored = is_held(result)
    tasks.app.client.cancel_run(result.id)
    return is_stored


def held_without_autocommit():
    transaction.set_autocommit(False)
    Order.objects.create()
    results = [tasks.clean_up.enqueue()]
    transaction.commit()
    results.append(tasks.clean_up.enqueue())
    transaction.commit()
    transaction.set_autocommit(True)
    tasks.app.client.cancel_run(results[0].id)
    return list(map(is_held, results))


def releases_in_an_outage():
    with mock.patch.object(tasks.app.client, "reschedule_run", side_effect=UnreachableError("no node")) as release:
        for _ in range(2):
            with transaction.atomic():
                results = [tasks.clean_up.enqueue() for _ in range(3)]
            for result in results:
                tasks.app.client.cancel_run(result.id)
    return release.call_count


def times():
    with transaction.atomic():
        result = tasks.outlast_lease.enqueue()
    first = result.enqueued_at
    run = tasks.app.client.wait_for_run(result.id, 60)
    result.refresh()
    assert first == result.enqueued_at == datetime.fromisoformat(run["output"])
    assert first <= result.started_at == result.last_attempted_at <= result.finished_at
    assert result.worker_ids == [run["worker"]]
    return result.id


@transaction.atomic
def outbox():
    order = Order.objects.create(email="ann@example.org")
    models.Outbox.objects.create(task="unknown")
    models.Outbox.objects.create(task=tasks.send_receipt.name, payload=order.pk)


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
        *(error_of(tasks.greet.get_result, id) for id in ("r999999999", "r0", "r007", "", "a/b", other_run)),
    ]
