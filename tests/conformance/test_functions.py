"""Durable functions keep the rules of docs/reference/functions.md in every SDK."""

import functools
import hashlib
import itertools
from contextlib import contextmanager
from datetime import datetime, timedelta

import pytest

from functions import THROW, FunctionScenario, attempt, ignore, run, sleep, together, wait
from scenario import LONG_LEASE, SHORT_LEASE, ClusterCase, only_in, results
from support.harness import DEFAULT, wait_for
from worker import ASYNCIO, EMBEDDED, LANGUAGES, SDKS

everywhere = only_in(*LANGUAGES, ASYNCIO)
through_the_proxy = only_in(*SDKS, ASYNCIO)


class FunctionCase(ClusterCase):
    size = 1

    def assert_fails(self, function, *texts, attempts=1):
        """A task has two attempts, so a run that has used one has failed for good."""
        ended = function.ended("failed")
        self.assertEqual(results(ended).count("failed"), attempts, ended)
        for text in texts:
            self.assertIn(text, ended["attempts"][-1]["error"])
        return ended

    def assert_one_key(self, function, name, times):
        self.assertEqual(function.keys(name), [function.steps()[name]["key"]] * times)

    def after_deploy(self, s, old, new):
        """Runs the old code to its end, fails the run, and retries it with the new code."""
        function = s.start(*old, THROW)
        function.ended("failed")
        return function.retry(*new)


