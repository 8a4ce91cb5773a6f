//! Postconditions of rejected commands. They write only audit rows, and the error code must be true of the rows.
//! Otherwise a valid command could be rejected forever without any checker noticing.

use campanile_model::{
    Code, Command, EventAction, FanOut, Json, Overlap, PutMode, Role, RunId, RunSource, RunState, Secret, TaskId,
    TaskState, TaskStatus, WorkflowAction, limits, parse_private_queue,
};
use campanile_store::RunBlob;
use campanile_store::schema::{self, NAMES, NAMESPACES, Subspace, TtlKeyKind};

use super::stored::key_of;
use super::{Step, access, keys, namespaces, queues, retention};

pub(super) fn check(step: &Step, code: Code) {
    // A retry meets the quota last, when it has updated the task of a part.
    let is_late = matches!(code, Code::QuotaExceeded | Code::NamespaceClosing) && target_run(step.command).is_some();
    let is_unchanged = if is_late { step.written.runs.is_empty() } else { step.written.is_audit_only() };
    step.require(is_unchanged, || format!("{:?} was rejected but wrote rows", step.command));
    let causes = [run_cause, task_cause, namespace_cause, access_cause];
    let has_cause = causes.iter().find_map(|cause| cause(step, code)).unwrap_or(true);
    step.require(has_cause, || format!("the command was rejected with {code:?} without a cause: {:?}", step.command));
}

/// Returns whether a rejection about a run is justified, or `None` for any other rejection. The next three functions do
/// the same for tasks, namespaces and access.
fn run_cause(step: &Step, code: Code) -> Option<bool> {
    let (namespace, run) = target_run(step.command)?;
    let live = step.before.runs.get(&run).filter(|run| !run.state.is_finished());
    let ended = step.old_rows().ended_run(run);
    let is_delayed = step.before.delayed.contains_key(&run);
    Some(match (code, step.command) {
        (Code::RunFinished, _) => live.is_none() && !is_delayed,
        (Code::RunLive, Command::RescheduleRun { .. }) => live.is_some(),
        (Code::RunLive, _) if is_delayed => true,
        (Code::RunNotFound, _) => {
            let task = live.or(ended.as_ref()).and_then(|run| step.task(run.task));
            let is_hidden = task.is_none_or(|task| task.namespace != namespace || task.status == TaskStatus::Deleted);
            !is_delayed && is_hidden
        }
        (Code::RunLive, Command::RetryNow { .. }) => live.is_some_and(|run| run.state != RunState::Retrying),
        (Code::RunLive, Command::PrioritizeRun { .. }) => {
            live.is_some_and(|run| run.state == RunState::Running && run.work.is_none())
        }
        // A part of the run or of its retry may be live, and so may the steps of a workflow run after a forced cancel.
        (Code::RunLive, command) => {
            let is_replay = matches!(command, Command::StartRun(start) if matches!(start.what, RunSource::Letter(_)));
            let cancels_nothing = is_replay || step.level >= campanile_model::since!(RetriesCancelNothing);
            let would_cancel = ended.as_ref().and_then(|run| step.task(run.task)).is_some_and(|task| {
                !task.live.is_empty() && matches!(task.overlap, Overlap::CancelOther | Overlap::BufferOne)
            });
            live.is_some()
                || (cancels_nothing && would_cancel)
                || step.before.open_workflows.contains(&run)
                || ended.is_some_and(|run| {
                    run.shards().is_some() || run.details.retried_as.is_some() || step.old_rows().has_open_steps(&run)
                })
        }
        (Code::AlreadyRetried, _) => ended.is_some_and(|run| {
            run.details.retried_as.or(run.retry_of).is_some()
                || step.old_rows().run_blob(run.id, RunBlob::Replay).is_some()
        }),
        (Code::NoDeadLetter, _) => {
            ended.is_some_and(|run| !retention::is_dead_letter(step.old_rows(), namespace, &run))
        }
        _ => return None,
    })
}

