"""The commands in README.md work as written."""

import re
import shlex
from pathlib import Path

from harness import HOST
from support import Case

README = Path(__file__).resolve().parents[2] / "README.md"


def commands(text):
    """Yields the arguments of each `campanile` command in the sh blocks, except `campanile dev`."""
    for block in re.findall(r"^```sh\n(.*?)^```", text, re.DOTALL | re.MULTILINE):
        for line in block.replace("\\\n", "").splitlines():
            words = shlex.split(line, comments=True)
            if words[:1] == ["campanile"] and words[1:2] != ["dev"]:
                yield words[1:]


class Readme(Case):
    def test_readme_commands_succeed(self):
        self.start()
        address = f"{HOST}:{self.node.port}"
        found = list(commands(README.read_text().replace("127.0.0.1:7701", address)))
        self.assertTrue(found, "README.md has no commands")
        for arguments in found:
            for host in re.findall(r"https?://([^/\s]+)", " ".join(arguments)):
                self.assertEqual(host, address, "a command may call only the node of this test")
            self.cli(*arguments)
