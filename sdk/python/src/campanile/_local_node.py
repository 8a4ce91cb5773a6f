"""A real node for tests. It must never outlive the process that started it."""

import http.client
import importlib.metadata
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Self

from ._app import App
from ._client import AsyncClient, Client
from ._errors import CampanileError
from ._settings import ClientOptions
from ._worker import Worker

HOST = "127.0.0.1"
START_TIMEOUT = 60.0
STOP_TIMEOUT = 10.0
GUARD = 'exec 3<&0; { read -r _ <&3; kill -KILL 0; } & exec "$@"'
"""Becomes the node. A subshell kills their process group once standard input closes, which it does if we die."""


class LocalNode:
    """Starts a cluster of one node on free loopback ports, without authentication, and waits until it is ready.

    `arguments` are further flags of `campanile serve`. The data is in a new directory under `directory`, by default
    the temporary one, until `close`.

    The binary is CAMPANILE_BINARY, or else the wheel's, or else the one in PATH. `endpoint` is the node's URL, and
    `client` a `Client` of its namespace "default". Unlike the fixture `campanile_node`, this class sets no variables.
    """

    def __init__(self, *arguments: str, directory: str | os.PathLike[str] | None = None) -> None:
        binary = _find_binary()
        with ExitStack() as stack:
            home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="campanile-", dir=directory)))
            port = _reserve_port(stack)
            peer_port = _reserve_port(stack)
            command = [binary, "serve", "--node=1", f"--data={home}/data", f"--listen={HOST}:{port}"]
            command += [f"--peer={HOST}:{peer_port}", f"--cluster=1={HOST}:{peer_port}", *arguments]
            with (home / "log").open("wb") as log:
                process = subprocess.Popen(
                    ["/bin/sh", "-c", GUARD, "sh", *command],
                    env={name: value for name, value in os.environ.items() if not name.startswith("CAMPANILE_")},
                    stdin=subprocess.PIPE,
                    stdout=log,
                    stderr=log,
                    start_new_session=True,
                )
            stack.enter_context(process)
            stack.callback(_kill_group, process.pid)

            deadline = time.monotonic() + START_TIMEOUT
            while not _is_ready(port):
                if process.poll() is not None or time.monotonic() > deadline:
                    printed = (home / "log").read_text(errors="replace")[-2000:]
                    raise CampanileError(f"the node {binary} did not start:\n{printed}")
                time.sleep(0.02)

            self.endpoint = f"http://{HOST}:{port}"
            self._options: ClientOptions = {"namespace": "default", "token": "", "proxy": ""}
            self.client = stack.enter_context(Client(self.endpoint, **self._options))
            self._stack = stack.pop_all()

    def connect(self, app: App) -> None:
        """Points an app at this node until `close`, whatever its endpoints and options, and syncs its tasks."""
        replacements = {
            "client": self.client,
            "async_client": AsyncClient(self.endpoint, **self._options),
            "_endpoints": self.endpoint,
            "_options": self._options,
        }
        for name, value in replacements.items():
            self._stack.callback(setattr, app, name, getattr(app, name))
            setattr(app, name, value)
        app.sync()

    def run(self, worker: Worker) -> None:
        """Runs a worker on a thread until `close`, which cancels its handlers.

        The handlers then have ten seconds to return.
        """
        if [endpoint.url for endpoint in worker._settings.endpoints] != [self.endpoint]:
            raise ValueError(f"the worker's endpoint is not {self.endpoint}: call connect(app) before app.worker()")
        thread = threading.Thread(target=worker.run, name="campanile-worker", daemon=True)
        thread.start()
        self._stack.callback(thread.join, STOP_TIMEOUT)
        self._stack.callback(worker.drain, 0)

    def close(self) -> None:
        """Stops the workers and the node, and deletes its data."""
        self._stack.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _find_binary() -> str:
    if given := os.environ.get("CAMPANILE_BINARY"):
        if found := shutil.which(given):
            return found
        raise CampanileError(f"CAMPANILE_BINARY is {given}, which is not an executable file")
    # The wheel's binary is not in PATH unless its environment is activated.
    with suppress(importlib.metadata.PackageNotFoundError):
        for file in importlib.metadata.files("campanile-sdk") or ():
            if file.name == "campanile" and (found := shutil.which(str(file.locate()))):
                return found
    if found := shutil.which("campanile"):
        return found
    raise CampanileError(
        "no campanile binary was found: install the wheel that has it (campanile_sdk-*linux*.whl), put it in PATH, "
        "or set CAMPANILE_BINARY to its path"
    )


def _reserve_port(stack: ExitStack) -> int:
    """The kernel gives a bound port to no other process. The node can listen on it, because this socket does not."""
    holder = stack.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind((HOST, 0))
    return int(holder.getsockname()[1])


def _is_ready(port: int) -> bool:
    with closing(http.client.HTTPConnection(HOST, port, timeout=1)) as connection:
        try:
            connection.request("GET", "/readyz")
            return connection.getresponse().status == 200
        except OSError, http.client.HTTPException:
            return False


def _kill_group(group: int) -> None:
    with suppress(ProcessLookupError):
        os.killpg(group, signal.SIGKILL)
