"""The commands in docs/guide/recipes.md work as written, and do what the page says."""

import json
import queue
import re
from urllib.parse import urlsplit

import pytest

from harness import DEADLINE_SECONDS, DEFAULT, ROOT, wait_for
from page_support import PageCase, blocks

PAGE = (ROOT / "docs/guide/recipes.md").read_text()
# These assignments, and those of each recipe's blocks, fail if the page gains a part that no test runs.
NIGHTLY, ORDER, WHY = re.split(r"^## ", PAGE, flags=re.MULTILINE)[1:]


class Recipes(PageCase):
    @pytest.mark.requires("jq")
    def test_a_nightly_command(self):
        start, create, try_now, next_morning, add_alerts = blocks(NIGHTLY)
        self.start_dev(start)
        self.shell(create)
        printed = self.shell(try_now)
        self.assertRegex(printed, r"^report for \d{4}-\d\d-\d\dT")
        self.assertRegex(self.shell(next_morning), r"(?s)manual +succeeded.*\nreport for ")

        notifications = queue.Queue()
        target, _ = self.receiver(reply=lambda headers, body: notifications.put(body) or b"")
        self.addresses["127.0.0.1:9000"] = urlsplit(target["url"]).netloc
        self.shell(add_alerts)
        (self.directory / "jobs/report").write_text("#!/bin/sh\nexit 1\n")
        self.assertEqual(len(self.ended("nightly-report", "failed")["attempts"]), 2)
        self.assertIn(b"report-failed", notifications.get(timeout=DEADLINE_SECONDS))

    @pytest.mark.requires("curl")
    def test_an_order_that_expires(self):
        with_curl, with_cli = blocks(ORDER)
        self.start_dev()
        _, placed, paid = map(json.loads, self.shell(with_curl).splitlines())
        self.assertIn(placed["run"], json.dumps(paid))
        self.assertEqual(json.loads(self.shell(with_curl).splitlines()[1])["run"], placed["run"])
        self.shell(with_cli)
        self.assertEqual([run["state"] for run in self.runs("expire-order")], ["cancelled", "cancelled"])

    def test_a_job_that_did_not_run(self):
        create, ask_task, check_task, ask_run = blocks(WHY)
        self.start_dev()
        self.shell(create)
        wait_for("a skipped occurrence", lambda: len(self.node.items(f"{DEFAULT}/tasks/sync/ledger")) > 1)
        self.assertRegex(self.shell(ask_task), r"(?s)\(overlap\).*no worker")
        self.assertRegex(self.shell(check_task), r"state +active")

        (session,) = blocks(WHY, "console")
        command, header, *rows = session.splitlines()
        ledger = self.shell(command.removeprefix("$ ")).splitlines()
        self.assertEqual(ledger[0].split(), header.split())
        kind_and_reason = re.compile(r" \d+ +([a-z]+) +([a-z]+) ")
        for row, shown in zip(ledger[1:3], rows, strict=True):
            self.assertEqual(kind_and_reason.search(row).groups(), kind_and_reason.search(shown).groups())

        (run,) = self.runs("sync")
        self.assertRegex(self.shell(re.sub(r"\br\d+", run["id"], ask_run)), r"why +no_workers")
