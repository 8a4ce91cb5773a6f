//! Tests of concurrency limits and dedup keys: which runs start, and which wait.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use campanile_model::*;
use proptest::prelude::*;

use super::super::testing::*;
use crate::{DeadLetterQuery, Effect};

fn limited(limit: u32) -> TaskSpec {
    TaskSpec { concurrency: Some(Concurrency { key: "k".into(), limit }), ..manual_task() }
}

fn with_rate_and_dedup(mode: DedupMode) -> TaskSpec {
    let rate = "2/s".parse().unwrap();
    let dedup = Dedup { key: "k".into(), ttl: Millis::from_secs(60), mode };
    TaskSpec { rate_limit: Some(RateLimit { key: "k".into(), rate }), dedup: Some(dedup), ..manual_task() }
}

#[test]
fn runs_with_one_key_start_by_priority_and_age() {
    let mut m = Machine::new();
    m.create("a", limited(1), None);
    m.create("b", TaskSpec { priority: 5, ..limited(1) }, None);
    let runs = [m.trigger("a"), m.trigger("a"), m.trigger("b"), m.trigger("b")];
    assert_eq!(m.get_run(runs[0]).token, Token(runs[0].0), "a run with a free permit starts without queueing");
    let mut order = Vec::new();
    for _ in runs {
        let live = m.view().live_runs(None, usize::MAX).unwrap();
        let running: Vec<RunId> = live.iter().filter(|run| run.state == RunState::Running).map(|run| run.id).collect();
        assert_eq!(running.len(), 1, "one at a time");
        order.push(running[0]);
        assert!(m.outcome(running[0], Outcome::Succeeded));
    }
    assert_eq!(order, [runs[0], runs[2], runs[3], runs[1]]);
    assert_eq!(m.view().concurrency_wait_queue("default", "k").unwrap(), WaitQueue::default());
}

#[test]
fn long_wait_outranks_a_higher_priority() {
    let mut m = Machine::new();
    for (task, priority) in [("a", 0), ("b", 2), ("c", 1)] {
        m.create(task, TaskSpec { priority, ..limited(1) }, None);
    }
    let first = m.trigger("a");
    let low = [m.trigger("a"), m.trigger("a")];
    m.now = at(8);
    let high = [m.trigger("b"), m.trigger("b")];
    m.now = at(11);
    let late = [m.trigger("b"), m.trigger("c")];
    let heads: Vec<RunId> = m.view().wait_queue_heads("default", "k").unwrap().iter().map(|run| run.id).collect();
    assert_eq!(heads, [high[0], late[1], low[0]], "one of each priority");
    assert!(m.view().wait_queue_heads("default", "").unwrap().is_empty());
    let mut ended = first;
    for next in [high[0], high[1], low[0], low[1], late[0], late[1]] {
        m.outcome(ended, Outcome::Succeeded);
        assert_eq!(m.ready_attempts(), [next]);
        ended = next;
    }
    m.outcome(ended, Outcome::Succeeded);
    assert_eq!(m.view().concurrency_wait_queue("default", "k").unwrap(), WaitQueue::default());
}

#[test]
fn back_off_releases_the_permit_and_a_raised_limit_admits_runs() {
    let mut m = Machine::new();
    m.create("a", limited(1), None);
    let runs: Vec<RunId> = (0..5).map(|_| m.trigger("a")).collect();
    m.outcome(runs[0], Outcome::Retry { after: Millis::from_secs(9), timed_out: false });
    assert_eq!(m.ready_attempts(), [runs[1]]);
    m.put("a", limited(3), None);
    assert_eq!(m.ready_attempts(), [runs[2], runs[3]], "the new limit applies to waiting runs");
    let late = m.trigger("a");
    assert!(m.ready_attempts().is_empty());
    for (run, next) in [(runs[1], vec![runs[4]]), (runs[2], vec![late]), (runs[3], vec![])] {
        m.outcome(run, Outcome::Succeeded);
        assert_eq!(m.ready_attempts(), next);
    }
    let other = TaskSpec { concurrency: Some(Concurrency { key: "other".into(), limit: 9 }), ..manual_task() };
    let more = [m.trigger("a"), m.trigger("a"), m.trigger("a")];
    m.put("a", other, None);
    m.outcome(late, Outcome::Succeeded);
    assert_eq!(m.ready_attempts(), [more[1]], "the limit of another key does not apply");
}

