"""Webhooks that get their tokens from a real OAuth2 provider."""

import base64
import json
import socket
import subprocess
import urllib.request
from urllib.parse import quote, urlencode

import pytest

from api_support import ONCE, ApiCase
from harness import DEFAULT, HOST, free_ports, wait_for
from programs import npm_project

SECRET = "s3cr:t+with/odd=chars%"
HIDDEN = "whsec_***"


class OAuth2(ApiCase):
    def setUp(self):
        super().setUp()
        self.start()
        (self.port,) = free_ports(1)
        self.token_url = f"http://{HOST}:{self.port}/token"
        self.url, self.requests = self.api(self.answer)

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
        self.put("call", self.target(scope="orders:write"), retry=ONCE)
        runs = [self.node.trigger(DEFAULT, "call") for _ in range(5)]
        for run in runs:
            self.node.wait_for_run(DEFAULT, run, "succeeded")
        (token,) = set(self.tokens())
        self.ask_provider("revocation", token)
        run = self.job(None)
        refused, renewed = self.tokens()[5:]
        self.assertEqual((refused, run["attempt"], run["output"]["scope"]), (token, 1, "orders:write"))
        shown = json.dumps([run, self.node.get(f"{DEFAULT}/tasks/call")]) + self.node.log.read_text()
        self.assertEqual([text for text in (token, renewed, SECRET) if text in shown], [])

    @pytest.mark.requires("node", "npm")
    def test_credentials_in_the_body_and_in_a_named_secret(self):
        self.start_provider()
        self.put("call", self.target(client_id="post", client_auth="post", client_secret={"secret": "s"}), retry=ONCE)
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
        self.put("call", self.target(url))
        self.assertIn("401", self.error())
        self.assertEqual(len({request.headers["authorization"] for request in requests}), 2)
        self.assertEqual(len(requests), 2)

    @pytest.mark.requires("node", "npm")
    def test_a_provider_that_is_down_loses_nothing(self):
        self.put("call", self.target(), retry={"initial": "1h", "max": "1h"})
        run = self.node.trigger(DEFAULT, "call")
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
        self.put("call", target, retry=ONCE)
        self.assertIn("redirects are not followed", self.error())
        target = self.target(redirecting)
        target["http"]["follow_redirects"] = True
        self.put("call", target)
        self.job(None)
        self.assertEqual([request.headers["authorization"] for request in requests], [None])

    def test_the_token_url_obeys_the_network_rules(self):
        self.put("call", self.target(token_url=f"http://127.0.0.2:{self.port}/token"))
        self.node.call("PUT", DEFAULT, {"networks": {"deny": ["127.0.0.2/32"]}})
        attempt = self.job(None, "failed")["attempts"][-1]
        self.assertRegex(attempt["error"], "^cannot get an OAuth2 token: .*denied")

    def test_another_host_needs_the_hidden_secret_again(self):
        self.put("call", self.target())
        self.put("call", self.target(client_secret=HIDDEN, scope="a"))
        for target in (
            self.target(f"http://{HOST}:1/", client_secret=HIDDEN),
            self.target(token_url=f"{self.token_url}2", client_secret=HIDDEN),
        ):
            _, problem = self.node.send("PUT", f"{DEFAULT}/tasks/call", {"target": target})
            self.assertIn("send the full secret", problem["detail"])
