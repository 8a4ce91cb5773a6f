"""Makes the cluster's tasks match an app's code.

It must never take another app's task unasked, delete a task that has work, or undo a person's pause. Other processes
may sync at the same time, and any may stop between two writes.
"""

import time
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import chain, islice
from typing import Any, Literal

from . import types
from ._client import Client
from ._definition import APP_LABEL, calls_of, queue_of, warn_of_lost_work
from ._errors import ApiError, CampanileError, OutcomeUnknownError, api_error
from ._log import log
from ._schedules import is_schedule, schedules_prefix
from ._task import Task

type Change = types.Change | Literal["skipped"]
type Removed = Literal["keep", "pause", "prune"]

NAME_LABEL = "campanile/app-name"
RENAMED_LABEL = "campanile/app-renamed-to"
"""Names the task that has taken over the schedules of a former one."""
SET_LABEL = "campanile/set"
"""`campanile apply` marks the members of a set with it."""
PAUSE_REASON = "the task is no longer in its app's code"
"""Marks a pause as a sync's, so that a rollback ends it."""
ATTEMPTS = 5
OVERLOADED_SECONDS = 600.0
"""How long a task's write waits for the cluster, which may still be deleting a task of that name."""
OVERLOADED_DELAY = 1.0
COUNTED_RUNS = 10_000
_LOST_RACE = ("task_exists", "task_not_found", "task_finished", "version_mismatch", "conflict")
_LIVE = ("pending", "running", "retrying")
_UNREPORTED = "runs_keep_old_version"
"""Every deploy with live runs gets this warning."""
_DELETES = "the task %r is no longer in the code, and sync deletes it"
_FIRING_FIELDS = ("schedules", "triggers", "start_at", "end_at", "remaining")


