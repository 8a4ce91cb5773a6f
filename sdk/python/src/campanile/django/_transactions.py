"""Enqueuing inside a database transaction, and the transactions that a job leaves open."""

from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Any, TypeVar, overload

from django.db import Error, connections, transaction
from typing_extensions import Unpack

from .. import EnqueueCall
from .._log import log
from .._steps import NO_PAYLOAD
from .._task import EnqueueOptions, Task

P = TypeVar("P")

_DJANGO_FORM = "transaction.on_commit(partial(task.enqueue, …))"
_warned: set[str] = set()


class CommitOptions(EnqueueOptions, total=False):
    """The options of `Task.enqueue`, and those of `transaction.on_commit`."""

    using: str | None
    robust: bool


@overload
def enqueue_on_commit(task: Task[None, Any], /, **options: Unpack[CommitOptions]) -> None: ...
@overload
def enqueue_on_commit(task: Task[P, Any], payload: P, /, **options: Unpack[CommitOptions]) -> None: ...
def enqueue_on_commit(
    task: Task[Any, Any],
    payload: Any = NO_PAYLOAD,
    /,
    *,
    using: str | None = None,
    robust: bool = False,
    **options: Any,
) -> None:
    """Checks and copies the payload now, and enqueues it once the transaction has committed, or at once without one.

    Middleware sees the context variables that are set now.

    It takes the options of `Task.enqueue`, and `using` and `robust` of Django's `on_commit`. If the enqueue fails,
    `atomic()` raises after its commit, and skips later callbacks. With `robust=True`, the error is only logged.
    """
    # A test may pass a mock.
    if not hasattr(task, "prepare"):
        raise TypeError(f"enqueue_on_commit takes a task of @app.task(). For Django's @task, use {_DJANGO_FORM}")
    send = task.prepare(payload, **options)

    def enqueue() -> None:
        try:
            send()
        except Exception:
            log.error("a transaction has committed, but enqueuing its job of the task %r failed", task.name)
            raise

    transaction.on_commit(enqueue, using=using, robust=robust)


def warn_in_transaction(call: EnqueueCall) -> Iterator[None]:
    if call.task not in _warned and open_blocks():
        warn_once(call.task, "its job may start before the commit, and runs after a rollback")
    yield


def warn_once(task: str, effect: str) -> None:
    if task not in _warned:
        _warned.add(task)
        log.warning(
            "the task %r is enqueued inside atomic(): %s. "
            "Use campanile.django.enqueue_on_commit(task, payload) or, for Django's @task, %s",
            *(task, effect, _DJANGO_FORM),
        )


def open_blocks() -> list[Any]:
    """This thread's `atomic()` blocks. Those that Django's `TestCase` puts around each test do not count."""
    blocks = (block for connection in connections.all(initialized_only=True) for block in connection.atomic_blocks)
    return [block for block in blocks if not getattr(block, "_from_testcase", False)]


def roll_back(keep: Collection[Any] = ()) -> bool:
    """Ends the open blocks as an error would. Returns whether there were any."""
    blocks = [block for block in open_blocks() if block not in keep]
    for block in reversed(blocks):
        with suppress(Error):
            block.__exit__(Error, Error(), None)
    return bool(blocks)


def left_open() -> Exception:
    return RuntimeError("the job left an atomic() block open, so its writes in that block are rolled back")
