"""This build opens the data directories of earlier releases, and gives the same responses."""

import json
import tarfile
from pathlib import Path

from harness import DEFAULT, free_ports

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
        run = self.ended("print-secret", "succeeded")
        self.assertIn("***", str(self.node.get(f"{DEFAULT}/runs/{run['id']}/logs")))

    def test_a_stopped_node_of_a1c7896(self):
        self.check("a1c7896/stopped")

    def test_a_killed_node_of_a1c7896(self):
        self.check("a1c7896/killed")
