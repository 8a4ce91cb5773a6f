"""What all methods share: messages and their limits, idle calls, health, reflection, TLS, tracing and rate limits."""

import os
import queue
from unittest import mock

import grpc
import pytest
from google.protobuf import descriptor_pb2, empty_pb2, unknown_fields
from grpc_health.v1 import health_pb2, health_pb2_grpc

from support.grpc_client import (
    FILES,
    SERVICES,
    GrpcCase,
    SharedNodeCase,
    TlsCase,
    definition,
    failure,
    json_string,
    summary,
)
from support.harness import DEADLINE_SECONDS, wait_for

TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
TRACE_METADATA = [("traceparent", f"00-{TRACE}-00f067aa0ba902b7-01"), ("tracestate", "shop=1")]
Health = health_pb2.HealthCheckResponse

# Field numbers of the reflection protocol, which are the same in both versions.
FILE_CONTAINING_SYMBOL = 4
LIST_SERVICES = 7
FILE_RESPONSE = 4
LIST_RESPONSE = 6


def values(message, number):
    """Returns the values of a field of an encoded message."""
    fields = unknown_fields.UnknownFieldSet(empty_pb2.Empty.FromString(message))
    return [field.data for field in fields if field.field_number == number]


def reflection_request(number, text):
    return bytes([number << 3 | 2, len(text)]) + text.encode()


