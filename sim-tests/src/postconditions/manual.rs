//! Postconditions of clients' commands on tasks and runs: each takes effect, and its reply matches what was written.

use campanile_model::{
    Command, Millis, Origin, PutMode, Reply, Run, RunContext, RunId, RunSource, RunState, TaskChange, TaskId,
    TaskReply, TaskStatus, WorkflowAction,
};

use campanile_store::RunBlob;

use super::{Step, cancel_deadline};

pub(super) fn check(step: &Step) {
    match step.reply {
        Reply::Task(reply) => check_task_reply(step, reply),
        Reply::Run(reply) => {
            let Some(run) = step.run(reply.run) else { return };
            step.require_of_run(run, [("the reply has the run's occurrence", reply.occurrence == run.occurrence())]);
            match step.before.runs.get(&run.id) {
                Some(before) => check_changed(step, before, run),
                None => check_started(step, run),
            }
        }
        _ => {}
    }
}

fn check_task_reply(step: &Step, reply: &TaskReply) {
    let Some(task) = step.written.tasks.iter().rfind(|task| task.id == reply.id) else { return };
    let change_matches = match reply.change {
        TaskChange::Created => task.version == 1,
        TaskChange::Updated => task.version > 1,
        TaskChange::Unchanged => false,
        TaskChange::Paused => task.status == TaskStatus::Paused,
        TaskChange::Resumed => task.status != TaskStatus::Paused && task.failures == 0,
        TaskChange::Deleted => task.status == TaskStatus::Deleted && task.next.is_none(),
    };
    let fields_match = (reply.version, reply.status, reply.next) == (task.version, task.status, task.next);
    step.require(change_matches && fields_match, || format!("the reply {reply:?} does not match {task:?}"));
    if let Some(before) = step.before.tasks.get(&task.id) {
        let if_version = step.target_task().and_then(|(_, version)| version);
        step.require_all([
            (
                "the change overtakes no due occurrence",
                before.is_held(step.level) || before.next.is_none_or(|next| next.due_at > step.time),
            ),
            ("the task had the required version", if_version.is_none_or(|version| version == before.version)),
        ]);
    }
    if let Command::PutTask(put) = step.command {
        let may_be_new =
            matches!(put.mode, PutMode::Create | PutMode::Upsert) && put.task.name.parse::<TaskId>().is_err();
        let is_allowed = if reply.change == TaskChange::Created { may_be_new } else { put.mode != PutMode::Create };
        step.require_all([("the put's mode allows this create or update", is_allowed)]);
        let is_stored = step.spec(task.id, task.version) == Some(&put.spec);
        step.require(is_stored, || {
            format!("version {} of task {} differs from the definition that was put", task.version, task.id)
        });
    }
}

fn check_started(step: &Step, run: &Run) {
    let (retry_of, payload, context): (Option<RunId>, _, _) = match step.command {
        Command::TriggerTask(_) => (None, &None, None),
        Command::Workflow(command) => match &command.action {
            WorkflowAction::Retry(retry) => (Some(command.run), &retry.payload, None),
            _ => return,
        },
        Command::RetryRun(retry) => (Some(retry.run), &retry.payload, None),
        Command::StartRun(start) => match start.what {
            RunSource::Task(_) => (None, &start.payload, Some(&start.carried)),
            RunSource::Again(run) | RunSource::Letter(run) | RunSource::Forced(run) => {
                (Some(run), &start.payload, None)
            }
        },
        _ => return,
    };
    let triggers = step.before.tasks.get(&run.task).map_or(0, |task| task.triggers) + 1;
    let original = retry_of.and_then(|original| step.old_rows().ended_run(original));
    let has_later_parts = original.is_some_and(|it| it.details.retried_as.is_some()) && run.retry_of > retry_of;
    let names_original = run.retry_of == retry_of || has_later_parts;
    // A retry without a payload inherits that of the original run.
    let stored_payload = step.new_rows().run_blob(run.id, RunBlob::Payload);
    let payload_matches = run.own_payload == stored_payload.is_some()
        && match payload {
            Some(payload) => step.new_rows().has_run_blob(run.id, RunBlob::Payload, payload),
            None => {
                let own = retry_of.and_then(|original| step.old_rows().run_blob(original, RunBlob::Payload));
                let payload_of = |run: &Run| step.spec(run.task, run.version).and_then(|spec| spec.payload.as_ref());
                let original = retry_of.and_then(|original| step.old_rows().ended_run(original));
                match original
                    .as_ref()
                    .and_then(payload_of)
                    .filter(|had| own.is_none() && Some(*had) != payload_of(run))
                {
                    Some(had) => step.new_rows().has_run_blob(run.id, RunBlob::Payload, had),
                    None => stored_payload == own,
                }
            }
        };
    step.require_of_run(
        run,
        [
            ("the run has its task's next manual trigger number", run.origin == Origin::Manual(triggers)),
            ("the task has counted the trigger", step.task(run.task).is_some_and(|task| task.triggers == triggers)),
            ("the run is due now", (run.scheduled_at, run.due_at) == (step.time, step.time)),
            ("the run names the run that it retries, or a later retry of that fan-out", names_original),
            (
                "the retried run has finished",
                retry_of
                    .and_then(|original| step.before.runs.get(&original))
                    .is_none_or(|original| original.state.is_finished()),
            ),
            ("the run has the given payload", payload_matches),
            ("the run has the given keys and trace", context.is_none_or(|context| has_context(run, context))),
        ],
    );
}

