"""Work of feature level 17 that one build starts and another must finish, under the rule of `unfinished.py`."""

import hmac
import json

from support.harness import Json, unique, wait_for
from unfinished import HOOK_SECRET, WORKER, Namespace, event, expect_equal, queue, step


def undoable(queue_name: str, name: str, *needs: str) -> Json:
    """A step whose payload is its name. That of its undo also has the workflow's payload."""
    undo = {"target": queue(queue_name), "with": {"undo": f"steps.{name}.output", "amount": "payload"}}
    return step(queue_name, f"'{name}'", *needs, undo=undo)


class Jobs(Namespace):
    """Jobs that wait for a worker, and dead letters. Time does not change them."""

    def start(self) -> None:
        self.node.call("PUT", self.path)
        self.start_ordered()
        self.start_labelled()
        self.start_dead_letters()
        self.start_unhandled()

    def finish(self) -> None:
        self.finish_ordered()
        self.finish_labelled()
        self.finish_dead_letters()
        self.finish_unhandled()
        self.expect_idle()

    def start_ordered(self) -> None:
        self.put("booking", queue("booking"), concurrency={"key": "{{ payload.account }}", "limit": 1, "ordered": True})
        for number in (1, 2, 3):
            self.submit("booking", {"account": "ann", "number": number}, priority=number)
        failure = {"result": "fail", "error": "locked", "retry": "100ms"}
        self.node.complete(self.path, WORKER, self.claim("booking"), failure)
        self.wait_until_queued("booking")

    def finish_ordered(self) -> None:
        self.submit("booking", {"account": "ann", "number": 4}, priority=100)
        attempts = [self.work("booking", {"account": "ann", "number": number})["attempt"] for number in (1, 2, 3, 4)]
        expect_equal(attempts, [2, 1, 1, 1], "the attempts of the ordered jobs")

    def start_labelled(self) -> None:
        self.put("mail", queue("mail"), description="Sends a receipt")
        for order in (1, 2, 3):
            self.submit("mail", order, priority=order, labels={"order": str(order), "shop": "north"})

    def finish_labelled(self) -> None:
        expect_equal(len(self.get("runs?run_label=shop=north")["items"]), 3, "the number of labelled jobs")
        self.call("POST", "runs:cancel", {"run_labels": {"order": "2"}})
        for order in (3, 1):
            expect_equal(self.work("mail", order)["labels"], {"order": str(order), "shop": "north"}, "a job's labels")

    def start_dead_letters(self) -> None:
        self.put("export", queue("export"), retry={"max_attempts": 1})
        replayed = self.submit("export", "replayed")
        self.work("export", "replayed", fail=True)
        self.retry(replayed)
        self.work("export", "replayed")

        self.submit("export", "failed", labels={"report": "7"})
        leases = self.claim("export")
        lines = [{"number": 0, "text": "disk full\n", "error": True}]
        self.call("POST", "logs", {"worker": WORKER, "runs": [{**leases[0], "lines": lines}]})
        failure = {"result": "fail", "error": "disk full", "stack": "export.py, line 7", "output_tail": "disk full\n"}
        self.node.complete(self.path, WORKER, leases, failure)

        # Nobody claims these two.
        for state, field in (("failed", "deadline"), ("missed", "start_by")):
            self.put("export", queue("export"), **{field: "1s"})
            self.expect_end(self.submit("export", field), None, state)
        self.put("export", queue("export"), retry={"max_attempts": 1})
        slow = self.submit("export", "slow")
        self.node.complete(self.path, WORKER, self.claim("export"), {**failure, "retry": "timed_out"})
        self.expect_end(slow, None, "timed_out")

    def finish_dead_letters(self) -> None:
        expect_equal(len(self.get("queues/export/dead")["items"]), 4, "the number of dead letters")
        self.expect_refusal("POST", f"runs/{self.runs('export')[-1]['id']}/retry", "already_retried")
        for _ in range(2):
            self.call("POST", "runs:retry", {"task": "export"})
        expect_equal(self.work("export", "failed")["labels"], {"report": "7"}, "the labels of a retry")
        for payload in ("deadline", "start_by", "slow"):
            self.work("export", payload)
        expect_equal(self.get("queues/export/dead")["items"], [], "the dead letters after their replay")
        expect_equal(self.node.get(self.path).get("dead_letters", 0), 0, "the namespace's count of dead letters")

    def claim_with(self, handlers: str) -> list[Json]:
        claim = {"worker": handlers, "queues": ["newer"], "handlers": handlers, "wait": "1s", "lease": "5m"}
        runs = wait_for("a run in newer", lambda: self.call("POST", "claims", {**claim, "claim_id": unique()})["runs"])
        return [{"run": one["run"], "token": one["token"]} for one in runs]

    def start_unhandled(self) -> None:
        self.put("newer", queue("newer"))
        self.submit("newer", 1)
        self.node.complete(self.path, "old", self.claim_with("old"), {"result": "decline", "unhandled": True})

    def finish_unhandled(self) -> None:
        self.node.complete(self.path, "new", self.claim_with("new"), {"result": "succeed", "output": 1})
        self.expect_end(self.only_run("newer"), 1)


