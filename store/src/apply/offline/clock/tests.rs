use campanile_model::*;

use crate::apply::testing::*;

const YEAR: i64 = 365 * 86_400;

fn early_runs(report: &crate::ClockReport) -> Vec<(RunId, Timestamp)> {
    report.fired_early.iter().map(|early| (early.run, early.due_at)).collect()
}

fn submit(m: &mut Machine, due: Due) -> RunId {
    let start = StartRun {
        namespace: "default".into(),
        what: RunSource::Task("a".into()),
        payload: Some("1".parse().unwrap()),
        carried: RunContext::default(),
        idempotency: None,
        options: Some(Box::new(JobOptions { due: Some(due), ..JobOptions::default() })),
    };
    let Reply::Delayed(job, _) = m.run(Command::StartRun(Box::new(start))) else { panic!("not delayed") };
    job.run
}

/// Releases the jobs that are due at second `secs`, and claims at most `max`.
fn claim_at(m: &mut Machine, secs: i64, max: u32) -> Vec<RunId> {
    m.now = at(secs);
    m.run(Command::StartDelayed { timers: m.view().delay_timers(Timestamp::MIN, 100).unwrap() });
    m.claim(claim_of("w", None, max)).iter().map(|leased| leased.run).collect()
}

#[test]
fn missed_occurrences_fire_when_due_and_fired_ones_do_not() {
    let mut m = Machine::new();
    let id = m.create("a", recurring(), next(60));
    m.now = at(180);
    m.decide(id, Decision::Lapse { last: at(120), count: 2, reason: Reason::BeyondWindow }, next(180));
    let early = m.fire(id, next(240)).unwrap();
    let (mut m, report) = m.set_time_back(at(70));
    assert_eq!((report.reopened, early_runs(&report)), (2, vec![(early, at(180))]));
    assert_eq!(m.task(id).next, next(60));
    assert_eq!([120, 180, 240, 300].map(|then| m.fire(id, next(then)).is_some()), [true, true, false, true]);
    assert_eq!((m.task(id).tally.total(), m.task(id).details.fired_early.len()), (4, 0));
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn an_occurrence_that_retention_has_removed_does_not_fire_again() {
    let mut m = Machine::new();
    let id = m.create("a", recurring(), next(60));
    let early = m.fire(id, next(120)).unwrap();
    m.outcome(early, Outcome::Succeeded);
    m.run(Command::TrimLedger { task: id, before: at(61), max_lines: 9 });
    let (mut m, report) = m.set_time_back(at(1));
    assert_eq!(report.skipped[0].last, at(60));
    assert_eq!([120, 180].map(|then| m.fire(id, next(then)).is_some()), [false, true]);
    assert_eq!(m.task(id).tally.deduplicated, 1);
}

#[test]
fn jobs_that_have_not_started_wait_for_their_time() {
    let mut m = Machine::new();
    m.create("a", queue_task(), None);
    let [started, released] = [1000, 2000].map(|secs| submit(&mut m, Due::At(at(secs))));
    assert_eq!(claim_at(&mut m, YEAR, 1), [started]);
    let relative = submit(&mut m, Due::After(Millis::from_secs(30)));
    let absolute = submit(&mut m, Due::At(at(YEAR + 30)));
    let (mut m, report) = m.set_time_back(at(10));
    assert_eq!((early_runs(&report), report.unchanged_jobs), (vec![(started, at(1000))], vec![absolute]));
    assert!(m.get_run(started).lease().unwrap().until < at(100));
    for (due, job) in [(40, relative), (2000, released), (YEAR + 30, absolute)] {
        assert_eq!((claim_at(&mut m, due - 1, 9), claim_at(&mut m, due, 9)), (vec![], vec![job]));
    }
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn a_missed_one_time_task_is_active_again() {
    let mut m = Machine::new();
    let id = m.create("a", one_shot(60), next(60));
    m.now = at(YEAR);
    m.decide(id, Decision::Lapse { last: at(60), count: 1, reason: Reason::BeyondWindow }, None);
    // It has really come due since the jump.
    let (mut m, _) = m.set_time_back(at(70));
    assert_eq!((m.task(id).status, m.view().job_counts("default").unwrap().failed), (TaskStatus::Active, 0));
    assert!(m.fire(id, None).is_some());
}

#[test]
fn an_edit_by_the_wrong_clock_loses_no_occurrence() {
    let mut m = Machine::new();
    let id = m.create("a", recurring(), next(60));
    m.now = at(YEAR);
    let count = YEAR as u64 / 60;
    m.decide(id, Decision::Lapse { last: at(YEAR), count, reason: Reason::BeyondWindow }, next(YEAR + 60));
    m.put("a", with_overlap(Overlap::Skip), next(YEAR + 60));
    let (m, report) = m.set_time_back(at(130));
    assert_eq!((m.task(id).next, m.task(id).since < at(60), report.reopened), (next(60), true, count));
}

#[test]
fn a_job_that_missed_its_start_by_the_wrong_clock_waits_again() {
    let mut m = Machine::new();
    m.create("a", TaskSpec { start_by: Some(Millis::from_hours(1)), ..queue_task() }, None);
    let job = submit(&mut m, Due::At(at(1000)));
    claim_at(&mut m, YEAR, 0);
    m.attempt(job, Token::default(), AttemptAction::Expire);
    assert_eq!(m.get_run(job).state, RunState::Missed);
    let (mut m, _) = m.set_time_back(at(10));
    assert_eq!((claim_at(&mut m, 999, 1), claim_at(&mut m, 1000, 1)), (vec![], vec![job]));
}

#[test]
fn a_task_that_the_wrong_clock_has_finished_stays_like_a_dead_letter() {
    let mut m = Machine::new();
    let id = m.create("a", TaskSpec { on_finish: OnFinish::Delete, ..recurring() }, next(60));
    m.now = at(YEAR);
    m.decide(id, Decision::Lapse { last: at(600), count: 10, reason: Reason::BeyondWindow }, None);
    let timers = m.view().timers(None, at(2 * YEAR), 9).unwrap();
    assert_eq!(timers.last().unwrap().key.wake_at, at(YEAR).saturating_add(limits::DEAD_LETTER_AGE));
    let (m, _) = m.set_time_back(at(10));
    assert_eq!((m.task(id).status, m.task(id).next), (TaskStatus::Active, next(60)));
}
