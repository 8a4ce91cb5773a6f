//! Postconditions of `overlap`: whether a new run starts or waits, and which runs it cancels.

use campanile_model::{Origin, Overlap, Run, RunId, RunState, TaskState};

use super::Step;

pub(super) fn check(step: &Step) {
    for task in step.written.tasks.iter().filter_map(|written| step.task(written.id)) {
        let first = task.live.first().and_then(|id| step.run(*id));
        let waits_for_resume = task.live.iter().filter_map(|id| step.run(*id)).all(|run| is_held(task, run));
        step.require(first.is_none_or(|run| !run.is_buffered()) || waits_for_resume, || {
            format!("no run is ahead of the buffered {first:?}")
        });
        // The runs of a backfill make others wait whatever the policy, and a run may end together with several.
        let Some(before) = step.before.tasks.get(&task.id).filter(|_| task.history.backfills == 0) else { continue };
        let mut new_runs = step.new_runs().filter(|run| run.task == task.id && run.owned_step().is_none());
        if let (Some(run), None) = (new_runs.next(), new_runs.next()) {
            check_new_run(step, before, run);
        }
    }
}

fn is_held(task: &TaskState, run: &Run) -> bool {
    task.status == campanile_model::TaskStatus::Paused && run.is_buffered() && run.origin == Origin::Schedule
}

fn check_new_run(step: &Step, task: &TaskState, run: &Run) {
    let earlier: Vec<&Run> = task.live.iter().filter_map(|id| step.run(*id)).collect();
    let live: Vec<&Run> = earlier.iter().copied().filter(|other| !other.state.is_finished()).collect();
    let Some(run) = step.run(run.id).filter(|run| !run.state.is_finished()) else { return };
    if !live.is_empty() && live.iter().all(|other| is_held(task, other)) {
        return step.require_of_run(run, [("a job passes the runs that wait for a resume", !run.is_buffered())]);
    }
    let is_job = matches!(run.origin, Origin::Manual(_)) && run.started_by().is_none();
    let condition = match task.overlap {
        // A retry that only undoes may start beside others.
        Overlap::Skip if is_job && run.is_workflow() && run.retry_of.is_some() => return,
        Overlap::Skip if is_job => {
            ("under `skip`, a job waits behind a live run", run.is_buffered() != live.is_empty())
        }
        Overlap::Skip if run.retry_of.is_some() => return,
        Overlap::Allow => ("under `allow`, the run does not wait", !run.is_buffered()),
        Overlap::Skip => {
            let may_fire = run.origin != Origin::Schedule || live.is_empty();
            (
                "under `skip`, no occurrence fires beside a live run, and no step or call waits",
                may_fire && !run.is_buffered(),
            )
        }
        Overlap::BufferOne => {
            let was_buffered = |id: &&RunId| step.before.runs.get(id).is_some_and(Run::is_buffered);
            let waited = task.live.iter().filter(was_buffered).count();
            let has_replaced = live.iter().filter(|other| other.is_buffered()).count() <= waited.saturating_sub(1);
            (
                "under `buffer_one`, the run replaces one that waits behind a live one",
                has_replaced && run.is_buffered() != live.is_empty(),
            )
        }
        Overlap::BufferAll => {
            ("under `buffer_all`, the run waits behind a live one", run.is_buffered() != live.is_empty())
        }
        Overlap::CancelOther => {
            let are_cancelled =
                earlier.iter().all(|other| other.state.is_finished() || other.is_workflow() || other.is_stopping());
            (
                "under `cancel_other`, only runs that are stopping outlast the new run, which waits for them",
                are_cancelled && run.is_buffered() != live.is_empty(),
            )
        }
    };
    step.require_of_run(run, [condition]);
    let is_replaced = |other: &Run| step.new_rows().ended_run(other.id).is_some_and(|it| it.replaced_by().is_some());
    let is_cancelled = |other: &&Run| other.state == RunState::Cancelled && !is_replaced(other);
    let keeps_others = matches!(task.overlap, Overlap::Allow | Overlap::Skip | Overlap::BufferAll);
    let is_job =
        matches!(step.command, campanile_model::Command::TriggerTask(_) | campanile_model::Command::StartRun(_));
    step.require_of_run(
        run,
        [("the policy cancels no run", !(is_job && keeps_others && earlier.iter().any(is_cancelled)))],
    );
}
