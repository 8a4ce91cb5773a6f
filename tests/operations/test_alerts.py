"""Alert rules: their conditions, notifications, events and commands. Every receiver is on loopback."""

import json
import re
import subprocess
from datetime import UTC, datetime, timedelta

import pytest

from support.alerts import BOTH, FAILED, AlertCase
from support.case import QUEUE, warnings
from support.events import on
from support.harness import BINARY, HOST, Node, free_ports, wait_for
from support.workflows import FAIL, step, succeed


class Conditions(AlertCase):
    def test_consecutive_failures_of_the_matching_tasks(self):
        self.put("other", labels={"team": "search"})
        self.rule({"consecutive_failures": 2}, match={"labels": {"team": "billing"}}, labels={"severity": "page"})
        self.execute(FAIL, FAIL, task="other")
        self.execute(FAIL, succeed(), FAIL, FAIL)
        alert = self.assert_fires("^2 runs in a row failed, .*: boom$")
        shown = {"task": "t", "since": alert["at"], "summary": alert["summary"]}
        fixed = {"alert": "a", "namespace": self.namespace, "status": "firing", "condition": "consecutive_failures"}
        self.assertEqual(alert, {**fixed, **shown, "at": alert["since"], "labels": {"severity": "page"}})
        self.assertEqual(self.get("alerts/a")["alerts"], [shown])
        self.execute(FAIL, succeed())
        self.assert_resolves()

    def test_failure_rate(self):
        self.rule({"failure_rate": {"ratio": 0.5, "runs": 4}})
        self.execute(FAIL, succeed(), FAIL, succeed())
        self.assert_fires("^2 of the last 4 runs failed$")
        self.execute(succeed())
        self.assert_resolves()

    def test_missed(self):
        self.rule({"missed": True})
        self.put("t", schedules=[{"every": "1s"}], start_by="200ms")
        self.assert_fires("^the occurrence of .* was missed$")
        self.put("t", {"http": {"url": self.new_receiver().url}}, schedules=[{"every": "1s"}])
        self.assert_resolves()

    def test_not_started_within(self):
        self.rule({"not_started_within": "200ms"}, match={"queue": "q"})
        self.assert_fires(f"^run {self.trigger('t')} .* has not started within 200ms$")
        self.lease()
        self.assert_resolves()

    def test_not_finished_within(self):
        self.rule({"not_finished_within": "200ms"}, match={"task": "t"})
        run = self.trigger("t")
        leases = self.lease()
        self.assert_fires(f"^run {run} .* has not finished within 200ms$")
        self.end(leases, succeed())
        self.assert_resolves()

    def test_no_success_for(self):
        self.put("t", schedules=[{"every": "1h"}])
        self.rule({"no_success_for": "3s"})
        self.assert_fires("^no run has succeeded for more than 3s$")
        self.put("t", {"http": {"url": self.new_receiver().url}}, schedules=[{"every": "200ms"}])
        self.assert_resolves()

    def test_queue_age(self):
        self.rule({"queue_age": "200ms"})
        self.trigger("t")
        self.assert_fires("^its oldest run has waited for ", queue="q", task=None)
        self.lease()
        self.assert_resolves()

    def test_lateness_after_an_outage(self):
        self.rule({"lateness": "1s"})
        due = datetime.fromisoformat(self.put("t", schedules=[{"delay": "3s"}])["next"]["due_at"])
        self.node.kill()
        wait_for("the occurrence to be overdue", lambda: datetime.now(UTC) > due + timedelta(seconds=1))
        self.node.start(BINARY)
        self.assert_fires("fired .*s after it was due$")
        self.put("t", schedules=[{"every": "500ms"}], overlap="allow")
        self.assert_resolves()

    def test_anomaly_does_not_count_the_wait_for_a_worker(self):
        self.execute(*[succeed()] * 5)
        self.rule({"not_started_within": "1s"}, "waiting", notify=None)
        self.rule({"not_finished_within": "5s"}, "slow", notify=None)
        run = self.trigger("t")
        self.rule_with("waiting", firing=1)
        leases = self.lease()
        self.rule_with("slow", firing=1)
        self.end(leases, succeed())
        self.rule({"anomaly": {}})
        summary = self.assert_fires(f"^run {run} took .* slower than usual: the 5 runs before it")["summary"]
        number, unit = re.search(r"took (\d+)(ms|s)", summary).groups()
        fired, finished = (datetime.fromisoformat(self.get(f"runs/{run}")[at]) for at in ("fired_at", "finished_at"))
        took = timedelta(milliseconds=int(number) * (1 if unit == "ms" else 1000))
        self.assertLessEqual(took, finished - fired - timedelta(seconds=1), summary)
        self.execute(succeed())
        self.assert_resolves()

    def test_changing_the_rule_or_deleting_the_task_resolves(self):
        self.execute(FAIL)
        for when, count in [(FAILED, 1), ({"consecutive_failures": 2}, 2), (FAILED, 3)]:
            self.rule(when)
            self.sink.bodies(count)
        self.call("DELETE", "tasks/t?runs=cancel")
        self.assertEqual(self.sink.statuses(4), BOTH * 2)


