"""Runs handlers: plain functions on a pool of threads, async functions on the caller's event loop.

No handler code may run on the heartbeat thread, and no exception of a handler may end the worker.
"""

import asyncio
import inspect
import os
import threading
import traceback
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from typing import Any, Protocol

from ._ahead import Work
from ._attempt import Attempt, Completion
from ._call import adopt_trace
from ._completion import DECLINE, RELEASE, error_completion, leaves, output_completion, release
from ._handlers import Handler, Handlers
from ._job import Cancelled, Job, Parked, PermanentError, Release, UnreadablePayload
from ._log_handler import current_job
from ._middleware import Middleware, enter_middleware
from ._threads import PoolCall

type OnExit = Callable[[Attempt, Completion], Work]
"""Reports the end of a handler, and returns the runs that take its slot."""


class Runner(Protocol):
    """An `Executor`, or a pool of processes that each have one."""

    def start(self, work: Work) -> None: ...
    def interrupt(self, attempt: Attempt) -> None: ...


class Executor:
    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        submit: Callable[[PoolCall], None],
        handlers: Handlers,
        on_exit: OnExit,
    ) -> None:
        self._loop = loop
        self._submit = submit
        self._handlers = handlers
        self._on_exit = on_exit

    def start(self, work: Work) -> None:
        for call in self._prepare(work, self._loop.call_soon_threadsafe):
            self._submit(call)

    def _prepare(self, work: Work, call_soon: Callable[..., object]) -> list[PoolCall]:
        """Schedules the async handlers, and returns the calls of the plain ones.

        Each handler gets a context of its own, so that no job sees the context variables of another.
        """
        on_loop = []
        calls: list[PoolCall] = []
        last = None
        is_async = False
        for attempt, handler in work:
            if handler is not last:
                last = handler
                is_async = inspect.iscoroutinefunction(handler)
            if is_async:
                on_loop.append((attempt, Job(attempt), handler))
            else:
                calls.append(partial(Context().run, self._run_plain, attempt, Job(attempt), handler))
        if on_loop:
            # Each task copies the context.
            call_soon(self._create_tasks, on_loop, context=Context())
        return calls

    def interrupt(self, attempt: Attempt) -> None:
        """Raises `CancelledError` in an async handler. A thread cannot be interrupted."""

        def cancel(task: asyncio.Task[Any]) -> None:
            if task.cancel():
                attempt.has_noticed = True

        if task := attempt.task:
            # The loop may have been closed.
            with suppress(RuntimeError):
                task.get_loop().call_soon_threadsafe(cancel, task)

    def _run_plain(self, attempt: Attempt, job: Job, handler: Handler) -> PoolCall | None:
        if attempt.is_cancelled():
            return self._end_plain(attempt, DECLINE)
        attempt.thread = threading.get_ident()
        try:
            adopt(job)
            if chain := self._handlers.middleware:
                completion = call_in_middleware(chain, job, handler, partial(self._wait_for, attempt))
            else:
                with _HandlerCall(attempt):
                    output = handler(job)
                if output is not None and inspect.isawaitable(output):
                    # A plain decorator has wrapped an async function.
                    attempt.thread = None
                    self._loop.call_soon_threadsafe(self._create_tasks, [(attempt, job, lambda _: output)])
                    return None
                completion = _succeeded(attempt, output)
        except BaseException as error:
            completion = _failed(attempt, error)
        return self._end_plain(attempt, completion)

    def _end_plain(self, attempt: Attempt, completion: Completion) -> PoolCall | None:
        """Returns the call that this thread makes next."""
        calls = self._prepare(self._on_exit(attempt, completion), self._loop.call_soon_threadsafe)
        for call in calls[1:]:
            self._submit(call)
        return calls[0] if calls else None

    def _wait_for(self, attempt: Attempt, awaitable: Awaitable[Any]) -> Any:
        ended: Future[Any] = Future()

        async def run() -> None:
            try:
                ended.set_result(await awaitable)
            except BaseException as error:
                ended.set_exception(error)

        def start() -> None:
            attempt.task = self._loop.create_task(run())
            attempt.thread = threading.get_ident()

        self._loop.call_soon_threadsafe(start)
        return ended.result()

    def _create_tasks(self, work: list[tuple[Attempt, Job, Handler]]) -> None:
        for attempt, job, handler in work:
            attempt.task = self._loop.create_task(self._run_async(attempt, job, handler), name=repr(job))
            attempt.task.add_done_callback(partial(self._on_task_done, attempt))

    def _on_task_done(self, attempt: Attempt, task: asyncio.Task[Completion]) -> None:
        # A task that is cancelled before its first step never enters its coroutine.
        if task.cancelled() or task.exception() is None:
            following = self._on_exit(attempt, DECLINE if task.cancelled() else task.result())
            for call in self._prepare(following, self._loop.call_soon):
                self._submit(call)

    async def _run_async(self, attempt: Attempt, job: Job, handler: Handler) -> Completion:
        # Another handler may have blocked the loop since the claim.
        if attempt.is_cancelled():
            return DECLINE
        attempt.thread = threading.get_ident()
        try:
            adopt(job)
            if chain := self._handlers.middleware:
                return await await_in_middleware(chain, job, handler)
            with _HandlerCall(attempt):
                output = await handler(job)
            return _succeeded(attempt, output)
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            return _failed(attempt, error)


