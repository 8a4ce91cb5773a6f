#!/usr/bin/env python3
"""Records data directories and a backup of a released binary, with the answers that it gave about them."""

import argparse
import gzip
import json
import shutil
import sys
import tarfile
import tempfile
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from clients import unpack
from cluster import recorded_cluster
from deployed import DjangoProject, Imported, ImportedMachines, Synced, python_shop, typescript_shop
from filler import BILLING, DELAY, ELSEWHERE, EXPIRING, FUTURE, Filler
from released_sdks import LANGUAGES, RELEASED, Orders, Program, npm_package, orders_program, python_package
from support.harness import (
    DEFAULT,
    HOST,
    KEY_ARGUMENTS,
    Failure,
    Json,
    Node,
    create_keys,
    expect,
    free_ports,
    highest_level,
    run,
    wait_for,
)
from support.inbox import inbox
from support.programs import require
from support.servers import KafkaMock, Nats
from unfinished import CENTURY, expect_equal
from unfinished_17 import DerivedIds
from unfinished_19 import Deletion
from unfinished_cluster import Acknowledged, Overdue
from unfinished_source import KafkaSource, Source

SERVE = [
    "--node",
    "1",
    "--data",
    "data",
    *KEY_ARGUMENTS,
    "--audit-retention",
    CENTURY,
    "--exec-allow",
    "/usr/bin/printenv",
]

VOLATILE = frozenset({"idempotency_keys", "retry_at", "detail", "summary"})
"""Fields that change with time, or are prose that a later release may reword."""
COUNTS = ("delayed_runs", "long_idempotency_keys", "dead_letters", "dead_letter_bytes")
"""In some namespaces, time changes these."""
STABLE = (
    "default",
    "billing",
    "late",
    "flushed",
    "flushed-jobs",
    "flushed-workflows",
    "flushed-functions",
    "flushed-recovery",
    "flushed-messages",
    "flushed-failures",
    "source",
    "python",
    "typescript",
    "django",
    "orders-python",
)
"""The namespaces that time does not change."""


def without(value: Json, fields: frozenset[str]) -> Json:
    """Removes `fields` at every depth."""
    if isinstance(value, dict):
        return {key: without(inner, fields) for key, inner in value.items() if key not in fields}
    if isinstance(value, list):
        return [without(inner, fields) for inner in value]
    return value


