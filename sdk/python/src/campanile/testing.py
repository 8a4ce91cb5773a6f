"""Calls handlers without a cluster, or starts a real node.

Without a cluster, a handler still takes the path that it takes in a worker: it starts with empty context variables, and
payloads, outputs and checkpoints pass through JSON.
"""

import asyncio
import inspect
import json
import os
from collections.abc import Callable, Mapping, Sequence
from contextvars import Context
from typing import Any, TypedDict, Unpack, overload

from ._attempt import Completion
from ._capture import CapturedJob, capture_jobs
from ._crash_test import CrashTest
from ._decode import Mismatch
from ._definition import calls_of
from ._encode import encode_json
from ._executor import adopt, await_in_middleware, call_in_middleware
from ._fake_job import FakeJob
from ._fake_journal import Answers, FakeJournal
from ._function import durable_handler
from ._job import Job
from ._local_node import LocalNode
from ._middleware import Middleware
from ._steps import NO_PAYLOAD
from ._task import Task

__all__ = ["CapturedJob", "FakeJob", "LocalNode", "call", "call_async", "capture_jobs", "crash_test"]


class StepAnswers(TypedDict, total=False):
    signals: Mapping[str, Any]
    """The output of each wait, by the step's name. Waits with `signal` take theirs from a list under that name.
    `WaitTimedOut` stands for a timeout."""
    calls: Mapping[str, Any]
    """The result of each call, by the step's name. The called task does not run."""


class CrashOptions(StepAnswers, total=False):
    reset: Callable[[], object]
    """Empties the fakes before each run. They must be deterministic."""
    effects: Callable[[], object]
    """Returns what a run has done to the fakes."""


@overload
def call[R](handler: Task[None, R], *, job: FakeJob | None = None, **options: Unpack[StepAnswers]) -> R: ...
@overload
def call[P, R](handler: Task[P, R], payload: P, *, job: FakeJob | None = None, **options: Unpack[StepAnswers]) -> R: ...
@overload
def call(
    handler: Callable[[Job], Any], payload: Any = None, *, job: FakeJob | None = None, **options: Unpack[StepAnswers]
) -> Any: ...
def call(handler: Any, payload: Any = NO_PAYLOAD, *, job: FakeJob | None = None, **options: Unpack[StepAnswers]) -> Any:
    """Runs one attempt of a task, or of a handler of `Worker`. Returns its result, or raises what it raises.

    A task runs in the `around_job` middleware of its app. A durable function runs once, from its start to its end: its
    waits and calls get their results from `signals` and `calls`, its sleeps take no time, and the bodies of `all` run
    in order. If a body fails the attempt, its error is the `__cause__` of one that names the step.
    """
    return _call(handler, *_prepare_call(handler, payload, job, options))


def _call(handler: Any, function: Callable[[Job], Any], job: Job) -> Any:
    if inspect.iscoroutinefunction(function):
        return _result(handler, Context().run(asyncio.run, _attempt(handler, function, job)))

    def attempt() -> Completion:
        adopt(job)
        return call_in_middleware(_middleware(handler), job, function, lambda output: asyncio.run(_finish(output)))

    return _result(handler, Context().run(attempt))


@overload
async def call_async[R](handler: Task[None, R], *, job: FakeJob | None = None, **options: Unpack[StepAnswers]) -> R: ...
@overload
async def call_async[P, R](
    handler: Task[P, R], payload: P, *, job: FakeJob | None = None, **options: Unpack[StepAnswers]
) -> R: ...
@overload
async def call_async(
    handler: Callable[[Job], Any], payload: Any = None, *, job: FakeJob | None = None, **options: Unpack[StepAnswers]
) -> Any: ...
async def call_async(
    handler: Any, payload: Any = NO_PAYLOAD, *, job: FakeJob | None = None, **options: Unpack[StepAnswers]
) -> Any:
    """Like `call`, on the current event loop."""
    attempt = _attempt(handler, *_prepare_call(handler, payload, job, options))
    return _result(handler, await Context().run(asyncio.create_task, attempt))


