//! The leader's check of a command against its actor's permissions, just before the command is appended.

use campanile_model::{
    Authenticated, BACKUP_QUEUE, Code, Command, DeleteTask, EventAction, PauseTask, Rejection, ResumeTask, RetrySteps,
    Right, Rights, RunId, RunSource, TaskName, TaskState, Timestamp, TriggerTask, WorkerName, WorkerOrder,
    WorkflowAction, WorkflowCommand, parse_node_worker, parse_private_queue,
};
use campanile_seam::{planted, sometimes};
use campanile_store::{StoreResult, View};

use super::principal::Principal;
use super::{Auth, principal, rights, storage_error};
use crate::node_commands::node_commands;

impl Auth {
    /// Authorizes a command by the actor that it carries. The leader calls this as the final check before appending.
    pub fn authorize(&self, view: &View, now: Timestamp, command: &Command) -> Result<(), Rejection> {
        let (Some(state), Some(action)) = (&self.0, command.audit_action()) else { return Ok(()) };
        if planted!(PrincipalUnchecked) {
            return Ok(());
        }
        let Command::By(acting) = command else {
            // The command comes from a node with authentication off, whose client sees this message.
            let why = "this node runs without --tokens, but the leader requires authentication: try another node";
            return Err(Rejection::new(Code::LevelTooLow, why));
        };
        let Authenticated { by, command } = &**acting;
        let rights = state.rights(view, now, by);
        sometimes!(ForwardedRefused, rights.as_ref().is_err_and(|refused| refused.code == Code::Unauthenticated));
        let rights = rights?;
        principal::check(&rights, action.right, action.namespace)?;
        for right in command.extra_rights() {
            principal::check(&rights, right, action.namespace)?;
        }
        if let Err(refused) = principal::check(&rights, Right::Cluster, None)
            && concerns_backups(view, command).map_err(storage_error)?
        {
            return Err(because_of_backups(refused));
        }
        check_command(view, &rights, command)
    }

    /// Authorizes a purge of a task's runs. Its entries carry no actor, so the leader cannot.
    pub fn authorize_purge(
        &self,
        view: &View,
        now: Timestamp,
        by: &Principal,
        task: &TaskState,
    ) -> Result<(), Rejection> {
        self.reauthorize(view, now, by, Right::Write, Some(&task.namespace))?;
        if view.is_backup_task(task).map_err(storage_error)? {
            self.reauthorize(view, now, by, Right::Cluster, None).map_err(because_of_backups)?;
        }
        Ok(())
    }

    /// Keeps a prepared command from starting or stopping backups later, unless its actor may do that.
    pub fn spare_backups(&self, view: &View, now: Timestamp, command: &mut Command) {
        let (Some(state), Command::By(acting)) = (&self.0, command) else { return };
        let Authenticated { by, command } = &mut **acting;
        let is_limited = || {
            let check = |rights| principal::check(&rights, Right::Cluster, None);
            state.rights(view, now, by).and_then(check).is_err()
        };
        match command {
            Command::OrderWorker { worker, spares_backups, order } => {
                spares_backups.0 = stops_a_node(worker, *order) && is_limited();
            }
            Command::PutTask(put) => {
                let names_tasks = put.spec.references().into_iter().any(|reference| reference.task().is_some());
                if let Some(prepared) = &mut put.prepared {
                    prepared.spares_backups = names_tasks && is_limited();
                }
            }
            _ => {}
        }
    }

    /// Checks that an authenticated caller still has a permission: its token may have been revoked, or its roles
    /// changed.
    pub fn reauthorize(
        &self,
        view: &View,
        now: Timestamp,
        by: &Principal,
        right: Right,
        namespace: Option<&str>,
    ) -> Result<(), Rejection> {
        let Some(state) = &self.0 else { return Ok(()) };
        if by.expires_at().is_some_and(|at| at <= now) {
            return Err(Rejection::new(Code::Unauthenticated, format!("the token or certificate of {by} has expired")));
        }

        principal::check(&state.rights(view, now, by.actor())?, right, namespace)
    }
}

fn because_of_backups(mut refused: Rejection) -> Rejection {
    refused.message += "; the request concerns a task that writes backups";
    refused
}

fn stops_a_node(worker: &WorkerName, order: WorkerOrder) -> bool {
    order != WorkerOrder::Work && parse_node_worker(&worker.name).is_some()
}

