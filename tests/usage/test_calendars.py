"""Calendars limit and shift schedules, and come from flags or iCalendar files."""

import json
from datetime import UTC, datetime, timedelta

from harness import DEFAULT, run, wait_for
from support import BINARY, Case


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


class Next(Case):
    def test_the_words_go_to_standard_error(self):
        interval = "R2/2030-01-01T08:00:00Z/2030-01-01T10:00:00Z"
        result = run(BINARY, ["next", interval, "--count", "2", "--after", "2029-01-01"])
        self.assertEqual(result.stdout, "2030-01-01T08:00:00Z\n2030-01-01T10:00:00Z\n")
        self.assertEqual(result.stderr, "every 2 hours from 2030-01-01T08:00:00Z, 2 times\n")


def tomorrow():
    return datetime.now(UTC).date() + timedelta(days=1)
