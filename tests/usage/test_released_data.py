"""This build opens or restores the data directories of earlier releases, and gives the same responses."""

import json
import shutil
import tarfile
from pathlib import Path

from harness import DEADLINE_SECONDS, DEFAULT, ENDED, HOST, KEY_ARGUMENTS, free_ports, run, wait_for

from support import BINARY, Case

COMPAT = Path(__file__).parent.parent / "compat"


def restricted(answer, recorded):
    """An answer without the fields that the recorded answer does not have."""
    if isinstance(answer, dict) and isinstance(recorded, dict):
        return {key: restricted(value, recorded[key]) for key, value in answer.items() if key in recorded}
    if isinstance(answer, list) and isinstance(recorded, list) and len(answer) == len(recorded):
        return [restricted(*pair) for pair in zip(answer, recorded, strict=True)]
    return answer


class ReleasedData(Case):
    maxDiff = None

    def unpack(self, name):
        with tarfile.open(COMPAT / f"{name}.tar.gz") as archive:
            archive.extractall(self.directory)
        self.ports = free_ports(2)
        self.own = ["--node", "1", "--cluster", f"1={HOST}:{self.ports[1]}"]
        return json.loads((COMPAT / f"{name}.json").read_text())

    def restore(self, *options, status=0):
        """Moves the unpacked directory to `old`, and restores it to where it was."""
        (self.directory / "data").rename(self.directory / "old")
        result = run(BINARY, ["restore", "old", "--data", "data", *self.own, *options], cwd=self.directory)
        self.assertEqual(result.returncode, status, result.stderr)
        return result.stderr

    def serve(self, *arguments):
        self.node = self.spawn(arguments, self.ports)
        self.node.wait_until_ready()

    def compare(self, recorded):
        for expected in recorded["answers"]:
            status, body = self.node.send("GET", expected["path"])
            answer = {"path": expected["path"], "status": status, "body": restricted(body, expected["body"])}
            self.assertEqual(answer, expected)

    def check(self, name, restore=False):
        recorded = self.unpack(name)
        self.token, arguments = recorded["token"], recorded["serve"]
        if restore:
            self.restore()
            arguments[-2:] = self.own[-2:]
            # A restore leaves out the output of commands.
            shutil.copytree(self.directory / "old/logs", self.directory / "data/logs")
        self.serve(*arguments)
        self.compare(recorded)
        for namespace in (DEFAULT, "/v1/namespaces/billing"):
            self.check_history(namespace, {answer["path"]: answer["body"] for answer in recorded["answers"]})
        printed = self.ended("print-secret", "succeeded")
        self.assertIn("***", str(self.node.get(f"{DEFAULT}/runs/{printed['id']}/logs")))

    def check_history(self, namespace, recorded):
        """The release kept no run index, results or history. After the upgrade, its runs and tasks have them."""
        finished = {}
        for task in self.node.get(f"{namespace}/tasks?include=status")["items"]:
            path = f"{namespace}/tasks/{task.get('name') or task['id']}"
            runs = [run for run in recorded[f"{path}/runs"]["items"] if run["state"] in ENDED]
            finished |= {run["id"]: run["state"] for run in runs}
            if runs:
                last = max(runs, key=lambda run: run["finished_at"])
                self.assertGreaterEqual(task["status"]["last_finished_at"], last["finished_at"], path)
            else:
                self.assertIsNone(task["status"]["last_success"], path)
            [version] = self.node.get(f"{path}/versions")["items"]
            self.assertEqual(version["version"], task["version"], path)
            self.assertEqual(self.node.get(f"{path}/versions/{task['version']}")["target"], task["target"], path)
        self.assertIn("failed", finished.values())

        def listed():
            return {run["id"]: run["state"] for run in self.node.items(f"{namespace}/runs")}

        wait_for("the finished runs to be indexed", lambda: finished.items() <= listed().items())
        failed = {run["id"] for run in self.node.get(f"{namespace}/runs?state=failed")["items"]}
        self.assertEqual(failed & finished.keys(), {run for run, state in finished.items() if state == "failed"})

    def test_a_stopped_node_of_a1c7896(self):
        self.check("a1c7896/stopped")

    def test_a_killed_node_of_a1c7896(self):
        self.check("a1c7896/killed")

    def test_restoring_a_stopped_node_of_a1c7896(self):
        self.check("a1c7896/stopped", restore=True)

    def test_restoring_a_killed_node_of_a1c7896(self):
        self.check("a1c7896/killed", restore=True)

    def test_restoring_a_stopped_node_of_60dc9e7(self):
        self.migrate("60dc9e7/stopped")

    def test_restoring_a_node_of_60dc9e7_that_stopped_after_a_snapshot(self):
        self.migrate("60dc9e7/flushed")

    def migrate(self, name):
        recorded = self.unpack(name)
        refused = self.spawn(["--data", "data", *self.own], self.ports)
        self.assertNotEqual(refused.process.wait(DEADLINE_SECONDS), 0)
        self.assertIn("campanile restore", refused.log.read_text())

        self.assertNotIn("warning", self.restore("--hold"))
        proxy, received = self.receiver()
        self.serve("--data", "data", *self.own, *KEY_ARGUMENTS, "--webhook-proxy", proxy["url"])
        self.compare(recorded)
        self.assertEqual(self.node.get(f"{DEFAULT}/tasks/versions/versions/3")["payload"], {"version": 3})

        # Its receiver no longer exists.
        [retrying] = self.runs("retrying")
        self.assertEqual(self.node.call("POST", f"{DEFAULT}/runs/{retrying['id']}/cancel")["state"], "cancelled")
        self.cli("cluster", "resume")
        while (headers := received.get(timeout=DEADLINE_SECONDS))["campanile-task"] != "daily":
            pass
        self.assertEqual(headers["webhook-id"], headers["campanile-occurrence-id"])
        self.assertGreater(int(headers["campanile-fencing-token"]), retrying["fencing_token"])
        self.node.wait_for_run(DEFAULT, headers["campanile-run-id"], "succeeded")
        self.assertEqual(self.ended("daily", "succeeded")["version"], 2)

    def test_an_idempotency_key_of_60dc9e7_replays(self):
        recorded = self.unpack("60dc9e7/idempotent")
        self.restore()
        self.serve("--data", "data", *self.own, *KEY_ARGUMENTS)
        self.assertEqual(restricted(self.node.call(**recorded["request"]), recorded["answer"]), recorded["answer"])
        self.assertEqual(len(self.node.items(f"{DEFAULT}/tasks")), 1)

    def test_restoring_a_killed_node_of_60dc9e7(self):
        self.migrate("60dc9e7/killed")
