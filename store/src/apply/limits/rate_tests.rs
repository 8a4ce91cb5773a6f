//! Tests of when, and in which order, rate-limited runs start.

use std::cmp::Reverse;

use campanile_model::*;
use proptest::prelude::*;

use crate::Effect;
use crate::apply::limits::tests::{ModelQueue, model_next, run_timers_until};
use crate::apply::testing::*;

fn rate_limited(rate: &str) -> TaskSpec {
    TaskSpec { rate_limit: Some(RateLimit { key: "k".into(), rate: rate.parse().unwrap() }), ..manual_task() }
}

#[test]
fn attempts_with_one_key_are_spaced_across_tasks() {
    let cases = [("10/s", [0, 0, 50, 150, 250]), ("3/s", [0, 334, 667, 1000, 1334]), ("1000/s", [0; 5])];
    for (rate, expected) in cases {
        let mut m = Machine::new();
        for name in ["a", "b"] {
            m.create(name, rate_limited(rate), None);
        }
        let mut start_times = Vec::new();
        for name in ["a", "b", "a", "b", "a"] {
            m.trigger(name);
            start_times.extend(m.ready_attempts().iter().map(|_| 0));
        }
        start_times.extend(run_timers_until(&mut m, at(60)).into_iter().map(|(ms, _)| ms));
        assert_eq!(start_times, expected, "{rate}");
        let run = m.trigger("b");
        assert_eq!(m.get_run(run).state, RunState::Running, "the rate limit has recovered");
    }
}

#[test]
fn slot_goes_to_the_head_of_the_queue_when_due() {
    let mut m = Machine::new();
    m.create("a", rate_limited("2/s"), None);
    m.create("b", TaskSpec { priority: 5, ..rate_limited("2/s") }, None);
    let runs = ["a", "a", "a", "b", "a"].map(|task| m.trigger(task));
    assert_eq!(m.view().rate_wait_queue("default", "k").unwrap().waiting, 4);
    m.run(Command::PrioritizeRun { namespace: "default".into(), run: runs[4], priority: 9 });
    // A cancelled run uses up no slot.
    m.run(Command::CancelRun { namespace: "default".into(), run: runs[1] });
    assert_eq!(run_timers_until(&mut m, at(60)), [(500, runs[4]), (1000, runs[3]), (1500, runs[2])]);
    assert_eq!(m.view().rate_wait_queue("default", "k").unwrap(), WaitQueue::default());
}

#[test]
fn rate_queue_has_one_timer() {
    let mut m = Machine::new();
    m.create("a", rate_limited("1/s"), None);
    let armed = [0; 9].map(|_| {
        m.trigger("a");
        m.effects.iter().filter(|effect| matches!(effect, Effect::RunTimerArmed { .. })).count()
    });
    assert_eq!(armed, [0, 1, 0, 0, 0, 0, 0, 0, 0]);
}

#[test]
fn new_rate_applies_to_waiting_runs() {
    /// The new rate, how many runs start at once, and the start time and index of each later run.
    type Case = (Option<&'static str>, usize, &'static [(i64, usize)]);
    let cases: [Case; 4] = [
        (Some("10/s"), 2, &[(5050, 3), (5150, 4)]),
        (None, 4, &[]),
        (Some("1/m"), 0, &[(60_000, 1), (120_000, 2)]),
        (Some("1/2m"), 0, &[(120_000, 1)]),
    ];
    for (rate, at_once, later) in cases {
        let mut m = Machine::new();
        m.create("a", rate_limited("1/m"), None);
        let runs = [0; 5].map(|_| m.trigger("a"));
        m.now = at(5);
        m.put("a", rate.map_or_else(manual_task, rate_limited), None);
        assert_eq!(m.ready_attempts(), runs[1..=at_once], "{rate:?}");
        let later: Vec<_> = later.iter().map(|(ms, run)| (*ms, runs[*run])).collect();
        assert_eq!(run_timers_until(&mut m, at(170)), later, "{rate:?}");
    }
}

#[test]
fn head_of_the_queue_uses_the_rate_of_its_own_task() {
    for way in ["urgent", "moved", "alone"] {
        let mut m = Machine::new();
        m.create("slow", rate_limited("1/h"), None);
        m.create("fast", TaskSpec { priority: if way == "urgent" { 5 } else { 0 }, ..rate_limited("1/s") }, None);
        let [_, slow, fast] = ["slow", "slow", "fast"].map(|task| m.trigger(task));
        let namespace = "default".to_owned();
        match way {
            "moved" => drop(m.run(Command::PrioritizeRun { namespace, run: fast, priority: 5 })),
            "alone" => drop(m.run(Command::CancelRun { namespace, run: slow })),
            _ => {}
        }
        assert_eq!(run_timers_until(&mut m, at(1)), [(1000, fast)], "{way}");
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }
}

#[test]
fn retry_bypasses_the_queue_once_its_rate_is_removed() {
    let mut m = Machine::new();
    for name in ["a", "b"] {
        m.create(name, rate_limited("1/m"), None);
    }
    let [run, waiting] = ["a", "b"].map(|task| m.trigger(task));
    m.outcome(run, Outcome::Retry { after: Millis(1000), timed_out: false });
    m.put("a", manual_task(), None);
    m.now = at(1);
    let token = m.get_run(run).token;
    assert!(m.attempt(run, token, AttemptAction::Retry));
    assert_eq!((m.get_run(run).state, m.get_run(waiting).waits_for_rate()), (RunState::Running, true));
}

