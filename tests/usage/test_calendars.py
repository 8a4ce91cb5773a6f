"""Calendars limit and shift schedules, and come from flags or iCalendar files."""

import json
from datetime import UTC, datetime, timedelta, timezone

import pytest

from support.case import Case, warnings
from support.harness import BINARY, DEFAULT, run, wait_for
from support.workflows import WorkflowCase

DAY = timedelta(days=1)


def ical(*events):
    """Returns a file as Outlook saves it. Each event is a text with a bar between its lines."""
    lines = [line for event in events for line in ("BEGIN:VEVENT", *event.split("|"), "END:VEVENT")]
    return "\ufeff" + "\r\n".join(["BEGIN:VCALENDAR", *lines, "END:VCALENDAR", ""])


class Calendars(Case):
    def setUp(self):
        super().setUp()
        self.start()

    def task(self, name):
        return self.node.get(f"{DEFAULT}/tasks/{name}")

    def from_ical(self, *events, flag="--ical", extra=()):
        self.cli("calendar", "put", "c", flag, "-", *extra, stdin=ical(*events))
        return json.loads(self.cli("calendar", "get", "c", "--json"))

    @pytest.mark.short
    def test_an_excluded_occurrence_is_in_the_ledger(self):
        self.cli("calendar", "put", "freeze", "--window", f"2000-01-01T00:00:00Z/{tomorrow()}T23:00:00Z")
        self.cli("task", "create", "a", "--every", "200ms", "--except-in", "freeze", "--queue", "q")
        entries = wait_for("a decision", lambda: self.node.items(f"{DEFAULT}/tasks/a/ledger"))
        self.assertEqual({(entry["kind"], entry["reason"]) for entry in entries}, {("skipped", "calendar")})
        self.assertEqual(self.runs("a"), [])
        self.cli("calendar", "put", "freeze", "--window", "2000-01-01T00:00:00Z/2000-01-02T00:00:00Z")
        wait_for("a run after the window", lambda: self.runs("a"))

    def test_a_changed_calendar_rearms_a_shifted_task(self):
        now = datetime.now(UTC)
        later = now + timedelta(days=3)
        soon = (now + timedelta(seconds=4)).replace(microsecond=0)
        cron = f"{soon.second} {soon.minute} {soon.hour} {later.day} {later.month} *"
        self.cli("calendar", "put", "off", "--dates", "2000-01-01")
        self.cli("task", "create", "a", "--cron", cron, "--except-in", "off", "--shift", "previous", "--queue", "q")
        self.cli("calendar", "put", "off", "--dates", f"{soon.date() + timedelta(days=1)}/{later.date()}")
        (fired,) = wait_for("the shifted run", lambda: self.runs("a"))
        self.assertEqual(datetime.fromisoformat(fired["scheduled_at"]), soon)
        self.assertEqual(self.task("a")["version"], 1)

    def test_a_calendar_without_a_working_day_is_refused(self):
        self.assertIn(
            "no day", self.cli("calendar", "put", "c", "--dates", "12-25", "--except-dates", "12-25", status=1)
        )
        self.assertEqual(self.node.items(f"{DEFAULT}/calendars"), [])
        self.cli("calendar", "put", "always", "--weekdays", "mon-sun")
        create = ("task", "create", "a", "--cron", "@daily", "--queue", "q", "--shift", "next", "--except-in")
        self.assertIn("no working day", self.cli(*create, "always", status=1))
        self.assertIn('no calendar "missing"', self.cli(*create, "missing", status=1))
        self.assertEqual(self.node.items(f"{DEFAULT}/tasks"), [])

    def test_a_calendar_in_use_cannot_be_deleted(self):
        self.cli("calendar", "put", "workdays", "--weekdays", "mon-fri")
        self.cli("task", "create", "a", "--cron", "@daily", "--only-in", "workdays", "--queue", "q")
        self.assertIn("calendar_in_use", self.cli("calendar", "delete", "workdays", status=1))
        self.assertIn("mon-fri", self.cli("calendar", "list"))
        self.cli("task", "update", "a", "--remove", "only-in")
        self.cli("calendar", "delete", "workdays")
        self.assertIn("calendar_not_found", self.cli("calendar", "get", "workdays", status=1))

    def test_updates_by_flag_keep_the_calendars(self):
        self.cli("calendar", "put", "workdays", "--weekdays", "mon-fri")
        self.cli("task", "create", "a", "--cron", "@daily", "--only-in", "workdays", "--shift", "next", "--queue", "q")
        rules = {"only_in": "workdays", "shift": "next"}
        self.cli("task", "update", "a", "--tz", "Asia/Tokyo", "--keep-versions", "5")
        self.cli("task", "update", "a", "--cron", "@weekly")
        cron = {"cron": "@weekly", "time_zone": "Asia/Tokyo", "dst": "vixie"}
        self.assertEqual((self.task("a")["schedules"], self.task("a")["keep_versions"]), ([cron | rules], 5))
        self.cli("task", "update", "a", "--remove", "cron", "--every", "1h")
        self.assertEqual(self.task("a")["schedules"], [{"every": "1h"} | rules])
        self.cli("task", "create", "b", "--delay", "1h", "--only-in", "workdays", "--queue", "q", status=2)

    def test_plain_dates_are_in_the_zone_of_the_task(self):
        times = ("--at", "2040-01-01T09:00", "--start-at", "2040-01-01", "--end-at", "2040-01-31")
        self.cli("task", "create", "a", "--cron", "@daily", "--tz", "Asia/Tokyo", *times, "--queue", "q")
        task = self.task("a")
        self.assertEqual(task["schedules"][1], {"at": "2040-01-01T00:00:00.000Z"})
        self.assertEqual((task["start_at"], task["end_at"]), ("2039-12-31T15:00:00.000Z", "2040-01-31T14:59:59.999Z"))

    def test_all_day_events_become_dates(self):
        events = [
            "DTSTART;VALUE=DATE:20270326|DTEND;VALUE=DATE:20270327|BEGIN:VALARM|DURATION:P9D|END:VALARM",
            "DTSTART;VALUE=DA| TE:20270802|DURATION:P1W",
            "DTSTART;VALUE=DATE:19991225|RRULE:FREQ=YEARLY",
            "DTSTART;VALUE=DATE:20270101|STATUS:CANCELLED",
            "DTSTART;VALUE=DATE:20271125|RRULE:FREQ=YEARLY;BYMONTH=11;BYDAY=4TH;COUNT=2",
            "DTSTART;VALUE=DATE:20270531|RRULE:FREQ=MONTHLY;BYDAY=MO,TU,WE,TH,FR;BYSETPOS=-1;UNTIL=20270730",
        ]
        expected = ["12-25", "2027-03-26", "2027-05-31", "2027-06-30", "2027-07-30", "2027-08-02/2027-08-08"]
        expected += ["2027-11-25", "2028-11-23"]
        self.assertEqual(self.from_ical(*events)["dates"], expected)
        self.assertEqual(self.from_ical(*events)["version"], 1)
        workdays = self.from_ical(*events, flag="--except-ical", extra=("--weekdays", "mon-fri"))
        self.assertEqual(workdays["except_dates"], expected)

    def test_timed_events_become_windows(self):
        berlin = 'TZID="W. Europe Standard Time"'
        calendar = self.from_ical(
            f"UID:1|DTSTART;{berlin}:20270313T220000|DTEND;{berlin}:20270314T010000|RRULE:FREQ=WEEKLY;COUNT=4"
            f"|EXDATE;{berlin}:20270320T220000|RDATE:20270501T100000Z",
            "UID:1|RECURRENCE-ID:20270327T210000Z|DTSTART;TZID=Asia/Tokyo:20270329T090000|DURATION:PT30M",
        )
        windows = [(window["from"][5:16], window["until"][5:16]) for window in calendar["windows"]]
        expected = [("03-13T21:00", "03-14T00:00"), ("03-29T00:00", "03-29T00:30"), ("04-03T20:00", "04-03T23:00")]
        self.assertEqual(windows, [*expected, ("05-01T10:00", "05-01T13:00")])

    def test_what_cannot_be_read_names_its_line(self):
        for text, message in [
            (ical("DTSTART:20270101|RRULE:FREQ=HOURLY"), "line 4: RRULE: FREQ=HOURLY"),
            (ical("DTSTART;TZID=Mars:20270101T090000"), 'line 3: DTSTART: the time zone "Mars"'),
            (ical("DTSTART:20270101T090000"), "line 3: DTSTART: the time has no zone"),
            (ical("DTSTART:20270230"), 'line 3: DTSTART: "20270230" is not a day'),
            (ical("DTSTART:20270102|DTEND:20270101"), "line 4: DTEND"),
            (ical("DTSTART:19000101|RRULE:FREQ=DAILY"), "more than 10000"),
            ("BEGIN:VCALENDAR\nBEGIN:VEVENT\n", "line 2: BEGIN: VEVENT has no END"),
            ("<html>", "not an iCalendar file"),
        ]:
            self.assertIn(message, self.cli("calendar", "put", "c", "--ical", "-", stdin=text, status=1))
        self.assertEqual(self.node.items(f"{DEFAULT}/calendars"), [])


