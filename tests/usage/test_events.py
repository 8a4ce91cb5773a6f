"""Events arrive over HTTP and from files, and are refused by name if they are bad."""

import base64
import gzip
import http.client
import json
import subprocess

import pytest

from support.case import warnings
from support.events import BATCH, BINARY_MODE, STRUCTURED, EventCase, event, on
from support.harness import BINARY, DEADLINE_SECONDS, HOST, environment, free_ports, unique, wait_for


class Intake(EventCase):
    @pytest.mark.short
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

    @pytest.mark.short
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
            (event(data="x" * 600_000), "body_too_large"),
            (7, "invalid_field"),
        ]
        results = self.send(*(one for one, _ in bad), event(id="good"))
        self.assertEqual([result.get("code") for result in results], [*(code for _, code in bad), None])
        self.assertEqual(self.outcomes("a"), [("good", "fired")])
        for body, headers, code in [
            ("{", STRUCTURED, "malformed_json"),
            ("{}", BATCH, "invalid_field"),
            ("{}", BINARY_MODE, "invalid_field"),
            ("{no", {**BINARY_MODE, "ce-id": "e"}, "malformed_json"),
            ("no", {**BINARY_MODE, "ce-id": "e", "content-type": "application/json"}, "malformed_json"),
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


class Encodings(EventCase):
    def setUp(self):
        super().setUp()
        self.listen("a")

    def lease_of(self, body, headers):
        status, answer = self.post("cloudevents", body, headers)
        self.assertEqual(status, 202, answer)
        return self.take("a")[0]

    def binary(self, body, **headers):
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        return self.lease_of(body, {**BINARY_MODE, "ce-id": unique(), **named})

    def test_binary_mode_needs_no_content_type(self):
        for body, payload, encoding in [
            (b'{"n": 1}', {"n": 1}, None),
            ("grüß".encode(), "grüß", None),
            (b"\xff\x00", "/wA=", "base64"),
        ]:
            lease = self.binary(body)
            self.assertEqual((lease["payload"], lease["event"].get("dataencoding")), (payload, encoding))

    def test_text_is_read_in_its_character_set(self):
        for charset in ("ISO-8859-1", "utf-16", "utf-16be", "utf-16le"):
            lease = self.binary("café".encode(charset), content_type=f"text/plain; charset={charset}")
            self.assertEqual((lease["payload"], lease["event"].get("dataencoding")), ("café", None), charset)

    def test_base64_is_decoded_if_it_is_json_and_marked_otherwise(self):
        for content_type, data, payload, encoding in [
            ("application/json", b'{"n": 1}', {"n": 1}, None),
            ("application/json", b"{no", "e25v", "base64"),
            ("application/protobuf", b"{}", "e30=", "base64"),
        ]:
            sent = event(datacontenttype=content_type, data_base64=base64.b64encode(data).decode())
            del sent["data"]
            lease = self.lease_of(json.dumps(sent), STRUCTURED)
            self.assertEqual((lease["payload"], lease["event"].get("dataencoding")), (payload, encoding))

    def test_a_webhook_is_told_that_its_body_is_base64(self):
        target, received = self.receiver()
        self.listen("a", target={"http": target})
        self.post("cloudevents", b"\xff\x00", {**BINARY_MODE, "ce-id": "e"})
        self.assertEqual(received.get(timeout=DEADLINE_SECONDS)["campanile-event-dataencoding"], "base64")

    def test_quoted_headers_are_unquoted(self):
        found = self.binary("{}", ce_type='"order"', ce_subject=r'"a \"b\" %E2%82%AC"', ce_note="%22c%22")["event"]
        self.assertEqual((found["type"], found["subject"], found["note"]), ("order", 'a "b" €', '"c"'))

    def test_extensions_are_lowered_and_a_repeated_key_takes_its_last_value(self):
        sent = json.dumps(event(tenantId="t", iodebeziumtxId="7", region="us"))[:-1] + ', "region": "eu"}'
        for body, headers in [(sent, STRUCTURED), (f"[{sent.replace('/shop', '/other')}]", BATCH)]:
            found = self.lease_of(body, headers)["event"]
            self.assertEqual((found["tenantid"], found["iodebeziumtxid"], found["region"]), ("t", "7", "eu"))

    def test_each_mode_takes_gzip(self):
        for body, headers in [
            (1, {**BINARY_MODE, "ce-id": "e"}),
            (event(data=1), STRUCTURED),
            ([event(data=1)], BATCH),
        ]:
            lease = self.lease_of(gzip.compress(json.dumps(body).encode()), {**headers, "content-encoding": "gzip"})
            self.assertEqual(lease["payload"], 1)

    def test_gzip_that_is_damaged_or_expands_beyond_the_limit_is_refused(self):
        whole = gzip.compress(json.dumps(event()).encode())
        for body, code in [(whole[:-10], "malformed_json"), (gzip.compress(b" " * (32 << 20), 1), "body_too_large")]:
            self.assertEqual(
                self.post("cloudevents", body, {**STRUCTURED, "content-encoding": "gzip"})[1]["code"], code
            )

    def test_the_handshake_allows_a_caller_that_may_send(self):
        def handshake(token):
            headers = {"webhook-request-origin": "sender.example", "authorization": f"Bearer {token}"}
            return self.response_to("OPTIONS", "cloudevents", None, headers)

        allowed = handshake(self.caller("submitter")[1])
        self.assertEqual((allowed.status, allowed.getheader("webhook-allowed-origin")), (200, "sender.example"))
        self.assertIn("POST", allowed.getheader("allow"))
        for token, status in [(self.caller("viewer")[1], 403), ("unknown", 401)]:
            refused = handshake(token)
            self.assertEqual((refused.status, refused.getheader("webhook-allowed-origin")), (status, None))

    def test_a_placeholder_in_a_topic_needs_templates(self):
        broker = {"kind": "nats", "url": f"nats://{HOST}:{free_ports(1)[0]}", "namespaces": [self.namespace]}
        self.node.call("PUT", f"/v1/brokers/{self.namespace}", broker)
        publish = {"broker": self.namespace, "topic": "out.{{ payload.id }}"}
        problem = self.refused(400, "invalid_field", "PUT", "tasks/b", {"target": {"publish": publish}})
        self.assertIn("templates: true", problem["detail"])
        self.assertEqual(warnings(self.put("b", {"publish": {**publish, "templates": True}})), [])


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
