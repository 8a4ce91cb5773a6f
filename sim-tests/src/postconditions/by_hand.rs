//! What somebody asks of a task or a run by hand is done, and answered as it was done.

use campanile_model::{
    Carried, Command, Level, Millis, Origin, PutMode, Reply, Run, RunId, RunState, Started, TaskChange, TaskId,
    TaskReply, TaskStatus,
};

use campanile_store::Left;

use super::{Step, cancelled_by};

pub(super) fn judge(step: &Step) {
    match step.reply {
        Reply::Task(reply) => of_task(step, reply),
        Reply::Run(reply) => {
            let Some(run) = step.run(reply.run) else { return };
            step.hold_of(run, [("it is answered with its occurrence", reply.occurrence == run.occurrence())]);
            match step.before.runs.get(&run.id) {
                Some(before) => changed(step, before, run),
                None => started(step, run),
            }
        }
        _ => {}
    }
}

fn of_task(step: &Step, reply: &TaskReply) {
    let Some(task) = step.written.tasks.iter().rfind(|task| task.id == reply.id) else { return };
    let is_as_said = match reply.change {
        TaskChange::Created => task.version == 1,
        TaskChange::Updated => task.version > 1,
        TaskChange::Unchanged => false,
        TaskChange::Paused => task.status == TaskStatus::Paused,
        TaskChange::Resumed => task.status != TaskStatus::Paused && task.failures == 0,
        TaskChange::Deleted => task.status == TaskStatus::Deleted && task.next.is_none(),
    };
    let is_as_shown = (reply.version, reply.status, reply.next) == (task.version, task.status, task.next);
    step.hold(is_as_said && is_as_shown, || format!("it answers {reply:?} of {task:?}"));
    if let Some(before) = step.before.tasks.get(&task.id) {
        let if_version = step.task_meant().and_then(|(_, version)| version);
        step.hold_all([
            (
                "nothing was due that it would overtake",
                before.is_held(step.level) || before.next.is_none_or(|next| next.due_at > step.time),
            ),
            ("it had the version that was asked for", if_version.is_none_or(|version| version == before.version)),
        ]);
    }
    if let Command::PutTask(put) = step.command {
        let may_be_new =
            matches!(put.mode, PutMode::Create | PutMode::Upsert) && put.task.name.parse::<TaskId>().is_err();
        let is_allowed = if reply.change == TaskChange::Created { may_be_new } else { put.mode != PutMode::Create };
        step.hold_all([("it is made, or changed, only if that was meant", is_allowed)]);
        let is_kept = step.spec(task.id, task.version) == Some(&put.spec);
        step.hold(is_kept, || format!("version {} of task {} is not what was put", task.version, task.id));
    }
}

fn started(step: &Step, run: &Run) {
    let (again, payload, carried): (Option<RunId>, _, _) = match step.command {
        Command::TriggerTask(_) => (None, &None, None),
        Command::RetryRun(retry) => (Some(retry.run), &retry.payload, None),
        Command::StartRun(start) => match start.what {
            Started::Task(_) => (None, &start.payload, Some(&start.carried)),
            Started::Again(run) | Started::Letter(run) => (Some(run), &start.payload, None),
        },
        _ => return,
    };
    let triggers = step.before.tasks.get(&run.task).map_or(0, |task| task.triggers) + 1;
    // One that comes in another's place has that one's, if it is given none.
    let own = step.is().left(run.id, Left::Payload);
    let has_its_payload = run.own_payload == own.is_some()
        && match payload {
            Some(payload) => step.is().has_left(run.id, Left::Payload, payload),
            None => own == again.and_then(|it| step.was().left(it, Left::Payload)),
        };
    step.hold_of(
        run,
        [
            ("it is its task's next by hand", run.origin == Origin::Manual(triggers)),
            ("its task has counted it", step.task(run.task).is_some_and(|task| task.triggers == triggers)),
            ("it is due now", (run.scheduled_at, run.due_at) == (step.time, step.time)),
            ("it says in whose place it has come", run.retry_of == again),
            (
                "that one has ended",
                again.and_then(|it| step.before.runs.get(&it)).is_none_or(|it| it.state.is_finished()),
            ),
            ("it has the payload that it was given", has_its_payload),
            ("it has the keys and the trace that it was given", carried.is_none_or(|carried| carries(run, carried))),
        ],
    );
}

fn carries(run: &Run, given: &Carried) -> bool {
    let flow = run.flow.as_deref().map(|flow| flow.flow.clone()).unwrap_or_default();
    let keys = [flow.concurrency.map(|it| it.key), flow.rate.map(|it| it.key), flow.dedup.map(|it| it.key)];
    let mut keys = keys.into_iter().zip([&given.concurrency, &given.rate, &given.dedup]);
    keys.all(|(has, given)| has.is_none() || given.is_none() || has == *given)
        && (given.trace.is_none() || flow.trace == given.trace)
}

fn changed(step: &Step, before: &Run, run: &Run) {
    let is_cancelled = run.state == RunState::Cancelled;
    let condition = match step.command {
        Command::CancelRun { .. } => ("it is cancelled", is_cancelled),
        Command::StopRun { within, .. }
            if step.level >= Level::V16 && *within > Millis(0) && cancelled_by(before).is_some() =>
        {
            ("a repeated request keeps the grace", run == before)
        }
        Command::StopRun { within, .. } => {
            let may_wait = *within > Millis(0) && cancelled_by(before).is_none();
            let is_asked = !is_cancelled && cancelled_by(run) == Some(step.time.saturating_add(*within));
            let has_parts = before.shards().is_some() && before.state == RunState::Running && !before.has_parts_to_go();
            match may_wait && (before.lease().is_some() || has_parts) {
                true => ("its worker, or its parts, have the time that they were given", is_asked),
                false => ("it is cancelled", is_cancelled),
            }
        }
        Command::PrioritizeRun { priority, .. } => {
            ("it has that priority", run.priority().is_none_or(|it| it == *priority))
        }
        Command::RetryNow { .. } => {
            let deadline = step.spec(run.task, run.version).and_then(|spec| spec.deadline);
            let is_in_time = deadline.is_none_or(|deadline| step.time <= run.fired_at.saturating_add(deadline));
            ("it goes on if it is in time", before.state == RunState::Retrying && (run != before) == is_in_time)
        }
        _ => return,
    };
    step.hold_of(run, [condition]);
}
