"""Nodes, an HTTP client and a webhook receiver for the tests. All of it stays on loopback."""

import functools
import http.client
import json
import os
import random
import signal
import socket
import ssl
import subprocess
import tempfile
import threading
import time
import tomllib
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

type Json = Any

ROOT = Path(__file__).resolve().parents[2]
BINARY = Path(os.environ.get("CAMPANILE_BINARY") or ROOT / "target/debug/campanile").resolve()
HOST = "127.0.0.1"
DEFAULT = "/v1/namespaces/default"
DEADLINE_SECONDS = 90.0
"""Long enough for a debug build on a busy machine."""
ENDED = ("succeeded", "failed", "timed_out", "cancelled", "missed")


class Failure(Exception):
    """The program did not do what was expected."""


class Unavailable(Failure):
    """A node gave no answer, or a retryable error."""


def expect(condition: object, message: str) -> None:
    if not condition:
        raise Failure(message)


def wait_for[T](what: str, probe: Callable[[], T | None], seconds: float = DEADLINE_SECONDS) -> T:
    """Polls until `probe` returns a true value. An unavailable node counts as "not yet"."""
    deadline = time.monotonic() + seconds
    pause = 0.01
    while True:
        detail = ""
        try:
            if value := probe():
                return value
        except Unavailable as error:
            detail = f": {error}"
        expect(time.monotonic() < deadline, f"timed out waiting for {what}{detail}")
        time.sleep(pause)
        pause = min(1.5 * pause, 0.1)


_reservations: deque[socket.socket] = deque()
MAX_RESERVATIONS = 256
"""Far more ports than the tests of one process use at a time."""


def reserve_port(port: int) -> bool:
    """Reserves a free TCP port by holding the UDP port of that number, which the tests of all processes respect."""
    reservation = socket.socket(type=socket.SOCK_DGRAM)
    try:
        reservation.bind((HOST, port))
        with socket.socket() as probe:
            probe.bind((HOST, port))
    except OSError:
        reservation.close()
        return False
    _reservations.append(reservation)
    if len(_reservations) > MAX_RESERVATIONS:
        _reservations.popleft().close()
    return True


def free_ports(count: int, offsets: Sequence[int] = (0,)) -> list[int]:
    """Reserves ports, and those at `offsets` from each.

    They are below the ephemeral range, so that no outgoing connection takes one while its node is down.
    """
    ports: list[int] = []
    for port in random.sample(range(20000, 32000), 1000):
        if len(ports) == count:
            return ports
        if all(reserve_port(port + offset) for offset in offsets):
            ports.append(port)
    raise Failure("no free ports")


def environment() -> dict[str, str]:
    """This process's variables, without those that configure Campanile or a proxy."""
    return {
        name: value
        for name, value in os.environ.items()
        if not name.startswith("CAMPANILE_") and not name.upper().endswith("_PROXY")
    }


def run(
    binary: Path, arguments: Sequence[str], stdin: str = "", cwd: Path | None = None
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [binary, *arguments],
        input=stdin,
        cwd=cwd,
        env=environment(),
        capture_output=True,
        text=True,
        timeout=DEADLINE_SECONDS,
        check=False,
    )


KEY_ARGUMENTS = ("--tokens", "tokens.toml", "--secret-keys", "secrets.toml")


@functools.cache
def _keys(binary: Path) -> dict[str, str]:
    with tempfile.TemporaryDirectory() as scratch:
        keys = Path(scratch, "keys")
        result = run(binary, ["init", str(keys), "--cluster", f"1={HOST}:7801"])
        expect(result.returncode == 0, f"init failed: {result.stderr}")
        return {name: (keys / name).read_text() for name in ("tokens.toml", "secrets.toml", "admin.token")}


def create_keys(binary: Path, directory: Path) -> str:
    """Writes the files that `KEY_ARGUMENTS` names into `directory`, and returns the admin's token.

    Within a process, a binary always gives the same keys.
    """
    keys = _keys(binary)
    for name in ("tokens.toml", "secrets.toml"):
        (directory / name).touch(0o600)
        (directory / name).write_text(keys[name])
    return keys["admin.token"].strip()


