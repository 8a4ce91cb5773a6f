"""Uses the generated client as a user would: with its functions and models, never with handwritten requests.

`check.py` imports this module after it has generated `campanile_client`. Each check has its own tasks and queue, and
depends on no other check.
"""

import io
import json
from collections.abc import Callable
from datetime import UTC, datetime
from typing import TypeVar

import httpx
from campanile_client import Client
from campanile_client import models as m
from campanile_client.api.cluster import get_cluster
from campanile_client.api.namespaces import create_namespace, get_namespace
from campanile_client.api.runs import get_ledger, get_run, list_runs, retry_run
from campanile_client.api.tasks import (
    create_batch,
    create_task,
    delete_task,
    get_task,
    list_tasks,
    pause_task,
    preview_task,
    put_task,
    trigger_task,
)
from campanile_client.api.work import (
    beat,
    claim,
    complete,
    get_queue,
    list_dead,
    list_queues,
    list_workers,
    put_queue,
    why,
)
from campanile_client.api.workflows import list_steps, pause_run, resume_run, signal_step
from campanile_client.types import File

from check import DEADLINE_SECONDS, poll

T = TypeVar("T")
Check = Callable[[Client], None]

NS = "default"
FAR_FUTURE = datetime(2099, 1, 1, tzinfo=UTC)
CHECKS: list[Check] = []


def check(function: Check) -> Check:
    CHECKS.append(function)
    return function


def connect(url: str) -> Client:
    return Client(url, timeout=httpx.Timeout(DEADLINE_SECONDS), httpx_args={"trust_env": False})


def expect(kind: type[T], value: object) -> T:
    assert isinstance(value, kind), f"expected {kind.__name__}, got {value!r}"
    return value


def queue_task(queue: str, **fields: object) -> m.TaskSpecSentBack:
    return m.TaskSpecSentBack(target=m.TargetQueue(m.QueueTarget(name=queue)), **fields)


def put_and_read(client: Client, name: str, spec: m.TaskSpecSentBack) -> m.TaskView:
    written = expect(m.TaskWritten, put_task.sync(NS, name, client=client, body=spec))
    assert written.change == m.Change.CREATED, written
    task = expect(m.TaskView, get_task.sync(NS, name, client=client))
    assert (task.id, task.name) == (written.id, name), task
    return task


def trigger_and_claim(client: Client, name: str) -> m.ClaimedRun:
    """Creates a task, triggers it and claims the run. The task, its queue and the worker are all called `name`."""
    put_and_read(client, name, queue_task(name))
    body = m.TriggerRequest(payload={"to": ["ann"]})
    triggered = expect(m.Triggered, trigger_task.sync(NS, name, client=client, body=body))
    request = m.ClaimRequest(worker=name, queues=[name], wait="20s", lease="1m")
    [run] = expect(m.Claimed, claim.sync(NS, client=client, body=request)).runs
    assert (run.run, run.payload) == (triggered.run, {"to": ["ann"]}), run
    return run


def send_completion(client: Client, worker: str, run: m.CompleteRun) -> m.CompletedRun:
    request = m.CompleteRequest(worker=worker, runs=[run])
    [completed] = expect(m.Completed, complete.sync(NS, client=client, body=request)).runs
    return completed


@check
def each_kind_of_schedule_is_read_back(client: Client) -> None:
    schedules = {
        "at": m.ScheduleAt(at=FAR_FUTURE),
        "delay": m.ScheduleDelay(delay="1h"),
        "every": m.ScheduleEvery(every="1h"),
        "cron": m.ScheduleCron(cron="30 2 * * *", time_zone="Europe/Berlin", dst=m.Dst.SKIP),
        "repeat": m.ScheduleRepeat(repeat="R3/2099-01-31T09:00:00+08:00/P1M"),
    }
    for kind, schedule in schedules.items():
        task = put_and_read(client, f"schedule-{kind}", queue_task("schedules", schedules=[schedule]))
        assert task.schedules == [schedule], task.schedules
        expect(datetime, expect(m.NextView, task.next_).due_at)
    preview = expect(m.Preview, preview_task.sync(NS, "schedule-at", client=client))
    assert [item.scheduled_at for item in preview.items] == [FAR_FUTURE], preview


