"""SIGHUP changes some settings of a running node."""

import signal

from support.case import Case
from support.harness import DEFAULT, wait_for

WAIT = {"argv": ["until test -e go; do sleep 0.1; done"], "shell": True}


class ReloadTest(Case):
    def setUp(self):
        super().setUp()
        self.config = self.directory / "node.toml"
        self.config.write_text("")

    def reload(self, text, message="the configuration was reloaded"):
        before = self.node.log.read_text().count(message)
        self.config.write_text(text)
        self.node.process.send_signal(signal.SIGHUP)
        wait_for(message, lambda: self.node.log.read_text().count(message) > before)

    def wait_for_reason(self, run, reason):
        wait_for(reason, lambda: reason in self.node.get(f"{DEFAULT}/runs/{run}/why")["detail"])

    def test_programs_and_labels_change_and_running_commands_continue(self):
        self.start("--config", "node.toml")
        self.put("long", {"exec": {**WAIT, "cwd": str(self.directory)}}, retry={"max_attempts": 1})
        self.put("echo", {"exec": {"argv": ["/bin/echo"], "labels": {"disk": "ssd"}}}, retry={"max_attempts": 1})
        long, echo = (self.node.trigger(DEFAULT, task) for task in ["long", "echo"])
        self.reload("exec_shell = true")
        self.node.wait_for_run(DEFAULT, long, "running")
        wait_for("the command", lambda: self.node.get(f"{DEFAULT}/runs/{long}/logs")["node"])
        self.reload('exec_allow = ["/bin/echo"]\nlabels = "disk=ssd"')
        self.node.wait_for_run(DEFAULT, echo, "succeeded")
        self.assertIn("exec_shell", self.ended("long", "failed")["attempts"][0]["error"])
        self.reload("")
        self.wait_for_reason(self.node.trigger(DEFAULT, "echo"), "runs commands")
        (self.directory / "go").touch()
        self.node.wait_for_run(DEFAULT, long, "succeeded")

    def test_a_node_without_room_starts_no_commands(self):
        self.start("--config", "node.toml")
        self.put("echo", {"exec": {"argv": ["/bin/echo"]}})
        self.reload('exec_allow = ["/bin/echo"]\nexec_max_memory = 1')
        run = self.node.trigger(DEFAULT, "echo")
        self.wait_for_reason(run, "node-1 (memory use is above 1 %)")
        self.reload('exec_allow = ["/bin/echo"]\nexec_max_memory = 99')
        self.node.wait_for_run(DEFAULT, run, "succeeded")

    def test_an_invalid_file_changes_nothing_and_other_settings_get_a_warning(self):
        self.start("--config", "node.toml")
        self.reload('log = "warn"\ncatch_up_rate = 5', "only after a restart")
        self.assertIn('settings="catch_up_rate"', self.node.log.read_text())
        self.reload('log = "info"\nexec_allow = ["relative"]', "exec_allow must be absolute")
        self.assertNotIn("was reloaded", self.node.log.read_text())
        self.reload('log = "info"')

    def test_a_weight_of_zero_moves_the_shards_away(self):
        def owns_shards():
            return 1 in self.node.get("/v1/cluster/shards")["owners"]

        self.start("--config", "node.toml", count=2)
        wait_for("shards", owns_shards)
        self.reload("delivery_weight = 0")
        wait_for("the shards to move", lambda: not owns_shards())
