"""Sends the lines of all attempts, with at most one request in flight. It runs on the heartbeat thread's event loop.

It must never delay a heartbeat, or hold back a result for longer than `WAIT`.
"""

import asyncio
import copy
import math
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

from ._attempt import Attempt, run_item
from ._call import build_call
from ._encode import encode_json
from ._errors import REJECTED_BODY, CampanileError, api_error
from ._log import log
from ._log_buffer import LogBuffer
from ._sender import AsyncSender
from ._settings import Settings

INTERVAL = 0.2
WAIT = 1.0
"""How long a completion, or a stopping worker, waits for unsent lines."""
REQUEST_TIMEOUT = 10.0
REQUEST_BYTES = 512 * 1024
"""A request ends with the line that reaches this size as JSON."""
MAX_ITEMS = 1000
"""Of attempts in one request, and of ended attempts whose lines outlast a failed request."""
LATE_SECONDS = 60.0
"""How long after an attempt the cluster accepts its lines."""


class Item(NamedTuple):
    attempt: Attempt
    buffer: LogBuffer
    last_number: int
    encoded: bytes


class LogSender:
    def __init__(self, settings: Settings, worker: str, on_release: Callable[[], None]) -> None:
        """`on_release` is called when attempts have left `awaited`."""
        # A failure here must not turn heartbeats away from their node.
        self._sender = AsyncSender(copy.copy(settings))
        self._worker = encode_json(worker)
        self._on_release = on_release
        self._loop = asyncio.get_running_loop()
        self._pending: dict[Attempt, LogBuffer] = {}
        """Those that have unsent lines, in the order of their turns."""
        self.awaited: dict[Attempt, asyncio.TimerHandle] = {}
        """Those whose completions wait for their lines."""
        self._due = asyncio.Event()
        self._all_sent = asyncio.Event()
        self._timer: asyncio.TimerHandle | None = None
        self._has_failed = False

    def post(self, attempt: Attempt, buffer: LogBuffer) -> None:
        """Called on a handler's thread, when its buffer is no longer empty."""
        # After an abort, the loop is closed.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._add, attempt, buffer)

    def end(self, attempt: Attempt, buffer: LogBuffer) -> None:
        """Sends the last lines of an attempt at once."""
        if not buffer.is_empty:
            self._pending[attempt] = buffer
            self._due.set()
            if not self._has_failed:
                self.awaited[attempt] = self._loop.call_later(WAIT, self._release, attempt)

    async def flush(self) -> None:
        if self._pending:
            self._due.set()
            self._all_sent.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(WAIT):
                    await self._all_sent.wait()

    async def close(self) -> None:
        await self._sender.close()

    async def send(self) -> None:
        """Waits until lines are due, and sends as many as one request takes."""
        await self._due.wait()
        self._due.clear()
        if self._timer:
            self._timer.cancel()
            self._timer = None
        try:
            if items := self._next_items():
                await self._send_items(items)
            self._has_failed = False
        except Exception:
            self._has_failed = True
            self._drop_late_lines()
            raise
        finally:
            self._settle()

    def _add(self, attempt: Attempt, buffer: LogBuffer) -> None:
        self._pending[attempt] = buffer
        self._timer = self._timer or self._loop.call_later(INTERVAL, self._due.set)

    def _release(self, attempt: Attempt) -> None:
        self.awaited.pop(attempt).cancel()
        self._on_release()

    def _settle(self) -> None:
        self._pending = {attempt: buffer for attempt, buffer in self._pending.items() if not buffer.is_empty}
        for attempt in [one for one in self.awaited if self._has_failed or one not in self._pending]:
            self._release(attempt)
        if self._pending:
            self._timer = self._timer or self._loop.call_later(INTERVAL, self._due.set)
        else:
            self._all_sent.set()

    def _next_items(self) -> list[Item]:
        items: list[Item] = []
        budget = REQUEST_BYTES
        for attempt, buffer in sorted(self._pending.items(), key=lambda entry: entry[0] not in self.awaited):
            encoded = []
            for number, text, is_error in buffer.lines():
                mark = b',"error":true' if is_error else b""
                encoded.append(b'{"number":%d,"text":%b%b}' % (number, encode_json(text.decode()), mark))
                if (budget := budget - len(encoded[-1])) <= 0:
                    break
            if encoded:
                items.append(
                    Item(attempt, buffer, number, run_item(attempt.run, b',"lines":[%b]' % b",".join(encoded)))
                )
                self._pending[attempt] = self._pending.pop(attempt)
            if budget <= 0 or len(items) == MAX_ITEMS:
                self._due.set()
                break
        return items

    async def _send_items(self, items: list[Item]) -> None:
        try:
            results = await self._post(b",".join(item.encoded for item in items))
        except CampanileError as error:
            if error.status not in REJECTED_BODY:
                raise
            # Repeating the request would hold up all other lines.
            for item in items:
                _refuse(item, error)
            return
        for item, result in zip(items, results, strict=True):
            if result.get("code"):
                _refuse(item, api_error(result, result.get("status")))
            else:
                item.buffer.remove(item.last_number)

    async def _post(self, items: bytes) -> Any:
        """Tries each node at most once."""
        settings = self._sender.settings
        body = b'{"worker":%b,"runs":[%b]}' % (self._worker, items)
        call = build_call(
            "append_logs", "POST", "/v1/namespaces/{}/logs", settings.namespace, body=body, expects=("runs",)
        )
        call.timeout = REQUEST_TIMEOUT
        for _ in settings.endpoints[1:]:
            try:
                return (await self._sender.send_once(call))["runs"]
            except CampanileError as error:
                if not error.retryable:
                    raise
        return (await self._sender.send_once(call))["runs"]

    def _drop_late_lines(self) -> None:
        ended = sorted((one for one in self._pending if one.ended_at < math.inf), key=lambda one: one.ended_at)
        late = sum(time.monotonic() >= attempt.ended_at + LATE_SECONDS for attempt in ended)
        for attempt in ended[: max(late, len(ended) - MAX_ITEMS)]:
            self._pending[attempt].remove(math.inf)


def _refuse(item: Item, error: CampanileError) -> None:
    item.buffer.refuse()
    log.warning("the rest of the log of %s is dropped: %s", item.attempt, error)
