#!/usr/bin/env python3
"""Records data directories of a released binary, with the answers that it gave about them.

A recorded answer must stay true for decades. So schedules begin in 2100, retention is a century, and what the
cluster removes or changes with time lives in the namespace `expiring`, of which little is recorded. No webhook is left
to be sent.
"""

import argparse
import gzip
import json
import sys
import tarfile
import tempfile
from collections.abc import Mapping
from functools import partial
from pathlib import Path

from harness import (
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
    wait_for,
    webhook_receiver,
)

BILLING = "/v1/namespaces/billing"
EXPIRING = "/v1/namespaces/expiring"
CENTURY = "36500d"
FUTURE = "2100-01-01T00:00:00Z"
SIGNING_SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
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

VOLATILE = frozenset({"idempotency_keys", "detail"})
"""Fields that change with time, or are prose that a later release may reword."""


def queue(name: str, **options: Json) -> Json:
    return {"queue": {"name": name, **options}}


class Filler:
    """Writes some of everything that a cluster can store."""

    def __init__(self, node: Node, receiver_url: str) -> None:
        self.node = node
        self.receiver_url = receiver_url

    def webhook(self, status: int, **options: Json) -> Json:
        return {"http": {"url": f"{self.receiver_url}/{status}", **options}}

    def put(self, namespace: str, name: str, target: Json, **fields: Json) -> None:
        definition = {"target": target, "retention": {"runs": 10000, "age": CENTURY}, **fields}
        self.node.call("PUT", f"{namespace}/tasks/{name}", definition)

    def run(self, namespace: str, task: str, state: str, payload: Json = None) -> str:
        """Triggers a task, and waits until the run is in `state`."""
        run = self.node.trigger(namespace, task, payload)
        self.node.wait_for_run(namespace, run, state)
        return run

    def work(self, namespace: str, name: str, **result: Json) -> None:
        """Claims one run of a queue, and completes it unless `result` is empty."""
        leases = wait_for(f"a run in {name}", lambda: self.node.claim(namespace, name, "worker-1"))
        if result:
            self.node.complete(namespace, "worker-1", leases, result)

    def wait_until_finished(self, namespace: str, task: str) -> None:
        wait_for(f"{task} to finish", lambda: self.node.get(f"{namespace}/tasks/{task}")["state"] == "finished")

    def wait_for_runs(self, namespace: str, task: str, states: list[str]) -> None:
        path = f"{namespace}/tasks/{task}/runs"
        wait_for(f"the runs of {task}", lambda: [run["state"] for run in self.node.items(path)] == states)

    def before_restart(self) -> None:
        self.tenants()
        self.schedules()
        self.webhooks()
        self.queues()
        self.limits()
        self.successors()
        self.commands()

    def tenants(self) -> None:
        call = self.node.call
        quota = {"tasks": 1000, "live_runs": 500, "payload_bytes": 65536, "requests_per_second": 10000}
        networks = {"allow": ["10.20.0.0/16"], "deny": ["192.168.0.0/16"]}
        call("PUT", BILLING, {"quota": {**quota, "webhooks_in_flight": 100}, "networks": networks})
        call("PUT", EXPIRING)
        call("PUT", "/v1/namespaces/removed")
        call("DELETE", "/v1/namespaces/removed")
        call("PUT", "/v1/roles/auditor", {"rights": ["read", "audit"]}, {"campanile-reason": "yearly review"})
        tokens: dict[str, Json] = {
            "ci": {"grants": [{"role": "submitter", "namespace": "billing"}], "expires_in": CENTURY},
            "mailer": {"grants": [{"role": "worker", "namespace": "default", "queues": ["mail"]}]},
            "revoked": {"grants": [{"role": "viewer"}]},
        }
        for name, token in tokens.items():
            call("POST", "/v1/tokens", {"name": name, **token})
        call("DELETE", "/v1/tokens/revoked")
        call("PUT", f"{DEFAULT}/secrets/greeting", {"value": "hello"})
        call("PUT", f"{BILLING}/secrets/api-key", {"value": "first"})
        call("PUT", f"{BILLING}/secrets/api-key", {"value": "second"})
        status, _ = self.node.send("PUT", "/v1/namespaces/refused", headers={"authorization": "Bearer wrong"})
        expect(status == 401, f"a wrong token was answered {status}")
        wait_for("the refusal in the audit", lambda: self.node.get("/v1/audit?refused=true")["items"])

    def schedules(self) -> None:
        hook = self.webhook(200)
        self.put(
            DEFAULT,
            "cron",
            self.webhook(200, method="PUT", headers={"x-team": "reports"}, follow_redirects=True),
            schedules=[{"cron": "30 2 * * mon-fri", "time_zone": "Europe/Berlin", "dst": "twice"}],
            start_at=FUTURE,
            end_at="2110-01-01T00:00:00Z",
            payload={"text": "Grüße", "list": [1, True, None]},
            labels={"team": "reports"},
            priority=7,
            timeout="45s",
            deadline="2h",
            start_by="1h",
            overlap="buffer_one",
            catch_up={"grace": "30s", "window": "2h", "policy": "skip"},
            retry={"max_attempts": 7, "initial": "2s", "factor": 3, "max": "10m", "jitter": 0.5},
            jitter="5m",
            remaining=50,
            pause_on_failure=3,
            on_finish="delete",
            callback={"url": f"{self.receiver_url}/200", "signing_secret": SIGNING_SECRET},
        )
        self.put(DEFAULT, "every", hook, schedules=[{"every": "15m"}], start_at=FUTURE, delivery="at_most_once")
        self.put(DEFAULT, "at", hook, schedules=[{"at": FUTURE}])
        self.put(DEFAULT, "delay", hook, schedules=[{"delay": CENTURY}])
        self.put(DEFAULT, "repeat", hook, schedules=[{"repeat": "R3/2100-01-31T09:00:00+08:00/P1M"}, {"at": FUTURE}])
        self.put(DEFAULT, "broadcast", queue("caches"), broadcast={"labels": {"zone": "eu"}})
        self.put(DEFAULT, "handler", {"handler": {"name": "invoice"}})
        unnamed = {"target": hook, "schedules": [{"at": FUTURE}]}
        self.node.call("POST", f"{DEFAULT}/tasks", unnamed, {"idempotency-key": "order-8812"})
        self.put(DEFAULT, "paused", hook, schedules=[{"cron": "@daily"}], start_at=FUTURE)
        self.node.call("POST", f"{DEFAULT}/tasks/paused/pause")

        self.put(DEFAULT, "finished", hook, schedules=[{"every": "500ms"}], remaining=3)
        self.wait_for_runs(DEFAULT, "finished", ["succeeded"] * 3)
        # A one-shot task stays for as long as its run is live.
        self.put(DEFAULT, "one-shot", queue("idle"), schedules=[{"delay": "0s"}])
        self.wait_until_finished(DEFAULT, "one-shot")
        # Its first run waits for ever, so the ledger gets a range of skipped occurrences.
        self.put(DEFAULT, "overlap", queue("idle"), schedules=[{"every": "200ms"}], overlap="skip")
        wait_for("skipped occurrences", lambda: self.node.get(f"{DEFAULT}/tasks/overlap")["tally"]["overlap"] >= 2)
        self.put(DEFAULT, "overlap", queue("idle"), schedules=[{"at": FUTURE}], overlap="skip")

    def webhooks(self) -> None:
        headers = {"authorization": "Bearer {{ secrets.api-key }}", "x-api-key": "inline"}
        for version in (1, 2, 3):
            target = self.webhook(200, headers=headers, signing_secret=SIGNING_SECRET)
            self.put(BILLING, "versions", target, payload={"version": version})
            self.run(BILLING, "versions", "succeeded")
        self.put(BILLING, "failing", self.webhook(500), retry={"max_attempts": 2, "initial": "100ms"})
        self.run(BILLING, "failing", "failed", {"invoice": 1})
        self.put(BILLING, "gone", self.webhook(410))
        self.run(BILLING, "gone", "failed")
        self.node.call("PUT", f"{BILLING}/queues/@http", {"retention": "366d"})

    def queues(self) -> None:
        call = self.node.call
        settings = {"rate": "1000/s", "concurrency": 50, "lost_after": "10m", "weak_after": "5m", "retention": "366d"}
        call("PUT", f"{DEFAULT}/queues/mail", settings)
        self.put(DEFAULT, "welcome", queue("mail", fair_key="{{ payload.to }}"))
        self.node.trigger(DEFAULT, "welcome", {"to": "ann"})
        self.work(DEFAULT, "mail", result="succeed", output={"message": 7})
        dead = []
        for to in ("bob", "eve"):
            dead.append(self.node.trigger(DEFAULT, "welcome", {"to": to}))
            self.work(DEFAULT, "mail", result="fail", error="no such mailbox", retry="never")
        call("POST", f"{DEFAULT}/queues/mail/dead/replay", {"runs": dead[:1]})
        self.work(DEFAULT, "mail", result="succeed")
        call("POST", f"{DEFAULT}/runs/{self.node.trigger(DEFAULT, 'welcome', {'to': 'joe'})}/cancel")

        self.put(DEFAULT, "released", queue("resumable"))
        self.node.trigger(DEFAULT, "released")
        self.work(DEFAULT, "resumable", result="release")
        self.put(DEFAULT, "render", queue("render", labels={"gpu": "yes"}))
        call("POST", f"{DEFAULT}/runs/{self.node.trigger(DEFAULT, 'render')}/priority", {"priority": 50})
        call("PUT", f"{DEFAULT}/queues/render", {"paused": True})
        self.put(DEFAULT, "too-late", queue("idle"), start_by="1s")
        self.run(DEFAULT, "too-late", "missed")

    def limits(self) -> None:
        self.put(BILLING, "concurrency", queue("invoices"), concurrency={"key": "c-{{ payload.customer }}", "limit": 1})
        for customer in (1, 1, 2):
            self.node.trigger(BILLING, "concurrency", {"customer": customer})
        self.put(BILLING, "rate", self.webhook(200), rate_limit={"key": "{{ host }}", "rate": "10/s"})
        self.run(BILLING, "rate", "succeeded")
        for mode in ("reject", "replace"):
            self.put(BILLING, f"dedup-{mode}", queue("invoices"), dedup={"key": mode, "ttl": "7d", "mode": mode})
            for _ in range(2):
                self.node.trigger(BILLING, f"dedup-{mode}")
        self.put(BILLING, "buffered", queue("invoices"), overlap="buffer_all")
        for _ in range(2):
            self.node.trigger(BILLING, "buffered")

    def successors(self) -> None:
        self.put(DEFAULT, "second", self.webhook(200))
        self.put(DEFAULT, "first", self.webhook(200), on_success="second", on_failure="at")
        self.run(DEFAULT, "first", "succeeded")
        self.wait_for_runs(DEFAULT, "second", ["succeeded"])
        # The parts wait for ever, and so they are never removed.
        self.put(DEFAULT, "shards", queue("sweepers"), shards=3, success_ratio=0.5)
        run = self.node.trigger(DEFAULT, "shards")
        wait_for("three parts", lambda: len(self.node.items(f"{DEFAULT}/runs/{run}/parts")) == 3)

    def commands(self) -> None:
        command = {"argv": ["/usr/bin/printenv", "GREETING"], "env": {"GREETING": "{{ secrets.greeting }}"}}
        self.put(DEFAULT, "print-secret", {"exec": command})
        self.run(DEFAULT, "print-secret", "succeeded")

    def after_restart(self) -> None:
        """Changes flushed rows and adds new ones. After a kill, only the Raft log has these writes."""
        call = self.node.call
        self.expiring()
        self.put(BILLING, "versions", self.webhook(204), payload={"version": 4})
        self.run(BILLING, "versions", "succeeded")
        self.run(BILLING, "failing", "failed", {"invoice": 2})
        self.run(DEFAULT, "first", "succeeded")
        self.wait_for_runs(DEFAULT, "second", ["succeeded"] * 2)
        self.run(DEFAULT, "print-secret", "succeeded")
        self.node.trigger(DEFAULT, "welcome", {"to": "kim"})
        self.work(DEFAULT, "mail", result="succeed", output={"message": 8})
        self.node.trigger(DEFAULT, "welcome", {"to": "lee"})
        self.node.trigger(BILLING, "concurrency", {"customer": 2})
        self.put(DEFAULT, "late", self.webhook(200), schedules=[{"cron": "0 0 1 1 *"}], start_at=FUTURE)
        call("POST", f"{DEFAULT}/tasks/repeat/pause")
        call("POST", f"{DEFAULT}/workers/worker-1/drain")
        call("PUT", "/v1/namespaces/late", {"quota": {"tasks": 5}})
        call("PUT", "/v1/namespaces/late/secrets/late", {"value": "late"})
        call("PUT", "/v1/roles/late", {"rights": ["run"]})
        call("POST", "/v1/tokens", {"name": "late", "grants": [{"role": "late"}]})

    def expiring(self) -> None:
        """Rows that a later build must be able to read, and then changes or removes."""
        self.put(EXPIRING, "deleted", self.webhook(200))
        self.run(EXPIRING, "deleted", "succeeded")
        self.node.call("DELETE", f"{EXPIRING}/tasks/deleted")
        self.put(EXPIRING, "one-shot", self.webhook(200), schedules=[{"delay": "0s"}])
        self.wait_for_runs(EXPIRING, "one-shot", ["succeeded"])
        self.put(EXPIRING, "shards", self.webhook(200), shards=2)
        self.run(EXPIRING, "shards", "succeeded")
        self.put(EXPIRING, "callback", self.webhook(200), callback={"url": f"{self.receiver_url}/200"})
        run = self.run(EXPIRING, "callback", "succeeded")
        wait_for("the callback", lambda: self.node.get(f"{EXPIRING}/runs/{run}").get("callback"))
        wait_for("all webhooks to end", lambda: self.node.get(EXPIRING)["live_runs"] == 0)
        self.put(EXPIRING, "overdue", queue("overdue"), schedules=[{"every": "1d"}])
        self.put(EXPIRING, "retrying", queue("jobs"))
        self.node.trigger(EXPIRING, "retrying")
        self.work(EXPIRING, "jobs", result="fail", error="try later", retry="1h")
        self.put(EXPIRING, "leased", queue("jobs"))
        self.node.trigger(EXPIRING, "leased")
        self.work(EXPIRING, "jobs")
        self.put(EXPIRING, "rate", queue("slow"), rate_limit={"key": "slow", "rate": "1/h"})
        for _ in range(2):
            self.node.trigger(EXPIRING, "rate")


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

    record("/v1/namespaces", "tasks", "live_runs")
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

    for namespace in (DEFAULT, BILLING, "/v1/namespaces/late"):
        record(namespace)
        record(f"{namespace}/secrets")
        record(f"{namespace}/queues/@http/dead")
        for one in record(f"{namespace}/queues")["items"]:
            for suffix in ("", "/runs", "/dead"):
                record(f"{namespace}/queues/{one['name']}{suffix}")
        for task in record(f"{namespace}/tasks")["items"]:
            path = f"{namespace}/tasks/{task.get('name') or task['id']}"
            record(path)
            record(f"{path}/ledger")
            if task.get("next"):
                record(f"{path}/preview?count=3&after=2099-01-01T00:00:00Z")
            for run in record(f"{path}/runs")["items"]:
                path = f"{namespace}/runs/{run['id']}"
                record(path)
                if "shards" in task:
                    record(f"{path}/parts")
                if "exec" in task["target"]:
                    record(f"{path}/logs")
    for query in ("state=paused", "state=finished", "prefix=re", "label=team=reports", f"due_after={FUTURE}"):
        record(f"{DEFAULT}/tasks?{query}")

    record(f"{EXPIRING}/tasks/deleted", status=404)
    record(f"{EXPIRING}/tasks/overdue", "next", "decided_until", "tally")
    for name in ("shards", "callback", "retrying", "leased", "rate"):
        record(f"{EXPIRING}/tasks/{name}")
    for name in ("shards", "callback"):
        record(f"{EXPIRING}/tasks/{name}/runs")
    return list(answers.values())


