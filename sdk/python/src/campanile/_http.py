"""Writes HTTP/1.1 requests and reads their responses. This module does no I/O.

General HTTP libraries take several times the processor time of all else that a trigger does. A response that is cut
short or malformed must never pass as complete, and its connection must never be used again.
"""

import functools
import re
import zlib
from collections.abc import Generator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

HEAD_BYTES = 100 * 1024

_HEADER_NAME = re.compile(r"[-!#$%&'*+.^_`|~0-9A-Za-z]+")
_STATUS_LINE = re.compile(r"HTTP/1\.([01]) ([1-9][0-9][0-9])(?: |\r|$)")
_CHUNK_SIZE = re.compile(rb"([0-9A-Fa-f]{1,16})[ \t]*(?:;.*)?\r?\n")
_END_OF_HEAD = re.compile(rb"\n\r?\n")
_END_OF_LINE = re.compile(rb"\n")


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
    data: bytes
    timeout: float
    """The longest silence of the other side."""
    keeps_connection: bool = True


@dataclass(slots=True)
class Response:
    status: int
    headers: Mapping[str, str]
    """The names are in lower case."""
    content: bytes
    keeps_connection: bool


class TransportError(Exception):
    """A request got no response. It may have arrived, unless `is_unsent`."""

    def __init__(self, cause: Exception, is_unsent: bool = False) -> None:
        super().__init__(str(cause) or type(cause).__name__)
        self.is_unsent = is_unsent


def encode_request(method: str, target: str, headers: dict[str, str], content: bytes | None) -> bytes:
    if not "".join(headers.values()).isprintable():
        name = next(name for name, value in headers.items() if not value.isprintable())
        raise ValueError(f"the header {name} has a control character")
    head = f"{method} {target} HTTP/1.1\r\n" + _header_lines(tuple(headers)) % (*map(str.strip, headers.values()),)
    if (content or method != "GET") and "content-length" not in headers:
        head += f"content-length: {len(content or b'')}\r\n"
    return f"{head}\r\n".encode() + (content or b"")


@functools.lru_cache(64)
def _header_lines(names: tuple[str, ...]) -> str:
    """Returns a template for the values."""
    for name in names:
        if not _HEADER_NAME.fullmatch(name):
            raise ValueError(f"{name!r} is not the name of a header")
    return "".join(f"{name.replace('%', '%%')}: %s\r\n" for name in names)


class _Head(NamedTuple):
    status: int
    headers: Mapping[str, str]
    keeps_connection: bool
    plain_length: int | None
    """Of a body that needs no decoding."""


class ResponseReader:
    """Reads one response."""

    _steps: Generator[bool, bool, Response] | None = None

    def feed(self, data: bytes) -> Response | None:
        """Returns the response once it is complete. No data means that the connection has closed.

        Raises `ValueError` for anything but a whole response.
        """
        if not self._steps:
            # Most responses arrive in one piece.
            if end := _END_OF_HEAD.search(data):
                head, content = _parse_head(data[: end.end()]), data[end.end() :]
                if head.plain_length == len(content):
                    return Response(head.status, head.headers, content, head.keeps_connection)
            self._buffer = bytearray()
            self._steps = _response(self._buffer)
            self._ends_at_close = next(self._steps)
        if not data and not self._ends_at_close:
            raise ValueError("the connection closed before the response was complete")
        self._buffer.extend(data)
        try:
            self._ends_at_close = self._steps.send(bool(data))
        except StopIteration as end:
            response: Response = end.value
            return response
        return None


def head_status(received: bytes) -> int | None:
    """Returns the status of a response once its head is complete. Raises `ValueError` if that is malformed."""
    if end := _END_OF_HEAD.search(received):
        return _parse_head(received[: end.end()]).status
    if len(received) > HEAD_BYTES:
        raise ValueError("the response's head is too long")
    return None


@functools.lru_cache(16)
def _parse_head(text: bytes) -> _Head:
    first, *lines = text.decode("latin-1").rstrip().split("\n")
    if not (match := _STATUS_LINE.match(first)):
        raise ValueError("the response is not HTTP/1.1")
    headers: dict[str, str] = {}
    for line in lines:
        name, _, value = line.partition(":")
        name, value = name.lower(), value.strip()
        headers[name] = value if headers.get(name, value) == value else f"{headers[name]}, {value}"
    status, length = int(match[2]), headers.get("content-length", "")
    keeps_connection = match[1] == "1" and "close" not in headers.get("connection", "").lower()
    is_encoded = "transfer-encoding" in headers or "content-encoding" in headers
    is_plain = status >= 200 and length.isdecimal() and not is_encoded
    return _Head(status, headers, keeps_connection, int(length) if is_plain else None)


# Each generator takes its part from the start of the buffer. To wait for more, it yields whether the end of the
# connection would complete the response, and gets back whether the connection is still open.


def _response(buffer: bytearray) -> Generator[bool, bool, Response]:
    yield False
    while (head := _parse_head((yield from _until(buffer, _END_OF_HEAD)))).status < 200:
        pass
    status, headers, keeps_connection, _ = head
    if status in (204, 304):
        content = b""
    elif coding := headers.get("transfer-encoding"):
        if coding.lower() != "chunked":
            raise ValueError(f"the response has the transfer encoding {coding!r}")
        content = yield from _chunks(buffer)
    elif (length := headers.get("content-length")) is not None:
        if not length.isdecimal():
            raise ValueError(f"the response has the length {length!r}")
        content = yield from _exactly(buffer, int(length))
    else:
        while (yield True):
            pass
        content, keeps_connection = bytes(buffer), False
    if content and headers.get("content-encoding", "").lower() in ("gzip", "deflate"):
        try:
            content = zlib.decompress(content, zlib.MAX_WBITS | 32)
        except zlib.error as error:
            raise ValueError(f"cannot decompress the response: {error}") from None
    return Response(status, headers, content, keeps_connection and not buffer)


def _chunks(buffer: bytearray) -> Generator[bool, bool, bytes]:
    chunks = []
    while True:
        if not (match := _CHUNK_SIZE.fullmatch((yield from _until(buffer, _END_OF_LINE)))):
            raise ValueError("a chunk of the response has no size")
        if not (size := int(match[1], 16)):
            break
        chunks.append((yield from _exactly(buffer, size)))
        if (yield from _until(buffer, _END_OF_LINE)).strip():
            raise ValueError("a chunk of the response is longer than its size")
    # Trailers end with an empty line.
    while (yield from _until(buffer, _END_OF_LINE)).strip():
        pass
    return b"".join(chunks)


def _until(buffer: bytearray, end: re.Pattern[bytes]) -> Generator[bool, bool, bytes]:
    while not (match := end.search(buffer)):
        if len(buffer) > HEAD_BYTES:
            raise ValueError("the response's head is too long")
        yield False
    return _take(buffer, match.end())


def _exactly(buffer: bytearray, size: int) -> Generator[bool, bool, bytes]:
    while len(buffer) < size:
        yield False
    return _take(buffer, size)


def _take(buffer: bytearray, size: int) -> bytes:
    taken = bytes(buffer[:size])
    del buffer[:size]
    return taken
