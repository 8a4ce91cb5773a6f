"""Concurrent triggers share a batch request, and each keeps its own answer whatever happens to that."""

import threading
from itertools import chain
from urllib.parse import quote

from proxy import BATCH
from scenario import ClusterCase, only_in
from support.harness import DEADLINE_SECONDS, DEFAULT

LOST = "lost"
OLD_NODE = "a node without the route"
PRIORITIES = (1, 2, 3, 4, 101)
"""Of the jobs in a round. The last is too high."""


def round_of(call):
    job = call.request[0] if call.kind == BATCH else call.request
    return job["payload"]["round"]


class Sharing(ClusterCase):
    size = 1

    def check_rounds(self, scenario, faults):
        """Triggers a round of jobs for each fault of a batch. After the last fault, a round must have no batch."""

        def refuse(call):
            number = round_of(call)
            if number == len(faults):
                return None
            if call.kind != BATCH:
                # Jobs are sure to gather only while the first ones are in flight.
                has_batch[number].wait(DEADLINE_SECONDS)
                return None
            has_batch[number].set()
            proxy.refuses_as_node = faults[number] in (400, 429, 503, OLD_NODE)
            if faults[number] == LOST:
                proxy.drop_response = BATCH
                return None
            return 404 if faults[number] == OLD_NODE else faults[number]

        def job(number, priority):
            return {"task": scenario.task, "payload": {"round": number, "priority": priority}, "priority": priority}

        has_batch = [threading.Event() for _ in faults]
        proxy = scenario.start_proxy()
        proxy.refuse = refuse
        rounds = [[job(number, priority) for priority in PRIORITIES] for number in range(len(faults) + 1)]
        runs = scenario.runs()
        answers = scenario.start_script("trigger", rounds=rounds, through=proxy).answer()
        for sent, answer in zip(chain(*rounds), answers, strict=True):
            if sent["priority"] > 100:
                self.assertIn("101 is not between", answer["error"])
            else:
                runs.append(answer["run"])
                self.assertEqual(scenario.get(answer["run"])["payload"], sent["payload"])
        self.assertCountEqual(scenario.runs(), runs)
        self.assertEqual({round_of(call) for call in proxy.calls(BATCH)}, set(range(len(faults))))

    @only_in("python", "typescript", "go")
    def test_each_job_is_stored_once_and_only_a_missing_route_stops_the_sharing(self, scenario):
        scenario.put_task()
        for faults in ([None, LOST, 400, 413, 429, 503, 404], [403], [405], [OLD_NODE]):
            self.check_rounds(scenario, faults)

    @only_in("python", "typescript")
    def test_large_jobs_of_several_tasks_share_a_request_unless_a_proxy_refuses_that(self, scenario):
        other = f"{scenario.task}/a:b"
        scenario.put_task()
        path = f"{DEFAULT}/tasks/{quote(other, safe='')}"
        scenario.node.call("PUT", path, {"target": {"queue": {"name": scenario.queue}}})
        tasks = [scenario.task, other, scenario.task, other, scenario.task]
        rounds = [[{"task": task, "payload": text, "priority": 1} for task in tasks] for text in ("x" * 20_000, "x")]
        for status in (None, 403):
            proxy = scenario.start_proxy()
            proxy.refuses_as_node = False
            proxy.refuse = lambda call, status=status: "/-/" in call.path and status
            answers = scenario.start_script("trigger", rounds=rounds, through=proxy).answer()
            self.assertEqual([scenario.get(answer["run"])["task"] for answer in answers], tasks * 2)
            first, *later = ["/-/" in call.path for call in proxy.calls(BATCH)]
            self.assertEqual((first, set(later)), (True, {not status}))
        self.assertEqual(len(scenario.runs()) + len(scenario.node.items(f"{path}/runs")), 4 * len(tasks))
