"""Makes a handler durable, and does what its journal asks for, on the handler's own thread or event loop."""

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from contextvars import copy_context
from typing import Any, Protocol

from ._handlers import Handler
from ._job import Job
from ._journal import Host, Invoke, Journal, Send, StepMisuse, StepNames, Together, Work
from ._steps import Pending, Step, Steps

PARALLEL_BODIES = 16


class StepStore(Host, Protocol):
    """The cluster, or the memory of a test."""

    def send(self, request: Send) -> Any: ...
    def send_async(self, request: Send) -> Awaitable[Any]: ...


def check_changed(is_durable: bool, changed: Sequence[str]) -> None:
    if isinstance(changed, str) or not all(isinstance(name, str) for name in changed):
        raise TypeError(f"changed must be a list of the names of steps, got {changed!r}")
    if changed and not is_durable:
        raise ValueError("changed needs durable")


def durable_handler(
    handler: Handler, store: StepStore, changed: Sequence[str], parallel: int = PARALLEL_BODIES
) -> Handler:
    exempt = StepNames(changed)

    def driver(job: Job) -> _Driver:
        made = _Driver(Journal(job._attempt, exempt, store), store, parallel)
        job._steps = Steps(made)
        return made

    def run(job: Job) -> Any:
        return driver(job).handle(lambda: handler(job))

    async def run_async(job: Job) -> Any:
        return await driver(job).handle_async(lambda: handler(job))

    return run_async if inspect.iscoroutinefunction(handler) else run


class _Driver:
    def __init__(self, journal: Journal, store: StepStore, parallel: int) -> None:
        self._journal = journal
        self._store = store
        self._parallel = parallel
        self._loop: asyncio.AbstractEventLoop | None = None
        """That of an async handler."""
        self._threads: ThreadPoolExecutor | None = None
        """For the plain bodies of `all_async`. The loop's own executor has fewer threads on a small machine."""

    def handle(self, handler: Callable[[], Any]) -> Any:
        is_async = False
        try:
            self._drive(self._journal.load())
            output = handler()
            # A plain decorator may have wrapped an async function.
            if is_async := inspect.isawaitable(output):
                return self.handle_async(lambda: output, is_loaded=True)
            self._drive(self._journal.finish())
            return output
        finally:
            if not is_async:
                self._journal.close()

    async def handle_async(self, handler: Callable[[], Awaitable[Any]], is_loaded: bool = False) -> Any:
        self._loop = asyncio.get_running_loop()
        with closing(self._journal):
            if not is_loaded:
                await self._drive_async(self._journal.load())
            output = await handler()
            await self._drive_async(self._journal.finish())
            return output

    def perform(self, steps: Step[Any] | Sequence[Step[Any]]) -> Any:
        blocks_loop = self._loop and asyncio._get_running_loop() is self._loop
        misuse = "an async handler must await the method that ends in _async, such as run_async" if blocks_loop else ""
        return self._drive(self._journal.begin(steps, misuse))

    def perform_async(self, steps: Step[Any] | Sequence[Step[Any]]) -> Pending[Any]:
        has_loop = self._loop or asyncio._get_running_loop()
        misuse = "" if has_loop else "a plain handler must use the method without _async"
        return self._drive_async(self._journal.begin(steps, misuse))

    def _drive(self, work: Work[Any]) -> Any:
        resume: Callable[[Any], Any] = work.send
        value = None
        while True:
            try:
                action = resume(value)
            except StopIteration as end:
                return end.value
            try:
                resume = work.send
                value = self._do(action)
            except BaseException as error:
                resume = work.throw
                value = error

    async def _drive_async(self, work: Work[Any]) -> Any:
        resume: Callable[[Any], Any] = work.send
        value = None
        while True:
            try:
                action = resume(value)
            except StopIteration as end:
                return end.value
            try:
                resume = work.send
                value = await self._do_async(action)
            except BaseException as error:
                resume = work.throw
                value = error

    def _do(self, action: Send | Invoke | Together | float) -> Any:
        if isinstance(action, Send):
            return self._store.send(action)
        if isinstance(action, Invoke):
            output = action.body(action.key)
            if inspect.iscoroutine(output):
                output.close()
                raise StepMisuse("an async body needs an async handler, and run_async or all_async")
            return output
        if isinstance(action, Together):
            with ThreadPoolExecutor(self._parallel, "campanile-step") as threads:
                for part in action.parts:
                    threads.submit(copy_context().run, self._drive, part)
            return None
        return time.sleep(action)

    async def _do_async(self, action: Send | Invoke | Together | float) -> Any:
        if isinstance(action, Send):
            return await self._store.send_async(action)
        if isinstance(action, Invoke):
            body, key = action
            if inspect.iscoroutinefunction(body):
                output = body(key)
            else:
                output = await asyncio.get_running_loop().run_in_executor(self._threads, copy_context().run, body, key)
            return await output if inspect.isawaitable(output) else output
        if isinstance(action, Together):
            parts = iter(action.parts)
            lanes = min(self._parallel, len(action.parts))
            self._threads = threads = ThreadPoolExecutor(lanes, "campanile-step")
            try:
                # Also after a cancellation, this waits for all of them.
                return await asyncio.gather(*(self._drive_each(parts) for _ in range(lanes)), return_exceptions=True)
            finally:
                self._threads = None
                threads.shutdown(wait=False)
        return await asyncio.sleep(action)

    async def _drive_each(self, parts: Iterator[Work[None]]) -> None:
        for part in parts:
            await self._drive_async(part)
