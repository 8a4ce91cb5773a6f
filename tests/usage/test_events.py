"""Events arrive over HTTP, from files and as signed webhooks, and are refused by name if they are bad."""

import base64
import hashlib
import hmac
import http.client
import json
import subprocess
import time

from event_support import BATCH, STRUCTURED, EventCase, event, on
from harness import DEADLINE_SECONDS, HOST, environment, wait_for
from support import BINARY

BINARY_MODE = {"ce-specversion": "1.0", "ce-type": "order", "ce-source": "/shop"}


class Intake(EventCase):
    def test_each_mode_fires_a_run_with_the_data_and_the_attributes(self):
        self.listen("a")
        binary = {**BINARY_MODE, "ce-id": "e1", "ce-subject": "caf%C3%A9", "content-type": "application/json"}
        accepted = (202, {"results": [{"id": "e1", "duplicate": False, "matched": 1}]})
        self.assertEqual(self.post("cloudevents", '{"n": 1}', binary), accepted)
        self.assertEqual(self.post("cloudevents", json.dumps(event(data={"n": 2}, id="e2")), STRUCTURED)[0], 202)
        self.send(event(data={"n": 3}, id="e3", region="eu"))
        runs = {run["event"]["id"]: run for run in self.take("a", "a", "a")}
        self.assertEqual({name: run["payload"]["n"] for name, run in runs.items()}, {"e1": 1, "e2": 2, "e3": 3})
        self.assertEqual((runs["e1"]["event"]["subject"], runs["e3"]["event"]["region"]), ("café", "eu"))
        self.assertEqual({run["origin"] for run in self.runs("a")}, {"event"})

    def test_data_that_is_not_json_arrives_as_a_string(self):
        self.listen("a")
        self.post("cloudevents", "grüß".encode(), {**BINARY_MODE, "ce-id": "t", "content-type": "text/plain"})
        self.post("cloudevents", b"\xff\x00", {**BINARY_MODE, "ce-id": "b", "content-type": "application/octet-stream"})
        self.assertCountEqual([run["payload"] for run in self.take("a", "a")], ["grüß", "/wA="])

    def test_source_and_id_identify_an_event_for_the_window(self):
        self.node.call("PUT", self.path, {"quota": {"event_window": "2s"}})
        self.listen("a")
        results = self.send(event(id="e"), event(id="e"), event(id="e", source="/other"))
        self.assertEqual([result["duplicate"] for result in results], [False, True, False])
        self.assertEqual(len(self.ledger("a")), 2)
        wait_for("the events to expire", lambda: self.inbox()["stored"] == 0)
        self.assertFalse(self.send(event(id="e"))[0]["duplicate"])

    def test_a_bad_event_is_refused_alone(self):
        self.listen("a")
        bad = [
            ({**event(), "id": None}, "invalid_field"),
            (event(specversion="0.3"), "invalid_field"),
            (event("campanile.run.failed"), "invalid_field"),
            (event(time="yesterday"), "invalid_field"),
            (event(data="x" * 300_000), "body_too_large"),
            (7, "invalid_field"),
        ]
        results = self.send(*(one for one, _ in bad), event(id="good"))
        self.assertEqual([result.get("code") for result in results], [*(code for _, code in bad), None])
        self.assertEqual(self.outcomes("a"), [("good", "fired")])
        for body, headers, code in [
            ("{", STRUCTURED, "malformed_json"),
            ("{}", BATCH, "invalid_field"),
            ("{}", BINARY_MODE, "invalid_field"),
            ("no", {**BINARY_MODE, "ce-id": "e"}, "malformed_json"),
            (json.dumps([event()] * 1001), BATCH, "limit_exceeded"),
        ]:
            self.assertEqual(self.post("cloudevents", body, headers)[1].get("code"), code, body[:20])

    def test_a_full_quota_refuses_new_events_and_still_recognises_duplicates(self):
        self.node.call("PUT", self.path, {"quota": {"events": 2}})
        self.send(event(id="e"))
        status, problem = self.post("cloudevents", json.dumps([event(), event()]), BATCH)
        self.assertEqual((status, problem["code"], self.inbox()["stored"]), (429, "quota_exceeded", 1))
        self.send(event())
        self.assertTrue(self.send(event(id="e"))[0]["duplicate"])

    def test_events_are_listed_in_pages_and_streamed(self):
        self.send(*(event(f"shop.{kind}", id=str(n)) for n, kind in enumerate("abab")))
        first = self.get("cloudevents?limit=3")
        rest = self.get(f"cloudevents?limit=3&page_token={first['next_page_token']}")
        self.assertEqual([one["id"] for one in first["items"] + rest["items"]], list("3210"))
        self.assertEqual([one["id"] for one in self.get("cloudevents?type=shop.b&from=0")["items"]], list("13"))
        connection = http.client.HTTPConnection(HOST, self.node.port, timeout=DEADLINE_SECONDS)
        self.addCleanup(connection.close)
        headers = {"authorization": f"Bearer {self.token}", "accept": "text/event-stream", "last-event-id": "2"}
        connection.request("GET", f"{self.path}/cloudevents", headers=headers)
        ids = (json.loads(line[5:])["id"] for line in connection.getresponse() if line.startswith(b"data:"))
        self.assertEqual(next(ids), "3")
        self.send(event(id="new"))
        self.assertEqual(next(ids), "new")

    def test_a_webhook_gets_the_attributes_and_can_be_a_cloudevent(self):
        bodies = []
        target, received = self.receiver(reply=lambda _, body: bodies.append(json.loads(body)) or b"")
        self.listen("a", target={"http": {**target, "format": "cloudevents"}})
        self.send(event(data={"n": 1}, id='a "b"'))
        headers = received.get(timeout=DEADLINE_SECONDS)
        self.assertEqual(
            (headers["campanile-event-id"], headers["content-type"]), ("a%20%22b%22", *STRUCTURED.values())
        )
        (body,) = wait_for("the body", lambda: bodies)
        self.assertEqual((body["specversion"], body["id"], body["data"]), ("1.0", headers["webhook-id"], {"n": 1}))

    def test_a_deleted_namespace_forgets_its_events(self):
        self.listen("a", on(delay="1h"))
        self.send(event(id="e"))
        self.node.call("DELETE", f"{self.path}?force=true")
        wait_for("the deletion", lambda: self.node.send("GET", self.path)[0] == 404)
        self.node.call("PUT", self.path, {})
        self.assertEqual(self.send(event(id="e")), [{"id": "e", "duplicate": False, "matched": 0}])
        self.assertEqual(self.inbox(), {"stored": 1, "backlog": 0, "pending": 0, "dropped": 0})


