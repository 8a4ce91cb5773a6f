"""What a handler receives, and what its results do to the run."""

from scenario import SHORT_LEASE, ClusterCase, in_every_language, results
from support.harness import DEFAULT, wait_for
from worker import EMBEDDED

TRACE_ID = "4bf92f3577b34da6a3ce929d0e0e4736"


class Handlers(ClusterCase):
    @in_every_language
    def test_a_handler_gets_the_payload_and_the_trace_context(self, scenario):
        fields = {"text": 'é "\\ \n 🔔', "values": [1, -2.5, True, None, {}], "largest": 2**53 - 1}
        traced = scenario.trigger("echo", {"traceparent": f"00-{TRACE_ID}-00f067aa0ba902b7-01"}, **fields)
        untraced = scenario.trigger("echo")
        scenario.start_worker()
        output = scenario.ended(traced)["output"]
        self.assertRegex(output.pop("traceparent"), f"^00-{TRACE_ID}-[0-9a-f]{{16}}-01$")
        self.assertEqual(output, {"payload": {"do": "echo", **fields}, "task": scenario.task, "attempt": 1})
        self.assertIsNone(scenario.ended(untraced)["output"]["traceparent"])

    @in_every_language
    def test_a_worker_waits_for_a_queue_that_does_not_exist_yet(self, scenario):
        proxy = scenario.start_proxy()
        worker = scenario.start_worker(proxy.endpoint)
        if scenario.language == EMBEDDED:
            wait_for("a rejected claim", lambda: scenario.queue in worker.stderr.read_text())
        else:
            wait_for("two rejected claims", lambda: sum(call.status == 404 for call in proxy.calls("claims")) >= 2)
        run = scenario.trigger("echo")
        self.assertEqual((results(scenario.ended(run)), worker.events("start")), (["succeeded"], [(run, 1)]))

    @in_every_language
    def test_a_failed_attempt_is_retried(self, scenario):
        run = scenario.trigger("fail", times=2)
        worker = scenario.start_worker()
        ended = scenario.ended(run)
        self.assertEqual((results(ended), ended["output"]), (["failed", "failed", "succeeded"], {"attempt": 3}))
        self.assertIn("asked to fail", ended["attempts"][0]["error"])
        self.assertEqual(worker.events("start"), [(run, 1), (run, 2), (run, 3)])

    @in_every_language
    def test_a_fatal_failure_is_not_retried(self, scenario):
        run = scenario.trigger("fatal")
        scenario.start_worker()
        ended = scenario.ended(run, "failed")
        self.assertEqual(results(ended), ["failed"])
        self.assertIn("asked to stop", ended["attempts"][0]["error"])

    @in_every_language
    def test_the_next_attempt_gets_the_checkpoint(self, scenario):
        run = scenario.trigger("checkpoint")
        scenario.start_worker()
        ended = scenario.ended(run)
        self.assertEqual((results(ended), ended["output"]), (["failed", "succeeded"], {"resumed": {"step": 1}}))

    @in_every_language
    def test_a_handler_reports_progress_and_learns_of_its_cancellation(self, scenario):
        run = scenario.trigger_held("wait")
        worker = scenario.start_worker(lease=SHORT_LEASE)
        self.assertEqual(wait_for("the run's progress", lambda: scenario.get(run).get("progress")), 0.5)
        self.assertEqual(worker.events("cancelled"), [])
        scenario.node.call("POST", f"{DEFAULT}/runs/{run}/cancel")
        worker.wait_for_event("cancelled", run)
        scenario.ended(run, "cancelled")
        # The worker's only slot is free again.
        following = scenario.trigger("echo")
        scenario.ended(following)
        self.assertEqual(worker.events("start"), [(run, 1), (following, 1)])

    @in_every_language
    def test_a_worker_holds_no_more_runs_than_its_concurrency(self, scenario):
        runs = [scenario.trigger_held("wait") for _ in range(3)]
        scenario.start_worker(lease=SHORT_LEASE, concurrency=2)
        # Progress arrives with a later heartbeat, so the worker has had time to claim more.
        wait_for("progress of two runs", lambda: sum("progress" in scenario.get(run) for run in runs) >= 2)
        self.assertCountEqual([scenario.get(run)["state"] for run in runs], ["running", "running", "pending"])
        scenario.let_finish()
        self.assertEqual([scenario.ended(run)["output"] for run in runs], [{"attempt": 1}] * 3)