#[test]
fn one_entry_grants_a_bounded_number_of_slots() {
    let mut m = Machine::new();
    m.create("a", rate_limited("1/m"), None);
    let trigger = || Command::TriggerTask(TriggerTask { task: named("a"), idempotency: None });
    m.run_all((0..super::MAX_ADMITTED_PER_ENTRY + 3).map(|_| trigger()).collect());
    m.put("a", manual_task(), None);
    assert_eq!(m.ready_attempts().len(), super::MAX_ADMITTED_PER_ENTRY as usize);
    assert_eq!(run_timers_until(&mut m, at(0)).len(), 2, "the rest start with the next entry");
}

#[test]
fn rate_limited_run_holds_no_permit_and_expires_at_start_by() {
    let mut m = Machine::new();
    let both = TaskSpec {
        concurrency: Some(Concurrency { key: "one".into(), limit: 1 }),
        start_by: Some(Millis::from_secs(5)),
        ..rate_limited("1/m")
    };
    m.create("a", both, None);
    let runs = [0; 3].map(|_| m.trigger("a"));
    m.outcome(runs[0], Outcome::Succeeded);
    let waiting = m.get_run(runs[1]);
    assert!(waiting.waits_for_rate() && !m.get_run(runs[2]).waits_for_rate());
    assert_eq!(m.view().concurrency_wait_queue("default", "one").unwrap(), WaitQueue::default());
    m.now = at(5).saturating_add(Millis(1));
    assert!(m.attempt(waiting.id, waiting.token, AttemptAction::Expire));
    assert_eq!((m.get_run(waiting.id).state, m.get_run(runs[2]).waits_for_rate()), (RunState::Missed, true));
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn expired_run_gets_no_slot() {
    let mut m = Machine::new();
    m.create("a", TaskSpec { start_by: Some(Millis::from_secs(5)), ..rate_limited("1/m") }, None);
    m.create("patient", rate_limited("1/m"), None);
    let [_, first, second, patient] = ["a", "a", "a", "patient"].map(|task| m.trigger(task));
    // The cluster had no leader when their `start_by` passed.
    m.now = at(60);
    for run in [first, second] {
        assert!(m.ready_attempts().is_empty());
        let token = m.get_run(run).token;
        assert!(m.attempt(run, token, AttemptAction::Expire));
        assert_eq!(m.get_run(run).state, RunState::Missed);
    }
    assert_eq!(m.ready_attempts(), [patient]);
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

proptest! {
    /// Two runs start each second while any wait, in the order of the queue.
    #[test]
    fn no_slot_is_lost_or_granted_twice(steps in proptest::collection::vec((0..9u8, 0..6usize), 1..60)) {
        let priorities = [i8::MIN, 0, 2, i8::MAX];
        let name_of = |priority: i8| format!("with{priority}");
        let mut m = Machine::new();
        for priority in priorities {
            m.create(&name_of(priority), TaskSpec { priority, ..rate_limited("2/s") }, None);
        }
        let interval = Millis(500);
        let mut last = None::<Timestamp>;
        let mut queue = ModelQueue::new();
        let mut started = Vec::new();
        let mut expected = Vec::new();
        for (step, pick) in steps {
            let waiting = queue.iter().nth(pick).map(|(position, since)| (*position, *since));
            match (step, waiting) {
                (0..=3, _) => {
                    let priority = priorities[pick % 4];
                    let run = m.trigger(&name_of(priority));
                    started.extend(m.ready_attempts().into_iter().map(|run| (m.now.millis_from(at(0)), run)));
                    if queue.is_empty() && last.is_none_or(|last| last.saturating_add(interval) <= m.now) {
                        last = Some(m.now);
                        expected.push((m.now.millis_from(at(0)), run));
                    } else {
                        queue.insert((Reverse(priority), run), m.now);
                    }
                }
                (4, Some((position, _))) => {
                    m.run(Command::CancelRun { namespace: "default".into(), run: position.1 });
                    queue.remove(&position);
                }
                (5, Some((position, since))) => {
                    let run = position.1;
                    let priority = priorities[pick % 4];
                    m.run(Command::PrioritizeRun { namespace: "default".into(), run, priority });
                    queue.remove(&position);
                    queue.insert((Reverse(priority), run), since);
                }
                _ => {
                    let until = m.now.saturating_add(Millis(pick as u64 * 170));
                    started.extend(run_timers_until(&mut m, until));
                    while let Some((next, free)) = model_next(&queue).zip(last.map(|last| last.saturating_add(interval)))
                        && free <= until
                    {
                        queue.remove(&next);
                        last = Some(free);
                        expected.push((free.millis_from(at(0)), next.1));
                    }
                }
            }
            prop_assert_eq!(&started, &expected);
            prop_assert_eq!(m.view().rate_wait_queue("default", "k").unwrap().waiting, queue.len() as u64);
        }
        prop_assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }
}