@functools.cache
def highest_level(binary: Path) -> int:
    """The highest feature level that a binary supports."""
    result = run(binary, ["serve", "--print-config", "--node", "1", "--data", "data", "--cluster", f"1={HOST}:7801"])
    expect(result.returncode == 0, f"--print-config failed: {result.stderr}")
    return int(tomllib.loads(result.stdout)["max_level"])


class Node:
    """A `campanile serve` process and a client of its API. It keeps its ports across restarts."""

    def __init__(self, directory: Path, arguments: Sequence[str], ports: Sequence[int], token: str, log: Path) -> None:
        self.directory = directory
        self.port, peer_port = ports
        self.arguments = ["serve", *arguments, "--listen", f"{HOST}:{self.port}", "--peer", f"{HOST}:{peer_port}"]
        self.token = token
        self.log = log
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, binary: Path) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [binary, *self.arguments],
                cwd=self.directory,
                env=environment(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            if self.process is None or self.process.poll() is not None:
                raise Failure(f"the node is not running:\n{self.log.read_text()[-2000:]}")
            return self.send("GET", "/readyz")[0] == 200

        wait_for("/readyz", is_ready)

    def wait_for_newest_level(self, binary: Path = BINARY) -> None:
        self.wait_until_ready()
        level = highest_level(binary)
        wait_for("the newest level", lambda: self.get("/v1/cluster")["level"] == level)

    def stop(self) -> None:
        """Stops the node cleanly."""
        if self.process is not None:
            self.process.send_signal(signal.SIGTERM)
            status = self.process.wait(DEADLINE_SECONDS)
            self.process = None
            expect(status == 0, f"the node exited with status {status}:\n{self.log.read_text()[-2000:]}")

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    def send(
        self, method: str, path: str, body: Json = None, headers: Mapping[str, str] | None = None
    ) -> tuple[int, Json]:
        """Sends one request. A body of bytes goes as it is. Returns the status and the body, parsed if it is JSON."""
        sent = {"authorization": f"Bearer {self.token}", "content-type": "application/json", **(headers or {})}
        connection = http.client.HTTPConnection(HOST, self.port, timeout=DEADLINE_SECONDS)
        try:
            connection.request(method, path, body if isinstance(body, bytes | None) else json.dumps(body), sent)
            response = connection.getresponse()
            text = response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            raise Unavailable(f"{method} {path}: {error}") from error
        finally:
            connection.close()
        content_type = response.getheader("content-type", "")
        is_json = "json" in content_type and "ndjson" not in content_type
        return response.status, json.loads(text) if is_json else text

    def call(self, method: str, path: str, body: Json = None, headers: Mapping[str, str] | None = None) -> Json:
        """Returns the body of a 2xx answer. Repeats the request after retryable errors."""

        def attempt() -> tuple[int, Json]:
            status, answer = self.send(method, path, body, headers)
            if status >= 400 and isinstance(answer, dict) and answer.get("retryable"):
                raise Unavailable(str(answer))
            return status, answer

        status, answer = wait_for(f"{method} {path}", attempt)
        expect(200 <= status < 300, f"{method} {path} answered {status}: {answer}")
        return answer

    def get(self, path: str) -> Json:
        return self.call("GET", path)

    def items(self, path: str) -> list[Json]:
        """All items of a paged list."""
        page = self.get(f"{path}?limit=1000")
        items: list[Json] = page["items"]
        while token := page.get("next_page_token"):
            page = self.get(f"{path}?limit=1000&page_token={token}")
            items += page["items"]
        return items

    def metric(self, name: str) -> float:
        for line in self.get("/metrics").splitlines():
            if line.startswith(f"{name} "):
                return float(line.split()[1])
        raise Failure(f"no metric {name}")

    def trigger(self, namespace: str, task: str, payload: Json = None) -> str:
        """Triggers a task once, and returns the run's id. `namespace` is a path such as `DEFAULT`."""
        body = None if payload is None else {"payload": payload}
        answer = self.call("POST", f"{namespace}/tasks/{task}/trigger", body, {"idempotency-key": unique()})
        return str(answer["run"])

    def wait_for_run(self, namespace: str, run_id: str, state: str) -> None:
        def has_state() -> bool:
            found = self.get(f"{namespace}/runs/{run_id}")
            expect(found["state"] == state or found["state"] not in ENDED, f"expected a run that is {state}: {found}")
            return bool(found["state"] == state)

        wait_for(f"run {run_id} to be {state}", has_state)

    def claim(self, namespace: str, queue: str, worker: str, most: int = 1) -> list[Json]:
        """Claims runs and sends their first heartbeat. Returns `run` and `token` of those that the worker holds."""
        claim = {"worker": worker, "claim_id": unique(), "queues": [queue], "max": most, "wait": "1s", "lease": "5m"}
        claimed = self.call("POST", f"{namespace}/claims", claim)["runs"]
        if not claimed:
            return []
        leases = [{"run": one["run"], "token": one["token"]} for one in claimed]
        beats = [{**lease, "progress": 0.5, "checkpoint": {"step": 1}} for lease in leases]
        answers = self.call("POST", f"{namespace}/heartbeats", {"worker": worker, "runs": beats})["runs"]
        return [lease for lease, answer in zip(leases, answers, strict=True) if answer["state"] == "ok"]

    def complete(self, namespace: str, worker: str, leases: Sequence[Json], result: Mapping[str, Json]) -> None:
        body = {"worker": worker, "runs": [{**lease, **result} for lease in leases]}
        for answer in self.call("POST", f"{namespace}/completions", body)["runs"]:
            expect(answer["status"] == 200, f"a completion was refused: {answer}")


def unique() -> str:
    """Returns a new word. It has a letter, because a name such as `t123` has the form of an id."""
    return "a" + os.urandom(8).hex()[1:]


@dataclass(frozen=True)
class Request:
    """One request that a receiver got. `time` is on the monotonic clock."""

    method: str
    path: str
    headers: Message
    body: bytes
    time: float
    connection: socket.socket


@dataclass(frozen=True)
class Delivery:
    """What the headers of a webhook say."""

    task: str
    occurrence: str
    run: str
    attempt: int
    authorization: str


type Answer = tuple[int, bytes | Callable[[], bytes], Mapping[str, str]]
"""A status, a body and headers. A function gives the body after the headers are sent, and without a length."""


class _Handler(BaseHTTPRequestHandler):
    server: Receiver

    def respond(self) -> None:
        length = int(self.headers.get("content-length", 0))
        body = self.rfile.read(length)
        if len(body) < length:
            return
        request = Request(self.command, self.path, self.headers, body, time.monotonic(), self.connection)
        self.server.requests.append(request)
        if answer := self.server.answer(request):
            # The sender may have given up.
            with suppress(OSError):
                self.send_answer(*answer)

    do_GET = do_PUT = do_POST = do_DELETE = respond

    def send_answer(self, status: int, body: bytes | Callable[[], bytes], headers: Mapping[str, str]) -> None:
        self.send_response(status)
        if not callable(body):
            self.send_header("content-length", str(len(body)))
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body() if callable(body) else body)

    def log_message(self, format: str, *args: object) -> None:
        pass


class Receiver(ThreadingHTTPServer):
    """An HTTP server that keeps its `requests`, and serves until its `with` block ends.

    If `answer` returns `None`, the connection is closed without a response.
    """

    request_queue_size = 128

    def __init__(
        self,
        answer: Callable[[Request], Answer | None] = lambda _: (200, b"", {}),
        tls: ssl.SSLContext | None = None,
        port: int = 0,
    ) -> None:
        super().__init__((HOST, port), _Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.answer = answer
        self.url = f"{'https' if tls else 'http'}://{HOST}:{self.server_port}"
        self.requests: list[Request] = []
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    @property
    def deliveries(self) -> list[Delivery]:
        return [
            Delivery(
                task=request.headers.get("campanile-task", ""),
                occurrence=request.headers["webhook-id"],
                run=request.headers["campanile-run-id"],
                attempt=int(request.headers["campanile-attempt"]),
                authorization=request.headers.get("authorization", ""),
            )
            for request in self.requests
        ]


def webhook_receiver() -> Receiver:
    """Answers a request to `{url}/NNN` with the status NNN."""
    return Receiver(lambda request: (int(request.path.removeprefix("/")), b"", {}))
