"""Results and steps of 500 kB, of which a request holds at most two, and functions with many steps."""

import json

from functions import FunctionScenario, log, run, sleep, together
from scenario import ClusterCase, in_every_language, only_in, results
from support.harness import DEFAULT, unique
from worker import ASYNCIO, LANGUAGES

everywhere = only_in(*LANGUAGES, ASYNCIO)
RESULT_BYTES = 512 * 1024
JOURNAL_STEPS = 10_000
TEXTS = ["x" * 500_000, "é" * 250_000, "<&>" * 166_000, "🔔" * 125_000]
"""With escapes, each but the first would be larger than a request."""


def compact(value):
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


def echo(scenario, text):
    body = compact({"payload": {"do": "echo", "text": text}})
    path = f"{DEFAULT}/tasks/{scenario.task}/trigger"
    return scenario.node.call("POST", path, body, {"idempotency-key": unique()})["run"]


class Jobs(ClusterCase):
    size = 1

    @in_every_language
    def test_large_results_succeed_together_and_one_above_the_limit_fails_for_good(self, scenario):
        scenario.put_task()
        jobs = [echo(scenario, text) for text in TEXTS]
        # The payload is the largest, and the result has more than that.
        too_large = echo(scenario, "x" * (RESULT_BYTES - len(compact({"do": "echo", "text": ""}))))
        scenario.start_worker(concurrency=5)
        for job, text in zip(jobs, TEXTS, strict=True):
            ended = scenario.ended(job)
            self.assertEqual(results(ended), ["succeeded"])
            self.assertTrue(ended["output"]["payload"]["text"] == text, f"another result for {text[0]!r}")
        ended = scenario.ended(too_large, "failed")
        self.assertEqual(results(ended), ["failed"])
        self.assertRegex(ended["attempts"][0]["error"], f"{RESULT_BYTES}|512 KiB")


class Functions(ClusterCase):
    size = 1

    def scenario(self, language):
        return FunctionScenario(language, self.nodes, self.peers)

    @everywhere
    def test_large_steps_are_stored_together_and_read_again(self, s):
        s.work()
        members = [run(f"part-{number}", text) for number, text in enumerate(TEXTS)]
        # The function ends with a failure, because the list of its results would be too large.
        function = s.start(together(*members), sleep("rest"), s.call("parcel", TEXTS[1]), run("last", do="fatal"))
        self.assertTrue(s.end_child(output=TEXTS[0])["payload"] == TEXTS[1], "the call has another payload")
        ended = function.ended("failed")
        self.assertIn("asked to stop", ended["attempts"][-1]["error"])
        self.assertCountEqual(function.bodies(), [*(member["name"] for member in members), "last"])
        steps = function.steps()
        self.assertTrue([steps[member["name"]]["output"] for member in members] == TEXTS, "other results are stored")

    @everywhere
    def test_an_all_that_cannot_fit_fails_before_any_member_starts(self, s):
        s.work()
        calls = [s.call(f"row-{number}") for number in range(JOURNAL_STEPS - 1)]
        function = s.start(run("read"), together(run("member"), *calls))
        ended = function.ended("failed")
        self.assertEqual(results(ended), ["failed"])
        self.assertRegex(ended["attempts"][0]["error"], "10,?000.*chunks")
        self.assertEqual((function.bodies(), list(function.steps())), (["read"], ["read"]))

    @everywhere
    def test_replayed_steps_repeat_no_log_lines(self, s):
        s.work()
        function = s.start(
            log("start"),
            run("first", do="nest", steps=[log("body")]),
            log("before the sleep"),
            sleep("rest"),
            log("before the call"),
            s.call("parcel"),
            log("end"),
        )
        s.end_child()
        function.ended()
        self.assertEqual(function.log_until("end"), ["start", "body", "before the sleep", "before the call", "end"])
