"""Accepted work runs once, whatever happens to its task, its keys or its limits."""

import signal
from datetime import UTC, datetime

import pytest

from support.case import QUEUE, warnings
from support.harness import Receiver, unique, wait_for
from support.jobs import GIVE_UP, SUCCEED, JobCase

HOST_LIMIT = {"key": "host", "limit": 2}
OTHER_QUEUE = {"queue": {"name": "other"}}


def payloads(runs):
    return [run["payload"] for run in runs]


class Keys(JobCase):
    def trigger(self, task, payload):
        return self.call("POST", f"tasks/{task}/trigger", {"payload": payload})

    @pytest.mark.short
    def test_two_tasks_with_one_dedup_key_both_run(self):
        for name in ("receipt", "ship"):
            self.put(name, dedup={"key": "order-{{ payload.id }}", "ttl": "10m"})
        receipt = self.trigger("receipt", {"id": 7})
        ship = self.trigger("ship", {"id": 7})
        again = self.trigger("ship", {"id": 7})
        self.assertCountEqual([run["run"] for run in self.take(2)], [receipt["run"], ship["run"]])
        self.assertEqual((again["run"], again["deduplicated"], again["state"]), (ship["run"], True, "pending"))
        self.assertIn("dedup key was taken: 1", self.cli("task", "why", "ship"))

    def test_a_repeated_key_tells_the_state_of_its_run(self):
        trigger = ("task", "trigger", "mail", "--delay", "1h", "--idempotency-key", "k")
        self.assertNotIn("no new run", self.cli(*trigger))
        (run,) = self.find("task=mail")
        self.call("POST", f"runs/{run}/cancel")
        printed = self.cli(*trigger)
        self.assertIn("same idempotency key, and has ended (cancelled)", printed)
        self.assertNotIn("due at", printed)

    def test_a_key_with_another_delay_names_the_job_that_stands(self):
        key = {"idempotency-key": unique()}
        run = self.submit(headers=key, delay="60s")["run"]
        problem = self.refused("idempotency_mismatch", "POST", self.trigger_path, {"delay": "59s"}, key)
        self.assertIn(f"run {run}, stands", problem["detail"])

    def test_cancelling_by_a_label_that_only_runs_have_is_refused(self):
        self.submit(labels={"order": "8812"}, delay="1h")
        problem = self.refused("invalid_field", "POST", f"{self.path}/runs:cancel", {"labels": {"order": "8812"}})
        self.assertIn("run_labels", problem["detail"])