fn task_cause(step: &Step, code: Code) -> Option<bool> {
    let (name, if_version) = step.target_task()?;
    let task = step.find_task(&name);
    Some(match (code, step.command) {
        (Code::TaskNotFound, Command::PutTask(put)) => {
            let may_create = matches!(put.mode, PutMode::Create | PutMode::Upsert);
            task.is_none() && (!may_create || name.name.parse::<TaskId>().is_ok())
        }
        (Code::TaskNotFound, _) => task.is_none(),
        (Code::TaskExists, _) => task.is_some(),
        (Code::TaskFinished, _) => task.is_some_and(|task| task.status == TaskStatus::Finished),
        (Code::VersionMismatch, _) => task.zip(if_version).is_some_and(|(task, version)| task.version != version),
        (Code::Conflict, command) => {
            let is_due = task.and_then(|task| task.next).is_some_and(|next| next.due_at <= step.time);
            let Command::PutTask(put) = command else { return Some(is_due) };
            let fits = put.prepared.as_ref().is_some_and(|prepared| {
                let is_decided =
                    task.zip(prepared.next).is_some_and(|(current, next)| next.scheduled_at <= current.decided_until);
                prepared.expected == task.map(|task| (task.id, task.version))
                    && step.before.has_calendars(&name.namespace, prepared.calendars)
                    && !is_decided
            });
            is_due || !fits
        }
        _ => return None,
    })
}

fn namespace_cause(step: &Step, code: Code) -> Option<bool> {
    let old = step.old_rows();
    let namespace = step.command.audit_action()?.namespace?;
    let row = old.namespace(namespace);
    Some(match (code, step.command) {
        (Code::NamespaceNotFound, _) => row.is_none(),
        (Code::NamespaceClosing, _) => row.is_some_and(|row| row.closing),
        (Code::NamespaceNotEmpty, Command::DeleteNamespace { force, .. }) => {
            !force && row.is_some_and(|row| !namespaces::is_empty(&row))
        }
        (Code::LimitExceeded, Command::CreateNamespace { .. }) => old.keys(NAMESPACES, &[]).len() >= limits::NAMESPACES,
        (Code::QuotaExceeded, _) => is_over_quota(step, namespace),
        (Code::IdempotencyMismatch, command) => {
            let both = keys::stored_reply(step).zip(keys::idempotency_of(command));
            both.is_some_and(|(row, (_, idempotency))| row.fingerprint != idempotency.fingerprint)
        }
        (Code::WorkerNotFound, Command::OrderWorker { worker, .. } | Command::ForgetWorker { worker }) => {
            !step.before.workers.contains_key(worker)
        }
        (Code::QueueNotFound, Command::DeleteQueue { queue, .. }) => old.queue(namespace, queue).is_none(),
        (Code::QueueNotFound, Command::Claim(claim)) => claim
            .queues
            .iter()
            .any(|queue| parse_private_queue(queue).is_none() && old.queue(namespace, queue).is_none()),
        (Code::QueueNotEmpty, Command::DeleteQueue { queue, .. }) => {
            let prefix = schema::dead_letter_prefix(&key_of(Subspace::Queue, namespace, queue));
            queues::is_in_use(step, namespace, queue) || !old.keys(NAMES, &prefix).is_empty()
        }
        (Code::LimitExceeded, Command::PutQueue { .. }) => old.count(Subspace::Queue, namespace) >= limits::QUEUES,
        (Code::SecretNotFound, Command::DeleteSecret { name, .. }) => {
            old.subspace_row::<Secret>(Subspace::Secret, namespace, name).is_none()
        }
        (Code::LimitExceeded, Command::PutSecret { .. }) => old.count(Subspace::Secret, namespace) >= limits::SECRETS,
        _ => return None,
    })
}