#[test]
fn removing_a_limit_admits_all_waiting_runs() {
    let mut m = Machine::new();
    m.create("a", limited(1), None);
    let runs = [m.trigger("a"), m.trigger("a"), m.trigger("a")];
    m.put("a", manual_task(), None);
    assert_eq!((m.ready_attempts(), m.effects.contains(&Effect::LimitRaised)), (runs[1..].to_vec(), true));
    // A retry also bypasses the runs that wait by then.
    m.create("b", limited(1), None);
    let waiting = m.trigger("b");
    m.outcome(runs[1], Outcome::Retry { after: Millis::from_secs(5), timed_out: false });
    assert!(m.ready_attempts().is_empty(), "two runs hold permits");
    m.now = at(5);
    let token = m.get_run(runs[1]).token;
    assert!(m.attempt(runs[1], token, AttemptAction::Retry));
    assert_eq!(m.ready_attempts(), [runs[1]]);
    for (run, next) in [(runs[0], vec![]), (runs[1], vec![]), (runs[2], vec![waiting])] {
        m.outcome(run, Outcome::Succeeded);
        assert_eq!(m.ready_attempts(), next);
    }
    m.outcome(waiting, Outcome::Succeeded);
    assert_eq!(m.view().concurrency_wait_queue("default", "k").unwrap(), WaitQueue::default());
}

#[test]
fn run_without_a_limit_overtakes_waiting_runs() {
    let mut m = Machine::new();
    m.create("a", limited(1), None);
    m.create("b", limited(1), None);
    let first = m.trigger("b");
    let waiting = m.trigger("b");
    let free = m.trigger("a");
    m.put("a", manual_task(), None);
    assert!(m.ready_attempts().is_empty(), "a blocked run is ahead of it");
    let tokens = [waiting, free].map(|run| m.get_run(run).token);
    assert!(!m.attempt(waiting, tokens[0], AttemptAction::Retry));
    assert!(m.attempt(free, tokens[1], AttemptAction::Retry));
    assert_eq!(m.ready_attempts(), [free]);
    m.outcome(first, Outcome::Succeeded);
    assert!(m.ready_attempts().is_empty(), "the unlimited run counts against the key while it runs");
    m.outcome(free, Outcome::Succeeded);
    assert_eq!(m.ready_attempts(), [waiting]);
}

#[test]
fn wait_queue_uses_age_and_changed_limits() {
    let mut m = Machine::new();
    m.create("a", limited(1), None);
    m.create("b", TaskSpec { priority: 1, ..limited(1) }, None);
    let first = m.trigger("a");
    let low = m.trigger("a");
    m.now = at(6);
    m.trigger("b");
    m.outcome(first, Outcome::Succeeded);
    assert_eq!(m.ready_attempts(), [low]);
    m.put("a", limited(2), None);
    m.put("b", TaskSpec { priority: 1, ..limited(2) }, None);
    assert_eq!(m.view().concurrency_wait_queue("default", "k").unwrap().waiting, 0);
}

fn with_dedup(key: &str, mode: DedupMode, base: TaskSpec) -> TaskSpec {
    TaskSpec { dedup: Some(Dedup { key: key.into(), ttl: Millis::from_secs(60), mode }), ..base }
}

