import functools
import threading

from asgiref.sync import sync_to_async
from django.db import connection, transaction
from django.dispatch import receiver
from django.tasks import signals, task

from campanile._log_handler import current_job
from campanile.django import app

from .models import Order, Signal

pair = threading.Barrier(2, timeout=60)


def create_order():
    """Returns the id of its connection."""
    Order.objects.create(email="job")
    return connection.connection.info.backend_pid


async def create_order_async():
    await Order.objects.acount()
    return await sync_to_async(create_order)()


app.task("plain")(create_order)
app.task("async")(create_order_async)
app.task("wrapped")(lambda: create_order_async())


@app.task()
async def meet():
    return await sync_to_async(pair.wait)()


@app.task()
def echo(values: list[str]):
    return values


@task(priority=5)
def clean_up():
    return "clean"


@task(takes_context=True)
async def flaky(context):
    if context.attempt == 1:
        raise ValueError("not yet")
    return [context.attempt, context.task_result.id, await Order.objects.filter(pk=0).acount()]


@task
def find_order(order):
    return Order.objects.get(pk=order)


@task
def read_email(order):
    return Order.objects.get(pk=order).email


@task
def overrun():
    current_job.get().wait_cancelled()


@task(takes_context=True)
def outlast_lease(context):
    """The worker's own count of the lease ends, as in an outage, but the node still takes the result."""
    current_job.get()._attempt.is_expired = True
    return context.task_result.enqueued_at.isoformat()


@task
@transaction.atomic
def in_transaction(value):
    return value


def inject(function):
    return functools.wraps(function)(lambda *args, **kwargs: function("injected", *args, **kwargs))


@task
@inject
async def injected(value):
    return value


@task
def leak():
    transaction.atomic().__enter__()
    Order.objects.create(email="leak")


app.task("leak", retry={"max_attempts": 1})(leak.func)


@app.task(retry={"max_attempts": 1})
async def leak_async():
    await sync_to_async(leak.func)()


@task
def manual(commits=False):
    transaction.set_autocommit(False)
    Order.objects.create(email="kept" if commits else "leak")
    if commits:
        transaction.commit()
    return Order.objects.exists()


app.task("manual", retry={"max_attempts": 1})(lambda: manual.func())
app.task("manual_commit")(lambda: manual.func(commits=True))


@app.task(retry={"max_attempts": 1})
async def manual_async():
    await sync_to_async(manual.func)()


@receiver([signals.task_enqueued, signals.task_started, signals.task_finished])
def record(task_result, **_):
    Signal.objects.create(run=task_result.id, status=task_result.status)
    if task_result.args == ["Trouble"] and task_result.status != "RUNNING":
        raise RuntimeError("a broken receiver")
