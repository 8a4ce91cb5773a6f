#!/usr/bin/env python3
"""Records data directories of the first release, whose API has only webhook tasks in one namespace.

The answers stay true only in a cluster that is restored with `--hold`: it neither retries nor removes anything.
"""

import argparse
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

from filler import FUTURE, SIGNING_SECRET, Filler
from record import save_answers, save_archive
from support.harness import DEFAULT, HOST, Json, Node, expect, free_ports, wait_for, webhook_receiver
from support.shifted_clock import shifted_clock

TASKS = f"{DEFAULT}/tasks"
ELSEWHERE = {"http": {"url": "http://receiver.invalid/"}}
"""The target of tasks that can fire later. Unlike one on loopback, it is sent through a proxy that a test sets up."""


def from_now(seconds: int) -> str:
    return (datetime.now(UTC) + timedelta(seconds=seconds)).strftime("%Y-%m-%dT%H:%M:%SZ")


def save(directory: Path, out: Path, name: str, header: Json, answers: list[Json]) -> None:
    save_archive(directory, out / f"{name}.tar.gz")
    save_answers(header, answers, out / f"{name}.json")


class FirstFiller(Filler):
    def task(self, name: str, status: int = 200, **fields: Json) -> None:
        self.put(DEFAULT, name, self.webhook(status), **fields)

    def before_restart(self) -> None:
        schedules = {
            "at": {"at": FUTURE},
            "delay": {"delay": "3000d"},
            "every": {"every": "15m"},
            "cron": {"cron": "30 2 * * mon-fri", "time_zone": "Europe/Berlin", "dst": "twice"},
            "repeat": {"repeat": "R3/2100-01-31T09:00:00+08:00/P1M"},
        }
        for name, schedule in schedules.items():
            start = {"start_at": FUTURE} if name in ("every", "cron") else {}
            self.put(DEFAULT, name, ELSEWHERE, schedules=[schedule], **start)
        self.put(
            DEFAULT,
            "options",
            self.webhook(200, method="PUT", headers={"x-team": "reports"}, signing_secret=SIGNING_SECRET),
            schedules=[schedules["cron"], schedules["every"]],
            start_at=FUTURE,
            end_at="2110-01-01T00:00:00Z",
            payload={"text": "Grüße", "list": [1, True, None]},
            labels={"team": "reports"},
            priority=7,
            timeout="45s",
            deadline="2h",
            overlap="buffer_one",
            catch_up={"grace": "30s", "window": "2h", "policy": "skip"},
            retry={"max_attempts": 7, "initial": "2s", "factor": 3, "max": "10m", "jitter": 0.5},
            delivery="at_most_once",
            jitter="5m",
            remaining=50,
            pause_on_failure=3,
            on_finish="delete",
        )
        self.node.call("POST", f"{TASKS}/repeat/pause")
        for version in (1, 2):
            self.task("versions", payload={"version": version})
            self.run(DEFAULT, "versions", "succeeded")
        self.task("rejected", 400)
        self.run(DEFAULT, "rejected", "failed")
        self.task("exhausted", 500, retry={"max_attempts": 2, "initial": "10ms"})
        self.run(DEFAULT, "exhausted", "failed")
        self.task("one-shot", schedules=[{"delay": "0s"}])
        self.wait_for_runs(DEFAULT, "one-shot", ["succeeded"])
        # The first run waits for its retry, so the other occurrences are skipped.
        retry = {"initial": "1d", "max": "1d"}
        self.task("retrying", 503, schedules=[{"every": "200ms"}], end_at=from_now(3), overlap="skip", retry=retry)
        self.task("paused-range", schedules=[{"every": "200ms"}], start_at=from_now(2), end_at=from_now(3))
        self.node.call("POST", f"{TASKS}/paused-range/pause")
        for name in ("retrying", "paused-range"):
            wait_for(f"the end of {name}", lambda name=name: not self.node.get(f"{TASKS}/{name}").get("next"))
        self.wait_for_runs(DEFAULT, "retrying", ["retrying"])

    def after_restart(self) -> None:
        self.task("versions", 204, payload={"version": 3})
        self.run(DEFAULT, "versions", "succeeded")
        self.task("deleted")
        self.run(DEFAULT, "deleted", "succeeded")
        self.node.call("DELETE", f"{TASKS}/deleted")
        self.node.call("POST", TASKS, {"schedules": [{"at": FUTURE}], "target": ELSEWHERE})
        self.task("daily", schedules=[{"delay": "0s"}])
        self.wait_for_runs(DEFAULT, "daily", ["succeeded"])
        # From a minute after the recording, it has an overdue occurrence that fires.
        daily = [{"repeat": f"R/{from_now(60)}/P1D"}]
        self.put(DEFAULT, "daily", ELSEWHERE, schedules=daily, catch_up={"window": "2d"})