class Workflows(Namespace):
    """Retry chains, approvals and the new kinds of step. Time does not change them."""

    def start(self) -> None:
        self.node.call("PUT", self.path)
        self.start_owed_undo()
        self.start_inherited_undo()
        self.start_retried_items()
        self.start_retried_child()
        self.start_item_undos()
        self.start_approvals()
        self.start_race()

    def finish(self) -> None:
        self.finish_owed_undo()
        self.finish_inherited_undo()
        self.finish_retried_items()
        self.finish_retried_child()
        self.finish_item_undos()
        self.finish_approvals()
        self.finish_race()
        self.expect_idle()

    def run_ids(self, task: str) -> list[str]:
        """Oldest first."""
        return [run["id"] for run in reversed(self.runs(task))]

    def start_owed_undo(self) -> None:
        """A run and its retry have failed, and neither could undo the flight."""

        def fail(run: str) -> None:
            self.work("trip", "hotel")
            self.work("trip", "car", fail=True)
            self.work("trip", {"undo": "hotel", "amount": 100})
            self.work("trip", {"undo": "flight", "amount": 100}, fail=True)
            self.expect_end(run, None, "failed")

        steps = {
            "flight": undoable("trip", "flight"),
            "hotel": undoable("trip", "hotel", "flight"),
            "car": step("trip", "'car'", "hotel"),
        }
        first = self.launch("trip", steps, 100)
        self.work("trip", "flight")
        fail(first)
        fail(self.retry(first))

    def finish_owed_undo(self) -> None:
        first, second = self.run_ids("trip")
        self.expect_refusal("POST", f"runs/{first}/retry", "already_retried")
        third = self.retry(second, {"from": "undo"})
        self.work("trip", {"undo": "flight", "amount": 100})
        self.expect_end(third, None, "cancelled")

    def start_inherited_undo(self) -> None:
        """A retry is running, and has kept a charge that the first run could not undo."""
        steps = {"charge": undoable("sale", "charge"), "ship": step("sale", "'ship'", "charge")}
        first = self.launch("sale", steps, 30)
        self.work("sale", "charge")
        self.work("sale", "ship", fail=True)
        self.work("sale", {"undo": "charge", "amount": 30}, fail=True)
        self.expect_end(first, None, "failed")
        self.retry(first)
        self.wait_until_queued("sale")

    def finish_inherited_undo(self) -> None:
        _, second = self.run_ids("sale")
        self.work("sale", "ship", fail=True)
        self.work("sale", {"undo": "charge", "amount": 30})
        self.expect_end(second, None, "failed")
        third = self.retry(second)
        self.work("sale", "charge")
        self.work("sale", "ship")
        self.expect_end(third, None)

    def start_retried_items(self) -> None:
        """A retry with a corrected list has failed too."""
        steps = {"pack": step("items", "item", for_each={"items": "payload", "parallel": 1})}
        first = self.launch("items", steps, ["a", "bad"], output="steps.pack.output")
        self.work("items", "a")
        self.work("items", "bad", fail=True)
        self.expect_end(first, None, "failed")
        second = self.retry(first, {"from": "failed", "payload": ["b", "a", "c"]})
        self.work("items", "b")
        self.work("items", "c", fail=True)
        self.expect_end(second, None, "failed")

    def finish_retried_items(self) -> None:
        third = self.retry(self.run_ids("items")[-1])
        self.work("items", "c")
        self.expect_end(third, ["b", "a", "c"])

    def start_retried_child(self) -> None:
        """A step has retried its child workflow, which is running."""
        steps = {"first": step("child", 1), "second": undoable("child", "second", "first")}
        self.put("child", {"workflow": {"steps": steps}})
        call = {"task": "child", "retry": {"max_attempts": 2, "initial": "100ms"}}
        self.launch("parent", {"call": call, "last": step("child", "'last'", "call")}, 5, cleanup_timeout="1h")
        self.work("child", 1)
        self.work("child", "second", fail=True)
        self.wait_until_queued("child")

    def finish_retried_child(self) -> None:
        self.work("child", "second")
        self.work("child", "last", fail=True)
        self.work("child", {"undo": "second", "amount": 5})
        self.expect_end(self.only_run("parent"), None, "failed")

    def start_item_undos(self) -> None:
        undo = {"target": queue("seats"), "with": {"undo": "output", "index": "index"}, "per_item": True}
        book = step("seats", "item", for_each={"items": "payload", "parallel": 1, "max_failures": 1}, undo=undo)
        self.launch("seats", {"book": book, "pay": step("seats", "'pay'", "book")}, list("abcd"))
        for seat in "abcd":
            self.work("seats", seat, fail=seat == "b")
        self.work("seats", "pay", fail=True)
        self.work("seats", {"undo": "d", "index": 3})
        self.wait_until_queued("seats")

    def finish_item_undos(self) -> None:
        self.work("seats", {"undo": "c", "index": 2})
        self.work("seats", {"undo": "a", "index": 0})
        self.expect_end(self.only_run("seats"), None, "failed")

    def start_approvals(self) -> None:
        approve = {"signal": {"prompt": "Refund this?"}, "with": {"amount": "payload"}}
        self.put("refund", {"workflow": {"steps": {"approve": approve, "pay": step("refund", "payload", "approve")}}})
        waiting, approved, rejected = (self.submit("refund", amount) for amount in (10, 20, 30))
        for run in (waiting, approved, rejected):
            self.wait_for_step(run, "approve", "running")
        self.call("POST", f"runs/{approved}/steps/approve/signal", {"comment": "checked"})
        self.call("POST", f"runs/{rejected}/steps/approve/reject", {"reason": "over budget"})
        self.expect_end(rejected, None, "failed")
        self.wait_until_queued("refund")

    def finish_approvals(self) -> None:
        waiting, approved, rejected = self.run_ids("refund")
        # The approval also holds for a retry.
        self.work("refund", 20, fail=True)
        self.expect_end(approved, None, "failed")
        retry = self.retry(approved)
        self.work("refund", 20)
        self.expect_end(retry, None)

        asked_again = self.retry(rejected)
        self.wait_for_step(asked_again, "approve", "running")
        listed = [
            (one["run"], one["data"]["amount"], "over budget" in str(one.get("rejected_before")))
            for one in self.get("approvals?task=refund")["items"]
        ]
        expect_equal(listed, [(waiting, 10, False), (asked_again, 30, True)], "the approvals")
        for run, amount, _ in listed:
            self.call("POST", f"runs/{run}/steps/approve/signal")
            self.work("refund", amount)
            self.expect_end(run, None)

    def start_race(self) -> None:
        """A step that repeats is in its second round, and races a signal."""
        steps = {
            "poll": step("race", "'ready'", repeat={"until": "output == 'ready'", "every": "1s", "max": 2}),
            "give_up": {"signal": {}},
            "past": {"sleep_until": "localTime('2020-01-01T09:00', 'Europe/Berlin')"},
            "report": step("race", "first.step.upperAscii()", "poll", "give_up", join="first"),
        }
        self.launch("race", steps)
        self.node.complete(self.path, WORKER, self.claim("race"), {"result": "succeed", "output": "busy"})
        self.wait_until_queued("race")

    def finish_race(self) -> None:
        self.work("race", "ready")
        self.work("race", "POLL")
        self.expect_end(self.only_run("race"), None)


