"""Bodies of webhooks, and values of a run in URLs, headers and commands."""

from urllib.parse import parse_qs, unquote

import pytest

from support.case import Case
from support.harness import DEFAULT, Receiver, wait_for

HOSTILE = "a/b?c=d&e #é$(id) {{ secrets.key }}"


class Webhooks(Case):
    def setUp(self):
        super().setUp()
        self.start()
        api = self.enterContext(Receiver())
        self.url = api.url
        self.requests = api.requests

    @pytest.mark.short
    def test_form_and_text_bodies(self):
        self.cli("task", "create", "job", "--url", self.url, "--body", "form")
        self.job({"To": "+49 1", "Body": HOSTILE})
        self.cli("task", "update", "job", "--body", "text")
        self.job('<a b="é"/>')
        form, text = self.requests
        self.assertEqual(form.headers["content-type"], "application/x-www-form-urlencoded")
        self.assertEqual(parse_qs(form.body.decode()), {"To": ["+49 1"], "Body": [HOSTILE]})
        self.assertEqual(
            (text.headers["content-type"], text.body.decode()), ("text/plain; charset=utf-8", '<a b="é"/>')
        )

    def test_values_stay_text(self):
        self.put_secret("key", "hush-hush")
        url = self.url + "/orders/{{ payload.id }}?at={{ scheduled_at }}"
        headers = {"x-id": "{{ payload.id }}", "authorization": "Bearer {{ secrets.key }}:{{ payload.n }}"}
        self.put("job", {"http": {"url": url, "method": "GET", "headers": headers, "templates": True}})
        run = self.job({"id": HOSTILE, "n": 7})
        (request,) = self.requests
        path, query = request.path.split("?")
        self.assertEqual([unquote(part) for part in path.split("/")], ["", "orders", HOSTILE])
        self.assertEqual((parse_qs(query), request.body), ({"at": [run["scheduled_at"]]}, b""))
        self.assertEqual(request.headers["x-id"].encode("latin-1").decode(), HOSTILE)
        self.assertEqual(request.headers["authorization"], "Bearer hush-hush:7")

    def test_parts_steps_and_callbacks_see_the_task_and_its_labels(self):
        http = {"url": self.url + "/{{ task }}/{{ labels.team }}", "templates": True}
        workflow = {"workflow": {"steps": {"a": {"target": {"http": http}}}}}
        for target, fields in [({"http": http}, {"shards": 2}), (workflow, {"callback": http})]:
            self.requests.clear()
            self.put("job", target, labels={"team": "x"}, **fields)
            self.job({})
            wait_for("two requests", lambda: len(self.requests) == 2)
            self.assertEqual([request.path for request in self.requests], ["/job/x"] * 2)

    def test_a_callback_cannot_read_the_payload_of_its_run(self):
        callback = {"url": self.url + "/{{ payload.id }}", "templates": True}
        _, problem = self.node.send(
            "PUT", f"{DEFAULT}/tasks/a", {"target": {"queue": {"name": "q"}}, "callback": callback}
        )
        self.assertIn("describes the run", problem["detail"])

    def test_a_bad_value_makes_a_dead_letter_and_sends_nothing(self):
        http = {"url": self.url + "/{{ payload.id }}", "headers": {"x-a": "{{ payload.a }}"}, "templates": True}
        self.put("job", {"http": http})
        cases = [
            ({"a": 1}, "payload.id is missing"),
            ({"id": "..", "a": 1}, "segment"),
            ({"id": 1, "a": "1\r\nx-admin: 1"}, "line break"),
        ]
        for payload, why in cases:
            (attempt,) = self.job(payload, "failed")["attempts"]
            self.assertIn(why, attempt["error"])
        self.assertEqual((self.requests, self.node.get(DEFAULT)["dead_letters"]), ([], 3))

    def test_a_step_and_a_callback_fill_in_their_own_payloads(self):
        step = {
            "target": {"http": {"url": self.url + "/{{ payload.id }}", "templates": True}},
            "with": {"id": "payload.n + 1"},
        }
        callback = {"url": self.url + "/{{ payload.state }}", "templates": True}
        self.put("job", {"workflow": {"steps": {"a": step}}}, callback=callback)
        run = self.job({"n": 1})
        wait_for("the callback", lambda: len(self.requests) == 2)
        self.assertEqual([request.path for request in self.requests], ["/2", f"/{run['state']}"])


class Commands(Case):
    def test_arguments_and_variables(self):
        self.start("--exec-shell")
        self.put_secret("key", "hush-hush")
        argv = ['printf "%s|%s" "$1" "$ORDER"', "{{ payload.id }}"]
        target = {"argv": argv, "shell": True, "env": {"ORDER": "{{ payload.id }}"}, "capture": True, "templates": True}
        self.put("job", {"exec": target})
        self.assertEqual(self.job({"id": HOSTILE})["output"], f"{HOSTILE}|{HOSTILE}")
        (attempt,) = self.job({"id": "--force"}, "failed")["attempts"]
        self.assertIn("read as an option", attempt["error"])