def miss_occurrences(filler: FirstFiller, binary: Path) -> None:
    """Restarts the node, which is down for all occurrences of a task."""
    catch_up = {"grace": "1s", "policy": "skip"}
    filler.task("missed", schedules=[{"every": "200ms"}], start_at=from_now(3), end_at=from_now(4), catch_up=catch_up)
    overdue = from_now(6)
    filler.node.stop()
    wait_for("the occurrences to be overdue", lambda: from_now(0) >= overdue)
    filler.node.start(binary)
    filler.node.wait_until_ready()
    filler.wait_until_finished(DEFAULT, "missed")


def record_answers(node: Node) -> list[Json]:
    answers = [{"path": f"{TASKS}/deleted", "status": 404, "body": {"code": "task_not_found"}}]
    expect(node.send("GET", f"{TASKS}/deleted")[0] == 404, "the deleted task exists")

    def record(path: str) -> Json:
        answers.append({"path": path, "status": 200, "body": node.get(path)})
        return answers[-1]["body"]

    for task in record(TASKS)["items"]:
        path = f"{TASKS}/{task.get('name') or task['id']}"
        record(path)
        record(f"{path}/ledger")
        for run in record(f"{path}/runs")["items"]:
            record(f"{DEFAULT}/runs/{run['id']}")
    for query in ("state=paused", "state=finished", "prefix=re", "label=team=reports", f"due_after={FUTURE}"):
        record(f"{TASKS}?{query}")
    return answers


@contextmanager
def new_node(binary: Path) -> Iterator[Node]:
    with tempfile.TemporaryDirectory() as scratch:
        directory, ports = Path(scratch, "node"), free_ports(2)
        directory.mkdir()
        # A single node of this release stops delivering one election timeout after its start.
        arguments = ["--node", "1", "--data", "data", "--election-min", "10s", "--election-max", "20s"]
        node = Node(directory, [*arguments, "--cluster", f"1={HOST}:{ports[1]}"], ports, "", Path(scratch, "log"))
        try:
            node.start(binary)
            node.wait_until_ready()
            yield node
        finally:
            node.kill()


def flush_and_stop(node: Node, binary: Path) -> None:
    """The release writes its state to disk only for a snapshot, and not when it stops."""
    node.arguments += ["--snapshot-interval", "1s"]
    node.start(binary)
    node.wait_until_ready()
    wait_for("the node to be up", lambda: node.metric("campanile_serving"))
    wait_for("a snapshot", lambda: node.metric("campanile_snapshot_index") == node.get("/v1/cluster")["applied"])
    node.stop()


def record_history(binary: Path, out: Path) -> None:
    with new_node(binary) as node, webhook_receiver() as receiver:
        filler = FirstFiller(node, receiver.url)
        filler.before_restart()
        miss_occurrences(filler, binary)
        filler.after_restart()
        answers = record_answers(node)
        node.kill()
        save(node.directory, out, "killed", {}, answers)

        node.start(binary)
        node.wait_until_ready()
        expect(record_answers(node) == answers, "the release answers differently after a restart")
        node.stop()
        save(node.directory, out, "stopped", {}, answers)

        flush_and_stop(node, binary)
        save(node.directory, out, "flushed", {}, answers)


def record_idempotency_key(binary: Path, out: Path, scratch: Path) -> None:
    """A key expires after ten minutes of the log's time, so this node's clock is decades ahead."""
    with shifted_clock(timedelta(days=70 * 365), scratch), new_node(binary) as node:
        body = {"target": ELSEWHERE}
        request = {"method": "POST", "path": TASKS, "body": body, "headers": {"idempotency-key": "order-1"}}
        header = {"request": request, "answer": node.call(**request)}
        node.stop()
        flush_and_stop(node, binary)
        save(node.directory, out, "idempotent", header, [])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="the campanile binary of 60dc9e7")
    parser.add_argument("out", type=Path, help="the directory for the archives and answers")
    arguments = parser.parse_args()
    arguments.out.mkdir(parents=True, exist_ok=True)
    record_history(arguments.binary.resolve(), arguments.out)
    with tempfile.TemporaryDirectory() as directory:
        record_idempotency_key(arguments.binary.resolve(), arguments.out, Path(directory))
