"""Concurrent triggers share requests, and each keeps its own key, answer, error and cancellation."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from campanile import ApiError, AsyncClient, OutcomeUnknownError, trace_context
from campanile._sharing import IN_FLIGHT
from sdk_support import DROP, Case, problem, wait
from support.harness import DEADLINE_SECONDS, wait_for


def batches(requests):
    return [[line.get("payload") for line in body] for path, body in requests if path.endswith(":batch")]


def for_batches(rule):
    return lambda path, body, forward: rule(forward) if path.endswith(":batch") else forward()


class Sharing(Case):
    def setUp(self):
        super().setUp()
        self.client.put_task("job", queue="q")

    def with_client(self, endpoints, main, **options):
        async def run():
            async with AsyncClient(endpoints, **{**self.options, **options}) as client:
                return await main(client)

        return asyncio.run(run())

    def gather(self, endpoints, *jobs, **options):
        """Triggers at once. The first job finds no request in flight, and goes alone."""

        async def main(client):
            calls = (client.trigger("job", **(job if isinstance(job, dict) else {"payload": job})) for job in jobs)
            return await asyncio.gather(*calls, return_exceptions=True)

        return self.with_client(endpoints, main, **options)

    def payloads(self, answers):
        return [self.client.get_run(answer["run"]).get("payload") for answer in answers]

    def stored(self):
        return sorted(self.payloads({"run": run["id"]} for run in self.client.list_runs("job")["items"]))

    def test_a_shared_job_is_the_same_as_a_single_one(self):
        url, requests = self.proxy()
        keyed = {"payload": "ü\n", "delay": 3600, "priority": 5, "labels": {"a": "b"}, "idempotency_key": 'k"1'}
        answers = self.gather(url, 0, keyed, {}, keyed)
        self.assertEqual((batches(requests), len(requests)), ([["ü\n", None, "ü\n"]], 2))
        self.assertEqual(self.payloads(answers), [0, "ü\n", None, "ü\n"])
        repeat = self.client.trigger("job", **keyed)
        self.assertEqual([{**answer, "repeated": True, "state": "pending"} for answer in answers[1::2]], [repeat] * 2)
        self.assertCountEqual([answer.get("repeated") for answer in answers[1::2]], [None, True])

    @mock.patch("campanile._sharing.GROUP_JOBS", 3)
    @mock.patch.multiple("campanile._sender", PATIENCE=DEADLINE_SECONDS, ABANDON_AFTER=DEADLINE_SECONDS)
    def test_threads_gather_while_requests_are_in_flight(self):
        def rule(path, body, forward):
            shared.set() if path.endswith(":batch") else wait(shared)
            return forward()

        (url, requests) = self.proxy(rule)
        shared = self.gate()
        client = self.connect(url)
        calls = []
        with ThreadPoolExecutor(IN_FLIGHT + 4) as threads:
            for n in range(IN_FLIGHT + 4):
                calls.append(threads.submit(client.trigger, "job", n))
                wait_for("the request", lambda n=n: n >= IN_FLIGHT or len(requests) > n)
        self.assertEqual(self.payloads(call.result() for call in calls), list(range(IN_FLIGHT + 4)))
        self.assertEqual(list(map(len, batches(requests))), [3])

    def test_a_trigger_does_not_wait_for_requests_that_hang(self):
        resume = self.gate()
        url, requests = self.proxy(lambda path, body, forward: (body["payload"] or resume.wait()) and forward())
        client = self.connect(url)
        with ThreadPoolExecutor(IN_FLIGHT) as threads:
            for n in range(IN_FLIGHT):
                threads.submit(client.trigger, "job", 0)
                wait_for("the request", lambda n=n: len(requests) > n)
            client.trigger("job", 1)
            self.assertEqual(self.stored(), [1])
            resume.set()

    def test_only_calls_that_agree_in_their_headers_share_a_request(self):
        url, requests = self.proxy()

        async def main(client):
            async def trigger(payload, trace=None, **options):
                with trace_context(trace):
                    return await client.trigger("job", payload, **options)

            kinds = {
                "plain": {},
                "ttl": {"idempotency_ttl": 3600},
                "trace": {"trace": f"00-{'1' * 32}-{'2' * 16}-01"},
                "wait": {"wait": "1ms"},
                "spaces": {"idempotency_key": " k "},
            }
            await asyncio.gather(*(trigger(kind, **options) for _ in range(3) for kind, options in kinds.items()))

        self.with_client(url, main)
        self.assertCountEqual(batches(requests), [[kind] * 2 for kind in ("plain", "ttl", "trace")])

    def test_a_bad_or_huge_job_fails_alone(self):
        bad = [{"priority": 101, "idempotency_key": "k"}, "x" * 600_000, "x" * 2_000_000, {"idempotency_key": "a\nb"}]
        answers = self.gather(self.endpoint, 0, 1, *bad, 2)
        self.assertEqual(list(map(type, answers[2:-1])), [ApiError, ApiError, ApiError, ValueError])
        self.assertEqual((answers[2].idempotency_key, self.stored()), ("k", [0, 1, 2]))

    @mock.patch("campanile._sharing.GROUP_BYTES", 2500)
    def test_a_request_has_a_limited_size(self):
        url, requests = self.proxy()
        self.gather(url, *["x" * 1000] * 5)
        self.assertEqual(list(map(len, batches(requests))), [2, 2])

    def test_a_shared_request_with_an_incomplete_answer_stores_each_job_once(self):
        unknown = {"line": 2, "status": 503, "error": problem(503, "outcome_unknown")[1]}
        rules = [
            lambda forward: (200, forward()[1][:1]),
            lambda forward: (200, [forward()[1][0], unknown]),
        ]
        for index, rule in enumerate(rules):
            url, requests = self.proxy(for_batches(rule))
            payloads = [3 * index + n for n in range(3)]
            self.assertEqual(self.payloads(self.gather(url, *payloads)), payloads)
            self.assertEqual(batches(requests), [payloads[1:]])
        self.assertEqual(self.stored(), list(range(3 * len(rules))))

    def test_each_call_that_gives_up_has_its_own_key(self):
        url, _ = self.proxy(for_batches(lambda forward: (502, forward(), {"retry-after": "3600"})))
        _, *errors = self.gather(url, 0, 1, 2)
        for payload, error in enumerate(errors, 1):
            self.assertIsInstance(error, OutcomeUnknownError)
            self.client.trigger("job", payload, idempotency_key=error.idempotency_key)
        self.assertEqual(self.stored(), [0, 1, 2])

    def test_the_calls_of_a_shared_request_obey_an_overloaded_node(self):
        url, requests = self.proxy(for_batches(lambda _: (*problem(429, "overloaded"), {"retry-after": "5"})))
        _, *errors = self.gather(url, 0, 1, 2, timeout=5)
        self.assertEqual(([error.code for error in errors], len(requests)), (["overloaded"] * 2, 2))

    def test_a_shared_request_times_out(self):
        resume = self.gate()
        url, _ = self.proxy(lambda *_: resume.wait() and DROP)
        self.assertEqual(list(map(type, self.gather(url, 0, 1, 2, timeout=1))), [OutcomeUnknownError] * 3)

    def test_a_rejected_token_is_read_again(self):
        tokens = iter(["cmp_wrong"])
        self.gather(self.endpoint, 0, 1, 2, token=lambda: next(tokens, self.node.token))
        self.assertEqual(self.stored(), [0, 1, 2])

    @mock.patch("campanile._sender.REQUESTS", 1)
    def cancel_while_waiting_for_a_slot(self, name, cancelled):
        """Job 0 holds the only slot, and jobs 1 to 3 are a group. Returns the others' outcomes, and the batches."""
        arrived = self.gate()
        resume = self.gate()

        def rule(path, body, forward):
            arrived.set()
            wait(resume)
            return forward()

        async def main(client):
            calls = [asyncio.create_task(client.trigger(name, n)) for n in range(4)]
            await asyncio.to_thread(wait, arrived)
            calls.pop(cancelled).cancel()
            resume.set()
            return await asyncio.gather(*calls, return_exceptions=True)

        url, requests = self.proxy(rule)
        return self.with_client(url, main), batches(requests)

    def test_a_call_that_is_cancelled_while_its_group_waits_for_a_slot_is_not_sent(self):
        answers, sent = self.cancel_while_waiting_for_a_slot("job", 2)
        self.assertEqual((self.payloads(answers), sent, self.stored()), ([0, 1, 3], [[1, 3]], [0, 1, 3]))

    def test_a_shared_request_that_was_never_sent_leaves_refusals_definite(self):
        errors, sent = self.cancel_while_waiting_for_a_slot("missing", 1)
        self.assertEqual(([(type(one), one.code) for one in errors], sent), ([(ApiError, "task_not_found")] * 3, []))

    def test_a_shared_request_that_was_abandoned_leaves_the_outcome_unknown(self):
        arrived = self.gate()
        resume = self.gate()
        url, _ = self.proxy(for_batches(lambda _: arrived.set() or (resume.wait() and DROP)))

        async def main(client):
            calls = [asyncio.create_task(client.trigger("missing", n)) for n in range(3)]
            await asyncio.to_thread(wait, arrived)
            calls.pop(1).cancel()
            return await asyncio.gather(*calls, return_exceptions=True)

        self.assertEqual(list(map(type, self.with_client(url, main))), [ApiError, OutcomeUnknownError])

    def test_a_call_that_is_cancelled_before_the_request_is_not_sent(self):
        async def main(client):
            for start, cancelled in ((0, 1), (4, 2)):
                calls = [asyncio.create_task(client.trigger("job", start + n)) for n in range(4)]
                await asyncio.sleep(0)
                calls.pop(cancelled).cancel()
                await asyncio.gather(*calls)

        self.with_client(self.endpoint, main)
        self.assertEqual(self.stored(), [0, 2, 3, 4, 5, 7])

    def test_a_call_that_is_cancelled_during_the_request_leaves_the_others_their_answers(self):
        for start, cancelled in ((0, 1), (4, 2)):
            stored = threading.Event()
            resume = self.gate()

            def rule(forward, stored=stored, resume=resume):
                reply = forward()
                stored.set()
                wait(resume)
                return reply

            async def main(client, start=start, cancelled=cancelled, stored=stored, resume=resume):
                calls = {n: asyncio.create_task(client.trigger("job", n)) for n in range(start, start + 4)}
                await asyncio.to_thread(wait, stored)
                calls.pop(start + cancelled).cancel()
                resume.set()
                self.assertEqual(self.payloads(await asyncio.gather(*calls.values())), list(calls))

            self.with_client(self.proxy(for_batches(rule))[0], main)
        self.assertEqual(self.stored(), list(range(8)))
