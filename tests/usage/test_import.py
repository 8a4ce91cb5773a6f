"""`import` writes files that `apply` takes, and reports what it could not translate."""

import json

import pytest

from support.case import Case
from support.harness import BINARY, DEFAULT, run, wait_for

CRONTAB = """\
CRON_TZ=Europe/Berlin
# name: ping
*/5 * * * * GET http://127.0.0.1:9/ping
@reboot /bin/true
# name: backup
30 2 * * * /opt/backup --full
"""

CRONJOBS = """\
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report, labels: {team: billing}}
spec:
  schedule: "30 2 */2 * 1"
  timeZone: Europe/Berlin
  concurrencyPolicy: Forbid
  suspend: true
  startingDeadlineSeconds: 300
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 600
      template:
        spec:
          restartPolicy: Never
          volumes: [{name: data, emptyDir: {}}]
          containers:
            - name: report
              image: example/report
              command: [report]
              args: ["--region=$(REGION)", "$$(REGION)"]
              env:
                - {name: REGION, value: "no"}
                - {name: KEY, valueFrom: {secretKeyRef: {name: api, key: API_KEY}}}
"""


def cronjob(name, namespace="default", schedule="@daily"):
    job = {"spec": {"template": {"spec": {"containers": [{"name": "c", "image": "example/job"}]}}}}
    metadata = {"name": name, "namespace": namespace}
    return {"kind": "CronJob", "metadata": metadata, "spec": {"schedule": schedule, "jobTemplate": job}}


