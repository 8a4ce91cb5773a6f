use campanile_model::*;

use super::super::testing::*;
use crate::{Effect, RunBlob};

#[test]
fn trimming_skips_a_live_run_and_keeps_the_counts() {
    let mut m = Machine::new();
    let id = m.create("a", recurring(), next(60));
    let runs = [2, 3, 4, 5].map(|n| m.fire(id, next(60 * n)).unwrap());
    for run in [runs[0], runs[1], runs[3]] {
        m.outcome(run, Outcome::Succeeded);
    }
    let trim = |max_entries| Command::TrimLedger { task: id, before: at(9999), max_lines: max_entries };
    assert_eq!(m.run(trim(1)), Reply::Lines { done: 1 });
    assert_eq!(m.run(trim(9)), Reply::Lines { done: 2 });
    let task = m.task(id);
    assert_eq!((task.lines, task.tally.fired, task.folded.fired), (1, 4, 3));
    let exists = runs.map(|run| m.view().run(run).unwrap().is_some());
    assert_eq!(exists, [false, false, true, false]);
    m.outcome(runs[2], Outcome::Succeeded);
    assert_eq!(m.run(trim(9)), Reply::Lines { done: 1 });
}

#[test]
fn range_is_trimmed_only_when_all_of_it_is_old() {
    let mut m = Machine::new();
    let id = m.create("a", recurring(), next(60));
    m.decide(id, Decision::Lapse { last: at(180), count: 3, reason: Reason::Coalesced }, next(240));
    let trim = |before| Command::TrimLedger { task: id, before: at(before), max_lines: 9 };
    assert_eq!(m.run(trim(180)), Reply::Lines { done: 0 });
    assert_eq!(m.run(trim(181)), Reply::Lines { done: 1 });
    let task = m.task(id);
    assert_eq!((task.folded.coalesced, task.open_line), (3, None));
    m.decide(id, Decision::Lapse { last: at(240), count: 1, reason: Reason::Coalesced }, next(300));
    assert_eq!(m.task(id).tally.coalesced, 4);
}

#[test]
fn run_is_trimmed_only_when_older_than_the_cutoff() {
    let mut m = Machine::new();
    let id = m.create("a", recurring(), next(60));
    let run = m.fire(id, next(120)).unwrap();
    m.outcome(run, Outcome::Succeeded);
    let replies = [60, 61].map(|secs| m.run(Command::TrimLedger { task: id, before: at(secs), max_lines: 9 }));
    assert_eq!(replies, [0, 1].map(|done| Reply::Lines { done }));
}

#[test]
fn worker_list_of_a_broadcast_is_removed_with_the_run() {
    let mut m = Machine::new();
    let task = m.create("a", TaskSpec { broadcast: Some(Broadcast::default()), ..queue_task() }, None);
    let about = AboutWorker { queues: vec!["mail".into()], ..AboutWorker::default() };
    m.run(Command::HearWorkers { workers: vec![(worker("w"), about)] });
    let run = m.trigger("a");
    let token = m.get_run(run).token;
    assert!(m.attempt(run, token, AttemptAction::Parts));
    m.run(Command::CancelRun { namespace: "default".into(), run });
    assert!(m.attempt(run, token, AttemptAction::Parts), "the part is cancelled");
    let exists = [0; 2].map(|_| {
        let exists = m.view().run_blob(run, RunBlob::Workers).unwrap().is_some();
        m.run(Command::TrimLedger { task, before: at(9999), max_lines: 9 });
        exists
    });
    assert_eq!(exists, [true, false]);
}

#[test]
fn trim_due_is_emitted_when_the_ledger_exceeds_its_retention() {
    let mut m = Machine::new();
    let retention = Retention { runs: 2, age: Millis(0) };
    let id = m.create("a", TaskSpec { retention, ..recurring() }, next(60));
    let is_trim_due: Vec<_> = (2..8)
        .map(|n| {
            m.fire(id, next(60 * n));
            m.effects.contains(&Effect::TrimDue { task: id })
        })
        .collect();
    assert_eq!(is_trim_due, [false, false, true, false, false, false]);
}

#[test]
fn finished_one_shot_expires_after_a_day_unless_its_run_is_live() {
    let mut m = Machine::new();
    let id = m.create("a", one_shot(60), next(60));
    let run = m.fire(id, None).unwrap();
    let expire = Command::ExpireTask { task: id, max_lines: 10 };
    m.run(expire.clone());
    assert!(m.view().task(id).unwrap().is_some(), "the task has not expired yet");
    m.now = at(60).saturating_add(FINISHED_KEPT);
    m.run(expire.clone());
    assert!(m.view().task(id).unwrap().is_some(), "its run is live");
    assert!(matches!(m.effects[..], [Effect::ExpiryArmed { .. }]));
    m.outcome(run, Outcome::Succeeded);
    m.run(expire);
    assert_eq!(m.view().task(id).unwrap(), None);
    assert_eq!(m.view().run(run).unwrap(), None);
    assert_eq!(m.view().spec(id, 1).unwrap(), None);
    assert_eq!(m.view().find_task(&named("a")).unwrap(), None);
    assert_eq!(m.view().counts().unwrap(), Default::default());
}

