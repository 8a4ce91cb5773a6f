#!/usr/bin/env python3
"""Upgrades clusters of release 0.2 by a stop, and checks that this build serves nothing below its lowest feature level.
Then checks that the last release refuses data of this build's level.
"""

import argparse
import re
import shutil
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from cluster import FLOOR, Cluster
from report import Report
from support.harness import (
    DEADLINE_SECONDS,
    DEFAULT,
    HOST,
    KEY_ARGUMENTS,
    Json,
    Node,
    Receiver,
    create_keys,
    expect,
    free_ports,
    highest_level,
    run,
    wait_for,
    webhook_receiver,
)
from unfinished import expect_equal, queue

# The kinds of entry that a joining node meets: those of level 1 it replays, and those of later levels it cannot.
FIRST_LEVEL = 1
UNRELEASED_LEVEL = 7
TASK = {"target": queue("idle")}
PEER_REFUSAL = re.compile("the sender (speaks|supports) feature levels")


def serve(node: Node, binary: Path, level: int) -> None:
    node.start(binary)
    node.wait_until_ready()
    wait_for(f"level {level}", lambda: node.get("/v1/cluster")["level"] == level)


@contextmanager
def held_at(node: Node, level: int) -> Iterator[None]:
    node.arguments += ["--max-level", str(level)]
    yield
    del node.arguments[-2:]


@contextmanager
def single_node(binary: Path, directory: Path) -> Iterator[Node]:
    """Yields the only member of a cluster, which is not started yet."""
    ports = free_ports(2)
    arguments = [*KEY_ARGUMENTS, "--cluster", f"1={HOST}:{ports[1]}", "--node", "1", "--data", "data"]
    home = Path(tempfile.mkdtemp(dir=directory))
    node = Node(home, arguments, ports, create_keys(binary, home), home / "node.log")
    try:
        yield node
    finally:
        node.kill()


def write_history(node: Node) -> None:
    """Writes a paused task and a webhook that fails for good, whose rows differ between levels."""
    with webhook_receiver() as receiver:
        task = {"schedules": [{"every": "1h"}], "target": {"http": {"url": f"{receiver.url}/400"}}}
        node.call("PUT", f"{DEFAULT}/tasks/hook", task)
        node.wait_for_run(DEFAULT, node.trigger(DEFAULT, "hook"), "failed")
        node.call("POST", f"{DEFAULT}/tasks/hook/pause")


def expect_unreleased_level_refused(node: Node, binary: Path) -> None:
    node.start(binary)
    assert node.process is not None
    expect(node.process.wait(DEADLINE_SECONDS) != 0, "the new build accepted an unreleased level")
    expect("start release 0.2 without --max-level" in node.log.read_text(), "the error names no way out")


def join(first: Node, binary: Path) -> float:
    """Adds a node, and waits for equal digests. Returns the number of snapshots that the node has installed."""
    ports = free_ports(2)
    members = first.arguments[first.arguments.index("--cluster") + 1]
    arguments = [*KEY_ARGUMENTS, "--cluster", members, "--join", "--node", "2", "--data", "joiner"]
    second = Node(first.directory, arguments, ports, first.token, first.directory / "joiner.log")
    try:
        second.start(binary)
        member = {"id": 2, "peer": f"{HOST}:{ports[1]}"}
        wait_for("node 2 to join", lambda: first.send("POST", "/v1/cluster/nodes", member)[0] == 200)
        second.wait_until_ready()
        wait_for("equal digests", lambda: first.get("/v1/cluster/digest") == second.get("/v1/cluster/digest"))
        return second.metric("campanile_raft_snapshots_installed_total")
    finally:
        second.kill()


def upgrade_and_join(oldest: Path, new: Path, level: int, node: Node) -> None:
    with held_at(node, level):
        serve(node, oldest, level)
        write_history(node)
        expect_equal(node.get("/v1/cluster")["level"], level, "the level at which the cluster is held")
        node.stop()
    if level == UNRELEASED_LEVEL:
        expect_unreleased_level_refused(node, new)
    serve(node, oldest, highest_level(oldest))
    node.stop()

    serve(node, new, highest_level(new))
    if level == UNRELEASED_LEVEL:
        wait_for("the log to be purged", lambda: node.metric("campanile_purged_index") > 0)
    snapshots = join(node, new)
    expect((snapshots == 0) == (level == FIRST_LEVEL), f"node 2 installed {snapshots} snapshots")


def is_served(node: Node, method: str, path: str, body: Json = None) -> bool:
    """Checks that a request either succeeds or gets a retryable error."""
    status, answer = node.send(method, path, body)
    expect(status < 300 or answer["retryable"], f"{method} {path} answered {status}: {answer}")
    return status < 300


def is_ready(node: Node) -> bool:
    return node.send("GET", "/readyz")[0] == 200


