//! Tests of runs that have both a concurrency limit and a rate limit.

use campanile_model::*;
use proptest::prelude::*;

use crate::apply::limits::tests::run_timers_until;
use crate::apply::testing::*;

/// Builds a task with an optional concurrency limit (key `place`) and an optional rate limit (key `time`).
fn with_limits(limit: Option<u32>, rate: Option<&str>) -> TaskSpec {
    let concurrency = limit.map(|limit| Concurrency { key: "place".into(), limit });
    let rate_limit = rate.map(|rate| RateLimit { key: "time".into(), rate: rate.parse().unwrap() });
    TaskSpec { concurrency, rate_limit, ..manual_task() }
}

/// Returns how many runs wait for a permit, and how many for a rate slot.
fn waiting(m: &Machine) -> (u64, u64) {
    let view = m.view();
    (
        view.concurrency_wait_queue("default", "place").unwrap().waiting,
        view.rate_wait_queue("default", "time").unwrap().waiting,
    )
}

fn prioritize(m: &mut Machine, run: RunId, priority: i8) {
    m.run(Command::PrioritizeRun { namespace: "default".into(), run, priority });
}

#[test]
fn run_waiting_for_a_slot_holds_no_permit() {
    let mut m = Machine::new();
    m.create("a", with_limits(Some(1), Some("1/1d")), None);
    m.create("b", TaskSpec { priority: 100, ..with_limits(Some(1), None) }, None);
    let first = m.trigger("a");
    m.outcome(first, Outcome::Succeeded);
    let [blocked, other] = ["a", "b"].map(|task| m.trigger(task));
    assert_eq!((m.get_run(blocked).state, m.get_run(other).state), (RunState::Pending, RunState::Running));
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn free_permit_goes_to_the_next_run_with_a_due_slot() {
    let mut m = Machine::new();
    m.create("both", with_limits(Some(1), Some("1/m")), None);
    m.create("place", with_limits(Some(1), None), None);
    let [first, second, third, other] = ["both", "both", "both", "place"].map(|task| m.trigger(task));
    assert_eq!(waiting(&m), (1, 1));
    m.outcome(first, Outcome::Succeeded);
    assert_eq!(m.ready_attempts(), [other]);
    m.outcome(other, Outcome::Succeeded);
    assert_eq!(run_timers_until(&mut m, at(200)), [(60_000, second)]);
    m.outcome(second, Outcome::Succeeded);
    assert_eq!(m.ready_attempts(), [third], "its slot was already due");
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn slot_is_taken_only_with_a_permit() {
    let mut m = Machine::new();
    for (name, spec) in [("place", with_limits(Some(1), None)), ("time", with_limits(None, Some("1/m")))] {
        m.create(name, spec, None);
    }
    m.create("both", with_limits(Some(1), Some("1/m")), None);
    m.create("urgent", TaskSpec { priority: 5, ..with_limits(Some(1), Some("1/m")) }, None);
    let [holder, first, second, urgent] = ["place", "both", "both", "urgent"].map(|task| m.trigger(task));
    let rate_only = m.trigger("time");
    assert_eq!((m.get_run(rate_only).state, waiting(&m)), (RunState::Running, (2, 0)));
    m.outcome(holder, Outcome::Succeeded);
    assert_eq!((m.ready_attempts(), waiting(&m)), (vec![], (0, 2)));
    assert_eq!(run_timers_until(&mut m, at(130)), [(60_000, urgent)]);
    m.outcome(urgent, Outcome::Succeeded);
    assert_eq!(m.ready_attempts(), [first]);
    m.outcome(first, Outcome::Succeeded);
    assert_eq!(run_timers_until(&mut m, at(190)), [(180_000, second)]);
    m.outcome(second, Outcome::Succeeded);
    assert_eq!(m.view().concurrency_wait_queue("default", "place").unwrap(), WaitQueue::default());
}

#[test]
fn run_with_both_limits_does_not_starve() {
    let mut m = Machine::new();
    m.create("place", with_limits(Some(1), None), None);
    m.create("time", with_limits(None, Some("1/m")), None);
    m.create("both", with_limits(Some(1), Some("1/m")), None);
    let [holder, _, run, next, rate_only, _, _] =
        ["place", "time", "both", "place", "time", "place", "time"].map(|task| m.trigger(task));
    assert_eq!(run_timers_until(&mut m, at(60)), [(60_000, rate_only)], "the run with both limits has no permit");
    m.outcome(holder, Outcome::Succeeded);
    assert_eq!(m.ready_attempts(), [next], "the run with both limits has no slot");
    assert!(run_timers_until(&mut m, at(120)).is_empty(), "the run with both limits now keeps its slot");
    m.outcome(next, Outcome::Succeeded);
    assert_eq!(m.ready_attempts(), [run]);
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn only_the_head_of_a_combined_queue_waits_for_a_limit() {
    let mut m = Machine::new();
    m.create("a", with_limits(Some(1), Some("1/m")), None);
    let runs = [0; 9].map(|_| m.trigger("a"));
    assert_eq!(waiting(&m), (0, 1));
    m.run(Command::CancelRun { namespace: "default".into(), run: runs[1] });
    assert_eq!((m.get_run(runs[2]).waits_for_rate(), waiting(&m)), (true, (0, 1)));
    prioritize(&mut m, runs[8], 9);
    assert_eq!((m.get_run(runs[8]).waits_for_rate(), waiting(&m)), (true, (0, 2)));
    m.outcome(runs[0], Outcome::Succeeded);
    assert_eq!(run_timers_until(&mut m, at(120)), [(60_000, runs[8])]);
    assert_eq!(waiting(&m), (1, 0));
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn run_whose_limit_was_removed_leaves_the_combined_queue() {
    for (spec, expected) in [(with_limits(None, Some("1/m")), 60_000), (with_limits(None, None), 0)] {
        let mut m = Machine::new();
        for name in ["a", "b"] {
            m.create(name, with_limits(Some(1), Some("1/m")), None);
        }
        let [_, _, freed] = ["a", "a", "b"].map(|task| m.trigger(task));
        m.put("b", spec, None);
        // The leader checks the run again.
        let token = m.get_run(freed).token;
        m.attempt(freed, token, AttemptAction::Retry);
        let mut started: Vec<(i64, RunId)> = m.ready_attempts().into_iter().map(|run| (0, run)).collect();
        started.extend(run_timers_until(&mut m, at(100)));
        assert_eq!(started, [(expected, freed)]);
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }
}

#[test]
fn lost_attempt_releases_its_permit_until_the_next_slot() {
    let mut m = Machine::new();
    m.create("a", with_limits(Some(1), Some("1/m")), None);
    m.create("b", with_limits(Some(1), None), None);
    let [lost, blocked] = ["a", "b"].map(|task| m.trigger(task));
    let token = m.get_run(lost).token;
    m.run(Command::NodeUp { node: NodeId(1), incarnation: 12, shards: Vec::new() });
    assert!(m.attempt(lost, token, AttemptAction::Repeat));
    assert_eq!((m.ready_attempts(), m.get_run(lost).waits_for_rate()), (vec![blocked], true));
    m.outcome(blocked, Outcome::Succeeded);
    assert_eq!(run_timers_until(&mut m, at(60)), [(60_000, lost)]);
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

proptest! {
    /// Neither limit is exceeded, and no run waits in the permit queue while a permit is free.
    #[test]
    fn waiting_for_one_limit_does_not_consume_the_other(
        steps in proptest::collection::vec((0..10u8, 0..6usize), 1..80),
    ) {
        let mut m = Machine::new();
        let urgent = TaskSpec { priority: 2, ..with_limits(Some(2), Some("2/s")) };
        let specs = [with_limits(Some(2), Some("2/s")), urgent, with_limits(None, Some("2/s")), with_limits(Some(2), None)];
        let tasks = ["both", "urgent", "time", "place"];
        let ids: Vec<TaskId> = tasks.into_iter().zip(specs).map(|(name, spec)| m.create(name, spec, None)).collect();
        let mut slots_used = 0;
        for (step, pick) in steps {
            let live = m.view().live_runs(None, usize::MAX).unwrap();
            let picked = live.get(pick).map(|run| (run.id, run.state == RunState::Running));
            let mut started = Vec::new();
            match (step, picked) {
                (0..=3, _) => {
                    m.trigger(tasks[pick % 4]);
                }
                (4..=5, Some((run, true))) => {
                    m.outcome(run, Outcome::Succeeded);
                }
                (6, Some((run, true))) => {
                    m.outcome(run, Outcome::Retry { after: Millis(700), timed_out: false });
                }
                (6, Some((run, false))) => {
                    m.run(Command::CancelRun { namespace: "default".into(), run });
                }
                (7, Some((run, _))) => prioritize(&mut m, run, pick as i8 - 2),
                (8..=9, _) => {
                    let until = m.now.saturating_add(Millis(pick as u64 * 170));
                    started = run_timers_until(&mut m, until);
                }
                _ => continue,
            }
            if step < 8 {
                started = m.ready_attempts().into_iter().map(|run| (m.now.millis_from(at(0)), run)).collect();
            }
            for (ms, run) in started {
                if m.get_run(run).task != ids[3] {
                    // Lateness of up to 50 ms is made up for.
                    prop_assert!(slots_used * 500 <= ms + 50, "{run} started at {ms} ms, after {slots_used} others");
                    slots_used += 1;
                }
            }
            let queue = m.view().concurrency_wait_queue("default", "place").unwrap();
            prop_assert!(queue.under_way <= 2 && (queue.waiting == 0 || queue.under_way == 2), "{queue:?}");
            prop_assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
        }
    }
}
