"""Both clients, the worker command, the command line and the agent behind a real Tinyproxy."""

import asyncio
import os
import socket
import subprocess
from contextlib import suppress
from unittest import mock

import pytest

from campanile import AsyncClient, CampanileError, Client, OutcomeUnknownError, UnreachableError
from sdk_support import DROP, Case
from support.harness import BINARY, DEADLINE_SECONDS, HOST, Node, free_ports, run, wait_for

pytestmark = pytest.mark.requires("tinyproxy")

APP = """
import os, time
from campanile import App

app = App(name="a", queue="q")

@app.task(name="job")
def job() -> None:
    while not os.path.exists("go"):
        time.sleep(0.05)
"""


class ProxyCase(Case):
    def setUp(self):
        super().setUp()
        self.enterContext(mock.patch("campanile._failover.BACK_OFFS", 0))
        self.port, self.tls_port, self.closed_port = free_ports(3)
        self.log = self.directory / "proxy.log"
        config = f"Listen {HOST}\nPort {self.port}\nConnectPort {self.tls_port}\nBasicAuth me hush\nMaxClients 100\n"
        (self.directory / "proxy.conf").write_text(config)
        self.background("tinyproxy", "-d", "-c", "proxy.conf", stdout=self.enterContext(self.log.open("w")))

        def is_listening():
            with socket.socket() as probe:
                return probe.connect_ex((HOST, self.port)) == 0

        wait_for("the proxy", is_listening)
        self.url = f"http://m%65:hush@{HOST}:{self.port}"
        os.environ.update(CAMPANILE_PROXY=self.url, CAMPANILE_ENDPOINT=self.endpoint)
        os.environ.update(CAMPANILE_NAMESPACE=self.options["namespace"], CAMPANILE_TOKEN=self.node.token)

    def background(self, *command, **options):
        self.addCleanup(self.enterContext(subprocess.Popen(command, cwd=self.directory, **options)).kill)

    def use_tls_node(self):
        ports = [self.tls_port, *free_ports(1)]
        keys = self.directory / "keys"
        self.assertEqual(run(BINARY, ["init", str(keys), "--cluster", f"1={HOST}:{ports[1]}"]).returncode, 0)
        arguments = ["--config", str(keys / "node-1/campanile.toml"), "--data", "data"]
        node = Node(self.directory, arguments, ports, "", self.directory / "node.log")
        self.addCleanup(node.kill)
        node.start(BINARY)
        os.environ.update(CAMPANILE_ENDPOINT=f"https://{HOST}:{node.port}", CAMPANILE_NAMESPACE="default")
        os.environ.update(CAMPANILE_CA=str(keys / "ca.pem"), CAMPANILE_TOKEN=(keys / "admin.token").read_text())

        def is_serving():
            with suppress(CampanileError), Client(proxy="") as client:
                return client.list_tasks()

        wait_for("the node", is_serving)

    def refusals(self):
        """Endpoints and proxies with which nothing is sent, and what the error says."""
        secure = f"https://{HOST}:{self.closed_port}"
        anonymous = f"{HOST}:{self.port}"
        return [
            (self.endpoint, anonymous, "answered 407; check the user"),
            (secure, f"you:hush@{anonymous}", "check the user and the password"),
            (secure, self.url, "answered 403; it must allow CONNECT"),
            (self.endpoint, f"me:hush@{HOST}:{self.closed_port}", f"through the proxy {HOST}:{self.closed_port}"),
        ]

    def lossy_endpoint(self):
        """The proxy passes a request on to it, and gets no response."""
        return self.proxy(lambda path, body, forward: forward() and DROP)

    def finish_after_a_heartbeat(self, run_id):
        wait_for("a heartbeat through the proxy", lambda: "heartbeats" in self.log.read_text())
        (self.directory / "go").touch()
        self.ended(run_id)


def blocking(method, *arguments, **options):
    with Client(**options) as client:
        return [getattr(client, method)(*arguments) for _ in range(3)]


def with_asyncio(method, *arguments, **options):
    async def call():
        async with AsyncClient(**options) as client:
            return [await getattr(client, method)(*arguments) for _ in range(3)]

    return asyncio.run(call())


