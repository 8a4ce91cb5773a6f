"""An HTTP proxy between a worker and one node. It records the worker's calls, and can drop requests and responses."""

import http.client
import json
import re
import select
import threading
import time
from contextlib import closing, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from support.harness import DEADLINE_SECONDS, HOST, Json

BATCH = "trigger:batch"
CUT = "cut"


@dataclass
class Call:
    kind: str
    """The end of the path."""
    request: Json
    """Of a batch, the list of its lines."""
    token: str
    received_at: float
    path: str
    is_first: bool
    """Whether it opened its connection."""
    status: int | None = None
    """The node's status, once the node has responded."""
    response: bytes = b""

    def completions(self):
        """Also those that a claim has carried."""
        field = {"completions": "runs", "claims": "completions"}.get(self.kind)
        return self.request.get(field, []) if field else []


class Proxy(ThreadingHTTPServer):
    def __init__(self, upstream_port):
        super().__init__((HOST, 0), Handler)
        self.upstream_port = upstream_port
        self.endpoint = f"http://{HOST}:{self.server_port}"
        self.recorded = []
        self.drop_requests = set()
        """Calls of these kinds do not reach the node."""
        self.swallow = None
        """A function of a call. If it returns true, the call neither reaches the node nor gets an answer."""
        self.drop_response = None
        """The next successful response to a call of this kind is dropped, if it lists a run."""
        self.drops_silently = False
        """Its connection then stays open until the worker closes it."""
        self.dropped = None
        """The call whose response was dropped."""
        self.failures = []
        """The proxy answers the next calls itself with these statuses. `None` cuts the connection."""
        self.refuse = None
        """A function of a call. It may return a status for the proxy to answer with, or `CUT` for no answer."""
        self.refuses_as_node = True
        """Such an answer has a node's error body, and not the proxy's own page."""
        self.unknown_field = None
        """A function of a call. The objects of the request that it returns get a field that the node does not know."""
        self.edit = None
        """A function of a call and its successful answer, which it may change."""
        self.keeps_connections = True
        self.hides_disconnects = False
        """A request stays open at the node after its worker has hung up."""
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def calls(self, kind):
        return [call for call in self.recorded if call.kind == kind]

    def items(self, kind, field="runs"):
        return [item for call in self.calls(kind) for item in call.request.get(field, ())]

    def completions(self):
        return [item for call in self.recorded for item in call.completions()]

    def long_poll(self):
        """The last claim, if it is a long poll that the node has not answered."""
        for call in self.calls("claims")[-1:]:
            if call.status is None and re.fullmatch("20(s|000ms)", call.request.get("wait", "")):
                return call
        return None


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    is_first = True

    def handle(self):
        # Tests kill workers and nodes in the middle of calls.
        with suppress(OSError, http.client.HTTPException):
            super().handle()

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if not self.forward(body):
            self.close_connection = True

    def do_GET(self):
        self.do_POST()

    def forward(self, body):
        """Returns whether the worker got a response."""
        proxy = self.server
        if len(body) < int(self.headers.get("content-length", 0)):
            return False
        kind = self.path.rpartition("/")[2]
        token = self.headers.get("authorization", "").removeprefix("Bearer ")
        request = list(map(json.loads, body.splitlines())) if kind == BATCH else json.loads(body or "null")
        call = Call(kind, request, token, time.monotonic(), self.path, self.is_first)
        self.is_first = False
        proxy.recorded.append(call)
        if proxy.failures:
            if status := proxy.failures.pop(0):
                self.respond(status, [], b"the proxy has no answer")
            return bool(status)
        if (refuse := proxy.refuse) and (status := refuse(call)):
            if status == CUT:
                return False
            if not proxy.refuses_as_node:
                self.respond(status, [], b"the proxy has no route")
                return True
            problem = dict.fromkeys(("type", "title", "code", "detail"), "not_found" if status == 404 else "refused")
            problem |= {"status": status, "retryable": status in (429, 503)}
            self.respond(status, [("content-type", "application/problem+json")], json.dumps(problem).encode())
            return True
        if call.kind in proxy.drop_requests:
            return False
        if (swallow := proxy.swallow) and swallow(call):
            select.select([self.connection], [], [], DEADLINE_SECONDS)
            return False
        if (unknown_field := proxy.unknown_field) and (objects := unknown_field(call)):
            for one in objects:
                one["novelty"] = True
            body = json.dumps(call.request).encode()
            self.headers.replace_header("content-length", str(len(body)))
        headers = {
            name: value for name, value in self.headers.items() if name.lower() not in ("accept-encoding", "host")
        }
        with closing(http.client.HTTPConnection(HOST, proxy.upstream_port, timeout=DEADLINE_SECONDS)) as upstream:
            upstream.request(self.command, self.path, body, headers)
            # If the worker abandons a waiting claim, the node must see its connection close too.
            watched = [upstream.sock] if proxy.hides_disconnects else [upstream.sock, self.connection]
            if upstream.sock not in select.select(watched, [], [])[0]:
                return False
            response = upstream.getresponse()
            content = response.read()
        call.response = content
        call.status = response.status
        if (
            call.kind == proxy.drop_response
            and response.status == 200
            and (kind == BATCH or json.loads(content)["runs"])
        ):
            proxy.drop_response = None
            proxy.dropped = call
            if proxy.drops_silently:
                select.select([self.connection], [], [], DEADLINE_SECONDS)
            return False
        if (edit := proxy.edit) and response.status == 200:
            edit(call, answer := json.loads(content))
            content = json.dumps(answer).encode()
        self.respond(response.status, response.getheaders(), content)
        return True

    def respond(self, status, headers, content):
        self.send_response_only(status)
        if not self.server.keeps_connections:
            self.send_header("connection", "close")
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding", "connection"):
                self.send_header(name, value)
        self.send_header("content-length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)
