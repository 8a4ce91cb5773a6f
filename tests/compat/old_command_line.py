"""Uses the command line of a release on an upgraded cluster, for `mixed.py`."""

import json
import shlex
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from urllib.parse import urlsplit

from harness import DEFAULT, HOST, Node, expect, run, wait_for

WORKFLOW = """
name: release
target:
  workflow:
    steps:
      approve: {signal: {fail_unless: output.ok}}
      echo: {needs: [approve], for_each: {items: [1, 2]}, target: {plugin: {name: echo}}, with: item}
"""


class OldCommandLine:
    def __init__(
        self, binary: Path, nodes: Sequence[Node], receiver_url: str, check: Callable[[str, Callable[[], None]], bool]
    ) -> None:
        self.binary = binary
        self.node = nodes[0]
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

    def use_level_15(self) -> None:
        """The commands of a1c7896 and later releases."""
        cli, node = self.cli, self.node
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

        cli(
            "task create welcome --queue mail --concurrency mail=5 --rate-limit mail=100/s --on-success echo", "welcome"
        )
        cli("queue set mail --rate 100/s --concurrency 7", "100/s")
        cli("task trigger welcome --payload 1")
        leases = wait_for("a run in the queue", lambda: node.claim(DEFAULT, "mail", "mailer"))
        node.complete(DEFAULT, "mailer", leases, {"result": "fail", "error": "no such mailbox", "retry": "never"})
        cli("queue dead mail", leases[0]["run"], "no such mailbox")
        cli("queue replay mail", leases[0]["run"])
        waiting = self.newest_run("welcome", "pending")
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

    def use_level_16(self) -> None:
        """The commands that 330acc1 added."""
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