class Python(ProxyCase):
    def test_plain_requests_use_only_the_proxy_that_was_asked_for(self):
        for call in (blocking, with_asyncio):
            call("list_tasks")
        blocking("list_tasks", proxy="")
        os.environ["HTTP_PROXY"] = os.environ["http_proxy"] = os.environ.pop("CAMPANILE_PROXY")
        blocking("list_tasks")
        self.assertEqual(self.log.read_text().count(f"GET {self.endpoint}/v1/"), 6)

    def test_a_tunnel_is_kept_and_checks_the_name_of_the_node(self):
        self.use_tls_node()
        for call in (blocking, with_asyncio):
            call("list_tasks")
            # This address reaches the node too, and the certificate does not have it.
            with self.assertRaisesRegex(UnreachableError, "CERTIFICATE_VERIFY_FAILED"):
                call("list_tasks", endpoints=f"https://0.0.0.0:{self.tls_port}")
        self.assertEqual(self.log.read_text().count(f"CONNECT {HOST}:{self.tls_port} "), 2)

    def test_errors_tell_unsent_from_unknown_and_have_no_password(self):
        lossy, requests = self.lossy_endpoint()
        for call in (blocking, with_asyncio):
            for endpoint, proxy, message in self.refusals():
                with self.assertRaisesRegex(UnreachableError, message) as raised:
                    call("delete_queue", "q", endpoints=endpoint, proxy=proxy)
                self.assertNotIn("hush", str(raised.exception))
            self.assertRaisesRegex(OutcomeUnknownError, "through the proxy", call, "delete_queue", "q", endpoints=lossy)
        self.assertEqual(len(requests), 2)
        for bad in ("socks5://a:hush@p:1", "https://a:hush@p", "http://a:hush", "a:hush@p:0", "a:hush@p/path"):
            self.assertRaisesRegex(ValueError, "^(?!.*hush)the proxy must be", Client, proxy=bad)

    def test_the_worker_command(self):
        (self.directory / "jobs.py").write_text(APP)
        run_id = self.submit(payload={})
        self.spawn("-m", "campanile", "worker", "jobs:app", "--lease", "5s", CAMPANILE_PROXY=self.url)
        self.finish_after_a_heartbeat(run_id)


class CommandLine(ProxyCase):
    def cli(self, *arguments, status=0):
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True, "timeout": DEADLINE_SECONDS}
        result = subprocess.run([BINARY, *arguments], check=False, **options)
        self.assertEqual(result.returncode, status, result.stdout)
        self.assertNotIn("hush", result.stdout)
        return result.stdout

    def test_only_the_proxy_that_was_asked_for_is_used(self):
        self.assertIn("CAMPANILE_PROXY", self.cli("--help"))
        os.environ["HTTP_PROXY"] = os.environ["http_proxy"] = os.environ.pop("CAMPANILE_PROXY")
        self.cli("task", "list")
        self.assertNotIn("/v1/", self.log.read_text())
        self.cli("task", "list", "--forward-proxy", self.url)
        self.assertIn(f"GET {self.endpoint}/v1/", self.log.read_text())

    def test_a_tunnel_checks_the_name_of_the_node(self):
        self.use_tls_node()
        self.cli("task", "list")
        self.assertIn(f"CONNECT {HOST}:{self.tls_port} ", self.log.read_text())
        self.assertIn("certificate", self.cli("task", "list", "-e", f"https://0.0.0.0:{self.tls_port}", status=3))

    def test_errors_tell_unsent_from_unknown_and_have_no_password(self):
        write = ("task", "create", "a", "--queue", "q")
        for endpoint, proxy, message in self.refusals():
            self.assertIn(message, self.cli(*write, "-e", endpoint, "--forward-proxy", proxy, status=3))
        loses_writes, _ = self.proxy(lambda path, body, forward: (forward() and DROP) if body else forward())
        self.assertIn("through the proxy", self.cli(*write, "-e", loses_writes, status=4))
        self.assertIn("the proxy must be", self.cli(*write, "--forward-proxy", "socks5://me:hush@p", status=2))

    def test_the_agent(self):
        run_id = self.submit()
        script = "until [ -e go ]; do sleep 0.05; done; ! env | grep hush"
        self.background(BINARY, "worker", "run", "--queue", "q", "--lease", "5s", "--", "sh", "-c", script)
        self.finish_after_a_heartbeat(run_id)
