"""Work of feature level 18 that one build starts and another must finish, under the rule of `unfinished.py`."""

import hashlib
import json

from support.harness import Json, expect, unique, wait_for
from unfinished import WORKER, Namespace, expect_equal, queue, step
from unfinished_17 import undoable

TIMED_OUT = {"result": "fail", "error": "no answer", "retry": "timed_out"}
ONCE = {"max_attempts": 1}
SHORT_LEASE = "30s"
"""For a worker that never returns. Within an hour after a timeout, a new leader waits one lease for the result."""


def work_id(run: Json) -> str:
    """Returns the id that the run's target receives."""
    return str(run.get("work_id", run["occurrence_id"]))


class Worker(Namespace):
    """A namespace whose worker uses the fields of level 18."""

    def claim_as(self, worker: str, name: str, **options: Json) -> Json:
        """Claims the next run of a queue, and sends no heartbeat."""
        claim = {"worker": worker, "queues": [name], "wait": "1s", "lease": "5m", **options}
        runs = wait_for(
            f"a run in {name}", lambda: self.call("POST", "claims", {**claim, "claim_id": unique()})["runs"]
        )
        return runs[0]

    def abandon(self, name: str) -> None:
        """Begins the next run of a queue, and never reports its result."""
        claimed = self.claim_as("gone", name, confirm=True, lease=SHORT_LEASE)
        expect(claimed["confirmed"], "the claim has not confirmed its run")

    def complete(self, worker: str, claimed: Json, **result: Json) -> None:
        self.node.complete(self.path, worker, [{"run": claimed["run"], "token": claimed["token"]}], result)

    def report(self, machine: str, **fields: Json) -> Json:
        return self.call("PUT", f"workers/{machine}/machine", {"instance": machine, "queues": ["caches"], **fields})

    def steps(self, run: str) -> dict[str, Json]:
        return {one["step"]: one for one in self.get(f"runs/{run}/steps")["items"]}

    def signal(self, run: str, name: str, output: Json) -> None:
        self.call("POST", f"runs/{run}/steps/{name}/signal", {"output": output})


class Attempt:
    """One claim of a durable function, by the worker protocol."""

    def __init__(self, namespace: Worker, name: str) -> None:
        self.namespace = namespace
        claimed = namespace.claim_as(WORKER, name, durable=True)
        self.lease = {"run": claimed["run"], "token": claimed["token"]}
        self.seed = claimed["journal"]["seed"]
        namespace.call("POST", "heartbeats", {"worker": WORKER, "runs": [self.lease]})

    def key(self, name: str) -> str:
        return hashlib.sha256(f"{self.seed} {name}".encode()).hexdigest()

    def send(self, **fields: Json) -> list[Json]:
        [answer] = self.namespace.call("POST", "steps", {"worker": WORKER, "runs": [{**self.lease, **fields}]})["runs"]
        expect(answer["status"] == 200, f"the steps were refused: {answer}")
        return list(answer["steps"])

    def store(self, name: str, **fields: Json) -> Json:
        return self.send(steps=[{"step": name, "key": self.key(name), **fields}])[0]

    def expect_stored(self, **expected: Json) -> None:
        """Checks some fields of each step of the journal. Their keys show that the seed is the same."""
        stored = {one["step"]: one for one in self.send(after=0)}
        expect_equal(sorted(stored), sorted(expected), "the stored steps")
        for name, fields in expected.items():
            fields = {"key": self.key(name), **fields}
            expect_equal({field: stored[name].get(field) for field in fields}, fields, f"the step {name}")

    def end(self, result: str, **fields: Json) -> None:
        self.namespace.complete(WORKER, self.lease, result=result, **fields)


