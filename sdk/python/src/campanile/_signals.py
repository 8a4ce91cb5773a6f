"""Installs the worker's signal handlers. A forked process must never keep them: it would ignore SIGTERM."""

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

_previous_handlers: dict[int, Any] = {}
_forking = threading.local()


@contextmanager
def handling_signals(handler: Callable[[int], None]) -> Iterator[None]:
    """Calls `handler` on SIGTERM, SIGINT and SIGHUP. Python allows that only on the main thread."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    numbers = [signal.SIGTERM, signal.SIGINT]
    # `nohup` ignores SIGHUP, and a program may have its own use for it. Windows has none.
    if hasattr(signal, "SIGHUP") and signal.getsignal(signal.SIGHUP) == signal.SIG_DFL:
        numbers.append(signal.SIGHUP)
    for number in numbers:
        _previous_handlers[number] = signal.signal(number, lambda received, _: handler(received))
    try:
        yield
    finally:
        _restore_handlers()


def _restore_handlers() -> None:
    while _previous_handlers:
        number, handler = _previous_handlers.popitem()
        signal.signal(number, signal.SIG_DFL if handler is None else handler)


def _block_signals() -> None:
    # Python discards a handled signal that reaches the child while it starts.
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, list(_previous_handlers)) if _previous_handlers else None


def _unblock_signals() -> None:
    if getattr(_forking, "mask", None) is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _start_child() -> None:
    _restore_handlers()
    _unblock_signals()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_block_signals, after_in_parent=_unblock_signals, after_in_child=_start_child)
