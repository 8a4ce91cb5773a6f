"""Sends calls over pooled connections. A forked process must never use its parent's connections.

The HTTP library's pool does work for every waiting request at each request. So calls wait here instead, and each
request in flight has a transport to itself.
"""

import asyncio
import os
import threading
import time
from collections.abc import Generator
from contextlib import aclosing, closing
from typing import Any, Generic, TypeAlias, TypeVar

import httpx

from ._call import Call
from ._failover import Failover, Failure
from ._settings import Settings

T = TypeVar("T")
Slots = TypeVar("Slots", threading.Semaphore, asyncio.Semaphore)
Transport = TypeVar("Transport", httpx.HTTPTransport, httpx.AsyncHTTPTransport)

Calls: TypeAlias = Generator[Call | float, Any, T]
"""An operation of several calls, for both senders. It yields a call to get its result, or seconds to pause."""

REQUESTS = 32
LONG_POLLS = 100
"""They are counted apart, so that they never hold up other requests."""

# Nodes close a connection that is idle for 30 s.
_LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=1, keepalive_expiry=5)


class _Pool(Generic[Slots, Transport]):
    def __init__(self, settings: Settings, slots: type[Slots], transport: type[Transport]) -> None:
        self._settings = settings
        self._requests: Slots = slots(REQUESTS)
        self._long_polls: Slots = slots(LONG_POLLS)
        self._transport: type[Transport] = transport
        self.idle: list[Transport] = []
        self.all: list[Transport] = []
        self.answered_at = 0.0

    def slots(self, call: Call) -> Slots:
        return self._long_polls if call.wait else self._requests

    def take(self) -> Transport:
        try:
            return self.idle.pop()
        except IndexError:
            transport = self._transport(verify=self._settings.tls, limits=_LIMITS)
            self.all.append(transport)
            return transport


class Sender:
    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._pools: dict[int, _Pool[threading.Semaphore, httpx.HTTPTransport]] = {}
        """By process id."""

    def send(self, call: Call) -> Any:
        pool = self._pools.get(os.getpid()) or self._pools.setdefault(
            os.getpid(), _Pool(self.settings, threading.Semaphore, httpx.HTTPTransport)
        )
        failover = Failover(self.settings, call)
        while True:
            if failover.must_read_token:
                self.settings.token.read()
            queued_at = time.monotonic()
            try:
                with pool.slots(call):
                    request, transport = failover.request(pool.answered_at - queued_at), pool.take()
                    try:
                        with closing(transport.handle_request(request)) as response:
                            response.read()
                    finally:
                        pool.idle.append(transport)
                    pool.answered_at = time.monotonic()
                return failover.parse(response)
            except (Failure, httpx.RequestError) as failure:
                delay = failover.delay_after(failure)
            time.sleep(delay)

    def run(self, calls: Calls[T]) -> T:
        with closing(calls):
            try:
                step = next(calls)
                while True:
                    if not isinstance(step, Call):
                        time.sleep(step)
                        step = next(calls)
                        continue
                    try:
                        result = self.send(step)
                    except Exception as error:
                        step = calls.throw(error)
                    else:
                        step = calls.send(result)
            except StopIteration as end:
                value: T = end.value
                return value

    def close(self) -> None:
        if pool := self._pools.pop(os.getpid(), None):
            for transport in pool.all:
                transport.close()


_AsyncPool: TypeAlias = _Pool[asyncio.Semaphore, httpx.AsyncHTTPTransport]


class AsyncSender:
    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._pools: dict[tuple[int, asyncio.AbstractEventLoop], _AsyncPool] = {}
        """By process id and event loop, because a connection belongs to the loop that opened it."""

    async def send(self, call: Call) -> Any:
        pool = self._pool()
        failover = Failover(self.settings, call)
        while True:
            if failover.must_read_token:
                await asyncio.to_thread(self.settings.token.read)
            queued_at = time.monotonic()
            try:
                async with pool.slots(call):
                    request, transport = failover.request(pool.answered_at - queued_at), pool.take()
                    try:
                        async with aclosing(await transport.handle_async_request(request)) as response:
                            await response.aread()
                    finally:
                        pool.idle.append(transport)
                    pool.answered_at = time.monotonic()
                return failover.parse(response)
            except (Failure, httpx.RequestError) as failure:
                delay = failover.delay_after(failure)
            await asyncio.sleep(delay)

    async def run(self, calls: Calls[T]) -> T:
        with closing(calls):
            try:
                step = next(calls)
                while True:
                    try:
                        result = await (self.send(step) if isinstance(step, Call) else asyncio.sleep(step))
                    except Exception as error:
                        step = calls.throw(error)
                    else:
                        step = calls.send(result)
            except StopIteration as end:
                value: T = end.value
                return value

    async def close(self) -> None:
        if pool := self._pools.pop((os.getpid(), asyncio.get_running_loop()), None):
            for transport in pool.all:
                await transport.aclose()

    def _pool(self) -> _AsyncPool:
        key = (os.getpid(), asyncio.get_running_loop())
        if key not in self._pools:
            for process, loop in list(self._pools):
                if loop.is_closed():
                    self._pools.pop((process, loop), None)
            self._pools[key] = _Pool(self.settings, asyncio.Semaphore, httpx.AsyncHTTPTransport)
        return self._pools[key]
