"""Calls handlers without a cluster, or starts a real node.

Without a cluster, payloads, outputs and checkpoints still pass through JSON, as they do in a worker.
"""

import asyncio
import inspect
import json
import math
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import copy_context
from datetime import datetime, timezone
from typing import Any, TypeVar, overload

from ._attempt import Attempt
from ._completion import output_completion
from ._encode import encode_json
from ._job import Job
from ._local_node import LocalNode
from ._task import Task
from ._times import Time, convert_times
from .types import ClaimedRun, StepContext

__all__ = ["FakeJob", "LocalNode", "call", "call_async"]

P = TypeVar("P")
R = TypeVar("R")


class FakeJob(Job):
    """A job that records what its handler reports."""

    def __init__(
        self,
        *,
        attempt: int = 1,
        checkpoint: Any = None,
        scheduled_at: Time | None = None,
        occurrence: str = "t1-0",
        workflow: StepContext | None = None,
    ) -> None:
        run: ClaimedRun = {
            "run": "r1",
            "token": attempt,
            "task": "test",
            "queue": "test",
            "attempt": attempt,
            "occurrence": occurrence,
            "scheduled_at": convert_times("time", scheduled_at or datetime.now(timezone.utc)),
            "checkpoint": json.loads(encode_json(checkpoint)),
            "workflow": workflow,
            "expires_in": "30s",
        }
        super().__init__(Attempt(run, 0, math.inf, lambda: None))
        self.checkpoints: list[Any] = []
        """What the handler has saved, oldest first."""

    @property
    def progress(self) -> float | None:
        """What the handler has reported last."""
        return self._attempt.progress

    def cancel(self) -> None:
        """Makes `cancelled` true."""
        self._attempt.cancel("the run was cancelled")

    def _send_checkpoint(self, value: Any) -> Future[bool]:
        stored = super()._send_checkpoint(value)
        self.checkpoints += [json.loads(checkpoint) for checkpoint, _ in self._attempt.checkpoints]
        self._attempt.settle_checkpoints(len(self._attempt.checkpoints), True)
        return stored


@overload
def call(handler: Task[None, R], *, job: FakeJob | None = None) -> R: ...
@overload
def call(handler: Task[P, R], payload: P, *, job: FakeJob | None = None) -> R: ...
@overload
def call(handler: Callable[[Job], Any], payload: Any = None, *, job: FakeJob | None = None) -> Any: ...
def call(handler: Any, payload: Any = None, *, job: FakeJob | None = None) -> Any:
    """Runs one attempt of a task, or of a handler of `Worker`. Returns its result, or raises what it raises."""
    context = copy_context()
    output = context.run(_start, handler, payload, job)
    if inspect.isawaitable(output):
        output = context.run(asyncio.run, _finish(output))
    return _result(handler, output)


@overload
async def call_async(handler: Task[None, R], *, job: FakeJob | None = None) -> R: ...
@overload
async def call_async(handler: Task[P, R], payload: P, *, job: FakeJob | None = None) -> R: ...
@overload
async def call_async(handler: Callable[[Job], Any], payload: Any = None, *, job: FakeJob | None = None) -> Any: ...
async def call_async(handler: Any, payload: Any = None, *, job: FakeJob | None = None) -> Any:
    """Like `call`, on the current event loop."""

    async def attempt() -> Any:
        return await _finish(_start(handler, payload, job))

    return _result(handler, await asyncio.create_task(attempt()))


def _start(handler: Any, payload: Any, job: FakeJob | None) -> Any:
    job = job or FakeJob()
    if isinstance(handler, Task):
        job.task = handler.name
        payload = handler.definition.get("payload") if payload is None else payload
        handler = handler.handler
    job.payload = json.loads(encode_json(payload))
    return handler(job)


async def _finish(output: Any) -> Any:
    return await output if inspect.isawaitable(output) else output


def _result(handler: Any, output: Any) -> Any:
    # This raises for an output that a worker would refuse.
    output_completion(output)
    stored = json.loads(encode_json(output))
    return handler.read_output(stored) if isinstance(handler, Task) else stored
