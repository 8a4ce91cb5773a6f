"""Work whose answer was lost keeps its id, shows on its run, and can be resent or settled."""

import pytest

from support.books import BooksCase
from support.case import ONCE
from support.harness import unique, wait_for
from support.workflows import FAIL, SIGNAL, fence, step, succeed, workflow

THRICE = {"max_attempts": 3, "initial": "1ms"}


class Steps(BooksCase):
    @pytest.mark.short
    def test_a_charge_whose_answer_is_lost_is_made_once(self):
        for fault in ("silent", "closed", 502, 504, "large"):
            with self.subTest(fault):
                self.setUp()
                run = self.failed(self.order(timeout="1s" if fault == "silent" else "1m"), charge=fault)
                view = self.get(f"runs/{run}")
                [work] = view["unsettled"]
                self.assertEqual((view["in_doubt"], work["step"], work["in_doubt"]), (1, "charge", True))
                self.assertIn(work["work_id"], self.books.ids("charge")[0])
                self.assertEqual(self.plan(run), {"charge": "resend", "ship": "run"})
                self.put("w", workflow(self.order()))
                self.retried(run, "succeeded", None)
                self.expect_one_id("charge", calls=2)
                self.expect_effects("charge", "ship")

    @pytest.mark.short
    def test_a_refund_that_timed_out_is_made_once(self):
        run = self.failed(self.order(undo=self.hook("refund", timeout="1s")), ship=500, refund="silent")
        self.put("w", workflow(self.order()))
        self.retried_by_cli(run, "cancelled", "--undo", "--latest")
        self.expect_one_id("refund", calls=2)

    @pytest.mark.short
    def test_at_most_once_work_waits_for_a_person(self):
        self.put("charge", **self.hook("charge"), delivery="at_most_once")
        run = self.failed({"charge": step(task="charge", retry=THRICE)}, charge="closed")
        self.assertIn("at_most_once", self.refusal(run))
        self.expect_one_id("charge", calls=1)
        self.retried_by_cli(run, "succeeded", "--resend")
        self.expect_one_id("charge", calls=2)

    @pytest.mark.short
    def test_a_cancelled_charge_is_resent_and_undone(self):
        self.books.faults = {"charge": "silent"}
        run = self.begin(self.order(), 5)
        wait_for("the charge", lambda: self.books.calls)
        self.call("POST", f"runs/{run}/cancel?grace=100ms")
        self.assertEqual(self.finished(run, "cancelled").get("in_doubt"), 1)
        self.books.faults = {}
        run = self.retried_by_cli(run, "cancelled", "--undo", "--resend")
        self.assertNotIn("unsettled", self.get(f"runs/{run}"))
        self.expect_effects("charge", "refund")

    def test_lists_doctor_and_an_alert_name_the_run_until_it_is_settled(self):
        run = self.failed(self.order(), charge="closed")
        self.call("PUT", "alerts/r", {"when": {"unsettled": True}})
        self.assertIn("in doubt", self.cli("run", "list", "--task", "w"))
        self.assertRegex(self.cli("run", "get", run), rf"in doubt +{run} +charge")
        self.assertIn(run, self.diagnosis())
        self.assertIn(run, str(self.alerts("r")))
        self.cli("run", "settle", run, "charge", "--not-made")
        self.assertNotIn("in doubt", self.diagnosis())
        self.retried(run, "succeeded", payload=900)
        self.assertEqual(self.books.inputs("charge"), [5, 900])

    def test_settling_supplies_an_output_needs_rights_and_is_audited(self):
        ship = self.hook("ship", "charge", given="steps.charge.output.receipt")
        run = self.failed({**self.order(), "ship": ship}, charge="large")
        self.node.call("PUT", "/v1/roles/runner", {"rights": ["read", "run"]})
        _, runner = self.caller("runner")
        self.refused(403, "forbidden", "POST", f"runs/{run}/settle", {"step": "charge", "made": True}, runner)
        self.cli("run", "settle", run, "charge", "--made", "--result", '{"receipt": 7}')
        self.assertIn(f"{run}/charge as made", self.cli("audit"))
        self.retried(run, "succeeded")
        self.expect_one_id("charge", calls=1)
        self.assertEqual(self.books.inputs("ship"), [7])

    def test_an_undo_is_settled(self):
        for fault, flag, more in (("closed", "--made", ["refund", "charge"]), (500, "--not-made", [])):
            self.setUp()
            run = self.failed(self.order(), ship=500, refund=fault)
            self.assertIn(run, self.diagnosis())
            self.cli("run", "settle", run, "charge", "--undo", flag)
            self.retried(run, "succeeded")
            self.expect_one_id("refund", calls=1)
            self.expect_effects("charge", *more, "ship")

    def test_an_item_is_settled(self):
        book = self.hook("book", given="item", for_each={"items": [1, 2]})
        merge = self.hook("merge", "book", given="steps.book.output.map(one, one.input)")
        run = self.failed({"book": book, "merge": merge}, book=504)
        self.refused(400, "invalid_field", "POST", f"runs/{run}/settle", {"step": "book", "made": True})
        self.cli("run", "settle", run, "book", "--item", "1", "--made", "--result", '{"input": 9}')
        self.assertEqual([one["item"] for one in self.get(f"runs/{run}")["unsettled"]], [0])
        self.retried(run, "succeeded")
        self.expect_effects("book", "book", "merge")
        self.assertEqual(self.books.inputs("merge"), [[1, 9]])

    def test_a_live_step_a_signal_and_an_unknown_step_cannot_be_settled(self):
        run = self.begin({"a": step(), "approve": step("a", **SIGNAL)})
        path = f"runs/{run}/settle"
        leases = self.take("a")
        self.refused(409, "run_live", "POST", path, {"step": "a", "made": True})
        self.complete(leases, FAIL)
        self.finished(run, "failed")
        before = self.steps(run)
        self.refused(404, "step_not_found", "POST", path, {"step": "other", "made": True})
        for bad in ({}, {"step": "approve"}, {"step": "a", "undo": True}, {"step": "a", "made": False, "output": 1}):
            self.refused(400, "invalid_field", "POST", path, {"made": True, **bad})
        self.assertEqual(self.steps(run), before)


