"""While jobs are short, a worker claims runs that wait for a slot. Waiting must cost them nothing.

A busy machine can make any job seem slow, and any run wait too long. So the tests repeat short jobs until the worker
asks for runs ahead, and hold back its declines while the node must still count those runs as the worker's.
"""

import itertools
import json
import threading

from scenario import (
    LONG_LEASE,
    SHORT_LEASE,
    ClusterCase,
    do_backlog,
    in_every_sdk,
    results,
    short_jobs,
    submit_together,
    wait_for_heartbeats,
)
from support.harness import DEADLINE_SECONDS, DEFAULT, unique, wait_for

WAITING = 2
MAY_NOT_WAIT = ({"retry": {"max_attempts": 1}}, {"delivery": "at_most_once"})


def claimed(call):
    return [item["run"] for item in json.loads(call.response)["runs"]] if call.status == 200 else []


def times_claimed(proxy, runs):
    all_claimed = [run for call in proxy.calls("claims") for run in claimed(call)]
    return [all_claimed.count(run) for run in runs]


def declined(*calls):
    return {item["run"] for call in calls for item in call.completions() if item["result"] == "decline"}


def wait_for_declines(proxy, runs):
    wait_for("the declines", lambda: declined(*proxy.recorded).issuperset(runs))


def hold_back_declines(scenario, proxy):
    """Returns a function that lets them pass."""
    may_pass = threading.Event()
    scenario.callback(may_pass.set)
    proxy.swallow = lambda call: declined(call) and not may_pass.wait(DEADLINE_SECONDS)
    return may_pass.set


def start_fast_worker(scenario, lease=LONG_LEASE, ahead=WAITING):
    """Starts a one-slot worker behind a proxy, and returns both once its long poll asks for `ahead` runs or more."""
    scenario.put_task()
    proxy = scenario.start_proxy()
    worker = scenario.start_worker(proxy.endpoint, lease=lease)

    def asks_ahead():
        do_backlog(scenario)
        return wait_for("a long poll", proxy.long_poll).request.get("ahead", 0) >= ahead

    wait_for("a long poll that asks for runs ahead", asks_ahead)
    return worker, proxy


def take_slot(scenario, worker, action="wait", last_jobs=()):
    """Returns a run that has the slot until `let_finish`, and the runs that were submitted behind it."""
    long_job = {"payload": {"do": action, "file": str(scenario.directory / "finish")}}
    running, *behind = submit_together(scenario, [long_job, *short_jobs(WAITING), *last_jobs])
    worker.wait_for_event("start", running)
    return running, behind


def starts(worker, runs):
    return [(run, attempt) for run, attempt in worker.events("start") if run in runs]