def save(directory: Path, out: Path, name: str, header: Mapping[str, Json], answers: list[Json]) -> None:
    """Writes `NAME.tar.gz`, and `NAME.json` with one answer a line."""

    def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
        if Path(entry.name).name == "LOG" or Path(entry.name).name.startswith("LOG.old"):
            return None
        entry.uid = entry.gid = 0
        entry.uname = entry.gname = ""
        entry.mtime = int(entry.mtime)
        return entry

    with (
        gzip.GzipFile(out / f"{name}.tar.gz", "wb", mtime=0) as compressed,
        tarfile.open(fileobj=compressed, mode="w", format=tarfile.USTAR_FORMAT) as archive,
    ):
        for path in sorted(directory.iterdir()):
            archive.add(path, path.name, filter=anonymous)
    fields = "".join(f'"{key}": {json.dumps(value)},\n' for key, value in header.items())
    lines = ",\n".join(map(partial(json.dumps, separators=(",", ":")), answers))
    (out / f"{name}.json").write_text(f'{{\n{fields}"answers": [\n{lines}\n]\n}}\n')
    print(f"{name}: {len(answers)} answers, {(out / f'{name}.tar.gz').stat().st_size} bytes")


def record_release(binary: Path, out: Path, scratch: Path) -> None:
    directory = scratch / "node"
    directory.mkdir()
    token = create_keys(binary, directory)
    ports = free_ports(2)
    serve = [*SERVE, "--cluster", f"1={HOST}:{ports[1]}"]
    header = {"serve": serve, "token": token}
    node = Node(directory, serve, ports, token, scratch / "node.log")

    def start() -> None:
        node.start(binary)
        node.wait_until_ready()

    try:
        with webhook_receiver() as receiver:
            filler = Filler(node, receiver.url)
            start()
            level = highest_level(binary)
            wait_for("the highest feature level", lambda: node.get("/v1/cluster")["level"] == level)
            filler.before_restart()
            node.stop()
            start()
            flushed = node.metric("campanile_snapshot_index")
            filler.after_restart()
        answers = record_answers(node)
        expect(node.metric("campanile_snapshot_index") == flushed, "a snapshot left nothing to replay")
        node.kill()
        save(directory, out, "killed", header, answers)

        start()
        expect(record_answers(node) == answers, "the release answers differently after a restart")
        node.stop()
        save(directory, out, "stopped", header, answers)
    finally:
        node.kill()


def main() -> int:
    parser = argparse.ArgumentParser(description="Record data directories of a released binary.")
    parser.add_argument("binary", type=Path, help="the released campanile binary")
    parser.add_argument("out", type=Path, help="the directory for the archives and answers")
    arguments = parser.parse_args()
    arguments.out.mkdir(parents=True, exist_ok=True)
    try:
        with tempfile.TemporaryDirectory() as scratch:
            record_release(arguments.binary.resolve(), arguments.out, Path(scratch))
    except Failure as failure:
        print(f"error: {failure}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