class Jobs(BooksCase):
    def dead_letter(self, fault, state="failed", **fields):
        self.put("job", **self.hook("job", **fields))
        self.books.faults = {"job": fault}
        run = self.finished(self.trigger("job", 5), state)["id"]
        self.books.faults = {}
        return run

    def replay(self, run):
        self.cli("queue", "replay", "@http")
        self.finished(self.get(f"runs/{run}")["retried_as"], "succeeded")

    def test_the_replay_of_a_timeout_keeps_the_id(self):
        run = self.dead_letter("silent", "timed_out", timeout="1s")
        self.assertIn("doubt", self.refusal(run, {"payload": 900}))
        self.put("job", **self.hook("job"))
        self.replay(run)
        self.expect_one_id("job", calls=2)

    def test_only_a_refusal_gives_a_new_id(self):
        for status, ids in ((400, 2), (409, 1), (500, 1)):
            self.books.calls.clear()
            self.replay(self.dead_letter(status))
            self.assertEqual(len(set(self.books.ids("job"))), ids, status)

    def test_at_most_once_needs_force(self):
        run = self.dead_letter("closed", delivery="at_most_once")
        self.assertIn("at_most_once", self.refusal(run))
        [skipped] = self.call("POST", "queues/@http/dead/replay", {})["runs"]
        self.assertEqual(skipped["code"], "retry_refused")
        self.retried(run, "succeeded", None, force=True)
        self.expect_one_id("job", calls=2)

    def test_a_job_is_settled(self):
        made = self.dead_letter(504)
        not_made = self.dead_letter(504)
        self.assertIn("settled as made", self.cli("run", "settle", made, "--made"))
        self.cli("run", "settle", not_made, "--not-made")
        self.assertEqual([one["id"] for one in self.get("queues/@http/dead")["items"]], [not_made])
        self.retried(not_made, "succeeded", None, payload=900)
        self.assertEqual(self.books.inputs("job"), [5, 5, 900])

    def claim_as(self, worker):
        return self.call("POST", "claims", {"worker": worker, "claim_id": unique(), "queues": ["q"]})["runs"]

    def work_as(self, workers, result):
        for worker in workers:
            [lease] = wait_for("a part", lambda worker=worker: self.claim_as(worker))
            self.node.complete(self.path, worker, [fence(lease)], result)

    @pytest.mark.long
    def test_the_retry_of_a_broadcast_settles_its_failed_parts(self):
        self.put("all", broadcast={}, retry=ONCE)
        for worker in "abc":
            self.claim_as(worker)
        wait_for("the workers", lambda: len(self.get("workers")["items"]) == 3)
        for start, repeated in ((None, "abc"), ("failed", "b")):
            run = self.trigger("all")
            self.work_as("ac", succeed())
            self.work_as("b", FAIL)
            self.finished(run, "failed")
            expected = {worker: "run" if worker in repeated else "keep" for worker in "abc"}
            self.assertEqual(self.plan(run, {"from": start}), expected)
            again = self.retry(run, start)["run"]
            self.work_as(repeated, succeed())
            self.finished(again, "succeeded")
            self.assertEqual(self.call("POST", "queues/q/dead/replay", {})["runs"], [])
