"""How notifications are delivered: refusals, pacing, groups, templates and tests. Every receiver is on loopback."""

import json
import time
from datetime import UTC, datetime

import pytest

from support.alerts import BOTH, AlertCase
from support.case import warnings
from support.harness import HOST, free_ports, wait_for
from support.workflows import FAIL, succeed

AWKWARD = '"}, "admin": true, "x": {"\\ \n\t<!channel> & {{ secrets.key }} {{ alert }} 失败'


class Refusals(AlertCase):
    def test_retry_after_is_obeyed(self):
        self.sink.status = 429
        self.sink.reply_headers = {"Retry-After": "3"}
        self.rule()
        self.execute(FAIL)
        self.error("429")
        # A further notification does not end the wait.
        self.execute(succeed())
        self.sink.status = 200
        self.assertEqual(self.sink.statuses(2), BOTH)
        self.assertGreater(self.sink.requests[1].time - self.sink.requests[0].time, 2.9)

    def test_a_message_that_is_refused_for_good_is_passed(self):
        receivers = {status: self.new_receiver() for status in (400, 409, 413, 415, 422)}
        for status, receiver in receivers.items():
            receiver.status = status
            self.rule(name=f"r{status}", notify={"url": receiver.url})
        self.execute(FAIL)
        for status, receiver in receivers.items():
            error = self.rule_with(f"r{status}", firing=1, unsent=None)["error"]
            self.assertRegex(error, f"^a notification was given up: receiver answered {status}")
            receiver.status = 200
        self.execute(succeed())
        for status, receiver in receivers.items():
            self.assertEqual((receiver.statuses(1), len(receiver.requests)), (["resolved"], 2))
            self.rule_with(f"r{status}", error=None)

    def test_a_refusal_that_a_correction_ends_loses_nothing(self):
        receivers = {status: self.new_receiver() for status in (401, 403, 404)}
        for status, receiver in receivers.items():
            receiver.status = status
            self.rule(name=f"r{status}", notify={"url": receiver.url})
        self.execute(FAIL)
        for receiver in receivers.values():
            wait_for("a retry", lambda receiver=receiver: len(receiver.requests) > 1)
            receiver.status = 200
        for receiver in receivers.values():
            self.assertEqual(receiver.statuses(1), ["firing"])


class Pacing(AlertCase):
    def test_a_group_is_one_message(self):
        self.fail_tasks(5)
        self.rule(notify={"url": self.sink.url, "group": "1s"})
        self.rule_with(firing=5, unsent=None)
        [body] = self.sink.accepted
        self.assertEqual(body | {"alerts": None}, {"alert": "a", "namespace": self.namespace, "alerts": None})
        self.assertEqual(
            [(one["task"], one["status"]) for one in body["alerts"]], [(f"job-{n}", "firing") for n in range(5)]
        )

    def test_a_group_waits_for_later_notifications(self):
        self.rule(notify={"url": self.sink.url, "group": "1h"})
        self.fire_and_resolve()
        self.assertEqual((self.get("alerts/a")["unsent"], self.sink.requests), (2, []))
        self.rule(notify={"url": self.sink.url, "group": "1ms"})
        self.assertEqual([alert["status"] for alert in self.sink.bodies(1)[0]["alerts"]], BOTH)

    @pytest.mark.long
    def test_a_flood_of_chat_messages_is_merged(self):
        self.fail_tasks(120)
        for form, text in [("slack", lambda body: body["text"]), ("dingtalk", lambda body: body["text"]["content"])]:
            receiver = self.new_receiver()
            self.rule(name=form, notify={"url": receiver.url, "format": form})
            self.rule_with(form, firing=120, unsent=None)
            self.assertEqual([len(text(body).splitlines()) for body in receiver.accepted], [100, 20])
            for n in range(120):
                self.assertIn(f"task job-{n}: ", "".join(map(text, receiver.accepted)))

    @pytest.mark.long
    def test_rules_that_share_a_chat_share_its_pace(self):
        self.execute(FAIL)
        started = time.monotonic()
        for n in range(6):
            self.rule(name=f"r{n}", notify={"url": self.sink.url, "format": "slack"})
        self.sink.bodies(6)
        self.assertGreater(self.sink.requests[5].time - started, 2.9, "three at once, and then one a second")

    def test_a_rate_spaces_messages(self):
        self.fail_tasks(4)
        started = time.monotonic()
        self.rule(notify={"url": self.sink.url, "rate": "1/s"})
        self.assertEqual([body["task"] for body in self.sink.bodies(4)], [f"job-{n}" for n in range(4)])
        self.assertGreater(self.sink.requests[3].time - started, 2.9)

    def use_up_rate(self, url):
        self.rule(notify={"url": url, "format": "slack", "rate": "1/h"})
        self.fire_and_resolve()
        self.sink.bodies(1)
        self.rule_with(unsent=1)

    def test_the_rate_of_a_rule_does_not_hold_back_another_namespace(self):
        self.call("PUT", "secrets/slack", {"value": self.sink.url})
        self.use_up_rate("{{ secrets.slack }}")
        self.delete_rules()
        self.setUp()
        self.call("PUT", "secrets/slack", {"value": self.sink.url})
        self.rule(notify={"url": "{{ secrets.slack }}", "format": "slack"})
        self.execute(FAIL)
        self.sink.bodies(1)

    @pytest.mark.long
    def test_the_rate_of_a_rule_does_not_hold_back_another_rule(self):
        self.use_up_rate(self.sink.url)
        self.rule(name="urgent", notify={"url": self.sink.url, "format": "slack"})
        self.execute(FAIL)
        self.assertIn("/urgent", self.sink.bodies(2)[1]["text"])

    @pytest.mark.long
    def test_the_rate_of_a_rule_can_be_corrected(self):
        self.use_up_rate(self.sink.url)
        self.rule(notify={"url": self.sink.url, "format": "slack", "rate": "1/s"})
        self.assertIn("[RESOLVED]", self.sink.bodies(2)[1]["text"])


