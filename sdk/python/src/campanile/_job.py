"""What a handler receives, and what it may raise."""

import asyncio
import json
import os
import threading
from concurrent.futures import Future
from contextlib import suppress
from datetime import datetime
from typing import Any

from ._attempt import Attempt
from ._encode import encode_json
from ._steps import Steps
from ._times import Seconds, seconds
from .types import CloudEvent, Part, StepContext

OUTPUT_BYTES = 512 * 1024
CHECKPOINT_BYTES = 64 * 1024
PROGRESS_BYTES = 1024
OUTPUT_LEVELS = 124
LONGEST_DELAY = 7 * 24 * 3600


class PermanentError(Exception):
    """Fails the run without a retry."""


class UnreadablePayload(PermanentError):
    """The payload does not fit the task's type, and its function has not started. Another worker may read it."""


class StepFailed(PermanentError):
    """A step of a durable function has failed for good. Going on to another step, or returning, makes that final."""

    def __init__(self, step: str, why: str) -> None:
        super().__init__(step, why)
        self.step = step
        self.why = why

    def __str__(self) -> str:
        return f"step {self.step!r} failed: {self.why}"


class WaitTimedOut(StepFailed):
    """No signal has come in time. Any other `StepFailed` of a wait is a rejection."""


class Parked(BaseException):
    """Releases a durable function. It is no `Exception`, so that middleware does not take it for a failure."""

    def __init__(self, delay: float = 0) -> None:
        super().__init__("the function waits")
        self.delay = delay


class RetryLater(Exception):
    """Fails the attempt. If the task allows another, it starts after `delay` seconds (at most a week)."""

    def __init__(self, message: str, delay: Seconds) -> None:
        super().__init__(message, delay)
        self.message = message
        self.delay = _checked_delay(delay)

    def __str__(self) -> str:
        return self.message


class Release(Exception):
    """Returns the run to its queue for `delay` seconds (at most a week), without counting an attempt."""

    def __init__(self, delay: Seconds = 0) -> None:
        super().__init__(delay)
        self.delay = _checked_delay(delay)


class Throttled(Release):
    """A `Release` for a service's rate limit. With a `breaker`, the other runs of its key also wait for `delay`."""

    def __init__(self, delay: Seconds) -> None:
        super().__init__(delay)


class Cancelled(Exception):
    """The handler must stop: its run was cancelled, its lease has ended, or the drain's deadline has passed."""


