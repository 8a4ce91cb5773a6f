"""What the tests do inside the web server."""

import sys
from contextlib import suppress
from datetime import datetime

from asgiref.sync import async_to_sync
from django.db import transaction
from django.test import override_settings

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
