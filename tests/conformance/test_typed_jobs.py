"""The way of a typed job, from its enqueue through middleware and handler to its result."""

import json
import re
import time

import pytest

from scenario import ClusterCase, in_every_sdk, only_in, results
from support.harness import DEFAULT, HOST, free_ports, unique, wait_for


def poll_seconds(call):
    number, unit = re.search(r"wait=([\d.]+)(ms|s|m)", call.path).groups()
    return float(number) * {"ms": 0.001, "s": 1, "m": 60}[unit]


def start_busy_worker(scenario):
    """Returns a worker and the run that fills its only slot until `let_finish`."""
    scenario.put_task()
    run = scenario.submit("held")
    file = scenario.directory / "finish"
    proxy = scenario.start_proxy()
    worker = scenario.start_script("work", {scenario.task: {"file": str(file)}}, through=proxy)
    wait_for("the first heartbeat", lambda: any(call.status == 200 for call in proxy.calls("heartbeats")))
    scenario.node.wait_for_run(DEFAULT, run, "running")
    return worker, run


class TypedJobs(ClusterCase):
    size = 1

    @in_every_sdk
    def test_an_enqueue_that_would_corrupt_its_value_stores_nothing(self, scenario):
        scenario.put_task()
        self.assertRegex(scenario.start_script("corrupt").answer("error"), "(?i)refund|another value")
        self.assertEqual(scenario.runs(), [])

    @in_every_sdk
    def test_a_repeated_batch_doubles_no_job_that_has_moved(self, scenario):
        def enqueue(*payloads):
            return scenario.start_script("enqueue", payloads=payloads, key=scenario.task)

        scenario.put_task()
        b, c, second_c = enqueue({"x": 1, "y": 2}, "c", "c").answer()
        self.assertEqual(enqueue("c", "c", {"y": 2, "x": 1}).answer(), [c, second_c, b])
        self.assertIn("key", enqueue("a", {"x": 1, "y": 2}, "c", "c").answer("error"))
        self.assertCountEqual(scenario.runs(), [b, c, second_c])

    @in_every_sdk
    def test_an_unreadable_payload_is_left_to_a_worker_with_other_code(self, scenario):
        start_busy_worker(scenario)
        run = scenario.submit("text")
        following = scenario.submit(7)
        old = scenario.start_script("work", {scenario.task: {"numbers": True}})
        self.assertEqual(scenario.ended(following)["output"], 7)
        scenario.let_finish()
        ended = scenario.ended(run)
        self.assertEqual((results(ended), ended["output"]), (["succeeded"], "text"))
        self.assertIn(run, old.stderr.read_text())

    @in_every_sdk
    def test_a_payload_that_no_worker_can_read_fails_in_its_last_attempt(self, scenario):
        scenario.put_task(retry={"max_attempts": 1})
        proxy = scenario.start_proxy()
        scenario.start_script("work", {scenario.task: {"numbers": True}}, through=proxy)
        [attempt] = scenario.ended(scenario.submit("text"), "failed")["attempts"]
        self.assertIn("payload", attempt["error"])
        # For the cluster, an error with an unreadable payload is a refusal too.
        self.assertEqual(proxy.completions()[-1]["failure"], "error" if scenario.language == "rust" else "refused")

    def check_producer_deploys_first(self, scenario, jobs, seconds):
        """For this time, the only worker is one that cannot read the jobs."""

        def is_refused_by_all(run):
            why = scenario.node.get(f"{DEFAULT}/runs/{run}/why")["detail"]
            self.assertNotEqual(scenario.get(run)["state"], "failed")
            return "cannot read" in why

        scenario.put_task()
        scenario.start_script("work", {scenario.task: {"numbers": True}})
        runs = [scenario.submit("text") for _ in range(jobs)]
        wait_for("the refusals", lambda: all(map(is_refused_by_all, runs)))
        time.sleep(seconds)
        scenario.start_script("work", {scenario.task: {}})
        self.assertEqual([results(scenario.ended(run)) for run in runs], [["succeeded"]] * jobs)

    @in_every_sdk
    def test_an_unreadable_payload_waits_for_a_worker_that_has_not_started(self, scenario):
        self.check_producer_deploys_first(scenario, jobs=1, seconds=0)

    @pytest.mark.long
    @in_every_sdk
    def test_no_job_dies_if_the_producer_deploys_a_minute_before_its_workers(self, scenario):
        self.check_producer_deploys_first(scenario, jobs=20, seconds=60)

    @in_every_sdk
    def test_middleware_has_labels_and_the_last_attempt_and_fails_only_its_attempt(self, scenario):
        scenario.put_task(retry={"initial": "10ms", "max_attempts": 3})
        broken = scenario.submit(1, labels={"break": "yes"})
        scenario.start_script("work", {scenario.task: {}})
        [labelled] = map(scenario.ended, scenario.start_script("enqueue", payloads=[2]).answer())
        self.assertEqual((results(labelled), labelled["labels"]), (["succeeded"], {"via": "middleware"}))
        ended = scenario.ended(broken)
        self.assertEqual((results(ended), ended["output"]), (["failed", "failed", "succeeded"], 1))
        self.assertIn("the middleware failed", ended["attempts"][0]["error"])

    @in_every_sdk
    def test_the_run_of_a_handler_that_saw_the_stop_is_released(self, scenario):
        worker, run = start_busy_worker(scenario)
        worker.process.terminate()
        self.assertEqual((worker.exit_status(), scenario.get(run)["state"]), (0, "pending"))
        scenario.finish_by_hand("done")
        ended = scenario.ended(run)
        self.assertEqual((ended["attempt"], ended["output"]), (1, "done"))

    @only_in("python", "typescript")
    def test_a_worker_warns_once_if_a_steps_name_gives_it_another_tasks_job(self, scenario):
        scenario.put_task()
        workflow = unique()
        steps = {"notify": {"task": scenario.task}}
        scenario.node.call("PUT", f"{DEFAULT}/tasks/{workflow}", {"target": {"workflow": {"steps": steps}}})
        worker = scenario.start_script("work_plain", task="notify")
        for _ in range(2):
            scenario.ended(scenario.node.trigger(DEFAULT, workflow))
        warning = f"notify. gets a job of the task .{scenario.task}"
        self.assertEqual(len(re.findall(warning, worker.stderr.read_text())), 1)

    @in_every_sdk
    def test_a_wait_outlasts_an_outage_and_shortens_its_polls_after_a_504(self, scenario):
        scenario.put_task()
        run = scenario.submit(1)
        proxy = scenario.start_proxy()
        # More failures than the six back-offs of a call.
        proxy.failures = [504, 503, 503, None, 502, 503, None, 503]
        waiter = scenario.start_script("result", run=run, through=proxy)
        wait_for("a long poll after the outage", lambda: any("wait=" in call.path for call in proxy.recorded[8:]))
        scenario.finish_by_hand("done")
        self.assertEqual(waiter.answer(), "done")
        first, second, *_ = [poll_seconds(call) for call in proxy.recorded if "wait=" in call.path]
        self.assertLessEqual(second, first / 2)
        self.assertEqual(len(re.findall("still waiting|wait for .* continues", waiter.stderr.read_text())), 1)

    @only_in("rust")
    def test_an_app_with_a_node_of_its_own_keeps_its_tasks_across_a_restart(self, scenario):
        node = {"id": 1, "data": str(scenario.directory / "data"), "peers": [], "listen": f"{HOST}:{free_ports(1)[0]}"}
        scenario.variables["CONFORMANCE_NODE"] = json.dumps(node)
        for change in ("created", "unchanged"):
            self.assertEqual(scenario.sync({scenario.task: {}})[0], {scenario.task: change})
