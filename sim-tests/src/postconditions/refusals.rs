//! A command that is refused has written nothing. What it says of the rows is so: else it may be refused for ever, and those who
//! ask go away without a word.

use campanile_model::{
    Code, Command, Fan, Json, PutMode, Role, RunId, RunState, Secret, Started, TaskId, TaskState, TaskStatus, limits,
    read_own_queue,
};
use campanile_store::keys::{Beside, Kept, NAMESPACES};

use super::{Step, access, keys, namespaces, queues, retention};

pub(super) fn judge(step: &Step, code: Code) {
    step.hold(step.written.is_nothing_but_audit(), || "it is refused, and has written rows".to_owned());
    let causes = [of_run, of_task, of_namespace, of_access];
    let has_cause = causes.iter().find_map(|cause| cause(step, code)).unwrap_or(true);
    step.hold(has_cause, || format!("it is refused with {code:?} without a cause: {:?}", step.command));
}

/// Whether a refusal has its cause, if it is about a run. So do the others, each for its own.
fn of_run(step: &Step, code: Code) -> Option<bool> {
    let (namespace, run) = run_meant(step.command)?;
    let live = step.before.runs.get(&run).filter(|run| !run.state.is_finished());
    let ended = step.was().ended(run);
    Some(match (code, step.command) {
        (Code::RunFinished, _) => live.is_none(),
        (Code::RunNotFound, _) => {
            let task = live.or(ended.as_ref()).and_then(|run| step.task(run.task));
            task.is_none_or(|task| task.namespace != namespace || task.status == TaskStatus::Deleted)
        }
        (Code::RunLive, Command::RetryNow { .. }) => live.is_some_and(|run| run.state != RunState::Retrying),
        (Code::RunLive, Command::PrioritizeRun { .. }) => {
            live.is_some_and(|run| run.state == RunState::Running && run.work.is_none())
        }
        (Code::RunLive, _) => live.is_some(),
        (Code::NoDeadLetter, _) => ended.is_some_and(|run| !retention::is_letter(step.was(), namespace, &run)),
        _ => return None,
    })
}

fn of_task(step: &Step, code: Code) -> Option<bool> {
    let (name, if_version) = step.task_meant()?;
    let task = step.named(&name);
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
                    task.zip(prepared.next).is_some_and(|(it, next)| next.scheduled_at <= it.decided_until);
                prepared.expected == task.map(|task| (task.id, task.version)) && !is_decided
            });
            is_due || !fits
        }
        _ => return None,
    })
}

fn of_namespace(step: &Step, code: Code) -> Option<bool> {
    let (was, namespace) = (step.was(), step.command.deed()?.namespace?);
    let row = was.namespace(namespace);
    Some(match (code, step.command) {
        (Code::NamespaceNotFound, _) => row.is_none(),
        (Code::NamespaceClosing, _) => row.is_some_and(|row| row.closing),
        (Code::NamespaceNotEmpty, Command::DeleteNamespace { force, .. }) => {
            !force && row.is_some_and(|row| !namespaces::is_empty(&row))
        }
        (Code::LimitExceeded, Command::CreateNamespace { .. }) => was.keys(NAMESPACES, &[]).len() >= limits::NAMESPACES,
        (Code::QuotaExceeded, _) => is_over_quota(step, namespace),
        (Code::IdempotencyMismatch, command) => {
            let both = keys::answered_before(step).zip(keys::asked(command));
            both.is_some_and(|(row, (_, asked))| row.fingerprint != asked.fingerprint)
        }
        (Code::WorkerNotFound, Command::OrderWorker { worker, .. }) => !step.before.workers.contains_key(worker),
        (Code::QueueNotFound, Command::DeleteQueue { queue, .. }) => was.queue(namespace, queue).is_none(),
        (Code::QueueNotFound, Command::Claim(claim)) => {
            claim.queues.iter().any(|queue| read_own_queue(queue).is_none() && was.queue(namespace, queue).is_none())
        }
        (Code::QueueNotEmpty, Command::DeleteQueue { queue, .. }) => queues::is_in_use(step, namespace, queue),
        (Code::LimitExceeded, Command::PutQueue { .. }) => was.count(Beside::Queue, namespace) >= limits::QUEUES,
        (Code::SecretNotFound, Command::DeleteSecret { name, .. }) => {
            was.beside::<Secret>(Beside::Secret, namespace, name).is_none()
        }
        (Code::LimitExceeded, Command::PutSecret { .. }) => was.count(Beside::Secret, namespace) >= limits::SECRETS,
        _ => return None,
    })
}

