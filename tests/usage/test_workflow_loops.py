"""Polling, computed sleeps, tolerated failures, "first of", limits that make steps wait, and warnings at the write."""

from datetime import UTC, datetime, timedelta

import pytest

from support.case import warnings
from support.events import EventCase, event, on
from support.harness import wait_for
from support.workflows import FAIL, SIGNAL, echo, failing, label, step, succeed, workflow

POLL = {"until": "output == 'done'", "every": "100ms", "max": 3}


class Loops(EventCase):
    def test_a_step_repeats_until_its_condition_holds(self):
        run = self.begin({"poll": step(given="1", repeat=POLL)})
        outputs = iter(["busy", "busy", "done"])
        self.work(run, "succeeded", lambda _: succeed(next(outputs)))
        self.assertEqual([lease["payload"] for lease in self.done], [1, 1, 1])
        self.assertEqual(len({lease["occurrence"] for lease in self.done}), 3)
        self.assertEqual([self.steps(run)["poll"][name] for name in ("output", "rounds")], ["done", 3])
        run = self.trigger()
        self.assertEqual(self.work(run, "failed"), ["poll"] * 3)
        self.assertIn("3 rounds", self.steps(run)["poll"]["why"])

    def test_an_endless_repeat_is_refused(self):
        for wrong in ({"max": 0}, {"max": 10**9}, {"every": "0s"}, {"until": "nothing"}):
            body = {"target": workflow({"poll": step(repeat=POLL | wrong)})}
            self.assertIn("steps.poll.repeat", str(self.node.send("PUT", f"{self.path}/tasks/w", body)[1]["field"]))

    def test_a_step_sleeps_until_a_computed_time(self):
        self.put("w", workflow({"nap": {"sleep_until": "timestamp(payload) + duration('1h')"}}))
        self.finished(self.trigger("w", "2020-01-01T00:00:00Z"), "succeeded")
        now = datetime.now(UTC).replace(microsecond=0)
        until = self.step_in(self.trigger("w", now.isoformat()), "nap", "running")["until"]
        self.assertEqual(datetime.fromisoformat(until), now + timedelta(hours=1))
        self.finished(self.trigger("w", "9000-01-01T00:00:00Z"), "failed")

    def test_a_run_knows_its_day_and_its_error(self):
        target = workflow({"a": step(given=["run.date", "addDays(run.date, -1)"])}, last={"z": step(given="run.error")})
        self.put("w", target, schedules=[{"cron": "30 0 1 3 *", "time_zone": "Asia/Tokyo"}])
        self.call("POST", "tasks/w/backfills", {"from": "2024-02-01T00:00:00Z", "to": "2024-04-01T00:00:00Z"})
        self.work(wait_for("a run", lambda: self.runs("w"))[0]["id"], "failed", failing("a"))
        self.assertEqual([one["payload"] for one in self.done], [["2024-03-01", "2024-02-29"], 'step "a" failed: boom'])

    def test_failed_items_are_tolerated_and_shown(self):
        seen = ["steps.each.output", "steps.each.items.map(one, [one.index, one.item, one.state])"]
        items = [[0, "a", "succeeded"], [1, "b", "failed"], [2, "c", "succeeded"]]
        for fields, more in (({"optional": True}, {}), ({}, {"max_failures": 1})):
            each = step(for_each={"items": "payload", **more}, given="index", **fields)
            run = self.begin({"each": each}, list("abc"), output=seen)
            self.work(run, "succeeded", lambda lease: FAIL if label(lease) == "each[1]" else echo(lease))
            self.assertEqual(self.get(f"runs/{run}")["output"], [[0, 2], items])
        self.work(self.trigger("w", list("abc")), "failed", failing("each[0]", "each[1]"))

    def test_the_first_need_that_succeeds_wins(self):
        steps = {"a": step(), "b": step(), "wait": {"event": {"type": "never"}}}
        run = self.begin({**steps, "use": step(*steps, join="first", given="first")})
        a, b = self.take("a", "b")
        self.complete([a], FAIL)
        self.complete([b])
        self.work(run, "succeeded")
        self.assertEqual(self.done[0]["payload"], {"step": "b", "output": "b"})
        run = self.begin({"a": step(), "b": step(), "use": step("a", "b", join="first")})
        self.assertCountEqual(self.work(run, "failed", FAIL), "ab")

    @pytest.mark.long
    def test_ten_thousand_outputs_of_a_kilobyte_are_read(self):
        total = "steps.each.output.map(text, size(text)).sum()"
        run = self.begin({"each": step(for_each={"items": "lists.range(10000)"})}, output=total)
        for _ in range(10):
            leases = []
            wait_for(
                "1,000 items", lambda got=leases: got.extend(self.claim("1s", 1000 - len(got))) or len(got) == 1000
            )
            for half in (leases[:500], leases[500:]):
                self.complete(half, succeed("x" * 1000))
        self.assertEqual(self.finished(run, "succeeded")["output"], 10_000_000)


