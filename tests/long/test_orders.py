"""Random orders end right in the receiver's books, despite lost answers, errors after the effect, killed processes,
retries, cancels and killed leaders.

`ORDERS` sets their number, and `SEED` their faults and actions. `SETTLES` is how often a person settles work in doubt
although no retry has asked for that.
"""

import os
import random
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor, as_completed

import pytest

from support.books import Books, BooksCase
from support.harness import BINARY, ENDED, Unavailable, unique, wait_for
from support.workflows import SIGNAL, step, workflow

pytestmark = pytest.mark.long

ORDERS = int(os.environ.get("ORDERS", "1000"))
SEED = os.environ.get("SEED", "1")
SETTLES = float(os.environ.get("SETTLES", "0.3"))
KILLS = 3
FAULTY_RUNS = 5
"""The later runs of an order meet no fault and no cancel, so the order has to end."""
APPROVAL_ABOVE = 1000
TWICE = {"max_attempts": 2, "initial": "10ms"}
COMMAND = """
set -- -H "webhook-id: $CAMPANILE_OCCURRENCE_ID" -H "campanile-item: $CAMPANILE_ITEM"
answer=$(curl -s -w '%%{http_code}' "$@" -d @- %s)
case $answer in *200) printf %%s "${answer%%200}" ;; *502 | *504) kill -9 $$ ;; *) exit 1 ;; esac
"""
"""Calls the receiver, and is killed where a webhook's answer would be lost."""


class FaultyBooks(Books):
    def __init__(self):
        super().__init__()
        self.retries = Counter()
        self.calls_by_order = defaultdict(list)
        self.counts = Counter()

    def fault_of(self, call, headers):
        """Gives all attempts at a piece of work in one run the same fault."""
        order = call["input"]["order"]
        draw = random.Random(f"{SEED} {order} {self.retries[order]} {call['name']} {headers['campanile-item']}")
        [kinds] = draw.choices([("closed", "large", 502, 504), ("error",), (400, 500), (None,)], [4, 4, 8, 84])
        fault = draw.choice(kinds) if self.retries[order] < FAULTY_RUNS else None
        self.calls_by_order[order].append(call)
        self.counts[f"fault {fault}"] += 1
        return fault

    def effects_of(self, order):
        with self.lock:
            return [call for call in self.calls_by_order[order] if self.effects.get(call["id"]) is call]


class Order:
    """Drives one order until it is shipped or undone, and checks the books after each run."""

    def __init__(self, case, number):
        self.case = case
        self.books = case.books
        self.number = number
        self.draw = random.Random(f"{SEED} {number}")
        self.payload = self.new_payload()
        self.approved = set()
        self.history = []
        self.has_settled = False

    def new_payload(self):
        return {"order": self.number, "total": self.draw.randrange(1, 1500), "lines": self.draw.sample(range(4), 2)}

    def send(self, method, path, body=None, tolerated=()):
        """Asks any node. Returns `None` for an error with a tolerated status."""
        key = {"idempotency-key": unique()}

        def attempt():
            status, answer = random.choice(self.case.nodes).send(method, f"{self.case.path}/{path}", body, key)
            if status >= 400 and answer.get("retryable") and status not in tolerated:
                raise Unavailable(str(answer))
            return status, answer

        status, answer = wait_for(path, attempt)
        if method == "POST":
            self.history.append((path, body, answer.get("detail", status)))
            self.books.counts[f"{path.rpartition('/')[2]} {status}"] += 1
        assert status < 300 or status in tolerated, answer
        return answer if status < 300 else None

    def follow(self, run, is_faulty):
        """Answers the run's approval, or cancels it, and returns it once it has ended."""
        calls = self.books.calls_by_order[self.number]
        cancel_at = len(calls) + self.draw.randrange(6) if is_faulty and self.draw.random() < 0.15 else None
        verdict = "reject" if is_faulty and self.draw.random() < 0.2 else "signal"

        def has_ended():
            nonlocal cancel_at
            if cancel_at is not None and len(calls) >= cancel_at:
                cancel_at = None
                self.send("POST", f"runs/{run}/cancel", tolerated=[409])
            for approval in self.send("GET", "approvals")["items"]:
                if approval["run"] == run:
                    if verdict == "signal":
                        self.approved.add(approval["data"]["total"])
                    self.send("POST", f"runs/{run}/steps/approve/{verdict}", {}, tolerated=[409])
            view = self.send("GET", f"runs/{run}")
            return view["state"] in ENDED and view

        view = wait_for(f"run {run} to end", has_ended)
        self.history.append((run, view["state"], [one.get("error") for one in view["attempts"]], view.get("unsettled")))
        return view

    def check(self, view):
        effects = self.books.effects_of(self.number)
        undone = Counter(one["input"]["undoes"] for one in effects if "undoes" in one["input"])
        assert set(undone.values()) <= {1}, "an undo ran twice"
        first_calls = {}
        for call in self.books.calls_by_order[self.number]:
            assert first_calls.setdefault(call["id"], call) == call, "one id had two inputs"
        paid = {one["input"]["value"] for one in effects if one["name"] == "charge"}
        assert {total for total in paid if total > APPROVAL_ABOVE} <= self.approved, "a charge was not approved"
        made = [one for one in effects if one["name"] in ("book", "charge", "ship")]
        standing = [one for one in made if one["id"] not in undone]
        unsettled = view.get("unsettled", [])
        if view["state"] == "succeeded":
            charge = next((one["id"] for one in standing if one["name"] == "charge"), None)
            expected = [("book", line) for line in self.payload["lines"]]
            expected += [("charge", self.payload["total"]), ("ship", charge)]
            assert Counter((one["name"], one["input"]["value"]) for one in standing) == Counter(expected)
            assert not unsettled
        else:
            unnamed = Counter(one["name"] for one in standing) - Counter(work["step"] for work in unsettled)
            assert not unnamed, "effects are left that the run does not name"

    def settle(self, work):
        """Tells the cluster what the books say."""
        found = [one for one in self.books.effects_of(self.number) if one["id"].startswith(work["work_id"])]
        body = {name: work[name] for name in ("step", "item", "undo", "work_id") if name in work}
        body["made"] = bool(found)
        self.books.counts["orders that were settled"] += not self.has_settled
        self.has_settled = True
        if found and not work.get("undo"):
            body["output"] = found[0]
        # An undo that is settled is no longer owed, so a request that is repeated after a kill gets 400.
        self.send("POST", f"runs/{work['run']}/settle", body, tolerated=[400] if work.get("undo") else [])

    def settle_all(self, view):
        for work in view.get("unsettled", []):
            if work.get("in_doubt"):
                self.settle(work)
        view = self.send("GET", f"runs/{view['id']}")
        self.check(view)
        return view

    def retry(self, view, is_faulty):
        """Returns the next run, or `None` if the order is undone and given up."""
        path = f"runs/{view['id']}"
        if self.draw.random() < SETTLES or (not is_faulty and "run settle" in str(view["attempts"])):
            view = self.settle_all(view)
        restart = {"from": ["draft"]}
        requests = [{}, {"from": "failed"}, {"from": "undo", "resend": True}, {"from": "undo"}, {"from": ["charge"]}]
        requests += [{**more, "payload": self.new_payload()} for more in ({}, restart, restart)]
        body = self.draw.choice(requests) if is_faulty else restart
        if body.get("from") == "undo" and not view.get("unsettled"):
            return None
        answer = self.send("POST", f"{path}/retry", body, tolerated=[400, 409] if is_faulty else [409])
        if answer is None:
            if not is_faulty:
                self.settle_all(view)
            return view["id"]
        self.payload = body.get("payload", self.payload)
        return answer["run"]

    def play(self):
        run = self.send("POST", "tasks/order/trigger", {"payload": self.payload})["run"]
        for retries in range(FAULTY_RUNS + 4):
            view = self.follow(run, retries < FAULTY_RUNS)
            self.check(view)
            self.books.retries[self.number] += 1
            if view["state"] == "succeeded" or not (run := self.retry(view, retries + 1 < FAULTY_RUNS)):
                self.books.counts[view["state"]] += 1
                return
        raise AssertionError("the order cannot be finished")


