//! The effects of a command tell of all that it has changed. They are hints only, but nobody reads the tables before half a minute
//! has passed or the leader has changed: what is not told is late by as much, and under faults that is excused.

use std::collections::BTreeMap;

use campanile_model::{AttemptResult, Command, Millis, Run, RunState, TaskId, TaskState, TaskStatus, Timestamp, Work};
use campanile_seam::sim::Hint;

use super::Step;

/// Paused tasks are looked at together, so long after a multiple of so much.
const LOOKS: (Millis, Millis) = (Millis(2700), Millis::from_secs(5));

pub(super) fn judge(step: &Step) {
    if let Command::PostponeTimer { task, version, wake_at } = step.command {
        let next = step.task(*task).filter(|task| task.version == *version).and_then(|task| task.next);
        let armed = next.map(|next| Hint::TaskArmed(*task, next.due_at.max(*wake_at).max(step.time)));
        let is_armed = step.written.hints == Vec::from_iter(armed) && step.counts(next.iter().len());
        step.hold_all([("its timer rings then, if it is as it was", is_armed)]);
    }
    for (id, rows) in &step.written.runs {
        if let Some(run) = rows.last() {
            of_run(step, step.before.runs.get(id), run);
        }
    }
    let tasks: BTreeMap<TaskId, &TaskState> = step.written.tasks.iter().map(|task| (task.id, task)).collect();
    for task in tasks.into_values() {
        of_task(step, step.before.tasks.get(&task.id), task);
    }
}

fn of_run(step: &Step, before: Option<&Run>, run: &Run) {
    let hints = &step.written.hints;
    // What is new of it is told so.
    let tells = |is_so: &dyn Fn(&Run) -> bool, hint: Hint| {
        let was_so = before.is_some_and(|before| is_so(before) && before.token == run.token);
        !is_so(run) || was_so || hints.contains(&hint)
    };
    let rings_at = |at: Timestamp| Hint::RetryArmed(run.id, run.token, at.max(step.time));
    let last_told = hints.iter().rfind(|hint| matches!(hint, Hint::RunChanged(told, ..) if *told == run.id));
    let is_same = before.is_some_and(|before| (before.state, before.attempt) == (run.state, run.attempt));
    let is_followed = is_same || last_told == Some(&Hint::RunChanged(run.id, run.state, run.attempt));
    let is_sent = |run: &Run| run.state == RunState::Running && run.work.is_none() && run.shards().is_none();
    let is_delivered = tells(&is_sent, Hint::AttemptReady(run.id, run.token));
    let is_retried = run.retry_at.is_none_or(|at| tells(&|run| run.state == RunState::Retrying, rings_at(at)));
    let is_given_up = run.given_up_at().is_none_or(|at| tells(&|run| run.given_up_at() == Some(at), rings_at(at)));
    let is_called_for = run.work.as_deref().is_none_or(|Work { route, .. }| {
        let wanted = Some(route.labels.clone()).into_iter().filter(|labels| !labels.is_empty()).collect();
        tells(&Run::is_in_queue, Hint::QueueReady(route.namespace.clone(), route.place().into(), wanted))
    });
    let ends = |run: &Run| run.lease().map(|lease| lease.until);
    let is_watched = ends(run).is_none_or(|until| tells(&|run| ends(run) == Some(until), Hint::LeasesArmed(until)));
    let is_taken = |run: &Run| {
        let is_cancelled = run.attempts.last().is_some_and(|last| last.result == AttemptResult::Cancelled);
        is_cancelled || (run.lease().is_some() && super::cancelled_by(run).is_some())
    };
    let was_leased = before.is_some_and(|before| before.lease().is_some());
    step.hold_of(
        run,
        [
            ("who follows events is told last what it has come to", is_followed),
            ("its node is told to deliver it", is_delivered),
            ("a timer rings for its retry", is_retried),
            ("a timer rings when it is too late", is_given_up),
            ("workers are called for it", is_called_for),
            ("a timer rings when its lease ends", is_watched),
            ("its worker is told of a cancel", !was_leased || tells(&is_taken, Hint::WorkCancelled(run.id))),
            ("its end is told", tells(&|run| run.state.is_finished(), Hint::RunEnded(run.id))),
            ("a timer rings for what follows it", tells(&Run::is_to_be_followed, rings_at(step.time))),
        ],
    );
}

fn of_task(step: &Step, before: Option<&TaskState>, task: &TaskState) {
    let hints = &step.written.hints;
    let said = |task: &TaskState| (task.version, task.status, task.next);
    if before.is_some_and(|before| said(before) == said(task)) {
        return;
    }
    let armed = hints.iter().rev().find_map(|hint| match hint {
        Hint::TaskArmed(armed, at) if *armed == task.id => Some(*at),
        _ => None,
    });
    let is_told = match (task.status, task.next.map(|next| next.due_at.max(step.time))) {
        (TaskStatus::Active, due) => armed == due,
        (TaskStatus::Paused, Some(_)) if task.is_held(step.level) => armed.is_none(),
        (TaskStatus::Paused, due) => due.is_none_or(|due| armed.is_some_and(|at| is_look(step, task, due, at))),
        (TaskStatus::Finished | TaskStatus::Deleted, _) => hints.contains(&Hint::TaskDisarmed(task.id)),
    };
    step.hold(is_told, || format!("the timer of task {} is at {armed:?}, and it is {:?}", task.id, said(task)));
    let limit = |task: &TaskState| task.flow.as_ref().and_then(|flow| flow.concurrency.as_ref()).map(|it| it.limit);
    if before.and_then(limit).is_some_and(|was| limit(task).is_none_or(|is| is > was)) {
        step.hold(hints.contains(&Hint::LimitEased), || format!("nobody hears that task {} lets more go", task.id));
    }
}

/// Whether a paused task of which something is `due` may be looked at then: with the others, and the more seldom the longer it has
/// been paused.
fn is_look(step: &Step, task: &TaskState, due: Timestamp, at: Timestamp) -> bool {
    let (after, every) = LOOKS;
    let paused_for = task.open_line.map_or(Millis(0), |open| step.time.since(open.first));
    let is_among = |every: u64| at.saturating_sub(after).as_millis().rem_euclid(every as i64) == 0;
    let is_seldom = task.period.is_some() && due > step.time && paused_for.0 >= 2 * every.0;
    is_among(if is_seldom { 2 * every.0 } else { every.0 }) && at >= due && at.since(due) < paused_for.max(every)
}
