use campanile_model::api::BackfillRequest;
use campanile_model::{Millis, Rate, Reason};
use serde_json::{Value, json};

use crate::checks::testing::{Script, TASK, accepts, millis, refuses, second};
use crate::history::{CalendarEvent, Event, StartedBackfill};

const EXCLUDED: Option<Reason> = Some(Reason::Calendar);

fn history(events: impl IntoIterator<Item = CalendarEvent>) -> Script {
    events.into_iter().map(Event::Calendar).fold(Script::new(), Script::event)
}

fn changed(at_s: i64, calendar: Value) -> CalendarEvent {
    CalendarEvent::Changed { at: second(at_s), name: "c".into(), spec: Some(serde_json::from_value(calendar).unwrap()) }
}

/// Sets the calendar to the window from second 10 to second 20.
fn closed(at_s: i64) -> CalendarEvent {
    changed(at_s, json!({"windows": [{"from": second(10), "until": second(20)}]}))
}

fn defined(version: u32, every: &str) -> CalendarEvent {
    let schedule = json!({"every": every, "except_in": "c", "shift": "previous"});
    let spec = json!({"schedules": [schedule], "target": {"queue": {"name": "q"}}, "keep_versions": 2});
    CalendarEvent::Defined {
        at: second(0),
        task: TASK,
        version,
        spec: serde_json::from_str(&spec.to_string()).unwrap(),
    }
}

fn decided(at_s: i64, reason: Option<Reason>) -> CalendarEvent {
    let at = second(at_s);
    CalendarEvent::Decided { at, task: TASK, first: at, last: at, count: 1, reason }
}

fn armed(at_s: i64) -> CalendarEvent {
    CalendarEvent::Armed { task: TASK, next: Some(second(at_s)) }
}

/// Starts with a task that occurs every seven seconds. The calendar excludes second 14.
fn after_creation(events: impl IntoIterator<Item = CalendarEvent>) -> Script {
    history([closed(0), defined(1, "7s")].into_iter().chain(events))
}

#[test]
fn every_occurrence_is_decided_once() {
    accepts("calendars", after_creation([decided(7, None), decided(14, EXCLUDED), decided(21, None)]));
    refuses("calendars", after_creation([decided(7, None), decided(21, None)]));
    refuses("calendars", after_creation([decided(7, None), decided(7, None)]));
    refuses("calendars", after_creation([decided(6, None)]));
    refuses("calendars", after_creation([CalendarEvent::Deleted { at: second(8), task: TASK }]));
}

#[test]
fn an_occurrence_fires_on_time_in_a_slow_world() {
    let fired_at = |ms| {
        let due = second(7);
        after_creation([CalendarEvent::Decided {
            at: millis(ms),
            task: TASK,
            first: due,
            last: due,
            count: 1,
            reason: None,
        }])
        .slow()
    };
    accepts("calendars", fired_at(8_120));
    refuses("calendars", fired_at(8_121));
}

#[test]
fn the_calendars_in_force_at_the_commit_decide() {
    refuses("calendars", after_creation([decided(7, EXCLUDED)]));
    refuses("calendars", after_creation([decided(7, None), decided(14, None)]));
    let opened =
        |reason| after_creation([decided(7, None), changed(14, json!({"dates": ["12-25"]})), decided(14, reason)]);
    accepts("calendars", opened(None));
    refuses("calendars", opened(EXCLUDED));
}

#[test]
fn a_shifted_occurrence_is_neither_lost_nor_late() {
    // Tomorrow's occurrences are at seconds 1, 8, 15 and so on.
    let day_off = |at_s| changed(at_s, json!({"weekdays": ["tue"]}));
    accepts("calendars", after_creation([day_off(2), decided(7, None), armed(8), decided(8, None)]));
    refuses("calendars", after_creation([day_off(2), decided(7, None), armed(14)]));
    accepts("calendars", after_creation([decided(7, None), day_off(9), decided(14, None)]));
    let armed_before = |last| after_creation([day_off(2), decided(7, None), armed(8), closed(9), last]);
    accepts("calendars", armed_before(decided(8, EXCLUDED)));
    refuses("calendars", armed_before(decided(8, None)));
    let late =
        CalendarEvent::Decided { at: second(7), task: TASK, first: second(1), last: second(1), count: 1, reason: None };
    refuses("calendars", after_creation([day_off(0), late]));
}