class CommandLine(EventCase):
    def test_flags_make_a_trigger_and_an_event(self):
        self.cli("task", "create", "a", "--on", "shop.*", "--if", "event.data.n > 1", "--queue", "q")
        self.assertIn("in 1 task", self.cli("event", "send", "shop.order", "--id", "e", "--data", '{"n": 2}'))
        self.assertIn("duplicate", self.cli("event", "send", "shop.order", "--id", "e"))
        self.cli("event", "send", "shop.order", "--id", "bad", "--data", '{"m": "\\u001b[2J"}')
        self.assertEqual(self.outcomes("a"), [("bad", "filter_error"), ("e", "fired")])
        self.assertIn("filter_error", self.cli("task", "ledger", "a"))
        self.assertNotIn("\x1b", self.cli("event", "list"))

    def test_files_as_people_save_them_give_the_same_events(self):
        lines = [json.dumps(event(id=str(n))) for n in range(2)]
        yaml = "\n---\n".join(f"specversion: '1.0'\ntype: order\nsource: /shop\nid: '{n}'" for n in range(2))
        self.cli("event", "send", "--file", "-", stdin="\n".join(lines))
        for text in ["\ufeff" + "\r\n\r\n".join(lines), "[\n" + ",\n".join(lines) + "\n]", yaml]:
            self.assertEqual(self.cli("event", "send", "--file", "-", stdin=text).count("is a duplicate"), 2, text)
        self.assertIn("1 of 2 events", self.cli("event", "send", "--file", "-", stdin=f"{lines[0]}\n{{}}", status=1))

    def test_tail_prints_old_and_new_events(self):
        self.send(event(id="old"), event("other"))
        connection = ["-e", f"{HOST}:{self.node.port}", "--token", self.token, "--namespace", self.namespace]
        command = [BINARY, *connection, "event", "tail", "--type", "order", "--json"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment()) as tail:
            try:
                self.assertEqual(json.loads(tail.stdout.readline())["id"], "old")
                self.send(event(id="new"))
                self.assertEqual(json.loads(tail.stdout.readline())["id"], "new")
            finally:
                tail.kill()

    def test_apply_takes_brokers_sources_and_hooks(self):
        self.call("PUT", "secrets/key", {"value": "a key of a hook"})
        documents = [
            f"{{kind: broker, name: {self.namespace}, url: 'nats://{HOST}:1', namespaces: [{self.namespace}]}}",
            f"{{kind: source, name: s, broker: {self.namespace}, topic: orders, paused: true}}",
            "{kind: hook, name: h, type: order, secret: key}",
            (
                f"{{name: a, triggers: [event: {{type: order}}], "
                f"target: {{publish: {{broker: {self.namespace}, topic: t}}}}}}"
            ),
        ]
        files = "\n---\n".join(documents)
        self.cli("apply", "-f", "-", "--set", "s", stdin=files)
        self.cli("diff", "-f", "-", "--set", "s", stdin=files)
        self.cli("diff", "-f", "-", stdin=self.cli("export"))
        self.assertIn("reads from the broker", self.cli("broker", "delete", self.namespace, status=1))
        self.cli("apply", "-f", "-", "--set", "s", "--prune", "--force", stdin=f"---\n{documents[3]}")
        self.assertEqual(self.get("sources")["items"] + self.get("hooks")["items"], [])


