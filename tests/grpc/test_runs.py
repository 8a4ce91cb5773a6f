"""The services Runs and Workflows."""

import json

from campanile.v1 import runs_pb2 as pb
from campanile.v1 import workers_pb2, workflows_pb2

from support.case import QUEUE
from support.grpc_client import BIG_NUMBERS, NO_RUN, SharedNodeCase, json_string
from support.harness import wait_for


class Runs(SharedNodeCase):
    def setUp(self):
        super().setUp()
        self.task = self.put()

    def test_get_shows_a_run_from_start_to_end(self):
        id = self.trigger(payload_json="1")
        run = self.get_run(id)
        self.assertEqual((run.id, run.task, run.task_id, run.version, run.queue), (id, "a", self.task.id, 1, "q"))
        self.assertEqual((run.state, run.attempt), (pb.RUN_STATE_PENDING, 0))
        self.assertFalse(run.HasField("finished_at") or run.HasField("progress"))
        claimed = self.take()
        self.heartbeat(claimed, progress=0.25)
        run = self.get_run(id)
        self.assertEqual((run.state, run.attempt, run.worker, run.progress), (pb.RUN_STATE_RUNNING, 1, "w", 0.25))
        self.assertEqual((run.fencing_token, run.scheduled_at), (claimed.fencing_token, claimed.scheduled_at))
        self.complete(claimed, output_json=BIG_NUMBERS)
        run = self.get_run(id)
        self.assertEqual((run.state, run.payload_json, run.output_json), (pb.RUN_STATE_SUCCEEDED, "1", BIG_NUMBERS))
        [attempt] = run.attempts
        self.assertEqual((attempt.number, attempt.result), (1, pb.ATTEMPT_RESULT_SUCCEEDED))
        self.assertEqual(attempt.ended_at, run.finished_at)

    def test_an_unknown_run_is_not_found(self):
        elsewhere = {"namespace": self.new_namespace(), "run": self.trigger()}
        for method in ("Runs.Get", "Runs.Cancel", "Runs.Retry", "Workflows.ListSteps", "Workflows.Signal"):
            for fields in ({"run": NO_RUN}, {"run": "nonsense"}, {}, elsewhere):
                with self.subTest(method, **fields):
                    self.refused("NOT_FOUND", "run_not_found", method, **fields)

    def test_list_pages_newest_first_and_filters(self):
        self.put("b")
        ids = [self.trigger(name, payload_json="1") for name in "aaba"]
        self.call("Runs.Cancel", run=ids[1])
        for fields, expected in [
            # The list of a namespace has a finished run at the time of its end.
            ({}, [1, 3, 2, 0]),
            ({"task": "a"}, [3, 1, 0]),
            ({"task": self.task.id, "state": pb.RUN_STATE_PENDING}, [3, 0]),
            ({"state": pb.RUN_STATE_CANCELLED}, [1]),
        ]:
            with self.subTest(**fields):
                pages = self.client.pages("Runs.List", page_size=2, **fields)
                listed = [(run.id, run.payload_json) for page in pages for run in page.runs]
                self.assertEqual(listed, [(ids[index], "") for index in expected])
                self.assertEqual(len(pages[0].runs), min(2, len(expected)))

    def test_list_refuses_invalid_filters(self):
        for _ in range(2):
            self.trigger()
        token = self.call("Runs.List", page_size=1).next_page_token
        self.refused("INVALID_ARGUMENT", "invalid_page_token", "Runs.List", task="a", page_token=token)
        self.refused("INVALID_ARGUMENT", "invalid_field", "Runs.List", field="state", state=99)
        self.refused("NOT_FOUND", "task_not_found", "Runs.List", task="missing")
        for task in ("", "a"):
            self.refused("INVALID_ARGUMENT", "limit_exceeded", "Runs.List", task=task, page_size=1001)

    def test_cancel_ends_a_run_unless_it_has_succeeded(self):
        self.assertEqual(self.call("Runs.Cancel", run=self.trigger()).run.state, pb.RUN_STATE_CANCELLED)
        id = self.trigger()
        self.complete(self.take())
        self.refused("FAILED_PRECONDITION", "run_finished", "Runs.Cancel", run=id)

    def test_cancel_gives_the_worker_a_grace_period(self):
        id = self.trigger()
        claimed = self.take()
        for seconds, code in [(-1, "invalid_field"), (3601, "limit_exceeded"), (2**63 - 1, "limit_exceeded")]:
            self.refused("INVALID_ARGUMENT", code, "Runs.Cancel", field="grace", run=id, grace={"seconds": seconds})
        self.call("Runs.Cancel", run=id, grace={"seconds": 600})
        result = self.heartbeat(claimed)
        self.assertEqual(result.state, workers_pb2.LEASE_STATE_CANCEL)
        self.assertGreater(result.expires_in.seconds, 0)

    def test_retry_starts_a_new_run_once_for_each_key(self):
        id = self.trigger(payload_json="1")
        self.refused("FAILED_PRECONDITION", "run_live", "Runs.Retry", run=id)
        self.call("Runs.Cancel", run=id)
        self.refused("INVALID_ARGUMENT", "malformed_json", "Runs.Retry", field="payload_json", run=id, payload_json="{")
        fields = {"run": id, "payload_json": BIG_NUMBERS, "idempotency_key": "k"}
        first, second = (self.call("Runs.Retry", **fields).run for _ in range(2))
        self.assertEqual((first.id, first.repeated, second.repeated), (second.id, False, True))
        run = self.get_run(first.id)
        self.assertEqual((run.retry_of, run.payload_json), (id, BIG_NUMBERS))
        self.refused("INVALID_ARGUMENT", "idempotency_mismatch", "Runs.Retry", run=id, idempotency_key="k")

    def test_a_part_names_its_run(self):
        self.put("wide", shards=2)
        id = self.trigger("wide")
        claimed = self.take()
        self.assertEqual((claimed.part.of, claimed.part.total), (id, 2))
        self.assertEqual(self.get_run(claimed.run).part, claimed.part)


