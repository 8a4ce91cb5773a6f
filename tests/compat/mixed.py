#!/usr/bin/env python3
"""Transfers leadership between nodes of the last release and of this build. Then upgrades a three-node cluster under
load, goes back, upgrades again, and uses the released command line on it.
"""

import argparse
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from functools import partial
from itertools import cycle, pairwise
from pathlib import Path

from cluster import Cluster
from old_command_line import OldCommandLine
from report import Report
from support.harness import (
    DEFAULT,
    Json,
    Node,
    Receiver,
    create_keys,
    expect,
    free_ports,
    highest_level,
    unique,
    wait_for,
    webhook_receiver,
)
from unfinished import Delayed, Waiting
from unfinished_17 import DelayedJobs, Jobs, ShortLived, Workflows
from unfinished_18 import DelayedFunctions, FailedPart, Functions, Machines, Recovery, ShortLivedMachines
from unfinished_19 import Failures, Messages

PERIOD = timedelta(seconds=1)
SECRET = "open-sesame"
DELAYED_WORK = (Delayed, DelayedJobs, DelayedFunctions)
WAITING_WORK = (
    Waiting,
    ShortLived,
    Jobs,
    Workflows,
    ShortLivedMachines,
    Functions,
    Recovery,
    FailedPart,
    Machines,
    Messages,
    Failures,
)
PAST = {"from": "2020-01-01T00:00:00Z", "to": "2022-01-01T00:00:00Z"}
YEARLY = {"schedules": [{"cron": "0 0 1 1 *"}], "target": {"queue": {"name": "yearly"}}}
SETTINGS = (
    *("--exec-allow", "/bin/echo"),
    # The smallest log, so that a node soon needs a snapshot.
    *("--snapshot-log-bytes", "1MiB"),
    *("--heartbeat", "200ms"),
)
SLOW_ELECTIONS = ("--election-min", "1500ms", "--election-max", "2500ms")
"""A busy machine does not move the leader."""
SLOWER_THAN_A_TRANSFER = ("--election-min", "6s", "--election-max", "7s")
"""A transfer fails after 5 s, so the election that follows a timeout cannot be mistaken for one."""