class Evidence(AlertCase):
    """An alert fires when something is wrong, and resolves only when that has ended."""

    def failing_webhook(self):
        receiver = self.new_receiver()
        receiver.status = 500
        return receiver, {"http": {"url": receiver.url}}

    def assert_still_fires(self):
        self.pass_rounds()
        self.rule_with(unsent=None)
        self.assertEqual((self.firing(), self.sink.statuses(1)), (["t"], ["firing"]))

    @pytest.mark.long
    def test_failure_rate_looks_past_runs_that_wait_for_a_retry(self):
        self.put("t", overlap="allow", retry={"initial": "1h", "max": "1h"})
        self.execute(*[FAIL] * 4)
        self.batch("tasks/t/trigger", [{}] * 60)
        self.complete(self.take(*["t"] * 60), FAIL | {"retry": "auto"})
        self.rule({"failure_rate": {"ratio": 0.5, "runs": 4}})
        self.assert_fires("^4 of the last 4 runs failed$")
        self.assert_still_fires()
        self.execute(*[succeed()] * 3)
        self.assert_resolves()

    @pytest.mark.long
    def test_a_hung_run_is_found_behind_a_backlog_and_newer_runs(self):
        self.node.call("PUT", (own := self.path) + "-busy", {})
        self.path = f"{own}-busy"
        self.put("backlog", overlap="allow")
        self.batch("tasks/backlog/trigger", [{}] * 2100)
        self.path = own
        self.put("t", overlap="allow")
        run = self.trigger("t")
        hung = self.lease()
        self.batch("tasks/t/trigger", [{}] * 25)
        self.complete(self.take(*["t"] * 25))
        self.rule({"not_finished_within": "200ms"})
        self.assert_fires(f"^run {run} ")
        self.pass_rounds(3)
        self.assert_still_fires()
        self.end(hung, succeed())
        self.assert_resolves()

    def test_a_run_that_expires_unstarted_is_no_recovery(self):
        self.rule({"not_started_within": "200ms"})
        self.put("t", deadline="4s")
        run = self.trigger("t")
        self.assert_fires("has not started")
        wait_for("the deadline", lambda: self.get(f"runs/{run}")["state"] != "pending")
        self.pass_rounds(3)
        self.assert_still_fires()
        self.put("t")
        self.execute(succeed())
        self.assert_resolves()

    def test_not_started_within_sees_a_step_without_a_worker(self):
        self.rule({"not_started_within": "200ms"}, match={"task": "w"})
        run = self.begin({"only": step()})
        self.assert_fires(f"run {run} .* has not started within 200ms$", task="w")
        self.lease()
        self.assert_resolves()

    @pytest.mark.long
    def test_no_success_for_goes_on_while_the_cluster_has_paused_the_task(self):
        receiver, target = self.failing_webhook()
        self.put("t", target, schedules=[{"every": "200ms"}], retry={"max_attempts": 1}, pause_on_failure=2)
        wait_for("the pause", lambda: self.get("tasks/t")["state"] == "paused")
        self.rule({"no_success_for": "2s"})
        self.assert_fires("; the cluster has paused the task$")
        self.call("POST", "tasks/t/resume")
        wait_for("the next pause", lambda: self.get("tasks/t")["state"] == "paused")
        self.assert_still_fires()
        receiver.status = 200
        self.call("POST", "tasks/t/resume")
        self.assert_resolves()

    @pytest.mark.long
    def test_no_success_for_ends_when_a_person_pauses_the_task(self):
        self.put("t", schedules=[{"every": "1h"}])
        self.rule({"no_success_for": "200ms"})
        self.assert_fires("^no run has succeeded")
        self.call("POST", "tasks/t/pause")
        self.assert_resolves()

    @pytest.mark.long
    def test_no_success_for_counts_from_the_first_schedule(self):
        self.put("twin", schedules=[{"every": "1h"}])
        self.rule({"no_success_for": "3s"})
        self.assert_fires("^no run has succeeded", task="twin")
        scheduled = datetime.now(UTC)
        self.put("t", schedules=[{"every": "1h"}])
        since = datetime.fromisoformat(self.sink.bodies(2)[1]["since"])
        self.assertGreater(since, scheduled + timedelta(seconds=2.9))

    @pytest.mark.long
    def test_no_success_for_counts_from_the_resume(self):
        self.put("t", schedules=[{"every": "1h"}])
        self.call("POST", "tasks/t/pause")
        self.put("twin", schedules=[{"every": "1h"}])
        self.rule({"no_success_for": "3s"})
        self.assert_fires("^no run has succeeded", task="twin")
        resumed = datetime.now(UTC)
        self.call("POST", "tasks/t/resume")
        alert = self.sink.bodies(2)[1]
        self.assertEqual(alert["task"], "t")
        self.assertGreater(datetime.fromisoformat(alert["since"]), resumed + timedelta(seconds=2.9))

    @pytest.mark.long
    def test_no_success_for_leaves_out_tasks_that_are_not_expected_to_run(self):
        tomorrow = (datetime.now(UTC) + timedelta(days=1)).isoformat(timespec="seconds")
        self.put("later", schedules=[{"every": "1s"}], start_at=tomorrow)
        self.put("once", schedules=[{"delay": "1h"}])
        self.put("hourly", schedules=[{"every": "1h"}])
        self.rule({"no_success_for": "200ms"})
        self.assertEqual(
            warnings(self.rule({"no_success_for": "200ms"}, "named", match={"task": "t"})), ["no_schedule"]
        )
        self.rule_with(firing=1)
        self.pass_rounds()
        self.assertEqual((self.firing(), self.firing("named")), (["hourly"], []))
        self.execute(succeed())
        self.rule_with("named", firing=1)
        self.assertEqual(self.firing(), ["hourly"])

    def test_a_named_task_does_not_recover_by_being_deleted(self):
        self.rule(match={"task": "t"})
        self.execute(FAIL)
        self.assert_fires("boom")
        self.call("DELETE", "tasks/t?runs=cancel")
        self.assert_still_fires()
        self.assertEqual(
            [(one["name"], one["code"]) for one in self.get("findings")["items"]], [("a", "matches_nothing")]
        )
        self.put("t")
        self.execute(succeed())
        self.assert_resolves()

    def test_an_alert_does_not_outlive_its_condition(self):
        self.rule()
        self.execute(FAIL)
        self.assert_fires("boom")
        self.rule({"lateness": "1h"})
        self.pass_rounds()
        self.assertEqual(self.firing(), [], "the task has no schedule, so it can never be late")
        self.assert_resolves()

    def test_for_delays_an_alert(self):
        self.rule(**{"for": "2s"})
        failed = datetime.now(UTC)
        self.execute(FAIL)
        since = datetime.fromisoformat(self.assert_fires("boom")["since"])
        self.assertGreater(since, failed + timedelta(seconds=1.9))
        self.execute(succeed())
        self.assert_resolves()

    @pytest.mark.long
    def test_for_starts_again_after_a_recovery(self):
        self.rule(**{"for": "1h"})
        self.execute(FAIL)
        self.pass_rounds()
        self.execute(succeed())
        self.pass_rounds()
        self.assertEqual(self.sink.requests, [])
        self.rule(**{"for": "2s"})
        failed = datetime.now(UTC)
        self.execute(FAIL)
        since = datetime.fromisoformat(self.assert_fires("boom")["since"])
        self.assertGreater(since, failed + timedelta(seconds=1.9))

    @pytest.mark.long
    def test_for_applies_to_runs_and_queues(self):
        for name in ("not_started_within", "queue_age"):
            self.rule({name: "1ms"}, name, **{"for": "2s"})
        triggered = datetime.now(UTC)
        self.trigger("t")
        for alert in self.sink.bodies(2):
            self.assertGreater(datetime.fromisoformat(alert["since"]), triggered + timedelta(seconds=1.9))
        self.lease()
        self.assertEqual(self.sink.statuses(4), ["firing"] * 2 + ["resolved"] * 2)


