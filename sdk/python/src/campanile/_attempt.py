"""The state of one claimed run, which its handler and the heartbeat thread share. This module does no I/O.

The cluster counts a lease from the arrival of a heartbeat, the worker from its sending. The lease therefore expires on
the worker first, however long the request or the response was delayed.
"""

import asyncio
import math
import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import Context
from typing import Any, Literal, NamedTuple

from ._encode import encode_json
from ._log_buffer import LogBuffer
from ._times import seconds
from .types import ClaimedRun

MIN_HEARTBEAT_INTERVAL = 0.25
"""Near a lease's limit each renewal grants a shorter lease, which must not speed up heartbeats without limit."""
INTERRUPT_DELAY = 2.0
"""How long a cancelled async handler has to end by itself, and at the end of a grace period to clean up."""
SHORTEST_LEASE = 1.0
"""The cluster grants less only just before the lease's limit, such as the run's deadline."""

type Failure = Literal["error", "refused", "unknown", "stopped"]
"""What a failure says about the work: its own code failed, it never began, it may have had its effect, or the SDK ended
its function for good."""


def timeout_reason(timeout: float) -> str:
    return f"the attempt has reached its timeout of {timeout:g} s"


def run_item(run: ClaimedRun, fields: bytes = b"") -> bytes:
    """Returns the run's item in a request. `fields` is empty, or JSON members after a comma."""
    return b'{"run":"%b","token":%d%b}' % (run["run"].encode(), run["token"], fields)


class Completion(NamedTuple):
    result: str
    fields: dict[str, bytes] = {}  # noqa: RUF012
    """The other members of its item, each as JSON."""

    def encode(self) -> bytes:
        members = [b',"%b":%b' % (name.encode(), value) for name, value in self.fields.items()]
        return b',"result":"%b"%b' % (self.result.encode(), b"".join(members))

    def to_json(self) -> list[Any]:
        return [self.result, {name: value.decode() for name, value in self.fields.items()}]

    @classmethod
    def from_json(cls, value: list[Any]) -> Completion:
        result, fields = value
        return cls(result, {name: text.encode() for name, text in fields.items()})

    def adding(self, **fields: object) -> Completion:
        return self._replace(fields=self.fields | {name: encode_json(value) for name, value in fields.items()})


