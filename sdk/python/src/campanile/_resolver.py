"""Finds the addresses of endpoints. A slow or failing lookup must never keep a client from a node that it knows.

The HTTP libraries wait for each lookup, and forget its addresses when the next one fails.
"""

import asyncio
import ipaddress
import os
import socket
import threading
import time
from concurrent import futures
from contextlib import suppress

from ._transport import Endpoint

type Address = tuple[str, int]

PATIENCE = 0.5
"""How long a lookup may take before the last one's addresses are used."""


class _Lookup:
    """It has a thread to itself, because a pool may be busy with handlers, and delays the end of its event loop."""

    def __init__(self, endpoint: Endpoint, known: list[Address]) -> None:
        self.known = known
        self.process = os.getpid()
        self.ended: futures.Future[None] = futures.Future()
        self.ended.set_running_or_notify_cancel()
        self._started_at = time.monotonic()
        self._error = OSError(f"the lookup of {endpoint.host} timed out")
        try:
            threading.Thread(target=self._run, args=(endpoint,), name="campanile-lookup", daemon=True).start()
        except RuntimeError:
            # The interpreter is exiting, or has too many threads.
            self._run(endpoint)

    def time_to_wait(self, timeout: float) -> float:
        if not self.known:
            return timeout
        return max(self._started_at + min(PATIENCE, timeout / 4) - time.monotonic(), 0)

    def addresses(self) -> list[Address]:
        if not self.known:
            raise self._error
        return self.known

    def _run(self, endpoint: Endpoint) -> None:
        try:
            found = socket.getaddrinfo(endpoint.host, endpoint.port, 0, socket.SOCK_STREAM)
            self.known = [(str(address[0]), int(address[1])) for *_, address in found] or self.known
        except OSError as error:
            self._error = error
        finally:
            self.ended.set_result(None)


class Resolver:
    """Each new connection starts a lookup, or joins the one that is under way. Both methods raise `OSError`."""

    def __init__(self) -> None:
        self._lookups: dict[Endpoint, _Lookup] = {}

    def resolve(self, endpoint: Endpoint, timeout: float) -> list[Address]:
        if literal := _literal(endpoint):
            return literal
        lookup = self._lookup(endpoint)
        with suppress(TimeoutError):
            lookup.ended.result(lookup.time_to_wait(timeout))
        return lookup.addresses()

    async def resolve_async(self, endpoint: Endpoint, timeout: float) -> list[Address]:
        if literal := _literal(endpoint):
            return literal
        lookup = self._lookup(endpoint)
        if patience := lookup.time_to_wait(timeout):
            ended = asyncio.wrap_future(lookup.ended)
            try:
                await asyncio.wait([ended], timeout=patience)
            finally:
                # The lookup may outlast the event loop.
                ended.cancel()
        return lookup.addresses()

    def _lookup(self, endpoint: Endpoint) -> _Lookup:
        last = self._lookups.get(endpoint)
        if not last or last.process != os.getpid() or last.ended.done():
            last = self._lookups[endpoint] = _Lookup(endpoint, last.known if last else [])
        return last


def _literal(endpoint: Endpoint) -> list[Address]:
    try:
        ipaddress.ip_address(endpoint.host)
    except ValueError:
        return []
    return [(endpoint.host, endpoint.port)]
