"""Claiming ahead: the runs that wait for a slot, and how many more the worker asks for. This module does no I/O.

The heartbeat thread and the handlers' threads share it. A run leaves the queue once, under the lock, so it is either
started or declined.
"""

import _thread
import math
import time
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from ._attempt import Attempt
from ._handlers import Handler

MAX_AHEAD = 128
SHORT_JOB = 0.05
"""Only shorter jobs are claimed ahead, and at most for this much time."""
LONGEST_WAIT = 0.1
"""A run that has found no slot in this time returns to its place in the cluster's queue."""
NEW_SAMPLE_WEIGHT = 0.2

type Work = list[tuple[Attempt, Handler]]


class _Waiting(NamedTuple):
    attempt: Attempt
    handler: Handler
    until: float


class Slots:
    def __init__(self, size: Callable[[], int], is_open: Callable[[], bool]) -> None:
        """`size` returns the number of slots, and `is_open` whether runs may start."""
        self.taken: dict[Attempt, float] = {}
        """When each running attempt got its slot."""
        self.waiting: deque[_Waiting] = deque()
        self._size = size
        self._is_open = is_open
        # gevent does not replace this class.
        self._lock = _thread.RLock()
        self._job_time: float | None = None
        self._claim_time: float | None = None
        self._is_stuck = False
        """A run has waited too long, and no job has ended since."""

    def target(self) -> int:
        """Returns how many runs should wait: as many as the slots finish during two claims."""
        if self._job_time is None or self._claim_time is None or self._job_time > SHORT_JOB or self._is_stuck:
            return 0
        work = self._size() * min(2 * self._claim_time, SHORT_JOB)
        return MAX_AHEAD if work >= MAX_AHEAD * self._job_time else math.ceil(work / self._job_time)

    def room(self, held: int) -> tuple[int, int]:
        """Returns `max` and `ahead` for a claim after which the worker still holds `held` runs."""
        free = max(self._size() - held, 0)
        return free, max(self._size() + self.target() - held - free, 0)

    def is_running_low(self) -> bool:
        """Whether the waiting runs last for no more than one claim."""
        return 0 < len(self.waiting) <= self.target() / 2

    def note_claim(self, seconds: float) -> None:
        """Takes the duration of a request that has waited for a commit, and not for runs."""
        self._claim_time = _average(self._claim_time, seconds)

    def add(self, work: Work) -> Work:
        """Returns the runs to start."""
        with self._lock:
            now = time.monotonic()
            self.waiting.extend([_Waiting(attempt, handler, now + LONGEST_WAIT) for attempt, handler in work])
            return self._fill(now)

    def release(self, attempt: Attempt) -> Work:
        """Frees the slot of a handler that has ended or is hung. Returns the runs to start."""
        with self._lock:
            now = time.monotonic()
            if (since := self.taken.pop(attempt, None)) is not None:
                self._job_time = _average(self._job_time, now - since)
                self._is_stuck = False
            return self._fill(now)

    def cancel(self, runs: set[tuple[str, int]]) -> None:
        """Takes run ids with their tokens. It leaves the runs alone that have started."""
        with self._lock:
            for attempt, _, _ in self.waiting:
                if (attempt.run["run"], attempt.run["token"]) in runs:
                    attempt.cancel("the run was cancelled")

    def remove_declined(self) -> list[Attempt]:
        """Returns the waiting runs that must no longer start here."""
        with self._lock:
            now = time.monotonic()
            if self.waiting and now >= self.waiting[0].until:
                self._is_stuck = True
            declined = []
            for _ in range(len(self.waiting)):
                one = self.waiting.popleft()
                if now >= one.until or one.attempt.is_cancelled() or not self._is_open():
                    declined.append(one.attempt)
                else:
                    self.waiting.append(one)
            return declined

    def _fill(self, now: float) -> Work:
        """A run that has waited too long holds up the others until it is removed."""
        work = []
        while self.waiting and len(self.taken) < self._size() and now < self.waiting[0].until and self._is_open():
            attempt, handler, _ = self.waiting.popleft()
            self.taken[attempt] = now
            work.append((attempt, handler))
        return work


def _average(average: float | None, sample: float) -> float:
    return sample if average is None else average + NEW_SAMPLE_WEIGHT * (sample - average)
