"""Uses the command line of the last release on an upgraded cluster, for `mixed.py`."""

import json
import shlex
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from urllib.parse import urlsplit

from clients import RELEASE, agent, execute, variables_for
from deployed import Imported, ImportedMachines
from support.harness import DEFAULT, HOST, Node, expect, run, wait_for
from support.inbox import inbox
from unfinished import Namespace, expect_equal, queue, step
from unfinished_17 import undoable
from unfinished_18 import ONCE, Attempt, Recovery

WORKFLOW = """
name: release
target:
  workflow:
    steps:
      approve: {signal: {fail_unless: output.ok}}
      echo: {needs: [approve], for_each: {items: [1, 2]}, target: {plugin: {name: echo}}, with: item}
"""
REFUND = """
name: refund
target:
  workflow:
    steps:
      hold: {target: {queue: {name: refund}}, undo: {target: {queue: {name: refund}}}}
      approve: {needs: [hold], signal: {prompt: "Refund this?"}}
"""


def use_machine(binary: Path, namespace: Namespace) -> None:
    """Runs an agent with the released file of programs."""
    programs = RELEASE / "agent/programs.yaml"
    execute(binary, "validate", "--strict", "-f", programs)
    outputs = {"inherit": "inherit kept unset", "daemon": None}
    runs = {}
    for task in outputs:
        namespace.put(task, queue("machine"), delivery="at_most_once")
        runs[task] = namespace.submit(task, None)
    steps = {"dump": undoable("machine", "dump"), "upload": step("machine", 1, "dump", retry=ONCE)}
    nightly = namespace.launch("nightly", steps)
    flags = ["--queue", "machine", "--name", "web-1", "--outlast-outages", "--wait-for-resume"]
    variables = {"KEPT": "kept", "DROPPED": "dropped", **variables_for(namespace.node, namespace.name)}
    with agent(binary, "--programs", programs, *flags, **variables):
        for task, output in outputs.items():
            namespace.expect_end(runs[task], output)
        namespace.expect_end(nightly, None, "failed")
    [dump] = (one for one in namespace.get(f"runs/{nightly}/steps")["items"] if one["step"] == "dump")
    expect_equal((dump["output"], dump["undo"]["state"]), ("dumped", "succeeded"), "the step and its undo")
    [machine] = (one["machine"] for one in namespace.get("workers")["items"] if one["name"] == "web-1")
    expect(machine.get("signed_off_at"), f"the machine has not signed off: {machine}")