class Job:
    """One attempt of a run. Any thread of the worker's process may use it."""

    _steps: Steps | None = None

    def __init__(self, attempt: Attempt) -> None:
        self._attempt = attempt
        run = attempt.run
        self.payload: Any = run.get("payload")
        self.task: str = run["task"]
        self.queue: str = run["queue"]
        self.run_id: str = run["run"]
        self.attempt: int = run["attempt"]
        """Counts from 1."""
        self.fencing_token: int = run["token"]
        """Higher in each later attempt of the run."""
        self.occurrence: str = run["occurrence"]
        """The same in every attempt. Use it as the idempotency key of the run's effects."""
        self.scheduled_at: str = run["scheduled_at"]
        self.checkpoint: Any = run.get("checkpoint")
        """The last checkpoint of an earlier attempt, or None."""
        self.traceparent: str | None = run.get("traceparent")
        self.tracestate: str | None = run.get("tracestate")
        self.part: Part | None = run.get("part")
        self.event: CloudEvent | None = run.get("event")
        self.workflow: StepContext | None = run.get("workflow")
        self.step: str | None = self.workflow["step"] if self.workflow else None

    def __repr__(self) -> str:
        return f"<Job {self.run_id} of {self.task}, attempt {self.attempt}>"

    @property
    def steps(self) -> Steps:
        """The steps of a durable function."""
        if not self._steps:
            raise RuntimeError("job.steps needs a handler with durable=True, which a worker or campanile.testing runs")
        return self._steps

    @property
    def first_run_id(self) -> str:
        """The id of a durable function that its retries keep. Put this one into links, and send signals to it."""
        journal = self._attempt.run.get("journal")
        return (journal and journal.get("first_run")) or self.run_id

    @property
    def labels(self) -> dict[str, str]:
        """The labels that the job was enqueued with."""
        return dict(self._attempt.run.get("labels", {}))

    @property
    def is_last_attempt(self) -> bool:
        """Whether the task allows no further attempt. A `PermanentError` or the `deadline` can end a run earlier."""
        return bool(self._attempt.run.get("last_attempt"))

    @property
    def scheduled_time(self) -> datetime:
        """`scheduled_at` as a datetime in UTC."""
        return datetime.fromisoformat(self.scheduled_at)

    @property
    def cancelled(self) -> bool:
        """Whether the handler should stop.

        It becomes true in five cases:

        - The attempt has reached its timeout. An async handler gets `CancelledError` at once. The attempt counts as
          timed out, whatever the handler returns.
        - The run was cancelled, or the lease is lost. An async handler gets `CancelledError` after 2 s, and the
          handler's result is dropped.
        - The run was cancelled with a grace period. An async handler gets `CancelledError` 2 s before the period ends.
          The result is reported, so a return value makes the run succeed.
        - No heartbeat has succeeded for nine tenths of the lease. An async handler gets `CancelledError` at once. The
          result is dropped, and the run is retried when its lease ends.
        - The drain's deadline has passed. An async handler gets `CancelledError` after 2 s. The result is dropped, and
          the run is released.

        In the last two cases, a handler that never saw the cancellation has done all its work, so its result is
        reported.
        """
        if not self._attempt.is_cancelled():
            return False
        self._attempt.has_noticed = True
        return True

    def raise_if_cancelled(self) -> None:
        if self.cancelled:
            raise Cancelled(self._attempt.cancel_reason)

    def wait_cancelled(self, timeout: Seconds | None = None) -> bool:
        """Waits until the job is cancelled, or for `timeout` seconds. Returns `cancelled`."""
        self._check_process()
        woken = threading.Event()
        self._attempt.on_cancel.add(woken.set)
        try:
            if not self.cancelled:
                woken.wait(None if timeout is None else seconds(timeout))
        finally:
            self._attempt.on_cancel.discard(woken.set)
        return self.cancelled

    async def wait_cancelled_async(self, timeout: Seconds | None = None) -> bool:
        """Like `wait_cancelled`, without blocking the event loop."""
        self._check_process()
        loop = asyncio.get_running_loop()
        woken = asyncio.Event()

        def wake() -> None:
            # The loop may have been closed.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(woken.set)

        self._attempt.on_cancel.add(wake)
        try:
            if not self.cancelled:
                with suppress(TimeoutError):
                    async with asyncio.timeout(None if timeout is None else seconds(timeout)):
                        await woken.wait()
        finally:
            self._attempt.on_cancel.discard(wake)
        return self.cancelled

    def set_progress(self, fraction: float, data: Any = None) -> None:
        """Reports progress from 0 to 1, which the run shows within two seconds. It never waits.

        `data` is a JSON value of at most 1 KiB. Without it, the run keeps its last. Raises `ValueError` for a value
        that cannot be stored. A durable function reports nothing while it replays stored steps.
        """
        self._check_process()
        if not 0 <= fraction <= 1:
            raise ValueError(f"progress must be from 0 to 1, got {fraction}")
        encoded = None if data is None else encode_value("the progress data", data, PROGRESS_BYTES)
        if not self._attempt.is_replaying:
            self._attempt.set_progress(float(fraction), encoded)

    def log(self, *values: object, error: bool = False) -> None:
        """Adds a line to the run's log, with spaces between the values. It never waits, and never raises.

        `error` marks the line as an error. A durable function's lines are dropped while it replays stored steps.
        """
        if not self._attempt.is_replaying:
            self._attempt.write_log(" ".join(map(_text, values)), error)

    def save_checkpoint(self, value: Any) -> None:
        """Stores a JSON value for the next attempt, and waits until the cluster has it.

        Raises `Cancelled` if the timeout or the lease's end comes first, and `ValueError` for a value that cannot be
        stored.
        """
        self._check_stored(self._send_checkpoint(value).result())

    async def save_checkpoint_async(self, value: Any) -> None:
        """Like `save_checkpoint`, without blocking the event loop."""
        self._check_stored(await asyncio.wrap_future(self._send_checkpoint(value)))

    def _send_checkpoint(self, value: Any) -> Future[bool]:
        self._check_process()
        if value is None:
            raise ValueError("the checkpoint is None, which the cluster does not store")
        return self._attempt.save_checkpoint(encode_value("the checkpoint", value, CHECKPOINT_BYTES))

    def _check_stored(self, is_stored: bool) -> None:
        if not is_stored:
            self.raise_if_cancelled()
            raise Cancelled("the attempt has ended")

    def _check_process(self) -> None:
        if os.getpid() != self._attempt.process:
            raise RuntimeError("a forked process cannot use the job: only the worker's process sends heartbeats")


def _text(value: object) -> str:
    try:
        return value.decode(errors="replace") if isinstance(value, bytes | bytearray) else str(value)
    except Exception:
        return f"<unprintable {type(value).__name__}>"


def encode_value(what: str, value: object, limit: int = OUTPUT_BYTES) -> bytes:
    """Serializes an output, a checkpoint or progress data, and checks its size and depth."""
    try:
        encoded = encode_json(value)
    except (TypeError, ValueError, RecursionError) as error:
        raise ValueError(f"{what} is not JSON: {error}") from None
    if len(encoded) > limit:
        raise ValueError(f"{what} is too large: {len(encoded)} bytes as JSON, the limit is {limit}")
    if encoded.count(b"[") + encoded.count(b"{") > OUTPUT_LEVELS and _is_too_deep(json.loads(encoded)):
        raise ValueError(f"{what} is nested deeper than {OUTPUT_LEVELS} levels")
    return encoded


def _is_too_deep(value: object) -> bool:
    level = [value]
    for _ in range(OUTPUT_LEVELS):
        containers = (item for item in level if isinstance(item, dict | list))
        level = [child for item in containers for child in (item.values() if isinstance(item, dict) else item)]
    return any(isinstance(item, dict | list) for item in level)


def _checked_delay(given: Seconds) -> float:
    delay = seconds(given)
    if not delay >= 0:
        raise ValueError(f"the delay must be 0 or more seconds, got {delay}")
    return min(delay, LONGEST_DELAY)