@check
def each_kind_of_target_is_read_back(client: Client) -> None:
    # These tasks have no schedule and are never triggered, so nothing is sent or run.
    def target_of(name: str, target: object) -> object:
        return put_and_read(client, f"target-{name}", m.TaskSpecSentBack(target=target)).target

    headers = m.HttpTargetHeaders.from_dict({"x-team": "night"})
    sent = m.HttpTarget(url=f"{client.get_httpx_client().base_url}/hook", method=m.HttpMethod.PUT, headers=headers)
    http = expect(m.TargetHttp, target_of("http", m.TargetHttp(sent))).http
    assert (http.url, http.method, http.headers) == (sent.url, m.HttpMethod.PUT, headers), http

    queue = expect(m.TargetQueue, target_of("queue", m.TargetQueue(m.QueueTarget(name="mail", fair_key="a")))).queue
    assert (queue.name, queue.fair_key) == ("mail", "a"), queue

    program = m.ExecTarget(argv=["/usr/bin/true"], limits=m.ExecLimits(memory_mib=64))
    command = expect(m.TargetExec, target_of("exec", m.TargetExec(program))).exec_
    assert (command.argv, command.limits) == (program.argv, program.limits), command

    handler = expect(m.TargetHandler, target_of("handler", m.TargetHandler(m.HandlerTarget(name="resize")))).handler
    assert handler.name == "resize", handler


@check
def nested_settings_are_read_back(client: Client) -> None:
    settings = {
        "retry": m.Retry(max_attempts=2, initial="2s", factor=3, max_="1m", jitter=0.5),
        "catch_up": m.CatchUp(grace="2s", window="1h", policy=m.CatchUpPolicy.SKIP),
        "retention": m.Retention(runs=5, age="1d"),
        "concurrency": m.Concurrency(key="reports", limit=2),
        "rate_limit": m.RateLimit(key="reports", rate="10/s"),
        "dedup": m.Dedup(key="reports", ttl="1h", mode=m.DedupMode.EXTEND),
        "overlap": m.Overlap.SKIP,
        "priority": -5,
        "payload": {"a": [1, None]},
    }
    task = put_and_read(client, "settings", queue_task("settings", **settings))
    assert {name: getattr(task, name) for name in settings} == settings, task


@check
def a_task_that_was_read_can_be_sent_back(client: Client) -> None:
    task = put_and_read(client, "sent-back", queue_task("sent-back", schedules=[m.ScheduleEvery(every="1h")]))
    body = m.TaskSpecSentBack.from_dict(task.to_dict())
    written = expect(m.TaskWritten, put_task.sync(NS, task.name, client=client, body=body, if_match='"1"'))
    assert written.change == m.Change.UNCHANGED, written


@check
def tasks_are_listed_in_pages(client: Client) -> None:
    tasks = [put_and_read(client, f"listed-{number}", queue_task("listed")) for number in range(3)]
    first = expect(m.PageTaskView, list_tasks.sync(NS, client=client, prefix="listed-", limit=2))
    rest = list_tasks.sync(NS, client=client, prefix="listed-", limit=2, page_token=first.next_page_token)
    items = first.items + expect(m.PageTaskView, rest).items
    assert [expect(m.TaskView, item).id for item in items] == [task.id for task in tasks], items


@check
def a_task_is_created_paused_and_deleted(client: Client) -> None:
    answer = create_task.sync(NS, client=client, body=queue_task("unnamed"), idempotency_key="order-1")
    task = expect(m.TaskWritten, answer).id
    assert expect(m.TaskWritten, pause_task.sync(NS, task, client=client)).state == m.TaskStatus.PAUSED
    assert expect(m.TaskWritten, delete_task.sync(NS, task, client=client)).change == m.Change.DELETED


