"""A run's log gets the lines of its handler, and a node that does not take them holds up no result."""

import time

from functions import THROW, FunctionScenario, log, run
from scenario import ClusterCase, endpoint, in_every_sdk, results
from support.harness import wait_for

FLUSH_SECONDS = 0.9
"""A little less than the time for which a result waits for its lines."""
FAILURE_WARNINGS = {
    "rust": "WARN",
    "python": "a log request failed",
    "typescript": "a log request failed",
    "go": "cannot send log lines",
}


def sent_text(s, function):
    items = [item for item in s.proxy.items("logs") if item["run"] == function.id]
    return "".join(line["text"] for item in items for line in item["lines"])


class Logs(ClusterCase):
    size = 1

    def scenario(self, language):
        return FunctionScenario(language, self.nodes, self.peers)

    @in_every_sdk
    def test_lines_appear_while_the_handler_runs_and_the_last_ones_go_before_its_result(self, s):
        gate = s.gate()
        numbers = [str(number) for number in range(100)]
        s.work()
        function = s.start(log("first"), run("hold", file=gate), *map(log, numbers))
        function.log_until("first")
        opened_at = time.monotonic()
        gate.touch()
        self.assertNotIn("output_tail", function.ended())
        self.assertEqual(function.log_until("99"), ["first", *numbers])
        last_lines = next(call for call in s.proxy.calls("logs") if "99\\n" in str(call.request))
        result = next(call for call in s.proxy.recorded if call.completions())
        # On a busy machine, the result may have stopped waiting.
        self.assertGreater(result.received_at, min(last_lines.received_at, opened_at + FLUSH_SECONDS))

    @in_every_sdk
    def test_each_attempt_has_its_own_log_and_a_failure_keeps_the_tail(self, s):
        first = "€" * 9000 + " in attempt 1"
        second = "€" * 9000 + " in attempt 2"
        gate = s.gate()
        s.work()
        self.assertNotIn("output_tail", s.start(THROW).ended("failed"))
        self.assertEqual(s.proxy.calls("logs"), [])
        function = s.start(log(first), run("charge", do="fail", file=gate))
        function.wait_for_body("charge")
        function.deploy(run("charge", do="nest", steps=[log(second)]), THROW)
        gate.touch()
        self.assertEqual(function.ended("failed")["output_tail"], "€" * 1360 + " in attempt 2\n")
        self.assertEqual(function.log_until(first, attempt=1), [first])
        self.assertEqual(function.log_until(second, attempt=2), [second])

    @in_every_sdk
    def test_text_that_exceeds_a_line_or_a_request_is_split(self, s):
        # JSON needs six bytes for each of the zeros.
        texts = ["€" * 10_000, "\0" * 200_000, "end"]
        s.work()
        self.assertTrue(s.start(*map(log, texts)).log_until("end") == texts, "the log has other text")

    @in_every_sdk
    def test_a_flood_keeps_its_start_and_its_end(self, s):
        texts = [f"{number:x<999}" for number in range(2000)]
        s.proxy.drop_requests = {"logs"}
        s.work()
        function = s.start(*map(log, texts))
        function.ended()
        s.proxy.drop_requests = set()
        kept = function.log_until(texts[-1])
        self.assertTrue(kept[:16] + kept[-200:] == texts[:16] + texts[-200:], "the log has other text")
        wait_for("the answer to the last lines", lambda: s.proxy.calls("logs")[-1].status)
        sent = [line for call in s.proxy.calls("logs") if call.status for line in call.request["runs"][0]["lines"]]
        sizes = {line["number"]: len(line["text"]) for line in sent}
        self.assertLess(sum(sizes.values()), 1_000_000, "the worker has kept the middle")
        self.assertGreater(max(sizes), len(sizes), "the numbers show no gap")

    @in_every_sdk
    def test_a_refused_log_is_reported_once_and_its_later_lines_are_dropped(self, s):
        def refuse(call, answer):
            for item in answer["runs"] if call.kind == "logs" else ():
                if item["run"] == stale.id:
                    item.update(status=409, code="lease_lost", detail="a stale token")

        gate = s.gate()
        stale = s.start(log("refused"), run("hold", file=gate), log("dropped"))
        s.proxy.edit = refuse
        worker = s.work()
        wait_for("the warning", lambda: "a stale token" in worker.stderr.read_text())
        gate.touch()
        stale.ended()
        s.start(log("current")).log_until("current")
        self.assertNotIn("dropped", sent_text(s, stale))
        self.assertEqual(worker.stderr.read_text().count("a stale token"), 1)

    @in_every_sdk
    def test_results_do_not_wait_while_log_requests_fail_and_the_lines_follow(self, s):
        s.proxy.drop_requests = {"logs"}
        worker = s.work()
        functions = {text: s.start(log(text)) for text in ("one", "two", "three")}
        for function in functions.values():
            function.ended()
        warning = FAILURE_WARNINGS[s.language]
        wait_for("the warning", lambda: warning in worker.stderr.read_text())
        if s.language == "python":
            wait_for("more failures", lambda: len(s.proxy.calls("logs")) > 2)
            self.assertEqual(worker.stderr.read_text().count(warning), 1)
        s.proxy.drop_requests = set()
        for text, function in functions.items():
            self.assertEqual(function.log_until(text), [text])

    @in_every_sdk
    def test_lines_go_to_the_next_node_if_one_is_away(self, s):
        s.proxy.drop_requests = {"logs"}
        worker = s.start_worker(s.proxy.endpoint, endpoint(s.node))
        for _ in range(2):
            self.assertEqual(s.start(log("line")).log_until("line"), ["line"])
        # In Rust and Go, log requests start at the node that has answered any call last.
        if s.language in ("python", "typescript"):
            self.assertEqual(len(s.proxy.calls("logs")), 1)
            self.assertNotIn(FAILURE_WARNINGS[s.language], worker.stderr.read_text())

    @in_every_sdk
    def test_a_log_request_without_an_answer_holds_back_neither_the_result_nor_the_stop(self, s):
        def stops_during_its_first_request():
            function = s.start(log("line"))
            worker = s.work()
            self.assertEqual(results(function.ended()), ["succeeded"])
            worker.process.terminate()
            self.assertEqual(worker.exit_status(), 0)
            return sent_text(s, function) == "line\n" and FAILURE_WARNINGS[s.language] not in worker.stderr.read_text()

        s.proxy.swallow = lambda call: call.kind == "logs"
        # On a busy machine, the request may time out first.
        wait_for("a worker that stops during its first log request", stops_during_its_first_request)
