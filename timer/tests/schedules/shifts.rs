//! Compares shifted schedules with an oracle that moves every occurrence one by one, around clock changes.

use std::collections::BTreeMap;

use campanile_model::{Covered, Dst, Millis, Schedule, Shift, Timestamp};
use campanile_timer::{Plan, zone};
use jiff::ToSpan;
use jiff::civil::Date;
use jiff::tz::{AmbiguousOffset, TimeZone};
use proptest::prelude::*;

use super::support::{anchors, cron, instant, limited, spec, with_calendars};

/// Zones, each with a day that is a week before one of its clock changes.
const CHANGES: [(&str, &str); 7] = [
    ("UTC", "2026-03-22"),
    ("Europe/Berlin", "2026-03-22"),
    ("Europe/Berlin", "2026-10-18"),
    ("America/Havana", "2026-03-01"),
    ("America/Havana", "2026-10-25"),
    ("America/Santiago", "2026-03-29"),
    ("Australia/Lord_Howe", "2026-09-27"),
];
const EXPRESSIONS: [&str; 7] = [
    "30 2 * * *",
    "0 0 * * sun",
    "30 23 * * sat",
    "10,40 0-3 * * *",
    "20 2,3 * * fri,mon",
    "15 * * * sun",
    "0 9 L * *",
];
const CREATED: &str = "2026-01-01T00:00:00Z";

/// A schedule and the days that its calendars allow.
#[derive(Debug)]
struct Case {
    zone: &'static str,
    first_day: Date,
    base: Schedule,
    /// Bit 0 is Monday.
    weekdays: u8,
    holidays: Vec<Date>,
    shift: Option<Shift>,
}

impl Case {
    fn is_working(&self, day: Date) -> bool {
        (self.weekdays >> day.weekday().to_monday_zero_offset()) & 1 == 1 && !self.holidays.contains(&day)
    }

    fn plan(&self) -> Plan {
        let names = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
        let weekdays = (0..7_usize).filter(|day| (self.weekdays >> *day) & 1 == 1).map(|day| names[day]);
        let weekdays: String = weekdays.map(|name| format!(" weekdays={name}")).collect();
        let holidays: String = self.holidays.iter().map(|day| format!(" dates={day}")).collect();
        let [only_in, except_in] = [weekdays, holidays].map(|days| format!("time_zone={}{days}", self.zone));
        let schedule = limited(self.base.clone(), &[only_in.as_str()], &[except_in.as_str()], self.shift);
        with_calendars(&spec(vec![schedule]), CREATED)
    }

    /// Moves an occurrence to a day. It keeps the time that its schedule names, on that schedule's clock.
    fn moved(&self, at: Timestamp, day: Date) -> Timestamp {
        let zone = zone::find(self.zone).unwrap();
        let exact = at.to_jiff().unwrap();
        let local = zone.to_datetime(exact);
        let Schedule::Cron { expression, .. } = &self.base else {
            let hours = 24 * day.since(local.date()).unwrap().get_days();
            let in_utc = Some(exact + hours.hours()).filter(|moved| zone.to_datetime(*moved).date() == day);
            return Timestamp::from_jiff(in_utc.unwrap_or(zone.to_timestamp(day.to_datetime(local.time())).unwrap()));
        };
        // At the end of a gap, the first time that the expression names since the gap began.
        let clock = Plan::of(&[cron(expression, "UTC", Dst::Twice)], anchors(CREATED)).unwrap();
        let before = TimeZone::UTC.to_timestamp(zone.to_datetime(exact - 1.second())).unwrap();
        let named =
            TimeZone::UTC.to_datetime(clock.next_after(Timestamp::from_jiff(before)).unwrap().to_jiff().unwrap());
        let mut wanted = day.to_datetime(named.min(local).time());
        while matches!(zone.to_ambiguous_timestamp(wanted).offset(), AmbiguousOffset::Gap { .. }) {
            wanted += 1.minute();
        }
        Timestamp::from_jiff(zone.to_timestamp(wanted).unwrap())
    }

    /// Returns the occurrences after `from` and before `until`, each with whether it fires.
    fn oracle(&self, from: Timestamp, until: Timestamp) -> Vec<(Timestamp, bool)> {
        let zone = zone::find(self.zone).unwrap();
        let plan = Plan::of(std::slice::from_ref(&self.base), anchors(CREATED)).unwrap();
        let reach = Millis::from_days(40);
        let mut all = BTreeMap::new();
        for at in occurrences(&plan, from.saturating_sub(reach), until.saturating_add(reach)) {
            let own_day = zone.to_datetime(at.to_jiff().unwrap()).date();
            all.insert(at, self.is_working(own_day));
            if let Some(shift) = self.shift.filter(|_| !self.is_working(own_day)) {
                let step = if shift == Shift::Next { 1_i64.day() } else { (-1_i64).day() };
                let day = own_day.series(step).find(|day| self.is_working(*day)).unwrap();
                all.insert(self.moved(at, day), true);
            }
        }
        all.into_iter().filter(|(at, _)| from < *at && *at < until).collect()
    }
}

fn occurrences(plan: &Plan, after: Timestamp, until: Timestamp) -> Vec<Timestamp> {
    std::iter::successors(plan.next_after(after), |at| plan.next_after(*at)).take_while(|at| *at < until).collect()
}

