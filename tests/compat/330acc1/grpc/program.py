"""A program written for the .proto files of release 0.3, which calls every method. It needs an empty namespace."""

import json
import os
import queue
import time
from datetime import timedelta

import grpc
from campanile.v1 import (
    events_pb2,
    events_pb2_grpc,
    progress_pb2,
    progress_pb2_grpc,
    runs_pb2,
    runs_pb2_grpc,
    tasks_pb2,
    tasks_pb2_grpc,
    workers_pb2,
    workers_pb2_grpc,
    workflows_pb2,
    workflows_pb2_grpc,
)

NAMESPACE = os.environ["CAMPANILE_NAMESPACE"]
DEADLINE = 90
OPTIONS = {"metadata": [("authorization", f"Bearer {os.environ['CAMPANILE_TOKEN']}")], "timeout": DEADLINE}
JOBS = {"queue": {"name": "jobs"}}
BIG = '{"id":123456789012345678901234567890}'

channel = grpc.insecure_channel(os.environ["CAMPANILE_ENDPOINT"].removeprefix("http://"))


def service(name, messages, stubs):
    stub = getattr(stubs, f"{name}Stub")(channel)

    def call(method, **fields):
        request = getattr(messages, f"{name}{method}Request")(namespace=NAMESPACE, **fields)
        return getattr(stub, method)(request, **OPTIONS)

    return call


tasks = service("Tasks", tasks_pb2, tasks_pb2_grpc)
runs = service("Runs", runs_pb2, runs_pb2_grpc)
events = service("Events", events_pb2, events_pb2_grpc)
workers = service("Workers", workers_pb2, workers_pb2_grpc)
workflows = service("Workflows", workflows_pb2, workflows_pb2_grpc)


def until(probe):
    deadline = time.monotonic() + DEADLINE
    while not (value := probe()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)
    return value


def refusal(call, method, **fields):
    """Returns the status of a failed call, and its trailers."""
    try:
        call(method, **fields)
    except grpc.RpcError as error:
        return error.code().name, dict(error.trailing_metadata())
    raise AssertionError(f"{method} succeeded")


def definition(target=JOBS, **fields):
    return json.dumps({"target": target, **fields})


def heartbeat(job, **fields):
    beat = workers_pb2.Heartbeat(run=job.run, fencing_token=job.fencing_token, **fields)
    return workers("Heartbeat", worker="w", runs=[beat]).results[0]


def claim():
    times = {"wait": timedelta(seconds=5), "lease": timedelta(minutes=5)}
    worker = {"worker": "w", "capacity": 1, "labels": {"gpu": "yes"}, "zone": "a", "version": "1"}
    [job] = until(lambda: workers("Claim", queues=["jobs"], max=1, **worker, **times).runs)
    assert heartbeat(job).state == workers_pb2.LEASE_STATE_OK
    return job


def complete(job, result=workers_pb2.WORK_RESULT_SUCCEED, **fields):
    completion = workers_pb2.Completion(run=job.run, fencing_token=job.fencing_token, result=result, **fields)
    return workers("Complete", worker="w", runs=[completion]).results[0]


