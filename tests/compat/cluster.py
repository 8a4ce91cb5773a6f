"""A cluster of three real nodes, each of which can run any binary."""

import shutil
import socket
from collections import defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from support.harness import HOST, KEY_ARGUMENTS, Node, expect, wait_for

MEMBERS = (1, 2, 3)
FLOOR = 19
"""The lowest feature level at which this build serves. It is that of the last release."""
RECORDED_PORTS = range(19701, 19707)
"""A member's peer address never changes, so a recorded cluster has fixed ports. `free_ports` returns higher ones."""


class Cluster:
    """`directory` has the key files. Each node gets a directory and a log in it, and two of the six `ports`."""

    def __init__(self, directory: Path, token: str, ports: Sequence[int], settings: Sequence[str]) -> None:
        own_ports = {number: ports[2 * number - 2 : 2 * number] for number in MEMBERS}
        members = ",".join(f"{number}={HOST}:{peer}" for number, (_, peer) in own_ports.items())
        self.nodes: dict[int, Node] = {}
        for number, own in own_ports.items():
            home = directory / f"node-{number}"
            home.mkdir(exist_ok=True)
            for keys in directory.glob("*.toml"):
                shutil.copy(keys, home)
            arguments = ["--node", str(number), "--cluster", members, "--data", "data", *KEY_ARGUMENTS, *settings]
            self.nodes[number] = Node(home, arguments, own, token, directory / f"node-{number}.log")

    def running(self) -> dict[int, Node]:
        return {number: node for number, node in self.nodes.items() if node.process is not None}

    def start(self, binary: Path, numbers: Sequence[int] = MEMBERS) -> None:
        for number in numbers:
            self.nodes[number].start(binary)
        for number in numbers:
            self.nodes[number].wait_until_ready()

    def restart(self, number: int, binary: Path) -> None:
        self.nodes[number].stop()
        self.start(binary, [number])

    def kill(self) -> None:
        for node in self.nodes.values():
            node.kill()

    def lead(self, number: int) -> None:
        def leads() -> bool:
            if all(node.get("/v1/cluster").get("leader") == number for node in self.running().values()):
                return True
            # This is refused until the node has caught up.
            self.nodes[number].send("POST", "/v1/cluster/leader", {"to": number})
            return False

        wait_for(f"node {number} to lead", leads)

    def levels(self) -> set[int]:
        return {node.get("/v1/cluster")["level"] for node in self.running().values()}

    def expect_level(self, level: int) -> None:
        levels = self.levels()
        expect(levels == {level}, f"the nodes are at levels {levels}, expected {level}")

    def wait_for_level(self, level: int) -> None:
        wait_for(f"level {level}", lambda: self.levels() == {level})

    def compare_digests(self) -> None:
        nodes = self.running()
        seen: defaultdict[int, dict[int, str]] = defaultdict(dict)

        def at_one_index() -> dict[int, str] | None:
            # A busy machine can take longer for one digest than the schedules take to write again.
            with ThreadPoolExecutor() as pool:
                answers = pool.map(lambda node: node.get("/v1/cluster/digest"), nodes.values())
            for number, answer in zip(nodes, answers, strict=True):
                seen[answer["index"]][number] = answer["digest"]
            return next((digests for digests in seen.values() if len(digests) == len(nodes)), None)

        digests = wait_for("digests at one index", at_one_index)
        expect(len(set(digests.values())) == 1, f"the states differ: {digests}")


def reserve(reservation: socket.socket, port: int) -> bool:
    try:
        socket.create_server((HOST, port)).close()
        reservation.bind((HOST, port))
    except OSError:
        return False
    return True


@contextmanager
def recorded_cluster(directory: Path, token: str, proxy_url: str) -> Iterator[Cluster]:
    """Yields a cluster on the recorded ports, once no other process uses them. Its webhooks go to the proxy."""
    with ExitStack() as stack:
        for port in RECORDED_PORTS:
            reservation = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            wait_for(f"port {port} to be free", partial(reserve, reservation, port))
        cluster = Cluster(directory, token, RECORDED_PORTS, ["--webhook-proxy", proxy_url])
        stack.callback(cluster.kill)
        yield cluster