#[test]
fn only_one_retry_with_a_dedup_key_is_live_at_a_time() {
    let mut m = Machine::new();
    m.create("a", with_dedup("k", DedupMode::Reject, queue_task()), None);
    let query = DeadLetterQuery { namespace: "default".into(), queue: "mail".into(), task: None, after: None, max: 9 };
    let dead = |m: &Machine| m.view().dead_letters(&query).unwrap().items.iter().map(|run| run.id).collect::<Vec<_>>();
    // The key is free again after a minute.
    let failed = [0, 60].map(|secs| {
        m.now = at(secs);
        let run = m.trigger("a");
        let token = m.claim(claim_of("w", None, 1))[0].token;
        let retry = Default::default();
        let prepared = Some(Outcome::Failed);
        m.complete("w", (run, token), Completion::Failed { error: "why".into(), retry, prepared });
        run
    });
    assert_eq!(dead(&m), failed);
    let [first, second] = failed.map(|run| {
        let retry = RetryRun { namespace: "default".into(), run, payload: None, idempotency: None };
        m.run(Command::RetryRun(Box::new(retry)))
    });
    let Reply::Run(again) = first else { panic!("a finished holder must not block a retry: {first:?}") };
    assert_eq!(m.get_run(again.run).retry_of, Some(failed[0]));
    assert_eq!(second, Reply::Deduplicated(again), "a live run holds the key");
    assert_eq!(dead(&m), failed[1..], "the second run was not retried");
}

#[test]
fn run_is_not_replaced_by_a_skipped_occurrence() {
    let mut m = Machine::new();
    let base = TaskSpec { overlap: Overlap::Skip, ..queue_task() };
    let spec = TaskSpec { schedules: vec![Schedule::Every(Millis::from_secs(60))], ..base };
    let id = m.create("a", with_dedup("k", DedupMode::Replace, spec), next(90));
    m.trigger("a");
    m.claim(claim_of("w", None, 1));
    // The first run is still live, but its key has expired.
    m.now = at(61);
    let waiting = m.trigger("a");
    assert_eq!(m.fire(id, next(150)), None);
    assert_eq!((m.get_run(waiting).state, m.task(id).tally.overlap), (RunState::Pending, 1));
}

#[test]
fn run_is_not_replaced_by_one_over_quota() {
    let cases = [(1, Some(Code::QuotaExceeded), RunState::Pending), (2, None, RunState::Cancelled)];
    for (live_runs, rejection, state) in cases {
        let mut m = Machine::new();
        m.create("a", with_dedup("k", DedupMode::Replace, queue_task()), None);
        m.create("b", manual_task(), None);
        let waiting = m.trigger("a");
        m.trigger("b");
        let quota = Quota { live_runs: Some(live_runs), ..Quota::default() };
        assert_eq!(m.run(Command::SetQuota { namespace: "default".into(), quota }), Reply::Done);
        let reply = m.run(Command::TriggerTask(TriggerTask { task: named("a"), idempotency: None }));
        let actual = (code(&reply), m.get_run(waiting).state);
        assert_eq!(actual, (rejection, state), "quota of {live_runs} live runs");
    }
}

#[test]
fn scheduled_run_replaces_the_only_live_run() {
    let mut m = Machine::new();
    let base = TaskSpec { overlap: Overlap::Skip, ..queue_task() };
    let spec = TaskSpec { schedules: vec![Schedule::Every(Millis::from_secs(60))], ..base };
    let id = m.create("a", with_dedup("k", DedupMode::Replace, spec), next(50));
    let waiting = m.trigger("a");
    // Scheduled occurrences fire regardless of the quota.
    let quota = Quota { live_runs: Some(0), ..Quota::default() };
    assert_eq!(m.run(Command::SetQuota { namespace: "default".into(), quota }), Reply::Done);
    assert!(m.fire(id, next(110)).is_some());
    assert_eq!((m.get_run(waiting).state, m.task(id).tally.overlap), (RunState::Cancelled, 0));
}

