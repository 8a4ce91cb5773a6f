"""What a worker reports about an attempt, and how the report gets past a call that fails."""

import json

from functions import THROW, FunctionScenario, run, sleep
from proxy import CUT
from scenario import ClusterCase, do_backlog, endpoint, in_every_sdk, only_in, results
from support.harness import DEFAULT, unique, wait_for

except_rust = only_in("python", "typescript", "go")


def reports(proxy, job):
    return [item for item in proxy.completions() if item["run"] == job]


def is_claim_with_results(call):
    return call.kind == "claims" and bool(call.completions())


def runs_of(calls):
    return [item["run"] for call in calls for item in call.completions()]


def put_task_without_runs_ahead(scenario):
    """A limit keeps runs from waiting in the worker, so each result frees a slot for its claim."""
    scenario.put_task(concurrency={"key": scenario.task, "limit": 100})


class Results(ClusterCase):
    size = 1

    def work_until(self, scenario, worker, condition):
        """Does backlogs, whose jobs must run once. On a busy machine, one may have no claim with results."""
        jobs = []
        wait_for("claims with results", lambda: jobs.extend(do_backlog(scenario)) or condition())
        self.assertEqual([results(scenario.get(job)) for job in jobs], [["succeeded"]] * len(jobs))
        self.assertCountEqual(worker.events("start"), [(job, 1) for job in jobs])

    def fail_claims_with_results(self, scenario, concurrency):
        """Returns the proxy once claims with results have failed in each way, and a later one has succeeded."""
        failures = [403, 404, 429, 503, CUT]
        proxy = scenario.start_proxy()
        proxy.refuse = lambda call: is_claim_with_results(call) and failures and failures.pop()
        worker = scenario.start_worker(proxy.endpoint, concurrency=concurrency)
        self.work_until(scenario, worker, lambda: any(c.status for c in proxy.recorded if is_claim_with_results(c)))
        return proxy

    @in_every_sdk
    def test_a_claim_that_fails_does_not_hold_back_its_results(self, scenario):
        scenario.put_task()
        self.fail_claims_with_results(scenario, concurrency=4)

    @except_rust
    def test_a_claim_with_results_is_tried_once_and_they_then_go_alone(self, scenario):
        put_task_without_runs_ahead(scenario)
        proxy = self.fail_claims_with_results(scenario, concurrency=1)
        claims = list(filter(is_claim_with_results, proxy.recorded))
        for job in runs_of(claims[:5]):
            self.assertEqual(runs_of(claims).count(job), 1)
            self.assertIn(job, runs_of(proxy.calls("completions")))

    @in_every_sdk
    def test_a_claim_with_results_may_lose_its_response(self, scenario):
        def has_lost_results():
            return proxy.dropped and is_claim_with_results(proxy.dropped)

        def lose_response(call):
            if is_claim_with_results(call) and not has_lost_results():
                proxy.drop_response = "claims"

        put_task_without_runs_ahead(scenario)
        proxy = scenario.start_proxy()
        proxy.refuse = lose_response
        self.work_until(scenario, scenario.start_worker(proxy.endpoint, concurrency=2), has_lost_results)

    @except_rust
    def test_a_later_result_overtakes_a_call_that_gets_no_answer(self, scenario):
        def goes_ahead():
            gates = [unique(), unique()]
            first, later = jobs = [scenario.trigger_held("wait", until=gate) for gate in gates]
            for job in jobs:
                worker.wait_for_event("start", job)
            proxy.swallow = lambda call: call.completions() and silence(then=gates[1])
            scenario.let_finish(gates[0])
            self.assertEqual([results(scenario.ended(job)) for job in jobs], [["succeeded"]] * 2)
            return [runs_of([call]) for call in proxy.recorded if {first, later} & {*runs_of([call])}][1] == [later]

        def silence(then):
            proxy.swallow = None
            scenario.let_finish(then)
            return True

        scenario.put_task()
        proxy = scenario.start_proxy()
        worker = scenario.start_worker(proxy.endpoint, concurrency=2)
        # On a busy machine, the first result may be repeated before the later one is ready.
        wait_for("the later result to go ahead", goes_ahead)

    @except_rust
    def test_a_result_leaves_an_endpoint_whose_proxy_has_no_node(self, scenario):
        proxy = scenario.start_proxy()
        proxy.refuses_as_node = False
        proxy.refuse = lambda call: call.kind == "completions" and 404
        job = scenario.trigger("echo")
        scenario.start_worker(proxy.endpoint, endpoint(scenario.node))
        self.assertEqual(results(scenario.ended(job)), ["succeeded"])

    @in_every_sdk
    def test_a_body_limit_fails_only_the_run_that_exceeds_it(self, scenario):
        scenario.put_task()
        proxy = scenario.start_proxy()
        proxy.refuse = lambda call: len(json.dumps(call.request)) > 5000 and 413
        for as_node in (False, True):
            proxy.refuses_as_node = as_node
            large, *others = [scenario.trigger("echo", text="x" * size) for size in (6000, 3000, 3000)]
            worker = scenario.start_worker(proxy.endpoint, concurrency=3)
            self.assertEqual([results(scenario.ended(job)) for job in others], [["succeeded"]] * 2)
            [attempt] = scenario.ended(large, "failed")["attempts"]
            self.assertRegex(attempt["error"], "rejected the output|the output was rejected")
            self.assertEqual({item.get("failure") for item in reports(proxy, large)}, {None, "unknown"})
            worker.process.terminate()
            self.assertEqual(worker.exit_status(), 0)

    @except_rust
    def test_a_rejected_failure_loses_its_stack_and_keeps_its_kind(self, scenario):
        scenario.put_task(retry={"max_attempts": 1})
        proxy = scenario.start_proxy()
        scenario.start_worker(proxy.endpoint)
        self.assertIn("conformance", scenario.ended(scenario.trigger("fail", times=1, panic=True), "failed")["stack"])
        for status in (400, 413):
            proxy.refuse = lambda call, status=status: any("stack" in item for item in call.completions()) and status
            ended = scenario.ended(scenario.trigger("fail", times=1, panic=True), "failed")
            self.assertIn("asked to fail", ended["attempts"][0]["error"])
            sent = {("stack" in item, item["failure"]) for item in reports(proxy, ended["id"])}
            self.assertEqual(sent, {(True, "error"), (False, "error")})

    @in_every_sdk
    def test_the_kind_of_a_failure_comes_from_its_cause(self, scenario):
        s = scenario.enter_context(FunctionScenario(scenario.language, self.nodes, self.peers))
        s.define(s.plain)
        s.proxy.refuse = lambda call: call.kind == "steps" and 403
        kinds = {
            s.node.trigger(DEFAULT, s.plain, {"do": "fatal"}): "error",
            s.start(THROW).id: "error",
            s.start(sleep("")).id: "stopped",
            s.start(run("unstored")).id: "unknown",
        }
        s.work()
        for job, kind in kinds.items():
            s.ended(job, "failed")
            self.assertEqual(reports(s.proxy, job)[0]["failure"], kind)