class Templates(AlertCase):
    def test_every_placeholder(self):
        names = ["alert", "namespace", "status", "condition", "subject", "summary", "since", "at", "output", "text"]
        body = {name: f"{{{{ {name} }}}}" for name in [*names, "count", "labels.team", "labels.none", "secrets.key"]}
        fixed = {"nested": [1, True, None, {"a": 1.5}]}
        self.call("PUT", "secrets/key", {"value": 'hu"sh'})
        self.rule(notify={"url": self.sink.url, "body": body | fixed}, labels={"team": "db"})
        self.execute(FAIL | {"stack": "line 1\nline 2"})
        [alert] = self.rule_with(firing=1)["alerts"]
        text = f"[FIRING] {self.namespace}/a, task t: {alert['summary']}"
        values = ["a", self.namespace, "firing", "consecutive_failures", "t", alert["summary"]]
        values += [alert["since"], alert["since"], "line 1\nline 2", text, "1", "db", "", 'hu"sh']
        self.assertEqual(self.sink.bodies(1), [dict(zip(body, values, strict=True)) | fixed])
        self.execute(succeed())
        resolved = self.sink.bodies(2)[1]
        self.assertEqual((resolved["status"], resolved["output"]), ("resolved", ""))

    def test_a_value_stays_text(self):
        self.call("PUT", "secrets/key", {"value": "hush"})
        slack = self.new_receiver()
        body = {"text": "<b>{{ output }}</b>"}
        self.rule(notify={"url": self.sink.url, "body": body})
        self.rule(name="slack", notify={"url": slack.url, "format": "slack", "body": body})
        self.execute(FAIL | {"stack": AWKWARD})
        self.assertEqual(self.sink.bodies(1), [{"text": f"<b>{AWKWARD}</b>"}])
        escaped = AWKWARD.replace("<!channel> &", "&lt;!channel&gt; &amp;")
        self.assertEqual(slack.bodies(1), [{"text": f"<b>{escaped}</b>"}])

    def test_a_secret_in_a_body_goes_only_to_its_hosts(self):
        self.call("PUT", "secrets/key", {"value": "hush", "hosts": ["hooks.example"]})
        self.rule(notify={"url": self.sink.url, "body": {"key": "{{ secrets.key }}"}})
        self.assertIn("may only go to hooks.example", self.send_test()["error"])
        self.assertEqual(self.sink.requests, [])

    def test_a_group_fills_text_and_count(self):
        self.fail_tasks(3)
        self.rule(notify={"url": self.sink.url, "group": "1ms", "body": ["{{count}}", "{{ subject }}", "{{ text }}"]})
        [[count, subject, text]] = self.sink.bodies(1)
        self.assertEqual((count, subject, len(text.splitlines())), ("3", "job-0", 3))

    def test_flags_and_files_give_the_same_rule(self):
        body = {"z": "{{ summary }}", "a": [{"b": 1}]}
        flags = ["--for", "5m", "--notify", self.sink.url, "--group", "30s", "--rate", "10/m"]
        self.cli("alert", "put", "a", "--when", "missed", *flags, "--body", json.dumps(body, indent=1))
        rule = self.get("alerts/a")
        notify = {"url": self.sink.url, "format": "json", "body": body, "group": "30s", "rate": "10/m"}
        self.assertEqual((rule["for"], rule["notify"]), ("5m", notify))
        self.cli("diff", "-f", "-", stdin=(exported := self.cli("export")))
        self.delete_rules()
        self.cli("apply", "-f", "-", stdin=exported)
        self.assertEqual(self.get("alerts/a"), rule)
        self.cli("diff", "-f", "-", stdin=exported)


