"""The commands in README.md work as written."""

import json
import re

import pytest

from harness import DEFAULT, ROOT
from page_support import PageCase, blocks

README = (ROOT / "README.md").read_text()


@pytest.mark.requires("curl")
class Readme(PageCase):
    def test_the_commands_succeed_and_the_job_has_the_result_shown(self):
        scripts = [re.sub(r"^make .*\n", "", block, flags=re.MULTILINE) for block in blocks(README)]
        # The last block names files of the reader's. `tests/chaos` runs its command on the shop.
        start, job, schedules, _ = filter(None, scripts)
        self.start_dev(start)

        answer = json.loads(self.shell(job).splitlines()[-1])
        (shown,) = map(json.loads, blocks(README, "json"))
        self.assertEqual(answer.keys(), shown.keys())
        self.assertEqual((answer["state"], answer["output"]), (shown["state"], shown["output"]))

        self.shell(schedules)
        self.node.wait_for_run(DEFAULT, self.node.trigger(DEFAULT, "ping"), "succeeded")
