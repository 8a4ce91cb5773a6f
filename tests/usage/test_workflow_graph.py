"""Steps start in the order of their graph: joins, conditions, items, limits and child workflows."""

import pytest

from support.case import QUEUE, warnings
from support.harness import wait_for
from support.workflows import FAIL, SIGNAL, WorkflowCase, diamond, echo, failing, label, step, succeed, workflow


class WorkflowGraph(WorkflowCase):
    def test_a_join_waits_for_a_slow_need_beside_a_skipped_one(self):
        run = self.begin(diamond(b=step("a", when="false")))
        self.complete(self.take("a"))
        slow = self.take("c")
        self.step_in(run, "b", "skipped")
        self.assertEqual(self.steps(run)["d"]["why"], "it waits for c")
        self.assertIn('step "d": it waits for c', self.get(f"runs/{run}/why")["detail"])
        self.complete(slow)
        self.assertEqual(self.work(run, "succeeded"), ["d"])

    def test_a_step_is_skipped_if_all_its_needs_are(self):
        run = self.begin(diamond(b=step("a", when="false"), c=step("a", when=False), e=step("d")))
        self.assertEqual(self.work(run, "succeeded"), ["a"])
        self.assertEqual(self.get(f"runs/{run}")["steps"], {"total": 5, "succeeded": 1, "skipped": 4})

    def test_needs_that_end_together_start_a_join_once(self):
        run = self.begin(diamond())
        self.complete(self.take("a"))
        self.complete(self.take("b", "c"))
        self.assertEqual(self.work(run, "succeeded"), ["d"])

    def test_a_step_that_succeeds_on_a_retry_disturbs_nothing(self):
        run = self.begin(diamond(), fail_fast=True, defaults={"retry": {"initial": "10ms"}})
        self.complete(self.take("a"))
        b, c = self.take("b", "c")
        self.complete([b], {**FAIL, "retry": "auto"})
        [again] = self.take("b")
        self.assertEqual((again["attempt"], again["occurrence"]), (2, b["occurrence"]))
        self.assertEqual(self.states(run), {"a": "succeeded", "b": "running", "c": "running", "d": "waiting"})
        self.complete([again, c])
        self.assertEqual(self.work(run, "succeeded"), ["d"])

    def test_each_join_with_each_result(self):
        roots = {"ok": step(), "skip": step(when="false"), "bad": step(), "tolerated": step(optional=True)}
        expected = {
            ("all", "ok skip"): "succeeded",
            ("all", "skip"): "skipped",
            ("all", "ok bad"): "blocked",
            ("all", "tolerated"): "succeeded",
            ("strict", "ok tolerated"): "succeeded",
            ("strict", "ok skip"): "skipped",
            ("strict", "skip bad"): "blocked",
            ("always", "skip"): "succeeded",
            ("always", "skip bad"): "succeeded",
            (1, "ok bad"): "succeeded",
            (1, "skip"): "failed",
            (2, "ok tolerated bad"): "succeeded",
            (2, "ok skip bad"): "blocked",
        }
        joins = {f"j{n}": step(*needs.split(), join=join) for n, (join, needs) in enumerate(expected)}
        run = self.begin({**roots, **joins})
        done = self.work(run, "failed", failing("bad", "tolerated"))
        states = self.states(run)
        self.assertEqual(dict(zip(expected, map(states.get, joins), strict=True)), expected)
        self.assertEqual(len(done), len(set(done)))

    def test_a_join_of_a_number_starts_early_and_once(self):
        run = self.begin({"a": step(), "b": step(), "c": step(), "two": step("a", "b", "c", join=2)})
        a, b, c = self.take("a", "b", "c")
        self.complete([a, c])
        self.complete(self.take("two"))
        self.assertEqual(self.get(f"runs/{run}")["state"], "running")
        self.complete([b])
        self.assertEqual(self.work(run, "succeeded"), [])

    def test_an_optional_failure_does_not_fail_the_run(self):
        reader = step("a", given=["steps.a.state", "steps.a.output", "steps.a.error.contains('boom')"])
        run = self.begin({"a": step(optional=True), "b": reader}, fail_fast=True)
        self.assertEqual(self.work(run, "succeeded", failing("a")), ["a", "b"])
        self.assertEqual(self.done[1]["payload"], ["failed", None, True])

    def test_a_failure_lets_other_branches_end(self):
        run = self.begin(diamond(e=step("c")))
        self.assertCountEqual(self.work(run, "failed", failing("b")), "abce")
        self.assertEqual(self.states(run)["d"], "blocked")
        self.assertIn('step "b" failed', self.get(f"runs/{run}")["attempts"][0]["error"])
        self.assertEqual(self.get("queues/q/dead")["items"], [])

    def test_fail_fast_cancels_the_running_steps(self):
        run = self.begin({"a": step(), "b": step(), "nap": step(sleep="1h"), "c": step("b")}, fail_fast=True)
        a, b = self.take("a", "b")
        self.complete([a], FAIL)
        self.finished(run, "failed")
        self.finished(b["run"], "cancelled")
        self.assertEqual(self.states(run), {"a": "failed", "b": "cancelled", "nap": "cancelled", "c": "blocked"})

    def test_ready_steps_start_by_priority_and_then_in_order(self):
        run = self.begin({"z": step(), "low": step(priority=-1), "a": step(), "high": step(priority=5)}, parallel=1)
        for name in ("high", "z", "a", "low"):
            leases = self.take(name)
            self.assertEqual(self.get(f"runs/{run}")["steps"]["running"], 1)
            self.complete(leases)
        self.finished(run, "succeeded")

    def test_items_and_waits_count_against_the_parallel_of_the_workflow(self):
        run = self.begin({"wait": SIGNAL, "each": step(for_each={"items": [0, 1, 2, 3]})}, parallel=3)
        self.take("each[0]", "each[1]")
        self.assertEqual(self.steps(run)["each"]["items"], {"total": 4, "running": 2, "waiting": 2})
        self.signal(run, "wait")
        self.take("each[2]")

    def test_steps_share_a_concurrency_key(self):
        limit = {"key": "customer-{{ payload.id }}", "limit": 1}
        run = self.begin({"a": step(), "b": step()}, {"id": 7}, defaults={"concurrency": limit})
        first = self.take("a")
        self.assertEqual(self.get(f"runs/{self.steps(run)['b']['run']}/why")["why"], "concurrency_reached")
        self.complete(first)
        self.assertEqual(self.work(run, "succeeded"), ["b"])

    def test_steps_share_a_rate_limit_key(self):
        limit = {"key": "partner-{{ payload.id }}", "rate": "1/h"}
        run = self.begin({"a": step(), "b": step("a")}, {"id": 7}, defaults={"rate_limit": limit})
        self.complete(self.take("a"))
        why = self.get(f"runs/{self.steps(run)['b']['run']}/why")
        self.assertEqual(why["why"], "rate_reached")
        self.assertIn("partner-7", why["detail"])

    def test_two_empty_lists_in_a_row(self):
        steps = {
            "a": step(for_each={"items": "payload"}),
            "b": step("a", for_each={"items": "steps.a.output"}, given="item"),
            "c": step("b", given={"b": "steps.b.output"}),
        }
        run = self.begin(steps, [])
        self.assertEqual(self.work(run, "succeeded", echo), ["c"])
        self.assertEqual([one["output"] for one in self.steps(run).values()], [[], [], {"b": []}])

    def test_a_false_condition_comes_before_the_list(self):
        run = self.begin({"a": step(when="has(payload.lines)", for_each={"items": "payload.lines"})}, {})
        self.finished(run, "succeeded")
        self.assertEqual([self.steps(run)["a"][field] for field in ("state", "why")], ["skipped", "if was false"])

    def test_has_is_false_without_a_payload_and_for_a_skipped_step(self):
        run = self.begin({"a": step(when="has(payload.lines)")}, output="has(steps.a.output.id)")
        self.assertIs(self.finished(run, "succeeded")["output"], False)

    def test_reading_a_field_of_a_skipped_step_fails_the_reader(self):
        readers = {"d": step("b", "c", given="steps.b.output.id"), "e": step("b", "c", given=["steps.b.output"])}
        run = self.begin(diamond(b=step("a", when="false"), **readers))
        self.assertEqual(self.work(run, "failed", echo), ["a", "c", "e"])
        steps = self.steps(run)
        self.assertEqual((steps["d"]["state"], steps["e"]["output"]), ("failed", [None]))
        self.assertIn("steps.b.output.id", steps["d"]["why"])

    def test_items_stay_within_their_parallel_and_keep_their_order(self):
        each = step(for_each={"items": "payload", "parallel": 3}, given="item * 2")
        run = self.begin({"each": each}, list(range(100)), output="steps.each.output")
        held = []
        completed = 0
        while completed < 100:
            while len(held) < min(3, 100 - completed):
                held += wait_for("an item", lambda: self.claim("1s"))
            self.assertLessEqual(len(held), 3)
            self.assertLessEqual(self.steps(run)["each"]["items"]["running"], 3)
            # The oldest item ends last.
            ending = held[1:] or held
            self.complete(ending, echo)
            held = held[: -len(ending)]
            completed = completed + len(ending)
        self.assertEqual(self.finished(run, "succeeded")["output"], list(range(0, 200, 2)))

    def test_a_failed_item_does_not_stop_the_others(self):
        each = step(for_each={"items": [{"n": 1}, {}, {"n": 3}, {"n": 4}], "parallel": 1}, given="item.n")
        run = self.begin({"each": each, "next": step("each")})
        self.assertEqual(self.work(run, "failed", failing("each[2]")), ["each[0]", "each[2]", "each[3]"])
        self.assertEqual(self.steps(run)["each"]["items"], {"total": 4, "succeeded": 2, "failed": 2})
        self.assertIn("item.n", self.steps(run)["each"]["why"])

    def test_steps_and_items_are_paged(self):
        steps = {f"s{n}": step(sleep="0s") for n in range(9, 4, -1)}
        run = self.begin({**steps, "each": step(for_each={"items": "payload"}, given="item")}, list(range(5)))
        self.work(run, "succeeded", echo)
        for query, field, expected in (("", "step", [*steps, "each"]), ("&step=each", "output", list(range(5)))):
            pages = [self.get(f"runs/{run}/steps?limit=2{query}")]
            while token := pages[-1].get("next_page_token"):
                pages.append(self.get(f"runs/{run}/steps?limit=2{query}&page_token={token}"))
            self.assertEqual((len(pages), [one[field] for page in pages for one in page["items"]]), (3, expected))
        self.refused(400, "invalid_page_token", "GET", f"runs/{run}/steps?page_token={pages[0]['next_page_token']}")

    def test_expressions_see_the_run_and_keep_large_numbers(self):
        big = 2**70 + 1
        given = {
            "big": "steps['a.b'].output.big",
            "run": ["run.id", "run.scheduled_at", "run.state"],
            "text": "'order ' + string(payload.id)",
            "even": "payload.list.filter(n, n % 2 == 0)",
            "literals": [1.5, True, None],
        }
        run = self.begin({"a.b": step(), "c": step("a.b", given=given)}, {"id": 7, "big": big, "list": [1, 2, 3, 4]})
        self.work(run, "succeeded", echo)
        described = [run, self.get(f"runs/{run}")["scheduled_at"], "running"]
        expected = {"big": big, "run": described, "text": "order 7", "even": [2, 4], "literals": [1.5, True, None]}
        self.assertEqual(self.done[1]["payload"], expected)

    def test_a_child_workflow_returns_its_output(self):
        self.put("child", workflow({"inner": step(given="payload + 1")}, output={"sum": "steps.inner.output"}))
        each = step(task="child", for_each={"items": [1, 2]}, given="item")
        run = self.begin({"each": each}, output="steps.each.output.map(one, one.sum)")
        self.work(run, "succeeded", echo)
        self.assertEqual(self.get(f"runs/{run}")["output"], [2, 3])
        self.assertEqual({lease["workflow"]["run"] for lease in self.done}, {one["id"] for one in self.runs("child")})

    def test_a_deduplicated_step_waits_for_the_run_that_holds_the_key(self):
        self.put("shared", dedup={"key": "k", "ttl": "1h"})
        holder = self.trigger("shared")
        leases = self.take("shared")
        run = self.begin({"a": step(task="shared"), "b": step("a", task="shared")}, output="steps.b.output")
        self.assertEqual(self.step_in(run, "a", "running")["run"], holder)
        self.complete(leases, succeed(42))
        self.assertEqual(self.finished(run, "succeeded")["output"], 42)
        self.assertEqual([one["id"] for one in self.runs("shared")], [holder])

    def test_a_step_whose_run_is_replaced_waits_for_the_replacement(self):
        self.put("shared", dedup={"key": "k", "ttl": "1h", "mode": "replace"})
        run = self.begin({"a": step(task="shared")}, output="steps.a.output")
        self.step_in(run, "a", "running")
        self.trigger("shared", "newer")
        self.assertEqual(self.work(run, "succeeded", echo), ["shared"])
        self.assertEqual(self.get(f"runs/{run}")["output"], "newer")

    def test_a_scheduled_workflow_has_one_ledger_entry_and_one_successor(self):
        self.put("after")
        self.put("w", workflow(diamond()), schedules=[{"delay": "100ms"}], on_success="after")
        [entry] = wait_for("the fire", lambda: self.get("tasks/w/ledger")["items"])
        for names in ("a", "bc", "d"):
            leases = self.take(*names)
            self.assertEqual({lease["scheduled_at"] for lease in leases}, {entry["scheduled_at"]})
            self.complete(leases)
        self.finished(entry["run"], "succeeded")
        self.assertEqual([label(lease) for lease in self.take("after")], ["after"])
        self.assertEqual([one["id"] for one in self.runs("w")], [entry["run"]])
        self.assertEqual([one["run_state"] for one in self.get("tasks/w/ledger")["items"]], ["succeeded"])

    def test_overlap_applies_to_whole_runs(self):
        self.put("w", workflow({"a": step(undo={"target": QUEUE}), "wait": step("a", **SIGNAL)}), overlap="buffer_all")
        first = self.trigger()
        second = self.trigger()
        self.complete(self.take("a"))
        self.assertEqual(self.states(second), {"a": "waiting", "wait": "waiting"})
        self.signal(second, "wait")
        self.signal(first, "wait")
        self.finished(first, "succeeded")
        self.assertEqual(self.work(second, "succeeded"), ["a"])

    def test_a_definition_is_read_back_in_order_and_unchanged(self):
        steps = {"z": step(), "m": step("z", join=1, given={"b": 1, "a": "payload"}), "a": step("m", **SIGNAL)}
        self.put("w", workflow(steps, last={"y": step(), "b": step()}))
        task = self.get("tasks/w")
        read = task["target"]["workflow"]
        self.assertEqual([*read["steps"], *read["finally"], *read["steps"]["m"]["with"]], list("zmaybba"))
        self.assertEqual(self.call("PUT", "tasks/w", task)["change"], "unchanged")
        read["steps"] = dict(reversed(read["steps"].items()))
        self.assertEqual(self.call("PUT", "tasks/w", task)["change"], "updated")

    def test_warnings_name_what_has_no_effect(self):
        self.assertEqual(warnings(self.put("w", workflow(diamond()))), [])
        self.refused(400, "invalid_field", "PUT", "tasks/w", {"target": workflow(diamond()), "timeout": "5m"})
        self.assertEqual(warnings(self.put("w", workflow({"a": step(task="missing")}))), ["unknown_task"])
        run = self.trigger()
        self.finished(run, "failed")
        self.assertIn("missing", self.steps(run)["a"]["why"])

    @pytest.mark.long
    def test_ten_thousand_steps_in_more_than_a_mebibyte(self):
        names = [f"{'long-name-' * 5}{n}" for n in range(10_000)]
        steps = {name: step(names[(n - 1) // 2]) for n, name in enumerate(names)}
        steps[names[0]] = step(when="false")
        self.assertGreater(len(str(steps)), 2**20)
        run = self.begin(steps)
        self.assertEqual(self.finished(run, "succeeded")["steps"], {"total": 10_000, "skipped": 10_000})
        self.assertEqual(list(self.steps(run)), names)

    def test_more_than_ten_thousand_steps_are_refused(self):
        steps = {f"s{n}": step(sleep="0s") for n in range(10_001)}
        self.refused(400, "limit_exceeded", "PUT", "tasks/w", {"target": workflow(steps)})