class Hooks(EventCase):
    KEY = b"a key of thirty-two bytes, or so"

    def setUp(self):
        super().setUp()
        self.call("PUT", "secrets/key", {"value": f"whsec_{base64.b64encode(self.KEY).decode()}"})
        self.listen("a")

    def deliver(self, name, key=KEY, age=0, body=b'{"n": 1}', sent=None):
        """Signs a request as Standard Webhooks does. Returns the status, and the result or the error."""
        at = int(time.time()) - age
        signature = base64.b64encode(hmac.digest(key, f"{name}.{at}.".encode() + body, hashlib.sha256)).decode()
        headers = {"webhook-id": name, "webhook-timestamp": at, "webhook-signature": f"v1,b2xk v1,{signature}"}
        status, answer = self.post("hooks/h", sent or body, headers, token=False)
        return status, answer.get("code") or answer["results"][0]["duplicate"]

    def test_only_a_fresh_and_right_signature_makes_an_event(self):
        self.assertEqual(self.deliver("early"), (404, "hook_not_found"))
        self.cli("hook", "put", "h", "--type", "order", "--secret", "key")
        self.assertEqual([self.deliver("e"), self.deliver("e")], [(202, False), (202, True)])
        for wrong in [{"key": b"other"}, {"age": 600}, {"age": -600}, {"sent": b'{"n": 2}'}]:
            self.assertEqual(self.deliver("wrong", **wrong), (401, "invalid_signature"), wrong)
        self.assertEqual(self.post("hooks/h", "{}", {}, token=False)[0], 401)
        self.assertEqual(self.outcomes("a"), [("e", "fired")])
        self.assertEqual(self.take("a")[0]["payload"], {"n": 1})

    def test_a_replay_with_another_delivery_id_is_a_duplicate_for_github(self):
        self.call("PUT", "secrets/plain", {"value": "a plain key"})
        self.call("PUT", "hooks/h", {"type": "order", "scheme": "github", "secret": "plain"})
        signature = "sha256=" + hmac.new(b"a plain key", b"{}", hashlib.sha256).hexdigest()
        for delivery, is_duplicate in [("1", False), ("2", True)]:
            headers = {"x-hub-signature-256": signature, "x-github-event": "push", "x-github-delivery": delivery}
            self.assertEqual(
                self.post("hooks/h", "{}", headers, token=False)[1]["results"][0]["duplicate"], is_duplicate
            )
        self.assertEqual(self.post("hooks/h", "[]", headers, token=False)[0], 401)
        self.assertEqual(self.take("a")[0]["event"]["subject"], "push")

    def test_a_hook_names_an_existing_secret(self):
        problem = self.refused(404, "secret_not_found", "PUT", "hooks/h", {"type": "order", "secret": "hunter2"})
        self.assertNotIn("hunter2", str(problem))