class Overflow(AlertCase):
    @pytest.mark.long
    def test_one_time_tasks_leave_room_for_others(self):
        self.rule()
        self.fail_tasks(130, prefix=None)
        self.rule_with(firing=101)
        self.execute(FAIL)
        tasks = [body["task"] for body in self.sink.bodies(102)]
        self.assertEqual((tasks.count("(more one-time tasks)"), tasks[101:]), (1, ["t"]))
        self.pass_rounds()
        self.rule_with(firing=102, unsent=None)
        self.assertEqual(len(self.sink.accepted), 102)

    def test_a_full_rule_says_so(self):
        self.batch("tasks", [{"name": f"j{n}", "target": QUEUE, "schedules": [{"every": "1h"}]} for n in range(1005)])
        self.rule({"no_success_for": "1ms"}, notify={"url": self.sink.url, "group": "1ms"})
        self.assertIn("the rule is full", self.rule_with(firing=1000, unsent=None)["error"])
        alerts = [alert for body in self.sink.accepted for alert in body["alerts"]]
        [more] = [alert for alert in alerts if alert["task"] == "(more tasks)"]
        self.assertRegex(more["summary"], "^the rule has 999 alerts, .*the first is task j")
        self.assertEqual(len(alerts), 1000)
        self.assertRegex(self.doctor(), f"alert rule a of namespace {self.namespace}.*the rule is full")
        self.rule({"no_success_for": "1ms"}, match={"task": "j0"}, notify=None)
        self.rule_with(firing=1, error=None)
        self.assertEqual(self.firing(), ["j0"])