fn access_cause(step: &Step, code: Code) -> Option<bool> {
    let old = step.old_rows();
    Some(match (code, step.command) {
        (Code::TokenExists, Command::CreateToken { name, .. }) => access::token(old, name).is_some(),
        (Code::LimitExceeded, Command::CreateToken { .. }) => old.count(Subspace::Token, "") as u64 >= limits::TOKENS,
        (Code::RoleNotFound, Command::CreateToken { token, .. }) => {
            !token.grants.iter().all(|grant| access::has_role(old, grant))
        }
        (Code::NamespaceNotFound, Command::CreateToken { token, .. }) => {
            token.grants.iter().filter_map(|grant| grant.namespace.as_ref()).any(|name| old.namespace(name).is_none())
        }
        (Code::TokenNotFound, Command::RevokeToken { name }) => access::token(old, name).is_none(),
        (Code::LimitExceeded, Command::PutRole { .. }) => old.count(Subspace::Role, "") >= limits::ROLES,
        (Code::RoleNotFound, Command::DeleteRole { name }) => {
            old.subspace_row::<Role>(Subspace::Role, "", name).is_none()
        }
        (Code::RoleInUse, Command::DeleteRole { name }) => access::is_granted(old, name),
        _ => return None,
    })
}

/// Returns whether the command would exceed a quota or limit of its namespace.
fn is_over_quota(step: &Step, namespace: &str) -> bool {
    let Some(row) = step.old_rows().namespace(namespace) else { return false };
    let is_over =
        |current: u64, more: u64, limit: Option<u64>| more > 0 && limit.is_some_and(|limit| current + more > limit);
    let is_too_long = |payload: &Option<Json>| namespaces::is_too_long(step.old_rows(), namespace, payload);
    let is_full = |kind| keys::is_full(step, namespace, kind);
    let task = step.target_task().and_then(|(name, _)| step.find_task(&name));
    let exceeds_quota = |task: &TaskState| {
        let flow = task.flow.as_deref().cloned().unwrap_or_default();
        let parts = if let Some(FanOut::Whole { parts, .. }) = flow.fan { u64::from(parts) } else { 0 };
        is_over(row.counts.tasks, parts, row.quota().tasks)
            || is_over(row.counts.live_runs, 1 + parts, row.quota().live_runs)
            || (flow.dedup.is_some() && is_full(Some(TtlKeyKind::Dedup)))
            || (flow.rate.is_some() && is_full(Some(TtlKeyKind::Rate)))
    };
    let task_of = |run| step.task(step.old_rows().ended_run(run)?.task);
    let retried_task = target_run(step.command).and_then(|(_, run)| task_of(run));
    let command_exceeds = match step.command {
        Command::EventAction { action, .. } if let EventAction::Send(events) = &**action => {
            is_over(row.counts.live_runs, events.len() as u64, row.quota().live_runs)
        }
        Command::PutTask(put) => {
            is_too_long(&put.spec.payload) || (task.is_none() && is_over(row.counts.tasks, 1, row.quota().tasks))
        }
        Command::TriggerTask(_) => task.is_some_and(exceeds_quota),
        Command::StartRun(start) => {
            let delayed = step.before.delayed.len() as u64;
            is_too_long(&start.payload)
                || is_over(delayed, 1, row.quota().delayed_runs)
                || task.or(retried_task).is_some_and(exceeds_quota)
        }
        Command::RetryRun(retry) => is_too_long(&retry.payload) || retried_task.is_some_and(exceeds_quota),
        Command::Workflow(command) if let WorkflowAction::Retry(retry) = &command.action => {
            is_too_long(&retry.payload) || task_of(command.run).is_some_and(exceeds_quota)
        }
        _ => step.old_rows().count(Subspace::Worker, namespace) as u64 >= limits::WORKERS,
    };
    command_exceeds || (keys::idempotency_of(step.command).is_some() && is_full(None))
}

/// Returns the namespace and run that a command names.
fn target_run(command: &Command) -> Option<(&str, RunId)> {
    match command {
        Command::CancelRun { namespace, run }
        | Command::StopRun { namespace, run, .. }
        | Command::PrioritizeRun { namespace, run, .. }
        | Command::RescheduleRun { namespace, run, .. }
        | Command::MoveRun { namespace, run }
        | Command::RetryNow { namespace, run } => Some((namespace, *run)),
        Command::RetryRun(retry) => Some((&retry.namespace, retry.run)),
        Command::StartRun(start) => match start.what {
            RunSource::Again(run) | RunSource::Letter(run) | RunSource::Forced(run) => Some((&start.namespace, run)),
            RunSource::Task(_) => None,
        },
        _ => None,
    }
}
