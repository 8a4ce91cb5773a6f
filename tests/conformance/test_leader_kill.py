"""The leader gets SIGKILL while the workers of all languages are busy."""

import threading
from concurrent.futures import ThreadPoolExecutor

from scenario import ClusterCase, available_languages, endpoint
from support.harness import DEADLINE_SECONDS, DEFAULT, wait_for

CONCURRENCY = 16
HELD = CONCURRENCY // 2
BEFORE = 30
AFTER = 90
"""Each language's short runs before and after the point at which the languages wait for each other."""


def trigger_short_runs(scenario, count):
    with ThreadPoolExecutor(CONCURRENCY) as threads:
        return list(threads.map(scenario.trigger, ["echo"] * count))


def wait_for_starts(worker, count):
    wait_for(f"{count} started runs", lambda: len(worker.events("start")) >= count)


class LeaderKill(ClusterCase):
    def setUp(self):
        languages = max(len(available_languages()), 1)
        self.all_waiting = threading.Barrier(languages, timeout=DEADLINE_SECONDS)
        self.all_busy = threading.Barrier(languages, self.kill_leader, timeout=DEADLINE_SECONDS)

    def leader(self):
        return self.nodes[wait_for("a leader", lambda: self.nodes[0].get("/v1/cluster").get("leader")) - 1]

    def kill_leader(self):
        leader = self.leader()
        leader.kill()
        self.survivor = next(node for node in self.nodes if node is not leader)

    def test_every_run_succeeds_and_no_attempt_starts_twice(self):
        self.side_by_side(self.work_through_the_kill)

    def work_through_the_kill(self, scenario):
        # Half of the slots hold their runs throughout. Runs in the other half wait for the other languages.
        held = [scenario.trigger_held("wait") for _ in range(HELD)]
        runs = trigger_short_runs(scenario, BEFORE)
        runs += [scenario.trigger_held("wait", until="all-waiting") for _ in range(CONCURRENCY - HELD)]
        runs += trigger_short_runs(scenario, AFTER)
        leader = self.leader()
        followers = [node for node in self.nodes if node is not leader]
        worker = scenario.start_worker(*map(endpoint, [leader, *followers]), concurrency=CONCURRENCY)
        wait_for_starts(worker, BEFORE + CONCURRENCY)
        self.all_waiting.wait()
        scenario.let_finish("all-waiting")
        wait_for_starts(worker, BEFORE + CONCURRENCY + 1)
        self.all_busy.wait()

        scenario.node = self.survivor
        wait_for_starts(worker, len(held + runs))
        scenario.let_finish()
        wait_for("an empty queue", lambda: not scenario.node.items(f"{DEFAULT}/queues/{scenario.queue}/runs"))
        states = {run["id"]: run["state"] for run in scenario.node.items(f"{DEFAULT}/tasks/{scenario.task}/runs")}
        self.assertEqual(states, dict.fromkeys(held + runs, "succeeded"))
        self.assertCountEqual(worker.events("start"), [(run, 1) for run in held + runs])
