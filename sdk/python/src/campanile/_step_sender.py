"""Sends the steps of a worker's functions. Those that come while a request is in flight share the next one.

A request leaves from a handler's own thread or event loop. A lone run must never wait for company, and no run's item
may fail another run.
"""

import asyncio
import queue
import threading
from collections import deque
from collections.abc import Callable
from contextvars import Context
from dataclasses import dataclass, replace
from typing import Any

from ._call import JSON, Call, build_call
from ._completion_sender import patience
from ._encode import encode_json
from ._errors import (
    UNKNOWN_FIELD,
    CampanileError,
    UnreachableError,
    api_error,
    is_proxys_rejection,
    is_rejected_body,
    probing,
)
from ._failover import REQUEST_TIMEOUT
from ._journal import Send
from ._log import log
from ._sender import AsyncSender, Calls, Sender
from ._settings import Settings
from ._step_input import REQUEST_BYTES, REQUEST_STEPS


@dataclass(slots=True, eq=False)
class _Entry:
    request: Send
    wake: Callable[[], object]
    answer: Any = None
    """The run's item of the response, or an error."""

    def result(self) -> Any:
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer


class StepSender:
    def __init__(self, settings: Settings) -> None:
        self._sender = Sender(settings)
        self._async_sender = AsyncSender(settings)
        self.is_draining: Callable[[], bool] = lambda: False
        self._warned: set[str] = set()

    def warn(self, step: str, trap: str) -> None:
        if trap not in self._warned:
            self._warned.add(trap)
            log.warning("step %r: %s", step, trap)

    def open(self, worker: str) -> None:
        """Called when the worker starts, and so has its name and its process."""
        settings = self._sender.settings
        call = build_call("store_steps", "POST", "/v1/namespaces/{}/steps", settings.namespace, expects=("runs",))
        self._call = replace(call, headers={"content-type": JSON})
        self._timeout = min(settings.timeout, REQUEST_TIMEOUT)
        self._has_failed = False
        """A silent request is soon repeated, but the repeat has all the time that a slow cluster needs."""
        self._worker = encode_json(worker)
        self._lock = threading.Lock()
        self._waiting: deque[_Entry] = deque()
        self._leader: _Entry | None = None
        """The entry whose thread sends the request in flight, or is about to send the next one."""
        self._loops: dict[asyncio.AbstractEventLoop, tuple[deque[_Entry], asyncio.Task[None]]] = {}
        """The entries that wait on each loop, and the task that sends them."""

    async def close(self) -> None:
        self._sender.close()
        await self._async_sender.close()

    def send(self, request: Send) -> Any:
        """A thread wakes only for its answer, or to send the next request."""
        woken: queue.SimpleQueue[None] = queue.SimpleQueue()
        entry = _Entry(request, lambda: woken.put(None))
        try:
            with self._lock:
                self._waiting.append(entry)
                self._leader = self._leader or entry
            if self._leader is not entry:
                woken.get()
            if entry.answer is None:
                with self._lock:
                    batch = _take(self._waiting)
                self._sender.run(self._exchange(batch))
        finally:
            self._leave(entry)
        return entry.result()

    def _leave(self, entry: _Entry) -> None:
        with self._lock:
            # A signal's handler or gevent's timeout may have interrupted the wait.
            if entry.answer is None and entry in self._waiting:
                self._waiting.remove(entry)
            if self._leader is entry:
                self._leader = next(iter(self._waiting), None)
                if self._leader:
                    self._leader.wake()

    async def send_async(self, request: Send) -> Any:
        loop = asyncio.get_running_loop()
        woken = asyncio.Event()
        if loop not in self._loops:
            # The task belongs to no job, so that no job's cancellation reaches it.
            self._loops[loop] = deque(), Context().run(loop.create_task, self._send_waiting(loop))
        entry = _Entry(request, woken.set)
        self._loops[loop][0].append(entry)
        await woken.wait()
        return entry.result()

    async def _send_waiting(self, loop: asyncio.AbstractEventLoop) -> None:
        try:
            # An eager task starts before its first entry is there. After an answer, its handlers join the next request.
            await asyncio.sleep(0)
            while waiting := self._loops[loop][0]:
                await self._async_sender.run(self._exchange(_take(waiting)))
                await asyncio.sleep(0)
        finally:
            _settle(list(self._loops.pop(loop)[0]))

    def _exchange(self, batch: list[_Entry]) -> Calls[None]:
        try:
            for entry, answer in zip(batch, (yield from self._post(batch))["runs"], strict=True):
                if answer.get("code") == UNKNOWN_FIELD:
                    self._fail(entry, api_error(answer, answer["status"]))
                else:
                    entry.answer = answer
            self._has_failed = False
        except Exception as error:
            self._has_failed = True
            for entry in batch:
                if len(batch) > 1 and isinstance(error, CampanileError) and is_rejected_body(error):
                    yield from self._exchange([entry])
                else:
                    self._fail(entry, error)
        finally:
            _settle(batch)

    def _fail(self, entry: _Entry, error: Exception) -> None:
        entry.answer = error
        if isinstance(error, CampanileError) and error.code == UNKNOWN_FIELD and str(error) not in self._warned:
            self._warned.add(str(error))
            log.warning("a request for steps failed, and the worker keeps trying: %s", error)

    def _post(self, batch: list[_Entry]) -> Calls[Any]:
        try:
            return (yield self._call_for(batch))
        except CampanileError as error:
            if not is_proxys_rejection(error):
                raise
        with probing():
            yield self._call_for([])
        return (yield self._call_for(batch))

    def _call_for(self, batch: list[_Entry]) -> Call:
        items = b",".join([entry.request.item for entry in batch])
        timeout = self._timeout if self._has_failed else min(self._timeout, patience(len(items)))
        return replace(self._call, content=b'{"worker":%b,"runs":[%b]}' % (self._worker, items), timeout=timeout)


def _take(waiting: deque[_Entry]) -> list[_Entry]:
    """Takes as many as one request holds."""
    batch: list[_Entry] = []
    steps = size = 0
    while waiting:
        steps += waiting[0].request.steps or 1
        size += len(waiting[0].request.item)
        if batch and (steps > REQUEST_STEPS or size > REQUEST_BYTES):
            break
        batch.append(waiting.popleft())
    return batch


def _settle(batch: list[_Entry]) -> None:
    for entry in batch:
        if entry.answer is None:
            entry.answer = UnreachableError("the request was interrupted")
        entry.wake()
