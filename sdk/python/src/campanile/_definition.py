"""The keyword arguments that define a task, and the warnings about a write of one."""

from collections.abc import Mapping
from typing import Any

from . import types
from ._log import log
from ._times import Duration, Time


class HandlerOptions(types.TaskFields, total=False):
    """The fields of a task's definition, and short forms of a queue as its target and of recurring schedules."""

    queue: str
    fair_key: str
    cron: str
    time_zone: str
    every: Duration


class TaskOptions(HandlerOptions, total=False):
    """The fields of a task's definition, and short forms of `target` and `schedules`."""

    url: str
    at: Time
    delay: Duration
    durable: types.Durable | None


def definition(body: Mapping[str, Any] | None, options: Mapping[str, Any]) -> Any:
    """Expands the short forms. The cluster validates the result."""
    body = body or {}
    fields = dict(options)
    if len(targets := fields.keys() & {"queue", "url", "target"}) > 1:
        raise ValueError(f"a task has one target, but got {' and '.join(sorted(targets))}")
    if "queue" in fields:
        fields["target"] = _target(body, "queue", name=fields.pop("queue"))
    if "url" in fields:
        fields["target"] = _target(body, "http", url=fields.pop("url"))
    if "fair_key" in fields:
        target = fields.get("target") or body.get("target") or {}
        if "queue" not in target:
            raise ValueError("fair_key needs a queue as the target")
        fields["target"] = {**target, "queue": {**target["queue"], "fair_key": fields.pop("fair_key")}}
    kinds = [kind for kind in ("cron", "every", "at", "delay") if kind in fields]
    schedules: list[dict[str, str]] = [{kind: fields.pop(kind)} for kind in kinds]
    if "time_zone" in fields:
        if "cron" not in options:
            raise ValueError("time_zone needs cron")
        schedules[0]["time_zone"] = fields.pop("time_zone")
    if schedules:
        if body.get("schedules") and "schedules" not in fields:
            raise ValueError(
                f"the body has schedules, and {kinds[0]} is another. Change them in the body, "
                "or pass schedules=[…] with those that stay: schedules=[] drops all"
            )
        fields["schedules"] = [*fields.get("schedules", ()), *schedules]
    return {**body, **fields}


def _target(body: Mapping[str, Any], kind: str, **changed: str) -> dict[str, Any]:
    """Keeps the other fields of the body's target, such as a queue's labels or a webhook's headers."""
    given = (body.get("target") or {}).get(kind) or {}
    return {kind: {**given, **changed}}


def queue_of(task: Mapping[str, Any]) -> str:
    """Empty if the task has another target."""
    return str(task["target"].get("queue", {}).get("name", ""))


def calls_of(task: Mapping[str, Any]) -> list[str]:
    """The tasks that a durable function may call."""
    return list(task.get("durable", {}).get("calls", ()))


def warn_of_lost_work(name: str, fields: Mapping[str, Any], written: types.TaskWritten) -> types.TaskWritten:
    """Logs what a write has cost, because few programs read its response."""
    schedules = fields.get("schedules")
    is_one_time = schedules and all(schedule.keys() & {"at", "delay"} for schedule in schedules)
    advice = "To run a job at a later time, use trigger(name, payload, delay=…) or at=…"
    if is_one_time and written["change"] != "created" and written["state"] == "finished":
        log.warning("the one-time task %r has already fired, and this write does not run it again. %s", name, advice)
    elif is_one_time and written["change"] == "updated":
        log.warning("this write replaces the one-time task %r, which now runs only as written last. %s", name, advice)
    return written
