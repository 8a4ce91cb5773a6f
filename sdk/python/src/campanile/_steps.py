"""`job.steps`: the operations of a durable function, and their types. `_journal` has the rules."""

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Any, Protocol, overload

from ._times import Duration

type Pending[R] = Coroutine[Any, Any, R]

NO_PAYLOAD = object()


class Callee[P, R](Protocol):
    """A `Task`. Its module imports this one."""

    name: str

    def _call_payload(self, payload: P) -> Any: ...
    def read_output(self, output: Any) -> R: ...


@dataclass
class Step[R]:
    name: str


class RunStep[R](Step[R]):
    """A member of `steps.all`, with the arguments of `steps.run`."""

    @overload
    def __init__[*Args](self, name: str, body: Callable[[*Args, str], Awaitable[R]], *args: *Args): ...
    @overload
    def __init__[*Args](self, name: str, body: Callable[[*Args, str], R], *args: *Args): ...
    def __init__(self, name: str, body: Any, *args: Any) -> None:  # type: ignore[misc]
        self.name = name
        self.body = body
        self.args = args


class CallStep[R](Step[R]):
    """A member of `steps.all`, with the arguments of `steps.call`."""

    @overload
    def __init__(self, name: str, task: Callee[None, R]) -> None: ...
    @overload
    def __init__[P](self, name: str, task: Callee[P, R], payload: P) -> None: ...
    @overload
    def __init__(self: CallStep[Any], name: str, task: str, payload: Any = ...) -> None: ...
    def __init__(self, name: str, task: Callee[Any, Any] | str, payload: Any = NO_PAYLOAD) -> None:
        self.name = name
        self.task = task
        self.payload = payload


@dataclass
class SleepStep(Step[None]):
    length: Duration


@dataclass
class WaitStep(Step[Any]):
    timeout: Duration | None
    prompt: str | None
    data: Any
    signal: str | None = None


class Performer(Protocol):
    """Does one operation. A tuple of steps has a tuple of results."""

    def perform(self, steps: Step[Any] | Sequence[Step[Any]]) -> Any: ...
    def perform_async(self, steps: Step[Any] | Sequence[Step[Any]]) -> Pending[Any]: ...


class Steps:
    """The steps of one run, each with a name of its own. An async handler awaits the methods that end in `_async`.

    Use one at a time. A stored step returns its result, or raises its `StepFailed`, and does nothing else.

    The wrong form, or a missing `await`, fails the run. To wait, a step raises a `BaseException`, which passes `except
    Exception` in the function and in middleware. A result is plain JSON if its body has no return annotation, as with a
    lambda, or if `call` is given a task's name.
    """

    def __init__(self, performer: Performer) -> None:
        self._performer = performer

    def run[*Args, R](self, name: str, body: Callable[[*Args, str], R], *args: *Args) -> R:
        """Calls `body(*args, key)`, and stores its result. Until then the call may repeat, with the same key.

        The result is read from JSON by the body's return annotation. A `PermanentError` of the body becomes
        `StepFailed`, and any other error fails the attempt.
        """
        result: R = self._performer.perform(RunStep(name, body, *args))
        return result

    @overload
    def run_async[*Args, R](
        self, name: str, body: Callable[[*Args, str], Awaitable[R]], *args: *Args
    ) -> Pending[R]: ...
    @overload
    def run_async[*Args, R](self, name: str, body: Callable[[*Args, str], R], *args: *Args) -> Pending[R]: ...
    def run_async(self, name: str, body: Any, *args: Any) -> Pending[Any]:  # type: ignore[misc]
        """A body that is not async runs on a thread."""
        return self._performer.perform_async(RunStep(name, body, *args))

    def sleep(self, name: str, length: Duration) -> None:
        """Waits for this many seconds, without holding the worker."""
        self._performer.perform(SleepStep(name, length))

    def sleep_async(self, name: str, length: Duration) -> Pending[None]:
        return self._performer.perform_async(SleepStep(name, length))

    def wait(
        self,
        name: str,
        *,
        timeout: Duration | None = None,
        prompt: str | None = None,
        data: Any = None,
        signal: str | None = None,
    ) -> Any:
        """Returns the output of the step's signal. Raises `StepFailed` after a rejection, or `WaitTimedOut`.

        The approver sees `prompt`, and `data` or else the run's payload. With `signal`, it takes the next signal of
        that name instead. Those queue, so that the waits of a loop can listen for one name.
        """
        return self._performer.perform(WaitStep(name, timeout, prompt, data, signal))

    def wait_async(
        self,
        name: str,
        *,
        timeout: Duration | None = None,
        prompt: str | None = None,
        data: Any = None,
        signal: str | None = None,
    ) -> Pending[Any]:
        return self._performer.perform_async(WaitStep(name, timeout, prompt, data, signal))

    @overload
    def call[R](self, name: str, task: Callee[None, R]) -> R: ...
    @overload
    def call[P, R](self, name: str, task: Callee[P, R], payload: P) -> R: ...
    @overload
    def call(self, name: str, task: str, payload: Any = ...) -> Any: ...
    def call(self, name: str, task: Any, payload: Any = NO_PAYLOAD) -> Any:
        """Runs one of the function's `calls`, and returns its result. Raises `StepFailed` if that run fails."""
        return self._performer.perform(CallStep(name, task, payload))

    @overload
    def call_async[R](self, name: str, task: Callee[None, R]) -> Pending[R]: ...
    @overload
    def call_async[P, R](self, name: str, task: Callee[P, R], payload: P) -> Pending[R]: ...
    @overload
    def call_async(self, name: str, task: str, payload: Any = ...) -> Pending[Any]: ...
    def call_async(self, name: str, task: Any, payload: Any = NO_PAYLOAD) -> Pending[Any]:
        return self._performer.perform_async(CallStep(name, task, payload))

    @overload
    def all[R, S](self, first: Step[R], second: Step[S], /) -> tuple[R, S]: ...
    @overload
    def all[R, S, T](self, first: Step[R], second: Step[S], third: Step[T], /) -> tuple[R, S, T]: ...
    @overload
    def all[R](self, *steps: Step[R]) -> tuple[R, ...]: ...
    def all(self, *steps: Step[Any]) -> Any:
        """Runs `RunStep`s, 16 at a time, and `CallStep`s. When all have ended, it returns or raises in their order."""
        return self._performer.perform(steps)

    @overload
    def all_async[R, S](self, first: Step[R], second: Step[S], /) -> Pending[tuple[R, S]]: ...
    @overload
    def all_async[R, S, T](self, first: Step[R], second: Step[S], third: Step[T], /) -> Pending[tuple[R, S, T]]: ...
    @overload
    def all_async[R](self, *steps: Step[R]) -> Pending[tuple[R, ...]]: ...
    def all_async(self, *steps: Step[Any]) -> Pending[Any]:
        return self._performer.perform_async(steps)
