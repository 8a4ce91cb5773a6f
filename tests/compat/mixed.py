#!/usr/bin/env python3
"""Upgrades a three-node cluster under load, goes back, upgrades again, and then uses the old command line on it."""

import argparse
import json
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Callable
from datetime import datetime, timedelta
from functools import partial
from itertools import pairwise
from pathlib import Path

from harness import (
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

PERIOD = timedelta(seconds=1)
SECRET = "open-sesame"
HISTORY_LEVEL = 16
"""The feature level of history, calendars, backfills and the run index."""
PAST = {"from": "2020-01-01T00:00:00Z", "to": "2022-01-01T00:00:00Z"}
YEARLY = {"schedules": [{"cron": "0 0 1 1 *"}], "target": {"queue": {"name": "yearly"}}}
SETTINGS = (
    *KEY_ARGUMENTS,
    *("--data", "data", "--exec-allow", "/bin/echo"),
    # The smallest log, so that a node soon needs a snapshot.
    *("--snapshot-log-bytes", "1MiB"),
    # Slow elections, so that a busy machine does not move the leader.
    *("--heartbeat", "200ms", "--election-min", "1500ms", "--election-max", "2500ms"),
)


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


class Cluster:
    """Three nodes with two schedules: `tick` sends webhooks, and `job` fills the queue `jobs`."""

    def __init__(self, old: Path, new: Path, directory: Path, receiver: Receiver) -> None:
        self.old = old
        self.new = new
        self.receiver = receiver
        self.completed: list[str] = []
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
            arguments = ["--node", str(number), "--cluster", members, *SETTINGS]
            self.nodes[number] = Node(home, arguments, own, self.token, directory / f"node-{number}.log")

    def form(self) -> None:
        for node in self.nodes.values():
            node.start(self.old)
        for node in self.nodes.values():
            node.wait_until_ready()
        self.wait_for_level(self.old)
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
        self.compare_digests()
        levels, level = self.levels(), highest_level(level_of)
        expect(levels == {level}, f"the nodes are at levels {levels}, expected {level}")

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
            for number, node in self.nodes.items():
                answer = node.get("/v1/cluster/digest")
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
        fired = {(line["occurrence_id"], line["run"]) for line in self.fired("tick")}
        expect(fired == self.ticks(), f"the ledger and the receiver differ in {fired ^ self.ticks()}")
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
        # The release opens the tables before it reads the level. `levels.py` checks its error for the level alone.
        is_refused = result.returncode != 0 and re.search("Column families not opened: .*run_index", result.stderr)
        expect(is_refused, f"status {result.returncode}: {result.stderr}")
        self.restart(3, self.new)
        self.compare_digests()


def upgrade(cluster: Cluster, report: Report) -> bool:
    """Runs the steps up to the first that fails, since each builds on those before it."""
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
    return all(report.check(name, step) for name, step in steps)


def use_old_command_line(cluster: Cluster, report: Report) -> None:
    node = cluster.nodes[1]
    endpoints = ",".join(f"http://{HOST}:{one.port}" for one in cluster.nodes.values())
    options = ["--endpoint", endpoints, "--token", cluster.token]

    def cli(line: str, *expected: str, status: int = 0, stdin: str = "") -> None:
        """Checks the exit status of a command, and that it prints each of `expected`."""

        def action() -> None:
            result = run(cluster.old, [*options, *shlex.split(line)], stdin)
            output = result.stdout + result.stderr
            expect(result.returncode == status, f"exit status {result.returncode}: {output}")
            expect(all(text in output for text in expected), f"expected {expected} in: {output}")
            if "--json" in line and status == 0:
                json.loads(result.stdout)

        report.check(f"old command line: {line}", action)

    def newest_run(task: str, state: str) -> str:
        run_id = str(node.items(f"{DEFAULT}/tasks/{task}/runs")[0]["id"])
        node.wait_for_run(DEFAULT, run_id, state)
        return run_id

    cli(f"task create report --cron '0 3 1 1 *' --tz Europe/Berlin --url {cluster.receiver.url}/200", "report")
    cli("task create report --queue mail", "task_exists", status=1)
    cli("task update report --label team=billing", "updated")
    cli("task get report", "Europe/Berlin", "billing")
    cli("task get tick --json", "secrets.key")
    cli("task list", "report", "tick", "job")
    cli("task list --all --json", "report")
    cli("task preview report", "-01-01")
    cli("task pause report", "paused")
    cli("task resume report", "resumed")
    cli("task trigger report")
    webhook = newest_run("report", "succeeded")
    cli("task runs report", webhook, "succeeded")
    cli("task ledger report", webhook, "fired")
    cli("task ledger tick --json", "fired")
    cli(f"run get {webhook}", "succeeded")
    cli(f"run why {webhook} --json", "finished")
    cli(f"run retry {webhook}")
    cli("task delete report", "deleted")
    cli("task get report", "task_not_found", status=1)
    # This task was rolled back and backfilled, and its queue is in a set.
    cli("task get yearly --json", "yearly")
    cli("task runs yearly", "2020-01-01")
    cli("task ledger yearly", "2020-01-01", "fired")
    cli("queue show yearly", "yearly")

    cli("task create echo --exec /bin/echo --arg hello", "echo")
    cli("task trigger echo")
    cli(f"run logs {newest_run('echo', 'succeeded')}", "hello")
    cli(f"task create sweep --url {cluster.receiver.url}/200 --shards 2", "sweep")
    cli("task trigger sweep")
    cli(f"run parts {newest_run('sweep', 'succeeded')}", "succeeded")

    cli("task create welcome --queue mail --concurrency mail=5 --rate-limit mail=100/s --on-success echo", "welcome")
    cli("queue set mail --rate 100/s --concurrency 7", "100/s")
    cli("task trigger welcome --payload 1")
    leases = wait_for("a run in the queue", lambda: node.claim(DEFAULT, "mail", "mailer"))
    node.complete(DEFAULT, "mailer", leases, {"result": "fail", "error": "no such mailbox", "retry": "never"})
    cli("queue dead mail", leases[0]["run"], "no such mailbox")
    cli("queue replay mail", leases[0]["run"])
    waiting = newest_run("welcome", "pending")
    cli("queue pause mail", "paused")
    cli(f"run why {waiting} --json", "queue_paused")
    cli("queue resume mail", "mail")
    cli("queue list", "mail", "jobs")
    cli("queue show mail", "100/s")
    cli("queue runs mail", waiting)
    cli(f"run prioritize {waiting} 50", waiting)
    cli(f"run cancel {waiting}", "cancelled")
    cli(f"run cancel {webhook}", "run_finished", status=1)
    cli("queue purge mail")
    cli("worker list", "mailer")
    for order in ("pause", "drain", "resume"):
        cli(f"worker {order} mailer", "mailer")

    cli("namespace create billing", "billing")
    cli("namespace quota billing --tasks 123", "123")
    cli("namespace networks billing --deny 192.168.0.0/16", "192.168.0.0/16")
    cli("namespace show billing", "billing", "123")
    cli("namespace list", "billing", "default")
    cli("role set auditor read audit", "auditor")
    cli("role list", "auditor", "admin", "viewer")
    cli("token create ci --role auditor --expires-in 30d", "cmp_ci_")
    cli("token show ci", "auditor")
    cli("token list", "ci")
    cli("token revoke ci")
    cli("role delete auditor")
    cli("whoami", "admin")
    cli("secret set api-key", "api-key", stdin="value")
    cli("secret list", "api-key")
    cli("secret delete api-key")
    cli("namespace delete billing")
    cli("audit", "admin", "billing")
    cli("audit --export", "auditor")
    cli("cluster status", "leader", "follower")
    cli("cluster status --json", "level")
    cli("cluster transfer-leader 2", "leader")
    cli("doctor")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path, help="the released campanile binary")
    parser.add_argument("new", type=Path, help="the binary to test")
    arguments = parser.parse_args()
    report = Report()
    directory = Path(tempfile.mkdtemp(prefix="campanile-mixed-"))
    with webhook_receiver() as receiver:
        cluster = Cluster(arguments.old.resolve(), arguments.new.resolve(), directory, receiver)
        try:
            if upgrade(cluster, report):
                report.check("the old command line ran to its end", lambda: use_old_command_line(cluster, report))
                report.check("every webhook occurrence fired exactly once", cluster.check_webhooks)
                report.check("every queue occurrence fired and completed exactly once", cluster.check_queue)
                report.check("the final states are equal", cluster.compare_digests)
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
