"""Starts, kills and replaces the processes that run handlers. It runs on the heartbeat thread's event loop.

It must never block on a process, or report a killed attempt before the process and all that it started have ended.
"""

import asyncio
import json
import math
import os
import signal
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from ._ahead import Work
from ._attempt import Attempt, Completion
from ._completion import DECLINE, RELEASE, failure_completion
from ._executor import OnExit
from ._log import log
from ._program import python_command
from ._threads import start_system_thread

EXIT_SECONDS = 5.0
"""How long an idle process has for its exit handlers."""
CLEANUP_SECONDS = 1.0
"""In a drain, the time between an async handler's `CancelledError` and the kill."""
KEEPER_MARGIN = 0.4
"""The keeper acts this long after the worker should have. The cluster waits a second."""
FIRST_RESTART_DELAY = 0.5
LONGEST_RESTART_DELAY = 30.0
READ_BYTES = 64 * 1024
_KEEPER = [sys.executable, "-I", "-S", str(Path(__file__).with_name("_keeper.py"))]


@dataclass(frozen=True)
class PoolOptions:
    target: str
    log_level: str | None
    max_jobs: int | None
    max_memory: int | None


class _Process:
    """A `_pool_child` under its `_keeper`."""

    def __init__(self, arguments: tuple[object, ...], on_message: Callable[..., None]) -> None:
        self.pid: int | None = None
        """Known once the process has imported the app."""
        self.jobs = 0
        self.attempt: Attempt | None = None
        self.is_ending = self.is_draining = False
        self.completion: Completion | None = None
        """What to report for the attempt of a killed process."""
        self._loop = asyncio.get_running_loop()
        self._on_message = on_message
        self._received = bytearray()
        self._unsent = bytearray()
        with ExitStack() as ours, ExitStack() as theirs:
            self._channel, far_end = socket.socketpair()
            ours.enter_context(self._channel)
            channel = theirs.enter_context(far_end).fileno()
            deadlines, self._deadlines = os.pipe()
            ours.callback(os.close, self._deadlines)
            theirs.callback(os.close, deadlines)
            command = [*_KEEPER, str(deadlines), *python_command("_pool_child", "serve", channel, *arguments)]
            self._keeper = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, pass_fds=(channel, deadlines), start_new_session=True
            )
            self.ended = asyncio.wrap_future(start_system_thread("campanile-wait", self._wait))
            self._descriptors = ours.pop_all()
        self._channel.setblocking(False)
        os.set_blocking(self._deadlines, False)
        self._loop.add_reader(self._channel, self._read)

    def send(self, kind: str, value: object = None) -> None:
        self._unsent += json.dumps((kind, value)).encode() + b"\n"
        self._write()

    def set_deadline(self, deadline: float) -> None:
        with suppress(OSError):
            os.write(self._deadlines, struct.pack("d", deadline))

    def retire(self) -> None:
        self.is_ending = True
        self.set_deadline(time.monotonic() + EXIT_SECONDS)
        with suppress(OSError):
            self._channel.shutdown(socket.SHUT_WR)

    def kill(self) -> None:
        self.is_ending = True
        self.set_deadline(0)
        if self.pid:
            with suppress(OSError):
                os.killpg(self.pid, signal.SIGKILL)

    def close(self) -> str:
        """Reads the last messages of a process that has ended, and returns how it ended."""
        # The keeper itself may have been killed.
        self.kill()
        while self._read():
            pass
        self._loop.remove_reader(self._channel)
        self._loop.remove_writer(self._channel)
        self._descriptors.close()
        if (status := self._keeper.returncode) >= 0:
            return f"exited with status {status}"
        name = next((known.name for known in signal.Signals if known == -status), f"signal {-status}")
        return f"was killed by {name}" + (", perhaps for lack of memory" if name == "SIGKILL" else "")

    def _wait(self) -> None:
        self._keeper.wait()

    def _write(self, was_blocked: bool = False) -> None:
        try:
            del self._unsent[: self._channel.send(self._unsent)]
        except BlockingIOError:
            pass
        except OSError:
            self._unsent.clear()
        if self._unsent:
            self._loop.add_writer(self._channel, self._write, True)
        elif was_blocked:
            self._loop.remove_writer(self._channel)

    def _read(self) -> bool:
        try:
            data = self._channel.recv(READ_BYTES)
        except OSError:
            return False
        if not data:
            self._loop.remove_reader(self._channel)
        self._received += data
        if b"\n" in data:
            *lines, self._received = self._received.split(b"\n")
            for line in lines:
                self._on_message(self, json.loads(line.decode()))
        return bool(data)


