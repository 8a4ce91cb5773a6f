"""A test case for alert rules, and a receiver of their notifications on loopback."""

import json

from support.case import QUEUE
from support.events import EventCase
from support.harness import Receiver, unique, wait_for
from support.workflows import FAIL, fence, succeed

FAILED = {"consecutive_failures": 1}
BOTH = ["firing", "resolved"]


class Sink(Receiver):
    """Responds with `status`, `reply` and `reply_headers`. `accepted` has the bodies that got the status 200."""

    def __init__(self, port):
        self.status = 200
        self.reply = b""
        self.reply_headers = {}
        self.accepted = []
        super().__init__(self.accept, port=port)

    def accept(self, request):
        answer = (self.status, self.reply, self.reply_headers)
        if answer[0] == 200:
            is_form = request.headers["content-type"] == "application/x-www-form-urlencoded"
            self.accepted.append(request.body.decode() if is_form else json.loads(request.body or "null"))
        return answer

    def bodies(self, count):
        """Waits for this many accepted requests, and returns the bodies of all."""
        wait_for(f"{count} notifications", lambda: len(self.accepted) >= count)
        return list(self.accepted)

    def statuses(self, count):
        return [body["status"] for body in self.bodies(count)]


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
        return self.enterContext(Sink(port))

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

    def send_test(self, name="a"):
        return self.call("POST", f"alerts/{name}/test")

    def batch(self, path, lines):
        _, results = self.send_batch(path, lines)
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
