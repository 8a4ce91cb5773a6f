"""Sends calls over pooled connections. A forked process must never use its parent's connections."""

import asyncio
import os
import threading
import time
from collections.abc import Generator
from contextlib import closing
from typing import Any

from ._call import Call
from ._errors import CampanileError
from ._failover import Failover, Failure
from ._settings import Settings
from ._sharing import PATIENCE, Group, Groups, Member
from ._transport import IdleConnections, Reusable, TransportError

# Each library takes longer to import than the SDK, and many programs need only one.
lazy from ._aiohttp import AsyncConnection
lazy from ._urllib3 import Connection

type Calls[T] = Generator[Call | float, Any, T]
"""An operation of several calls, for both senders. It yields a call to get its result, or seconds to pause."""

REQUESTS = 32
LONG_POLLS = 100
"""They are counted apart, so that they never hold up other requests."""
ABANDON_AFTER = 1.0
"""How long a thread stays in a group whose request has not started."""


class _Semaphore:
    """Unlike that of `threading`, it takes no lock while a slot is free."""

    def __init__(self, count: int) -> None:
        self._free = [True] * count
        self._freed = threading.Condition()
        self._waiting = 0

    def __enter__(self) -> None:
        if self._take():
            return
        with self._freed:
            self._waiting += 1
            try:
                self._freed.wait_for(self._take)
            finally:
                self._waiting -= 1

    def __exit__(self, *_: object) -> None:
        self._free.append(True)
        if self._waiting:
            with self._freed:
                self._freed.notify()

    def _take(self) -> bool:
        try:
            return self._free.pop()
        except IndexError:
            return False


class _Pool[Slots: (_Semaphore, asyncio.Semaphore), C: Reusable]:
    def __init__(self, slots: type[Slots], connection: type[C]) -> None:
        """Naming `connection` imports its library, before the timeout of a call begins."""
        self.connection = connection
        self._requests: Slots = slots(REQUESTS)
        self._long_polls: Slots = slots(LONG_POLLS)
        self.idle: IdleConnections[C] = IdleConnections()
        self.groups = Groups()
        self.answered_at = 0.0

    def slots(self, call: Call) -> Slots:
        return self._long_polls if call.wait else self._requests


type _BlockingPool = _Pool[_Semaphore, Connection]
type _AsyncPool = _Pool[asyncio.Semaphore, AsyncConnection]


class Sender:
    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._pools: dict[int, _BlockingPool] = {}
        """By process id."""

    def send(self, call: Call) -> Any:
        pool = self._pools.get(os.getpid()) or self._pools.setdefault(os.getpid(), _Pool(_Semaphore, Connection))
        if not pool.groups.admits(call):
            return self._send_alone(pool, Failover(self.settings, call, time.monotonic()))
        key = pool.groups.key_of(call)
        if not pool.groups.start_alone(key):
            return self._send_in_group(pool, call)
        try:
            return self._send_alone(pool, Failover(self.settings, call, time.monotonic()))
        finally:
            pool.groups.end_request(key)

    def _send_in_group(self, pool: _BlockingPool, call: Call) -> Any:
        woken = threading.Lock()
        woken.acquire()
        member = Member(call, woken.release)
        group = pool.groups.join(member)
        if group.first is member:
            try:
                if group.must_wait:
                    woken.acquire(timeout=PATIENCE)
                if not pool.groups.close(group):
                    return self._send_alone(pool, Failover(self.settings, call, member.joined_at))
                self._send_shared(pool, group)
            finally:
                pool.groups.end(group)
        else:
            try:
                # A signal's handler may have interrupted the first caller, or may be this one.
                if not woken.acquire(timeout=ABANDON_AFTER):
                    if pool.groups.abandon(group, member):
                        return self._send_alone(pool, Failover(self.settings, call, member.joined_at))
                    woken.acquire()
            finally:
                member.has_left = True
        if member.answer is not None:
            return member.answer
        return self._send_alone(pool, *group.continuation(member, self.settings))

    def _send_shared(self, pool: _BlockingPool, group: Group) -> None:
        try:
            group.settle(self._request(pool, group.share(self.settings), group))
        except Failure as failure:
            pool.groups.refuse(group, failure)
        except CampanileError:
            # Nothing was sent, and each call gets the error for itself.
            pass

    def _send_alone(self, pool: _BlockingPool, failover: Failover, delay: float = 0.0) -> Any:
        while True:
            if delay:
                time.sleep(delay)
            try:
                return self._request(pool, failover)
            except Failure as failure:
                delay = failover.delay_after(failure)

    def _request(self, pool: _BlockingPool, failover: Failover, group: Group | None = None) -> Any:
        if failover.must_read_token:
            self.settings.token.read()
        queued_at = time.monotonic()
        try:
            with pool.slots(failover.call):
                request = failover.request(pool.answered_at - queued_at)
                response = None
                idle = pool.idle.take(request.endpoint, failover.call.is_repeatable)
                connection = idle or pool.connection(request, self.settings)
                try:
                    response = connection.exchange(group.request(failover) if group else request)
                finally:
                    pool.idle.give_back(request.endpoint, connection, response)
                pool.answered_at = time.monotonic()
        except TransportError as error:
            raise failover.unanswered(error) from None
        return failover.parse(response)

    def run[T](self, calls: Calls[T]) -> T:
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
            pool.idle.close()


