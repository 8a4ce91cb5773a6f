"""Defaults outlast a bad night, input with two readings is refused, and secrets stay hidden."""

import json
import os
from datetime import UTC, datetime, timedelta
from unittest import mock

import pytest

from support.agents import AgentCase
from support.case import ONCE, QUEUE, Case
from support.harness import BINARY, DEFAULT, Receiver, run, wait_for
from support.shifted_clock import shifted_clock

TASKS = f"{DEFAULT}/tasks"


def daily_in(delay):
    """Returns a schedule that fires each day, next after `delay`."""
    due = datetime.now(UTC) + delay
    return [{"cron": f"{due.minute} {due.hour} * * *"}]


class Outages(Case):
    def restart_after(self, outage, *without):
        self.node.stop()
        self.node.arguments = [argument for argument in self.node.arguments if argument not in without]
        with shifted_clock(outage, self.directory):
            self.node.start(BINARY)
        self.node.wait_for_newest_level()

    def test_a_nightly_task_fires_once_after_a_long_outage(self):
        self.start()
        self.put("nightly", schedules=daily_in(timedelta(hours=1)))
        self.restart_after(timedelta(days=3))
        wait_for("the late run", lambda: self.runs("nightly"))
        tally = self.node.get(f"{TASKS}/nightly")["tally"]
        self.assertEqual([tally["fired"], tally["coalesced"]], [1, 2])

    def test_the_first_deploy_takes_the_new_defaults_and_fires_nothing(self):
        [self.node] = self.new_cluster("--max-level=19").nodes
        self.node.start(BINARY)
        self.node.wait_until_ready()
        file = self.directory / "tasks.json"
        webhook = {"http": self.receiver()[0]}
        nightly = {"name": "nightly", "target": webhook, "schedules": daily_in(timedelta(hours=1))}
        file.write_text(json.dumps([nightly, {"name": "once", "target": webhook, "schedules": [{"delay": "0s"}]}]))
        self.cli("apply", "-f", file)
        self.assertEqual(self.node.get(f"{TASKS}/nightly")["timeout"], "30s")
        self.put("sent", webhook)
        self.assertEqual(self.node.get(f"{TASKS}/sent")["retry"]["max_attempts"], 4)
        wait_for("the one-time run", lambda: self.runs("once"))

        self.restart_after(timedelta(hours=5), "--max-level=19")
        wait_for("the missed occurrence", lambda: self.node.get(f"{TASKS}/nightly")["tally"]["beyond_window"])
        exported = self.directory / "exported.yaml"
        exported.write_text(self.try_cli("export").stdout)
        self.cli("diff", "-f", exported)
        self.cli("apply", "-f", file)
        task = self.node.get(f"{TASKS}/nightly")
        self.assertEqual([task["timeout"], task["catch_up"]["window"]], ["10m", "366d"])
        self.assertGreater(datetime.fromisoformat(task["next"]["due_at"]), datetime.now(UTC) + timedelta(days=1))
        self.assertEqual(self.runs("nightly"), [])
        self.assertEqual(self.node.get(f"{TASKS}/once")["state"], "finished")
        self.assertEqual(len(self.runs("once")), 1)

    def test_a_new_zone_does_not_repeat_the_day(self):
        self.start()
        [daily] = daily_in(timedelta(hours=1))
        self.put("daily", schedules=[daily])
        self.restart_after(timedelta(hours=2))
        wait_for("today's run", lambda: self.runs("daily"))
        for edit in ({}, {"description": "edited"}, {"end_at": "2099-01-01T00:00:00Z"}):
            written = self.put("daily", schedules=[{**daily, "time_zone": "America/Lima"}], **edit)
            due = datetime.fromisoformat(written["next"]["due_at"])
            self.assertGreater(due, datetime.now(UTC) + timedelta(days=1))


