"""Jobs over gRPC, and the parts of the protocol that client libraries hide."""

import http.client

from support.grpc_client import SharedNodeCase, json_string, state_name
from support.harness import DEADLINE_SECONDS, HOST


class Jobs(SharedNodeCase):
    def setUp(self):
        super().setUp()
        self.put()

    def test_a_delayed_job_is_found_rescheduled_and_awaited(self):
        fields = {"name": "a", "delay": {"seconds": 3600}, "priority": 5, "labels": {"order": "1"}}
        run = self.call("Tasks.Trigger", idempotency_key="k", **fields).run
        (found,) = self.call("Runs.List", run_labels={"order": "1"}, delayed=True).runs
        self.assertEqual((found.id, found.due_at, found.delayed), (run.id, run.due_at, True))
        self.call("Runs.Reschedule", run=run.id, delay={})
        request = self.client.request("Tasks.Trigger", idempotency_key="k", wait={"seconds": 60}, **fields)
        waiting = self.client.start("Tasks.Trigger", request)
        self.complete(self.take(), output_json="7")
        answer = waiting.result()
        self.assertEqual((answer.run.id, state_name(answer.state), answer.output_json), (run.id, "succeeded", "7"))

    def test_a_batch_is_cancelled_and_retried_by_filter(self):
        jobs = [{"payload_json": "1"}, {"payload_json": "{"}, {"payload_json": "2"}]
        results = self.call("Tasks.TriggerBatch", name="a", jobs=jobs).results
        self.assertEqual([result.HasField("error") for result in results], [False, True, False])
        self.complete(self.take(), "FAIL", never_retry=True, stack="line 1")
        self.assertEqual(self.get_run(results[0].run.id).stack, "line 1")
        (cancelled,) = self.call("Runs.CancelMatching", selection={"task": "a"}).runs
        (retried,) = self.call("Runs.RetryMatching", selection={"task": "a"}).runs
        self.assertEqual((cancelled.run, retried.run), (results[2].run.id, results[0].run.id))
        self.assertEqual(self.take().run, retried.retried_as)

    def test_a_claim_fits_the_default_limit_of_a_client(self):
        for _ in range(2):
            self.call("Tasks.TriggerBatch", name="a", jobs=[{"payload_json": json_string(100_000)}] * 25)
        first = self.claim(max=50).runs
        self.assertEqual(len(first) + len(self.claim(max=50).runs), 50)


class Protocol(SharedNodeCase):
    def post(self, method, fields, **headers):
        """Makes a call without a gRPC library, and returns the response."""
        message = self.client.request(method, **fields).SerializeToString()
        sent = {"authorization": f"Bearer {self.node.token}", "content-type": "application/grpc", "te": "trailers"}
        sent |= {name.replace("_", "-"): value for name, value in headers.items()}
        connection = http.client.HTTPConnection(HOST, self.node.port, timeout=DEADLINE_SECONDS)
        self.addCleanup(connection.close)
        path = "/campanile.v1." + method.replace(".", "/")
        connection.request("POST", path, b"\0" + len(message).to_bytes(4, "big") + message, sent)
        return connection.getresponse()

    def test_a_call_ends_at_its_timeout(self):
        self.put()
        claim = {"worker": "w", "queues": ["q"], "wait": {"seconds": 30}}
        self.assertEqual(self.post("Workers.Claim", claim, grpc_timeout="200m").headers["grpc-status"], "4")
        self.assertEqual(self.post("Tasks.Trigger", {"name": "a"}, grpc_timeout="1n").headers["grpc-status"], "4")
        self.assertEqual(self.call("Runs.List").runs, [])

    def test_encodings_and_content_types(self):
        refused = self.post("Tasks.List", {}, grpc_encoding="gzip")
        self.assertEqual((refused.headers["grpc-status"], refused.headers["grpc-accept-encoding"]), ("12", "identity"))
        self.assertEqual(self.post("Tasks.List", {}, content_type="application/json").status, 415)