class OldCluster(Cluster):
    """Three nodes of a release below the floor, whose task `tick` sends a webhook every second."""

    def __init__(self, old: Path, new: Path, directory: Path, receiver: Receiver) -> None:
        super().__init__(directory, create_keys(old, directory), free_ports(6), [])
        self.old = old
        self.new = new
        self.receiver = receiver

    def form(self) -> None:
        self.start(self.old)
        self.wait_for_level(highest_level(self.old))
        target = {"http": {"url": f"{self.receiver.url}/200"}}
        tick = {"schedules": [{"every": "1s"}], "target": target, "catch_up": {"policy": "fire_all"}}
        self.nodes[1].call("PUT", f"{DEFAULT}/tasks/tick", {**tick, "retention": {"runs": 10000}})
        self.wait_for_webhooks()

    def wait_for_webhooks(self) -> None:
        before = len(self.receiver.deliveries)
        wait_for("more webhooks", lambda: len(self.receiver.deliveries) >= before + 2)

    def expect_no_service(self, node: Node) -> None:
        wait_for("the node to listen", lambda: node.send("GET", "/healthz"))
        expect(not is_served(node, "GET", f"{DEFAULT}/tasks/tick?consistency=stale"), "a stale read was served")
        expect(not is_served(node, "GET", f"{DEFAULT}/tasks/tick"), "a read was served")
        expect(not is_served(node, "PUT", f"{DEFAULT}/tasks/refused", TASK), "a write was accepted")
        expect(not is_ready(node), "the node is ready")

    def start_refused(self, binary: Path) -> None:
        """Starts node 3, and waits until it has refused a peer, and a peer has refused it."""

        def refusals(*numbers: int) -> int:
            return sum(len(PEER_REFUSAL.findall(self.nodes[number].log.read_text())) for number in numbers)

        own = refusals(3)
        of_peers = refusals(1, 2)
        self.nodes[3].start(binary)
        wait_for("node 3 to refuse a peer", lambda: refusals(3) > own)
        wait_for("a peer to refuse node 3", lambda: refusals(1, 2) > of_peers)

    def upgrade_one(self) -> None:
        self.nodes[3].stop()
        self.start_refused(self.new)
        self.nodes[1].call("PUT", f"{DEFAULT}/tasks/meanwhile", TASK)
        self.wait_for_webhooks()
        self.expect_no_service(self.nodes[3])

    def go_back(self) -> None:
        self.restart(3, self.old)
        self.nodes[3].get(f"{DEFAULT}/tasks/meanwhile")
        self.expect_level(highest_level(self.old))
        self.compare_digests()

    def stop_with_a_dead_member(self) -> None:
        self.lead(1)
        self.nodes[3].kill()
        self.nodes[1].call("PUT", f"{DEFAULT}/tasks/last", TASK)
        self.nodes[2].stop()
        self.nodes[1].stop()
        stopped_at = datetime.now(UTC)
        wait_for("an occurrence to be overdue", lambda: (datetime.now(UTC) - stopped_at).seconds >= 1)

    def start_minority(self) -> None:
        """Without a leader, the level stays below the floor."""
        delivered = len(self.receiver.deliveries)
        self.nodes[1].start(self.new)
        self.expect_no_service(self.nodes[1])
        expect_equal(len(self.receiver.deliveries), delivered, "the number of webhooks")

    def start_majority(self) -> None:
        """Clients call all the time. When the first is served or the first webhook arrives, the level has risen."""
        node = self.nodes[1]
        delivered = len(self.receiver.deliveries)

        def level_after(what: str, has_happened: Callable[[], bool]) -> None:
            wait_for(what, has_happened)
            level = max(self.levels())
            expect(level == FLOOR, f"{what} came at level {level}")

        signs = {
            "readiness": partial(is_ready, node),
            "the first read": partial(is_served, node, "GET", f"{DEFAULT}/tasks/last?consistency=stale"),
            "the first write": partial(is_served, node, "PUT", f"{DEFAULT}/tasks/first", TASK),
            "the first webhook": lambda: len(self.receiver.deliveries) > delivered,
        }
        self.nodes[2].start(self.new)
        with ThreadPoolExecutor(len(signs)) as pool:
            list(pool.map(level_after, signs, signs.values()))
        # At the old level, a write records no author.
        [version] = node.get(f"{DEFAULT}/tasks/first/versions")["items"]
        expect(version.get("by"), f"the first write was applied by the old rules: {version}")
        expect_equal(node.send("GET", f"{DEFAULT}/tasks/refused")[0], 404, "the task of the refused writes")
        self.nodes[2].wait_until_ready()
        self.compare_digests()

    def return_with_old_binary(self) -> None:
        self.start_refused(self.old)
        self.wait_for_webhooks()
        expect(not is_ready(self.nodes[3]), "the old node is ready")
        self.nodes[3].stop()
        self.expect_level(FLOOR)

    def return_with_new_binary(self) -> None:
        self.start(self.new, [3])
        self.wait_for_level(highest_level(self.new))
        self.nodes[3].get(f"{DEFAULT}/tasks/last")
        self.compare_digests()

    def check_webhooks(self) -> None:
        node = self.nodes[1]
        path = f"{DEFAULT}/tasks/tick"
        node.call("POST", f"{path}/pause")
        wait_for("the last runs", lambda: all(one["state"] == "succeeded" for one in node.items(f"{path}/runs")))
        lines = [line for line in node.items(f"{path}/ledger") if line["kind"] != "paused"]
        created_at = datetime.fromisoformat(node.get(path)["created_at"])
        seconds = [(datetime.fromisoformat(line["scheduled_at"]) - created_at).total_seconds() for line in lines]
        expect_equal(seconds, list(range(1, len(lines) + 1)), "the seconds of the occurrences")
        fired = {(line["occurrence_id"], line["run"]) for line in lines}
        expect_equal({(one.occurrence, one.run) for one in self.receiver.deliveries}, fired, "the webhooks")
        # A killed node's deliveries are repeated, but as later attempts of the same run.
        expect_equal(max(Counter(self.receiver.deliveries).values()), 1, "how often an attempt was sent")


