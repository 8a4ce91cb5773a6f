"""Options of a trigger, batches, idempotency keys, and waiting for a result."""

from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest

from support.harness import wait_for
from support.jobs import GIVE_UP, SUCCEED, JobCase


class Options(JobCase):
    @pytest.mark.short
    def test_priority_and_labels(self):
        low = self.submit(1, labels={"order": "1"})["run"]
        high = self.submit(2, priority=10, labels={"order": "2", "shop": "a=b"})["run"]
        self.assertEqual(self.find("run_label=order=1"), [low])
        self.assertEqual(self.find("run_label=order=2&run_label=shop=a%3Db&task=mail"), [high])
        self.assertEqual(self.find("run_label=order=1&run_label=shop=a%3Db"), [])
        self.assertEqual(self.work(1, GIVE_UP), [high])
        retry = self.run_of(self.node.call("POST", f"{self.path}/runs/{high}/retry")["run"])
        self.assertEqual((retry["priority"], retry["labels"]["order"]), (10, "2"))

    @pytest.mark.short
    def test_bad_options_store_nothing(self):
        cases = [
            ({"delay": "1m", "at": "2030-01-01T00:00:00Z"}, "invalid_field"),
            ({"delay": "400d"}, "limit_exceeded"),
            ({"priority": 101}, "limit_exceeded"),
            ({"labels": {"a=b": "c"}}, "invalid_field"),
            ({"dleay": "1m"}, "unknown_field"),
        ]
        for body, code in cases:
            self.refused(code, "POST", self.trigger_path, body)
        self.refused("limit_exceeded", "POST", f"{self.trigger_path}?wait=61s", {})
        self.refused(
            "limit_exceeded", "POST", self.trigger_path, {}, {"idempotency-key": "k", "idempotency-ttl": "31d"}
        )
        self.assertEqual(self.find(""), [])

    def test_a_long_key_outlives_its_run_and_has_a_quota_of_its_own(self):
        self.put("mail", retention={"runs": 0, "age": "0s"})
        self.set_quota(long_idempotency_keys=1)
        headers = {"idempotency-key": "order-1", "idempotency-ttl": "30d"}
        first = self.submit(1, headers)["run"]
        self.work(1, SUCCEED)
        self.refused("quota_exceeded", "POST", self.trigger_path, {}, {**headers, "idempotency-key": "order-2"})
        self.submit_all([{"key": str(number)} for number in range(70)])
        self.work(70, SUCCEED)
        wait_for("retention", lambda: self.node.send("GET", f"{self.path}/runs/{first}")[0] == 404)
        self.assertEqual(self.submit(1, headers)["run"], first)
        self.assertEqual(self.node.call("POST", f"{self.trigger_path}?wait=30s", {"payload": 1}, headers)["run"], first)
        self.assertEqual(self.claim(), [])

    def test_a_stack_trace_is_kept(self):
        self.submit(1)
        (run,) = self.work(1, {**GIVE_UP, "stack": "Traceback\n  line 3"})
        self.assertEqual(self.run_of(run)["stack"], "Traceback\n  line 3")
        self.assertIn("line 3", self.cli("run", "get", run))

    def test_a_time_without_an_offset_is_in_the_zone_of_its_task(self):
        self.put("mail", schedules=[{"cron": "0 8 29 2 *", "time_zone": "Europe/Berlin"}])
        day = f"{datetime.now(UTC).year + 1}-01-01"
        self.cli("task", "trigger", "mail", "--at", f"{day}T09:00")
        (run,) = self.find("delayed=true")
        self.assertEqual(self.run_of(run)["due_at"], f"{day}T08:00:00.000Z")
        self.cli("run", "reschedule", run, "--at", f"{day}T08:00")
        self.assertEqual(self.run_of(run)["due_at"], f"{day}T07:00:00.000Z")

    @pytest.mark.short
    def test_the_command_line(self):
        self.cli("task", "update", "mail", "--description", "Sends a receipt")
        self.assertIn("Sends a receipt", self.cli("task", "get", "mail"))
        self.cli("task", "trigger", "mail", "--payload", "1", "--delay", "1h", "--run-label", "a=b", "--priority", "5")
        (run,) = self.find("delayed=true&run_label=a=b")
        self.assertIn(run, self.cli("run", "list", "--delayed", "--run-label", "a=b"))
        self.cli("run", "reschedule", run, "--at", "now")
        self.work(1, {**SUCCEED, "output": "sent"})
        self.assertIn("sent", self.cli("run", "get", run, "--wait", "1m"))
        submit = ("task", "trigger", "mail", "--file", "-")
        self.assertIn("-:2: ", self.cli(*submit, stdin='{"payload": 1}\n{"delay": 3}\n', status=1))
        self.cli(*submit, stdin='\ufeff{"payload": 2}\r\n\r\n{"payload": 3}')
        self.assertEqual([run["payload"] for run in self.claim(5)], [2, 3])


