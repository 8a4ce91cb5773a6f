"""examples/agent/docker-run.sh under a real agent. `docker` is a stand-in, and no engine is involved."""

import json
import sys

from support.harness import DEFAULT, environment, wait_for
from support.recipes import RETRY, RecipeCase

DOCKER = """
# A container is a file, which stays if this client is killed. The payload says what the container does.
import json, os, pathlib, signal, sys, time
home, (verb, *arguments) = pathlib.Path(__file__).parent, sys.argv[1:]
if verb == "rm":
    (home / arguments[-1]).unlink(missing_ok=True)
    sys.exit()

container = home / arguments[arguments.index("--name") + 1]
if container.exists():
    sys.exit(125)
container.touch()
variables = {name: os.environ[name] for flag, name in zip(arguments, arguments[1:]) if flag == "--env"}
(home / "last.json").write_text(json.dumps({"arguments": arguments, "variables": variables}))
action = sys.stdin.read().split()[int(variables["CAMPANILE_ATTEMPT"]) - 1]
if action.isdigit():
    print("exits with", action)
    sys.exit(int(action))
signal.signal(signal.SIGTERM, signal.SIG_IGN if action == "resist" else lambda *_: sys.exit("got SIGTERM"))
print("waiting", flush=True)
while container.exists():
    time.sleep(0.05)
sys.exit(137)
"""


class Docker(RecipeCase):
    def setUp(self):
        super().setUp()
        self.engine = self.directory / "engine"
        self.engine.mkdir()
        (self.engine / "docker").write_text(f"#!{sys.executable}\n{DOCKER}")
        (self.engine / "docker").chmod(0o755)
        self.put("job", retry=RETRY)
        self.first = self.docker_agent()

    def docker_agent(self):
        # A real client, should the script ever find one, must reach no engine.
        variables = {"PATH": f"{self.engine}:{environment()['PATH']}", "DOCKER_HOST": f"unix://{self.engine}/none"}
        return self.agent("docker-run.sh", "image", "two words", variables=variables)

    def containers(self):
        return [path.name for path in self.engine.glob("campanile-*")]

    def last(self):
        return json.loads((self.engine / "last.json").read_text())

    def waiting(self, actions):
        run = self.node.trigger(DEFAULT, "job", actions)
        self.wait_for_log(run, "waiting")
        name = "campanile-{CAMPANILE_OCCURRENCE_ID}-{CAMPANILE_CLUSTER_TAG}".format(**self.last()["variables"])
        self.assertEqual(self.containers(), [name])
        return run

    def test_the_container_gets_the_run_and_gives_the_result(self):
        run = self.node.trigger(DEFAULT, "job", "3 0")
        self.node.wait_for_run(DEFAULT, run, "succeeded")
        self.wait_for_log(run, "exits with 3")
        self.wait_for_log(run, "exits with 0", attempt=2)
        last = self.last()
        self.assertEqual(last["arguments"][-2:], ["image", "two words"])
        self.assertEqual(last["variables"]["CAMPANILE_RUN_ID"], run)
        self.assertNotIn("CAMPANILE_ENDPOINT", last["variables"])
        self.assertEqual(self.containers(), [])

    def test_a_cancellation_reaches_the_container(self):
        run = self.waiting("wait")
        self.cli("run", "cancel", run, "--grace", "1m")
        self.node.wait_for_run(DEFAULT, run, "cancelled")
        self.wait_for_log(run, "got SIGTERM")
        self.assertEqual(self.containers(), [])

    def test_a_container_that_ignores_sigterm_is_removed(self):
        self.cli("run", "cancel", self.waiting("resist"), "--grace", "1m")
        wait_for("the container's removal", lambda: not self.containers())

    def test_the_next_attempt_removes_the_container_of_a_killed_agent(self):
        run = self.waiting("wait 0")
        self.first.kill()
        self.first.wait()
        self.assertEqual(len(self.containers()), 1)
        self.docker_agent()
        self.node.wait_for_run(DEFAULT, run, "succeeded")
        self.assertEqual(self.containers(), [])
