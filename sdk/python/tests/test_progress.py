"""What Python adds to progress and `Throttled`, which tests/conformance holds."""

import itertools
import threading
import time
from unittest import mock

from campanile import Release, Throttled
from sdk_support import DROP, Case, problem, wait
from support.harness import DEADLINE_SECONDS, wait_for

POOL_APP = """
import os, time, campanile
app = campanile.App(queue="q")

@app.task(durable=True)
def index(job):
    job.log("start")
    job.set_progress(0.25, {"stage": "é"})
    while not os.path.exists("proceed"):
        time.sleep(0.02)
    job.steps.run("parse", lambda key: job.set_progress(0.5))
    job.steps.sleep("rest", 0.001)
    job.log("end")
    job.steps.wait("approve")
    return "é" * 250_000
"""


def items_with(field, requests, kind="heartbeats"):
    """Returns the items with this field, for each request that has any."""
    found = ([item for item in body["runs"] if field in item] for path, body in list(requests) if path.endswith(kind))
    return [items for items in found if items]


class Progress(Case):
    def serve(self, handler, endpoint=None, **options):
        worker = self.worker(endpoint, **options)
        worker.default(handler)
        self.start(worker)

    def shown(self, run):
        view = self.client.get_run(run)
        return view.get("progress"), view.get("progress_data")

    def test_a_stream_of_changes_makes_one_heartbeat_a_second_also_beside_checkpoints(self):
        def handle(job):
            for number in itertools.count():
                job.set_progress(0.5, number)
                job.save_checkpoint(number)
                if proceed.is_set():
                    return number

        endpoint, requests = self.proxy()
        started_at = time.monotonic()
        self.serve(handle, endpoint, concurrency=2)
        proceed = self.gate()
        runs = [self.submit(), self.submit()]
        wait_for("heartbeats for both runs", lambda: list(map(len, items_with("progress", requests))).count(2) >= 2)
        self.assertLessEqual(len(items_with("progress", requests)), time.monotonic() - started_at + 1)
        proceed.set()
        for run in runs:
            self.assertEqual(self.shown(self.ended(run)["id"]), (1, self.ended(run)["output"]))

    def test_a_change_is_sent_until_it_is_stored_and_then_never_again(self):
        def rule(_path, body, forward):
            has_progress = any("progress" in item for item in body.get("runs", ()))
            return failures.pop() if has_progress and failures else forward()

        def handle(job):
            while not proceed.wait(0.01):
                job.set_progress(0.5, "same")
            job.save_checkpoint(1)

        failures = [DROP, problem(403, "forbidden", retryable=False)]
        endpoint, requests = self.proxy(rule)
        self.serve(handle, endpoint)
        proceed = self.gate()
        run = self.submit()
        wait_for("the progress", lambda: self.shown(run) == (0.5, "same"))
        proceed.set()
        self.ended(run)
        self.assertEqual(items_with("checkpoint", requests)[-1][0].keys(), {"run", "token", "checkpoint"})
        self.assertEqual(items_with("progress", requests, "completions"), [])

    def test_the_data_of_many_runs_takes_several_heartbeats(self):
        count = 8
        barrier = threading.Barrier(count, timeout=DEADLINE_SECONDS)

        def handle(job):
            barrier.wait()
            job.set_progress(0.5, "x" * 1000)
            wait(proceed)

        self.enterContext(mock.patch("campanile._heartbeat.ATTACHED_BYTES", 3200))
        endpoint, requests = self.proxy()
        self.serve(handle, endpoint, concurrency=count)
        proceed = self.gate()
        runs = [self.submit() for _ in range(count)]
        wait_for("all progress", lambda: all(self.shown(run) == (0.5, "x" * 1000) for run in runs))
        self.assertLessEqual(max(map(len, items_with("progress", requests))), 3)

    def test_progress_that_a_node_rejects_costs_no_checkpoint_and_no_result(self):
        def handle(job):
            # Only a node sees that the two keys are the same.
            job.set_progress(0.5, {1: 1, "1": 2})
            job.save_checkpoint(1)
            job.set_progress(0.75)
            return "done"

        self.serve(handle)
        ended = self.ended(self.submit())
        self.assertEqual((ended["output"], ended["attempt"], ended.get("progress_data")), ("done", 1, None))

    def test_a_function_in_a_process_reports_once_and_has_a_large_result(self):
        (self.directory / "jobs.py").write_text(POOL_APP)
        self.output(self.spawn("-c", "import jobs; jobs.app.sync()"))
        self.spawn("-m", "campanile", "worker", "jobs:app", "--processes", "1")
        run = self.client.trigger("index")["run"]
        wait_for("the progress", lambda: self.shown(run) == (0.25, {"stage": "é"}))
        (self.directory / "proceed").touch()
        wait_for("the wait", lambda: len(self.client.list_steps(run)["items"]) == 3)
        wait_for("the release", lambda: self.client.get_run(run)["state"] == "pending")
        self.assertEqual(self.shown(run), (0.5, {"stage": "é"}))
        self.client.signal_step(run, "approve")
        self.assertTrue(self.ended(run)["output"] == "é" * 250_000)
        wait_for("the last line", lambda: len(self.client.run_logs(run)["items"]) >= 2)
        self.assertEqual([line["text"] for line in self.client.run_logs(run)["items"]], ["start\n", "end\n"])

    def test_the_longest_delay_of_an_exception_group_decides_whether_it_throttles(self):
        groups = {
            "throttled": [Release(60), Throttled(3600), Release(3600)],
            "released": [Throttled(60), Release(3600)],
        }

        def handle(job):
            raise ExceptionGroup("both", groups[job.task])

        endpoint, requests = self.proxy()
        self.serve(handle, endpoint)
        for task in groups:
            run = self.submit(task)
            wait_for("the release", lambda run=run: self.client.get_run(run).get("retry_at"))
            items = [item for _, body in list(requests) for item in body.get("completions", body.get("runs", ()))]
            release = next(item for item in items if item["run"] == run and "result" in item)
            self.assertEqual(release["result"], "release")
            self.assertEqual(release.get("throttled", False), task == "throttled")
