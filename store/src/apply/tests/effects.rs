//! Checks that the effects of a log entry report everything that it changed. Effects are only hints, and the tables are
//! the truth. But components reread the tables only after half a minute or a leader change, so a missing effect delays
//! work by that long.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::*;

use crate::apply::testing::{gpu, worker};
use crate::{Effect, TimerKey, TimerRow, View};

/// Compares the effects of one entry with the states before and after it.
pub fn check_effects(before: &View, after: &View, effects: &[Effect]) {
    check_timers(before, after, effects);
    let live = |view: &View| view.live_runs(None, usize::MAX).unwrap();
    let runs_before: BTreeMap<RunId, Run> = live(before).into_iter().map(|run| (run.id, run)).collect();
    let runs: BTreeSet<RunId> = runs_before.keys().copied().chain(live(after).into_iter().map(|run| run.id)).collect();
    for run in runs.into_iter().filter_map(|run| after.run(run).unwrap()) {
        check_run(runs_before.get(&run.id), &run, effects);
    }
    check_queues(before, after, effects);
    let is_reported = before.shards().unwrap() == after.shards().unwrap() || effects.contains(&Effect::ShardsMoved);
    assert!(is_reported, "shards moved without a ShardsMoved effect");
    for NodeState { id, fence, .. } in after.nodes().unwrap() {
        let is_fenced = before.nodes().unwrap().into_iter().any(|node| node.id == id && node.fence != fence);
        let is_reported = !is_fenced || effects.contains(&Effect::NodeFenced { node: id, fence });
        assert!(is_reported, "node {id} was fenced without a NodeFenced effect");
    }
    let mode = |view: &View| view.worker(&worker("w1")).unwrap().map(|row| row.order);
    let is_same = mode(before).is_none_or(|before| Some(before) == mode(after));
    assert!(
        is_same || effects.contains(&Effect::WorkerModeChanged { worker: worker("w1") }),
        "the worker's mode changed without an effect"
    );
}

/// Returns the timer row that an effect reports as armed.
fn armed_timer(effect: &Effect) -> Option<TimerRow> {
    let (wake_at, timer, task, token) = match *effect {
        Effect::TaskArmed { task, wake_at, timer } => (wake_at, Timer::Task(task), Some(timer), None),
        Effect::RunTimerArmed { run, token, wake_at } => (wake_at, Timer::Retry(run), None, Some(token)),
        Effect::ExpiryArmed { task, wake_at } => (wake_at, Timer::Expire(task), None, None),
        Effect::LeasesArmed { position: place, wake_at } => (wake_at, Timer::Leases(place), None, None),
        _ => return None,
    };
    Some(TimerRow { key: TimerKey { wake_at, timer }, task, token })
}

fn check_timers(before: &View, after: &View, effects: &[Effect]) {
    let all = |view: &View| view.timers(None, Timestamp::from_millis(i64::MAX), usize::MAX).unwrap();
    let timers_before: BTreeMap<TimerKey, TimerRow> = all(before).into_iter().map(|row| (row.key, row)).collect();
    let armed: Vec<TimerRow> = effects.iter().filter_map(armed_timer).collect();
    for row in all(after) {
        assert!(
            timers_before.get(&row.key) == Some(&row) || armed.contains(&row),
            "no effect reports the timer {row:?}"
        );
    }
}

fn check_run(before: Option<&Run>, run: &Run, effects: &[Effect]) {
    let id = run.id;
    if before.map(|run| (run.state, run.attempt)) != Some((run.state, run.attempt)) {
        let reported = effects.iter().rev().find_map(|effect| match effect {
            Effect::RunChanged(change) if change.run == id => Some((change.task, change.state, change.attempt)),
            _ => None,
        });
        assert_eq!(reported, Some((run.task, run.state, run.attempt)), "the last RunChanged effect of run {id}");
    }
    let needs_delivery = run.state == RunState::Running && run.work.is_none() && run.shards().is_none();
    if needs_delivery && before.is_none_or(|before| before.token != run.token) {
        assert!(
            effects.iter().any(|effect| matches!(effect, Effect::AttemptReady { run: ready, .. } if **ready == *run)),
            "no AttemptReady effect for {run:?}"
        );
    }
    if run.state.is_finished() {
        let ended = Effect::RunEnded { run: id, token: run.token, owner: run.owner };
        assert!(effects.contains(&ended), "run {id} ended without a RunEnded effect");
        let was_leased = before.is_some_and(|before| before.lease().is_some());
        let was_cancelled = run.attempts.last().is_some_and(|last| last.result == AttemptResult::Cancelled);
        let is_reported =
            effects.iter().any(|effect| matches!(effect, Effect::WorkCancelled { run, .. } if *run == id));
        assert!(
            !was_leased || !was_cancelled || is_reported,
            "leased run {id} was cancelled without a WorkCancelled effect"
        );
    }
}

/// Checks that a queue that became claimable has a `QueueReady` effect for the workers that match.
fn check_queues(before: &View, after: &View, effects: &[Effect]) {
    for (namespace, queue, _) in after.first_queues(usize::MAX).unwrap() {
        for labels in [Labels::new(), gpu()] {
            let is_claimable = |view: &View| {
                let row = view.queue_for_claim(&namespace, &queue).unwrap();
                row.is_some_and(|row| row.waiting_for(&labels) > 0 && row.allows(after.time()) > 0)
            };
            let is_signal = |effect: &Effect| match effect {
                Effect::QueueReady { namespace: ready_namespace, queue: ready_queue, selectors: wanted } => {
                    let matches_labels = wanted.is_empty() || wanted.iter().any(|wanted| labels_match(wanted, &labels));
                    (ready_namespace, ready_queue) == (&namespace, &queue) && matches_labels
                }
                _ => false,
            };
            let is_reported = is_claimable(before) || !is_claimable(after) || effects.iter().any(is_signal);
            assert!(is_reported, "no QueueReady effect of queue {queue:?} for workers with labels {labels:?}");
        }
    }
}
