"""A client's endpoints, token, trusted CAs, proxy and headers, from its arguments or the environment."""

import inspect
import os
import re
import ssl
from base64 import b64encode
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TypedDict
from urllib.parse import quote, unquote_to_bytes

from ._errors import CampanileError
from ._resolver import Resolver
from ._times import Seconds, seconds
from ._transport import Endpoint

type Endpoints = str | Sequence[str] | None

DEFAULT_ENDPOINTS = "http://127.0.0.1:7701,7702,7703"
_ENDPOINT = re.compile(r"(https?://)?(\[[0-9A-Fa-f:.]+\]|[\w.-]+)(?::([0-9]{1,5}))?(/[^?#\s]*)?")
_PROXY = re.compile(r"(?:http://|(?!.*://))(?:(.*)@)?(\[[0-9a-f:.]+\]|[\w.-]+)(?::([0-9]{1,5}))?/?", re.IGNORECASE)


class ClientOptions(TypedDict, total=False):
    """The options of `Client`, `AsyncClient` and `Worker`."""

    namespace: str | None
    token: str | Callable[[], str] | None
    token_file: str | os.PathLike[str] | None
    ca: str | os.PathLike[str] | ssl.SSLContext | None
    proxy: str | None
    reason: str | None
    timeout: Seconds


class Settings:
    def __init__(self, endpoints: Endpoints, options: ClientOptions) -> None:
        if unknown := options.keys() - ClientOptions.__annotations__.keys():
            raise TypeError(f"unknown option {min(unknown)!r}")
        if endpoints is None:
            endpoints = _variable("ENDPOINT") or DEFAULT_ENDPOINTS
        self.endpoints = _parse_endpoints(endpoints)
        self.preferred = 0
        """The index of the endpoint that the next call tries first."""
        self.namespace = options.get("namespace") or _variable("NAMESPACE") or "default"
        self.token = Token(options)
        self.tls = Tls(options.get("ca") or _variable("CA"), self.endpoints)
        if (proxy := options.get("proxy")) is None:
            proxy = _variable("PROXY")
        self.proxy = Proxy(proxy) if proxy else None
        self.resolver = Resolver()
        self.timeout = seconds(options.get("timeout", 30.0))
        if not self.timeout > 0:
            raise ValueError(f"timeout must be a positive number of seconds, got {self.timeout}")
        self.uses_whole_timeout = "timeout" in options
        """Whether a call has any number of back-offs."""
        self.headers = {"user-agent": "campanile-python"}
        if reason := options.get("reason") or _variable("REASON"):
            self.headers["campanile-reason"] = reason

    def turn_from(self, failed: int) -> int:
        """Returns the index of the next endpoint, which later calls prefer unless they have turned already."""
        following = (failed + 1) % len(self.endpoints)
        if self.preferred == failed:
            self.preferred = following
        return following

    def first_hop(self, endpoint: Endpoint) -> Endpoint:
        """Behind a proxy, the node's name may not resolve at all."""
        return self.proxy.endpoint if self.proxy else endpoint

    def is_forwarded(self, endpoint: Endpoint) -> bool:
        """Whether a proxy reads the requests. Some then close the connection after each response without saying so."""
        return self.proxy is not None and not endpoint.is_tls


class Proxy:
    """A forward proxy. The credentials must never reach a node, an error or a log."""

    def __init__(self, url: str) -> None:
        match = _PROXY.fullmatch(url.strip())
        if not match or not 1 <= (port := int(match[3] or 80)) <= 65535:
            raise ValueError("the proxy must be http://[user:password@]host[:port], also for https nodes")
        host = match[2].encode("idna").decode()
        self.endpoint = Endpoint(f"http://{host}:{port}", False, host.strip("[]"), port, f"{host}:{port}", "")
        self.authorization: dict[str, str] = {}
        if match[1]:
            user, _, password = match[1].partition(":")
            encoded = b64encode(unquote_to_bytes(f"{user}:{password}")).decode()
            self.authorization["proxy-authorization"] = f"Basic {encoded}"
        self.headers = {"cache-control": "no-cache, no-store", "connection": "close", **self.authorization}
        """For a plain HTTP request, which the proxy itself reads. By default, proxies allow tunnels only for TLS."""

    def __str__(self) -> str:
        return self.endpoint.authority


