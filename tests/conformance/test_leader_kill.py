"""The leader gets SIGKILL while the workers of all languages are busy."""

import threading

from harness import DEADLINE_SECONDS, DEFAULT, wait_for
from scenario import ClusterCase, available_languages, endpoint

CONCURRENCY = 8
HELD = CONCURRENCY // 2
BEFORE, AFTER = 100, 200


class LeaderKill(ClusterCase):
    def leader(self):
        return self.nodes[wait_for("a leader", lambda: self.nodes[0].get("/v1/cluster").get("leader")) - 1]

    def test_every_run_succeeds_and_no_attempt_starts_twice(self):
        languages = len(available_languages()) or 1
        killed = []

        def kill_leader():
            killed.append(self.leader())
            killed[0].kill()

        halfway = threading.Barrier(languages, timeout=2 * DEADLINE_SECONDS)
        busy = threading.Barrier(languages, kill_leader, timeout=DEADLINE_SECONDS)

        def work(scenario):
            # Half of the slots hold runs throughout. The other half wait after `BEFORE` runs for the other languages.
            held = [scenario.trigger_held("wait") for _ in range(HELD)]
            runs = [scenario.trigger("echo") for _ in range(BEFORE)]
            runs += [scenario.trigger_held("wait", until="halfway") for _ in range(CONCURRENCY - HELD)]
            runs += [scenario.trigger("echo") for _ in range(AFTER)]
            leader = self.leader()
            followers = [node for node in self.nodes if node is not leader]
            worker = scenario.start_worker(*map(endpoint, [leader, *followers]), concurrency=CONCURRENCY)

            def wait_for_starts(count):
                wait_for(f"{count} started runs", lambda: len(worker.events("start")) >= count)

            wait_for_starts(BEFORE + CONCURRENCY)
            halfway.wait()
            scenario.let_finish("halfway")
            wait_for_starts(BEFORE + 2 * CONCURRENCY)
            busy.wait()

            scenario.node = next(node for node in self.nodes if node not in killed)
            worker.wait_for_event("end", runs[-1])
            scenario.let_finish()
            queue = f"{DEFAULT}/queues/{scenario.queue}/runs"
            wait_for("an empty queue", lambda: not scenario.node.items(queue))
            states = {run["id"]: run["state"] for run in scenario.node.items(f"{DEFAULT}/tasks/{scenario.task}/runs")}
            self.assertEqual(states, dict.fromkeys(held + runs, "succeeded"))
            self.assertCountEqual(worker.events("start"), [(run, 1) for run in held + runs])

        self.side_by_side(work)
