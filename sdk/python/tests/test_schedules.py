"""Schedules that a program creates for its customers."""

import asyncio
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from campanile import ApiError, App, Job, PermanentError
from sdk_support import DROP, Case, guide_example, wait
from support.harness import DEADLINE_SECONDS, wait_for

EACH_SECOND = "* * * * * *"
ZONES = [
    "UTC",
    "Europe/Berlin",
    "America/New_York",
    "America/Sao_Paulo",
    "Asia/Kolkata",
    "Asia/Kathmandu",
    "Pacific/Auckland",
]


@dataclass
class Report:
    customer: str


class Schedules(Case):
    def app(self, endpoint=None, name="report", **options):
        """Returns an app, and its task that records each call in `self.calls`."""
        app = App(endpoint or self.endpoint, name="shop", queue="q", **self.options)
        self.enterContext(app.client)
        self.calls = []

        @app.task(name, **options)
        def report(payload: Report, job: Job) -> None:
            self.calls.append((payload.customer, job))

        app.sync()
        return app, report

    def test_storing_listing_and_removing(self):
        _, report = self.app()
        report.schedule("acme", Report("old"), cron="0 8 * * *")
        report.schedule("acme", Report("Acme"), cron="0 9 1 1 *", time_zone="Asia/Tokyo")
        asyncio.run(report.schedule_async(7, Report("Seven"), cron="0 0 1 1 *"))
        self.client.put_task("report/schedules/other", queue="q", cron="@yearly")
        seven, acme = report.schedules()
        self.assertEqual(
            (acme.id, acme.cron, acme.time_zone, acme.payload), ("acme", "0 9 1 1 *", "Asia/Tokyo", Report("Acme"))
        )
        self.assertEqual((seven.id, seven.time_zone, f"{acme.next_at:%m-%d %H:%M%z}"), ("7", "UTC", "01-01 00:00+0000"))
        self.assertEqual([report.unschedule(id) for id in ("acme", "acme", "other")], [True, False, False])
        self.assertEqual(asyncio.run(report.schedules_async()), [seven])
        self.assertTrue(asyncio.run(report.unschedule_async(7)))
        report.schedule("acme", Report("again"), cron="@yearly")
        self.assertEqual([schedule.payload for schedule in report.schedules()], [Report("again")])

    def test_another_app_cannot_remove_a_schedule(self):
        _, report = self.app()
        report.schedule("acme", Report("Acme"), cron="@yearly")
        labels = self.client.get_task("report/schedules/acme")["labels"]
        self.assertEqual(labels, {"campanile/schedule-of": "report", "campanile/schedule-app": "shop"})
        for name in ("blog", None):
            other = App(self.endpoint, name=name, queue="q", **self.options)
            self.enterContext(other.client)
            namesake = other.task("report")(lambda: None)
            self.assertRaisesRegex(ValueError, "belongs to the app 'shop'", namesake.unschedule, "acme")
        self.assertTrue(report.unschedule("acme"))

    def test_bad_input_stores_nothing(self):
        endpoint, requests = self.proxy()
        _, report = self.app(endpoint)
        requests.clear()
        for id in ("", "a/b", "a b", "é", None, "x" * 184):
            self.assertRaisesRegex(
                ValueError, "a schedule's id|200 bytes", report.schedule, id, Report(""), cron="@daily"
            )
            self.assertRaises(ValueError, report.unschedule, id)
        self.assertRaisesRegex(TypeError, "payload", report.schedule, "a", 5, cron="@daily")
        self.assertRaisesRegex(TypeError, "'delay'", report.schedule, "a", Report(""), cron="@daily", delay=1)
        self.assertEqual(requests, [])
        self.assertRaises(ApiError, report.schedule, "a", Report(""), cron="61 * * * *")
        self.assertRaises(ApiError, report.schedule, "a", Report(""), cron="@daily", time_zone="Mars/Olympus")
        self.assertEqual(report.schedules(), [])

    def test_the_tasks_handler_policies_and_middleware_apply(self):
        app, _ = self.app()
        exec(guide_example("def pass_tenant"), guide := {"app": app})

        @app.task(retry={"max_attempts": 2, "initial": "10ms"}, catch_up={"policy": "fire_all"})
        def flaky(payload: Report, job: Job) -> list[str]:
            if job.attempt == 1:
                raise OSError("not yet")
            return [payload.customer, guide["tenant"].get(), job.labels["plan"]]

        own = app.task("own", payload="the task's")(lambda payload: payload)
        app.sync()
        text = "{{ payload.id }} ${ HOME } {{ secrets.key }} 1 + 1"
        guide["tenant"].set("acme")
        flaky.schedule("acme", Report(text), cron=EACH_SECOND, labels={"plan": "pro"})
        own.schedule("acme", cron=EACH_SECOND)
        self.start(app.worker())
        for task, output in ((flaky, [text, "acme", "pro"]), (own, "the task's")):
            run = wait_for("a run", lambda task=task: self.client.list_runs(task.name)["items"])[-1]
            self.assertEqual(self.ended(run["id"])["output"], output)
            catch_up = self.client.get_task(f"{task.name}/schedules/acme")["catch_up"]
            self.assertEqual(catch_up, self.client.get_task(task.name)["catch_up"])
            self.assertTrue(task.unschedule("acme"))

    def test_a_replacement_repeats_and_loses_no_occurrence(self):
        app, report = self.app(catch_up={"policy": "fire_all"})
        self.start(app.worker())
        for number in range(3):
            report.schedule("acme", Report(str(number)), cron=EACH_SECOND)
            wait_for("its run", lambda number=number: str(number) in dict(self.calls))
        report.unschedule("acme")
        runs = list(self.client.paginate(self.client.find_runs, task="report/schedules/acme"))
        for run in runs:
            self.ended(run["id"])
        times = sorted(datetime.fromisoformat(job.scheduled_at) for _, job in self.calls)
        self.assertEqual(times, [times[0] + timedelta(seconds=number) for number in range(len(runs))])

    def test_a_removal_and_an_erasure_leave_no_payload_even_after_a_failure(self):
        app, _ = self.app()

        @app.task()
        def mail(address: str) -> None:
            raise PermanentError("no such mailbox")

        app.sync()
        self.start(app.worker())
        name = "mail/schedules/acme"
        mail.schedule("acme", "dan@example.com", cron=EACH_SECOND, labels={"customer": "acme"})
        wait_for("a failure", lambda: self.client.list_runs(name, state="failed")["items"])
        self.assertTrue(mail.unschedule("acme"))
        self.assertEqual(self.client.erase({"customer": "acme"})["remaining"], [])

        runs = [self.client.get_run(run["id"]) for run in self.client.paginate(self.client.find_runs)]
        self.assertNotIn("dan@", str([runs, self.client.get_task(name), self.client.list_versions(name)]))
        self.assertRaises(ApiError, self.client.get_version, name, 1)

    def test_a_removal_lets_runs_finish_even_after_a_failure_or_a_lost_answer(self):
        lost = []

        def rule(path, body, forward):
            answer = forward()
            if isinstance(answer[1], dict) and answer[1].get("change") == "deleted" and not lost:
                lost.append(path)
                return DROP
            return answer

        app, report = self.app(self.proxy(rule)[0])
        started = []

        @app.task()
        def slow(job: Job) -> None:
            started.append(job.run_id)
            if len(started) == 1:
                raise PermanentError("the first one fails")
            wait(finish)

        app.sync()
        self.start(app.worker())
        finish = self.gate()
        slow.schedule("acme", cron=EACH_SECOND)
        wait_for("a failure", lambda: self.client.list_runs("slow/schedules/acme", state="failed")["items"])
        wait_for("a second run", lambda: len(started) == 2)
        self.assertEqual([slow.unschedule("acme"), slow.unschedule("acme"), slow.schedules()], [True, False, []])
        self.assertEqual([task for task in self.client.list_tasks(prefix="slow/")["items"] if task.get("next")], [])
        finish.set()
        self.ended(started[1])
        slow.schedule("acme", cron="@yearly")
        self.assertEqual([schedule.cron for schedule in slow.schedules()], ["@yearly"])

        report.schedule("acme", Report("Acme"), cron="@yearly")
        self.assertEqual([report.unschedule("acme"), len(lost), report.schedules()], [True, 1, []])

    def test_deploys_keep_schedules_and_their_task(self):
        _, report = self.app()
        report.schedule("acme", Report("Acme"), cron="@yearly")
        without, _ = self.app(name="other")
        with self.assertLogs("campanile") as logs:
            without.sync(removed="prune")
        self.assertIn('triggered by the task "report/schedules/acme"', logs.output[0])

        app, renamed = self.app(name="summary", former_names=["report"])
        app.sync(removed="prune")
        self.assertEqual([schedule.id for schedule in renamed.schedules()], ["acme"])
        renamed.schedule("acme", Report("Acme"), cron=EACH_SECOND)
        self.assertEqual([schedule.cron for schedule in renamed.schedules()], [EACH_SECOND])
        self.start(app.worker())
        self.assertEqual(wait_for("a run", lambda: self.calls)[0][1].task, "summary")
        self.assertEqual([renamed.unschedule("acme"), renamed.schedules()], [True, []])

    def test_the_guides_example(self):
        (self.directory / "shop.py").write_text(guide_example("app = App("))
        printed = self.output(self.spawn("-c", "from shop import app\n" + guide_example(".unschedule(")))
        self.assertEqual(printed, "acme 0 8 * * mon Asia/Tokyo\n")

    def check_customers(self, count, lead):
        """Each customer has two occurrences, written in the local time of its zone.

        If the machine is too slow to store all schedules within `lead` seconds, it starts again with twice the time.
        """
        app, report = self.app(catch_up={"policy": "fire_all"}, fair_key="{{ payload.customer }}")
        while True:
            first = (datetime.now(UTC) + timedelta(seconds=lead)).replace(microsecond=0)
            first += timedelta(seconds=first.second == 59)

            def schedule(customer, first=first, lead=lead):
                zone = ZONES[customer % len(ZONES)]
                local = first.astimezone(ZoneInfo(zone))
                cron = f"{local.second},{local.second + 1} {local.minute} {local.hour} {local.day} {local.month} *"
                report.schedule(customer, Report(f"{lead}-{customer}"), cron=cron, time_zone=zone)

            with ThreadPoolExecutor(8) as threads:
                list(threads.map(schedule, range(count)))
            if datetime.now(UTC) < first:
                break
            lead *= 2
        app.sync(removed="prune")
        self.start(app.worker(concurrency=8))
        customers = {f"{lead}-{customer}" for customer in range(count)}
        expected = Counter((customer, first + timedelta(seconds=second)) for customer in customers for second in (0, 1))

        def calls():
            return [(customer, job) for customer, job in self.calls if customer in customers]

        wait_for("all runs", lambda: len(calls()) >= len(expected), lead + DEADLINE_SECONDS + count / 10)
        for state in ("pending", "running"):
            wait_for("the runs' ends", lambda state=state: not self.client.find_runs(state=state, limit=1)["items"])
        self.assertEqual(Counter((name, datetime.fromisoformat(job.scheduled_at)) for name, job in calls()), expected)
        self.assertEqual(Counter(one.time_zone for one in report.schedules()), Counter((ZONES * count)[:count]))

    def test_customers_in_seven_zones_get_each_occurrence_once(self):
        self.check_customers(35, lead=3)

    @pytest.mark.long
    @pytest.mark.slow
    def test_5000_customers_in_seven_zones_get_each_occurrence_once(self):
        self.check_customers(5000, lead=60)