fn of_access(step: &Step, code: Code) -> Option<bool> {
    let was = step.was();
    Some(match (code, step.command) {
        (Code::TokenExists, Command::CreateToken { name, .. }) => access::token(was, name).is_some(),
        (Code::LimitExceeded, Command::CreateToken { .. }) => was.count(Beside::Token, "") as u64 >= limits::TOKENS,
        (Code::RoleNotFound, Command::CreateToken { token, .. }) => {
            !token.grants.iter().all(|grant| access::has_role(was, grant))
        }
        (Code::NamespaceNotFound, Command::CreateToken { token, .. }) => {
            token.grants.iter().filter_map(|grant| grant.namespace.as_ref()).any(|name| was.namespace(name).is_none())
        }
        (Code::TokenNotFound, Command::RevokeToken { name }) => access::token(was, name).is_none(),
        (Code::LimitExceeded, Command::PutRole { .. }) => was.count(Beside::Role, "") >= limits::ROLES,
        (Code::RoleNotFound, Command::DeleteRole { name }) => was.beside::<Role>(Beside::Role, "", name).is_none(),
        (Code::RoleInUse, Command::DeleteRole { name }) => access::is_granted(was, name),
        _ => return None,
    })
}

/// Whether it asks for something of which its namespace has enough.
fn is_over_quota(step: &Step, namespace: &str) -> bool {
    let Some(row) = step.was().namespace(namespace) else { return false };
    let is_over =
        |there_are: u64, more: u64, most: Option<u64>| more > 0 && most.is_some_and(|most| there_are + more > most);
    let is_too_long = |payload: &Option<Json>| namespaces::is_too_long(step.was(), namespace, payload);
    let is_full = |kind| keys::is_full(step, namespace, kind);
    let task = step.task_meant().and_then(|(name, _)| step.named(&name));
    let has_no_room = |task: &TaskState| {
        let flow = task.flow.as_deref().cloned().unwrap_or_default();
        let parts = if let Some(Fan::Whole { parts, .. }) = flow.fan { u64::from(parts) } else { 0 };
        is_over(row.counts.tasks, parts, row.quota().tasks)
            || is_over(row.counts.live_runs, 1 + parts, row.quota().live_runs)
            || (flow.dedup.is_some() && is_full(Some(Kept::Dedup)))
            || (flow.rate.is_some() && is_full(Some(Kept::Rate)))
    };
    let again = run_meant(step.command).and_then(|(_, run)| step.task(step.was().ended(run)?.task));
    let of_command = match step.command {
        Command::PutTask(put) => {
            is_too_long(&put.spec.payload) || (task.is_none() && is_over(row.counts.tasks, 1, row.quota().tasks))
        }
        Command::TriggerTask(_) => task.is_some_and(has_no_room),
        Command::StartRun(start) => is_too_long(&start.payload) || task.or(again).is_some_and(has_no_room),
        Command::RetryRun(retry) => is_too_long(&retry.payload) || again.is_some_and(has_no_room),
        _ => step.was().count(Beside::Worker, namespace) as u64 >= limits::WORKERS,
    };
    of_command || (keys::asked(step.command).is_some() && is_full(None))
}

/// The run that a command names, and in which namespace.
fn run_meant(command: &Command) -> Option<(&str, RunId)> {
    match command {
        Command::CancelRun { namespace, run }
        | Command::StopRun { namespace, run, .. }
        | Command::PrioritizeRun { namespace, run, .. }
        | Command::RetryNow { namespace, run } => Some((namespace, *run)),
        Command::RetryRun(retry) => Some((&retry.namespace, retry.run)),
        Command::StartRun(start) => match start.what {
            Started::Again(run) | Started::Letter(run) => Some((&start.namespace, run)),
            Started::Task(_) => None,
        },
        _ => None,
    }
}
