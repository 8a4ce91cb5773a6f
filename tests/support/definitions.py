"""Definitions as files have them, and a test case that writes and applies such files."""

import json

from support.case import QUEUE, Case
from support.harness import DEFAULT


def task(name, **fields):
    return {"name": name, "target": QUEUE, **fields}


def calendar(name, **fields):
    return {"kind": "calendar", "name": name, **fields}


def cron(expression, **fields):
    return [{"cron": expression, **fields}]


class FilesCase(Case):
    def setUp(self):
        super().setUp()
        self.files = self.directory / "definitions"
        self.files.mkdir()

    def write(self, name, content):
        """Writes bytes or text as they are, and anything else as JSON."""
        path = self.files / name
        path.parent.mkdir(parents=True, exist_ok=True)
        text = content if isinstance(content, str | bytes) else json.dumps(content)
        path.write_bytes(text if isinstance(text, bytes) else text.encode())

    def apply(self, *arguments, status=0):
        return self.cli("apply", "-f", str(self.files), *arguments, status=status)

    def diff(self, *arguments, status=1):
        return self.cli("diff", "-f", str(self.files), *arguments, status=status)

    def tasks(self):
        return {item["name"]: item for item in self.node.items(f"{DEFAULT}/tasks")}