#[test]
fn run_is_not_replaced_by_one_whose_buffer_is_full() {
    let mut m = Machine::new();
    m.create("a", with_dedup("k", DedupMode::Replace, TaskSpec { overlap: Overlap::BufferAll, ..manual_task() }), None);
    m.create("b", with_dedup("k", DedupMode::Replace, queue_task()), None);
    let start = |task: &str, key: &str| {
        let namespace = "default".to_owned();
        let what = RunSource::Task(task.to_owned());
        let carried = RunContext { dedup: Some(key.to_owned()), ..RunContext::default() };
        Command::StartRun(Box::new(StartRun {
            namespace,
            what,
            payload: None,
            carried,
            idempotency: None,
            options: None,
        }))
    };
    m.run_all((0..=limits::BUFFERED_RUNS).map(|number| start("a", &format!("a{number}"))).collect());
    let Reply::Run(waiting) = m.run(start("b", "b")) else { panic!("the run did not start") };
    assert_eq!(code(&m.run(start("a", "b"))), Some(Code::Overloaded));
    assert_eq!(m.get_run(waiting.run).state, RunState::Pending, "both would be lost");
    assert_eq!(code(&m.run(start("a", "a5"))), None, "replacing a buffered run frees a slot in the buffer");
}

#[test]
fn dedup_key_is_held_by_one_run() {
    for (mode, is_replaced) in [(DedupMode::Reject, false), (DedupMode::Extend, false), (DedupMode::Replace, true)] {
        let mut m = Machine::new();
        m.create("first", TaskSpec { dedup: None, ..with_rate_and_dedup(mode) }, None);
        m.create("a", with_rate_and_dedup(mode), None);
        m.trigger("first");
        let earlier = m.trigger("a");
        assert_eq!(m.get_run(earlier).state, RunState::Pending, "the run waits for a rate slot");
        m.now = at(50);
        let next = m.trigger("a");
        assert_eq!(next != earlier, is_replaced);
        let ended = m.effects.iter().any(|effect| matches!(effect, Effect::RunEnded { run, .. } if *run == earlier));
        assert_eq!(ended, is_replaced);
        assert_eq!(m.get_run(earlier).replaced_by(), is_replaced.then_some(next));
        m.now = at(61);
        assert_eq!(m.trigger("a") == next, mode == DedupMode::Extend, "{mode:?}");
    }
}

#[test]
fn run_released_after_starting_is_neither_missed_nor_replaced() {
    for has_started in [true, false] {
        let mut m = Machine::new();
        let spec = TaskSpec { start_by: Some(Millis::from_secs(5)), ..queue_task() };
        m.create("a", with_dedup("k", DedupMode::Replace, spec), None);
        let run = m.trigger("a");
        let token = m.claim(claim_of("w", None, 1))[0].token;
        if has_started {
            m.heartbeat("w", (run, token), Some("half way"));
        }
        m.now = at(4);
        assert_eq!(m.complete("w", (run, token), Completion::Released), CompleteReply::Taken(RunState::Pending));
        let waiting = m.get_run(run);
        assert_eq!(
            (waiting.attempt, waiting.expires_at().is_none()),
            (0, has_started),
            "no attempt counts in either case"
        );
        assert_ne!(m.trigger("a"), run);
        assert_eq!(m.get_run(run).state, if has_started { RunState::Pending } else { RunState::Cancelled });
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }
}

#[test]
fn deduplication_is_reported_and_a_released_run_stays_started() {
    let mut m = Machine::new();
    m.create("a", with_dedup("k", DedupMode::Reject, queue_task()), None);
    let trigger = Command::TriggerTask(TriggerTask { task: named("a"), idempotency: None });
    let [first, again] = [m.run(trigger.clone()), m.run(trigger)];
    assert_ne!(first, again);
    let LeasedRun { run, token, .. } = m.claim(claim_of("w", None, 1))[0];
    m.heartbeat("w", (run, token), None);
    m.complete("w", (run, token), Completion::Released);
    let remembered = m.view().worker(&worker("w")).unwrap().unwrap().claims.len();
    assert_eq!((m.get_run(run).has_begun(), remembered), (true, 1));
}

