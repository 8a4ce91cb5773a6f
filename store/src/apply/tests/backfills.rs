//! Tests of backfills: their pace, their end, and what holds them back.

use campanile_model::*;

use crate::RunQuery;
use crate::apply::testing::*;

/// Starts a backfill of the occurrences at these seconds.
pub(super) fn start(m: &mut Machine, id: TaskId, secs: &[i64], rate: &str) -> Reply {
    let task = m.task(id);
    let times = secs.iter().map(|secs| at(*secs)).collect::<Vec<_>>();
    m.run(Command::StartBackfill(Box::new(StartBackfill {
        covered: None,
        task: named(&task.name),
        expected: (id, task.history.backfills),
        from: at(-3600),
        to: at(-1),
        times,
        left_out: 0,
        rate: rate.parse().unwrap(),
        author: None,
        idempotency: None,
    })))
}

/// Advances the backfill at second `secs`, and returns how many occurrences that handled.
fn advance(m: &mut Machine, task: TaskId, secs: i64) -> u32 {
    m.now = at(secs);
    let Reply::Lines { done } = m.run(Command::AdvanceBackfill { task }) else { panic!("a step is never rejected") };
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    done
}

#[test]
fn backfill_starts_each_occurrence_once_at_its_rate() {
    let mut m = Machine::new();
    let id = m.create("a", recurring(), next(6000));
    assert_eq!(start(&mut m, id, &[-180, -120, -60], "1/s"), Reply::Lines { done: 1 });
    assert_eq!(code(&start(&mut m, id, &[-60], "1/s")), Some(Code::BackfillRunning));
    assert_eq!(
        [0, 0, 50, 50, 51, 99].map(|secs| advance(&mut m, id, secs)),
        [1, 0, 1, 0, 1, 0],
        "a pause gives no burst"
    );
    let runs = m.view().runs_of(id, &RunQuery::default()).unwrap().items;
    assert_eq!(runs.iter().map(|run| run.scheduled_at).collect::<Vec<_>>(), [-60, -120, -180].map(at));
    assert!(runs.iter().all(Run::is_backfill));
    assert_eq!(m.view().backfills(id).unwrap()[0].ended_at, Some(at(51)));
}

#[test]
fn backfill_waits_for_a_live_run_and_for_the_quota() {
    let mut m = Machine::new();
    let id = m.create("a", with_overlap(Overlap::CancelOther), next(6000));
    start(&mut m, id, &[-180, -120, -60], "1000/s");
    assert_eq!([1, 2].map(|secs| advance(&mut m, id, secs)), [1, 0]);
    m.outcome(m.task(id).live[0], Outcome::Succeeded);
    let quota =
        |live_runs| Command::SetQuota { namespace: "default".into(), quota: Quota { live_runs, ..Quota::default() } };
    m.run(quota(Some(0)));
    assert_eq!(advance(&mut m, id, 3), 0);
    m.run(quota(None));
    assert_eq!([3, 4].map(|secs| advance(&mut m, id, secs)), [0, 1]);
}

#[test]
fn backfill_passes_the_runs_that_wait_for_a_resume() {
    let mut m = Machine::new();
    let id = m.create("a", with_overlap(Overlap::BufferAll), next(60));
    let first = m.fire(id, next(120)).unwrap();
    m.fire(id, next(6000));
    m.pause("a");
    m.outcome(first, Outcome::Succeeded);
    start(&mut m, id, &[-120, -60], "1000/s");
    assert!(m.view().backfill_may_start(id).unwrap());
    assert_eq!([200, 201].map(|secs| advance(&mut m, id, secs)), [1, 0]);
}

#[test]
fn cancel_and_delete_stop_a_backfill() {
    let mut m = Machine::new();
    let id = m.create("a", recurring(), next(6000));
    let cancel = |m: &mut Machine, id| code(&m.run(Command::CancelBackfill { task: named("a"), id }));
    start(&mut m, id, &[-120, -60], "1/s");
    assert_eq!([1, 1, 2].map(|id| cancel(&mut m, id)), [None, None, Some(Code::BackfillNotFound)]);
    assert_eq!(advance(&mut m, id, 1), 0);
    start(&mut m, id, &[-120, -60], "1/s");
    assert_eq!(cancel(&mut m, 1), None);
    assert_eq!(advance(&mut m, id, 2), 1, "cancelling an earlier backfill does not stop this one");
    m.delete("a", true);
    assert_eq!(advance(&mut m, id, 9), 0);
    m.run(Command::ExpireTask { task: id, max_lines: 9 });
    assert_eq!((m.view().backfills(id).unwrap(), m.view().check_integrity().unwrap()), (Vec::new(), Vec::new()));
}
