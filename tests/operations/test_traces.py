"""Traces, as an OTLP/HTTP collector and the targets of runs receive them."""

import os
import socket
from types import SimpleNamespace
from unittest import mock

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from support.case import QUEUE, Case
from support.harness import DEADLINE_SECONDS, DEFAULT, HOST, Receiver, unique, wait_for
from support.workflows import fence, step, workflow


def attributes(owner):
    return {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in owner.attributes}


def spans_of(body):
    return [
        SimpleNamespace(
            name=span.name,
            trace=span.trace_id.hex(),
            id=span.span_id.hex(),
            parent=span.parent_span_id.hex(),
            traceparent=f"00-{span.trace_id.hex()}-{span.span_id.hex()}-01",
            links=[(link.trace_id.hex(), link.span_id.hex()) for link in span.links],
            times=(span.start_time_unix_nano, span.end_time_unix_nano),
            error=span.status.message if span.status.code == span.status.STATUS_CODE_ERROR else None,
            attributes=attributes(span),
            resource=attributes(batch.resource),
        )
        for batch in ExportTraceServiceRequest.FromString(body).resource_spans
        for scope in batch.scope_spans
        for span in scope.spans
    ]


def new_caller(flags="01"):
    trace = unique() + unique()
    span = unique()
    traceparent = f"00-{trace}-{span}-{flags}"
    headers = {"traceparent": traceparent, "tracestate": "shop=1"}
    return SimpleNamespace(trace=trace, id=span, traceparent=traceparent, headers=headers)


