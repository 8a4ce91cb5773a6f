"""Keeps `sys.exit` in a job's subtask from stopping the event loop. The loop's other tasks must stay as they are."""

import asyncio
import os
from collections.abc import Awaitable
from typing import Any

from ._log_handler import current_job


def guard_subtasks(loop: asyncio.AbstractEventLoop) -> None:
    """The guard stays, because a subtask may outlive its worker."""
    if not isinstance(factory := loop.get_task_factory(), _TaskFactory):
        loop.set_task_factory(_TaskFactory(factory))


class _TaskFactory:
    def __init__(self, previous: Any) -> None:
        self._previous = previous

    def __call__(self, loop: asyncio.AbstractEventLoop, coroutine: Any, /, **options: Any) -> Any:
        is_subtask = current_job.get(None) is not None and asyncio.iscoroutine(coroutine)
        work = _without_exit(coroutine) if is_subtask else coroutine
        task = self._previous(loop, work, **options) if self._previous else asyncio.Task(work, loop=loop, **options)
        if is_subtask:
            # A task that is cancelled before its first step never awaits it.
            task.add_done_callback(lambda _: coroutine.close())
        return task


async def _without_exit(work: Awaitable[Any]) -> Any:
    process = os.getpid()
    try:
        return await work
    except SystemExit as error:
        if os.getpid() != process:
            raise
        raise RuntimeError(f"a subtask of the job raised {error!r}") from error