class MixedCluster(Cluster):
    """Three nodes with two schedules: `tick` sends webhooks, and `job` fills the queue `jobs`."""

    def __init__(self, old: Path, new: Path, directory: Path, receiver: Receiver, elections: Sequence[str]) -> None:
        directory.mkdir()
        super().__init__(directory, create_keys(old, directory), free_ports(6), [*SETTINGS, *elections])
        self.old = old
        self.new = new
        self.receiver = receiver
        self.completed: list[str] = []
        self.unfinished: list[Callable[[], None]] = []

    def form(self) -> None:
        self.start(self.old)
        self.wait_for_level(highest_level(self.old))

    def form_with_schedules(self) -> None:
        self.form()
        node = self.nodes[1]
        node.call("PUT", f"{DEFAULT}/secrets/key", {"value": SECRET})
        webhook = {"url": f"{self.receiver.url}/200", "headers": {"authorization": "Bearer {{ secrets.key }}"}}
        for name, target in (("tick", {"http": webhook}), ("job", {"queue": {"name": "jobs"}})):
            definition = {
                "schedules": [{"every": f"{PERIOD.seconds}s"}],
                "target": target,
                "catch_up": {"policy": "fire_all"},
                "retention": {"runs": 10000},
            }
            node.call("PUT", f"{DEFAULT}/tasks/{name}", definition)

    def kill_and_go_back(self, number: int) -> None:
        self.nodes[number].kill()
        self.start(self.old, [number])

    def transfer(self, source: int, target: int) -> None:
        """Checks that one request makes `target` the leader of the next term, and that it then commits writes."""
        self.compare_digests()
        before = self.nodes[source].get("/v1/cluster")
        expect(before["leader"] == source, f"node {before['leader']} leads before the transfer")
        status, answer = self.nodes[source].send("POST", "/v1/cluster/leader", {"to": target})
        expect(status == 200, f"the transfer was answered {status}: {answer}")
        for node in self.nodes.values():
            node.call("PUT", f"{DEFAULT}/tasks/yearly", {**YEARLY, "payload": unique()})
            after = node.get("/v1/cluster")
            expect((after["leader"], after["term"]) == (target, before["term"] + 1), f"{before} became {after}")

    def restart_behind(self, number: int, binary: Path, *, leader: int) -> None:
        """Keeps a node down until the leader has purged the log that it needs, so that it gets a snapshot."""
        self.lead(leader)
        node = self.nodes[number]
        source = self.nodes[leader]
        node.stop()
        # The node lacks this write. Its index comes from the API, since gauges are up to a second old.
        source.call("PUT", f"{DEFAULT}/tasks/ballast", {"target": {"queue": {"name": "ballast"}}, "payload": unique()})
        needed: int = source.get("/v1/cluster")["applied"]

        def is_purged() -> bool:
            ballast = {"target": {"queue": {"name": "ballast"}}, "payload": unique() * 15000}
            source.call("PUT", f"{DEFAULT}/tasks/ballast", ballast)
            return source.metric("campanile_purged_index") > needed

        wait_for("the leader to purge its log", is_purged)
        source.call("PUT", f"{DEFAULT}/tasks/ballast", {"target": {"queue": {"name": "ballast"}}})
        self.start(binary, [number])
        wait_for("a snapshot", lambda: node.metric("campanile_raft_snapshots_installed_total") > 0)
        self.compare_digests()

    def exercise(self, *, leader: int, level_of: Path) -> None:
        """Checks that every node takes writes, serves workers and agrees on the state, and that schedules fire."""
        self.lead(leader)
        delivered = len(self.ticks())
        for node in self.nodes.values():
            self.write_through(node)
            wait_for("a run in the queue", partial(self.work, node))
        wait_for("more webhooks", lambda: len(self.ticks()) >= delivered + 2)
        self.finish_work()
        self.start_work(self.nodes[leader])
        self.compare_digests()
        self.expect_level(highest_level(level_of))

    def start_work(self, node: Node) -> None:
        """Leaves all kinds of work halfway, for the next mix of builds to finish."""
        # Node 3 is upgraded first, and node 1 last.
        finishers = cycle([self.nodes[3], self.nodes[1]])
        for kind in (*DELAYED_WORK, *WAITING_WORK):
            name = f"{kind.__name__.lower()}-{unique()}"
            delay = ["3s"] if kind in DELAYED_WORK else []
            kind(node, name).start(*delay)
            self.unfinished.append(kind(next(finishers), name).finish)

    def finish_work(self) -> None:
        while self.unfinished:
            self.unfinished.pop(0)()

    def write_through(self, node: Node) -> None:
        name = f"write-{unique()}"
        path = f"{DEFAULT}/tasks/{name}"
        for payload in ("created", "updated"):
            node.call("PUT", path, {"target": {"http": {"url": f"{self.receiver.url}/200"}}, "payload": payload})
        run_id = node.trigger(DEFAULT, name)
        node.call("POST", f"{path}/pause")
        for reader in self.nodes.values():
            task = reader.get(path)
            expect((task["version"], task["state"], task["payload"]) == (2, "paused", "updated"), f"read {task}")
            reader.wait_for_run(DEFAULT, run_id, "succeeded")

    def work(self, node: Node) -> bool:
        """Completes the runs that wait in the queue. Returns whether there were any."""
        leases = node.claim(DEFAULT, "jobs", "worker-1", most=100)
        if leases:
            node.complete(DEFAULT, "worker-1", leases, {"result": "succeed", "output": {"done": True}})
            self.completed += [lease["run"] for lease in leases]
        return bool(leases)

    def ticks(self) -> set[tuple[str, str]]:
        """The occurrences of `tick` that the receiver has seen, each with its run."""
        return {(one.occurrence, one.run) for one in self.receiver.deliveries if one.task == "tick"}

    def upgrade_all(self) -> None:
        for number in self.nodes:
            self.restart(number, self.new)
        self.wait_for_level(highest_level(self.new))

    def fired(self, task: str) -> list[Json]:
        """Pauses a task and returns its ledger, after checking that each occurrence fired once and succeeded."""
        node = self.nodes[1]
        path = f"{DEFAULT}/tasks/{task}"
        node.call("POST", f"{path}/pause")

        def is_idle() -> bool:
            self.work(node)
            return all(one.get("finished_at") for one in node.items(f"{path}/runs"))

        wait_for(f"the runs of {task} to end", is_idle)
        lines = node.items(f"{path}/ledger")
        while lines and lines[-1]["kind"] == "paused":
            lines.pop()
        state = node.get(path)
        expect(0 < len(lines) == state["tally"]["fired"], f"{len(lines)} ledger lines, but a tally of {state['tally']}")
        for line in lines:
            expect((line["kind"], line.get("run_state")) == ("fired", "succeeded"), f"the ledger has {line}")
        times = [state["created_at"], *(line["scheduled_at"] for line in lines)]
        for earlier, later in pairwise(map(datetime.fromisoformat, times)):
            expect(later - earlier == PERIOD, f"the ledger goes from {earlier} to {later}")
        return lines

    def check_webhooks(self) -> None:
        fired = Counter((line["occurrence_id"], line["run"]) for line in self.fired("tick"))
        # A `webhook-id` ends in the cluster's tag.
        seen = Counter((webhook_id.partition("_")[0], run_id) for webhook_id, run_id in self.ticks())
        expect(fired == seen, f"not received: {fired - seen}; received too often: {seen - fired}")
        # A killed node's deliveries are repeated, but as later attempts of the same run.
        repeated = [one for one, count in Counter(self.receiver.deliveries).items() if count > 1]
        expect(not repeated, f"attempts were sent twice: {repeated}")
        sent = {one.authorization for one in self.receiver.deliveries if one.task == "tick"}
        expect(sent == {f"Bearer {SECRET}"}, f"the secret was sent as {sent}")

    def check_queue(self) -> None:
        fired = Counter(line["run"] for line in self.fired("job"))
        completed = Counter(self.completed)
        expect(fired == completed, f"not completed: {fired - completed}; completed too often: {completed - fired}")

    def check_history(self) -> None:
        """Checks history, backfill and the list of runs, which has those from before the upgrade."""
        node = self.nodes[1]
        path = f"{DEFAULT}/tasks/yearly"
        node.call("PUT", path, YEARLY)
        node.call("PUT", path, {**YEARLY, "payload": 2})
        expect(node.call("POST", f"{path}/rollback", {"version": 1})["version"] == 3, "the rollback made no version")
        node.call("POST", f"{path}/backfills", PAST, {"idempotency-key": unique()})
        wait_for("the backfill", lambda: len(node.items(f"{path}/runs")) == 3)
        node.call("PUT", f"{DEFAULT}/queues/yearly?set=reports", {})
        wait_for("the run index", lambda: set(self.completed) <= {one["id"] for one in node.items(f"{DEFAULT}/runs")})
        self.compare_digests()


