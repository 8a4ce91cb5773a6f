"""The commands of the tutorial and of the guides to schedules work as written, and print what the pages show.

Each test unpacks its page's blocks, and so fails if the page gains a block that no test runs.
"""

import json
import queue
import re
import subprocess
from urllib.parse import urlsplit

from support.harness import DEADLINE_SECONDS, DEFAULT, wait_for
from support.pages import PageCase, blocks, page

HOLIDAYS = {"0326": "Good Friday", "0329": "Easter Monday", "0509": "Mother's Day", "1225": "Christmas Day"}


class ScheduleGuides(PageCase):
    def test_getting_started(self):
        _install, update = blocks(page("getting-started"))
        start, create, look, explain, submit, cancel = blocks(page("getting-started"), "console")
        self.start_dev(start.splitlines()[0].removeprefix("$ "))
        self.session(create)
        # Without the pause, the latest run might have no log yet.
        wait_for("a scheduled run", lambda: self.runs("disk"))
        self.shell("campanile task pause disk")
        wait_for("the run's end", lambda: all(run["state"] == "succeeded" for run in self.runs("disk")))
        self.session(look)
        self.session(explain)
        self.shell(update)
        self.session(submit)
        self.session(cancel)
        self.assertEqual([run["state"] for run in self.runs("expire-order")], ["cancelled"])

    def test_running_programs(self):
        start, create, start_agent = blocks(page("commands"))
        try_command, submit, validate = blocks(page("commands"), "console")
        self.start_dev(start)
        self.shell(create)
        self.session(try_command)
        (self.directory / "jobs/report").write_text("#!/bin/sh\nexit 1\n")
        self.assertEqual(len(self.ended("report", "failed")["attempts"]), 2)

        agent = subprocess.Popen(["bash", "-c", f"exec {start_agent}"], cwd=self.directory, env=self.variables)
        self.addCleanup(self.stop_dev, agent)
        self.session(submit)
        self.assertEqual([self.node.get(f"{DEFAULT}/runs/{run['id']}")["output"] for run in self.runs("count")], [3])
        (self.directory / "programs.yaml").write_text(*blocks(page("commands"), "yaml"))
        self.session(validate)

    def test_calling_apis(self):
        create, refund = blocks(page("webhooks"))
        self.start_dev(f"campanile dev -- --secret-keys {self.directory}/secrets.toml")
        token = json.dumps({"access_token": "eyJhbGciOi", "token_type": "Bearer"}).encode()
        provider, _ = self.receiver(status=200, reply=lambda headers, body: token)
        bodies = queue.Queue()
        api, requests = self.receiver(reply=lambda headers, body: bodies.put(body) or b"")
        for name, server in {"login": provider, "pay": api, "shop": api}.items():
            self.addresses[f"https://{name}.example"] = server["url"].rstrip("/")
            self.addresses[f"{name}.example"] = urlsplit(server["url"]).netloc
        self.variables |= {"API_KEY": "the-key", "CLIENT_SECRET": "the-secret"}

        self.shell(f"cat > refund.yaml <<'END'\n{blocks(page('webhooks'), 'yaml')[0]}END\n{refund}")
        head, body = blocks(page("webhooks"), "http")[0].split("\n\n")
        shown = dict(line.split(": ") for line in head.splitlines()[1:])
        headers = requests.get(timeout=DEADLINE_SECONDS)
        self.assertEqual({name: headers[name] for name in shown}, shown)
        self.assertEqual(bodies.get(timeout=DEADLINE_SECONDS).decode(), body.strip())
        self.session(*blocks(page("webhooks"), "console"), status=1)

        self.shell(create)
        self.ended("sync", "succeeded")
        self.assertEqual(requests.get(timeout=DEADLINE_SECONDS)["authorization"], "Bearer the-key")

    def test_calendars(self):
        create, avoid = blocks(page("calendars"))
        preview, holidays = blocks(page("calendars"), "console")
        event = "BEGIN:VEVENT\nUID:{0}\nDTSTART;VALUE=DATE:2027{0}\nSUMMARY:{1}\nEND:VEVENT\n"
        events = "".join(event.format(*holiday) for holiday in HOLIDAYS.items())
        (self.directory / "holidays.ics").write_text(f"BEGIN:VCALENDAR\nVERSION:2.0\n{events}END:VCALENDAR\n")
        self.start_dev()
        self.shell(create)
        self.session(preview)
        self.session(holidays)
        self.shell(avoid)

    def test_definitions_in_git(self):
        validate, apply, diff = blocks(page("definitions"), "console")
        (written,) = blocks(page("definitions"), "yaml")
        file = self.directory / "definitions/reports.yaml"
        file.parent.mkdir()
        file.write_text(written)
        self.start_dev()
        self.session(validate)
        self.session(apply)
        file.write_text(written.replace("0 6 * * *", "30 7 * * *"))
        self.session(diff, status=1)

    def test_what_went_wrong(self):
        create, pause_and_resume = blocks(page("everyday"))
        failures, log, ask_task, ask_run, roll_back, backfill = blocks(page("everyday"), "console")
        self.start_dev("campanile dev -- --exec-allow /bin/ls")
        self.put("listing", {"exec": {"argv": ["/bin/ls", "missing"]}}, retry={"max_attempts": 1})
        self.ended("listing", "failed")
        self.session(failures)
        self.session(log.replace("/usr/bin/ls", "/bin/ls").replace("/srv/exports", "missing"))

        self.shell(create)
        wait_for("skipped occurrences", lambda: self.node.get(f"{DEFAULT}/tasks/sync")["tally"]["overlap"] > 1)
        self.session(ask_task)
        (run,) = self.runs("sync")
        self.session(re.sub(r"\br\d+", run["id"], ask_run))

        schedules = [{"cron": "30 2 * * *", "time_zone": "Europe/Berlin"}]
        self.put("report", {"exec": {"argv": ["/bin/ls"]}}, schedules=schedules, labels={"team": "billing"})
        self.session(roll_back)
        self.shell(pause_and_resume.replace("\n", " --yes\n"))
        self.assertEqual(len(self.node.get(f"{DEFAULT}/tasks/report/pauses")["items"]), 1)
        # The page's dates may still lie ahead.
        self.session(backfill.replace("2026-12-", "2020-12-"))
