"""A node, and agents whose program is a recipe from examples/agent."""

import subprocess

from support.case import Case
from support.harness import BINARY, DEFAULT, HOST, ROOT, wait_for

RECIPES = ROOT / "examples/agent"
RETRY = {"max_attempts": 2, "initial": "10ms"}


class RecipeCase(Case):
    def setUp(self):
        super().setUp()
        self.start()

    def agent(self, recipe, *arguments, variables):
        """Starts an agent of the queue `q`. It has no variables but these and the node's."""
        command = [BINARY, "worker", "run", "--queue=q", "--lease=10s", "--grace=1m", "--", RECIPES / recipe]
        variables = variables | {"CAMPANILE_ENDPOINT": f"{HOST}:{self.node.port}", "CAMPANILE_TOKEN": self.token}
        process = self.enterContext(subprocess.Popen([*command, *arguments], env=variables, stdin=subprocess.DEVNULL))
        self.addCleanup(process.kill)
        return process

    def wait_for_log(self, run, text, attempt=1):
        def has_text():
            status, page = self.node.send("GET", f"{DEFAULT}/runs/{run}/logs?attempt={attempt}")
            return status == 200 and text in str(page)

        wait_for(f"{text!r} in the log", has_text)
