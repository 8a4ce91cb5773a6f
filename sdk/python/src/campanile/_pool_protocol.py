"""The worker protocol for a pool of processes, which can stop a handler and must not idle during each commit.

While jobs are short, a claim takes more runs than there are idle processes, and one heartbeat confirms them. A run that
the worker's death would then fail must not be confirmed before a process is free for it, so such a claim has no
`confirm`.
"""

import asyncio
import math
import time
from collections import deque
from contextlib import suppress
from typing import Any

from ._attempt import Attempt, Completion
from ._completion import DECLINE
from ._encode import encode_json
from ._errors import CampanileError
from ._handlers import Handler
from ._pool import PoolOptions, ProcessPool
from ._protocol import CLAIM_WAIT, Protocol, timeouts_of
from ._times import duration, seconds
from .types import BeatenRun, Claimed, ClaimedRun

GRACE = "5s"
"""How long the lease outlasts a timeout or a cancel. It covers the kill and the report, because no process hangs."""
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
        self._claim["grace"] = GRACE
        self._executor = self._pool = ProcessPool(
            options,
            self._concurrency,
            self._claim["worker"],
            self._claim["queues"],
            self._on_exit,
            self._slot_freed.set,
        )
        self._short_exits: deque[float] = deque(maxlen=MAX_AHEAD)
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
        if self._control.drain_until is None:
            self._pool.fill()
        else:
            self._pool.drain()
        self._control.has_handlers = self._pool.is_working
        if self._executing and not (self._has_open_claim or self._watch) and now >= self._claimed_at + WATCH_AFTER:
            self._watch = asyncio.create_task(self._watch_cancellations())

    async def _watch_cancellations(self) -> None:
        request = {**self._claim, **self._handlers.claim_fields()}
        request.update(busy="no process is free", wait=duration(CLAIM_WAIT))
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

    def _can_start(self, runs: int) -> bool:
        return runs <= len(self._pool.idle)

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

    async def _claim_alone(self, request: dict[str, object], wait: float) -> Claimed:
        self._has_open_claim = True
        try:
            return await super()._claim_alone(request, wait)
        finally:
            self._has_open_claim = False

    async def _begin(self, work: list[tuple[ClaimedRun, Handler]], claimed: Claimed) -> None:
        timeouts = timeouts_of(claimed)
        beat_within = seconds(claimed["beat_within"])
        unconfirmed = deque(work)
        confirmed = await self._confirm_next(unconfirmed, beat_within, timeouts)
        hold_until = time.monotonic() + HOLD_SECONDS
        # uvloop's timers can fire early.
        timer = self._loop.call_later(HOLD_SECONDS * 1.1, self._slot_freed.set)
        while True:
            starting = [confirmed.popleft() for _ in range(min(len(confirmed), len(self._pool.idle)))]
            for attempt, _ in starting:
                attempt.heartbeat_at = min(attempt.heartbeat_at, attempt.started_at + HEARTBEAT_INTERVAL)
                attempt.started_at = time.monotonic()
            self._start(starting, timeouts)
            if not (confirmed or unconfirmed) or time.monotonic() >= hold_until:
                break
            if not self._pool.idle:
                await self._wait(self._slot_freed, will_carry=True)
            if self._control.drain_until is not None or time.monotonic() >= hold_until:
                break
            confirmed = confirmed or await self._confirm_next(unconfirmed, beat_within, timeouts)
        timer.cancel()
        for run in [attempt.run for attempt, _ in confirmed] + [run for run, _ in unconfirmed]:
            self._give_back(run, claimed, DECLINE)

    async def _confirm_next(
        self, unconfirmed: deque[tuple[ClaimedRun, Handler]], beat_within: float, timeouts: dict[str, float]
    ) -> deque[tuple[Attempt, Handler]]:
        """Takes a run for each idle process, and those after them that may wait."""
        turn: list[tuple[ClaimedRun, Handler]] = []
        while unconfirmed:
            run, _ = unconfirmed[0]
            if len(turn) >= len(self._pool.idle) and not _may_wait(run, timeouts.get(run["run"], math.inf)):
                break
            turn.append(unconfirmed.popleft())
        if not turn:
            return deque()
        self._completions.ready.set()
        # A new run may have the key of a running one that was cancelled, so those are checked too.
        confirmed = await self._confirm(turn, beat_within, list(self._executing.values()))
        await self._pool.wait_for_kills()
        return deque(confirmed)

    def _on_heartbeat(self, attempt: Attempt, checkpoint_count: int, result: BeatenRun, sent_at: float) -> None:
        super()._on_heartbeat(attempt, checkpoint_count, result, sent_at)
        attempt.heartbeat_at = min(attempt.heartbeat_at, sent_at + HEARTBEAT_INTERVAL)
        self._pool.renew(attempt)

    def _on_exit(self, attempt: Attempt, completion: Completion) -> None:
        now = time.monotonic()
        is_short = now < attempt.started_at + SHORT_JOB and completion.result == "succeed"
        if is_short and _may_wait(attempt.run, attempt.timeout):
            self._short_exits.append(now)
        self._exits.append((attempt, completion))
        self._collect_exits()
        self._slot_freed.set()


def _may_wait(run: ClaimedRun, timeout: float) -> bool:
    """Whether the run can afford to lose an attempt that never began. A workflow would take its step for started.

    An `at_most_once` attempt is always the last.
    """
    is_far_from_deadline = seconds(run.get("times_out_in") or 0) >= timeout
    return is_far_from_deadline and not run.get("last_attempt") and not run.get("workflow")
