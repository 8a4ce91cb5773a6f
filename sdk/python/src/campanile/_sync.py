"""Makes the cluster's tasks match an app's code.

It must never take another app's task unasked, delete a task that has work, or undo a person's pause. Other processes
may sync at the same time, and any may stop between two writes.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from datetime import datetime
from itertools import chain, islice
from typing import Any, Literal, TypeAlias, TypeVar

from . import types
from ._client import Client
from ._decode import decode
from ._definition import queue_of, warn_of_lost_work
from ._errors import ApiError, CampanileError, OutcomeUnknownError, api_error
from ._log import log
from ._task import Task

T = TypeVar("T")
Change: TypeAlias = types.Change | Literal["skipped"]
Removed: TypeAlias = Literal["keep", "pause", "prune"]

APP_LABEL = "campanile/app"
"""Marks the tasks that `sync` may replace."""
NAME_LABEL = "campanile/app-name"
PAUSED_LABEL = "campanile/app-paused"
SET_LABEL = "campanile/set"
"""`campanile apply` marks the members of a set with it."""
PAUSE_REASON = "the task is no longer in its app's code"
ATTEMPTS = 5
COUNTED_RUNS = 10_000
_LOST_RACE = ("task_exists", "task_not_found", "version_mismatch", "conflict")
_LIVE = ("pending", "running", "retrying")
_FIRING_FIELDS = ("schedules", "triggers", "start_at", "end_at", "remaining")


@dataclass
class Sync:
    client: Client
    app: str | None
    force: bool
    dry_run: bool
    move: bool
    removed: Removed

    def run(self, tasks: Collection[Task[Any, Any]], queues: Collection[str]) -> dict[str, Change]:
        if self.removed not in ("keep", "pause", "prune"):
            raise ValueError(f"removed must be 'keep', 'pause' or 'prune', got {self.removed!r}")
        if self.removed != "keep" and not self.app:
            raise ValueError(f"removed={self.removed!r} needs a named app, which knows its own tasks: App(name=…)")
        if self.removed != "keep" and not tasks:
            raise ValueError(f"the app has no tasks, so sync would {self.removed} all: import their modules first")
        for task in tasks:
            task._warn_of_missing_payload()
        changes = {task.name: _repeat_after_races(self._sync_task, task) for task in tasks}
        try:
            self._find_removed({name for task in tasks for name in (task.name, *task.former_names)}, queues)
        except CampanileError as error:
            if self.removed != "keep":
                raise
            log.warning("sync cannot look for tasks that are no longer in the code: %s", error)
        return changes

    def _sync_task(self, task: Task[Any, Any]) -> Change:
        current = self._read(task.name)
        if current and not self._may_write(current):
            return "skipped"
        fields = dict(task.definition)
        silent = {key: value for key, value in fields.items() if key not in _FIRING_FIELDS}
        formers = [former for former in map(self._read, task.former_names) if former and self._may_write(former)]
        if formers and not current:
            # A definition that the node refuses must not stop the former task's schedules.
            self._try_write(task.name, fields)
            if any(former["state"] == "paused" and not self._has_paused(former) for former in formers):
                fields["state"] = "paused"
        for former in formers:
            self._write(former["name"], silent, former)
        return self._write(task.name, fields, current)

    def _read(self, name: str) -> types.TaskView | None:
        try:
            return self.client.get_task(name)
        except ApiError as error:
            if error.code != "task_not_found":
                raise
            return None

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
        log.warning("sync skips the task %r: %s", task["name"], why)
        return False

    def _write(self, name: str, fields: Any, current: types.TaskView | None) -> Change:
        if self.dry_run:
            written = warn_of_lost_work(name, fields, self._try_write(name, fields))
        elif not current:
            written = self.client.put_task(name, fields, if_none_match="*")
        else:
            version = _version(current)
            # The write removes the label that says who paused the task, so it comes last.
            if self._has_paused(current):
                version = _version(self.client.resume_task(name, if_match=version))
            written = self.client.put_task(name, fields, if_match=version)
        self._report(written, current or fields, queue_of(fields))
        return written["change"]

    def _try_write(self, name: str, fields: Mapping[str, Any]) -> types.TaskWritten:
        line: Any = self.client.create_batch([{**fields, "name": name}], mode="dry_run")[0]
        if "error" in line:
            raise api_error(line["error"], line["status"])
        written: types.TaskWritten = line["task"]
        return written

    def _report(self, written: types.TaskWritten, before: Mapping[str, Any], queue: str) -> None:
        """Logs the warnings, because the caller of `sync` does not see the response."""
        name, labels, old_queue = written["name"], before.get("labels", {}), queue_of(before)
        has_moved = old_queue not in ("", queue)
        if has_moved and APP_LABEL in labels and NAME_LABEL not in labels:
            log.warning(
                "sync changes the queue of the task %r from %r to %r. If another app has a task of this name, "
                "this app now gets its jobs: name the apps with App(name=…), and rename one of the tasks",
                *(name, old_queue, queue),
            )
        left_behind = None
        for warning in written.get("warnings", ()):
            if warning["code"] == "runs_in_old_queue":
                left_behind = warning["message"]
            elif warning["code"] == "runs_keep_old_version":
                # Every deploy with live runs gets this one, but an older node has no other.
                if has_moved and not left_behind:
                    left_behind = f"its live runs stay in the old queue {old_queue!r}: {warning['message']}"
            # `warn_of_lost_work` has logged this one.
            elif warning["code"] != "runs_cancelled":
                log.warning("the task %r: %s", name, warning["message"])
        # The dry run of an older node has neither warning.
        if self.dry_run and has_moved and not left_behind and (count := self._count_runs(name, *_LIVE)):
            left_behind = f"its live runs ({count}) stay in the old queue {old_queue!r}"
        if left_behind and self.move and not self.dry_run:
            self._move_runs(name, left_behind)
        elif left_behind:
            log.warning("the task %r: %s. sync(move=True) moves them", name, left_behind.rstrip("."))

    def _move_runs(self, name: str, left_behind: str) -> None:
        try:
            runs = self.client._sender.run(self.client._jobs.change_matching("move", {"task": name}))
        except ApiError as error:
            if error.status not in (404, 405) and error.code != "level_too_low":
                raise
            advice = "This cluster cannot move runs, so keep a worker on the old queue until they have ended"
            log.warning("the task %r: %s. %s", name, left_behind.rstrip("."), advice)
            return
        if left := [run for run in runs if run.get("code")]:
            why = left[0].get("detail") or left[0]["code"]
            log.warning("the task %r: sync could not move %d of its runs (%s). Repeat it later", name, len(left), why)

    def _has_paused(self, task: types.TaskView) -> bool:
        """Whether the task's present pause is that of a sync."""
        if task["state"] != "paused" or PAUSED_LABEL not in task.get("labels", {}):
            return False
        # A person may have resumed the task since it got the label, and paused it again.
        pauses = self.client.list_pauses(task["name"])["items"]
        if len(pauses) < 2 or pauses[0].get("reason") == PAUSE_REASON:
            return True
        earlier, labelled = decode(list[datetime], [pauses[1]["paused_at"], task["updated_at"]], "a time")
        return bool(earlier < labelled and pauses[1].get("reason") != PAUSE_REASON)

    def _find_removed(self, names: Collection[str], queues: Collection[str]) -> None:
        for task in self.client.paginate(self.client.list_tasks, label=f"{APP_LABEL}=true", limit=1000):
            labels = task["labels"]
            if task["name"] in names or SET_LABEL in labels:
                continue
            if NAME_LABEL not in labels:
                if queue_of(task) in queues:
                    advice = "Unless it is another app's, use former_names=[…], or `campanile task pause` or `delete`"
                    self._warn_of_removed(task, advice)
            elif labels[NAME_LABEL] == self.app and self.removed == "keep":
                self._warn_of_removed(task, "Use former_names=[…], or sync(removed='pause') or 'prune'")
            elif labels[NAME_LABEL] == self.app:
                _repeat_after_races(self._retire, task["name"])

    def _retire(self, name: str) -> None:
        task = self._read(name)
        if not task or task.get("labels", {}).get(NAME_LABEL) != self.app or SET_LABEL in task["labels"]:
            return
        # Also before a prune, so that it cannot fire once its runs are counted.
        if task["state"] == "active":
            if not self.dry_run:
                labels = {**task["labels"], PAUSED_LABEL: "true"}
                version = _version(self.client.put_task(name, task, labels=labels, if_match=_version(task)))
                paused = self.client.pause_task(name, if_match=version, headers={"Campanile-Reason": PAUSE_REASON})
                task["version"] = paused["version"]
            task["state"] = "paused"
        if self.removed == "pause":
            self._warn_of_removed(task, "Sync leaves it paused")
        elif self._count_runs(name, *_LIVE, *_LIVE) or self._has_dead_letters(task):
            self._warn_of_removed(task, "Sync leaves it paused, and prunes it once it has no live run or dead letter")
        else:
            if not self.dry_run and (late := self.client.delete_task(name, if_match=_version(task)).get("live_runs")):
                log.warning("the task %r got runs just before its deletion, which still wait: %s", name, late)
            log.warning("the task %r is no longer in the code, and sync deletes it", name)

    def _warn_of_removed(self, task: types.TaskView, advice: str) -> None:
        fires = task["state"] == "active" and (task.get("next") or task.get("triggers"))
        count = self._count_runs(task["name"], "pending", "retrying")
        waiting = "1 run still waits" if count == 1 else f"{count} runs still wait"
        log.warning(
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

    def _has_dead_letters(self, task: types.TaskView) -> bool:
        """They may be in a queue that the task had earlier."""
        return any(
            any(self.client.paginate(self.client.list_dead, queue["name"], task=task["name"]))
            for queue in self.client.paginate(self.client.list_queues)
        )


def _repeat_after_races(write: Callable[[Any], T], argument: object) -> T:
    for _ in range(ATTEMPTS - 1):
        try:
            return write(argument)
        except (ApiError, OutcomeUnknownError) as error:
            if isinstance(error, ApiError) and error.code not in _LOST_RACE:
                raise
    return write(argument)


def _version(task: types.TaskView | types.TaskWritten) -> str:
    return f'"{task["version"]}"'