class AsyncSender:
    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._pools: dict[tuple[int, asyncio.AbstractEventLoop], _AsyncPool] = {}
        """By process id and event loop, because a connection belongs to the loop that opened it."""

    async def send(self, call: Call) -> Any:
        pool = self._pool()
        if not pool.groups.admits(call):
            return await self._send_alone(pool, Failover(self.settings, call, time.monotonic()))
        key = pool.groups.key_of(call)
        if not pool.groups.start_alone(key):
            return await self._send_in_group(pool, call)
        try:
            return await self._send_alone(pool, Failover(self.settings, call, time.monotonic()))
        finally:
            pool.groups.end_request(key)

    async def send_once(self, call: Call) -> Any:
        """Makes one request. After a failure the client still turns to the next node, for its later calls."""
        failover = Failover(self.settings, call, time.monotonic())
        try:
            return await self._request(self._pool(), failover)
        except Failure as failure:
            failover.delay_after(failure)
            raise failure.error from None

    async def _send_in_group(self, pool: _AsyncPool, call: Call) -> Any:
        woken = asyncio.get_running_loop().create_future()
        member = Member(call, lambda: None if woken.done() else woken.set_result(None), woken.cancelled)
        group = pool.groups.join(member)
        if group.first is member:
            try:
                # The calls of the loop's current round join in any case.
                await (asyncio.wait([woken], timeout=PATIENCE) if group.must_wait else asyncio.sleep(0))
                if not pool.groups.close(group):
                    return await self._send_alone(pool, Failover(self.settings, call, member.joined_at))
                await self._send_shared(pool, group)
            finally:
                pool.groups.end(group)
        else:
            await woken
        if member.answer is not None:
            return member.answer
        return await self._send_alone(pool, *group.continuation(member, self.settings))

    async def _send_shared(self, pool: _AsyncPool, group: Group) -> None:
        try:
            group.settle(await self._request(pool, group.share(self.settings), group))
        except Failure as failure:
            pool.groups.refuse(group, failure)
        except CampanileError:
            # Nothing was sent, and each call gets the error for itself.
            pass

    async def _send_alone(self, pool: _AsyncPool, failover: Failover, delay: float = 0.0) -> Any:
        while True:
            if delay:
                await asyncio.sleep(delay)
            try:
                return await self._request(pool, failover)
            except Failure as failure:
                delay = failover.delay_after(failure)

    async def _request(self, pool: _AsyncPool, failover: Failover, group: Group | None = None) -> Any:
        if failover.must_read_token:
            await asyncio.to_thread(self.settings.token.read)
        queued_at = time.monotonic()
        try:
            async with pool.slots(failover.call):
                request = failover.request(pool.answered_at - queued_at)
                response = None
                idle = pool.idle.take(request.endpoint, failover.call.is_repeatable)
                connection = idle or await pool.connection.open(request, self.settings)
                try:
                    response = await connection.exchange(group.request(failover) if group else request)
                finally:
                    pool.idle.give_back(request.endpoint, connection, response)
                pool.answered_at = time.monotonic()
        except TransportError as error:
            raise failover.unanswered(error) from None
        return failover.parse(response)

    async def run[T](self, calls: Calls[T]) -> T:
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
            pool.idle.close()
            # The loop closes the sockets in its next round.
            await asyncio.sleep(0)

    def _pool(self) -> _AsyncPool:
        key = (os.getpid(), asyncio.get_running_loop())
        if key not in self._pools:
            for process, loop in list(self._pools):
                if loop.is_closed():
                    self._pools.pop((process, loop), None)
            self._pools[key] = _Pool(asyncio.Semaphore, AsyncConnection)
        return self._pools[key]