#[test]
fn an_occurrence_whose_key_is_taken_does_not_fire() {
    let mut m = Machine::new();
    let spec = with_dedup("k", DedupMode::Reject, TaskSpec { remaining: Some(5), ..recurring() });
    let id = m.create("a", spec, next(10));
    // At second 10, 69 and 70: the key is free again after a minute, and not before.
    let fired = [69, 70, 130].map(|following| m.fire(id, next(following)).is_some());
    assert_eq!(fired, [true, false, true]);
    let task = m.task(id);
    assert_eq!((task.remaining, task.tally.fired, task.tally.deduplicated), (Some(3), 2, 1));
}

#[test]
fn one_entry_admits_a_bounded_number_across_raised_limits() {
    let mut m = Machine::new();
    let spec_with = |name: &str, limit| {
        let concurrency = Some(Concurrency { key: name.into(), limit });
        TaskSpec { concurrency, ..manual_task() }
    };
    let each = super::MAX_ADMITTED_PER_ENTRY / 3 * 2;
    for name in ["a", "b"] {
        m.create(name, spec_with(name, 1), None);
        let trigger = || Command::TriggerTask(TriggerTask { task: named(name), idempotency: None });
        m.run_all((0..=each).map(|_| trigger()).collect());
    }
    let puts = ["a", "b"].map(|name| {
        let put = m.prepared_put(name, spec_with(name, u32::MAX), PutMode::Upsert, None);
        Command::PutTask(Box::new(put))
    });
    m.run_all(puts.into());
    assert_eq!(m.ready_attempts().len(), super::MAX_ADMITTED_PER_ENTRY as usize);
    let remaining = u64::from(2 * each - super::MAX_ADMITTED_PER_ENTRY);
    assert_eq!(
        m.view().concurrency_wait_queue("default", "b").unwrap().waiting,
        remaining,
        "the rest start when other runs end"
    );
    // They also start when the leader checks one of them again.
    let live = m.view().live_runs(None, usize::MAX).unwrap();
    let waiting = live.iter().find(|run| run.waits_for_limit()).expect("a run is waiting");
    assert!(m.attempt(waiting.id, waiting.token, AttemptAction::Retry));
    assert_eq!(
        (m.ready_attempts().len() as u64, m.view().concurrency_wait_queue("default", "b").unwrap().waiting),
        (remaining, 0)
    );
}

#[test]
fn raising_or_removing_a_limit_emits_an_effect() {
    let cases = [[Some(2), Some(3)], [Some(2), None], [Some(2), Some(2)], [Some(2), Some(1)], [None, Some(2)]];
    let raised = cases.map(|limits| {
        let [before, after] = limits.map(|limit| limit.map_or_else(manual_task, limited));
        let mut m = Machine::new();
        m.create("a", before, None);
        m.put("a", after, None);
        m.effects.contains(&Effect::LimitRaised)
    });
    assert_eq!(raised, [true, true, false, false, false]);
}

#[test]
fn run_admitted_after_a_fence_in_one_entry_is_not_fenced() {
    let mut m = Machine::new();
    for name in ["a", "b"] {
        let concurrency = Some(Concurrency { key: name.into(), limit: 1 });
        m.create(name, TaskSpec { concurrency, ..manual_task() }, None);
    }
    let [first, _, second, waiting] = ["a", "a", "b", "b"].map(|task| m.trigger(task));
    let cancel = |run| Command::CancelRun { namespace: "default".into(), run };
    let restart = Command::NodeUp { node: NodeId(1), incarnation: 12, shards: Vec::new() };
    m.run_all(vec![cancel(first), restart, cancel(second)]);
    assert!(m.outcome(waiting, Outcome::Succeeded));
}