class Attempt:
    """The worker holds it from its claim until its completion has been sent, or dropped."""

    log: LogBuffer | None = None
    """Made for the first line."""
    timeout = math.inf
    """The task's, which the worker enforces. The lease outlasts it, so that no retry starts beside the handler."""
    times_out_at = math.inf
    has_overrun = False
    """The handler still ran at `times_out_at`, so the attempt is reported as timed out whatever it returns."""
    has_timed_out = False
    """It has overrun, or its lease has ended at its limit."""
    may_be_carried = True
    """False once its completion was refused. Each claim that carried it again would take another run for its slot."""
    failure: Failure = "refused"
    """What a failure would say now. It is not kept in the error, which middleware may replace."""
    failed_with: Completion | None = None
    """The failure as it first was. If its body is rejected, the cluster gets less of it."""
    error: BaseException | None = None
    """What the handler has raised in this process, unless it was asked to stop."""
    context: Context | None = None
    """The handler's, in which that error is logged."""
    has_grace = False
    """The run was cancelled with a grace period."""
    is_dead: bool | None = None
    """Whether the run has failed for good with this attempt. It is known once a heartbeat has found the lease gone."""
    verdict_until = math.inf
    """How long an attempt whose result is dropped waits for that heartbeat."""
    is_reported_dead = False
    on_accepted: Callable[[str | None], None] | None = None
    """Gets the run's state if a node accepts the completion. A pool's process never calls it."""
    is_replaying = False
    """A durable function runs the code before a stored step, whose lines and progress an earlier claim has reported."""
    progress: float | None = None
    progress_data: bytes | None = None
    _progress_fields = b""
    """Both, as JSON members after a comma."""
    settled_progress = b""
    """The members that a node has stored or rejected. It is empty while the outcome of a heartbeat is unknown."""

    def __init__(
        self,
        run: ClaimedRun,
        sent_at: float,
        lease: float,
        request_heartbeat: Callable[[], None],
        on_lines: Callable[[Attempt, LogBuffer], None] = lambda *_: None,
    ) -> None:
        self.run = run
        self.process = os.getpid()
        self.started_at = sent_at
        self.renew(sent_at, lease)
        self.completion: Completion | None = None
        """What to report, from the handler's end until a node has answered."""
        self.ended_at = math.inf
        """When the handler ended."""
        self.is_reporting = False
        """A request with its completion is in flight, and is not yet to be repeated."""
        self.task: asyncio.Task[Any] | None = None
        self.thread: int | None = None
        """The thread that runs the handler."""
        self.is_confirmed = True
        """A run that the worker returns unstarted gets no heartbeat, after which it would count as started."""

        self.cancel_reason: str | None = None
        self.interrupt_at = math.inf
        self.has_noticed = False
        """The handler knows that it is cancelled, so it may have stopped early."""
        self.lost_at = math.inf
        self.is_expired = False
        """The lease has ended by the worker's own count, even if a later heartbeat renewed it."""
        self.is_overdue = False
        """The drain's deadline has passed."""
        self.holds_up_drain = False
        self.on_cancel: set[Callable[[], object]] = set()

        self.checkpoints: list[tuple[bytes, Future[bool]]] = []
        """Checkpoints that the cluster has not acknowledged, oldest first. Only the last needs to be sent."""
        self._checkpoint_lock = threading.Lock()
        self._takes_checkpoints = True
        self._request_heartbeat = request_heartbeat
        self._on_lines = on_lines

    def __str__(self) -> str:
        return f"run {self.run['run']} ({self.run['task']}, attempt {self.run['attempt']})"

    @property
    def is_lost(self) -> bool:
        """The cluster no longer accepts a completion."""
        return self.lost_at < math.inf

    @property
    def has_expired_as_last(self) -> bool:
        """The lease of the last attempt that the task allows has run out."""
        is_counted = self.is_confirmed and not self.has_grace
        return is_counted and self.is_expired and bool(self.run.get("last_attempt"))

    def renew(self, sent_at: float, lease: float) -> None:
        self.lease = lease
        # Two heartbeats may fail before the lease ends.
        self.heartbeat_at = sent_at + max(lease / 3, MIN_HEARTBEAT_INTERVAL)
        # Timers fire late, and a handler needs time to stop.
        self.expires_at = sent_at + lease * 0.9

    def start_timeout(self, timeout: float) -> None:
        self.timeout = timeout
        self.times_out_at = time.monotonic() + timeout

    def is_cancelled(self) -> bool:
        """Reads the clock itself, because a handler may be the first thread to run after a suspension."""
        now = time.monotonic()
        if now >= self.times_out_at and not self.has_overrun and self.ended_at == math.inf:
            self.has_overrun = self.has_timed_out = True
            self.cancel(timeout_reason(self.timeout), 0)
        if not self.is_expired and now >= self.expires_at:
            self.is_expired = True
            self.cancel(self.cancel_reason or self._why_expired(), 0)
        return self.is_expired or self.has_overrun or self.cancel_reason is not None

    def has_lease_ended(self) -> bool:
        return self.is_cancelled() and (self.is_lost or self.is_expired)

    def _why_expired(self) -> str:
        """No lease reaches beyond the run's deadline, so the last one shows how long the attempt had."""
        lasted = self.expires_at + self.lease * 0.1 - self.started_at
        limit = seconds(self.run.get("times_out_in") or math.inf)
        if self.lease >= SHORTEST_LEASE and limit > lasted + 0.5:
            return "the lease has expired"
        self.has_timed_out = True
        # The cluster began to count a little earlier.
        return timeout_reason(math.ceil(lasted) if lasted % 1 > 0.7 else round(lasted + 0.03, 1))

    def cancel(self, reason: str, interrupt_in: float = INTERRUPT_DELAY) -> None:
        self.cancel_reason = self.cancel_reason or reason
        self.interrupt_at = min(self.interrupt_at, time.monotonic() + interrupt_in)
        for notify in self.on_cancel.copy():
            notify()

    def lose(self, reason: str) -> None:
        self.lost_at = min(self.lost_at, time.monotonic())
        self.cancel(reason)
        self.refuse_checkpoints()

    @property
    def new_progress(self) -> bytes:
        """The members for the next heartbeat or the completion, if the cluster may not have them."""
        fields = self._progress_fields
        return b"" if fields == self.settled_progress else fields

    def set_progress(self, fraction: float, data: bytes | None) -> None:
        self.progress = fraction
        fields = b',"progress":%.3f' % fraction
        if data:
            self.progress_data = data
        if self.progress_data:
            fields += b',"progress_data":' + self.progress_data
        if fields != self._progress_fields:
            self._progress_fields = fields
            self._on_progress(data)

    def _on_progress(self, data: bytes | None) -> None:
        """The protocol's tick finds the change."""

    def write_log(self, text: str, is_error: bool) -> None:
        """Adds a line, unless the handler has ended or this is a forked process."""
        if self.ended_at < math.inf or os.getpid() != self.process:
            return
        # Of two threads that write the first line, both get the same buffer.
        log = self.log or vars(self).setdefault("log", LogBuffer())
        if log.write(text if text.endswith("\n") else text + "\n", is_error):
            self._on_lines(self, log)

    def save_checkpoint(self, checkpoint: bytes) -> Future[bool]:
        """Returns whether the cluster stored the checkpoint, as a future that its waiter cannot cancel."""
        stored: Future[bool] = Future()
        stored.set_running_or_notify_cancel()
        with self._checkpoint_lock:
            if self._takes_checkpoints:
                self.checkpoints.append((checkpoint, stored))
                self._on_checkpoint(checkpoint)
            else:
                stored.set_result(False)
        return stored

    def _on_checkpoint(self, checkpoint: bytes) -> None:
        self._request_heartbeat()

    def settle_checkpoints(self, count: int, result: bool | Exception) -> None:
        """Wakes the waiters of the `count` oldest checkpoints."""
        with self._checkpoint_lock:
            settled = self.checkpoints[:count]
            self.checkpoints = self.checkpoints[count:]
        for _, stored in settled:
            if isinstance(result, Exception):
                stored.set_exception(result)
            else:
                stored.set_result(result)

    def refuse_checkpoints(self) -> None:
        with self._checkpoint_lock:
            self._takes_checkpoints = False
        if self.checkpoints:
            self.settle_checkpoints(len(self.checkpoints), False)
