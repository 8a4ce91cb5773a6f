"""Puts Debian's HAProxy, with the defaults of its package, between the programs and the nodes."""

import re
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest

from support.harness import HOST, expect, free_ports, wait_for
from support.programs import require


def debian_defaults(program):
    """The `defaults` section of the package's configuration, which lies beside an unpacked program."""
    settings = next(path for root in program.parents if (path := root / "etc/haproxy/haproxy.cfg").exists())
    section = re.search(r"^defaults\n(?:[ \t].*\n|\n)*", settings.read_text(), re.MULTILINE)[0]
    return section.replace("/etc/haproxy", str(settings.parent))


@pytest.mark.long
class BehindHaproxy:
    """Comes before a `ClusterCase` among a class's bases. HAProxy does not tell a node that a worker has hung up."""

    @classmethod
    def setUpClass(cls):
        program = require("haproxy")
        super().setUpClass()
        [port] = free_ports(1)
        servers = "".join(f"  server node{n} {HOST}:{node.port} check\n" for n, node in enumerate(cls.nodes))
        settings = Path(cls.enterClassContext(tempfile.TemporaryDirectory()), "haproxy.cfg")
        settings.write_text(f"{debian_defaults(program)}listen campanile\n  bind {HOST}:{port}\n{servers}")
        process = cls.enterClassContext(subprocess.Popen([program, "-db", "-f", settings]))
        cls.addClassCleanup(process.kill)

        def listens():
            expect(process.poll() is None, "HAProxy has exited")
            with socket.socket() as probe:
                return probe.connect_ex((HOST, port)) == 0

        wait_for("HAProxy", listens)
        for node in cls.nodes:
            node.workers_port = port
