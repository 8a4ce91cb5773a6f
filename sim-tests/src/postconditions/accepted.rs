//! Accepted work runs once, whatever happens to its definition: what an edit, a deletion, a cancel, a retry and a limit
//! may do to runs.

use campanile_model::{
    Admission, Command, FairnessBucket, Labels, Reply, Run, RunId, RunSource, RunState, TaskId, TaskState, TaskStatus,
};
use campanile_store::schema;

use super::Step;
use super::stored::DELETIONS;

pub(super) fn check(step: &Step) {
    check_change(step);
    for run in step.written.runs.values().filter_map(|rows| rows.last()) {
        let before = step.before.runs.get(&run.id);
        check_closed(step, before, run);
        check_lines(step, before, run);
        match before {
            Some(before) => check_permit(step, before, run),
            None => check_inheritance(step, run),
        }
    }
    if let Reply::Run(started) = step.reply
        && let Some(run) = step.first_write(started.run).filter(|run| !step.before.runs.contains_key(&run.id))
    {
        check_retry(step, run);
    }
}

/// Checks that only a request which asks for it discards work.
fn check_change(step: &Step) {
    let Reply::Task(reply) = step.reply else { return };
    if matches!(step.command, Command::DeleteTask(delete) if delete.cancel_runs) {
        return;
    }
    let has_ended_run = step.written.runs.values().flatten().any(|run| run.state.is_finished());
    step.require_all([("an edit, a pause and a deletion that keeps runs end no run", !has_ended_run)]);
    if let Some(task) = step.before.tasks.get(&reply.id).filter(|_| reply.status == TaskStatus::Deleted) {
        let is_dead =
            |run: &Run| run.task == task.id && super::retention::is_dead_letter(step.old_rows(), &task.namespace, run);
        let has_events = task.details.matches.pending + task.details.matches.unfired > 0;
        let has_work = has_events || step.before.runs.values().any(is_dead);
        step.require_all([("a task with dead letters or waiting events is not deleted unasked", !has_work)]);
    }
}

/// Returns whether the deletion of a task or of its namespace was recorded before this command, or by it.
pub(super) fn is_closed(step: &Step, task: TaskId) -> bool {
    let is_in_closed = |task: &TaskState| !step.old_rows().is_open(&task.namespace);
    let is_deleted_now = matches!((step.command, step.reply), (Command::DeleteTask(delete), Reply::Task(reply))
        if delete.cancel_runs && reply.id == task);
    is_deleted_now
        || step.old_rows().bytes(DELETIONS, &schema::task_key(task)).is_some()
        || step.task(task).is_some_and(is_in_closed)
}

/// Returns whether the run, or one that it works for, is closed.
pub(super) fn is_closed_run(step: &Step, run: &Run) -> bool {
    let above = run.part().map(|part| part.of).or(run.started_by()).and_then(|id| step.before.runs.get(&id));
    is_closed(step, run.task) || above.is_some_and(|above| is_closed_run(step, above))
}

/// Returns whether this command has put a run off, because it or a run above it is closed.
pub(super) fn is_held_for_deletion(step: &Step, run: &Run) -> bool {
    let above = run.part().map(|part| part.of).or(run.started_by());
    let above = above.and_then(|id| step.run(id).cloned().or_else(|| step.new_rows().ended_run(id)));
    let is_closed = is_closed_run(step, run) || above.is_some_and(|above| is_closed_run(step, &above));
    is_closed && run.state == RunState::Pending && run.retry_at.is_some()
}

fn check_closed(step: &Step, before: Option<&Run>, run: &Run) {
    if is_closed(step, run.task) {
        let rows = &step.written.runs[&run.id];
        let has_started = rows.iter().any(|row| row.attempt > before.map_or(0, |before| before.attempt));
        // The wait for a lost node counts as an attempt, which nothing starts.
        let is_counted_only = before.is_some_and(Run::is_in_queue) && !matches!(step.command, Command::Claim(_));
        step.require_of_run(run, [("no attempt starts after the closing entry", !has_started || is_counted_only)]);
    }
}

/// Checks that a cancel frees no permit while a worker may still be running the attempt.
fn check_permit(step: &Step, before: &Run, run: &Run) {
    let is_first_cancel =
        matches!(step.command, Command::CancelRun { run: id, .. } if *id == run.id) && !before.is_stopping();
    let holds_permit = before.lease().is_some() && before.flow.as_ref().is_some_and(|flow| flow.holds_permit());
    let is_open = step.task(run.task).is_some_and(|task| step.old_rows().is_open(&task.namespace));
    if is_first_cancel && holds_permit && is_open {
        let is_held = run.lease().is_some() && run.details.has_no_grace;
        step.require_of_run(run, [("a cancelled run holds its permit until it has stopped", is_held)]);
    }
}