fn cases() -> impl Strategy<Value = Case> {
    let shifts = prop::sample::select(vec![None, Some(Shift::Next), Some(Shift::Previous)]);
    let holidays = prop::collection::vec(0..14_i64, 1..6);
    let parts = (0..CHANGES.len(), 0..EXPRESSIONS.len() + 2, 1..128_u8, holidays, shifts);
    parts.prop_map(|(change, schedule, weekdays, holidays, shift)| {
        let zone = CHANGES[change].0;
        let first_day = CHANGES[change].1.parse::<Date>().unwrap();
        let base = match EXPRESSIONS.get(schedule) {
            Some(expression) => cron(expression, zone, Dst::Twice),
            None if schedule == EXPRESSIONS.len() => Schedule::Every(Millis::from_mins(217)),
            None => Schedule::Repeat("R20/2026-01-04T01:30:00Z/P1W".into()),
        };
        let holidays = holidays.into_iter().map(|days| first_day + days.days()).collect();
        Case { zone, first_day, base, weekdays, holidays, shift }
    })
}

#[test]
#[ignore = "has volume; `make test-long` runs it"]
fn a_dense_schedule_agrees_with_the_oracle_around_a_clock_change() {
    for (zone, first_day) in CHANGES {
        let first_day: Date = first_day.parse().unwrap();
        // Clocks change on a Sunday, which is first the target of the shift and then its source.
        for (weekday, weekdays) in [("sat", 0b101_1111), ("sun", 0b011_1111)] {
            let base = cron(&format!("*/30 * 0-3 * * {weekday}"), zone, Dst::Vixie);
            let case = Case {
                zone,
                first_day,
                base,
                weekdays,
                holidays: vec![first_day - 30.days()],
                shift: Some(Shift::Next),
            };
            let [from, until] = [5, 10].map(|days| instant(&format!("{}T00:00:00Z", first_day + days.days())));
            let plan = case.plan();
            let expected = case.oracle(from, until);
            assert!(expected.len() > 500, "{case:?}");
            for pair in expected.windows(2).step_by(7) {
                assert_eq!(plan.next_after(pair[0].0), Some(pair[1].0), "{case:?}");
            }
        }
    }
}

#[test]
fn a_daily_time_in_a_gap_runs_once_a_day() {
    for (weekdays, shift) in [(0b001_1111, Shift::Next), (0b001_1111, Shift::Previous), (0b101_1111, Shift::Next)] {
        let zone = "Europe/Berlin";
        let first_day = Date::constant(2027, 3, 22);
        let base = cron("30 2 * * *", zone, Dst::Vixie);
        let holidays = vec![first_day - 30.days()];
        let plan = Case { zone, first_day, base, weekdays, holidays, shift: Some(shift) }.plan();
        let firings = plan.firings(instant("2027-03-22T00:00:00Z")).map(|next| next.scheduled_at);
        let count = firings.take_while(|at| *at < instant("2027-04-04T12:00:00Z")).count();
        assert_eq!(count, 2 * weekdays.count_ones() as usize, "{weekdays:b} {shift:?}");
    }
}

proptest! {
    /// Counts from outside: one monthly occurrence, in the weeks of a clock change, while its holidays keep changing.
    #[test]
    fn an_occurrence_runs_once_or_is_reported_whatever_the_edits(
        change in 0..CHANGES.len(),
        hour in 0..24,
        is_next in any::<bool>(),
        edits in prop::collection::vec((1..72_u64, prop::collection::vec(4..11_i64, 1..6)), 1..12),
    ) {
        let zone = CHANGES[change].0;
        let first_day = CHANGES[change].1.parse::<Date>().unwrap();
        let base = cron(&format!("30 {hour} {} * *", (first_day + 7.days()).day()), zone, Dst::Vixie);
        let shift = Some(if is_next { Shift::Next } else { Shift::Previous });
        let plan_with = |days: &[i64], covered: &Covered| {
            let holidays = days.iter().map(|days| first_day + days.days()).collect();
            Case { zone, first_day, base: base.clone(), weekdays: 127, holidays, shift }.plan().with_covered(covered)
        };
        let mut now = instant(&format!("{first_day}T00:00:00Z"));
        let mut covered = Covered::default();
        let end = now.saturating_add(Millis::from_days(20));
        let mut holidays = vec![7];
        let mut fires = 0;
        let mut reports = 0;
        for (hours, new) in edits.into_iter().chain([(1000, vec![7])]) {
            let until = now.saturating_add(Millis::from_hours(hours)).min(end);
            while let Some(next) = plan_with(&holidays, &covered).firings(now).next().filter(|next| next.scheduled_at <= until) {
                plan_with(&holidays, &covered).cover(next.scheduled_at, &mut covered);
                now = next.scheduled_at;
                fires += 1;
            }
            now = until;
            reports += plan_with(&holidays, &covered).dropped_by(&plan_with(&new, &covered), now).len();
            holidays = new;
        }
        prop_assert!(fires == 1 || (fires == 0 && reports > 0), "{} fires, {} reports", fires, reports);
    }

    #[test]
    fn a_plan_agrees_with_the_oracle(case in cases(), minutes in 0..14 * 1440_u64) {
        let from = instant(&format!("{}T00:00:00Z", case.first_day));
        let until = from.saturating_add(Millis::from_days(14));
        let plan = case.plan();
        let expected = case.oracle(from, until);

        let actual: Vec<_> = occurrences(&plan, from, until).into_iter().map(|at| (at, !plan.excludes(at))).collect();
        prop_assert_eq!(&actual, &expected);

        let after = from.saturating_add(Millis::from_mins(minutes));
        let firings: Vec<_> = plan.firings(after).map(|next| next.scheduled_at).take_while(|at| *at < until).collect();
        let fired: Vec<_> = expected.iter().filter(|(at, fires)| *fires && *at > after).map(|(at, _)| *at).collect();
        prop_assert_eq!(firings, fired);
    }
}
