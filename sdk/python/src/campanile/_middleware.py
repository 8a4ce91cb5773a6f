"""What all middleware has in common. It may replace an error with another, but must never turn one into a success."""

import inspect
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Any

type Middleware[T] = Callable[[T], AbstractContextManager[Any] | Iterator[Any]]


def checked_middleware[T](middleware: T) -> T:
    if not callable(middleware) or inspect.iscoroutinefunction(middleware) or inspect.isasyncgenfunction(middleware):
        raise TypeError(f"middleware must be a plain function, also around async code, got {middleware!r}")
    return middleware


def enter_middleware[T](chain: Sequence[Middleware[T]], subject: T) -> ExitStack:
    """The first is outermost."""
    with ExitStack() as stack:
        for middleware in chain:
            stack.enter_context(_passing_errors(middleware, subject))
        return stack.pop_all()


@contextmanager
def _passing_errors[T](middleware: Middleware[T], subject: T) -> Iterator[None]:
    made: Any = middleware(subject)
    manager = contextmanager(lambda: made)() if inspect.isgenerator(made) else made
    if not isinstance(manager, AbstractContextManager):
        raise TypeError(f"the middleware {middleware!r} must yield once or return a context manager, got {made!r}")
    swallowed = None
    with manager:
        try:
            yield
        except BaseException as error:
            swallowed = error
            raise
    if swallowed is not None:
        raise swallowed