#[test]
fn manual_run_postpones_the_expiry_of_a_finished_task() {
    let mut m = Machine::new();
    let spec = TaskSpec { on_finish: OnFinish::Delete, remaining: Some(1), ..recurring() };
    let id = m.create("a", spec, next(60));
    let run = m.fire(id, None).unwrap();
    m.outcome(run, Outcome::Succeeded);
    let finished = m.now;
    m.now = finished.saturating_add(Millis::from_secs(3600));
    m.run(Command::TriggerTask(TriggerTask { task: named("a"), idempotency: None }));
    let triggered = m.task(id).live[0];
    m.outcome(triggered, Outcome::Succeeded);
    let ended = m.now;
    assert!(m.effects.contains(&Effect::ExpiryArmed { task: id, wake_at: ended.saturating_add(FINISHED_KEPT) }));
    let expire = Command::ExpireTask { task: id, max_lines: 10 };
    m.now = finished.saturating_add(FINISHED_KEPT);
    m.run(expire.clone());
    assert!(m.view().task(id).unwrap().is_some(), "the retention starts at the end of the last run");
    m.now = ended.saturating_add(FINISHED_KEPT);
    m.run(expire);
    assert_eq!(m.view().task(id).unwrap(), None);
}

#[test]
fn deleted_task_is_removed_soon_after_its_last_run() {
    let mut m = Machine::new();
    let id = m.create("a", recurring(), next(60));
    let run = m.fire(id, next(120)).unwrap();
    m.delete("a", false);
    let deleted_at = m.now;
    let expiry_armed = |m: &Machine| Effect::ExpiryArmed { task: id, wake_at: m.now.saturating_add(DELETED_KEPT) };
    assert!(m.effects.contains(&expiry_armed(&m)), "{:?}", m.effects);
    m.now = deleted_at.saturating_add(DELETED_KEPT);
    let expire = Command::ExpireTask { task: id, max_lines: 10 };
    m.run(expire.clone());
    assert_eq!(m.effects, [expiry_armed(&m)], "its run is live");
    m.outcome(run, Outcome::Succeeded);
    m.run(expire);
    assert_eq!((m.view().task(id).unwrap(), m.view().run(run).unwrap()), (None, None));
}

#[test]
fn early_expiry_timer_is_armed_again() {
    let mut m = Machine::new();
    let id = m.create("a", one_shot(60), next(60));
    let run = m.fire(id, None).unwrap();
    m.outcome(run, Outcome::Succeeded);
    let due = at(60).saturating_add(FINISHED_KEPT);
    m.now = due.saturating_sub(Millis(100));
    m.run(Command::ExpireTask { task: id, max_lines: 10 });
    assert!(matches!(m.effects[..], [Effect::ExpiryArmed { wake_at, .. }] if wake_at == due), "{:?}", m.effects);
}

#[test]
fn stale_expiry_timer_does_nothing() {
    let mut m = Machine::new();
    let id = m.create("a", one_shot(60), next(60));
    let run = m.fire(id, None).unwrap();
    m.outcome(run, Outcome::Succeeded);
    m.put("a", recurring(), next(90_000));
    m.now = at(90_000).saturating_add(FINISHED_KEPT);
    assert_eq!(m.run(Command::ExpireTask { task: id, max_lines: 10 }), Reply::Done);
    assert_eq!(m.task(id).status, TaskStatus::Active);
}

#[test]
fn reused_name_survives_the_expiry_of_the_old_task() {
    let mut m = Machine::new();
    let old = m.create("a", recurring(), next(60));
    m.delete("a", false);
    let new = m.create("a", recurring(), next(60));
    assert_eq!(m.run(Command::ExpireTask { task: old, max_lines: 10 }), Reply::Done);
    assert_eq!(m.view().task(old).unwrap(), None);
    assert_eq!(m.view().find_task(&named("a")).unwrap().unwrap().id, new);
}

#[test]
fn timers_are_trimmed_up_to_now_and_never_come_back() {
    let mut m = Machine::new();
    m.create("a", one_shot(60), next(60));
    m.create("b", one_shot(90), next(90));
    m.now = at(70);
    m.run(Command::TrimTimers { before: at(1000) });
    assert_eq!(m.view().timers_trimmed_until(), at(70), "the future is not trimmed");
    let remaining: Vec<_> =
        m.view().timers(None, Timestamp::LAST, 9).unwrap().iter().map(|row| row.key.wake_at).collect();
    assert_eq!(remaining, [at(90)]);
    m.run(Command::TrimTimers { before: at(10) });
    assert_eq!(m.view().timers_trimmed_until(), at(70));
    m.create("late", one_shot(5), next(5));
    assert_eq!(m.view().timers(None, Timestamp::LAST, 1).unwrap()[0].key.wake_at, at(70));
}

