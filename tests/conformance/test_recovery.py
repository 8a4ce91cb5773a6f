"""A worker recovers by itself from a revoked token, a dead endpoint and lost responses."""

import socket

from scenario import SHORT_LEASE, ClusterCase, endpoint, over_the_network, results
from support.harness import HOST, wait_for

REJECTED_TOKEN = (401, 429)
"""A node returns 429 after many invalid tokens from one address, which all workers here share."""


class Recovery(ClusterCase):
    has_tokens = True

    def assert_runs_once(self, scenario, worker, run):
        self.assertEqual(results(scenario.ended(run)), ["succeeded"])
        self.assertEqual([event for event in worker.events("start") if event[0] == run], [(run, 1)])

    @over_the_network
    def test_a_result_and_later_claims_wait_for_a_new_token(self, scenario):
        (name, old) = scenario.create_token()
        (_, new) = scenario.create_token()
        scenario.write_token(old)
        run = scenario.trigger_held("wait")
        proxy = scenario.start_proxy()
        worker = scenario.start_worker(proxy.endpoint)
        worker.wait_for_event("start", run)
        scenario.node.call("DELETE", f"/v1/tokens/{name}")
        scenario.let_finish()
        wait_for("a rejected completion", lambda: any(c.status in REJECTED_TOKEN for c in proxy.calls("completions")))
        scenario.write_token(new)
        self.assert_runs_once(scenario, worker, run)
        self.assert_runs_once(scenario, worker, scenario.trigger("echo"))

    @over_the_network
    def test_heartbeats_get_a_new_token_while_the_handler_blocks(self, scenario):
        (name, old) = scenario.create_token()
        (_, new) = scenario.create_token()
        scenario.write_token(old)
        run = scenario.trigger_held("block")
        proxy = scenario.start_proxy()
        worker = scenario.start_worker(proxy.endpoint, lease=SHORT_LEASE)
        worker.wait_for_event("start", run)
        scenario.write_token(new)
        scenario.node.call("DELETE", f"/v1/tokens/{name}")
        wait_for("the new token", lambda: any((c.token, c.status) == (new, 200) for c in proxy.calls("heartbeats")))
        scenario.let_finish()
        self.assert_runs_once(scenario, worker, run)

    @over_the_network
    def test_a_worker_skips_a_dead_first_endpoint(self, scenario):
        # A bound socket that does not listen refuses connections, and keeps other programs off its port.
        dead = scenario.enter_context(socket.socket())
        dead.bind((HOST, 0))
        run = scenario.trigger("echo")
        worker = scenario.start_worker(f"http://{HOST}:{dead.getsockname()[1]}", *map(endpoint, self.nodes))
        self.assert_runs_once(scenario, worker, run)

    def lose_response(self, scenario, kind):
        """Checks that a run succeeds although a response is lost. Returns that request, the next one and the proxy."""
        run = scenario.trigger("echo")
        proxy = scenario.start_proxy()
        proxy.drop_response = kind
        worker = scenario.start_worker(proxy.endpoint)
        lost = wait_for("the lost response", lambda: proxy.dropped)
        later = wait_for("another call", lambda: [c for c in proxy.calls(kind) if c.received_at > lost.received_at])
        self.assert_runs_once(scenario, worker, run)
        self.assertNotIn("returns", scenario.get(run))
        return lost.request, later[0].request, proxy

    @over_the_network
    def test_a_lost_claim_response_loses_no_run_and_costs_no_attempt(self, scenario):
        lost, repeated, proxy = self.lose_response(scenario, "claims")
        self.assertEqual(repeated["claim_id"], lost["claim_id"])
        wait_for("a new claim id", lambda: proxy.calls("claims")[-1].request["claim_id"] != lost["claim_id"])

    @over_the_network
    def test_a_first_heartbeat_is_repeated_if_its_response_is_lost(self, scenario):
        lost, repeated, _ = self.lose_response(scenario, "heartbeats")
        self.assertEqual(repeated, lost)

    @over_the_network
    def test_a_completion_is_repeated_if_its_response_is_lost(self, scenario):
        lost, repeated, _ = self.lose_response(scenario, "completions")
        self.assertEqual(repeated, lost)

    @over_the_network
    def test_a_result_that_a_proxy_always_rejects_fails_its_run_once(self, scenario):
        def has_success(call):
            return call.kind == "completions" and any(item["result"] == "succeed" for item in call.request["runs"])

        proxy = scenario.start_proxy()
        proxy.refuses_as_node = False
        proxy.refuse = lambda call: has_success(call) and 400
        run = scenario.trigger("echo")
        scenario.start_worker(proxy.endpoint)
        self.assertEqual(results(scenario.ended(run, "failed")), ["failed"])

    @over_the_network
    def test_a_result_outlasts_a_proxy_that_rejects_everything_for_a_time(self, scenario):
        statuses = [400, 422, 413, 400, 400]
        proxy = scenario.start_proxy()
        proxy.refuses_as_node = False
        proxy.refuse = lambda call: call.kind == "completions" and statuses and statuses.pop()
        run = scenario.trigger("echo")
        self.assert_runs_once(scenario, scenario.start_worker(proxy.endpoint), run)
        self.assertEqual(statuses, [])

    @over_the_network
    def test_a_silent_completion_costs_no_run_its_timeout(self, scenario):
        def swallow_first(call):
            if call.kind == "completions":
                proxy.swallow = None
                scenario.let_finish()
                return True

        # A call that waited for a third of the lease would outlast the timeout.
        scenario.put_task(timeout="18s")
        runs = [scenario.trigger_held("wait"), scenario.trigger("echo")]
        proxy = scenario.start_proxy()
        proxy.swallow = swallow_first
        worker = scenario.start_worker(proxy.endpoint, lease=60, concurrency=3)
        for run in runs:
            self.assert_runs_once(scenario, worker, run)
