"""A retry loses no record, and passes no approval, when the graph or a task has changed around it."""

import pytest

from support.books import BooksCase
from support.workflows import SIGNAL, step, workflow

LARGE = "payload > 1000"


class Approvals(BooksCase):
    def drafted(self, given="steps.draft.output", **steps):
        return self.begin(
            {
                "draft": self.hook("draft", given="payload"),
                **steps,
                "pay": self.hook("pay", "draft", "ok", given=given),
            },
            9000,
        )

    def end(self, run, action, state):
        self.step_in(run, "ok", "running")
        self.call("POST", f"runs/{run}/{action}")
        self.finished(run, state)

    @pytest.mark.long
    def test_a_stale_result_does_not_pass_a_child_that_approves(self):
        self.put("gate", workflow({"approve": SIGNAL}))
        run = self.drafted(ok=step("draft", task="gate", when=LARGE))
        self.end(run, "cancel", "cancelled")
        run = self.retried(run, "failed", payload=9, keep=["draft"])
        run = self.retried(run, "failed")
        self.assertIn("has an approval", self.steps(run)["ok"]["why"])
        self.retried(run, "succeeded", ["draft"])
        self.expect_effects("draft", "draft", "pay")

    @pytest.mark.long
    def test_a_join_does_not_skip_a_rejected_approval(self):
        steps = {"nap": step("draft", sleep="0s", when=LARGE), "ok": step("nap", **SIGNAL)}
        run = self.drafted(**steps, audit=self.hook("audit", "ok"))
        self.end(run, "steps/ok/reject", "failed")
        self.end(self.retry(run, payload=9, keep=["draft"])["run"], "steps/ok/signal", "succeeded")
        self.expect_effects("draft", "pay")

    def test_keep_asks_for_an_approval_even_if_no_step_reads_the_result(self):
        run = self.drafted("run.first_id", ok=step("draft", when=LARGE, **SIGNAL))
        self.end(run, "cancel", "cancelled")
        self.end(self.retry(run, payload=9, keep=["draft"])["run"], "steps/ok/reject", "failed")
        self.expect_effects("draft")


class Tasks(BooksCase):
    def with_new_child(self, charge, **faults):
        child = workflow({"charge": charge, "ship": self.hook("ship", "charge")})
        self.put("child", child)
        run = self.failed({"call": step(task="child")}, ship=500, **faults)
        self.call("DELETE", "tasks/child?runs=cancel")
        self.put("child", child)
        return run

    def test_the_results_of_a_replaced_child_are_repeated_only_by_name(self):
        run = self.with_new_child(self.hook("charge"))
        self.assertIn('name "call" in `from`', self.refusal(run))
        self.retried(run, "succeeded", ["call"])
        self.expect_effects("charge", "charge", "ship")

    @pytest.mark.long
    def test_the_undo_of_a_replaced_child_is_still_owed(self):
        run = self.with_new_child(self.order()["charge"], refund=503)
        self.retried(self.retried(run, "failed"), "succeeded")
        self.expect_effects("charge", "refund", "charge", "ship")

    def test_work_in_doubt_does_not_move_to_a_task_of_another_kind(self):
        plain = self.hook("charge")
        kinds = [plain, {**plain, "shards": 2}, {"target": workflow({"charge": plain})}]
        for before, after in zip(kinds, kinds[1:] + kinds, strict=False):
            self.put("charge", **before)
            self.books.faults = {"charge": 504}
            job = self.finished(self.trigger("charge"), "failed")["id"]
            run = self.failed({"call": step(task="charge")}, charge=504)
            self.put("charge", **after)
            for one in (job, run):
                self.assertIn("another kind", self.refusal(one))

    def test_an_undo_that_ran_in_part_cannot_be_settled_as_not_made(self):
        self.put("undo", workflow({"refund": self.hook("refund"), "mail": self.hook("mail", "refund")}))
        run = self.failed(self.order(undo={"task": "undo"}), ship=500, mail=504)
        self.refused(
            400, "invalid_field", "POST", f"runs/{run}/settle", {"step": "charge", "undo": True, "made": False}
        )
        self.retried(run, "succeeded")
        self.expect_effects("charge", "refund", "mail", "charge", "ship")

    def test_a_step_with_an_undo_is_not_retried_alone_with_another_payload(self):
        self.put("charge", **self.hook("charge"))
        run = self.failed({"charge": step(task="charge", undo=self.hook("refund"))}, charge=400)
        self.assertIn(run, self.refusal(self.steps(run)["charge"]["run"], {"payload": 1}))

    @pytest.mark.long
    def test_a_settled_undo_frees_its_dedup_key(self):
        self.put("charge", **self.hook("charge"), dedup={"key": "order", "ttl": "1h"})
        steps = {**self.order(), "charge": step(task="charge", undo=self.hook("refund"))}
        run = self.failed(steps, ship=500, refund=504)
        waiting = self.trigger()
        self.call("POST", f"runs/{run}/settle", {"step": "charge", "undo": True, "made": True})
        self.finished(waiting, "succeeded")
        self.expect_effects("charge", "refund", "charge", "ship")

    @pytest.mark.long
    def test_a_fan_out_that_was_made_in_part_can_be_undone(self):
        self.put("charge", **self.hook("charge"), shards=2)
        faults = iter([400])
        self.books.fault_of = lambda *_: next(faults, None)
        run = self.failed({"charge": step(task="charge", undo=self.hook("refund"))})
        self.assertEqual(self.get(f"runs/{run}")["in_doubt"], 1)
        self.retried(run, "cancelled", "undo", resend=True)
        self.expect_effects("charge", "charge", "refund")

    @pytest.mark.long
    def test_a_resume_reaches_a_child_below_runs_that_are_stopping(self):
        self.put("inner", workflow({"a": step(undo={"target": self.books.target("refund")})}))
        self.put("middle", workflow({"call": step(task="inner")}))
        run = self.begin({"call": step(task="middle"), "ok": SIGNAL})
        leases = self.take("a")
        for action in ("steps/ok/reject", "pause"):
            self.call("POST", f"runs/{run}/{action}")
        self.complete(leases)
        self.call("POST", f"runs/{run}/resume")
        self.finished(run, "failed")
        self.expect_effects("refund")