class Import(Case):
    def translate(self, *arguments, stdin, status=0):
        result = run(BINARY, ["import", *arguments], stdin, self.directory)
        self.assertEqual(result.returncode, status, result.stderr)
        return result

    def apply(self, path):
        """Applies the files, and returns the tasks by name."""
        self.start()
        self.cli("secret", "set", "api.api-key", stdin="value")
        self.cli("apply", "-f", str(self.directory / path))
        self.cli("diff", "-f", str(self.directory / path))
        return {task["name"]: task for task in self.node.items(f"{DEFAULT}/tasks")}

    @pytest.mark.short
    def test_a_crontab_becomes_files(self):
        result = self.translate("crontab", "-", "--output", "tasks", stdin=CRONTAB, status=1)
        self.assertIn("1 of 3 could not be translated\n  -:4: ", result.stderr)
        self.assertEqual(result.stdout, "wrote tasks/backup.yaml\nwrote tasks/ping.yaml\n")
        tasks = self.apply("tasks")
        self.assertEqual(tasks["ping"]["target"]["http"]["method"], "GET")
        self.assertEqual(tasks["backup"]["target"]["exec"]["argv"], ["/opt/backup --full"])
        self.assertEqual(tasks["backup"]["retry"]["max_attempts"], 1)

    def test_a_cronjob_becomes_a_task(self):
        result = self.translate("cronjob", "-", "--output", "jobs.yaml", stdin=CRONJOBS)
        self.assertIn("ConfigMap is not a CronJob", result.stderr)
        for warning in ("the image example/report is not used", "the pod's volumes", "secret set api.api-key"):
            self.assertIn(warning, result.stderr)
            self.assertIn(warning, (self.directory / "jobs.yaml").read_text())
        task = self.apply("jobs.yaml")["report"]
        self.assertEqual(task["schedules"], [{"cron": "30 2 1-31/2 * 1", "time_zone": "Europe/Berlin", "dst": "vixie"}])
        self.assertEqual(
            (task["state"], task["overlap"], task["labels"]), ("paused", "buffer_one", {"team": "billing"})
        )
        self.assertEqual(
            (task["catch_up"]["window"], task["deadline"], task["retry"]["max_attempts"]), ("5m", "10m", 3)
        )
        self.assertEqual(task["start_by"], "5m")
        command = task["target"]["exec"]
        self.assertEqual(command["argv"], ["/usr/bin/env", "report", "--region=no", "$(REGION)"])
        self.assertEqual(command["env"]["KEY"], "{{ secrets.api.api-key }}")

    def test_a_cronjob_for_agents_keeps_its_retries_and_inherits_its_secrets(self):
        result = self.translate("cronjob", "-", "--queue", "q", "--programs", "p.json", "--json", stdin=CRONJOBS)
        task = json.loads(result.stdout)["tasks"][0]["definition"]
        self.assertEqual((task["retry"]["max_attempts"], task.get("delivery")), (3, None))
        program = json.loads((self.directory / "p.json").read_text())["programs"]["report"]
        self.assertEqual(program["inherit"], ["LANG", "PATH", "TZ", "KEY"])

    def test_a_cronjob_is_read_as_kubernetes_reads_it(self):
        manifests = CRONJOBS.replace("emptyDir: {}", "configMap: {name: a, defaultMode: 0777}").replace("true", "yes")
        manifests = manifests.replace("30 2 */2 * 1", "0 0 31 2 *")
        result = self.translate("cronjob", "-", "--queue", "q", "--output", "jobs.yaml", stdin=manifests)
        self.assertIn("the schedule never occurs", result.stderr)
        task = self.apply("jobs.yaml")["report"]
        self.assertEqual((task["schedules"], task["state"]), ([], "paused"))
        self.assertEqual(task["payload"]["template"]["spec"]["volumes"][0]["configMap"]["defaultMode"], 0o777)

    def test_the_file_of_a_changed_line_is_listed(self):
        arguments = ("crontab", "-", "--tz=UTC", "--output", "tasks", "--force", "--json", "--source")
        self.translate(*arguments, "other", stdin="0 1 * * * /opt/other\n")
        kept = "0 1 * * * /opt/kept\n"
        first = json.loads(self.translate(*arguments, "own", stdin=f"{kept}0 2 * * * /opt/moved\n").stdout)
        result = self.translate(*arguments, "own", stdin=f"{kept}0 3 * * * /opt/moved\n")
        (old,) = [file for file in first["files"] if "moved" in file]
        self.assertEqual((first.get("left_over"), json.loads(result.stdout)["left_over"]), (None, [old]))
        self.assertTrue((self.directory / old).exists())

    def test_files_name_the_user_without_exec(self):
        for flags, line in [(["--system"], "0 1 * * * backup /opt/a\n"), (["--user", "backup"], "0 1 * * * /opt/a\n")]:
            flags.append("--tz=UTC")
            (task,) = json.loads(self.translate("crontab", "-", *flags, "-o", "-", "--json", stdin=line).stdout)[
                "tasks"
            ]
            command = task["definition"]["target"]["exec"]
            self.assertEqual((command["user"], command["argv"]), ("backup", ["/opt/a"]))
            self.translate("crontab", "-", *flags, stdin=line, status=2)

    def test_commands_that_no_node_allows_are_reported_once(self):
        self.start()
        probe = {"target": {"exec": {"argv": ["/opt/probe"]}}}
        wait_for("the node's list", lambda: "no node allows" in str(self.node.call("PUT", f"{DEFAULT}/tasks/p", probe)))
        crontab = "0 1 1 1 * /opt/a\n0 2 1 1 * /opt/b\n"
        printed = self.cli("import", "crontab", "-", "--tz", "UTC", "--source", "s", "--exec", stdin=crontab)
        self.assertEqual(printed.count("no node allows shell commands"), 1, printed)

    def test_a_list_is_translated_as_far_as_possible(self):
        items = [cronjob("a", "one"), cronjob("a", "two", "@every 90m"), cronjob("b", schedule="61 * * * *")]
        manifests = json.dumps({"kind": "List", "items": items})
        result = self.translate("cronjob", "-", "--json", stdin=manifests, status=1)
        report = json.loads(result.stdout)
        tasks = {task["name"]: task["definition"] for task in report["tasks"]}
        self.assertEqual(list(tasks), ["one/a", "two/a"])
        self.assertEqual(tasks["two/a"]["schedules"], [{"every": "90m"}])
        self.assertEqual(tasks["one/a"]["target"], {"queue": {"name": "kubernetes"}})
        self.assertEqual(tasks["one/a"]["payload"]["template"]["spec"]["containers"][0]["image"], "example/job")
        self.assertEqual([entry["reason"][:17] for entry in report["left_out"]], ['"b": minute field'])

    def test_an_edited_file_is_overwritten_only_with_force(self):
        arguments = ("cronjob", "-", "--output", "tasks")
        self.translate(*arguments, stdin=CRONJOBS)
        self.translate(*arguments, stdin=CRONJOBS)
        file = self.directory / "tasks" / "report.yaml"
        file.write_text("edited")
        self.assertIn("--force", self.translate(*arguments, stdin=CRONJOBS, status=1).stderr)
        self.assertEqual(file.read_text(), "edited")
        self.translate(*arguments, "--force", stdin=CRONJOBS)
        self.assertIn("name: report", file.read_text())