@dataclass
class Sync:
    client: Client
    app: str | None
    force: bool
    dry_run: bool
    move: bool
    removed: Removed
    _names: set[str] = field(default_factory=set)
    """Those in the code, with the former ones."""
    _before: dict[str, types.TaskView | None] = field(default_factory=dict)
    """Each task as it was before a write that has, or may have, changed it."""
    _rolled_back: set[str] = field(default_factory=set)
    _warned: set[str] = field(default_factory=set)

    def run(self, tasks: Collection[Task[Any, Any]], queues: Collection[str]) -> dict[str, Change]:
        if self.removed not in ("keep", "pause", "prune"):
            raise ValueError(f"removed must be 'keep', 'pause' or 'prune', got {self.removed!r}")
        if self.removed != "keep" and not self.app:
            raise ValueError(f"removed={self.removed!r} needs a named app, which knows its own tasks: App(name=…)")
        if self.removed != "keep" and not tasks:
            raise ValueError(f"the app has no tasks, so sync would {self.removed} all: import their modules first")
        for task in tasks:
            task._warn_of_missing_payload()
            self._names.update((task.name, *task.former_names))
        changes = {}
        for task in _callees_first(tasks):
            try:
                changes[task.name] = self._sync_when_possible(task)
            except ApiError as error:
                error.args = (f"the task {task.name!r}: {error}",)
                raise
        try:
            self._find_removed(queues)
        except CampanileError as error:
            if self.removed != "keep":
                raise
            self._warn("sync cannot look for tasks that are no longer in the code: %s", error)
        return changes

    def _sync_when_possible(self, task: Task[Any, Any]) -> Change:
        give_up_at = time.monotonic() + OVERLOADED_SECONDS
        is_waiting = False
        while True:
            try:
                return _repeat_after_races(self._sync_task, task)
            except CampanileError as error:
                if error.code != "overloaded" or time.monotonic() >= give_up_at:
                    raise
                if not is_waiting:
                    minutes = OVERLOADED_SECONDS / 60
                    self._warn("sync waits up to %g minutes to write the task %r: %s", minutes, task.name, error.detail)
                is_waiting = True
            time.sleep(OVERLOADED_DELAY)

    def _sync_task(self, task: Task[Any, Any]) -> Change:
        current = self._read(task.name)
        if current and not self._may_write(current):
            return "skipped"
        fields = dict(task.definition)
        silent = {key: value for key, value in fields.items() if key not in _FIRING_FIELDS}
        silent["labels"] = {**task.definition["labels"], RENAMED_LABEL: task.name}
        formers = [former for former in map(self._read, task.former_names) if former and self._may_write(former)]
        if formers and not current:
            # A definition that the node refuses must not stop the former task's schedules.
            self._try_write(task.name, fields)
            for former in formers:
                if self._would_repeat(task, former) or (former["state"] == "paused" and not self._has_paused(former)):
                    fields["state"] = "paused"
        for replaced in filter(None, (current, *formers)):
            self._pause_successor(replaced)
        for former in formers:
            self._write(former["name"], silent, former)
        return self._write(task.name, fields, current)

    def _would_repeat(self, task: Task[Any, Any], former: types.TaskView) -> bool:
        """Warns of what a new name does not take over. Returns whether it would repeat a limited number of runs."""
        kinds = {key for schedule in task.definition.get("schedules") or () for key in schedule}
        is_limited = task.definition.get("remaining") is not None or bool(kinds & {"at", "delay"})
        repeats = is_limited and former["tally"]["fired"] > 0
        for applies, effect in (
            (repeats, "would repeat its limited runs, so it is created paused"),
            ("every" in kinds, "starts its interval again"),
            (task.definition.get("overlap", "allow") != "allow", "may run beside the runs of its former name"),
        ):
            if applies:
                self._warn("the task %r, formerly %r, %s", task.name, former["name"], effect)
        return repeats

    def _pause_successor(self, task: types.TaskView) -> None:
        """After the rollback of a rename, only one of the two names may fire."""
        name = task.get("labels", {}).get(RENAMED_LABEL)
        if not name or name in self._names or not (successor := self._read(name)):
            return
        labels = successor.get("labels", {})
        if APP_LABEL in labels and SET_LABEL not in labels and labels.get(NAME_LABEL, self.app) == self.app:
            self._pause(successor)
            self._rolled_back.add(name)
            self._warn_of_removed(successor, _left_as(successor))

    def _pause(self, task: types.TaskView) -> None:
        if task["state"] == "active":
            if not self.dry_run:
                reason = {"Campanile-Reason": PAUSE_REASON}
                paused = self.client.pause_task(task["id"], if_match=_version(task), headers=reason)
                task["version"] = paused["version"]
            task["state"] = "paused"

    def _warn(self, text: str, *values: object) -> None:
        """A step that is repeated warns once."""
        if text % values not in self._warned:
            self._warned.add(text % values)
            log.warning(text, *values)

    def _read(self, name: str) -> types.TaskView | None:
        try:
            task = self.client.get_task(name)
        except ApiError as error:
            if error.code != "task_not_found":
                raise
            return None
        return None if task["state"] == "deleted" else task

    def _may_write(self, task: types.TaskView) -> bool:
        labels = task.get("labels", {})
        if SET_LABEL in labels:
            why = f"it is in the set {labels[SET_LABEL]!r} of `campanile apply`"
        elif self.force:
            return True
        elif labels.get(NAME_LABEL, self.app) != self.app:
            this = f"the app {self.app!r}" if self.app else "this unnamed app"
            why = (
                f"it belongs to the app {labels[NAME_LABEL]!r}, not to {this}. "
                "Rename one of the tasks, use another namespace, or take it over with sync(force=True)"
            )
        elif APP_LABEL not in labels:
            why = "something else wrote it. sync(force=True) takes it over"
        else:
            return True
        self._warn("sync skips the task %r: %s", task["name"], why)
        return False

    def _write(self, name: str, fields: Any, current: types.TaskView | None) -> Change:
        is_repeat = name in self._before
        before = self._before.setdefault(name, current)
        try:
            written = self._put(name, fields, current)
        except ApiError:
            if not is_repeat:
                del self._before[name]
            raise
        self._report(written, before or fields, queue_of(fields))
        if is_repeat and written["change"] == "unchanged" and (not before or before["version"] != written["version"]):
            return "updated" if before else "created"
        return written["change"]

    def _put(self, name: str, fields: Any, current: types.TaskView | None) -> types.TaskWritten:
        if self.dry_run:
            return warn_of_lost_work(name, fields, self._try_write(name, fields))
        if not current:
            return self.client.put_task(name, fields, if_none_match="*")
        version = _version(current)
        if self._has_paused(current):
            version = _version(self.client.resume_task(name, if_match=version))
        return self.client.put_task(name, fields, if_match=version)

    def _try_write(self, name: str, fields: Mapping[str, Any]) -> types.TaskWritten:
        line: Any = self.client.create_batch([{**fields, "name": name}], mode="dry_run")[0]
        if "error" in line:
            raise api_error(line["error"], line["status"])
        written: types.TaskWritten = line["task"]
        return written

    def _report(self, written: types.TaskWritten, before: Mapping[str, Any], queue: str) -> None:
        """Logs the warnings, because the caller of `sync` does not see the response."""
        name = written["name"]
        labels = before.get("labels", {})
        old_queue = queue_of(before)
        if old_queue not in ("", queue) and APP_LABEL in labels and NAME_LABEL not in labels:
            self._warn(
                "sync changes the queue of the task %r from %r to %r. If another app has a task of this name, "
                "this app now gets its jobs: name the apps with App(name=…), and rename one of the tasks",
                *(name, old_queue, queue),
            )
        for warning in written.get("warnings", ()):
            if warning["code"] == "runs_in_old_queue":
                if self.move and not self.dry_run:
                    self._move_runs(name)
                else:
                    self._warn("the task %r: %s. sync(move=True) moves them", name, warning["message"].rstrip("."))
            elif warning["code"] != _UNREPORTED:
                self._warn("the task %r: %s", name, warning["message"])

    def _move_runs(self, name: str) -> None:
        runs = self.client._sender.run(self.client._jobs.change_matching("move", {"task": name}))
        if left := [run for run in runs if run.get("code")]:
            why = left[0].get("detail") or left[0]["code"]
            self._warn("the task %r: sync could not move %d of its runs (%s). Repeat it later", name, len(left), why)

    def _has_paused(self, task: types.TaskView) -> bool:
        """Whether the task's present pause is that of a sync."""
        pauses = self.client.list_pauses(task["name"])["items"] if task["state"] == "paused" else []
        return bool(pauses) and pauses[0].get("reason") == PAUSE_REASON

    def _find_removed(self, queues: Collection[str]) -> None:
        for task in self.client.paginate(self.client.list_tasks, label=f"{APP_LABEL}=true", limit=1000):
            labels = task["labels"]
            if task["name"] in self._names or SET_LABEL in labels:
                continue
            if task["name"] in self._rolled_back and self.removed != "prune":
                continue
            if NAME_LABEL not in labels:
                if queue_of(task) in queues:
                    advice = "Unless it is another app's, use former_names=[…], or `campanile task pause` or `delete`"
                    self._warn_of_removed(task, advice)
            elif labels[NAME_LABEL] == self.app and self.removed == "keep":
                self._warn_of_removed(task, "Use former_names=[…], or sync(removed='pause') or 'prune'")
            elif labels[NAME_LABEL] == self.app:
                _repeat_after_races(self._retire, task["id"])

    def _retire(self, id: str) -> None:
        """Goes by the id, because another writer may give the name to a new task once this one is deleted."""
        task = self._read(id)
        if not task or task.get("labels", {}).get(NAME_LABEL) != self.app or SET_LABEL in task["labels"]:
            return
        name = task["name"]
        # Also before a prune, so that it cannot fire once its runs are counted.
        self._pause(task)
        if self.removed == "pause":
            self._warn_of_removed(task, _left_as(task))
        elif self._has_schedules(name):
            prefix = schedules_prefix(name)
            self._warn_of_removed(task, f"{_left_as(task)}, and prunes it once no schedule {prefix}… triggers it")
        elif self._count_runs(name, *_LIVE, *_LIVE):
            self._warn_of_removed(task, f"{_left_as(task)}, and prunes it once it has no live run")
        elif self.dry_run:
            self._warn(f"{_DELETES}, unless it has dead letters or other unfinished work", name)
        else:
            self._delete(task)

    def _has_schedules(self, name: str) -> bool:
        """Those of `Task.schedule`."""
        return any(map(is_schedule, self.client.paginate(self.client.list_tasks, prefix=schedules_prefix(name))))

    def _delete(self, task: types.TaskView) -> None:
        name = task["name"]
        try:
            deleted = self.client.delete_task(task["id"], if_match=_version(task))
        except OutcomeUnknownError:
            # The repeat may find the task gone, and would then log nothing.
            self._warn(_DELETES, name)
            raise
        except ApiError as error:
            if error.code != "run_live":
                raise
            self._warn_of_removed(task, f"{_left_as(task)}, because the cluster refuses to delete it: {error.detail}")
            return
        self._warn(_DELETES, name)
        if late := deleted.get("live_runs"):
            self._warn("the task %r got runs just before its deletion, which still wait: %s", name, late)

    def _warn_of_removed(self, task: types.TaskView, advice: str) -> None:
        fires = task["state"] == "active" and (task.get("next") or task.get("triggers"))
        count = self._count_runs(task["name"], "pending", "retrying")
        waiting = "1 run still waits" if count == 1 else f"{count} runs still wait"
        self._warn(
            "the task %r is no longer in the code. It %s, and %s. %s",
            task["name"],
            "still fires" if fires else "does not fire",
            waiting if count < COUNTED_RUNS else f"at least {waiting}",
            advice,
        )

    def _count_runs(self, name: str, *states: str) -> int:
        """A run can change its state between two lists, so a state may be worth a second look."""
        lists = (self.client.paginate(self.client.list_runs, name, state=state, limit=1000) for state in states)
        return len({run["id"] for run in islice(chain.from_iterable(lists), COUNTED_RUNS)})


def _left_as(task: types.TaskView) -> str:
    if task["state"] == "finished":
        return "It has finished and cannot be paused, so sync leaves it as it is"
    return "Sync leaves it paused"


def _callees_first(tasks: Collection[Task[Any, Any]]) -> Iterator[Task[Any, Any]]:
    """The node warns of a durable function that calls a task which does not exist yet."""
    left = {task.name: task for task in tasks}

    def visit(names: list[str]) -> Iterator[Task[Any, Any]]:
        for name in names:
            if task := left.pop(name, None):
                yield from visit(calls_of(task.definition))
                yield task

    return visit(list(left))


def _repeat_after_races[T](write: Callable[[Any], T], argument: object) -> T:
    for _ in range(ATTEMPTS - 1):
        try:
            return write(argument)
        except (ApiError, OutcomeUnknownError) as error:
            if error.code == "overloaded" or (isinstance(error, ApiError) and error.code not in _LOST_RACE):
                raise
    return write(argument)


def _version(task: types.TaskView | types.TaskWritten) -> str:
    return f'"{task["version"]}"'
