"""A pool process. It imports the app, and does the runs that the worker sends, one at a time. It holds no lease.

Each message is a line with a JSON array: a kind, and its values. Durable functions send their steps straight to a node.
"""

import asyncio
import faulthandler
import json
import math
import os
import queue
import resource
import socket
import sys
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ._ahead import Work
from ._attempt import Attempt, Completion
from ._completion import UNHANDLED
from ._executor import Executor
from ._program import configure_logging, load_app
from ._signals import handling_signals
from ._subtasks import guard_subtasks
from ._threads import PoolCall
from ._worker import Worker
from .types import ClaimedRun


class _RelayedAttempt(Attempt):
    """Passes what the handler reports to the worker's own `Attempt`."""

    def __init__(self, run: ClaimedRun, send: Callable[..., None]) -> None:
        super().__init__(run, 0, math.inf, lambda: None)
        self._send = send

    def _on_progress(self, data: bytes | None) -> None:
        self._send("progress", self.run["token"], self.progress, data and data.decode())

    def write_log(self, text: str, is_error: bool) -> None:
        if os.getpid() == self.process:
            self._send("log", self.run["token"], text, is_error)

    def _on_checkpoint(self, checkpoint: bytes) -> None:
        self._send("checkpoint", self.run["token"], checkpoint.decode())


class _Child:
    def __init__(self, channel: socket.socket, worker: Worker, reports_memory: bool) -> None:
        self._channel = channel
        self._handlers = worker._handlers
        self._step_sender = worker._step_sender
        self._reports_memory = reports_memory
        self._send_lock = threading.RLock()
        self._calls: queue.SimpleQueue[PoolCall | None] = queue.SimpleQueue()
        self._loop = asyncio.new_event_loop()
        guard_subtasks(self._loop)
        self._executor = Executor(self._loop, self._calls.put, self._handlers, self._on_exit)

    def run(self) -> None:
        """Plain handlers run on the main thread, where they can use signals."""
        for function in (self._loop.run_forever, self._receive):
            threading.Thread(target=_exit_on_error, args=(function,), daemon=True).start()
        self._send("ready", os.getpid())
        while call := self._calls.get():
            call()

    def _send(self, *message: object) -> None:
        line = json.dumps(message).encode() + b"\n"
        # If the worker is gone, the keeper is about to kill this process.
        with self._send_lock, suppress(OSError):
            self._channel.sendall(line)

    def _receive(self) -> None:
        with suppress(ConnectionError), self._channel.makefile(encoding="ascii") as lines:
            for line in lines:
                self._on_message(*json.loads(line))
        self._calls.put(None)

    def _on_message(self, kind: str, value: Any) -> None:
        if kind == "run":
            self._attempt = _RelayedAttempt(value, self._send)
            if handler := self._handlers.find(value):
                self._executor.start([(self._attempt, handler)])
            else:
                # The code has changed since the worker imported it.
                self._on_exit(self._attempt, UNHANDLED)
        elif kind == "cancel":
            self._attempt.cancel(value)
        elif kind == "drain":
            self._step_sender.is_draining = lambda: True
        elif kind == "interrupt":
            self._executor.interrupt(self._attempt)
        elif kind == "stored":
            self._attempt.settle_checkpoints(1, ValueError(value) if isinstance(value, str) else value)

    def _on_exit(self, attempt: Attempt, completion: Completion) -> Work:
        attempt.refuse_checkpoints()
        # The worker logs the failure. The error's frames must not stay in memory until the next job.
        attempt.error = attempt.context = None
        memory = _resident_bytes() if self._reports_memory else 0
        self._send("exit", attempt.run["token"], completion.to_json(), attempt.has_noticed, memory)
        return []


def _exit_on_error(function: Callable[[], None]) -> None:
    try:
        function()
    except BaseException:
        traceback.print_exc()
        os._exit(1)


def _resident_bytes() -> int:
    try:
        with open("/proc/self/statm", "rb") as pages:
            return int(pages.read().split()[1]) * resource.getpagesize()
    except OSError:
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def serve(
    descriptor: int, target: str, name: str, queues: list[str], log_level: str | None, reports_memory: bool
) -> None:
    os.set_inheritable(descriptor, False)
    faulthandler.enable()
    with socket.socket(fileno=descriptor) as channel:
        app = load_app(target)
        configure_logging(log_level)
        # A supervisor may signal every process. The worker then drains, and this one must finish its job.
        with handling_signals(lambda _: None):
            worker = app.worker(queues=queues)
            worker._step_sender.open(name)
            _Child(channel, worker, reports_memory).run()
