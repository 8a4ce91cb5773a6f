"""A batch with the jobs of several tasks treats each job like its single trigger."""

from support.harness import wait_for
from support.jobs import JobCase


class MixedBatches(JobCase):
    def mixed(self, lines, headers=None):
        """Returns each line's run, or its error's code."""
        status, answers = self.batch(lines, headers, task="-")
        self.assertEqual(status, 200, answers)
        return [one["job"]["run"] if "job" in one else one["error"]["code"] for one in answers]

    def test_each_job_has_its_own_task_and_keys(self):
        self.put("ship", dedup={"key": "{{ payload }}", "ttl": "1h"})
        single = self.submit(1, key="k")["run"]
        jobs = [("mail", 1, "k"), ("ship", 1, "k"), ("ship", 2, "a"), ("ship", 2, "b"), ("mail", 2, "c")]
        runs = self.mixed([{"task": task, "payload": payload, "key": key} for task, payload, key in jobs])
        self.assertEqual(runs[:4], [single, "idempotency_mismatch", *self.find("task=ship") * 2])
        self.assertEqual(self.submit(2, key="c")["run"], runs[4])
        self.assertEqual([run["run"] for run in self.claim(10)], runs[::2])

        lines = [{"task": task, "payload": 3} for task in ("mail", "ship")]
        headers = {"idempotency-key": "list"}
        first = self.mixed(lines, headers)
        self.assertEqual([self.run_of(run)["task"] for run in first], ["mail", "ship"])
        self.assertEqual(self.mixed(lines[::-1], headers), first[::-1])

    def test_a_wrong_task_fails_only_its_line(self):
        self.put("ship", labels={"campanile/app-name": "shop"})
        lines = [{"task": task} for task in (None, "", "x" * 201, "ship", "missing", "mail")]
        *codes, run = self.mixed(lines, {"campanile-app": "billing"})
        self.assertEqual(codes, ["invalid_field"] * 4 + ["task_not_found"])
        self.assertEqual(self.mixed([{"task": f"job-{n}"} for n in range(128)]), ["task_not_found"] * 128)
        _, (problem,) = self.batch([{"task": f"job-{n}"} for n in range(129)], task="-")
        self.assertEqual(problem["code"], "limit_exceeded")
        # One task's path never starts another task.
        self.refused("unknown_field", "POST", self.trigger_path, {"task": "ship"})
        self.assertEqual(self.batch([{"task": "ship"}])[1][0]["error"]["code"], "unknown_field")
        self.assertEqual(self.find(""), [run])

    def test_each_job_is_authorised_and_audited(self):
        self.use_own_node()
        self.put("ship")
        self.put("backup", {"backup": {"to": str(self.directory / "backups")}})
        grants = [{"role": "admin", "namespace": self.namespace}]
        token = self.node.call("POST", "/v1/tokens", {"name": "shop", "grants": grants})["secret"]
        lines = [{"task": task} for task in ("mail", "backup", "ship")]
        answers = self.mixed(lines, {"authorization": f"Bearer {token}"})
        self.assertEqual(answers, [*self.find("task=mail"), "forbidden", *self.find("task=ship")])
        self.assertEqual(self.node.items(f"{self.path}/tasks/backup/runs"), [])
        wait_for("the denial's record", lambda: self.node.get("/v1/audit?refused=true")["items"])
        rows = [(row["to"], row.get("refused")) for row in self.node.items("/v1/audit") if "shop" in row["by"]]
        self.assertCountEqual(rows, [("mail", None), ("backup", "forbidden"), ("ship", None)])
