"""A backend for Django's tasks API.

Each function becomes a task of the project's app when it is decorated. A payload holds only arguments, as JSON, and
never decides which code runs.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone

from .._errors import ApiError
from . import _hold
from ._api import BaseTaskBackend, InvalidTask, Task, TaskResult, TaskResultDoesNotExist, normalize_json, signals
from ._app import app, import_views
from ._handler import handler
from ._results import enqueue_time, new_result, read_result

__all__ = ["CampanileBackend"]

_declared: dict[str, Task] = {}
"""By name and by former name. Django makes a backend for each thread, so they share this."""


class CampanileBackend(BaseTaskBackend):
    """Runs Django's tasks on Campanile. A payload is `{"args": […], "kwargs": {…}}`, and nothing is ever unpickled.

    - `enqueue` and `aenqueue` store the job at once. Arguments that the function does not take raise `TypeError`.
    - Inside `atomic()`, the job becomes due when all open transactions have committed, or after 60 seconds, even after
      a rollback. The job of a task with `dedup` or an ordered key does not wait, nor does one that is enqueued in a
      `TestCase`, or beyond the namespace's quota of delayed runs.
    - If a decorator under `@task` has a wrapper that takes only `*args, **kwargs`, the arguments must fit the function
      that it wraps. The wrapper may add arguments. One that it keeps for itself must be in its own signature.
    - `priority`, `run_after` and async functions are supported. `run_after` is at most 366 days ahead.
    - `queue_name` is the queue of that name, and "default" is the app's `QUEUE`. A task has one queue, so `using`
      refuses another.
    - With `takes_context`, `context.attempt` counts from 1. The context's result has only this attempt's start, and no
      earlier errors.
    - A result's id is the run's. `get_result` and `refresh` need the `read` permission, and work within the task's
      retention.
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
            job = _hold.enqueue(app.tasks[name], payload, at=task.run_after, priority=priority)
        except ApiError as error:
            if error.code != "task_not_found":
                raise
            raise InvalidTask(
                f"the cluster has no task {name!r}. Declare it for the backend {self.alias!r} in an installed app's "
                'tasks.py or a module of CAMPANILE["IMPORTS"], and run `manage.py campanile sync`'
            ) from error
        enqueued_at = enqueue_time(job["occurrence_id"]) or timezone.now()
        result = new_result(task, job["run"], args, kwargs, enqueued_at=enqueued_at)
        # The job is stored, so a receiver's error must not look like a failed enqueue. Django logs it.
        signals.task_enqueued.send_robust(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        if not re.fullmatch(r"r[0-9]{1,19}", str(result_id)):
            raise TaskResultDoesNotExist(f"{result_id!r} is not the id of a run")
        try:
            run = app.client.get_run(result_id)
        except ApiError as error:
            if error.code != "run_not_found":
                raise
            raise TaskResultDoesNotExist(error.detail) from error
        task = _declared.get(run.get("task") or "")
        if task is None:
            raise TaskResultDoesNotExist(f"the run {result_id} is not of one of this project's Django tasks")
        return read_result(task, run)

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