class Ahead(ClusterCase):
    size = 1

    def assert_run_once(self, scenario, runs, *workers):
        self.assertEqual([results(scenario.ended(run)) for run in runs], [["succeeded"]] * len(runs))
        started = [start for worker in workers for start in starts(worker, runs)]
        self.assertCountEqual(started, [(run, 1) for run in runs])

    def assert_given_back(self, scenario, runs, worker):
        wait_for("the runs to return", lambda: all(scenario.get(run)["state"] == "pending" for run in runs))
        self.assertEqual([results(scenario.get(run)) for run in runs], [[]] * len(runs))
        self.assertEqual(starts(worker, runs), [])

    def check_backlog(self, scenario, concurrency):
        """Returns the runs in the order of their submission, the worker and its proxy."""
        scenario.put_task()
        proxy = scenario.start_proxy()
        worker = scenario.start_worker(proxy.endpoint, concurrency=concurrency)
        runs = []

        def has_claimed_ahead():
            runs.extend(do_backlog(scenario))
            return any(len(claimed(call)) > concurrency for call in proxy.calls("claims"))

        wait_for("a claim with more runs than slots", has_claimed_ahead)
        self.assert_run_once(scenario, runs, worker)
        changes = [1 if event["event"] == "start" else -1 for event in worker.printed("start", "end")]
        self.assertLessEqual(max(itertools.accumulate(changes)), concurrency)
        return runs, worker, proxy

    @in_every_sdk
    def test_one_slot_does_a_backlog_in_order(self, scenario):
        runs, worker, proxy = self.check_backlog(scenario, concurrency=1)
        given_back = declined(*proxy.recorded)
        kept = [run for run in runs if run not in given_back]
        self.assertEqual(starts(worker, kept), [(run, 1) for run in kept])

    @in_every_sdk
    def test_a_backlog_keeps_to_the_concurrency(self, scenario):
        self.check_backlog(scenario, concurrency=3)

    @in_every_sdk
    def test_a_drain_declines_the_waiting_runs(self, scenario):
        worker, proxy = start_fast_worker(scenario)
        running, waiting = take_slot(scenario, worker)
        worker.process.terminate()
        wait_for_declines(proxy, waiting)
        self.assert_given_back(scenario, waiting, worker)
        scenario.let_finish()
        self.assertEqual(worker.exit_status(), 0)
        self.assert_run_once(scenario, [running], worker)
        self.assert_run_once(scenario, waiting, worker, scenario.start_worker())

    @in_every_sdk
    def test_a_kill_costs_a_waiting_run_only_its_first_attempt(self, scenario):
        worker, proxy = start_fast_worker(scenario, SHORT_LEASE, ahead=WAITING + len(MAY_NOT_WAIT))
        last_jobs = []
        for fields in MAY_NOT_WAIT:
            task = f"task-{unique()}"
            scenario.node.call(
                "PUT", f"{DEFAULT}/tasks/{task}", {"target": {"queue": {"name": scenario.queue}}, **fields}
            )
            last_jobs.append({"task": task, "payload": {"do": "echo"}})
        proxy.swallow = declined
        running, behind = take_slot(scenario, worker, last_jobs=last_jobs)
        worker.kill()
        waiting = behind[:WAITING]
        never_held = behind[WAITING:]
        self.assertEqual(times_claimed(proxy, never_held), [0] * len(never_held))
        self.assertEqual(starts(worker, behind), [])
        scenario.let_finish()
        other = scenario.start_worker()
        self.assert_run_once(scenario, never_held, other)
        for run in [running, *waiting]:
            self.assertEqual(results(scenario.ended(run)), ["outcome_unknown", "succeeded"])
            self.assertEqual(starts(other, [run]), [(run, 2)])

    @in_every_sdk
    def test_a_cancelled_waiting_run_never_starts(self, scenario):
        worker, proxy = start_fast_worker(scenario)
        let_declines_pass = hold_back_declines(scenario, proxy)
        running, waiting = take_slot(scenario, worker)
        for run, query in zip(waiting, ("", "?grace=1h"), strict=True):
            self.assertEqual(scenario.get(run)["state"], "running")
            scenario.node.call("POST", f"{DEFAULT}/runs/{run}/cancel{query}")
        let_declines_pass()
        # The first has lost its lease, and a worker that has heard so need not decline it.
        wait_for_declines(proxy, waiting[1:])
        for run in waiting:
            scenario.ended(run, "cancelled")
        scenario.let_finish()
        self.assert_run_once(scenario, [running, scenario.trigger("echo")], worker)
        self.assertEqual(starts(worker, waiting), [])

    def check_long_job(self, scenario, action):
        worker, proxy = start_fast_worker(scenario, SHORT_LEASE)
        running, waiting = take_slot(scenario, worker, action)
        wait_for_declines(proxy, waiting)
        self.assert_given_back(scenario, waiting, worker)
        # Until its next heartbeat, the worker has had time to claim them again.
        wait_for_heartbeats(scenario, proxy, worker, leases=0)
        self.assertEqual(times_claimed(proxy, waiting), [1] * WAITING)
        scenario.let_finish()
        self.assert_run_once(scenario, [running, *waiting], worker)

    @in_every_sdk
    def test_a_job_that_takes_long_gives_the_waiting_runs_back(self, scenario):
        self.check_long_job(scenario, "wait")

    @in_every_sdk
    def test_so_does_a_job_that_blocks(self, scenario):
        self.check_long_job(scenario, "block")

    @in_every_sdk
    def test_an_idle_worker_does_the_runs_that_wait_behind_a_long_job(self, scenario):
        worker, proxy = start_fast_worker(scenario)
        let_declines_pass = hold_back_declines(scenario, proxy)
        running, waiting = take_slot(scenario, worker, "block")
        idle_proxy = scenario.start_proxy()
        idle = scenario.start_worker(idle_proxy.endpoint)
        wait_for("the idle worker's claim", lambda: idle_proxy.calls("claims"))
        self.assertEqual([scenario.get(run)["state"] for run in waiting], ["running"] * WAITING)
        let_declines_pass()
        self.assert_run_once(scenario, waiting, idle)
        scenario.let_finish()
        self.assert_run_once(scenario, [running], worker)
        self.assertEqual(starts(worker, waiting), [])

    @in_every_sdk
    def test_the_runs_of_a_lost_response_are_recovered_and_wait_for_the_slot(self, scenario):
        worker, proxy = start_fast_worker(scenario)
        proxy.drop_response = "claims"
        running, waiting = take_slot(scenario, worker)
        self.assertEqual(claimed(proxy.dropped), [running, *waiting])
        wait_for_declines(proxy, waiting)
        self.assert_given_back(scenario, waiting, worker)
        scenario.let_finish()
        self.assert_run_once(scenario, [running, *waiting], worker)
