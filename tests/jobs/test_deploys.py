"""Jobs across a change of their task or their workers, and the order of a key."""

import pytest

from support.harness import wait_for
from support.jobs import GIVE_UP, SUCCEED, JobCase


class Deploys(JobCase):
    def test_buffered_jobs_survive_an_update_and_a_pause(self):
        self.put("mail", overlap="buffer_all")
        runs = self.submit_all([{"payload": number} for number in range(20)])
        self.put("mail", overlap="buffer_all", labels={"team": "b"})
        self.cli("task", "pause", "mail")
        self.assertEqual([self.work(1, SUCCEED)[0] for _ in runs], runs)

    def test_buffered_jobs_survive_a_change_of_the_overlap_policy(self):
        for overlap in ("allow", "skip", "buffer_one", "cancel_other"):
            self.put("mail", overlap="buffer_all")
            runs = self.submit_all([{}] * 4)
            self.put("mail", overlap=overlap)
            self.assertEqual([self.work(1, SUCCEED)[0] for _ in runs], runs, overlap)

    def test_an_old_worker_leaves_a_job_to_a_new_one(self):
        self.put("mail", retry={"max_attempts": 1})
        run = self.submit(1)["run"]
        self.finish(self.take(handlers="old"), {"result": "decline", "unhandled": True})
        self.assertEqual(self.claim(worker="other", handlers="old"), [])
        self.assertIn("handler", self.cli("run", "why", run))
        (claimed,) = self.take(worker="next", handlers="new")
        self.assertEqual((claimed["run"], claimed["attempt"]), (run, 1))

    @pytest.mark.short
    def test_a_job_that_kills_its_worker_dies_alone(self):
        self.put("mail", retry={"initial": "1ms", "factor": 1})
        poison, *others = self.submit_all([{}] * 4)
        generation = 0

        def all_ended():
            nonlocal generation
            generation += 1
            worker = f"w{generation}"
            runs = self.claim(8, worker, lease="1s", wait="1s")
            leases = [{"run": run["run"], "token": run["token"]} for run in runs]
            if runs:
                self.node.call("POST", f"{self.path}/heartbeats", {"worker": worker, "runs": leases})
            if poison not in [run["run"] for run in runs]:
                self.finish(runs, SUCCEED, worker)
            return not self.find("state=pending,running,retrying")

        wait_for("the jobs to end", all_ended)
        self.assertEqual((self.dead_letters(), sorted(self.find("state=succeeded"))), ([poison], others))
        self.assertIn("worker lost", self.run_of(poison)["attempts"][-1]["error"])


class Order(JobCase):
    def setUp(self):
        super().setUp()
        concurrency = {"key": "{{ payload.key }}", "limit": 1, "ordered": True}
        self.put("mail", concurrency=concurrency, retry={"initial": "1h", "max": "1h"})

    def job(self, key, **fields):
        return self.submit({"key": key}, **fields)["run"]

    @pytest.mark.short
    def test_a_retry_holds_up_only_its_key(self):
        first = self.job("a")
        second = self.job("a", priority=50)
        self.assertEqual(self.work(1, {"result": "fail", "error": "later"}), [first])
        other = self.job("b")
        self.assertEqual([run["run"] for run in self.claim(10)], [other])
        self.assertIn(first, self.cli("run", "why", second))
        self.node.call("POST", f"{self.path}/runs/{first}/retry-now")
        self.assertEqual([self.work(1, SUCCEED)[0] for _ in range(2)], [first, second])

    def test_a_dead_letter_a_cancelled_and_a_delayed_job_free_the_key(self):
        self.job("a", delay="1h")
        failed = self.job("a")
        cancelled = self.job("a")
        last = self.job("a")
        self.assertEqual(self.work(1, GIVE_UP), [failed])
        self.assertEqual(self.work(1, {"result": "release", "retry": "1h"}), [cancelled])
        self.assertEqual(self.claim(), [])
        self.cli("run", "cancel", cancelled)
        self.assertEqual(self.work(1, SUCCEED), [last])
