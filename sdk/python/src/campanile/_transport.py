"""What the blocking and the asyncio connections share: requests, responses, and the rules for reusing a connection."""

import re
import time
from collections import defaultdict, deque
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol

CONNECT_TIMEOUT = 2.0
TUNNEL_TIMEOUT = 5.0
"""What a tunnel gets on top of the time to connect, because the proxy first looks the node's name up."""
KEEP_ALIVE = 25.0
"""Heartbeats are at most 20 s apart, and nodes close a connection that is idle for 30 s."""
SAFE_KEEP_ALIVE = 5.0
"""For a write that cannot be repeated if a proxy closes the connection just then."""

_HEADER_NAME = re.compile(r"[-!#$%&'*+.^_`|~0-9A-Za-z]+")
_PROXY_ADVICE = {
    **dict.fromkeys((401, 407), "; check the user and the password in its URL"),
    403: "; it must allow CONNECT to this host and port",
}


@dataclass(frozen=True, eq=False)
class Endpoint:
    url: str
    is_tls: bool
    host: str
    port: int
    authority: str
    """The value of the header `host`."""
    prefix: str

    def __str__(self) -> str:
        return self.url


@dataclass(slots=True)
class Request:
    endpoint: Endpoint
    method: str
    target: str
    """The path and the query, without the endpoint's prefix."""
    headers: dict[str, str]
    content: bytes | None
    timeout: float
    """The longest silence of the other side."""


@dataclass(slots=True)
class Response:
    status: int
    headers: Mapping[str, str]
    content: bytes


class TransportError(Exception):
    """A request got no response. It may have arrived, unless `is_unsent`."""

    def __init__(self, cause: Exception | str, is_unsent: bool = False) -> None:
        super().__init__(str(cause) or type(cause).__name__)
        self.is_unsent = is_unsent


def checked_headers(headers: Mapping[str, str]) -> dict[str, str]:
    """The libraries would refuse a header only after they have connected, and name its value in the error."""
    for name, value in headers.items():
        if not _HEADER_NAME.fullmatch(name):
            raise ValueError(f"{name!r} is not the name of a header")
        if not str.isprintable(value):
            raise ValueError(f"the header {name} has a control character")
    return {name: value.strip() for name, value in headers.items()}


def proxy_refusal(status: int) -> str:
    """Describes a response with which the proxy has passed nothing on."""
    return f"the proxy answered {status}{_PROXY_ADVICE.get(status, '')}"


class Reusable(Protocol):
    def is_usable(self) -> bool: ...
    def close(self) -> None: ...


class IdleConnections[C: Reusable]:
    """Threads and signal handlers can share it, because it has no lock.

    The libraries' pools cannot choose a connection by whether its request may be repeated.
    """

    def __init__(self) -> None:
        self._idle: defaultdict[Endpoint, deque[tuple[C, float]]] = defaultdict(deque)
        self._is_closed = False

    def take(self, endpoint: Endpoint, is_repeatable: bool) -> C | None:
        longest = KEEP_ALIVE if is_repeatable else SAFE_KEEP_ALIVE
        idle = self._idle[endpoint]
        try:
            while True:
                connection, since = idle.pop()
                if time.monotonic() - since < longest and connection.is_usable():
                    return connection
                connection.close()
        except IndexError:
            return None

    def give_back(self, endpoint: Endpoint, connection: C, response: Response | None) -> None:
        if response:
            self._idle[endpoint].append((connection, time.monotonic()))
        else:
            connection.close()
            # What silenced this connection, such as a NAT that was reset, may have silenced the others.
            self._discard(endpoint)
        if self._is_closed:
            self.close()

    def close(self) -> None:
        """A connection that is in use closes when its request ends."""
        self._is_closed = True
        for endpoint in list(self._idle):
            self._discard(endpoint)

    def _discard(self, endpoint: Endpoint) -> None:
        with suppress(IndexError):
            while True:
                self._idle[endpoint].pop()[0].close()