def record_answers(node: Node) -> list[Json]:
    answers: dict[str, Json] = {}

    def record(path: str, *volatile: str, status: int = 200) -> Json:
        found, body = node.send("GET", path)
        expect(found == status, f"GET {path} answered {found}: {body}")
        stable = without(body, VOLATILE.union(volatile)) if status == 200 else {"code": body["code"]}
        answers[path] = {"path": path, "status": status, "body": stable}
        return body

    record("/v1/namespaces", "tasks", "live_runs", *COUNTS)
    record("/v1/whoami", "rights")
    record("/v1/roles")
    for role in answers["/v1/roles"]["body"]["items"]:
        if role["built_in"]:
            del role["rights"]  # They come from the build, not from the data.
    record("/v1/audit?limit=1000")
    record("/v1/audit?refused=true")
    for token in record("/v1/tokens")["items"]:
        record(f"/v1/tokens/{token['name']}")
    record("/v1/tokens/revoked", status=404)
    record("/v1/namespaces/removed", status=404)

    record("/v1/brokers")

    # `logged` has the same kinds of rows as `flushed`. The tests check it by finishing its work.
    for namespace in (f"/v1/namespaces/{name}" for name in STABLE):
        record(namespace)
        for resource in (
            "secrets",
            "calendars",
            "hooks",
            "sources",
            "alerts",
            "plugins",
            "approvals",
            "runs?limit=1000",
        ):
            record(f"{namespace}/{resource}")
        record(f"{namespace}/queues/@http/dead")
        for one in record(f"{namespace}/queues")["items"]:
            for suffix in ("", "/runs", "/dead"):
                record(f"{namespace}/queues/{one['name']}{suffix}")
        for task in record(f"{namespace}/tasks")["items"]:
            path = f"{namespace}/tasks/{task.get('name') or task['id']}"
            record(path)
            record(f"{path}/ledger")
            if task["version"] > 1:
                for version in record(f"{path}/versions")["items"]:
                    record(f"{path}/versions/{version['version']}")
            for resource in ("pauses", "backfills"):
                if node.get(f"{path}/{resource}")["items"]:
                    record(f"{path}/{resource}")
            if task.get("next"):
                record(f"{path}/preview?count=3&after=2099-01-01T00:00:00Z")
            for one in record(f"{path}/runs")["items"]:
                path = f"{namespace}/runs/{one['id']}"
                record(path)
                if "shards" in task:
                    record(f"{path}/parts")
                if "workflow" in task["target"] or one.get("durable"):
                    for step in record(f"{path}/steps", "why")["items"]:
                        if "items" in step:
                            record(f"{path}/steps?step={step['step']}", "why")
                if "exec" in task["target"]:
                    record(f"{path}/logs")
    for query in ("state=paused", "state=finished", "prefix=re", "label=team=reports", f"due_after={FUTURE}"):
        record(f"{DEFAULT}/tasks?{query}")
    record(f"{BILLING}/tasks?include=status&failing=true")
    record(f"{BILLING}/runs?state=failed")
    record(f"{BILLING}/calendars/holidays?include=titles")
    record("/v1/namespaces/limited")
    record("/v1/namespaces/source/tasks/pack/matches")
    record("/v1/namespaces/source/sources/orders/rejected")
    for one in record("/v1/namespaces/flushed-jobs/runs?run_label=report=7")["items"]:
        record(f"/v1/namespaces/flushed-jobs/runs/{one['id']}/logs")
    record("/v1/namespaces/imported/tasks", "next", "decided_until", "tally")
    for task in record("/v1/namespaces/flushed-machines/tasks")["items"]:
        record(f"/v1/namespaces/flushed-machines/tasks/{task['name']}/runs")
    record("/v1/namespaces/machines/tasks")
    record("/v1/namespaces/kafka/sources")
    for state in ("pending", "succeeded", "failed"):
        record(f"{DEFAULT}/runs?state={state}")

    record("/v1/namespaces/delayed/tasks", "tally")
    record(f"{EXPIRING}/tasks/deleted", status=404)
    record(f"{EXPIRING}/tasks/overdue", "next", "decided_until", "tally")
    for name in ("shards", "callback", "retrying", "leased", "rate"):
        record(f"{EXPIRING}/tasks/{name}")
    record(f"{EXPIRING}/alerts/problems", "firing", "alerts")
    for name in ("shards", "callback"):
        record(f"{EXPIRING}/tasks/{name}/runs")
    return list(answers.values())


def save_archive(directory: Path, out: Path) -> None:
    def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
        if Path(entry.name).name == "LOG" or Path(entry.name).name.startswith("LOG.old"):
            return None
        entry.uid = entry.gid = 0
        entry.uname = entry.gname = ""
        entry.mtime = int(entry.mtime)
        return entry

    with (
        gzip.GzipFile(out, "xb", mtime=0) as compressed,
        tarfile.open(fileobj=compressed, mode="w", format=tarfile.USTAR_FORMAT) as archive,
    ):
        for path in sorted(directory.iterdir()):
            archive.add(path, path.name, filter=anonymous)
    print(f"{out.name}: {out.stat().st_size} bytes")


def save_backup(binary: Path, node: Node, directory: Path, out: Path) -> None:
    """Archives a backup together with the key files."""
    shutil.copytree(node.directory, directory, ignore=shutil.ignore_patterns("data"))
    options = ["--endpoint", f"{HOST}:{node.port}", "--token", node.token]
    result = run(binary, [*options, "backup", "create", "backup"], cwd=directory)
    expect(result.returncode == 0, f"the backup failed: {result.stderr}")
    save_archive(directory, out)