class Readings(Case):
    def why_b_failed(self, run):
        return self.node.items(f"{DEFAULT}/runs/{run['id']}/steps")[-1]["why"]

    def test_a_placeholder_without_templates_is_refused_unless_it_is_stored(self):
        self.start()
        target = {"exec": {"argv": ["/bin/true"], "env": {"KEY": "refund-{{ payload.charge }}"}}}
        status, problem = self.node.send("PUT", f"{TASKS}/refund", {"target": target})
        self.assertEqual([status, problem["field"]], [400, "target.exec.templates"])
        self.assertIn("templates: true", problem["detail"])

        self.put("refund", target, labels={"crontab": "imported"})
        self.assertEqual(self.put("refund", target)["change"], "updated")
        target["exec"]["argv"].append("{{ task }}")
        self.assertEqual(self.node.send("PUT", f"{TASKS}/refund", {"target": target})[0], 400)

    def test_a_time_is_read_in_the_zone_of_its_task(self):
        self.start()
        self.put("report", schedules=[{"cron": "0 9 1 1 *", "time_zone": "Asia/Tokyo"}], labels={"team": "a"})
        day = (datetime.now(UTC) + timedelta(days=9)).date()
        job = json.loads(self.cli("--json", "task", "trigger", "report", "--at", f"{day}T12:00"))
        self.assertEqual(job["due_at"], f"{day}T03:00:00.000Z")
        self.cli("run", "reschedule", job["run"], "--at", f"{day}T13:00")
        self.assertEqual(self.node.get(f"{DEFAULT}/runs/{job['run']}")["due_at"], f"{day}T04:00:00.000Z")
        printed = self.cli("--json", "task", "trigger", "--label", "team=a", "--yes", "--at", f"{day}T14:00")
        [item] = json.loads(printed)["items"]
        self.assertEqual(self.node.get(f"{DEFAULT}/runs/{item['run']}")["due_at"], f"{day}T05:00:00.000Z")

    def test_a_crontab_needs_its_zone(self):
        result = run(BINARY, ["import", "crontab", "-", "--output", self.directory / "tasks"], "0 3 * * * /bin/true\n")
        self.assertIn("--tz", result.stderr)
        self.assertEqual([result.returncode, (self.directory / "tasks").exists()], [2, False])

    def test_a_step_that_would_read_masked_text_fails(self):
        self.start("--exec-shell")
        script = """echo '{"path": "s3://'$BUCKET'/day.csv", "rows": 3}'"""

        def ended(state, printed, read, kind="env"):
            first = {"exec": {"argv": [printed], "shell": True, "capture": True, kind: {"BUCKET": "reports-prod"}}}
            second = {"exec": {"argv": ["cat"], "shell": True, "capture": True}}
            steps = {"a": {"target": first}, "b": {"needs": ["a"], "target": second, "with": read}}
            self.put("job", {"workflow": {"steps": steps, "output": "steps.b.output"}})
            return self.job(state=state)

        for read in ("steps.a.output", "steps.a.output.path", "steps.a.output.path == 's3://reports-prod/day.csv'"):
            self.assertIn("`vars`", self.why_b_failed(ended("failed", script, read)))
        self.assertEqual(ended("succeeded", script, "steps.a.output.rows")["output"], 3)
        self.assertEqual(
            ended("succeeded", script, "steps.a.output.path", "vars")["output"], "s3://reports-prod/day.csv"
        )
        self.assertEqual(ended("succeeded", "echo '*** done ***'", "steps.a.output")["output"], "*** done ***")

    def test_a_nested_workflow_passes_no_masked_text_to_a_step(self):
        self.start("--exec-shell")
        echo = {"exec": {"argv": ["echo $BUCKET"], "shell": True, "capture": True, "env": {"BUCKET": "reports-prod"}}}
        self.put("inner", {"workflow": {"steps": {"a": {"target": echo}}, "output": "steps.a.output"}})
        cat = {"exec": {"argv": ["cat"], "shell": True}}
        steps = {"a": {"task": "inner"}, "b": {"needs": ["a"], "target": cat, "with": "steps.a.output"}}
        self.put("job", {"workflow": {"steps": steps}})
        self.assertIn("`vars`", self.why_b_failed(self.job(state="failed")))


class Leaks(AgentCase):
    @pytest.mark.short
    def test_a_url_names_a_secret_and_a_credential_header_is_hidden(self):
        self.start()
        self.put_secret("hook", "T01/B02/s3cr3t+x")
        receiver = self.enterContext(Receiver(lambda request: (200, request.path.encode(), {})))
        url = receiver.url + "/services/{{ secrets.hook }}?key={{ secrets.hook }}"
        self.put("job", {"http": {"url": url, "headers": {"x-auth-token-v2": "hush-hush"}, "capture": True}})
        self.assertEqual(self.job()["output"], "/services/***?key=***")
        [request] = receiver.requests
        self.assertEqual(request.path, "/services/T01/B02/s3cr3t%2Bx?key=T01%2FB02%2Fs3cr3t%2Bx")
        self.assertEqual(request.headers["x-auth-token-v2"], "hush-hush")
        shown = self.node.get(f"{TASKS}/job")["target"]["http"]
        self.assertEqual([shown["url"], shown["headers"]], [url, {"x-auth-token-v2": "whsec_***"}])

    def test_only_the_writer_of_a_secret_sends_it_to_a_new_host(self):
        self.start()
        self.put_secret("open", "hush-hush")
        self.put_secret("listed", "hush-hush", hosts=["b.example"])
        grants = [{"role": "submitter"}]
        token = self.node.call("POST", "/v1/tokens", {"name": "deploy", "grants": grants})["secret"]

        def target(host, secret="open"):
            return {"http": {"url": f"https://{host}/", "headers": {"x-api-key": f"v2 {{{{ secrets.{secret} }}}}"}}}

        def status(target):
            return self.send_as(token, "PUT", f"{TASKS}/hook", {"target": target, "priority": 1})[0]

        self.put("hook", target("a.example"))
        self.assertEqual(status(target("a.example")), 200)
        self.assertEqual(status(target("b.example")), 403)
        self.assertEqual(status(target("b.example", "listed")), 200)
        self.assertEqual(status(target("b.example")), 403, "the host is stored, but for another secret")
        rule = {"when": {"consecutive_failures": 1}, "notify": {"url": "https://b.example/{{ secrets.open }}"}}
        self.assertEqual(self.send_as(token, "PUT", f"{DEFAULT}/alerts/leak", rule)[0], 403)

    def test_an_agent_masks_inherited_credentials(self):
        self.start()
        self.put("job", QUEUE, retry=ONCE)
        variables = {"PGPASSWORD": "hunter2-x", "DATABASE_URL": "pg://app:s3cr3t-y@db/app", "REGION": "eu-west-1"}
        with mock.patch.dict(os.environ, variables):
            self.agent(script='echo "$PGPASSWORD $DATABASE_URL $REGION" >&2; exit 1')
        failed = self.job(state="failed")
        self.assertIn("*** pg://app:***@db/app eu-west-1", wait_for("the log", lambda: self.log_of(failed["id"])))
        self.assertNotIn("hunter2", json.dumps(failed))

    def test_an_error_in_the_configuration_quotes_no_line(self):
        file = self.directory / "campanile.toml"
        file.write_text('node = 1\nwebhook_secret = "whsec_hush\n')
        printed = run(BINARY, ["serve", "--config", file]).stderr
        self.assertIn("line 2, column", printed)
        self.assertNotIn("hush", printed)