/// Expires all run timers up to `last`, in order, as the leader does. Returns each started run with its start time in
/// milliseconds since the test began.
pub(super) fn run_timers_until(m: &mut Machine, last: Timestamp) -> Vec<(i64, RunId)> {
    let mut started = Vec::new();
    loop {
        let view = m.view();
        let timers = view.timers(None, last.saturating_add(Millis(1)), usize::MAX).unwrap();
        let Some(due) = timers.into_iter().find(|row| view.is_pending(row, None).unwrap()) else {
            m.now = m.now.max(last);
            return started;
        };
        let (Timer::Retry(run), Some(token)) = (due.key.timer, due.token) else { panic!("{due:?}") };
        m.now = m.now.max(due.key.wake_at);
        m.attempt(run, token, AttemptAction::Retry);
        started.extend(m.ready_attempts().into_iter().map(|run| (m.now.millis_from(at(0)), run)));
    }
}

/// A model of a wait queue: when each run joined, ordered by priority and run id.
pub(super) type ModelQueue = BTreeMap<(Reverse<i8>, RunId), Timestamp>;

/// Returns the model's next run: of the first runs of all priorities, the one that has waited longest. A priority point
/// counts as five seconds.
pub(super) fn model_next(queue: &ModelQueue) -> Option<(Reverse<i8>, RunId)> {
    let mut first = BTreeMap::new();
    for ((priority, run), since) in queue {
        let effective_since = since.as_millis() - i64::from(priority.0) * 5000;
        first.entry(*priority).or_insert((effective_since, *priority, *run));
    }
    first.into_values().min().map(|(_, priority, run)| (priority, run))
}

proptest! {
    /// Two runs hold permits whenever there are at least two, and the cached queue heads match the rows.
    #[test]
    fn next_run_takes_a_permit_as_soon_as_one_is_free(
        steps in proptest::collection::vec((0..9u8, 0..6usize), 1..60),
    ) {
        let priorities = [i8::MIN, 0, 2, i8::MAX];
        let name_of = |priority: i8| format!("with{priority}");
        let mut m = Machine::new();
        for priority in priorities {
            m.create(&name_of(priority), TaskSpec { priority, ..limited(2) }, None);
        }
        let mut queue = ModelQueue::new();
        let mut running = BTreeSet::<RunId>::new();
        for (step, pick) in steps {
            let waiting = queue.iter().nth(pick).map(|(position, since)| (*position, *since));
            match (step, waiting) {
                (0..=3, _) => {
                    let priority = priorities[pick % 4];
                    let run = m.trigger(&name_of(priority));
                    queue.insert((Reverse(priority), run), m.now);
                }
                (4..=5, _) => {
                    if let Some(run) = running.iter().nth(pick % 2).copied() {
                        m.outcome(run, Outcome::Succeeded);
                        running.remove(&run);
                    }
                }
                (6, Some((position, _))) => {
                    m.run(Command::CancelRun { namespace: "default".into(), run: position.1 });
                    queue.remove(&position);
                }
                (7, Some((position, since))) => {
                    let run = position.1;
                    let priority = priorities[pick % 4];
                    m.run(Command::PrioritizeRun { namespace: "default".into(), run, priority });
                    queue.remove(&position);
                    queue.insert((Reverse(priority), run), since);
                }
                (8, _) => m.now = m.now.saturating_add(Millis::from_secs(pick as u64 * 4)),
                _ => {}
            }
            while running.len() < 2
                && let Some(next) = model_next(&queue)
            {
                queue.remove(&next);
                running.insert(next.1);
            }
            let live = m.view().live_runs(None, usize::MAX).unwrap();
            let runs = live.iter().filter(|run| run.state == RunState::Running).map(|run| run.id);
            prop_assert_eq!(runs.collect::<BTreeSet<RunId>>(), running.clone());
            prop_assert_eq!(live.len(), running.len() + queue.len());
            let reloaded = super::load(m.view().read()).unwrap();
            prop_assert_eq!(&reloaded, &m.applier.pending_batch().unwrap().cached.wait_queue_heads);
        }
    }
}
