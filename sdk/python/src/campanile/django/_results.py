"""A run as Django's `TaskResult`. Nothing that a run names is ever imported."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from django.conf import settings
from django.utils import timezone

from .._waiting import ENDED
from ..types import RunView
from ._api import Task, TaskError, TaskResult, TaskResultStatus

UNKNOWN_WORKER = "unknown"
"""Django counts attempts by their workers, and the cluster does not keep all their names."""
_EPOCH = datetime.fromisoformat("1970-01-01T00:00:00+00:00")
_JOB_OCCURRENCE = re.compile(r"t[0-9]+-([0-9]+)-m([0-9]+)")
_FIRST_DERIVED_NUMBER = 1 << 30
"""The id of a run that another run or an event has caused has such a number, and a hash in place of its time."""

_STATUSES = {
    **dict.fromkeys(ENDED, TaskResultStatus.FAILED),
    "succeeded": TaskResultStatus.SUCCESSFUL,
    "running": TaskResultStatus.RUNNING,
}


class RunError(TaskError):
    @property
    def exception_class(self) -> type[BaseException]:
        """`Exception`, unless this process has loaded the class. Django's own property would import it."""
        classes = [BaseException]
        for kind in classes:
            if class_path(kind) == self.exception_class_path:
                return kind
            classes.extend(type.__subclasses__(kind))
        return Exception


def class_path(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


def new_result(task: Task, id: str, args: Sequence[Any], kwargs: Mapping[str, Any], **fields: Any) -> TaskResult:
    times = dict.fromkeys(("enqueued_at", "started_at", "last_attempted_at", "finished_at"))
    fields = {"status": TaskResultStatus.READY, "errors": [], "worker_ids": [], **times, **fields}
    return TaskResult(task=task, id=id, args=args, kwargs=kwargs, backend=task.backend, **fields)


def update(result: TaskResult, **fields: Any) -> None:
    """A result is frozen, and Django's own backends change it like this."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def read_time(timestamp: str | None) -> datetime | None:
    if timestamp is None:
        return None
    return _local(datetime.fromisoformat(timestamp))


def enqueue_time(occurrence: str) -> datetime | None:
    """When the cluster accepted a job, which only its occurrence id has: a run's times move with its delay.

    Returns None for a run that is no submitted job.
    """
    job = _JOB_OCCURRENCE.fullmatch(occurrence)
    if not job or int(job[2]) >= _FIRST_DERIVED_NUMBER:
        return None
    return _local(_EPOCH + timedelta(milliseconds=int(job[1])))


def _local(time: datetime) -> datetime:
    return time if settings.USE_TZ else timezone.make_naive(time, timezone.get_default_timezone())


def write_time(id: str) -> datetime | None:
    """When a job was written to the outbox. The id of one with an idempotency key does not say."""
    uuid = UUID(id)
    return _local(_EPOCH + timedelta(milliseconds=uuid.time)) if uuid.version == 7 else None


def read_waiting(task: Task, id: str, job: Mapping[str, Any]) -> TaskResult:
    """`job` is that of a row in the outbox."""
    payload = given if isinstance(given := job.get("payload"), dict) else {}
    task = replace(task, priority=job.get("priority", task.priority), run_after=read_time(job.get("at")))
    return new_result(task, id, payload.get("args", []), payload.get("kwargs", {}), enqueued_at=write_time(id))


def read_result(task: Task, id: str, run: RunView) -> TaskResult:
    status = _STATUSES.get(run["state"], TaskResultStatus.READY)
    run_after = read_time(run["due_at"]) if run.get("delayed") else None
    # Any client may have enqueued any payload.
    payload = given if isinstance(given := run.get("payload"), dict) else {}
    starts = run.get("starts", [])
    names = {run["attempt"]: run.get("worker"), **{start["attempt"]: start["worker"] for start in starts}}
    result = new_result(
        replace(task, priority=run.get("priority") or 0, run_after=run_after),
        id,
        payload.get("args", []),
        payload.get("kwargs", {}),
        status=status,
        enqueued_at=enqueue_time(run["occurrence_id"]) or read_time(run["fired_at"]),
        started_at=read_time(starts[0]["at"]) if starts else None,
        last_attempted_at=read_time(starts[-1]["at"]) if starts else None,
        finished_at=read_time(run.get("finished_at")),
        errors=_read_errors(run),
        worker_ids=[names.get(attempt) or UNKNOWN_WORKER for attempt in range(1, run["attempt"] + 1)],
    )
    update(result, _return_value=run.get("output"))
    return result


def _read_errors(run: RunView) -> list[RunError]:
    messages = [one.get("error") or one["result"] for one in run["attempts"] if one["result"] != "succeeded"]
    if run["state"] in ("cancelled", "missed") or (run["state"] in ("failed", "timed_out") and not messages):
        messages.append(run.get("error") or f"the run ended as {run['state']}")
    return [_read_error(message, run.get("stack") or "") for message in messages]


def _read_error(message: str, stack: str) -> RunError:
    """A message has at most the class's own name. The stack has its module too, but is only the latest failure's."""
    start = re.escape(message.partition("\n")[0][:200])
    lines = re.findall(rf"^(?:[\w.<>]+(?:\.|: ))?{start}", stack, re.MULTILINE)
    named = re.match(r"([\w.<>]*[A-Z]\w*)(:|$)", lines[-1] if lines else message)
    path = named[1] if named else "Exception"
    return RunError(
        exception_class_path=path if "." in path else f"builtins.{path}", traceback=stack if lines else message
    )