fn has_context(run: &Run, given: &RunContext) -> bool {
    let flow = run.flow.as_deref().map(|flow| flow.flow.clone()).unwrap_or_default();
    let keys = [
        flow.concurrency.map(|policy| policy.key),
        flow.rate.map(|policy| policy.key),
        // The stored key begins with its owner.
        flow.dedup.and_then(|policy| Some(policy.key.rsplit_once('\u{2}')?.1.to_owned())),
    ];
    let mut keys = keys.into_iter().zip([&given.concurrency, &given.rate, &given.dedup]);
    keys.all(|(actual, given)| actual.is_none() || given.is_none() || actual == *given)
        && (given.trace.is_none() || flow.trace == given.trace)
}

fn check_changed(step: &Step, before: &Run, run: &Run) {
    // `accepted` judges which runs must stop before they end.
    let is_told_to_stop =
        (run.lease().is_some() || run.shards().is_some()) && run.is_stopping() && !before.is_stopping();
    let is_forced = matches!(step.command, Command::Workflow(_));
    let is_cancelled = run.state == RunState::Cancelled || (is_told_to_stop && !is_forced);
    let condition = match step.command {
        Command::CancelRun { .. } | Command::StopRun { .. }
            if before.is_workflow() && before.state == RunState::Running && !is_cancelled =>
        {
            ("a workflow run stays live while its steps stop", run == before)
        }
        Command::Workflow(command) if command.action == WorkflowAction::ForceCancel => {
            ("the run is cancelled", is_cancelled)
        }
        Command::CancelRun { .. } => ("the run is cancelled", is_cancelled),
        Command::StopRun { within, .. } if *within > Millis(0) && cancel_deadline(before).is_some() => {
            ("a repeated request keeps the grace period", run == before)
        }
        Command::StopRun { within, .. } => {
            let may_wait = *within > Millis(0) && cancel_deadline(before).is_none();
            let has_grace = !run.state.is_finished() && cancel_deadline(run) == Some(step.time.saturating_add(*within));
            let has_parts =
                before.shards().is_some() && before.state == RunState::Running && !before.has_pending_parts();
            match may_wait && (before.lease().is_some() || has_parts) {
                true => ("the worker or child runs get the requested grace period", has_grace),
                false => ("the run is cancelled", is_cancelled),
            }
        }
        Command::MoveRun { .. } => {
            let route = step.task(run.task).and_then(|task| task.route.as_ref());
            let is_moved = route.is_none_or(|route| run.old_queue(&route.queue).is_none());
            ("the run is in its task's queue, and keeps its state", is_moved && run.state == before.state)
        }
        Command::PrioritizeRun { priority, .. } => {
            let queued = run.work.as_ref().map(|work| work.route.priority);
            // Priorities do not reorder an ordered key.
            let limited = run.flow.as_deref().filter(|it| !it.flow.is_ordered()).map(|it| it.flow.priority);
            ("the run has the requested priority", queued.into_iter().chain(limited).all(|it| it == *priority))
        }
        Command::RetryNow { .. } => {
            let deadline = step.spec(run.task, run.version).and_then(|spec| spec.deadline);
            let is_in_time = deadline.is_none_or(|deadline| step.time <= run.fired_at.saturating_add(deadline));
            (
                "the run is retried unless its deadline has passed",
                before.state == RunState::Retrying && (run != before) == is_in_time,
            )
        }
        _ => return,
    };
    step.require_of_run(run, [condition]);
}