class Limits(EventCase):
    def test_a_quota_makes_steps_items_and_undos_wait(self):
        self.node.call("PUT", self.path, {"quota": {"live_runs": 5}})
        self.put("other")
        each = step("a", task="other", for_each={"items": "lists.range(4)"})
        self.put(
            "w", workflow({"a": step(undo={"task": "other"}), "b": step("a"), "each": each, "z": step("b", "each")})
        )
        runs = [self.trigger() for _ in range(2)]
        done = []
        for run in runs:
            done += self.work(run, "failed", failing("z"))
        self.assertCountEqual(done, ["a", "b", "each[0]", "each[1]", "each[2]", "each[3]", "z", "undo a"] * 2)

    def test_items_stay_within_the_quota(self):
        self.node.call("PUT", self.path, {"quota": {"live_runs": 3}})
        run = self.begin({"each": step(for_each={"items": [0, 1, 2, 3]})})
        leases = self.take("each[0]", "each[1]")
        self.assertIn("quota", self.steps(run)["each"]["why"])
        self.complete(leases)
        self.assertEqual(self.work(run, "succeeded"), ["each[2]", "each[3]"])

    def test_steps_share_the_concurrency_key_of_their_workflow(self):
        limit = {"key": "db", "limit": 2}
        self.put("other", concurrency=limit)
        self.put("w", workflow({"a": step(concurrency=limit), "b": step("a", task="other")}), concurrency=limit)
        for run in [self.trigger() for _ in range(3)]:
            self.work(run, "succeeded")

    def test_a_raised_limit_applies_to_a_live_run(self):
        def limited(limit):
            return {"each": step(for_each={"items": [0, 1, 2]}, concurrency={"key": "db", "limit": limit})}

        self.begin(limited(1))
        self.take("each[0]")
        self.put("w", workflow(limited(3)))
        self.take("each[1]", "each[2]")

    def test_an_event_that_was_accepted_in_time_beats_the_timeout(self):
        for number in range(20):
            self.listen(f"listener{number}", on("noise", f"event.data == {number}"))
        run = self.begin({"go": SIGNAL, "paid": {"needs": ["go"], "event": {"type": "payment"}, "timeout": "1ms"}})
        self.send(*(event("noise", -1) for _ in range(300)), event("payment", 7))
        self.signal(run, "go")
        self.finished(run, "succeeded")


class Warnings(EventCase):
    def test_text_that_could_be_a_number_is_refused(self):
        for text in ("2026-03-01", "3.10", "01234"):
            for one in (step(given={"value": text}), step(for_each={"items": [text]})):
                problem = self.refused(400, "invalid_field", "PUT", "tasks/w", {"target": workflow({"a": one})})
                self.assertIn("may be text or a calculation", problem["detail"])
        self.assertEqual(
            warnings(self.put("w", workflow({"a": step(given={"day": "'2026-03-01'", "n": "60 * 60"})}))), []
        )

    def test_a_placeholder_without_templates_is_refused(self):
        hook = {"http": {**self.receiver()[0], "headers": {"x-day": "{{ payload.day }}"}}}
        problem = self.refused(400, "invalid_field", "PUT", "tasks/w", {"target": workflow({"a": step(target=hook)})})
        self.assertEqual(problem["field"], "target.workflow.steps.a.target.http.templates")

    def test_tasks_that_will_not_behave_as_a_step_expects(self):
        for code, fields in (
            ("step_replaces_payload", {"payload": {"dry_run": True}}),
            ("step_task_overlaps", {"overlap": "buffer_one"}),
            ("step_without_output", {"shards": 2}),
        ):
            self.put(code, **fields)
            self.assertEqual(warnings(self.put("w", workflow({"a": step(task=code)}))), [code])
        self.put("paused")
        self.call("POST", "tasks/paused/pause")
        self.assertEqual(warnings(self.put("w", workflow({"a": step(task="paused")}))), ["step_task_paused"])

    def test_parts_are_told_their_step(self):
        self.put("parts", shards=2)
        run = self.begin({"a": step(task="parts", undo={"task": "parts"}), "b": step("a")})
        self.assertEqual(self.work(run, "failed", failing("b")), ["a", "a", "b", "undo a", "undo a"])
