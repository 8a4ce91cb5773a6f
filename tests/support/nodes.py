"""Starts real nodes on loopback. As a program, it prints a node's OpenAPI document."""

import json
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

from support.harness import BINARY, HOST, KEY_ARGUMENTS, Node, create_keys, free_ports, highest_level, wait_for


@contextmanager
def running_node():
    """Yields a cluster of one node, with authentication and at the newest level."""
    with tempfile.TemporaryDirectory() as name:
        directory, ports = Path(name), free_ports(2)
        arguments = ["--node", "1", "--data", "data", "--cluster", f"1={HOST}:{ports[1]}", *KEY_ARGUMENTS]
        node = Node(directory, arguments, ports, create_keys(BINARY, directory), directory / "node.log")
        try:
            node.start(BINARY)
            node.wait_until_ready()
            level = highest_level(BINARY)
            wait_for("the newest level", lambda: node.get("/v1/cluster")["level"] == level)
            yield node
        finally:
            node.kill()


if __name__ == "__main__":
    with running_node() as started:
        json.dump(started.get("/v1/openapi.json"), sys.stdout)
