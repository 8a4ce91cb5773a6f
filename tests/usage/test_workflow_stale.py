"""A result, an approval and an event hold only for the input that they were made from."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from support.books import BooksCase
from support.case import warnings
from support.events import PAYMENT, event, on
from support.harness import wait_for
from support.workflows import SIGNAL, failing, step, workflow

POLL = {"until": "true", "every": "1s", "max": 100}


class Results(BooksCase):
    def table(self):
        return {
            "create": self.hook("create", undo=self.hook("drop")),
            "load": self.hook("load", "create", given="steps.create.output.id"),
            "publish": self.hook("publish", "load"),
        }

    def stopped(self, run, name):
        """Expects that a retry stops at a step. Returns the chain's newest run."""
        status, answer = self.node.send("POST", f"{self.path}/runs/{run}/retry", {"from": "failed"})
        if status == 409:
            why = answer["detail"]
        else:
            run = answer["run"]
            self.work(run, "failed")
            why = self.get(f"runs/{run}")["attempts"][0]["error"]
        self.assertRegex(why, f"{name}.*`from`.*`keep`")
        return run

    def test_a_result_from_an_undone_step_stops_the_retry(self):
        for flag, table in (("--from", -1), ("--keep", 0)):
            self.setUp()
            run = self.stopped(self.failed(self.table(), publish=500), "load")
            self.assertEqual(self.books.inputs("publish"), [])
            self.retried_by_cli(run, "succeeded", flag, "load")
            self.assertEqual(self.books.inputs("load")[-1], self.books.ids("create")[table])

    def test_a_check_of_another_total_is_refused_in_advance(self):
        run = self.failed({"check": self.hook("check", given="payload"), **self.order("check")}, charge=400)
        self.assertRegex(self.cli("workflow", "retry", run, "--dry-run"), r"check .* keep")
        self.assertRegex(self.cli("run", "retry", run, "--dry-run", "--payload", "90000", status=1), r"check .* stop")
        self.assertRegex(self.refusal(run, {"payload": 90000}), "check.*`from`.*`keep`")
        self.retried(run, "succeeded", payload=90000, keep=["check"])
        self.assertEqual((self.books.inputs("check"), self.books.inputs("charge")), ([5], [90000]))

    def test_a_bad_request_starts_nothing(self):
        run = self.failed(self.order(), ship=500)
        for body in ({"from": ["charge"], "keep": ["charge"]}, {"keep": ["other"]}, {"from": ["other"]}):
            status, problem = self.node.send("POST", f"{self.path}/runs/{run}/retry", body)
            self.assertIn(status, (400, 404), problem)
            self.assertRegex(problem["detail"], "charge|other")
        self.assertEqual(len(self.runs("w")), 1)

    def test_one_of_two_retries_at_once_starts(self):
        run = self.failed(self.order(), ship=500)
        with ThreadPoolExecutor() as pool:
            answers = dict(pool.map(lambda _: self.node.send("POST", f"{self.path}/runs/{run}/retry"), range(2)))
        self.assertEqual(answers.pop(409)["code"], "already_retried")
        [started] = answers.values()
        self.finished(started["run"], "succeeded")
        self.expect_effects("charge", "refund", "charge", "ship")


class Waits(BooksCase):
    def approval(self):
        [approval] = wait_for("an approval", lambda: self.get("approvals")["items"])
        return approval

    def test_a_rejected_draft_is_not_paid_under_a_smaller_total(self):
        self.node.call("PUT", "/v1/roles/runner", {"rights": ["read", "run"]})
        _, starter = self.caller("runner")
        for given, when in (("payload", "payload > 1000"), (None, "payload > 1000"), ("payload", None), (None, None)):
            with self.subTest(given=given, when=when):
                self.setUp()
                approve = step("draft", when=when, signal={"not_by_starter": True})
                pay = self.hook("pay", "draft", "approve", given="steps.draft.output.input")
                run = self.begin({"draft": self.hook("draft", given=given), "approve": approve, "pay": pay}, 9000)
                self.approval()
                self.call("POST", f"runs/{run}/steps/approve/reject", {})
                self.finished(run, "failed")
                body = {"payload": 900}
                self.assertIn("draft", self.refusal(run, body))
                body["keep"] = ["draft"]
                run = self.send_as(starter, "POST", f"{self.path}/runs/{run}/retry", body)[1]["run"]
                self.assertIn("rejected_before", self.approval())
                self.assertEqual(self.approval()["stale"], [{"step": "draft", "input": 9000}])
                self.refused(403, "forbidden", "POST", f"runs/{run}/steps/approve/signal", token=starter)
                self.expect_effects("draft")

    def test_each_waiting_approval_is_announced(self):
        self.listen("tell", on("campanile.approval.waiting"))
        first = self.failed({"approve": step(timeout="10ms", **SIGNAL)})
        self.put("w", workflow({"approve": SIGNAL}))
        second = self.retry(first, None)["run"]
        self.call("PUT", "alerts/r", {"when": {"approval_waiting": "1ms"}})
        told = [(one["payload"]["run"], one["payload"]["step"]) for one in self.take("tell", "tell")]
        self.assertCountEqual(told, [(first, "approve"), (second, "approve")])
        status, problem = self.node.send("POST", f"{self.path}/runs/{first}/steps/approve/signal", {})
        self.assertEqual(status, 409)
        self.assertIn(second, problem["detail"])
        self.assertIn(second, str(self.alerts("r")))

    def test_an_approval_and_its_run_show_a_failure_at_once(self):
        ship = step("charge", "stock", "approve")
        run = self.begin({**self.order(), "stock": step(), "approve": step(timeout="3d", **SIGNAL), "ship": ship})
        self.complete(self.take("stock"), failing("stock"))
        self.step_in(run, "stock", "failed")
        self.assertIn("stock", self.approval()["failure"])
        view = self.get(f"runs/{run}")
        self.assertEqual((view["state"], view["ending"]), ("running", "failed"))
        self.assertIn("stock", view["error"])

    def test_a_status_can_mean_not_yet(self):
        steps = {"poll": self.hook("poll", repeat={**POLL, "while_status": [404]})}
        self.failed(steps, poll=403)
        self.books.faults = {"poll": 404}
        run = self.trigger()
        wait_for("a round", lambda: len(self.books.calls) > 1)
        self.books.faults = {}
        self.finished(run, "succeeded")

    @pytest.mark.long
    def test_a_wait_ignores_an_event_from_before_its_run(self):
        self.send(event("payment"))
        self.failed({"paid": {"event": {"type": "payment"}, "timeout": "100ms"}})

    def test_a_changed_unless_warns_of_the_events_that_wait(self):
        self.listen("a", on(delay="1h", unless={**PAYMENT, "type": "paymnet"}))
        self.send(event(data={"id": 1}))
        self.assertEqual(len(self.matches("a")), 1)
        self.assertIn("old_unless", warnings(self.listen("a", on(delay="1h", unless=PAYMENT))))
