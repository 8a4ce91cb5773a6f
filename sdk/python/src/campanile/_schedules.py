"""A task's schedules that a program creates, such as one for each customer. This module does no I/O.

Each is a workflow whose only step triggers the task. It lacks the label of an app's tasks, so no sync touches it.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from . import types
from ._call import Call, build_call
from ._errors import ApiError, CampanileError
from ._jobs import BatchJob, Key
from ._log import log
from ._sender import Calls

SCHEDULE_LABEL = "campanile/schedule-of"
SCHEDULE_APP_LABEL = "campanile/schedule-app"
NAME_BYTES = 200
LABEL_BYTES = 128
_ID = re.compile(r"[A-Za-z0-9._:-]+")
_TASKS = "/v1/namespaces/{}/tasks"


@dataclass(frozen=True)
class Schedule[P]:
    """What `Task.schedule` has stored."""

    id: str
    cron: str
    time_zone: str
    payload: P
    next_at: datetime | None
    """None if the schedule has no occurrence left."""


def schedules_prefix(task: str) -> str:
    return f"{task}/schedules/"


def is_schedule(stored: types.TaskView) -> bool:
    """One that was removed while it had failed runs stays, without its cron."""
    return SCHEDULE_LABEL in stored.get("labels", {}) and bool(stored.get("schedules"))


@dataclass
class Schedules:
    namespace: str
    app: str | None
    task: str
    former_names: Sequence[str]
    """A schedule keeps its name when its task is renamed, so that no occurrence is repeated or lost."""
    definition: Mapping[str, Any]

    def _checked_id(self, id: Key) -> str:
        text = str(id)
        if not isinstance(id, str | int | UUID) or not _ID.fullmatch(text):
            raise ValueError(f"a schedule's id has only letters, digits, '.', '_', ':' and '-', got {id!r}")
        if len(name := schedules_prefix(self.task) + text) > NAME_BYTES:
            raise ValueError(f"the schedule's name {name!r} has more than {NAME_BYTES} bytes: use a shorter id")
        return text

    def put(self, id: Key, job: BatchJob, cron: str, time_zone: str) -> Calls[None]:
        id = self._checked_id(id)
        name = schedules_prefix(self.task) + id
        for former in self.former_names:
            if stored := (yield from self._read(former, id)):
                name = stored["name"]
        payload = job.get("payload")
        labels = {SCHEDULE_LABEL: self.task[:LABEL_BYTES]}
        if self.app:
            labels[SCHEDULE_APP_LABEL] = self.app
        fields = {
            "target": {"workflow": {"steps": {"run": {"task": self.task}}}},
            "schedules": [{"cron": cron, "time_zone": time_zone}],
            # The step passes it on as it is. In a step's `with`, text would be read as an expression.
            "payload": self.definition.get("payload") if payload is None else payload,
            "labels": labels,
            "run_labels": job.get("labels"),
            "catch_up": self.definition.get("catch_up"),
        }
        written = yield self._put(name, {key: value for key, value in fields.items() if value is not None})
        for warning in written.get("warnings", ()):
            if warning["code"] == "unknown_task":
                log.warning("the runs of %r fail until the app's sync has written the task %r", name, self.task)

    def all(self) -> Calls[list[Schedule[Any]]]:
        schedules = []
        for task in (self.task, *self.former_names):
            query: dict[str, Any] = {"prefix": schedules_prefix(task), "limit": 1000}
            while True:
                page = yield build_call("list_tasks", "GET", _TASKS, self.namespace, query=query, expects=("items",))
                schedules += [_schedule(stored) for stored in page["items"] if is_schedule(stored)]
                if not page.get("next_page_token"):
                    break
                query["page_token"] = page["next_page_token"]
        return schedules

    def remove(self, id: Key) -> Calls[bool]:
        id = self._checked_id(id)
        found = []
        for task in (self.task, *self.former_names):
            if stored := (yield from self._read(task, id)):
                self._check_owner(stored)
                found.append(stored)
        for stored in found:
            yield from self._delete(stored)
        return bool(found)

    def _check_owner(self, stored: types.TaskView) -> None:
        owner = stored["labels"].get(SCHEDULE_APP_LABEL)
        if owner not in (None, self.app):
            raise ValueError(f"the schedule {stored['name']!r} belongs to the app {owner!r}, so only that removes it")

    def _delete(self, stored: types.TaskView) -> Calls[None]:
        try:
            # By its id, the request can be repeated after a lost answer.
            yield build_call("delete_task", "DELETE", _TASKS + "/{}", self.namespace, stored["id"], expects=("id",))
        except CampanileError as error:
            if error.code == "run_live":
                # The cluster keeps a task with failed runs, unless its live ones are cancelled too.
                # Its history must not keep the customer's payload.
                yield self._put(
                    stored["name"], {"target": stored["target"], "labels": stored["labels"], "keep_versions": 1}
                )
            elif error.code != "task_not_found":
                raise

    def _read(self, task: str, id: str) -> Calls[types.TaskView | None]:
        name = schedules_prefix(task) + id
        if len(name) > NAME_BYTES:
            return None
        try:
            stored = yield build_call("get_task", "GET", _TASKS + "/{}", self.namespace, name, expects=("id",))
        except ApiError as error:
            if error.code != "task_not_found":
                raise
            return None
        return stored if stored["state"] != "deleted" and is_schedule(stored) else None

    def _put(self, name: str, fields: Mapping[str, Any]) -> Call:
        return build_call("put_task", "PUT", _TASKS + "/{}", self.namespace, name, body=fields, expects=("id",))


def _schedule(stored: Any) -> Schedule[Any]:
    when = stored["schedules"][0]
    return Schedule(
        id=stored["name"].rpartition("/")[2],
        cron=when["cron"],
        time_zone=when.get("time_zone", "UTC"),
        payload=stored.get("payload"),
        next_at=datetime.fromisoformat(stored["next"]["scheduled_at"]) if stored.get("next") else None,
    )