/// Returns whether a command starts, changes or stops backups. Each new one may delete an older one.
fn concerns_backups(view: &View, command: &Command) -> StoreResult<bool> {
    let is_named = |namespace: &str, name: &str| {
        let task = view.find_task(&TaskName { namespace: namespace.to_owned(), name: name.to_owned() })?;
        task.map_or(Ok(false), |task| view.is_backup_task(&task))
    };
    let is_run = |namespace: &str, run: RunId| {
        view.run_or_delayed(run)?.map_or(Ok(false), |run| is_named(namespace, &run.task.to_string()))
    };
    let is_any_run = |namespace: &str, runs: &[RunId]| {
        runs.iter().try_fold(false, |found, run| StoreResult::Ok(found || is_run(namespace, *run)?))
    };
    match command {
        Command::PutTask(put) => {
            let triggered = put.spec.references().into_iter().filter_map(|reference| reference.task());
            for name in triggered.chain([put.task.name.as_str()]).filter(|name| !name.is_empty()) {
                if is_named(&put.task.namespace, name)? {
                    return Ok(true);
                }
            }
            Ok(false)
        }
        Command::PauseTask(PauseTask { task, .. })
        | Command::ResumeTask(ResumeTask { task, .. })
        | Command::ResumeSkipping(ResumeTask { task, .. })
        | Command::DeleteTask(DeleteTask { task, .. })
        | Command::CancelBackfill { task, .. }
        | Command::TriggerTask(TriggerTask { task, .. }) => is_named(&task.namespace, &task.name),
        Command::StartBackfill(start) => is_named(&start.task.namespace, &start.task.name),
        Command::StartRun(start) => match &start.what {
            RunSource::Task(name) => is_named(&start.namespace, name),
            RunSource::Again(run) | RunSource::Letter(run) | RunSource::Forced(run) => is_run(&start.namespace, *run),
        },
        Command::RetryRun(retry) => is_run(&retry.namespace, retry.run),
        Command::Workflow(command) => is_run(&command.namespace, command.run),
        Command::CancelRun { namespace, run }
        | Command::StopRun { namespace, run, .. }
        | Command::RescheduleRun { namespace, run, .. }
        | Command::MoveRun { namespace, run }
        | Command::PrioritizeRun { namespace, run, .. }
        | Command::RetryNow { namespace, run } => is_run(namespace, *run),
        Command::ForgetDead { namespace, runs } => is_any_run(namespace, runs),
        Command::EraseRuns { namespace, cancel, erase } => {
            Ok(is_any_run(namespace, cancel)? || is_any_run(namespace, erase)?)
        }
        Command::EventAction { namespace, action } => match &**action {
            EventAction::CancelMatches { task, .. } | EventAction::ReplayMatches { task, .. } => {
                is_named(namespace, task)
            }
            _ => Ok(false),
        },
        Command::PutQueue { queue, .. } | Command::DeleteQueue { queue, .. } => Ok(queue == BACKUP_QUEUE),
        Command::PutCalendar { namespace, name, .. } => {
            let tasks = view.backup_tasks()?.into_iter().filter(|task| task.namespace == *namespace);
            let specs = view.specs(&tasks.map(|task| (task.id, task.version)).collect::<Vec<_>>())?;
            Ok(specs.iter().flatten().any(|spec| spec.calendars().iter().any(|used| *used == name.as_str())))
        }
        Command::Claim(_)
        | Command::Beat(_)
        | Command::Complete(_)
        | Command::StoreSteps(_)
        | Command::OrderWorker { .. }
        | Command::ReportMachine { .. }
        | Command::ForgetWorker { .. }
        | Command::AddQueueToSet { .. }
        | Command::CreateNamespace { .. }
        | Command::DeleteNamespace { .. }
        | Command::SetQuota { .. }
        | Command::SetNetworks { .. }
        | Command::DeleteCalendar { .. }
        | Command::SetBroker { .. }
        | Command::PutSecret { .. }
        | Command::DeleteSecret { .. }
        | Command::CreateToken { .. }
        | Command::RevokeToken { .. }
        | Command::ReplaceFileToken { .. }
        | Command::PutRole { .. }
        | Command::DeleteRole { .. }
        | Command::ResumeCluster
        | Command::By(_)
        | node_commands!() => Ok(false),
    }
}

/// Requires the permissions of a rollback for the retry of a run whose version has been replaced.
fn check_old_version(view: &View, by: &Rights, command: &WorkflowCommand) -> Result<(), Rejection> {
    let Some(run) = view.run(command.run).map_err(storage_error)? else { return Ok(()) };
    let is_newer = |task: &TaskState| task.namespace == command.namespace && task.version != run.version;
    let task = view.task(run.task).map_err(storage_error)?.filter(is_newer);
    let spec = task.map(|task| view.spec(task.id, run.version)).transpose().map_err(storage_error)?.flatten();
    let mut needed = spec.into_iter().flat_map(|spec| [Right::Write].into_iter().chain(spec.extra_rights()));
    needed.try_for_each(|right| principal::check(by, right, Some(&command.namespace))).map_err(|mut refused| {
        let version = run.version;
        refused.message += &format!("; version {version} has been replaced, so retry with version `latest` (--latest)");
        refused
    })
}

