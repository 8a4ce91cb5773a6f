"""A node that all tests share, a test case with a namespace of its own, and a proxy that injects faults."""

import atexit
import functools
import http.client
import json
import logging
import os
import re
import subprocess
import sys
import tempfile
import threading
import unittest
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest import mock

from campanile import Client, Worker
from support.harness import DEADLINE_SECONDS, ENDED, HOST, environment, unique, wait_for
from support.nodes import running_node

SDK = Path(__file__).parents[1]
DROP = object()
"""A proxy's rule returns this to close the connection without a response."""

# Most tests provoke warnings.
logging.getLogger("campanile").addHandler(logging.NullHandler())


@functools.cache
def shared_node():
    stack = ExitStack()
    atexit.register(stack.close)
    return stack.enter_context(running_node())


def guide_example(text, files="python.md", language="python"):
    """Returns the one example in the guides that contains this text."""
    pages = "".join(page.read_text() for page in (SDK / "../../docs/guide").glob(files))
    [example] = [code for code in re.findall(rf"```{language}\n(.*?)```", pages, re.DOTALL) if text in code]
    return example


def wait(event):
    assert event.wait(DEADLINE_SECONDS), "timed out waiting for an event"


def problem(status, code, retryable=True):
    return status, {"status": status, "code": code, "detail": f"injected {code}", "retryable": retryable}


class ProxyServer(ThreadingHTTPServer):
    request_queue_size = 256


class Case(unittest.TestCase):
    def setUp(self):
        self.enterContext(mock.patch.dict(os.environ, environment(), clear=True))
        self.node = shared_node()
        self.endpoint = f"http://{HOST}:{self.node.port}"
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.options = {"namespace": unique(), "token": self.node.token}
        self.client = self.connect(self.endpoint)
        self.client.create_namespace(self.options["namespace"], {})

    def connect(self, endpoints, **options):
        return self.enterContext(Client(endpoints, **{**self.options, **options}))

    def worker(self, endpoints=None, **options):
        return Worker(endpoints or self.endpoint, **{"queues": ["q"], **self.options, **options})

    def start(self, worker):
        """Runs a worker on a thread until the test ends."""
        thread = threading.Thread(target=worker.run, daemon=True)
        thread.start()
        self.addCleanup(self.join, thread)
        self.addCleanup(worker.drain, 0)
        return thread

    def join(self, thread):
        thread.join(DEADLINE_SECONDS)
        self.assertFalse(thread.is_alive(), "the worker did not stop")

    def gate(self):
        """Returns an event for handlers to wait for. It is set before a worker that was started earlier is stopped."""
        event = threading.Event()
        self.addCleanup(event.set)
        return event

    def spawn(self, *arguments, python=sys.executable, **variables):
        """Starts Python in the test's directory, with the variables that lead a client to the test's namespace."""
        variables = {
            **environment(),
            "PYTHONPATH": str(SDK / "src") if python == sys.executable else "",
            "CAMPANILE_ENDPOINT": self.endpoint,
            "CAMPANILE_NAMESPACE": self.options["namespace"],
            "CAMPANILE_TOKEN": self.node.token,
            **variables,
        }
        process = subprocess.Popen(
            [python, *arguments], cwd=self.directory, env=variables, stdout=subprocess.PIPE, text=True
        )
        self.enterContext(process)
        self.addCleanup(process.kill)
        return process

    def output(self, process):
        printed = process.communicate(timeout=DEADLINE_SECONDS)[0]
        self.assertEqual(process.returncode, 0, printed)
        return printed

    def submit(self, task="job", payload=None, **fields):
        self.client.put_task(task, **{"queue": "q", "retry": {"max_attempts": 3, "initial": "10ms"}, **fields})
        return self.client.trigger(task, payload)["run"]

    def ended(self, run_id, state="succeeded"):
        run = wait_for(f"the end of {run_id}", lambda: (run := self.client.get_run(run_id))["state"] in ENDED and run)
        self.assertEqual(run["state"], state, run)
        return run

    def proxy(self, rule=lambda path, body, forward: forward()):
        """Returns the URL of a proxy to the node, and the list of the (path, body) that it has passed to `rule`.

        `rule` returns a status and a JSON body, as `forward()` does, or `DROP`. A body of bytes is sent as it is, and
        headers may follow it. NDJSON is a list of lines to `rule`.
        """
        port = self.node.port
        requests = []

        class Handler(BaseHTTPRequestHandler):
            def respond(self):
                content = self.rfile.read(int(self.headers.get("content-length", 0)))

                is_ndjson = "ndjson" in self.headers.get("content-type", "")

                def parse(text, has_lines):
                    return list(map(json.loads, text.splitlines())) if has_lines else json.loads(text or "null")

                def forward(path=self.path, body=None):
                    sent = content if body is None else json.dumps(body).encode()
                    headers = {name: value for name, value in self.headers.items() if name.lower() != "content-length"}
                    connection = http.client.HTTPConnection(HOST, port, timeout=DEADLINE_SECONDS)
                    try:
                        connection.request(self.command, path, sent, headers)
                        response = connection.getresponse()
                        return response.status, parse(response.read(), is_ndjson and response.status == 200)
                    finally:
                        connection.close()

                body = parse(content, is_ndjson)
                requests.append((self.path, body))
                # The node or the client may have closed its connection.
                with suppress(OSError):
                    if (reply := rule(self.path, body, forward)) is not DROP:
                        status, answer, headers = (*reply, {})[:3]
                        self.send_response(status)
                        for name, value in {"content-type": "application/json", **headers}.items():
                            self.send_header(name, value)
                        self.end_headers()
                        if not isinstance(answer, bytes):
                            lines = answer if is_ndjson and isinstance(answer, list) else [answer]
                            answer = "\n".join(map(json.dumps, lines)).encode()
                        self.wfile.write(answer)

            do_GET = do_PUT = do_POST = do_DELETE = respond

            def log_message(self, *_):
                pass

        server = self.enterContext(ProxyServer((HOST, 0), Handler))
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        self.addCleanup(server.shutdown)
        return f"http://{HOST}:{server.server_port}", requests
