"""Sends the completions of a worker's attempts until a node has answered. It runs on the heartbeat thread's event loop.

One request is in flight while nodes answer promptly. A silent request must not hold back any result. It is not
abandoned either, because on a slow link no request would ever finish.
"""

import asyncio
import time
from collections.abc import Awaitable, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

from ._attempt import Attempt, Completion, run_item
from ._completion import replace_rejected
from ._errors import (
    REJECTED_BODY,
    UNKNOWN_FIELD,
    CampanileError,
    api_error,
    is_proxys_rejection,
    is_refusal,
    is_rejected_body,
    probing,
)
from ._log_sender import LogSender
from ._settings import Settings
from .types import CompletedRun

COMPLETION_BATCH = 1000
ATTACHED_BYTES = 512 * 1024
"""Of checkpoints, progress or results in one request, unless one result is larger. The body limit is twice that."""
REQUEST_TIMEOUT = 10.0
"""A draining worker soon gives up on an unreachable cluster."""
OVERTAKE_AFTER = 0.5
"""How long later results wait for a request without a response. With the timeout, this bounds the open requests."""
REPEAT_AFTER = 2.0
"""When the results of such a request are sent again, to the next node."""
SLOW_LINK = 64 * 1024
"""In bytes a second. A large request gets the time for its upload on top, because a repeat would slow it down."""
RETRY_DELAY = 1.0


class Host(Protocol):
    """The worker's protocol."""

    @property
    def is_draining(self) -> bool: ...
    @property
    def will_carry(self) -> bool: ...
    def post_items(self, operation: str, path: str, items: list[bytes], timeout: float) -> Awaitable[list[Any]]: ...
    def note_call(self, kind: str, error: Exception | None) -> None: ...
    def on_answer(self, attempt: Attempt, answer: CompletedRun) -> None: ...
    def drop(self, attempt: Attempt, reason: str | None) -> None: ...


@dataclass(slots=True)
class _Request:
    batch: list[Attempt]
    endpoint: int
    overtake_at: float
    repeat_at: float


