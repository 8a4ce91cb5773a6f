"""Runs a Django task as a Campanile task's function, and sends Django's signals around it."""

import inspect
import traceback
from collections.abc import Awaitable, Callable
from contextlib import ContextDecorator
from contextvars import copy_context
from dataclasses import dataclass
from typing import Any

from asgiref.sync import sync_to_async
from django.utils import timezone

from .._completion import leaves
from .._job import Cancelled, Job, PermanentError, Release, encode_value
from .._task import read_signature
from ._api import Task, TaskContext, TaskResultStatus, normalize_json, signals
from ._connections import close_old
from ._outbox import ID_LABEL
from ._results import UNKNOWN_WORKER, RunError, class_path, enqueue_time, new_result, read_time, update
from ._transactions import left_open, open_blocks, roll_back, without_autocommit

_ANY_ARGUMENTS = [inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD]
_CONTEXT_WRAPPER = ContextDecorator()(lambda: None).__code__
"""That of decorators such as `transaction.atomic`, which pass their arguments on unchanged."""


def handler(task: Task, sender: type) -> Callable[..., Any]:
    bind = _binder(task.func)

    @dataclass
    class Arguments:
        """The payload's type. It is checked at an enqueue, and again by the worker, whose code may differ."""

        args: list[Any]
        kwargs: dict[str, Any]

        def __post_init__(self) -> None:
            bind(*[None] * task.takes_context, *self.args, **self.kwargs)

    def run(arguments: Arguments, job: Job) -> Any:
        attempt = _Attempt(task, sender, job, arguments.args, arguments.kwargs)
        try:
            attempt.start()
            returned = attempt.call()
            # A plain decorator may have wrapped an async function.
            return attempt.finish_async(returned) if inspect.isawaitable(returned) else attempt.succeed(returned)
        except (Exception, SystemExit) as error:
            attempt.fail(error)
            raise

    async def run_async(arguments: Arguments, job: Job) -> Any:
        attempt = _Attempt(task, sender, job, arguments.args, arguments.kwargs)
        return await attempt.finish_async(attempt.call_async())

    return run_async if inspect.iscoroutinefunction(task.func) else run


def _binder(function: Any) -> Callable[..., object]:
    """Returns a check of a call's arguments, which looks through the decorators that take any."""
    may_inject = False
    while True:
        signature = read_signature(function, follow_wrapped=False)
        kinds = [parameter.kind for parameter in signature.parameters.values()]
        if kinds != _ANY_ARGUMENTS or not inspect.isfunction(getattr(function, "__wrapped__", None)):
            return signature.bind_partial if may_inject else signature.bind
        may_inject |= function.__code__ is not _CONTEXT_WRAPPER
        function = function.__wrapped__


class _Attempt:
    def __init__(self, task: Task, sender: type, job: Job, args: list[Any], kwargs: dict[str, Any]) -> None:
        self._sender = sender
        self._job = job
        self._outer: list[Any] = []
        """Middleware may hold a transaction around the job."""
        now = timezone.now()
        self._result = new_result(
            task,
            job.labels.get(ID_LABEL, job.run_id),
            args,
            kwargs,
            status=TaskResultStatus.RUNNING,
            enqueued_at=enqueue_time(job.occurrence) or read_time(job.scheduled_at),
            started_at=now,
            last_attempted_at=now,
            worker_ids=[UNKNOWN_WORKER] * job.attempt,
        )

    def start(self) -> None:
        self._outer = open_blocks() + without_autocommit()
        signals.task_started.send(self._sender, task_result=self._result)

    def call(self) -> Any:
        result = self._result
        context = [TaskContext(task_result=result)] if result.task.takes_context else []
        return result.task.func(*context, *result.args, **result.kwargs)

    async def call_async(self) -> Any:
        # The receivers of the signals may use the ORM.
        await sync_to_async(self.start)()
        return await self.call()

    async def finish_async(self, work: Awaitable[Any]) -> Any:
        try:
            return await sync_to_async(self.succeed)(await work)
        except (Exception, SystemExit) as error:
            await sync_to_async(self.fail)(error)
            raise

    def succeed(self, returned: Any) -> Any:
        # The task's own code has returned.
        self._job._attempt.failure = "unknown"
        if roll_back(keep=self._outer):
            raise left_open()
        try:
            output = normalize_json(returned)
            encode_value("it", output)
        except (TypeError, ValueError, RecursionError) as error:
            # The work is done, and a retry would repeat it.
            raise PermanentError(f"the return value cannot be stored: {error}") from None
        self._finish(status=TaskResultStatus.SUCCESSFUL, _return_value=output)
        return output

    def fail(self, error: BaseException) -> None:
        roll_back(keep=self._outer)
        failures = [leaf for leaf in leaves(error) if not isinstance(leaf, Release | Cancelled)]
        if any(self._job.is_last_attempt or isinstance(failure, PermanentError) for failure in failures):
            stack = "".join(traceback.format_exception(error))
            errors = [RunError(exception_class_path=class_path(type(error)), traceback=stack)]
            self._finish(status=TaskResultStatus.FAILED, errors=errors)

    def _finish(self, **fields: Any) -> None:
        update(self._result, finished_at=timezone.now(), **fields)
        attempt = self._job._attempt
        may_be_dropped = (
            attempt.has_lease_ended() or attempt.has_overrun or (attempt.is_overdue and attempt.has_noticed)
        )
        is_success = self._result.status == TaskResultStatus.SUCCESSFUL
        # After the last attempt, a dropped failure is a failure all the same.
        if may_be_dropped and (is_success or not self._job.is_last_attempt):
            context = copy_context()
            expected = "succeeded" if is_success else "failed"
            attempt.on_accepted = lambda state: context.run(self._send_if, expected, state)
        else:
            self._send_finished()

    def _send_if(self, expected: str, state: str | None) -> None:
        if state == expected:
            # The job's middleware has ended, and this is another thread.
            close_old()
            self._send_finished()
            close_old()

    def _send_finished(self) -> None:
        # A receiver's error must not change the outcome. Django logs it.
        signals.task_finished.send_robust(self._sender, task_result=self._result)
