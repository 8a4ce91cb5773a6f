"""`campanile bench --ramp` against a cluster that has other work."""

import json
import signal
import subprocess

import pytest

from support.case import Case
from support.harness import BINARY, DEADLINE_SECONDS, DEFAULT, HOST, wait_for


class Ramp(Case):
    def setUp(self):
        super().setUp()
        self.start()
        # The ramp's task and queue have these names too.
        self.put("job", {"queue": {"name": "work"}})
        self.waiting = self.node.trigger(DEFAULT, "job")

    def ramp(self, bound):
        connection = ["-e", f"{HOST}:{self.node.port}", "--token", self.node.token]
        command = [BINARY, *connection, "bench", "--quick", "--json", "--ramp", bound]
        process = self.enterContext(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        self.addCleanup(process.kill)
        return process

    def namespaces(self):
        return [namespace["name"] for namespace in self.node.get("/v1/namespaces")["items"]]

    def assert_nothing_else_changed(self):
        wait_for("the namespace to be deleted", lambda: self.namespaces() == ["default"])
        self.assertEqual(self.node.get(f"{DEFAULT}/runs/{self.waiting}")["state"], "pending")

    def test_it_stops_at_the_first_rate_that_is_too_late(self):
        report, _ = self.ramp("1ms").communicate(timeout=DEADLINE_SECONDS)
        *steps, result = json.loads(report)["results"]
        self.assertEqual([step["value"] > 1 for step in steps], [False] * (len(steps) - 1) + [True])
        self.assertEqual(result["value"], int(steps[-2]["name"].removeprefix("ramp_")) if steps[1:] else 0)
        self.assert_nothing_else_changed()

    @pytest.mark.long
    def test_an_interrupted_ramp_leaves_nothing_behind(self):
        for number in (signal.SIGINT, signal.SIGHUP):
            self.interrupt(number)

    def interrupt(self, number):
        process = self.ramp("1m")
        (scratch,) = wait_for("the namespace", lambda: set(self.namespaces()) - {"default"})
        wait_for("a job", lambda: self.node.items(f"/v1/namespaces/{scratch}/runs"))
        process.send_signal(number)
        self.assertEqual(process.wait(DEADLINE_SECONDS), 1)
        self.assert_nothing_else_changed()
