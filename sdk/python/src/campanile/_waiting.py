"""Waits for the end of runs, through outages and proxies that cut long polls. This module does no I/O."""

import math
import threading
import time

from . import types
from ._call import Call, build_call
from ._errors import UnreachableError
from ._failover import Failure, Kind
from ._log import log
from ._sender import Calls
from ._settings import Settings
from ._times import Duration, seconds

ENDED = ("succeeded", "failed", "cancelled", "timed_out", "missed")
WAITERS = 64
"""How many callers of one client wait for runs with long polls. The others poll, so that none waits for another."""
SHORTEST_WAIT = 0.1
LONGEST_WAIT = 30.0
FIRST_PAUSE = 0.05
LONGEST_PAUSE = 2.0
LAST_ANSWER = 3.0
"""How long a node has to answer once the wait's timeout has passed."""


class Waiting:
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._waiters = threading.Semaphore(WAITERS)
        self._has_logged_outage = False

    def for_run(self, id: str, timeout: Duration | None) -> Calls[types.RunView]:
        deadline = math.inf if timeout is None else time.monotonic() + seconds(timeout)
        pause = FIRST_PAUSE
        longest = LONGEST_WAIT
        failures = 0
        while True:
            asked_at = time.monotonic()
            next_at = asked_at + pause
            left = deadline - asked_at
            waits = longest >= SHORTEST_WAIT and left > 0 and self._waiters.acquire(blocking=False)
            try:
                run: types.RunView = yield self._poll(id, min(left, longest) if waits else None, left)
            except (Failure, UnreachableError) as error:
                failure = error if isinstance(error, Failure) else Failure(Kind.NODE_UNAVAILABLE, error)
                now = time.monotonic()
                if waits and _was_cut(failure, now - asked_at):
                    longest = min(longest, max(now - asked_at, 1)) / 2
                failures += 1
                if failures % len(self._settings.endpoints):
                    continue
                if now >= deadline:
                    raise TimeoutError(f"the state of run {id} is unknown: {failure.error}") from failure.error
                if not self._has_logged_outage:
                    self._has_logged_outage = True
                    log.warning("cannot read run %s, and the wait for it continues: %s", id, failure.error)
                next_at = max(next_at, now + failure.retry_after)
            else:
                failures = 0
                self._has_logged_outage = False
                if run["state"] in ENDED:
                    return run
                if time.monotonic() >= deadline:
                    raise TimeoutError(f"run {id} is still {run['state']}")
            finally:
                if waits:
                    self._waiters.release()
            yield max(min(next_at, deadline) - time.monotonic(), 0)
            pause = min(pause * 1.5, LONGEST_PAUSE)

    def _poll(self, id: str, wait: float | None, left: float) -> Call:
        path = "/v1/namespaces/{}/runs/{}"
        namespace = self._settings.namespace
        call = build_call("get_run", "GET", path, namespace, id, query={"wait": wait}, expects=("state",))
        call.timeout = min(self._settings.timeout, max(left - call.wait, 0) + LAST_ANSWER)
        call.is_retried_by_caller = True
        return call


def _was_cut(failure: Failure, after: float) -> bool:
    """A proxy that answers 502 or 503 at once has found no node."""
    return failure.kind is Kind.INDETERMINATE and (failure.error.status in (None, 504) or after >= 1)