class Warnings(AlertCase):
    def findings(self):
        return {(one["kind"], one["name"], one["code"]) for one in self.get("findings")["items"]}

    def test_a_rule_that_matches_nothing(self):
        for match, text in [
            ({"task": "nightyl"}, 'there is no task "nightyl"'),
            ({"labels": {"team": "biling"}}, "no task has these labels"),
            ({"queue": "typo"}, 'there is no queue "typo"'),
            ({"task": "t", "labels": {"team": "search"}}, 'task "t" lacks the labels'),
        ]:
            with self.subTest(match=match):
                [warning] = self.rule(match=match)["warnings"]
                self.assertEqual((warning["code"], warning["field"]), ("matches_nothing", "match"))
                self.assertIn(text, warning["message"])
                self.assertEqual(self.findings(), {("alert", "a", "matches_nothing")})
        self.assertIn(f"alert rule a of namespace {self.namespace}: {text}", self.doctor())
        self.assertIn("matches nothing", self.cli("alert", "put", "a", "--when", "missed", "--task", "nightyl"))
        for match in ({}, {"task": "t"}, {"labels": {"team": "billing"}}, {"queue": "q"}):
            with self.subTest(match=match):
                self.assertEqual((warnings(self.rule(match=match)), self.findings()), ([], set()))

    def test_a_rule_for_all_commands_matches_a_task_that_has_not_run(self):
        self.put("command", {"exec": {"argv": ["/bin/true"]}})
        self.assertEqual(warnings(self.rule(match={"queue": "@exec"})), [])

    def test_a_rule_whose_secret_is_missing_or_has_slashes(self):
        notify = {"url": self.sink.url + "/services/{{ secrets.slack }}"}
        self.assertEqual(warnings(self.rule(notify=notify)), ["no_secret"])
        self.assertIn('there is no secret "slack"', self.doctor())
        self.call("PUT", "secrets/slack", {"value": "T000/B000/hush"})
        self.assertEqual(self.findings(), set())
        self.assertEqual(warnings(self.rule(notify=notify)), [])
        self.assertNotIn("hush", self.cli("alert", "test", "a"))
        self.assertEqual(self.sink.requests[-1].path, "/services/T000/B000/hush")

    def test_doctor_names_a_rule_that_cannot_notify(self):
        self.sink.status = 404
        self.rule()
        self.execute(FAIL)
        self.error("404")
        self.assertIn(f"alert rule a of namespace {self.namespace} cannot notify: receiver answered 404", self.doctor())

    def test_the_audit_log_has_each_secret_that_a_rule_uses(self):
        notify = {"url": "{{ secrets.url }}", "headers": {"Authorization": {"secret": "token"}}}
        for _ in range(2):
            self.rule(notify=notify | {"body": {"key": "{{ secrets.key }}"}})
        rows = self.node.get(f"/v1/audit?namespace={self.namespace}")["items"]
        used = [row["to"] for row in rows if row["did"] == "use_secret"]
        self.assertCountEqual(used, [f"{name} (alert rule a)" for name in ("url", "token", "key")])


