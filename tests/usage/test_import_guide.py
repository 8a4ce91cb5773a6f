"""The commands of docs/guide/cron.md take three machines from cron to Campanile and back.

A file stands in for each machine's crontab, and the test runs its lines as cron would. Clocks are shifted, not awaited.
"""

import email
import email.policy
import os
import queue
import re
import subprocess
from datetime import UTC, datetime, timedelta

import pytest
from aiosmtpd.controller import Controller

from support.case import Case
from support.harness import BINARY, DEADLINE_SECONDS, DEFAULT, HOST, ROOT, environment, free_ports, wait_for
from support.pages import blocks
from support.shifted_clock import shifted_clock

PAGE = (ROOT / "docs/guide/cron.md").read_text()
# The first three blocks set up real machines. The tests choose their own instants.
_, _, _, TOKENS, _, IMPORT, AGENT, STOP_CRON, SYSTEM, ALERTS, AGAIN, _, BACK, CLEAN_UP = blocks(PAGE)
MACHINES = ("web-1", "web-2", "web-3")
FAKE_CRONTAB = 'crontab() { if [ "$1" = -l ]; then cat spool; else cp "$1" spool; fi; }\n'
CRONTAB = """\
HOME={home}
@reboot ./job boot
# Every machine has this line.
1 * * * *\t./job shared
@hourly ./job {home.name}
"""
JOB = '#!/bin/sh\necho "$1 ${CRON_AT:-$CAMPANILE_SCHEDULED_AT} ${CAMPANILE_QUEUE:-cron}" >> done\n'


class Mailbox(queue.Queue):
    """A handler of aiosmtpd."""

    async def handle_DATA(self, server, session, envelope):
        self.put(email.message_from_bytes(envelope.content, policy=email.policy.default))
        return "250 OK"


