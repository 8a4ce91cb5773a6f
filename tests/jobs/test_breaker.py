"""Circuit breakers, with a receiver that has an endpoint for each customer."""

import threading

from support.harness import Receiver, wait_for
from support.jobs import JobCase

AFTER = 3
JOBS = 40


class Breakers(JobCase):
    def setUp(self):
        super().setUp()
        self.is_back = threading.Event()
        self.status = 503
        self.api = self.enterContext(Receiver(self.answer))

    def answer(self, request):
        is_down = request.path == "/acme" and not self.is_back.is_set()
        return self.status if is_down else 200, b"", {}

    def create_task(self, *flags):
        url = self.api.url + "/{{ payload.customer }}"
        breaker = f"{self.namespace}-{{{{ payload.customer }}}}={AFTER}"
        self.cli("task", "create", "hook", "--url", url, "--templates", "--breaker", breaker, *flags)

    def submit_for(self, customer, count):
        _, answers = self.batch([{"payload": {"customer": customer}}] * count, task="hook")
        return [answer["job"]["run"] for answer in answers]

    def held_runs(self):
        return self.node.metric(f'campanile_breaker_held_runs{{namespace="{self.namespace}"}}')

    def test_a_dead_endpoint_delays_no_other_and_gets_every_job_when_it_is_back(self):
        self.create_task("--breaker-probe", "1h", "--concurrency", "all=1")
        held = self.submit_for("acme", JOBS)
        [other] = self.submit_for("globex", 1)
        self.node.wait_for_run(self.path, other, "succeeded")
        wait_for("all runs to be held", lambda: self.held_runs() == JOBS)
        self.assertEqual([request.path for request in self.api.requests], ["/acme"] * AFTER + ["/globex"])
        why = self.get(f"runs/{held[-1]}/why")
        self.assertEqual(why["why"], "breaker_open")
        self.assertIn(f"after {AFTER} failures in a row", why["detail"])
        self.assertIn(f"breaker {self.namespace}-acme of namespace {self.namespace}: it is open", self.doctor())

    def test_probes_cost_no_attempts_and_a_success_frees_all_runs(self):
        self.create_task("--breaker-probe", "1s", "--concurrency", "all=1", "--max-attempts", "2")
        jobs = self.submit_for("acme", AFTER)
        # Each job has had its two attempts by then.
        wait_for("probes", lambda: len(self.api.requests) > 2 * AFTER)
        self.is_back.set()
        for job in jobs:
            self.node.wait_for_run(self.path, job, "succeeded")
        self.assertEqual(self.held_runs(), 0)

    def test_status_410_opens_it(self):
        self.status = 410
        self.create_task("--breaker-probe", "1h", "--concurrency", "all=1")
        self.submit_for("acme", JOBS)
        wait_for("the other runs to be held", lambda: self.held_runs() == JOBS - AFTER)
        self.assertEqual(len(self.api.requests), AFTER)

    def test_invalid_settings_are_refused(self):
        workflow = {"workflow": {"steps": {"a": {"task": "mail"}}}}
        cases = [
            ({"breaker": {"after": 0}}, "breaker.after"),
            ({"breaker": {"after": 1, "probe": "10ms"}}, "breaker.probe"),
            ({"breaker": {"after": 1, "key": "{{ labels.team }}"}}, "breaker.key"),
            ({"breaker": {"after": 1}, "target": workflow}, "breaker"),
        ]
        for fields, field in cases:
            body = {"target": {"queue": {"name": "q"}}, **fields}
            status, problem = self.node.send("PUT", f"{self.path}/tasks/invalid", body)
            self.assertEqual((status, problem.get("field")), (400, field), problem)
