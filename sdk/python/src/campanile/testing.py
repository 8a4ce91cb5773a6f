"""Calls handlers without a cluster, or starts a real node.

Without a cluster, payloads, outputs and checkpoints still pass through JSON, as they do in a worker.
"""

import asyncio
import inspect
import json
from collections.abc import Callable
from contextlib import ExitStack
from contextvars import copy_context
from typing import Any, TypeVar, overload

from ._completion import output_completion
from ._decode import Mismatch
from ._encode import encode_json
from ._fake_job import FakeJob
from ._job import Job
from ._local_node import LocalNode
from ._middleware import enter_middleware
from ._task import NO_PAYLOAD, Task

__all__ = ["FakeJob", "LocalNode", "call", "call_async"]

P = TypeVar("P")
R = TypeVar("R")


@overload
def call(handler: Task[None, R], *, job: FakeJob | None = None) -> R: ...
@overload
def call(handler: Task[P, R], payload: P, *, job: FakeJob | None = None) -> R: ...
@overload
def call(handler: Callable[[Job], Any], payload: Any = None, *, job: FakeJob | None = None) -> Any: ...
def call(handler: Any, payload: Any = NO_PAYLOAD, *, job: FakeJob | None = None) -> Any:
    """Runs one attempt of a task, or of a handler of `Worker`. Returns its result, or raises what it raises."""
    function, job = _prepare(handler, payload, job)
    if inspect.iscoroutinefunction(function):
        return _result(handler, asyncio.run(_attempt(handler, function, job)))

    def attempt() -> Any:
        with _middleware(handler, job):
            output = function(job)
            return asyncio.run(_finish(output)) if inspect.isawaitable(output) else output

    return _result(handler, copy_context().run(attempt))


@overload
async def call_async(handler: Task[None, R], *, job: FakeJob | None = None) -> R: ...
@overload
async def call_async(handler: Task[P, R], payload: P, *, job: FakeJob | None = None) -> R: ...
@overload
async def call_async(handler: Callable[[Job], Any], payload: Any = None, *, job: FakeJob | None = None) -> Any: ...
async def call_async(handler: Any, payload: Any = NO_PAYLOAD, *, job: FakeJob | None = None) -> Any:
    """Like `call`, on the current event loop."""
    return _result(handler, await asyncio.create_task(_attempt(handler, *_prepare(handler, payload, job))))


def _prepare(handler: Any, payload: Any, job: FakeJob | None) -> tuple[Callable[[Job], Any], FakeJob]:
    job = job or FakeJob()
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


def _middleware(handler: Any, job: Job) -> ExitStack:
    return enter_middleware(handler.app._job_middleware if isinstance(handler, Task) else (), job)


async def _attempt(handler: Any, function: Callable[[Job], Any], job: Job) -> Any:
    with _middleware(handler, job):
        return await _finish(function(job))


async def _finish(output: Any) -> Any:
    return await output if inspect.isawaitable(output) else output


def _result(handler: Any, output: Any) -> Any:
    # This raises for an output that a worker would refuse.
    output_completion(output)
    stored = json.loads(encode_json(output))
    return handler.read_output(stored) if isinstance(handler, Task) else stored
