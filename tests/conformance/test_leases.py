"""A worker keeps its leases for as long as its handlers run, and no longer."""

import time

from harness import wait_for
from scenario import SHORT_LEASE, ClusterCase, in_every_language, results, wait_for_heartbeats

LONGER_THAN_A_LEASE = 1.25
"""In leases. The cluster adds a second to a lease."""


def reported_results(proxy, run):
    return {
        item["result"] for call in proxy.calls("completions") for item in call.request["runs"] if item["run"] == run
    }


class Leases(ClusterCase):
    def start_held(self, scenario, action, concurrency=1):
        """Returns a run whose handler has started, its worker, and the proxy that the worker connects to."""
        run, proxy = scenario.trigger_held(action), scenario.start_proxy()
        worker = scenario.start_worker(proxy.endpoint, lease=SHORT_LEASE, concurrency=concurrency)
        worker.wait_for_event("start", run)
        return run, worker, proxy

    def assert_finishes_its_first_attempt(self, scenario, run, worker, proxy):
        self.assertEqual((worker.events("end"), reported_results(proxy, run)), ([], set()))
        scenario.let_finish()
        self.assertEqual(results(scenario.ended(run)), ["succeeded"])
        self.assertEqual((worker.events("start"), reported_results(proxy, run)), ([(run, 1)], {"succeed"}))

    @in_every_language
    def test_a_blocked_handler_outlasts_several_leases_and_runs_once(self, scenario):
        run, worker, proxy = self.start_held(scenario, "block")
        other = scenario.start_worker()
        wait_for_heartbeats(proxy, worker, leases=3)
        self.assert_finishes_its_first_attempt(scenario, run, worker, proxy)
        self.assertEqual(other.events("start"), [])

    @in_every_language
    def test_a_draining_worker_keeps_its_lease_and_starts_no_run(self, scenario):
        run, worker, proxy = self.start_held(scenario, "wait", concurrency=2)
        worker.process.terminate()
        wait_for_heartbeats(proxy, worker, LONGER_THAN_A_LEASE)
        late = scenario.trigger("echo")
        wait_for_heartbeats(proxy, worker, leases=0)
        self.assert_finishes_its_first_attempt(scenario, run, worker, proxy)
        self.assertEqual(worker.exit_status(), 0)
        self.assertEqual(worker.events("start"), [(run, 1)])
        scenario.start_worker()
        self.assertEqual(results(scenario.ended(late)), ["succeeded"])

    @in_every_language
    def test_a_draining_worker_keeps_the_lease_of_a_blocked_handler(self, scenario):
        run, worker, proxy = self.start_held(scenario, "block")
        worker.process.terminate()
        wait_for_heartbeats(proxy, worker, LONGER_THAN_A_LEASE)
        self.assert_finishes_its_first_attempt(scenario, run, worker, proxy)
        self.assertEqual(worker.exit_status(), 0)

    @in_every_language
    def test_the_run_of_a_killed_worker_goes_to_another_worker(self, scenario):
        run, worker, proxy = self.start_held(scenario, "block")
        other = scenario.start_worker()
        worker.kill()
        killed_at = time.monotonic()
        other.wait_for_event("start", run, attempt=2)
        scenario.let_finish()
        ended = scenario.ended(run)
        self.assertEqual((results(ended), ended["output"]), (["outcome_unknown", "succeeded"], {"attempt": 2}))
        # The proxy may still have been reading a heartbeat at the kill.
        self.assertLessEqual(sum(call.received_at > killed_at for call in proxy.calls("heartbeats")), 1)

    @in_every_language
    def test_a_handler_stops_when_no_heartbeat_gets_a_response(self, scenario):
        run, worker, proxy = self.start_held(scenario, "wait")
        proxy.drop_requests = {"claims", "heartbeats", "completions"}
        worker.wait_for_event("cancelled", run)
        wait_for("the lease to expire", lambda: results(scenario.get(run)))
        proxy.drop_requests = set()
        worker.wait_for_event("start", run, attempt=2)
        scenario.let_finish()
        self.assertEqual(results(scenario.ended(run)), ["outcome_unknown", "succeeded"])

    @in_every_language
    def test_no_handler_starts_before_the_first_heartbeat_has_succeeded(self, scenario):
        run, proxy = scenario.trigger("echo"), scenario.start_proxy()
        proxy.drop_requests = {"heartbeats"}
        worker = scenario.start_worker(proxy.endpoint)
        wait_for("repeated heartbeats", lambda: len(proxy.calls("heartbeats")) >= 3)
        self.assertEqual(worker.events("start"), [])
        proxy.drop_requests = set()
        self.assertEqual(results(scenario.ended(run)), ["succeeded"])
        self.assertEqual(worker.events("start"), [(run, 1)])
