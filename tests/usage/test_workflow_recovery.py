"""A run and its retries share their results: nothing is done or undone twice, and an approval holds for one payload."""

import pytest

from support.case import QUEUE
from support.events import EventCase, event, on
from support.harness import wait_for
from support.workflows import FAIL, SIGNAL, echo, failing, label, step, succeed, workflow

UNDO = {"target": QUEUE}
PAYMENT = {"event": {"type": "payment"}}


def each(items="payload", parallel=1, **fields):
    return {"for_each": {"items": items, "parallel": parallel}, "given": "item", **fields}


def failing_on(*payloads):
    """Returns a worker's function that fails the runs with these payloads, and echoes the others."""
    return lambda lease: FAIL if lease.get("payload") in payloads else echo(lease)


class Chains(EventCase):
    def payloads(self):
        return [lease.get("payload") for lease in self.done]

    def test_only_the_newest_run_of_a_chain_is_retried(self):
        first = self.begin({"a": step(), "pay": step("a")})
        self.work(first, "failed", failing("pay"))
        second = self.retry(first)["run"]
        self.work(second, "failed", failing("pay"))
        third = self.call("POST", f"runs/{second}/retry")["run"]
        self.assertEqual(self.work(third, "succeeded"), ["pay"])
        self.assertEqual([self.get(f"runs/{run}").get("retried_as") for run in (first, second)], [second, third])
        for body in (None, {"from": "failed"}, {"from": ["pay"]}):
            self.assertIn(third, self.refused(409, "already_retried", "POST", f"runs/{first}/retry", body)["detail"])
        self.assertEqual(self.work(self.retry(first, force=True)["run"], "succeeded"), ["pay"])

    def test_not_even_force_keeps_a_result_that_a_later_run_has_undone(self):
        run = self.begin({"charge": step(undo=UNDO), "ship": step("charge")})
        self.work(run, "failed", failing("ship", "undo charge"))
        self.assertEqual(self.work(self.retry(run, "undo")["run"], "cancelled"), ["undo charge"])
        for start in ("failed", "undo"):
            self.refused(409, "already_retried", "POST", f"runs/{run}/retry", {"from": start, "force": True})
        self.assertEqual(self.work(self.retry(run, None, force=True)["run"], "succeeded"), ["charge", "ship"])

    def test_a_version_that_renames_a_step_with_a_result_needs_force(self):
        run = self.begin({"charge": step(), "ship": step("charge")})
        self.work(run, "failed", failing("ship"))
        self.put("w", workflow({"pay": step(), "ship": step("pay")}))
        self.assertIn('"charge"', self.refused(400, "invalid_field", "POST", f"runs/{run}/retry")["detail"])
        self.assertEqual(self.work(self.retry(run, version="latest", force=True)["run"], "succeeded"), ["pay", "ship"])

    def test_a_plain_run_names_its_retry(self):
        self.put("plain")
        first = self.trigger("plain")
        self.work(first, "failed", FAIL)
        second = self.call("POST", f"runs/{first}/retry")["run"]
        self.assertEqual(self.get(f"runs/{first}")["retried_as"], second)
        self.assertIn(second, self.cli("run", "retry", first, status=1))
        self.cli("run", "retry", first, "--force")
        self.take("plain", "plain")

    @pytest.mark.long
    def test_a_parent_takes_the_result_of_a_child_that_was_retried_by_hand(self):
        self.put("child", workflow({"x": step(), "pay": step("x")}, output="steps.pay.output"))
        run = self.begin({"call": step(task="child"), "next": step("call", given="steps.call.output")})
        self.work(run, "failed", failing("pay"))
        self.work(self.retry(self.steps(run)["call"]["run"])["run"], "succeeded")
        self.assertEqual(self.work(self.retry(run)["run"], "succeeded"), ["next"])
        self.assertEqual(self.payloads(), ["pay"])

    @pytest.mark.long
    def test_results_survive_a_retry_that_is_cancelled(self):
        first = self.begin({"each": step(**each())}, [0, 1, 2, 3], output="steps.each.output")
        self.work(first, "failed", failing_on(0))
        second = self.retry(first)["run"]
        self.take("each[0]")
        self.call("POST", f"runs/{second}/cancel")
        self.finished(second, "cancelled")
        third = self.retry(second)["run"]
        self.assertEqual(self.work(third, "succeeded", echo), ["each[0]"])
        self.assertEqual(self.get(f"runs/{third}")["output"], [0, 1, 2, 3])

    @pytest.mark.long
    def test_the_results_of_a_child_outlive_its_retention(self):
        self.put("child", workflow({"x": step(), "y": step("x")}), retention={"runs": 1, "age": "0s"})
        run = self.begin({"call": step(task="child")})
        self.work(run, "failed", failing("y"))
        # A ledger is trimmed after 64 new entries.
        for count in (64, 1):
            steps = 2 * len([self.trigger("child") for _ in range(count)])
            while steps:
                leases = self.claim("5s")
                self.complete(leases, None)
                steps -= len(leases)
        wait_for("runs to expire", lambda: len(self.runs("child")) < 10)
        self.assertEqual(self.work(self.retry(run)["run"], "succeeded"), ["y"])

    @pytest.mark.long
    def test_equal_items_are_kept_in_a_new_list(self):
        run = self.begin({"each": step(**each())}, ["x", "y", "x", "bad"], output="steps.each.output")
        self.work(run, "failed", failing_on("bad"))
        again = self.retry(run, payload=["z", "y", "x", "x", "x"])["run"]
        self.work(again, "succeeded", echo)
        self.assertEqual((self.payloads(), self.get(f"runs/{again}")["output"]), (["z", "x"], list("zyxxx")))

    @pytest.mark.long
    def test_the_undo_of_a_list_runs_once_over_the_items_that_succeeded(self):
        book = step("lock", **each(undo={**UNDO, "with": "steps.book.output"}))
        run = self.begin({"lock": step(undo=UNDO), "book": book}, ["a", "bad", "c"])
        self.assertEqual(self.work(run, "failed", failing_on("bad"))[4:], ["undo book", "undo lock"])
        self.assertEqual(self.payloads()[4], ["a", "c"])
        self.assertEqual(self.work(self.retry(run)["run"], "succeeded"), ["lock", "book[0]", "book[1]", "book[2]"])

    def test_items_are_undone_one_by_one_on_request(self):
        undo = {**UNDO, "per_item": True, "with": ["item", "index", "output"]}
        run = self.begin({"book": step(**each(undo=undo))}, ["a", "bad", "c"])
        done = self.work(run, "failed", failing("book[1]", "undo book[0]"))
        self.assertEqual(done[3:], ["undo book[2]", "undo book[0]"])
        self.assertEqual(self.payloads()[3:], [["c", 2, "book[2]"], ["a", 0, "book[0]"]])
        self.assertEqual(self.work(self.retry(run)["run"], "succeeded"), ["book[1]", "book[2]"])

    def test_a_parent_undoes_its_child_unless_the_step_has_an_undo(self):
        self.put("child", workflow({"charge": step(undo=UNDO), "note": step()}))
        for own, undone, redone in (({}, "undo charge", []), ({"undo": UNDO}, "undo call", ["note"])):
            run = self.begin({"call": step(task="child", **own), "ship": step("call")})
            self.assertEqual(self.work(run, "failed", failing("ship"))[2:], ["ship", undone])
            self.assertCountEqual(self.work(self.retry(run)["run"], "succeeded"), ["charge", "ship", *redone])

    @pytest.mark.long
    def test_the_children_of_items_are_undone(self):
        self.put("child", workflow({"charge": step(undo=UNDO), "pack": step("charge")}))
        run = self.begin({"each": step(task="child", **each())}, ["a", "bad", "c"])
        self.work(run, "failed", lambda lease: failing_on("bad")(lease) if label(lease) == "pack" else succeed())
        self.assertEqual([one["payload"] for one in self.done if label(one) == "undo charge"], ["bad", "c", "a"])

    def test_what_a_succeeded_run_did_is_never_undone(self):
        run = self.begin({"charge": step(undo=UNDO), "ship": step("charge"), "mail": step("ship")})
        self.work(run, "succeeded")
        for start in (["mail"], "failed", ["mail"]):
            run = self.retry(run, start)["run"]
            self.assertEqual(self.work(run, "failed", FAIL), ["mail"])
        self.refused(400, "invalid_field", "POST", f"runs/{run}/retry", {"from": "undo"})

    @pytest.mark.long
    def test_an_undo_frees_its_dedup_key_and_a_duplicate_undoes_nothing(self):
        self.put("charge", dedup={"key": "order", "ttl": "1h"})
        run = self.begin({"charge": step(task="charge", undo=UNDO), "ship": step("charge")})
        self.assertEqual(self.work(run, "failed", failing("ship")), ["charge", "ship", "undo charge"])
        self.assertEqual(self.work(self.retry(run)["run"], "succeeded"), ["charge", "ship"])
        self.assertEqual(self.work(self.trigger(), "failed", FAIL), ["ship"])

    @pytest.mark.long
    def test_an_undo_is_no_duplicate_of_an_earlier_one(self):
        self.put("refund", dedup={"key": "order", "ttl": "1h"})
        run = self.begin({"charge": step(undo={"task": "refund"}), "ship": step("charge")})
        for _ in range(2):
            self.assertEqual(self.work(run, "failed", failing("ship")), ["charge", "ship", "undo charge"])
            run = self.retry(run)["run"]

    @pytest.mark.long
    def test_a_shared_result_is_undone_by_the_last_run_that_needs_it(self):
        self.put("charge", dedup={"key": "{{ payload.id }}", "ttl": "1h"})
        self.put("w", workflow({"charge": step(task="charge", undo=UNDO), "wait": step("charge", **SIGNAL)}))
        for order, last in enumerate(("succeeded", "cancelled")):
            runs = [self.trigger("w", {"id": order}) for _ in range(2)]
            self.complete(self.take("charge"))
            self.step_in(runs[1], "wait", "running")
            self.call("POST", f"runs/{runs[0]}/cancel")
            self.assertEqual(self.work(runs[0], "cancelled"), [])
            self.call("POST", f"runs/{runs[1]}/{'cancel' if order else 'steps/wait/signal'}")
            self.assertEqual(self.work(runs[1], last), ["undo charge"] * order)

    @pytest.mark.long
    def test_no_step_takes_a_result_that_is_being_undone(self):
        self.put("charge", dedup={"key": "order", "ttl": "1h"})
        self.begin({"charge": step(task="charge", undo=UNDO), "ship": step("charge")})
        self.complete(self.take("charge"))
        self.complete(self.take("ship"), FAIL)
        undo = self.take("undo charge")
        second = self.trigger()
        self.assertIn("being undone", self.step_in(second, "charge", "running")["why"])
        self.complete(undo)
        self.assertEqual(self.work(second, "succeeded"), ["charge", "ship"])

    @pytest.mark.long
    def test_an_undo_sees_the_payload_of_its_result(self):
        steps = {"a": step(undo=UNDO), "b": step("a", undo={**UNDO, "with": "payload + 1"}), "c": step("b")}
        run = self.begin(steps, 10)
        for payload in (20, 30):
            self.work(run, "failed", failing("c", "undo a", "undo b"))
            run = self.retry(run, payload=payload)["run"]
        self.assertEqual(
            self.work(run, "failed", failing("c")), ["undo b", "undo a", "a", "b", "c", "undo b", "undo a"]
        )
        self.assertEqual(self.payloads(), [11, 10, 30, 30, 30, 31, 30])

    @pytest.mark.long
    def test_an_undo_that_was_half_done_is_finished_before_a_retry(self):
        self.put("refund", workflow({"x": step(), "y": step("x")}))
        run = self.begin({"charge": step(undo={"task": "refund"}), "ship": step("charge")})
        self.work(run, "failed", failing("ship", "y"))
        run = self.retry(run)["run"]
        self.assertEqual(self.work(run, "failed", failing("ship", "x")), ["y", "charge", "ship", "x"])
        run = self.retry(run, "undo")["run"]
        self.assertEqual(self.work(run, "failed", failing("y")), ["x", "y"])
        run = self.retry(run, "undo")["run"]
        self.assertEqual(self.work(run, "cancelled"), ["y"])
        self.assertEqual(self.work(self.retry(run)["run"], "succeeded"), ["charge", "ship"])

    def test_a_child_stays_in_the_cleanup_of_its_parent(self):
        self.put("child", workflow({"x": step(undo=UNDO), "wait": step("x", **SIGNAL)}))
        run = self.begin({"call": step(task="child"), "wait": step("call", **SIGNAL)})
        self.complete(self.take("x"))
        self.call("POST", f"runs/{self.steps(run)['call']['run']}/cancel?force=true")
        self.finished(run, "failed")
        run = self.retry(run, "undo")["run"]
        self.assertEqual(self.work(run, "cancelled"), ["undo x"])
        run = self.retry(run)["run"]
        child = self.step_in(run, "call", "running")["run"]
        self.signal(child, "wait")
        self.work(child, "succeeded")
        self.assertIn(
            run, self.refused(400, "invalid_field", "POST", f"runs/{child}/retry", {"from": ["wait"]})["detail"]
        )

    @pytest.mark.long
    def test_tolerated_items_can_be_retried_alone(self):
        run = self.begin({"each": step(for_each={"items": [0, 1], "max_failures": 1})})
        self.work(run, "succeeded", failing("each[1]"))
        self.assertEqual(self.work(self.retry(run)["run"], "succeeded"), ["each[1]"])

    def test_a_step_retries_its_child_from_the_failed_step(self):
        self.put("child", workflow({"x": step(), "y": step("x")}))
        run = self.begin({"call": step(task="child", retry={"max_attempts": 3, "initial": "1ms"})})
        self.assertEqual(self.work(run, "failed", failing("y")), ["x", "y", "y", "y"])

    @pytest.mark.long
    def test_a_retry_and_a_child_see_earlier_events(self):
        self.put("child", workflow({"paid": PAYMENT}, output="steps.paid.output"))
        steps = {"a": step(), "one": {"needs": ["a"], **PAYMENT}, "two": {"needs": ["one"], **PAYMENT}}
        outputs = ["steps.one.output", "steps.two.output", "steps.call.output"]
        run = self.begin({**steps, "call": step("two", task="child")}, output=outputs)
        self.send(*(event("payment", number) for number in (1, 2, 3)))
        self.work(run, "failed", FAIL)
        again = self.retry(run)["run"]
        self.work(again, "succeeded")
        self.assertEqual(self.get(f"runs/{again}")["output"], [1, 2, 3])


