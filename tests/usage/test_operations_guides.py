"""The guides to workflows and operations show what their commands print.

The steps that need several machines are in tests/operations/test_runbooks.py.
"""

import re
import subprocess
import sys

from support.harness import DEFAULT, ROOT, wait_for
from support.pages import PageCase, blocks, page


class Guides(PageCase):
    def test_workflows(self):
        etl, approve, undo, retry = blocks(page("workflows"), "console")
        self.start_dev()
        (self.directory / "examples").symlink_to(ROOT / "examples")
        command = [sys.executable, ROOT / "examples/workflows/worker.py", f"http://{self.addresses['127.0.0.1:7701']}"]
        self.addCleanup(self.stop_dev, subprocess.Popen(command, stdout=subprocess.DEVNULL))
        self.session(etl)

        start, look, signal = re.split(r"^(?=\$ )", approve, flags=re.MULTILINE)[1:]
        self.session(start)
        (approval,) = wait_for("the approval", lambda: self.node.get(f"{DEFAULT}/approvals")["items"])
        self.session(look)
        self.session(re.sub(r"\br\d+", approval["run"], signal))
        self.node.wait_for_run(DEFAULT, approval["run"], "succeeded")

        self.session(undo, status=1)
        (failed,) = [run["id"] for run in self.runs("order") if run["state"] == "failed"]
        self.session(re.sub(r"\br\d+", failed, retry))

    def test_operations_and_backups(self):
        status, space, _check, _repair = blocks(page("operations"), "console")
        create, verify, _restore, _preview = blocks(page("backup").replace("/srv/", ""), "console")
        self.start_dev()
        self.shell("campanile task create reports --queue reports")
        for block in (status, space, create, verify):
            self.session(block)
