"""Claims with `ahead`, whose further runs wait in the worker."""

from support.case import Case
from support.harness import BINARY, DEFAULT
from support.jobs import SUCCEED, JobCase


def ids(runs):
    return [run["run"] for run in runs]


class ClaimsAhead(JobCase):
    def test_runs_ahead_need_confirm(self):
        runs = self.submit_all([{}] * 5)
        self.assertEqual(ids(self.claim(ahead=2)), runs[:1])
        self.assertEqual(ids(self.claim(ahead=2, confirm=True)), runs[1:4])

    def test_a_claim_without_a_free_slot_never_waits(self):
        self.put("mail", delivery="at_most_once")
        self.submit()
        done = [{"run": run["run"], "token": run["token"], **SUCCEED} for run in self.take()]
        waiting = self.submit()["run"]
        self.assertEqual(self.claim(0, ahead=8, confirm=True, wait="30s", completions=done), [])
        self.assertEqual([self.run_of(run)["state"] for run in (done[0]["run"], waiting)], ["succeeded", "pending"])

    def test_a_repeat_without_a_free_slot_gets_the_same_runs_and_no_others(self):
        runs = self.submit_all([{}] * 4)
        self.claim(ahead=2, confirm=True, claim_id="lost")
        self.assertEqual(ids(self.claim(0, ahead=1, claim_id="lost")), runs[:3])
        self.assertEqual(self.claim(0, ahead=1, claim_id="never-arrived"), [])

    def test_a_claim_that_its_repeat_has_overtaken_reports_its_results_and_takes_no_runs(self):
        runs = self.submit_all([{}] * 3)
        done = [{"run": run["run"], "token": run["token"], **SUCCEED} for run in self.take()]
        self.assertEqual(self.claim(0, ahead=1, claim_id="slow"), [])
        self.assertEqual(self.claim(ahead=2, confirm=True, claim_id="slow", completions=done), [])
        self.assertEqual([self.run_of(run)["state"] for run in runs], ["succeeded", "pending", "pending"])

    def test_the_numbers_are_checked(self):
        for numbers, field in [({"max": 0}, "max"), ({"max": 1, "ahead": 1000}, "ahead")]:
            claim = {"worker": "w", "queues": ["q"], "confirm": True, **numbers}
            self.assertEqual(self.refused("limit_exceeded", "POST", f"{self.path}/claims", claim)["field"], field)


class AtThePreviousLevel(Case):
    def test_a_claim_gets_no_runs_ahead(self):
        [self.node] = self.new_cluster("--max-level=19").nodes
        self.node.start(BINARY)
        self.node.wait_until_ready()
        self.put("mail")
        runs = [self.node.trigger(DEFAULT, "mail") for _ in range(3)]
        for most in (0, 1):
            claim = {"worker": "w", "queues": ["q"], "max": most, "ahead": 2, "confirm": True}
            self.assertEqual(ids(self.node.call("POST", f"{DEFAULT}/claims", claim)["runs"]), runs[:most])
