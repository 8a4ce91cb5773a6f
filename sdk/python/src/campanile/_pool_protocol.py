"""The worker protocol for a pool of processes, which can stop a handler, and so must soon hear of a cancellation."""

import asyncio
import time
from contextlib import suppress
from typing import Any

from ._ahead import Work
from ._attempt import Attempt
from ._encode import encode_json
from ._errors import CampanileError
from ._heartbeat import HeartbeatItem
from ._pool import PoolOptions, ProcessPool
from ._protocol import CLAIM_WAIT, Protocol
from ._times import duration
from .types import BeatenRun, Claimed

GRACE = "5s"
"""How long the lease outlasts a timeout or a cancel. It covers the kill and the report, because no process hangs."""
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
            self._post_exit,
            self._on_ready,
        )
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

    def _size(self) -> int:
        # A process that is stuck in the kernel outlasts its kill.
        return len(self._pool.idle) + max(len(self._pool.busy) - len(self._hung.attempts), 0)

    def _on_ready(self) -> None:
        self._check_waiting()
        self._slot_freed.set()

    async def _wait_for_slots(self) -> tuple[list[Attempt], int, int]:
        room = await super()._wait_for_slots()
        self._stop_watch()
        return room

    async def _claim_alone(self, request: dict[str, object], wait: float) -> Claimed:
        self._has_open_claim = True
        try:
            return await super()._claim_alone(request, wait)
        finally:
            self._has_open_claim = False

    def _admit(self, confirmed: Work, timeouts: dict[str, float]) -> None:
        for attempt, _ in confirmed:
            attempt.heartbeat_at = min(attempt.heartbeat_at, attempt.started_at + HEARTBEAT_INTERVAL)
        super()._admit(confirmed, timeouts)

    def _on_heartbeat(self, item: HeartbeatItem, result: BeatenRun, sent_at: float) -> None:
        super()._on_heartbeat(item, result, sent_at)
        attempt = item.attempt
        attempt.heartbeat_at = min(attempt.heartbeat_at, sent_at + HEARTBEAT_INTERVAL)
        self._pool.renew(attempt)
