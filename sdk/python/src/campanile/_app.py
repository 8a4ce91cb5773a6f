"""An application: functions as tasks, over `Client` and `Worker`."""

import asyncio
import re
from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import partial
from types import MappingProxyType
from typing import Any, Protocol, TypedDict, Unpack, overload

from . import types
from ._client import AsyncClient, Client
from ._definition import HandlerOptions, definition, queue_of
from ._enqueue_call import EnqueueCall
from ._function import check_changed
from ._job import Job
from ._log import log
from ._middleware import Middleware, checked_middleware
from ._outbox import BaseOutbox
from ._relay import Relay
from ._settings import ClientOptions, Endpoints
from ._sync import Change, Removed, app_task, check_removed, run_sync
from ._task import Task
from ._times import Seconds
from ._worker import Worker

_APP_NAME = re.compile(r"[A-Za-z0-9._-]{1,63}")


class WorkerOptions(TypedDict, total=False):
    lease: Seconds
    concurrency: int
    drain_timeout: Seconds | None
    hung_after: Seconds
    name: str | None
    labels: Mapping[str, str] | None
    weights: Mapping[str, int] | None


class DurableOptions(TypedDict, total=False):
    calls: Sequence[str | Task[Any, Any]]
    """The tasks that the function may call."""


class TaskDecorator(Protocol):
    @overload
    def __call__[P, R](self, function: Callable[[P, Job], Coroutine[Any, Any, R]], /) -> Task[P, R]: ...
    @overload
    def __call__[P, R](self, function: Callable[[P, Job], R], /) -> Task[P, R]: ...
    @overload
    def __call__[R](self, function: Callable[[Job], Coroutine[Any, Any, R]], /) -> Task[None, R]: ...
    @overload
    def __call__[R](self, function: Callable[[Job], R], /) -> Task[None, R]: ...
    @overload
    def __call__[P, R](self, function: Callable[[P], Coroutine[Any, Any, R]], /) -> Task[P, R]: ...
    @overload
    def __call__[P, R](self, function: Callable[[P], R], /) -> Task[P, R]: ...
    @overload
    def __call__[R](self, function: Callable[[], Coroutine[Any, Any, R]], /) -> Task[None, R]: ...
    @overload
    def __call__[R](self, function: Callable[[], R], /) -> Task[None, R]: ...


