"""An application's task, and a job of it. Both have the types of the task's function."""

import functools
import inspect
import json
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any, Generic, Protocol, TypeVar, overload

from typing_extensions import Unpack, get_type_hints

from . import types
from ._client import AsyncClient, Client
from ._decode import Mismatch, decode
from ._encode import encode_json
from ._errors import BatchError
from ._job import Job, PermanentError
from ._jobs import BatchJob, JobOptions
from ._times import Duration, Time

P = TypeVar("P")
R = TypeVar("R")


class AppClients(Protocol):
    """What a task uses of its `App`."""

    client: Client
    async_client: AsyncClient


class EnqueueOptions(JobOptions, total=False):
    idempotency_key: str | None
    idempotency_ttl: Duration | None


class RunFailedError(Exception):
    """A run has ended without success. `error` and `stack` describe its last failure, if it had one."""

    def __init__(self, run: types.RunView) -> None:
        super().__init__(run)
        self.run = run
        self.state = run["state"]
        self.error = run.get("error") or (run["attempts"][-1].get("error") if run["attempts"] else None)
        self.stack = run.get("stack")

    def __str__(self) -> str:
        return f"run {self.run['id']} ended as {self.state}" + (f": {self.error}" if self.error else "")


@dataclass(frozen=True)
class Run(Generic[R]):
    """A job that the cluster has stored."""

    task: "Task[Any, R]"
    id: str
    deduplicated: bool = False
    """The task's `dedup` key was taken, and this is the run that holds it."""

    def result(self, timeout: Duration | None = None) -> R:
        """Waits for the run's end. Raises `RunFailedError`, or `TimeoutError`, after which the run continues."""
        return self._output(self.task._clients.client.wait_for_run(self.id, timeout))

    async def result_async(self, timeout: Duration | None = None) -> R:
        return self._output(await self.task._clients.async_client.wait_for_run(self.id, timeout))

    def cancel(self) -> types.RunView:
        return self.task._clients.client.cancel_run(self.id)

    async def cancel_async(self) -> types.RunView:
        return await self.task._clients.async_client.cancel_run(self.id)

    def reschedule(self, *, delay: Duration | None = None, at: Time | None = None) -> types.RunView:
        """Moves a job that is still delayed."""
        return self.task._clients.client.reschedule_run(self.id, {"delay": delay, "at": at})

    async def reschedule_async(self, *, delay: Duration | None = None, at: Time | None = None) -> types.RunView:
        return await self.task._clients.async_client.reschedule_run(self.id, {"delay": delay, "at": at})

    def _output(self, run: types.RunView) -> R:
        if run["state"] != "succeeded":
            raise RunFailedError(run)
        return self.task.read_output(run.get("output"))


