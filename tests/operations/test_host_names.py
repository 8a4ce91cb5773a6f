"""A cluster from `init` forms on machines that map their own names to loopback, as Debian's installer does."""

import json
import os
import subprocess

import pytest

from support import programs
from support.case import Case
from support.harness import BINARY, environment, run, unique, wait_for

NODES = (1, 2, 3)


def ip(*arguments):
    subprocess.run(["ip", *arguments], check=True)


@pytest.mark.requires("ip", "unshare")
class DebianHosts(Case):
    def namespace(self):
        name = f"campanile-{unique()}"
        ip("netns", "add", name)
        self.addCleanup(ip, "netns", "delete", name)
        ip("-n", name, "link", "set", "lo", "up")
        return name

    def machine(self, number, switch):
        """Connects a machine to the switch, and returns the prefix of the commands that run on it."""
        name = self.namespace()
        ip("-n", switch, "link", "add", f"port{number}", "type", "veth", "peer", "name", "eth0", "netns", name)
        ip("-n", switch, "link", "set", f"port{number}", "master", "bridge", "up")
        ip("-n", name, "address", "add", f"192.0.2.{number}/24", "dev", "eth0")
        ip("-n", name, "link", "set", "eth0", "up")
        hosts = self.directory / f"hosts-{number}"
        others = "".join(f"192.0.2.{other} web-{other}\n" for other in NODES if other != number)
        hosts.write_text(f"127.0.0.1 localhost\n127.0.1.1 web-{number}\n{others}")
        return ["ip", "netns", "exec", name, "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', hosts, BINARY]

    def test_the_cluster_forms_and_serves_other_machines(self):
        if os.geteuid() != 0:
            programs.missing("network namespaces need root")
        keys = self.directory / "keys"
        cluster = ",".join(f"{number}=web-{number}:7801" for number in NODES)
        self.assertEqual(run(BINARY, ["init", keys, "--cluster", cluster]).returncode, 0)
        switch = self.namespace()
        ip("-n", switch, "link", "add", "bridge", "up", "type", "bridge")
        machines = [self.machine(number, switch) for number in NODES]
        for number, machine in zip(NODES, machines, strict=True):
            own = ["--config", keys / f"node-{number}/campanile.toml", "--data", self.directory / f"data-{number}"]
            node = subprocess.Popen([*machine, "serve", *own], env=environment())
            self.addCleanup(node.wait)
            self.addCleanup(node.kill)

        def ask(*arguments):
            token = (keys / "admin.token").read_text().strip()
            options = ["-e", "https://web-2:7701", "--ca", keys / "ca.pem", "--token", token, "--json"]
            result = subprocess.run(
                [*machines[0], *options, *arguments], env=environment(), capture_output=True, check=False
            )
            return json.loads(result.stdout) if result.returncode == 0 else None

        wait_for("a write from another machine", lambda: ask("namespace", "create", unique()))
        self.assertEqual([node["api"] for node in ask("cluster", "status")["nodes"]][1], "web-2:7701")