/// Backfills seconds -7 to 21 at second 30, at one run a second. Seconds 7 and 21 have fired.
fn backfill(again: bool, times: &[i64], events: impl IntoIterator<Item = CalendarEvent>) -> Script {
    let from = second(-7);
    let to = second(21);
    let rate = Rate { count: 1, per: Millis::from_secs(1) };
    let mut request = BackfillRequest::new(from, Some(to));
    request.again = again;
    let times = times.iter().copied().map(second).collect();
    let started = StartedBackfill { at: second(30), task: TASK, id: 1, from, to, times, rate, compacted_until: None };
    let before = [decided(7, None), decided(14, EXCLUDED), decided(21, None)];
    let start = [CalendarEvent::BackfillRequested { task: TASK, request }, CalendarEvent::BackfillStarted(started)];
    after_creation(before.into_iter().chain(start).chain(events))
}

#[test]
fn a_backfill_selects_the_times_that_have_not_fired() {
    accepts("backfills", backfill(false, &[-7, 0], []));
    accepts("backfills", backfill(true, &[-7, 0, 7, 21], []));
    refuses("backfills", backfill(false, &[-7, 0, 7], []));
    refuses("backfills", backfill(false, &[-7, 0, 14], []));
    refuses("backfills", backfill(true, &[-7, 0, 7], []));
}

#[test]
fn a_fire_at_another_time_stands_only_for_the_nearest_occurrence() {
    let selects = |times: &[i64]| {
        let from = second(1);
        let to = second(9);
        let rate = Rate { count: 1, per: Millis::from_secs(1) };
        let times = times.iter().copied().map(second).collect();
        let started =
            StartedBackfill { at: second(30), task: TASK, id: 1, from, to, times, rate, compacted_until: None };
        let request = CalendarEvent::BackfillRequested { task: TASK, request: BackfillRequest::new(from, Some(to)) };
        after_creation([
            decided(7, None),
            defined(2, "3s"),
            decided(21, None),
            request,
            CalendarEvent::BackfillStarted(started),
        ])
    };
    accepts("backfills", selects(&[3, 9]));
    refuses("backfills", selects(&[6, 9]));
    refuses("backfills", selects(&[3, 6]));
    refuses("backfills", selects(&[3]));
}

#[test]
fn a_backfill_starts_each_time_once_at_its_rate_until_it_is_cancelled() {
    let run = |at_ms, of_s| CalendarEvent::BackfillRun {
        at: millis(at_ms),
        task: TASK,
        scheduled_at: second(of_s),
        beside: 0,
    };
    let followed_by =
        |events: Vec<CalendarEvent>| backfill(false, &[-7, 0], [run(30_000, -7)].into_iter().chain(events));
    accepts("backfills", followed_by(vec![run(31_000, 0)]));
    refuses("backfills", followed_by(vec![run(30_999, 0)]));
    refuses("backfills", followed_by(vec![run(31_000, -7)]));
    refuses("backfills", followed_by(vec![CalendarEvent::BackfillCancelled { task: TASK, id: 1 }, run(31_000, 0)]));
}

#[test]
fn a_rollback_restores_the_old_definition() {
    let rolled_back = |to, version| CalendarEvent::RolledBack { task: TASK, to, version };
    let third = |every, last| history([defined(1, "7s"), defined(2, "8s"), defined(3, every), last]);
    accepts("rollbacks", third("7s", rolled_back(1, Some(3))));
    refuses("rollbacks", third("9s", rolled_back(1, Some(3))));
    accepts("rollbacks", third("9s", rolled_back(1, None)));
    refuses("rollbacks", third("9s", rolled_back(2, None)));
}

#[test]
fn a_backfill_overlaps_only_under_allow() {
    let overlapping = CalendarEvent::BackfillRun { at: second(31), task: TASK, scheduled_at: second(-7), beside: 1 };
    let mut update = defined(2, "2s");
    if let CalendarEvent::Defined { spec, .. } = &mut update {
        spec.overlap = campanile_model::Overlap::BufferAll;
    }
    accepts("backfills", backfill(true, &[-7, 0, 7, 21], [overlapping.clone()]));
    refuses("backfills", backfill(true, &[-7, 0, 7, 21], [update, overlapping]));
}

#[test]
fn a_conditional_write_needs_its_version() {
    let write = |if_version, is_accepted| {
        let write =
            CalendarEvent::ConditionalWrite { task: TASK, route: "pause".into(), if_version, sent: 1, is_accepted };
        history([defined(1, "2s"), defined(2, "3s")]).at(1).event(Event::Calendar(write))
    };
    accepts("rollbacks", write(2, true));
    accepts("rollbacks", write(1, false));
    refuses("rollbacks", write(1, true));
    refuses("rollbacks", write(2, false));
}