class Functions(Worker):
    """Durable functions that wait for a signal or a call, and one with a step in doubt. Time does not change them."""

    def start(self) -> None:
        self.node.call("PUT", self.path)
        self.start_parked()
        self.start_calling()
        self.start_in_doubt()

    def finish(self) -> None:
        self.finish_parked()
        self.finish_calling()
        self.finish_in_doubt()
        self.expect_idle()

    def start_parked(self) -> None:
        """The function waits for `approve`. The signal for `address` has come early."""
        self.put("notice", queue("notice"), triggers=[{"event": {"type": "campanile.approval.waiting"}}])
        self.put("parked", queue("parked"), durable={})
        run = self.submit("parked", 100)
        attempt = Attempt(self, "parked")
        attempt.store("charge", output={"id": 7}, took="80ms")
        attempt.store("coupon", error="expired")
        attempt.store("approve", signal={"prompt": "Ship it?"}, payload={"cents": 100})
        attempt.end("release")
        self.signal(run, "address", "Main Street")
        self.only_run("notice")

    def finish_parked(self) -> None:
        [approval] = self.get("approvals")["items"]
        run = self.only_run("parked")
        found = [approval[field] for field in ("run", "step", "prompt", "data")]
        expect_equal(found, [run, "approve", "Ship it?", {"cents": 100}], "the approval")
        notice = self.get(f"runs/{self.only_run('notice')}")["payload"]
        expect_equal(self.work("notice", notice)["payload"]["step"], "approve", "the step of the approval's event")

        self.signal(run, "approve", True)
        attempt = Attempt(self, "parked")
        attempt.store("address", signal={})
        attempt.expect_stored(
            charge={"output": {"id": 7}},
            coupon={"handled": True, "why": "expired"},
            approve={"output": True},
            address={"output": "Main Street"},
        )
        expect_equal(attempt.store("charge", output={"id": 8})["output"], {"id": 7}, "a result that is stored twice")
        attempt.end("succeed", output="shipped")
        self.expect_end(run, "shipped")

    def start_calling(self) -> None:
        """Of three calls, one has succeeded, one has failed, and one waits for a worker."""
        self.put("ship", queue("ship"))
        self.put("calling", queue("calling"), durable={"calls": ["ship"]})
        self.submit("calling", None)
        attempt = Attempt(self, "calling")
        for name in ("first", "second", "third"):
            attempt.store(name, task="ship", payload=name)
        attempt.end("release")
        self.work("ship", "first")
        self.work("ship", "second", fail=True)

    def finish_calling(self) -> None:
        run = self.only_run("calling")
        expect_equal(self.work("ship", "third")["called_by"], {"run": run, "step": "third"}, "the caller")
        attempt = Attempt(self, "calling")
        attempt.expect_stored(first={"output": "first"}, second={"state": "failed"}, third={"output": "third"})
        attempt.end("fail", error="step second failed", retry="never")
        self.expect_end(run, None, "failed")

        retry = self.retry(run)
        attempt = Attempt(self, "calling")
        attempt.store("second", task="ship", payload="second")
        attempt.end("release")
        self.work("ship", "second")
        Attempt(self, "calling").end("succeed")
        self.expect_end(retry, None)

    def start_in_doubt(self) -> None:
        self.put("doubt", queue("doubt"), durable={}, retry=ONCE)
        run = self.submit("doubt", None)
        attempt = Attempt(self, "doubt")
        attempt.store("reserve", output=1)
        attempt.store("charge", doubt="connection reset")
        attempt.end("fail", error="connection reset")
        self.expect_end(run, None, "failed")

    def finish_in_doubt(self) -> None:
        run = self.only_run("doubt")
        expect_equal(self.get(f"runs/{run}")["in_doubt"], 1, "the number of steps in doubt")
        retry = self.retry(run)
        attempt = Attempt(self, "doubt")
        attempt.expect_stored(reserve={"output": 1}, charge={"outcome_unknown": True})
        attempt.store("charge", output=2)
        attempt.end("succeed", output=2)
        self.expect_end(retry, 2)


