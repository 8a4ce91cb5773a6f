"""An application's task, and a job of it. Both have the types of the task's function."""

import functools
import inspect
import json
import time
from annotationlib import Format, ForwardRef
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import copy_context
from copy import deepcopy
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any, Protocol, TypedDict, Unpack, get_type_hints, overload

from . import types
from ._call import random_key
from ._client import AsyncClient, Client
from ._decode import Mismatch, decode
from ._encode import encode_json, plain
from ._enqueue_call import EnqueueCall, around_enqueue, copy_options
from ._errors import BatchError
from ._fake_job import FakeJob
from ._job import Job, UnreadablePayload
from ._jobs import BatchJob, JobOptions, JobWithDigest, Key, key_or_random, payload_digest, trigger_body
from ._log import log
from ._middleware import Middleware
from ._outbox import BaseOutbox, Row, outbox_rows
from ._output_check import OutputCheck
from ._round_trip import RoundTrip
from ._schedules import Schedule, Schedules
from ._sender import Calls
from ._steps import NO_PAYLOAD
from ._times import Duration, Time, convert_times, seconds

type KeyOf[P] = Callable[[P], Key] | None


class AppClients(Protocol):
    """What a task uses of its `App`."""

    client: Client
    async_client: AsyncClient
    _name: str | None
    _enqueue_middleware: list[Middleware[EnqueueCall]]
    _outbox: BaseOutbox | None


class Transaction(Protocol):
    """A session or a connection of the database that has the app's outbox."""

    def commit(self) -> Any: ...


class EnqueueOptions(JobOptions, total=False):
    idempotency_key: Key | None
    idempotency_ttl: Duration | None


class ScheduleOptions(TypedDict, total=False):
    time_zone: str
    """By default UTC."""
    labels: Mapping[str, str] | None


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


class RunErasedError(Exception):
    """A run has succeeded, but its result is erased."""


@dataclass(frozen=True)
class Run[R]:
    """A job that the cluster has stored, or one in Django's outbox, whose `id` is a UUID."""

    task: Task[Any, R]
    id: str
    deduplicated: bool = False
    """The task's `dedup` key was taken, and this is the run that holds it."""
    repeated: bool = field(default=False, compare=False)
    """The idempotency key was used before, perhaps by a resend after a lost answer, and this is the run that has it."""
    state: types.RunState | None = field(default=None, compare=False)
    """With `deduplicated` or `repeated`: the run's state at the enqueue, unless retention has removed the run."""

    def result(self, timeout: Duration | None = None) -> R:
        """Waits for the run's end. Raises `RunFailedError`, `RunErasedError`, or `TimeoutError` while it continues."""
        started_at = time.monotonic()
        id = self._run_id(timeout)
        return self._output(self.task._clients.client.wait_for_run(id, _time_left(timeout, started_at)))

    async def result_async(self, timeout: Duration | None = None) -> R:
        started_at = time.monotonic()
        id = await self._run_id_async(timeout)
        return self._output(await self.task._clients.async_client.wait_for_run(id, _time_left(timeout, started_at)))

    def cancel(self) -> types.RunView:
        return self.task._clients.client.cancel_run(self._run_id())

    async def cancel_async(self) -> types.RunView:
        return await self.task._clients.async_client.cancel_run(await self._run_id_async())

    def reschedule(self, *, delay: Duration | None = None, at: Time | None = None) -> types.RunView:
        """Moves a job that is still delayed."""
        return self.task._clients.client.reschedule_run(self._run_id(), {"delay": delay, "at": at})

    async def reschedule_async(self, *, delay: Duration | None = None, at: Time | None = None) -> types.RunView:
        id = await self._run_id_async()
        return await self.task._clients.async_client.reschedule_run(id, {"delay": delay, "at": at})

    def _run_id(self, timeout: Duration | None = None) -> str:
        outbox = self.task._clients._outbox
        return outbox.find_run(self.task.name, self.id, timeout) if outbox else self.id

    async def _run_id_async(self, timeout: Duration | None = None) -> str:
        outbox = self.task._clients._outbox
        return await outbox.find_run_async(self.task.name, self.id, timeout) if outbox else self.id

    def _output(self, run: types.RunView) -> R:
        if run["state"] != "succeeded":
            raise RunFailedError(run)
        if run.get("erased"):
            raise RunErasedError(f"run {run['id']} succeeded, but its data was erased, so it has no result")
        return self.task.read_output(run.get("output"))