#[test]
fn keys_are_deleted_only_after_they_expire() {
    let mut m = Machine::new();
    m.create("a", manual_task(), None);
    let run_with_key = |m: &mut Machine, key: &str| {
        let idempotency = Some(Idempotency { key: key.into(), fingerprint: 1 });
        let reply = m.run(Command::TriggerTask(TriggerTask { task: named("a"), idempotency }));
        let Reply::Run(started) = reply else { panic!("{reply:?}") };
        m.outcome(started.run, Outcome::Succeeded);
    };
    for key in ["x", "y", "z"] {
        run_with_key(&mut m, key);
    }
    let expire = |max_keys| Command::ExpireKeys { before: Timestamp::LAST, max_keys };
    assert_eq!(m.run(expire(9)), Reply::Lines { done: 0 });
    m.now = m.now.saturating_add(limits::IDEMPOTENCY_TTL).saturating_add(Millis(1));
    assert_eq!(m.run(expire(0)), Reply::Lines { done: 0 }, "a batch size of zero deletes nothing");
    assert_eq!(m.run(expire(2)), Reply::Lines { done: 2 });
    assert_eq!(m.run(expire(2)), Reply::Lines { done: 1 });
    assert_eq!(m.view().counts().unwrap().idempotency_keys, 0);
    assert_eq!(m.view().idempotency("default", "z").unwrap(), None);
    run_with_key(&mut m, "x");
    m.now = m.now.saturating_add(limits::IDEMPOTENCY_TTL).saturating_add(Millis(1));
    assert_eq!(m.run(expire(2)), Reply::Lines { done: 1 });
}

#[test]
fn keys_are_deleted_in_order_of_expiry() {
    let mut m = Machine::new();
    m.create("a", manual_task(), None);
    for secs in 0..3 {
        m.now = at(secs);
        let idempotency = Some(Idempotency { key: format!("of-{secs}"), fingerprint: 1 });
        m.run(Command::TriggerTask(TriggerTask { task: named("a"), idempotency }));
    }
    m.now = at(3).saturating_add(limits::IDEMPOTENCY_TTL);
    let expire = || Command::ExpireKeys { before: Timestamp::LAST, max_keys: 1 };
    assert_eq!([1, 1, 1, 0].map(|done| m.run(expire()) == Reply::Lines { done }), [true; 4], "no key is skipped");
}

#[test]
fn deleted_task_is_removed_in_batches() {
    for (runs, expected) in [(5, vec![2, 2]), (4, vec![2]), (1, vec![])] {
        let mut m = Machine::new();
        let id = m.create("a", manual_task(), None);
        for _ in 0..runs {
            let run = m.trigger("a");
            m.outcome(run, Outcome::Succeeded);
        }
        m.delete("a", false);
        let steps = std::iter::from_fn(|| match m.run(Command::ExpireTask { task: id, max_lines: 2 }) {
            Reply::Lines { done } => Some(done),
            _ => None,
        });
        assert_eq!(steps.collect::<Vec<u32>>(), expected);
        assert_eq!(m.view().task(id).unwrap(), None);
    }
}

#[test]
fn run_is_kept_until_its_follow_up_is_applied() {
    let mut m = Machine::new();
    let with_successor = |spec: TaskSpec| TaskSpec { on_end: Some("after".into()), ..spec };
    let once = m.create("once", with_successor(one_shot(60)), next(60));
    let often = m.create("often", with_successor(recurring()), next(60));
    let runs = [m.fire(once, None).unwrap(), m.fire(often, next(120)).unwrap()];
    runs.iter().for_each(|run| assert!(m.outcome(*run, Outcome::Succeeded)));
    m.now = at(60).saturating_add(FINISHED_KEPT);
    let collect_garbage = |m: &mut Machine| {
        m.run(Command::ExpireTask { task: once, max_lines: 9 });
        m.run(Command::TrimLedger { task: often, before: m.now, max_lines: 9 });
        runs.map(|run| m.view().run(run).unwrap().is_some())
    };
    assert_eq!(collect_garbage(&mut m), [true, true]);
    for run in runs {
        let token = m.get_run(run).token;
        assert!(m.attempt(run, token, AttemptAction::Follow));
    }
    assert_eq!(collect_garbage(&mut m), [false, false]);
}

