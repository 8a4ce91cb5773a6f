"""Blocking and asyncio connections, and those that wait for their next request. Each has one request at a time."""

import asyncio
import select
import socket
import ssl
import time
from collections import defaultdict, deque
from contextlib import ExitStack, suppress
from contextvars import Context
from dataclasses import replace
from typing import Any, cast

from ._http import Endpoint, Request, Response, ResponseReader, TransportError
from ._proxy import TUNNEL_TIMEOUT, Proxy, TunnelReader
from ._resolver import Address
from ._settings import Settings

CONNECT_TIMEOUT = 2.0
NEXT_ADDRESS_AFTER = 0.25
KEEP_ALIVE = 25.0
"""Heartbeats are at most 20 s apart, and nodes close a connection that is idle for 30 s."""
SAFE_KEEP_ALIVE = 5.0
"""For a write that cannot be repeated if a proxy closes the connection just then."""
READ_BYTES = 64 * 1024


class Connection:
    def __init__(self, request: Request, settings: Settings) -> None:
        endpoint = request.endpoint
        try:
            addresses = settings.resolver.resolve(_first_hop(request, settings))
            self._socket = _connect(addresses, min(request.timeout, CONNECT_TIMEOUT))
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if endpoint.is_tls:
                if settings.proxy:
                    self._socket.settimeout(min(request.timeout, CONNECT_TIMEOUT + TUNNEL_TIMEOUT))
                    _tunnel(self._socket, settings.proxy, endpoint)
                self._socket = settings.tls.context().wrap_socket(self._socket, server_hostname=endpoint.host)
        except OSError as error:
            raise TransportError(error, is_unsent=True) from None

    def exchange(self, request: Request) -> Response:
        reader = ResponseReader()
        try:
            if self._socket.gettimeout() != request.timeout:
                self._socket.settimeout(request.timeout)
            is_sent = self._send(request.data)
            while not (response := reader.feed(self._socket.recv(READ_BYTES))):
                pass
        except (OSError, ValueError) as error:
            raise TransportError(error) from None
        response.keeps_connection &= is_sent and request.keeps_connection
        return response

    def _send(self, data: bytes) -> bool:
        """A server may refuse a large request, and close the connection before it has all of it."""
        try:
            # `sendall` would apply the timeout to the whole request.
            sent = self._socket.send(data)
            while sent < len(data):
                sent += self._socket.send(memoryview(data)[sent:])
        except ConnectionError, ssl.SSLError:
            return False
        return True

    def is_usable(self) -> bool:
        return not _is_readable(self._socket)

    def close(self) -> None:
        self._socket.close()


class AsyncConnection(asyncio.BufferedProtocol):
    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        # Without a buffer of its own, asyncio allocates 256 KiB for each read.
        self._buffer = memoryview(bytearray(READ_BYTES))
        self._pending: tuple[ResponseReader, asyncio.Future[Response]] | None = None
        self._timeout = self._gives_up_at = self._timer_at = 0.0
        self._timer: asyncio.TimerHandle | None = None
        """It outlasts a request, so that most requests need not set one."""

    @classmethod
    async def open(cls, request: Request, settings: Settings) -> AsyncConnection:
        loop, endpoint, connection = asyncio.get_running_loop(), request.endpoint, cls()
        try:
            addresses = await settings.resolver.resolve_async(_first_hop(request, settings))
            tls: Any = {"ssl": settings.tls.context(), "server_hostname": endpoint.host} if endpoint.is_tls else {}
        except OSError as error:
            raise TransportError(error, is_unsent=True) from None
        proxy = settings.proxy if endpoint.is_tls else None
        limit = CONNECT_TIMEOUT + (TUNNEL_TIMEOUT if proxy else 0)
        try:
            async with asyncio.timeout(min(request.timeout, limit)):
                opened = await _connect_async(addresses)
                if proxy:
                    await _tunnel_async(opened, proxy, endpoint)
                await loop.create_connection(lambda: connection, sock=opened, **tls)
        except TimeoutError:
            raise TransportError(TimeoutError("timed out"), is_unsent=True) from None
        except OSError as error:
            raise TransportError(error, is_unsent=True) from None
        return connection

    async def exchange(self, request: Request) -> Response:
        answered: asyncio.Future[Response] = self._loop.create_future()
        self._pending = ResponseReader(), answered
        self._timeout, self._gives_up_at = request.timeout, self._loop.time() + request.timeout
        if not self._timer or self._timer_at > self._gives_up_at:
            self._set_timer()
        try:
            if self._transport.is_closing():
                raise TransportError(ConnectionError("the connection was closed"), is_unsent=True)
            self._transport.write(request.data)
            response = await answered
        finally:
            self._pending = None
        response.keeps_connection &= request.keeps_connection
        response.keeps_connection &= not self._transport.is_closing() and not self._transport.get_write_buffer_size()
        return response

    def is_usable(self) -> bool:
        # The loop may not have run since the other side closed the connection.
        return not self._transport.is_closing() and not _is_readable(self._transport.get_extra_info("socket"))

    def close(self) -> None:
        # The loop may have been closed.
        with suppress(RuntimeError):
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._gives_up_at = self._loop.time() + self._timeout
        if self._pending:
            self._feed(bytes(self._buffer[:nbytes]))
        else:
            self.close()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._timer:
            self._timer.cancel()
        if exc:
            self._finish(TransportError(exc))
        else:
            self._feed(b"")

    def _feed(self, data: bytes) -> None:
        try:
            if self._pending and (response := self._pending[0].feed(data)):
                self._finish(response)
        except ValueError as error:
            self._finish(TransportError(error))

    def _set_timer(self) -> None:
        if self._timer:
            self._timer.cancel()
        self._timer_at = self._gives_up_at
        # The timer must not keep the context variables of a caller alive.
        self._timer = self._loop.call_at(self._gives_up_at, self._check_silence, context=Context())

    def _check_silence(self) -> None:
        self._timer = None
        if self._pending and self._loop.time() < self._gives_up_at:
            self._set_timer()
        else:
            self._finish(TransportError(TimeoutError("timed out")))

    def _finish(self, outcome: Response | TransportError) -> None:
        pending, self._pending = self._pending, None
        if pending and not pending[1].done():
            if isinstance(outcome, Response):
                pending[1].set_result(outcome)
            else:
                pending[1].set_exception(outcome)


