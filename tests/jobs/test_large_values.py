"""Payloads, results and steps of 512 KiB, on three nodes."""

import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from support.jobs import SUCCEED, JobCase, lease_of

LARGEST = "x" * ((512 << 10) - 2)
"""With its quotes, it has 512 KiB."""
DOCUMENTED_MEMORY_KIB = 512 << 10


def peak_memory_kib(node):
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())[1])


class LargeValues(JobCase):
    node_count = 3

    def complete(self, run, output):
        body = {"worker": "w", "runs": [{**lease_of(run), **SUCCEED, "output": output}]}
        return self.call("POST", "completions", body)["runs"][0]

    def test_one_more_byte_is_refused(self):
        self.refused("limit_exceeded", "POST", self.trigger_path, {"payload": LARGEST + "x"})
        self.submit(LARGEST)
        [run] = self.start_runs()
        self.assertEqual(self.complete(run, LARGEST + "x")["code"], "limit_exceeded")
        self.assertEqual(self.complete(run, LARGEST)["state"], "succeeded")
        stored = self.run_of(run["run"])
        self.assertTrue(stored["payload"] == stored["output"] == LARGEST)

    @pytest.mark.long
    def test_many_results_and_steps_cause_no_election_and_fit_the_documented_memory(self):
        term = self.node.get("/v1/cluster")["term"]
        self.submit_all([{}] * 200)
        with ThreadPoolExecutor(32) as pool:
            answers = pool.map(lambda run: self.complete(run, LARGEST)["state"], self.start_runs(200))
            self.assertEqual(list(answers), ["succeeded"] * 200)

        self.put("mail", durable={})
        self.submit()
        [function] = self.start_runs(durable=True)
        for number in range(30):
            step = {"step": f"page-{number}", "key": "1", "output": LARGEST}
            answer = self.call("POST", "steps", {"worker": "w", "runs": [{**lease_of(function), "steps": [step]}]})
            self.assertNotIn("code", answer["runs"][0])
        self.assertEqual(self.complete(function, None)["state"], "succeeded")
        steps = self.node.items(f"{self.path}/runs/{function['run']}/steps")
        self.assertEqual([step["state"] for step in steps], ["succeeded"] * 30)

        self.assertEqual(self.node.get("/v1/cluster")["term"], term)
        self.assertLess(max(map(peak_memory_kib, self.nodes)), DOCUMENTED_MEMORY_KIB)
