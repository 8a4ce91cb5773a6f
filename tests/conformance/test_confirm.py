"""A healthy worker's claims confirm their runs, which must not cost a run that never started its attempt."""

import pytest

from scenario import LONG_LEASE, ClusterCase, in_every_sdk, only_in, results
from support.harness import wait_for


def start_healthy_worker(scenario, hides_disconnects=False, lease=LONG_LEASE):
    """Returns a worker that has done one job and waits in a claim with `confirm`, and its proxy."""
    proxy = scenario.start_proxy()
    proxy.hides_disconnects = hides_disconnects
    scenario.trigger("echo")
    worker = scenario.start_worker(proxy.endpoint, lease=lease)
    wait_for("a claim with confirm", lambda: any(call.request.get("confirm") for call in proxy.calls("claims")))
    return worker, proxy


def lose_claim(scenario, worker, proxy, has_completions):
    """Returns a run that a claim has confirmed in a response that the worker did not get."""
    if has_completions:
        worker.wait_for_event("start", scenario.trigger_held("wait"))
    proxy.drop_response = "claims"
    run = scenario.trigger("echo")
    scenario.let_finish()
    lost = wait_for("the lost response", lambda: proxy.dropped).request
    assert (lost.get("confirm"), "completions" in lost) == (True, has_completions), lost
    return run


def beaten_runs(proxy):
    return [item["run"] for item in proxy.items("heartbeats")]


class Confirm(ClusterCase):
    size = 1

    def assert_runs_once(self, scenario, run, *workers):
        self.assertEqual(results(scenario.ended(run)), ["succeeded"])
        starts = [event for worker in workers for event in worker.events("start") if event[0] == run]
        self.assertEqual(starts, [(run, 1)])

    @in_every_sdk
    def test_a_short_job_needs_no_heartbeat_and_its_result_goes_with_the_next_claim(self, scenario):
        worker, proxy = start_healthy_worker(scenario)
        for run in [scenario.trigger("echo") for _ in range(5)]:
            self.assert_runs_once(scenario, run, worker)
        carried = {item["run"] for item in proxy.items("claims", "completions")}
        # On a busy machine, a worker may fall back to separate calls for some jobs.
        self.assertTrue(carried.difference(beaten_runs(proxy)))

    @in_every_sdk
    def test_an_at_most_once_run_still_waits_for_its_heartbeat(self, scenario):
        worker, proxy = start_healthy_worker(scenario)
        scenario.put_task(delivery="at_most_once", retry={"max_attempts": 1})
        proxy.drop_requests = {"heartbeats"}
        run = scenario.trigger("echo")
        wait_for("repeated heartbeats", lambda: beaten_runs(proxy).count(run) >= 3)
        self.assertNotIn((run, 1), worker.events("start"))
        proxy.drop_requests = set()
        self.assert_runs_once(scenario, run, worker)

    @in_every_sdk
    def test_a_confirmed_run_with_less_than_half_its_lease_left_waits_for_a_heartbeat(self, scenario):
        def shorten(call, answer):
            for claimed in answer["runs"] if call.kind == "claims" else ():
                claimed["expires_in"] = "29s"

        def note_starts(call):
            if call.kind == "heartbeats":
                for item in call.request["runs"]:
                    starts_before_heartbeat.setdefault(item["run"], worker.events("start"))

        starts_before_heartbeat = {}
        worker, proxy = start_healthy_worker(scenario, lease=60)
        proxy.edit = shorten
        proxy.refuse = note_starts
        run = scenario.trigger("echo")
        self.assert_runs_once(scenario, run, worker)
        self.assertNotIn((run, 1), starts_before_heartbeat[run])

    def check_recovery(self, scenario, has_completions):
        worker, proxy = start_healthy_worker(scenario)
        self.assert_runs_once(scenario, lose_claim(scenario, worker, proxy, has_completions), worker)
        ids = [call.request["claim_id"] for call in proxy.calls("claims")]
        self.assertGreater(ids.count(proxy.dropped.request["claim_id"]), 1)

    @in_every_sdk
    def test_the_run_of_a_lost_long_poll_is_recovered_by_the_claim_id(self, scenario):
        self.check_recovery(scenario, has_completions=False)

    @pytest.mark.long
    @in_every_sdk
    def test_the_run_of_a_lost_claim_with_completions_is_recovered_by_the_claim_id(self, scenario):
        self.check_recovery(scenario, has_completions=True)

    def check_drain(self, scenario, has_completions):
        worker, proxy = start_healthy_worker(scenario)
        proxy.drops_silently = True
        run = lose_claim(scenario, worker, proxy, has_completions)
        worker.process.terminate()
        self.assertEqual(worker.exit_status(), 0)
        self.assertNotEqual(scenario.get(run)["state"], "running")
        self.assert_runs_once(scenario, run, worker, scenario.start_worker())

    @in_every_sdk
    def test_a_drain_gives_back_the_run_of_an_unanswered_long_poll(self, scenario):
        self.check_drain(scenario, has_completions=False)

    @pytest.mark.long
    @in_every_sdk
    def test_a_drain_gives_back_the_run_of_an_unanswered_claim_with_completions(self, scenario):
        self.check_drain(scenario, has_completions=True)


class CleanStops(ClusterCase):
    """A proxy keeps a stopped worker's long poll open, and sends the worker's last claim to another node."""

    def check_stop(self, scenario, worker, proxy):
        abandoned = wait_for("a long poll", proxy.long_poll)
        # This write passes the same node, behind the poll.
        scenario.put_task(description="later")
        proxy.upstream_port = self.nodes[1].workers_port
        worker.process.terminate()
        self.assertEqual(worker.exit_status(), 0)
        run = scenario.trigger("echo")
        wait_for("the end of the long poll", lambda: abandoned.status)
        self.assertEqual(scenario.get(run)["state"], "pending")
        scenario.finish_by_hand("done")
        self.assertEqual(results(scenario.ended(run)), ["succeeded"])

    @in_every_sdk
    def test_the_abandoned_poll_takes_no_run(self, scenario):
        self.check_stop(scenario, *start_healthy_worker(scenario, hides_disconnects=True))

    @only_in("python", "typescript", "go")
    def test_nor_does_a_poll_without_confirm(self, scenario):
        scenario.put_task()
        proxy = scenario.start_proxy()
        proxy.hides_disconnects = True
        self.check_stop(scenario, scenario.start_worker(proxy.endpoint), proxy)