def reflect(channel, version, requests):
    method = channel.stream_stream(f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo")
    return method(requests, timeout=DEADLINE_SECONDS)


def without_additions(encoded):
    """Returns a file's descriptor without the parts that only some compilers write."""
    file = descriptor_pb2.FileDescriptorProto.FromString(encoded)
    file.ClearField("source_code_info")
    messages = list(file.message_type)
    for message in messages:
        messages.extend(message.nested_type)
        for field in message.field:
            field.ClearField("json_name")
    return file


@pytest.mark.slow
class Messages(SharedNodeCase):
    def send(self, path, *messages):
        """Sends encoded messages, and returns the call."""
        metadata = [("authorization", f"Bearer {self.node.token}")]
        return self.client.channel.stream_unary(path).future(iter(messages), DEADLINE_SECONDS, metadata)

    def test_an_empty_namespace_means_default(self):
        self.call("Tasks.Put", namespace="", name=self.namespace, definition_json=definition())
        self.assertEqual(self.call("Tasks.Get", namespace="default", name=self.namespace).task.namespace, "default")

    def test_a_missing_namespace_is_not_found(self):
        for namespace in ("missing", "größe", "x" * 100_000):
            self.refused("NOT_FOUND", "namespace_not_found", "Tasks.List", namespace=namespace)

    def test_an_error_names_the_field_of_the_message(self):
        self.put_workflow(approve={"signal": {}})
        signal = {"run": self.trigger("flow"), "step": "approve"}
        for method, field, fields in [
            ("Tasks.List", "page_size", {"page_size": 1001}),
            ("Tasks.Trigger", "payload_json", {"name": "flow", "payload_json": json_string((512 << 10) + 1)}),
            ("Workflows.Signal", "output_json", {**signal, "output_json": json_string(65537)}),
        ]:
            with self.subTest(method):
                self.refused("INVALID_ARGUMENT", "limit_exceeded", method, field=field, **fields)
        self.refused("OUT_OF_RANGE", "events_gone", "Events.List", field="start", start=99)

    def test_a_long_error_fits_in_the_trailers(self):
        text = definition(**{"ü" * 5000: 1})
        error = self.refused("INVALID_ARGUMENT", "unknown_field", "Tasks.Put", name="a", definition_json=text)
        self.assertIn("üü", error.details())

    def test_a_message_has_the_limit_of_the_http_body(self):
        self.put()
        workflow = definition({"workflow": {"steps": {"wait": {"signal": {}}}}})
        for method, most, fill in [
            ("Tasks.Trigger", 1 << 20, lambda size: {"name": "a", "payload_json": "1".ljust(size)}),
            ("Tasks.Put", 4 << 20, lambda size: {"name": "b", "definition_json": workflow.ljust(size)}),
            ("Events.Send", 4 << 20, lambda size: {"events": [{"data_json": json_string(size)}]}),
        ]:
            with self.subTest(method):
                overhead = self.client.request(method, **fill(most - 100)).ByteSize() - (most - 100)
                self.call(method, **fill(most - overhead))
                self.refused("RESOURCE_EXHAUSTED", "body_too_large", method, **fill(most - overhead + 1))
        text = definition().ljust((1 << 20) + 1)
        self.refused("RESOURCE_EXHAUSTED", "body_too_large", "Tasks.Put", name="c", definition_json=text)

    def test_a_compressed_message_is_refused(self):
        request = self.client.request("Tasks.Put", name="a", definition_json=definition(payload="x" * 10_000))
        call = self.client.start("Tasks.Put", request, compression=grpc.Compression.Gzip)
        self.assertEqual(call.code(), grpc.StatusCode.UNIMPLEMENTED)
        self.assertEqual(self.call("Tasks.List").tasks, [])

    def test_a_request_must_be_one_valid_message(self):
        valid = self.client.request("Tasks.List").SerializeToString()
        not_utf8 = b"\x2a\x01\xff"
        # Beyond the namespace and the resource, the gRPC layer decodes the message.
        self.assertEqual(failure(self.send("/campanile.v1.Runs/List", valid + not_utf8)), ("INTERNAL", None))
        for messages in ([], [valid, valid], [b"\xff"]):
            with self.subTest(messages):
                call = self.send("/campanile.v1.Runs/List", *messages)
                self.assertEqual(failure(call), ("INVALID_ARGUMENT", "invalid_field"), call.details())

    def test_an_unknown_field_is_ignored(self):
        request = self.client.request("Tasks.List").SerializeToString() + b"\x78\x01"
        self.assertEqual(self.send("/campanile.v1.Tasks/List", request).code(), grpc.StatusCode.OK)

    def test_an_unknown_method_is_unimplemented(self):
        for path in ("/campanile.v1.Tasks/Missing", "/campanile.v2.Tasks/List"):
            self.assertEqual(self.send(path, b"").code(), grpc.StatusCode.UNIMPLEMENTED)

    def test_idle_calls_and_their_connections_outlast_the_timeouts_of_the_node(self):
        self.put()
        self.put("idle", {"queue": {"name": "idle"}})
        silent = self.stream(self.connect())
        empty = self.stream(self.connect())
        subscribed = self.stream()
        empty.ask("s", unsubscribe={})
        subscribed.subscribe()
        name, secret = self.new_token("viewer")
        revoked = self.stream(self.connect(secret))
        revoked.subscribe()
        self.node.call("DELETE", f"/v1/tokens/{name}")
        # grpcurl keeps a reflection call open next to the call that it was asked for.
        requests = queue.Queue()
        self.addCleanup(requests.put, None)
        requests.put(reflection_request(LIST_SERVICES, "*"))
        reflection = reflect(self.client.channel, "v1", iter(requests.get, None))
        next(reflection)
        health = health_pb2_grpc.HealthStub(self.connect().channel)
        statuses = health.Watch(health_pb2.HealthCheckRequest(), timeout=DEADLINE_SECONDS)
        poller = self.connect()
        wait = {"seconds": 30}
        claim = poller.start("Workers.Claim", poller.request("Workers.Claim", worker="w", queues=["idle"], wait=wait))
        events = poller.start("Events.List", poller.request("Events.List", wait=wait))

        # Keep-alives are 15 s apart, and the node's timeouts are 30 s.
        for stream in (silent, empty, subscribed):
            keep_alives = [next(stream.responses) for _ in range(3)]
            self.assertEqual([summary(one) for one in keep_alives], [None] * 3)
        self.assertEqual(summary(revoked.next()), "unauthenticated")
        self.assertEqual((claim.result().runs, events.result().events), ([], []))
        self.assertEqual(self.trigger(), subscribed.next().state.run)
        silent.subscribe()
        empty.subscribe()
        self.assertTrue(statuses.is_active())
        statuses.cancel()


class Standard(SharedNodeCase):
    """The standard services, which need no token."""

    def test_health_knows_the_node_and_its_services(self):
        health = health_pb2_grpc.HealthStub(self.client.channel)
        for name in ["", *(service.full_name for service in SERVICES), "missing"]:
            with self.subTest(name):
                request = health_pb2.HealthCheckRequest(service=name)
                expected = Health.SERVICE_UNKNOWN if name == "missing" else Health.SERVING
                statuses = health.Watch(request, timeout=DEADLINE_SECONDS)
                self.assertEqual(next(statuses).status, expected)
                statuses.cancel()
                check = health.Check.future(request, timeout=DEADLINE_SECONDS)
                if name == "missing":
                    self.assertEqual(check.code(), grpc.StatusCode.NOT_FOUND)
                else:
                    self.assertEqual(check.result().status, Health.SERVING)

    def test_reflection_lists_the_services(self):
        for version in ("v1", "v1alpha"):
            [response] = reflect(self.client.channel, version, iter([reflection_request(LIST_SERVICES, "*")]))
            names = [values(one, 1)[0].decode() for one in values(values(response, LIST_RESPONSE)[0], 1)]
            standard = ["grpc.health.v1.Health", f"grpc.reflection.{version}.ServerReflection"]
            self.assertCountEqual(names, [*(service.full_name for service in SERVICES), *standard])

    def test_reflection_serves_the_files_in_proto(self):
        for version in ("v1", "v1alpha"):
            symbols = [next(iter(file.message_types_by_name.values())).full_name for file in FILES]
            requests = (reflection_request(FILE_CONTAINING_SYMBOL, symbol) for symbol in symbols)
            for file, response in zip(FILES, reflect(self.client.channel, version, requests), strict=True):
                with self.subTest(version, file=file.name):
                    served = values(values(response, FILE_RESPONSE)[0], 1)[0]
                    self.assertEqual(without_additions(served), without_additions(file.serialized_pb))


class Tracing(SharedNodeCase):
    def test_the_trace_context_reaches_the_worker(self):
        self.put()
        self.put("fired", triggers=[{"event": {"type": "paid"}}])
        self.put_workflow(work={"target": {"queue": {"name": "q"}}})
        for method, fields in [
            ("Tasks.Trigger", {"name": "a"}),
            ("Tasks.Create", {"definition_json": definition(schedules=[{"delay": "0s"}])}),
            ("Workflows.Start", {"name": "flow"}),
            ("Events.Send", {"events": [{"id": "1", "source": "shop", "type": "paid"}]}),
        ]:
            with self.subTest(method):
                self.call(method, metadata=TRACE_METADATA, **fields)
                run = self.take()
                self.assertEqual((run.traceparent[3:35], run.tracestate), (TRACE, "shop=1"))


class Settings(GrpcCase):
    def test_a_call_has_a_span_and_is_counted(self):
        exported = []
        collector, _ = self.receiver(status=200, reply=lambda _, body: exported.append(body) or b"")
        with mock.patch.dict(os.environ, OTEL_EXPORTER_OTLP_ENDPOINT=collector["url"]):
            self.start()
        self.call("Tasks.Put", metadata=TRACE_METADATA, name="a", definition_json=definition())
        self.refused("NOT_FOUND", "task_not_found", "Tasks.Get", name="missing")
        wait_for("the span", lambda: b"campanile.v1.Tasks/Put" in b"".join(exported))
        self.assertRegex(self.node.get("/metrics"), r'\n.*"/campanile\.v1\.Tasks/Get".*"4(04|xx)".* 1\n')

    def test_the_rate_limits_apply_to_calls_and_to_requests_on_a_stream(self):
        self.start("--requests-per-caller", "20")
        limited = self.new_namespace()
        self.node.call("PUT", f"/v1/namespaces/{limited}", {"quota": {"requests_per_second": 1}})
        for namespace in ("default", limited):
            with self.subTest(namespace):
                client = self.connect(self.new_token("admin", namespace)[1])
                client.namespace = namespace
                stream = self.stream(client)
                stream.ask("s", unsubscribe={})

                def refused_call(client=client):
                    calls = [client.start("Tasks.List", client.request("Tasks.List")) for _ in range(60)]
                    return [call for call in calls if call.exception()]

                def refused_request(stream=stream):
                    for _ in range(60):
                        stream.send("s", subscribe={"task": "missing"})
                    return "rate_limited" in [summary(stream.next()) for _ in range(60)]

                error = wait_for("a refused call", refused_call)[0]
                self.assertEqual(failure(error), ("RESOURCE_EXHAUSTED", "rate_limited"))
                self.assertIn(("campanile-retryable", "true"), error.trailing_metadata())
                # Heartbeats have a limit of their own.
                client.call("Workers.Heartbeat", worker="w", runs=[{"run": "r1"}])
                wait_for("a refused request", refused_request)


class Tls(TlsCase):
    def test_a_token_or_a_client_certificate_identifies_the_caller(self):
        self.put()
        self.refused("UNAUTHENTICATED", "unauthenticated", "Tasks.List", client=self.connect(""))
        viewer = self.connect("", certificate=True)
        self.assertEqual(viewer.call("Tasks.Get", name="a").task.name, "a")
        self.refused("PERMISSION_DENIED", "forbidden", "Tasks.Trigger", client=viewer, name="a")
        stream = self.stream(viewer)
        stream.subscribe()
        self.assertEqual(self.trigger(), stream.next().state.run)
        plaintext = GrpcCase.connect(self)
        self.assertEqual(plaintext.start("Tasks.List", plaintext.request("Tasks.List")).code().name, "UNAVAILABLE")
