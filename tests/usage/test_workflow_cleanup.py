"""Cleanup begins after the steps have stopped, has a bound, and no failure of a run or an undo is silent."""

import threading

from support.case import QUEUE, warnings
from support.events import EventCase, on
from support.harness import DEADLINE_SECONDS, wait_for
from support.workflows import FAIL, SIGNAL, failing, step, workflow

UNDO = {"target": QUEUE}


class Cleanup(EventCase):
    node_arguments = ("--exec-shell",)

    def error(self, run):
        return self.get(f"runs/{run}")["attempts"][-1]["error"]

    def held_webhook(self):
        """Returns a webhook target, a queue of its requests, and the event that lets it finish its answer."""
        release = threading.Event()
        self.addCleanup(release.set)
        target, received = self.receiver(status=200, reply=lambda *_: b"done" * release.wait(DEADLINE_SECONDS))
        return {"http": {**target, "capture": True}}, received, release

    def test_finally_begins_after_a_command_has_stopped(self):
        log = self.directory / self.namespace
        slow = f"trap 'sleep 0.5; echo stopped >> {log}; exit 1' TERM; echo started > {log}; sleep 60 & wait"
        commands = [{"exec": {"argv": [line], "shell": True}} for line in (slow, f"echo finally >> {log}")]
        run = self.begin({"slow": step(target=commands[0]), "a": step()}, last={"z": step(target=commands[1])})
        wait_for("the command", lambda: log.exists() and log.read_text())
        self.call("POST", f"runs/{run}/cancel")
        self.finished(run, "cancelled")
        self.assertEqual(log.read_text().split(), ["started", "stopped", "finally"])

    def test_the_next_run_begins_after_the_cleanup(self):
        steps = {"create": step(undo=UNDO), "work": step("create", **SIGNAL)}
        self.put("w", workflow(steps, last={"drop": step()}), overlap="cancel_other")
        first = self.trigger()
        self.complete(self.take("create"))
        self.trigger()
        for name in ("undo create", "drop", "create"):
            self.complete(self.take(name))
        self.finished(first, "cancelled")

    def test_a_webhook_in_flight_is_awaited_and_undone(self):
        hook, received, release = self.held_webhook()
        run = self.begin({"hook": step(target=hook, undo=UNDO), "a": step()}, fail_fast=True)
        received.get(timeout=DEADLINE_SECONDS)
        self.complete(self.take("a"), FAIL)
        self.step_in(run, "a", "failed")
        release.set()
        self.assertEqual(self.work(run, "failed"), ["undo hook"])
        self.assertEqual(self.steps(run)["hook"]["output"], "done")

    def test_a_webhook_that_gives_no_answer_has_an_unknown_outcome(self):
        hook, received, _ = self.held_webhook()
        run = self.begin({"hook": step(target=hook, undo=UNDO)})
        received.get(timeout=DEADLINE_SECONDS)
        self.call("POST", f"runs/{run}/cancel?grace=100ms")
        self.finished(run, "cancelled")
        self.assertTrue(self.steps(run)["hook"]["outcome_unknown"])

    def test_a_deadline_is_a_failure_for_all_that_listen(self):
        self.put("after")
        self.listen("watch", on("campanile.run.failed", "event.subject == 'w'"))
        # The step fails in the entry that starts the run, and so before the deadline on any machine.
        steps = {"a": step(task="missing"), "wait": SIGNAL}
        self.put("w", workflow(steps), deadline="500ms", on_failure="after", pause_on_failure=1)
        run = self.trigger("w", {})
        self.finished(run, "failed")
        self.take("after", "watch")
        self.assertRegex(self.error(run), 'deadline.*step "a" failed')
        self.assertEqual(self.get("tasks/w")["state"], "paused")

    def test_the_deadline_of_an_optional_child_is_tolerated(self):
        self.put("child", workflow({"wait": SIGNAL}), deadline="100ms")
        run = self.begin({"call": step(task="child", optional=True), "next": step("call")})
        self.assertEqual(self.work(run, "succeeded"), ["next"])

    def test_a_failed_undo_fails_the_run_and_can_be_retried_alone(self):
        self.put("after")
        self.put("refund")
        steps = {"a": step(undo={"task": "refund"}), "b": step("a", undo=UNDO), "wait": step("b", **SIGNAL)}
        self.put("w", workflow(steps), on_failure="after")
        run = self.trigger()
        for name in "ab":
            self.complete(self.take(name))
        self.assertIn('"w"', self.cli("task", "delete", "refund"))
        self.call("POST", f"runs/{run}/cancel")
        self.complete(self.take("undo b"))
        self.assertEqual(self.finished(run, "failed")["failed_undos"], 1)
        self.assertIn('the undo of step "a" failed', self.get(f"runs/{run}/why")["detail"])
        self.complete(self.take("after"))
        self.put("refund")
        again = self.retry(run, "undo")["run"]
        self.assertEqual(self.work(again, "cancelled"), ["undo a"])
        self.refused(400, "invalid_field", "POST", f"runs/{again}/retry", {"from": "undo"})

    def test_a_run_that_succeeds_shows_the_failed_undo_of_its_child(self):
        self.put("child", workflow({"x": step(undo=UNDO), "y": step("x")}))
        run = self.begin({"call": step(task="child", optional=True)})
        self.work(run, "succeeded", failing("y", "undo x"))
        self.assertIn('the undo of step "x" failed', self.get(f"runs/{run}/why")["detail"])

    def test_cleanup_is_bounded_without_a_worker(self):
        self.call("PUT", "queues/idle", {})
        idle = {"target": {"queue": {"name": "idle"}}}
        run = self.begin({"a": step(undo=idle), "b": step("a")}, last={"z": idle}, cleanup_timeout="200ms")
        self.work(run, "failed", failing("b"))
        steps = self.steps(run)
        for one in (steps["a"]["undo"], steps["z"]):
            self.assertEqual((one["state"], one["why"]), ("failed", "the cleanup_timeout of 200ms has passed"))
        self.assertEqual(self.node.get(self.path)["live_runs"], 0)

    def test_a_join_that_can_never_hold_fails(self):
        run = self.begin({"a": step(when="false"), "b": step(when="false"), "c": step("a", "b", join=1)})
        self.finished(run, "failed")
        self.assertIn("can never hold", self.error(run))

    def test_hidden_values_are_masked_and_plain_ones_are_not(self):
        def command(line, **fields):
            return step(target={"exec": {"argv": [line], "shell": True, "capture": True, **fields}})

        steps = {"plain": command("echo s3://$B/x", vars={"B": "warehouse"})}
        steps["hash"] = command("echo 1234e56", capture_text=True)
        steps["hidden"] = command("echo s3://$B/x", env={"B": "warehouse"})
        self.assertEqual(warnings(self.put("w", workflow(steps))), [])
        run = self.trigger()
        self.finished(run, "succeeded")
        self.assertEqual(
            [one["output"] for one in self.steps(run).values()], ["s3://warehouse/x", "1234e56", "s3://***/x"]
        )
