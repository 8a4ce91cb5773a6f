"""Machines as the manual sets them up: `init`, host names, TLS, a service user and an agent. Root runs the commands."""

import json
import os
import shutil
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path

from support.harness import BINARY, DEADLINE_SECONDS, environment, free_ports, wait_for
from support.name_server import NameServers, needs_name_server

USER = 1234
# The binary may be in root's home directory, so the user may read anything. It writes only its own files.
AS_USER = [
    *("setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups"),
    *("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"),
]


class Machine:
    def __init__(self, site, number, domain):
        self.site = site
        self.number = number
        self.peer, self.api = (f"node{number}.{domain}:{port}" for port in free_ports(2))
        self.home = site.directory / f"{domain}-{number}"
        self.home.mkdir()
        os.chown(self.home, USER, USER)
        self.data = self.home / "data"
        self.log = self.home / "log"
        self.process = None
        site.addCleanup(self.kill)

    def install(self, keys="keys"):
        shutil.copytree(self.site.directory / keys / f"node-{self.number}", self.home, dirs_exist_ok=True)

    def start(self):
        serve = [BINARY, "serve", "--config", self.home / "campanile.toml", "--data", self.data]
        self.process = self.site.spawn([*AS_USER, *serve], self.log)

    def kill(self, how=signal.SIGKILL):
        if self.process:
            self.process.send_signal(how)
            self.process.wait(DEADLINE_SECONDS)
            self.process = None

    def restart(self):
        self.kill(signal.SIGTERM)
        self.start()
        self.wait_until_ready()

    def wait_until_ready(self):
        wait_for(f"node {self.number}", lambda: self.site.try_cli("task", "list", at=[self]).returncode == 0)


@needs_name_server
class Site(unittest.TestCase):
    def setUp(self):
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.directory.chmod(0o755)
        self.names = self.enterContext(NameServers(self.directory))
        self.ca = self.directory / "client-ca.pem"
        self.machines = []

    def spawn(self, command, log):
        with log.open("ab") as output:
            return subprocess.Popen(self.names.command(*command), env=environment(), stdout=output, stderr=output)

    def client(self, at=None):
        endpoints = ",".join(f"https://{machine.api}" for machine in at or self.machines)
        token = (self.directory / "keys/admin.token").read_text().strip()
        return [BINARY, "-e", endpoints, "--ca", self.ca, "--token", token]

    def run_as_root(self, *command):
        command = self.names.command(*command)
        options = {"cwd": self.directory, "env": environment(), "timeout": DEADLINE_SECONDS}
        return subprocess.run(command, capture_output=True, text=True, check=False, **options)

    def try_cli(self, *arguments, at=None):
        return self.run_as_root(*self.client(at), *arguments)

    def printed(self, result):
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)
        return result.stdout + result.stderr

    def cli(self, *arguments, at=None):
        return self.printed(self.try_cli(*arguments, at=at))

    def add_machines(self, *numbers, domain="test"):
        added = [Machine(self, number, domain) for number in numbers]
        self.machines += added
        return added

    def members(self):
        return ",".join(f"{machine.number}={machine.peer}" for machine in self.machines)

    def init(self, keys="keys"):
        listen = ",".join(f"{machine.number}={machine.api}" for machine in self.machines)
        return self.printed(self.run_as_root(BINARY, "init", keys, "--cluster", self.members(), "--listen", listen))

    def found(self, *numbers):
        self.add_machines(*numbers)
        self.init()
        shutil.copy(self.directory / "keys/ca.pem", self.ca)
        for machine in self.machines:
            machine.install()
            machine.start()
        for machine in self.machines:
            machine.wait_until_ready()
        self.cli("task", "create", "job", "--queue", "here")

    def join(self, machine):
        machine.install()
        machine.start()
        self.cli("cluster", "add", str(machine.number), machine.peer)

    def start_agent(self):
        agent = self.spawn([*self.client(), "worker", "run", "--queue", "here", "--", "true"], self.directory / "agent")
        self.addCleanup(agent.wait)
        self.addCleanup(agent.kill)
        self.expect_work()

    def expect_work(self):
        self.cli("task", "trigger", "job", "--wait", "60s")

    def leader(self):
        def find():
            number = json.loads(self.try_cli("--json", "cluster", "status").stdout or "{}").get("leader")
            return next((machine for machine in self.machines if machine.number == number), None)

        return wait_for("a leader", find)

    def wait_for_doctor(self, *texts, status=0, at=None):
        last = []

        def has_found():
            result = self.try_cli("doctor", at=at)
            last[:] = [result.stdout + result.stderr]
            return result.returncode == status and all(text in result.stdout for text in texts) and result.stdout

        try:
            return wait_for(f"doctor to say {texts}", has_found)
        finally:
            print(*last)

    def expect_failover(self):
        self.wait_for_doctor("nothing is wrong", "1 node may fail now")
        self.leader().kill()
        self.expect_work()