class ProcessPool:
    def __init__(
        self,
        options: PoolOptions,
        size: int,
        worker: str,
        queues: list[str],
        on_exit: OnExit,
        on_ready: Callable[[], None],
    ) -> None:
        self.idle: list[_Process] = []
        self.busy: dict[Attempt, _Process] = {}
        self._processes: set[_Process] = set()
        self._options = options
        self._size = size
        self._arguments = (options.target, worker, queues, options.log_level, options.max_memory is not None)
        self._on_exit = on_exit
        self._on_ready = on_ready
        self._restart_at = -math.inf
        self._restart_delay = FIRST_RESTART_DELAY
        self.is_working = False
        """A process has imported the app, and not all have failed to since."""

    def fill(self) -> None:
        if time.monotonic() >= self._restart_at:
            for _ in range(self._size - sum(not process.is_ending for process in self._processes)):
                try:
                    process = _Process(self._arguments, self._on_message)
                except (OSError, RuntimeError) as error:
                    return self._back_off(f"cannot start a process: {error}")
                self._processes.add(process)
                process.ended.add_done_callback(partial(self._on_end, process))

    def start(self, work: Work) -> None:
        for attempt, _ in work:
            if attempt.is_cancelled():
                self.start(self._on_exit(attempt, DECLINE))
                continue
            process = self.busy[attempt] = self.idle.pop()
            process.attempt = attempt
            attempt.on_cancel.add(partial(self._on_cancel, attempt))
            self.renew(attempt)
            process.send("run", attempt.run)

    def renew(self, attempt: Attempt) -> None:
        if process := self._running(attempt):
            process.set_deadline(attempt.expires_at + KEEPER_MARGIN)

    def drain(self) -> None:
        """Tells the durable functions to stop at their next step."""
        for attempt, process in self.busy.items():
            if "journal" in attempt.run and not process.is_draining:
                process.is_draining = True
                process.send("drain")

    def interrupt(self, attempt: Attempt) -> None:
        if process := self._running(attempt):
            process.send("interrupt")
            asyncio.get_running_loop().call_later(CLEANUP_SECONDS, self.kill, attempt, attempt.cancel_reason)

    def kill(self, attempt: Attempt, reason: str | None) -> None:
        if process := self._running(attempt):
            process.kill()
            process.completion = RELEASE
            attempt.has_noticed = True
            log.info("the worker kills process %d with %s: %s", process.pid, attempt, reason)

    async def close(self) -> None:
        for process in self._processes:
            if process in self.idle:
                process.retire()
            elif not process.is_ending:
                process.kill()
        if self._processes:
            await asyncio.wait([process.ended for process in self._processes], timeout=EXIT_SECONDS + 1)

    def _running(self, attempt: Attempt) -> _Process | None:
        process = self.busy.get(attempt)
        return None if not process or process.is_ending else process

    def _on_cancel(self, attempt: Attempt) -> None:
        if attempt.is_lost or attempt.is_expired or attempt.has_overrun:
            self.kill(attempt, attempt.cancel_reason)
        elif process := self._running(attempt):
            process.send("cancel", attempt.cancel_reason)

    def _on_message(self, process: _Process, message: list[Any]) -> None:
        kind, number, *values = message
        attempt = process.attempt
        if kind == "ready" and not process.is_ending:
            process.pid = number
            self.is_working = True
            self._restart_delay = FIRST_RESTART_DELAY
            self.idle.append(process)
            self._on_ready()
        elif not attempt or attempt.run["token"] != number:
            # It is from a thread that an earlier handler left behind.
            return
        elif kind == "exit":
            self._on_handler_exit(process, attempt, *values)
        elif kind == "log":
            attempt.write_log(*values)
        elif kind == "progress":
            fraction, data = values
            attempt.set_progress(fraction, data and data.encode())
        elif kind == "checkpoint":
            attempt.save_checkpoint(values[0].encode()).add_done_callback(partial(self._on_stored, attempt))

    def _on_stored(self, attempt: Attempt, stored: Future[bool]) -> None:
        if process := self._running(attempt):
            process.send("stored", str(stored.exception()) if stored.exception() else stored.result())

    def _on_handler_exit(
        self, process: _Process, attempt: Attempt, completion: list[Any], has_noticed: bool, memory: int
    ) -> None:
        attempt.has_noticed = has_noticed
        if process.is_ending:
            process.completion = Completion.from_json(completion)
            return
        process.jobs += 1
        if process.jobs == self._options.max_jobs:
            log.info("the worker replaces process %d, which has done %d jobs", process.pid, process.jobs)
            process.retire()
        elif memory > (self._options.max_memory or math.inf):
            log.info("the worker replaces process %d, which uses %d MiB", process.pid, memory >> 20)
            process.retire()
        else:
            process.set_deadline(math.inf)
            self.idle.append(process)
        self._finish(attempt, Completion.from_json(completion))

    def _finish(self, attempt: Attempt, completion: Completion) -> None:
        self.busy.pop(attempt).attempt = None
        attempt.on_cancel.clear()
        self.start(self._on_exit(attempt, completion))

    def _on_end(self, process: _Process, _: object) -> None:
        if process.attempt:
            # After a suspension, this finds the expired lease for which the keeper killed the process.
            process.attempt.is_cancelled()
        was_expected = process.is_ending
        how = process.close()
        self._processes.remove(process)
        if process in self.idle:
            self.idle.remove(process)
        if process.attempt:
            died = failure_completion("unknown", f"the job's process {how}", "auto")
            self._finish(process.attempt, process.completion or died)
        elif not was_expected and process.pid:
            log.warning("the idle process %d %s", process.pid, how)
        elif not was_expected:
            self._back_off(f"a process could not import {self._options.target}, and {how}")

    def _back_off(self, problem: str) -> None:
        log.error("%s. The worker claims nothing for it, and tries again in %g s", problem, self._restart_delay)
        self.is_working = bool(self.idle or self.busy)
        if time.monotonic() >= self._restart_at:
            self._restart_at = time.monotonic() + self._restart_delay
            self._restart_delay = min(2 * self._restart_delay, LONGEST_RESTART_DELAY)