class Rules(FunctionCase):
    """These tests share one worker for each language, so none of their faults may reach another run."""

    @classmethod
    @functools.cache
    def shared(cls, language):
        s = cls.enterClassContext(FunctionScenario(language, cls.nodes, cls.peers))
        s.work(concurrency=4)
        return s

    @contextmanager
    def scenario(self, language):
        s = self.shared(language)
        try:
            yield s
        except Exception as error:
            error.add_note(s.workers[0].log())
            raise
        finally:
            s.proxy.edit = s.proxy.refuse = None
            s.proxy.refuses_as_node = True

    @everywhere
    def test_each_kind_of_step_has_its_result_and_its_key(self, s):
        s.define(f"{s.task}-seed", f"{s.queue}-seed", durable={})
        s.node.trigger(DEFAULT, f"{s.task}-seed")
        tag = s.claim(f"{s.queue}-seed")[0]["journal"]["seed"].partition("/")[0]

        given = {"z": [2.0, -0.5, None, True], "a": {"é": '<&>"\n😀', "B": 1, "9": 2, "10": 3}}
        function = s.start(
            run("chargé", given),
            sleep("rest"),
            wait("approve", prompt="Ship it?", input={"n": 1}),
            s.call("parcel", {"id": 7}),
            run("mail"),
        )
        seed = f"{tag}/{function.parked_at('approve')['occurrence_id']}"
        approval = function.steps()["approve"]
        self.assertEqual((approval["prompt"], approval["data"]), ("Ship it?", {"n": 1}))
        function.post("steps/approve/signal", output="yes")
        function.parked_at("parcel")
        self.assertEqual(s.end_child(output={"parcel": 8})["payload"], {"id": 7})
        self.assertEqual(function.output(), [given, None, "yes", {"parcel": 8}, None])
        self.assertEqual((function.bodies(), function.ended()["attempt"]), (["chargé", "mail"], 1))

        texts = {
            "chargé": r'"run",[{"a":{"10":3,"9":2,"B":1,"é":"<&>\"\n😀"},"z":[2,-0.5,null,true]}]',
            "rest": '"sleep",null',
            "approve": '"wait",["Ship it?",{"n":1}]',
            "parcel": f'"call",["{s.child}",{{"id":7}}]',
            "mail": '"run",[null]',
        }
        keys = {
            name: hashlib.sha256(f'["{seed}","{name}",{text}]'.encode()).hexdigest() for name, text in texts.items()
        }
        self.assertEqual({name: step["key"] for name, step in function.steps().items()}, keys)
        self.assert_one_key(function, "chargé", 1)

    @everywhere
    def test_early_signals_are_kept_and_need_not_be_reached(self, s):
        function = s.start(wait("first"), run("between"), wait("second"))
        function.parked_at("first")
        for name in ("unused", "second", "first"):
            function.post(f"steps/{name}/signal", output=name)
        self.assertEqual(function.output(), ["first", None, "second"])

    @everywhere
    def test_rule_1_all_runs_in_parallel_and_stores_each_result_at_once(self, s):
        gate = s.gate()
        function = s.start(together(run("slow", 1, file=gate), s.call("parcel"), run("quick", 3)), together())
        wait_for("the quick result", lambda: function.steps().get("quick", {}).get("output") == 3)
        s.end_child(output=2)
        gate.touch()
        self.assertEqual(function.output(), [[1, 2, 3], []])
        self.assertCountEqual(function.bodies(), ["slow", "quick"])

    @everywhere
    def test_rule_1_all_raises_its_first_failure_when_all_have_ended(self, s):
        members = together(run("good"), s.call("parcel"), run("bad", do="fatal"))
        function = s.start(attempt(members, catch=[run("refund")]))
        function.parked_at("parcel")
        self.assertNotIn("refund", function.bodies())
        s.end_child("fail", error="no stock")
        self.assertEqual(function.output()[0]["failed"], "parcel")
        self.assertEqual({name for name, step in function.steps().items() if step.get("handled")}, {"parcel", "bad"})
        self.assert_one_key(function, "good", 1)

    @everywhere
    def test_rule_1_a_failed_attempt_in_all_waits_for_the_bodies_and_wins(self, s):
        gate = s.gate()
        other = s.gate()
        members = run("slow", 1, file=gate), s.call("parcel"), run("flaky", 3, do="fail", attempt=1, file=other)
        function = s.start(together(*members))
        function.wait_for_body("slow")
        other.touch()
        wait_for("the doubt", lambda: "flaky" in function.steps())
        gate.touch()
        s.end_child(output=2)
        self.assertEqual((function.output(), function.ended()["attempt"]), ([[1, 2, 3]], 2))
        self.assertCountEqual(function.bodies(), ["slow", "flaky", "flaky"])

    @everywhere
    def test_rule_2_a_step_in_doubt_keeps_its_key_in_a_retry(self, s):
        """Keys from each run's own id would charge twice."""
        function = s.start(run("reserve"), attempt(run("charge", 5, do="fail"), catch=[run("refund")]))
        self.assert_fails(function, "charge", "asked to fail", attempts=2)
        self.assertTrue(function.steps()["charge"]["outcome_unknown"])
        self.assertIn("asked to fail", function.steps()["charge"]["why"])
        self.assertEqual(function.retry(run("reserve"), run("charge", 5)).output(), [None, 5])
        self.assertEqual(function.bodies(), ["reserve", "charge", "charge", "charge"])
        self.assert_one_key(function, "charge", 3)
        # The retry of a success starts afresh.
        function.retry(force=True).ended()
        self.assertEqual(len(set(function.keys("reserve"))), 2)

    @everywhere
    def test_rule_2_a_settled_step_does_not_run_again(self, s):
        function = s.start(run("charge", do="fail"))
        function.ended("failed")
        function.post("settle", step="charge", made=True, output=7)
        self.assertEqual((function.retry().output(), function.bodies()), ([7], ["charge"] * 2))

    @everywhere
    def test_rule_2_each_stored_step_renews_the_attempts(self, s):
        function = s.start(*(run(f"step-{n}", n, do="fail", attempt=n) for n in (1, 2, 3)))
        self.assertEqual(function.output(), [1, 2, 3])
        self.assertEqual([event["last"] for event in function.events()], [False, True] * 3)

    @everywhere
    def test_rule_2_a_body_can_ask_for_a_delay_or_a_release(self, s):
        for action, state in (("later", "retrying"), ("release", "pending")):
            function = s.start(ignore(run("charge", do=action)))
            function.wait_for_body("charge")
            waiting = function.ended(state)
            delay = datetime.fromisoformat(waiting["retry_at"]) - datetime.fromisoformat(waiting["fired_at"])
            self.assertGreaterEqual(delay, timedelta(hours=1))
            self.assertTrue(function.steps()["charge"]["outcome_unknown"])

    @everywhere
    def test_rule_3_a_failure_that_escapes_is_tried_again_by_a_retry(self, s):
        function = s.start(run("coupon", do="fatal"))
        self.assert_fails(function, "coupon", "asked to stop")
        self.assertEqual(function.steps(), {})
        function.retry(run("coupon"), wait("approve")).parked_at("approve")
        function.post("steps/approve/reject", reason="too dear")
        self.assert_fails(function, "approve", "too dear")
        function.retry().parked_at("approve")
        function.post("steps/approve/signal", output=1)
        self.assertEqual(function.output(), [None, 1])
        self.assert_one_key(function, "coupon", 2)

    @everywhere
    def test_rule_3_going_on_makes_a_failure_final_with_the_same_reason(self, s):
        function = s.start(
            attempt(run("replayed", do="fatal")), attempt(wait("late", ms=1)), attempt(run("last", do="fatal"))
        )
        output = function.output()
        steps = function.steps()
        self.assertEqual([one.pop("timed_out", False) for one in output], [False, True, False])
        self.assertEqual(output, [{"failed": name, "why": steps[name]["why"]} for name in ("replayed", "late", "last")])
        self.assertIn("asked to stop", output[0]["why"])
        self.assertEqual([step.get("handled") for step in steps.values()], [True] * 3)
        self.assertEqual(function.bodies(), ["replayed", "last"])

    @everywhere
    def test_rule_3_a_retry_does_not_ship_after_a_refund_that_was_sent_and_not_stored(self, s):
        """It would if it reopened all failures, or one that is the last row."""
        gate = s.gate()
        refund = {"catch": [run("refund", file=gate)], "rethrow": True}
        function = s.start(run("charge"), attempt(run("ship", do="fatal"), **refund))
        function.wait_for_body("refund")
        self.assertEqual(list(function.steps()), ["charge", "ship"])
        function.post("cancel")
        function.ended("cancelled")
        gate.touch()
        self.assert_fails(function.retry(run("charge"), attempt(run("ship"), **refund)), "ship")
        self.assertEqual(function.bodies(), ["charge", "ship", "refund", "refund"])
        self.assert_one_key(function, "refund", 2)

    @everywhere
    def test_a_call_in_doubt_fails_the_run_and_a_retry_continues_it(self, s):
        function = s.start(attempt(s.call("parcel"), catch=[run("refund")]))
        first = s.end_child("fail", error="no answer", retry="timed_out")
        self.assert_fails(function, "parcel", first["run"])
        function.retry()
        self.assertEqual(s.end_child(output=8)["occurrence"], first["occurrence"])
        self.assertEqual((function.output(), function.bodies()), ([8], []))

    @everywhere
    def test_rule_4_waiting_and_failing_cannot_be_caught(self, s):
        """Otherwise a `finally` step would run at the first wait."""
        for end in ([], [THROW]):
            waiting = s.start(ignore(wait("approve")), ignore(run("finally")), *end)
            failing = s.start(ignore(run("charge", do="fail")), ignore(run("finally")), *end)
            self.assertNotIn("failed", results(waiting.parked_at("approve")))
            self.assert_fails(failing, "charge", "asked to fail", attempts=2)
            self.assertEqual((waiting.bodies(), failing.bodies()), ([], ["charge"] * 2))

    @everywhere
    def test_rule_5_changed_code_stops_by_name(self, s):
        """Otherwise a renamed step would charge again."""
        first = run("first")
        charge = run("charge", 5)
        function = s.start(first, charge, THROW)
        function.ended("failed")
        for rest in ([run("renamed", 5)], [], [run("charge", 6)], [sleep("charge")], [wait("inserted"), charge]):
            self.assert_fails(function.retry(first, *rest), "charge")
        # All members are reached before any starts, and the order of stored steps is free.
        function.retry(charge, together(run("appended", 1), first))
        self.assertEqual((function.output(), function.bodies()), ([5, [1, None]], ["first", "charge", "appended"]))

    @everywhere
    def test_rule_5_holds_for_steps_in_doubt_and_handled_failures_only(self, s):
        for old in ([run("charge", do="fail")], [attempt(run("charge", do="fatal")), run("changed")]):
            function = self.after_deploy(s, old, [run("renamed")])
            self.assert_fails(function, "charge")
            self.assert_fails(function.retry(run("charge", 6)), "charge")
            self.assertEqual((function.keys("renamed"), len(set(function.keys("charge")))), ([], 1))
        self.assertEqual(self.after_deploy(s, [wait("late", ms=1)], [run("other", 1)]).output(), [1])

    @everywhere
    def test_rule_6_changed_exempts_a_step(self, s):
        old = run("changed", 1)
        new = run("changed", 2)
        kept = run("kept", 3)
        for before, after, output, bodies in (
            ([kept], [new, kept], [2, 3], ["kept", "changed"]),
            ([old, kept], [kept, run("more")], [3, None], ["changed", "kept", "more"]),
            ([old, kept], [new, kept], [1, 3], ["changed", "kept"]),
            ([{**old, "do": "fail"}], [new], [2], ["changed"] * 3),
        ):
            function = self.after_deploy(s, before, after)
            self.assertEqual((function.output(), function.bodies()), (output, bodies))
            self.assert_one_key(function, "changed", bodies.count("changed"))
        self.assert_fails(self.after_deploy(s, [old], [sleep("changed")]), "changed")

    @everywhere
    def test_rule_6_a_star_in_changed_stands_for_any_text(self, s):
        names = ["llm-0.ask", "llm-.ask", "llm-a/b.ask.ask"]
        function = self.after_deploy(s, [run(name, 1) for name in names], [run(name, 2) for name in names[1:]])
        self.assertEqual((function.output(), function.bodies()), ([1, 1], names))
        for name in ("llm-0-ask", "my-llm-0.ask", "llm-0.asked"):
            self.assert_fails(self.after_deploy(s, [run(name, 1)], [run(name, 2)]), name)

    @everywhere
    def test_rule_6_an_approval_holds_only_for_what_was_approved(self, s):
        for code in (lambda n: [wait("changed", input=n)], lambda n: [run("changed", n), wait("approve")]):
            function = s.start(*code(5))
            name = code(5)[-1]["name"]
            function.parked_at(name)
            function.deploy(*code(500), run("pay"))
            function.post(f"steps/{name}/signal")
            self.assert_fails(function, "changed")
            self.assertNotIn("pay", function.bodies())

    @everywhere
    def test_rule_6_changed_can_accept_an_input_before_an_answered_wait(self, s):
        function = s.start(run("changed", 5), wait("changed-wait"))
        function.parked_at("changed-wait")
        function.deploy(run("changed", 500), wait("changed-wait"), run("pay"))
        function.post("steps/changed-wait/signal", output="yes")
        self.assertEqual((function.output(), function.bodies()), ([5, "yes", None], ["changed", "pay"]))

    @everywhere
    def test_signals_to_the_first_run_reach_its_retry(self, s):
        gate = s.gate()
        function = s.start(run("mail", do="fatal", file=gate))
        first = function.id
        function.post("steps/paid/signal", output=1)
        gate.touch()
        function.ended("failed")
        function.retry({"op": "first_run"}, wait("paid"), wait("sent")).parked_at("sent")
        s.node.call("POST", f"{DEFAULT}/runs/{first}/steps/sent/signal", {"output": 2})
        self.assertEqual(function.output(), [first, 1, 2])

    @everywhere
    def test_several_waits_take_the_signals_of_one_name_in_order(self, s):
        silent = attempt(wait("silent", signal="inbox", ms=1))
        function = s.start(silent, wait("go"), *(wait(f"next-{n}", signal="inbox") for n in range(3)))
        function.parked_at("go")
        for message in ({"output": 1}, {"output": 1}, {"output": 1, "key": "a"}, {"output": 1, "key": "a"}):
            function.post("steps/inbox/signal", **message)
        function.post("steps/go/signal")
        function.parked_at("next-2")
        function.post("steps/inbox/signal", output=2)
        timeout, *outputs = function.output()
        self.assertEqual((timeout["timed_out"], outputs), (True, [None, 1, 1, 2]))

    @everywhere
    def test_a_person_can_make_a_failed_function_clean_up(self, s):
        function = s.start(run("charge"), attempt(run("ship", do="fail"), catch=[run("refund")]))
        function.ended("failed")
        function.post("settle", step="ship", made=False)
        function.post("steps/ship/reject", reason="no carrier")
        self.assertIn("no carrier", function.retry().output()[1]["why"])
        self.assertEqual(function.bodies(), ["charge", "ship", "ship", "refund"])

    @everywhere
    def test_bad_input_fails_its_run_for_good_and_names_the_step(self, s):
        for script, bodies in (
            ([run("culprit"), run("culprit")], ["culprit"]),
            ([together(run("culprit"), run("culprit"))], []),
            ([run("outer", do="nest", steps=[run("culprit")])], ["outer"]),
            ([run("culprit\n")], []),
            ([run("culprit" + "é" * 61)], []),
            ([run("culprit", do="bad_input")], []),
            ([{**s.call("culprit"), "task": "unlisted"}], []),
            ([sleep("culprit", 366 * 86_400_000)], []),
            ([wait("culprit", prompt="x" * 4097)], []),
        ):
            function = s.start(ignore(*script), run("after"))
            self.assert_fails(function, "culprit", "the function cannot go on")
            self.assertEqual(function.bodies(), bodies, script)

    @everywhere
    def test_a_result_that_cannot_be_stored_leaves_its_step_in_doubt(self, s):
        for fields in ({"do": "text", "bytes": 512 * 1024 - 1}, {"do": "not_json"}):
            function = s.start(attempt(run("culprit", **fields), catch=[run("refund")]))
            self.assert_fails(function, "culprit")
            self.assertEqual((function.bodies(), function.steps()["culprit"]["outcome_unknown"]), (["culprit"], True))

    @through_the_proxy
    def test_rule_7_a_result_that_a_proxy_refuses_leaves_the_run_in_doubt(self, s):
        for status in (403, 413):
            s.proxy.refuse = lambda call, status=status: call.kind == "steps" and status
            ended = s.start(run("culprit")).ended("failed")
            self.assertEqual(ended.get("in_doubt"), 1, ended)
            self.assertIn("culprit", ended["attempts"][0]["error"])

    @through_the_proxy
    def test_a_result_outlasts_a_proxy_that_restarts(self, s):
        statuses = [404, 408, 403, 404]
        s.proxy.refuses_as_node = False
        s.proxy.refuse = lambda call: call.kind == "steps" and statuses and statuses.pop()
        function = s.start(run("charge", 5))
        self.assertEqual((function.output(), function.bodies(), statuses), ([5], ["charge"], []))

    @only_in("python", ASYNCIO, "typescript", "go")
    def test_a_proxys_rejection_counts_only_if_it_is_about_the_body(self, s):
        statuses = [400, 422, 413]
        s.proxy.refuses_as_node = False
        s.proxy.refuse = lambda call: call.kind == "steps" and statuses and statuses.pop()
        function = s.start(run("charge", 5))
        self.assertEqual((function.output(), function.bodies(), statuses), ([5], ["charge"], []))
        s.proxy.refuse = lambda call: call.kind == "steps" and call.request["runs"] and 400
        self.assert_fails(s.start(run("culprit")), "culprit")

    @everywhere
    def test_rule_7_a_failure_of_the_code_is_no_stop(self, s):
        ended = self.assert_fails(s.start(run("reserve"), run("charge", do="fatal")), "charge")
        self.assertNotIn("cannot go on", ended["attempts"][-1]["error"])
        self.assertNotIn("in_doubt", ended)

    @everywhere
    def test_an_endless_loop_ends_at_the_limit_and_its_retry_reads_all_pages(self, s):
        def shrink(call, answer):
            for asked, item in zip(call.request["runs"], answer["runs"], strict=True) if call.kind == "steps" else ():
                item["full"] = item["steps"][-1]["step"] == "turn-2"
                if "after" in asked and len(item["steps"]) > 1:
                    item.update(steps=item["steps"][:1], next=asked["after"] + 1)

        # Filling a real journal takes seconds, so the proxy makes a small one for most languages.
        turns, s.proxy.edit = (32, None) if s.language in ("python", EMBEDDED) else (3, shrink)
        size = 512 * 1024 - 2 if turns == 32 else 1
        function = s.start({"op": "loop", "name": "turn", "do": "text", "bytes": size})
        self.assert_fails(function, f"turn-{turns}", "16 MiB", "references")
        self.assert_fails(function.retry(), f"turn-{turns}")
        self.assertEqual(function.bodies(), [f"turn-{n}" for n in range(turns)])

    @everywhere
    def test_a_task_that_is_missing_or_not_durable_fails_the_attempt(self, s):
        self.assert_fails(s.start({**s.call("parcel"), "task": "missing"}), "parcel", attempts=2)
        s.define(s.unsynced)
        function = s.start(run("charge"), task=s.unsynced)
        self.assert_fails(function, "not durable", attempts=2)
        self.assertEqual(function.events("start"), [])

    @everywhere
    def test_a_stale_token_stores_nothing_and_stops_the_function(self, s):
        gate = s.gate()
        function = s.start(ignore(run("charge", file=gate)), run("ship"))
        function.wait_for_body("charge")
        held = s.get(function.id)
        lease = {"run": function.id, "token": held["fencing_token"]}
        s.node.complete(DEFAULT, held["worker"], [lease], {"result": "release", "delay": "1h"})
        gate.touch()
        wait_for("the handler's end", lambda: function.events("end"))
        self.assertEqual((function.bodies(), function.steps()), (["charge"], {}))

    @everywhere
    def test_a_cancel_with_grace_stores_the_running_step_and_starts_no_other(self, s):
        gate = s.gate()
        function = s.start(run("charge", 5, file=gate), run("ship"))
        function.wait_for_body("charge")
        function.post("cancel?grace=5m")
        gate.touch()
        function.ended("cancelled")
        self.assertEqual((function.bodies(), function.steps()["charge"]["output"]), (["charge"], 5))

    @through_the_proxy
    def test_a_lost_answer_repeats_the_request_and_no_work(self, s):
        s.proxy.drop_response = "steps"
        function = s.start(run("charge", 5), sleep("rest"), run("mail"))
        self.assertEqual((function.output(), function.ended()["attempt"]), ([5, None, None], 1))
        self.assertEqual(function.bodies(), ["charge", "mail"])
        sent = [(step["step"], "took" in step) for step in function.sent()]
        self.assertEqual(sent, [("charge", True), ("charge", True), ("rest", False), ("mail", True)])

    @through_the_proxy
    def test_the_answered_row_counts_also_after_an_announcement(self, s):
        def edit(call, answer):
            for item in answer["runs"] if call.kind == "steps" else ():
                item["announce"] = True
                for row in item["steps"]:
                    row.update({"output": 6} if row["step"] == "charge" else {"handled": True, "why": "injected"})

        s.proxy.edit = edit
        function = s.start(run("charge", 5), attempt(run("ship"), catch=[]))
        self.assertEqual(function.output(), [6, {"failed": "ship", "why": "injected"}])
        self.assertEqual(function.bodies(), ["charge"])

    @through_the_proxy
    def test_an_overloaded_call_costs_no_attempt(self, s):
        def edit(call, answer):
            if call.kind == "steps":
                s.proxy.edit = None
                answer["runs"][0].update(status=503, code="overloaded", detail="injected", steps=[])

        s.proxy.edit = edit
        function = s.start(s.call("parcel"))
        function.parked_at("parcel")
        s.end_child(output=8)
        self.assertEqual((function.output(), function.ended()["attempt"]), ([8], 1))
        release = next(item for item in s.proxy.completions() if item["run"] == function.id)
        self.assertIn(release["retry"], ("1s", "1000ms"))


