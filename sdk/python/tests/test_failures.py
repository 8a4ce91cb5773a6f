"""What a failure says about its work."""

from unittest import mock

from campanile import ApiError, PermanentError, UnreadablePayload
from sdk_support import Case, problem
from support.harness import wait_for

ONCE = {"max_attempts": 1}
POOL_APP = """
import os, signal, time, campanile
app = campanile.App(queue="q")
app.task("die", retry={"max_attempts": 1})(lambda: os.kill(os.getpid(), signal.SIGKILL))
app.task("pay", delivery="at_most_once")(app.tasks["die"].function)
app.task("ship", durable=True, retry={"max_attempts": 2, "initial": "10ms"})(
    lambda job: job.steps.run("ship", lambda key: app.tasks["die"]())
)
app.task("hang", retry={"max_attempts": 1}, timeout=1)(lambda: time.sleep(120))
"""
PYTHON_CAUSES = {
    "raises-async": (mock.AsyncMock(side_effect=KeyError), "error"),
    "raises-wrapped": (lambda job: mock.AsyncMock(side_effect=KeyError)(), "error"),
    "unusable-output": (lambda job: object(), "unknown"),
}
CAUSES = {
    **PYTHON_CAUSES,
    "raises": (mock.Mock(side_effect=PermanentError("the output is empty")), "error"),
    "unreadable": (mock.Mock(side_effect=UnreadablePayload), "refused"),
    "function-raises": (mock.Mock(side_effect=PermanentError), "error"),
    "function-misused": (lambda job: job.steps.sleep("", 1), "stopped"),
    "function-unstored": (lambda job: job.steps.run("a", str), "unknown"),
}


def completions(body):
    return [item for item in body.get("completions") or body.get("runs", ()) if "result" in item]


class Failures(Case):
    def recording_proxy(self):
        """Returns a proxy that refuses every step, and the failures that it has got, by run."""
        reports = {}

        def rule(path, body, forward):
            if path.endswith("/steps"):
                return problem(403, "forbidden", retryable=False)
            for item in completions(body or {}):
                reports[item["run"]] = (item.get("failure"), item.get("retry"))
            return forward()

        return self.proxy(rule)[0], reports

    def start_pool(self, endpoint):
        (self.directory / "pool_app.py").write_text(POOL_APP)
        self.spawn("-m", "campanile", "worker", "pool_app:app", "--sync", "--processes=1", CAMPANILE_ENDPOINT=endpoint)
        wait_for("the tasks", lambda: len(self.client.list_tasks()["items"]) == 4)

    def check_kinds(self, cases, middleware=None):
        endpoint, reports = self.recording_proxy()
        worker = self.worker(endpoint)
        if middleware:
            worker.around_job(middleware)
        for task, (handler, _) in cases.items():
            worker.task(task, durable=task.startswith("function"))(handler)
        self.start(worker)
        for task, (_, failure) in cases.items():
            run = self.submit(task, retry=ONCE, **({"durable": {}} if task.startswith("function") else {}))
            self.ended(run, "failed")
            self.assertEqual(reports[run][0], failure, task)

    def test_the_kind_comes_from_the_cause(self):
        self.check_kinds(PYTHON_CAUSES)

    def test_middleware_that_replaces_the_error_keeps_the_kind(self):
        def replace(job):
            try:
                yield
            except Exception as error:
                raise ValueError("the function cannot go on") from error

        self.check_kinds(CAUSES, replace)

    def test_middleware_fails_before_the_work_or_after_it(self):
        def fail(job):
            if job.task == "after":
                yield
            raise ValueError

        self.check_kinds({"before": (str, "refused"), "after": (str, "unknown")}, fail)

    def test_a_process_that_died_or_timed_out_is_unknown(self):
        endpoint, reports = self.recording_proxy()
        self.start_pool(endpoint)
        for task, retry in (("die", "auto"), ("hang", "timed_out")):
            run = self.client.trigger(task)["run"]
            self.assertEqual(wait_for("the report", lambda run=run: reports.get(run)), ("unknown", retry))

    def test_a_killed_process_leaves_its_run_in_doubt(self):
        self.start_pool(self.endpoint)
        for task in ("die", "ship", "pay"):
            run = self.client.wait_for_run(self.client.trigger(task)["run"], 60)
            self.assertIn("killed by SIGKILL", run["attempts"][0]["error"])
            self.assertTrue(run.get("in_doubt"), run)
        self.assertRaises(ApiError, self.client.retry_run, run["id"])