class Orders(BooksCase):
    node_count = 3
    node_arguments = ("--exec-shell",)

    def command(self, name):
        line = COMMAND % self.books.target(name)["http"]["url"]
        return {"exec": {"argv": [line], "shell": True, "capture": True}}

    def piece(self, name, value, *needs, **fields):
        return self.hook(name, *needs, given={"order": "payload.order", "value": value}, retry=TWICE, **fields)

    def undo(self, name, output, **fields):
        return self.hook(name, given={"order": "payload.order", "undoes": f"{output}.id"}, retry=TWICE, **fields)

    def define(self):
        ship = self.piece("ship", "payload.charge", undo=self.undo("recall", "steps.ship.output"))
        self.put("deliver", workflow({"ship": ship}), overlap="allow")
        free = self.undo("free", "output", per_item=True, target=self.command("free"))
        refund = self.undo("refund", "steps.charge.output")
        parcel = {"order": "payload.order", "charge": "steps.charge.output.id"}
        steps = {
            "book": self.piece(
                "book", "item", for_each={"items": "payload.lines"}, undo=free, target=self.command("book")
            ),
            "draft": self.piece("draft", "payload.total"),
            "approve": step("draft", when=f"payload.total > {APPROVAL_ABOVE}", **SIGNAL),
            "charge": self.piece("charge", "steps.draft.output.input.value", "book", "draft", "approve", undo=refund),
            "deliver": step("charge", task="deliver", given=parcel),
            "mail": self.piece("mail", "payload.total", "deliver"),
        }
        self.put("order", workflow(steps), overlap="allow")

    def kill_leader(self):
        leader = self.nodes[wait_for("a leader", lambda: self.node.get("/v1/cluster").get("leader")) - 1]
        leader.kill()
        leader.start(BINARY)
        leader.wait_until_ready()

    def test_no_order_ends_wrong(self):
        self.books = self.enterContext(FaultyBooks())
        self.define()
        kills = {ORDERS * (number + 1) // (KILLS + 1) for number in range(KILLS)}
        wrong = []
        with ThreadPoolExecutor(12) as pool:
            orders = {pool.submit(order.play): order for order in (Order(self, number) for number in range(ORDERS))}
            for count, future in enumerate(as_completed(orders)):
                if error := future.exception():
                    order = orders[future]
                    wrong.append(order.number)
                    calls = self.books.calls_by_order[order.number]
                    print(f"order {order.number}: {error!r}", *order.history, *calls, sep="\n  ")
                if count in kills:
                    self.kill_leader()
        print(sorted(self.books.counts.items()))
        self.assertEqual(wrong, [], f"these orders of seed {SEED} ended wrong")
