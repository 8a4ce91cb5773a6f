"""A delayed job holds up nothing, can be changed, and starts however late."""

from datetime import UTC, datetime, timedelta

import pytest

from support.harness import BINARY, HOST, wait_for
from support.jobs import SUCCEED, JobCase


class Delayed(JobCase):
    def make_due(self, run):
        self.node.call("POST", f"{self.path}/runs/{run}/reschedule", {"delay": "0s"})

    def stay_down_past(self, job):
        self.node.kill()
        late = datetime.fromisoformat(job["due_at"]) + timedelta(seconds=2)
        wait_for("the outage", lambda: datetime.now(UTC) > late)
        self.node.start(BINARY)

    @pytest.mark.short
    def test_it_is_pending_listed_and_explained(self):
        at = (datetime.now(UTC) + timedelta(days=300)).isoformat()
        first, second = (self.submit(number, at=at) for number in range(2))
        self.assertNotEqual(first["occurrence_id"], second["occurrence_id"])
        run = self.run_of(first["run"])
        self.assertEqual((run["state"], run["delayed"], run["due_at"]), ("pending", True, first["due_at"]))
        self.assertEqual({run["id"] for run in self.runs("mail")}, {first["run"], second["run"]})
        self.assertEqual(len(self.find("state=pending")), 2)
        self.assertIn(first["due_at"], self.cli("run", "why", first["run"]))
        self.assertEqual(self.claim(), [])

    def test_it_keeps_its_ids_and_runs_under_the_version_of_its_due_time(self):
        job = self.submit({"to": "a"}, delay="1h")
        self.put("mail", timeout="77s")
        self.make_due(job["run"])
        (claimed,) = self.take()
        run = self.run_of(job["run"])
        self.assertEqual((claimed["run"], claimed["payload"]), (job["run"], {"to": "a"}))
        self.assertEqual((run["occurrence_id"], run["version"]), (job["occurrence_id"], 2))
        self.refused("run_live", "POST", f"{self.path}/runs/{job['run']}/reschedule", {"delay": "1h"})

    @pytest.mark.short
    def test_it_can_be_cancelled_and_a_retry_keeps_its_due_time(self):
        job = self.submit(1, delay="1h")
        run = job["run"]
        self.cli("run", "cancel", run)
        self.assertEqual((self.run_of(run)["state"], self.node.get(self.path).get("delayed_runs")), ("cancelled", None))
        for _ in range(2):
            self.cli("run", "retry", "--task", "mail", "--state", "cancelled", "--yes")
        (again,) = self.find("delayed=true")
        self.assertEqual((self.run_of(again)["due_at"], self.claim(5)), (job["due_at"], []))
        self.make_due(again)
        self.assertEqual([run["payload"] for run in self.take()], [1])

    def test_under_replace_only_the_last_of_a_burst_runs(self):
        self.put("mail", dedup={"key": "k", "ttl": "1h", "mode": "replace"})
        runs = [self.submit(number, delay="1h")["run"] for number in range(3)]
        self.assertEqual([self.run_of(run)["state"] for run in runs], ["cancelled", "cancelled", "pending"])
        self.make_due(runs[2])
        self.assertEqual([run["payload"] for run in self.take()], [2])

    def test_order_and_deadline_count_from_the_due_time(self):
        self.put("mail", overlap="buffer_all", deadline="1m", start_by="1m")
        later = self.submit("later", delay="1h")["run"]
        now = [self.submit(number)["run"] for number in range(2)]
        self.make_due(later)
        self.assertEqual([self.work(1, SUCCEED)[0] for _ in range(3)], [*now, later])

    @pytest.mark.short
    def test_it_starts_after_an_outage_longer_than_the_catch_up_window(self):
        self.put("mail", catch_up={"window": "0s", "grace": "1s"})
        job = self.submit(1, delay="1s")
        self.stay_down_past(job)
        self.assertEqual(self.work(1, SUCCEED), [job["run"]])

    def test_an_outage_costs_it_no_attempt(self):
        live = f"http://{HOST}:{self.node.port}/livez"
        self.put("mail", target={"http": {"url": live, "method": "GET"}}, delivery="at_most_once")
        job = self.submit(delay="1s")
        self.stay_down_past(job)
        run = self.node.get(f"{self.path}/runs/{job['run']}?wait=20s")
        self.assertEqual((run["state"], run["attempt"]), ("succeeded", 1))

    def test_it_has_a_quota_of_its_own_and_starts_when_that_of_live_runs_is_full(self):
        self.set_quota(delayed_runs=1, live_runs=1)
        delayed = self.submit(1, delay="1h")["run"]
        self.refused("quota_exceeded", "POST", self.trigger_path, {"delay": "1h"})
        now = self.submit(2)["run"]
        self.make_due(delayed)
        self.assertEqual([self.work(1, SUCCEED)[0] for _ in range(2)], [now, delayed])

    def test_several_with_one_due_time_all_run_once(self):
        self.run_with_one_due_time(10)

    @pytest.mark.long
    def test_many_with_one_due_time_all_run_once(self):
        self.run_with_one_due_time(300)

    def run_with_one_due_time(self, count):
        self.put("mail", overlap="buffer_all")
        runs = self.submit_all([{"payload": number, "delay": "1s"} for number in range(count)])
        self.assertEqual([self.work(1, SUCCEED)[0] for _ in runs], runs)

    def test_deleting_its_task_needs_a_decision(self):
        run = self.submit(1, delay="1h")["run"]
        status, problem = self.node.send("DELETE", f"{self.path}/tasks/mail")
        self.assertEqual(status, 409, problem)
        self.node.call("DELETE", f"{self.path}/tasks/mail?runs=cancel")
        self.assertEqual(self.run_of(run)["state"], "cancelled")
