"""A webhook receiver that keeps books, and a test case that uses it."""

import json
import threading
from contextlib import suppress

from support.case import ONCE
from support.events import EventCase
from support.harness import Receiver

LOST = ("closed", "silent", "large", "error", 502, 504)
"""The faults that commit the effect and lose the answer. Any other fault is a status, and has no effect."""


class Books(Receiver):
    """Makes one effect for each `webhook-id`, and answers with the effect's `id`, `name` and `input`."""

    def __init__(self):
        super().__init__(self.book)
        self.lock = threading.Lock()
        self.calls = []
        self.effects = {}
        self.faults = {}

    def target(self, name):
        return {"http": {"url": f"{self.url}/{name}", "capture": True}}

    def fault_of(self, call, headers):
        return self.faults.get(call["name"])

    def book(self, request):
        headers = request.headers
        call = {"id": headers["webhook-id"], "name": request.path[1:], "input": json.loads(request.body or "null")}
        with self.lock:
            fault = self.fault_of(call, headers)
            self.calls.append(call)
            effect = self.effects.setdefault(call["id"], call) if fault in (None, *LOST) else None
        if fault == "silent":
            # This waits until the sender closes the connection.
            with suppress(OSError):
                request.connection.recv(1)
        if fault in ("silent", "closed"):
            return None
        status = fault if isinstance(fault, int) else 500 if fault == "error" else 200
        body = json.dumps("x" * 70_000 if fault == "large" else effect).encode()
        return status, body, {"content-type": "application/json"}

    def ids(self, name):
        """Returns the id of each call, with repeats."""
        return [call["id"] for call in self.calls if call["name"] == name]

    def names(self):
        return [effect["name"] for effect in self.effects.values()]

    def inputs(self, name):
        return [effect["input"] for effect in self.effects.values() if effect["name"] == name]


class BooksCase(EventCase):
    def setUp(self):
        super().setUp()
        self.books = self.enterContext(Books())

    def hook(self, name, *needs, given=None, **fields):
        """Returns a step, an undo or a task that calls the receiver once."""
        optional = {key: value for key, value in {"needs": needs, "with": given}.items() if value}
        return {"target": self.books.target(name), "retry": ONCE, **optional, **fields}

    def order(self, *needs, **charge):
        """Returns the steps `charge`, which has the undo `refund`, and `ship`."""
        charge = {"given": "payload", "undo": self.hook("refund"), **charge}
        return {"charge": self.hook("charge", *needs, **charge), "ship": self.hook("ship", "charge")}

    def failed(self, steps, payload=5, **faults):
        """Returns a run that has failed under these faults, and ends the faults."""
        self.books.faults = faults
        run = self.begin(steps, payload)
        self.finished(run, "failed")
        self.books.faults = {}
        return run

    def retried(self, run, state, start="failed", **fields):
        return self.finished(self.retry(run, start, **fields)["run"], state)["id"]

    def retried_by_cli(self, run, state, *flags):
        self.cli("workflow", "retry", run, *flags)
        return self.finished(self.get(f"runs/{run}")["retried_as"], state)["id"]

    def refusal(self, run, body=None):
        """Expects that a retry is refused and starts nothing. Returns the reason."""
        detail = self.refused(409, "retry_refused", "POST", f"runs/{run}/retry", body)["detail"]
        self.assertNotIn("retried_as", self.get(f"runs/{run}"))
        return detail

    def plan(self, run, body=None):
        return {one["step"]: one["action"] for one in self.call("POST", f"runs/{run}/retry-plan", body)["steps"]}

    def expect_effects(self, *names):
        self.assertEqual(self.books.names(), list(names))

    def expect_one_id(self, name, calls):
        ids = self.books.ids(name)
        self.assertEqual((len(ids), len(set(ids))), (calls, 1), ids)
