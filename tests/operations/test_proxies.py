"""The settings for proxies in the guide to operations work as they are printed."""

import http.client
import json
import ssl
import subprocess
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import pytest

from support.harness import BINARY, DEADLINE_SECONDS, DEFAULT, HOST, ROOT, environment, free_ports, run, wait_for
from support.javascript import typescript_sdk
from support.pages import blocks
from support.proxy import Proxy

GUIDE = (ROOT / "docs/guide/operations.md").read_text()
QUEUE = {"target": {"queue": {"name": "q"}}}


class ProxyCase(unittest.TestCase):
    def start_cluster(self, is_secure, size=3):
        """Writes keys with `init`. Only a secure cluster uses them, and any other is open."""
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.ports = free_ports(size)
        peers = free_ports(size)
        listen, cluster = (",".join(f"{n}={HOST}:{p}" for n, p in enumerate(ps, 1)) for ps in (self.ports, peers))
        arguments = ["init", "keys", "--cluster", cluster, "--listen", listen, "--data", "data"]
        created = run(BINARY, arguments, cwd=self.directory)
        self.assertEqual(created.returncode, 0, created.stderr)
        self.keys = self.directory / "keys"
        self.token = (self.keys / "admin.token").read_text().strip()
        self.nodes = []
        for n, (port, peer) in enumerate(zip(self.ports, peers, strict=True), 1):
            flags = ["--node", n, "--cluster", cluster, "--listen", f"{HOST}:{port}", "--peer", f"{HOST}:{peer}"]
            settings = ["--config", self.keys / f"node-{n}/campanile.toml"] if is_secure else flags
            self.nodes.append(self.background(BINARY, "serve", *settings, "--data", self.directory / f"data{n}"))

    def background(self, *command, **options):
        process = self.enterContext(subprocess.Popen(map(str, command), **{"env": environment(), **options}))
        self.addCleanup(process.kill)
        return process

    def send(self, method, path, body=None):
        """Sends a request to `self.port` as a browser's page would. Returns the status and the text."""
        context = ssl.create_default_context(cafile=self.keys / "ca.pem")
        headers = {"host": "campanile.example", "origin": "https://campanile.example"}
        headers |= {"authorization": f"Bearer {self.token}", "content-type": "application/json"}
        with closing(http.client.HTTPSConnection(HOST, self.port, context=context, timeout=DEADLINE_SECONDS)) as to:
            to.request(method, path, json.dumps(body) if isinstance(body, dict) else body, headers)
            response = to.getresponse()
            return response.status, response.read().decode()

    def put_task(self, name):
        def is_written():
            with suppress(OSError):
                status, text = self.send("PUT", f"{DEFAULT}/tasks/{name}", QUEUE)
                self.assertNotEqual(status // 100, 4, text)
                return status < 300

        wait_for("the task", is_written)


@pytest.mark.requires("nginx")
class Nginx(ProxyCase):
    def start(self, is_secure):
        self.start_cluster(is_secure)
        [self.port] = free_ports(1)
        [block] = blocks(GUIDE, "nginx")
        replacements = {f"10.0.0.{n}:7701": f"{HOST}:{port}" for n, port in enumerate(self.ports, 1)}
        replacements |= {
            "listen 443": f"listen {HOST}:{self.port}",
            "/etc/nginx/campanile.example": f"{self.keys}/node-1/node",
            "/etc/campanile": str(self.keys),
            "https://campanile": "https://campanile" if is_secure else "http://campanile",
        }
        for printed, own in replacements.items():
            self.assertIn(printed, block)
            block = block.replace(printed, own)
        paths = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        (self.directory / "nginx.conf").write_text(
            f"daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {paths} {block} }}"
        )
        self.background("nginx", "-e", "stderr", "-p", self.directory, "-c", "nginx.conf")
        self.put_task("shop%2Fmail")

    def check_requests(self):
        # The spaces make the batch larger than nginx takes by default.
        lines = f'{{"payload": 1{" " * 30_000}}}\n' * 50
        status, text = self.send("POST", f"{DEFAULT}/tasks/shop%2Fmail/trigger:batch", lines)
        self.assertEqual((status, len(text.splitlines())), (200, 50), text)
        self.nodes[0].kill()
        self.nodes[0].wait()
        self.put_task("later")
        self.assertEqual([self.send("GET", "/livez")[0] for _ in range(6)], [200] * 6)

    def test_a_secure_cluster_serves_while_a_node_is_down(self):
        self.start(is_secure=True)
        self.check_requests()

    @pytest.mark.long
    def test_open_nodes_accept_the_host_and_answer_the_longest_wait(self):
        self.start(is_secure=False)
        wait_for("all nodes", lambda: all(self.send("GET", "/readyz")[0] == 200 for _ in self.nodes))
        path = f"{DEFAULT}/tasks/shop%2Fmail/trigger?wait=60s"
        with ThreadPoolExecutor(12) as threads:
            answers = list(threads.map(lambda _: self.send("POST", path, {}), range(12)))
        self.assertEqual([status for status, _ in answers], [202] * 12, answers)
        self.assertEqual(len({json.loads(text)["run"] for _, text in answers}), 12)
        self.check_requests()


@pytest.mark.long
@pytest.mark.requires("node", "npm")
class ForwardProxy(ProxyCase):
    def test_a_typescript_worker_needs_no_direct_connection(self):
        sdk = typescript_sdk()
        self.start_cluster(is_secure=True, size=1)
        [self.port] = self.ports
        [closed_port] = free_ports(1)
        proxy = self.enterContext(Proxy(self.port, is_tunnel=True))

        [settings] = [block for block in blocks(GUIDE) if "NODE_USE_ENV_PROXY" in block]
        settings = settings.replace("proxy.example:3128", f"{HOST}:{proxy.port}")
        settings = settings.replace("/etc/campanile", str(self.keys))
        worker = ["node", sdk / "test/conformance-worker.mjs", f"https://localhost:{closed_port}", "q", 30, 1]
        self.put_task("job")
        variables = environment() | {"CAMPANILE_CA": str(self.keys / "ca.pem"), "CAMPANILE_TOKEN": self.token}
        self.background("sh", "-c", f'{settings}exec "$@"', "sh", *worker, env=variables)
        for _ in range(2):
            _, text = self.send("POST", f"{DEFAULT}/tasks/job/trigger?wait=50s", {"payload": {"do": "echo"}})
            self.assertEqual(json.loads(text)["state"], "succeeded")
