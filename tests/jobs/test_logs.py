"""The logs of workers over the API, and a node's line for each run."""

import json

from support.agents import AgentCase
from support.harness import BINARY, DEFAULT, wait_for

FAIL = {"result": "fail", "error": "boom"}


def lines(*numbers):
    return [{"number": number, "text": f"{number}\n"} for number in numbers]


class LogTest(AgentCase):
    def claim(self):
        return wait_for("a run", lambda: self.node.claim(DEFAULT, "q", "w"))[0]

    def append(self, lease, sent, node=None, worker="w"):
        """Sends lines, and returns the code with which they were rejected."""
        body = {"worker": worker, "runs": [{**lease, "lines": sent}]}
        return (node or self.node).call("POST", f"{DEFAULT}/logs", body)["runs"][0].get("code")

    def test_lines_on_several_nodes_are_read_once_and_in_order_and_survive_a_restart(self):
        self.start(count=3)
        self.put("job")
        run = self.node.trigger(DEFAULT, "job")
        lease = self.claim()
        self.assertIsNone(self.log_of(run))
        self.assertEqual(self.log_of(run, "wait=1ms"), "")
        for node, numbers in zip([1, 2, 2, 0], [(0, 1), (0, 1), (2,), (3,)], strict=True):
            self.assertIsNone(self.append(lease, lines(*numbers), self.nodes[node]))
        self.node.complete(DEFAULT, "w", [lease], {"result": "succeed"})
        for node in self.nodes:
            wait_for("all lines", lambda node=node: self.log_of(run, node=node) == "0\n1\n2\n3\n")
        self.assertEqual(self.log_of(run, "from=2"), "2\n3\n")

        self.nodes[2].stop()
        page = self.node.get(f"{DEFAULT}/runs/{run}/logs")
        self.assertEqual(([line["number"] for line in page["items"]], page["unreachable"]), ([0, 1, 3], [3]))
        self.assertIn("node 3 does not respond", self.cli("run", "logs", run))
        self.nodes[2].start(BINARY)
        wait_for("the node's lines", lambda: self.log_of(run) == "0\n1\n2\n3\n")

    def test_stale_and_invalid_lines_are_rejected_and_harm_no_run(self):
        self.start()
        self.put("job", retry={"max_attempts": 2, "initial": "10ms"})
        run = self.node.trigger(DEFAULT, "job")
        first = self.claim()
        self.assertIsNone(self.append(first, lines(0)))
        self.node.complete(DEFAULT, "w", [first], {**FAIL, "stack": "at a", "output_tail": "x" * 5000 + "\x1bend"})
        second = self.claim()
        self.assertEqual(self.append(first, lines(1)), "lease_lost")
        self.assertEqual(self.append(second, lines(0), worker="other"), "lease_lost")
        self.assertEqual(self.append(second, lines(1, 0)), "invalid_field")
        self.assertEqual(self.append(second, lines(2**64 - 1)), "invalid_field")
        self.assertEqual(self.append(second, [{"number": 0, "text": "x" * 20_000}]), "limit_exceeded")
        self.node.complete(DEFAULT, "w", [second], {"result": "succeed"})
        self.assertEqual((self.log_of(run, "attempt=1"), self.log_of(run)), ("0\n", None))
        self.assertEqual(self.cli("run", "logs", run, "--follow"), "0\n")
        self.assertEqual((self.run_of(run)["stack"], self.run_of(run)["output_tail"]), ("at a", "x" * 4093 + "end"))

    def test_the_run_log_has_each_run_once_across_a_crash_and_a_rotation(self):
        self.start("--run-log", "runs.jsonl")
        self.put("job", retry={"max_attempts": 1})
        file = self.directory / "runs.jsonl"
        trace = "4bf92f3577b34da6a3ce929d0e0e4736"

        def finish(result):
            headers = {"traceparent": f"00-{trace}-00f067aa0ba902b7-01"}
            run = self.node.call("POST", f"{DEFAULT}/tasks/job/trigger", None, headers)["run"]
            self.node.complete(DEFAULT, "w", [self.claim()], result)
            wait_for("its line", lambda: file.exists() and run in file.read_text())
            return run

        def logged(*fields):
            return [tuple(map(json.loads(line).get, fields)) for line in file.read_text().splitlines()]

        first = finish(FAIL)
        self.node.kill()
        self.node.start(BINARY)
        second = finish({"result": "succeed"})
        self.assertEqual(
            logged("run", "task", "state", "error", "trace_id", "worker"),
            [(first, "job", "failed", "boom", trace, "w"), (second, "job", "succeeded", None, trace, "w")],
        )
        file.rename(self.directory / "old.jsonl")
        self.assertEqual([(finish(FAIL),)], logged("run"))
