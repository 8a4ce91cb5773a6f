"""The worker: its options, its handlers, and how it starts and stops. `_protocol` talks to the cluster."""

import asyncio
import math
import os
import re
import signal
import socket
import threading
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from typing import TypeVar

from typing_extensions import Unpack

from ._call import duration
from ._executor import Handler
from ._job import Job
from ._protocol import IDLE_TICK, Control, Protocol
from ._sender import AsyncSender
from ._settings import ClientOptions, Endpoints, Settings
from ._signals import handling_signals
from .types import ClaimRequest

H = TypeVar("H", bound=Handler)

_QUEUE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:/-]*")


class Worker:
    """Claims runs from `queues`, and passes up to `concurrency` of them at a time to its handlers.

    `lease` is how many seconds the worker keeps a run without a successful heartbeat. `drain_timeout` is how many
    seconds handlers have after SIGTERM before they are cancelled; by default they finish. `name` must be unique among
    running workers; by default each `run()` makes one. The other options are those of `Client`.
    """

    def __init__(
        self,
        endpoints: Endpoints = None,
        *,
        queues: Sequence[str],
        lease: float = 30,
        concurrency: int = 1,
        drain_timeout: float | None = None,
        name: str | None = None,
        labels: Mapping[str, str] | None = None,
        **options: Unpack[ClientOptions],
    ) -> None:
        if isinstance(queues, str) or not 1 <= len(queues) <= 16:
            raise ValueError(f"queues must be a list of 1 to 16 names, got {queues!r}")
        for queue in queues:
            if not _QUEUE_NAME.fullmatch(queue):
                raise ValueError(f"{queue!r} is not a valid queue name")
        if not 1 <= lease <= 60:
            raise ValueError(f"lease must be from 1 to 60 seconds, got {lease}")
        if not isinstance(concurrency, int) or not 1 <= concurrency <= 1000:
            raise ValueError(f"concurrency must be an integer from 1 to 1000, got {concurrency}")
        if name is not None and not (1 <= len(name.encode()) <= 100 and name.isprintable()):
            raise ValueError(f"name must be 1 to 100 bytes of printable text, got {name!r}")
        self._drain_timeout = _checked_timeout(drain_timeout)
        self._settings = Settings(endpoints, options)
        self._claim: ClaimRequest = {
            "worker": name or "",
            "queues": list(dict.fromkeys(queues)),
            "lease": duration(lease),
            "max": concurrency,
            "capacity": concurrency,
            "labels": dict(labels or {}),
        }
        self._handlers: dict[tuple[str, str], Handler] = {}
        self._control = Control()
        self._running_in: int | None = None

    def task(self, name: str) -> Callable[[H], H]:
        """Registers the handler of the task or workflow step with this name."""
        if not isinstance(name, str):
            raise TypeError('the decorator needs a name: @worker.task("name")')
        return lambda handler: self._register("task", name, handler)

    def undo(self, step: str) -> Callable[[H], H]:
        """Registers the handler of the `undo` of the workflow step with this name."""
        if not isinstance(step, str):
            raise TypeError('the decorator needs a name: @worker.undo("name")')
        return lambda handler: self._register("undo", step, handler)

    def default(self, handler: H) -> H:
        """Registers the handler of the runs that have no other."""
        return self._register("default", "", handler)

    def run(self) -> None:
        """Works until a drain is complete. SIGTERM and SIGINT start one, and a second SIGINT stops at once."""

        def on_signal(number: int) -> None:
            if number == signal.SIGINT and self._control.drain_until is not None:
                self._control.is_aborted = True
                raise KeyboardInterrupt
            if self._control.drain_until in (None, math.inf):
                self.drain(self._drain_timeout)

        with handling_signals(on_signal):
            asyncio.run(self.run_async())

    async def run_async(self) -> None:
        """Like `run`, on the current event loop and without signal handlers. Cancelling it is `drain(0)`."""
        if not self._handlers:
            raise RuntimeError("the worker has no handler: register one with @worker.task(name) or @worker.default")
        if self._running_in == os.getpid():
            raise RuntimeError("the worker is already running")
        self._running_in = os.getpid()
        control = self._control
        try:
            finished = asyncio.wrap_future(self._start_heartbeat_thread(control))
            try:
                # Python handles a signal that reached another thread only when the main thread next wakes.
                while not finished.done():
                    await asyncio.wait([finished], timeout=IDLE_TICK)
                finished.result()
            except asyncio.CancelledError:
                # The leases must last as long as the handlers. A second cancellation ends them.
                self.drain(0)
                await finished
                raise
        finally:
            control.is_aborted = True
            self._control = Control()
            self._running_in = None

    def drain(self, timeout: float | None = None) -> None:
        """Stops claiming, so that `run` returns once the handlers have ended. Any thread may call it.

        Handlers that still run after `timeout` seconds are cancelled, and their runs are released when they have ended.
        """
        self._control.drain_until = time.monotonic() + _checked_timeout(timeout)

    def _register(self, kind: str, name: str, handler: H) -> H:
        if (kind, name) in self._handlers:
            raise ValueError(f"@worker.{kind}{f'({name!r})' if name else ''} is used twice")
        self._handlers[kind, name] = handler
        return handler

    def _find_handler(self, job: Job) -> Handler:
        keys = [("task", job.task)]
        if job.workflow:
            # An undo has its step's name, and must never reach the handler that did the work.
            step = ("undo" if job.workflow.get("undo") else "task", job.workflow["step"])
            # The run of a `target` step belongs to the workflow's task, so the step's name says more.
            keys.insert(0 if job.task == job.workflow["task"] else 1, step)
        return next((self._handlers[key] for key in (*keys, ("default", "")) if key in self._handlers), _unhandled)

    def _start_heartbeat_thread(self, control: Control) -> Future[None]:
        handler_loop = asyncio.get_running_loop()
        claim = self._claim.copy()
        # Named here, so that processes forked from one worker differ. Containers can share a host name and a pid.
        claim["worker"] = claim["worker"] or f"{socket.gethostname()[:64]}-{os.getpid()}-{uuid.uuid4().hex[:8]}"
        finished: Future[None] = Future()
        finished.set_running_or_notify_cancel()

        async def serve() -> None:
            await Protocol(AsyncSender(self._settings), claim, control, handler_loop, self._find_handler).run()

        def main() -> None:
            try:
                asyncio.run(serve())
            except BaseException as error:
                finished.set_exception(error)
            else:
                finished.set_result(None)

        threading.Thread(target=main, name="campanile-heartbeats", daemon=True).start()
        return finished


def _checked_timeout(timeout: float | None) -> float:
    if timeout is not None and not timeout >= 0:
        raise ValueError(f"a drain's timeout must be 0 or more seconds, got {timeout}")
    return math.inf if timeout is None else timeout


def _unhandled(job: Job) -> None:
    what = f"the task {job.task!r}"
    if job.workflow:
        what = f"{'the undo of ' if job.workflow.get('undo') else ''}the step {job.step!r} or {what}"
    raise LookupError(f"the worker has no handler for {what}")
