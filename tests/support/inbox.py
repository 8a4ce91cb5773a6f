"""An HTTP server on loopback that keeps what it is sent. It also serves as a proxy that forwards nothing."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from support.harness import HOST, Json


@dataclass(frozen=True)
class Request:
    headers: dict[str, str]
    body: Json


@dataclass(frozen=True)
class Inbox:
    url: str
    requests: list[Request]


@contextmanager
def inbox(proxy_status: int = 200) -> Iterator[Inbox]:
    """Answers a POST with its body: to `{url}/NNN` with the status NNN, and as a proxy with `proxy_status`."""
    requests: list[Request] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            headers = {name.lower(): value for name, value in self.headers.items()}
            requests.append(Request(headers, json.loads(body or "null")))
            self.send_response(int(self.path[1:]) if self.path.startswith("/") else proxy_status)
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: object) -> None:
            pass

    with ThreadingHTTPServer((HOST, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield Inbox(f"http://{HOST}:{server.server_port}", requests)
        finally:
            server.shutdown()
