"""Webhooks that get their tokens from a real OAuth2 provider."""

import base64
import itertools
import json
import socket
import subprocess
import time
import urllib.request
from datetime import UTC, datetime, timedelta
from urllib.parse import quote, urlencode

import pytest

from support.case import ONCE, Case
from support.harness import DEFAULT, HOST, Receiver, free_ports, wait_for
from support.programs import npm_project

SECRET = "s3cr:t+with/odd=chars%"
HIDDEN = "whsec_***"


class OAuth2(Case):
    def setUp(self):
        super().setUp()
        self.start()
        (self.port,) = free_ports(1)
        self.token_url = f"http://{HOST}:{self.port}/token"
        self.url, self.requests = self.api(self.answer)

    def api(self, *answer):
        """Returns a new receiver's URL, and the list of its requests."""
        receiver = self.enterContext(Receiver(*answer))
        return receiver.url, receiver.requests

    def error(self):
        return self.job(None, "failed")["attempts"][-1]["error"]

    def start_provider(self):
        command = ["node", npm_project("tests/oauth") / "provider.mjs", str(self.port), SECRET]
        provider = self.enterContext(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        self.addCleanup(provider.kill)

        def listens():
            with socket.socket() as probe:
                return probe.connect_ex((HOST, self.port)) == 0

        wait_for("the provider", listens)

    def ask_provider(self, action, token):
        basic = base64.b64encode(f"basic:{quote(SECRET, safe='')}".encode()).decode()
        request = urllib.request.Request(
            f"{self.token_url}/{action}", urlencode({"token": token}).encode(), {"authorization": f"Basic {basic}"}
        )
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
            return json.loads(response.read() or "{}")

    def answer(self, request):
        """Accepts a token that the provider calls active, and echoes it."""
        token = request.headers["authorization"].removeprefix("Bearer ")
        found = self.ask_provider("introspection", token)
        return 200 if found["active"] else 401, json.dumps({"token": token, **found}).encode(), {}

    def tokens(self):
        return [request.headers["authorization"].removeprefix("Bearer ") for request in self.requests]

    def target(self, url=None, **fields):
        oauth2 = {"token_url": self.token_url, "client_id": "basic", "client_secret": SECRET, **fields}
        return {"http": {"url": url or self.url, "capture": True, "oauth2": oauth2}}

    @pytest.mark.requires("node", "npm")
    def test_a_token_is_shared_masked_and_replaced_after_a_401(self):
        self.start_provider()
        self.put("job", self.target(scope="orders:write"), retry=ONCE)
        runs = [self.node.trigger(DEFAULT, "job") for _ in range(5)]
        for run in runs:
            self.node.wait_for_run(DEFAULT, run, "succeeded")
        (token,) = set(self.tokens())
        self.ask_provider("revocation", token)
        run = self.job(None)
        refused, renewed = self.tokens()[5:]
        self.assertEqual((refused, run["attempt"], run["output"]["scope"]), (token, 1, "orders:write"))
        shown = json.dumps([run, self.node.get(f"{DEFAULT}/tasks/job")]) + self.node.log.read_text()
        self.assertEqual([text for text in (token, renewed, SECRET) if text in shown], [])

    @pytest.mark.requires("node", "npm")
    def test_credentials_in_the_body_and_in_a_named_secret(self):
        self.start_provider()
        self.put("job", self.target(client_id="post", client_auth="post", client_secret={"secret": "s"}), retry=ONCE)
        for hosts in ([self.url.removeprefix("http://")], [f"{HOST}:{self.port}"]):
            self.put_secret("s", SECRET, hosts=hosts)
            self.assertIn("may only go to", self.error())
        self.put_secret("s", "wrong", hosts=[HOST])
        self.assertIn("401 Unauthorized: invalid_client", self.error())
        self.put_secret("s", SECRET, hosts=[HOST])
        self.assertEqual(self.job(None)["output"]["client_id"], "post")

    @pytest.mark.requires("node", "npm")
    def test_a_second_401_ends_the_attempt(self):
        self.start_provider()
        url, requests = self.api(lambda _: (401, b"", {}))
        self.put("job", self.target(url))
        self.assertIn("401", self.error())
        self.assertEqual(len({request.headers["authorization"] for request in requests}), 2)
        self.assertEqual(len(requests), 2)

    @pytest.mark.requires("node", "npm")
    def test_a_provider_that_is_down_loses_nothing(self):
        self.put("job", self.target(), retry={"initial": "1h", "max": "1h"})
        run = self.node.trigger(DEFAULT, "job")
        self.node.wait_for_run(DEFAULT, run, "retrying")
        self.assertIn("cannot get an OAuth2 token: the provider cannot be reached", self.cli("run", "get", run))
        self.start_provider()
        self.node.call("POST", f"{DEFAULT}/runs/{run}/retry-now")
        self.node.wait_for_run(DEFAULT, run, "succeeded")

    @pytest.mark.requires("node", "npm")
    def test_neither_the_secret_nor_the_token_follows_a_redirect(self):
        self.start_provider()
        other, requests = self.api()
        redirecting, _ = self.api(lambda _: (307, b"", {"location": other}))
        target = self.target(token_url=redirecting)
        target["http"]["follow_redirects"] = True
        self.put("job", target, retry=ONCE)
        self.assertIn("redirects are not followed", self.error())
        target = self.target(redirecting)
        target["http"]["follow_redirects"] = True
        self.put("job", target)
        self.job(None)
        self.assertEqual([request.headers["authorization"] for request in requests], [None])

    def scripted_provider(self, *failures):
        """Returns the URL and the requests of a provider that gives these answers, and then numbered tokens."""
        tokens = ((200, json.dumps({"access_token": f"token-{n}"}).encode(), {}) for n in itertools.count())
        answers = itertools.chain(failures, tokens)
        return self.api(lambda _: next(answers))

    def test_retry_after_of_the_provider_holds_for_all_runs_with_those_credentials(self):
        token_url, asked = self.scripted_provider((429, b"", {"retry-after": "3600"}))
        for task in ("a", "b", "c"):
            self.put(task, self.target(token_url=token_url))
            run = self.node.trigger(DEFAULT, task)
            self.node.wait_for_run(DEFAULT, run, "retrying")
            run = self.node.get(f"{DEFAULT}/runs/{run}")
            self.assertIn("the provider answered 429", run["attempts"][0]["error"])
            wait = datetime.fromisoformat(run["retry_at"]) - datetime.now(UTC)
            self.assertGreater(wait, timedelta(minutes=50))
        self.assertEqual((len(asked), self.requests), (1, []))

    def test_the_only_attempt_outlasts_temporary_failures_of_the_provider(self):
        token_url, asked = self.scripted_provider((503, b"", {}), (429, b"", {"retry-after": "1"}))
        url, requests = self.api()
        self.put("job", self.target(url, token_url=token_url), delivery="at_most_once")
        self.assertEqual((self.job(None)["attempt"], len(asked), len(requests)), (1, 3, 1))

    def test_an_api_that_refuses_every_token_does_not_cost_one_for_each_run(self):
        token_url, asked = self.scripted_provider()
        url, _ = self.api(lambda _: (401, b"", {}))
        self.put("job", self.target(url, token_url=token_url))
        started = time.monotonic()
        for _ in range(10):
            self.assertIn("401", self.error())
        self.assertLessEqual(len(asked), 2 + (time.monotonic() - started) // 30)

    def test_a_young_token_is_replaced_as_long_as_that_helps(self):
        token_url, _ = self.scripted_provider()
        valid = set()
        url, _ = self.api(lambda request: (200 if request.headers["authorization"] in valid else 401, b"", {}))
        self.put("job", self.target(url, token_url=token_url), retry=ONCE)
        for n in range(4):
            valid.clear()
            valid.add(f"Bearer token-{n}")
            self.job(None)

    def test_the_token_url_obeys_the_network_rules(self):
        self.put("job", self.target(token_url=f"http://127.0.0.2:{self.port}/token"))
        self.node.call("PUT", DEFAULT, {"networks": {"deny": ["127.0.0.2/32"]}})
        attempt = self.job(None, "failed")["attempts"][-1]
        self.assertRegex(attempt["error"], "^cannot get an OAuth2 token: .*denied")

    def test_another_host_needs_the_hidden_secret_again(self):
        self.put("job", self.target())
        self.put("job", self.target(client_secret=HIDDEN, scope="a"))
        for target in (
            self.target(f"http://{HOST}:1/", client_secret=HIDDEN),
            self.target(token_url=f"{self.token_url}2", client_secret=HIDDEN),
        ):
            _, problem = self.node.send("PUT", f"{DEFAULT}/tasks/job", {"target": target})
            self.assertIn("send the full secret", problem["detail"])
