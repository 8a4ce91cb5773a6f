"""This build opens the data directories of earlier releases, and gives the same responses."""

import json
import tarfile
from pathlib import Path

from harness import DEFAULT, ENDED, free_ports, wait_for

from support import Case

COMPAT = Path(__file__).parent.parent / "compat"


def restricted(answer, recorded):
    """An answer without the fields that the recorded answer does not have."""
    if isinstance(answer, dict) and isinstance(recorded, dict):
        return {key: restricted(value, recorded[key]) for key, value in answer.items() if key in recorded}
    if isinstance(answer, list) and isinstance(recorded, list) and len(answer) == len(recorded):
        return [restricted(*pair) for pair in zip(answer, recorded, strict=True)]
    return answer


class ReleasedData(Case):
    def check(self, name):
        recorded = json.loads((COMPAT / f"{name}.json").read_text())
        with tarfile.open(COMPAT / f"{name}.tar.gz") as archive:
            archive.extractall(self.directory)
        self.token = recorded["token"]
        self.node = self.spawn(recorded["serve"], free_ports(2))
        self.node.wait_until_ready()
        for expected in recorded["answers"]:
            status, body = self.node.send("GET", expected["path"])
            answer = {"path": expected["path"], "status": status, "body": restricted(body, expected["body"])}
            self.assertEqual(answer, expected)
        for namespace in (DEFAULT, "/v1/namespaces/billing"):
            self.check_history(namespace, {answer["path"]: answer["body"] for answer in recorded["answers"]})
        run = self.ended("print-secret", "succeeded")
        self.assertIn("***", str(self.node.get(f"{DEFAULT}/runs/{run['id']}/logs")))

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
