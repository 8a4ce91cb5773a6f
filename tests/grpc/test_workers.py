"""The service Workers."""

import math

from campanile.v1 import runs_pb2
from campanile.v1 import workers_pb2 as pb

from support.grpc_client import BIG_NUMBERS, NO_RUN, SharedNodeCase, json_string, lease, state_name
from support.harness import wait_for


class Workers(SharedNodeCase):
    def setUp(self):
        super().setUp()
        self.put(retry={"max_attempts": 3})

    def test_a_claim_describes_its_runs_and_can_be_repeated(self):
        ids = [self.trigger(payload_json=BIG_NUMBERS) for _ in range(3)]
        first, second = (self.claim(claim_id="1", max=2) for _ in range(2))
        self.assertEqual([run.run for run in first.runs], ids[:2])
        self.assertEqual([lease(run) for run in second.runs], [lease(run) for run in first.runs])
        self.assertEqual((first.mode, first.heartbeat_within.seconds), (pb.WORKER_MODE_WORK, 5))
        run = first.runs[0]
        self.assertEqual((run.task, run.queue, run.attempt, run.payload_json), ("a", "q", 1, BIG_NUMBERS))
        self.assertEqual((run.checkpoint_json, run.occurrence_id), ("", self.get_run(run.run).occurrence_id))
        self.assertTrue(0 < run.expires_in.seconds <= 300)

    def test_a_claim_has_defaults(self):
        self.assertEqual(self.call("Workers.Claim", worker="w", queues=["q"]).runs, [])
        for _ in range(2):
            self.trigger()
        [run] = self.call("Workers.Claim", worker="w", queues=["q"]).runs
        self.assertTrue(0 < run.expires_in.seconds <= 30)

    def test_a_claim_confirms_runs_ahead_and_carries_results(self):
        ids = [self.trigger() for _ in range(4)]
        first = self.claim(max=1, ahead=2, confirm=True).runs
        self.assertEqual([(run.run, run.confirmed) for run in first], [(id, True) for id in ids[:3]])
        done = [{"run": run.run, "fencing_token": run.fencing_token, "result": "WORK_RESULT_SUCCEED"} for run in first]
        second = self.claim(max=0, ahead=2, confirm=True, completions=done)
        self.assertEqual([run.run for run in second.runs], ids[3:])
        self.assertEqual([result.state for result in second.completions], [runs_pb2.RUN_STATE_SUCCEEDED] * 3)

    def test_a_waiting_claim_gets_a_new_run(self):
        request = self.client.request("Workers.Claim", worker="w", queues=["q"], wait={"seconds": 30})
        waiting = self.client.start("Workers.Claim", request)
        id = self.trigger()
        self.assertEqual([run.run for run in waiting.result().runs], [id])

    def test_a_claim_reports_a_cancelled_run(self):
        id = self.trigger()
        run = self.take()

        def cancelled():
            nonlocal id, run
            request = self.client.request("Workers.Claim", worker="w", queues=["q"], wait={"seconds": 5})
            waiting = self.client.start("Workers.Claim", request)
            self.call("Runs.Cancel", run=id)
            if found := waiting.result().cancelled:
                return found
            # The cancel came before the claim began to wait.
            id = self.trigger()
            run = self.take()
            return None

        self.assertEqual([lease(one) for one in wait_for("a cancelled run", cancelled)], [lease(run)])
        result = self.heartbeat(run)
        self.assertEqual((result.state, result.HasField("expires_in")), (pb.LEASE_STATE_CANCEL, False))

    def test_a_claim_describes_its_worker_and_returns_its_mode(self):
        self.put("render", {"queue": {"name": "q", "labels": {"gpu": "yes"}}})
        id = self.trigger("render")
        about = {"capacity": 4, "labels": {"gpu": "yes"}, "zone": "z", "version": "1.2"}
        self.assertEqual(self.claim(wait={}).runs, [])
        self.assertEqual(self.claim(**about).runs[0].run, id)
        [worker] = self.node.items(f"{self.path}/workers")
        self.assertEqual({name: worker[name] for name in about}, about)
        for order, mode in [("pause", pb.WORKER_MODE_PAUSE), ("drain", pb.WORKER_MODE_DRAIN)]:
            self.node.call("POST", f"{self.path}/workers/w/{order}")
            self.assertEqual(self.claim(wait={}).mode, mode)

    def test_a_claim_skips_a_missing_queue_unless_it_has_no_other(self):
        id = self.trigger()
        claimed = self.claim(queues=["missing", "q"])
        self.assertEqual((claimed.runs[0].run, claimed.refused["missing"].code), (id, "queue_not_found"))
        self.refused("NOT_FOUND", "queue_not_found", "Workers.Claim", worker="w", queues=["missing"])

    def test_an_invalid_claim_names_its_field(self):
        for field, value, code in [
            ("worker", "", "invalid_field"),
            ("queues", [], "invalid_field"),
            ("queues", [f"q{n}" for n in range(17)], "limit_exceeded"),
            ("claim_id", "c" * 101, "limit_exceeded"),
            ("max", 1001, "limit_exceeded"),
            ("wait", {"seconds": 30, "nanos": 1}, "limit_exceeded"),
            ("wait", {"nanos": -1}, "invalid_field"),
            ("lease", {}, "limit_exceeded"),
            ("lease", {"seconds": 3601}, "limit_exceeded"),
        ]:
            with self.subTest(field, value=value):
                fields = {"worker": "w", "queues": ["q"], field: value}
                self.refused("INVALID_ARGUMENT", code, "Workers.Claim", field=field, **fields)

    def test_a_claim_stays_below_the_default_message_limit_of_clients(self):
        for _ in range(9):
            self.trigger(payload_json=json_string(512 << 10))
        client = self.connect()
        first, rest = (client.call("Workers.Claim", worker="w", queues=["q"], max=100) for _ in range(2))
        self.assertLess(first.ByteSize(), 4 << 20)
        self.assertEqual(len(first.runs) + len(rest.runs), 9)

    def test_the_next_attempt_gets_the_checkpoint(self):
        id = self.trigger()
        first = self.take()
        self.assertEqual(self.heartbeat(first, checkpoint_json=BIG_NUMBERS).state, pb.LEASE_STATE_OK)
        result = self.complete(first, "FAIL", error="boom", retry_after={"nanos": 1})
        self.assertEqual((result.run, result.state), (id, runs_pb2.RUN_STATE_RETRYING))
        second = self.take()
        self.assertEqual((second.attempt, second.checkpoint_json), (2, BIG_NUMBERS))
        self.assertGreater(second.fencing_token, first.fencing_token)
        self.assertEqual(self.heartbeat(first).state, pb.LEASE_STATE_LOST)
        self.assertEqual(self.complete(first).error.code, "lease_lost")
        [attempt] = self.get_run(id).attempts
        self.assertEqual((attempt.result, attempt.error), (runs_pb2.ATTEMPT_RESULT_FAILED, "boom"))

    def test_the_kind_of_a_failure_decides_on_doubt(self):
        for fields, is_in_doubt in [
            ({"failure": pb.FAILURE_KIND_UNKNOWN}, True),
            ({"outcome_unknown": True}, True),
            ({"failure": pb.FAILURE_KIND_REFUSED, "error": "ended by signal 9"}, False),
            ({"failure": pb.FAILURE_KIND_ERROR, "error": "ended by signal 9"}, False),
        ]:
            with self.subTest(**fields):
                id = self.trigger()
                self.complete(self.take(), "FAIL", never_retry=True, **fields)
                run = self.node.get(f"/v1/namespaces/{self.namespace}/runs/{id}")
                self.assertEqual(run.get("in_doubt", 0) > 0, is_in_doubt)

    def test_each_result_has_its_effect(self):
        for result, fields, state in [
            ("SUCCEED", {}, "succeeded"),
            ("FAIL", {"never_retry": True}, "failed"),
            ("FAIL", {"retry_after": {"seconds": 3600}}, "retrying"),
            ("FAIL", {"never_retry": False}, "retrying"),
            ("RELEASE", {}, "pending"),
            ("DECLINE", {}, "pending"),
        ]:
            with self.subTest(result, **fields):
                id = self.trigger()
                self.assertEqual(state_name(self.complete(self.take(), result, **fields).state), state)
                if "retry_after" in fields:
                    run = self.get_run(id)
                    self.assertEqual(run.retry_at.seconds - run.attempts[0].ended_at.seconds, 3600)
                if state in ("retrying", "pending"):
                    self.call("Runs.Cancel", run=id)

    def test_a_repeated_completion_gets_the_same_result(self):
        self.trigger()
        run = self.take()
        self.assertEqual(self.complete(run, output_json="1"), self.complete(run, output_json="1"))
        self.assertEqual(self.complete(run, "FAIL").error.code, "run_finished")

    def test_a_bad_heartbeat_is_refused_alone(self):
        id = self.trigger()
        run = self.take()
        ok = pb.LEASE_STATE_OK
        lost = pb.LEASE_STATE_LOST
        refused = pb.LEASE_STATE_REFUSED
        items = [
            ({"progress": 0.5}, ok, ""),
            ({"run": "nonsense"}, refused, "invalid_field"),
            ({"run": NO_RUN}, lost, ""),
            ({"progress": 1.01}, ok, "limit_exceeded"),
            ({"progress": math.nan}, ok, "limit_exceeded"),
            ({"checkpoint_json": "{"}, ok, "malformed_json"),
            ({"checkpoint_json": json_string(65537)}, ok, "limit_exceeded"),
            ({"checkpoint_json": json_string(65536)}, ok, ""),
        ]
        results = self.call("Workers.Heartbeat", worker="w", runs=[lease(run) | item for item, _, _ in items]).results
        self.assertEqual([(one.state, one.error.code) for one in results], [item[1:] for item in items])
        self.assertEqual(self.get_run(id).progress, 0.5)

    def test_a_bad_completion_is_refused_alone(self):
        id = self.trigger()
        run = self.take()
        items = [
            ({"run": "nonsense"}, "invalid_field"),
            ({"result": pb.WORK_RESULT_UNSPECIFIED}, "invalid_field"),
            ({"result": 99}, "invalid_field"),
            ({"output_json": "{"}, "malformed_json"),
            ({"output_json": json_string((512 << 10) + 1)}, "limit_exceeded"),
            ({"output_json": "[" * 125 + "]" * 125}, "limit_exceeded"),
            ({"result": pb.WORK_RESULT_FAIL, "retry_after": {"seconds": -1}}, "invalid_field"),
            ({"fencing_token": run.fencing_token + 1}, "lease_lost"),
            ({"output_json": "[" * 124 + "]" * 124}, ""),
        ]
        runs = [lease(run) | {"result": pb.WORK_RESULT_SUCCEED} | item for item, _ in items]
        results = self.call("Workers.Complete", worker="w", runs=runs).results
        self.assertEqual([one.error.code for one in results], [code for _, code in items])
        self.assertEqual([one.run for one in results[1:]], [id] * (len(items) - 1))
        self.assertEqual(self.get_run(id).output_json, "[" * 124 + "]" * 124)

    def test_the_error_of_an_item_names_its_field(self):
        self.trigger()
        run = self.take()
        self.assertEqual(self.heartbeat(run, checkpoint_json="{").error.field, "checkpoint_json")
        self.assertEqual(self.complete(run, output_json="{").error.field, "output_json")

    def test_a_report_has_a_limited_number_of_runs(self):
        for method, most in [("Workers.Heartbeat", 10000), ("Workers.Complete", 1000)]:
            runs = [{"run": NO_RUN}] * (most + 1)
            self.refused("INVALID_ARGUMENT", "limit_exceeded", method, field="runs", worker="w", runs=runs)
