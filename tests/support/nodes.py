"""Starts real nodes on loopback. As a program, it prints a node's OpenAPI document."""

import json
import sys
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

from support.harness import BINARY, HOST, KEY_ARGUMENTS, Node, create_keys, free_ports


class Cluster(ExitStack):
    """Nodes that run in `directory`, and are killed when the `with` block ends.

    Until `start`, a test may change their `arguments` or fill their `data`. `keys` are the arguments that name the
    files of `create_keys`; without them the cluster is open. `peers` has the port on which each node listens for the
    others, with the address at which they reach it. `data` begins the names of the data directories.
    """

    def __init__(self, directory, token, *arguments, count=1, keys=KEY_ARGUMENTS, peers=None, data="data"):
        super().__init__()
        self.directory = directory
        self.token = token
        self.arguments = [*keys, *arguments]
        self.data = data
        peers = peers or {port: f"{HOST}:{port}" for port in free_ports(count)}
        self.members = ",".join(f"{number}={address}" for number, address in enumerate(peers.values(), 1))
        self.nodes = []
        for port in peers:
            self.add(port)

    def add(self, peer_port, *arguments):
        """Returns another node, which is not started. It knows its `number` and its `data` directory."""
        number = len(self.nodes) + 1
        data = f"{self.data}{number}"
        own = ["--node", str(number), "--data", data, "--cluster", self.members, *self.arguments, *arguments]
        [port] = free_ports(1)
        node = Node(self.directory, own, [port, peer_port], self.token, self.directory / f"{port}.log")
        node.number = number
        node.data = self.directory / data
        self.callback(node.kill)
        self.nodes.append(node)
        return node

    def start(self, binary=BINARY):
        """Starts the nodes, and returns them when all are ready and the cluster is at the newest level."""
        for node in self.nodes:
            node.start(binary)
        for node in self.nodes:
            node.wait_until_ready()
        self.nodes[0].wait_for_newest_level(binary)
        return self.nodes


@contextmanager
def running_cluster(*arguments, count=1):
    """Yields a started cluster with authentication, in a directory of its own."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        with Cluster(directory, create_keys(BINARY, directory), *arguments, count=count) as cluster:
            cluster.start()
            yield cluster


@contextmanager
def running_node():
    with running_cluster() as cluster:
        yield cluster.nodes[0]


if __name__ == "__main__":
    with running_node() as started:
        json.dump(started.get("/v1/openapi.json"), sys.stdout)