class Shifts(WorkflowCase):
    """The schedules are in a zone where it is about noon, so that no test crosses midnight."""

    def setUp(self):
        super().setUp()
        hours = 12 - datetime.now(UTC).hour
        self.zone = f"Etc/GMT{-hours:+d}"
        self.midnight = datetime.now(timezone(timedelta(hours=hours))).replace(
            hour=0, minute=0, second=0, microsecond=0
        )

    def close(self, *days, query=""):
        """Makes these days, counted from today, the holidays. Christmas 2099 keeps the calendar from running out."""
        dates = [str((self.midnight + day * DAY).date()) for day in days]
        return self.call("PUT", f"calendars/off{query}", {"dates": [*dates, "2099-12-25"]})

    def yearly(self, time, day, shift, name="a", **fields):
        date = self.midnight + day * DAY
        schedule = {"cron": f"{time} {date.day} {date.month} *", "time_zone": self.zone}
        self.put(name, schedules=[schedule | {"except_in": "off", "shift": shift}], **fields)

    def upcoming(self, after, count=1):
        items = self.get(f"tasks/a/preview?count={count}&after={after.astimezone(UTC):%FT%TZ}")["items"]
        return [datetime.fromisoformat(item["scheduled_at"]) for item in items]

    def first_fire(self):
        runs = wait_for("a run", lambda: self.runs("a"))
        return min(datetime.fromisoformat(run["scheduled_at"]) for run in runs)

    def assert_not_tomorrow(self, fired):
        """The task has an occurrence in each second of tomorrow, except for those that have run."""
        before = fired + DAY - timedelta(seconds=1)
        first, second = self.upcoming(before - timedelta(seconds=1), 2)
        self.assertEqual(first, before)
        self.assertGreater(second, fired + DAY)
        self.assertLess(second, self.midnight + 2 * DAY)

    @pytest.mark.short
    def test_a_shift_keeps_the_time_of_the_schedule_across_a_clock_change(self):
        self.cli("calendar", "put", "workdays", "--weekdays", "mon-fri")
        self.cli("calendar", "put", "sundays", "--weekdays", "sun")
        for calendar, shift, expected in [
            ("workdays", "next", ["2040-03-23T01:30", "2040-03-26T00:30", "2040-03-27T00:30"]),
            ("workdays", "previous", ["2040-03-23T01:30", "2040-03-26T00:30", "2040-03-27T00:30"]),
            ("sundays", "next", ["2040-03-25T01:00", "2040-04-01T00:30", "2040-04-08T00:30"]),
            ("sundays", "previous", ["2040-03-25T01:00", "2040-04-01T00:30", "2040-04-08T00:30"]),
        ]:
            schedule = {"cron": "30 2 * * *", "time_zone": "Europe/Berlin", "only_in": calendar, "shift": shift}
            self.put("a", schedules=[schedule])
            times = self.upcoming(datetime(2040, 3, 23, tzinfo=UTC), 3)
            self.assertEqual([f"{time:%FT%R}" for time in times], expected, schedule)

    def test_an_early_occurrence_does_not_return_with_its_day(self):
        self.close(1)
        self.yearly("* * *", 1, "previous")
        fired = self.first_fire()
        self.close()
        self.assert_not_tomorrow(fired)
        self.yearly("* * *", 1, "previous", labels={"team": "billing"})
        self.node.kill()
        self.node.start(BINARY)
        self.node.wait_until_ready()
        self.assert_not_tomorrow(fired)

    def test_an_early_occurrence_does_not_return_without_its_calendar(self):
        self.close(1)
        self.yearly("* * *", 1, "previous")
        fired = self.first_fire()
        self.cli("task", "update", "a", "--remove", "shift", "--remove", "except-in")
        self.assertNotEqual(self.upcoming(fired + DAY - timedelta(seconds=1)), [fired + DAY])

    def test_an_occurrence_that_has_run_is_not_shifted(self):
        self.close()
        self.yearly("* * *", 0, "next")
        fired = self.first_fire()
        self.close(0)
        self.assert_not_tomorrow(fired)

    def test_a_backfilled_occurrence_is_not_shifted(self):
        self.close(-1)
        self.yearly("0 3", -2, "next")
        self.cli("task", "backfill", "a", "--from", "4d")
        wait_for("the backfill", lambda: self.runs("a"))
        self.close(-2, -1, 0)
        self.assertGreater(self.upcoming(self.midnight + DAY)[0], self.midnight + 300 * DAY)

    def test_a_late_occurrence_is_not_shifted_again(self):
        self.close(-1)
        self.yearly("* * *", -1, "next")
        fired = self.first_fire()
        self.close(-1, 0)
        self.assert_not_tomorrow(fired)

    def test_a_new_holiday_fires_the_occurrence_that_it_shifts_into_the_past(self):
        self.close()
        self.yearly("0 3", 1, "previous")
        self.yearly("0 21", 1, "previous", name="evening")
        self.put(
            "daily", schedules=[{"cron": "0 3 * * *", "time_zone": self.zone, "except_in": "off", "shift": "previous"}]
        )
        foreseen = self.close(1, query="?dry_run=true")
        self.assertEqual((foreseen["change"], warnings(foreseen)), ("updated", ["fires_now"]))
        self.assertRegex(foreseen["warnings"][0]["message"], f'task "a" fires now, .* {self.midnight + DAY:%F}T03:00')
        self.assertEqual(self.get("calendars/off")["version"], 1)
        self.assertEqual(self.runs("a"), [])
        self.assertEqual(self.close(1), foreseen)
        self.assertEqual(warnings(self.close(1)), [])
        self.close()
        self.assertEqual(len(self.runs("a")), 1)
        self.assertGreater(self.upcoming(self.midnight + DAY)[0], self.midnight + 300 * DAY)

    def test_a_removed_holiday_fires_the_occurrence_that_goes_back_into_the_past(self):
        self.close(-1)
        self.yearly("0 21", -1, "next")
        file = json.dumps({"kind": "calendar", "name": "off", "dates": ["2099-12-25"]})
        warning = f'fires_now: task "a" fires now, because its occurrence of {self.midnight - DAY:%F}T21:00'
        self.assertIn(warning, self.cli("diff", "-f", "-", stdin=file, status=1))
        self.assertIn(warning, self.cli("apply", "-f", "-", "--strict", stdin=file, status=1))
        self.assertEqual(self.get("calendars/off")["version"], 1)
        self.assertEqual(self.cli("apply", "-f", "-", stdin=file).count(warning), 1)
        self.assertEqual(len(self.runs("a")), 1)

    def test_an_interval_warns_that_it_fires_once(self):
        interval = "2040-01-01T00:00:00Z/2040-02-01T00:00:00Z"
        (warning,) = self.put("a", schedules=[{"repeat": interval}])["warnings"]
        self.assertEqual((warning["code"], warning["field"]), ("fires_once", "schedules[0].repeat"))
        self.assertIn("end_at", warning["message"])
        self.assertEqual(warnings(self.put("b", schedules=[{"repeat": f"R2/{interval}"}])), [])