class Recovery(Worker):
    """Work in doubt, owed undos, settled work and stale results. Time does not change them."""

    def start(self) -> None:
        self.node.call("PUT", self.path)
        self.start_jobs()
        self.start_step_in_doubt()
        self.start_owed_undos()
        self.start_settled()
        self.start_stale()
        self.start_failed_successor()

    def finish(self) -> None:
        self.finish_jobs()
        self.finish_step_in_doubt()
        self.finish_owed_undos()
        self.finish_settled()
        self.finish_stale()
        self.finish_failed_successor()
        self.expect_idle()

    def time_out(self, name: str) -> None:
        """Leaves the next run of a queue in doubt."""
        self.node.complete(self.path, WORKER, self.claim(name), TIMED_OUT)

    def start_jobs(self) -> None:
        for name, delivery in (("job", "at_least_once"), ("once", "at_most_once")):
            self.put(name, queue(name), delivery=delivery, retry=ONCE)
            run = self.submit(name, 1)
            self.time_out(name)
            self.expect_end(run, None, "timed_out")

    def finish_jobs(self) -> None:
        [job] = self.runs("job")
        self.retry(job["id"])
        expect_equal(work_id(self.work("job", 1)), work_id(job), "the id of a job that is sent again")

        once = self.only_run("once")
        self.expect_refusal("POST", f"runs/{once}/retry", "retry_refused")
        self.call("POST", f"runs/{once}/settle", {"made": False})
        self.retry(once)
        self.work("once", 1)

    def start_step_in_doubt(self) -> None:
        steps = {
            "reserve": undoable("order", "reserve"),
            "charge": step("order", "payload", "reserve", retry=ONCE),
            "ship": step("order", "run.first_id", "charge"),
        }
        run = self.launch("order", steps, 100)
        self.work("order", "reserve")
        self.time_out("order")
        self.work("order", {"undo": "reserve", "amount": 100})
        self.expect_end(run, None, "failed")

    def finish_step_in_doubt(self) -> None:
        run = self.only_run("order")
        [charge] = self.get(f"runs/{run}")["unsettled"]
        plan = {one["step"]: one["action"] for one in self.call("POST", f"runs/{run}/retry-plan", {})["steps"]}
        expect_equal(plan, {"reserve": "run", "charge": "resend", "ship": "run"}, "the plan of the retry")
        retry = self.retry(run, {"keep": ["charge"]})
        self.work("order", "reserve")
        expect_equal(work_id(self.work("order", 100)), charge["work_id"], "the id of a step that is sent again")
        self.work("order", run)
        self.expect_end(retry, None)

    def start_owed_undos(self) -> None:
        """One undo has timed out, and the other has failed."""
        charge = undoable("refund", "charge", "reserve")
        charge["undo"]["retry"] = ONCE
        steps = {"reserve": undoable("refund", "reserve"), "charge": charge, "ship": step("refund", "'ship'", "charge")}
        run = self.launch("refund", steps, 30)
        self.work("refund", "reserve")
        self.work("refund", "charge")
        self.work("refund", "ship", fail=True)
        self.time_out("refund")
        self.work("refund", {"undo": "reserve", "amount": 30}, fail=True)
        self.expect_end(run, None, "failed")

    def finish_owed_undos(self) -> None:
        run = self.get(f"runs/{self.only_run('refund')}")
        owed = {one["step"]: one for one in run["unsettled"] if one["undo"]}
        in_doubt = {name: one.get("in_doubt", False) for name, one in owed.items()}
        expect_equal((run["undo_owed"], in_doubt), (True, {"reserve": False, "charge": True}), "the owed undos")
        retry = self.retry(run["id"], {"from": "undo"})
        refund = self.work("refund", {"undo": "charge", "amount": 30})
        expect_equal(work_id(refund), owed["charge"]["work_id"], "the id of an undo that is sent again")
        self.work("refund", {"undo": "reserve", "amount": 30})
        self.expect_end(retry, None, "cancelled")

    def start_settled(self) -> None:
        steps = {"pay": step("settled", "'pay'", retry=ONCE), "mail": step("settled", "steps.pay.output", "pay")}
        run = self.launch("settled", steps)
        self.time_out("settled")
        self.expect_end(run, None, "failed")
        self.call("POST", f"runs/{run}/settle", {"step": "pay", "made": True, "output": "receipt-7"})

    def finish_settled(self) -> None:
        retry = self.retry(self.only_run("settled"))
        self.work("settled", "receipt-7")
        self.expect_end(retry, None)

    def start_stale(self) -> None:
        """The recorded inputs decide what a retry with another payload does."""
        steps = {
            "quote": step("stale", {"quote": "payload.total"}, repeatable=True),
            "label": step("stale", {"label": "payload.to"}, "quote"),
            "charge": step("stale", {"charge": "payload.total"}, "label"),
            "ship": step("stale", "'ship'", "charge"),
        }
        run = self.launch("stale", steps, {"to": "ann", "total": 100})
        for payload in ({"quote": 100}, {"label": "ann"}, {"charge": 100}):
            self.work("stale", payload)
        self.work("stale", "ship", fail=True)
        self.expect_end(run, None, "failed")

    def finish_stale(self) -> None:
        run = self.only_run("stale")
        options = {"payload": {"to": "ann", "total": 80}}
        plan = {one["step"]: one["action"] for one in self.call("POST", f"runs/{run}/retry-plan", options)["steps"]}
        expect_equal(plan["charge"], "stop", "the plan for a result from another input")
        retry = self.retry(run, {**options, "keep": ["charge"]})
        self.work("stale", {"quote": 80})
        self.work("stale", "ship")
        self.expect_end(retry, None)

    def start_failed_successor(self) -> None:
        """The successor's key cannot be made from its payload."""
        self.put("next", queue("next"), concurrency={"key": "{{ payload.absent }}", "limit": 1})
        self.put("first", queue("first"), on_success="next")
        self.submit("first", 1)
        self.work("first", 1)
        self.expect_end(self.only_run("next"), None, "failed")

    def finish_failed_successor(self) -> None:
        [dead] = self.get("queues/next/dead")["items"]
        self.put("next", queue("next"))
        self.call("POST", "queues/next/dead/replay", {})
        self.work("next", self.get(f"runs/{dead['id']}")["payload"])


