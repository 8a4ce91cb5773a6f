"""A chain remembers its owed undos and its cancel, and owns the runs of its steps."""

import pytest

from support.books import BooksCase
from support.case import warnings
from support.harness import wait_for
from support.workflows import SIGNAL, step, workflow


class Chains(BooksCase):
    def expect_no_repeat(self, task, parent, code="retry_refused"):
        """Checks that only `force` repeats the failed run of a step."""
        [run] = [one["id"] for one in self.runs(task) if one["state"] == "failed"]
        before = len(self.runs(task)), len(self.runs("w"))
        self.assertIn(parent, self.cli("run", "list", "--task", task))
        detail = self.refused(409, code, "POST", f"runs/{run}/retry")["detail"]
        for skipped in self.call("POST", "queues/@http/dead/replay", {})["runs"]:
            self.assertIn(parent, skipped["detail"])
        is_skipped = code == "retry_refused"
        printed = self.cli("run", "retry", "--task", task, "--since", "1h", "--yes")
        if is_skipped:
            self.assertIn(parent, detail)
            self.assertIn(parent, printed)
        self.assertEqual((len(self.runs(task)), len(self.runs("w"))), before)
        self.retried(run, "succeeded", None, force=True)

    def test_a_shipped_order_is_not_refunded_by_a_replay(self):
        self.put("refund", **self.hook("refund"))
        run = self.failed(self.order(undo={"task": "refund"}), ship=500, refund=503)
        self.retried(run, "succeeded")
        self.expect_effects("charge", "ship")
        self.expect_no_repeat("refund", run)

    def refunded(self):
        self.put("ship", **self.hook("ship"))
        return self.failed({**self.order(), "ship": step("charge", task="ship")}, ship=400)

    @pytest.mark.long
    def test_a_refunded_order_is_not_shipped_by_a_replay(self):
        self.expect_no_repeat("ship", self.refunded())

    def test_a_shipped_order_is_not_shipped_again_by_a_replay(self):
        run = self.refunded()
        self.retried(run, "succeeded", ["ship"])
        self.expect_no_repeat("ship", run, "already_retried")

    def test_force_names_what_it_drops(self):
        run = self.failed(self.order(), ship=500, refund=503)
        self.put("w", workflow({"ship": self.hook("ship")}))
        answer = self.retry(run, version="latest", force=True)
        self.assertEqual(warnings(answer), ["results_dropped"])
        self.assertIn("charge", answer["warnings"][0]["message"])

    def expect_only_a_refund(self, run):
        self.books.faults = {}
        self.cli("run", "retry", "--task", "w", "--yes")
        self.finished(self.get(f"runs/{run}")["retried_as"], "cancelled")
        self.expect_effects("charge", "refund")

    def test_a_bulk_retry_after_a_cancel_only_undoes(self):
        self.books.faults = {"refund": 503}
        run = self.begin({**self.order(), "ship": step("charge")})
        self.step_in(run, "ship", "running")
        self.call("POST", f"runs/{run}/cancel")
        self.finished(run, "failed")
        self.expect_only_a_refund(run)

    @pytest.mark.long
    def test_a_bulk_retry_after_a_failed_undo_only_undoes(self):
        run = self.failed(self.order(), ship=500, refund=503)
        self.books.faults = {"refund": 503}
        self.expect_only_a_refund(self.retried(run, "failed", "undo"))

    def call_and_ship(self, **faults):
        return self.failed({"call": step(task="child"), "ship": self.hook("ship", "call")}, ship=500, **faults)

    def test_latest_reaches_the_undo_of_a_child(self):
        self.put("child", workflow({"charge": self.hook("charge", undo=self.hook("wrong"))}))
        run = self.call_and_ship(wrong=404)
        self.put("child", workflow({"charge": self.hook("charge", undo=self.hook("refund"))}))
        self.retried_by_cli(run, "cancelled", "--undo", "--latest")
        self.expect_effects("charge", "refund")

    def test_doctor_names_a_cycle_of_permits(self):
        credit = self.hook("credit", "wait", concurrency={"key": "{{ payload.to }}", "limit": 1})
        lock = {"key": "{{ payload.from }}", "limit": 1}
        self.put("w", workflow({"wait": SIGNAL, "credit": credit}), concurrency=lock, overlap="allow")
        runs = [self.trigger("w", {"from": one, "to": other}) for one, other in ("ab", "ba")]
        for run in runs:
            self.assertNotIn("cycle", self.diagnosis())
            self.signal(run, "wait")
            self.step_in(run, "credit", "running")
        wait_for("the cycle", lambda: "cycle" in self.diagnosis())
        for run in runs:
            self.assertIn(run, self.diagnosis())
        self.call("POST", f"runs/{runs[0]}/cancel")
        self.finished(runs[1], "succeeded")
