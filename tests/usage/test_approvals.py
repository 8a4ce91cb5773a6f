"""The list of the steps that wait for a signal, and what a step keeps of its answer."""

import json

import pytest

from support.case import QUEUE
from support.harness import wait_for
from support.workflows import FAIL, SIGNAL, WorkflowCase, step, workflow


class Approvals(WorkflowCase):
    def waiting(self, query="limit=100"):
        pages = [self.get(f"approvals?{query}")]
        while token := pages[-1].get("next_page_token"):
            pages.append(self.get(f"approvals?{query}&page_token={token}"))
        return [(one["run"], one["step"]) for page in pages for one in page["items"]]

    def test_pages_have_each_waiting_step_once(self):
        self.put("child", workflow({"inner": step(signal={"not_by_starter": True})}))
        self.put("w", workflow({"a": step(**SIGNAL), "later": step("a", **SIGNAL), "call": step(task="child")}))
        runs = [self.trigger(payload=number) for number in range(3)]
        children = [self.step_in(run, "call", "running")["run"] for run in runs]
        own = [(run, "a") for run in runs]
        inner = [(run, "inner") for run in children]
        self.assertEqual(self.waiting("limit=1"), [one for pair in zip(own, inner, strict=True) for one in pair])
        self.assertEqual(self.waiting("limit=2&task=child"), inner)
        self.assertEqual(self.waiting("task=w"), self.waiting())
        self.call("POST", f"runs/{runs[0]}/pause")
        first = self.get("approvals?task=child")["items"][0]
        self.assertEqual((first["parents"], first["paused"]), ([{"task": "w", "run": runs[0]}], True))
        self.call("POST", f"runs/{runs[0]}/resume")
        self.assertEqual((first["data"], first["not_by"]), (0, [self.node.get("/v1/whoami")["name"]]))

        self.signal(runs[0], "a")
        self.call("POST", f"runs/{runs[1]}/cancel")
        self.call("POST", f"runs/{children[2]}/steps/inner/reject")
        self.assertEqual(self.waiting(), [(runs[0], "later"), inner[0]])
        self.assertEqual(self.node.get("/v1/namespaces/default/approvals")["items"], [])
        self.refused(
            400,
            "invalid_page_token",
            "GET",
            f"approvals?task=w&page_token={self.get('approvals?limit=1')['next_page_token']}",
        )

    def test_a_retry_keeps_what_was_approved_and_a_new_payload_asks_again(self):
        ask = step(given={"sum": "payload * 2"}, signal={"prompt": "Pay?"})
        run = self.begin({"ask": ask, "pay": step("ask")}, 21)
        self.step_in(run, "ask", "running")
        route = f"runs/{run}/steps/ask/signal"
        self.assertEqual(
            self.refused(400, "limit_exceeded", "POST", route, {"comment": "é" * 2049})["field"], "comment"
        )
        self.call("POST", route, {"comment": "two\nlines"})
        self.refused(409, "signal_refused", "POST", route, {"comment": "another"})
        self.work(run, "failed", lambda _: FAIL)

        retry = self.retry(run)["run"]
        kept = self.step_in(retry, "ask", "succeeded")
        self.assertEqual([kept["prompt"], kept["data"], kept["comment"]], ["Pay?", {"sum": 42}, "two\nlines"])
        self.assertEqual(self.waiting(), [])
        self.work(retry, "failed", lambda _: FAIL)
        again = self.retry(retry, payload=50)["run"]
        self.assertNotIn("comment", self.step_in(again, "ask", "running"))
        self.assertEqual([(one["run"], one["data"]) for one in self.get("approvals")["items"]], [(again, {"sum": 100})])

    def test_the_command_line_lists_and_comments(self):
        run = self.begin({"ask": step(signal={"prompt": "Pay\x1b[2J?"})}, {"sum": 7})
        table = self.cli("workflow", "approvals")
        self.assertRegex(table, rf'{run} +w +ask .*Pay.*\{{"sum":7\}}')
        self.assertNotIn("\x1b", table)
        self.cli("workflow", "signal", run, "ask", "--comment", "checked")
        self.assertIn("comment: checked", self.cli("workflow", "show", run))
        self.assertEqual(json.loads(self.cli("workflow", "approvals", "--json")), [])
        self.assertIn("task_not_found", self.cli("workflow", "approvals", "--task", "typo", status=1))

    def test_a_prompt_has_a_limit(self):
        body = {"target": workflow({"ask": step(signal={"prompt": "x" * 4097})})}
        problem = self.refused(400, "limit_exceeded", "PUT", "tasks/w", body)
        self.assertEqual(problem["field"], "target.workflow.steps.ask.signal.prompt")


