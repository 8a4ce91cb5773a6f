"""Drains and restarts the worker's process when a source file changes. It must never import the app."""

import importlib.util
import os
import signal
import subprocess
import threading
import time
from contextlib import suppress

from ._log import log
from ._signals import handling_signals

POLL_SECONDS = 0.25
_SKIPPED = ("__pycache__", "node_modules", "site-packages")


def supervise(command: list[str], target: str) -> int:
    roots = _roots(target)
    worker: subprocess.Popen[bytes] | None = None
    is_stopping = False

    def on_signal(number: int) -> None:
        nonlocal is_stopping
        if is_stopping and worker:
            worker.send_signal(number)
        is_stopping = True

    with handling_signals(on_signal):
        while not is_stopping:
            sources = _sources(roots)
            # In this process group, the worker would get each Ctrl-C twice.
            worker = subprocess.Popen(command, start_new_session=True)
            while not is_stopping and sources == _sources(roots):
                if worker.returncode is None and worker.poll():
                    log.error("the worker has failed, and starts again when a file changes")
                if worker.returncode == 0:
                    return 0
                time.sleep(POLL_SECONDS)
            if changed := sources ^ _sources(roots):
                log.info("%s has changed", min(changed)[0])
            worker.terminate()
            worker.wait()
            for path, *_ in sources ^ _sources(roots):
                # Python misses an edit that keeps the file's size and the second of its time.
                with suppress(OSError):
                    os.remove(importlib.util.cache_from_source(path))
    return max(worker.returncode, 0) if worker else 0


def drain_without(supervisor: int) -> None:
    """Makes the worker drain if its supervisor is killed."""

    def watch() -> None:
        while os.getppid() == supervisor:
            time.sleep(POLL_SECONDS)
        os.kill(os.getpid(), signal.SIGTERM)

    threading.Thread(target=watch, name="campanile-reload", daemon=True).start()


def _roots(target: str) -> set[str]:
    """The current directory, and that of the app's top package or module."""
    roots = {os.getcwd()}
    if spec := importlib.util.find_spec(target.partition(":")[0].partition(".")[0]):
        roots.update(spec.submodule_search_locations or [os.path.dirname(spec.origin or "")])
    return roots


def _sources(roots: set[str]) -> set[tuple[str, int, int]]:
    found = set()
    for root in roots:
        for directory, below, files in os.walk(root):
            below[:] = [name for name in below if not name.startswith(".") and name not in _SKIPPED]
            for path in (os.path.join(directory, name) for name in files if name.endswith(".py")):
                with suppress(OSError):
                    status = os.stat(path)
                    found.add((path, status.st_mtime_ns, status.st_size))
    return found
