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
from ._function import StepStore, durable_handler
from ._job import Job
from ._local_node import LocalNode
from ._middleware import Middleware
from ._steps import NO_PAYLOAD
from ._task import Task

__all__ = ["CapturedJob", "FakeJob", "LocalNode", "call", "call_async", "capture_jobs", "crash_test"]


@overload
def call[R](handler: Task[None, R], *, job: FakeJob | None = None) -> R: ...
@overload
def call[P, R](handler: Task[P, R], payload: P, *, job: FakeJob | None = None) -> R: ...
@overload
def call(handler: Callable[[Job], Any], payload: Any = None, *, job: FakeJob | None = None) -> Any: ...
def call(handler: Any, payload: Any = NO_PAYLOAD, *, job: FakeJob | None = None) -> Any:
    """Runs one attempt of a task, or of a handler of `Worker`. Returns its result, or raises what it raises.

    A task runs in the `around_job` middleware of its app. For a durable function, use `crash_test`.
    """
    return _call(handler, *_prepare(handler, payload, job))


def _call(handler: Any, function: Callable[[Job], Any], job: Job) -> Any:
    if inspect.iscoroutinefunction(function):
        return _result(handler, Context().run(asyncio.run, _attempt(handler, function, job)))

    def attempt() -> Completion:
        adopt(job)
        return call_in_middleware(_middleware(handler), job, function, lambda output: asyncio.run(_finish(output)))

    return _result(handler, Context().run(attempt))


@overload
async def call_async[R](handler: Task[None, R], *, job: FakeJob | None = None) -> R: ...
@overload
async def call_async[P, R](handler: Task[P, R], payload: P, *, job: FakeJob | None = None) -> R: ...
@overload
async def call_async(handler: Callable[[Job], Any], payload: Any = None, *, job: FakeJob | None = None) -> Any: ...
async def call_async(handler: Any, payload: Any = NO_PAYLOAD, *, job: FakeJob | None = None) -> Any:
    """Like `call`, on the current event loop."""
    attempt = _attempt(handler, *_prepare(handler, payload, job))
    return _result(handler, await Context().run(asyncio.create_task, attempt))


class CrashOptions(TypedDict, total=False):
    reset: Callable[[], object]
    """Empties the fakes before each run. They must be deterministic."""
    effects: Callable[[], object]
    """Returns what a run has done to the fakes."""
    signals: Mapping[str, Any]
    """The output of each wait, by the step's name. Waits with `signal` take theirs from a list under that name.
    `WaitTimedOut` stands for a timeout."""
    calls: Mapping[str, Any]
    """The result of each call, by the step's name. The called task does not run."""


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
    """
    if unknown := options.keys() - CrashOptions.__annotations__.keys():
        raise TypeError(f"crash_test has no option {min(unknown)!r}")
    if isinstance(handler, Task) and "durable" not in handler.definition:
        raise TypeError(f"the task {handler.name!r} is not durable")

    def attempt(job: FakeJob, store: StepStore) -> Any:
        function, job = _prepare(handler, payload, job)
        # Without `changed`, which would hide an input that differs in each attempt.
        return _call(handler, durable_handler(function, store, (), parallel=1), job)

    reset, effects = options.get("reset", lambda: None), options.get("effects", lambda: None)
    answers = {"signals": options.get("signals", {}), "calls": options.get("calls", {})}
    tasks = calls_of(handler.definition) if isinstance(handler, Task) else None
    return CrashTest(attempt, reset, effects, answers, tasks).run()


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
