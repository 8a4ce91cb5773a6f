"""A test case for alert rules, and a receiver of their notifications on loopback."""

import json
import threading
import time
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from support.case import QUEUE
from support.events import EventCase
from support.harness import BINARY, DEADLINE_SECONDS, HOST, run, unique, wait_for
from support.workflows import FAIL, fence, succeed

FAILED = {"consecutive_failures": 1}
BOTH = ["firing", "resolved"]


class Receiver(ThreadingHTTPServer):
    """Records each request, and responds with `status`, `reply` and `reply_headers`."""

    status, reply, request_queue_size = 200, b"", 128

    def __init__(self, port):
        super().__init__((HOST, port), Handler)
        self.url, self.requests, self.accepted = f"http://{HOST}:{self.server_port}", [], []
        self.reply_headers, self.times = {}, []

    def bodies(self, count):
        """Waits for this many accepted requests, and returns the bodies of all."""
        wait_for(f"{count} notifications", lambda: len(self.accepted) >= count)
        return list(self.accepted)

    def statuses(self, count):
        return [body["status"] for body in self.bodies(count)]


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"])).decode()
        if self.headers["content-type"] != "application/x-www-form-urlencoded":
            body = json.loads(body or "null")
        status, reply = self.server.status, self.server.reply
        self.server.times.append(time.monotonic())
        self.server.requests.append((self.path, self.headers))
        if status == 200:
            self.server.accepted.append(body)
        self.send_response(status)
        for name, value in self.server.reply_headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(reply)

    def log_message(self, *_):
        pass


class AlertCase(EventCase):
    def setUp(self):
        super().setUp()
        self.sink = self.new_receiver()
        self.put("t", labels={"team": "billing"})
        self.addCleanup(self.delete_rules)

    def delete_rules(self):
        for rule in self.get("alerts")["items"]:
            self.call("DELETE", f"alerts/{rule['name']}")

    def new_receiver(self, port=0):
        receiver = self.enterContext(Receiver(port))
        threading.Thread(target=receiver.serve_forever, args=(0.05,), daemon=True).start()
        self.addCleanup(receiver.shutdown)
        return receiver

    def rule(self, when=FAILED, name="a", **fields):
        return self.call("PUT", f"alerts/{name}", {"when": when, "notify": {"url": self.sink.url}, **fields})

    def rule_with(self, name="a", **expected):
        """Waits until a rule has these fields, and returns it. `None` stands for a missing field."""

        def probe():
            rule = self.get(f"alerts/{name}")
            return all(rule.get(field) == value for field, value in expected.items()) and rule

        return wait_for(f"rule {name} to have {expected}", probe)

    def error(self, text):
        wait_for(f"an error with {text!r}", lambda: text in self.get("alerts/a").get("error", ""))
        return self.get("alerts/a")["error"]

    def pass_rounds(self, count=2):
        """Waits until the leader has judged all rules `count` more times, and has stored what it found."""
        witness = f"/v1/namespaces/witness-{unique()}"
        self.node.call("PUT", witness, {})
        self.node.call("PUT", f"{witness}/tasks/t", {"target": QUEUE})
        self.node.trigger(witness, "t")
        for _ in range(count):
            self.node.call("PUT", f"{witness}/alerts/a", {"when": {"queue_age": "1ms"}})
            wait_for("a round", lambda: self.node.get(f"{witness}/alerts/a")["firing"])
            self.node.call("DELETE", f"{witness}/alerts/a")

    def firing(self, name="a"):
        return [alert["task"] for alert in self.get(f"alerts/{name}")["alerts"]]

    def doctor(self):
        """Returns what `doctor` prints. Its status also depends on the machine."""
        return run(BINARY, ["-e", f"{HOST}:{self.node.port}", "--token", self.token, "doctor"]).stdout

    def send_test(self, name="a"):
        return self.call("POST", f"alerts/{name}/test")

    def batch(self, path, lines):
        body = "\n".join(json.dumps(line) for line in lines)
        headers = {"authorization": f"Bearer {self.token}", "content-type": "application/x-ndjson"}
        with closing(HTTPConnection(HOST, self.node.port, timeout=DEADLINE_SECONDS)) as connection:
            connection.request("POST", f"{self.path}/{path}:batch", body, headers)
            results = [json.loads(line) for line in connection.getresponse()]
        self.assertEqual([result["status"] // 100 for result in results], [2] * len(lines), results[0])

    def fail_tasks(self, count, prefix="job-"):
        """Creates tasks, and fails a run of each. Without a prefix, they are one-time tasks."""
        if prefix:
            self.batch("tasks", [{"name": f"{prefix}{n}", "target": QUEUE} for n in range(count)])
            for n in range(count):
                self.trigger(f"{prefix}{n}")
        else:
            self.batch("tasks", [{"target": QUEUE, "schedules": [{"delay": "1ms"}]}] * count)
        leases = []
        wait_for(f"{count} runs", lambda: leases.extend(self.claim("1s")) or len(leases) == count)
        self.complete(leases, FAIL)

    def lease(self):
        return [fence(lease) for lease in wait_for("a run to claim", lambda: self.claim("1s", 1))]

    def end(self, leases, result):
        self.node.complete(self.path, "w", leases, result)

    def execute(self, *results, task="t"):
        """Runs a task once for each result."""
        for result in results:
            self.trigger(task)
            self.end(self.lease(), result)

    def fire_and_resolve(self, name="a"):
        self.execute(FAIL)
        self.rule_with(name, firing=1)
        self.execute(succeed())
        self.rule_with(name, firing=0)

    def assert_fires(self, summary, **subject):
        alert = self.sink.bodies(1)[0]
        self.assertRegex(alert["summary"], summary)
        self.assertEqual(alert, alert | {"status": "firing", **(subject or {"task": "t"})})
        return alert

    def assert_resolves(self):
        self.sink.bodies(2)
        self.rule_with(firing=0, alerts=[], unsent=None)
        self.assertEqual(self.sink.statuses(2), BOTH)
