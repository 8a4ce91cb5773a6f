#!/usr/bin/env python3
"""Transfers leadership between the nodes of two builds. Then upgrades a three-node cluster under load, goes back,
upgrades again, and uses the old command line on it.
"""

import argparse
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta
from functools import partial
from itertools import pairwise
from pathlib import Path

from old_command_line import OldCommandLine
from support.harness import (
    DEFAULT,
    HOST,
    KEY_ARGUMENTS,
    Failure,
    Json,
    Node,
    Receiver,
    create_keys,
    expect,
    free_ports,
    highest_level,
    run,
    unique,
    wait_for,
    webhook_receiver,
)
from unfinished import Delayed, Waiting
from unfinished_17 import DelayedJobs, Jobs, ShortLived, Workflows
from unfinished_18 import DelayedFunctions, FailedPart, Functions, Machines, Recovery, ShortLivedMachines

PERIOD = timedelta(seconds=1)
SECRET = "open-sesame"
HISTORY_LEVEL = 16
"""The feature level of workflows, events, plug-ins, history, calendars, backfills and the run index."""
JOBS_LEVEL = 17
"""The feature level of jobs, retry chains, approvals and unfired matches."""
FUNCTIONS_LEVEL = 18
"""The feature level of durable functions, work in doubt and machines."""
PAST = {"from": "2020-01-01T00:00:00Z", "to": "2022-01-01T00:00:00Z"}
YEARLY = {"schedules": [{"cron": "0 0 1 1 *"}], "target": {"queue": {"name": "yearly"}}}
SETTINGS = (
    *KEY_ARGUMENTS,
    *("--data", "data", "--exec-allow", "/bin/echo"),
    # The smallest log, so that a node soon needs a snapshot.
    *("--snapshot-log-bytes", "1MiB"),
    *("--heartbeat", "200ms"),
)
SLOW_ELECTIONS = ("--election-min", "1500ms", "--election-max", "2500ms")
"""A busy machine does not move the leader."""
SLOWER_THAN_A_TRANSFER = ("--election-min", "6s", "--election-max", "7s")
"""A transfer fails after 5 s, so the election that follows a timeout cannot be mistaken for one."""


class Report:
    """Prints and counts the results of checks."""

    def __init__(self) -> None:
        self.passed = 0
        self.failed = 0

    def check(self, name: str, action: Callable[[], object]) -> bool:
        try:
            action()
        except (Failure, subprocess.TimeoutExpired, OSError, LookupError, ValueError) as error:
            self.failed += 1
            print(f"FAILED {name}: {type(error).__name__}: {error}", flush=True)
            return False
        self.passed += 1
        print(f"ok     {name}", flush=True)
        return True

    def check_in_order(self, steps: Sequence[tuple[str, Callable[[], None]]]) -> bool:
        """Runs the steps up to the first that fails, since each builds on those before it."""
        return all(self.check(name, step) for name, step in steps)