class Rejections(WorkflowCase):
    def reject(self, run, name="approve"):
        self.call("POST", f"runs/{run}/steps/{name}/reject", {"reason": "fraud"})

    @pytest.mark.short
    def test_a_rejection_fails_the_step_and_undoes_the_run(self):
        steps = {"a": step(undo={"target": QUEUE}), "approve": step("a", **SIGNAL), "send": step("approve")}
        run = self.begin(steps, last={"tell": step()})
        self.complete(self.take("a"))
        for _ in range(2):
            self.cli("workflow", "reject", run, "approve", "--reason", "too much")
        self.refused(409, "signal_refused", "POST", f"runs/{run}/steps/approve/signal")
        self.assertEqual(self.work(run, "failed"), ["undo a", "tell"])
        self.assertRegex(self.steps(run)["approve"]["why"], "rejected by .*: too much")

    def test_no_step_takes_the_place_of_a_rejected_one(self):
        nap = step(sleep="1h")
        for steps in (
            {"approve": step(optional=True, **SIGNAL), "pay": step("approve")},
            {"approve": SIGNAL, "pay": step("approve", join="always")},
            {"approve": SIGNAL, "nap": nap, "pay": step("approve", "nap", join="first")},
            {"approve": SIGNAL, "other": SIGNAL, "pay": step("approve", "other", join=1)},
            {"nap": nap, "approve": step("nap", when="false", **SIGNAL), "pay": step("nap", "approve")},
        ):
            run = self.begin(steps)
            self.reject(run)
            self.assertEqual(self.work(run, "failed"), [], steps)
            self.assertIn("fraud", self.steps(run)["approve"]["why"])
            self.assertEqual(self.get("approvals")["items"], [])

    def test_a_rejection_that_had_to_wait_is_not_skipped(self):
        self.put("w", workflow({"a": step()}, last={"approve": step(when="false", **SIGNAL)}))
        run = self.trigger()
        self.reject(run)
        self.assertEqual(self.work(run, "failed"), ["a"])
        self.assertIn("fraud", self.steps(run)["approve"]["why"])

    def test_a_rejection_in_a_child_is_neither_tolerated_nor_retried(self):
        self.put("child", workflow({"approve": SIGNAL}))
        self.put("middle", workflow({"call": step(task="child", optional=True)}))
        retry = {"max_attempts": 3, "initial": "10ms"}
        for call in (
            step(task="child", optional=True),
            step(task="child", retry=retry),
            step(task="middle", retry=retry, optional=True),
            step(task="child", retry=retry, optional=True, for_each={"items": [1]}),
        ):
            run = self.begin({"call": call, "pay": step("call")})
            self.reject(self.next_approval()["run"])
            self.assertEqual(self.work(run, "failed"), [], call)

    def test_max_failures_lets_the_approved_items_go_on(self):
        self.put("child", workflow({"approve": SIGNAL}, output="payload"))
        call = step(task="child", given="item", for_each={"items": [1, 2], "parallel": 1, "max_failures": 1})
        run = self.begin({"call": call}, output="steps.call.output")
        self.reject(self.next_approval()["run"])
        self.signal(self.next_approval()["run"], "approve")
        self.assertEqual(self.finished(run, "succeeded")["output"], [2])

    def test_a_question_that_is_asked_again_names_the_rejection(self):
        self.put("child", workflow({"approve": SIGNAL}))
        for start in ("failed", None):
            run = self.begin({"call": step(task="child")})
            first = self.next_approval()
            self.assertNotIn("rejected_before", first)
            self.reject(first["run"])
            self.finished(run, "failed")
            retry = self.retry(run, start)["run"]
            self.assertRegex(self.next_approval()["rejected_before"], "in run r.*rejected by .*: fraud")
            self.assertIn("was rejected before", self.cli("workflow", "approvals"))
            self.call("POST", f"runs/{retry}/cancel")
            self.finished(retry, "cancelled")

    def next_approval(self):
        wait_for("an approval", lambda: self.get("approvals")["items"])
        (approval,) = self.get("approvals")["items"]
        return approval