class Edits(JobCase):
    def test_remaining_counts_across_an_edit(self):
        self.put("five", schedules=[{"every": "1s"}], remaining=5, overlap="allow")
        self.work(3, SUCCEED)
        self.put("five", schedules=[{"every": "2s"}], remaining=5, overlap="allow")
        wait_for("the last fire", lambda: self.get("tasks/five")["state"] == "finished")
        self.assertEqual(len(self.runs("five")), 5)

    def test_buffered_runs_outlast_an_edit_and_a_pause(self):
        fields = {"schedules": [{"every": "1s"}], "overlap": "buffer_all"}
        self.put("report", **fields)
        first = self.take()
        wait_for("buffered runs", lambda: len(self.runs("report")) >= 3)
        self.put("report", description="edited", **fields)
        self.call("POST", "tasks/report/pause")
        self.finish(first, SUCCEED)
        self.assertEqual(self.claim(), [])
        held = self.find("state=pending")
        self.assertIn("waits for the resume", self.get(f"runs/{held[0]}/why")["detail"])
        self.call("POST", "tasks/report/resume")
        self.assertCountEqual([self.work(1, SUCCEED)[0] for _ in held], held)
        self.assertEqual(self.find("state=cancelled"), [])

    def test_a_queue_stays_paused_when_its_limit_changes(self):
        self.call("PUT", "queues/q", {"paused": True})
        self.call("PUT", "queues/q", {"concurrency": 3})
        self.submit(1)
        self.assertEqual(self.claim(), [])
        self.call("PUT", "queues/q", {"concurrency": 3, "paused": False})
        self.assertEqual(payloads(self.take()), [1])

    def test_a_task_with_dead_letters_is_deleted_only_with_its_runs(self):
        self.submit(1)
        failed = self.work(1, GIVE_UP)
        self.assertIn("dead letter", self.refused("run_live", "DELETE", f"{self.path}/tasks/mail")["detail"])
        self.assertEqual(self.dead_letters(), failed)
        self.call("DELETE", "tasks/mail?runs=cancel")
        self.refused("task_not_found", "GET", f"{self.path}/tasks/mail")

    def test_a_job_that_fails_after_its_task_was_deleted_can_be_replayed(self):
        self.submit(1)
        self.call("DELETE", "tasks/mail")
        failed = self.work(1, GIVE_UP)
        self.assertEqual(self.dead_letters(), failed)
        self.refused("queue_not_empty", "DELETE", f"{self.path}/queues/q")
        self.cli("queue", "replay", "q")
        self.assertEqual(payloads(self.take()), [1])

    def test_pruning_pauses_a_task_with_dead_letters(self):
        def apply(name):
            text = f"name: {name}\ntarget: {{queue: {{name: q}}}}\n"
            return self.cli("apply", "-f", "-", "--set", "shop", "--prune", "--force", stdin=text)

        apply("old")
        self.node.trigger(self.path, "old")
        self.work(1, GIVE_UP)
        self.assertIn("dead letter", apply("new"))
        self.assertEqual(self.get("tasks/old")["state"], "paused")
        self.cli("queue", "replay", "q")
        self.work(1, SUCCEED)
        apply("new")
        self.refused("task_not_found", "GET", f"{self.path}/tasks/old")

    def test_a_deleted_successor_becomes_failed_work(self):
        self.put("next", OTHER_QUEUE)
        self.put("mail", on_success="next")
        self.call("DELETE", "tasks/next")
        self.submit(1)
        self.work(1, SUCCEED)
        (failed,) = wait_for("the failed run", lambda: self.find("state=failed"))
        self.put("next")
        self.cli("run", "retry", failed)
        (lease,) = self.take()
        self.assertEqual((lease["task"], lease["payload"]["payload"]), ("next", 1))

    def test_a_410_for_one_url_does_not_pause_the_task(self):
        receiver = self.enterContext(Receiver(lambda request: (410 if "gone" in request.path else 200, b"", {})))
        self.put("mail", {"http": {"url": receiver.url + "/push/{{ payload }}", "templates": True}})
        self.node.wait_for_run(self.path, self.submit("gone")["run"], "failed")
        self.assertEqual(self.get("tasks/mail")["state"], "active")


class Deletions(JobCase):
    def webhooks(self, count):
        """Creates tasks with a job each. Two jobs hold the permits, and the others wait. Returns the receiver."""
        receiver = self.enterContext(Receiver())
        self.put("mail", concurrency=HOST_LIMIT, labels={"a": "b"})
        self.submit_all([{}] * 2)
        self.take(2)
        task = {"target": {"http": {"url": receiver.url}}, "concurrency": HOST_LIMIT, "labels": {"a": "b"}}
        self.send_batch("tasks", [{"name": f"hook-{number}", **task} for number in range(count)])
        for number in range(count):
            self.node.trigger(self.path, f"hook-{number}")
        return receiver

    def test_deleting_a_namespace_sends_no_webhook(self):
        receiver = self.webhooks(60)
        self.node.call("DELETE", f"{self.path}?force=true")
        self.assertEqual(receiver.requests, [])

    def test_deleting_tasks_by_label_sends_no_webhook(self):
        receiver = self.webhooks(60)
        self.assertIn("deleted 61 of 61", self.cli("task", "delete", "--label", "a=b", "--cancel-runs", "--yes"))
        self.assertEqual((receiver.requests, self.find("state=pending")), ([], []))