class CompletionSender:
    def __init__(
        self, host: Host, attempts: Mapping[tuple[str, int], Attempt], logs: LogSender, settings: Settings
    ) -> None:
        self._host = host
        self._attempts = attempts
        self._logs = logs
        self._settings = settings
        self.ready = asyncio.Event()
        self.is_healthy = False
        """A completion was accepted, and no call has failed since."""
        self._batch_limit = COMPLETION_BATCH
        self.tasks: set[asyncio.Task[None]] = set()
        self._current: asyncio.Task[None] | None = None
        """The task that sends the next request. The others end with the one that they have sent."""
        self._requests: dict[object, _Request] = {}
        """Those in flight that have not been repeated, by task."""

    def start(self) -> None:
        self._current = asyncio.create_task(self._send_batches())
        self.tasks.add(self._current)
        self._current.add_done_callback(self.tasks.discard)

    def check_silence(self, now: float) -> None:
        """The protocol's tick calls this, so that a request needs no timer."""
        is_due = any(now >= request.repeat_at for request in self._requests.values())
        if (current := self._requests.get(self._current)) and (is_due or now >= current.overtake_at):
            self.start()
        if is_due:
            # One request repeats them all.
            for request in self._requests.values():
                mark_reporting(request.batch, False)
            self._settings.turn_from(next(iter(self._requests.values())).endpoint)
            self._requests.clear()
            self.ready.set()

    def next_batch(self) -> list[Attempt]:
        """Returns as many of the attempts that can be reported as one request takes."""
        batch: list[Attempt] = []
        budget = ATTACHED_BYTES
        awaited = self._logs.awaited
        for attempt in self._attempts.values():
            # The cluster rejects a checkpoint that arrives after the completion.
            if attempt.completion is None or attempt.checkpoints or attempt.is_reporting or attempt in awaited:
                continue
            size = sum(map(len, attempt.completion.fields.values())) + len(attempt.new_progress)
            if size <= budget or not batch:
                budget -= size
                batch.append(attempt)
                if len(batch) == self._batch_limit:
                    break
        return batch

    def take_answer(self, attempt: Attempt, answer: CompletedRun) -> None:
        if attempt.completion is None:
            # The answer to another copy of the completion came first.
            return
        self.is_healthy = answer["status"] == 200
        if _may_pass(answer):
            attempt.may_be_carried = False
            return
        is_rejected = answer["status"] in REJECTED_BODY
        if is_rejected and attempt.new_progress:
            # Losing the progress is better than losing the result.
            attempt.settled_progress = attempt.new_progress
            return
        if is_rejected and (replacement := replace_rejected(attempt.completion, answer.get("detail"))):
            if attempt.completion.result == "succeed":
                attempt.failed_with = replacement
            attempt.completion = replacement
            return
        self._host.on_answer(attempt, answer)

    async def _send_batches(self) -> None:
        task = asyncio.current_task()
        while self._current is task:
            batch = [one for one in self.next_batch() if not (one.may_be_carried and self._host.will_carry)]
            if not batch:
                self.ready.clear()
                await self.ready.wait()
                continue
            try:
                await self._send(task, batch)
                self._host.note_call("completion", None)
            except Exception as error:
                self._host.note_call("completion", error)
                await asyncio.sleep(RETRY_DELAY)
        self.ready.set()

    async def _send(self, task: object, batch: list[Attempt]) -> None:
        sent = [attempt.completion for attempt in batch]
        try:
            answers = await self._post(task, batch)
        except CampanileError as error:
            if not (unchanged := _unchanged(batch, sent)):
                return
            if not is_rejected_body(error):
                self._drop_expired(unchanged, is_refusal(error))
                raise
            if len(batch) > 1:
                self._batch_limit = len(batch) // 2
                return
            answers = [{"status": error.status, "detail": str(error)}]
        self._batch_limit = COMPLETION_BATCH
        for attempt, completion, answer in zip(batch, sent, answers, strict=True):
            if attempt.completion == completion:
                self.take_answer(attempt, answer)
        if refused := next(filter(_may_pass, answers), None):
            self._drop_expired(batch, is_refused=True)
            raise CampanileError(f"run {refused['run']}: {api_error(refused, refused['status'])}")

    async def _post(self, task: object, batch: list[Attempt]) -> list[Any]:
        items = completion_items(batch)
        now = time.monotonic()
        size = sum(map(len, items))
        # Large requests side by side would fill a slow link, until they and the heartbeats all time out.
        overtake_at = now + OVERTAKE_AFTER + size / SLOW_LINK
        self._requests[task] = _Request(batch, self._settings.preferred, overtake_at, now + patience(size))
        mark_reporting(batch, True)
        try:
            timeout = min(self._settings.timeout, REQUEST_TIMEOUT)
            try:
                return await self._host.post_items("complete", "completions", items, timeout)
            except CampanileError as error:
                if not is_proxys_rejection(error):
                    raise
            with probing():
                await self._host.post_items("complete", "completions", [], timeout)
            return await self._host.post_items("complete", "completions", items, timeout)
        finally:
            if self._requests.pop(task, None):
                mark_reporting(batch, False)

    def _drop_expired(self, failed: list[Attempt], is_refused: bool) -> None:
        """A refusal may end in a moment, as when a permission takes effect, so each result has all of its lease.

        Otherwise it waits even longer, because a new leader renews the leases after an outage.
        """
        now = time.monotonic()
        is_final = is_refused or self._host.is_draining
        unsent = [attempt for attempt in self._attempts.values() if not attempt.is_reporting]
        for attempt in failed + unsent:
            if attempt.completion is not None and now >= attempt.expires_at and (is_final or attempt.is_lost):
                # If the run has ended, this completion may have ended it.
                attempt.is_dead = None
                self._host.drop(attempt, "no node accepted it in time")


def patience(size: int) -> float:
    """How long a request with this many bytes of results may be silent before it is repeated."""
    return REPEAT_AFTER + size / SLOW_LINK


def completion_items(attempts: list[Attempt]) -> list[bytes]:
    return [run_item(one.run, one.completion.encode() + one.new_progress) for one in attempts if one.completion]


def mark_reporting(attempts: list[Attempt], is_reporting: bool) -> None:
    for attempt in attempts:
        attempt.is_reporting = is_reporting


def _may_pass(answer: CompletedRun) -> bool:
    """Whether a refused completion may be accepted later: once a permission takes effect, or the node is upgraded."""
    return answer["status"] == 403 or answer.get("code") == UNKNOWN_FIELD


def _unchanged(batch: list[Attempt], sent: list[Completion | None]) -> list[Attempt]:
    """The answer to a repeat may have ended an attempt, or replaced its completion."""
    return [attempt for attempt, completion in zip(batch, sent, strict=True) if attempt.completion == completion]