@check
def a_batch_is_sent_and_answered_as_ndjson(client: Client) -> None:
    line = json.dumps(queue_task("batch", name="batch").to_dict())
    answer = create_batch.sync(NS, client=client, body=File(io.BytesIO(f"{line}\n{line}\n".encode())))
    created, refused = map(json.loads, expect(File, answer).payload)
    assert m.BatchLineTask.from_dict(created).task.name == "batch", created
    assert m.BatchLineError.from_dict(refused).error.code == "task_exists", refused


@check
def a_worker_claims_heartbeats_and_completes(client: Client) -> None:
    run = trigger_and_claim(client, "work")
    heartbeat = m.BeatRun(run=run.run, token=run.token, progress=0.5, checkpoint={"sent": 1})
    request = m.BeatRequest(worker="work", runs=[heartbeat])
    [beaten] = expect(m.Beaten, beat.sync(NS, client=client, body=request)).runs
    assert beaten.state == m.Holding.OK, beaten
    running = expect(m.RunView, get_run.sync(NS, run.run, client=client))
    assert (running.state, running.progress, running.fencing_token) == (m.RunState.RUNNING, 0.5, run.token), running

    success = m.CompleteRun(run=run.run, token=run.token, result=m.WorkResult.SUCCEED, output=[7])
    completed = send_completion(client, "work", success)
    assert (completed.status, completed.state) == (200, "succeeded"), completed
    [listed] = expect(m.PageRunView, list_runs.sync(NS, "work", client=client)).items
    ended = expect(m.RunView, get_run.sync(NS, expect(m.RunView, listed).id, client=client))
    assert (ended.state, ended.output) == (m.RunState.SUCCEEDED, [7]), ended
    assert [(attempt.token, attempt.result) for attempt in ended.attempts] == [(run.token, m.AttemptResult.SUCCEEDED)]


@check
def a_token_that_differs_only_above_32_bits_is_refused(client: Client) -> None:
    run = trigger_and_claim(client, "fenced")
    success = m.CompleteRun(run=run.run, token=run.token + 2**32, result=m.WorkResult.SUCCEED)
    completed = send_completion(client, "fenced", success)
    assert (completed.status, completed.code) == (409, "lease_lost"), completed


@check
def a_failed_run_is_a_dead_letter(client: Client) -> None:
    run = trigger_and_claim(client, "dead")
    failure = m.CompleteRun(run=run.run, token=run.token, result=m.WorkResult.FAIL, error="bounced", retry="never")
    assert send_completion(client, "dead", failure).state == "failed"
    [dead] = expect(m.PageRunView, list_dead.sync(NS, "dead", client=client)).items
    assert (dead.id, dead.attempts[0].error) == (run.run, "bounced"), dead


@check
def a_scheduled_run_is_in_the_ledger_and_says_why_it_waits(client: Client) -> None:
    expect(m.QueueView, put_queue.sync(NS, "paused", client=client, body=m.QueueSettingsSentBack(paused=True)))
    put_and_read(client, "ledger", queue_task("paused", schedules=[m.ScheduleDelay(delay="100ms")]))
    [line] = poll("the task to fire", lambda: expect(m.LedgerView, get_ledger.sync(NS, "ledger", client=client)).items)
    assert (line.kind, line.origin) == (m.Kind.FIRED, m.OriginView.SCHEDULE), line
    reason = expect(m.WhyView, why.sync(NS, line.run, client=client))
    assert (reason.state, reason.why) == (m.RunState.PENDING, m.Why.QUEUE_PAUSED), reason


