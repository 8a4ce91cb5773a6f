"""A blocking connection, through urllib3. It must never repeat a request, or follow a redirect."""

import io
import re
import ssl
from http.client import HTTPException

from urllib3.connection import HTTPConnection
from urllib3.exceptions import ConnectTimeoutError, HTTPError

from ._resolver import Address
from ._settings import Settings
from ._transport import CONNECT_TIMEOUT, TUNNEL_TIMEOUT, Request, Response, TransportError, proxy_refusal

BLOCK_BYTES = 64 * 1024
"""The timeout applies to each block of a request, so that a large one can pass a slow link."""

_ERRORS = (OSError, HTTPException, HTTPError)


class Connection:
    def __init__(self, request: Request, settings: Settings) -> None:
        self._is_forwarded = settings.is_forwarded(request.endpoint)
        try:
            addresses = settings.resolver.resolve(settings.first_hop(request.endpoint), request.timeout)
            self._http = _connect(addresses, request, settings)
        except _ERRORS as error:
            # `http.client` has the status of a refused tunnel only in its message.
            refused = re.match(r"Tunnel connection failed: (\d+)", str(error))
            cause = proxy_refusal(int(refused[1])) if refused else error.__cause__ or error
            raise TransportError(str(cause), is_unsent=True) from None

    def exchange(self, request: Request) -> Response:
        self._http.timeout = request.timeout
        try:
            is_sent = self._send(request)
            response = self._http.getresponse()
        except (*_ERRORS, ValueError) as error:
            raise TransportError(error) from None
        if response.status < 200:
            raise TransportError(f"got the interim status {response.status} instead of a response")
        if self._is_forwarded or not is_sent:
            self.close()
        return Response(response.status, response.headers, response.data)

    def _send(self, request: Request) -> bool:
        """A server may refuse a large request, and close the connection before it has all of it."""
        base = request.endpoint.url if self._is_forwarded else request.endpoint.prefix
        # `http.client` writes Latin-1, and nodes read UTF-8.
        headers = {name: value.encode().decode("latin-1") for name, value in request.headers.items()}
        body: bytes | io.BytesIO | None = request.content
        if request.content and len(request.content) > BLOCK_BYTES:
            headers["content-length"] = str(len(request.content))
            body = io.BytesIO(request.content)
        try:
            self._http.request(request.method, base + request.target, body, headers)
        except ConnectionError, ssl.SSLError:
            return False
        return True

    def is_usable(self) -> bool:
        return self._http.is_connected

    def close(self) -> None:
        self._http.close()


def _connect(addresses: list[Address], request: Request, settings: Settings) -> HTTPConnection:
    (host, port), *others = addresses
    endpoint = request.endpoint
    limit = CONNECT_TIMEOUT
    http = HTTPConnection(host, port, blocksize=BLOCK_BYTES)
    if settings.proxy and endpoint.is_tls:
        http.set_tunnel(endpoint.host, endpoint.port, settings.proxy.authorization)
        limit += TUNNEL_TIMEOUT
    http.timeout = min(request.timeout, limit)
    try:
        http.connect()
        if endpoint.is_tls:
            # `HTTPSConnection` changes the context, which fails if gevent has patched `ssl` since it was made.
            http.sock = settings.tls.context().wrap_socket(http.sock, server_hostname=endpoint.host)
    except BaseException as error:
        http.close()
        # A refused connection is one of these too.
        if isinstance(error, ConnectTimeoutError) and others:
            return _connect(others, request, settings)
        raise
    return http
