"""Decides where a call goes next, and when it has failed. This module does no I/O.

It must never repeat a write that may have taken effect, unless the call is repeatable.
"""

import copy
import json
import math
import random
import time
from dataclasses import dataclass, replace
from email.utils import mktime_tz, parsedate_tz
from enum import Enum, auto
from typing import Any

from ._call import Call
from ._errors import ApiError, CampanileError, OutcomeUnknownError, UnreachableError, api_error
from ._response import read_body, report_refused_items
from ._settings import Settings
from ._transport import CONNECT_TIMEOUT, Request, Response, TransportError, checked_headers, proxy_refusal

REQUEST_TIMEOUT = 10.0
BACK_OFFS = 6
FIRST_BACK_OFF = 0.1
LONGEST_BACK_OFF = 5.0
LAST_REQUEST = 0.25
"""The time that a back-off leaves for one more request."""


class Kind(Enum):
    PERMANENT = auto()
    """A repeat would fail in the same way."""
    UNAUTHENTICATED = auto()
    """Another token may be accepted."""
    NODE_UNAVAILABLE = auto()
    """The request had no effect, and another node may serve it."""
    CLUSTER_BUSY = auto()
    """The request had no effect, and no node would serve it now."""
    INDETERMINATE = auto()
    """The request may have taken effect."""


KINDS = {
    **dict.fromkeys(("unauthenticated", "too_many_attempts"), Kind.UNAUTHENTICATED),
    **dict.fromkeys(("no_leader", "not_ready", "clock_skew", "shutting_down"), Kind.NODE_UNAVAILABLE),
    **dict.fromkeys(("events_gone", "rate_limited", "disk_full"), Kind.NODE_UNAVAILABLE),
    **dict.fromkeys(("overloaded", "catching_up"), Kind.CLUSTER_BUSY),
    **dict.fromkeys(("outcome_unknown", "internal"), Kind.INDETERMINATE),
}


@dataclass
class Failure(Exception):
    """One request to one endpoint failed."""

    kind: Kind
    error: CampanileError
    retry_after: float = 0.0

    def copy(self) -> Failure:
        """Each call puts its own key in its error."""
        return replace(self, error=copy.copy(self.error))


