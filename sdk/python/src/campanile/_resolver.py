"""Finds the addresses of endpoints. A slow or failing lookup must never keep a client from a node that it knows."""

import asyncio
import ipaddress
import os
import socket
import threading
import time
from concurrent import futures
from contextlib import suppress
from typing import Any

from ._http import Endpoint, Request

type Address = tuple[socket.AddressFamily, Any]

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

    def time_to_wait(self, request: Request) -> float:
        if not self.known:
            return request.timeout
        return max(self._started_at + min(PATIENCE, request.timeout / 4) - time.monotonic(), 0)

    def addresses(self) -> list[Address]:
        if not self.known:
            raise self._error
        return self.known

    def _run(self, endpoint: Endpoint) -> None:
        try:
            found = socket.getaddrinfo(endpoint.host, endpoint.port, 0, socket.SOCK_STREAM)
            self.known = [(family, address) for family, _, _, _, address in found] or self.known
        except OSError as error:
            self._error = error
        finally:
            self.ended.set_result(None)


class Resolver:
    """Each new connection starts a lookup, or joins the one that is under way. Both methods raise `OSError`."""

    def __init__(self) -> None:
        self._lookups: dict[Endpoint, _Lookup] = {}

    def resolve(self, request: Request) -> list[Address]:
        if literal := _literal(request.endpoint):
            return literal
        lookup = self._lookup(request.endpoint)
        with suppress(TimeoutError):
            lookup.ended.result(lookup.time_to_wait(request))
        return lookup.addresses()

    async def resolve_async(self, request: Request) -> list[Address]:
        if literal := _literal(request.endpoint):
            return literal
        lookup = self._lookup(request.endpoint)
        if timeout := lookup.time_to_wait(request):
            ended = asyncio.wrap_future(lookup.ended)
            try:
                await asyncio.wait([ended], timeout=timeout)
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
        version = ipaddress.ip_address(endpoint.host).version
    except ValueError:
        return []
    return [(socket.AF_INET if version == 4 else socket.AF_INET6, (endpoint.host, endpoint.port))]