class Notifications(AlertCase):
    def test_a_silence_holds_back_an_alert_until_it_ends(self):
        self.rule()
        self.assertIn("silenced_until", self.call("POST", "alerts/a/silence", {"for": "1h"}))
        self.fire_and_resolve()
        self.execute(FAIL)
        self.rule_with(firing=1, unsent=None)
        self.assertEqual(self.sink.requests, [])
        self.call("POST", "alerts/a/silence", {"for": "100ms"})
        self.assert_fires("boom")
        self.assertNotIn("silenced_until", self.get("alerts/a"))
        # An alert that was announced resolves even during a silence.
        self.call("POST", "alerts/a/silence", {"for": "1h"})
        self.execute(succeed())
        self.assert_resolves()

    def test_events_trigger_a_task(self):
        tasks = self.new_receiver()
        trigger = on("campanile.alert.*", "event.subject == 'a'", "/campanile/alerts/a")
        self.listen("react", trigger, target={"http": {"url": tasks.url}})
        self.rule(match={"task": "t"})
        self.fire_and_resolve()
        self.assertCountEqual(tasks.bodies(2), self.sink.bodies(2))
        types = [request.headers["campanile-event-type"] for request in tasks.requests]
        self.assertCountEqual(types, ["campanile.alert.firing", "campanile.alert.resolved"])

    def test_slack_gets_no_markup_from_an_error(self):
        self.rule(notify={"url": self.sink.url, "format": "slack"})
        self.execute(FAIL | {"error": "<!channel> & co"})
        text = self.sink.bodies(1)[0]["text"]
        self.assertRegex(text, rf"^\[FIRING\] {self.namespace}/a, task t: .* &lt;!channel&gt; &amp; co$")
        self.execute(succeed())
        self.assertEqual(self.sink.bodies(2)[1], {"text": f"[RESOLVED] {self.namespace}/a, task t", "mrkdwn": False})

    def test_dingtalk_refuses_with_the_status_200(self):
        self.sink.reply = b'{"errcode": 310000, "errmsg": "keywords not in content"}'
        self.rule(notify={"url": self.sink.url, "format": "dingtalk"})
        self.execute(FAIL)
        self.error("310000")
        self.sink.reply = b'{"errcode": 0}'
        self.rule_with(unsent=None, error=None)
        body = self.sink.accepted[-1]
        self.assertEqual(body["msgtype"], "text")
        self.assertRegex(body["text"]["content"], rf"^Campanile \[FIRING\] {self.namespace}/a, task t: .*boom$")

    def test_an_alert_for_alertmanager_ends_when_it_resolves(self):
        self.rule(notify={"url": self.sink.url, "format": "alertmanager"})
        self.fire_and_resolve()
        self.rule_with(unsent=None)
        [firing], *_, [resolved] = self.sink.accepted
        self.assertEqual({request.path for request in self.sink.requests}, {"/api/v2/alerts"})
        self.assertEqual(firing["labels"], {"alertname": "a", "namespace": self.namespace, "task": "t"})
        self.assertEqual(resolved, firing | {"endsAt": resolved["endsAt"]})
        self.assertLess(resolved["endsAt"], firing["endsAt"])

    @pytest.mark.requires("prometheus-alertmanager")
    def test_alertmanager_lists_the_alert_while_it_fires(self):
        config = self.directory / "alertmanager.yml"
        [port] = free_ports(1)
        config.write_text("route: {receiver: none}\nreceivers: [{name: none}]\n")
        flags = [f"--config.file={config}", f"--web.listen-address={HOST}:{port}", "--cluster.listen-address="]
        command = ["prometheus-alertmanager", *flags, f"--storage.path={self.directory / 'alertmanager'}"]
        process = self.enterContext(subprocess.Popen(command, stderr=subprocess.PIPE, text=True))
        self.addCleanup(process.kill)
        alertmanager = Node(self.directory, [], [port, 0], "", config)
        wait_for("Alertmanager", lambda: process.poll() is not None or alertmanager.send("GET", "/-/ready")[0] == 200)
        if process.poll() is not None:
            self.fail(f"Alertmanager has exited:\n{process.stderr.read()}")
        self.rule(notify={"url": f"http://{HOST}:{port}", "format": "alertmanager"}, labels={"on-call": "db"})
        self.execute(FAIL)
        [alert] = wait_for("the alert", lambda: alertmanager.get("/api/v2/alerts"))
        self.assertEqual(alert["labels"], {"alertname": "a", "namespace": self.namespace, "task": "t", "on_call": "db"})
        self.assertIn("boom", alert["annotations"]["summary"])
        self.execute(succeed())
        self.rule_with(firing=0, unsent=None)
        self.assertEqual(alertmanager.get("/api/v2/alerts"), [])

    def test_secrets_are_sent_but_never_shown(self):
        self.sink.status = 403
        url = self.sink.url + "/{{ secrets.key }}?k={{ secrets.key }}"
        headers = {"Authorization": {"secret": "key"}}
        self.rule(notify={"url": url, "headers": headers})
        self.execute(FAIL)
        self.error("key")
        self.call("PUT", "secrets/key", {"value": "hush&1"})
        self.error("403")
        request = self.sink.requests[0]
        self.assertEqual((request.path, request.headers["authorization"]), ("/hush%261?k=hush%261", "hush&1"))
        shown = json.dumps(self.get("alerts")) + self.cli("export") + self.node.log.read_text()
        self.assertNotIn("hush", shown)

    def test_a_secret_goes_only_to_its_hosts(self):
        self.call("PUT", "secrets/key", {"value": "hush", "hosts": ["hooks.example"]})
        self.rule(notify={"url": self.sink.url + "/{{ secrets.key }}"})
        self.execute(FAIL)
        self.error("key")
        self.assertEqual(self.sink.requests, [])

    def test_a_receiver_that_is_down_loses_nothing_and_delays_nothing_else(self):
        [port] = free_ports(1)
        self.rule(notify={"url": f"http://{HOST}:{port}"})
        self.rule(name="b")
        self.fire_and_resolve()
        self.execute(FAIL)
        self.assertEqual(self.sink.statuses(3), [*BOTH, "firing"])
        self.rule_with(firing=1, unsent=3)
        self.assertIn(self.error("refused"), self.cli("alert", "get", "a"))
        self.assertEqual(self.new_receiver(port).statuses(3), [*BOTH, "firing"])
        self.rule_with(unsent=None, error=None)

    def test_unsent_notifications_go_to_a_corrected_url_with_the_same_id(self):
        broken = self.new_receiver()
        broken.status = 404
        self.rule(notify={"url": broken.url})
        self.execute(FAIL)
        self.assertEqual(self.error("404"), "receiver answered 404 Not Found")
        self.rule()
        self.assert_fires("boom")
        self.assertEqual(len({request.headers["webhook-id"] for request in broken.requests + self.sink.requests}), 1)


