"""Tells the application how each attempt has ended: a warning for a failure, and an error if its run is dead.

Only the cluster knows whether a run gets another attempt, so a report follows a node's answer. Log handlers may send
mail or inspect the frames of an exception, so they must never run on the heartbeat thread while it holds leases.
"""

import asyncio
import json
import logging
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from functools import partial

from ._attempt import Attempt
from ._log import log

DEAD_STATES = ("failed", "timed_out")
MAX_WAITING = 100
"""With this many reports to write, the worker stops claiming."""


class Reports:
    def __init__(self, submit: Callable[[Callable[[], None]], None], on_written: Callable[[], None]) -> None:
        """`submit` runs a function on a handler's thread. `on_written` is called when no report is left."""
        self._loop = asyncio.get_running_loop()
        self._submit = submit
        self._on_written = on_written
        self._waiting: deque[Callable[[], object]] = deque()
        self.is_writing = False

    @property
    def is_full(self) -> bool:
        return len(self._waiting) >= MAX_WAITING

    def accepted(self, attempt: Attempt, state: str | None) -> None:
        """A node has accepted the attempt's completion, which has left the run in this state."""
        if attempt.on_accepted:
            self._add(partial(attempt.on_accepted, state))
        failure = _field(attempt, "error")
        if state in DEAD_STATES:
            self._log_dead(attempt, failure or attempt.cancel_reason or "it was released, and may start only once")
        elif attempt.failed_with and "unreadable" in attempt.failed_with.fields:
            message = "the worker cannot read the payload of %s, which fails unless another can: %s"
            self._add(partial(log.warning, message, str(attempt), failure))
        elif failure and not (state == "cancelled" and attempt.has_noticed):
            self._log_failed(attempt, failure)

    def untaken(self, attempt: Attempt, messages: int) -> None:
        """A durable function has succeeded without taking all the messages that their senders saw acknowledged."""
        message = "run %s (%s) has succeeded, but no wait has taken %s of its messages"
        self._add(partial(log.warning, message, attempt.run["run"], attempt.run["task"], messages))

    def lost(self, attempt: Attempt) -> None:
        """The cluster has ended an attempt whose handler still runs, and may never end."""
        if attempt.is_dead:
            self._log_dead(attempt, attempt.cancel_reason)
        elif attempt.has_timed_out:
            self._log_failed(attempt, attempt.cancel_reason)

    def dropped(self, attempt: Attempt, reason: str | None) -> None:
        """The handler has ended, and no node is known to have accepted its completion."""
        if attempt.is_dead and not attempt.is_reported_dead:
            self._log_dead(attempt, reason)
        elif attempt.is_dead is None and attempt.has_expired_as_last and not attempt.is_reported_dead:
            self._log(logging.ERROR, attempt, "the result of %s is dropped, and no attempt is left: %s", reason)
        else:
            self._log(logging.WARNING, attempt, "the result of %s is dropped: %s", reason)

    def write(self) -> None:
        with suppress(IndexError):
            while True:
                report = self._waiting.popleft()
                # A broken log filter must not hold up the other reports.
                with suppress(Exception):
                    report()

    def _log_failed(self, attempt: Attempt, cause: str | None) -> None:
        self._log(logging.WARNING, attempt, "%s failed: %s", cause)

    def _log_dead(self, attempt: Attempt, cause: str | None) -> None:
        attempt.is_reported_dead = True
        self._log(logging.ERROR, attempt, "%s failed for good: %s", cause)

    def _log(self, level: int, attempt: Attempt, template: str, cause: str | None) -> None:
        # Error trackers group the records that have no exception by their template, so it names the task.
        task = attempt.run["task"].replace("%", "%%")
        template = template % (f"run %s ({task}, attempt %d)", "%s")
        error = attempt.error
        context = attempt.context or Context()
        # Both refer to the attempt, and such a cycle would keep the handler's variables in memory.
        attempt.error = attempt.context = None
        if not error and (attempt.has_timed_out or not attempt.has_noticed):
            # A process of the pool has raised the exception, or this shows where a timeout has stopped the handler.
            detail = _field(attempt, "stack") or _field(attempt, "error")
            if detail and detail != cause:
                cause = f"{cause}\n{detail.rstrip()}"
        values = (attempt.run["run"], attempt.run["attempt"], cause)
        self._add(partial(context.run, log.log, level, template, *values, exc_info=error))

    def _add(self, report: Callable[[], object]) -> None:
        self._waiting.append(report)
        if not self.is_writing:
            self.is_writing = True
            self._submit(self._write_on_thread)

    def _write_on_thread(self) -> None:
        try:
            self.write()
        finally:
            # After an abort, the loop is closed.
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._after_writing)

    def _after_writing(self) -> None:
        self.is_writing = bool(self._waiting)
        if self.is_writing:
            self._submit(self._write_on_thread)
        else:
            self._on_written()


def _field(attempt: Attempt, name: str) -> str | None:
    encoded = attempt.failed_with.fields.get(name) if attempt.failed_with else None
    return str(json.loads(encoded)) if encoded else None