class Failover:
    """The requests of one call."""

    def __init__(self, settings: Settings, call: Call, started_at: float) -> None:
        self._settings = settings
        self.call = call
        self._index = settings.preferred
        self._started_at = started_at
        self._deadline = started_at + (call.timeout or settings.timeout) + call.wait
        self._failures = 0
        self._back_offs = 0
        self._retry_after = 0.0
        self._may_have_applied = False
        self._error: CampanileError | None = None
        self._has_refreshed_token = False
        self.must_read_token = settings.token.source is not None and not settings.token.value

    def branch(self, call: Call, started_at: float) -> Failover:
        """Returns the failover of a call that was a part of this one's only request."""
        branch = Failover(self._settings, call, started_at)
        branch._index = self._index
        branch._deadline += self._deadline - self._started_at - self._settings.timeout
        return branch

    def request(self, queued: float) -> Request:
        """Returns the next request. The caller has read the token if `must_read_token` was set.

        The request has waited `queued` seconds behind others that got responses, which is no sign of a fault.
        """
        self.must_read_token = False
        settings = self._settings
        call = self.call
        self._deadline += max(queued, 0)
        if time.monotonic() >= self._deadline:
            raise self._final(self._error or UnreachableError("no node responded in time"))
        endpoint = settings.endpoints[self._index]
        headers = {"host": endpoint.authority, **settings.headers}
        if settings.token.value:
            headers["authorization"] = f"Bearer {settings.token.value}"
        headers.update(call.headers)
        # A write that cannot be repeated gains nothing from giving up on a slow node early.
        limit = max(self._deadline - time.monotonic(), 0.001)
        if call.is_repeatable:
            # A long poll that is repeated starts its wait again.
            limit = min(max(limit, call.wait and call.wait + CONNECT_TIMEOUT), REQUEST_TIMEOUT + call.wait)
        if settings.proxy and not endpoint.is_tls:
            headers.update(settings.proxy.headers)
        return Request(endpoint, call.method, call.target, checked_headers(headers), call.content, limit)

    def parse(self, response: Response) -> Any:
        """Returns the body of a successful response, or raises `Failure`."""
        status = response.status
        if 200 <= status < 300:
            try:
                body = read_body(self.call, response)
            except ValueError as error:
                message = f"{self._route()} returned {status}, but not Campanile's response: {error}"
                raise Failure(Kind.INDETERMINATE, UnreachableError(message, status=status)) from None
            report_refused_items(self.call, body)
            return body
        seconds = _retry_after(response)
        if problem := _problem(response):
            # One node's long wait, such as for a full disk, says nothing about the other nodes.
            kind = KINDS.get(problem["code"], Kind.PERMANENT)
            raise Failure(kind, api_error(problem, status), min(seconds, LONGEST_BACK_OFF))
        # A proxy or another program has responded.
        if status == 407 and self._settings.proxy:
            message = f"{self._route()}: {proxy_refusal(status)}"
            raise Failure(Kind.NODE_UNAVAILABLE, UnreachableError(message, status=status))
        message = f"{self._route()} returned {status} without a Campanile error body"
        if status >= 500:
            raise Failure(Kind.INDETERMINATE, UnreachableError(message, status=status), seconds)
        if status == 429:
            raise Failure(Kind.NODE_UNAVAILABLE, ApiError(message, status=status), seconds)
        raise Failure(Kind.UNAUTHENTICATED if status == 401 else Kind.PERMANENT, ApiError(message, status=status))

    def unanswered(self, error: TransportError) -> Failure:
        kind = Kind.NODE_UNAVAILABLE if error.is_unsent else Kind.INDETERMINATE
        return Failure(kind, UnreachableError(f"{self._route()}: {error}"))

    def delay_after(self, failure: Failure) -> float:
        """Returns the seconds to wait before the next request, or raises the error that ends the call."""
        settings = self._settings
        if failure.kind is Kind.UNAUTHENTICATED and settings.token.source and not self._has_refreshed_token:
            self._has_refreshed_token = self.must_read_token = True
            return 0.0
        if failure.kind in (Kind.PERMANENT, Kind.UNAUTHENTICATED):
            if self.call.timeout is not None and failure.error.problem is None:
                # A worker repeats this call, and another endpoint's proxy may have a node behind it.
                settings.turn_from(self._index)
            raise self._final(failure.error) from None

        self._index = settings.turn_from(self._index)
        if self.call.is_retried_by_caller:
            raise failure
        if failure.kind is Kind.INDETERMINATE and not self.call.is_read:
            self._may_have_applied = True
            if not self.call.is_repeatable:
                raise self._final(failure.error) from None

        # A node's error says more than a connection error.
        if self._error is None or failure.error.problem or not self._error.problem:
            self._error = failure.error
        self._retry_after = max(self._retry_after, failure.retry_after)
        self._failures += 1
        is_patient = settings.uses_whole_timeout and self.call.timeout is None
        delay = 0.0
        left = self._deadline - time.monotonic()
        if failure.kind is Kind.CLUSTER_BUSY or self._failures >= len(settings.endpoints):
            delay = max(back_off(self._back_offs, left if is_patient else math.inf), self._retry_after)
            self._back_offs += 1
            self._failures = 0
            self._retry_after = 0.0
        if (self._back_offs > BACK_OFFS and not is_patient) or delay > left:
            raise self._final(self._error) from None
        return delay

    def interrupt(self) -> None:
        """Records that a request was abandoned, which is no fault of its node."""
        self._may_have_applied = True

    def _route(self) -> str:
        endpoint = self._settings.endpoints[self._index]
        return f"{endpoint} through the proxy {self._settings.proxy}" if self._settings.proxy else str(endpoint)

    def _final(self, error: CampanileError) -> CampanileError:
        if self._may_have_applied:
            error = OutcomeUnknownError(f"the write may have taken effect: {error}", error.problem, error.status)
        error.idempotency_key = self.call.headers.get("idempotency-key")
        return error


def back_off(earlier: int, left: float) -> float:
    """Returns the pause that follows `earlier` ones. It is all the time that is `left` if no request would fit."""
    delay = min(FIRST_BACK_OFF * 2.0 ** min(earlier, 10) * random.uniform(0.75, 1.25), LONGEST_BACK_OFF)
    if left > LAST_REQUEST:
        return min(delay, left - LAST_REQUEST)
    return delay if 2 * delay < left else max(left, 0)


def _problem(response: Response) -> Any:
    """Returns the body if it is a node's error. A gateway's errors may have a `code` too."""
    try:
        body = json.loads(response.content)
    except ValueError:
        return None
    return body if isinstance(body, dict) and isinstance(body.get("code"), str) and "retryable" in body else None


def _retry_after(response: Response) -> float:
    text = response.headers.get("retry-after", "")
    if text.isdecimal():
        return float(text)
    date = parsedate_tz(text)
    return mktime_tz(date) - time.time() if date else 0.0
