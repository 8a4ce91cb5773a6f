"""The code of docs/guide/functions.md works as written."""

import pytest

from sdk_support import Case, guide_example
from support.harness import ROOT


@pytest.mark.short
class Guide(Case):
    def test_the_function_passes_its_crash_test_and_ships_after_its_approval(self):
        (self.directory / "orders.py").write_text(guide_example("def fulfil", "functions.md"))
        self.output(self.spawn("-c", guide_example("crash_test(", "functions.md") + "import orders; orders.app.sync()"))
        self.spawn("-m", "campanile", "worker", "orders:app")
        run = self.client.trigger("fulfil", 2500)["run"]
        self.client.signal_step(run, "approve")
        self.assertEqual(self.ended(run, "succeeded")["output"], "parcel-1")

    def test_the_examples_with_messages_pass_their_crash_tests(self):
        options = ["-q", "-c/dev/null", "--noconftest", "-pno:cacheprovider"]
        test = self.spawn("-Bm", "pytest", *options, ROOT / "examples/functions", PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
        self.assertIn("4 passed", self.output(test))
