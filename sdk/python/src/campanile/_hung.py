"""Tracks hung handlers: those that keep running long after their timeout or their lease. Python cannot stop them."""

import asyncio
import math
import sys
import time
import traceback
from types import FrameType
from typing import Any

from ._attempt import Attempt
from ._log import log

SPARE_HANDLERS = 10
"""How many more hung handlers than slots a worker puts up with."""
STALL_PERIODS = 3
"""How many times `hung_after` a stalled worker waits for its hung handlers."""


class HungHandlers:
    def __init__(self, concurrency: int, hung_after: float) -> None:
        self.attempts: set[Attempt] = set()
        self.stall: str | None = None
        """Why the worker must not claim."""
        self._limit = concurrency + SPARE_HANDLERS
        self._hung_after = hung_after
        self._gives_up_at = math.inf

    def check(self, attempt: Attempt, draining_since: float) -> bool:
        """Returns true, once, when a running handler has become hung. Also names a handler that holds up a drain."""
        now = time.monotonic()
        if attempt in self.attempts:
            return False
        if now >= min(attempt.lost_at, attempt.times_out_at) + self._hung_after:
            self.attempts.add(attempt)
            message = "the handler of %s is hung: it still runs %g s after its attempt ended (%s). Its slot is freed%s"
            log.error(message, attempt, self._hung_after, attempt.cancel_reason, _where(attempt))
            return True
        if now >= draining_since + self._hung_after and not attempt.holds_up_drain:
            attempt.holds_up_drain = True
            log.warning("the drain waits for the handler of %s%s", attempt, _where(attempt))
        return False

    def update_stall(self) -> None:
        stall = None
        if blocker := self.blocker():
            stall = f"the hung handler of {blocker} blocks the event loop"
        elif len(self.attempts) >= self._limit:
            stall = f"{len(self.attempts)} handlers are hung"
        if not stall:
            self._gives_up_at = math.inf
        elif not self.stall:
            self._gives_up_at = time.monotonic() + STALL_PERIODS * self._hung_after
            # A handler that shares the loop is now and then seen in the middle of a step.
            log.info("the worker has paused its claims: %s", stall)
        self.stall = stall

    def blocker(self) -> Attempt | None:
        return next(filter(_blocks_loop, self.attempts), None)

    def has_stalled_for_good(self) -> bool:
        return time.monotonic() >= self._gives_up_at


def _blocks_loop(attempt: Attempt) -> bool:
    return attempt.task is not None and asyncio.current_task(attempt.task.get_loop()) is attempt.task


def _where(attempt: Attempt) -> str:
    """Returns the handler's stack, as the end of a message."""
    frames: list[tuple[FrameType, int]] = []
    if attempt.task and not _blocks_loop(attempt):
        awaited: Any = attempt.task.get_coro()
        while frame := getattr(awaited, "cr_frame", None):
            frames.append((frame, frame.f_lineno))
            awaited = awaited.cr_await
    elif frame := sys._current_frames().get(attempt.thread or 0):
        frames = list(traceback.walk_stack(frame))[::-1]
    return ". It is at:\n" + "".join(traceback.StackSummary.extract(iter(frames)).format()).rstrip() if frames else ""
