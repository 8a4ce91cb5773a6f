"""Three replicas of the example service embed a node each, and work through a deploy and a renewed certificate."""

import ssl
import subprocess
import urllib.error
import urllib.request
from collections import Counter

import pytest

from support.case import Case
from support.harness import BINARY, DEADLINE_SECONDS, HOST, environment, free_ports, run, wait_for

SERVICE = BINARY.parent / "examples/service"
NODES = (1, 2, 3)


@pytest.mark.slow
class EmbeddedService(Case):
    def setUp(self):
        super().setUp()
        ports = iter(free_ports(9))
        self.peers, self.apis, self.shops = ({node: f"{HOST}:{next(ports)}" for node in NODES} for _ in range(3))
        self.init()
        self.effects = self.directory / "effects"
        self.effects.touch()
        self.replicas = {node: self.replica(node) for node in NODES}

    def campanile(self, *arguments):
        result = run(BINARY, list(arguments), None, self.directory)
        self.assertEqual(result.returncode, 0, result.stderr)
        return result.stdout

    def init(self):
        cluster, listen = (",".join(f"{node}={at}" for node, at in it.items()) for it in (self.peers, self.apis))
        self.campanile("init", "keys", "--cluster", cluster, "--listen", listen, "--data", str(self.directory / "data"))

    def replica(self, node):
        with (self.directory / f"replica-{node}.log").open("a") as log:
            command = [SERVICE, f"keys/node-{node}", self.shops[node], self.effects]
            process = subprocess.Popen(command, cwd=self.directory, env=environment(), stdout=log, stderr=log)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def order(self, node, number, cents=100):
        """Places an order, and returns its run. The service makes a repeat harmless."""
        body = f'{{"id": {number}, "cents": {cents}}}'.encode()
        request = urllib.request.Request(
            f"http://{self.shops[node]}/orders", body, {"content-type": "application/json"}
        )

        def place():
            try:
                with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
                    return response.read().decode()
            except urllib.error.URLError, ConnectionError:
                return None

        return wait_for(f"order {number}", place)

    def test_a_deploy_and_a_renewed_certificate_double_no_job(self):
        large = self.order(1, 0, cents=250_000)
        certificate = self.directory / "keys/node-2/node.pem"
        certificate.unlink()
        self.init()
        host, port = self.apis[2].split(":")
        self.order(2, 1)
        wait_for(
            "the new certificate", lambda: ssl.get_server_certificate((host, int(port))) in certificate.read_text()
        )

        orders = 2
        for node in NODES:
            for _ in range(10):
                self.order(NODES[orders % 3], orders)
                orders += 1
            self.replicas[node].terminate()
            self.assertEqual(self.replicas[node].wait(DEADLINE_SECONDS), 0)
            self.replicas[node] = self.replica(node)
            self.order(node, 1)

        token = (self.directory / "keys/admin.token").read_text().strip()
        access = ["-e", f"https://{self.apis[1]}", "--ca", "keys/ca.pem", "--token", token]
        self.campanile(*access, "workflow", "signal", large, "approve", "--output", '{"ok": true}')
        expected = Counter(f"{effect} {number}" for number in range(orders) for effect in ("charge", "ship", "mail"))
        wait_for("all effects", lambda: set(self.effects.read_text().splitlines()) == set(expected))
        self.assertEqual(Counter(self.effects.read_text().splitlines()), expected)
