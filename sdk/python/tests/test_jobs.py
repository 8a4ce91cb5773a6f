"""Submitting jobs with the clients, waiting for them, and changing them."""

import asyncio
import hashlib
from datetime import UTC, datetime, timedelta
from unittest import mock

from campanile import ApiError, AsyncClient, BatchError, OutcomeUnknownError, PermanentError
from campanile._sender import LONG_POLLS
from campanile._times import seconds
from sdk_support import DROP, Case, problem


def as_repeated(*jobs):
    """Returns the answers that repeats get while these jobs wait."""
    return [{**job, "repeated": True, "state": "pending"} for job in jobs]


class Jobs(Case):
    def setUp(self):
        super().setUp()
        self.client.put_task("job", queue="q")

    def serve(self, handler):
        worker = self.worker(concurrency=16)
        worker.default(handler)
        self.start(worker)

    def payloads(self, jobs):
        return [self.client.get_run(job["run"])["payload"] for job in jobs]

    def count(self):
        return len(list(self.client.paginate(self.client.list_runs, "job", limit=1000)))

    def test_a_job_has_its_own_time_priority_and_labels_and_can_be_rescheduled(self):
        at = (datetime.now(UTC) + timedelta(days=1)).replace(microsecond=123456)
        job = self.client.trigger("job", 1, at=at, priority=7, labels={"order": "8812", "shop": "eu"})
        other = self.client.trigger("job", 2, delay=timedelta(hours=1), labels={"shop": "eu"})
        self.assertEqual(job["due_at"], at.strftime("%Y-%m-%dT%H:%M:%S.123Z"))
        self.assertEqual(self.client.get_run(job["run"])["priority"], 7)
        found = self.client.find_runs(run_label=["order=8812", "shop=eu"])["items"]
        self.assertEqual([run["id"] for run in found], [job["run"]])
        self.serve(lambda job: job.payload)
        self.client.reschedule_run(job["run"], {"delay": timedelta()})
        self.assertEqual(self.client.wait_for_run(job["run"])["output"], 1)
        self.assertRaisesRegex(TimeoutError, "still pending", self.client.wait_for_run, other["run"], 0.01)
        self.assertRaises(ApiError, self.client.trigger, "job", at=at, delay=1)
        self.assertRaisesRegex(TypeError, "dealy", self.client.trigger, "job", dealy=1)

    def test_delayed_jobs_are_rescheduled_and_cancelled(self):
        self.client.put_task("welcome", queue="q")
        self.serve(lambda job: job.payload["to"])
        job = self.client.trigger("welcome", {"to": "ann"}, delay=timedelta(minutes=15), labels={"order": "8812"})
        self.client.reschedule_run(job["run"], {"delay": 0})
        self.assertEqual(self.client.wait_for_run(job["run"], timeout=60)["output"], "ann")
        self.client.trigger_many("welcome", ({"payload": {"to": to}, "delay": "1h", "key": to} for to in "ab"))
        self.client.cancel_matching(task="welcome", delayed=True)
        states = [run["state"] for run in self.client.list_runs("welcome")["items"]]
        self.assertCountEqual(states, ["succeeded", "cancelled", "cancelled"])

    def test_a_repeated_key_says_so_and_warns_if_its_run_has_ended_without_success(self):
        async def trigger_async():
            async with AsyncClient(self.endpoint, **self.options) as client:
                return await client.trigger("job", idempotency_key="k")

        with self.assertNoLogs("campanile"):
            first = self.client.trigger("job", idempotency_key="k")
            second = self.client.trigger("job", idempotency_key="k")
        self.assertNotIn("repeated", first)
        self.assertEqual((second["repeated"], second["state"]), (True, "pending"))
        self.client.cancel_run(first["run"])
        with self.assertLogs("campanile") as logs:
            single = self.client.trigger("job", idempotency_key="k")
            line, _ = self.client.trigger_many("job", [{"key": "k"}, {"key": "new"}])
            answers = [single, line, asyncio.run(trigger_async())]
        self.assertEqual([(answer["repeated"], answer["state"]) for answer in answers], [(True, "cancelled")] * 3)
        self.assertEqual(len(logs.output), 3)
        for warning in logs.output:
            self.assertRegex(warning, f"nothing new will run.*{first['run']}.*idempotency key.*cancelled")

    def test_the_resend_of_a_random_key_is_repeated_without_a_warning(self):
        def rule(path, body, forward):
            status, answer = forward()
            if answer.get("repeated"):
                return status, answer
            self.client.cancel_run(answer["run"])
            return DROP

        with self.assertNoLogs("campanile"):
            job = self.connect(self.proxy(rule)[0]).trigger("job")
        self.assertEqual((job["repeated"], job["state"], self.count()), (True, "cancelled", 1))

    def test_a_queues_pause_stays_until_a_write_names_it(self):
        self.client.put_queue("q", {"paused": True})
        self.assertIs(self.client.put_queue("q", {"concurrency": 2})["paused"], True)
        self.assertIs(self.client.put_queue("q", {"paused": False})["paused"], False)

    def test_a_trigger_can_wait_and_a_repeated_key_gets_the_same_run(self):
        self.serve(lambda job: job.payload * 2)
        options = {"wait": timedelta(minutes=1), "idempotency_key": "k", "idempotency_ttl": timedelta(days=30)}
        first, second = (self.client.trigger("job", 21, **options) for _ in range(2))
        self.assertEqual((first["state"], first["output"]), ("succeeded", 42))
        self.assertEqual(second, {**first, "repeated": True})
        self.assertRaises(ApiError, self.client.trigger, "job", idempotency_ttl=timedelta(days=31))

    def test_many_waiting_callers_hold_up_no_other(self):
        never = self.client.trigger("job", delay="1d")["run"]
        self.serve(lambda job: "done")

        async def main():
            async with AsyncClient(self.endpoint, **self.options) as client:
                waiters = [asyncio.create_task(client.wait_for_run(never)) for _ in range(LONG_POLLS + 1)]
                [job] = await client.trigger_many("job", [{}])
                self.assertEqual((await client.wait_for_run(job["run"]))["output"], "done")
                await client.cancel_matching(task="job")
                return {run["state"] for run in await asyncio.gather(*waiters)}

        self.assertEqual(asyncio.run(main()), {"cancelled"})

    @mock.patch("campanile._jobs.CHUNK_LINES", 3)
    def test_a_batch_goes_in_chunks_and_stores_each_job_once(self):
        faults = [
            lambda forward: forward() and DROP,
            lambda forward: (200, forward()[1][:1]),
            lambda forward: (
                200,
                [*forward()[1][:2], {"line": 3, "status": 503, "error": problem(503, "outcome_unknown")[1]}],
            ),
        ]
        url, requests = self.proxy(lambda path, body, forward: faults.pop(0)(forward) if faults else forward())
        jobs = self.connect(url).trigger_many("job", ({"payload": n % 2} for n in range(7)), idempotency_key="import")
        self.assertEqual([len(body) for _, body in requests], [3, 3, 3, 1, 3, 1])
        self.assertEqual(self.payloads(jobs), [0, 1, 0, 1, 0, 1, 0])
        self.assertEqual(
            self.client.trigger_many("job", [{"payload": n % 2} for n in range(7)], idempotency_key="import"),
            as_repeated(*jobs),
        )
        self.assertEqual(self.count(), 7)
        self.assertEqual(self.client.trigger_many("job", []), [])

    def test_a_repeated_batch_knows_the_jobs_that_have_moved(self):
        first = self.client.trigger_many("job", [{"payload": to} for to in "bcc"], idempotency_key="news")
        with self.assertRaises(BatchError) as caught:
            self.client.trigger_many("job", [{"payload": to} for to in "abccc"], idempotency_key="news")
        error = caught.exception
        self.assertEqual(error.results[1:4], as_repeated(*first))
        self.assertEqual((list(error.errors), error.code), ([0], "idempotency_mismatch"))
        self.assertEqual((self.payloads(error.results[4:]), self.count()), (["c"], 4))

    def test_only_a_callers_key_gives_content_keys(self):
        url, requests = self.proxy()
        client = self.connect(url)
        jobs = [{"payload": {"b": 1, "a": 2}}, {"payload": {"a": 2, "b": 1}}]
        stored = client.trigger_many("job", jobs, idempotency_key="k")
        self.assertEqual(client.trigger_many("job", jobs, idempotency_key="k"), as_repeated(*stored))
        client.trigger_many("job", [{"key": "own"}], idempotency_key="k")
        client.trigger_many("job", jobs)
        prefix, digest = (hashlib.sha256(text).hexdigest()[:32] for text in (b"k", b'{"payload":{"a":2,"b":1}}'))
        keys = [(line["key"], line["content_key"]) for line in requests[0][1]]
        self.assertEqual(keys, [(f"{prefix}-{n}", f"{prefix}-{digest}-{n}") for n in (0, 1)])
        self.assertEqual(["content_key" in body[0] for _, body in requests], [True, True, False, False])

    @mock.patch("campanile._waiting.LONGEST_PAUSE", 0.001)
    def test_a_wait_outlasts_an_outage_and_shortens_its_polls(self):
        run = self.client.trigger("job")["run"]
        self.client.cancel_run(run)
        faults = [(504, b""), DROP, *[(502, b""), problem(503, "no_leader")] * 6]
        url, requests = self.proxy(lambda path, body, forward: faults.pop(0) if faults else forward())
        client = self.connect(url)
        with self.assertLogs("campanile") as logs:
            self.assertEqual(client.wait_for_run(run)["state"], "cancelled")
        first, second, third = (seconds(path.partition("wait=")[2]) for path, _ in requests[:3])
        self.assertTrue(first > second > third, requests)
        self.assertEqual(len(logs.output), 1)
        self.assertRaisesRegex(ApiError, "run_not_found", client.wait_for_run, "r999999999")
        self.assertRaisesRegex(ApiError, "unauthenticated", self.connect(url, token=lambda: "x").wait_for_run, run)
        down, _ = self.proxy(lambda *_: (502, b""))
        self.assertRaisesRegex(TimeoutError, "is unknown", self.connect(down).wait_for_run, run, 0.05)
        self.assertEqual(self.connect([down, url]).wait_for_run(run, 0)["state"], "cancelled")

    @mock.patch("campanile._failover.LONGEST_BACK_OFF", 0.001)
    def test_only_a_timeout_that_was_set_has_more_than_six_back_offs(self):
        refusal = problem(503, "no_leader")
        faults = [refusal] * 20
        url, requests = self.proxy(lambda path, body, forward: faults.pop() if faults else forward())
        self.assertRaises(ApiError, self.connect(url).trigger, "job")
        self.assertEqual(len(requests), 7)
        self.connect(url, timeout=120).trigger("job")
        faults += [(200, [{"line": 1, "status": 503, "error": refusal[1]}])] * 20
        self.assertRaises(BatchError, self.connect(url).trigger_many, "job", [{}])
        self.connect(url, timeout=120).trigger_many("job", [{}])
        self.assertEqual((faults, self.count()), ([], 2))

    def test_a_lines_key_is_the_key_of_a_single_trigger(self):
        [single] = as_repeated(self.client.trigger("job", 1, delay=60, idempotency_key="k"))
        self.assertEqual(self.client.trigger_many("job", [{"payload": 1, "delay": 60, "key": "k"}]), [single])
        self.assertEqual(self.client.trigger_batch("job", [{"payload": 1, "delay": 60, "key": "k"}])[0]["job"], single)

    def test_a_bad_job_fails_alone(self):
        url, _ = self.proxy(lambda path, body, forward: (413, b"too large") if len(str(body)) > 5000 else forward())
        with self.assertRaises(BatchError) as caught:
            self.connect(url).trigger_many(
                "job", [{"payload": 0}, {"priority": 101}, {"payload": "x" * 6000}, {"payload": 3}]
            )
        error = caught.exception
        self.assertEqual((sorted(error.errors), error.retryable, error.results[1:3]), ([1, 2], False, [None, None]))
        self.assertEqual(self.payloads(error.results[::3]), [0, 3])
        self.assertRaisesRegex(TypeError, "index 1", self.client.trigger_many, "job", [{}, {"payload": object()}])
        self.assertRaisesRegex(ApiError, "task_not_found", self.client.trigger_many, "missing", [{}])
        self.assertEqual(self.count(), 2)

    @mock.patch("campanile._jobs.CHUNK_LINES", 2)
    def test_a_batch_that_was_cut_short_can_be_finished_with_its_errors_key(self):
        def rule(path, body, forward):
            return forward() if len(requests) == 1 else (502, forward(), {"retry-after": "3600"})

        url, requests = self.proxy(rule)
        jobs = [{"payload": n} for n in range(5)]
        with self.assertRaises(BatchError) as caught:
            self.connect(url).trigger_many("job", jobs)
        error = caught.exception
        self.assertEqual((sorted(error.errors), error.retryable), ([2, 3, 4], True))
        self.assertIsInstance(error.errors[2], OutcomeUnknownError)
        stored = self.client.trigger_many("job", jobs, idempotency_key=error.idempotency_key)
        self.assertEqual((stored[:2], self.count()), (as_repeated(*error.results[:2]), 5))

    def test_cancelling_by_filter_goes_through_all_pages(self):
        jobs = self.client.trigger_many("job", [{"delay": "1h", "labels": {"shop": "eu"}}] * 1001)
        kept = self.client.trigger("job", delay="1h", labels={"shop": "us"})["run"]
        for dry_run in (True, False):
            runs = self.client.cancel_matching(run_labels={"shop": "eu"}, dry_run=dry_run)
            self.assertCountEqual([run["run"] for run in runs], [job["run"] for job in jobs])
        self.assertEqual([run["id"] for run in self.client.find_runs(delayed=True)["items"]], [kept])

    def test_retrying_by_filter(self):
        self.serve(mock.Mock(side_effect=[PermanentError, "fixed"]))
        since = datetime.now(UTC) - timedelta(hours=1)
        failed = self.ended(self.client.trigger("job")["run"], "failed")["id"]
        [run] = self.client.retry_matching(task="job", states=["failed"], since=since)
        self.assertEqual((run["run"], self.ended(run["retried_as"])["output"]), (failed, "fixed"))
