"""A rough world for real nodes: host names, slow links that can lose an answer, and slow disks."""

import json
import os
import subprocess
from contextlib import contextmanager
from unittest.mock import patch

from support.case import Case
from support.harness import BINARY, free_ports, run, wait_for
from support.proxy import Proxy

SLOW_SYNC = """
#include <sys/syscall.h>
#include <unistd.h>
int fdatasync(int file) {
    usleep(MICROSECONDS);
    return syscall(SYS_fdatasync, file);
}
"""


@contextmanager
def slow_disk(seconds, scratch):
    """Programs that start meanwhile take this much longer for each sync. It needs a C compiler."""
    library = str(scratch / "sync.so")
    command = ["cc", "-shared", "-fPIC", f"-DMICROSECONDS={int(seconds * 1e6)}", "-xc", "-", "-o", library]
    subprocess.run(command, input=SLOW_SYNC, text=True, check=True)
    with patch.dict(os.environ, LD_PRELOAD=library):
        yield


class RoughCase(Case):
    """Nodes that reach each other by name, each through its `link`."""

    def start_apart(self, round_trip, flags=lambda number: ()):
        """Starts three nodes. `flags` gives more arguments for each."""
        self.flags = flags
        links = [self.new_link(round_trip) for _ in range(3)]
        self.cluster = self.new_cluster(peers={link.target: link.address for link in links})
        self.members = self.cluster.members
        for node, link in zip(self.cluster.nodes, links, strict=True):
            node.link = link
            node.arguments += flags(node.number)
        self.nodes = self.cluster.start()
        self.node = self.nodes[0]

    def new_link(self, round_trip):
        return self.enterContext(Proxy(free_ports(1)[0], round_trip))

    def join(self):
        """Starts another node, and makes it a voter."""
        link = self.new_link(self.node.link.round_trip)
        node = self.cluster.add(link.target, "--join")
        node.link = link
        node.arguments += self.flags(node.number)
        node.start(BINARY)

        def is_voter():
            self.node.send("POST", "/v1/cluster/nodes", {"id": node.number, "peer": node.link.address})
            members = self.node.get("/v1/cluster")["nodes"]
            return any(member["id"] == node.number and member["role"] != "learner" for member in members)

        wait_for("the new voter", is_voter)
        node.wait_until_ready()
        return node

    def restart(self, node, arguments):
        node.kill()
        node.arguments = arguments
        node.start(BINARY)
        node.wait_until_ready()

    def restore(self, *options, resume=True):
        """Restores all nodes from the first one's directory, starts them, and returns the report."""
        for node in self.nodes:
            node.kill()
            node.data.rename(node.data.with_suffix(".old"))
        reports = []
        for node in self.nodes:
            own = ["--data", str(node.data), "--node", str(node.number), "--cluster", self.members]
            result = run(BINARY, ["restore", str(self.node.data.with_suffix(".old")), *own, "--json", *options])
            self.assertEqual(result.returncode, 0, result.stderr)
            reports.append(json.loads(result.stdout.replace(f"{node.data} ", "DATA ")))
            node.start(BINARY)
        self.assertEqual(reports, reports[:1] * len(reports))
        for node in self.nodes:
            node.wait_until_ready()
        if resume:
            self.node.call("POST", "/v1/cluster/resume")
        return reports[0]

    def lead(self, node):
        def leads():
            self.node.send("POST", "/v1/cluster/leader", {"to": node.number})
            return node.get("/v1/cluster").get("leader") == node.number

        wait_for(f"node {node.number} to lead", leads)

    def wait_for_doctor(self, *texts, status=1):
        """Waits until `doctor` exits with this status and prints all the texts, and returns what it has printed."""
        last = []

        def has_found():
            result = self.try_cli("doctor")
            last[:] = [result.stdout + result.stderr]
            return result.returncode == status and all(text in result.stdout for text in texts) and result.stdout

        try:
            return wait_for(f"doctor to say {texts}", has_found)
        finally:
            print(*last)
