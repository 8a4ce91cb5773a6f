"""What is particular to this SDK in claiming ahead: its arithmetic, its threads, and a blocked event loop."""

import asyncio
import threading
import unittest
from contextvars import ContextVar
from unittest import mock

from campanile._ahead import Slots
from campanile._turns import Turns
from sdk_support import DROP, Case, wait
from support.harness import DEADLINE_SECONDS, wait_for

UNDER_GEVENT = """
from gevent import monkey
monkey.patch_all()
import threading, time, campanile, campanile._ahead as ahead
ahead.Slots.target = lambda _: 8
ahead.LONGEST_WAIT = 60
worker = campanile.Worker(queues=["q"])
local = threading.local()

@worker.default
def handle(job):
    time.sleep(0)
    print(job.payload, vars(local))
    local.payload = job.payload
    if job.payload == 11:
        worker.drain()

worker.run()
"""


def declined(requests):
    items = [item for _, body in requests for item in body.get("completions", body.get("runs", ()))]
    return {item["run"] for item in items if item.get("result") == "decline"}


class Target(unittest.TestCase):
    def setUp(self):
        self.clock = self.enterContext(mock.patch("campanile._ahead.time")).monotonic
        self.clock.return_value = 0

    def measured(self, size, job, claim):
        slots = Slots(lambda: size, lambda: True)
        attempt = mock.Mock()
        slots.note_claim(claim)
        self.assertEqual(slots.target(), 0)
        self.clock.return_value = 0
        slots.add([(attempt, print)])
        self.clock.return_value = job
        slots.release(attempt)
        return slots

    def test_the_target_covers_two_claims_within_its_limits(self):
        cases = [(4, 0.001, 0.003), (4, 0.0, 0.003), (4, 0.015, 1), (200, 0.001, 0.003), (4, 0.051, 0.003)]
        self.assertEqual([self.measured(*case).target() for case in cases], [24, 128, 14, 128, 0])

    def test_a_claim_fills_the_slots_first(self):
        slots = self.measured(4, 0.001, 0.003)
        self.assertEqual([slots.room(held) for held in (0, 3, 10, 40)], [(4, 24), (1, 24), (0, 18), (0, 0)])

    def test_a_run_that_has_waited_too_long_does_not_start_although_nobody_has_declined_it_yet(self):
        slots = self.measured(1, 0.001, 0.003)
        running = mock.Mock()
        late = mock.Mock()
        self.assertEqual(slots.add([(running, print), (late, print)]), [(running, print)])
        self.clock.return_value = 0.11
        self.assertEqual((slots.release(running), slots.remove_declined()), ([], [late]))


def test_claims_that_alternate_in_size_starve_no_queue():
    turns = Turns(["a", "b"], {})
    claimed = {"a": 0, "b": 0}
    for runs in [1, 99] * 50:
        claimed[turns.order()[0]] += runs
        turns.charge(runs)
    assert abs(claimed["a"] - claimed["b"]) <= 99


class Workers(Case):
    def setUp(self):
        super().setUp()
        # However slow the machine is, the second claim gets runs ahead.
        self.enterContext(mock.patch.object(Slots, "target", lambda _: 8))
        self.client.put_task("job", queue="q")

    def enqueue(self, count):
        return [job["run"] for job in self.client.trigger_many("job", [{"payload": n} for n in range(count)])]

    def serve(self, handler, url=None, **options):
        worker = self.worker(url, **options)
        worker.default(handler)
        self.start(worker)
        return worker

    def test_runs_that_wait_behind_a_blocked_event_loop_go_to_another_worker_and_never_start_here(self):
        started = []

        async def block(job):
            started.append(job.payload)
            if job.payload == 1:
                wait(proceed)

        proceed = threading.Event()
        runs = self.enqueue(6)
        url, requests = self.proxy()
        self.serve(block, url)
        self.addCleanup(proceed.set)
        wait_for("the declines", lambda: declined(requests) == set(runs[2:]))
        other = self.serve(lambda job: job.attempt, concurrency=4)
        self.assertEqual([self.ended(run)["output"] for run in runs[2:]], [1] * 4)
        other.drain()
        proceed.set()
        self.ended(runs[1])
        self.assertEqual(started, [0, 1])

    @mock.patch("campanile._ahead.LONGEST_WAIT", DEADLINE_SECONDS)
    def test_plain_and_async_handlers_pass_one_slot_on_in_order_and_share_no_context(self):
        events = []
        seen = ContextVar("seen", default=None)

        def plain(job):
            events.extend([("start", job.payload, seen.get()), ("end", job.payload)])
            seen.set(job.payload)

        async def concurrent(job):
            events.append(("start", job.payload, seen.get()))
            seen.set(job.payload)
            await asyncio.sleep(0)
            events.append(("end", job.payload))

        self.client.put_task("other", queue="q")
        runs = [self.client.trigger("job" if n % 4 < 2 else "other", n)["run"] for n in range(20)]
        url, requests = self.proxy()
        worker = self.worker(url)
        worker.task("job")(plain)
        worker.task("other")(concurrent)
        self.start(worker)
        self.assertEqual([self.ended(run)["attempt"] for run in runs], [1] * 20)
        self.assertEqual(events, [event for n in range(20) for event in (("start", n, None), ("end", n))])
        self.assertEqual(next(body["ahead"] for _, body in requests if "confirm" in body), 8)

    def test_under_gevent_each_waiting_run_gets_a_new_greenlet(self):
        self.enqueue(12)
        printed = self.output(self.spawn("-c", UNDER_GEVENT))
        self.assertEqual(printed.splitlines(), [f"{n} {{}}" for n in range(12)])

    def test_the_runs_of_a_lost_claim_are_recovered_and_declined_while_no_slot_is_free(self):
        def lose(path, body, forward):
            status, answer = forward()
            if body.get("max") == 0 and answer["runs"] and not lost:
                lost.extend(run["run"] for run in answer["runs"])
                return DROP
            return status, answer

        lost = []
        proceed = threading.Event()
        self.enqueue(14)
        url, requests = self.proxy(lose)
        self.serve(lambda job: job.payload < 2 or wait(proceed), url, lease=60)
        self.addCleanup(proceed.set)
        wait_for("the declines", lambda: lost and declined(requests).issuperset(lost))
        proceed.set()
        self.assertEqual({self.ended(run)["attempt"] for run in lost}, {1})
