"""An application: functions as tasks, over `Client` and `Worker`."""

import asyncio
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any, Literal, Protocol, TypeVar, overload

from typing_extensions import TypedDict, Unpack

from . import types
from ._client import AsyncClient, Client
from ._definition import HandlerOptions, definition
from ._errors import ApiError, OutcomeUnknownError
from ._job import Job
from ._log import log
from ._settings import ClientOptions, Endpoints
from ._task import Task
from ._times import Seconds
from ._worker import Worker

P = TypeVar("P")
R = TypeVar("R")

APP_LABEL = "campanile/app"
"""Marks the tasks that `sync` may replace."""
SET_LABEL = "campanile/set"
"""`campanile apply` marks the members of a set with it."""
SYNC_ATTEMPTS = 5
_LOST_RACE = ("task_exists", "task_not_found", "version_mismatch", "conflict")


class WorkerOptions(TypedDict, total=False):
    lease: Seconds
    concurrency: int
    drain_timeout: Seconds | None
    hung_after: Seconds
    name: str | None
    labels: Mapping[str, str] | None


class TaskDecorator(Protocol):
    @overload
    def __call__(self, function: Callable[[P, Job], Coroutine[Any, Any, R]], /) -> Task[P, R]: ...
    @overload
    def __call__(self, function: Callable[[P, Job], R], /) -> Task[P, R]: ...
    @overload
    def __call__(self, function: Callable[[Job], Coroutine[Any, Any, R]], /) -> Task[None, R]: ...
    @overload
    def __call__(self, function: Callable[[Job], R], /) -> Task[None, R]: ...
    @overload
    def __call__(self, function: Callable[[P], Coroutine[Any, Any, R]], /) -> Task[P, R]: ...
    @overload
    def __call__(self, function: Callable[[P], R], /) -> Task[P, R]: ...
    @overload
    def __call__(self, function: Callable[[], Coroutine[Any, Any, R]], /) -> Task[None, R]: ...
    @overload
    def __call__(self, function: Callable[[], R], /) -> Task[None, R]: ...


class App:
    """Tasks that run on `queue` unless they name another. The options are those of `Client`.

    It connects at its first call, so a module may define it at import.
    """

    def __init__(self, endpoints: Endpoints = None, *, queue: str, **options: Unpack[ClientOptions]) -> None:
        self.client = Client(endpoints, **options)
        self.async_client = AsyncClient(endpoints, **options)
        self._endpoints = endpoints
        self._options = options
        self._queue = queue
        self._tasks: dict[str, Task[Any, Any]] = {}

    def task(self, name: str | None = None, **options: Unpack[HandlerOptions]) -> TaskDecorator:
        """Makes a function a task, named after it by default. The options are those of `Client.put_task`."""
        if not isinstance(name, str | None):
            raise TypeError("the decorator needs parentheses: @app.task()")
        if unknown := options.keys() - HandlerOptions.__annotations__.keys():
            raise TypeError(f"a task has no option {min(unknown)!r}")
        fields = definition({"target": {"queue": {"name": self._queue}}}, options)
        if "queue" not in fields["target"]:
            raise ValueError("the target of a function's task must be a queue")
        fields["labels"] = {**fields.get("labels", {}), APP_LABEL: "true"}

        def declare(function: Callable[..., Any], /) -> Task[Any, Any]:
            task: Task[Any, Any] = Task(self, name or function.__name__, function, fields)
            if self._tasks.setdefault(task.name, task) is not task:
                raise ValueError(f"the task {task.name!r} is declared twice")
            return task

        return declare

    def sync(self, *, force: bool = False) -> dict[str, types.Change | Literal["skipped"]]:
        """Creates and updates the tasks, and returns what happened to each.

        It skips a task that something else has written. `force` takes it over, unless it is in a set of `apply`.
        """
        return {name: self._sync_task(task, force) for name, task in self._tasks.items()}

    async def sync_async(self, *, force: bool = False) -> dict[str, types.Change | Literal["skipped"]]:
        return await asyncio.to_thread(self.sync, force=force)

    def worker(self, *, queues: Sequence[str] | None = None, **options: Unpack[WorkerOptions]) -> Worker:
        """Returns a worker with a handler for each task. By default it claims from all of their queues."""
        if queues is None:
            targets: list[Any] = [task.definition["target"] for task in self._tasks.values()]
            queues = list(dict.fromkeys(target["queue"]["name"] for target in targets)) or [self._queue]
        worker = Worker(self._endpoints, queues=queues, **options, **self._options)
        for name, task in self._tasks.items():
            worker.task(name, steps=False)(task.handler)
        return worker

    def _sync_task(self, task: Task[Any, Any], force: bool) -> types.Change | Literal["skipped"]:
        """Other processes may sync at the same time."""
        for _ in range(SYNC_ATTEMPTS - 1):
            try:
                return self._write(task, force)
            except (ApiError, OutcomeUnknownError) as error:
                if isinstance(error, ApiError) and error.code not in _LOST_RACE:
                    raise
        return self._write(task, force)

    def _write(self, task: Task[Any, Any], force: bool) -> types.Change | Literal["skipped"]:
        try:
            current = self.client.get_task(task.name)
        except ApiError as error:
            if error.code != "task_not_found":
                raise
            return _change(self.client.put_task(task.name, task.definition, if_none_match="*"))
        labels = current.get("labels", {})
        if SET_LABEL in labels:
            log.warning(
                "sync skips the task %r: it is in the set %r of `campanile apply`", task.name, labels[SET_LABEL]
            )
            return "skipped"
        if APP_LABEL not in labels and not force:
            log.warning("sync skips the task %r: something else wrote it. sync(force=True) takes it over", task.name)
            return "skipped"
        return _change(self.client.put_task(task.name, task.definition, if_match=f'"{current["version"]}"'))


def _change(written: types.TaskWritten) -> types.Change:
    """Logs the warnings, because the caller of `sync` does not see the response."""
    for warning in written.get("warnings", ()):
        # `put_task` has logged the first, and every deploy with live runs gets the second.
        if warning["code"] not in ("runs_cancelled", "runs_keep_old_version"):
            log.warning("the task %r: %s", written["name"], warning["message"])
    return written["change"]
