"""Stores a job of Django's tasks API inside a transaction, and makes it due at the commit.

The API returns the job's id at once, so the job cannot wait in this process. It is stored with a delay instead, which
the commit takes back. Whatever fails after that, the job is only late, and never lost.
"""

import math
import threading
import time
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from django.db import connections

from .._client import Client
from .._errors import ApiError, CampanileError
from .._log import log
from .._task import Task
from .._times import aware, seconds
from ..types import RescheduleRequest, Triggered
from ._transactions import manual_transactions, warn_once

HOLD_SECONDS = 60.0
_outage = threading.local()
"""Its `at` is when this thread has last failed to reach the cluster at a commit."""


def enqueue(task: Task[Any, Any], payload: Any, **options: Any) -> Triggered:
    """Like `Task.enqueue`. Middleware sees the job as its caller has asked for it."""
    encoded, client = task._checked(payload), task._clients.client
    may_be_held = _may_be_held(task.definition) and client._stores_jobs
    is_manual = may_be_held and bool(manual_transactions())
    # Django has no hook for a manual commit, so nothing takes the delay back.
    databases = _open_transactions() if may_be_held and not is_manual else []
    if is_manual:
        warn_once(task.name, f"its job is held for {HOLD_SECONDS:g} s, and runs even after a rollback", is_manual)
    elif databases:
        warn_once(task.name, "its job runs even after a rollback", is_manual)
    with task._around_one(encoded, options) as (call, arguments):
        job = _store_held(client, task.name, arguments, databases) if databases or is_manual else None
        job = job or client.trigger(task.name, **arguments)
        call.runs = [job["run"]]
        return job


def _may_be_held(task: Mapping[str, Any]) -> bool:
    """A delayed job takes its `dedup` key, and its place in an order, only when it is due."""
    return not task.get("dedup") and not (task.get("concurrency") or {}).get("ordered")


def _open_transactions() -> list[Any]:
    """The connections that are about to commit. Those of a `TestCase` never do."""
    return [
        connection
        for connection in connections.all(initialized_only=True)
        if connection.atomic_blocks and not getattr(connection.atomic_blocks[0], "_from_testcase", False)
    ]


def _store_held(client: Client, task: str, arguments: dict[str, Any], databases: list[Any]) -> Triggered | None:
    """Returns None if the job is to be stored as it is."""
    at, delay = arguments.get("at"), seconds(arguments.get("delay") or 0)
    if (_seconds_until(at) if at else delay) >= HOLD_SECONDS:
        return None
    sent_at = time.monotonic()
    delayed: dict[str, Any] = {**arguments, "at": None, "delay": HOLD_SECONDS}
    try:
        job = client.trigger(task, **delayed)
    except ApiError as error:
        if error.code == "quota_exceeded":
            return None
        raise
    uncommitted = len(databases)

    def on_commit() -> None:
        nonlocal uncommitted
        uncommitted -= 1
        # One failed release is enough for all the jobs that were stored before it.
        if not uncommitted and sent_at >= getattr(_outage, "at", -math.inf):
            held = time.monotonic() - sent_at
            _release(client, task, job["run"], {"at": at} if at else {"delay": max(delay - held, 0)}, held)

    for connection in databases:
        connection.on_commit(on_commit, robust=True)
    return job


def _seconds_until(at: object) -> float:
    """Middleware may give a time as text, which is left to the cluster."""
    return (aware(at) - datetime.now(UTC)).total_seconds() if isinstance(at, datetime) else math.inf


def _release(client: Client, task: str, run: str, due: RescheduleRequest, held: float) -> None:
    if held >= HOLD_SECONDS:
        message = "run %s (%s) was not held beyond %g s, and may have started before its transaction committed"
        return log.warning(message, run, task, HOLD_SECONDS)
    try:
        client.reschedule_run(run, due)
    except CampanileError as error:
        # Somebody has cancelled the job, or has made it due.
        if error.code not in ("run_live", "run_finished"):
            message = "run %s (%s) is stored, but may start up to %g s late: making it due at the commit failed: %s"
            if error.retryable:
                _outage.at = time.monotonic()
                message += ". The later jobs of this commit keep their delay too"
            log.warning(message, run, task, HOLD_SECONDS, error)