class Workflows(SharedNodeCase):
    def start_flow(self, **fields):
        return self.call("Workflows.Start", name="flow", **fields).run.id

    def test_a_workflow_runs_through_a_worker_and_a_signal(self):
        self.put_workflow(work={"target": QUEUE}, approve={"needs": ["work"], "signal": {}})
        id = self.start_flow(payload_json=BIG_NUMBERS)
        claimed = self.take()
        self.assertEqual(claimed.payload_json, BIG_NUMBERS)
        context = claimed.workflow
        self.assertEqual(
            (context.task, context.run, context.step, context.HasField("item")), ("flow", id, "work", False)
        )
        self.assertEqual(self.get_run(claimed.run).workflow, context)
        self.complete(claimed, output_json="1")
        wait_for("the signal's step", lambda: self.call("Workflows.ListSteps", run=id).steps[1].awaits_signal)
        signalled = self.call("Workflows.Signal", run=id, step="approve", output_json=BIG_NUMBERS).step
        self.assertEqual(signalled.name, "approve")
        self.wait_for_run(id, "succeeded")
        steps = [step for page in self.client.pages("Workflows.ListSteps", run=id, page_size=1) for step in page.steps]
        expected = [("work", claimed.run), ("approve", "")]
        self.assertEqual([(step.name, step.run) for step in steps], expected)
        self.assertEqual({step.state for step in steps}, {workflows_pb2.STEP_STATE_SUCCEEDED})
        self.assertTrue(all(step.HasField("started_at") and step.HasField("finished_at") for step in steps))
        self.assertEqual(self.call("Workflows.ListSteps", run=id, step="approve").steps[0].output_json, BIG_NUMBERS)

    def test_start_fires_once_for_each_key(self):
        self.put_workflow(work={"target": QUEUE})
        runs = [self.start_flow(idempotency_key=key) for key in "aab"]
        self.assertEqual([run == runs[0] for run in runs], [True, True, False])
        other = {"name": "flow", "payload_json": "1", "idempotency_key": "a"}
        self.refused("INVALID_ARGUMENT", "idempotency_mismatch", "Workflows.Start", **other)

    def test_start_needs_a_workflow_and_a_valid_payload(self):
        self.refused("NOT_FOUND", "task_not_found", "Workflows.Start", name="flow")
        self.refused("FAILED_PRECONDITION", "not_a_workflow", "Workflows.Start", name=self.put().name)
        self.put_workflow(work={"target": QUEUE})
        self.refused("INVALID_ARGUMENT", "malformed_json", "Workflows.Start", name="flow", payload_json="{")

    def test_list_steps_pages_the_items_of_a_step(self):
        self.put_workflow(each={"target": QUEUE, "for_each": {"items": "payload"}})
        id = self.start_flow(payload_json=json.dumps(list("abc")))
        self.assertEqual([self.take().workflow.HasField("item") for _ in range(3)], [True] * 3)
        pages = self.client.pages("Workflows.ListSteps", run=id, step="each", page_size=2)
        self.assertEqual([[step.item for step in page.steps] for page in pages], [[0, 1], [2]])
        token = pages[0].next_page_token
        self.refused("INVALID_ARGUMENT", "invalid_page_token", "Workflows.ListSteps", run=id, page_token=token)

    def test_steps_that_do_not_fit_the_call_are_refused(self):
        self.put()
        self.put_workflow(work={"target": QUEUE}, approve={"signal": {}})
        plain = self.trigger()
        id = self.start_flow()
        for method in ("Workflows.ListSteps", "Workflows.Signal"):
            self.refused("FAILED_PRECONDITION", "not_a_workflow", method, run=plain, step="work")
            self.refused("NOT_FOUND", "step_not_found", method, run=id, step="missing")
        self.refused("FAILED_PRECONDITION", "signal_refused", "Workflows.Signal", run=id, step="work")
        for text, code in [("{", "malformed_json"), (json_string(65537), "limit_exceeded")]:
            fields = {"run": id, "step": "approve", "output_json": text}
            self.refused("INVALID_ARGUMENT", code, "Workflows.Signal", **fields)