#[test]
fn runs_after_a_live_run_are_trimmed_one_by_one() {
    // At this level, jobs start beside each other under `skip`.
    let mut m = Machine::at_level(Level::V19).with_node();
    let id = m.create("a", with_overlap(Overlap::Skip), next(9000));
    let runs = [m.trigger("a"), m.trigger("a"), m.trigger("a")];
    for run in &runs[1..] {
        m.outcome(*run, Outcome::Succeeded);
    }
    let trim = || Command::TrimLedger { task: id, before: at(9999), max_lines: 1 };
    assert_eq!([0; 3].map(|_| m.run(trim())), [1, 1, 0].map(|done| Reply::Lines { done }));
    assert_eq!(runs.map(|run| m.view().run(run).unwrap().is_some()), [true, false, false]);
}

#[test]
fn missed_run_is_still_counted_after_it_is_trimmed() {
    let mut m = Machine::new();
    let id = m.create("a", TaskSpec { start_by: Some(Millis::from_secs(5)), ..queue_task() }, None);
    let missed = m.trigger("a");
    let done = m.trigger("a");
    let token = m.get_run(missed).token;
    m.run(Command::CancelRun { namespace: "default".into(), run: done });
    m.now = at(6);
    assert!(m.attempt(missed, token, AttemptAction::Expire));
    assert_eq!(m.run(Command::TrimLedger { task: id, before: at(9999), max_lines: 9 }), Reply::Lines { done: 2 });
    let expected = Tally { fired: 2, triggered: 2, not_started: 1, ..Tally::default() };
    assert_eq!((m.task(id).folded, m.task(id).tally), (expected, expected));
}

#[test]
fn open_range_still_grows_after_earlier_entries_are_trimmed() {
    let mut m = Machine::new();
    let id = m.create("a", recurring(), next(60));
    let skip = |secs, reason| Decision::Lapse { last: at(secs), count: 1, reason };
    m.decide(id, skip(60, Reason::Coalesced), next(120));
    m.decide(id, skip(120, Reason::BeyondWindow), next(180));
    assert_eq!(m.run(Command::TrimLedger { task: id, before: at(61), max_lines: 9 }), Reply::Lines { done: 1 });
    m.decide(id, skip(180, Reason::BeyondWindow), next(240));
    let entries = m.view().ledger(id, &Default::default()).unwrap().items;
    assert_eq!(entries.iter().map(|entry| (entry.last, entry.count)).collect::<Vec<_>>(), [(at(180), 2)]);
}

#[test]
fn payload_output_and_dead_letter_are_removed_with_the_run() {
    let mut m = Machine::new();
    let id = m.create("a", queue_task(), None);
    let failed = Completion::Failed { error: "why".into(), retry: Default::default(), prepared: Some(Outcome::Failed) };
    let output = Some(Json::from_value(&"out".into()));
    let runs = [Completion::Succeeded { output }, failed].map(|result| {
        let namespace = "default".into();
        let what = RunSource::Task("a".into());
        let payload = Some(Json::from_value(&"in".into()));
        let carried = RunContext::default();
        let start = StartRun { namespace, what, payload, carried, idempotency: None, options: None };
        let Reply::Run(started) = m.run(Command::StartRun(Box::new(start))) else { panic!("the run should start") };
        let token = m.claim(claim_of("w", None, 1))[0].token;
        m.complete("w", (started.run, token), result);
        started.run
    });
    let exists = |m: &Machine| {
        runs.map(|run| {
            let blobs = [RunBlob::Payload, RunBlob::Output].map(|kind| m.view().run_blob(run, kind).unwrap().is_some());
            (blobs, m.view().is_dead_letter("default", "mail", run).unwrap())
        })
    };
    assert_eq!(exists(&m), [([true, true], false), ([true, false], true)]);
    let namespace = "default".into();
    let run = runs[1];
    let payload = None;
    let idempotency = None;
    m.run(Command::RetryRun(Box::new(RetryRun { namespace, run, payload, idempotency })));
    assert!(m.view().replay_of(run).unwrap().is_some());
    m.run(Command::TrimLedger { task: id, before: at(9999), max_lines: 9 });
    assert_eq!((exists(&m), m.view().replay_of(run).unwrap()), ([([false, false], false); 2], None));
}

#[test]
fn deleted_task_keeps_only_its_live_run_until_that_ends() {
    let mut m = Machine::new();
    let id = m.create("a", manual_task(), None);
    let runs = [m.trigger("a"), m.trigger("a")];
    m.outcome(runs[0], Outcome::Succeeded);
    m.delete("a", false);
    let expire = || Command::ExpireTask { task: id, max_lines: 9 };
    assert_eq!(m.run(expire()), Reply::Done);
    assert_eq!(m.task(id).lines, 1);
    m.outcome(runs[1], Outcome::Succeeded);
    assert_eq!(m.run(expire()), Reply::Done);
    assert_eq!(m.view().task(id).unwrap(), None);
}
