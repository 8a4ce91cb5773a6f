"""`App`: declaring tasks, enqueueing jobs and getting their results."""

import asyncio
import pickle
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from uuid import UUID, uuid4

import pytest

from campanile import ApiError, App, BatchError, Job, PermanentError, RunFailedError
from campanile.testing import FakeJob, call, call_async
from sdk_support import Case, guide_example


@dataclass
class Booking:
    day: date
    guests: int = 1


class Apps(Case):
    def app(self, endpoints=None, **task_options):
        """Returns an app, and its task that moves a booking by a day."""
        app = App(endpoints or self.endpoint, queue="q", **self.options)
        self.enterContext(app.client)

        @app.task(**task_options)
        def move(booking: Booking, job: Job) -> Booking:
            if not booking.guests:
                raise PermanentError("no guests")
            return Booking(booking.day + timedelta(days=job.attempt), booking.guests)

        return app, move

    def test_the_guides_examples(self):
        (self.directory / "shop.py").write_text(guide_example("app = App("))
        worker = self.spawn(*guide_example("-m campanile worker", language="sh").split()[1:])
        self.output(self.spawn("-c", "from shop import app; app.sync()"))
        self.assertEqual(self.output(self.spawn("-c", guide_example("print(run.result"))), "ann@example.org\n")
        printed = self.output(self.spawn("-c", guide_example("enqueue_many")))
        self.assertEqual(printed, "['ann@example.org', 'bob@example.org']\n")
        self.output(self.spawn("-c", f"from shop import app\n{guide_example('def clean_up')}app.sync()"))
        self.output(self.spawn("-c", guide_example("FakeJob(") + "\ntest_mail()"))
        self.output(self.spawn("-c", guide_example("capture_jobs(") + "\ntest_a_reminder()"))
        worker.terminate()
        self.output(worker)

    @pytest.mark.short
    def test_sync_creates_and_updates_and_a_repeat_changes_nothing(self):
        app, _ = self.app(cron="0 6 * * *", time_zone="Europe/Berlin", labels={"team": "a"})
        self.assertEqual([app.sync(), asyncio.run(app.sync_async())], [{"move": "created"}, {"move": "unchanged"}])
        task = self.client.get_task("move")
        self.assertEqual((task["version"], task["schedules"][0]["cron"], task["labels"]["team"]), (1, "0 6 * * *", "a"))
        self.assertEqual(self.app(queue="other")[0].sync(), {"move": "updated"})
        self.assertEqual(self.client.get_task("move")["target"]["queue"]["name"], "other")

    def test_sync_logs_the_clusters_warnings(self):
        with self.assertLogs("campanile") as logs:
            self.app(on_failure="missing")[0].sync()
        self.assertRegex(logs.output[0], 'the task "move".*missing')

    @pytest.mark.short
    def test_a_job_can_be_awaited_rescheduled_and_cancelled(self):
        app, move = self.app()
        app.sync()
        self.start(app.worker())
        first, second = move.enqueue_many(
            [Booking(date(2030, 1, 1)), Booking(date(2030, 2, 1))], delay=timedelta(days=1)
        )
        self.assertRaises(TimeoutError, first.result, 0)
        first.reschedule(delay=0)
        self.assertEqual(move.run(first.id).result(), Booking(date(2030, 1, 2)))
        second.cancel()
        self.assertRaisesRegex(RunFailedError, "ended as cancelled", second.result)

    @pytest.mark.short
    def test_a_failure_reaches_the_caller_with_its_stack(self):
        app, move = self.app(retry={"max_attempts": 1})
        app.sync()
        self.start(app.worker())
        with self.assertRaises(RunFailedError) as caught:
            move.enqueue(Booking(date(2030, 1, 1), guests=0)).result()
        error = pickle.loads(pickle.dumps(caught.exception))
        self.assertEqual((error.state, error.error), ("failed", "no guests"))
        self.assertIn("in move", error.stack)
        wrong = self.ended(self.client.trigger("move", {"day": 1})["run"], "failed")
        self.assertEqual([attempt["error"] for attempt in wrong["attempts"]], ["payload.day must be date, got 1"])

    def test_a_job_that_ended_without_an_attempt_says_why(self):
        app, move = self.app(dedup={"key": "booking", "ttl": timedelta(days=2)})
        app.sync()
        delayed = move.enqueue(Booking(date(2030, 1, 1)), delay="1d")
        first, second = (move.enqueue(Booking(date(2030, 1, 1))) for _ in range(2))
        self.assertEqual((first.deduplicated, second.deduplicated, second.id), (False, True, first.id))
        self.assertEqual((first.state, second.state), (None, "pending"))
        delayed.reschedule(at=datetime(2020, 1, 1, tzinfo=UTC))
        self.assertRaisesRegex(RunFailedError, f"cancelled: run {first.id} had the same dedup key", delayed.result)

    def test_a_run_says_that_its_key_is_repeated(self):
        app, move = self.app()
        app.sync()
        first = move.enqueue(Booking(date(2030, 1, 1)), idempotency_key="k")
        first.cancel()
        second = move.enqueue(Booking(date(2030, 1, 1)), idempotency_key="k")
        self.assertEqual((first.repeated, second.repeated, second.state, second), (False, True, "cancelled", first))

    def test_a_batch_has_a_key_for_each_payload(self):
        app, move = self.app()
        app.sync()
        bookings = [Booking(date(2030, 1, 1), guests) for guests in (1, 2)]
        single = move.enqueue(bookings[0], idempotency_key="1")
        self.assertEqual(move.enqueue_many(bookings, key=lambda booking: str(booking.guests))[0], single)
        with self.assertRaises(BatchError) as caught:
            move.enqueue_many(bookings, key=lambda booking: "1")
        self.assertEqual(
            (caught.exception.results, caught.exception.errors[1].code), ([single, None], "idempotency_mismatch")
        )
        self.assertRaisesRegex(TypeError, "must be an object", move.enqueue_many, [bookings[0], 5])
        self.assertEqual(len(self.client.list_runs("move")["items"]), 2)

    def test_async_use(self):
        app, move = self.app()

        @app.task(queue="other")
        async def move_twice(booking: Booking) -> date:
            [once] = await move.enqueue_many_async([booking])
            twice = await move.enqueue_async(await once.result_async(), delay="1d")
            await twice.reschedule_async(delay=0)
            return (await twice.result_async()).day

        async def main():
            await app.sync_async()
            worker = app.worker(concurrency=2)
            working = asyncio.create_task(worker.run_async())
            async with app.async_client:
                day = await (await move_twice.enqueue_async(Booking(date(2030, 1, 1)))).result_async()
                cancelled = await (await move.enqueue_async(Booking(day), delay="1d")).cancel_async()
            worker.drain()
            await working
            return day, cancelled["state"]

        self.assertEqual(asyncio.run(main()), (date(2030, 1, 3), "cancelled"))

    def test_middleware_around_each_kind_of_enqueue(self):
        app, move = self.app()
        app.sync()
        seen = []
        labels = {"shop": "eu"}
        booking = Booking(date(2030, 1, 1))

        @app.around_enqueue
        def label(call):
            for index, job in enumerate(call.jobs):
                job["labels"]["n"] = str(index)
            call.traceparent = f"00-{'a' * 32}-{'b' * 16}-01"
            yield
            seen.append((call.task, call.runs))

        async def enqueue():
            async with app.async_client:
                one = await move.enqueue_async(booking, labels=labels)
                return [one], await move.enqueue_many_async([booking], labels=labels)

        calls = [[move.enqueue(booking, labels=labels)], move.enqueue_many([booking] * 2, labels=labels)]
        calls += asyncio.run(enqueue())
        self.assertEqual(seen, [("move", [run.id for run in runs]) for runs in calls])
        self.assertEqual([self.client.get_run(run.id)["labels"]["n"] for runs in calls for run in runs], [*"00100"])
        self.assertEqual(labels, {"shop": "eu"})
        claimed = self.client.claim({"worker": "w", "queues": ["q"], "max": 5})["runs"]
        self.assertEqual([run["traceparent"][3:35] for run in claimed], ["a" * 32] * 5)

    def test_middleware_can_refuse_a_job_but_not_hide_an_error(self):
        app, move = self.app()
        app.around_enqueue(lambda call: suppress(Exception))
        app.around_job(lambda job: suppress(Exception))
        booking = Booking(date(2030, 1, 1), guests=0)
        self.assertRaisesRegex(PermanentError, "no guests", call, move, booking)
        self.assertRaisesRegex(ApiError, "task_not_found", move.enqueue, booking)
        app.sync()
        app.around_enqueue(lambda call: 1 / 0)
        self.assertRaises(ZeroDivisionError, move.enqueue_many, [booking])
        self.assertEqual(self.client.list_runs("move")["items"], [])
        self.assertRaisesRegex(TypeError, "plain function", app.around_enqueue, asyncio.sleep)

    def test_the_guides_middleware(self):
        app, _ = self.app()
        exec(guide_example("def pass_tenant"), names := {"app": app})
        who = app.task("who")(lambda: names["tenant"].get())
        self.assertEqual(call(who, job=FakeJob(labels={"tenant": "a"})), "a")
        self.assertEqual(asyncio.run(call_async(who, job=FakeJob(labels={"tenant": "b"}))), "b")
        app.sync()
        self.start(app.worker())
        names["tenant"].set("c")
        self.assertEqual(who.enqueue().result(), "c")

    def test_fair_key_is_short_for_that_of_the_queue(self):
        key = "{{ payload.day }}"
        app, _ = self.app(fair_key=key)
        app.task("other", queue="other", fair_key=key)(lambda: None)
        app.task("labelled", target={"queue": {"name": "q", "labels": {"gpu": "1"}}}, fair_key=key)(lambda: None)
        app.sync()
        queues = [self.client.get_task(name)["target"]["queue"] for name in ("move", "other", "labelled")]
        self.assertEqual(
            [(queue["name"], queue["fair_key"]) for queue in queues], [("q", key), ("other", key), ("q", key)]
        )
        self.assertEqual(queues[2]["labels"], {"gpu": "1"})
        self.assertRaisesRegex(
            ValueError, "needs a queue", self.client.put_task, "hook", url=self.endpoint, fair_key=key
        )

    def test_a_prepared_job_is_checked_at_once_and_stored_once(self):
        app, move = self.app()
        app.sync()
        self.assertRaises(TypeError, move.prepare, 5)
        self.assertRaisesRegex(TypeError, "dealy", move.prepare, booking := Booking(date(2030, 1, 1)), dealy=1)
        enqueue = move.prepare(booking, delay=60, idempotency_ttl=timedelta(hours=1))
        booking.guests = 9
        self.assertEqual(self.client.list_runs("move")["items"], [])
        self.assertEqual(enqueue(), run := enqueue())
        self.assertEqual(self.client.get_run(run.id)["payload"]["guests"], 1)

    def test_changing_options_and_middleware_double_no_job(self):
        app, move = self.app()
        app.sync()

        @app.around_enqueue
        def stamp(call):
            for job in call.jobs:
                job["labels"] = {"request": uuid4().hex}
                job["payload"]["request"] = uuid4().hex
            yield

        bookings = [Booking(date(2030, 1, 1), guests) for guests in (1, 2)]
        first = move.enqueue_many(bookings, idempotency_key="k", delay=60)
        self.assertEqual(move.enqueue_many(bookings[::-1], idempotency_key="k", delay=61), first[::-1])
        enqueue = move.prepare(bookings[0])
        self.assertEqual(enqueue(), enqueue())

    def test_likely_mistakes_work_or_warn(self):
        app, move = self.app(cron="@yearly")
        bare = app.task("bare", cron="@yearly", queue="other")(lambda to: to)
        app.task("fine", cron="@yearly")(lambda to=1: to)
        with self.assertLogs("campanile") as logs:
            app.sync()
            bare.enqueue_many("ab")
            bare.enqueue_many({"to": 1})
            for options in ({}, {"weights": {}}, {"queues": app.queues}):
                app.worker(**options)
        expected = ["'move'.*schedule", "'bare'.*schedule", "each character", "each key", "preference.*q, other"]
        for line, pattern in zip(logs.output, expected, strict=True):
            self.assertRegex(line, pattern)
        for key in (UUID(int=1), 0):
            self.assertEqual(bare.enqueue(1, idempotency_key=key), bare.enqueue(1, idempotency_key=str(key)))
            self.assertEqual(*(bare.enqueue_many([1], idempotency_key=one) for one in (key, str(key))))
        self.assertRaisesRegex(TypeError, "key must be text", bare.enqueue, 1, idempotency_key=object())
        booking = Booking(date(2030, 1, 1))
        self.assertEqual((bare(to=5), move(booking).day.day, move(booking, FakeJob(attempt=2)).day.day), (5, 2, 3))

    def test_invalid_declarations(self):
        app, move = self.app()
        self.assertRaisesRegex(TypeError, "parentheses", app.task, print)
        self.assertRaisesRegex(TypeError, "no option 'delay'", app.task, delay="1h")
        self.assertRaisesRegex(ValueError, "must be a queue", app.task, target={"exec": {"argv": ["true"]}})
        self.assertRaisesRegex(ValueError, "twice", app.task(), move.function)
        self.assertRaisesRegex(ValueError, "'move' .* twice", app.task("b", former_names=["move"]), move.function)
        self.assertRaisesRegex(TypeError, "list of names", app.task, former_names="old")
        for name in ("", "a b", "a" * 64, 1):
            self.assertRaisesRegex(ValueError, "app's name", App, self.endpoint, name=name, queue="q")
