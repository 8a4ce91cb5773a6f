"""The worker: its options, its handlers, and how it starts and stops. `_protocol` talks to the cluster."""

import asyncio
import logging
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
from contextlib import closing
from typing import Unpack

from ._function import check_changed, durable_handler
from ._handlers import Handler, Handlers, Key
from ._hung import HungHandlers
from ._job import Job
from ._log import log
from ._middleware import Middleware, checked_middleware
from ._protocol import IDLE_TICK, Control, Protocol
from ._sender import AsyncSender
from ._settings import ClientOptions, Endpoints, Settings
from ._signals import handling_signals
from ._step_sender import StepSender
from ._subtasks import guard_subtasks
from ._threads import GreenletPool, ThreadPool, handler_pool, start_system_thread, uses_gevent
from ._times import Seconds, duration, seconds
from ._turns import Turns, check_weights
from .types import ClaimRequest

REPORT_MARGIN = 5.0
"""How much longer than `hung_after` a lease outlasts the timeout, so that the worker can report a hung handler."""
LONGEST_GRACE = 3600.0
"""The cluster's limit."""
_QUEUE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:/-]*")


class Worker:
    """Claims runs from `queues`, and passes up to `concurrency` of them at a time to its handlers.

    It prefers earlier queues. With `weights`, each queue comes first for its share of the claimed runs; one that is not
    named has the weight 1.

    `lease` is how many seconds the worker keeps a run without a successful heartbeat. `drain_timeout` is how many
    seconds handlers have after SIGTERM before they are cancelled; by default they finish. `name` must be unique among
    running workers; by default each `run()` makes one. The other options are those of `Client`.

    A handler that has timed out keeps its lease until it stops, so its retry and the next job of its concurrency key
    wait for it. So does one that was cancelled while its run holds a permit. They wait for about `hung_after` seconds,
    and at most an hour. A handler that still runs `hung_after` seconds after its timeout, or after its lease has ended,
    is logged and loses its slot.

    There may be 1 to 16 queues, which need not exist yet. A weight is from 1 to 100, `concurrency` at most 1,000, and
    `lease` from 1 to 60. With `labels`, the worker also gets the runs of tasks that require them.

    While jobs take under 50 ms, the worker claims up to 128 more runs than it has slots. One that finds no slot in
    0.1 s returns to its queue, and loses no attempt. If the worker is killed, each loses its first attempt.

    Each plain handler has a thread to itself, and all async handlers share one event loop. Every job starts with empty
    context variables. What a handler returns is the run's output, and `None` means no output. Its exceptions go to the
    run, where messages beyond 1,000 characters and stack traces beyond 16 kB lose their middle. In an exception group,
    the most severe member decides: `PermanentError`, then any other failure, then `Release`. `sys.exit` in an asyncio
    task that a job has started raises `RuntimeError` there.

    Once the cluster has answered, the logger `campanile` gets each failed attempt with its cause: as an error if the
    run has failed for good, and otherwise as a warning.

    About threads and processes:

    - Heartbeats have their own thread, so a handler that blocks keeps its lease. They stop when the process is
      suspended, when the worker's event loop stops, and while native code holds the global interpreter lock. Run such
      code with `python -m campanile worker --processes`, or choose a lease that is twice its longest call.
    - A worker that is not running yet works on both sides of a `fork`. Leave out `name`, and each process gets its own.
    - A handler may fork. The child sends no heartbeats, has the program's original signal handlers, and can only read
      the job's attributes.
    - A handler may use `multiprocessing`. By default its children import the main module again, so start the worker
      under `if __name__ == "__main__"`, and pass them values instead of the job.
    - Under gevent's monkey patching, plain handlers are greenlets. Heartbeats and async handlers have system threads.
    """

    def __init__(
        self,
        endpoints: Endpoints = None,
        *,
        queues: Sequence[str],
        weights: Mapping[str, int] | None = None,
        lease: Seconds = 30,
        concurrency: int = 1,
        drain_timeout: Seconds | None = None,
        hung_after: Seconds = 10,
        name: str | None = None,
        labels: Mapping[str, str] | None = None,
        **options: Unpack[ClientOptions],
    ) -> None:
        if isinstance(queues, str) or not 1 <= len(queues) <= 16:
            raise ValueError(f"queues must be a list of 1 to 16 names, got {queues!r}")
        for queue in queues:
            if not _QUEUE_NAME.fullmatch(queue):
                raise ValueError(f"{queue!r} is not a valid queue name")
        if not 1 <= seconds(lease) <= 60:
            raise ValueError(f"lease must be from 1 to 60 seconds, got {lease}")
        if not isinstance(concurrency, int) or not 1 <= concurrency <= 1000:
            raise ValueError(f"concurrency must be an integer from 1 to 1000, got {concurrency}")
        if name is not None and not (1 <= len(name.encode()) <= 100 and name.isprintable()):
            raise ValueError(f"name must be 1 to 100 bytes of printable text, got {name!r}")
        if not seconds(hung_after) > 0:
            raise ValueError(f"hung_after must be a positive number of seconds, got {hung_after}")
        if weights is not None:
            check_weights(list(queues), weights)
        self._weights = weights
        self._hung_after = seconds(hung_after)
        self._drain_timeout = _checked_timeout(drain_timeout)
        self._settings = Settings(endpoints, options)
        self._claim: ClaimRequest = {
            "worker": name or "",
            "queues": list(dict.fromkeys(queues)),
            "lease": duration(lease),
            "grace": duration(min(self._hung_after + REPORT_MARGIN, LONGEST_GRACE)),
            "max": concurrency,
            "capacity": concurrency,
            "labels": dict(labels or {}),
        }
        self._handlers = Handlers()
        self._step_sender = StepSender(self._settings)
        self._control = Control()
        self._protocol: Callable[..., Protocol] = Protocol
        self._running_in: int | None = None

    def task[H: Handler](
        self, name: str, *, steps: bool = True, durable: bool = False, changed: Sequence[str] = ()
    ) -> Callable[[H], H]:
        """Registers the handler of a task and, unless `steps` is false, of every workflow's step with the same name.

        A `durable` handler has `job.steps`, and gets only the runs of its task. `changed` is as in `App.task`.
        """
        check_changed(durable, changed)
        keys = [Key("task", name), *([Key("step", name)] if steps and not durable else [])]
        return self._decorator(*keys, durable=durable, changed=changed)

    def step[H: Handler](self, workflow: str, step: str) -> Callable[[H], H]:
        """Registers the handler of one workflow's step.

        The run of a step goes to the first of these handlers that the worker has, and else to the default:

        - A `target` step: `step(workflow, step)`, `task(step)`, `task(workflow)`.
        - A `task` step: `step(workflow, step)`, the handler of the task that it triggers, `task(step)`. The worker
          warns once if `task(step)` gets a step that triggers another task.
        """
        return self._decorator(Key("step", step, workflow))

    def undo[H: Handler](self, step: str, *, workflow: str = "") -> Callable[[H], H]:
        """Registers the handler of a step's `undo`, in one workflow or in all.

        An undo goes to `undo(step, workflow=…)`, then to the handler of the task that it triggers, if any, then to
        `undo(step)`, and else to the default.
        """
        return self._decorator(Key("undo", step, workflow))

    def default[H: Handler](self, handler: H) -> H:
        """Registers the handler of the runs that have no other."""
        return self._decorator(Key("default"))(handler)

    def around_job[M: Middleware[Job]](self, middleware: M) -> M:
        """Adds middleware: a function of the job that yields once, or returns a context manager.

        The first is outermost. It runs on the handler's thread and in its context, and cannot suppress an error.

        With an async handler it runs on the event loop, so it must not block.
        """
        self._handlers.middleware.append(checked_middleware(middleware))
        return middleware

    def run(self) -> None:
        """Works until a drain is complete. SIGTERM and SIGINT start one, and a second SIGINT stops at once.

        SIGHUP starts one too, unless the program handles or ignores that signal. After a second SIGINT, the leases of
        the running jobs expire.

        The worker stops claiming if ten more handlers are hung than it has slots, or if a hung async handler blocks the
        event loop. If that lasts three times `hung_after`, this raises `RuntimeError` once the other handlers have
        ended. If a hung async handler keeps this from returning on the main thread, the process ends with status 1. If
        handlers must never exceed `concurrency`, set `hung_after=math.inf`.
        """

        def on_signal(number: int) -> None:
            if number == signal.SIGINT and self._control.drain_until is not None:
                self._control.is_aborted = True
                raise KeyboardInterrupt
            if self._control.drain_until in (None, math.inf):
                self.drain(self._drain_timeout)

        with handling_signals(on_signal), closing(handler_pool()) as pool:
            returned = threading.Event()
            is_main = threading.current_thread() is threading.main_thread()
            work = self._work(pool, returned if is_main else None)
            try:
                if uses_gevent():
                    # Plain handlers are greenlets of this thread, and must not find an event loop running on it.
                    finished = start_system_thread("campanile-loop", lambda: asyncio.run(work))
                    try:
                        while not finished.done():
                            time.sleep(IDLE_TICK)
                    except BaseException:
                        self._control.is_aborted = True
                        raise
                    finished.result()
                else:
                    asyncio.run(work)
            finally:
                returned.set()

    async def run_async(self) -> None:
        """Like `run`, on the current event loop and without signal handlers. Cancelling it is `drain(0)`."""
        with closing(handler_pool()) as pool:
            await self._work(pool, None)

    def drain(self, timeout: Seconds | None = None) -> None:
        """Stops claiming, so that `run` returns once the handlers have ended. Any thread may call it.

        Handlers that still run after `timeout` seconds are cancelled, and their runs are released when they have ended.

        After `hung_after`, the worker logs the handlers that it waits for. A durable function is released at its next
        step.
        """
        self._control.drain(time.monotonic() + _checked_timeout(timeout))

    def _decorator[H: Handler](
        self, *keys: Key, durable: bool = False, changed: Sequence[str] = ()
    ) -> Callable[[H], H]:
        if not isinstance(keys[0].name, str):
            raise TypeError(f'the decorator needs a name: @worker.{keys[0].kind}("name")')

        def register(handler: H) -> H:
            added = durable_handler(handler, self._step_sender, changed) if durable else handler
            self._handlers.add(added, *keys, is_durable=durable)
            return handler

        return register

    async def _work(self, pool: ThreadPool | GreenletPool, returned: threading.Event | None) -> None:
        """`returned` is set when `run` has returned. It is None unless the worker may end the process."""
        if not self._handlers:
            raise RuntimeError("the worker has no handler: register one with @worker.task(name) or @worker.default")
        if self._running_in == os.getpid():
            raise RuntimeError("the worker is already running")
        self._running_in = os.getpid()
        control = self._control
        try:
            finished = asyncio.wrap_future(self._start_heartbeat_thread(control, pool, returned))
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
            await self._step_sender.close()

    def _start_heartbeat_thread(
        self, control: Control, pool: ThreadPool | GreenletPool, returned: threading.Event | None
    ) -> Future[None]:
        handler_loop = asyncio.get_running_loop()
        guard_subtasks(handler_loop)
        claim = self._claim.copy()
        # Named here, so that processes forked from one worker differ. Containers can share a host name and a pid.
        claim["worker"] = claim["worker"] or f"{socket.gethostname()[:64]}-{os.getpid()}-{uuid.uuid4().hex[:8]}"
        self._step_sender.open(claim["worker"])
        self._step_sender.is_draining = lambda: control.drain_until is not None
        hung = HungHandlers(claim["max"], self._hung_after)

        async def serve() -> None:
            sender = AsyncSender(self._settings)
            turns = Turns(claim["queues"], self._weights)
            await self._protocol(sender, claim, control, handler_loop, pool, self._handlers, hung, turns).run()

        def main() -> None:
            try:
                asyncio.run(serve())
            finally:
                if returned and hung.attempts:
                    start_system_thread("campanile-exit", lambda: _exit_unless(returned, self._hung_after))

        return start_system_thread("campanile-heartbeats", main)


def _exit_unless(returned: threading.Event, timeout: float) -> None:
    """A hung handler that blocks the event loop, or ignores its cancellation, keeps `run` from returning."""
    if not returned.wait(timeout):
        log.critical("the process exits, because a hung handler keeps the worker from returning")
        logging.shutdown()
        os._exit(1)


def _checked_timeout(timeout: Seconds | None) -> float:
    if timeout is not None and not seconds(timeout) >= 0:
        raise ValueError(f"a drain's timeout must be 0 or more seconds, got {timeout}")
    return math.inf if timeout is None else seconds(timeout)
