"""Recovery across the kinds of task: plain ones, fan-outs and child workflows."""

import pytest

from support.books import BooksCase
from support.workflows import SIGNAL, step, workflow


class Tasks(BooksCase):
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