def manage_tasks():
    text = definition(schedules=[{"at": "2099-01-01T00:00:00Z"}], labels={"team": "a"})
    written = tasks("Put", name="report", definition_json=text).task
    assert (written.change, written.version, written.state) == (
        tasks_pb2.CHANGE_CREATED,
        1,
        tasks_pb2.TASK_STATE_ACTIVE,
    )
    assert written.next_due_at.ToDatetime().year == 2099
    task = tasks("Get", name=written.id).task
    assert (task.name, task.namespace) == ("report", NAMESPACE) and task.HasField("created_at")
    again = tasks("Put", name="report", definition_json=task.definition_json, if_version=1).task
    assert again.change == tasks_pb2.CHANGE_UNCHANGED
    create = {"name": "report-2", "definition_json": definition(on_success="missing"), "idempotency_key": "k"}
    created = tasks("Create", **create).task
    assert "unknown_successor" in [warning.code for warning in created.warnings]
    assert tasks("Create", **create).task.id == created.id
    first = tasks("List", prefix="rep", page_size=1)
    second = tasks("List", prefix="rep", page_size=1, page_token=first.next_page_token)
    assert [task.name for task in (*first.tasks, *second.tasks)] == ["report", "report-2"]
    assert tasks("Pause", name="report").task.change == tasks_pb2.CHANGE_PAUSED
    assert len(tasks("List", state=tasks_pb2.TASK_STATE_PAUSED, labels={"team": "a"}).tasks) == 1
    assert tasks("Resume", name="report", skip=True).task.change == tasks_pb2.CHANGE_RESUMED
    run = tasks("Trigger", name="report-2").run
    deleted = tasks("Delete", name="report-2", cancel_runs=True)
    assert deleted.task.state == tasks_pb2.TASK_STATE_DELETED
    until(lambda: runs("Get", run=run.id).run.state == runs_pb2.RUN_STATE_CANCELLED)


def errors():
    status, trailers = refusal(tasks, "Get", name="missing")
    assert (status, trailers["campanile-code"]) == ("NOT_FOUND", "task_not_found")
    assert trailers.get("campanile-retryable") != "true"
    status, trailers = refusal(tasks, "Put", name="bad", definition_json=definition(schedules=[{"cron": "no"}]))
    assert (status, trailers["campanile-field"]) == ("INVALID_ARGUMENT", "schedules[0].cron")
    assert refusal(tasks, "Create", name="report", definition_json=definition())[0] == "ALREADY_EXISTS"
    assert refusal(tasks, "Pause", name="report", if_version=99)[0] == "ABORTED"
    assert refusal(workflows, "Start", name="report")[1]["campanile-code"] == "not_a_workflow"
    answer = workers("Claim", worker="w", queues=["jobs", "missing"], claim_id="1")
    assert answer.refused["missing"].code == "queue_not_found" and answer.mode == workers_pb2.WORKER_MODE_WORK


def work():
    tasks("Put", name="mail", definition_json=definition())
    started = tasks("Trigger", name="mail", payload_json=BIG, idempotency_key="mail").run
    job = claim()
    assert (job.run, job.occurrence_id, job.payload_json) == (started.id, started.occurrence_id, BIG)
    assert (job.task, job.queue, job.attempt) == ("mail", "jobs", 1) and job.HasField("scheduled_at")
    assert heartbeat(job, progress=0.5, checkpoint_json="7").expires_in.seconds > 0
    failed = complete(job, workers_pb2.WORK_RESULT_FAIL, error="busy", retry_after=timedelta(milliseconds=10))
    assert failed.state == runs_pb2.RUN_STATE_RETRYING
    assert not complete(claim(), workers_pb2.WORK_RESULT_RELEASE).HasField("error")
    last = claim()
    assert (last.attempt, last.checkpoint_json) == (2, "7") and last.fencing_token > job.fencing_token
    assert heartbeat(job).state == workers_pb2.LEASE_STATE_LOST
    assert complete(last, workers_pb2.WORK_RESULT_FAIL, error="no", never_retry=True).state == runs_pb2.RUN_STATE_FAILED
    assert complete(last).error.code == "run_finished"
    attempt = runs("Get", run=job.run).run.attempts[0]
    assert (attempt.number, attempt.result, attempt.error) == (1, runs_pb2.ATTEMPT_RESULT_FAILED, "busy")

    retry = runs("Retry", run=job.run, payload_json="2", idempotency_key="retry").run
    assert complete(claim(), output_json=BIG).state == runs_pb2.RUN_STATE_SUCCEEDED
    run = runs("Get", run=retry.id).run
    assert (run.retry_of, run.payload_json, run.output_json) == (job.run, "2", BIG) and run.HasField("finished_at")
    assert [run.id for run in runs("List", task="mail").runs] == [retry.id, job.run]
    assert [run.id for run in runs("List", state=runs_pb2.RUN_STATE_FAILED).runs] == [job.run]

    tasks("Trigger", name="mail")
    job = claim()
    assert runs("Cancel", run=job.run).run.state == runs_pb2.RUN_STATE_CANCELLED
    assert heartbeat(job).state == workers_pb2.LEASE_STATE_CANCEL


