"""A test case with agents, and with shell scripts as their programs."""

import subprocess
from pathlib import Path

from support.case import Case
from support.harness import BINARY, DEADLINE_SECONDS, DEFAULT, HOST, environment, unique, wait_for


def is_alive(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(") ", 1)[1][0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False


class AgentCase(Case):
    def agent(self, *arguments, script=None, endpoints=None):
        """Starts an agent for the queue `q`, in the test's directory. Its `log` is the file of its messages."""
        endpoints = endpoints or ",".join(f"{HOST}:{node.port}" for node in self.nodes)
        program = ["--", "sh", "-c", script] if script else []
        log = self.directory / f"agent-{unique()}.log"
        with log.open("w") as messages:
            agent = subprocess.Popen(
                [BINARY, "-e", endpoints, "worker", "run", "--queue", "q", *arguments, *program],
                cwd=self.directory,
                env={**environment(), "CAMPANILE_TOKEN": self.token, "INHERITED": "yes"},
                stdin=subprocess.DEVNULL,
                stderr=messages,
            )
        agent.log = log
        self.addCleanup(agent.wait, DEADLINE_SECONDS)
        self.addCleanup(agent.kill)
        return agent

    def logged(self, agent, text, count=1):
        """Waits until an agent has logged a text this often."""
        wait_for(f"the message {text!r}", lambda: agent.log.read_text().count(text) >= count)

    def run_of(self, run):
        return self.node.get(f"{DEFAULT}/runs/{run}")

    def log_of(self, run, query="", node=None):
        """Returns the text of a run's log, or None if it has none."""
        status, page = (node or self.node).send("GET", f"{DEFAULT}/runs/{run}/logs?{query}")
        return "".join(line["text"] for line in page["items"]) if status == 200 else None

    def started(self, task="job"):
        """Submits a job whose program prints its process id first. Returns the run and that id."""
        run = self.node.trigger(DEFAULT, task)
        return run, int(wait_for("the first line", lambda: self.log_of(run, "wait=5s")).split()[0])

    def why(self, run):
        return self.node.get(f"{DEFAULT}/runs/{run}/why")["detail"]
