"""Erasing the data of one customer's runs."""

import json

from support.harness import BINARY, wait_for
from support.jobs import GIVE_UP, SUCCEED, JobCase, lease_of

ADA = "ada@example.com"
BOB = "bob@example.com"


class Erasure(JobCase):
    def start_job(self, address, task="mail", **fields):
        body = {"payload": {"to": address}, "labels": {"customer": address[:3]}, **fields}
        return self.call("POST", f"tasks/{task}/trigger", body)["run"]

    def do_next(self, address, result):
        """Does the next run, and puts the address wherever a worker can."""
        [run] = self.take(durable=True)
        lease = lease_of(run)
        beat = {**lease, "checkpoint": address, "progress": 0.5, "progress_data": address}
        self.call("POST", "heartbeats", {"worker": "w", "runs": [beat]})
        self.call("POST", "logs", {"worker": "w", "runs": [{**lease, "lines": [{"number": 0, "text": address}]}]})
        if run["task"] == "function":
            steps = [{"step": "find", "key": "1", "output": address}, {"step": "check", "key": "2", "error": address}]
            self.call("POST", "steps", {"worker": "w", "runs": [{**lease, "steps": steps}]})
        details = {"output": address} if result is SUCCEED else {"error": address, "stack": address}
        self.finish([run], {**result, **details})

    def serve(self, address):
        """Gives a customer a job with a successor, a dead letter, a function and a workflow."""
        for task, results in [("followed", [SUCCEED] * 2), ("mail", [GIVE_UP]), ("function", [SUCCEED])]:
            self.start_job(address, task)
            for result in results:
                self.do_next(address, result)
        workflow = self.start_job(address, "workflow")
        self.do_next(address, SUCCEED)
        self.do_next(address, GIVE_UP)
        self.node.wait_for_run(self.path, workflow, "failed")

    def read_everything(self):
        runs = self.node.items(f"{self.path}/runs")
        paths = ["runs", "queues/q/dead", "queues/q/runs", "tasks?include=status", "findings"]
        paths += [f"tasks/{task['id']}/runs" for task in self.node.items(f"{self.path}/tasks")]
        ids = {run["id"] for path in paths for run in self.get(path)["items"] if run.get("id", "").startswith("r")}
        for run in ids | {run["id"] for run in runs}:
            paths += [f"runs/{run}{part}" for part in ("", "/why", "/logs", "/steps")]
        answers = [self.node.send("GET", f"{self.path}/{path}")[1] for path in paths]
        return json.dumps([*answers, self.node.items("/v1/audit")])

    def test_no_read_has_the_address_and_other_customers_keep_their_data(self):
        queue = {"queue": {"name": "q"}}
        self.put("followed", on_success="mail")
        self.put("function", durable={})
        steps = {"a": {"task": "mail", "with": {"to": "payload.to"}}, "b": {"target": queue, "needs": ["a"]}}
        self.put("workflow", {"workflow": {"steps": steps}})
        self.serve(ADA)
        self.serve(BOB)
        waiting = self.start_job(ADA)
        delayed = self.start_job(ADA, delay="1h")
        before = self.read_everything()

        self.assertIn("would erase 9 runs", self.cli("run", "erase", "--run-label", "customer=ada", "--dry-run"))
        self.assertEqual(self.read_everything().count(ADA), before.count(ADA))
        self.assertIn("erased 9 runs", self.cli("run", "erase", "--run-label", "customer=ada", "--yes"))
        after = self.read_everything()
        self.assertNotIn(ADA, after)
        self.assertEqual(after.count(BOB), before.count(BOB))
        for run in map(self.run_of, (waiting, delayed)):
            self.assertEqual((run["state"], run["erased"]), ("cancelled", True))
        self.refused("retry_refused", "POST", f"{self.path}/runs/{waiting}/retry")

    def test_the_runs_and_alerts_that_a_failure_has_caused_lose_its_error(self):
        self.put("report", {"queue": {"name": "reports"}}, triggers=[{"event": {"type": "campanile.run.failed"}}])
        self.call("PUT", "alerts/failing", {"when": {"consecutive_failures": 1}, "match": {"task": "mail"}})
        self.start_job(ADA)
        self.do_next(ADA, GIVE_UP)
        [report] = wait_for("the event's run", lambda: self.runs("report"))
        paths = [f"runs/{report['id']}", "alerts/failing", "alerts"]
        wait_for("the error", lambda: all(ADA in json.dumps(self.get(path)) for path in paths))
        self.cli("run", "erase", "--run-label", "customer=ada", "--yes")
        self.assertNotIn(ADA, json.dumps([self.get(path) for path in paths]))

    def test_a_run_in_doubt_remains_until_it_is_settled(self):
        self.put("mail", delivery="at_most_once")
        run = self.start_job(ADA)
        [held] = self.start_runs()
        self.finish([held], {"result": "fail", "error": "no answer", "failure": "unknown"})
        request = {"run_labels": {"customer": "ada"}}
        remaining = [{"run": run, "reason": "unsettled"}]
        self.assertEqual(self.call("POST", "runs:erase", request), {"erased": 0, "remaining": remaining})
        self.cli("run", "settle", run, "--not-made")
        self.assertEqual(self.call("POST", "runs:erase", request), {"erased": 1, "remaining": []})

    def test_it_needs_a_label(self):
        run = self.start_job(ADA)
        for body in ({}, {"run_labels": {}}):
            status, problem = self.node.send("POST", f"{self.path}/runs:erase", body)
            self.assertEqual(status, 400, problem)
        self.assertEqual(self.run_of(run)["payload"], {"to": ADA})


class Logs(JobCase):
    node_count = 3

    def has_address(self, node):
        def contents(path):
            try:
                return path.read_bytes()
            except FileNotFoundError, IsADirectoryError:
                return b""

        return any(ADA.encode() in contents(path) for path in (node.data / "logs").rglob("*"))

    def test_a_node_that_was_down_deletes_its_files_too(self):
        self.submit(labels={"customer": "ada"})
        [run] = self.start_runs()
        for number, node in enumerate(self.nodes):
            lines = [{**lease_of(run), "lines": [{"number": number, "text": ADA}]}]
            node.call("POST", f"{self.path}/logs", {"worker": "w", "runs": lines})
        self.finish([run], SUCCEED)
        wait_for("the files", lambda: all(map(self.has_address, self.nodes)))
        self.nodes[2].stop()
        self.cli("run", "erase", "--run-label", "customer=ada", "--yes")
        self.nodes[2].start(BINARY)
        wait_for("the files to go", lambda: not any(map(self.has_address, self.nodes)))
