"""The agent across restarts, drains and outages."""

import signal
import socket

from support.agents import AgentCase, is_alive
from support.case import ONCE
from support.harness import BINARY, DEADLINE_SECONDS, DEFAULT, wait_for

UNTIL_GO = 'echo $$ >&2; until test -e "go-$CAMPANILE_TASK"; do sleep 0.1; done; echo done'


class LifetimeTest(AgentCase):
    def setUp(self):
        super().setUp()
        self.start()
        self.put("job", retry=ONCE, delivery="at_most_once", timeout="10m")

    def ready(self, *arguments, message="waiting for runs", **options):
        agent = self.agent(*arguments, script="true", **options)
        self.logged(agent, message)
        return agent

    def machines(self):
        return {worker["name"]: worker["machine"] for worker in self.node.items(f"{DEFAULT}/workers")}

    def test_an_unnamed_agent_keeps_its_name_and_its_pause_but_not_its_drain(self):
        name = f"{socket.gethostname()}.q"
        agent = self.ready()
        self.ready()
        # With another address for the cluster, an agent sees none of the others' locks, like one in a container.
        self.ready(endpoints=f"localhost:{self.node.port}")
        self.cli("worker", "pause", name)
        for stop in [signal.SIGTERM, signal.SIGKILL]:
            agent.send_signal(stop)
            agent.wait(DEADLINE_SECONDS)
            self.assertEqual("signed_off_at" in self.machines()[name], stop == signal.SIGTERM)
            agent = self.ready(message=f"paused; waiting for `campanile worker resume {name}`")
        self.logged(agent, "has not signed off")
        self.cli("worker", "drain", name)
        self.assertEqual(agent.wait(DEADLINE_SECONDS), 0)
        self.ready()
        self.assertEqual(sorted(self.machines()), [name, f"{name}.2", f"{name}.3"])

    def test_a_drained_name_says_why_it_exits_or_waits(self):
        agent = self.ready("--name", "web-1")
        self.cli("worker", "drain", "web-1")
        self.assertEqual(agent.wait(DEADLINE_SECONDS), 0)
        agent = self.ready("--name", "web-1", message="drained until `campanile worker resume web-1`")
        self.assertEqual(agent.wait(DEADLINE_SECONDS), 0)
        self.assertNotIn("waiting for runs", agent.log.read_text())
        self.ready("--name", "web-1", "--wait-for-resume", message="drained; waiting for")
        self.cli("worker", "resume", "web-1")
        self.job()

    def test_a_program_outlasts_an_outage_and_still_obeys_a_cancel(self):
        self.put("long", retry=ONCE, delivery="at_most_once", timeout="10m")
        self.put("repeatable", retry=ONCE)
        agent = self.agent("--outlast-outages", "--lease", "5s", "--concurrency", "3", "--capture", script=UNTIL_GO)
        run, pid = self.started()
        long_run, long_pid = self.started("long")
        _, repeatable = self.started("repeatable")
        self.logged(agent, "cannot outlast an outage: that needs `delivery: at_most_once`")
        self.node.kill()
        late = self.ready(message="waiting for the cluster")
        late.terminate()
        self.assertEqual(late.wait(DEADLINE_SECONDS), 0)
        wait_for("the leases to end", lambda: not is_alive(repeatable))
        (self.directory / "go-job").touch()
        wait_for("the program to finish", lambda: not is_alive(pid))
        self.node.start(BINARY)
        self.node.wait_for_run(DEFAULT, run, "succeeded")
        self.assertEqual(self.run_of(run)["output"], "done")
        self.assertTrue(is_alive(long_pid))
        self.cli("run", "cancel", long_run)
        wait_for("the cancelled program to end", lambda: not is_alive(long_pid))

    def test_an_agent_that_was_cut_off_settles_its_run(self):
        agent = self.agent("--name", "a", "--outlast-outages", "--lease", "5s", "--capture", script=UNTIL_GO)
        run, pid = self.started()
        agent.send_signal(signal.SIGSTOP)
        self.node.wait_for_run(DEFAULT, run, "failed")
        agent.send_signal(signal.SIGCONT)
        self.assertIn("force", self.cli("run", "retry", run, status=1))
        wait_for("the machine's load", lambda: self.machines()["a"]["running"] == 1)
        self.assertTrue(is_alive(pid))
        (self.directory / "go-job").touch()
        wait_for("the late result", lambda: self.run_of(run).get("settled_as_made"))
        self.assertEqual(self.run_of(run)["output"], "done")