class DerivedIds(Namespace):
    """A workflow whose later work must get the same occurrence ids from every build, so that receivers see repeats."""

    def start(self) -> None:
        self.node.call("PUT", self.path)
        for name in ("called", "successor"):
            self.put(name, queue("work"))
        steps = {
            "first": undoable("work", "first"),
            "items": step("work", "item", "first", for_each={"items": [1, 2], "parallel": 1}),
            "call": {"task": "called", "needs": ["items"]},
            "last": step("work", "'last'", "call"),
        }
        self.put("flow", {"workflow": {"steps": steps}}, on_failure="successor")
        self.submit("flow", 7)
        self.wait_until_queued("work")

    def finish(self) -> list[str]:
        payloads = ("first", 1, 2, 7, "last", {"undo": "first", "amount": 7})
        runs = [self.work("work", payload, fail=payload == "last") for payload in payloads]
        runs.append(self.get(f"runs/{self.only_run('successor')}"))
        return [run["occurrence_id"] for run in runs]


class DelayedJobs(Namespace):
    """Work that waits for a time: delayed jobs, a step with `sleep_until`, and a debounce with `max_wait`."""

    def start(self, delay: str) -> None:
        self.node.call("PUT", self.path)
        self.put("remind", queue("remind"), concurrency={"key": "all", "limit": 1, "ordered": True})
        moved, cancelled = (self.submit("remind", payload, delay="366d") for payload in ("moved", "cancelled"))
        self.submit("remind", "delayed", delay=delay)
        self.call("POST", f"runs/{cancelled}/cancel")
        self.call("POST", f"runs/{moved}/reschedule", {"delay": delay})
        sleep = {"sleep_until": f"timestamp(run.scheduled_at) + duration('{delay}')"}
        self.launch("nap", {"sleep": sleep, "wake": step("nap", "'awake'", "sleep")})
        debounce = {"key": "event.data.doc", "wait": delay, "max_wait": delay, "shared": True}
        types = ("doc.edited", "doc.moved")
        self.put("index", queue("index"), triggers=[{"event": {"type": one}, "debounce": debounce} for one in types])
        self.send(*(event(one, {"doc": "a", "last": one}) for one in types))
        self.wait_until_matched()

    def finish(self) -> None:
        self.work("remind", "delayed")
        self.work("remind", "moved")
        self.work("index", {"doc": "a", "last": "doc.moved"})
        self.work("nap", "awake")
        self.expect_end(self.only_run("nap"), None)
        expect_equal(self.node.get(self.path).get("delayed_runs", 0), 0, "the number of delayed jobs")
        self.expect_idle()