class Token:
    """The bearer token. A function or a file is read before the first request, and again after a 401."""

    def __init__(self, options: ClientOptions) -> None:
        token = options.get("token")
        file = options.get("token_file")
        if token is not None and file is not None:
            raise ValueError("give either token or token_file, not both")
        self.source: Callable[[], str] | None = None
        self.value = ""
        if file is not None:
            self.source = Path(file).absolute().read_text
        elif inspect.iscoroutinefunction(token):
            raise TypeError("token must be a string or a plain function, not an async function")
        elif callable(token):
            self.source = token
        else:
            self.value = _checked_token(_variable("TOKEN") if token is None else token)

    def read(self) -> None:
        assert self.source is not None
        try:
            self.value = _checked_token(self.source())
        except Exception as error:
            raise CampanileError(f"cannot read the token: {error}") from error


class Tls:
    """Each new connection reads the CA file again, and gets a new context if the content has changed.

    Each process makes its context at first use, because gevent may patch `ssl` after a fork.
    """

    def __init__(self, ca: str | os.PathLike[str] | ssl.SSLContext, endpoints: list[Endpoint]) -> None:
        self._is_given = isinstance(ca, ssl.SSLContext)
        self._file: Path | None = None
        self._current: tuple[ssl.SSLContext | None, int, bytes | None] = None, 0, None
        """The context, with the process and the content that it was made for. Threads replace them together."""
        if isinstance(ca, ssl.SSLContext):
            self._current = ca, 0, None
        elif ca and any(endpoint.is_tls for endpoint in endpoints):
            self._file = Path(ca).absolute()
            try:
                self._current = ssl.create_default_context(cafile=self._file), 0, None
            except OSError as error:
                raise ValueError(f"cannot read CA certificates from {ca}: {error}") from error

    def context(self) -> ssl.SSLContext:
        context, made_in, made_from = self._current
        if self._file:
            # The file may be half written or gone, or the process may have dropped its privileges.
            with suppress(OSError):
                # A pipe can be read only once.
                content = self._file.read_bytes() if self._file.is_file() else None
                if content and (made_in, made_from) != (os.getpid(), content):
                    context = ssl.create_default_context(cafile=self._file)
                    self._current = context, os.getpid(), content
        elif not context or not (self._is_given or made_in == os.getpid()):
            context = ssl.create_default_context()
            self._current = context, os.getpid(), None
        assert context
        # The user's context may offer HTTP/2.
        context.set_alpn_protocols(["http/1.1"])
        return context


def _checked_token(token: str) -> str:
    token = token.strip()
    if not (token.isascii() and token.isprintable()):
        raise ValueError("a token must be one line of ASCII text")
    return token


def _variable(name: str) -> str:
    return os.environ.get(f"CAMPANILE_{name}", "")


def _parse_endpoints(given: str | Sequence[str]) -> list[Endpoint]:
    """Parses a list such as `http://a:1,2,b:3/prefix`. A bare port is on the host before it, with its prefix."""
    endpoints: list[Endpoint] = []
    scheme = host = prefix = ""
    items = given.split(",") if isinstance(given, str) else given
    for item in filter(None, map(str.strip, items)):
        if item.isdigit():
            if not endpoints:
                raise ValueError(f"the port {item} has no host before it")
            item = f"{scheme}{host}:{item}{prefix}"
        match = _ENDPOINT.fullmatch(item)
        if not match or not 1 <= int(match[3] or 1) <= 65535:
            raise ValueError(f"the endpoint {item!r} is not [http:// or https://]host[:port][/prefix]")
        scheme = match[1] or "http://"
        host = match[2].lower().encode("idna").decode()
        prefix = quote((match[4] or "").rstrip("/"), safe="/%:@!$&'()*+,;=")
        is_tls = scheme == "https://"
        default_port = 443 if is_tls else 80
        port = int(match[3] or default_port)
        authority = host if port == default_port else f"{host}:{port}"
        endpoints.append(Endpoint(scheme + authority + prefix, is_tls, host.strip("[]"), port, authority, prefix))
    if not endpoints:
        raise ValueError("give at least one endpoint")
    return endpoints