fn check_inheritance(step: &Step, run: &Run) {
    let caused_by = run.flow.as_ref().and_then(|flow| flow.caused_by);
    let cause = caused_by.or(run.started_by()).or(run.part().map(|part| part.of));
    let find = |id: RunId| step.run(id).cloned().or_else(|| step.new_rows().ended_run(id));
    if let Some(cause) = cause.and_then(find).filter(|_| run.retry_of.is_none()) {
        let of_task = step.task(run.task).map(|task| task.details.run_labels.clone()).unwrap_or_default();
        let labels: Labels = of_task.into_iter().chain(cause.details.labels.clone()).collect();
        let has_priority = run.details.called_by.is_none() || run.details.priority == cause.details.priority;
        step.require_of_run(
            run,
            [
                ("the run has the labels of the run that has caused it", run.details.labels == labels),
                ("a call has its function's priority", has_priority),
            ],
        );
    }
}

fn check_retry(step: &Step, run: &Run) {
    let is_plain = match step.command {
        Command::RetryRun(_) => true,
        Command::StartRun(start) => matches!(start.what, RunSource::Again(_) | RunSource::Letter(_)),
        _ => false,
    };
    let retried = run.retry_of.and_then(|id| step.old_rows().ended_run(id));
    // A retry follows the newest run of its chain, which is no fan-out if the task has been edited.
    let retried = retried.filter(|retried| retried.details.retried_as.is_none());
    if is_plain && retried.is_some_and(|retried| retried.shards().is_some() && retried.state != RunState::Succeeded) {
        let keeps_made = run.details.parts.as_ref().is_some_and(|records| records.keeps_made);
        step.require_of_run(run, [("the retry of a fan-out keeps the parts that have succeeded", keeps_made)]);
    }
}

/// Checks that one run of a fair key waits at its limits, and that at most a burst of a rate's runs is unclaimed.
fn check_lines(step: &Step, before: Option<&Run>, run: &Run) {
    let Some((flow, work)) = run.flow.as_deref().zip(run.work.as_deref()) else { return };
    // After an update or a new priority, runs that wait together may have come with different limits.
    let is_as_submitted = |other: &Run| {
        other.part().is_none()
            && other.owned_step().is_none()
            && other.details.priority.is_none()
            && step.task(other.task).is_some_and(|task| task.version == other.version)
    };
    let is_alike = |other: &&Run| {
        let has_keys = other.flow.as_ref().is_some_and(|it| it.flow.rate == flow.flow.rate);
        other.task == run.task && has_keys && is_as_submitted(other)
    };
    let ids = step.before.runs.keys().chain(step.new_runs().map(|run| &run.id));
    let alike: Vec<&Run> = ids.filter_map(|id| step.run(*id)).filter(is_alike).collect();
    let is_new_in_queue = run.is_in_queue() && before.is_none_or(|it| !it.is_in_queue() && it.lease().is_none());
    if let Some(limit) = flow.flow.rate.as_ref().filter(|_| is_new_in_queue && is_as_submitted(run)) {
        let is_unclaimed = |other: &&&Run| {
            let is_fresh =
                other.work.as_ref().is_some_and(|it| it.route.labels == work.route.labels && it.released.is_none());
            other.is_in_queue() && is_fresh && other.attempt == 0 && other.returns() == 0
        };
        let burst = (250_000_000 / limit.rate.interval_nanos()).max(1);
        let unclaimed = alike.iter().filter(is_unclaimed).count() as u128;
        step.require_of_run(run, [("at most a burst of a rate's runs waits unclaimed", unclaimed <= burst)]);
    }
    let is_at_limit = |other: &Run| {
        let gate = other.flow.as_ref().map(|it| it.gate);
        other.waits_for_limit() && !matches!(gate, Some(Admission::Behind { .. } | Admission::Held { .. }))
    };
    let has_arrived = is_at_limit(run) && before.is_none();
    if has_arrived && is_as_submitted(run) && work.route.share != FairnessBucket::of("") && !flow.flow.is_ordered() {
        let is_rival = |other: &&&Run| {
            let has_key = other.flow.as_ref().is_some_and(|it| it.flow.concurrency == flow.flow.concurrency);
            let has_share = other.work.as_ref().is_some_and(|it| it.route.share == work.route.share);
            other.id != run.id
                && other.attempt == 0
                && is_at_limit(other)
                && has_key
                && has_share
                && other.priority() == run.priority()
        };
        step.require_of_run(
            run,
            [("one run of a fair key at a time waits for a limit", !alike.iter().any(|it| is_rival(&it)))],
        );
    }
}
