//! Tests that the entries which a released cluster wrote at level 1 still produce the same rows.

use std::path::Path;

use campanile_model::*;

use crate::apply::testing::*;

/// Applies entries that reach every rule of level 1.
fn script() -> Machine {
    let mut m = Machine::blank();
    m.create("manual", manual_task(), None);
    let unowned = m.trigger("manual");
    let token = m.get_run(unowned).token;
    let mut m = m.with_node();
    assert!(!m.attempt(unowned, token, AttemptAction::Return));
    assert!(m.attempt(unowned, token, AttemptAction::Repeat));
    assert!(m.outcome(unowned, Outcome::Failed));

    let once = m.create("once", one_shot(10), next(10));
    let retried = m.fire(once, None).unwrap();
    assert!(m.outcome(retried, Outcome::Retry { after: Millis::from_secs(2), timed_out: false }));
    m.now = at(12);
    let token = m.get_run(retried).token;
    assert!(m.attempt(retried, token, AttemptAction::Retry));
    assert!(m.outcome(retried, Outcome::Succeeded));

    let every = m.create("every", with_overlap(Overlap::BufferOne), next(60));
    let cancelled = m.fire(every, next(120)).unwrap();
    m.fire(every, next(121));
    assert_eq!(code(&m.run(Command::CancelRun { namespace: "default".into(), run: cancelled })), None);
    assert_eq!(code(&m.pause("every")), None);
    let idempotency = Some(Idempotency { key: "again".into(), fingerprint: 5 });
    assert_eq!(code(&m.run(Command::TriggerTask(TriggerTask { task: named("manual"), idempotency }))), None);
    m
}

/// `UPDATE_GOLDEN=1` records the digests only if the file is missing, because released rows must never change.
#[test]
fn level_1_entries_and_the_raise_give_fixed_digests() {
    let mut m = script();
    let before = m.view().digest().unwrap();
    m.run_all(raise_to(Level::BASELINE));
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    let actual = format!("level 1: {before}\nlevel 15: {}\n", m.view().digest().unwrap());
    let path = Path::new("tests/golden/level_1.txt");
    if std::env::var_os("UPDATE_GOLDEN").is_some() && !path.exists() {
        std::fs::write(path, &actual).unwrap();
    }
    assert_eq!(actual, std::fs::read_to_string(path).expect("the digests are recorded"));
}
