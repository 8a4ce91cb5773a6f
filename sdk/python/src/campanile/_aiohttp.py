"""An asyncio connection, through aiohttp. It must never repeat a request, or follow a redirect.

Each connection is a session of its own, so that it gets the current CAs and addresses, and `IdleConnections` reuses it.
"""

import asyncio
import math
import socket
import weakref
from contextlib import suppress
from typing import Any

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult
from aiohttp.http import HttpProcessingError
from urllib3.util import wait_for_read
from yarl import URL

from ._resolver import Address
from ._settings import Settings
from ._transport import CONNECT_TIMEOUT, TUNNEL_TIMEOUT, Endpoint, Request, Response, TransportError, proxy_refusal


class AsyncConnection:
    def __init__(self, endpoint: Endpoint, addresses: list[Address], settings: Settings) -> None:
        proxy = settings.proxy
        tunnel = proxy if endpoint.is_tls else None
        self._tunnel_headers = dict(tunnel.authorization) if tunnel else None
        self._connector = _Connector(
            ssl=settings.tls.context() if endpoint.is_tls else True,
            resolver=_KnownAddresses(addresses),
            use_dns_cache=False,
            keepalive_timeout=None,
            force_close=settings.is_forwarded(endpoint),
        )
        limit = CONNECT_TIMEOUT + (TUNNEL_TIMEOUT if tunnel else 0)
        self._session = aiohttp.ClientSession(
            connector=self._connector,
            proxy=proxy.endpoint.url if proxy else None,
            timeout=aiohttp.ClientTimeout(connect=limit, ceil_threshold=math.inf),
            cookie_jar=aiohttp.DummyCookieJar(),
            skip_auto_headers=("accept", "accept-encoding", "content-type"),
            middlewares=(_send_once,),
        )
        # aiohttp logs an error for a session that is collected while it is open, and an app never closes its client.
        self._detach = weakref.finalize(self, self._session.detach)

    @classmethod
    async def open(cls, request: Request, settings: Settings) -> AsyncConnection:
        """The first request connects."""
        try:
            addresses = await settings.resolver.resolve_async(settings.first_hop(request.endpoint), request.timeout)
            return cls(request.endpoint, addresses, settings)
        except OSError as error:
            raise TransportError(error, is_unsent=True) from None

    async def exchange(self, request: Request) -> Response:
        try:
            async with asyncio.timeout(request.timeout) as silence:
                return await self._exchange(request, silence)
        except aiohttp.ClientHttpProxyError as error:
            raise TransportError(proxy_refusal(error.status), is_unsent=True) from None
        except (aiohttp.ClientError, HttpProcessingError, OSError) as error:
            cause = "timed out" if isinstance(error, TimeoutError) else error
            raise TransportError(cause, is_unsent=not self._connector.transport) from None

    async def _exchange(self, request: Request, silence: asyncio.Timeout) -> Response:
        async with self._session.request(
            request.method,
            URL(request.endpoint.url + request.target, encoded=True),
            headers=request.headers,
            data=request.content,
            proxy_headers=self._tunnel_headers,
            allow_redirects=False,
        ) as response:
            chunks = [response.content.read_nowait()]
            while not response.content.at_eof():
                silence.reschedule(asyncio.get_running_loop().time() + request.timeout)
                chunks.append(await response.content.readany())
            return Response(response.status, response.headers, b"".join(chunks))

    def is_usable(self) -> bool:
        transport = self._connector.transport
        if not transport or transport.is_closing():
            return False
        # The loop may not have run since the other side closed the connection.
        return not wait_for_read(transport.get_extra_info("socket"), timeout=0)

    def close(self) -> None:
        self._detach()
        # The loop may have been closed.
        with suppress(RuntimeError):
            if self._connector.transport:
                self._connector.transport.abort()


class _Connector(aiohttp.TCPConnector):
    transport: asyncio.Transport | None = None
    """Nothing was sent before it is set."""

    async def connect(self, *arguments: Any, **options: Any) -> aiohttp.connector.Connection:
        connection = await super().connect(*arguments, **options)
        self.transport = connection.transport
        return connection

    def __del__(self, _warnings: Any = None) -> None:
        """aiohttp would close the connection, which after a fork takes it out of the parent's event loop."""


class _KnownAddresses(AbstractResolver):
    def __init__(self, addresses: list[Address]) -> None:
        self._addresses = addresses

    async def resolve(self, host: str, port: int = 0, family: int = 0) -> list[ResolveResult]:
        return [
            ResolveResult(hostname=host, host=address, port=number, family=socket.AF_UNSPEC, proto=0, flags=0)
            for address, number in self._addresses
        ]

    async def close(self) -> None:
        pass


async def _send_once(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """After these errors aiohttp would repeat a PUT or a DELETE, which may have taken effect."""
    try:
        return await send(request)
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        raise aiohttp.ClientConnectionError(str(error)) from None