class FailedPart(Namespace):
    """A fan-out with one failed part. The parts expire, and a retry must still repeat only that one."""

    def start(self) -> None:
        self.node.call("PUT", self.path)
        self.put("sweep", queue("sweep"), shards=2)
        run = self.submit("sweep", 1)
        self.work("sweep", 1)
        self.work("sweep", 1, fail=True)
        self.node.wait_for_run(self.path, run, "failed")

    def finish(self) -> None:
        retry = self.retry(self.only_run("sweep"), {"from": "failed"})
        self.work("sweep", 1)
        self.node.wait_for_run(self.path, retry, "succeeded")
        self.expect_idle()


class Machines(Worker):
    """A paused machine, which is never forgotten, and the broadcasts that it has missed."""

    def start(self) -> None:
        self.node.call("PUT", self.path)
        self.put("flush", queue("caches"))
        self.report("web-1", tasks=["flush", "nightly/dump"], more_tasks=3, any_task=True)
        self.submit("flush", 1)
        self.complete("web-1", self.claim_as("web-1", "caches", confirm=True), result="succeed")
        self.call("POST", "workers/web-1/pause")

        self.report("web-2")
        policies = [("leave_out", "succeeded"), ("fail", "failed")]
        # From level 20, no broadcast succeeds without a paused machine.
        if self.node.get("/v1/cluster")["level"] >= 20:
            del policies[0]
        for policy, state in policies:
            self.put(policy, queue("caches"), broadcast={}, absent_workers=policy, retry=ONCE)
            run = self.submit(policy, policy)
            self.complete("web-2", self.claim_as("web-2", "caches"), result="succeed")
            self.node.wait_for_run(self.path, run, state)

    def finish(self) -> None:
        [machine] = (one["machine"] for one in self.get("workers")["items"] if one["name"] == "web-1")
        found = [machine["tasks"], machine["more_tasks"], [one["run"] for one in machine["last_runs"]]]
        expect_equal(found, [["flush", "nightly/dump"], 3, [self.only_run("flush")]], "the machine")
        if any(task["name"] == "leave_out" for task in self.get("tasks")["items"]):
            left_out = self.get(f"runs/{self.only_run('leave_out')}")["left_out"]["workers"]
            expect_equal(left_out, [{"worker": "web-1", "reason": "paused"}], "the workers that were left out")

        expect_equal(self.report("web-1")["order"], "pause", "the order for a machine that returns")
        self.call("POST", "workers/web-1/resume")
        retry = self.retry(self.only_run("fail"), {"from": "failed"})
        self.complete("web-1", self.claim_as("web-1", "caches"), result="succeed")
        self.node.wait_for_run(self.path, retry, "succeeded")
        self.expect_idle()


