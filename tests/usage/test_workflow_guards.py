"""An error is no proof that nothing happened, and a retry passes over no work that is made.

The books in the server's unit tests cover the rules. These tests show each once, through the API and the command line.
"""

from support.books import BooksCase
from support.case import ONCE, warnings
from support.workflows import step, workflow


class Guards(BooksCase):
    node_arguments = ("--exec-shell",)

    def reserve(self):
        return self.hook("reserve", undo=self.hook("free"))

    def test_a_refund_that_failed_after_its_effect_is_finished_before_the_order_ships(self):
        run = self.failed(self.order(), ship=400, refund="error")
        [work] = self.get(f"runs/{run}")["unsettled"]
        self.assertEqual((work["in_doubt"], work["webhook_id"]), (True, self.books.ids("refund")[0]))
        problem = self.refused(400, "invalid_field", "POST", f"runs/{run}/settle", {"step": "charge", "made": True})
        self.assertIn("--undo", problem["detail"])
        self.retried(run, "succeeded")
        self.expect_effects("charge", "refund", "charge", "ship")

    def test_an_error_stops_another_payload_until_it_is_settled(self):
        run = self.failed(self.order(), charge=500)
        reason = self.refusal(run, {"payload": 900})
        self.assertIn(f"campanile run settle {run} charge --not-made", reason)
        self.assertIn("permanent error", reason)
        self.cli("run", "settle", run, "charge", "--not-made", "--work-id", self.books.ids("charge")[0])
        self.retried(run, "succeeded", payload=900)
        self.assertEqual(self.books.inputs("charge"), [900])

    def test_a_killed_command_is_in_doubt_and_one_that_fails_is_not(self):
        for line, in_doubt in (("kill -9 $$", 1), ("sh -c 'kill -9 $$'; exit $?", 1), ("exit 1", None)):
            self.put("job", {"exec": {"argv": [line], "shell": True}}, retry=ONCE)
            self.assertEqual(self.finished(self.trigger("job"), "failed").get("in_doubt"), in_doubt)

    def fallback(self):
        invoice = self.hook("invoice", "card", **{"if": "steps.card.state == 'failed'"})
        card = self.hook("card", "reserve", optional=True)
        return {
            "reserve": self.reserve(),
            "card": card,
            "invoice": invoice,
            "ship": self.hook("ship", "card", "invoice"),
        }

    def test_a_card_is_not_charged_after_its_invoice(self):
        run = self.failed(self.fallback(), card=503, ship=400)
        self.assertEqual(self.plan(run), {"reserve": "run", "card": "keep", "invoice": "keep", "ship": "run"})
        self.retried(run, "succeeded", keep=["invoice"])
        self.expect_effects("reserve", "invoice", "free", "reserve", "ship")

    def test_a_card_in_doubt_stops_the_retry_after_its_invoice(self):
        self.assertIn("card --not-made", self.refusal(self.failed(self.fallback(), card=504, ship=400)))

    def test_a_card_is_not_charged_while_its_invoice_is_in_doubt(self):
        self.retried(self.failed(self.fallback(), card=503, invoice=504), "succeeded", keep=["invoice"])
        self.expect_effects("reserve", "invoice", "free", "reserve", "ship")

    def test_settling_a_card_as_made_warns_of_its_invoice(self):
        run = self.failed(self.fallback(), card=504, ship=400)
        settled = self.call("POST", f"runs/{run}/settle", {"step": "card", "made": True})
        self.assertIn("made_twice", warnings(settled))

    def test_a_card_is_tried_again_only_if_its_invoice_is_accepted(self):
        run = self.failed(self.fallback(), card=503, ship=400)
        self.assertIn('"invoice" in `keep`', self.refusal(run, {"from": ["card"]}))
        self.retried(run, "succeeded", ["card"], keep=["invoice"])
        self.expect_effects("reserve", "invoice", "free", "reserve", "card", "ship")

    def test_a_required_card_stops_before_it_is_charged_beside_its_invoice(self):
        invoice = self.hook("invoice", "card", join="always", **{"if": "steps.card.state == 'failed'"})
        run = self.failed({"card": self.hook("card"), "invoice": invoice}, card=503)
        self.assertIn('"invoice" in `keep`', self.refusal(run))
        self.retried(run, "succeeded", keep=["invoice"])

    def items_and(self, later, condition, max_failures=1, **more):
        items = f"steps.card.items.filter(one, {condition}).map(one, one.item)"
        return {
            "card": self.hook("card", given="item", for_each={"items": "payload.ids", "max_failures": max_failures}),
            later: self.hook(later, "card", given="item", for_each={"items": items}, **more),
        }

    def test_an_item_that_was_invoiced_is_not_charged(self):
        steps = self.items_and("invoice", "!(one.state == 'succeeded')")
        run = self.failed({**steps, "ship": self.hook("ship", "invoice")}, {"ids": [1]}, card=400, ship=400)
        self.assertIn('"invoice" in `keep`', self.refusal(run, {"from": ["card"]}))
        run = self.retried(run, "succeeded", payload={"ids": [1], "note": "corrected"})
        self.assertIn('"invoice" in `keep`', self.refusal(run, {"from": "failed"}))
        self.expect_effects("invoice", "ship")

    def test_a_required_item_that_was_invoiced_is_not_charged(self):
        steps = self.items_and("invoice", "one.output == null", max_failures=0, join="always")
        self.assertIn('"invoice" in `keep`', self.refusal(self.failed(steps, {"ids": [1]}, card=400)))

    def test_a_failed_item_is_tried_again_beside_work_for_the_others(self):
        steps = self.items_and("label", "one.state != 'failed'")
        self.books.fault_of = lambda call, _: 400 if call["input"] == 2 else None
        run = self.begin(steps, {"ids": [1, 2]})
        self.finished(run, "succeeded")
        del self.books.fault_of
        self.retried(run, "succeeded")
        self.assertEqual((self.books.inputs("card"), self.books.inputs("label")), ([1, 2], [1, 2]))

    def test_the_loser_of_a_race_does_not_run_beside_a_kept_winner(self):
        steps = {name: self.hook(name, given="1") for name in ("air", "sea")}
        run = self.failed({**steps, "mail": self.hook("mail", "air", "sea", join="first")}, air=503, mail=400)
        self.retried(run, "succeeded", payload="corrected")
        self.expect_effects("sea", "mail")

    def test_an_optional_childs_refund_is_not_forgotten(self):
        self.put("pay", workflow(self.order()))
        invoice = self.hook("invoice", "card", **{"if": "steps.card.state == 'failed'"})
        steps = {"card": step(task="pay", optional=True), "invoice": invoice, "mail": self.hook("mail", "invoice")}
        run = self.failed(steps, ship=400, refund=503, mail=400)
        child = self.steps(run)["card"]["run"]
        self.assertIn(f"campanile workflow retry {child} --undo", self.refusal(run))
        self.retried(child, "cancelled", "undo")
        self.retried(run, "succeeded")
        self.expect_effects("charge", "invoice", "refund", "mail")

    def test_work_in_doubt_goes_to_another_host_only_with_resend(self):
        steps = self.order()
        run = self.failed(steps, charge=504)
        steps["charge"]["target"]["http"]["url"] = "http://127.0.0.1:9/charge"
        self.put("w", workflow(steps))
        self.assertIn("another host", self.refusal(run))
        self.assertEqual(self.plan(run, {"from": "failed", "version": "latest", "resend": True})["charge"], "resend")

    def test_a_payload_that_takes_the_other_branch_needs_keep(self):
        steps = {name: self.hook(name, **{"if": f"payload == '{name}'"}) for name in ("air", "sea")}
        run = self.failed({**steps, "mail": self.hook("mail", "air", "sea")}, "air", mail=400)
        self.assertIn('"air" in `keep`', self.refusal(run, {"payload": "sea"}))
        self.assertEqual(warnings(self.retry(run, payload="sea", keep=["air"])), ["results_dropped"])

    def test_items_are_matched_by_their_input(self):
        pay = self.hook("pay", given="item.id", for_each={"items": "payload", "parallel": 1})
        run = self.failed({"pay": pay, "mail": self.hook("mail", "pay")}, [{"id": 1}, {"id": 2}], mail=400)
        self.assertIn("`keep`", self.refusal(run, {"payload": [{"id": 2}, {"id": 3}]}))
        self.retried(run, "succeeded", payload=[{"id": number, "seen": True} for number in (3, 2, 1)])
        self.assertEqual(self.books.inputs("pay"), [1, 2, 3])

    def test_work_behind_an_undone_step_is_stale_or_runs_again(self):
        steps = {
            "reserve": self.reserve(),
            "note": self.hook("note", "reserve"),
            "rest": step("note", sleep="1ms"),
            "load": self.hook("load", "rest", repeatable=True),
        }
        run = self.failed(steps, load="closed")
        self.assertRegex(self.refusal(run), "undone: note; .*`from`.*`keep`")
        started = self.retry(run, keep=["note"])
        shown = self.steps(self.finished(started["run"], "succeeded")["id"])
        self.assertEqual([name for name, one in shown.items() if one.get("stale") or one.get("kept")], ["note"])
        self.assertTrue(shown["note"]["stale"])
        self.expect_effects("reserve", "note", "load", "free", "reserve", "load")

    def test_a_plan_says_that_force_resends_work_and_then_repeats_it(self):
        run = self.failed({"reserve": self.reserve(), "ship": self.hook("ship", "reserve")}, ship="closed")
        self.assertNotIn("new id", self.cli("run", "retry", run, "--dry-run", status=1))
        self.assertRegex(self.cli("run", "retry", run, "--dry-run", "--force"), r"ship .* resend .* under a new id")
        self.retried(run, "succeeded", None, force=True)
        self.expect_effects("reserve", "ship", "free", "reserve", "ship")

    def test_force_repeats_work_in_doubt_that_is_at_most_once_only_once(self):
        self.put("text", self.books.target("text"), delivery="at_most_once", retry=ONCE)
        steps = {"reserve": self.reserve(), "text": step("reserve", task="text")}
        self.retried(self.failed(steps, text="closed"), "succeeded", None, force=True)
        self.expect_one_id("text", 2)

    def test_a_plan_does_not_skip_a_step_behind_a_join_that_cannot_hold(self):
        steps = {
            "never": self.hook("never", **{"if": "false"}),
            "first": self.hook("first"),
            "both": self.hook("both", "never", "first", join=2, optional=True, **{"if": "false"}),
            "last": self.hook("last", "both"),
        }
        run = self.failed(steps, first=400, last=400)
        self.assertEqual(self.plan(run)["last"], "run")
        self.retried(run, "succeeded")
        self.assertCountEqual(self.books.names(), ["first", "last"])

    def test_the_plain_retry_of_a_success_in_doubt_is_refused(self):
        self.books.faults = {"mail": 504}
        steps = {**self.order(), "mail": self.hook("mail", "ship", optional=True)}
        run = self.finished(self.begin(steps, 5), "succeeded")["id"]
        self.assertRegex(self.refusal(run), f"campanile workflow retry {run}.*force")
        self.books.faults = {}
        self.retried_by_cli(run, "succeeded")
        self.expect_effects("charge", "ship", "mail")

    def test_a_failed_notice_owes_no_refund_but_can_be_undone(self):
        self.books.faults = {"notice": 500}
        self.put("w", workflow(self.order(), {"notice": self.hook("notice")}))
        view = self.finished(self.trigger("w", 5), "failed")
        self.assertFalse(view.keys() & {"undo_owed", "unsettled"})
        self.assertIn("charge", self.refusal(view["id"], {"payload": 6}))
        self.assertEqual(self.plan(view["id"], {"from": "undo"}), {"charge": "undo"})
        self.retried(view["id"], "cancelled", "undo")
        self.expect_effects("charge", "ship", "refund")

    def test_settling_names_what_was_undone(self):
        run = self.failed(self.order(), ship=504)
        [warning] = self.call("POST", f"runs/{run}/settle", {"step": "ship", "made": True})["warnings"]
        self.assertRegex(warning["message"], f"charge.*campanile workflow retry {run}")

    def test_a_plan_warns_of_a_newer_version_and_of_what_finally_has_read(self):
        steps = {"up": self.hook("up"), "test": self.hook("test", "up")}
        last = {"down": self.hook("down", given="steps.up.output")}
        self.books.faults = {"test": 400}
        self.put("w", workflow(steps, last))
        run = self.finished(self.trigger(), "failed")["id"]
        self.put("w", workflow(steps, last, parallel=1))
        self.assertEqual(warnings(self.retry(run)), ["finally_read_result", "newer_version"])

    def test_a_race_between_steps_with_undos_is_warned_of(self):
        steps = {"reserve": self.reserve(), "other": self.hook("other"), "go": step("reserve", "other", join="first")}
        self.assertEqual(warnings(self.put("w", workflow(steps))), ["loser_not_undone"])

    def test_a_bulk_retry_leaves_a_steps_run_to_its_workflow(self):
        self.put("ship", **self.hook("ship"))
        self.failed({"reserve": self.reserve(), "ship": step("reserve", task="ship")}, ship=400)
        self.cli("run", "retry", "--since", "1h", "--yes")
        self.assertIn("failed, retried", self.cli("run", "list"))