class Batches(JobCase):
    @pytest.mark.short
    def test_a_bad_line_fails_alone(self):
        status, answers = self.batch(
            [{"payload": 1}, "{not json", "", {"delay": "1h"}, {"priority": 999}, {"payload": 2}]
        )
        self.assertEqual(status, 200)
        self.assertEqual(
            [(one["line"], one["status"] == 202) for one in answers],
            [(1, True), (2, False), (4, True), (5, False), (6, True)],
        )
        self.assertEqual([run["payload"] for run in self.claim(10)], [1, 2])
        self.assertEqual(self.find("delayed=true"), [answers[2]["job"]["run"]])

    @pytest.mark.short
    def test_a_repeated_batch_adds_nothing(self):
        lines = [{"payload": 1, "key": "a"}, {"payload": 2}, {"payload": 2}]
        headers = {"idempotency-key": "batch"}
        _, first = self.batch(lines, headers)
        repeated = [{**line, "job": {**line["job"], "repeated": True, "state": "pending"}} for line in first]
        self.assertEqual(self.batch(lines, headers), (200, repeated))
        self.assertEqual(self.submit(1, {"idempotency-key": "a"}), repeated[0]["job"])
        self.assertEqual(len(self.find("")), 3)

    def test_a_batch_has_a_limit_and_keeps_its_order(self):
        self.assertGreaterEqual(self.batch([{}] * 10_001)[0], 400)
        self.assertEqual(self.find(""), [])
        runs = self.submit_all([{"payload": number} for number in range(150)])
        self.assertEqual(self.work(150, SUCCEED), runs)

    @pytest.mark.long
    def test_the_largest_batch_keeps_its_order(self):
        runs = self.submit_all([{"payload": number} for number in range(10_000)])
        self.assertEqual(len(set(runs)), 10_000)
        self.assertEqual(self.work(600, SUCCEED), runs[:600])


class Waiting(JobCase):
    def in_background(self, *request):
        return self.enterContext(ThreadPoolExecutor(1)).submit(self.node.send, *request)

    @pytest.mark.short
    def test_a_repeated_key_waits_on_the_same_run(self):
        request = ("POST", f"{self.trigger_path}?wait=60s", {"payload": 1}, {"idempotency-key": "k"})
        waits = [self.in_background(*request) for _ in range(2)]
        (run,) = self.take()
        waits.append(self.in_background("GET", f"{self.path}/runs/{run['run']}?wait=60s"))
        self.finish([run], {**SUCCEED, "output": {"id": 7}})
        answers = [wait.result()[1] for wait in waits]
        self.assertEqual([(one["state"], one["output"]) for one in answers], [("succeeded", {"id": 7})] * 3)
        self.assertEqual(self.find(""), [run["run"]])

    def test_a_wait_ends_with_the_current_state_or_the_error(self):
        self.assertEqual(self.node.call("POST", f"{self.trigger_path}?wait=50ms", {"delay": "1h"})["state"], "pending")
        wait = self.in_background("POST", f"{self.trigger_path}?wait=60s", {})
        self.work(1, GIVE_UP)
        status, answer = wait.result()
        self.assertEqual((status, answer["state"], answer["error"]), (202, "failed", "boom"))

    def test_the_output_needs_the_read_permission(self):
        self.node.call("PUT", "/v1/roles/runner", {"rights": ["run"]})
        grants = [{"role": "runner", "namespace": self.namespace}]
        token = self.node.call("POST", "/v1/tokens", {"name": "shop", "grants": grants})["secret"]
        wait = self.in_background("POST", f"{self.trigger_path}?wait=60s", {}, {"authorization": f"Bearer {token}"})
        self.work(1, {**SUCCEED, "output": "private"})
        _, answer = wait.result()
        self.assertEqual((answer["state"], answer.get("output")), ("succeeded", None))

    def test_a_shutdown_answers_with_the_id(self):
        self.use_own_node()
        wait = self.in_background("POST", f"{self.trigger_path}?wait=60s", {})
        (run,) = wait_for("the job", lambda: self.find(""))
        self.node.stop()
        status, answer = wait.result()
        self.assertEqual((status, answer["run"]), (202, run))