def send_events():
    tasks("Put", name="on-order", definition_json=definition(triggers=[{"event": {"type": "order.*"}}]))
    event = events_pb2.Event(id="1", source="/shop", type="order.placed", attributes={"subject": "s"}, data_json="7")
    binary = events_pb2.Event(id="2", source="/shop", type="scan", data_bytes=b"\xff")
    first, repeat, _, bad = events("Send", events=[event, event, binary, events_pb2.Event(id="3")]).results
    assert (first.matched, first.duplicate, repeat.duplicate, bad.error.code) == (1, False, True, "invalid_field")
    page = events("List", source="/shop", start=0, wait=timedelta(seconds=30))
    assert (page.events[0].data_json, page.events[1].data_bytes) == ("7", b"\xff")
    assert not events("List", start=page.next).events
    job = claim()
    assert (job.payload_json, job.event.type, job.event.attributes["subject"]) == ("7", "order.placed", "s")
    complete(job)


def run_workflow():
    steps = {
        "approve": {"signal": {}},
        "pack": {"needs": ["approve"], "target": JOBS, "for_each": {"items": "payload"}},
    }
    tasks(
        "Put", name="order", definition_json=definition({"workflow": {"steps": steps, "output": "steps.pack.output"}})
    )
    run = workflows("Start", name="order", payload_json="[1]", idempotency_key="order").run.id
    until(lambda: workflows("ListSteps", run=run).steps[0].awaits_signal)
    assert workflows("Signal", run=run, step="approve", output_json="true").step.name == "approve"
    job = claim()
    assert (job.workflow.task, job.workflow.run, job.workflow.step) == ("order", run, "pack")
    assert job.workflow.HasField("item") and not job.workflow.undo
    complete(job, output_json="5")
    assert until(lambda: runs("Get", run=run).run.output_json) == "[5]"
    [item] = workflows("ListSteps", run=run, step="pack").steps
    assert (item.state, item.run, item.output_json) == (workflows_pb2.STEP_STATE_SUCCEEDED, job.run, "5")


def watch():
    requests = queue.Queue()
    stream = progress_pb2_grpc.ProgressStub(channel).Watch(iter(requests.get, None), **OPTIONS)

    def send(id, **request):
        requests.put(progress_pb2.ProgressWatchRequest(namespace=NAMESPACE, id=id, **request))

    def receive(id, kind):
        return next(response for response in stream if response.id == id and response.WhichOneof("update") == kind)

    run = tasks("Trigger", name="mail").run.id
    send("run", subscribe=progress_pb2.Subscribe(run=run))
    receive("run", "subscribed")
    assert receive("run", "state").state.state == runs_pb2.RUN_STATE_PENDING
    job = claim()
    running = receive("run", "state")
    assert (running.state.state, running.state.task) == (runs_pb2.RUN_STATE_RUNNING, "mail")
    heartbeat(job, progress=0.25)
    until(lambda: receive("run", "progress").progress.fraction == 0.25)
    send("run", unsubscribe=progress_pb2.Unsubscribe())
    receive("run", "ended")
    send("stop", cancel=progress_pb2.Cancel(run=run))
    assert receive("stop", "cancelled").cancelled.id == run
    send("bad", subscribe=progress_pb2.Subscribe(run="r999999999999"))
    assert receive("bad", "error").error.code == "run_not_found"
    send("resumed", subscribe=progress_pb2.Subscribe(run=run, after=running.position))
    assert receive("resumed", "state").state.state == runs_pb2.RUN_STATE_CANCELLED
    receive("resumed", "ended")
    requests.put(None)
    assert all(response.WhichOneof("update") is None for response in stream)


for part in (manage_tasks, errors, work, send_events, run_workflow, watch):
    part()
channel.close()
print("finished")
