"""Signals, pause, cancel, timeouts, undo, and retrying a workflow run from steps."""

import pytest

from support.case import QUEUE
from support.harness import unique, wait_for
from support.workflows import FAIL, SIGNAL, WorkflowCase, diamond, failing, fence, step, succeed, workflow

UNDO = {"target": QUEUE}
REPORT = {"report": step(given="run.state")}


class WorkflowControl(WorkflowCase):
    def test_an_early_signal_is_kept_and_only_the_same_one_may_follow(self):
        run = self.begin({"a": step(), "ok/go": step("a", **SIGNAL)}, output="steps['ok/go'].output")
        self.assertEqual(self.signal(run, "ok/go", {"x": 1, "y": 2})["state"], "waiting")
        route = f"runs/{run}/steps/ok%2Fgo/signal"
        self.refused(409, "signal_refused", "POST", route, {"output": {"x": 2}})
        self.work(run, "succeeded")
        self.assertEqual(self.get(f"runs/{run}")["output"], {"x": 1, "y": 2})
        self.assertEqual(self.signal(run, "ok/go", {"y": 2, "x": 1})["state"], "succeeded")
        self.refused(409, "signal_refused", "POST", route)

    def test_fail_unless_judges_the_signal(self):
        self.put("w", workflow({"approve": step(signal={"fail_unless": "output.ok"})}))
        for output, state in (({"ok": True}, "succeeded"), ({"ok": False}, "failed"), (None, "failed")):
            run = self.trigger()
            self.assertEqual(self.get(f"runs/{run}/why")["why"], "awaiting_signal")
            self.signal(run, "approve", output)
            self.finished(run, state)
        self.assertIn("output.ok", self.steps(run)["approve"]["why"])

    def test_the_starter_cannot_approve(self):
        self.put("child", workflow({"approve": step(signal={"not_by_starter": True})}))
        self.put("w", workflow({"call": step(task="child")}))
        (_, starter), (name, approver), (_, viewer) = map(self.caller, ("submitter", "submitter", "viewer"))
        for task in ("child", "w"):
            started = self.send_as(starter, "POST", f"{self.path}/tasks/{task}/trigger")[1]["run"]
            run = started if task == "child" else self.step_in(started, "call", "running")["run"]
            route = f"runs/{run}/steps/approve/signal"
            for token in (starter, viewer):
                self.refused(403, "forbidden", "POST", route, token=token)
            self.assertTrue(self.steps(run)["approve"]["awaits_signal"])
            self.assertEqual(self.send_as(approver, "POST", f"{self.path}/{route}")[0], 200)
            self.finished(started, "succeeded")
            self.assertEqual(self.steps(run)["approve"]["signalled_by"], f"token:{name}")
            rows = self.node.get(f"/v1/audit?to={run}/approve")["items"]
            self.assertEqual([row["by"] for row in rows if not row.get("refused")], [f"token:{name}"])

    def test_outputs_outlive_retention_while_an_approval_waits(self):
        brief = {"runs": 1, "age": "0s"}
        self.put("prepare", retention=brief)
        steps = {"a": step(), "b": step(task="prepare"), "approve": step("a", "b", timeout="3d", **SIGNAL)}
        self.put("w", workflow(steps, output=["steps.a.output", "steps.b.output"]), retention=brief)
        run = self.trigger()
        a, b = self.take("a", "b")
        self.complete([a, b])
        later = self.trigger()
        self.complete(self.take("a", "b"))
        self.call("POST", f"runs/{later}/cancel")
        wait_for("the run of b to expire", lambda: self.node.send("GET", f"{self.path}/runs/{b['run']}")[0] == 404)
        self.signal(run, "approve")
        self.assertEqual(self.finished(run, "succeeded")["output"], ["a", "b"])

    def test_the_runs_of_steps_are_removed_with_their_workflow_run(self):
        self.put("w", workflow({"a": step()}), retention={"runs": 1, "age": "0s"})
        self.work(self.trigger(), "succeeded")
        own = self.done[0]["run"]
        self.trigger()
        wait_for("the run of a to expire", lambda: self.node.send("GET", f"{self.path}/runs/{own}")[0] == 404)

    def test_timeouts_of_each_kind_of_step(self):
        self.put("slow")
        steps = {
            "target": step(timeout="1s", retry={"max_attempts": 1}),
            "task": step(task="slow", timeout="1s"),
            "signal": step(timeout="100ms", **SIGNAL),
            "sleep": step(sleep="100ms"),
        }
        run = self.begin(steps)
        self.claim("1s")
        self.finished(run, "failed")
        self.assertEqual(list(self.states(run).values()), ["failed", "failed", "failed", "succeeded"])
        self.assertEqual(self.runs("slow")[0]["state"], "cancelled")
        self.refused(409, "signal_refused", "POST", f"runs/{run}/steps/signal/signal")

    @pytest.mark.short
    def test_a_deadline_stops_the_steps_and_fails_the_run(self):
        self.put("w", workflow({"wait": SIGNAL, "next": step("wait")}, last=REPORT), deadline="200ms")
        run = self.trigger()
        self.assertEqual(self.work(run, "failed"), ["report"])
        self.assertEqual(self.done[0]["payload"], "failed")
        self.assertIn("deadline", self.get(f"runs/{run}")["attempts"][0]["error"])

    def test_pause_starts_nothing_new_in_child_workflows_either(self):
        self.put("child", workflow({"x": step(), "y": step("x", given="steps.x.output")}))
        each = step(for_each={"items": [0, 1], "parallel": 1})
        run = self.begin({"call": step(task="child"), "a": step(), "b": step("a"), "each": each})
        leases = self.take("x", "a", "each[0]")
        self.assertTrue(self.call("POST", f"runs/{run}/pause")["paused"])
        self.complete(leases)
        child = self.steps(run)["call"]["run"]
        self.step_in(child, "x", "succeeded")
        self.assertEqual((self.states(run)["b"], self.states(child)["y"]), ("waiting", "waiting"))
        self.assertEqual([self.get(f"runs/{one}/why")["why"] for one in (run, child)], ["paused", "paused"])
        self.assertEqual(self.claim(), [])
        self.call("POST", f"runs/{run}/resume")
        self.assertCountEqual(self.work(run, "succeeded"), ["y", "b", "each[1]"])
        self.refused(409, "run_finished", "POST", f"runs/{run}/pause")

    def test_cancel_at_item_40_of_500(self):
        self.put("child", workflow({"inner": step()}))
        each = step(task="child", for_each={"items": "payload", "parallel": 20}, given="item")
        run = self.begin({"each": each, "next": step("each", join="always")}, list(range(500)))
        self.complete(self.take(*["inner"] * 20))
        self.take(*["inner"] * 20)
        self.call("POST", f"runs/{run}/cancel")
        self.finished(run, "cancelled")
        self.assertEqual(self.steps(run)["each"]["items"], {"total": 500, "succeeded": 20, "cancelled": 480})
        self.assertEqual(sorted(one["state"] for one in self.runs("child")), ["cancelled"] * 20 + ["succeeded"] * 20)
        self.assertEqual((self.states(run)["next"], self.node.get(self.path)["live_runs"]), ("cancelled", 0))

    def test_cancel_during_a_backoff(self):
        run = self.begin({"a": step(retry={"initial": "1h", "max": "1h"})})
        [lease] = self.take("a")
        self.complete([lease], {**FAIL, "retry": "auto"})
        self.assertEqual(self.get(f"runs/{run}/why")["why"], "retrying")
        self.call("POST", f"runs/{run}/cancel")
        self.finished(run, "cancelled")
        self.assertEqual(self.finished(lease["run"], "cancelled")["attempt"], 1)
        self.refused(409, "run_finished", "POST", f"runs/{lease['run']}/retry-now")

    def test_cancel_with_grace_lets_a_step_end_and_undoes_it(self):
        run = self.begin({"a": step(undo=UNDO), "b": step("a")})
        [lease] = self.take("a")
        self.call("POST", f"runs/{run}/cancel?grace=10m")
        self.assertEqual(
            self.call("POST", "heartbeats", {"worker": "w", "runs": [fence(lease)]})["runs"][0]["state"], "cancel"
        )
        self.complete([lease])
        self.assertEqual(self.work(run, "cancelled"), ["undo a"])

    def test_cancel_is_idempotent_lifts_a_pause_and_only_force_ends_the_cleanup(self):
        run = self.begin({"a": step(undo=UNDO), "wait": step("a", **SIGNAL)}, last=REPORT)
        self.complete(self.take("a"))
        self.call("POST", f"runs/{run}/pause")
        self.call("POST", f"runs/{run}/cancel")
        [lease] = self.take("undo a")
        again = self.call("POST", f"runs/{run}/cancel")
        self.assertEqual((again["state"], again["ending"]), ("running", "cancelled"))
        self.assertEqual(self.get(f"runs/{lease['run']}")["state"], "running")
        self.assertEqual(self.call("POST", f"runs/{run}/cancel?force=true")["state"], "cancelled")
        self.finished(lease["run"], "cancelled")
        self.assertEqual((self.states(run)["report"], self.claim()), ("cancelled", []))

    def test_cancelling_the_run_of_a_step_fails_the_workflow(self):
        run = self.begin({"a": step(), "b": step("a")})
        own = self.step_in(run, "a", "running")["run"]
        self.call("POST", f"runs/{own}/cancel")
        self.finished(run, "failed")
        self.assertEqual(self.states(run), {"a": "cancelled", "b": "blocked"})
        self.assertIn(run, self.refused(400, "invalid_field", "POST", f"runs/{own}/retry")["detail"])

    def test_cancel_other_undoes_and_deleting_does_not(self):
        steps = {"a": step(undo=UNDO), "wait": step("a", **SIGNAL)}
        self.put("w", workflow(steps), overlap="cancel_other")
        first = self.trigger()
        self.complete(self.take("a"))
        second = self.trigger()
        for name in ("undo a", "a"):
            self.complete(self.take(name))
        self.finished(first, "cancelled")
        self.call("DELETE", "tasks/w?runs=cancel")
        self.finished(second, "cancelled")
        self.assertEqual(self.claim(), [])

    def test_a_namespace_with_a_running_workflow_is_deleted(self):
        self.put("child", workflow({"x": step(), "wait": SIGNAL}, last=REPORT))
        self.begin({"call": step(task="child"), "nap": step(sleep="1h")}, last=REPORT)
        self.take("x")
        self.node.call("DELETE", f"{self.path}?force=true")
        self.assertEqual(self.node.send("GET", self.path)[0], 404)

    @pytest.mark.short
    def test_undos_run_in_reverse_and_finally_last(self):
        undo_b = {**UNDO, "with": {"hold": "steps.b.output"}}
        run = self.begin({"a": step(undo=UNDO), "b": step("a", undo=undo_b), "c": step("b", undo=UNDO)}, last=REPORT)
        done = self.work(run, "failed", failing("c", "undo b"))
        self.assertEqual(done, ["a", "b", "c", "undo b", "undo a", "report"])
        self.assertEqual([self.done[n]["payload"] for n in (3, 5)], [{"hold": "b"}, "failed"])
        undos = {name: one["undo"]["state"] for name, one in self.steps(run).items() if "undo" in one}
        self.assertEqual(undos, {"a": "succeeded", "b": "failed"})
        self.assertEqual(self.get(f"runs/{run}")["steps"], {"total": 3, "succeeded": 2, "failed": 1})

    @pytest.mark.short
    def test_retry_from_a_step_repeats_it_and_its_descendants(self):
        run = self.begin(diamond(d=step("b", "c", given=["steps.b.output", "steps.c.output", "payload"])), 7)
        self.refused(409, "run_live", "POST", f"runs/{run}/retry", {"from": ["b"]})
        self.work(run, "succeeded")
        self.refused(400, "invalid_field", "POST", f"runs/{run}/retry", {"from": "failed"})
        self.refused(404, "step_not_found", "POST", f"runs/{run}/retry", {"from": ["x"]})
        key = {"idempotency-key": unique()}
        answers = [self.node.send("POST", f"{self.path}/runs/{run}/retry", {"from": ["b"]}, key) for _ in range(2)]
        status, again = answers[0]
        self.assertEqual((status, sorted(again), again["kept"]), (202, ["kept", "occurrence_id", "run"], 2))
        self.assertEqual(answers[1][1]["run"], again["run"])
        self.assertEqual(self.work(again["run"], "succeeded", succeed("new")), ["b", "d"])
        self.assertEqual(self.done[1]["payload"], ["new", "c", 7])
        self.assertEqual(self.get(f"runs/{again['run']}")["retry_of"], run)
        self.assertEqual([name for name, one in self.steps(again["run"]).items() if one.get("kept")], ["a", "c"])
        self.assertCountEqual(self.work(self.call("POST", f"runs/{again['run']}/retry")["run"], "succeeded"), "abcd")
