"""An HTTP API on loopback that keeps the requests that it gets."""

import threading
from dataclasses import dataclass
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from support.case import Case
from support.harness import DEFAULT, HOST

ONCE = {"max_attempts": 1}


@dataclass
class Request:
    method: str
    path: str
    headers: Message
    body: bytes


class ApiCase(Case):
    def api(self, answer=lambda request: (200, b"", {})):
        """Returns the API's URL, and the list of its requests. `answer` gives a status, a body and headers."""
        requests = []

        class Handler(BaseHTTPRequestHandler):
            def handle_any(self):
                body = self.rfile.read(int(self.headers.get("content-length", 0)))
                request = Request(self.command, self.path, self.headers, body)
                requests.append(request)
                status, body, headers = answer(request)
                self.send_response(status)
                for name, value in {"content-length": len(body), **headers}.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(body)

            do_GET = do_POST = do_DELETE = handle_any

            def log_message(self, *_):
                pass

        server = self.enterContext(ThreadingHTTPServer((HOST, 0), Handler))
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        self.addCleanup(server.shutdown)
        return f"http://{HOST}:{server.server_port}", requests

    def job(self, payload, state="succeeded", task="call"):
        """Submits a job, and returns its run once that has ended in this state."""
        run = self.node.trigger(DEFAULT, task, payload)
        self.node.wait_for_run(DEFAULT, run, state)
        return self.node.get(f"{DEFAULT}/runs/{run}")

    def error(self, payload=None):
        return self.job(payload, "failed")["attempts"][-1]["error"]

    def put_secret(self, name, value, **fields):
        self.node.call("PUT", f"{DEFAULT}/secrets/{name}", {"value": value, **fields})
