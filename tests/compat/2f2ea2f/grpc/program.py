"""A program that uses the methods and fields that release 0.4 added to the .proto files. It needs an empty namespace."""

import json
import os
from datetime import UTC, datetime, timedelta

import grpc
from campanile.v1 import (
    runs_pb2,
    runs_pb2_grpc,
    tasks_pb2,
    tasks_pb2_grpc,
    workers_pb2,
    workers_pb2_grpc,
    workflows_pb2,
    workflows_pb2_grpc,
)

OPTIONS = {"metadata": [("authorization", f"Bearer {os.environ['CAMPANILE_TOKEN']}")], "timeout": 90}
HOUR = timedelta(hours=1)
WAIT = timedelta(seconds=30)

channel = grpc.insecure_channel(os.environ["CAMPANILE_ENDPOINT"].removeprefix("http://"))


def service(name, messages, stubs):
    stub = getattr(stubs, f"{name}Stub")(channel)

    def call(method, **fields):
        request = getattr(messages, f"{name}{method}Request")(namespace=os.environ["CAMPANILE_NAMESPACE"], **fields)
        return getattr(stub, method)(request, **OPTIONS)

    return call


tasks = service("Tasks", tasks_pb2, tasks_pb2_grpc)
runs = service("Runs", runs_pb2, runs_pb2_grpc)
workers = service("Workers", workers_pb2, workers_pb2_grpc)
workflows = service("Workflows", workflows_pb2, workflows_pb2_grpc)


def work(handlers, **result):
    claim = {"claim_id": os.urandom(8).hex(), "queues": ["jobs"], "wait": WAIT, "handlers": handlers}
    [job] = workers("Claim", worker=handlers, **claim).runs
    workers("Complete", worker=handlers, runs=[{"run": job.run, "fencing_token": job.fencing_token, **result}])


def jobs():
    tasks(
        "Put",
        name="mail",
        definition_json=json.dumps({"target": {"queue": {"name": "jobs"}}, "retry": {"max_attempts": 1}}),
    )
    job = {"delay": HOUR, "priority": 5, "labels": {"order": "1"}, "idempotency_key": "first", "idempotency_ttl": HOUR}
    started = tasks("Trigger", name="mail", **job).run
    [listed] = runs("List", run_labels={"order": "1"}, delayed=True).runs
    assert (listed.id, listed.delayed, listed.due_at, listed.labels) == (
        started.id,
        True,
        started.due_at,
        {"order": "1"},
    )
    runs("Reschedule", run=started.id, delay=timedelta())
    work("old", result="WORK_RESULT_DECLINE", unhandled=True)
    work("new", result="WORK_RESULT_FAIL", error="no paper", stack="mail.py, line 7")
    repeated = tasks("Trigger", name="mail", wait=WAIT, **job)
    assert (repeated.run.id, repeated.state, repeated.error) == (started.id, runs_pb2.RUN_STATE_FAILED, "no paper")

    [retried] = runs("RetryMatching", selection={"task": "mail", "states": ["RUN_STATE_FAILED"]}).runs
    failed = runs("Get", run=started.id).run
    assert (failed.stack, failed.retried_as) == ("mail.py, line 7", retried.retried_as)
    work("new", result="WORK_RESULT_SUCCEED", output_json="7")
    assert runs("Get", run=retried.retried_as, wait=WAIT).run.output_json == "7"
    assert runs("Retry", run=started.id, force=True).run.id != retried.retried_as


def batches():
    later = tasks_pb2.Job(payload_json="2", at=datetime.now(UTC) + HOUR, priority=1, labels={"batch": "a"})
    later.idempotency_key = "second"
    batch = [later, tasks_pb2.Job(payload_json="3", idempotency_key="first")]
    accepted, refused = tasks("TriggerBatch", name="mail", jobs=batch, idempotency_ttl=HOUR).results
    assert (accepted.error.code, refused.error.code) == ("", "idempotency_mismatch"), (accepted, refused)
    for dry_run in (True, False):
        selection = runs_pb2.RunSelection(run_labels={"batch": "a"}, delayed=True, dry_run=dry_run, page_size=10)
        assert [one.run for one in runs("CancelMatching", selection=selection).runs] == [accepted.run.id]
    assert runs("Get", run=accepted.run.id).run.state == runs_pb2.RUN_STATE_CANCELLED


def rejection():
    tasks(
        "Put",
        name="refund",
        definition_json=json.dumps({"target": {"workflow": {"steps": {"approve": {"signal": {}}}}}}),
    )
    run = tasks("Trigger", name="refund").run.id
    assert not workflows("Reject", run=run, step="approve", reason="over budget").step.outcome_unknown
    assert runs("Get", run=run, wait=WAIT).run.state == runs_pb2.RUN_STATE_FAILED


jobs()
batches()
rejection()
print("finished")
