"""Answers a supervisor's health checks from the worker's state. It must never call the cluster."""

import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer

from ._program import CommandError
from ._protocol import Control

STUCK_SECONDS = 30.0


def why_not_alive(control: Control) -> str | None:
    return "the worker's loop is stuck" if time.monotonic() >= control.ticked_at + STUCK_SECONDS else None


def why_not_ready(control: Control) -> str | None:
    if control.drain_until is not None:
        return "the worker is draining"
    if not control.has_handlers:
        return "no process has imported the app"
    if time.monotonic() >= control.connected_until:
        return "the worker does not reach the cluster"
    return why_not_alive(control)


@contextmanager
def serving_health(host: str, port: int, control: Control) -> Iterator[str]:
    """Yields the server's URL."""

    class Handler(BaseHTTPRequestHandler):
        timeout = 5

        def handle(self) -> None:
            with suppress(ConnectionError):
                super().handle()

        def do_GET(self) -> None:
            check = {"/healthz": why_not_alive, "/readyz": why_not_ready}.get(self.path.partition("?")[0])
            problem = check(control) if check else "use /healthz or /readyz"
            body = f"{problem or 'ok'}\n".encode()
            self.send_response(404 if not check else 503 if problem else 200)
            self.send_header("content-type", "text/plain")
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            if self.command == "GET":
                self.wfile.write(body)

        do_HEAD = do_GET

        def log_message(self, format: str, *args: object) -> None:
            pass

    class Server(ThreadingTCPServer):
        address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        allow_reuse_address = daemon_threads = True

    try:
        server = Server((host, port), Handler)
    except OSError as error:
        raise CommandError(f"--health cannot listen on port {port} of {host}: {error}") from None
    with server:
        threading.Thread(target=server.serve_forever, args=(0.2,), name="campanile-health", daemon=True).start()
        try:
            yield f"http://{f'[{host}]' if ':' in host else host}:{server.server_address[1]}"
        finally:
            server.shutdown()
