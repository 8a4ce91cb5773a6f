"""A backend for Django's tasks API.

Each function becomes a task of the project's app when it is decorated. A payload holds only arguments, as JSON, and
never decides which code runs.
"""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any

from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone

from .._errors import ApiError
from .._task import Task as AppTask
from .._task import as_batch
from ._api import BaseTaskBackend, InvalidTask, Task, TaskResult, TaskResultDoesNotExist, normalize_json, signals
from ._app import app, import_views, outbox
from ._handler import handler
from ._outbox import UUID_TEXT
from ._results import enqueue_time, new_result, read_result, read_waiting, write_time

__all__ = ["CampanileBackend"]

_declared: dict[str, Task] = {}
"""By name and by former name. Django makes a backend for each thread, so they share this."""


class CampanileBackend(BaseTaskBackend):
    """Runs Django's tasks on Campanile. A payload is `{"args": […], "kwargs": {…}}`, and nothing is ever unpickled.

    - `enqueue` and `aenqueue` store the job at once. Arguments that the function does not take raise `TypeError`.
    - Inside a transaction they write it to the outbox instead, so it runs only after a commit. Its result's id is then
      a UUID, which the run has as the label `campanile/outbox-id`. A job that is deduplicated then has no result.
    - If a decorator under `@task` has a wrapper that takes only `*args, **kwargs`, the arguments must fit the function
      that it wraps. The wrapper may add arguments. One that it keeps for itself must be in its own signature.
    - `priority`, `run_after` and async functions are supported. `run_after` is at most 366 days ahead.
    - `queue_name` is the queue of that name, and "default" is the app's `QUEUE`. A task has one queue, so `using`
      refuses another.
    - With `takes_context`, `context.attempt` counts from 1. The context's result has only this attempt's start, and no
      earlier errors.
    - Otherwise a result's id is the run's. `get_result` and `refresh` need the `read` permission, and work within the
      task's retention.
    - `status` is READY between attempts. A cancelled or missed run is FAILED.
    - In `errors`, only the latest failure has a full traceback and class path. `exception_class` is `Exception` unless
      the process has loaded that class.
    - `task_enqueued` is sent after the job is stored, and `task_started` before each attempt. `task_finished` is sent
      when the function returns, or raises with no attempt left, but not when the cluster ends the run, as at a timeout.
      If the lease has ended by then, the signal waits until a node has accepted the result, and is otherwise not sent.
    - An error in a receiver of `task_started` fails the attempt. Errors in the other receivers are only logged.
    """

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        self._setting = f'TASKS["{alias}"]["OPTIONS"]'
        if unknown := self.options.keys() - {"DEFAULTS", "TASKS"}:
            raise ImproperlyConfigured(
                f"{self._setting} has no key {min(unknown)!r}. Its keys are DEFAULTS and TASKS, "
                "and the setting CAMPANILE has the connection's"
            )

    def validate_task(self, task: Task) -> None:
        """Django calls this for each `@task`, and for each copy that `using` makes."""
        super().validate_task(task)
        name = task.module_path
        declared = _declared.get(name)
        if declared is None:
            self._declare(task)
        elif declared.func is not task.func or declared.takes_context != task.takes_context:
            raise InvalidTask(f"two tasks have the name {name!r}: give each its own function and name")
        elif declared.queue_name != task.queue_name:
            raise InvalidTask(
                f"all jobs of {name!r} go to its queue {declared.queue_name!r}. "
                f"Declare another function with @task(queue_name={task.queue_name!r})"
            )

    def enqueue(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskResult:
        self.validate_task(task)
        name = task.module_path
        priority = None if task.priority == _declared[name].priority else int(task.priority)
        payload = normalize_json({"args": args, "kwargs": kwargs})
        try:
            id, enqueued_at = _store(app.tasks[name], payload, at=task.run_after, priority=priority)
        except ApiError as error:
            if error.code != "task_not_found":
                raise
            raise InvalidTask(
                f"the cluster has no task {name!r}. Declare it for the backend {self.alias!r} in an installed app's "
                'tasks.py or a module of CAMPANILE["IMPORTS"], and run `manage.py campanile sync`'
            ) from error
        result = new_result(task, id, args, kwargs, enqueued_at=enqueued_at or timezone.now())
        # The job is stored, so a receiver's error must not look like a failed enqueue. Django logs it.
        signals.task_enqueued.send_robust(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        result_id = str(result_id)
        run_id = result_id
        if UUID_TEXT.fullmatch(result_id):
            row = outbox.find_row(result_id)
            # A transaction may still see a row that has been relayed.
            if labelled := outbox.find_labelled(result_id):
                run_id = labelled["id"]
            elif row:
                job = json.loads(row.job)
                return read_waiting(_task_of(result_id, job["task"]), result_id, job)
            else:
                raise TaskResultDoesNotExist(f"neither the outbox nor the cluster has the job {result_id}")
        elif not re.fullmatch(r"r[0-9]{1,19}", result_id):
            raise TaskResultDoesNotExist(f"{result_id!r} is not the id of a result")
        try:
            run = app.client.get_run(run_id)
        except ApiError as error:
            if error.code != "run_not_found":
                raise
            raise TaskResultDoesNotExist(error.detail) from error
        return read_result(_task_of(result_id, run.get("task")), result_id, run)

    def check(self, **kwargs: Any) -> Iterator[checks.CheckMessage]:
        import_views()
        for name in self.options.get("TASKS", {}):
            if name not in app.tasks or name not in _declared:
                yield checks.Error(
                    f'{self._setting}["TASKS"] names {name!r}, which is not a Django task of this backend',
                    hint='Correct the name, or add its module to CAMPANILE["IMPORTS"].',
                    id="campanile.E001",
                )

    def _declare(self, task: Task) -> None:
        name = task.module_path
        if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]{0,199}", name):
            raise InvalidTask(
                f"{name!r} cannot name a task: use a function in an importable module, "
                "whose path starts with a letter and has at most 200 ASCII characters"
            )
        try:
            options = {**self.options.get("DEFAULTS", {}), **self.options.get("TASKS", {}).get(name, {})}
            if fixed := options.keys() & {"name", "queue", "target", "priority"}:
                raise ValueError(f"{min(fixed)!r} comes from the function and its @task")
            if task.queue_name != "default":
                options["queue"] = task.queue_name
            # A schedule fires with the task's own payload.
            options["payload"] = {"args": [], "kwargs": {}, **options.get("payload", {})}
            app.task(name, priority=int(task.priority), **options)(handler(task, type(self)))
        except (TypeError, ValueError) as error:
            raise ImproperlyConfigured(f"{self._setting}, for the task {name!r}: {error}") from error
        _declared.update(dict.fromkeys([name, *options.get("former_names", ())], task))


def _store(task: AppTask[Any, Any], payload: Any, **options: Any) -> tuple[str, datetime | None]:
    """Like `Task.enqueue`, but returns the job's id and the time of its enqueue."""
    with task._around_one(task._checked(payload), options) as (call, arguments):
        if task._outbox_for(None):
            [run] = task._write(outbox, None, as_batch(arguments))
            return run.id, write_time(run.id)
        job = app.client.trigger(task.name, **arguments)
        call.runs = [job["run"]]
        return job["run"], enqueue_time(job["occurrence_id"])


def _task_of(result_id: str, name: str | None) -> Task:
    if name not in _declared:
        raise TaskResultDoesNotExist(f"the job {result_id} is not of one of this project's Django tasks")
    return _declared[name]
