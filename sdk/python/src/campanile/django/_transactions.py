"""Enqueuing after a commit, and the transactions that a job leaves open."""

from collections.abc import Collection
from contextlib import suppress
from typing import Any, Unpack, overload

from django.db import Error, connections, transaction

from .._log import log
from .._steps import NO_PAYLOAD
from .._task import EnqueueOptions, Task

_IDLE = 0
"""The transaction status of libpq."""


class CommitOptions(EnqueueOptions, total=False):
    """The options of `Task.enqueue`, and those of `transaction.on_commit`."""

    using: str | None
    robust: bool


@overload
def enqueue_on_commit(task: Task[None, Any], /, **options: Unpack[CommitOptions]) -> None: ...
@overload
def enqueue_on_commit[P](task: Task[P, Any], payload: P, /, **options: Unpack[CommitOptions]) -> None: ...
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

    Unlike `Task.enqueue`, it uses no outbox, so a crash or an outage at the commit loses the job.

    Middleware sees the context variables that are set now.

    It takes the options of `Task.enqueue`, and `using` and `robust` of Django's `on_commit`. If the enqueue fails,
    `atomic()` raises after its commit, and skips later callbacks. With `robust=True`, the error is only logged.
    """
    # A test may pass a mock.
    if not hasattr(task, "prepare"):
        raise TypeError("enqueue_on_commit takes a task of @app.task(). For Django's @task, call its enqueue")
    send = task.prepare(payload, **options)

    def enqueue() -> None:
        try:
            send()
        except Exception:
            log.error("a transaction has committed, but enqueuing its job of the task %r failed", task.name)
            raise

    transaction.on_commit(enqueue, using=using, robust=robust)


def open_blocks() -> list[Any]:
    """This thread's `atomic()` blocks. Those that Django's `TestCase` puts around each test do not count."""
    blocks = (block for connection in connections.all(initialized_only=True) for block in connection.atomic_blocks)
    return [block for block in blocks if not getattr(block, "_from_testcase", False)]


def without_autocommit() -> list[Any]:
    """This thread's connections whose commits are left to the program, by `set_autocommit` or by `AUTOCOMMIT`."""
    return [
        connection
        for connection in connections.all()
        if not (connection.autocommit if connection.connection else connection.settings_dict["AUTOCOMMIT"])
    ]


def manual_transactions() -> list[Any]:
    """The connections that have uncommitted writes outside `atomic()`."""
    connected = (one for one in connections.all(initialized_only=True) if one.connection)
    return [one for one in connected if not one.autocommit and not one.in_atomic_block and _has_written(one)]


def _has_written(connection: Any) -> bool:
    if connection.vendor == "sqlite":
        return bool(connection.connection.in_transaction)
    if connection.vendor != "postgresql":
        # All that is known is whether the program has turned autocommit off, and has called `commit()`.
        return connection.settings_dict["AUTOCOMMIT"] and not connection.run_commit_hooks_on_set_autocommit_on
    if connection.connection.info.transaction_status == _IDLE:
        return False
    # A read begins a transaction too, but only a write gives it an id. A broken transaction has lost its writes.
    with suppress(Error), connection.cursor() as cursor:
        cursor.execute("SELECT txid_current_if_assigned()")
        return cursor.fetchone()[0] is not None
    return True


def roll_back(keep: Collection[Any] = ()) -> bool:
    """Ends the open blocks and manual transactions as an error would. Returns whether there were any."""
    blocks = [block for block in open_blocks() if block not in keep]
    for block in reversed(blocks):
        with suppress(Error):
            block.__exit__(Error, Error(), None)
    manual = [connection for connection in manual_transactions() if connection not in keep]
    for connection in manual:
        with suppress(Error):
            connection.rollback()
    return bool(blocks or manual)


def left_open() -> Exception:
    return RuntimeError(
        "the job left a manual transaction or an atomic() block open, so its writes there are rolled back"
    )
