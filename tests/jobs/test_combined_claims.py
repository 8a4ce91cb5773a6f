"""Claims that carry completions and heartbeats, and short batches of jobs."""

import http.client

from support.harness import DEADLINE_SECONDS, HOST, wait_for
from support.jobs import SUCCEED, JobCase


def lease(run, **fields):
    return {"run": run["run"], "token": run["token"], **fields}


class CombinedClaims(JobCase):
    def request(self, **fields):
        return {"worker": "w", "claim_id": "combined", "queues": ["q"], "lease": "5m", "wait": "30s", **fields}

    def test_one_call_completes_confirms_and_claims_and_is_safe_to_repeat(self):
        runs = self.submit_all([{}] * 4)
        done, held = self.take(2)
        request = self.request(completions=[lease(done, **SUCCEED, output=7)], heartbeats=[lease(held)])
        for _ in range(2):
            answer = self.call("POST", "claims", request)
            self.assertEqual([run["run"] for run in answer["runs"]], [runs[2]])
            self.assertEqual([(item["run"], item["status"]) for item in answer["completions"]], [(runs[0], 200)])
            self.assertEqual([(item["run"], item["state"]) for item in answer["heartbeats"]], [(runs[1], "ok")])
        states = [self.run_of(run)["state"] for run in runs]
        self.assertEqual((states, self.run_of(runs[0])["output"]), (["succeeded", "running", "running", "pending"], 7))

    def test_a_stale_completion_fails_alone(self):
        runs = self.submit_all([{}] * 3)
        stale, done = self.take(2)
        completions = [lease(stale, **SUCCEED) | {"token": 1}, lease(done, **SUCCEED)]
        answer = self.call("POST", "claims", self.request(completions=completions))
        self.assertEqual([item.get("code") for item in answer["completions"]], ["lease_lost", None])
        self.assertEqual([run["run"] for run in answer["runs"]], [runs[2]])

    def test_a_result_is_stored_although_the_claim_is_refused(self):
        run = self.submit()["run"]
        request = self.request(queues=["missing"], completions=[lease(self.take()[0], **SUCCEED)])
        self.refused("queue_not_found", "POST", f"{self.path}/claims", request)
        self.assertEqual(self.run_of(run)["state"], "succeeded")

    def test_an_ordinary_claim_has_no_new_fields(self):
        self.assertEqual(set(self.call("POST", "claims", self.request(wait="0s"))), {"runs", "beat_within"})


class ShortBatches(JobCase):
    def occupy_a_slot(self):
        """Begins a long batch whose body never comes."""
        connection = http.client.HTTPConnection(HOST, self.node.port, timeout=DEADLINE_SECONDS)
        self.addCleanup(connection.close)
        connection.putrequest("POST", f"{self.trigger_path}:batch")
        connection.putheader("authorization", f"Bearer {self.token}")
        connection.putheader("content-length", str((1 << 20) + 1))
        connection.endheaders()

    def test_they_are_accepted_while_long_batches_hold_every_slot(self):
        def is_full():
            self.occupy_a_slot()
            return self.batch([{}] * 129)[1][0].get("code") == "overloaded"

        for _ in range(23):
            self.occupy_a_slot()
        wait_for("a long batch to be refused", is_full)
        self.assertEqual(len(self.submit_all([{}] * 128)), 128)
