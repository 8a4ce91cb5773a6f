"""A run and its retries share their results and events, and neither a retry nor a child gets around a permission."""

import pytest

from support.case import QUEUE
from support.events import EventCase, event, on
from support.harness import wait_for
from support.workflows import FAIL, failing, step, workflow

UNDO = {"target": QUEUE}
PAYMENT = {"event": {"type": "payment"}}


class Chains(EventCase):
    def test_a_plain_run_names_its_retry(self):
        self.put("plain")
        first = self.trigger("plain")
        self.work(first, "failed", FAIL)
        second = self.call("POST", f"runs/{first}/retry")["run"]
        self.assertEqual(self.get(f"runs/{first}")["retried_as"], second)
        self.assertIn(second, self.cli("run", "retry", first, status=1))
        self.cli("run", "retry", first, "--force")
        self.take("plain", "plain")

    @pytest.mark.long
    def test_the_results_of_a_child_outlive_its_retention(self):
        self.put("child", workflow({"x": step(), "y": step("x")}), retention={"runs": 1, "age": "0s"})
        run = self.begin({"call": step(task="child")})
        self.work(run, "failed", failing("y"))
        # A ledger is trimmed after 64 new entries.
        for count in (64, 1):
            steps = 2 * len([self.trigger("child") for _ in range(count)])
            while steps:
                leases = self.claim("5s")
                self.complete(leases, None)
                steps -= len(leases)
        wait_for("runs to expire", lambda: len(self.runs("child")) < 10)
        self.assertEqual(self.work(self.retry(run)["run"], "succeeded"), ["y"])

    @pytest.mark.long
    def test_no_step_takes_a_result_that_is_being_undone(self):
        self.put("charge", dedup={"key": "order", "ttl": "1h"})
        self.begin({"charge": step(task="charge", undo=UNDO), "ship": step("charge")})
        self.complete(self.take("charge"))
        self.complete(self.take("ship"), FAIL)
        undo = self.take("undo charge")
        second = self.trigger()
        self.assertIn("being undone", self.step_in(second, "charge", "running")["why"])
        self.complete(undo)
        self.assertEqual(self.work(second, "succeeded"), ["charge", "ship"])

    @pytest.mark.long
    def test_a_retry_and_a_child_see_earlier_events(self):
        self.put("child", workflow({"paid": PAYMENT}, output="steps.paid.output"))
        steps = {"a": step(), "one": {"needs": ["a"], **PAYMENT}, "two": {"needs": ["one"], **PAYMENT}}
        outputs = ["steps.one.output", "steps.two.output", "steps.call.output"]
        run = self.begin({**steps, "call": step("two", task="child")}, output=outputs)
        self.send(*(event("payment", number) for number in (1, 2, 3)))
        self.work(run, "failed", FAIL)
        again = self.retry(run)["run"]
        self.work(again, "succeeded")
        self.assertEqual(self.get(f"runs/{again}")["output"], [1, 2, 3])


class Approvals(EventCase):
    def test_a_caller_that_joins_a_child_cannot_approve_it(self):
        approve = step(signal={"not_by_starter": True})
        self.put("child", workflow({"approve": approve}), dedup={"key": "order", "ttl": "1h"})
        child = self.step_in(self.begin({"call": step(task="child")}), "call", "running")["run"]
        _, other = self.caller("submitter")
        self.send_as(other, "POST", f"{self.path}/tasks/w/trigger")
        self.refused(403, "forbidden", "POST", f"runs/{child}/steps/approve/signal", token=other)

    @pytest.mark.long
    def test_the_starter_is_carried_through_events_and_successors(self):
        self.listen("w", on(), target=workflow({"approve": step(signal={"not_by_starter": True})}))
        self.put("first", workflow({"nap": step(sleep="0s")}), on_success="w")
        _, starter = self.caller("admin")
        starts = (("cloudevents", event(), "application/cloudevents+json"), ("tasks/first/trigger", {}, None))
        for path, body, kind in starts:
            headers = {"authorization": f"Bearer {starter}", "content-type": kind or "application/json"}
            self.node.call("POST", f"{self.path}/{path}", body, headers)
            [run] = wait_for("a run", lambda: [one["id"] for one in self.runs("w") if one["state"] == "running"])
            self.refused(403, "forbidden", "POST", f"runs/{run}/steps/approve/signal", token=starter)
            self.signal(run, "approve")
            self.finished(run, "succeeded")

    def test_a_replaced_version_needs_the_rights_of_a_rollback(self):
        self.node.call("PUT", "/v1/roles/runner", {"rights": ["read", "run"]})
        run = self.begin({"old": step()})
        (_, runner) = self.caller("runner")
        self.work(run, "failed", FAIL)
        self.put("w", workflow({"new": step()}))
        self.refused(403, "forbidden", "POST", f"runs/{run}/retry", {"from": ["old"], "payload": 1}, runner)
        again = self.send_as(runner, "POST", f"{self.path}/runs/{run}/retry")[1]["run"]
        self.assertEqual(self.work(again, "succeeded"), ["new"])
