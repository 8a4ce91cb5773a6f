"""Runs handlers: plain functions on a pool of threads, async functions on the caller's event loop.

No handler code may run on the heartbeat thread, and no exception of a handler may end the worker.
"""

import asyncio
import inspect
import logging
import os
import queue
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, TypeAlias

from ._attempt import Attempt
from ._call import trace_context
from ._job import DECLINE, Cancelled, Job, Release, error_completion, output_completion

Handler: TypeAlias = Callable[[Job], Any]

log = logging.getLogger("campanile")


class Executor:
    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        find_handler: Callable[[Job], Handler],
        on_exit: Callable[[Attempt, bytes], None],
    ) -> None:
        self._loop = loop
        self._find_handler = find_handler
        self._on_exit = on_exit
        self._queue: queue.SimpleQueue[tuple[Attempt, Job, Handler] | None] = queue.SimpleQueue()
        self._lock = threading.Lock()
        self._idle_threads = 0
        self._add_thread()

    def start(self, attempts: list[Attempt]) -> None:
        on_loop = []
        for attempt in attempts:
            job = Job(attempt)
            handler = self._find_handler(job)
            if inspect.iscoroutinefunction(handler):
                on_loop.append((attempt, job, handler))
            else:
                self._queue.put((attempt, job, handler))
        if on_loop:
            self._loop.call_soon_threadsafe(self._create_tasks, on_loop)

    def interrupt(self, attempt: Attempt) -> None:
        """Raises `CancelledError` in an async handler. A thread cannot be interrupted."""

        def cancel() -> None:
            if attempt.task and attempt.task.cancel():
                attempt.has_noticed = True

        if task := attempt.task:
            # The loop may have been closed.
            with suppress(RuntimeError):
                task.get_loop().call_soon_threadsafe(cancel)

    def is_running(self) -> bool:
        return self._loop.is_running()

    def close(self) -> None:
        self._queue.put(None)

    def _add_thread(self) -> None:
        # A daemon thread does not keep the process alive after the worker has stopped its heartbeats.
        threading.Thread(target=self._serve, name="campanile-handler", daemon=True).start()
        with self._lock:
            self._idle_threads += 1

    def _serve(self) -> None:
        while work := self._queue.get():
            with self._lock:
                self._idle_threads -= 1
                is_last = self._idle_threads <= 0
            if is_last:
                # The pool grows from here, because starting many threads would delay heartbeats.
                try:
                    self._add_thread()
                except RuntimeError as error:
                    log.warning("cannot start another handler thread: %s", error)
            self._run_plain(*work)
            del work
            with self._lock:
                self._idle_threads += 1
        self._queue.put(None)

    def _run_plain(self, attempt: Attempt, job: Job, handler: Handler) -> None:
        if attempt.is_cancelled():
            return self._on_exit(attempt, DECLINE)
        try:
            with trace_context(job.traceparent, job.tracestate):
                output = handler(job)
            if inspect.isawaitable(output):
                # A plain decorator has wrapped an async function.
                self._loop.call_soon_threadsafe(self._create_tasks, [(attempt, job, lambda _: output)])
                return
            _exit_if_forked(attempt, None)
            completion = output_completion(output)
        except BaseException as error:
            completion = _failed(attempt, job, error)
        self._on_exit(attempt, completion)

    def _create_tasks(self, work: list[tuple[Attempt, Job, Handler]]) -> None:
        for attempt, job, handler in work:
            attempt.task = self._loop.create_task(self._run_async(attempt, job, handler), name=repr(job))
            attempt.task.add_done_callback(partial(self._on_task_done, attempt))

    def _on_task_done(self, attempt: Attempt, task: asyncio.Task[bytes]) -> None:
        # A task that is cancelled before its first step never enters its coroutine.
        if task.cancelled():
            self._on_exit(attempt, DECLINE)
        elif task.exception() is None:
            self._on_exit(attempt, task.result())

    async def _run_async(self, attempt: Attempt, job: Job, handler: Handler) -> bytes:
        # Another handler may have blocked the loop since the claim.
        if attempt.is_cancelled():
            return DECLINE
        try:
            with trace_context(job.traceparent, job.tracestate):
                output = await handler(job)
            _exit_if_forked(attempt, None)
            return output_completion(output)
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            return _failed(attempt, job, error)


def _failed(attempt: Attempt, job: Job, error: BaseException) -> bytes:
    _exit_if_forked(attempt, error)
    is_stop = attempt.has_noticed and isinstance(error, Cancelled | asyncio.CancelledError)
    if not is_stop and not isinstance(error, Release):
        log.warning("attempt %d of run %s (%s) failed", job.attempt, job.run_id, job.task, exc_info=error)
    return error_completion(error)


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
