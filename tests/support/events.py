"""A test case for events. The tests of a class share nodes, and each test has a namespace."""

import http.client
import json

from support.case import QUEUE
from support.harness import DEADLINE_SECONDS, HOST, unique, wait_for
from support.workflows import WorkflowCase

STRUCTURED = {"content-type": "application/cloudevents+json"}
BATCH = {"content-type": "application/cloudevents-batch+json"}
BINARY_MODE = {"ce-specversion": "1.0", "ce-type": "order", "ce-source": "/shop"}
PAYMENT = {"type": "payment", "key": "event.data.id", "match": "event.data.order"}


def event(kind="order", data=None, **attributes):
    return {"specversion": "1.0", "type": kind, "source": "/shop", "id": unique(), "data": data, **attributes}


def on(kind="order", when=None, source=None, **fields):
    """Returns a trigger. `when` is its `if`."""
    return {"event": {"type": kind, "if": when, "source": source}, **fields}


class EventCase(WorkflowCase):
    def listen(self, name, *triggers, target=QUEUE, **fields):
        return self.put(name, target, triggers=triggers or [on()], **{"overlap": "allow", **fields})

    def send(self, *events):
        """Sends events as one batch, and returns their results."""
        return self.node.call("POST", f"{self.path}/cloudevents", events, BATCH)["results"]

    def response_to(self, method, path, body, headers, token=True):
        """Sends bytes as they are, and returns the response."""
        # A node reads a large body at a low priority, so on a busy machine that takes ten times as long.
        connection = http.client.HTTPConnection(HOST, self.node.port, timeout=5 * DEADLINE_SECONDS)
        self.addCleanup(connection.close)
        credentials = {"authorization": f"Bearer {self.token}"} if token else {}
        connection.request(method, f"{self.path}/{path}", body, {**credentials, **headers})
        return connection.getresponse()

    def post(self, path, body, headers, token=True):
        """Sends bytes as they are. Returns the status and the body, parsed if it is JSON."""
        response = self.response_to("POST", path, body, headers, token)
        is_json = "json" in response.getheader("content-type", "")
        return response.status, json.load(response) if is_json else response.read().decode()

    def inbox(self):
        return self.get("cloudevents?limit=1")["inbox"]

    def settle(self):
        """Waits until every event is matched, and no match is delayed."""
        wait_for("an empty inbox", lambda: (inbox := self.inbox())["backlog"] + inbox["pending"] == 0)

    def ledger(self, task):
        """Returns the ledger's entries for events, once the inbox is empty."""
        self.settle()
        return [one for one in self.node.items(f"{self.path}/tasks/{task}/ledger") if one["origin"] == "event"]

    def outcomes(self, task):
        """Returns each event's id with `fired`, or the reason why it did not fire."""
        return sorted((one["event"]["id"], one.get("reason", "fired")) for one in self.ledger(task))

    def matches(self, task):
        """Returns a task's events that have no run, once every event is matched."""
        wait_for("an empty backlog", lambda: self.inbox()["backlog"] == 0)
        return self.node.items(f"{self.path}/tasks/{task}/matches")

    def diagnosis(self):
        """Returns the lines of `doctor` about the namespace."""
        return "\n".join(line for line in self.doctor().splitlines() if self.namespace in line)

    def alerts(self, rule):
        """Waits until a rule fires, and returns its alerts."""
        return wait_for(f"rule {rule} to fire", lambda: self.get(f"alerts/{rule}")["alerts"])