class Task(Generic[P, R]):
    """What `@app.task` makes of a function, whose payload is a `P` and whose result is an `R`."""

    def __init__(self, app: AppClients, name: str, function: Callable[..., Any], definition: Any) -> None:
        self.app: Any = app
        """The `App`. Its module imports this one, so the type cannot be named here."""
        self.name = name
        self.function = function
        self.definition: types.TaskSpecSentBack = definition
        self.__doc__ = function.__doc__
        self._payload, self._takes_job = _parameters(function)
        self.handler: Callable[[Job], Any] = self._call_async if inspect.iscoroutinefunction(function) else self._call
        """The function as a handler of `Worker`."""

    def __repr__(self) -> str:
        return f"<Task {self.name}>"

    @overload
    def enqueue(self: "Task[None, R]", /, **options: Unpack[EnqueueOptions]) -> Run[R]: ...
    @overload
    def enqueue(self, payload: P, /, **options: Unpack[EnqueueOptions]) -> Run[R]: ...
    def enqueue(self, payload: Any = None, /, **options: Unpack[EnqueueOptions]) -> Run[R]:
        """Stores one job. The options are those of `Client.trigger`."""
        return self._run(self._clients.client.trigger(self.name, self._checked(payload), **options))

    @overload
    async def enqueue_async(self: "Task[None, R]", /, **options: Unpack[EnqueueOptions]) -> Run[R]: ...
    @overload
    async def enqueue_async(self, payload: P, /, **options: Unpack[EnqueueOptions]) -> Run[R]: ...
    async def enqueue_async(self, payload: Any = None, /, **options: Unpack[EnqueueOptions]) -> Run[R]:
        return self._run(await self._clients.async_client.trigger(self.name, self._checked(payload), **options))

    def enqueue_many(
        self, payloads: Iterable[P], /, *, key: Callable[[P], str] | None = None, **options: Unpack[EnqueueOptions]
    ) -> list[Run[R]]:
        """Stores a job for each payload, as `Client.trigger_many` does. `key` returns a payload's idempotency key."""
        jobs, batch_options = self._batch(payloads, key, options)
        with self._runs_in_errors():
            return list(map(self._run, self._clients.client.trigger_many(self.name, jobs, **batch_options)))

    async def enqueue_many_async(
        self, payloads: Iterable[P], /, *, key: Callable[[P], str] | None = None, **options: Unpack[EnqueueOptions]
    ) -> list[Run[R]]:
        jobs, batch_options = self._batch(payloads, key, options)
        with self._runs_in_errors():
            return list(map(self._run, await self._clients.async_client.trigger_many(self.name, jobs, **batch_options)))

    def run(self, id: str) -> Run[R]:
        """Returns the job with this id, which another process may have enqueued."""
        return Run(self, id)

    def read_output(self, output: Any) -> R:
        """Converts a run's output to the function's return type."""
        result: R = decode(self._result_type, output, "the output")
        return result

    @functools.cached_property
    def _payload_type(self) -> Any:
        return _resolve(self.function, self._payload.annotation) if self._payload else None

    @functools.cached_property
    def _result_type(self) -> Any:
        return _resolve(self.function, inspect.signature(self.function).return_annotation)

    def _read_payload(self, payload: Any) -> Any:
        if payload is None and self._payload and self._payload.default is not self._payload.empty:
            return self._payload.default
        return decode(self._payload_type, payload, "payload")

    def _checked(self, payload: Any) -> Any:
        """Refuses a payload now that the worker would refuse later. Without one, the task's own applies."""
        encoded = json.loads(encode_json(self.definition.get("payload") if payload is None else payload).decode())
        try:
            self._read_payload(encoded)
        except Mismatch as error:
            raise TypeError(f"the task {self.name!r}: {error}") from None
        return None if payload is None else encoded

    def _call(self, job: Job) -> Any:
        try:
            arguments = [self._read_payload(job.payload)] if self._payload else []
        except Mismatch as error:
            # The same payload would fail again.
            raise PermanentError(str(error)) from None
        return self.function(*arguments, *([job] if self._takes_job else []))

    async def _call_async(self, job: Job) -> Any:
        return await self._call(job)

    def _batch(
        self, payloads: Iterable[P], key: Callable[[P], str] | None, options: EnqueueOptions
    ) -> tuple[Iterator[BatchJob], dict[str, Any]]:
        shared: Any = dict(options)
        batch_options = {name: shared.pop(name, None) for name in ("idempotency_key", "idempotency_ttl")}

        def job(payload: P) -> BatchJob:
            fields: BatchJob = shared.copy()
            fields["payload"], fields["key"] = self._checked(payload), key(payload) if key else None
            return fields

        return map(job, payloads), batch_options

    @property
    def _clients(self) -> AppClients:
        clients: AppClients = self.app
        return clients

    def _run(self, job: types.Triggered) -> Run[R]:
        return Run(self, job["run"], job.get("deduplicated", False))

    @contextmanager
    def _runs_in_errors(self) -> Iterator[None]:
        try:
            yield
        except BatchError as error:
            error.results = [job and self._run(job) for job in error.results]
            raise


def _parameters(function: Callable[..., Any]) -> tuple[inspect.Parameter | None, bool]:
    """Returns the parameter for the payload, and whether the function takes the job."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"{function.__name__} is a generator, so a call would not run it")
    signature = inspect.signature(function)
    parameters = list(signature.parameters.values())
    payload = parameters.pop(0) if parameters and not _is_job(function, parameters[0]) else None
    takes_job = bool(parameters and _is_job(function, parameters[0]))
    try:
        signature.bind(*[None] * (bool(payload) + takes_job))
    except TypeError as error:
        raise TypeError(f"{function.__name__} must take (payload, job), one of them or nothing: {error}") from None
    return payload, takes_job


def _is_job(function: Callable[..., Any], parameter: inspect.Parameter) -> bool:
    annotation = parameter.annotation
    if isinstance(annotation, str):
        # `Job` may be imported only for the type checker, or be a class of the application.
        known = _globals(function)
        return known[annotation] is Job if annotation in known else annotation in ("Job", "campanile.Job")
    return annotation is Job or (annotation is parameter.empty and parameter.name == "job")


def _resolve(function: Callable[..., Any], annotation: Any) -> Any:
    """Called at the type's first use, so that an annotation may name a class further down in its module."""
    if annotation is inspect.Parameter.empty:
        return Any
    return get_type_hints(SimpleNamespace(__annotations__={"type": annotation}), _globals(function))["type"]


def _globals(function: Callable[..., Any]) -> dict[str, Any]:
    return getattr(inspect.unwrap(function), "__globals__", {})
