"""An error is no proof that nothing happened, and a retry passes over no work that is made.

The scripts and the books in the server's unit tests cover the rules. These tests need the API or the command line.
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

    def test_settling_a_card_as_made_warns_of_its_invoice(self):
        run = self.failed(self.fallback(), card=504, ship=400)
        settled = self.call("POST", f"runs/{run}/settle", {"step": "card", "made": True})
        self.assertIn("made_twice", warnings(settled))

    def test_a_plan_says_that_force_resends_work_and_then_repeats_it(self):
        run = self.failed({"reserve": self.reserve(), "ship": self.hook("ship", "reserve")}, ship="closed")
        self.assertNotIn("new id", self.cli("run", "retry", run, "--dry-run", status=1))
        self.assertRegex(self.cli("run", "retry", run, "--dry-run", "--force"), r"ship .* resend .* under a new id")
        self.retried(run, "succeeded", None, force=True)
        self.expect_effects("reserve", "ship", "free", "reserve", "ship")

    def test_the_plain_retry_of_a_success_in_doubt_is_refused(self):
        self.books.faults = {"mail": 504}
        steps = {**self.order(), "mail": self.hook("mail", "ship", optional=True)}
        run = self.finished(self.begin(steps, 5), "succeeded")["id"]
        self.assertRegex(self.refusal(run), f"campanile workflow retry {run}.*force")
        self.books.faults = {}
        self.retried_by_cli(run, "succeeded")
        self.expect_effects("charge", "ship", "mail")

    def test_settling_names_what_was_undone(self):
        run = self.failed(self.order(), ship=504)
        [warning] = self.call("POST", f"runs/{run}/settle", {"step": "ship", "made": True})["warnings"]
        self.assertRegex(warning["message"], f"charge.*campanile workflow retry {run}")

    def test_a_race_between_steps_with_undos_is_warned_of(self):
        steps = {"reserve": self.reserve(), "other": self.hook("other"), "go": step("reserve", "other", join="first")}
        self.assertEqual(warnings(self.put("w", workflow(steps))), ["loser_not_undone"])

    def test_a_bulk_retry_leaves_a_steps_run_to_its_workflow(self):
        self.put("ship", **self.hook("ship"))
        self.failed({"reserve": self.reserve(), "ship": step("reserve", task="ship")}, ship=400)
        self.cli("run", "retry", "--since", "1h", "--yes")
        self.assertIn("failed, retried", self.cli("run", "list"))