@pytest.mark.requires("cc", "jq")
class CronGuide(Case):
    def setUp(self):
        """Starts a cluster, and gives each machine its tokens. Its commands then use the token `move`."""
        super().setUp()
        self.start()
        (self.directory / "campanile").symlink_to(BINARY)
        self.variables = {
            "PATH": f"{self.directory}{os.pathsep}{os.environ['PATH']}",
            "CAMPANILE_ENDPOINT": f"{HOST}:{self.node.port}",
            "CAMPANILE_TOKEN": self.token,
            "ZONE": "UTC",
        }
        self.assertEqual(self.shell(".", TOKENS).wait(DEADLINE_SECONDS), 0)
        for machine in MACHINES:
            (self.directory / machine).mkdir()
            (self.directory / f"{machine}.token").rename(self.directory / machine / f"{machine}.token")
        self.variables["CAMPANILE_TOKEN"] = (self.directory / "move.token").read_text().strip()

    def shell(self, machine, script):
        variables = environment() | self.variables | {"MACHINE": machine, "HOME": str(self.directory / machine)}
        command = ["bash", "-euo", "pipefail", "-c", FAKE_CRONTAB + script]
        process = subprocess.Popen(command, cwd=self.directory / machine, env=variables, stdin=subprocess.DEVNULL)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def on_each_machine(self, script):
        for machine in MACHINES:
            self.assertEqual(self.shell(machine, script).wait(DEADLINE_SECONDS), 0, script)

    def cron(self, at, schedule):
        """Runs the installed lines that have this schedule."""
        for home in (self.directory / machine for machine in MACHINES):
            lines = (home / "spool").read_text().splitlines()
            self.assertIn("@reboot ./job boot", lines)
            (line,) = [line.removeprefix(schedule) for line in lines if line.startswith(schedule)]
            command = re.split(r"(?<!\\)%", line)[0].replace(r"\%", "%")
            with shifted_clock(at + timedelta(seconds=2) - datetime.now(UTC), home):
                variables = environment() | {"CRON_AT": at.isoformat()}
                subprocess.run(["sh", "-c", command], cwd=home, env=variables, check=True)

    def pass_hour(self, hour, total_runs):
        """Lets the first two minutes of an hour pass, for cron and for the cluster."""
        self.cron(hour, "@hourly")
        self.cron(hour + timedelta(minutes=1), "1 * * * *")
        self.node.kill()
        with shifted_clock(hour + timedelta(minutes=2) - datetime.now(UTC), self.directory):
            self.node.start(BINARY)
        self.node.wait_until_ready()
        wait_for("the runs", lambda: len(self.node.get(f"{DEFAULT}/runs?state=succeeded")["items"]) >= total_runs)

    def test_each_job_runs_once_on_either_side_of_both_switches(self):
        first = datetime.now(UTC).replace(minute=0, second=0, microsecond=0) + timedelta(hours=2)
        second = first + timedelta(hours=1)
        self.variables["SWITCH"] = first.replace(second=30).isoformat()
        self.variables["BACK"] = second.replace(second=30).isoformat()
        for home in (self.directory / machine for machine in MACHINES):
            (home / "spool").write_text(CRONTAB.format(home=home))
            (home / "job").write_text(JOB)
            (home / "job").chmod(0o755)

        self.on_each_machine(IMPORT + STOP_CRON)
        agents = [self.shell(machine, f"exec env {AGENT}") for machine in MACHINES]
        self.pass_hour(first, total_runs=3)
        self.on_each_machine(AGAIN + STOP_CRON.partition("guard -lt")[0] + BACK)
        self.pass_hour(second, total_runs=6)
        wait_for("the tasks' end", lambda: all(task["next"] is None for task in self.node.items(f"{DEFAULT}/tasks")))
        self.assertEqual(len(self.node.items(f"{DEFAULT}/runs")), 6)
        self.on_each_machine(CLEAN_UP)
        self.assertEqual([process.wait(DEADLINE_SECONDS) for process in agents], [0, 0, 0])
        self.assertEqual(self.node.items(f"{DEFAULT}/tasks"), [])

        for machine in MACHINES:
            home = self.directory / machine
            lines = map(str.split, (home / "done").read_text().splitlines())
            expected = [
                (first, machine, "cron"),
                (first.replace(minute=1), "shared", machine),
                (second, machine, machine),
                (second.replace(minute=1), "shared", "cron"),
            ]
            self.assertEqual(sorted((datetime.fromisoformat(at), job, by) for job, at, by in lines), expected)
            self.assertEqual((home / "spool").read_text(), CRONTAB.format(home=home))

    def test_a_system_crontab_is_imported_again_after_its_guard(self):
        self.variables["SWITCH"] = "2099-01-01T00:00:30Z"
        file = self.directory / "web-1/billing"
        file.write_text("0 3 * * * root /opt/bill\n")
        move = STOP_CRON.partition("guard -lt")[0] + SYSTEM.replace("/etc/cron.d/", "")
        self.assertEqual(self.shell("web-1", move).wait(DEADLINE_SECONDS), 0)
        self.assertRegex(file.read_text(), r"^0 3 \* \* \* root \[ .* exit 0; /opt/bill\n$")
        (first,) = self.node.items(f"{DEFAULT}/tasks")

        again = AGAIN.replace("--programs ", "--system --source billing --programs ../")
        edit = "echo '0 4 * * * root /opt/remind' >> jobs.cron\n"
        self.assertEqual(self.shell("web-1", edit + again).wait(DEADLINE_SECONDS), 0)
        tasks = self.node.items(f"{DEFAULT}/tasks")
        self.assertEqual((len(tasks), tasks[0]), (2, first))
        # The installed file has the test of the time.
        self.assertEqual(self.shell("web-1", again.replace("jobs.cron", "billing")).wait(DEADLINE_SECONDS), 1)
        self.assertEqual(self.node.items(f"{DEFAULT}/tasks"), tasks)

    def test_a_failure_is_mailed_with_its_output(self):
        crontab, _, shown = blocks(PAGE, "text")
        (self.directory / "web-1/spool").write_text(crontab.replace("/srv/exports", "missing"))
        self.variables |= {"SWITCH": "2099-01-01T00:00:30Z", "SMTP_PASSWORD": "unused"}
        mailbox = Mailbox()
        (port,) = free_ports(1)
        server = Controller(mailbox, hostname=HOST, port=port, ready_timeout=DEADLINE_SECONDS)
        server.start()
        self.addCleanup(server.stop)
        # The tests of alerts cover TLS and the login.
        alerts = ALERTS.replace("smtp://mail.example.com", f"smtp://{HOST}:{port}")
        alerts = alerts.replace("--mail-user campanile --mail-secret smtp", "--mail-plaintext")
        self.assertEqual(re.findall(r"://([^:\s]+)", alerts), [HOST])
        self.assertEqual(self.shell("web-1", IMPORT + alerts).wait(DEADLINE_SECONDS), 0)
        self.assertIn("(test)", mailbox.get(timeout=DEADLINE_SECONDS)["subject"])

        self.shell("web-1", f"exec env {AGENT}")
        self.ended("backup", "failed")
        mail = mailbox.get(timeout=DEADLINE_SECONDS)
        self.assertEqual(f"Subject: {mail['subject']}", shown.splitlines()[0])
        self.assertRegex(mail.get_content(), r"(?s)The output ended with:.*ls: .*missing")
