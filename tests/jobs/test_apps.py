"""What the node does for an application across its deploys."""

import json

from support.case import warnings
from support.harness import wait_for
from support.jobs import SUCCEED, JobCase

NEW_QUEUE = {"queue": {"name": "new"}}


class Lists(JobCase):
    def send(self, payloads, key="news"):
        _, lines = self.batch([{"payload": payload} for payload in payloads], {"idempotency-key": key})
        return [line["job"]["run"] if "job" in line else line["error"]["code"] for line in lines]

    def test_a_job_that_has_moved_gets_its_first_run(self):
        b, c = self.send("bc")
        self.assertEqual(self.send("abc"), ["idempotency_mismatch", b, c])
        self.assertEqual(self.send("cc"), [c, "idempotency_mismatch"])
        self.assertEqual(self.send("cbab")[:2], [c, b])
        self.assertEqual([run["payload"] for run in self.claim(9)], list("bcab"))

    def test_a_list_for_another_task_gets_neither_new_runs_nor_the_first_ones(self):
        self.put("sms")
        for task, lines, status in (("mail", '{"payload": 2}', 0), ("sms", '{"payload": 1}\n{"payload": 2}', 1)):
            self.cli("task", "trigger", task, "--file", "-", "--idempotency-key", "k", stdin=lines, status=status)
        self.assertEqual([run["task"] for run in self.claim(9)], ["mail"])

    def test_a_key_with_another_body_names_the_run_that_stands(self):
        headers = {"idempotency-key": "k"}
        first = self.submit({"a": 1, "b": 2}, headers)["run"]
        problem = self.refused("idempotency_mismatch", "POST", self.trigger_path, {"payload": {"a": 2}}, headers)
        self.assertIn(f"run {first}, stands", problem["detail"])
        self.assertEqual(self.find(""), [first])

    def test_several_jobs_in_one_line_get_advice(self):
        _, answers = self.batch(['{"payload": 1}{"payload": 2}', '[{"payload": 1}]', "{not json"])
        advice = "one job per line, with curl by --data-binary"
        self.assertEqual([advice in one["error"]["detail"] for one in answers], [True, True, False], answers)
        self.assertEqual(self.find(""), [])

    def test_the_command_line_knows_jobs_that_have_moved(self):
        for payloads, status in (("bc", 0), ("abc", 1)):
            lines = "\n".join(json.dumps({"payload": payload}) for payload in payloads)
            self.cli("task", "trigger", "mail", "--file", "-", "--idempotency-key", "k", stdin=lines, status=status)
        self.assertEqual([run["payload"] for run in self.claim(9)], list("bc"))


class Deploys(JobCase):
    def test_runs_in_an_old_queue_are_reported_and_can_be_moved(self):
        ordered = {"concurrency": {"key": "k", "limit": 1, "ordered": True}}
        self.put("mail", **ordered)
        runs = self.submit_all([{}] * 4)
        held = self.take()
        for _ in ("updated", "unchanged"):
            found = {one["code"]: one["message"] for one in self.put("mail", NEW_QUEUE, **ordered)["warnings"]}
            self.assertIn('"q" has 4 live runs', found["runs_in_old_queue"])
        runs += self.submit_all([{}])
        self.assertIn("moved 3 of 4", self.cli("run", "move", "--task", "mail", "--yes", status=1))
        self.finish(held, {"result": "release"})
        self.assertIn("moved 1 of 1", self.cli("run", "move", "--task", "mail", "--yes"))
        self.assertEqual(warnings(self.put("mail", NEW_QUEUE, **ordered)), [])
        for run in runs:
            held = self.take(queues=["new"])
            self.assertEqual(held[0]["run"], run)
            self.finish(held, SUCCEED)

    def test_an_app_cannot_enqueue_for_another_apps_task(self):
        self.put("mail", labels={"campanile/app-name": "shop"})
        self.refused("invalid_field", "POST", self.trigger_path, {}, {"campanile-app": "billing"})
        self.assertEqual([self.submit(headers={"campanile-app": "shop"})["run"]], self.find("task=mail"))

    def test_a_claim_has_the_labels_and_the_limits_of_its_attempt(self):
        self.put("mail", timeout="2m", retry={"max_attempts": 2, "initial": "1ms"})
        self.submit(labels={"tenant": "a"})
        [first] = self.claim(grace="9s")
        self.assertEqual((first["labels"], first["times_out_in"][:2]), ({"tenant": "a"}, "2m"))
        self.finish([first], {"result": "fail"})
        self.assertEqual([run.get("last_attempt") for run in (first, *self.take())], [None, True])

    def test_a_refusal_expires(self):
        self.put("mail", retry={"max_attempts": 1})
        self.claim(worker="busy")
        wait_for("the other worker", lambda: self.node.get(f"{self.path}/workers")["items"])
        run = self.submit()["run"]
        self.finish(self.take(), {"result": "fail", "error": "no sms", "unreadable": True})
        self.assertIn("1 worker cannot read", self.node.get(f"{self.path}/runs/{run}/why")["detail"])
        self.node.call("POST", f"{self.path}/workers/busy/drain")
        self.finish(self.take(), {"result": "fail", "error": "no sms", "unreadable": True})
        self.assertEqual([attempt["error"] for attempt in self.run_of(run)["attempts"]], ["no sms"])

    def test_demand_is_capped_by_pause_concurrency_and_rate(self):
        self.submit_all([{}] * 10)
        self.take(2)
        cases = [({}, 10), ({"paused": True}, 2), ({"paused": False, "concurrency": 5}, 5), ({"concurrency": 1}, 2)]
        for settings, demand in [*cases, ({"rate": "4/s"}, 6), ({"rate": "1/h"}, 3)]:
            self.assertEqual(self.node.call("PUT", f"{self.path}/queues/q", settings)["demand"], demand, settings)

    def test_a_successor_that_cannot_start_warns_and_becomes_a_dead_letter(self):
        keyed = {"concurrency": {"key": "c-{{ payload.customer }}", "limit": 1}}
        self.put("mail", on_success="next")
        self.assertIn("successor_key", warnings(self.put("next", **keyed)))
        self.assertIn("successor_key", warnings(self.put("mail", on_success="next")))
        self.assertIn("payload.payload.customer", json.dumps(self.node.get(f"{self.path}/findings")))
        file = self.directory / "tasks.yaml"
        tasks = [{"name": "a", "on_success": "b"}, {"name": "b", **keyed}]
        file.write_text("\n---\n".join(json.dumps({**task, "target": NEW_QUEUE}) for task in tasks))
        self.assertIn("payload.payload.customer", self.cli("validate", "-f", str(file)))
        self.submit({"customer": 7})
        self.work(1, SUCCEED)
        [failed] = wait_for("the dead letter", self.dead_letters)
        self.assertIn("concurrency.key", self.run_of(failed)["error"])
        self.put("next", concurrency={"key": "c-{{ payload.payload.customer }}", "limit": 1})
        self.cli("queue", "replay", "q")
        self.assertEqual(self.take()[0]["payload"]["payload"], {"customer": 7})
