//! Checks that a command's effects announce everything that it changed.
//!
//! Effects are only hints, but components reread the tables only after 30 seconds or a leader change. A missing effect
//! causes a delay that other checkers would excuse under faults.

use std::collections::BTreeMap;

use campanile_model::{
    AttemptResult, Command, Millis, QueuedRun, Run, RunState, TaskId, TaskState, TaskStatus, Timestamp,
};
use campanile_seam::sim::Hint;

use super::Step;

/// Paused tasks are checked together, at this offset from a multiple of this interval.
const PAUSED_CHECK_TIMES: (Millis, Millis) = (Millis(2700), Millis::from_secs(5));

pub(super) fn check(step: &Step) {
    if let Command::PostponeTimer { task, version, wake_at } = step.command {
        let next = step.task(*task).filter(|task| task.version == *version).and_then(|task| task.next);
        let armed = next.map(|next| Hint::TaskArmed(*task, next.due_at.max(*wake_at).max(step.time)));
        let is_armed = step.written.effects == Vec::from_iter(armed) && step.reply_counts(next.iter().len());
        step.require_all([("the timer is re-armed if the task is unchanged", is_armed)]);
    }
    for (id, rows) in &step.written.runs {
        if let Some(run) = rows.last() {
            check_run_effects(step, step.before.runs.get(id), run);
        }
    }
    let tasks: BTreeMap<TaskId, &TaskState> = step.written.tasks.iter().map(|task| (task.id, task)).collect();
    for task in tasks.into_values() {
        check_task_effects(step, step.before.tasks.get(&task.id), task);
    }
}

fn check_run_effects(step: &Step, before: Option<&Run>, run: &Run) {
    let effects = &step.written.effects;
    // A condition that has just become true must have its effect.
    let announces = |condition: &dyn Fn(&Run) -> bool, effect: Hint| {
        let was_true = before.is_some_and(|before| condition(before) && before.token == run.token);
        !condition(run) || was_true || effects.contains(&effect)
    };
    let timer_at = |at: Timestamp| Hint::RunTimerArmed(run.id, run.token, at.max(step.time));
    let last_change =
        effects.iter().rfind(|effect| matches!(effect, Hint::RunChanged(changed, ..) if *changed == run.id));
    let is_same = before.is_some_and(|before| (before.state, before.attempt) == (run.state, run.attempt));
    let is_change_announced = is_same || last_change == Some(&Hint::RunChanged(run.id, run.state, run.attempt));
    let is_webhook_attempt = |run: &Run| run.state == RunState::Running && run.work.is_none() && !run.is_parent();
    let is_dispatched = announces(&is_webhook_attempt, Hint::AttemptReady(run.id, run.token));
    let has_retry_timer = run.retry_at.is_none_or(|at| announces(&|run| run.state == RunState::Retrying, timer_at(at)));
    let has_deadline_timer = super::accepted::is_held_for_deletion(step, run)
        || run.expires_at().is_none_or(|at| announces(&|run| run.expires_at() == Some(at), timer_at(at)));
    let wakes_workers = run.work.as_deref().is_none_or(|QueuedRun { route, .. }| {
        let selectors = Some(route.labels.clone()).into_iter().filter(|labels| !labels.is_empty()).collect();
        announces(&Run::is_in_queue, Hint::QueueReady(route.namespace.clone(), route.queue_name().into(), selectors))
    });
    let ends = |run: &Run| run.lease().map(|lease| lease.until);
    let has_lease_timer =
        ends(run).is_none_or(|until| announces(&|run| ends(run) == Some(until), Hint::LeasesArmed(until)));
    let is_revoked = |run: &Run| {
        let is_cancelled = run.attempts.last().is_some_and(|last| last.result == AttemptResult::Cancelled);
        is_cancelled || (run.lease().is_some() && super::cancel_deadline(run).is_some())
    };
    let was_leased = before.is_some_and(|before| before.lease().is_some());
    step.require_of_run(
        run,
        [
            ("the last event for subscribers has the run's new state", is_change_announced),
            ("the dispatcher is notified of the attempt", is_dispatched),
            ("a timer is armed for the retry", has_retry_timer),
            ("a timer is armed for the deadline", has_deadline_timer),
            ("waiting workers are woken", wakes_workers),
            ("a timer is armed for the lease's expiry", has_lease_timer),
            (
                "the worker is notified of a cancellation",
                !was_leased || announces(&is_revoked, Hint::WorkCancelled(run.id)),
            ),
            ("the end of the run is announced", announces(&|run| run.state.is_finished(), Hint::RunEnded(run.id))),
            ("a timer is armed for the successors", announces(&Run::is_on_end_due, timer_at(step.time))),
        ],
    );
}

fn check_task_effects(step: &Step, before: Option<&TaskState>, task: &TaskState) {
    let effects = &step.written.effects;
    let timer_state = |task: &TaskState| (task.version, task.status, task.next);
    if before.is_some_and(|before| timer_state(before) == timer_state(task)) {
        return;
    }
    let armed = effects.iter().rev().find_map(|effect| match effect {
        Hint::TaskArmed(armed, at) if *armed == task.id => Some(*at),
        _ => None,
    });
    let is_announced = match (task.status, task.next.map(|next| next.due_at.max(step.time))) {
        // A task with triggers stays active after its last occurrence. A timer that is left finds nothing to do.
        (TaskStatus::Active, None) if task.has_triggers() => true,
        (TaskStatus::Active, due) => armed == due,
        (TaskStatus::Paused, Some(_)) if task.is_held(step.level) => armed.is_none(),
        (TaskStatus::Paused, due) => {
            due.is_none_or(|due| armed.is_some_and(|at| is_valid_check_time(step, task, due, at)))
        }
        (TaskStatus::Finished | TaskStatus::Deleted, _) => effects.contains(&Hint::TaskDisarmed(task.id)),
    };
    step.require(is_announced, || {
        format!("the timer of task {} is armed for {armed:?}, but the task is {:?}", task.id, timer_state(task))
    });
    let limit = |task: &TaskState| {
        task.flow.as_ref().and_then(|flow| flow.concurrency.as_ref()).map(|concurrency| concurrency.permits())
    };
    if before.and_then(limit).is_some_and(|old| limit(task).is_none_or(|new| new > old)) {
        step.require(effects.contains(&Hint::LimitRaised), || {
            format!("no effect announces the raised concurrency limit of task {}", task.id)
        });
    }
}

/// Returns whether `at` is a valid time to check a paused task with an occurrence at `due`. Paused tasks are checked
/// together, and less often the longer they have been paused.
fn is_valid_check_time(step: &Step, task: &TaskState, due: Timestamp, at: Timestamp) -> bool {
    let (offset, every) = PAUSED_CHECK_TIMES;
    let paused_for = task.open_line.map_or(Millis(0), |open| step.time.since(open.first));
    let is_aligned = |every: u64| at.saturating_sub(offset).as_millis().rem_euclid(every as i64) == 0;
    let is_slowed = task.period.is_some() && due > step.time && paused_for.0 >= 2 * every.0;
    is_aligned(if is_slowed { 2 * every.0 } else { every.0 }) && at >= due && at.since(due) < paused_for.max(every)
}
