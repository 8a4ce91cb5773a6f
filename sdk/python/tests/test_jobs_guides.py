"""The commands of docs/guide/jobs.md, flow.md and workers.md work as written, and print what the pages show."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from sdk_support import SDK, Case, guide_example
from support.harness import BINARY, DEADLINE_SECONDS, ROOT, environment, wait_for

RUN_ID = re.compile(r"\br\d{6,}\b")


class Guides(Case):
    def setUp(self):
        super().setUp()
        (self.directory / "campanile").symlink_to(BINARY)
        (self.directory / ".curlrc").write_text(f'header = "authorization: Bearer {self.node.token}"\n')
        (self.directory / "shop.py").write_text(guide_example("def mail", "jobs.md"))
        self.spawn("-m", "campanile", "worker", "shop:app", "--sync")
        wait_for("the worker", lambda: self.client.list_workers()["items"])

    def shell(self, command):
        variables = environment() | {
            "PATH": f"{self.directory}:{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PYTHONPATH": str(SDK / "src"),
            "CURL_HOME": str(self.directory),
            "API": f"{self.endpoint}/v1/namespaces/{self.options['namespace']}",
            "CAMPANILE_ENDPOINT": self.endpoint,
            "CAMPANILE_NAMESPACE": self.options["namespace"],
            "CAMPANILE_TOKEN": self.node.token,
        }
        options = {"cwd": self.directory, "env": variables, "timeout": DEADLINE_SECONDS, "text": True}
        result = subprocess.run(["bash", "-ec", command], capture_output=True, check=False, **options)
        self.assertEqual(result.returncode, 0, command + result.stdout + result.stderr)
        return result.stdout + result.stderr

    def follow(self, page, skip="^API="):
        """Runs a page's commands, and returns their output. A run's id stands for that of the last trigger."""
        printed = ""
        run = None
        for block in re.findall(r"```sh\n(.*?)```", (ROOT / "docs/guide" / page).read_text(), re.DOTALL):
            for command in [block] if "<<" in block else block.replace("\\\n", "").splitlines():
                if re.search(skip, command):
                    continue
                if "queue dead" in command:
                    self.ended(run, "failed")
                output = self.shell(RUN_ID.sub(run or "", command))
                if "task trigger" in command:
                    run = RUN_ID.search(output)[0]
                printed += output
        return printed

    def assert_shows(self, printed, *texts):
        self.assertEqual([text for text in texts if text not in printed], [], printed)

    @pytest.mark.requires("curl")
    def test_jobs(self):
        printed = self.follow("jobs.md")
        self.assert_shows(printed, '"output":"sent to ann@example.org"', "pending (delayed)", "cancelled 1 of 1")
        self.assert_shows(printed, '"line":1,"status":202', '"line":2,"status":400', "not an address", "AGAIN AS")

    def test_flow(self):
        self.assert_shows(self.follow("flow.md"), "concurrency_reached", "no new run was started")

    def test_workers(self):
        # The tests share the node and its tokens, and this one has its worker already.
        printed = self.follow("workers.md", skip="^export |token create|-m campanile worker")
        self.assert_shows(printed, "unchanged mail", "alive", "This was a dry run")
