"""A test case with real nodes, the command line and a webhook receiver, all on loopback."""

import queue
import tempfile
import threading
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from support.harness import (
    BINARY,
    DEFAULT,
    HOST,
    KEY_ARGUMENTS,
    Node,
    create_keys,
    free_ports,
    highest_level,
    run,
    unique,
    wait_for,
)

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


class SharedCase(Case):
    """The tests of a class share nodes, and each test has a namespace."""

    node_arguments = ()
    node_count = 1

    @classmethod
    def setUpClass(cls):
        owner = Case()
        cls.addClassCleanup(owner.doCleanups)
        owner.setUp()
        owner.start(*cls.node_arguments, count=cls.node_count)
        cls.directory, cls.token, cls.nodes, cls.node = owner.directory, owner.token, owner.nodes, owner.node

    def setUp(self):
        self.namespace = f"n{unique()}"
        self.path = f"/v1/namespaces/{self.namespace}"
        self.node.call("PUT", self.path, {})

    def use_own_node(self):
        """Starts the test again on a new node, which it may stop, and on which it sees nothing of other tests."""
        super().setUp()
        self.start()
        self.setUp()

    def call(self, method, path, body=None):
        return self.node.call(method, f"{self.path}/{path}", body)

    def get(self, path):
        return self.call("GET", path)

    def put(self, name, target=QUEUE, **fields):
        return self.call("PUT", f"tasks/{name}", {"target": target, **fields})

    def runs(self, task):
        return self.node.items(f"{self.path}/tasks/{task}/runs")


def warnings(answer):
    return [warning["code"] for warning in answer.get("warnings", [])]