class OldCommandLine:
    def __init__(
        self, binary: Path, nodes: Sequence[Node], receiver_url: str, check: Callable[[str, Callable[[], None]], bool]
    ) -> None:
        self.binary = binary
        self.node = nodes[0]
        self.default = Recovery(self.node, "default")
        self.receiver_url = receiver_url
        self.check = check
        endpoints = ",".join(f"http://{HOST}:{node.port}" for node in nodes)
        self.options = ["--endpoint", endpoints, "--token", self.node.token]

    def cli(self, line: str, *expected: str, status: int = 0, stdin: str = "") -> None:
        """Checks the exit status of a command, and that it prints each of `expected`."""

        def action() -> None:
            result = run(self.binary, [*self.options, *shlex.split(line)], stdin)
            output = result.stdout + result.stderr
            expect(result.returncode == status, f"exit status {result.returncode}: {output}")
            expect(all(text in output for text in expected), f"expected {expected} in: {output}")
            if "--json" in line and status == 0:
                json.loads(result.stdout)

        self.check(f"old command line: {line}", action)

    def newest_run(self, task: str, state: str) -> str:
        run_id = str(wait_for(f"a run of {task}", lambda: self.node.items(f"{DEFAULT}/tasks/{task}/runs"))[0]["id"])
        self.node.wait_for_run(DEFAULT, run_id, state)
        return run_id

    def topics(self) -> dict[str, Callable[[], None]]:
        """Later topics use what earlier ones have created. `chaos`, `data` and `restore` need no running cluster."""
        return {
            "tasks": self.use_tasks,
            "queues": self.use_queues,
            "administration": self.use_administration,
            "history": self.use_history,
            "plug-ins": self.use_plugins,
            "workflows": self.use_workflows,
            "hooks and brokers": self.use_hooks_and_brokers,
            "jobs": self.use_jobs,
            "approvals": self.use_approvals,
            "matches and sources": self.use_matches_and_sources,
            "options": self.use_options,
            "recovery": self.use_recovery,
            "functions": self.use_functions,
            "operations": self.use_operations,
            "agents and imports": self.use_agents_and_imports,
        }

    def use_tasks(self) -> None:
        cli = self.cli
        cli(f"task create report --cron '0 3 1 1 *' --tz Europe/Berlin --url {self.receiver_url}/200", "report")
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
        webhook = self.newest_run("report", "succeeded")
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
        cli(f"run logs {self.newest_run('echo', 'succeeded')}", "hello")
        cli(f"task create sweep --url {self.receiver_url}/200 --shards 2", "sweep")
        cli("task trigger sweep")
        cli(f"run parts {self.newest_run('sweep', 'succeeded')}", "succeeded")

    def use_queues(self) -> None:
        cli = self.cli
        cli(
            "task create welcome --queue mail --concurrency mail=5 --rate-limit mail=100/s --on-success echo", "welcome"
        )
        cli("queue set mail --rate 100/s --concurrency 7", "100/s")
        cli("task trigger welcome --payload 1")
        leases = wait_for("a run in the queue", lambda: self.node.claim(DEFAULT, "mail", "mailer"))
        self.node.complete(DEFAULT, "mailer", leases, {"result": "fail", "error": "no such mailbox", "retry": "never"})
        cli("queue dead mail", leases[0]["run"], "no such mailbox")
        cli("queue replay mail", leases[0]["run"])
        waiting = self.newest_run("welcome", "pending")
        cli("queue pause mail", "paused")
        cli(f"run why {waiting} --json", "queue_paused")
        cli("queue resume mail", "mail")
        cli("queue list", "mail", "jobs")
        cli("queue show mail", "100/s")
        cli("queue runs mail", waiting)
        cli("run list --queue mail", waiting)
        cli("task list --queue mail", "welcome")
        cli(f"run prioritize {waiting} 50", waiting)
        cli(f"run cancel {waiting}", "cancelled")
        cli(f"run cancel {self.newest_run('echo', 'succeeded')}", "run_finished", status=1)
        cli("queue purge mail")
        cli("worker list", "mailer")
        for order in ("pause", "drain", "resume"):
            cli(f"worker {order} mailer", "mailer")

    def use_administration(self) -> None:
        cli = self.cli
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

    def use_history(self) -> None:
        cli = self.cli
        cli("calendar put workdays --weekdays mon-fri --except-dates 12-25", "workdays")
        cli("calendar get workdays", "12-25")
        cli("calendar list", "workdays")
        cli("task create payroll --cron '0 9 25 12 *' --only-in workdays --shift previous --queue payroll", "payroll")
        cli("task backfill payroll --from 2020-01-01 --to 2021-01-01 --preview", "2020-12-24")
        cli("task backfill yearly --list", "finished")
        cli("task update payroll --label team=billing --reason reorganised", "updated")
        cli("task history payroll", "reorganised")
        cli("task diff payroll", "billing")
        cli("task rollback payroll 1", "payroll")
        cli("calendar delete workdays", "calendar_in_use", status=1)
        cli("forecast", "tick")
        cli("run list --state failed", "welcome")
        cli("run counts")

    def use_plugins(self) -> None:
        cli = self.cli
        with tempfile.TemporaryDirectory() as name:
            directory = Path(name)
            (directory / "echo.wasm").write_bytes(Path(__file__).with_name("echo.wasm").read_bytes())
            (directory / "plugin.yaml").write_text(
                "{name: echo, version: 1.0.0, module: echo.wasm, hooks: [doc.saved]}"
            )
            cli(f"plugin install {shlex.quote(name)}/plugin.yaml", "echo")
            cli(f"backup create {shlex.quote(name)}/backup")
        cli("plugin get echo", "1.0.0")
        cli("plugin list", "echo")
        cli("event send doc.saved --data 7")
        cli(f"run get {self.newest_run('plugin:echo', 'succeeded')}", "doc.saved")
        cli("event list", "doc.saved")
        cli("task ledger plugin:echo", "fired")

    def use_workflows(self) -> None:
        cli = self.cli
        cli("apply -f -", "release", stdin=WORKFLOW)
        cli("diff -f -", stdin=WORKFLOW)
        cli("export", "release", "workdays")
        cli("workflow graph release", "approve")
        cli("workflow run release")
        first = self.newest_run("release", "running")
        cli(f"workflow pause {first}", first)
        cli(f"run why {first} --json", "paused")
        cli(f"workflow resume {first}", first)
        cli(f"workflow signal {first} approve '{json.dumps({'ok': False})}'", "approve")
        self.newest_run("release", "failed")
        cli(f"workflow show {first}", "failed", "blocked")
        cli("alert put release --when consecutive_failures=1 --task release", "release")
        wait_for("the alert", lambda: self.node.get(f"{DEFAULT}/alerts/release")["firing"])
        cli("alert get release", first)
        cli("alert silence release --for 1h", "release")
        cli("alert unsilence release", "release")
        cli("alert list", "release")
        cli("alert delete release")
        cli(f"workflow retry {first}")
        second = self.newest_run("release", "running")
        cli(f"workflow signal {second} approve '{json.dumps({'ok': True})}'", "approve")
        cli(f"workflow show {second} --follow", "succeeded")
        cli(f"workflow show {second} --step echo --json", "succeeded")
        cli("workflow run release")
        cli(f"workflow cancel {self.newest_run('release', 'running')}")
        self.newest_run("release", "cancelled")
        cli("plugin delete echo")

    def use_hooks_and_brokers(self) -> None:
        cli = self.cli
        cli("hook put github --type github.push --scheme github --secret key", "github")
        cli("hook get github", "github.push")
        cli("hook list", "github")
        cli("hook delete github")
        # Nothing connects to this broker, because its source is paused.
        cli(f"broker put bus --url nats://{urlsplit(self.receiver_url).netloc}", "bus")
        cli("apply -f -", "orders", stdin="kind: source\nname: orders\nbroker: bus\ntopic: orders\npaused: true")
        cli("broker get bus", "nats")
        cli("broker list", "bus")
        cli("source get orders", "paused")
        cli("source list", "orders")
        cli("source delete orders")
        cli("broker delete bus")

    def use_jobs(self) -> None:
        cli = self.cli
        default = self.default
        cli("task create receipt --queue receipts --description Thanks --concurrency receipts=ordered", "receipt")
        trigger = "task trigger receipt --payload 1 --delay 1h --priority 5 --run-label order=1"
        cli(f"{trigger} --idempotency-key order-1 --idempotency-ttl 1d")
        [job] = (one["id"] for one in default.get("runs?run_label=order=1")["items"])
        cli("run list --task receipt --delayed --run-label order=1", job)
        cli(f"run why {job} --json", "in_line")
        cli(f"run reschedule {job} --at now", job)
        default.work("receipts", 1, fail=True)
        cli("run retry --task receipt --since 2h --dry-run", job)
        cli("run retry --task receipt --yes")
        default.work("receipts", 1)
        cli(f"run retry {job}", "already_retried", status=1)
        cli(f"run retry {job} --force")
        cli(f"run get {default.work('receipts', 1)['id']} --wait 1m", "succeeded")
        cli("task trigger receipt --file -", stdin='{"payload": 2, "delay": "1h"}\n{"payload": 3, "key": "order-3"}\n')
        cli("run cancel --task receipt --yes")
        expect_equal(len(default.get("runs?task=receipt&state=cancelled")["items"]), 2, "the cancelled jobs")
        cli("task create greet --exec /bin/echo --arg 'to {{ payload.to }}' --templates", "greet")
        cli(f"task trigger greet --payload '{json.dumps({'to': 'ann'})}' --wait 1m")
        cli("task logs greet", "to ann")

    def use_approvals(self) -> None:
        cli = self.cli
        default = self.default
        cli("apply --strict -f -", "refund", stdin=REFUND)
        first = default.submit("refund", 1)
        default.work("refund", 1)
        default.wait_for_step(first, "approve", "running")
        cli("workflow approvals --task refund", first, "Refund this?")
        cli(f"workflow reject {first} approve --reason 'over budget'", "approve")
        default.work("refund", 1, fail=True)
        default.expect_end(first, None, "failed")
        cli(f"workflow show {first}", "over budget")
        cli(f"workflow retry {first} --undo")
        default.work("refund", 1)
        cli(f"workflow retry {self.newest_run('refund', 'cancelled')}")
        default.work("refund", 1)
        last = self.newest_run("refund", "running")
        cli(f"workflow signal {last} approve --output true --comment checked", "approve")
        default.expect_end(last, None)

    def use_matches_and_sources(self) -> None:
        cli = self.cli
        default = self.default
        cli("task create pack --on order.placed --queue pack", "pack")
        cli("task pause pack", "paused")
        for order in (1, 2):
            cli(f"event send order.placed --id order-{order} --data {order}")
        default.wait_until_matched()
        cli("task resume pack", "resumed")
        cli("event pending pack", "order-1", "order-2", "paused")
        cli("event cancel pack --id order-1")
        cli("event replay pack --because paused")
        default.work("pack", 2)

        # Nothing connects to this broker, because its source is paused.
        cli(f"broker put bus --url nats://{urlsplit(self.receiver_url).netloc}", "bus")
        default.call("PUT", "sources/orders", {"broker": "bus", "topic": "orders", "stream": "shop", "paused": True})
        cli("source seek orders --to 1500", "orders")
        cli("source get orders --json", "1500")
        for verb in ("rejected", "replay", "purge", "delete"):
            cli(f"source {verb} orders")
        cli("broker delete bus")

    def use_options(self) -> None:
        cli = self.cli
        signing = "--signature-header x-signature --signature-prefix v1= --algorithm sha512 --timestamp-header x-time"
        cli(f"hook put shop --type shop.delivery --secret key --scheme hmac --id-header x-id {signing}", "shop")
        cli("hook show shop --json", "x-signature")
        with inbox() as receiver:
            pacing = "--for 5m --group 30s --rate 10/m"
            cli(f"alert put hooks --when hook_refusals=1h --notify {receiver.url}/200 {pacing}", "hooks")
            cli("alert test hooks")
            expect_equal(len(receiver.requests), 1, "the number of test notifications")
            cli("alert delete hooks")
        cli("namespace create limited", "limited")
        cli("namespace quota limited --delayed-runs 123 --long-idempotency-keys 5 --dead-letters 456", "123", "456")
        cli("task backfill yearly --from 2020-01-01 --to 2021-01-01 --failed --preview")
        cli("cluster resume --dry-run")
        with tempfile.TemporaryDirectory() as name:
            cli(f"backup create {shlex.quote(name)}/backups --keep 2 --keep-for 30d")

    def use_recovery(self) -> None:
        cli = self.cli
        default = self.default
        default.put("charge", queue("sale"), delivery="at_most_once", retry=ONCE)
        steps = {
            "label": step("sale", "payload"),
            "charge": {"task": "charge", "needs": ["label"], "with": "'charge'"},
            "ship": step("sale", "'ship'", "charge"),
        }
        first = default.launch("sale", steps, 1)
        default.work("sale", 1)
        default.time_out("sale")
        default.expect_end(first, None, "failed")
        cli(f"run get {first}", "doubt")
        cli(f"workflow retry {first}", "retry_refused", status=1)
        cli(f"workflow retry {first} --resend --dry-run", "keep", "resend")
        cli(f"workflow retry {first} --resend --keep label")
        default.time_out("sale")
        second = self.newest_run("sale", "failed")
        [charge] = default.get(f"runs/{second}")["unsettled"]
        cli(f"run settle {second} charge --made --result 7 --work-id {charge['work_id']}")
        cli(f"run retry {second} --keep label")
        default.work("sale", "ship")
        self.newest_run("sale", "succeeded")

    def use_functions(self) -> None:
        cli = self.cli
        default = self.default
        default.put("fulfil", queue("fulfil"), durable={}, retry=ONCE)
        first = default.submit("fulfil", None)
        attempt = Attempt(default, "fulfil")
        attempt.store("approve", signal={"prompt": "Ship it?"})
        attempt.end("release")
        cli("workflow approvals --task fulfil", first, "Ship it?")
        cli(f"workflow signal {first} approve", "approve")
        cli(f"workflow signal {first} message --output 7 --key first", "message")
        attempt = Attempt(default, "fulfil")
        expect_equal(attempt.store("read", signal={"name": "message"})["output"], 7, "the message")
        attempt.store("charge", doubt="connection reset")
        attempt.end("fail", error="connection reset")
        cli(f"workflow show {first}", "approve", "charge")
        cli(f"run settle {first} charge --not-made")
        cli(f"run retry {first}")
        Attempt(default, "fulfil").end("succeed")
        self.newest_run("fulfil", "succeeded")

    def use_operations(self) -> None:
        cli = self.cli
        default = self.default
        cli("task create sync --cron '0 3 29 2 *' --queue former --coalesce", "sync")
        cli("task create flush --queue caches --broadcast --absent-workers wait", "flush")
        cli("queue set former --strict-priority true", "former")
        job = default.submit("sync", 1)
        cli("task update sync --queue latter", "updated")
        cli("run move --task sync --yes")
        expect_equal(default.work("latter", 1)["id"], job, "the run that was moved")
        cli("cluster storage", "tick")
        cli("task purge sync --older-than 1h --yes")
        for condition in ("unsettled", "problems"):
            cli(f"alert put {condition} --when {condition}=true", condition)
            cli(f"alert delete {condition}")
        # This rule selects nothing, so no mail is sent.
        mail = "--notify smtp://mail.invalid --mail-from a@example.org --mail-to b@example.org --mail-user a"
        login = "--mail-token-url http://receiver.invalid/ --mail-client-id shop --mail-secret key --mail-scope mail"
        for condition in ("approval_waiting", "worker_lost"):
            rule = f"--when {condition}=1h --match team=none {mail} {login} --mail-ehlo shop.example.org"
            cli(f"alert put {condition} {rule}", condition)
            cli(f"alert delete {condition}")

    def use_agents_and_imports(self) -> None:
        use_machine(self.binary, self.default)
        self.cli("worker list", "web-1")
        self.cli("worker forget web-1", "web-1")
        for imported in (Imported(self.node, "imported"), ImportedMachines(self.node, "machines")):
            imported.start(self.binary)
            imported.finish(self.binary)
