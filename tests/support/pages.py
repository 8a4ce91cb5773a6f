"""Runs the shell commands of a page against `campanile dev`, as a reader would, but on free ports."""

import os
import re
import subprocess

from support.case import Case
from support.harness import BINARY, DEADLINE_SECONDS, HOST, ROOT, Node, environment, free_ports, wait_for

# An error response fails the script, and each response ends with a line break.
PRELUDE = 'curl() { command curl --disable --silent --show-error --fail-with-body "$@" && echo; }\n'
# Besides words with a digit or an ellipsis, these depend on the moment or the machine.
VARYING = {"now", "ago", "in", "ms", "root@vm", "/dev/vda", "Mon"}


def page(name):
    return (ROOT / f"docs/guide/{name}.md").read_text()


def words(text):
    return {word.strip("(),.:") for word in text.split() if not re.search(r"\d|…", word)} - VARYING


def blocks(text, language="sh"):
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.DOTALL | re.MULTILINE)


class PageCase(Case):
    def start_dev(self, script="campanile dev"):
        """Runs a script whose last line starts `campanile dev`. `self.node` is a client of its first node."""
        (port,) = free_ports(1, offsets=(0, 1, 2, 100, 101, 102))
        self.node = Node(self.directory, [], [port, port + 100], "", self.directory / "log")
        self.addresses = {"127.0.0.1:7701": f"{HOST}:{port}"}
        (self.directory / "campanile").symlink_to(BINARY)
        self.variables = environment() | {
            "PATH": f"{self.directory}{os.pathsep}{os.environ['PATH']}",
            "HOME": str(self.directory),
            "TMPDIR": str(self.directory),
            "CAMPANILE_ENDPOINT": f"{HOST}:{port}",
        }
        script, count = re.subn("^campanile dev", f"exec campanile dev --base-port {port}", script, flags=re.MULTILINE)
        self.assertEqual(count, 1, script)
        with self.node.log.open("w") as log:
            options = {"cwd": self.directory, "env": self.variables, "stdout": log, "stderr": log}
            dev = subprocess.Popen(["bash", "-ec", script], stdin=subprocess.DEVNULL, **options)
        self.addCleanup(self.stop_dev, dev)

        def has_started():
            self.assertIsNone(dev.poll(), self.node.log.read_text())
            return "endpoints" in self.node.log.read_text()

        wait_for("campanile dev to print its addresses", has_started)

    def stop_dev(self, dev):
        dev.terminate()
        try:
            dev.wait(DEADLINE_SECONDS)
        finally:
            dev.kill()

    def shell(self, script):
        """Runs commands, all of which must succeed, and returns their standard output."""
        for written, real in self.addresses.items():
            script = script.replace(written, real)
        for host in re.findall(r"https?://([^/\s]+)", script):
            self.assertIn(host, self.addresses.values(), "a command may call only the servers of this test")
        command = ["bash", "-euo", "pipefail", "-c", PRELUDE + script]
        options = {"cwd": self.directory, "env": self.variables, "timeout": DEADLINE_SECONDS, "text": True}
        result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False, **options)
        self.assertEqual(result.returncode, 0, script + result.stdout + result.stderr)
        return result.stdout

    def session(self, block, status=0):
        """Runs the commands of a `console` block. Each must print every word that the block shows below it."""
        for command, shown in re.findall(r"^\$ (.*)\n((?:[^$].*\n|\n)*)", block, re.MULTILINE):
            printed = self.shell(f"status=0; {command} 2>&1 || status=$?; [ $status = {status} ]")
            self.assertEqual(words(shown) - words(printed), set(), printed)