class Task[P, R]:
    """What `@app.task` makes of a function, whose payload is a `P` and whose result is an `R`.

    The function takes the payload, the `Job`, both in this order, or nothing. Without an annotation, the job's
    parameter must be named `job`. Values travel as JSON, and the annotations give their types:

    - A dataclass or a `TypedDict` is an object. Unknown fields are ignored, so newer code may add fields.
    - A Pydantic 2 model is what it writes with its aliases, and is validated. It arrives with all its fields set,
      unless the task has `exclude_unset`.
    - A `list`, `tuple`, `NamedTuple`, `set` or `dict` is an array or an object.
    - A `datetime`, `date`, `time` or `timedelta` is ISO 8601 text. A `Decimal`, `UUID` or `Path` is text too.
    - An `Enum` or a `Literal` is its value.
    - A union is read as the first member that keeps all of the value.
    - With `Any` or no annotation, the value stays as it was parsed.

    `bytes` and other classes are refused. The worker warns once of a result that would be read as another member of its
    union, or as a masked secret.
    """

    def __init__(
        self,
        app: AppClients,
        name: str,
        function: Callable[..., Any],
        definition: Any,
        former_names: Sequence[str] = (),
        exclude_unset: bool = False,
        changed: Sequence[str] = (),
    ) -> None:
        self.app: Any = app
        """The `App`. Its module imports this one, so the type cannot be named here."""
        self.name = name
        self.former_names = tuple(former_names)
        self._changed = tuple(changed)
        self._exclude_unset = exclude_unset
        self.function = function
        self.definition: types.TaskSpecSentBack = definition
        self.__doc__ = function.__doc__
        self._payload, self._takes_job = _parameters(function)
        self._output_check = OutputCheck(name, lambda: self._result_type)
        self.handler: Callable[[Job], Any] = self._call_async if inspect.iscoroutinefunction(function) else self._call
        """The function as a handler of `Worker`."""

    def __repr__(self) -> str:
        return f"<Task {self.name}>"

    @overload
    def __call__(self: Task[None, R], /, job: Job = ...) -> Any: ...
    @overload
    def __call__(self, payload: P, /, job: Job = ...) -> Any: ...
    def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        """Calls the function here and now. If it takes a job and gets none, it gets one that no cluster knows.

        The call passes no middleware. The job that it makes is a `FakeJob` with a random `occurrence`.
        """
        if not self._takes_job:
            return self.function(*arguments, **keywords)
        given = read_signature(self.function).bind_partial(*arguments, **keywords)
        job = FakeJob(occurrence=f"direct-{random_key()}")
        job.task = self.name
        job.payload = self._payload and given.arguments.get(self._payload.name)
        given.arguments.setdefault(list(given.signature.parameters)[bool(self._payload)], job)
        return self.function(*given.args, **given.kwargs)

    @overload
    def enqueue(self: Task[None, R], /, **options: Unpack[EnqueueOptions]) -> Run[R]: ...
    @overload
    def enqueue(self, payload: P, /, **options: Unpack[EnqueueOptions]) -> Run[R]: ...
    @overload
    def enqueue(self: Task[None, R], /, *, tx: Transaction, **options: Unpack[EnqueueOptions]) -> None: ...
    @overload
    def enqueue(self, payload: P, /, *, tx: Transaction, **options: Unpack[EnqueueOptions]) -> None: ...
    def enqueue(
        self, payload: Any = NO_PAYLOAD, /, *, tx: Transaction | None = None, **options: Unpack[EnqueueOptions]
    ) -> Run[R] | None:
        """Stores one job. The options are those of `Client.trigger`.

        With `tx`, it writes the job to the app's outbox in that transaction, and returns no run: see
        `campanile.sqlalchemy.Outbox`. A `delay` counts from now, and an idempotency key lasts for seven days.

        If the run's `deduplicated` or `repeated` is true, nothing new was stored: it is the run that holds the task's
        `dedup` key, or the idempotency key. A warning is logged if it has ended without success.

        The payload is compared, at any depth, with what the function would get. A dictionary for a class, or text for a
        date, is converted. `TypeError` is raised for a wrong type, and for:

        - A value that would arrive as another member of its union. Use classes with a field such as `kind:
          Literal["refund"]`.
        - A Pydantic secret, which would arrive masked. Pass a reference, or reveal it with a serializer: the cluster
          stores payloads as plain text.
        - A value that is written under one alias and read under another.
        - A value that each trip through JSON converts again, such as by a validator that multiplies it. The worker
          builds the object again, so validators and `__post_init__` run there too.
        - NaN, or two keys that are the same in JSON. These may raise `ValueError` instead.
        - A payload of `None`, if the parameter has another default or the task has a `payload`. The cluster reads
          `None` as no payload.

        A warning is logged once for:

        - An excluded or private field, or one that only a subclass has. The function does not get it.
        - An instance of another class, or a field that its class sets each time, such as a timestamp.
        - A date, `UUID`, `Path` or `Decimal` in a union with `str` that arrives as text, and a tuple in a union with
          `list` that arrives as a list.
        """
        app = self._clients
        encoded = self._checked(payload)
        if not app._enqueue_middleware and not app._outbox and tx is None:
            return self._run(app.client.trigger(self.name, encoded, app=app._name, **options))
        with self._around_one(encoded, options) as (call, arguments):
            if outbox := self._outbox_for(tx):
                [run] = self._write(outbox, tx, as_batch(arguments))
            else:
                [run] = self._runs(call, [app.client.trigger(self.name, **arguments)])
        return run if tx is None else None

    @overload
    def prepare(self: Task[None, R], /, **options: Unpack[EnqueueOptions]) -> Callable[[], Run[R]]: ...
    @overload
    def prepare(self, payload: P, /, **options: Unpack[EnqueueOptions]) -> Callable[[], Run[R]]: ...
    def prepare(self, payload: Any = NO_PAYLOAD, /, **options: Unpack[EnqueueOptions]) -> Callable[[], Run[R]]:
        """Checks and encodes a job now, and returns a function that enqueues it, such as after a commit.

        All calls of that function have the same idempotency key. They send the job with the context variables that are
        set now, so middleware and traces see the tenant or the span of this call.
        """
        encoded = self._checked(payload)
        fields = copy_options(options)
        key = key_or_random(fields.pop("idempotency_key", None))
        ttl = convert_times("duration", fields.pop("idempotency_ttl", None))
        encode_json(trigger_body(None, fields))
        fields.update(idempotency_key=key, idempotency_ttl=ttl)
        first: dict[str, Any] = {}
        context = copy_context()
        client = self._clients.client

        def send() -> Run[R]:
            with self._around_one(deepcopy(encoded), fields) as (call, arguments):
                # The key fits only the job as the middleware first left it.
                first.update(first or arguments)
                if client._stores_jobs and (outbox := self._outbox_for(None)):
                    return self._write(outbox, None, as_batch(first))[0]
                return self._runs(call, [client.trigger(self.name, **first)])[0]

        return lambda: context.copy().run(send)

    @overload
    async def enqueue_async(self: Task[None, R], /, **options: Unpack[EnqueueOptions]) -> Run[R]: ...
    @overload
    async def enqueue_async(self, payload: P, /, **options: Unpack[EnqueueOptions]) -> Run[R]: ...
    @overload
    async def enqueue_async(self: Task[None, R], /, *, tx: Transaction, **options: Unpack[EnqueueOptions]) -> None: ...
    @overload
    async def enqueue_async(self, payload: P, /, *, tx: Transaction, **options: Unpack[EnqueueOptions]) -> None: ...
    async def enqueue_async(
        self, payload: Any = NO_PAYLOAD, /, *, tx: Transaction | None = None, **options: Unpack[EnqueueOptions]
    ) -> Run[R] | None:
        app = self._clients
        encoded = self._checked(payload)
        if not app._enqueue_middleware and not app._outbox and tx is None:
            return self._run(await app.async_client.trigger(self.name, encoded, app=app._name, **options))
        with self._around_one(encoded, options) as (call, arguments):
            if outbox := await self._outbox_for_async(tx):
                [run] = await self._write_async(outbox, tx, as_batch(arguments))
            else:
                [run] = self._runs(call, [await app.async_client.trigger(self.name, **arguments)])
        return run if tx is None else None

    @overload
    def enqueue_many(
        self, payloads: Iterable[P], /, *, key: KeyOf[P] = None, **options: Unpack[EnqueueOptions]
    ) -> list[Run[R]]: ...
    @overload
    def enqueue_many(
        self, payloads: Iterable[P], /, *, key: KeyOf[P] = None, tx: Transaction, **options: Unpack[EnqueueOptions]
    ) -> None: ...
    def enqueue_many(
        self,
        payloads: Iterable[P],
        /,
        *,
        key: KeyOf[P] = None,
        tx: Transaction | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> list[Run[R]] | None:
        """Stores a job for each payload, as `Client.trigger_many` does. `key` returns a payload's idempotency key.

        A key may be text, an integer or a `UUID`. The other options apply to every job, and `tx` is as in `enqueue`.
        """
        with self._around_batch(payloads, key, options) as (call, arguments):
            if outbox := self._outbox_for(tx):
                runs = self._write(outbox, tx, arguments)
            else:
                runs = self._runs(call, self._clients.client.trigger_many(self.name, **arguments))
        return runs if tx is None else None

    @overload
    async def enqueue_many_async(
        self, payloads: Iterable[P], /, *, key: KeyOf[P] = None, **options: Unpack[EnqueueOptions]
    ) -> list[Run[R]]: ...
    @overload
    async def enqueue_many_async(
        self, payloads: Iterable[P], /, *, key: KeyOf[P] = None, tx: Transaction, **options: Unpack[EnqueueOptions]
    ) -> None: ...
    async def enqueue_many_async(
        self,
        payloads: Iterable[P],
        /,
        *,
        key: KeyOf[P] = None,
        tx: Transaction | None = None,
        **options: Unpack[EnqueueOptions],
    ) -> list[Run[R]] | None:
        with self._around_batch(payloads, key, options) as (call, arguments):
            if outbox := await self._outbox_for_async(tx):
                runs = await self._write_async(outbox, tx, arguments)
            else:
                runs = self._runs(call, await self._clients.async_client.trigger_many(self.name, **arguments))
        return runs if tx is None else None

    @overload
    def schedule(self: Task[None, R], id: Key, /, *, cron: str, **options: Unpack[ScheduleOptions]) -> None: ...
    @overload
    def schedule(self, id: Key, payload: P, /, *, cron: str, **options: Unpack[ScheduleOptions]) -> None: ...
    def schedule(self, id: Key, payload: Any = NO_PAYLOAD, /, *, cron: str, **options: Unpack[ScheduleOptions]) -> None:
        """Runs the task with this payload at each occurrence of `cron`. It replaces the schedule that has this `id`.

        The schedule is the task `NAME/schedules/ID`, so the caller needs the permission `write`. An id has letters,
        digits and `. _ : -`. The payload is checked as in `enqueue`. Middleware runs now, and the runs get the payload
        and the labels that it leaves. The schedule keeps the `catch_up` that the task has now.
        """
        with self._around_schedule(id, payload, cron, options) as calls:
            self._clients.client._sender.run(calls)

    @overload
    async def schedule_async(
        self: Task[None, R], id: Key, /, *, cron: str, **options: Unpack[ScheduleOptions]
    ) -> None: ...
    @overload
    async def schedule_async(
        self, id: Key, payload: P, /, *, cron: str, **options: Unpack[ScheduleOptions]
    ) -> None: ...
    async def schedule_async(
        self, id: Key, payload: Any = NO_PAYLOAD, /, *, cron: str, **options: Unpack[ScheduleOptions]
    ) -> None:
        with self._around_schedule(id, payload, cron, options) as calls:
            await self._clients.async_client._sender.run(calls)

    def schedules(self) -> list[Schedule[P]]:
        """Returns all that `schedule` has stored."""
        return list(map(self._read_schedule, self._clients.client._sender.run(self._schedules.all())))

    async def schedules_async(self) -> list[Schedule[P]]:
        return list(map(self._read_schedule, await self._clients.async_client._sender.run(self._schedules.all())))

    def unschedule(self, id: Key) -> bool:
        """Removes a schedule, and returns whether it existed. Its runs that have begun still finish.

        Raises `ValueError` if the schedule is another app's.
        """
        return self._clients.client._sender.run(self._schedules.remove(id))

    async def unschedule_async(self, id: Key) -> bool:
        return await self._clients.async_client._sender.run(self._schedules.remove(id))

    def run(self, id: str) -> Run[R]:
        """Returns the job with this id, which another process may have enqueued."""
        return Run(self, id)

    def read_output(self, output: Any) -> R:
        """Converts a run's output to the function's return type."""
        result: R = decode(self._result_type, output, "the output")
        return result

    @functools.cached_property
    def _payload_type(self) -> Any:
        if not self._payload:
            return None
        # Names that were missing when the task was declared may exist now.
        parameter = read_signature(self.function).parameters[self._payload.name]
        return resolve_annotation(self.function, parameter.annotation)

    @functools.cached_property
    def _result_type(self) -> Any:
        return resolve_annotation(self.function, read_signature(self.function).return_annotation)

    @functools.cached_property
    def _round_trip(self) -> RoundTrip:
        return RoundTrip(self.name, self._payload_type)

    def _read_payload(self, payload: Any) -> Any:
        if payload is None and self._payload and self._payload.default is not self._payload.empty:
            return self._payload.default
        return decode(self._payload_type, payload, "payload")

    def _checked(self, payload: Any) -> Any:
        """Refuses a payload now that the worker would refuse later. Without one, the task's own applies."""
        try:
            encoded = self._intact(self._or_own(payload))
        except Mismatch as error:
            raise TypeError(f"the task {self.name!r}: {error}") from None
        return None if payload is None or payload is NO_PAYLOAD else encoded

    def _call_payload(self, payload: P) -> Any:
        """Gives `steps.call` the type of the payload."""
        return self._checked(payload)

    def _or_own(self, payload: Any) -> Any:
        """The cluster reads null as no payload, so a None that is meant as a value may not arrive."""
        if payload is not None and payload is not NO_PAYLOAD:
            return payload
        own = self.definition.get("payload")
        parameter = self._payload
        if payload is None and parameter and parameter.annotation is not parameter.empty:
            has_default = parameter.default is not None and parameter.default is not parameter.empty
            if (own is not None or has_default) and _admits_none(self._payload_type):
                other = f"the default of {parameter.name!r}" if own is None else "the task's own payload"
                raise TypeError(
                    f"the task {self.name!r}: None would arrive as {other}. "
                    "Pass no payload if that is meant, and else put the value in a field"
                )
        return own

    def _intact(self, payload: Any) -> Any:
        """Returns the payload as parsed JSON, unless the function would get another value."""
        encoded = json.loads(encode_json(plain(payload, True) if self._exclude_unset else payload).decode())
        arrived = self._read_payload(encoded)
        if payload is not None and not (arrived is encoded and encoded == payload):
            self._round_trip.check(payload, encoded, arrived)
        return encoded

    def _call_function(self, job: Job) -> Any:
        try:
            arguments = [self._read_payload(job.payload)] if self._payload else []
        except Mismatch as error:
            raise UnreadablePayload(str(error)) from None
        return self.function(*arguments, *([job] if self._takes_job else []))

    def _call(self, job: Job) -> Any:
        return self._output_check.passing(self._call_function(job))

    async def _call_async(self, job: Job) -> Any:
        return self._output_check.passing(await self._call_function(job))

    def _warn_of_missing_payload(self) -> None:
        parameter = self._payload
        if not parameter or not self.definition.get("schedules"):
            return
        try:
            self._checked(NO_PAYLOAD)
        except (TypeError, NameError) as error:
            problem = str(error)
        else:
            is_bare = parameter.annotation is parameter.empty and parameter.default is parameter.empty
            if not is_bare or "payload" in self.definition:
                return
            problem = f"the task {self.name!r}: its function gets None"
        advice = f"Give the task a payload=…, or the parameter {parameter.name!r} a default"
        log.warning("%s, in each run that a schedule starts. %s", problem, advice)

    @contextmanager
    def _around_one(self, encoded: Any, options: Mapping[str, Any]) -> Iterator[tuple[EnqueueCall, dict[str, Any]]]:
        """Enters the middleware, and yields the arguments of `trigger`."""
        job: Any = {**options, "payload": encoded}
        job["key"] = job.pop("idempotency_key", None)
        ttl = job.pop("idempotency_ttl", None)
        with around_enqueue(self._clients._enqueue_middleware, self.name, [copy_options(job)]) as call:
            if len(call.jobs) != 1:
                raise ValueError(f"enqueue stores one job, but its middleware has left {len(call.jobs)}")
            arguments = {**call.jobs[0], "idempotency_ttl": ttl, "app": self._clients._name}
            arguments["idempotency_key"] = arguments.pop("key", None)
            yield call, arguments

    @contextmanager
    def _around_batch(
        self, payloads: Iterable[P], key: KeyOf[P], options: EnqueueOptions
    ) -> Iterator[tuple[EnqueueCall, dict[str, Any]]]:
        """Enters the middleware, and yields the arguments of `trigger_many`."""
        if isinstance(payloads, str | bytes | Mapping) or hasattr(payloads, "model_dump"):
            part = "character" if isinstance(payloads, str | bytes) else "key"
            log.warning(
                "the task %r: enqueue_many got a %s, and stores a job for each %s. Pass a list, or call enqueue",
                *(self.name, type(payloads).__name__, part),
            )
        chain = self._clients._enqueue_middleware
        shared: Any = dict(options)
        arguments = {name: shared.pop(name, None) for name in ("idempotency_key", "idempotency_ttl")}

        def job(payload: P) -> BatchJob:
            fields: BatchJob = shared.copy()
            fields["payload"] = self._checked(payload)
            fields["key"] = key(payload) if key else None
            return copy_options(fields) if chain else fields

        jobs = list(map(job, payloads))
        digests = {} if arguments["idempotency_key"] is None else {id(one): payload_digest(one) for one in jobs}
        with around_enqueue(chain, self.name, jobs) as call:
            sent = _with_digests(call.jobs, digests) if digests else call.jobs
            try:
                yield call, {**arguments, "jobs": sent, "app": self._clients._name}
            except BatchError as error:
                error.results = self._runs(call, error.results)
                raise

    @contextmanager
    def _around_schedule(self, id: Key, payload: Any, cron: str, options: ScheduleOptions) -> Iterator[Calls[None]]:
        """Enters the middleware, and yields the calls that store the schedule."""
        if unknown := options.keys() - ScheduleOptions.__annotations__.keys():
            raise TypeError(f"a schedule has no option {min(unknown)!r}")
        with self._around_one(self._checked(payload), {"labels": options.get("labels")}) as (call, _):
            yield self._schedules.put(id, call.jobs[0], cron, options.get("time_zone", "UTC"))

    @property
    def _schedules(self) -> Schedules:
        namespace = self._clients.client._sender.settings.namespace
        return Schedules(namespace, self._clients._name, self.name, self.former_names, self.definition)

    def _read_schedule(self, stored: Schedule[Any]) -> Schedule[P]:
        try:
            return replace(stored, payload=self._read_payload(stored.payload))
        except Mismatch as error:
            raise TypeError(f"the schedule {stored.id!r} of the task {self.name!r}: {error}") from None

    def _usable_outbox(self, tx: Transaction | None) -> BaseOutbox | None:
        """`capture_jobs` gets the jobs that are meant for an outbox too."""
        app = self._clients
        if tx is not None and not app._outbox:
            raise ValueError("tx needs an outbox: call campanile.sqlalchemy.Outbox(app, engine) first")
        return app._outbox if app.client._stores_jobs else None

    def _outbox_for(self, tx: Transaction | None) -> BaseOutbox | None:
        """Returns None if a job goes straight to the cluster."""
        outbox = self._usable_outbox(tx)
        return outbox if outbox and (tx is not None or outbox.is_in_transaction()) else None

    async def _outbox_for_async(self, tx: Transaction | None) -> BaseOutbox | None:
        outbox = self._usable_outbox(tx)
        return outbox if outbox and (tx is not None or await outbox.is_in_transaction_async()) else None

    def _write(self, outbox: BaseOutbox, tx: Transaction | None, batch: Mapping[str, Any]) -> list[Run[R]]:
        rows = self._rows(outbox, batch)
        outbox.write(tx, rows)
        return [Run(self, row["job_key"]) for row in rows]

    async def _write_async(self, outbox: BaseOutbox, tx: Transaction | None, batch: Mapping[str, Any]) -> list[Run[R]]:
        rows = self._rows(outbox, batch)
        await outbox.write_async(tx, rows)
        return [Run(self, row["job_key"]) for row in rows]

    def _rows(self, outbox: BaseOutbox, batch: Mapping[str, Any]) -> list[Row]:
        """`batch` has the arguments of `trigger_many`."""
        return outbox_rows(
            batch["app"],
            self.name,
            self.definition,
            batch["jobs"],
            batch_key=batch["idempotency_key"],
            ttl=batch["idempotency_ttl"],
            id_label=outbox.id_label,
        )

    @property
    def _clients(self) -> AppClients:
        clients: AppClients = self.app
        return clients

    def _run(self, job: types.Triggered) -> Run[R]:
        return Run(self, job["run"], bool(job.get("deduplicated")), bool(job.get("repeated")), job.get("state"))

    def _runs(self, call: EnqueueCall, jobs: list[Any]) -> list[Run[R]]:
        """A job that a batch has refused is None, and stays so."""
        call.runs = [job["run"] for job in jobs if job]
        return [job and self._run(job) for job in jobs]


def as_batch(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Turns the arguments of `trigger` into those of `trigger_many`."""
    job = dict(arguments)
    job["key"] = job.pop("idempotency_key")
    return {
        "app": job.pop("app"),
        "idempotency_ttl": job.pop("idempotency_ttl"),
        "idempotency_key": None,
        "jobs": [job],
    }


def _time_left(timeout: Duration | None, started_at: float) -> float | None:
    return None if timeout is None else max(seconds(timeout) - (time.monotonic() - started_at), 0)


def _with_digests(jobs: list[BatchJob], digests: dict[int, str]) -> Iterator[JobWithDigest]:
    """`digests` are those of the caller's jobs, by identity. Middleware may have moved, replaced or added jobs."""
    given = set(digests.values())
    in_order = list(digests.values())
    for index, job in enumerate(jobs):
        digest = digests.get(id(job)) or payload_digest(job)
        yield JobWithDigest(job, in_order[index] if digest not in given and len(jobs) == len(digests) else digest)


def _parameters(function: Callable[..., Any]) -> tuple[inspect.Parameter | None, bool]:
    """Returns the parameter for the payload, and whether the function takes the job."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"{function.__name__} is a generator, so a call would not run it")
    signature = read_signature(function)
    parameters = list(signature.parameters.values())
    payload = parameters.pop(0) if parameters and not _is_job(function, parameters[0]) else None
    takes_job = bool(parameters and _is_job(function, parameters[0]))
    try:
        signature.bind(*[None] * (bool(payload) + takes_job))
    except TypeError as error:
        raise TypeError(f"{function.__name__} must take (payload, job), one of them or nothing: {error}") from None
    return payload, takes_job


def _admits_none(kind: Any) -> bool:
    with suppress(Mismatch, TypeError):
        return decode(kind, None, "") is None
    return False


def _is_job(function: Callable[..., Any], parameter: inspect.Parameter) -> bool:
    annotation = parameter.annotation
    if isinstance(annotation, ForwardRef):
        annotation = annotation.__forward_arg__
    if isinstance(annotation, str):
        # `Job` may be imported only for the type checker, or be a class of the application.
        if annotation in _globals(function):
            return ForwardRef(annotation).evaluate(globals=_globals(function), format=Format.FORWARDREF) is Job
        return annotation in ("Job", "campanile.Job")
    return annotation is Job or (annotation is parameter.empty and parameter.name == "job")


def read_signature(function: Callable[..., Any], follow_wrapped: bool = True) -> inspect.Signature:
    """Also accepts annotations whose names are defined later, or only for the type checker."""
    return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)


def resolve_annotation(function: Callable[..., Any], annotation: Any) -> Any:
    """Called at the type's first use, so that an annotation may name a class further down in its module."""
    if annotation is inspect.Parameter.empty:
        return Any
    return get_type_hints(SimpleNamespace(__annotations__={"type": annotation}), _globals(function))["type"]


def _globals(function: Callable[..., Any]) -> dict[str, Any]:
    return getattr(inspect.unwrap(function), "__globals__", {})
