"""A test case with real nodes, the command line and a webhook receiver, all on loopback."""

import queue
import tempfile
import threading
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from harness import BINARY, DEFAULT, HOST, KEY_ARGUMENTS, Node, create_keys, free_ports, highest_level, run, wait_for

QUEUE = {"queue": {"name": "q"}}


class Case(unittest.TestCase):
    def setUp(self):
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.token = create_keys(BINARY, self.directory)

    def start(self, *arguments, count=1):
        """Starts a cluster at the newest level. `self.node` is its first node."""
        ports = free_ports(2 * count)
        cluster = ",".join(f"{n + 1}={HOST}:{ports[2 * n + 1]}" for n in range(count))
        self.nodes = []
        for n in range(count):
            own = ["--node", str(n + 1), "--data", f"data{n + 1}", "--cluster", cluster, *KEY_ARGUMENTS, *arguments]
            self.nodes.append(self.spawn(own, ports[2 * n : 2 * n + 2]))
        self.node = self.nodes[0]
        for node in self.nodes:
            node.wait_until_ready()
        level = highest_level(BINARY)
        wait_for("the newest level", lambda: self.node.get("/v1/cluster")["level"] == level)

    def spawn(self, arguments, ports):
        node = Node(self.directory, arguments, ports, self.token, self.directory / f"{ports[0]}.log")
        self.addCleanup(node.kill)
        node.start(BINARY)
        return node

    def cli(self, *arguments, stdin="", status=0):
        """Runs the command line against `self.node`, and returns all that it printed."""
        result = run(BINARY, ["-e", f"{HOST}:{self.node.port}", "--token", self.node.token, *arguments], stdin)
        self.assertEqual(result.returncode, status, result.stdout + result.stderr)
        return result.stdout + result.stderr

    def put(self, name, target=QUEUE, **fields):
        return self.node.call("PUT", f"{DEFAULT}/tasks/{name}", {"target": target, **fields})

    def ended(self, task, state):
        """Triggers a task, and returns its run once that has ended in this state."""
        run_id = self.node.trigger(DEFAULT, task)
        self.node.wait_for_run(DEFAULT, run_id, state)
        return self.node.get(f"{DEFAULT}/runs/{run_id}")

    def fail_next(self):
        """Claims the next run of the queue and fails it."""
        leases = wait_for("a run to claim", lambda: self.node.claim(DEFAULT, "q", "w"))
        self.node.complete(DEFAULT, "w", leases, {"result": "fail", "error": "boom"})

    def runs(self, task):
        return self.node.items(f"{DEFAULT}/tasks/{task}/runs")

    def send_as(self, token, method, path, body=None):
        return self.node.send(method, path, body, {"authorization": f"Bearer {token}"})

    def receiver(self, tls=None, status=204, reply=lambda headers, body: b""):
        """Returns a webhook target, and a queue of the headers of its requests. `reply` makes each response's body."""
        received = queue.Queue()

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                body = self.rfile.read(int(self.headers.get("content-length", 0)))
                received.put(self.headers)
                self.send_response(status)
                self.end_headers()
                self.wfile.write(reply(self.headers, body))

            def log_message(self, *_):
                pass

        server = self.enterContext(ThreadingHTTPServer((HOST, 0), Handler))
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        self.addCleanup(server.shutdown)
        return {"url": f"{'https' if tls else 'http'}://{HOST}:{server.server_port}/"}, received


def warnings(answer):
    return [warning["code"] for warning in answer.get("warnings", [])]
