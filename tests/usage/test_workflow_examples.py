"""The workflows in examples/workflows run from the command line, and the documentation's definitions are valid."""

import json
import re
import subprocess
import sys

import pytest

from support.harness import DEFAULT, HOST, ROOT, Receiver, environment
from support.workflows import WorkflowCase

EXAMPLES = ROOT / "examples/workflows"


def yaml_blocks(page):
    return re.findall(r"^```yaml\n(.*?)^```", (ROOT / "docs" / page).read_text(), re.DOTALL | re.MULTILINE)


class WorkflowExamples(WorkflowCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        command = [sys.executable, EXAMPLES / "worker.py", f"http://{HOST}:{cls.node.port}"]
        variables = {**environment(), "CAMPANILE_TOKEN": cls.token}
        worker = cls.enterClassContext(subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL))
        cls.addClassCleanup(worker.kill)

    def setUp(self):
        self.namespace = "default"
        self.path = DEFAULT

    def example(self, name, *arguments, status=0):
        """Runs an example, and returns the id of its run."""
        printed = self.cli("workflow", "run", "-f", str(EXAMPLES / f"{name}.yaml"), *arguments, status=status)
        return re.search(r"\br\d+\b", printed)[0]

    @pytest.mark.short
    def test_etl(self):
        run = self.example("etl", "--follow")
        self.assertEqual(self.get(f"runs/{run}")["output"], {"loaded": {"north": 150, "south": 80}, "rejected": 1})

    @pytest.mark.short
    def test_word_count(self):
        run = self.example("word-count", "--follow")
        self.assertEqual(self.get(f"runs/{run}")["output"], {"to": 4, "be": 3, "or": 2, "not": 2, "see": 2, "quick": 1})

    @pytest.mark.short
    def test_a_large_order_is_rejected_and_then_approved(self):
        run = self.example("order")
        self.cli("workflow", "signal", run, "approve", '{"ok": false}')
        self.cli("workflow", "show", run, "--follow", status=1)
        self.assertEqual(self.steps(run)["reserve"]["undo"]["output"], {"released": "hold-8812"})
        again = json.loads(self.cli("--json", "workflow", "retry", run))["run"]
        self.cli("workflow", "signal", again, "approve", '{"ok": true}')
        self.cli("workflow", "show", again, "--follow")
        self.assertEqual(self.get(f"runs/{again}")["output"], {"parcel": "parcel-8812"})

    @pytest.mark.short
    def test_an_order_that_cannot_be_shipped_is_undone(self):
        steps = self.steps(
            self.example("order", "--payload", '{"id": 2, "total": 40, "country": "XX"}', "--follow", status=1)
        )
        undone = [steps[name]["undo"]["output"] for name in ("charge", "reserve")]
        self.assertEqual(undone, [{"refunded": "payment-2"}, {"released": "hold-2"}])
        self.assertEqual((steps["approve"]["state"], steps["notify"]["output"]), ("skipped", "order 2: failed"))

    def poll(self, *answers, status=0):
        """Runs poll.yaml against a service that gives these answers in turn. Returns the run and the requests."""
        requests = []

        def answer(request):
            requests.append((request.method, request.path, json.loads(request.body or "null")))
            return 200, lambda: json.dumps(answers[len(requests) - 1]).encode(), {}

        url = self.enterContext(Receiver(answer)).url
        definition = (EXAMPLES / "poll.yaml").read_text().replace("every: 5s", "every: 1s")
        definition = definition.replace("https://reports.example.com", url)
        self.assertEqual(definition.count("://"), definition.count(f"{url}/"))
        printed = self.cli("workflow", "run", "-f", "-", "--follow", stdin=definition, status=status)
        return re.search(r"\br\d+\b", printed)[0], requests

    def test_a_job_is_posted_once_and_polled_until_it_is_done(self):
        states = [{"state": "queued"}, {"state": "running"}, {"state": "done", "result": {"rows": 12}}]
        run, requests = self.poll({"id": "j-7"}, *states)
        self.assertEqual(requests, [("POST", "/jobs", {"report": "sales"})] + [("GET", "/jobs/j-7", None)] * 3)
        self.assertEqual((self.get(f"runs/{run}")["output"], self.steps(run)["wait"]["rounds"]), ({"rows": 12}, 3))

    def test_a_job_that_fails_ends_the_polling_and_fails_the_run(self):
        run, requests = self.poll({"id": 8}, {"state": "failed", "result": None}, status=1)
        self.assertEqual([path for _, path, _ in requests], ["/jobs", "/jobs/8"])
        self.finished(run, "failed")

    def test_the_examples_give_no_warnings(self):
        for path in EXAMPLES.glob("*.yaml"):
            self.assertNotIn("warning", self.cli("workflow", "validate", str(path)).lower())

    def test_the_guide_quotes_the_examples(self):
        examples = "".join(path.read_text() for path in EXAMPLES.glob("*.yaml"))
        self.assertEqual([block in examples for block in yaml_blocks("guide/workflows.md")], [True] * 4)

    def test_the_definitions_of_the_reference_are_valid(self):
        definition, expressions = yaml_blocks("reference/workflows.md")
        self.cli("workflow", "validate", "-", stdin=definition)
        reader = "".join(
            f"        {line}\n" for line in ["needs: [reserve-stock]", "task: t", *expressions.splitlines()]
        )
        steps = f"      reserve-stock: {{task: t}}\n      reader:\n{reader}"
        self.cli("workflow", "validate", "-", stdin=f"target:\n  workflow:\n    steps:\n{steps}")
