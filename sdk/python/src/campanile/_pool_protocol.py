"""The worker protocol for a pool of processes, which can stop a handler and must not idle during each commit.

While jobs are short, a claim takes more runs than there are idle processes. A run that waits for one must never get a
heartbeat: without it the cluster counts no attempt, even if the worker dies. So a short job that may be repeated starts
under the lease of its claim, and gets its first heartbeat only if it lasts. All others are confirmed as they start.
"""

import asyncio
import time
from collections import deque
from contextlib import suppress
from typing import Any

from ._attempt import Attempt, Completion, timeout_reason
from ._completion import DECLINE, failure_completion
from ._encode import encode_json
from ._errors import CampanileError
from ._handlers import Handler
from ._pool import PoolOptions, ProcessPool
from ._protocol import CLAIM_WAIT, Protocol
from ._times import duration, seconds
from .types import BeatenRun, Claimed, ClaimedRun

GRACE = "5s"
"""The lease outlasts the timeout by this much, so the timeout can count from the handler's start."""
SHORT_JOB = 0.02
AHEAD_SECONDS = 0.04
"""The worker claims ahead as many runs as it has finished short jobs in this time."""
MAX_AHEAD = 256
HOLD_SECONDS = 0.1
"""A run that has found no process in this time returns to its place in the queue."""
WATCH_AFTER = 0.2
"""A worker that has made no claim for this long opens one without room, to hear of cancellations."""
HEARTBEAT_INTERVAL = 1.0
"""Bounds the delay of a cancellation that no claim has reported."""