class IdleConnections[C: (Connection, AsyncConnection)]:
    """Threads can share it without a lock."""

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
        if response and response.keeps_connection:
            self._idle[endpoint].append((connection, time.monotonic()))
        else:
            connection.close()
        if not response:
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


def _first_hop(request: Request, settings: Settings) -> Request:
    """Behind a proxy, the node's name may not resolve at all."""
    return replace(request, endpoint=settings.proxy.endpoint) if settings.proxy else request


def _tunnel(opened: socket.socket, proxy: Proxy, node: Endpoint) -> None:
    reader = TunnelReader()
    try:
        opened.sendall(proxy.tunnel_request(node))
        while not reader.feed(opened.recv(READ_BYTES)):
            pass
    except BaseException:
        opened.close()
        raise


async def _tunnel_async(opened: socket.socket, proxy: Proxy, node: Endpoint) -> None:
    loop = asyncio.get_running_loop()
    reader = TunnelReader()
    try:
        await loop.sock_sendall(opened, proxy.tunnel_request(node))
        while not reader.feed(await loop.sock_recv(opened, READ_BYTES)):
            pass
    except BaseException:
        opened.close()
        raise


def _connect(addresses: list[Address], timeout: float) -> socket.socket:
    (family, address), *others = addresses
    try:
        with ExitStack() as stack:
            opened = stack.enter_context(socket.socket(family))
            opened.settimeout(timeout)
            opened.connect(address)
            stack.pop_all()
            return opened
    except OSError:
        if not others:
            raise
    return _connect(others, timeout)


async def _connect_async(addresses: list[Address]) -> socket.socket:
    """Tries the next address while an earlier one is silent, with IPv4 and IPv6 in turns (RFC 8305)."""
    families = [family for family, _ in addresses]
    untried = deque(sorted(addresses, key=lambda one: families[: addresses.index(one)].count(one[0])))
    attempts: set[asyncio.Task[socket.socket]] = set()
    try:
        while True:
            if untried:
                attempts.add(asyncio.create_task(_try_address(*untried.popleft())))
            timeout = NEXT_ADDRESS_AFTER if untried else None
            done, _ = await asyncio.wait(attempts, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
            for attempt in done:
                attempts.remove(attempt)
                if not attempt.exception() or not (attempts or untried):
                    return attempt.result()
    finally:
        for attempt in attempts:
            if not attempt.cancel() and not attempt.cancelled() and not attempt.exception():
                attempt.result().close()


async def _try_address(family: socket.AddressFamily, address: Any) -> socket.socket:
    with ExitStack() as stack:
        # asyncio sets `TCP_NODELAY` only if the protocol is named.
        opened = stack.enter_context(socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP))
        opened.setblocking(False)
        await asyncio.get_running_loop().sock_connect(opened, address)
        stack.pop_all()
    return opened


def _is_readable(idle: socket.socket) -> bool:
    """An idle connection is readable if the other side has closed it, or is about to."""
    if not hasattr(select, "poll"):
        return bool(select.select([idle], [], [], 0)[0])
    poll = select.poll()
    poll.register(idle.fileno(), select.POLLIN)
    return bool(poll.poll(0))
