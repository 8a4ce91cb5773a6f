"""A program that runs one pool process, and then kills all that the process started. Arguments: PIPE COMMAND...

The worker writes deadlines to the pipe. The keeper kills the process when the last one passes or the pipe closes, so no
handler outlives its lease if the worker is killed or suspended. It ends last, with the status of the process.
It must import nothing from the package.
"""

import math
import os
import resource
import select
import signal
import struct
import sys
import time
from contextlib import suppress

POLL_SECONDS = 0.1
"""Waking for each deadline would slow down short jobs."""
PR_SET_PDEATHSIG = 1
PR_SET_CHILD_SUBREAPER = 36


def _prctl(option: int, value: int) -> None:
    if sys.platform == "linux":
        with suppress(ImportError):
            import ctypes

            ctypes.CDLL(None).prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0)))


def _watch(child: int, pipe: int, signals: int) -> int:
    """Returns the child's wait status."""
    deadline = math.inf
    while time.monotonic() < deadline:
        if select.select([signals], [], [], POLL_SECONDS)[0]:
            os.read(signals, 4096)
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            if ended[0] == child:
                return ended[1]
        with suppress(BlockingIOError):
            written = os.read(pipe, 65536)
            deadline = struct.unpack("d", written[-8:])[0] if written else 0
    os.kill(child, signal.SIGKILL)
    return os.waitpid(child, 0)[1]


def _kill_orphans() -> None:
    """On Linux the keeper inherits the descendants that left the process group."""
    with suppress(ChildProcessError, FileNotFoundError):
        while True:
            if os.waitpid(-1, os.WNOHANG)[0]:
                continue
            for pid in filter(str.isdigit, os.listdir("/proc")):
                with suppress(OSError, IndexError), open(f"/proc/{pid}/stat", "rb") as stat:
                    if int(stat.read().rpartition(b")")[2].split()[1]) == os.getpid():
                        os.kill(int(pid), signal.SIGKILL)
            time.sleep(0.005)


def main(pipe: int, command: list[str]) -> None:
    signals, wake = os.pipe()
    os.set_blocking(wake, False)
    os.set_blocking(pipe, False)
    os.set_inheritable(pipe, False)
    signal.set_wakeup_fd(wake)
    for number in (signal.SIGCHLD, signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda *_: None)
    _prctl(PR_SET_CHILD_SUBREAPER, 1)
    if (child := os.fork()) == 0:
        os.setpgid(0, 0)
        _prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        os.execv(command[0], command)
    status = os.waitstatus_to_exitcode(_watch(child, pipe, signals))
    with suppress(OSError):
        os.killpg(child, signal.SIGKILL)
    _kill_orphans()
    if status < 0:
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        if -status != signal.SIGKILL:
            signal.signal(-status, signal.SIG_DFL)
        os.kill(os.getpid(), -status)
    os._exit(status)


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2:])
