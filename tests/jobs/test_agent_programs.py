"""The agent's program file: reloads, variables, steps, kept processes, and its checks."""

import json
import os
import signal
import unittest
from contextlib import suppress

from support.agents import AgentCase, is_alive
from support.case import ONCE, QUEUE
from support.harness import DEADLINE_SECONDS, DEFAULT, wait_for

UNTIL_GO = "echo $$; until test -e go; do sleep 0.1; done"


def shell(script, **fields):
    return {"argv": [script], "shell": True, "cwd": ".", **fields}


def kill(pid):
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)


class ProgramFileTest(AgentCase):
    def setUp(self):
        super().setUp()
        self.start()
        self.file = self.directory / "p.yaml"
        for task in ["job", "other"]:
            self.put(task, retry=ONCE, delivery="at_most_once")

    def write(self, **sections):
        self.file.write_text(json.dumps(sections) + "\n")

    def agent_with(self, **sections):
        self.write(**sections)
        return self.agent("--programs", "p.yaml", "--concurrency", "2")

    def printed(self, task="job"):
        run = self.job(task=task)["id"]
        return wait_for("the log", lambda: self.log_of(run))

    def test_a_reload_stops_nothing_and_starts_the_runs_that_waited(self):
        self.agent_with(programs={"job": shell(UNTIL_GO)})
        first, pid = self.started()
        waiting = self.node.trigger(DEFAULT, "other")
        wait_for("the run to be declined", lambda: "no handler" in self.why(waiting))
        self.write(programs={"job": ["echo", "new"], "other": ["true"]})
        self.assertEqual(self.printed(), "new\n")
        self.node.wait_for_run(DEFAULT, waiting, "succeeded")

        self.write(programs={"job": ["true"]})
        waiting = self.node.trigger(DEFAULT, "other")
        wait_for("the run to be declined", lambda: "no handler" in self.why(waiting))
        self.write(programs={"job": ["true"], "other": ["true"]})
        self.node.wait_for_run(DEFAULT, waiting, "succeeded")
        self.assertTrue(is_alive(pid))
        (self.directory / "go").touch()
        self.node.wait_for_run(DEFAULT, first, "succeeded")

    def test_a_bad_file_keeps_the_old_programs(self):
        agent = self.agent_with(programs={"job": ["echo", "old"]})
        self.logged(agent, "waiting for runs")
        for count, text in enumerate(["", "programs:\n  job: [echo,\n", "programs:\n  job:\n  - echo\n  - ha"], 1):
            self.file.write_text(text)
            self.assertEqual(self.printed(), "old\n")
            self.logged(agent, "keeping the old programs", count)
        agent.send_signal(signal.SIGHUP)
        self.logged(agent, "reloaded")
        self.assertEqual(self.printed(), "ha\n")

    @unittest.skipUnless(os.geteuid() == 0, "only root can change the user")
    def test_a_reload_can_add_a_user(self):
        agent = self.agent_with(programs={"job": shell(UNTIL_GO)})
        first, _ = self.started()
        self.write(programs={"job": {"argv": ["id", "-un"], "user": "nobody"}})
        self.assertEqual(self.printed(), "nobody\n")
        self.logged(agent, "the user nobody gets all of the agent's variables")
        (self.directory / "go").touch()
        self.node.wait_for_run(DEFAULT, first, "succeeded")

    def test_env_is_masked_and_only_listed_variables_are_inherited(self):
        script = 'printf "%s" "$PASSWORD $SHOWN [$INHERITED] hunt"'
        values = {"env": {"PASSWORD": "hunter-2"}, "vars": {"SHOWN": "eu-west-1"}}
        listed = shell(script, inherit=["INHERITED"], capture=True, **values)
        self.agent_with(programs={"job": listed, "other": shell(f"{script}; exit 1", inherit=[], **values)})
        run = self.job()
        self.assertEqual(run["output"], "hunter-2 eu-west-1 [yes] hunt")
        wait_for("the masked log", lambda: self.log_of(run["id"]) == "*** eu-west-1 [yes] hunt")
        self.assertEqual(self.job(task="other", state="failed")["output_tail"], "*** eu-west-1 [] hunt")

    def test_a_kept_process_outlives_other_programs_and_the_agent(self):
        daemon = "until test -e go; do sleep 0.1; done; echo noise && touch survived"
        keeping = shell(f"nohup setsid env -i sh -c '{daemon}' & echo $!", keep_processes=True)
        stopped = shell("setsid sleep 600 & echo $!; wait", keep_processes=True)
        self.put("plain")
        agent = self.agent_with(programs={"job": keeping, "other": stopped, "plain": ["true"]})
        self.addCleanup(kill, int(self.printed()))
        self.job(task="plain")
        _, unfinished = self.started("other")
        agent.kill()
        agent.wait(DEADLINE_SECONDS)
        wait_for("the unfinished program to lose its processes", lambda: not is_alive(unfinished))
        (self.directory / "go").touch()
        wait_for("the daemon", (self.directory / "survived").exists)

    def test_steps_and_undos_have_programs_of_their_own(self):
        step = {"target": QUEUE, "retry": ONCE}
        undone = {**step, "undo": {"target": QUEUE}}
        steps = {"dump": undone, "pack": {**undone, "needs": ["dump"]}, "upload": {**step, "needs": ["pack"]}}
        self.put("nightly", target={"workflow": {"steps": steps}})
        self.agent_with(
            programs={"nightly": shell("echo workflow >> calls"), "nightly/dump": shell("echo task >> calls")},
            steps={f"nightly/{name}": shell(f"echo {name} >> calls; test {name} != upload") for name in steps},
            undos={"nightly/dump": shell("echo undo >> calls")},
        )
        self.job(task="nightly", state="failed")
        self.assertEqual((self.directory / "calls").read_text().split(), ["dump", "pack", "upload", "workflow", "undo"])

    def test_validate_and_the_agent_name_the_lines_of_bad_programs(self):
        (self.directory / "x.sh").write_text("echo found")
        good = "programs:\n  job: {argv: [sh, ./x.sh], cwd: .}\n  dry: {argv: [echo, --dry-run], shell: true}\n"
        self.file.write_text(good)
        self.assertIn("valid: 2 programs", self.cli("validate", "-f", str(self.file)))
        self.file.write_text(f"{good}  beside: [sh, ./x.sh]\n  other:\n    argv: [id]\n    user: no-such-user\n")
        self.assertIn("2 faults", self.cli("validate", "-f", str(self.file), status=1))
        agent = self.agent("--programs", "p.yaml")
        self.assertEqual(self.printed(), "found\n")
        self.job(task="other", state="failed")
        for text in [self.cli("validate", "--strict", "-f", str(self.file), status=1), agent.log.read_text()]:
            self.assertRegex(text, r"p.yaml:3:\d+: dry: the script never reads its argument \$1")
            self.assertRegex(text, r"p.yaml:4:\d+: beside: ./x.sh is beside this file.*add `cwd: .`")
            self.assertRegex(text, r"p.yaml:7:\d+: other: there is no user no-such-user on this machine; create it")
