"""The threads that a worker runs on.

gevent turns threads into greenlets. Plain handlers may be greenlets, but an event loop needs a system thread to itself,
and heartbeats must not wait for a handler to yield.
"""

import queue
import sys
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future

from ._log import log

type PoolCall = Callable[[], PoolCall | None]
"""A function for a pool. It may return the next one, which then needs no switch to another thread."""


def uses_gevent() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return bool(monkey and monkey.is_module_patched("threading"))


def start_system_thread(name: str, function: Callable[[], None]) -> Future[None]:
    """The thread does not keep the process alive."""
    finished: Future[None] = Future()
    finished.set_running_or_notify_cancel()

    def main() -> None:
        try:
            function()
        except BaseException as error:
            finished.set_exception(error)
        else:
            finished.set_result(None)

    if uses_gevent():
        sys.modules["gevent.monkey"].get_original("_thread", "start_new_thread")(main, ())
    else:
        threading.Thread(target=main, name=name, daemon=True).start()
    return finished


class GreenletPool:
    """Runs each function on a greenlet of the thread that made the pool."""

    def __init__(self) -> None:
        self._gevent = sys.modules["gevent"]
        self._hub = self._gevent.get_hub()

    def submit(self, function: PoolCall) -> None:
        self._hub.loop.run_callback_threadsafe(self._gevent.spawn, self._run, function)

    def _run(self, function: PoolCall) -> None:
        if following := function():
            self._gevent.spawn(self._run, following)

    def close(self) -> None:
        pass


class ThreadPool:
    """Gives each function a thread to itself while it runs.

    Only one thread is being woken at a time, and it wakes the next. So a few threads do a batch of short functions,
    where waking one for each would take longer than the functions.
    """

    def __init__(self) -> None:
        self._calls: deque[PoolCall] = deque()
        self._wake_ups: queue.SimpleQueue[bool] = queue.SimpleQueue()
        """False ends the threads."""
        self._lock = threading.Lock()
        self._is_waking = False
        self._idle_threads = 0
        self._add_thread()

    def submit(self, function: PoolCall) -> None:
        with self._lock:
            self._calls.append(function)
            self._wake_one()

    def close(self) -> None:
        self._wake_ups.put(False)

    def _wake_one(self) -> None:
        if self._calls and not self._is_waking:
            self._is_waking = True
            self._wake_ups.put(True)

    def _take(self) -> PoolCall | None:
        with self._lock:
            if not self._calls:
                self._idle_threads += 1
                return None
            function = self._calls.popleft()
            self._wake_one()
            return function

    def _add_thread(self) -> None:
        # A daemon thread does not keep the process alive after the worker has stopped its heartbeats.
        threading.Thread(target=self._serve, name="campanile-handler", daemon=True).start()
        with self._lock:
            self._idle_threads += 1

    def _serve(self) -> None:
        while self._wake_ups.get():
            with self._lock:
                self._is_waking = False
                self._idle_threads -= 1
                is_last = self._idle_threads <= 0
            if is_last:
                # The pool grows from here, because starting many threads would delay heartbeats.
                try:
                    self._add_thread()
                except RuntimeError as error:
                    log.warning("cannot start another handler thread: %s", error)
            while function := self._take():
                while function := function():
                    pass
        self._wake_ups.put(False)


def handler_pool() -> GreenletPool | ThreadPool:
    return GreenletPool() if uses_gevent() else ThreadPool()
