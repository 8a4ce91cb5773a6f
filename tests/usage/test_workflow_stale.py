"""A result, an approval and an event hold only for the input that they were made from."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from support.books import BooksCase
from support.case import warnings
from support.events import PAYMENT, event, on
from support.harness import wait_for
from support.workflows import SIGNAL, echo, failing, step, workflow

POLL = {"until": "true", "every": "1s", "max": 100}


class Results(BooksCase):
    def table(self, **load):
        return {
            "create": self.hook("create", undo=self.hook("drop")),
            "load": self.hook("load", "create", **{"given": "steps.create.output.id", **load}),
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

    def test_a_path_names_a_step_of_a_child(self):
        for flag, table in (("--from", -1), ("--keep", 0)):
            self.setUp()
            self.put("child", workflow(self.table()))
            run = self.stopped(self.failed({"call": step(task="child")}, publish=500), "load")
            self.assertIn("call/load", self.plan(run))
            self.refused(404, "step_not_found", "POST", f"runs/{run}/retry", {flag[2:]: ["call/other"]})
            self.retried_by_cli(run, "succeeded", flag, "call/load")
            self.assertEqual(self.books.inputs("load")[-1], self.books.ids("create")[table])

    @pytest.mark.long
    def test_a_poll_and_a_repeatable_step_run_again(self):
        for load in ({"repeat": POLL}, {"repeatable": True}, {"repeatable": True, "given": None}):
            self.setUp()
            self.retried(self.failed(self.table(**load), publish=500), "succeeded")
            self.expect_effects("create", "load", "drop", "create", "load", "publish")

    @pytest.mark.long
    def test_a_merge_does_not_stand_for_more_items(self):
        get = step(for_each={"items": [1, 2, 3], "max_failures": 1})
        run = self.begin({"get": get, "merge": self.hook("merge", "get", given="size(steps.get.output)")})
        self.work(run, "succeeded", failing("get[1]"))
        self.work(self.retry(self.stopped(run, "merge"), ["merge"])["run"], "succeeded")
        self.assertEqual(self.books.inputs("merge"), [2, 3])

    @pytest.mark.long
    def test_the_report_of_a_failure_does_not_stand_for_a_success(self):
        report = self.hook("report", "a", given="steps.a.state", join="always")
        run = self.failed({"a": self.hook("a"), "report": report}, a=500)
        self.retried(self.stopped(run, "report"), "succeeded", ["report"])
        self.assertEqual(self.books.inputs("report"), ["failed", "succeeded"])

    def test_a_check_of_another_total_is_refused_in_advance(self):
        run = self.failed({"check": self.hook("check", given="payload"), **self.order("check")}, charge=400)
        self.assertRegex(self.cli("workflow", "retry", run, "--dry-run"), r"check .* keep")
        self.assertRegex(self.cli("run", "retry", run, "--dry-run", "--payload", "90000", status=1), r"check .* stop")
        self.assertRegex(self.refusal(run, {"payload": 90000}), "check.*`from`.*`keep`")
        self.retried(run, "succeeded", payload=90000, keep=["check"])
        self.assertEqual((self.books.inputs("check"), self.books.inputs("charge")), ([5], [90000]))

    def test_a_step_without_with_is_kept_only_on_request(self):
        run = self.failed({"check": self.hook("check"), **self.order("check")}, charge=400)
        self.assertRegex(self.refusal(run, {"payload": 900}), "check.*`from`.*`keep`")
        answer = self.retry(run, payload=900, keep=["check"])
        self.finished(answer["run"], "succeeded")
        self.assertTrue(self.steps(answer["run"])["check"]["stale"])

    def test_the_first_id_is_constant_along_the_chain(self):
        steps = {"a": self.hook("a", given=["run.first_id", "run.id"]), "b": self.hook("b", "a", given="run.first_id")}
        run = self.failed(steps, b=400)
        self.retried(self.retried(run, "succeeded"), "succeeded", ["b"])
        self.assertEqual((self.books.inputs("a"), self.books.inputs("b")), ([[run, run]], [run, run]))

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

    @pytest.mark.long
    def test_the_approval_of_a_child_falls_with_the_result_before_it(self):
        self.put("child", workflow({"approve": SIGNAL}))
        plan = self.hook("plan", undo=self.hook("drop"))
        run = self.begin({"plan": plan, "ask": step("plan", task="child"), "pay": step("ask")})
        self.signal(self.approval()["run"], "approve")
        self.work(run, "failed", failing("pay"))
        run = self.retry(run)["run"]
        child = self.approval()["run"]
        self.assertEqual(self.claim(), [])
        self.signal(child, "approve")
        self.work(run, "succeeded", echo)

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

    def paid_but_not_shipped(self, **fields):
        self.put("other", workflow({"wait": SIGNAL, "paid": {"needs": ["wait"], "event": {"type": "payment"}}}))
        self.trigger("other")
        paid = {"needs": ["a"], "event": {"type": "payment"}, **fields}
        run = self.begin({"a": self.hook("a"), "paid": paid, "ship": step("paid", given="steps.paid.output")})
        self.send(event("payment", 1))
        self.work(run, "failed", failing("ship"))
        return run

    def test_a_refunded_payment_is_not_taken_again(self):
        run = self.paid_but_not_shipped(undo=self.hook("refund", given="steps.paid.output"))
        for payment in (2, 3):
            run = self.retry(run)["run"]
            self.send(event("payment", payment))
            self.work(run, "failed", failing("ship"))
        self.assertEqual(self.books.inputs("refund"), [1, 2, 3])
        self.retry(run, keep=["paid"])
        self.assertEqual(self.take("ship")[0]["payload"], 3)

    @pytest.mark.long
    def test_a_wait_that_is_repeated_needs_a_new_event(self):
        for name in ("a", "paid"):
            self.setUp()
            self.retry(self.paid_but_not_shipped(), [name])
            self.send(event("payment", 2))
            self.assertEqual(self.take("ship")[0]["payload"], 2, name)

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