class Receivers(AlertCase):
    def test_a_secret_is_the_whole_url(self):
        self.call("PUT", "secrets/slack", {"value": f"{self.sink.url}/services/T000/B000/hush?a=b%20c\n"})
        self.assertEqual(warnings(self.rule(notify={"url": "{{ secrets.slack }}", "format": "slack"})), [])
        self.execute(FAIL)
        self.sink.bodies(1)
        self.assertEqual(self.sink.requests[0].path, "/services/T000/B000/hush?a=b%20c")

    def test_an_unusable_url_in_a_secret_is_never_shown(self):
        self.rule(notify={"url": "{{ secrets.url }}"})
        for secret, error in [
            ({"value": "T000/hush"}, "not an http or https URL"),
            ({"value": f"{self.sink.url}/hush hush"}, "not an http or https URL"),
            ({"value": f"http://{HOST}:{free_ports(1)[0]}/hush"}, "refused"),
            ({"value": f"{self.sink.url}/hush", "hosts": ["hooks.example"]}, "may only go to hooks.example"),
        ]:
            with self.subTest(secret=secret):
                self.call("PUT", "secrets/url", secret)
                test = self.send_test()
                self.assertIn(error, test["error"])
                self.assertNotIn("hush", json.dumps(test) + self.node.log.read_text())
        self.assertEqual(self.sink.requests, [])

    def test_a_test_is_sent_at_once_and_changes_nothing(self):
        self.rule(notify={"url": self.sink.url, "rate": "1/h"}, labels={"team": "db"})
        rule = self.call("POST", "alerts/a/silence", {"for": "1h"})
        self.assertEqual(self.send_test(), {"delivered": True})
        self.assert_fires("^this is a test by .*; nothing is wrong$", task="(test)", labels={"team": "db"})
        self.assertIn("delivered", self.cli("alert", "test", "a"))
        self.sink.status = 404
        self.assertEqual(self.send_test(), {"delivered": False, "error": "receiver answered 404 Not Found"})
        self.assertIn("404 Not Found", self.cli("alert", "test", "a", status=1))
        self.assertEqual(len({request.headers["webhook-id"] for request in self.sink.requests}), 4)
        self.assertEqual(self.get("alerts/a"), rule)

    def test_a_test_needs_a_receiver_and_the_permission_to_write(self):
        self.refused(404, "alert_not_found", "POST", "alerts/a/test")
        self.rule(notify=None)
        status, problem = self.node.send("POST", f"{self.path}/alerts/a/test")
        self.assertEqual((status // 100, problem["field"]), (4, "notify"))
        self.rule()
        self.assertEqual(self.send_as(self.caller("viewer")[1], "POST", f"{self.path}/alerts/a/test")[0], 403)
        self.assertEqual(self.sink.requests, [])

    def test_each_member_of_an_alertmanager_is_told_and_one_is_enough(self):
        other = self.new_receiver()
        down = f"http://{HOST}:{free_ports(1)[0]}"
        self.rule(notify={"url": down, "format": "alertmanager", "other_urls": [self.sink.url, other.url]})
        self.execute(FAIL)
        self.rule_with(firing=1, unsent=None, error=None)
        self.assertEqual(self.sink.accepted[0], other.accepted[0])
        self.assertEqual(other.requests[0].path, "/api/v2/alerts")
        self.sink.status = other.status = 503
        self.execute(succeed())
        self.error("refused")
        other.status = 200
        self.rule_with(firing=0, unsent=None, error=None)

    def test_new_labels_end_the_alert_under_the_old_ones(self):
        notify = {"url": self.sink.url, "format": "alertmanager"}

        def open_alerts():
            latest = {alert["labels"]["team"]: alert for body in self.sink.accepted for alert in body}
            now = datetime.now(UTC)
            return {team: datetime.fromisoformat(alert["endsAt"]) > now for team, alert in latest.items()}

        self.rule(notify=notify, labels={"team": "old"})
        self.execute(FAIL)
        self.rule_with(firing=1, unsent=None)
        self.rule(notify=notify, labels={"team": "new"})
        self.rule_with(firing=1, unsent=None)
        self.assertEqual(open_alerts(), {"old": False, "new": True})
        self.execute(succeed())
        self.rule_with(firing=0, unsent=None)
        self.assertEqual(open_alerts(), {"old": False, "new": False})
