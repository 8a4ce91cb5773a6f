"""Treats connections around a job as Django does around a request.

A database connection belongs to one thread, and only that thread may close it. Nothing here may block an event loop.
"""

import os
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from typing import Any

from asgiref.sync import SyncToAsync, ThreadSensitiveContext
from django.core.cache import close_caches
from django.db import Error, connections

from .._fake_job import FakeJob
from .._job import Job
from .._log import log
from ._transactions import left_open, manual_transactions, open_blocks, roll_back

_idle_threads: list[ThreadPoolExecutor] = []
"""Threads outlive their jobs, so that `CONN_MAX_AGE` applies."""
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_idle_threads.clear)


def close_connections(job: Job) -> Iterator[None]:
    if isinstance(job, FakeJob):
        # A test's connection holds its transaction. Django's test client leaves it open too.
        yield
        return
    # This is what `async with ThreadSensitiveContext()` does for an ASGI request, but middleware cannot await.
    context = ThreadSensitiveContext()
    thread = _JobThread()
    SyncToAsync.context_to_thread_executor[context] = thread
    previous = SyncToAsync.thread_sensitive_context.set(context)
    try:
        close_old()
        yield
        if thread.is_in_transaction or open_blocks() or manual_transactions():
            raise left_open()
    finally:
        SyncToAsync.thread_sensitive_context.reset(previous)
        del SyncToAsync.context_to_thread_executor[context]
        thread.release()
        close_old()
        close_caches()


class _JobThread(Executor):
    """Runs the ORM calls of one job's async code. It takes a thread at the first call."""

    def __init__(self) -> None:
        self._thread: ThreadPoolExecutor | None = None
        self.is_in_transaction = False

    def submit[T](self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        if self._thread is None:
            try:
                self._thread = _idle_threads.pop()
            except IndexError:
                self._thread = ThreadPoolExecutor(1, "campanile-django")
            self._thread.submit(close_old)

        def call() -> T:
            try:
                return function(*args, **kwargs)
            finally:
                self.is_in_transaction = bool(open_blocks() or manual_transactions())

        return self._thread.submit(call)

    def release(self) -> None:
        """The query of a cancelled job may still run, and no other job must wait behind it."""
        if thread := self._thread:
            thread.submit(close_old)
            thread.submit(_idle_threads.append, thread)


def close_old() -> None:
    for connection in connections.all(initialized_only=True):
        if connection.in_atomic_block or (connection.connection and not connection.autocommit):
            roll_back()
        connection.queries_log.clear()
        try:
            connection.close_if_unusable_or_obsolete()
        except Error as error:
            # Failing a job that has done its work would repeat it.
            log.warning("could not close the connection to the database %r: %s", connection.alias, error)