class Feeds(WorkflowCase):
    FEED = ical(
        r"DTSTART:20900101|SUMMARY:New Year\, observed",
        "DTSTART:20900202|SUMMARY:Groundhog Day",
        "DTSTART:20900704|SUMMARY;LANGUAGE=en:Independence Day",
    )

    def load(self, text, *flags, status=0):
        return self.cli(
            "calendar", "put", "c", "--weekdays", "mon-fri", "--except-ical", "-", *flags, stdin=text, status=status
        )

    def holidays(self):
        return self.get("calendars/c")["except_dates"]

    def test_titles_are_shown_and_select_events(self):
        self.assertIn("3 dates, the last on 2090-07-04", self.load(self.FEED))
        self.assertRegex(
            self.cli("calendar", "get", "c"), r"2090-01-01 +New Year, observed\n *2090-02-02 +Groundhog Day"
        )
        for flags, expected in [
            (["--skip-title", "GROUNDHOG"], ["2090-01-01", "2090-07-04"]),
            (["--only-title", "year", "--only-title", "hog"], ["2090-01-01", "2090-02-02"]),
            (["--only-title", "day", "--skip-title", "hog"], ["2090-07-04"]),
        ]:
            self.load(self.FEED, *flags)
            self.assertEqual(self.holidays(), expected)

    def test_a_title_that_matches_nothing_is_refused(self):
        self.assertIn("Indepandence", self.load(self.FEED, "--only-title", "Indepandence", status=1))
        self.assertEqual(self.get("calendars")["items"], [])

    def test_the_highest_sequence_counts(self):
        events = ["UID:1|SEQUENCE:10|DTSTART:20900102", "UID:1|SEQUENCE:9|DTSTART:20900101"]
        events += ["UID:2|DTSTART:20900201", "UID:2|SEQUENCE:1|DTSTART:20900201|STATUS:CANCELLED"]
        self.load(ical(*events, "UID:3|DTSTART:20900301|RRULE:", "UID:3|DTSTART:20900302"))
        self.assertEqual(self.holidays(), ["2090-01-02", "2090-03-01", "2090-03-02"])

    def test_unsupported_events_are_left_out_on_request(self):
        for event in [
            "DTSTART:20900301T090000Z|DTEND:20900301T100000Z",
            "DTSTART;TZID=(no TZ description):20900301T090000|DURATION:PT1H",
            "DTSTART:20900301|RRULE:FREQ=HOURLY",
        ]:
            text = ical("DTSTART:20900101", event)
            self.assertIn("--skip-unsupported", self.load(text, status=1))
            self.assertRegex(self.load(text, "--skip-unsupported"), "events left out: 1; the first is at line [67]")
            self.assertEqual(self.holidays(), ["2090-01-01"])

    def test_a_definition_file_selects_events(self):
        timed = ical("DTSTART:20900301T090000Z|DURATION:PT1H|SUMMARY:Open day")
        (self.directory / "feed.ics").write_text(self.FEED + timed.lstrip("\ufeff"))
        file = self.directory / "feed.json"
        definition = {"kind": "calendar", "name": "c", "weekdays": ["mon-fri"], "except_ical": "feed.ics"}
        definition |= {"ical_only_title": ["day"], "ical_skip_title": ["hog"]}
        file.write_text(json.dumps(definition))
        self.assertIn("ical_skip_unsupported", self.cli("apply", "-f", str(file), status=1))
        file.write_text(json.dumps(definition | {"ical_skip_unsupported": True}))
        self.assertIn("events left out: 1", self.cli("apply", "-f", str(file), "--strict"))
        self.assertEqual(self.holidays(), ["2090-07-04"])
        self.assertIn("Independence Day", self.cli("calendar", "get", "c"))
        self.cli("diff", "-f", str(file))

    def test_a_calendar_that_runs_out_is_reported(self):
        soon, later = (datetime.now(UTC).date() + days * DAY for days in (50, 70))
        for dates, expected in [([soon], ["calendar_runs_out"]), ([soon, later], []), (["12-25"], [])]:
            self.assertEqual(warnings(self.call("PUT", "calendars/c", {"dates": list(map(str, dates))})), expected)
        ended = "the last of its `except_dates` is on 2017-12-26"
        self.assertIn(ended, self.load(ical("DTSTART:20171226")))
        self.assertIn(ended, self.cli("validate", "-f", "-", "--strict", stdin=self.cli("export"), status=1))
        self.assertNotIn(ended, self.cli("doctor"))
        self.put("a", schedules=[{"cron": "@yearly", "only_in": "c"}])
        self.assertRegex(self.cli("doctor"), f"calendar c of namespace {self.namespace}: .*{ended}")


class Next(Case):
    def test_the_words_go_to_standard_error(self):
        interval = "R2/2030-01-01T08:00:00Z/2030-01-01T10:00:00Z"
        result = run(BINARY, ["next", interval, "--count", "2", "--after", "2029-01-01"])
        self.assertEqual(result.stdout, "2030-01-01T08:00:00Z\n2030-01-01T10:00:00Z\n")
        self.assertEqual(result.stderr, "every 2 hours from 2030-01-01T08:00:00Z, 2 times\n")


def tomorrow():
    return datetime.now(UTC).date() + timedelta(days=1)