def upgrade(cluster: MixedCluster, report: Report) -> bool:
    old = cluster.old
    new = cluster.new
    steps: list[tuple[str, Callable[[], None]]] = [
        ("three old nodes form a cluster", cluster.form_with_schedules),
        ("no new node: work goes on", lambda: cluster.exercise(leader=1, level_of=old)),
        ("node 3 is upgraded", lambda: cluster.restart(3, new)),
        ("one new node, old leader: work goes on", lambda: cluster.exercise(leader=1, level_of=old)),
        ("one new node, new leader: work goes on", lambda: cluster.exercise(leader=3, level_of=old)),
        ("node 2 is upgraded, and gets an old leader's snapshot", lambda: cluster.restart_behind(2, new, leader=1)),
        ("two new nodes, old leader: work goes on", lambda: cluster.exercise(leader=1, level_of=old)),
        ("the old node gets a new leader's snapshot", lambda: cluster.restart_behind(1, old, leader=2)),
        ("two new nodes, new leader: work goes on", lambda: cluster.exercise(leader=2, level_of=old)),
        ("node 2 is killed, and goes back", lambda: cluster.kill_and_go_back(2)),
        ("node 3 is stopped, and goes back", lambda: cluster.restart(3, old)),
        ("all nodes are old again: work goes on", lambda: cluster.exercise(leader=2, level_of=old)),
        ("all nodes are upgraded, and the level is the new build's", cluster.upgrade_all),
        ("three new nodes: work goes on", lambda: cluster.exercise(leader=1, level_of=new)),
        ("history, backfill and the list of runs work on the old data", cluster.check_history),
    ]
    return report.check_in_order(steps)


def transfer_leadership(cluster: MixedCluster, report: Report) -> None:
    """Transfers between all kinds of node, with an old and with a new node as the third voter."""
    steps: list[tuple[str, Callable[[], None]]] = [
        ("three old nodes with slow elections form a cluster", cluster.form),
        ("node 1 leads", partial(cluster.lead, 1)),
        ("node 3 is upgraded", partial(cluster.restart, 3, cluster.new)),
        ("one new node: transfer from old to new", partial(cluster.transfer, 1, 3)),
        ("one new node: transfer from new to old", partial(cluster.transfer, 3, 2)),
        ("one new node: transfer from old to old", partial(cluster.transfer, 2, 1)),
        ("node 2 is upgraded", partial(cluster.restart, 2, cluster.new)),
        ("two new nodes: transfer from old to new", partial(cluster.transfer, 1, 2)),
        ("two new nodes: transfer from new to new", partial(cluster.transfer, 2, 3)),
        ("two new nodes: transfer from new to old", partial(cluster.transfer, 3, 1)),
    ]
    report.check_in_order(steps)


def upgrade_and_use(cluster: MixedCluster, report: Report) -> None:
    if upgrade(cluster, report):
        commands = OldCommandLine(cluster.old, list(cluster.nodes.values()), cluster.receiver.url, report.check)
        for topic, use in commands.topics().items():
            report.check(f"the old command line for {topic} ran to its end", use)
        report.check("the last jobs, workflows, events and backfills end exactly once", cluster.finish_work)
        report.check("every webhook occurrence fired exactly once", cluster.check_webhooks)
        report.check("every queue occurrence fired and completed exactly once", cluster.check_queue)
        report.check("the final states are equal", cluster.compare_digests)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path, help="the binary of the last release")
    parser.add_argument("new", type=Path, help="the binary to test")
    arguments = parser.parse_args()
    old = arguments.old.resolve()
    new = arguments.new.resolve()
    report = Report()
    directory = Path(tempfile.mkdtemp(prefix="campanile-mixed-"))
    with webhook_receiver() as receiver:
        for scenario, elections in ((transfer_leadership, SLOWER_THAN_A_TRANSFER), (upgrade_and_use, SLOW_ELECTIONS)):
            cluster = MixedCluster(old, new, directory / scenario.__name__, receiver, elections)
            try:
                scenario(cluster, report)
            finally:
                cluster.kill()
    return report.finish(directory)


if __name__ == "__main__":
    sys.exit(main())
