"""The progress stream."""

import signal

import grpc
from campanile.v1 import runs_pb2, workers_pb2
from grpc_health.v1 import health_pb2, health_pb2_grpc

from support.case import QUEUE
from support.grpc_client import NO_RUN, GrpcCase, SharedNodeCase, failure, summary
from support.harness import DEADLINE_SECONDS, wait_for


def summaries(responses):
    return [summary(response) for response in responses]


class Subscriptions(SharedNodeCase):
    def setUp(self):
        super().setUp()
        self.task = self.put(retry={"max_attempts": 2})

    def test_a_run_is_followed_from_its_current_state_to_its_end(self):
        id = self.trigger()
        stream = self.stream()
        stream.subscribe(run=id)
        self.complete(self.take(), "FAIL", retry_after={"nanos": 1})
        run = self.take()
        self.call("Runs.Cancel", run=self.trigger())
        self.complete(run)
        responses = stream.until("ended")
        self.assertEqual(summaries(responses)[:3], ["pending", "running", "retrying"])
        self.assertEqual(summaries(responses)[-3:], ["running", "succeeded", "ended"])
        self.assertEqual({(one.id, one.state.run, one.state.task) for one in responses[:-1]}, {("s", id, "a")})
        self.assertEqual((responses[-2].state.attempt, responses[-2].state.at), (2, self.get_run(id).finished_at))

    def test_a_run_that_has_ended_gives_its_last_state(self):
        id = self.trigger()
        stream = self.stream()
        self.call("Runs.Cancel", run=id)
        stream.subscribe(run=id)
        self.assertEqual(summaries(stream.until("ended")), ["cancelled", "ended"])

    def test_a_subscription_ends_with_a_run_whose_task_is_deleted(self):
        self.put("once", on_finish="delete", schedules=[{"delay": "0s"}])
        once = self.take()
        deleted = self.trigger()
        for id, end, state in [
            (once.run, lambda: self.complete(once), "succeeded"),
            (deleted, lambda: self.call("Tasks.Delete", name="a", cancel_runs=True), "cancelled"),
        ]:
            with self.subTest(state):
                stream = self.stream()
                stream.subscribe(run=id)
                end()
                self.assertEqual(summaries(stream.until("ended"))[-2:], [state, "ended"])

    def test_a_task_that_is_replaced_is_not_missed_silently(self):
        stream = self.stream()
        stream.subscribe(task="a")
        self.assertEqual(self.trigger(), stream.next().state.run)
        self.call("Tasks.Delete", name="a")
        self.put()
        id = self.trigger()
        response = stream.next()
        self.assertIn(response.error.code or response.state.run, ("task_not_found", id))

    def test_subscriptions_see_only_their_subjects(self):
        self.put("b")
        stream = self.stream()
        elsewhere = self.connect()
        elsewhere.namespace = self.new_namespace()
        elsewhere.call("Tasks.Put", name="a", definition_json=self.call("Tasks.Get", name="a").task.definition_json)
        for id, fields in [("all", {}), ("name", {"task": "a"}), ("id", {"task": self.task.id})]:
            stream.subscribe(id, **fields)
        elsewhere.call("Tasks.Trigger", name="a")
        b = self.trigger("b")
        a = self.trigger("a")
        seen = {}
        for response in (stream.next() for _ in range(4)):
            seen.setdefault(response.id, []).append(response.state.run)
        self.assertEqual(seen, {"all": [b, a], "name": [a], "id": [a]})

    def test_progress_arrives_for_runs_that_started_before_or_after(self):
        id = self.trigger()
        before = self.stream()
        after = self.stream()
        before.subscribe()
        run = self.take()
        self.heartbeat(run, progress=0.25)
        streams = [before, after, self.stream(), self.stream()]
        for stream, fields in zip(streams[1:], [{}, {"task": "a"}, {"run": id}], strict=True):
            stream.subscribe(**fields)
        for fraction in (0.25, 0.75):
            self.heartbeat(run, progress=fraction)
            for stream in streams:
                progress = next(one.progress for one in stream.responses if one.HasField("progress"))
                self.assertEqual((progress.run, progress.fraction), (id, fraction))

    def test_a_workflow_reports_its_steps_and_their_share(self):
        self.put_workflow(first={"target": QUEUE}, second={"target": QUEUE, "needs": ["first"]})
        id = self.trigger("flow")
        first = self.take()
        stream = self.stream()
        stream.subscribe(run=id)
        self.assertEqual(summary(stream.next()), "running")
        self.heartbeat(first, progress=0.75)
        next(one for one in stream.responses if (one.progress.run, one.progress.fraction) == (first.run, 0.75))
        self.complete(first)
        next(one for one in stream.responses if (one.progress.run, one.progress.fraction) == (id, 0.5))
        second = self.take()
        self.complete(second)
        states = [(one.state.run, summary(one), one.state.workflow_run) for one in stream.until("ended")[:-1]]
        expected = [(second.run, "running", id), (second.run, "succeeded", id), (id, "succeeded", "")]
        self.assertEqual(states[-3:], expected)

    def test_a_run_with_parts_reports_their_share(self):
        self.put("wide", shards=4)
        id = self.trigger("wide")
        stream = self.stream()
        stream.subscribe(run=id)
        self.complete(self.take())
        progress = next(one.progress for one in stream.responses if one.progress.fraction)
        self.assertEqual((progress.run, progress.fraction), (id, 0.25))

    def test_unsubscribe_ends_one_subscription(self):
        stream = self.stream()
        for id in ("leaves", "stays"):
            stream.subscribe(id)
        response = stream.ask("leaves", unsubscribe={})
        self.assertEqual((response.id, summary(response)), ("leaves", "ended"))
        self.call("Runs.Cancel", run=self.trigger())
        self.assertEqual([one.id for one in stream.until("cancelled")], ["stays", "stays"])
        self.assertEqual(summary(stream.ask("unknown", unsubscribe={})), "ended")

    def test_a_second_subscription_with_an_id_replaces_the_first(self):
        self.put("b")
        stream = self.stream()
        for task in "ab":
            stream.subscribe(task=task)
        self.trigger("a")
        self.trigger("b")
        self.assertEqual(stream.next().state.task, "b")

    def test_cancel_answers_with_the_run(self):
        id = self.trigger()
        run = self.take()
        stream = self.stream()
        response = stream.ask("c", cancel={"run": id, "grace": {"seconds": 600}})
        self.assertEqual((response.id, response.cancelled.id), ("c", id))
        result = self.heartbeat(run)
        self.assertEqual((result.state, result.HasField("expires_in")), (workers_pb2.LEASE_STATE_CANCEL, True))
        self.assertEqual(stream.ask("c", cancel={"run": self.trigger()}).cancelled.state, runs_pb2.RUN_STATE_CANCELLED)

    def test_a_refused_request_leaves_the_stream_and_its_subscriptions(self):
        stream = self.stream()
        stream.subscribe("x" * 128)
        for id, fields, code, field in [
            ("x" * 129, {"subscribe": {}}, "limit_exceeded", "id"),
            ("empty", {}, "invalid_field", "request"),
            ("run", {"subscribe": {"run": NO_RUN}}, "run_not_found", ""),
            ("no run", {"subscribe": {"run": ""}}, "run_not_found", ""),
            ("task", {"subscribe": {"task": "missing"}}, "task_not_found", ""),
            ("namespace", {"subscribe": {}, "namespace": "missing"}, "namespace_not_found", ""),
            ("position", {"subscribe": {"after": "nonsense"}}, "invalid_field", "after"),
            ("future", {"subscribe": {"after": "999999999-0"}}, "events_gone", "after"),
            ("cancel", {"cancel": {"run": NO_RUN}}, "run_not_found", ""),
        ]:
            with self.subTest(id):
                response = stream.ask(id, **fields)
                self.assertEqual((response.id, response.error.code, response.error.field), (id, code, field))
        self.assertEqual(self.trigger(), stream.next().state.run)

    def test_a_run_of_another_namespace_is_not_found(self):
        response = self.stream().ask("s", namespace=self.new_namespace(), subscribe={"run": self.trigger()})
        self.assertEqual(summary(response), "run_not_found")

    def test_every_position_resumes_without_loss_or_repetition(self):
        id = self.trigger()
        stream = self.stream()
        stream.subscribe(run=id)
        self.complete(self.take())
        responses = stream.until("ended")
        self.assertEqual(summaries(responses), ["pending", "running", "succeeded", "ended"])
        for index, response in enumerate(responses):
            stream.subscribe(run=id, after=response.position)
            self.assertEqual(stream.until("ended")[:-1], responses[index + 1 : -1])

    def test_a_position_may_lie_between_states_that_one_write_caused(self):
        ids = [self.trigger() for _ in range(3)]
        stream = self.stream()
        start = stream.subscribe().position
        self.call("Tasks.Delete", name="a", cancel_runs=True)
        responses = [stream.next() for _ in ids]
        self.assertCountEqual([one.state.run for one in responses], ids)
        for index, position in enumerate([start, responses[0].position, responses[1].position]):
            resumed = self.stream()
            resumed.subscribe(after=position)
            self.assertEqual([resumed.next() for _ in ids[index:]], responses[index:])

    def test_a_half_closed_stream_ends_with_its_last_subscription(self):
        id = self.trigger()
        stream = self.stream()
        empty = self.stream()
        stream.send("s", subscribe={"run": id})
        stream.half_close()
        self.assertEqual(summaries(stream.until("pending")), ["subscribed", "pending"])
        self.complete(self.take())
        self.assertEqual(summaries(stream.until("ended")), ["running", "succeeded", "ended"])
        empty.half_close()
        for ended in (stream, empty):
            self.assertEqual((list(ended.responses), ended.responses.code()), ([], grpc.StatusCode.OK))

    def test_a_stream_has_at_most_100_subscriptions(self):
        stream = self.stream()
        for n in range(100):
            stream.send(str(n), subscribe={})
        self.assertEqual({summary(stream.next()) for _ in range(100)}, {"subscribed"})
        self.assertEqual(summary(stream.ask("more", subscribe={})), "limit_exceeded")
        stream.ask("0", unsubscribe={})
        stream.subscribe("more")

    def test_a_large_request_ends_the_stream(self):
        stream = self.stream()
        stream.send("s", subscribe={"task": "x" * 16384})
        self.assertEqual(stream.responses.code(), grpc.StatusCode.OUT_OF_RANGE)

    def test_a_revoked_token_ends_its_subscriptions_and_cannot_cancel(self):
        name, secret = self.new_token("submitter")
        stream = self.stream(self.connect(secret))
        stream.subscribe()
        self.node.call("DELETE", f"/v1/tokens/{name}")
        id = self.trigger()
        self.assertEqual(summary(stream.next()), "unauthenticated")
        for request in ({"subscribe": {}}, {"cancel": {"run": id}}):
            self.assertEqual(summary(stream.ask("again", **request)), "unauthenticated")
        self.assertEqual(self.get_run(id).state, runs_pb2.RUN_STATE_PENDING)


