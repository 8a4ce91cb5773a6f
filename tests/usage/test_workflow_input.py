"""Bad workflows and bad requests get a clear error, and change nothing."""

from support.case import QUEUE
from support.harness import wait_for
from support.workflows import SIGNAL, WorkflowCase, diamond, failing, fence, step, succeed, workflow


class WorkflowInput(WorkflowCase):
    def test_a_bad_definition_names_its_field_and_its_problem(self):
        self.put("w", workflow(diamond()))
        for steps, field, says in (
            ({}, "", "empty"),
            ({"a": step("a")}, ".a.needs[0]", "needs itself"),
            (diamond(a=step("d")), ".a.needs", "a -> b -> d -> a"),
            ({"a": step("x")}, ".a.needs[0]", "no such step"),
            ({"a": step(), "b": step("a", "a")}, ".b.needs[1]", "twice"),
            (diamond(b=step("a", given="steps.c.output")), ".b.with", "not an ancestor"),
            (diamond(d=step("b", "c", join=1, when="steps.c.output")), ".d.if", "certainly ended"),
            (diamond(d=step("b", "c", join=3)), ".d.join", "2 needs"),
            (diamond(d=step("b", "c", join="any")), ".d.join", "strict"),
            ({"a": {}}, ".a", "exactly one"),
            ({"a": step(target=QUEUE, sleep="1s")}, ".a", "exactly one"),
            ({"a b": step()}, ".a b", "not a valid step name"),
            ({"a" * 129: step()}, "." + "a" * 129, "128"),
            ({"a": step(target=workflow(diamond()))}, ".a.target", "use `task`"),
            ({"a": step(target={"http": {"url": "ftp://x"}})}, ".a.target.http.url", "http"),
            ({"a": step(sleep="1s", retry={})}, ".a.retry", "only to a step with a target"),
            ({"a": step(undo={})}, ".a.undo", "either a target or a task"),
            ({"a": step(neds=[])}, ".a.neds", "neds"),
            ({"a": step(for_each={"items": 3})}, ".a.for_each.items", "list"),
            ({"a": step(for_each={"items": [], "parallel": 0})}, ".a.for_each.parallel", "at least 1"),
            ({"a": step(given={"text": "hello world"})}, ".a.with.text", "text needs quotes"),
            ({"a": step(given="item")}, ".a.with", "for_each"),
            ({"a": step(when="payload.matches('(')")}, ".a.if", "unclosed group"),
            ({"a": step(when="true" + " " * 4096)}, ".a.if", "too long"),
            ({"a": step(when="(" * 2000 + "true" + ")" * 2000)}, ".a.if", "too deep"),
            ({"a": step(when="!(" * 1000 + "true" + ")" * 1000)}, ".a.if", "too deep"),
            ({"a": step(given="[" * 2000 + "]" * 2000)}, ".a.with", "too deep"),
            ({"a": step(given="payload" + ".a" * 2000)}, ".a.with", "too deep"),
            ({"a": step(given="1" + "+1" * 2000)}, ".a.with", "too deep"),
            ({"a": step(when="payload.matches('(a{999}){999}')")}, ".a.if", "too costly"),
            ({"a": step(given="date(payload, 'Mars/Olympus')")}, ".a.with", "Mars/Olympus"),
        ):
            with self.subTest(says):
                status, problem = self.node.send("PUT", f"{self.path}/tasks/w", {"target": workflow(steps)})
                self.assertEqual((status, problem.get("field")), (400, f"target.workflow.steps{field}"), problem)
                self.assertIn(says, problem["detail"])
        for field, value in (("shards", 2), ("broadcast", {})):
            problem = self.refused(
                400, "invalid_field", "PUT", "tasks/w", {"target": workflow(diamond()), field: value}
            )
            self.assertEqual(problem["field"], field)
        self.assertEqual(self.get("tasks/w")["version"], 1)

    def test_only_a_workflow_may_exceed_a_mebibyte(self):
        self.refused(413, "body_too_large", "PUT", "tasks/a", {"target": QUEUE, "payload": "x" * 2**20})

    def test_child_workflows_cannot_call_each_other(self):
        self.put("a", workflow({"call": step(task="b")}))
        self.put("b", workflow({"call": step(task="c")}))
        for steps in ({"call": step(task="a")}, {"call": step(task="c")}, {"x": step(undo={"task": "a"})}):
            problem = self.refused(400, "invalid_field", "PUT", "tasks/c", {"target": workflow(steps)})
            self.assertRegex(problem["detail"], "cycle|itself")
        self.refused(404, "task_not_found", "GET", "tasks/c")

    def test_child_workflows_are_at_most_ten_deep(self):
        self.put("w11", workflow({"nap": step(sleep="0s")}))
        for depth in range(10, -1, -1):
            self.put(f"w{depth}", workflow({"call": step(task=f"w{depth + 1}")}))
        self.finished(self.trigger("w1"), "succeeded")
        self.assertIn("10 levels", self.finished(self.trigger("w0"), "failed")["attempts"][0]["error"])

    def test_a_bad_value_fails_its_step_without_a_run(self):
        payload = {"many": [0] * 10_001, "some": [0] * 3000, "text": "x" * 100_000}
        cases = {
            "must be a list": step(for_each={"items": "payload.text"}),
            "10001 items": step(for_each={"items": "payload.many"}),
            "true or false": step(when="payload.text"),
            "too costly": step(when="payload.some.all(x, size(payload.text) > x)"),
            "too large": step(given=["payload.text"] * 6),
            "by zero": step(given="1 / payload.some[0]"),
        }
        run = self.begin({f"s{n}": one for n, one in enumerate(cases.values())}, payload)
        self.finished(run, "failed")
        for says, one in zip(cases, self.steps(run).values(), strict=True):
            self.assertEqual((one["state"], one.get("run")), ("failed", None), one)
            self.assertIn(says, one["why"])

    def test_an_oversized_output_is_refused(self):
        run = self.begin({"a": step(), "wait": SIGNAL})
        [lease] = self.take("a")
        completion = {"worker": "w", "runs": [{**fence(lease), **succeed("x" * 2**19)}]}
        self.assertEqual(self.call("POST", "completions", completion)["runs"][0]["code"], "limit_exceeded")
        self.refused(400, "limit_exceeded", "POST", f"runs/{run}/steps/wait/signal", {"output": "x" * 2**16})
        self.assertEqual(self.states(run), {"a": "running", "wait": "running"})

    def test_an_expression_reads_at_most_sixteen_mebibytes(self):
        each = step(for_each={"items": list(range(270)), "parallel": 10})
        run = self.begin({"each": each, "count": step("each", given="size(steps.each.output)")})
        self.work(run, "failed", succeed("x" * 65_000))
        steps = self.steps(run)
        self.assertIn("reads too much", steps["count"]["why"])
        self.assertNotIn("output", steps["each"])
        page = self.get(f"runs/{run}/steps?step=each")
        self.assertEqual((len(page["items"]) < 70, "next_page_token" in page), (True, True))

    def test_a_signal_needs_a_step_that_can_take_it(self):
        run = self.begin({"a": step(), "skipped": step(when="false", **SIGNAL), "later": step("a", **SIGNAL)})
        self.step_in(run, "skipped", "skipped")
        before = self.steps(run)
        self.refused(404, "step_not_found", "POST", f"runs/{run}/steps/x/signal")
        self.refused(400, "unknown_field", "POST", f"runs/{run}/steps/later/signal", {"ok": True})
        for name in ("a", "skipped"):
            self.refused(409, "signal_refused", "POST", f"runs/{run}/steps/{name}/signal")
        self.assertEqual(self.steps(run), before)
        self.call("POST", f"runs/{run}/cancel")
        self.refused(409, "signal_refused", "POST", f"runs/{run}/steps/later/signal")

    def test_other_runs_have_no_steps(self):
        self.put("plain")
        run = self.trigger("plain")
        for method, path in (("GET", "steps"), ("POST", "steps/a/signal"), ("POST", "pause"), ("POST", "resume")):
            self.refused(409, "not_a_workflow", method, f"runs/{run}/{path}")
        self.refused(400, "invalid_field", "POST", f"runs/{run}/cancel?force=true&grace=1s")
        self.assertEqual(self.call("POST", f"runs/{run}/cancel?force=true")["state"], "cancelled")
        self.refused(409, "not_a_workflow", "POST", f"runs/{run}/retry", {"from": "failed"})
        for body in ({"from": []}, {"from": "a"}, {"version": "same"}):
            self.refused(400, "invalid_field", "POST", f"runs/{run}/retry", body)

    def test_another_namespace_does_not_see_the_steps(self):
        run = self.begin({"wait": SIGNAL})
        for method, path in (("GET", "steps"), ("POST", "steps/wait/signal"), ("POST", "pause")):
            status, problem = self.node.send(method, f"/v1/namespaces/default/runs/{run}/{path}")
            self.assertEqual((status, problem["code"]), (404, "run_not_found"))

    def test_a_full_quota_allows_one_step_and_the_cleanup(self):
        run = self.begin({"a": step(undo={"target": QUEUE}), "b": step("a")}, last={"report": step()})
        leases = self.take("a")
        self.node.call("PUT", self.path, {"quota": {"live_runs": 1}})
        self.complete(leases)
        self.assertEqual(self.work(run, "failed", failing("b")), ["b", "undo a", "report"])
        wait_for("no live runs", lambda: self.node.get(self.path)["live_runs"] == 0)
