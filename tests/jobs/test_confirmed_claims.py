"""Claims with `confirm`, whose runs may start without a heartbeat."""

from concurrent.futures import ThreadPoolExecutor

from support.jobs import SUCCEED, JobCase


def attempts(runs):
    return [(run["run"], run["attempt"], run.get("confirmed")) for run in runs]


class ConfirmedClaims(JobCase):
    def confirmed(self, **fields):
        """Returns `confirmed` for the first attempt of a task with these fields."""
        self.put("mail", **fields)
        self.submit()
        runs = self.take(confirm=True)
        self.finish(runs, SUCCEED)
        return runs[0].get("confirmed")

    def test_a_last_attempt_is_not_confirmed(self):
        self.assertTrue(self.confirmed(retry={"max_attempts": 2}))
        self.assertIsNone(self.confirmed(retry={"max_attempts": 1}))
        self.assertIsNone(self.confirmed(delivery="at_most_once"))

    def test_a_run_with_a_deadline_is_not_confirmed(self):
        self.assertIsNone(self.confirmed(deadline="1h"))
        self.assertIsNone(self.confirmed(start_by="1h"))

    def test_a_lost_response_costs_only_the_first_attempt(self):
        run = self.submit()["run"]
        self.claim(confirm=True, lease="1s")
        self.assertEqual(attempts(self.take(confirm=True)), [(run, 2, None)])

    def test_a_repeat_gets_the_same_run_and_declining_it_costs_nothing(self):
        run, _ = self.submit_all([{}] * 2)
        first, again = (self.claim(confirm=True, claim_id="same") for _ in range(2))
        self.assertEqual(attempts(first + again), [(run, 1, True)] * 2)
        self.assertEqual(again[0]["token"], first[0]["token"])
        self.assertEqual(attempts(self.claim(claim_id="same")), [(run, 1, None)])
        self.finish(first, {"result": "decline"})
        self.assertEqual(attempts(self.claim()), [(run, 1, None)])

    def test_completions_take_effect_while_the_claim_waits(self):
        done = self.submit()["run"]
        completions = [{"run": done, "token": self.take(confirm=True)[0]["token"], **SUCCEED}]
        request = {"worker": "w", "queues": ["q"], "wait": "30s", "confirm": True, "completions": completions}
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(self.node.call, "POST", f"{self.path}/claims", request)
            self.node.wait_for_run(self.path, done, "succeeded")
            run = self.submit()["run"]
            answer = waiting.result()
        self.assertEqual(attempts(answer["runs"]), [(run, 1, True)])
        self.assertEqual([(item["run"], item["status"]) for item in answer["completions"]], [(done, 200)])

    def test_a_waiting_claim_survives_jobs_that_start_no_run(self):
        """It follows each of them into the log, and must come back to wait."""
        self.submit(key="same")
        (first,) = self.take(confirm=True)
        completions = [{"run": first["run"], "token": first["token"], **SUCCEED}]
        request = {"worker": "w", "queues": ["q"], "wait": "30s", "confirm": True, "completions": completions}
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(self.node.call, "POST", f"{self.path}/claims", request)
            self.node.wait_for_run(self.path, first["run"], "succeeded")
            self.assertEqual([self.submit(key="same")["run"] for _ in range(3)], [first["run"]] * 3)
            run = self.submit()["run"]
            self.assertEqual(attempts(waiting.result()["runs"]), [(run, 1, True)])