class App:
    """Tasks that run on `queue` unless they name another. The options are those of `Client`.

    The `name` keeps other apps of the namespace from taking its tasks.
    It connects at its first call, so a module may define it at import.

    `client` and `async_client` are its clients. Their calls pass no middleware.
    """

    def __init__(
        self, endpoints: Endpoints = None, *, name: str | None = None, queue: str, **options: Unpack[ClientOptions]
    ) -> None:
        if name is not None and not (isinstance(name, str) and _APP_NAME.fullmatch(name)):
            raise ValueError(f"an app's name must be 1 to 63 letters, digits, '.', '_' or '-', got {name!r}")
        self._name = name
        self.client = Client(endpoints, **options)
        self.async_client = AsyncClient(endpoints, **options)
        self._endpoints = endpoints
        self._options = options
        self._queue = queue
        self._tasks: dict[str, Task[Any, Any]] = {}
        self._taken_names: set[str] = set()
        self._job_middleware: list[Middleware[Job]] = []
        self._enqueue_middleware: list[Middleware[EnqueueCall]] = []
        self._outbox: BaseOutbox | None = None

    @property
    def name(self) -> str | None:
        return self._name

    @property
    def tasks(self) -> Mapping[str, Task[Any, Any]]:
        """By name."""
        return MappingProxyType(self._tasks)

    @property
    def queues(self) -> list[str]:
        """Those of the tasks, in the order of their declaration."""
        return list(dict.fromkeys(queue_of(task.definition) for task in self._tasks.values())) or [self._queue]

    def task(
        self,
        name: str | None = None,
        *,
        former_names: Sequence[str] = (),
        exclude_unset: bool = False,
        durable: bool | DurableOptions = False,
        changed: Sequence[str] = (),
        **options: Unpack[HandlerOptions],
    ) -> TaskDecorator:
        """Makes a function a task, named after it by default. The options are those of `Client.put_task`.

        The function also does the runs of the tasks in `former_names`. With `exclude_unset`, a payload leaves out the
        fields that its Pydantic models were not given.

        A `durable` function has `job.steps`, and `durable={"calls": [ship, "other"]}` lists the tasks that it may call.
        `changed` names the steps that were inserted, removed or given another input since its live runs began.
        """
        if isinstance(former_names, str) or not all(isinstance(former, str) and former for former in former_names):
            raise TypeError(f"former_names must be a list of names, got {former_names!r}")
        if not isinstance(name, str | None):
            raise TypeError("the decorator needs parentheses: @app.task()")
        if unknown := options.keys() - HandlerOptions.__annotations__.keys():
            raise TypeError(f"a task has no option {min(unknown)!r}")
        fields = self._definition(options)
        if "queue" not in fields["target"]:
            raise ValueError("the target of a function's task must be a queue")
        if durable not in (False, None):
            fields["durable"] = _durable_field(durable)
        check_changed("durable" in fields, changed)

        def declare(function: Callable[..., Any], /) -> Task[Any, Any]:
            task: Task[Any, Any] = Task(
                self, name or function.__name__, function, fields, former_names, exclude_unset, changed
            )
            names = [task.name, *former_names]
            for one in names:
                if one in self._taken_names or names.count(one) > 1:
                    raise ValueError(f"the task {one!r} is declared twice")
            self._taken_names.update(names)
            self._tasks[task.name] = task
            return task

        return declare

    def _definition(self, options: Mapping[str, Any]) -> Any:
        return definition({"target": {"queue": {"name": self._queue}}}, options)

    def _use_outbox(self, outbox: BaseOutbox) -> None:
        if not self._name:
            raise ValueError("an outbox needs a named app, whose workers know their own rows: App(name=…)")
        if self._outbox:
            raise ValueError(f"the app {self._name!r} already has an outbox")
        self._outbox = outbox

    def around_job[M: Middleware[Job]](self, middleware: M) -> M:
        """Adds middleware to the workers that `worker` makes from now on, as `Worker.around_job` does."""
        self._job_middleware.append(checked_middleware(middleware))
        return middleware

    def around_enqueue[M: Middleware[EnqueueCall]](self, middleware: M) -> M:
        """Adds a context manager, or a generator that yields once, around each enqueue. The first is outermost.

        The same middleware serves plain and async code. With async code it runs on the event loop, so it must not
        block.
        """
        self._enqueue_middleware.append(checked_middleware(middleware))
        return middleware

    def sync(
        self, *, force: bool = False, dry_run: bool = False, move: bool = False, removed: Removed = "keep"
    ) -> dict[str, Change]:
        """Creates and updates the tasks, returns what happened to each, and logs what needs attention.

        It skips a task that another app or something else has written. `force` takes it over, unless it is in a set of
        `apply`. `move` brings live runs to their task's new queue. With `removed`, a named app pauses or prunes its
        tasks that are no longer in the code, but prunes none that has schedules of `Task.schedule`. `dry_run` writes
        nothing.

        It also warns of a recurring task whose function needs a payload that the task does not have. While the cluster
        answers `overloaded`, as it does until the deletion of a task of the same name ends, it waits up to 10 minutes.
        """
        check_removed(removed, self._name, self._tasks)
        for task in self._tasks.values():
            task._warn_of_missing_payload()
        request: types.SyncRequest = {
            "tasks": [app_task(task) for task in self._tasks.values()],
            "queues": [self._queue],
            "force": force,
            "dry_run": dry_run,
            "move_runs": move,
            "removed": removed,
        }
        if self._name:
            request["app"] = self._name
        return run_sync(self.client, request)

    async def sync_async(
        self, *, force: bool = False, dry_run: bool = False, move: bool = False, removed: Removed = "keep"
    ) -> dict[str, Change]:
        return await asyncio.to_thread(self.sync, force=force, dry_run=dry_run, move=move, removed=removed)

    def worker(self, *, queues: Sequence[str] | None = None, **options: Unpack[WorkerOptions]) -> Worker:
        """Returns a worker with a handler for each task. By default it claims from all of their queues.

        While it runs, it also relays the app's outbox, if there is one.
        """
        if queues is None:
            queues = self.queues
            if len(queues) > 1 and options.get("weights") is None:
                log.warning(
                    "the worker serves its queues in this order of preference, so a busy one holds up those after it: "
                    "%s. Pass queues=[…] to choose the order, or weights={} for equal turns",
                    ", ".join(queues),
                )
        worker = _AppWorker(self, queues, options)
        worker._handlers.app = self._name
        for task in self._tasks.values():
            for name in (task.name, *task.former_names):
                worker.task(name, steps=False, durable="durable" in task.definition, changed=task._changed)(
                    task.handler
                )
        for middleware in self._job_middleware:
            worker.around_job(middleware)
        return worker


class _AppWorker(Worker):
    def __init__(self, app: App, queues: Sequence[str], options: WorkerOptions) -> None:
        super().__init__(app._endpoints, queues=queues, **options, **app._options)
        self._app = app
        self._new_client = partial(Client, app._endpoints, **app._options)

    def run(self) -> None:
        relay = self._start_relay()
        try:
            super().run()
        finally:
            if relay:
                relay.stop()

    async def run_async(self) -> None:
        relay = self._start_relay()
        try:
            await super().run_async()
        finally:
            if relay:
                await asyncio.to_thread(relay.stop)

    def _start_relay(self) -> Relay | None:
        app = self._app
        return Relay(app.name, app._outbox, self._new_client) if app.name and app._outbox else None


def _durable_field(durable: object) -> dict[str, list[str]]:
    if durable is True:
        return {}
    if isinstance(durable, Mapping) and durable.keys() <= {"calls"}:
        calls = durable.get("calls", ())
        if isinstance(calls, list | tuple) and all(isinstance(task, str | Task) for task in calls):
            return {"calls": [task if isinstance(task, str) else task.name for task in calls]}
    raise TypeError(f'durable must be True, or {{"calls": […]}} with tasks or their names, got {durable!r}')