class Nodes(GrpcCase):
    def test_a_stream_resumes_on_another_node_after_its_node_stops(self):
        self.start(count=3)
        self.put()
        id = self.trigger()
        stream = self.stream()
        idle = self.stream()
        stream.subscribe(run=id)
        position = stream.next().position
        idle.ask("s", unsubscribe={})
        health = health_pb2_grpc.HealthStub(self.client.channel)
        statuses = health.Watch(health_pb2.HealthCheckRequest(), timeout=DEADLINE_SECONDS)
        next(one for one in statuses if one.status == one.SERVING)

        self.node.process.send_signal(signal.SIGTERM)
        for ended in (stream, idle):
            with self.assertRaises(grpc.RpcError) as raised:
                ended.next()
            self.assertEqual(failure(raised.exception), ("UNAVAILABLE", "shutting_down"))
        self.assertEqual(list(statuses)[-1].status, health_pb2.HealthCheckResponse.NOT_SERVING)
        self.assertEqual(self.node.process.wait(DEADLINE_SECONDS), 0)

        self.client = self.connect(node=self.nodes[1])
        self.nodes[1].call("PUT", f"{self.path}/queues/q", {})
        self.complete(self.take())
        resumed = self.stream(self.connect(node=self.nodes[2]))
        wait_for("a subscription", lambda: resumed.ask("s", subscribe={"run": id, "after": position}).position)
        self.assertEqual(summaries(resumed.until("ended"))[-3:], ["running", "succeeded", "ended"])

        self.nodes[1].kill()
        health = health_pb2_grpc.HealthStub(resumed.client.channel)
        request = health_pb2.HealthCheckRequest()
        not_serving = health_pb2.HealthCheckResponse(status="NOT_SERVING")
        wait_for("NOT_SERVING", lambda: health.Check(request, timeout=DEADLINE_SECONDS) == not_serving)
        self.refused("UNAVAILABLE", "no_leader", "Tasks.Get", client=resumed.client, name="a")