class Traces(Case):
    def setUp(self):
        super().setUp()
        self.spans = []
        collector = self.enterContext(Receiver(self.collect))
        self.requests = collector.requests
        self.endpoint = collector.url
        others = {name: value for name, value in os.environ.items() if not name.startswith("OTEL_")}
        self.enterContext(mock.patch.dict(os.environ, others, clear=True))

    def collect(self, request):
        self.spans.extend(spans_of(request.body))
        return 200, b"", {}

    def start_tracing(self, *arguments, count=1, **variables):
        """Starts nodes that export to the collector. `variables` are without their prefix `OTEL_`."""
        variables = {"EXPORTER_OTLP_ENDPOINT": self.endpoint, "BSP_SCHEDULE_DELAY": "50", **variables}
        with mock.patch.dict(os.environ, {f"OTEL_{name}": value for name, value in variables.items()}):
            self.start(*arguments, count=count)

    def span(self, name, trace=None):
        def find():
            return next((span for span in self.spans if span.name == name and trace in (None, span.trace)), None)

        return wait_for(f"the span {name}", find)

    def tree(self, parent):
        """Returns the names of a span's descendants, nested and sorted."""
        children = [span for span in self.spans if (span.trace, span.parent) == (parent.trace, parent.id)]
        return sorted((span.name, *self.tree(span)) for span in children)

    def attempts(self, parent):
        found = [span for span in self.spans if (span.name, span.parent) == ("attempt", parent.id)]
        return sorted(found, key=lambda span: span.attributes["campanile.attempt"])

    def work(self, steps=None, **result):
        """Completes the next run of the queue, and returns its lease."""

        def claim():
            request = {"worker": "w", "claim_id": unique(), "queues": ["q"], "wait": "1s", "lease": "5m"}
            return self.node.call("POST", f"{DEFAULT}/claims", request | {"durable": True})["runs"]

        (lease,) = wait_for("a run to claim", claim)
        self.node.call("POST", f"{DEFAULT}/heartbeats", {"worker": "w", "runs": [fence(lease)]})
        if steps:
            self.node.call("POST", f"{DEFAULT}/steps", {"worker": "w", "runs": [fence(lease) | {"steps": steps}]})
        self.node.complete(DEFAULT, "w", [fence(lease)], result or {"result": "succeed"})
        return lease

    def deliver(self, headers):
        """Triggers a webhook with these headers, and returns the headers that it got."""
        target, received = self.receiver()
        self.put("hook", {"http": target})
        run = self.node.call("POST", f"{DEFAULT}/tasks/hook/trigger", None, headers)["run"]
        self.node.wait_for_run(DEFAULT, run, "succeeded")
        return received.get_nowait()

    def test_a_submitted_workflow_is_one_trace_across_nodes(self):
        self.start_tracing("--exec-shell", count=3)
        self.node = min(self.nodes, key=lambda node: node.metric("campanile_conducting"))
        caller = new_caller()
        (target, received) = self.receiver()
        seen = self.directory / "traceparent"
        steps = {
            "work": step(retry={"max_attempts": 2, "initial": "10ms"}),
            "hook": step("work", target={"http": target}),
            "shell": step("hook", target={"exec": {"argv": [f"printf $TRACEPARENT > {seen}"], "shell": True}}),
        }
        task = {"name": "billing", "target": workflow(steps), "schedules": [{"delay": "100ms"}]}
        self.node.call("POST", f"{DEFAULT}/tasks", task, caller.headers)
        leases = [self.work(result="fail", error="boom"), self.work()]
        run = self.span("run billing")
        _ = self.span("POST /v1/namespaces/{ns}/tasks")
        for node in self.nodes:
            node.stop()

        attempt = ("attempt",)
        children = [("fire",), ("step hook", attempt), ("step shell", attempt), ("step work", attempt, attempt)]
        self.assertEqual(self.tree(caller), [("POST /v1/namespaces/{ns}/tasks", ("run billing", *children))])
        self.assertEqual([span.trace for span in self.spans], [caller.trace] * 10)
        self.assertEqual((run.attributes["campanile.run.state"], run.error), ("succeeded", None))
        first, second = self.attempts(self.span("step work"))
        self.assertEqual([first.error, second.error], ["boom", None])
        times = [run.times[0], *first.times, *second.times, run.times[1]]
        self.assertEqual(times, sorted(times))
        self.assertEqual([lease["traceparent"] for lease in leases], [first.traceparent, second.traceparent])
        headers = received.get_nowait()
        self.assertEqual(headers["traceparent"], self.attempts(self.span("step hook"))[0].traceparent)
        self.assertEqual(headers["tracestate"], "shop=1")
        self.assertEqual(seen.read_text(), self.attempts(self.span("step shell"))[0].traceparent)

    @pytest.mark.long
    def test_a_new_leader_completes_the_trace(self):
        self.start_tracing(count=3)
        wait_for("a leader", lambda: any(node.metric("campanile_conducting") for node in self.nodes))
        self.node, other, leader = sorted(self.nodes, key=lambda node: node.metric("campanile_conducting"))
        self.put("a", workflow({"before": step(), "after": step("before")}))
        self.node.trigger(DEFAULT, "a")
        self.work()
        self.span("step before")
        leader.kill()
        wait_for("a new leader", lambda: any(node.metric("campanile_conducting") for node in (self.node, other)))
        self.work()
        children = [("fire",), ("step after", ("attempt",)), ("step before", ("attempt",))]
        self.assertEqual(self.tree(self.span("run a")), children)

    def test_a_failed_webhook_has_an_error_span_for_each_attempt(self):
        self.start_tracing()
        target, received = self.receiver(status=503)
        self.put("hook", {"http": target}, retry={"max_attempts": 3, "initial": "10ms"})
        run_id = self.ended("hook", "failed")["id"]
        run = self.span("run hook")
        self.assertEqual(run.parent, self.span("POST /v1/namespaces/{ns}/tasks/{name}/trigger").id)
        self.assertEqual((run.attributes["campanile.run.id"], run.attributes["campanile.target"]), (run_id, "http"))
        self.assertIn("503", run.error)
        attempts = [(span.traceparent, span.attributes["campanile.attempt.status"]) for span in self.attempts(run)]
        self.assertEqual(attempts, [(received.get_nowait()["traceparent"], 503) for _ in range(3)])
        self.assertIn(run.trace, self.node.log.read_text())

    @pytest.mark.long
    def test_the_parts_of_a_fan_out_are_in_its_trace_under_its_task(self):
        self.start_tracing()
        self.put("a", {"http": self.receiver()[0]}, shards=2)
        self.ended("a", "succeeded")
        trace = self.span("fire").trace
        found = [(span.trace, span.attributes["campanile.task"]) for span in self.spans if span.name == "attempt"]
        self.assertEqual(found, [(trace, "a")] * 2)

    def test_the_steps_and_calls_of_a_durable_function_are_in_its_trace(self):
        self.start_tracing()
        queue = {"target": {"queue": {"name": "q"}}}
        for name, fields in (("ship", {}), ("f", {"durable": {"calls": ["ship"]}})):
            self.node.call("PUT", f"{DEFAULT}/tasks/{name}", queue | fields)
        self.node.call("POST", f"{DEFAULT}/tasks/f/trigger", {})
        self.work([{"step": "charge", "key": "a"}, {"step": "parcel", "key": "b", "task": "ship"}], result="release")
        self.work()
        self.work()
        steps = [("step charge",), ("step parcel", ("attempt",), ("fire",))]
        self.assertEqual(self.tree(self.span("run f")), [("attempt",), ("attempt",), ("fire",), *steps])

    @pytest.mark.long
    def test_each_run_of_a_recurring_task_begins_a_trace_with_a_link(self):
        self.start_tracing()
        caller = new_caller()
        self.node.call("PUT", f"{DEFAULT}/tasks/a", {"target": QUEUE, "schedules": [{"every": "1s"}]}, caller.headers)
        leases = [self.work(), self.work()]
        traces = [lease["traceparent"].split("-")[1] for lease in leases]
        self.assertEqual(len({caller.trace, *traces}), 3)
        self.assertEqual([lease.get("tracestate") for lease in leases], [None, None])
        request = self.span("PUT /v1/namespaces/{ns}/tasks/{name}", caller.trace)
        for run in (self.span("run a", trace) for trace in traces):
            self.assertEqual((run.parent, run.links), ("", [(caller.trace, request.id)]))
            self.assertEqual(self.tree(run), [("attempt",), ("fire",)])

    def test_at_ratio_zero_only_the_traces_of_sampled_callers_are_exported(self):
        self.start_tracing(TRACES_SAMPLER="parentbased_traceidratio", TRACES_SAMPLER_ARG="0")
        self.assertRegex(self.deliver({})["traceparent"], "-00$")
        self.deliver((caller := new_caller()).headers)
        self.span("run hook", caller.trace)
        self.node.stop()
        self.assertEqual({span.trace for span in self.spans}, {caller.trace})

    @pytest.mark.long
    def test_the_trace_of_an_unsampled_caller_is_not_exported(self):
        self.start_tracing()
        unsampled = new_caller("00")
        sampled = new_caller()
        self.assertEqual(self.deliver(unsampled.headers)["traceparent"], unsampled.traceparent)
        self.deliver(sampled.headers)
        self.span("run hook", sampled.trace)
        self.node.stop()
        self.assertNotIn(unsampled.trace, {span.trace for span in self.spans})
        self.assertEqual([span.trace for span in self.spans if span.name == "run hook"], [sampled.trace])

    def test_variables_set_the_resource_and_the_headers_and_a_stop_sends_the_last_spans(self):
        variables = {"SERVICE_NAME": "jobs", "RESOURCE_ATTRIBUTES": "zone=a", "EXPORTER_OTLP_HEADERS": "x-key=a%20b"}
        self.start_tracing(BSP_SCHEDULE_DELAY="600000", **variables)
        self.put("a")
        self.node.stop()
        [span] = self.spans
        [request] = self.requests
        expected = {"service.name": "jobs", "service.instance.id": "1", "zone": "a"}
        self.assertEqual({key: span.resource.get(key) for key in expected}, expected)
        self.assertEqual((request.path, request.headers["x-key"]), ("/v1/traces", "a b"))

    def test_without_a_collector_the_callers_context_passes_unchanged(self):
        self.start()
        headers = self.deliver((caller := new_caller()).headers)
        self.assertEqual({name: headers[name] for name in caller.headers}, caller.headers)
        self.assertNotIn("traceparent", self.deliver({}))

    @pytest.mark.long
    def test_a_collector_that_never_answers_stops_neither_runs_nor_shutdown(self):
        silent = self.enterContext(socket.create_server((HOST, 0)))
        silent.settimeout(DEADLINE_SECONDS)
        self.endpoint = f"http://{HOST}:{silent.getsockname()[1]}"
        self.start_tracing(EXPORTER_OTLP_TIMEOUT="600000", BSP_MAX_QUEUE_SIZE="4")
        self.put("a")
        self.assertEqual(self.enterContext(silent.accept()[0]).recv(4), b"POST")
        for _ in range(5):
            self.assertRegex(self.deliver({})["traceparent"], "-01$")
        self.node.stop()

    def test_an_unsupported_protocol_is_a_warning_and_exports_nothing(self):
        self.start_tracing(EXPORTER_OTLP_PROTOCOL="grpc")
        self.assertNotIn("traceparent", self.deliver({}))
        self.node.stop()
        self.assertRegex(self.node.log.read_text(), "no traces are exported.*http/protobuf.*grpc")
        self.assertEqual(self.requests, [])

    @pytest.mark.long
    def test_names_have_any_case_and_a_timeout_of_zero_is_no_limit(self):
        self.start_tracing(TRACES_EXPORTER="OTLP", EXPORTER_OTLP_PROTOCOL="HTTP/Protobuf", EXPORTER_OTLP_TIMEOUT="0")
        self.deliver({})
        self.span("run hook")
