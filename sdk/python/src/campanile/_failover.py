"""Decides where a call goes next, and when it has failed. This module does no I/O.

It must never repeat a write that may have taken effect, unless the call is repeatable.
"""

import json
import random
import time
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any

import httpx

from ._call import NDJSON, Call
from ._errors import ApiError, CampanileError, OutcomeUnknownError, UnreachableError
from ._settings import Settings

CONNECT_TIMEOUT = 2.0
REQUEST_TIMEOUT = 10.0
BACK_OFFS = 6
FIRST_BACK_OFF = 0.1
LONGEST_BACK_OFF = 5.0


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


_KINDS = {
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


class Failover:
    """The requests of one call."""

    def __init__(self, settings: Settings, call: Call) -> None:
        self._settings = settings
        self._call = call
        self._index = settings.preferred
        self._deadline = time.monotonic() + (call.timeout or settings.timeout) + call.wait
        self._failures = 0
        self._back_offs = 0
        self._retry_after = 0.0
        self._may_have_applied = False
        self._error: CampanileError | None = None
        self._has_refreshed_token = False
        self.must_read_token = settings.token.source is not None and not settings.token.value

    def request(self) -> httpx.Request:
        """Returns the next request. The caller has read the token if `must_read_token` was set."""
        self.must_read_token = False
        settings, call = self._settings, self._call
        headers = dict(settings.headers)
        if settings.token.value:
            headers["authorization"] = f"Bearer {settings.token.value}"
        headers.update(call.headers)
        for name, value in headers.items():
            if not value.isprintable():
                raise ValueError(f"the header {name} has a control character")
        # A write that cannot be repeated gains nothing from giving up on a slow node early.
        limit = max(self._deadline - time.monotonic(), 0.001)
        if call.is_repeatable:
            limit = min(limit, REQUEST_TIMEOUT + call.wait)
        return httpx.Request(
            call.method,
            f"{settings.endpoints[self._index]}{call.target}",
            headers={name.encode(): value.strip().encode() for name, value in headers.items()},
            content=call.content,
            extensions={"timeout": httpx.Timeout(limit, connect=min(limit, CONNECT_TIMEOUT)).as_dict()},
        )

    def parse(self, response: httpx.Response) -> Any:
        """Returns the body of a successful response, or raises `Failure`."""
        endpoint, status = self._settings.endpoints[self._index], response.status_code
        try:
            body = _decode(response)
        except ValueError:
            body = None
            if response.is_success:
                raise Failure(Kind.INDETERMINATE, UnreachableError(f"{endpoint} returned invalid JSON")) from None
        if response.is_success:
            return body
        retry_after = response.headers.get("retry-after", "")
        seconds = float(retry_after) if retry_after.isdecimal() else 0.0
        if isinstance(body, dict) and isinstance(body.get("code"), str):
            problem: Any = body
            error = ApiError(f"{body['code']}: {body.get('detail')}", problem, status)
            raise Failure(_KINDS.get(body["code"], Kind.PERMANENT), error, seconds)
        # A proxy or another program has responded.
        message = f"{endpoint} returned {status} without a Campanile error body"
        if response.is_server_error:
            raise Failure(Kind.INDETERMINATE, UnreachableError(message, status=status), seconds)
        raise Failure(Kind.UNAUTHENTICATED if status == 401 else Kind.PERMANENT, ApiError(message, status=status))

    def delay_after(self, failure: Failure | httpx.RequestError) -> float:
        """Returns the seconds to wait before the next request, or raises the error that ends the call."""
        settings = self._settings
        if isinstance(failure, httpx.RequestError):
            is_unsent = isinstance(failure, httpx.ConnectError | httpx.ConnectTimeout | httpx.PoolTimeout)
            error = UnreachableError(f"{settings.endpoints[self._index]}: {str(failure) or type(failure).__name__}")
            failure = Failure(Kind.NODE_UNAVAILABLE if is_unsent else Kind.INDETERMINATE, error)
        if failure.kind is Kind.UNAUTHENTICATED and settings.token.source and not self._has_refreshed_token:
            self._has_refreshed_token = self.must_read_token = True
            return 0.0
        if failure.kind in (Kind.PERMANENT, Kind.UNAUTHENTICATED):
            raise self._final(failure.error) from None

        following = (self._index + 1) % len(settings.endpoints)
        if settings.preferred == self._index:
            settings.preferred = following
        self._index = following
        if failure.kind is Kind.INDETERMINATE and not self._call.is_read:
            self._may_have_applied = True
            if not self._call.is_repeatable:
                raise self._final(failure.error) from None

        # A node's error says more than a connection error.
        if self._error is None or failure.error.problem or not self._error.problem:
            self._error = failure.error
        self._retry_after = max(self._retry_after, failure.retry_after)
        self._failures += 1
        delay = 0.0
        if failure.kind is Kind.CLUSTER_BUSY or self._failures >= len(settings.endpoints):
            exponential = FIRST_BACK_OFF * 2**self._back_offs * random.uniform(0.75, 1.25)
            delay = min(max(exponential, self._retry_after), LONGEST_BACK_OFF)
            self._back_offs += 1
            self._failures, self._retry_after = 0, 0.0
        if self._back_offs > BACK_OFFS or time.monotonic() + delay >= self._deadline:
            raise self._final(self._error) from None
        return delay

    def _final(self, error: CampanileError) -> CampanileError:
        if self._may_have_applied:
            return OutcomeUnknownError(f"the write may have taken effect: {error}", error.problem, error.status)
        return error


def _decode(response: httpx.Response) -> Any:
    if response.status_code == 204:
        return None
    media_type = response.headers.get("content-type", "").partition(";")[0].strip()
    if media_type == NDJSON:
        return [json.loads(line) for line in response.content.splitlines() if line]
    if media_type.endswith("json"):
        return json.loads(response.content)
    return response.text if media_type.startswith("text/") else response.content
