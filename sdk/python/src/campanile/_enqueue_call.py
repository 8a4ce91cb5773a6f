"""An enqueue as its middleware sees it."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from ._call import current_trace, trace_context
from ._jobs import BatchJob
from ._middleware import Middleware, enter_middleware


@dataclass
class EnqueueCall:
    """One call of `enqueue`, `enqueue_many` or `schedule`. Middleware may change its jobs and its trace context."""

    task: str
    jobs: list[BatchJob]
    """Their payloads are parsed JSON."""
    traceparent: str | None = None
    tracestate: str | None = None
    runs: list[str] = field(default_factory=list)
    """After the send, the ids of the jobs that the cluster has stored. None of an outbox are among them."""


@contextmanager
def around_enqueue(chain: list[Middleware[EnqueueCall]], task: str, jobs: Iterable[BatchJob]) -> Iterator[EnqueueCall]:
    """The block sends the call's jobs."""
    first_trace = current_trace()
    call = EnqueueCall(task, list(jobs), *first_trace)
    with enter_middleware(chain, call):
        trace = call.traceparent, call.tracestate
        # Middleware may have used `trace_context` instead.
        with trace_context(*(current_trace() if trace == first_trace else trace)):
            yield call


def copy_options(options: Any) -> Any:
    """The caller and the other jobs of a batch have the same labels."""
    return {name: dict(value) if name == "labels" else value for name, value in options.items() if value is not None}
