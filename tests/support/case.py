"""A test case with real nodes, the command line and a webhook receiver, all on loopback."""

import json
import queue
import tempfile
import unittest
from pathlib import Path

from support.harness import (
    BINARY,
    DEFAULT,
    HOST,
    Node,
    Receiver,
    create_keys,
    run,
    unique,
    wait_for,
)
from support.nodes import Cluster, running_cluster

QUEUE = {"queue": {"name": "q"}}
ONCE = {"max_attempts": 1}


class Case(unittest.TestCase):
    def setUp(self):
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.token = create_keys(BINARY, self.directory)

    def new_cluster(self, *arguments, **options):
        """Returns a `Cluster` in the test's directory, which is not started."""
        return self.enterContext(Cluster(self.directory, self.token, *arguments, **options))

    def start(self, *arguments, **options):
        """Starts a cluster at the newest level. `self.node` is its first node."""
        self.nodes = self.new_cluster(*arguments, **options).start()
        self.node = self.nodes[0]

    def spawn(self, arguments, ports):
        """Starts a node with exactly these arguments, and does not wait for it."""
        node = Node(self.directory, arguments, ports, self.token, self.directory / f"{ports[0]}.log")
        self.addCleanup(node.kill)
        node.start(BINARY)
        return node

    def try_cli(self, *arguments, stdin=""):
        return run(BINARY, ["-e", f"{HOST}:{self.node.port}", "--token", self.node.token, *arguments], stdin)

    def doctor(self):
        """Returns what `doctor` prints. Its status also depends on the machine."""
        return self.try_cli("doctor").stdout

    def cli(self, *arguments, stdin="", status=0):
        """Runs the command line against `self.node`, and returns all that it printed."""
        result = self.try_cli(*arguments, stdin=stdin)
        self.assertEqual(result.returncode, status, result.stdout + result.stderr)
        return result.stdout + result.stderr

    def put(self, name, target=QUEUE, **fields):
        return self.node.call("PUT", f"{DEFAULT}/tasks/{name}", {"target": target, **fields})

    def put_secret(self, name, value, **fields):
        self.node.call("PUT", f"{DEFAULT}/secrets/{name}", {"value": value, **fields})

    def job(self, payload=None, state="succeeded", task="job"):
        """Submits a job, and returns its run once that has ended in this state."""
        run_id = self.node.trigger(DEFAULT, task, payload)
        self.node.wait_for_run(DEFAULT, run_id, state)
        return self.node.get(f"{DEFAULT}/runs/{run_id}")

    def ended(self, task, state):
        return self.job(None, state, task)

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

        def answer(request):
            received.put(request.headers)
            return status, lambda: reply(request.headers, request.body), {}

        return {"url": f"{self.enterContext(Receiver(answer, tls)).url}/"}, received


class SharedCase(Case):
    """The tests of a class share nodes, and each test has a namespace."""

    node_arguments = ()
    node_count = 1

    @classmethod
    def setUpClass(cls):
        cluster = cls.enterClassContext(running_cluster(*cls.node_arguments, count=cls.node_count))
        cls.directory = cluster.directory
        cls.token = cluster.token
        cls.nodes = cluster.nodes
        cls.node = cluster.nodes[0]

    def setUp(self):
        self.namespace = f"n{unique()}"
        self.path = f"/v1/namespaces/{self.namespace}"
        self.node.call("PUT", self.path, {})

    def use_own_node(self):
        """Starts the test again on a new node, which it may stop, and on which it sees nothing of other tests."""
        super().setUp()
        self.start()
        self.setUp()

    def cli(self, *arguments, **options):
        return super().cli("--namespace", self.namespace, *arguments, **options)

    def call(self, method, path, body=None):
        return self.node.call(method, f"{self.path}/{path}", body)

    def get(self, path):
        return self.call("GET", path)

    def put(self, name, target=QUEUE, **fields):
        return self.call("PUT", f"tasks/{name}", {"target": target, **fields})

    def runs(self, task):
        return self.node.items(f"{self.path}/tasks/{task}/runs")

    def send_batch(self, path, lines, headers=None):
        """Sends lines, given as objects or as text. Returns the status, and the answer's lines."""
        body = "\n".join(line if isinstance(line, str) else json.dumps(line) for line in lines)
        headers = {"content-type": "application/x-ndjson", **(headers or {})}
        status, answer = self.node.send("POST", f"{self.path}/{path}:batch", body.encode(), headers)
        return status, [json.loads(line) for line in answer.splitlines()] if isinstance(answer, str) else [answer]


def warnings(answer):
    return [warning["code"] for warning in answer.get("warnings", [])]
