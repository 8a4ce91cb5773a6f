"""Uses the generated client as a user would: with its functions and models, never with handwritten requests.

`test_openapi.py` imports this module after it has generated `campanile_client`, and runs each `check_` function as a
test. Each has its own tasks and queue, and depends on no other.
"""

import io
import json
from calendar import SATURDAY
from datetime import UTC, datetime, timedelta

import httpx
from campanile_client import Client
from campanile_client import models as m
from campanile_client.api.backfills import cancel_backfill, list_backfills, preview_backfill, start_backfill
from campanile_client.api.calendars import delete_calendar, get_calendar, list_calendars, put_calendar
from campanile_client.api.cluster import get_cluster
from campanile_client.api.namespaces import create_namespace, get_namespace
from campanile_client.api.runs import (
    cancel_run,
    count_runs,
    find_runs,
    get_ledger,
    get_run,
    list_runs,
    plan_retry,
    retry_run,
    settle_run,
)
from campanile_client.api.tasks import (
    create_batch,
    create_task,
    delete_task,
    forecast,
    get_task,
    get_version,
    list_outages,
    list_pauses,
    list_tasks,
    list_versions,
    pause_task,
    preview_task,
    put_task,
    rollback_task,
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
from campanile_client.api.workflows import list_steps, pause_run, reject_step, resume_run, signal_step
from campanile_client.types import File

from support.harness import DEADLINE_SECONDS, wait_for

NS = "default"
FAR_FUTURE = datetime(2099, 1, 1, tzinfo=UTC)


def connect(url: str) -> Client:
    return Client(url, timeout=httpx.Timeout(DEADLINE_SECONDS), httpx_args={"trust_env": False})


def expect[T](kind: type[T], value: object) -> T:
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


def check_each_kind_of_schedule_is_read_back(client: Client) -> None:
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


def check_each_kind_of_target_is_read_back(client: Client) -> None:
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


def check_nested_settings_are_read_back(client: Client) -> None:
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


def check_a_task_that_was_read_can_be_sent_back(client: Client) -> None:
    task = put_and_read(client, "sent-back", queue_task("sent-back", schedules=[m.ScheduleEvery(every="1h")]))
    body = m.TaskSpecSentBack.from_dict(task.to_dict())
    written = expect(m.TaskWritten, put_task.sync(NS, task.name, client=client, body=body, if_match='"1"'))
    assert written.change == m.Change.UNCHANGED, written


def check_tasks_are_listed_in_pages(client: Client) -> None:
    tasks = [put_and_read(client, f"listed-{number}", queue_task("listed")) for number in range(3)]
    first = expect(m.PageTaskView, list_tasks.sync(NS, client=client, prefix="listed-", limit=2))
    rest = list_tasks.sync(NS, client=client, prefix="listed-", limit=2, page_token=first.next_page_token)
    items = first.items + expect(m.PageTaskView, rest).items
    assert [expect(m.TaskView, item).id for item in items] == [task.id for task in tasks], items


def check_a_task_is_created_paused_and_deleted(client: Client) -> None:
    answer = create_task.sync(NS, client=client, body=queue_task("unnamed"), idempotency_key="order-1")
    task = expect(m.TaskWritten, answer).id
    assert expect(m.TaskWritten, pause_task.sync(NS, task, client=client)).state == m.TaskStatus.PAUSED
    assert expect(m.TaskWritten, delete_task.sync(NS, task, client=client)).change == m.Change.DELETED


def check_a_batch_is_sent_and_answered_as_ndjson(client: Client) -> None:
    line = json.dumps(queue_task("batch", name="batch").to_dict())
    answer = create_batch.sync(NS, client=client, body=File(io.BytesIO(f"{line}\n{line}\n".encode())))
    created, refused = map(json.loads, expect(File, answer).payload)
    assert m.BatchLineTask.from_dict(created).task.name == "batch", created
    assert m.BatchLineError.from_dict(refused).error.code == "task_exists", refused
    answer = create_batch.sync(NS, client=client, body=File(io.BytesIO(line.encode())), mode=m.CreateBatchMode.DRY_RUN)
    [planned] = map(json.loads, expect(File, answer).payload)
    assert m.BatchLineTask.from_dict(planned).task.change == m.Change.UNCHANGED, planned


def check_a_worker_claims_heartbeats_and_completes(client: Client) -> None:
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


def check_a_token_that_differs_only_above_32_bits_is_refused(client: Client) -> None:
    run = trigger_and_claim(client, "fenced")
    success = m.CompleteRun(run=run.run, token=run.token + 2**32, result=m.WorkResult.SUCCEED)
    completed = send_completion(client, "fenced", success)
    assert (completed.status, completed.code) == (409, "lease_lost"), completed


def check_a_failed_run_is_a_dead_letter(client: Client) -> None:
    run = trigger_and_claim(client, "dead")
    failure = m.CompleteRun(run=run.run, token=run.token, result=m.WorkResult.FAIL, error="bounced", retry="never")
    assert send_completion(client, "dead", failure).state == "failed"
    [dead] = expect(m.PageRunView, list_dead.sync(NS, "dead", client=client)).items
    assert (dead.id, dead.attempts[0].error) == (run.run, "bounced"), dead


def check_a_run_in_doubt_is_planned_and_settled(client: Client) -> None:
    run = trigger_and_claim(client, "doubt")
    assert expect(m.RunView, cancel_run.sync(NS, run.run, client=client)).in_doubt == 1
    plan = expect(m.RetryPlan, plan_retry.sync(NS, run.run, client=client, body=m.RetryRequest()))
    assert [step.action for step in plan.steps] == ["resend"], plan
    assert expect(m.RetryPlan, plan_retry.sync(NS, run.run, client=client, body=m.RetryRequest(payload=2))).refusal
    settled = expect(m.RunView, settle_run.sync(NS, run.run, client=client, body=m.SettleRequest(made=True)))
    assert settled.settled_as_made and not settled.in_doubt, settled


def check_a_scheduled_run_is_in_the_ledger_and_says_why_it_waits(client: Client) -> None:
    expect(m.QueueView, put_queue.sync(NS, "paused", client=client, body=m.QueueSettingsSentBack(paused=True)))
    put_and_read(client, "ledger", queue_task("paused", schedules=[m.ScheduleDelay(delay="100ms")]))
    [line] = wait_for(
        "the task to fire", lambda: expect(m.LedgerView, get_ledger.sync(NS, "ledger", client=client)).items
    )
    assert (line.kind, line.origin) == (m.Kind.FIRED, m.OriginView.SCHEDULE), line
    reason = expect(m.WhyView, why.sync(NS, line.run, client=client))
    assert (reason.state, reason.why) == (m.RunState.PENDING, m.Why.QUEUE_PAUSED), reason


def check_a_workflow_is_written_signalled_and_retried(client: Client) -> None:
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
    wait_for("the run to succeed", lambda: get_run.sync(NS, run, client=client).state == m.RunState.SUCCEEDED)
    listed = expect(m.PageStepView, list_steps.sync(NS, run, client=client)).items
    assert [step.state for step in listed] == [m.StepState.SUCCEEDED] * 2 + [m.StepState.SKIPPED], listed
    assert expect(m.StepCounts, listed[1].items).succeeded == 2, listed

    retry = m.RetryRequest(from_=["each"], version=m.RetryVersion.LATEST)
    assert expect(m.Triggered, retry_run.sync(NS, run, client=client, body=retry)).kept == 2


def check_a_step_is_rejected_and_its_run_is_retried_once(client: Client) -> None:
    steps = m.WorkflowSteps()
    steps["approve"] = m.Step(signal=m.Signal())
    steps["next"] = m.Step(needs=["approve"], join=m.JoinRule.FIRST, sleep="0s")
    put_and_read(client, "rejected", m.TaskSpecSentBack(target=m.TargetWorkflow(m.Workflow(steps=steps))))
    run = expect(m.Triggered, trigger_task.sync(NS, "rejected", client=client)).run
    expect(m.StepView, reject_step.sync(NS, run, "approve", client=client, body=m.RejectRequest(reason="too much")))
    wait_for("the run to fail", lambda: get_run.sync(NS, run, client=client).state == m.RunState.FAILED)
    step = expect(m.PageStepView, list_steps.sync(NS, run, client=client)).items[0]
    assert step.state == m.StepState.FAILED and "too much" in step.why, step

    def retry(**fields: object) -> object:
        return retry_run.sync(NS, run, client=client, body=m.RetryRequest(**fields))

    assert "nothing left to undo" in expect(m.Problem, retry(from_=m.RetryFromWord.UNDO)).detail
    again = expect(m.Triggered, retry()).run
    assert expect(m.RunView, get_run.sync(NS, run, client=client)).retried_as == again
    assert expect(m.Problem, retry()).code == "already_retried"
    expect(m.Triggered, retry(force=True))


def check_versions_are_read_and_rolled_back(client: Client) -> None:
    put_and_read(client, "history", queue_task("history", payload=1, keep_versions=5))
    expect(m.TaskWritten, put_task.sync(NS, "history", client=client, body=queue_task("history", payload=2)))
    written = rollback_task.sync(NS, "history", client=client, body=m.RollbackRequest(version=1), if_match='"2"')
    assert expect(m.TaskWritten, written).version == 3, written
    versions = expect(m.PageVersionInfo, list_versions.sync(NS, "history", client=client)).items
    assert ([one.version for one in versions], versions[0].rollback_of) == ([3, 2, 1], 1), versions
    second = expect(m.VersionView, get_version.sync(NS, "history", 2, client=client))
    assert (second.version, second.by, second.payload) == (2, "anonymous", 2), second
    expect(m.TaskWritten, pause_task.sync(NS, "history", client=client))
    [pause] = expect(m.PagePauseView, list_pauses.sync(NS, "history", client=client)).items
    assert pause.paused_by == "anonymous", pause


def check_a_calendar_is_written_used_and_deleted(client: Client) -> None:
    window = m.TimeWindow(from_=FAR_FUTURE, until=FAR_FUTURE + timedelta(hours=1))
    body = m.CalendarSpecSentBack(weekdays=["sat"], windows=[window])
    assert expect(m.CalendarWritten, put_calendar.sync(NS, "days", client=client, body=body)).change == m.Change.CREATED
    calendar = expect(m.CalendarView, get_calendar.sync(NS, "days", client=client))
    assert (calendar.version, calendar.weekdays, calendar.windows) == (1, ["sat"], [window]), calendar
    written = put_calendar.sync(NS, "days", client=client, body=m.CalendarSpecSentBack.from_dict(calendar.to_dict()))
    assert expect(m.CalendarWritten, written).change == m.Change.UNCHANGED, written
    assert [one.name for one in expect(m.PageCalendarView, list_calendars.sync(NS, client=client)).items] == ["days"]

    schedule = m.ScheduleCron(cron="0 9 * * mon", only_in=["days"], shift=m.Shift.NEXT)
    task = put_and_read(client, "shifted", queue_task("shifted", schedules=[schedule]))
    assert (task.schedules[0].only_in, task.next_.scheduled_at.weekday()) == ("days", SATURDAY), task
    assert expect(m.Problem, delete_calendar.sync(NS, "days", client=client)).code == "calendar_in_use"
    expect(m.TaskWritten, delete_task.sync(NS, "shifted", client=client))
    assert delete_calendar.sync_detailed(NS, "days", client=client).status_code == 204


def check_a_backfill_is_previewed_started_and_cancelled(client: Client) -> None:
    put_and_read(client, "backfill", queue_task("backfill", schedules=[m.ScheduleCron(cron="0 0 1 1 *")]))
    years = [datetime(year, 1, 1, tzinfo=UTC) for year in (2020, 2021)]
    request = m.BackfillRequest(from_=years[0], to=years[1], rate="1/h")
    assert expect(m.BackfillPreview, preview_backfill.sync(NS, "backfill", client=client, body=request)).items == years
    started = expect(m.BackfillView, start_backfill.sync(NS, "backfill", client=client, body=request))
    [run] = wait_for(
        "the first run", lambda: expect(m.PageRunView, list_runs.sync(NS, "backfill", client=client)).items
    )
    assert (run.backfill, run.scheduled_at) == (True, years[0]), run
    expect(m.BackfillView, cancel_backfill.sync(NS, "backfill", started.id, client=client))
    [listed] = expect(m.PageBackfillView, list_backfills.sync(NS, "backfill", client=client)).items
    assert (listed.state, listed.started, listed.total) == (m.BackfillState.CANCELLED, 1, 2), listed


def check_a_failure_shows_in_lists_counts_and_the_status(client: Client) -> None:
    run = trigger_and_claim(client, "failing")
    failure = m.CompleteRun(run=run.run, token=run.token, result=m.WorkResult.FAIL, retry="never")
    assert send_completion(client, "failing", failure).state == "failed"
    found = expect(m.PageRunView, find_runs.sync(NS, client=client, state="failed,missed", since="1h")).items
    assert found[0].id == run.run, found
    assert sum(minute.failed for minute in expect(m.PageRunCounts, count_runs.sync(NS, client=client)).items) > 0
    page = list_tasks.sync(NS, client=client, search="AILI", failing=True, include=m.ListTasksInclude.STATUS)
    [task] = expect(m.PageTaskView, page).items
    status = expect(m.ResultsView, task.status)
    assert (status.last_result, status.consecutive_failures) == (m.RunState.FAILED, 1), status


def check_the_forecast_and_outages_are_read(client: Client) -> None:
    labels = m.TaskSpecSentBackLabels.from_dict({"check": "forecast"})
    put_and_read(client, "forecast", queue_task("forecast", schedules=[m.ScheduleEvery(every="2h")], labels=labels))
    due = expect(m.Forecast, forecast.sync(NS, client=client, within="5h", label="check=forecast", limit=1))
    assert (due.total, [item.task for item in due.items], len(due.minutes)) == (2, ["forecast"], 2), due
    expect(m.PageOutage, list_outages.sync(NS, client=client))


def check_a_run_is_released_with_a_delay(client: Client) -> None:
    run = trigger_and_claim(client, "later")
    release = m.CompleteRun(run=run.run, token=run.token, result=m.WorkResult.RELEASE, delay="1h")
    assert send_completion(client, "later", release).state == "pending"
    request = m.ClaimRequest(worker="later", queues=["later"])
    assert expect(m.Claimed, claim.sync(NS, client=client, body=request)).runs == []


def check_queues_are_read_and_listed(client: Client) -> None:
    settings = m.QueueSettingsSentBack(rate="1000/s", concurrency=2**32 - 1)
    written = expect(m.QueueView, put_queue.sync(NS, "limited", client=client, body=settings))
    assert (written.rate, written.concurrency) == ("1000/s", 2**32 - 1), written
    assert get_queue.sync(NS, "limited", client=client) == written
    assert written in expect(m.PageQueueView, list_queues.sync(NS, client=client)).items


def check_workers_are_listed(client: Client) -> None:
    trigger_and_claim(client, "seen")
    workers = expect(m.PageWorkerView, list_workers.sync(NS, client=client)).items
    [worker] = [expect(m.WorkerView, worker) for worker in workers if worker.name == "seen"]
    assert (worker.state, worker.queues) == (m.WorkerLife.ALIVE, ["seen"]), worker


def check_a_quota_keeps_all_64_bits(client: Client) -> None:
    body = m.PutNamespaceSentBack(quota=m.Quota(tasks=2**63 - 1))
    expect(m.NamespaceView, create_namespace.sync("billing", client=client, body=body))
    namespace = expect(m.NamespaceView, get_namespace.sync("billing", client=client))
    assert expect(m.Quota, namespace.quota).tasks == 2**63 - 1, namespace


def check_the_cluster_status_is_read(client: Client) -> None:
    cluster = expect(m.ClusterView, get_cluster.sync(client=client))
    assert cluster.leader == 1, cluster
    assert [(node.id, node.role) for node in cluster.nodes] == [(1, m.Role.LEADER)], cluster


def check_errors_are_problems(client: Client) -> None:
    missing = expect(m.Problem, get_task.sync(NS, "missing", client=client))
    assert (missing.status, missing.code, missing.retryable) == (404, "task_not_found", False), missing
    # The operation does not list this status, so the client reads it as the default response.
    spec = queue_task("invalid", schedules=[m.ScheduleCron(cron="not cron")])
    invalid = expect(m.Problem, put_task.sync(NS, "invalid", client=client, body=spec))
    assert expect(str, invalid.field).startswith("schedules"), invalid