class Approvals(EventCase):
    def test_a_new_payload_is_approved_again(self):
        approve = step("a", when="payload > 1000", **SIGNAL)
        self.put("w", workflow({"a": step(), "approve": approve, "charge": step("a", "approve")}))
        for total in (5, 2000):
            run = self.trigger("w", total)
            if total > 1000:
                self.signal(run, "approve")
            self.work(run, "failed", failing("charge"))
            run = self.retry(run, ["charge"], payload=total)["run"]
            self.assertEqual(self.work(run, "failed", FAIL), ["charge"])
            run = self.retry(run, ["charge"], payload=900_000, keep=["a"])["run"]
            self.assertTrue(self.step_in(run, "approve", "running")["awaits_signal"])
            self.assertEqual(self.claim(), [])
            self.signal(run, "approve")
            self.assertEqual(self.work(run, "succeeded"), ["charge"])

    @pytest.mark.long
    def test_a_new_version_is_approved_again(self):
        for before in (step(sleep="0s"), step(when="false", **SIGNAL), step(**SIGNAL)):
            run = self.begin({"a": step(), "approve": before, "pay": step("a", "approve")})
            if before == step(**SIGNAL):
                self.signal(run, "approve")
            self.work(run, "failed", failing("pay"))
            self.put("w", workflow({"a": step(), "approve": SIGNAL, "pay": step("a", "approve", given=99)}))
            self.assertTrue(self.step_in(self.retry(run, None)["run"], "approve", "running")["awaits_signal"])
            self.assertEqual(self.claim(), [])

    def test_a_caller_that_joins_a_child_cannot_approve_it(self):
        approve = step(signal={"not_by_starter": True})
        self.put("child", workflow({"approve": approve}), dedup={"key": "order", "ttl": "1h"})
        child = self.step_in(self.begin({"call": step(task="child")}), "call", "running")["run"]
        _, other = self.caller("submitter")
        self.send_as(other, "POST", f"{self.path}/tasks/w/trigger")
        self.refused(403, "forbidden", "POST", f"runs/{child}/steps/approve/signal", token=other)

    @pytest.mark.long
    def test_a_child_with_a_new_payload_is_approved_again(self):
        self.put("child", workflow({"approve": step(when="payload > 1000", **SIGNAL)}))
        run = self.begin({"ask": step(task="child"), "charge": step("ask")}, 5)
        self.work(run, "failed", FAIL)
        child = self.step_in(self.retry(run, payload=900_000)["run"], "ask", "running")["run"]
        self.assertTrue(self.step_in(child, "approve", "running")["awaits_signal"])

    @pytest.mark.long
    def test_the_starter_is_carried_through_events_and_successors(self):
        self.listen("w", on(), target=workflow({"approve": step(signal={"not_by_starter": True})}))
        self.put("first", workflow({"nap": step(sleep="0s")}), on_success="w")
        _, starter = self.caller("admin")
        starts = (("cloudevents", event(), "application/cloudevents+json"), ("tasks/first/trigger", {}, None))
        for path, body, kind in starts:
            headers = {"authorization": f"Bearer {starter}", "content-type": kind or "application/json"}
            self.node.call("POST", f"{self.path}/{path}", body, headers)
            [run] = wait_for("a run", lambda: [one["id"] for one in self.runs("w") if one["state"] == "running"])
            self.refused(403, "forbidden", "POST", f"runs/{run}/steps/approve/signal", token=starter)
            self.signal(run, "approve")
            self.finished(run, "succeeded")

    def test_a_replaced_version_needs_the_rights_of_a_rollback(self):
        self.node.call("PUT", "/v1/roles/runner", {"rights": ["read", "run"]})
        run = self.begin({"old": step()})
        (_, runner) = self.caller("runner")
        self.work(run, "failed", FAIL)
        self.put("w", workflow({"new": step()}))
        self.refused(403, "forbidden", "POST", f"runs/{run}/retry", {"from": ["old"], "payload": 1}, runner)
        again = self.send_as(runner, "POST", f"{self.path}/runs/{run}/retry")[1]["run"]
        self.assertEqual(self.work(again, "succeeded"), ["new"])