class Workers(FunctionCase):
    def scenario(self, language):
        return FunctionScenario(language, self.nodes, self.peers)

    @through_the_proxy
    def test_a_worker_that_is_killed_between_effect_and_commit(self, s):
        gate = s.gate()
        worker = s.work(lease=SHORT_LEASE)
        function = s.start(run("reserve"), run("charge", 5, file=gate), run("mail"))
        function.wait_for_body("charge")
        worker.kill()
        s.work()
        wait_for("the second charge", lambda: len(function.keys("charge")) == 2)
        self.assertTrue(function.steps()["charge"]["outcome_unknown"])
        gate.touch()
        self.assertEqual(function.output(), [None, 5, None])
        self.assertEqual(function.bodies(), ["reserve", "charge", "charge", "mail"])
        self.assert_one_key(function, "charge", 2)
        doubts = [(step["step"], "took" in step) for step in function.sent() if "doubt" in step]
        self.assertEqual(doubts, [("charge", False)])

    def check_result_outlasts_the_proxy(self, s, kinds, lease, seconds):
        """While a step ends, the proxy answers these calls with its own page, until steps have failed for that long."""

        def refuse(call):
            times = [one.received_at for one in s.proxy.calls("steps")]
            return call.kind in kinds and (not times or times[-1] - times[0] < seconds) and next(statuses)

        gate = s.gate()
        statuses = itertools.cycle((404, 408))
        s.work(lease=lease)
        function = s.start(run("charge", 5, file=gate), run("mail"))
        function.wait_for_body("charge")
        s.proxy.refuses_as_node = False
        s.proxy.refuse = refuse
        gate.touch()
        ended = function.ended()
        self.assertEqual((ended["output"], ended["attempt"], function.bodies()), ([5, None], 1, ["charge", "mail"]))

    @through_the_proxy
    def test_a_result_outlasts_a_proxy_that_answers_every_call_itself(self, s):
        self.check_result_outlasts_the_proxy(s, ("claims", "heartbeats", "steps", "completions"), LONG_LEASE, seconds=4)

    @pytest.mark.long
    @through_the_proxy
    def test_a_result_is_sent_again_for_as_long_as_its_lease_is_renewed(self, s):
        self.check_result_outlasts_the_proxy(s, ("steps",), SHORT_LEASE, seconds=1.5 * SHORT_LEASE)

    @through_the_proxy
    def test_code_that_does_not_fit_a_journal_leaves_it_to_other_workers(self, s):
        functions = s.start(run("charge")), s.start(wait("next", signal="cancel"))
        steps = {"step": "appended"}, {"step": "cancel", "signal": {}, "timeout": "0s"}
        leases = [s.claim(s.queue)[1] for _ in functions]
        stored = [{**lease, "steps": [{**step, "key": "5d"}]} for lease, step in zip(leases, steps, strict=True)]
        s.node.call("POST", f"{DEFAULT}/steps", {"worker": "hand", "runs": stored})
        s.node.complete(DEFAULT, "hand", leases, {"result": "release"})
        s.work()
        wait_for("the hand-overs", lambda: len(s.proxy.completions()) == 2)
        claimed = [s.claim(s.queue)[0] for _ in functions]
        self.assertCountEqual([(one["run"], one["attempt"]) for one in claimed], [(one.id, 1) for one in functions])
        self.assertEqual(functions[0].bodies(), [])

    def assert_declines(self, s, run_id):
        [first, *_] = wait_for("a completion", lambda: [one for one in s.proxy.completions() if one["run"] == run_id])
        self.assertEqual((first["result"], first.get("unhandled")), ("decline", True))
        self.assertNotIn((run_id, 1), s.workers[-1].events("start"))

    @through_the_proxy
    def test_old_workers_and_plain_handlers_leave_a_run_with_steps_alone(self, s):
        s.define(s.plain, durable={})
        begun = s.node.trigger(DEFAULT, s.plain, {"do": "echo"})
        _, lease = s.claim(s.queue)
        stored = {**lease, "steps": [{"step": "charge", "key": "5d"}]}
        s.node.call("POST", f"{DEFAULT}/steps", {"worker": "hand", "runs": [stored]})
        s.node.complete(DEFAULT, "hand", [lease], {"result": "release"})

        functions = s.variables.pop("CONFORMANCE_FUNCTIONS")
        old = s.work()
        later = s.ended(s.node.trigger(DEFAULT, s.plain, {"do": "echo"}))["id"]
        self.assertEqual(old.events("start"), [(later, 1)])
        self.assertFalse(any("durable" in call.request for call in s.proxy.calls("claims")))
        s.variables["CONFORMANCE_FUNCTIONS"] = functions
        s.work()
        self.assert_declines(s, begun)

    @through_the_proxy
    def test_a_plain_handler_leaves_a_function_without_stored_steps_alone(self, s):
        s.define(s.plain, durable={})
        s.work()
        self.assert_declines(s, s.node.trigger(DEFAULT, s.plain, {"do": "echo"}))