class Cluster:
    """Three nodes with two schedules: `tick` sends webhooks, and `job` fills the queue `jobs`."""

    def __init__(self, old: Path, new: Path, directory: Path, receiver: Receiver, elections: Sequence[str]) -> None:
        self.old = old
        self.new = new
        self.receiver = receiver
        self.completed: list[str] = []
        self.unfinished: list[Callable[[], None]] = []
        directory.mkdir()
        self.token = create_keys(old, directory)
        free = free_ports(6)
        ports = {1: free[0:2], 2: free[2:4], 3: free[4:6]}
        members = ",".join(f"{number}={HOST}:{peer}" for number, (_, peer) in ports.items())
        self.nodes: dict[int, Node] = {}
        for number, own in ports.items():
            home = directory / f"node-{number}"
            home.mkdir()
            for keys in directory.glob("*.toml"):
                shutil.copy(keys, home)
            arguments = ["--node", str(number), "--cluster", members, *SETTINGS, *elections]
            self.nodes[number] = Node(home, arguments, own, self.token, directory / f"node-{number}.log")

    def start(self) -> None:
        for node in self.nodes.values():
            node.start(self.old)
        for node in self.nodes.values():
            node.wait_until_ready()
        self.wait_for_level(self.old)

    def form(self) -> None:
        self.start()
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

    def restart(self, number: int, binary: Path, *, kill: bool = False) -> None:
        node = self.nodes[number]
        if kill:
            node.kill()
        else:
            node.stop()
        node.start(binary)
        node.wait_until_ready()

    def lead(self, number: int) -> None:
        def leads() -> bool:
            if all(node.get("/v1/cluster").get("leader") == number for node in self.nodes.values()):
                return True
            # This is refused until the node has caught up.
            self.nodes[number].send("POST", "/v1/cluster/leader", {"to": number})
            return False

        wait_for(f"node {number} to lead", leads)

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
        node, source = self.nodes[number], self.nodes[leader]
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
        node.start(binary)
        node.wait_until_ready()
        wait_for("a snapshot", lambda: node.metric("campanile_raft_snapshots_installed_total") > 0)
        self.compare_digests()

    def levels(self) -> set[int]:
        return {node.get("/v1/cluster")["level"] for node in self.nodes.values()}

    def wait_for_level(self, binary: Path) -> None:
        level = highest_level(binary)
        wait_for(f"level {level}", lambda: self.levels() == {level})

    def exercise(self, *, leader: int, level_of: Path) -> None:
        """Checks that every node takes writes, serves workers and agrees on the state, and that schedules fire."""
        self.lead(leader)
        delivered = len(self.ticks())
        for node in self.nodes.values():
            self.write_through(node)
            wait_for("a run in the queue", partial(self.work, node))
        wait_for("more webhooks", lambda: len(self.ticks()) >= delivered + 2)
        level = highest_level(level_of)
        if level >= HISTORY_LEVEL:
            self.finish_work()
            self.start_work(self.nodes[leader], level)
        self.compare_digests()
        levels = self.levels()
        expect(levels == {level}, f"the nodes are at levels {levels}, expected {level}")

    def start_work(self, node: Node, level: int) -> None:
        """Leaves all kinds of work that the level has halfway, for the next mix of builds to finish."""
        # Each kind is finished through node 3 or node 1, which are upgraded first and last.
        kinds: list[tuple[type, list[str], int]] = [(Waiting, [], 3), (Delayed, ["3s"], 1)]
        if level >= JOBS_LEVEL:
            kinds += [(DelayedJobs, ["3s"], 3), (ShortLived, [], 1), (Jobs, [], 1), (Workflows, [], 3)]
        if level >= FUNCTIONS_LEVEL:
            kinds += [(DelayedFunctions, ["3s"], 1), (ShortLivedMachines, [], 3)]
            kinds += [(Functions, [], 3), (Recovery, [], 1), (FailedPart, [], 3), (Machines, [], 1)]
        for kind, arguments, finisher in kinds:
            name = f"{kind.__name__.lower()}-{unique()}"
            kind(node, name).start(*arguments)
            self.unfinished.append(kind(self.nodes[finisher], name).finish)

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

    def compare_digests(self) -> None:
        seen: defaultdict[int, dict[int, str]] = defaultdict(dict)

        def at_one_index() -> dict[int, str] | None:
            # A busy machine can take longer for one digest than the schedules take to write again.
            with ThreadPoolExecutor() as pool:
                answers = pool.map(lambda node: node.get("/v1/cluster/digest"), self.nodes.values())
            for number, answer in zip(self.nodes, answers, strict=True):
                seen[answer["index"]][number] = answer["digest"]
            return next((digests for digests in seen.values() if len(digests) == len(self.nodes)), None)

        digests = wait_for("digests at one index", at_one_index)
        expect(len(set(digests.values())) == 1, f"the states differ: {digests}")

    def upgrade_all(self) -> None:
        for number in self.nodes:
            self.restart(number, self.new)
        self.wait_for_level(self.new)

    def fired(self, task: str) -> list[Json]:
        """Pauses a task and returns its ledger, after checking that each occurrence fired once and succeeded."""
        node, path = self.nodes[1], f"{DEFAULT}/tasks/{task}"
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
        # The `webhook-id` of a cluster that was founded at level 16 or later ends in the cluster's tag.
        seen = Counter((webhook_id.partition("_")[0], run_id) for webhook_id, run_id in self.ticks())
        expect(fired == seen, f"not received: {fired - seen}; received too often: {seen - fired}")
        # A killed node's deliveries are repeated, but as later attempts of the same run.
        repeated = [one for one, count in Counter(self.receiver.deliveries).items() if count > 1]
        expect(not repeated, f"attempts were sent twice: {repeated}")
        sent = {one.authorization for one in self.receiver.deliveries if one.task == "tick"}
        expect(sent == {f"Bearer {SECRET}"}, f"the secret was sent as {sent}")

    def check_queue(self) -> None:
        fired, completed = Counter(line["run"] for line in self.fired("job")), Counter(self.completed)
        expect(fired == completed, f"not completed: {fired - completed}; completed too often: {completed - fired}")

    def check_features_wait(self) -> None:
        """Checks that a new node refuses what an old node could not apply."""
        node = self.nodes[3]
        node.call("PUT", f"{DEFAULT}/tasks/yearly", YEARLY)
        for method, path, body in (
            ("PUT", "calendars/work", {"weekdays": ["mon-fri"]}),
            ("PUT", "tasks/yearly", {**YEARLY, "keep_versions": 5}),
            ("POST", "tasks/yearly/backfills", PAST),
            ("GET", "runs", None),
        ):
            _, answer = node.send(method, f"{DEFAULT}/{path}", body)
            expect(answer.get("code") == "level_too_low", f"{method} {path} answered {answer}")

    def check_features_work(self) -> None:
        """Checks history, backfill and the run index on tasks and runs from before the upgrade."""
        node, path = self.nodes[1], f"{DEFAULT}/tasks/yearly"
        node.call("PUT", path, YEARLY)
        node.call("PUT", path, {**YEARLY, "payload": 2})
        expect(node.call("POST", f"{path}/rollback", {"version": 1})["version"] == 3, "the rollback made no version")
        node.call("POST", f"{path}/backfills", PAST, {"idempotency-key": unique()})
        wait_for("the backfill", lambda: len(node.items(f"{path}/runs")) == 3)
        node.call("PUT", f"{DEFAULT}/queues/yearly?set=reports", {})
        wait_for("the run index", lambda: set(self.completed) <= {one["id"] for one in node.items(f"{DEFAULT}/runs")})
        self.compare_digests()

    def check_old_binary_refuses(self) -> None:
        node = self.nodes[3]
        node.stop()
        result = run(self.old, node.arguments, cwd=node.directory)
        # A release opens the tables before it reads the level. `levels.py` checks its error for the level alone.
        is_refused = result.returncode != 0 and re.search("Column families not opened|feature level", result.stderr)
        expect(is_refused, f"status {result.returncode}: {result.stderr}")
        self.restart(3, self.new)
        self.compare_digests()


