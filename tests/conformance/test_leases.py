"""A worker keeps its leases for as long as its handlers run, and no longer."""

import os
import subprocess
import tempfile
import time
from pathlib import Path
from urllib.parse import quote

import pytest

from scenario import (
    SHORT_LEASE,
    ClusterCase,
    in_every_language,
    only_in,
    over_the_network,
    results,
    wait_for_heartbeats,
)
from support.harness import DEFAULT, wait_for
from worker import EMBEDDED, REMOTE

LONGER_THAN_A_LEASE = 1.25
"""In leases. The cluster adds a second to a lease."""

with_blocking_handler = only_in("python", "typescript", "go")


def reported_results(proxy, run):
    items = proxy.items("completions") + proxy.items("claims", "completions")
    return {item["result"] for item in items if item["run"] == run}


class Leases(ClusterCase):
    def start_held(self, scenario, action, concurrency=1):
        """Returns a run whose handler has started, its worker, and the proxy that the worker connects to."""
        run = scenario.trigger_held(action)
        proxy = scenario.start_proxy()
        worker = scenario.start_worker(proxy.endpoint, lease=SHORT_LEASE, concurrency=concurrency)
        worker.wait_for_event("start", run)
        return run, worker, proxy

    def assert_finishes_its_first_attempt(self, scenario, run, worker, proxy):
        self.assertEqual((worker.events("end"), reported_results(proxy, run)), ([], set()))
        scenario.let_finish()
        self.assertEqual(results(scenario.ended(run)), ["succeeded"])
        self.assertEqual(worker.events("start"), [(run, 1)])
        self.assertEqual(reported_results(proxy, run), set() if scenario.language == EMBEDDED else {"succeed"})

    @in_every_language
    def test_a_blocked_handler_outlasts_several_leases_and_runs_once(self, scenario):
        run, worker, proxy = self.start_held(scenario, "block")
        other = scenario.start_worker()
        wait_for_heartbeats(scenario, proxy, worker, leases=2)
        self.assert_finishes_its_first_attempt(scenario, run, worker, proxy)
        self.assertEqual(other.events("start"), [])

    @with_blocking_handler
    def test_a_retry_waits_for_a_handler_that_has_outlasted_its_timeout(self, scenario):
        scenario.put_task(timeout="2s")
        run, worker, proxy = self.start_held(scenario, "block")
        other = scenario.start_worker()
        wait_for_heartbeats(scenario, proxy, worker, leases=0.75)
        self.assertEqual((results(scenario.get(run)), other.events("start")), ([], []))
        scenario.let_finish()
        self.assertEqual(results(scenario.ended(run)), ["timed_out", "succeeded"])

    @with_blocking_handler
    def test_the_next_job_of_a_key_waits_for_a_cancelled_handler(self, scenario):
        scenario.put_task(concurrency={"key": scenario.task, "limit": 1})
        run, worker, proxy = self.start_held(scenario, "block")
        following = scenario.trigger("echo")
        other = scenario.start_worker()
        scenario.node.call("POST", f"{DEFAULT}/runs/{run}/cancel")
        wait_for_heartbeats(scenario, proxy, worker, leases=0.5)
        self.assertEqual((scenario.get(following)["state"], other.events("start")), ("pending", []))
        scenario.let_finish()
        scenario.ended(following)
        self.assertEqual(worker.events("end")[0], (run, 1))

    @in_every_language
    def test_a_draining_worker_keeps_its_lease_and_starts_no_run(self, scenario):
        run, worker, proxy = self.start_held(scenario, "wait", concurrency=2)
        worker.process.terminate()
        wait_for_heartbeats(scenario, proxy, worker, LONGER_THAN_A_LEASE)
        late = scenario.trigger("echo")
        wait_for_heartbeats(scenario, proxy, worker, leases=0)
        self.assert_finishes_its_first_attempt(scenario, run, worker, proxy)
        self.assertEqual(worker.exit_status(), 0)
        self.assertEqual(worker.events("start"), [(run, 1)])
        scenario.start_worker()
        self.assertEqual(results(scenario.ended(late)), ["succeeded"])

    @over_the_network
    def test_a_worker_that_an_operator_drains_stops_after_its_runs(self, scenario):
        run = scenario.trigger_held("wait")
        proxy = scenario.start_proxy()
        worker = scenario.start_worker(proxy.endpoint, concurrency=2)
        worker.wait_for_event("start", run)
        name = quote(scenario.get(run)["worker"], safe="")
        wait_for("a known worker", lambda: scenario.node.send("POST", f"{DEFAULT}/workers/{name}/drain")[0] == 200)
        wait_for("the order", lambda: any(b'"order":"drain"' in call.response for call in proxy.calls("claims")))
        late = scenario.trigger("echo")
        scenario.let_finish()
        self.assertEqual((worker.exit_status(), worker.events("start")), (0, [(run, 1)]))
        self.assertEqual((results(scenario.ended(run)), scenario.get(late)["state"]), (["succeeded"], "pending"))

    @pytest.mark.long
    @in_every_language
    def test_a_draining_worker_keeps_the_lease_of_a_blocked_handler(self, scenario):
        run, worker, proxy = self.start_held(scenario, "block")
        worker.process.terminate()
        wait_for_heartbeats(scenario, proxy, worker, LONGER_THAN_A_LEASE)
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

    @over_the_network
    def test_a_handler_stops_when_no_heartbeat_gets_a_response(self, scenario):
        run, worker, proxy = self.start_held(scenario, "wait")
        proxy.drop_requests = {"claims", "heartbeats", "completions"}
        worker.wait_for_event("cancelled", run)
        wait_for("the lease to expire", lambda: results(scenario.get(run)))
        proxy.drop_requests = set()
        worker.wait_for_event("start", run, attempt=2)
        scenario.let_finish()
        self.assertEqual(results(scenario.ended(run)), ["outcome_unknown", "succeeded"])

    @pytest.mark.requires("cc")
    def test_heartbeats_keep_their_connection_and_need_neither_dns_nor_the_handlers_threads(self):
        library = f"{self.enterContext(tempfile.TemporaryDirectory())}/fake_dns.so"
        subprocess.run(["cc", "-shared", "-fPIC", Path(__file__).with_name("fake_dns.c"), "-o", library], check=True)
        self.side_by_side(lambda scenario: self.beat_without_dns(scenario, library), REMOTE)

    def beat_without_dns(self, scenario, library):
        def accepted():
            return [call for call in proxy.calls("heartbeats") if call.status == 200]

        dns = scenario.directory / "dns"
        pipe = scenario.directory / "pipe"
        dns.touch()
        os.mkfifo(pipe)
        scenario.variables |= {"LD_PRELOAD": library, "CONFORMANCE_DNS": str(dns)}
        run = scenario.trigger_held("block", pipe=str(pipe))
        proxy = scenario.start_proxy()
        # The heartbeats are further apart than the 5 s for which HTTP clients usually keep a connection.
        worker = scenario.start_worker(f"http://node.test:{proxy.server_port}", lease=17)
        worker.wait_for_event("start", run)
        dns.unlink()
        proxy.keeps_connections = False
        wait_for("a heartbeat on a new connection", lambda: any(call.is_first for call in accepted()[1:]))
        self.assertFalse(accepted()[1].is_first)
        self.assert_finishes_its_first_attempt(scenario, run, worker, proxy)

    @over_the_network
    def test_a_new_worker_starts_no_handler_before_the_first_heartbeat_has_succeeded(self, scenario):
        run = scenario.trigger("echo")
        proxy = scenario.start_proxy()
        proxy.drop_requests = {"heartbeats"}
        worker = scenario.start_worker(proxy.endpoint)
        wait_for("repeated heartbeats", lambda: len(proxy.calls("heartbeats")) >= 3)
        self.assertEqual(worker.events("start"), [])
        proxy.drop_requests = set()
        self.assertEqual(results(scenario.ended(run)), ["succeeded"])
        self.assertEqual(worker.events("start"), [(run, 1)])
