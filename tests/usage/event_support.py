"""A test case for events. The tests of a class share nodes, and each test has a namespace."""

import http.client
import json

from harness import DEADLINE_SECONDS, HOST, unique, wait_for
from support import QUEUE
from workflow_support import WorkflowCase

STRUCTURED = {"content-type": "application/cloudevents+json"}
BATCH = {"content-type": "application/cloudevents-batch+json"}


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

    def post(self, path, body, headers, token=True):
        """Sends bytes as they are. Returns the status and the parsed response."""
        connection = http.client.HTTPConnection(HOST, self.node.port, timeout=DEADLINE_SECONDS)
        self.addCleanup(connection.close)
        credentials = {"authorization": f"Bearer {self.token}"} if token else {}
        connection.request("POST", f"{self.path}/{path}", body, {**credentials, **headers})
        response = connection.getresponse()
        return response.status, json.load(response)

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

    def cli(self, *arguments, **options):
        return super().cli("--namespace", self.namespace, *arguments, **options)
