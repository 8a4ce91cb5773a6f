#!/usr/bin/env python3
"""Checks that a release refuses a newer feature level. With a1c7896 as the release, also upgrades clusters whose logs
have entries below level 15, and lets a node of the new build join them.
"""

import argparse
import shutil
import sys
import tempfile
from functools import partial
from pathlib import Path

from mixed import Report
from support.harness import (
    DEFAULT,
    HOST,
    KEY_ARGUMENTS,
    Node,
    create_keys,
    expect,
    free_ports,
    highest_level,
    run,
    wait_for,
    webhook_receiver,
)

# The kinds of entry that a joining node meets: those of level 1 it replays, and those of later levels it cannot.
FIRST_LEVEL = 1
UNRELEASED_LEVEL = 7
A1C7896_LEVEL = 15
"""No later release can write the levels below it."""


def write_history(node: Node, level: int) -> None:
    """Writes a paused task and a webhook that fails for good, whose rows differ between levels."""
    with webhook_receiver() as receiver:
        task = {"schedules": [{"every": "1h"}], "target": {"http": {"url": f"{receiver.url}/400"}}}
        node.call("PUT", f"{DEFAULT}/tasks/hook", task)
        node.wait_for_run(DEFAULT, node.trigger(DEFAULT, "hook"), "failed")
        node.call("POST", f"{DEFAULT}/tasks/hook/pause")
    expect(node.get("/v1/cluster")["level"] == level, f"the cluster is not held at level {level}")


def expect_refusal(node: Node, binary: Path) -> None:
    node.start(binary)
    assert node.process is not None
    expect(node.process.wait(60) != 0, "the new build accepted an unreleased level")
    expect("start release 0.2 without --max-level" in node.log.read_text(), "the error names no way out")


def upgrade_and_join(old: Path, new: Path, level: int) -> None:
    with tempfile.TemporaryDirectory(prefix="campanile-levels-") as name:
        directory, ports = Path(name), free_ports(4)
        token = create_keys(old, directory)
        common = [*KEY_ARGUMENTS, "--cluster", f"1={HOST}:{ports[1]}"]
        first = Node(directory, [*common, "--node", "1", "--data", "1"], ports[:2], token, directory / "1.log")
        common.append("--join")
        second = Node(directory, [*common, "--node", "2", "--data", "2"], ports[2:], token, directory / "2.log")
        try:
            first.arguments += ["--max-level", str(level)]
            first.start(old)
            first.wait_until_ready()
            write_history(first, level)
            first.stop()
            del first.arguments[-2:]
            if level == UNRELEASED_LEVEL:
                expect_refusal(first, new)
            first.start(old)
            first.wait_until_ready()
            wait_for("the released level", lambda: first.get("/v1/cluster")["level"] == A1C7896_LEVEL)
            first.stop()

            first.start(new)
            first.wait_until_ready()
            if level == UNRELEASED_LEVEL:
                wait_for("the log to be purged", lambda: first.metric("campanile_purged_index") > 0)
            second.start(new)
            add = {"id": 2, "peer": f"{HOST}:{ports[3]}"}
            wait_for("node 2 to join", lambda: first.send("POST", "/v1/cluster/nodes", add)[0] == 200)
            second.wait_until_ready()
            wait_for("equal digests", lambda: first.get("/v1/cluster/digest") == second.get("/v1/cluster/digest"))
            snapshots = second.metric("campanile_raft_snapshots_installed_total")
            expect((snapshots == 0) == (level == FIRST_LEVEL), f"node 2 installed {snapshots} snapshots")
        finally:
            first.kill()
            second.kill()


def refuse_newer_level(old: Path, new: Path) -> None:
    """Checks that the level alone stops the release.

    The upgraded state may have a table that the release lacks, so the state from before the upgrade is put back.
    """
    with tempfile.TemporaryDirectory(prefix="campanile-levels-") as name:
        directory, ports, level = Path(name), free_ports(2), highest_level(new)
        arguments = [*KEY_ARGUMENTS, "--cluster", f"1={HOST}:{ports[1]}", "--node", "1", "--data", "1"]
        node = Node(directory, arguments, ports, create_keys(old, directory), directory / "1.log")
        try:
            node.start(old)
            node.wait_until_ready()
            node.stop()
            shutil.copytree(directory / "1/state", directory / "old-state")
            node.start(new)
            node.wait_until_ready()
            wait_for(f"level {level}", lambda: node.get("/v1/cluster")["level"] == level)
            node.stop()
        finally:
            node.kill()
        shutil.rmtree(directory / "1/state")
        (directory / "old-state").rename(directory / "1/state")
        result = run(old, node.arguments, cwd=directory)
        expect(result.returncode != 0 and "level" in result.stderr, f"status {result.returncode}: {result.stderr}")


def refuse_after_a_kill(old: Path, new: Path) -> None:
    """Checks that the release applies no entry of the new level, also if the node was killed just after the raise."""
    with tempfile.TemporaryDirectory(prefix="campanile-levels-") as name:
        directory, ports, level = Path(name), free_ports(2), highest_level(new)
        arguments = [*KEY_ARGUMENTS, "--cluster", f"1={HOST}:{ports[1]}", "--node", "1", "--data", "1"]
        node = Node(directory, arguments, ports, create_keys(old, directory), directory / "1.log")
        try:
            node.start(old)
            node.wait_until_ready()
            node.stop()
            node.start(new)
            node.wait_until_ready()
            wait_for(f"level {level}", lambda: node.get("/v1/cluster")["level"] == level)
            for task in ("first", "second"):
                node.call("PUT", f"{DEFAULT}/tasks/{task}", {"target": {"queue": {"name": "q"}}})
        finally:
            node.kill()
        result = run(old, node.arguments, cwd=directory)
        expect(result.returncode != 0, "the release has started")
        # A node leaves this mark only if it fails after it has begun to apply entries.
        expect(not (directory / "1/failure").exists(), f"the release has replayed the log: {result.stderr}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path, help="the released campanile binary")
    parser.add_argument("new", type=Path, help="the binary to test")
    arguments = parser.parse_args()
    old, new, report = arguments.old.resolve(), arguments.new.resolve(), Report()
    if highest_level(old) == A1C7896_LEVEL:
        for level in (FIRST_LEVEL, UNRELEASED_LEVEL):
            action = partial(upgrade_and_join, old, new, level)
            report.check(f"a node joins a cluster that was once held at level {level}", action)
    if highest_level(new) > highest_level(old):
        report.check("the old binary refuses an empty cluster of the new level", partial(refuse_newer_level, old, new))
        report.check("the old binary leaves a killed node's data as it is", partial(refuse_after_a_kill, old, new))
    if not report.passed + report.failed:
        parser.error("nothing to check: the new binary has no higher feature level than the old one")
    print(f"{report.passed} passed, {report.failed} failed")
    return 1 if report.failed else 0


if __name__ == "__main__":
    sys.exit(main())
