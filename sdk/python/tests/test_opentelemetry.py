"""The OpenTelemetry middleware, with OpenTelemetry's own SDK."""

import asyncio
import os
import threading

from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import NoOpTracerProvider, SpanKind, StatusCode

from campanile import ApiError, App, Release, trace_context
from campanile.opentelemetry import instrument
from sdk_support import Case, guide_example, wait
from support.harness import DEADLINE_SECONDS, wait_for

TRACEPARENT = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"


class Spans(Case):
    def setUp(self):
        super().setUp()
        self.exporter = InMemorySpanExporter()
        self.provider = TracerProvider()
        self.provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.tracer = self.provider.get_tracer("test")
        self.app = App(self.endpoint, name="shop", queue="q", **self.options)

    def serve(self, provider=None):
        instrument(self.app, tracer_provider=provider or self.provider)
        self.app.sync()
        self.start(worker := self.app.worker(concurrency=4))
        return worker

    def spans(self, name):
        return [span for span in self.exporter.get_finished_spans() if span.name == name]

    def test_one_trace_leads_through_plain_and_async_jobs(self):
        @self.app.task()
        def last():
            self.tracer.start_span("query").end()

        @self.app.task()
        async def first():
            return (await self.app.async_client.trigger("last"))["run"]

        self.serve()
        with self.tracer.start_as_current_span("request"):
            run = asyncio.run(first.enqueue_async())
        self.ended(run.result(DEADLINE_SECONDS))
        names = ["request", "send first", "process first", "process last", "query"]
        chain = [span for name in names for span in self.spans(name)]
        self.assertEqual([span.name for span in chain], names)
        self.assertEqual([span.parent.span_id for span in chain[1:]], [span.context.span_id for span in chain[:-1]])
        send, process = chain[1:3]
        self.assertEqual((send.kind, process.kind), (SpanKind.PRODUCER, SpanKind.CONSUMER))
        attempt = {"campanile.queue": "q", "campanile.attempt": 1}
        for span, operation, more in ((send, "send", {}), (process, "process", attempt)):
            expected = {
                "messaging.system": "campanile",
                "messaging.operation.name": operation,
                "messaging.operation.type": operation,
                "messaging.destination.name": "first",
                "messaging.message.id": run.id,
            }
            self.assertEqual(dict(span.attributes), expected | more)

    def test_a_failure_is_an_error_and_a_release_is_not(self):
        errors = [Release(), ValueError("no")]

        @self.app.task(retry={"initial": "10ms"})
        def job():
            if errors:
                raise errors.pop(0)

        self.serve()
        self.ended(job.enqueue().id)
        outcomes = [
            (span.status.status_code, span.attributes.get("error.type"), [event.name for event in span.events])
            for span in self.spans("process job")
        ]
        fine = (StatusCode.UNSET, None, [])
        self.assertEqual(outcomes, [fine, (StatusCode.ERROR, "ValueError", ["exception"]), fine])

    def test_a_timeout_is_an_error_and_a_drain_is_not(self):
        started = threading.Event()

        async def forever(job):
            if job.task == "drained":
                started.set()
            await asyncio.Event().wait()

        slow = self.app.task("slow", timeout=1, retry={"max_attempts": 100, "initial": "10ms"})(forever)
        drained = self.app.task("drained")(forever)
        worker = self.serve()
        slow.enqueue()
        drained.enqueue()
        self.assertFalse(wait_for("the timeout", lambda: self.spans("process slow"))[0].status.is_ok)
        wait(started)
        worker.drain(0)
        self.assertTrue(wait_for("the drain", lambda: self.spans("process drained"))[0].status.is_ok)

    def test_a_batch_and_a_refused_enqueue(self):
        job = self.app.task("job")(lambda number: number)
        self.serve()
        with trace_context(TRACEPARENT, "shop=1"):
            for run in job.enqueue_many([1, 2, 3]):
                self.ended(run.id)
        with self.assertRaises(ApiError):
            job.enqueue(4, priority=1000)
        batch, refused = self.spans("send job")
        self.assertEqual(batch.attributes["messaging.batch.message_count"], 3)
        self.assertEqual(batch.parent.span_id, 0x00F067AA0BA902B7)
        parents = [(span.parent.span_id, span.parent.trace_state["shop"]) for span in self.spans("process job")]
        self.assertEqual(parents, [(batch.context.span_id, "1")] * 3)
        self.assertEqual((refused.status.status_code, refused.attributes["error.type"]), (StatusCode.ERROR, "ApiError"))

    def test_a_worker_without_an_app(self):
        worker = self.worker()
        worker.task("job")(lambda job: None)
        instrument(worker, tracer_provider=self.provider)
        self.start(worker)
        self.ended(self.submit())
        self.assertEqual([span.parent for span in self.spans("process job")], [None])

    def test_without_an_sdk_the_trace_context_passes_through(self):
        job = self.app.task("job")(lambda job: job.traceparent)
        self.serve(NoOpTracerProvider())
        self.assertIsNone(job.enqueue().result(DEADLINE_SECONDS))
        with trace_context(TRACEPARENT):
            self.assertEqual(job.enqueue().result(DEADLINE_SECONDS), TRACEPARENT)

    def test_the_guides_middleware(self):
        settings = {"endpoint": self.endpoint, **self.options}
        os.environ.update({f"CAMPANILE_{name.upper()}": value for name, value in settings.items()})
        scope = {"app": App(name="shop", queue="shop")}
        exec(guide_example("def pass_tenant") + guide_example("instrument(app)"), scope)
        app = scope["app"]
        tenant = scope["tenant"]
        job = app.task("job")(lambda: tenant.get())
        app.sync()
        self.start(app.worker())
        tenant.set("acme")
        run = self.ended(job.enqueue(labels={"order": "1"}).id)
        self.assertEqual(run["labels"], {"order": "1", "tenant": "acme"})
        self.assertEqual(run["output"], "acme")