class Turns(JobCase):
    def test_jobs_wait_for_each_other_under_skip(self):
        self.put("mail", overlap="skip")
        self.submit_all([{"payload": 1}, {"payload": 2}])
        first = self.claim(2)
        self.assertEqual(payloads(first), [1])
        self.finish(first, SUCCEED)
        self.assertEqual(payloads(self.take()), [2])

    def test_a_cancelled_run_holds_its_key_until_it_has_stopped(self):
        self.put("mail", concurrency={"key": "k", "limit": 1, "ordered": True})
        first, _ = self.submit_all([{"payload": 1}, {"payload": 2}])
        held = self.take()
        self.call("POST", f"runs/{first}/cancel")
        self.assertEqual(self.claim(), [])
        self.finish(held, {"result": "release"})
        self.assertEqual((self.run_of(first)["state"], payloads(self.take())), ("cancelled", [2]))

    def test_a_cancelled_workflow_or_fan_out_keeps_its_turn_until_its_worker_has_stopped(self):
        workflow = {"workflow": {"steps": {"a": {"target": QUEUE}}}}
        for name, target, fields, count in (("flow", workflow, {}, 1), ("fan", QUEUE, {"shards": 2}, 2)):
            with self.subTest(name):
                self.put(name, target, overlap="buffer_all", **fields)
                first = self.node.trigger(self.path, name)
                second = self.node.trigger(self.path, name)
                held = self.take(count)
                self.call("POST", f"runs/{first}/cancel")
                self.assertEqual((self.claim(), self.run_of(second)["state"]), ([], "pending"))
                self.finish(held, {"result": "release"})
                self.node.wait_for_run(self.path, first, "cancelled")
                self.work(count, SUCCEED)
                self.node.wait_for_run(self.path, second, "succeeded")

    def test_fair_keys_take_turns_at_a_limit(self):
        self.put("mail", {"queue": {"name": "q", "fair_key": "{{ payload }}"}}, concurrency={"key": "k", "limit": 1})
        self.submit_all([{"payload": "large"}] * 20 + [{"payload": "small"}])
        order = [self.run_of(self.work(1, SUCCEED)[0])["payload"] for _ in range(4)]
        self.assertIn("small", order)

    def test_a_successor_has_the_labels_of_its_run(self):
        self.put("next")
        self.put("mail", on_success="next")
        self.submit(labels={"tenant": "acme"})
        self.work(1, SUCCEED)
        (lease,) = self.take()
        self.assertEqual((lease["task"], self.run_of(lease["run"])["labels"]), ("next", {"tenant": "acme"}))

    def test_a_cancel_by_label_spares_the_successors_of_cancelled_runs(self):
        self.put("clean-up")
        self.put("mail", on_end="clean-up")
        self.submit_all([{"labels": {"tenant": "acme"}}] * 3)
        for _ in range(2):
            self.cli("run", "cancel", "--run-label", "tenant=acme", "--yes")
        self.assertEqual([lease["task"] for lease in self.take(3)], ["clean-up"] * 3)

    def test_a_node_does_not_count_its_own_stop_against_a_worker(self):
        self.use_own_node()
        self.submit(1)
        held = self.take(lease="4s")
        self.call("POST", "heartbeats", {"worker": "w", "runs": [{"run": held[0]["run"], "token": held[0]["token"]}]})
        self.put("clock", OTHER_QUEUE, schedules=[{"delay": "6s"}])
        due = datetime.fromisoformat(self.get("tasks/clock")["next"]["due_at"])
        self.node.process.send_signal(signal.SIGSTOP)
        wait_for("the lease's end", lambda: datetime.now(UTC) > due)
        self.node.process.send_signal(signal.SIGCONT)
        wait_for("the scheduler", lambda: self.runs("clock"))
        self.finish(held, SUCCEED)
        run = self.run_of(held[0]["run"])
        self.assertEqual((run["state"], run["attempt"]), ("succeeded", 1))


class Retries(JobCase):
    def test_a_retry_by_filter_repeats_only_the_failed_shard(self):
        self.put("mail", shards=3)
        run = self.submit(1)["run"]
        parts = self.take(3)
        self.finish(parts[:2], SUCCEED)
        self.finish(parts[2:], GIVE_UP)
        self.node.wait_for_run(self.path, run, "failed")
        self.cli("run", "retry", "--task", "mail", "--yes")
        again = self.take()
        self.assertEqual((again[0]["part"]["index"], self.claim(3)), (parts[2]["part"]["index"], []))
        self.finish(again, SUCCEED)
        self.node.wait_for_run(self.path, self.run_of(run)["retried_as"], "succeeded")

    def test_a_retry_with_another_number_of_shards_is_refused(self):
        self.put("mail", shards=2)
        run = self.submit(1)["run"]
        self.work(1, SUCCEED)
        self.work(1, GIVE_UP)
        self.node.wait_for_run(self.path, run, "failed")
        self.put("mail", shards=3)
        self.refused("retry_refused", "POST", f"{self.path}/runs/{run}/retry")

    def test_a_retry_has_the_payload_that_the_run_had(self):
        self.put("mail", payload="old")
        run = self.submit()["run"]
        self.work(1, GIVE_UP)
        self.assertEqual(warnings(self.put("mail", payload="new")), [])
        self.cli("run", "retry", run)
        self.assertEqual(payloads(self.take()), ["old"])