class ShortLived(Namespace):
    """What a cluster keeps for days: a job that is not due, its idempotency key, unfired matches and a hook's ids."""

    def start(self) -> None:
        self.node.call("PUT", self.path)
        self.put("renew", queue("renew"))
        self.submit_renewal()

        self.put("paused", queue("paused"), triggers=[{"event": {"type": "order.placed"}}], state="paused")
        self.put("filter", queue("filter"), triggers=[{"event": {"type": "order.placed", "if": "event.data.sum > 1"}}])
        self.send(event("order.placed", {"total": 2}))

        self.call("PUT", "secrets/shop", {"value": HOOK_SECRET})
        signing = {"scheme": "hmac", "secret": "shop", "hmac": {"header": "x-signature"}, "id_header": "x-id"}
        self.call("PUT", "hooks/shop", {"type": "shop.delivery", **signing})
        self.put("delivered", queue("delivered"), triggers=[{"event": {"type": "shop.delivery"}}])
        self.deliver("first")
        self.work("delivered", {"id": "first"})
        self.expect_refusal("POST", "hooks/shop", "invalid_signature")
        wait_for("the refusal to be counted", lambda: self.get("hooks/shop").get("refused"))

    def wait_until_events_expire(self) -> None:
        wait_for("the event window to pass", lambda: self.get("cloudevents")["inbox"]["stored"] == 0)

    def submit_renewal(self) -> str:
        headers = {"idempotency-key": "renewal-8812", "idempotency-ttl": "30d"}
        job = {"payload": 8812, "delay": "366d", "labels": {"order": "8812"}}
        return str(self.node.call("POST", f"{self.path}/tasks/renew/trigger", job, headers)["run"])

    def deliver(self, delivery: str) -> bool:
        """Returns whether the hook took the delivery for a duplicate."""
        body = {"id": delivery}
        signature = hmac.new(HOOK_SECRET.encode(), json.dumps(body).encode(), "sha256").hexdigest()
        answer = self.node.call("POST", f"{self.path}/hooks/shop", body, {"x-signature": signature, "x-id": delivery})
        return bool(answer["results"][0]["duplicate"])

    def finish(self) -> None:
        [delayed] = self.get("runs?delayed=true&run_label=order=8812")["items"]
        expect_equal(self.submit_renewal(), delayed["id"], "the run of a repeated request")
        self.call("POST", f"runs/{delayed['id']}/reschedule", {"delay": "0s"})
        self.work("renew", 8812)

        self.call("POST", "tasks/paused/resume")
        self.put("filter", queue("filter"), triggers=[{"event": {"type": "order.placed"}}])
        for task, reason in (("paused", "paused"), ("filter", "filter_error")):
            matches = [(one["state"], one["reason"]) for one in self.get(f"tasks/{task}/matches")["items"]]
            expect_equal(matches, [("unfired", reason)], f"the matches of {task}")
            for _ in range(2):
                self.call("POST", f"tasks/{task}/matches/replay", {})
            self.work(task, {"total": 2})

        expect_equal([self.deliver("first"), self.deliver("second")], [True, False], "the hook's duplicates")
        self.work("delivered", {"id": "second"})
        self.expect_idle()