@check
def a_workflow_is_written_signalled_and_retried(client: Client) -> None:
    steps = m.WorkflowSteps()
    steps["approve"] = m.Step(signal=m.Signal(fail_unless="output.ok"))
    steps["each"] = m.Step(needs=["approve"], join=1, for_each=m.ForEach(items=[1, 2]), sleep="0s")
    steps["never"] = m.Step(if_="false", target=m.TargetQueue(m.QueueTarget(name="steps")), with_={"n": "payload.n"})
    task = put_and_read(client, "workflow", m.TaskSpecSentBack(target=m.TargetWorkflow(m.Workflow(steps=steps))))
    read = expect(m.TargetWorkflow, task.target).workflow.steps
    assert read.additional_keys == steps.additional_keys, read
    assert (read["each"].join, read["never"].target) == (1, steps["never"].target), read

    run = expect(m.Triggered, trigger_task.sync(NS, "workflow", client=client)).run
    assert expect(m.RunView, pause_run.sync(NS, run, client=client)).paused is True
    assert not expect(m.RunView, resume_run.sync(NS, run, client=client)).paused
    signal = m.SignalRequest(output={"ok": True})
    assert expect(m.StepView, signal_step.sync(NS, run, "approve", client=client, body=signal)).step == "approve"
    poll("the run to succeed", lambda: get_run.sync(NS, run, client=client).state == m.RunState.SUCCEEDED)
    listed = expect(m.PageStepView, list_steps.sync(NS, run, client=client)).items
    assert [step.state for step in listed] == [m.StepState.SUCCEEDED] * 2 + [m.StepState.SKIPPED], listed
    assert expect(m.StepCounts, listed[1].items).succeeded == 2, listed

    retry = m.RetryRequest(from_=["each"], version=m.RetryVersion.LATEST)
    assert expect(m.Triggered, retry_run.sync(NS, run, client=client, body=retry)).kept == 2


@check
def queues_are_read_and_listed(client: Client) -> None:
    settings = m.QueueSettingsSentBack(rate="1000/s", concurrency=2**32 - 1)
    written = expect(m.QueueView, put_queue.sync(NS, "limited", client=client, body=settings))
    assert (written.rate, written.concurrency) == ("1000/s", 2**32 - 1), written
    assert get_queue.sync(NS, "limited", client=client) == written
    assert written in expect(m.PageQueueView, list_queues.sync(NS, client=client)).items


@check
def workers_are_listed(client: Client) -> None:
    trigger_and_claim(client, "seen")
    workers = expect(m.PageWorkerView, list_workers.sync(NS, client=client)).items
    [worker] = [expect(m.WorkerView, worker) for worker in workers if worker.name == "seen"]
    assert (worker.state, worker.queues) == (m.WorkerLife.ALIVE, ["seen"]), worker


@check
def a_quota_keeps_all_64_bits(client: Client) -> None:
    body = m.PutNamespaceSentBack(quota=m.Quota(tasks=2**63 - 1))
    expect(m.NamespaceView, create_namespace.sync("billing", client=client, body=body))
    namespace = expect(m.NamespaceView, get_namespace.sync("billing", client=client))
    assert expect(m.Quota, namespace.quota).tasks == 2**63 - 1, namespace


@check
def the_cluster_status_is_read(client: Client) -> None:
    cluster = expect(m.ClusterView, get_cluster.sync(client=client))
    assert cluster.leader == 1, cluster
    assert [(node.id, node.role) for node in cluster.nodes] == [(1, m.Role.LEADER)], cluster


@check
def errors_are_problems(client: Client) -> None:
    missing = expect(m.Problem, get_task.sync(NS, "missing", client=client))
    assert (missing.status, missing.code, missing.retryable) == (404, "task_not_found", False), missing
    # The operation does not list this status, so the client reads it as the default response.
    spec = queue_task("invalid", schedules=[m.ScheduleCron(cron="not cron")])
    invalid = expect(m.Problem, put_task.sync(NS, "invalid", client=client, body=spec))
    assert expect(str, invalid.field).startswith("schedules"), invalid