def upgrade(cluster: Cluster, report: Report) -> bool:
    old, new = cluster.old, cluster.new
    is_before_history = highest_level(old) < HISTORY_LEVEL
    steps: list[tuple[str, Callable[[], None]]] = [
        ("three old nodes form a cluster", cluster.form),
        ("no new node: work goes on", lambda: cluster.exercise(leader=1, level_of=old)),
        ("node 3 is upgraded", lambda: cluster.restart(3, new)),
        ("one new node, old leader: work goes on", lambda: cluster.exercise(leader=1, level_of=old)),
        ("one new node, new leader: work goes on", lambda: cluster.exercise(leader=3, level_of=old)),
        *([("new features wait for the level", cluster.check_features_wait)] if is_before_history else []),
        ("node 2 is upgraded, and gets an old leader's snapshot", lambda: cluster.restart_behind(2, new, leader=1)),
        ("two new nodes, old leader: work goes on", lambda: cluster.exercise(leader=1, level_of=old)),
        ("the old node gets a new leader's snapshot", lambda: cluster.restart_behind(1, old, leader=2)),
        ("two new nodes, new leader: work goes on", lambda: cluster.exercise(leader=2, level_of=old)),
        ("node 2 is killed, and goes back", lambda: cluster.restart(2, old, kill=True)),
        ("node 3 is stopped, and goes back", lambda: cluster.restart(3, old)),
        ("all nodes are old again: work goes on", lambda: cluster.exercise(leader=2, level_of=old)),
        ("all nodes are upgraded, and the level is the new build's", cluster.upgrade_all),
        ("three new nodes: work goes on", lambda: cluster.exercise(leader=1, level_of=new)),
        ("history, backfill and the run index work on the old data", cluster.check_features_work),
    ]
    if highest_level(new) > highest_level(old):
        steps.append(("the old binary refuses data of the new level", cluster.check_old_binary_refuses))
    return report.check_in_order(steps)


def transfer_leadership(cluster: Cluster, report: Report) -> None:
    """Transfers between all kinds of node, with an old and with a new node as the third voter."""
    steps: list[tuple[str, Callable[[], None]]] = [
        ("three old nodes with slow elections form a cluster", cluster.start),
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


def upgrade_and_use(cluster: Cluster, report: Report) -> None:
    if upgrade(cluster, report):
        commands = OldCommandLine(cluster.old, list(cluster.nodes.values()), cluster.receiver.url, report.check)
        report.check("the old command line ran to its end", commands.use_level_15)
        if highest_level(cluster.old) >= HISTORY_LEVEL:
            report.check("the old command line of level 16 ran to its end", commands.use_level_16)
        if highest_level(cluster.old) >= JOBS_LEVEL:
            report.check("the old command line of level 17 ran to its end", commands.use_level_17)
        if highest_level(cluster.old) >= FUNCTIONS_LEVEL:
            report.check("the old command line of level 18 ran to its end", commands.use_level_18)
        report.check("the last jobs, workflows, events and backfills end exactly once", cluster.finish_work)
        report.check("every webhook occurrence fired exactly once", cluster.check_webhooks)
        report.check("every queue occurrence fired and completed exactly once", cluster.check_queue)
        report.check("the final states are equal", cluster.compare_digests)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path, help="the released campanile binary")
    parser.add_argument("new", type=Path, help="the binary to test")
    arguments = parser.parse_args()
    old, new, report = arguments.old.resolve(), arguments.new.resolve(), Report()
    directory = Path(tempfile.mkdtemp(prefix="campanile-mixed-"))
    with webhook_receiver() as receiver:
        for scenario, elections in ((transfer_leadership, SLOWER_THAN_A_TRANSFER), (upgrade_and_use, SLOW_ELECTIONS)):
            cluster = Cluster(old, new, directory / scenario.__name__, receiver, elections)
            try:
                scenario(cluster, report)
            finally:
                for node in cluster.nodes.values():
                    node.kill()
    if report.failed:
        print(f"The nodes' logs and data are in {directory}")
    else:
        shutil.rmtree(directory)
    print(f"{report.passed} passed, {report.failed} failed")
    return 1 if report.failed else 0


if __name__ == "__main__":
    sys.exit(main())
