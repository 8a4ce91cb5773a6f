"""The lines of one attempt's log that the cluster does not have yet. This module does no I/O.

A flood of lines must never grow the buffer, or push out the start of the log.
"""

import _thread
import math
import re
from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

LINE_BYTES = 16 * 1024
HEAD_BYTES = 16 * 1024
BUFFER_BYTES = 256 * 1024
MIN_LINE_BYTES = 32
"""A shorter line counts as this long."""
TAIL_BYTES = 4096
_SURROGATE = re.compile("[\ud800-\udfff]")


class Line(NamedTuple):
    number: int
    text: bytes
    is_error: bool

    @property
    def size(self) -> int:
        return max(len(self.text), MIN_LINE_BYTES)


class LogBuffer:
    def __init__(self) -> None:
        # A signal handler or a finalizer may log while its thread has the lock. gevent does not replace this class.
        self._lock = _thread.RLock()
        self._head: deque[Line] = deque()
        """The lines that start within the log's first `HEAD_BYTES`."""
        self._rest: deque[Line] = deque()
        self._size = 0
        self._written = 0
        self._count = 0
        self._tail = b""
        self._is_refused = False

    @property
    def is_empty(self) -> bool:
        return not self._size

    @property
    def tail(self) -> str:
        """The end of the log, whether it was sent or not."""
        return self._tail.decode(errors="ignore")

    def write(self, text: str, is_error: bool) -> bool:
        """Returns whether the buffer was empty, and now has lines."""
        try:
            encoded = text.encode()
        except UnicodeEncodeError:
            encoded = _SURROGATE.sub("\ufffd", text).encode()
        has_filled = False
        for piece in _pieces(encoded):
            with self._lock:
                self._tail = (self._tail + piece)[-TAIL_BYTES:]
                if not self._is_refused:
                    has_filled |= self.is_empty
                    self._append(piece, is_error)
        return has_filled

    def _append(self, text: bytes, is_error: bool) -> None:
        self._count += 1
        line = Line(self._count - 1, text, is_error)
        (self._head if self._written < HEAD_BYTES else self._rest).append(line)
        self._written += line.size
        self._size += line.size
        while self._size > BUFFER_BYTES:
            self._size -= self._rest.popleft().size

    def lines(self) -> list[Line]:
        with self._lock:
            return [*self._head, *self._rest]

    def remove(self, up_to: float) -> None:
        """Removes the lines with this number or a lower one."""
        with self._lock:
            for lines in (self._head, self._rest):
                while lines and lines[0].number <= up_to:
                    self._size -= lines.popleft().size

    def refuse(self) -> None:
        """Drops these lines, and all later ones."""
        self._is_refused = True
        self.remove(math.inf)


def _pieces(text: bytes) -> Iterator[bytes]:
    """Splits UTF-8 between characters."""
    start = 0
    while start < len(text):
        end = start + LINE_BYTES
        while end < len(text) and text[end] & 0xC0 == 0x80:
            end -= 1
        yield text[start:end]
        start = end