class PoolProtocol(Protocol):
    def __init__(self, options: PoolOptions, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._executor = self._pool = ProcessPool(
            options, self._concurrency, self._claim["queues"], self._on_exit, self._slot_freed.set
        )
        self._short_tasks: set[str] = set()
        """Those whose last job was short."""
        self._short_exits: deque[float] = deque(maxlen=MAX_AHEAD)
        self._timeouts: dict[Attempt, float] = {}
        self._has_open_claim = False
        self._watch: asyncio.Task[None] | None = None

    async def run(self) -> None:
        try:
            await super().run()
        finally:
            self._stop_watch()
            await self._pool.close()

    def _check_deadlines(self) -> None:
        super()._check_deadlines()
        now = time.monotonic()
        for attempt, timeout in self._timeouts.items():
            if now >= attempt.started_at + timeout:
                reason = timeout_reason(timeout)
                self._pool.kill(attempt, reason, failure_completion(reason, "timed_out"))
        if self._control.drain_until is None:
            self._pool.fill()
        self._control.has_handlers = self._pool.is_working
        if self._executing and not (self._has_open_claim or self._watch) and now >= self._claimed_at + WATCH_AFTER:
            self._watch = asyncio.create_task(self._watch_cancellations())

    async def _watch_cancellations(self) -> None:
        request = {**self._claim, **self._newer_fields(), "busy": "no process is free", "wait": duration(CLAIM_WAIT)}
        # Heartbeats report an outage.
        with suppress(CampanileError):
            while True:
                self._heartbeat_due.set()
                claimed = await self._sender.send(self._call("claim", "claims", encode_json(request), CLAIM_WAIT))
                if not claimed.get("cancelled") and claimed.get("order") == "drain":
                    return self._obey_drain()

    def _stop_watch(self) -> None:
        if self._watch:
            self._watch.cancel()
            self._watch = None

    def _newer_fields(self) -> dict[str, object]:
        return {**super()._newer_fields(), "grace": GRACE}

    def _free_slots(self, carried: int) -> int:
        unreported = len(self._attempts) - len(self._pool.busy) - carried
        if (free := len(self._pool.idle) - max(unreported, 0)) <= 0:
            return 0
        since = time.monotonic() - AHEAD_SECONDS
        while self._short_exits and self._short_exits[0] < since:
            self._short_exits.popleft()
        return min(free + (len(self._short_exits) if self._full_claims else 0), 1000)

    async def _wait_for_slots(self) -> list[Attempt]:
        carried = await super()._wait_for_slots()
        self._stop_watch()
        return carried

    async def _claim_alone(self, request: dict[str, object], wait: float) -> Claimed | None:
        self._completion_ready.set()
        self._has_open_claim = True
        try:
            return await super()._claim_alone(request, wait)
        finally:
            self._has_open_claim = False

    async def _begin(self, work: list[tuple[ClaimedRun, Handler]], claimed: Claimed) -> None:
        timeouts = dict(zip((run["run"] for run in claimed["runs"]), claimed.get("timeouts", ()), strict=False))
        beat_within = seconds(claimed["beat_within"])
        is_ahead = len(work) > len(self._pool.idle) and bool(timeouts)
        # A new run may have the key of a running one that was cancelled, so those are checked first.
        unchecked = list(self._executing.values())
        if unchecked and is_ahead:
            await self._confirm([], beat_within, unchecked)
            unchecked = []
        waiting = deque(work)
        hold_until = time.monotonic() + HOLD_SECONDS
        # uvloop's timers can fire early.
        timer = self._loop.call_later(HOLD_SECONDS * 1.1, self._slot_freed.set)
        while waiting and self._control.drain_until is None and time.monotonic() < hold_until:
            if not self._pool.idle:
                await self._wait(self._slot_freed, will_carry=True)
                continue
            if is_ahead and (attempt := self._without_heartbeat(waiting[0][0], beat_within)):
                starting = [(attempt, waiting.popleft()[1])]
            else:
                self._completion_ready.set()
                turn = [waiting.popleft() for _ in range(min(len(waiting), len(self._pool.idle)))]
                starting = await self._confirm(turn, beat_within, unchecked)
                for attempt, _ in starting:
                    attempt.heartbeat_at = min(attempt.heartbeat_at, attempt.started_at + HEARTBEAT_INTERVAL)
            await self._pool.wait_for_kills()
            for attempt, _ in starting:
                if timeout := timeouts.get(attempt.run["run"]):
                    attempt.started_at = time.monotonic()
                    self._timeouts[attempt] = seconds(timeout)
            self._start(starting)
        timer.cancel()
        for run, _ in waiting:
            self._give_back(run, claimed, DECLINE)

    def _without_heartbeat(self, run: ClaimedRun, beat_within: float) -> Attempt | None:
        now = time.monotonic()
        lease = min(seconds(run["expires_in"]), beat_within)
        if run["task"] not in self._short_tasks or not _may_repeat(run) or now >= self._claimed_at + lease / 3:
            return None
        attempt = Attempt(run, self._claimed_at, lease, self._request_heartbeat, self._logs.post)
        attempt.heartbeat_at = now + SHORT_JOB
        return attempt

    def _on_heartbeat(self, attempt: Attempt, checkpoint_count: int, result: BeatenRun, sent_at: float) -> None:
        super()._on_heartbeat(attempt, checkpoint_count, result, sent_at)
        attempt.heartbeat_at = min(attempt.heartbeat_at, sent_at + HEARTBEAT_INTERVAL)
        self._pool.renew(attempt)

    def _on_exit(self, attempt: Attempt, completion: Completion) -> None:
        now = time.monotonic()
        has_timeout = self._timeouts.pop(attempt, None)
        is_short = now < attempt.started_at + SHORT_JOB and completion.result == "succeed"
        if is_short and has_timeout and _may_repeat(attempt.run):
            self._short_tasks.add(attempt.run["task"])
            self._short_exits.append(now)
            # Its completion will probably make the heartbeat needless.
            attempt.heartbeat_at += HOLD_SECONDS
        else:
            self._short_tasks.discard(attempt.run["task"])
        self._exits.append((attempt, completion))
        self._collect_exits()
        self._slot_freed.set()


def _may_repeat(run: ClaimedRun) -> bool:
    """Whether an uncounted start is harmless. A workflow undoes only steps that it knows to have started.

    An `at_most_once` attempt is always the last. A node that does not send `times_out_in` marks no last attempt.
    """
    return "times_out_in" in run and not run.get("last_attempt") and not run.get("workflow")