class DelayedFunctions(Worker):
    """Work that waits for a time: a sleeping function, and a confirmed run whose worker is gone."""

    def start(self, delay: str) -> None:
        self.node.call("PUT", self.path)
        self.put("nap", queue("nap"), durable={})
        self.submit("nap", None)
        attempt = Attempt(self, "nap")
        attempt.store("rest", sleep=delay)
        attempt.end("release")

        self.put("confirmed", queue("confirmed"), timeout=delay, retry={"initial": "100ms"})
        self.submit("confirmed", 1)
        self.abandon("confirmed")

    def finish(self) -> None:
        attempt = Attempt(self, "nap")
        attempt.expect_stored(rest={"state": "succeeded"})
        attempt.end("succeed")
        self.expect_end(self.only_run("nap"), None)
        starts = [(one["attempt"], one["worker"]) for one in self.work("confirmed", 1)["starts"]]
        expect_equal(starts, [(1, "gone"), (2, WORKER)], "the starts of the confirmed run")
        self.expect_idle()


class ShortLivedMachines(Worker):
    """What a cluster keeps for days: a signed-off machine, a part that waits for it, and a batch's content keys."""

    def start(self) -> None:
        self.node.call("PUT", self.path)
        self.put("renew", queue("caches"), broadcast={}, absent_workers="wait", deadline="7d")
        self.report("web-1")
        self.report("web-1", signs_off=True)
        run = self.submit("renew", None)
        wait_for("the part", lambda: self.get(f"runs/{run}/parts")["items"])

        self.put("mail", queue("mail"))
        self.submit_batch("ann", "bob")

    def submit_batch(self, *names: str) -> list[str]:
        jobs = [
            {"task": "mail", "payload": name, "key": f"list-{index}", "content_key": f"list-{name}"}
            for index, name in enumerate(names)
        ]
        headers = {"content-type": "application/x-ndjson", "idempotency-ttl": "30d"}
        body = "\n".join(map(json.dumps, jobs)).encode()
        lines = self.node.call("POST", f"{self.path}/tasks/-/trigger:batch", body, headers).splitlines()
        return [json.loads(line)["job"]["run"] for line in lines]

    def finish(self) -> None:
        [worker] = self.get("workers")["items"]
        expect(worker["machine"].get("signed_off_at"), f"the machine has not signed off: {worker}")
        self.report("web-1")
        self.complete("web-1", self.claim_as("web-1", "caches"), result="succeed")
        self.node.wait_for_run(self.path, self.only_run("renew"), "succeeded")

        repeated = self.submit_batch("bob", "ann")
        expect_equal([self.work("mail", name)["id"] for name in ("ann", "bob")], repeated[::-1], "the runs of a batch")
        self.expect_idle()
