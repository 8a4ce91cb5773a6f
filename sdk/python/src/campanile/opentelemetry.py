"""Middleware that records OpenTelemetry spans, by the messaging conventions. It never records a payload."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from opentelemetry import trace
from opentelemetry.context import Context, get_current
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from . import App, Cancelled, EnqueueCall, Job, Release, Worker, trace_context
from ._completion import leaves
from ._job import Parked

__all__ = ["instrument"]

# The cluster stores only this format, whichever propagators the program has set.
_W3C = TraceContextTextMapPropagator()


def instrument(target: App | Worker, *, tracer_provider: trace.TracerProvider | None = None) -> None:
    """Adds a consumer span around each attempt and, for an app, a producer span around each enqueue."""
    if not isinstance(target, App | Worker):
        raise TypeError(f"instrument takes an App or a Worker, got {type(target).__name__}")
    tracer = trace.get_tracer("campanile", tracer_provider=tracer_provider)

    @target.around_job
    def process(job: Job) -> Iterator[None]:
        attributes = {
            "messaging.message.id": job.run_id,
            "campanile.queue": job.queue,
            "campanile.attempt": job.attempt,
        }
        with _span(tracer, "process", job.task, _parent(job), attributes) as span, trace_context(*_headers(span, job)):
            try:
                yield
            except BaseException as error:
                if not isinstance(error, Parked) and not all(_is_release(job, leaf) for leaf in leaves(error)):
                    _record(span, error)
                raise

    if isinstance(target, Worker):
        return

    @target.around_enqueue
    def send(call: EnqueueCall) -> Iterator[None]:
        attributes = {} if len(call.jobs) == 1 else {"messaging.batch.message_count": len(call.jobs)}
        parent = None if trace.get_current_span().get_span_context().is_valid else _parent(call)
        with _span(tracer, "send", call.task, parent, attributes) as span:
            call.traceparent, call.tracestate = _headers(span, call)
            try:
                yield
            except Exception as error:
                _record(span, error)
                raise
            if len(call.runs) == 1:
                span.set_attribute("messaging.message.id", call.runs[0])


@contextmanager
def _span(
    tracer: trace.Tracer, operation: str, task: str, parent: Context | None, attributes: dict[str, Any]
) -> Iterator[trace.Span]:
    with tracer.start_as_current_span(
        f"{operation} {task}",
        context=parent,
        kind=trace.SpanKind.PRODUCER if operation == "send" else trace.SpanKind.CONSUMER,
        attributes={
            "messaging.system": "campanile",
            "messaging.operation.name": operation,
            "messaging.operation.type": operation,
            "messaging.destination.name": task,
            **attributes,
        },
        record_exception=False,
        set_status_on_exception=False,
    ) as span:
        yield span


def _parent(source: Job | EnqueueCall) -> Context:
    headers = {"traceparent": source.traceparent, "tracestate": source.tracestate}
    return _W3C.extract({name: value for name, value in headers.items() if value}, get_current())


def _headers(span: trace.Span, fallback: Job | EnqueueCall) -> tuple[str | None, str | None]:
    """Without an OpenTelemetry SDK a span may have no ids, and the trace context passes through unchanged."""
    headers: dict[str, str] = {}
    _W3C.inject(headers, trace.set_span_in_context(span))
    if not headers:
        return fallback.traceparent, fallback.tracestate
    return headers["traceparent"], headers.get("tracestate")


def _is_release(job: Job, error: BaseException) -> bool:
    """A handler that stops at the deadline of a drain has its run released too."""
    return isinstance(error, (Release, Cancelled, asyncio.CancelledError) if job._attempt.is_overdue else Release)


def _record(span: trace.Span, error: BaseException) -> None:
    span.record_exception(error)
    span.set_attribute("error.type", type(error).__qualname__)
    span.set_status(trace.StatusCode.ERROR, str(error))