def adopt(job: Job) -> None:
    """Makes the current context that of the job."""
    adopt_trace(job.traceparent, job.tracestate)
    current_job.set(job)


def call_in_middleware(
    chain: Sequence[Middleware[Job]], job: Job, handler: Handler, wait_for: Callable[[Awaitable[Any]], Any]
) -> Completion:
    """The middleware also sees the error of an output that cannot be stored."""
    with enter_middleware(chain, job):
        with _HandlerCall(job._attempt):
            output = handler(job)
            if inspect.isawaitable(output):
                # The middleware must end on the thread and in the context where it began.
                output = wait_for(output)
        return _succeeded(job._attempt, output)


async def await_in_middleware(chain: Sequence[Middleware[Job]], job: Job, handler: Handler) -> Completion:
    with enter_middleware(chain, job):
        with _HandlerCall(job._attempt):
            output = await handler(job)
        return _succeeded(job._attempt, output)


class _HandlerCall:
    """Surrounds a handler, inside its middleware, and notes how far it got."""

    def __init__(self, attempt: Attempt) -> None:
        self._attempt = attempt

    def __enter__(self) -> None:
        self._attempt.failure = "error"

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if error is None:
            # The work is done, whatever fails later.
            self._attempt.failure = "unknown"
        elif isinstance(error, UnreadablePayload):
            self._attempt.failure = "refused"


def _succeeded(attempt: Attempt, output: object) -> Completion:
    _exit_if_forked(attempt, None)
    try:
        return output_completion(output)
    except PermanentError as error:
        attempt.error = error
        raise


def _failed(attempt: Attempt, error: BaseException) -> Completion:
    _exit_if_forked(attempt, error)
    # Middleware may have replaced the error of an unusable output with one that would repeat the work.
    error = attempt.error or error
    if isinstance(error, Parked):
        return release(error.delay) if error.delay else RELEASE
    expected = (Release, Cancelled, asyncio.CancelledError) if attempt.has_noticed else Release
    if not all(isinstance(leaf, expected) for leaf in leaves(error)):
        attempt.error = error
        attempt.context = copy_context()
    return error_completion(error, attempt.failure)


def _exit_if_forked(attempt: Attempt, error: BaseException | None) -> None:
    """Ends a child process that has left the handler which forked it, so that it does not act as the worker."""
    if os.getpid() == attempt.process:
        return
    if error is None:
        os._exit(0)
    if isinstance(error, SystemExit) and isinstance(error.code, int | None):
        os._exit(error.code or 0)
    traceback.print_exception(error)
    os._exit(1)