class Rules(AlertCase):
    def test_an_invalid_rule_names_the_field(self):
        url = self.sink.url
        for field, rule in [
            ("when", {"when": {}}),
            ("when", {"when": {"failures": 1}}),
            ("when", {"when": {"missed": True, "lateness": "1s"}}),
            ("when.consecutive_failures", {"when": {"consecutive_failures": 0}}),
            ("when.missed", {"when": {"missed": False}}),
            ("when.lateness", {"when": {"lateness": "soon"}}),
            ("when.queue_age", {"when": {"queue_age": "401d"}}),
            ("when.failure_rate.ratio", {"when": {"failure_rate": {"ratio": 50}}}),
            ("when.failure_rate.runs", {"when": {"failure_rate": {"ratio": 1, "runs": 101}}}),
            ("when.anomaly.runs", {"when": {"anomaly": {"runs": 4}}}),
            ("match", {"when": {"node_down": "1s"}, "match": {"task": "t"}}),
            ("match", {"when": {"queue_age": "1s"}, "match": {"task": "t"}}),
            ("match.task", {"match": {"task": "a b"}}),
            ("notify.format", {"notify": {"url": url, "format": "mail"}}),
            ("notify.url", {"notify": {"url": url.replace("http", "ftp")}}),
            ("notify.url", {"notify": {"url": "http://{{ secrets.host }}/"}}),
            ("notify.url", {"notify": {"url": url + "/{{ secret.key }}"}}),
            ("notify.headers.Authorization", {"notify": {"url": url, "headers": {"Authorization": "Bearer hush"}}}),
            ("for", {"for": "0s"}),
            ("notify.group", {"notify": {"url": url, "group": "2h"}}),
            ("notify.rate", {"notify": {"url": url, "rate": "0/s"}}),
            ("notify.other_urls", {"notify": {"url": url, "other_urls": [url]}}),
            ("notify.other_urls", {"notify": {"url": url, "format": "alertmanager", "other_urls": [url] * 21}}),
            ("notify.body", {"notify": {"url": url, "body": "{{ summary }}"}}),
            ("notify.body", {"notify": {"url": url, "body": {"text": "{{ sumary }}"}}}),
            ("notify.body", {"notify": {"url": url, "body": {"text": "{{ secret.key }}"}}}),
            ("notify.body", {"notify": {"url": url, "body": {"text": "x" * 16384}}}),
            ("notify.body", {"notify": {"url": url, "format": "alertmanager", "body": {}}}),
        ]:
            with self.subTest(rule=rule):
                status, problem = self.node.send("PUT", f"{self.path}/alerts/a", {"when": FAILED, **rule})
                self.assertEqual((status // 100, problem.get("field")), (4, field), problem)
        self.refused(404, "alert_not_found", "GET", "alerts/a")
        self.refused(404, "alert_not_found", "POST", "alerts/a/silence", {"for": "1h"})

    def test_a_rule_can_be_written_back_but_not_by_a_viewer(self):
        self.rule()
        self.execute(FAIL)
        rule = self.rule_with(firing=1, unsent=None)
        self.call("PUT", "alerts/a", rule)
        self.assertEqual(self.get("alerts")["items"], [rule])
        _, token = self.caller("viewer")
        for method, path, body in [("PUT", "a", rule), ("DELETE", "a", None), ("POST", "a/silence", {"for": "1h"})]:
            self.assertEqual(self.send_as(token, method, f"{self.path}/alerts/{path}", body)[0], 403)

    def test_commands(self):
        flags = ["--when", "consecutive_failures=1", "--match", "team=billing", "--notify", self.sink.url]
        self.assertIn("created", self.cli("alert", "put", "a", *flags))
        self.assertIn("silenced until", self.cli("alert", "silence", "a", "--for", "2h"))
        self.execute(FAIL)
        self.rule_with(firing=1)
        self.assertRegex(self.cli("alert", "list"), r"a +1 firing, silenced .* consecutive_failures=1 +team=billing")
        self.assertRegex(self.cli("alert", "get", "a"), r"\nt .*boom")
        self.assertNotIn("silenced", self.cli("alert", "unsilence", "a"))
        self.assert_fires("boom")
        for flag, when in [
            ("missed", {"missed": True}),
            ("queue-age=5m", {"queue_age": "5m"}),
            ("anomaly=3", {"anomaly": {"deviations": 3, "runs": 30}}),
            ("failure_rate=0.5", {"failure_rate": {"ratio": 0.5, "runs": 10}}),
        ]:
            self.cli("alert", "put", "a", "--when", flag)
            self.assertEqual(json.loads(self.cli("alert", "get", "a", "--json"))["when"], when)
        self.assertIn("consecutive_failures", self.cli("alert", "put", "a", "--when", "failures=2", status=2))
        self.cli("alert", "delete", "a")
        self.assertIn("alert_not_found", self.cli("alert", "get", "a", status=1))

    def test_apply_diff_export_and_prune(self):
        def files(command, text, *flags, status=0):
            return self.cli(command, "-f", "-", *flags, stdin=text, status=status)

        kept = f"kind: alert\nname: a\nwhen:\n  consecutive_failures: 1\nnotify:\n  url: {self.sink.url}\n"
        both = kept + "---\nkind: alert\nname: b\nwhen: {anomaly: {}}\n"
        self.assertIn("2 alert rules", files("validate", both))
        self.assertIn("when.consecutive_failures", files("validate", kept.replace(": 1", ": 0"), status=1))
        self.assertIn("+ alert b", files("diff", both, status=1))
        files("apply", both, "--set", "s")
        self.execute(FAIL)
        self.assert_fires("boom")
        files("diff", both, "--set", "s", "--prune")
        self.assertEqual((exported := self.cli("export")).count("kind: alert"), 2)
        files("diff", exported)
        self.assertIn("when.consecutive_failures: 1 -> 3", files("diff", kept.replace(": 1", ": 3"), status=1))
        self.rule(name="manual")
        files("apply", kept, "--set", "s", "--prune", "--force")
        self.assertEqual([rule["name"] for rule in self.get("alerts")["items"]], ["a", "manual"])


class Cluster(AlertCase):
    node_count = 3

    def kill_leader(self):
        """Kills the leader, and continues with another node. Returns the leader's id."""
        leader = wait_for("a leader", lambda: self.node.get("/v1/cluster").get("leader"))
        self.nodes[leader - 1].kill()
        self.node = self.nodes[leader % 3]
        return leader

    def restart(self, number):
        self.nodes[number - 1].start(BINARY)
        self.nodes[number - 1].wait_until_ready()

    def test_an_alert_fires_once_and_resolves_once_across_leader_changes(self):
        self.listen("react", on("campanile.alert.*"), target={"queue": {"name": "reactions"}})
        self.rule()
        self.execute(FAIL)
        fired = self.rule_with(firing=1, unsent=None)["alerts"]
        self.restart(self.kill_leader())
        self.sink.status = 503
        self.rule(name="witness", notify=None)
        self.rule_with("witness", firing=1)
        self.assertEqual(self.get("alerts/a")["alerts"], fired)
        self.execute(succeed())
        self.error("503")
        leader = self.kill_leader()
        self.sink.status = 200
        self.assert_resolves()
        self.restart(leader)
        self.rule_with("witness", firing=0)
        self.assertEqual(len(self.ledger("react")), 4, "two rules have each fired and resolved")

    def test_node_down(self):
        self.rule({"node_down": "1s"})
        leader = self.kill_leader()
        self.assert_fires("^it has been down for 1s$", node=leader, task=None)
        self.restart(leader)
        self.assert_resolves()
