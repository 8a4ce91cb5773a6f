"""The example works when it is built and used as docs/reference/plugins.md says."""

import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from support.harness import BINARY, DEADLINE_SECONDS, HOST, ROOT, environment, wait_for
from support.programs import require
from support.workflows import WorkflowCase

EXAMPLE = "examples/plugins/word-count"


def blocks(language):
    page = (ROOT / "docs/reference/plugins.md").read_text()
    return re.findall(rf"^```{language}\n(.*?)^```", page, re.DOTALL | re.MULTILINE)


class Example(WorkflowCase):
    def setUp(self):
        super().setUp()
        self.checkout = Path(tempfile.mkdtemp(dir=self.directory))
        shutil.copytree(ROOT / EXAMPLE, self.checkout / EXAMPLE, ignore=shutil.ignore_patterns("*.wasm"))
        (self.checkout / "campanile").symlink_to(BINARY)
        (self.checkout / "clang").symlink_to(require("wasi-clang"))
        self.shell(blocks("sh")[0])

    def shell(self, script):
        variables = {
            **environment(),
            "PATH": f"{self.checkout}:{os.environ['PATH']}",
            "CAMPANILE_ENDPOINT": f"{HOST}:{self.node.port}",
            "CAMPANILE_TOKEN": self.token,
            "CAMPANILE_NAMESPACE": self.namespace,
        }
        options = {"cwd": self.checkout, "env": variables, "timeout": DEADLINE_SECONDS}
        result = subprocess.run(["bash", "-ec", script], capture_output=True, text=True, check=False, **options)
        self.assertEqual(result.returncode, 0, script + result.stdout + result.stderr)

    def only_output(self, task):
        (run,) = wait_for(f"a run of {task}", lambda: self.runs(task))
        return self.finished(run["id"], "succeeded")["output"]

    def test_the_task_counts_words(self):
        self.assertEqual(self.only_output("count-words"), {"words": 6})
        for words, payload in [
            (0, {"text": ""}),
            (5, {"text": ' "naïve"\tback\\slash\nline\x0bend 😀 '}),
            (2, {"a": {"text": "one"}, "b": ["text"], "c": "text", "texts": "one", "text": "two words"}),
            (1000, {"text": "word " * 1000}),
        ]:
            run = self.finished(self.trigger("count-words", payload), "succeeded")
            self.assertEqual(run["output"], {"words": words}, payload)

    def test_a_payload_without_text_fails(self):
        for payload in [{"text": 7, "title": "a"}, {"text": ["a"]}, "text"]:
            (attempt,) = self.finished(self.trigger("count-words", payload), "failed")["attempts"]
            self.assertEqual(attempt["error"], 'exit code 1: the payload must be an object with the string "text"')

    def test_the_rest_of_the_guide(self):
        manifest, workflow = blocks("yaml")
        self.assertEqual(manifest, (ROOT / EXAMPLE / "plugin.yaml").read_text())
        _, event, versions = blocks("sh")
        self.shell("""campanile event send doc.saved --data '{"title": "no text"}'""")
        self.shell(event)
        self.assertEqual(self.only_output("plugin:word-count"), {"words": 3})
        (self.checkout / "workflow.yaml").write_text(workflow)
        self.shell("campanile workflow run -f workflow.yaml")
        self.assertEqual(self.only_output("count-texts"), [{"words": 6}, {"words": 2}])
        self.shell(versions)
        self.assertEqual(self.get("tasks/pinned")["target"], {"plugin": {"name": "word-count", "version": "1.0.0"}})
