"""Commands that nodes run, and their logs."""

import os
import unittest

import pytest

from support.case import Case
from support.harness import DEFAULT, wait_for


class Commands(Case):
    def setUp(self):
        super().setUp()
        self.start("--exec-shell")

    def shell(self, line, state, attempts=1, **fields):
        self.put("a", {"exec": {"argv": [line], "shell": True}}, retry={"max_attempts": attempts}, **fields)
        return self.ended("a", state)

    def test_a_real_time_signal_ends_only_its_run(self):
        self.put("other", {"exec": {"argv": ["sleep 600"], "shell": True}}, timeout="10m")
        other = self.node.trigger(DEFAULT, "other")
        self.node.wait_for_run(DEFAULT, other, "running")
        self.assertIn("signal 34", str(self.shell("kill -34 $$", "failed")))
        self.assertEqual(self.node.get(f"{DEFAULT}/runs/{other}")["state"], "running")

    def test_the_whole_process_group_gets_the_grace(self):
        job = self.directory / "job.sh"
        job.write_text(f"trap 'sleep 1; touch {self.directory}/cleaned; exit' TERM\nwhile :; do sleep 1; done\n")
        self.shell(f"sh {job}; true", "timed_out", timeout="2s")
        wait_for("the clean-up", (self.directory / "cleaned").exists)

    def test_background_processes_may_finish_or_fail_the_run(self):
        self.shell(f"(sleep 0.3; touch {self.directory}/late) &", "succeeded")
        self.assertTrue((self.directory / "late").exists())
        run = self.shell("sleep 600 &", "failed")
        self.assertRegex(str(run) + self.cli("run", "logs", run["id"]), "killed.*sleep|sleep.*killed")

    @pytest.mark.short
    def test_every_attempt_has_its_log(self):
        run = self.shell("echo attempt $CAMPANILE_ATTEMPT > /dev/stderr; exit 1", "failed", attempts=2)
        self.assertIn("attempt 2", self.cli("run", "logs", run["id"]))
        self.assertIn("attempt 1", self.cli("run", "logs", run["id"], "--attempt", "1"))
        self.assertRegex(self.cli("run", "logs", run["id"], "-f"), "(?s)attempt 1.*attempt 2")
        self.assertIn("printed nothing", self.cli("run", "logs", self.shell("true", "succeeded")["id"]))

    def test_much_output_ends_in_the_log(self):
        run = self.shell("yes | head -c 30000000; echo the-end", "succeeded")
        self.assertIn("the-end", self.cli("run", "logs", run["id"]))


@unittest.skipUnless(os.geteuid() == 0, "only root can run a command as another user")
class OtherUser(Case):
    def test_standard_streams_can_be_opened_by_name(self):
        self.directory.chmod(0o755)
        self.start("--exec-shell", "--exec-users", "nobody")
        line = "id -un > /dev/stdout && echo to-stderr > /dev/stderr"
        self.put("a", {"exec": {"argv": [line], "shell": True}}, retry={"max_attempts": 1})
        printed = self.cli("run", "logs", self.ended("a", "succeeded")["id"])
        self.assertEqual(sorted(printed.split()), ["nobody", "to-stderr"])
