"""The commands in README.md work as written."""

import json
import re

import pytest

from support.harness import DEFAULT, ROOT
from support.pages import PageCase, blocks

README = (ROOT / "README.md").read_text()


@pytest.mark.requires("curl")
class Readme(PageCase):
    def test_the_commands_succeed_and_the_job_has_the_result_shown(self):
        scripts = [re.sub(r"^make .*\n", "", block, flags=re.MULTILINE) for block in blocks(README)]
        start, job, schedule = filter(None, scripts)
        self.start_dev(start)

        answer = json.loads(self.shell(job).splitlines()[-1])
        (shown,) = map(json.loads, blocks(README, "json"))
        self.assertEqual(answer.keys(), shown.keys())
        self.assertEqual((answer["state"], answer["output"]), (shown["state"], shown["output"]))

        self.shell(job.splitlines(keepends=True)[0] + schedule)
        self.assertRegex(self.node.get(f"{DEFAULT}/tasks/report")["next"]["scheduled_at"], r"T0[01]:[03]0:00")


def test_the_scenario_is_a_part_of_the_real_one():
    (shown,) = blocks(README, "toml")
    assert set(shown.splitlines()) <= set((ROOT / "sim-tests/scenarios/split-brain.toml").read_text().splitlines())