def save_answers(header: Mapping[str, Json], answers: list[Json], out: Path) -> None:
    """Writes one answer a line."""
    fields = "".join(f'"{key}": {json.dumps(value)},\n' for key, value in header.items())
    lines = ",\n".join(map(partial(json.dumps, separators=(",", ":")), answers))
    out.write_text(f'{{\n{fields}"answers": [\n{lines}\n]\n}}\n')
    print(f"{out.name}: {len(answers)} answers")


def new_node(binary: Path, directory: Path) -> tuple[Node, dict[str, Json]]:
    """Returns a node that is not started yet, and what a test needs to start it again."""
    directory.mkdir()
    token = create_keys(binary, directory)
    ports = free_ports(2)
    serve = [*SERVE, "--cluster", f"1={HOST}:{ports[1]}"]
    return Node(directory, serve, ports, token, directory.with_suffix(".log")), {"serve": serve, "token": token}


def start(node: Node, binary: Path) -> None:
    node.start(binary)
    node.wait_until_ready()
    wait_for("the highest feature level", lambda: node.get("/v1/cluster")["level"] == highest_level(binary))


def stop_flushed(node: Node, binary: Path) -> None:
    """A clean stop does not always flush the state. Then no row of the release's own encoding would be recorded."""
    state = node.directory / "data/state"
    before = set(state.glob("*/*.sst"))

    def stop() -> bool:
        if node.process is None:
            print("the node has stopped without a flush, and starts again")
            start(node, binary)
        node.stop()
        return set(state.glob("*/*.sst")) != before

    wait_for("the state to be flushed", stop)


def fill_with_programs(binary: Path, node: Node, out: Path, orders: Mapping[str, Program]) -> None:
    """Lets the release's command line and SDKs write their tasks, and sources read from brokers."""
    Imported(node, "imported").start(binary)
    Synced(node, "python").start(python_shop, python_package(RELEASED))
    Synced(node, "typescript").start(typescript_shop, npm_package(RELEASED))
    ImportedMachines(node, "machines").start(binary)
    DjangoProject(node, "django").start(python_package(RELEASED))
    for language, program in orders.items():
        Orders(node, f"orders-{language}").start(program)
    with KafkaMock() as mock:
        KafkaSource(node, "kafka").start(mock)
    require("nats-server")
    with Nats() as server:
        Source(node, "source").start(server)
        server.stop()
        save_archive(server.directory / "data", out / "nats.tar.gz")


def record_node(binary: Path, out: Path, scratch: Path) -> None:
    """Records one node with some of everything: stopped, killed and as a backup."""
    directory = scratch / "node"
    node, header = new_node(binary, directory)
    orders = {one: orders_program(one, RELEASED, Path(tempfile.mkdtemp(dir=scratch))) for one in LANGUAGES}
    try:
        with inbox(proxy_status=503) as receiver:
            node.arguments += ["--webhook-proxy", receiver.url]
            filler = Filler(node, receiver.url)
            start(node, binary)
            fill_with_programs(binary, node, out, orders)
            filler.before_restart()
            stop_flushed(node, binary)
            start(node, binary)
            flushed = wait_for("the index of the snapshot", lambda: node.metric("campanile_snapshot_index"))
            filler.after_restart()
            # The audit log has the backup, so the answers come after it.
            save_backup(binary, node, scratch / "backup", out / "backup.tar.gz")
            answers = record_answers(node)
            expect_equal(node.metric("campanile_snapshot_index"), flushed, "the index after which the log is replayed")
            node.kill()
            save_archive(directory, out / "killed.tar.gz")

            start(node, binary)
            pending = node.get("/v1/namespaces/delayed/cloudevents")["inbox"]["pending"]
            expect(pending == 2, "the delayed events came due during the recording")
            stop_flushed(node, binary)
            save_archive(directory, out / "stopped.tar.gz")

            start(node, binary)
            expect(record_answers(node) == answers, "the release answers differently after a restart")
            header["recorded_at"] = datetime.now(UTC).isoformat(timespec="seconds")
            header["occurrence_ids"] = DerivedIds(node, "ids").finish()
            header["step_keys"] = {one: Orders(node, f"orders-{one}").finish(orders[one]) for one in LANGUAGES}
            save_answers(header, answers, out / "answers.json")
    finally:
        node.kill()