def upgrade_by_a_stop(oldest: Path, new: Path, directory: Path, report: Report) -> None:
    with webhook_receiver() as receiver:
        cluster = OldCluster(oldest, new, directory, receiver)
        steps = [
            ("three nodes of 0.2 form a cluster", cluster.form),
            ("a new node and the old ones refuse each other, and only the old ones serve", cluster.upgrade_one),
            ("the new node goes back, and catches up", cluster.go_back),
            ("node 3 is killed, and the others are stopped", cluster.stop_with_a_dead_member),
            ("one new node serves nothing from the old data", cluster.start_minority),
            ("two new nodes raise the level to the floor, and only then serve", cluster.start_majority),
            ("node 3 returns with the old binary, and is refused", cluster.return_with_old_binary),
            ("node 3 returns with the new binary, and the level rises again", cluster.return_with_new_binary),
            ("every occurrence fired exactly once", cluster.check_webhooks),
        ]
        try:
            report.check_in_order(steps)
        finally:
            cluster.kill()


def go_back_from_a_held_level(last: Path, new: Path, node: Node) -> None:
    level = highest_level(last)
    serve(node, last, level)
    node.stop()
    with held_at(node, level):
        serve(node, new, level)
        node.call("PUT", f"{DEFAULT}/tasks/first", TASK)
        node.stop()
    serve(node, last, level)
    node.get(f"{DEFAULT}/tasks/first")


def refuse_newer_data(last: Path, new: Path, end: Callable[[Node], None], node: Node) -> None:
    """Checks that the release applies no entry of the new level, also if the node was killed just after the raise."""
    serve(node, last, highest_level(last))
    node.stop()
    serve(node, new, highest_level(new))
    node.call("PUT", f"{DEFAULT}/tasks/first", TASK)
    end(node)
    result = run(last, node.arguments, cwd=node.directory)
    # A release opens the tables before it reads the level.
    is_refused = result.returncode != 0 and re.search("Column families not opened|feature level", result.stderr)
    expect(is_refused, f"status {result.returncode}: {result.stderr}")
    # A node leaves this mark only if it fails after it has begun to apply entries.
    expect(not (node.directory / "data/failure").exists(), f"the release has replayed the log: {result.stderr}")
    serve(node, new, highest_level(new))
    node.get(f"{DEFAULT}/tasks/first")


def refuse_newer_level(last: Path, new: Path, node: Node) -> None:
    """Checks that the level alone stops the release.

    The upgraded state may have a table that the release lacks, so the state from before the upgrade is put back.
    """
    state = node.directory / "data/state"
    serve(node, last, highest_level(last))
    node.stop()
    old_state = shutil.copytree(state, node.directory / "old-state")
    serve(node, new, highest_level(new))
    node.stop()
    shutil.rmtree(state)
    old_state.rename(state)
    result = run(last, node.arguments, cwd=node.directory)
    expect(result.returncode != 0 and "level" in result.stderr, f"status {result.returncode}: {result.stderr}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("oldest", type=Path, help="the binary of release 0.2")
    parser.add_argument("last", type=Path, help="the binary of the last release")
    parser.add_argument("new", type=Path, help="the binary to test")
    arguments = parser.parse_args()
    oldest = arguments.oldest.resolve()
    last = arguments.last.resolve()
    new = arguments.new.resolve()
    if highest_level(last) != FLOOR or highest_level(new) <= FLOOR:
        parser.error(f"the last release must have feature level {FLOOR}, and the new binary a higher one")
    report = Report()
    directory = Path(tempfile.mkdtemp(prefix="campanile-levels-"))

    def check(name: str, action: Callable[[Node], None]) -> None:
        with single_node(oldest, directory) as node:
            report.check(name, partial(action, node))

    upgrade_by_a_stop(oldest, new, directory, report)
    for level in (FIRST_LEVEL, UNRELEASED_LEVEL):
        check(
            f"a node joins a cluster that was once held at level {level}", partial(upgrade_and_join, oldest, new, level)
        )
    check("the last release opens data that was held at its level", partial(go_back_from_a_held_level, last, new))
    check("the last release refuses a stopped node's data", partial(refuse_newer_data, last, new, Node.stop))
    check("the last release refuses a killed node's data", partial(refuse_newer_data, last, new, Node.kill))
    check("the last release refuses the level alone", partial(refuse_newer_level, last, new))
    return report.finish(directory)


if __name__ == "__main__":
    sys.exit(main())
