"""Sends calls over pooled connections. A forked process must never use its parent's connections."""

import asyncio
import os
import time
from contextlib import aclosing, closing
from typing import Any

import httpx

from ._call import Call
from ._failover import Failover, Failure
from ._settings import Settings

# Nodes close a connection that is idle for 30 s.
_LIMITS = httpx.Limits(max_connections=100, max_keepalive_connections=20, keepalive_expiry=5)


class Sender:
    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._pools: dict[int, httpx.HTTPTransport] = {}
        """By process id."""

    def send(self, call: Call) -> Any:
        pool = self._pools.get(os.getpid()) or self._pools.setdefault(
            os.getpid(), httpx.HTTPTransport(verify=self.settings.tls, limits=_LIMITS)
        )
        failover = Failover(self.settings, call)
        while True:
            if failover.must_read_token:
                self.settings.token.read()
            try:
                with closing(pool.handle_request(failover.request())) as response:
                    response.read()
                return failover.parse(response)
            except (Failure, httpx.RequestError) as failure:
                delay = failover.delay_after(failure)
            time.sleep(delay)

    def close(self) -> None:
        if pool := self._pools.pop(os.getpid(), None):
            pool.close()


class AsyncSender:
    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._pools: dict[tuple[int, asyncio.AbstractEventLoop], httpx.AsyncHTTPTransport] = {}
        """By process id and event loop, because a connection belongs to the loop that opened it."""

    async def send(self, call: Call) -> Any:
        pool = self._pool()
        failover = Failover(self.settings, call)
        while True:
            if failover.must_read_token:
                await asyncio.to_thread(self.settings.token.read)
            try:
                async with aclosing(await pool.handle_async_request(failover.request())) as response:
                    await response.aread()
                return failover.parse(response)
            except (Failure, httpx.RequestError) as failure:
                delay = failover.delay_after(failure)
            await asyncio.sleep(delay)

    async def close(self) -> None:
        if pool := self._pools.pop((os.getpid(), asyncio.get_running_loop()), None):
            await pool.aclose()

    def _pool(self) -> httpx.AsyncHTTPTransport:
        key = (os.getpid(), asyncio.get_running_loop())
        if key not in self._pools:
            for process, loop in list(self._pools):
                if loop.is_closed():
                    self._pools.pop((process, loop), None)
            self._pools[key] = httpx.AsyncHTTPTransport(verify=self.settings.tls, limits=_LIMITS)
        return self._pools[key]