@overload
def crash_test[R](handler: Task[None, R], **options: Unpack[CrashOptions]) -> R: ...
@overload
def crash_test[P, R](handler: Task[P, R], payload: P, **options: Unpack[CrashOptions]) -> R: ...
@overload
def crash_test(handler: Callable[[Job], Any], payload: Any = None, **options: Unpack[CrashOptions]) -> Any: ...
def crash_test(handler: Any, payload: Any = NO_PAYLOAD, **options: Unpack[CrashOptions]) -> Any:
    """Tests a durable function without a cluster. Returns the result of its clean run, or raises its failure.

    It crashes the function before each body, between each body and its commit, and after each commit, and resumes it.
    Then it fails each step for good, and does the same on that path. An `AssertionError` names the first difference in
    steps, keys, result or effects. Sleeps take no time, and the bodies of `all` run in order.

    A long function is sampled: at most 24 steps are crashed, and 12 are failed. Among steps whose names differ only in
    numbers, the first is preferred.
    """
    _check_options("crash_test", options, CrashOptions)
    if not _may_be_durable(handler):
        raise TypeError(f"the task {handler.name!r} is not durable")

    def attempt(job: FakeJob, journal: FakeJournal) -> Any:
        function, job = _prepare(handler, payload, job)
        return _call(handler, _with_journal(function, job, journal), job)

    reset = options.get("reset", lambda: None)
    effects = options.get("effects", lambda: None)
    return CrashTest(attempt, reset, effects, _answers(handler, options)).run()


def _check_options(caller: str, options: Mapping[str, object], known: type) -> None:
    if unknown := options.keys() - known.__annotations__.keys():
        raise TypeError(f"{caller} has no option {min(unknown)!r}")


def _may_be_durable(handler: Any) -> bool:
    """Only its worker knows that of a plain handler."""
    return not isinstance(handler, Task) or "durable" in handler.definition


def _answers(handler: Any, options: StepAnswers) -> Answers:
    tasks = calls_of(handler.definition) if isinstance(handler, Task) else None
    return Answers(options.get("signals", {}), options.get("calls", {}), tasks)


def _with_journal(function: Callable[[Job], Any], job: Job, journal: FakeJournal) -> Callable[[Job], Any]:
    journal.attach(job)
    # Without `changed`, which would hide an input that differs in each attempt.
    return durable_handler(function, journal, (), parallel=1)


def _prepare_call(
    handler: Any, payload: Any, job: FakeJob | None, options: StepAnswers
) -> tuple[Callable[[Job], Any], FakeJob]:
    _check_options("call", options, StepAnswers)
    function, job = _prepare(handler, payload, job)
    if _may_be_durable(handler):
        return _with_journal(function, job, FakeJournal(_answers(handler, options))), job
    if options:
        raise TypeError(f"the task {handler.name!r} is not durable, so it takes no signals or calls")
    return function, job


def _prepare(handler: Any, payload: Any, job: FakeJob | None) -> tuple[Callable[[Job], Any], FakeJob]:
    job = job or FakeJob()
    # A test runner may have forked since the job was made.
    job._attempt.process = os.getpid()
    if not isinstance(handler, Task):
        job.payload = json.loads(encode_json(None if payload is NO_PAYLOAD else payload))
        return handler, job
    job.task = handler.name
    payload = handler._or_own(payload)
    try:
        job.payload = handler._intact(payload)
    except Mismatch:
        # The attempt fails as it would in a worker.
        job.payload = json.loads(encode_json(payload))
    return handler.handler, job


def _middleware(handler: Any) -> Sequence[Middleware[Job]]:
    return handler.app._job_middleware if isinstance(handler, Task) else ()


async def _attempt(handler: Any, function: Callable[[Job], Any], job: Job) -> Completion:
    adopt(job)
    return await await_in_middleware(_middleware(handler), job, lambda job: _finish(function(job)))


async def _finish(output: Any) -> Any:
    return await output if inspect.isawaitable(output) else output


def _result(handler: Any, completion: Completion) -> Any:
    stored = json.loads(completion.fields.get("output", b"null"))
    return handler.read_output(stored) if isinstance(handler, Task) else stored
