//! Tests of storing calendars, and of the conditions on decisions that were made from them.

use campanile_model::*;

use crate::Effect;
use crate::apply::testing::*;

pub(super) fn put_calendar(m: &mut Machine, name: &str, weekdays: &str) -> Reply {
    let calendar = serde_json::from_value(serde_json::json!({ "weekdays": [weekdays] })).unwrap();
    m.run(Command::PutCalendar { namespace: "default".into(), name: name.into(), calendar })
}

pub(super) fn on_calendar(name: &str) -> TaskSpec {
    let rules = CalendarRules::new(vec![name.into()], Vec::new(), Some(Shift::Next));
    TaskSpec { schedules: vec![Schedule::Every(Millis::from_secs(60)).with_calendars(rules)], ..recurring() }
}

pub(super) fn revision(m: &Machine) -> LogPosition {
    m.view().calendar_change("default").unwrap().revision
}

#[test]
fn calendar_is_deleted_only_when_no_task_uses_it() {
    let mut m = Machine::new();
    let versions = ["mon", "mon", "tue"].map(|weekdays| put_calendar(&mut m, "work", weekdays));
    assert_eq!(versions, [1, 0, 2].map(|done| Reply::Lines { done }));
    let delete =
        |m: &mut Machine| code(&m.run(Command::DeleteCalendar { namespace: "default".into(), name: "work".into() }));
    m.create("a", on_calendar("work"), next(60));
    m.create("b", on_calendar("work"), next(60));
    m.put("a", recurring(), next(60));
    assert_eq!(delete(&mut m), Some(Code::CalendarInUse));
    m.delete("b", false);
    assert_eq!([delete(&mut m), delete(&mut m)], [None, Some(Code::CalendarNotFound)]);
    assert_eq!((m.view().pending_rearms().unwrap(), m.view().check_integrity().unwrap()), (Vec::new(), Vec::new()));
}

#[test]
fn proposals_from_an_earlier_calendar_change_nothing() {
    let mut m = Machine::new();
    put_calendar(&mut m, "work", "mon");
    let id = m.create("a", on_calendar("work"), next(60));
    let mut put = m.prepared_put("b", on_calendar("work"), PutMode::Create, next(60));
    put.prepared.as_mut().unwrap().calendars = revision(&m);
    let fire = FireItem { calendars: revision(&m), ..m.fire_item(id, Decision::Fire, next(120)) };
    let rearm = |revision| {
        let namespace = "default".into();
        let calendar = "work".into();
        Command::RearmTasks { namespace, calendar, revision, items: Vec::new(), after: None }
    };
    let stale_rearm = rearm(revision(&m));
    put_calendar(&mut m, "work", "tue");

    m.now = at(60);
    assert_eq!(m.run(Command::Fire { lines: vec![fire] }), Reply::Lines { done: 0 });
    assert!(matches!(m.effects[..], [Effect::TaskArmed { .. }]), "the leader must decide again");
    assert_eq!(code(&m.run(Command::PutTask(Box::new(put)))), Some(Code::Conflict));
    m.run(stale_rearm);
    assert_eq!(m.view().pending_rearms().unwrap().len(), 1);
    m.run(rearm(revision(&m)));
    assert_eq!(m.view().pending_rearms().unwrap(), []);
}

#[test]
fn rearm_moves_the_next_occurrence_and_decides_nothing() {
    let mut m = Machine::new();
    put_calendar(&mut m, "work", "mon");
    let id = m.create("a", on_calendar("work"), next(60));
    for (to, done, expected) in [(30, 1, 30), (0, 0, 30), (90, 1, 90)] {
        let item = m.fire_item(id, Decision::Rearm, next(to));
        assert_eq!(m.run(Command::Fire { lines: vec![item] }), Reply::Lines { done });
        let task = m.task(id);
        assert_eq!((task.next, task.decided_until, task.tally.total()), (next(expected), at(0), 0));
    }
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}
