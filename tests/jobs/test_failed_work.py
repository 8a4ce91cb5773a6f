"""Failed work stays until a person deals with it, or its own bounds end it."""

from datetime import UTC, datetime, timedelta

import pytest

from support.harness import BINARY, wait_for
from support.jobs import GIVE_UP, SUCCEED, JobCase


class Bounds(JobCase):
    def test_the_jobs_of_a_deleted_task_are_reported_and_can_be_cancelled(self):
        self.submit_all([{}] * 12)
        printed = self.cli("task", "delete", "mail")
        self.assertIn("at least 12 runs are live", printed)
        self.node.call("POST", f"{self.path}/runs:cancel", {"task": "mail", "max": 1})
        self.assertEqual(len(self.node.get(f"{self.path}/runs?state=pending")["items"]), 11)
        self.cli(*printed.split("`")[1].split()[1:], "--yes")
        self.assertEqual(self.node.get(f"{self.path}/runs?state=pending")["items"], [])
        self.refused("task_not_found", "POST", f"{self.path}/runs:cancel", {"task": "mail"})

    def test_changing_a_queue_says_when_it_creates_one(self):
        self.assertIn("this creates it", self.cli("queue", "set", "typo", "--pause"))
        self.assertNotIn("this creates it", self.cli("queue", "set", "typo", "--resume"))

    def test_an_eviction_is_counted_and_shown(self):
        self.use_own_node()
        self.set_quota(dead_letters=3)
        self.submit_all([{}] * 5)
        failed = [self.work(1, GIVE_UP)[0] for _ in range(5)]
        self.assertEqual(self.dead_letters(), sorted(failed[2:]))
        namespace = self.node.get(self.path)
        self.assertEqual((namespace["dead_letters"], namespace["dead_letters_evicted"]), (3, 2))
        self.assertIn("evicted", self.cli("namespace", "get", self.namespace))
        self.assertIn("evicted", self.cli("doctor"))
        self.assertRegex(self.node.get("/metrics"), r"dead_letters_evicted_total\S* 2")

    def test_bytes_are_bounded_too(self):
        self.set_quota(dead_letter_bytes=25_000)
        self.submit_all([{"payload": "x" * 10_000}] * 3)
        failed = [self.work(1, GIVE_UP)[0] for _ in range(3)]
        self.assertEqual(self.dead_letters(), sorted(failed[1:]))

    def test_a_failed_workflow_run_outlives_the_runs_after_it(self):
        workflow = {"steps": {"a": {"if": "payload.fails", "target": {"queue": {"name": "q"}}}}}
        self.put("mail", {"workflow": workflow}, retention={"runs": 0, "age": "0s"})
        failed = self.submit({"fails": True})["run"]
        self.work(1, GIVE_UP)
        self.node.wait_for_run(self.path, failed, "failed")
        succeeded = self.submit({"fails": False})["run"]

        def is_removed():
            self.submit_all([{"payload": {"fails": False}}] * 32)
            return self.node.send("GET", f"{self.path}/runs/{succeeded}")[0] == 404

        wait_for("retention", is_removed)
        self.assertEqual((self.run_of(failed)["state"], self.node.get(self.path)["dead_letters"]), ("failed", 1))

    def test_a_missed_one_time_task_is_a_dead_letter(self):
        self.use_own_node()
        fields = {"schedules": [{"delay": "1s"}], "catch_up": {"window": "0s", "grace": "1s"}, "payload": {"to": "a"}}
        due = datetime.fromisoformat(self.put("once", **fields)["next"]["due_at"])
        self.node.kill()
        wait_for("the outage", lambda: datetime.now(UTC) > due + timedelta(seconds=2))
        self.node.start(BINARY)
        (missed,) = wait_for("the dead letter", self.dead_letters)
        self.assertEqual(self.run_of(missed)["state"], "missed")
        wait_for("the log line", lambda: "missed" in self.node.log.read_text())
        self.cli("queue", "replay", "q")
        self.assertEqual([run["payload"] for run in self.take()], [{"to": "a"}])


class ByFilter(JobCase):
    def select(self, action, **selection):
        return self.node.call("POST", f"{self.path}/runs:{action}", selection)

    @pytest.mark.short
    def test_cancel(self):
        kept = self.submit(0, labels={"shop": "b"})["run"]
        runs = self.submit_all([{"labels": {"shop": "a"}}, {"labels": {"shop": "a"}, "delay": "1h"}])
        self.refused("invalid_field", "POST", f"{self.path}/runs:cancel", {})
        preview = self.select("cancel", run_labels={"shop": "a"}, dry_run=True)
        self.assertEqual((sorted(one["run"] for one in preview["runs"]), self.find("state=cancelled")), (runs, []))
        self.cli("run", "cancel", "--run-label", "shop=a", status=2)
        self.cli("run", "cancel", "--run-label", "shop=a", "--yes")
        self.assertEqual((sorted(self.find("state=cancelled")), self.find("state=pending")), (runs, [kept]))

    def test_a_retry_goes_oldest_first_and_leaves_out_its_own_retries(self):
        self.put("mail", concurrency={"key": "k", "limit": 1, "ordered": True})
        self.submit_all([{"payload": number} for number in range(5)])
        self.cli("run", "cancel", "--task", "mail", "--yes")
        payloads = []
        selection = {"task": "mail", "states": ["cancelled", "failed"], "max": 2}
        for result in (GIVE_UP, GIVE_UP, SUCCEED):
            page = self.select("retry", **selection)
            selection["page_token"] = page.get("next_page_token")
            for _ in page["runs"]:
                runs = self.take()
                payloads.append(runs[0]["payload"])
                self.finish(runs, result)
        self.assertEqual((payloads, selection["page_token"]), ([0, 1, 2, 3, 4], None))

    @pytest.mark.short
    def test_a_retry_that_is_done_twice_repeats_nothing(self):
        self.submit_all([{"payload": number} for number in range(5)])
        self.work(5, GIVE_UP)
        page = self.select("retry", task="mail", max=2)
        self.assertEqual(len(page["runs"]), 2)
        self.assertIn("retried 3", self.cli("run", "retry", "--task", "mail", "--yes"))
        self.assertEqual(self.select("retry", task="mail")["runs"], [])
        self.assertEqual(sorted(run["payload"] for run in self.claim(100)), list(range(5)))