/// Makes the checks that depend on a command's contents. The leader trusts the receiving node only for the caller's
/// identity.
fn check_command(view: &View, by: &Rights, command: &Command) -> Result<(), Rejection> {
    match command {
        Command::Claim(claim) => claim.queues.iter().try_for_each(|queue| {
            let shared = parse_private_queue(queue).map_or(queue.as_str(), |(shared, _)| shared);
            principal::check_work(by, &claim.worker.namespace, shared)
        }),
        // A caller must not sign off a machine of other queues.
        Command::ReportMachine { worker, report } => {
            let stored = view.worker(worker).map_err(storage_error)?;
            let mut queues = stored.iter().flat_map(|row| &row.about.queues).chain(&report.queues);
            queues.try_for_each(|queue| principal::check_work(by, &worker.namespace, queue))
        }
        Command::StoreSteps(store) => check_runs(view, by, &store.worker.namespace, std::iter::once(store.run)),
        Command::Beat(beat) => check_runs(view, by, &beat.worker.namespace, beat.lines.iter().map(|line| line.run)),
        Command::Complete(complete) => {
            check_runs(view, by, &complete.worker.namespace, complete.lines.iter().map(|line| line.run))
        }
        Command::Workflow(command) if let WorkflowAction::Retry(RetrySteps { latest: false, .. }) = command.action => {
            check_old_version(view, by, command)
        }
        // A result goes into the commands and requests of later steps, as a change of the task would.
        Command::Workflow(command) if matches!(command.action, WorkflowAction::Settle(_)) => {
            let run = view.run(command.run).map_err(storage_error)?;
            let spec = run.map(|run| view.spec(run.task, run.version)).transpose().map_err(storage_error)?.flatten();
            spec.iter()
                .flat_map(|spec| spec.extra_rights())
                .try_for_each(|right| principal::check(by, right, Some(&command.namespace)))
        }
        Command::CreateToken { token, .. } => {
            principal::check_no_escalation(by, &rights(view, &token.grants).map_err(storage_error)?, "token")
        }
        // The caller learns the new secret, and the nodes' files may give it any rights.
        Command::ReplaceFileToken { .. } => {
            principal::check_no_escalation(by, &Rights::everywhere(Right::ALL.to_vec()), "token")
        }
        Command::PutRole { role, .. } => {
            principal::check_no_escalation(by, &Rights::everywhere(role.rights.clone()), "role")
        }
        Command::PutTask(_)
        | Command::PauseTask(_)
        | Command::ResumeTask(_)
        | Command::DeleteTask(_)
        | Command::TriggerTask(_)
        | Command::CancelRun { .. }
        | Command::CreateNamespace { .. }
        | Command::DeleteNamespace { .. }
        | Command::PutQueue { .. }
        | Command::DeleteQueue { .. }
        | Command::RetryRun(_)
        | Command::EraseRuns { .. }
        | Command::ForgetDead { .. }
        | Command::OrderWorker { .. }
        | Command::StartRun(_)
        | Command::StopRun { .. }
        | Command::PrioritizeRun { .. }
        | Command::RescheduleRun { .. }
        | Command::MoveRun { .. }
        | Command::ForgetWorker { .. }
        | Command::By(_)
        | Command::RevokeToken { .. }
        | Command::PutSecret { .. }
        | Command::DeleteSecret { .. }
        | Command::SetQuota { .. }
        | Command::DeleteRole { .. }
        | Command::SetNetworks { .. }
        | Command::RetryNow { .. }
        | Command::Workflow(_)
        | Command::PutCalendar { .. }
        | Command::DeleteCalendar { .. }
        | Command::StartBackfill(_)
        | Command::CancelBackfill { .. }
        | Command::AddQueueToSet { .. }
        | Command::EventAction { .. }
        | Command::SetBroker { .. }
        | Command::ResumeCluster
        | Command::ResumeSkipping(_)
        | node_commands!() => Ok(()),
    }
}

/// Rejects runs of queues that the caller may not work on.
pub fn check_runs(
    view: &View,
    by: &Rights,
    namespace: &str,
    runs: impl Iterator<Item = RunId>,
) -> Result<(), Rejection> {
    if by.may_work(namespace, "") {
        return Ok(());
    }
    for run in runs {
        // An unknown run passes here, and is reported as unknown later.
        let work = view.run(run).map_err(storage_error)?.and_then(|run| run.work);
        if let Some(work) = work.filter(|work| work.route.namespace == namespace) {
            principal::check_work(by, namespace, &work.route.queue)?;
        }
    }
    Ok(())
}
