"""The code of docs/guide/functions.md works as written."""

import os
from types import ModuleType
from unittest import mock

import pytest

from sdk_support import Case, guide_example
from support.harness import ROOT, wait_for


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


class Messages(Case):
    def load(self, path):
        """Runs a module whose app is to use the test's namespace, and returns it."""
        variables = {
            "CAMPANILE_ENDPOINT": self.endpoint,
            "CAMPANILE_NAMESPACE": self.options["namespace"],
            "CAMPANILE_TOKEN": self.node.token,
        }
        self.enterContext(mock.patch.dict(os.environ, variables))
        module = ModuleType(path.stem)
        exec(compile(path.read_text(), path, "exec"), vars(module))
        self.enterContext(module.app.client)
        return module

    def test_a_message_after_an_inboxs_timeout_reaches_a_new_inbox(self):
        example = self.load(ROOT / "examples/functions/messages.py")
        example.QUIET = 2
        example.app.sync()
        first = example.inbox.enqueue().id
        worker = example.app.worker()
        thread = self.start(worker)
        wait_for("the wait", lambda: self.client.list_steps(first)["items"])
        worker.drain()
        self.join(thread)
        # Until a worker has seen the timeout, the wait still takes a message.
        claim = {"worker": "busy", "queues": ["messages"], "durable": True, "wait": 20}
        [held] = wait_for("the wait's timeout", lambda: self.client.claim(claim)["runs"])
        second = example.deliver(first, "hello", "1")
        self.assertNotEqual(second, first)
        self.client.complete({"worker": "busy", "runs": [{"run": first, "token": held["token"], "result": "release"}]})
        self.start(example.app.worker())
        self.ended(first)
        self.ended(second)
        self.assertEqual(list(example.effects.values()), ["answer hello"])

    def test_the_worker_names_a_run_that_succeeds_with_untaken_messages(self):
        run = self.submit("digest", durable={})
        for key in "abc":
            self.client.signal_step(run, "message", {"output": key, "key": key})
        worker = self.worker()
        worker.task("digest", durable=True)(lambda job: job.steps.wait("first", signal="message"))
        with self.assertLogs("campanile") as logs:
            self.start(worker)
            wait_for("the warning", lambda: logs.records)
        self.assertRegex(logs.output[0], rf"^WARNING.*run {run} \(digest\) has succeeded.* 2 of its messages")