def record_deletion(binary: Path, out: Path, scratch: Path) -> None:
    """Records a node that was killed while it deleted a task with many runs."""
    node, header = new_node(binary, scratch / "node")
    deletion = Deletion(node, "deletion")
    try:
        start(node, binary)
        deletion.start()
        with ThreadPoolExecutor() as pool:
            request = pool.submit(deletion.delete)
            wait_for("the deletion to begin", deletion.is_recorded)
            node.kill()
        expect(request.exception(), "the deletion ended before the kill")
    finally:
        node.kill()
    save_archive(node.directory, out / "deletion.tar.gz")
    save_answers(header, [], out / "deletion.json")


def record_cluster(binary: Path, out: Path, scratch: Path) -> None:
    """Records three killed nodes. Node 3 lacks acknowledged writes, and only node 1 has the last write."""
    token = create_keys(binary, scratch)
    with inbox() as proxy, recorded_cluster(scratch, token, proxy.url) as cluster, ThreadPoolExecutor() as pool:
        leader = cluster.nodes[1]
        acknowledged = Acknowledged(leader, "acknowledged")
        cluster.start(binary)
        cluster.wait_for_level(highest_level(binary))
        cluster.lead(1)
        acknowledged.start_with_all()
        cluster.compare_digests()
        cluster.nodes[3].kill()
        acknowledged.start_with_majority()
        Overdue(leader, "overdue").start(DELAY, ELSEWHERE)
        answers = [
            {"path": path, "status": 200, "body": without(leader.get(path), VOLATILE)} for path in acknowledged.paths()
        ]
        cluster.compare_digests()
        applied = leader.get("/v1/cluster")["applied"]
        cluster.nodes[2].kill()
        pool.submit(leader.send, "PUT", "/v1/namespaces/unacknowledged")
        wait_for("an entry that only the leader has", lambda: leader.metric("campanile_last_log_index") > applied)
        leader.kill()
        expect(not proxy.requests, "the delayed job came due during the recording")
    for node in cluster.nodes.values():
        node.log.unlink()
    save_archive(scratch, out / "cluster.tar.gz")
    save_answers({"token": token}, answers, out / "cluster.json")


def record_upgraded(binary: Path, out: Path, scratch: Path) -> None:
    """Records the stopped node of the earlier release in `out`, after the binary has raised its level."""
    directory = scratch / "node"
    unpack(out / "stopped.tar.gz", directory)
    recorded = json.loads((out / "answers.json").read_text())
    with inbox() as proxy:
        arguments = [*recorded["serve"], "--webhook-proxy", proxy.url]
        node = Node(directory, arguments, free_ports(2), recorded["token"], scratch / "node.log")
        try:
            start(node, binary)
            wait_for("the notification to be sent", lambda: not node.get(f"{EXPIRING}/alerts/unsent").get("unsent"))
            stop_flushed(node, binary)
        finally:
            node.kill()
    save_archive(directory, out / "upgraded.tar.gz")


RECORDINGS = {"node": record_node, "deletion": record_deletion, "cluster": record_cluster, "upgraded": record_upgraded}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("recording", choices=RECORDINGS)
    parser.add_argument("binary", type=Path, help="the released campanile binary")
    parser.add_argument("out", type=Path, help="the release's directory")
    arguments = parser.parse_args()
    try:
        with tempfile.TemporaryDirectory() as scratch:
            RECORDINGS[arguments.recording](arguments.binary.resolve(), arguments.out.resolve(), Path(scratch))
    except Failure as failure:
        print(f"error: {failure}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
