//! Refuses new work while this node's disk is nearly full, or a majority of the voters has no room. Whatever finishes
//! work or frees space is still accepted.

use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::{Code, Command, EventAction, EventStep, NodeId, NodeInfo};
use campanile_raft::Role;
use campanile_store::{StoreResult, View};

use super::Service;
use crate::error::{ServiceError, ServiceResult};
use crate::node_commands::node_commands;

/// How long a reading of the voters' disks is reused.
const REUSED_FOR: Duration = Duration::from_millis(250);

/// The last result of [`Service::voters_without_room`], and its time.
pub(super) type FullVoters = Mutex<Option<(Instant, Vec<NodeId>)>>;

impl Service {
    pub(super) fn check_room(&self, commands: &[Command]) -> ServiceResult<()> {
        if !commands.iter().any(adds_data) {
            return Ok(());
        }
        let Some(lack) = self.lack_of_room()? else { return Ok(()) };
        for command in commands.iter().filter(|command| adds_data(command)) {
            if !lowers_retention(&self.view(), command)? {
                let rest = "pausing, cancelling, deleting, lowering a retention and `task purge` still work";
                return Err(ServiceError::new(Code::DiskFull, format!("{lack}, so nothing new is accepted; {rest}")));
            }
        }
        Ok(())
    }

    /// Says why there is no room for new work, if there is none.
    fn lack_of_room(&self) -> StoreResult<Option<String>> {
        if self.disk_full.load(Ordering::Relaxed) {
            return Ok(Some(format!("the disk of node {} is nearly full", self.node)));
        }
        let now = self.clock.instant();
        let mut last = self.full_voters.lock().unwrap_or_else(PoisonError::into_inner);
        if last.as_ref().is_none_or(|(at, _)| now >= *at + REUSED_FOR) {
            *last = Some((now, self.voters_without_room()?));
        }
        let full: Vec<String> = last.iter().flat_map(|(_, nodes)| nodes).map(|node| format!("node {node}")).collect();
        Ok((!full.is_empty())
            .then(|| format!("no majority has room: the disk is nearly full on {}", full.join(" and "))))
    }

    /// Returns the voters whose disks are nearly full, if the others that are up are no majority.
    fn voters_without_room(&self) -> StoreResult<Vec<NodeId>> {
        let view = self.view();
        let mut reports = view.all_named::<NodeInfo>(None)?;
        reports.retain(|(_, _, info)| info.disk_full);
        if reports.is_empty() {
            return Ok(Vec::new());
        }
        let voters =
            self.replica.status().nodes.into_iter().filter(|node| node.role != Role::Learner).map(|node| node.id);
        let (full, others): (Vec<_>, Vec<_>) =
            voters.partition(|node| reports.iter().any(|(_, id, _)| *id == node.to_string()));
        let with_room = view.nodes()?.iter().filter(|row| row.up && others.contains(&row.id)).count();
        Ok(if with_room > (full.len() + others.len()) / 2 { Vec::new() } else { full })
    }
}

/// Returns whether a command updates a task to keep less, and to fire no more.
fn lowers_retention(view: &View, command: &Command) -> StoreResult<bool> {
    let Command::PutTask(put) = command else { return Ok(false) };
    let Some(task) = view.find_task(&put.task)? else { return Ok(false) };
    let Some(stored) = view.spec(task.id, task.version)? else { return Ok(false) };
    let wanted = put.spec.retention;
    let is_lower = wanted != task.retention && wanted.runs <= task.retention.runs && wanted.age <= task.retention.age;
    Ok(is_lower && stored.has_same_times(&put.spec) && stored.payload == put.spec.payload)
}

/// Returns whether a command adds data or work. Only these are rejected while the disk is nearly full: the others free
/// space, stop growth, remove access or change a few small rows.
fn adds_data(command: &Command) -> bool {
    match command {
        Command::PutSecret { instead_of, .. } => instead_of.is_none(),
        Command::EventAction { action, .. } => {
            matches!(
                **action,
                EventAction::Send(_)
                    | EventAction::Receive { .. }
                    | EventAction::ReplayMatches { .. }
                    | EventAction::InstallPlugin { .. }
            )
        }
        Command::EventStep { step, .. } if let EventStep::Read(read) = &**step => !read.messages.is_empty(),
        Command::Workflow(command) => matches!(command.action, campanile_model::WorkflowAction::Retry(_)),
        Command::PutTask(_)
        | Command::ResumeTask(_)
        | Command::TriggerTask(_)
        | Command::StartRun(_)
        | Command::RetryRun(_)
        | Command::ResumeSkipping(_)
        | Command::PutCalendar { .. }
        | Command::StartBackfill(_)
        | Command::CreateToken { .. } => true,
        Command::PauseTask(_)
        | Command::DeleteTask(_)
        | Command::CancelRun { .. }
        | Command::CreateNamespace { .. }
        | Command::DeleteNamespace { .. }
        | Command::PutQueue { .. }
        | Command::DeleteQueue { .. }
        | Command::Claim(_)
        | Command::Beat(_)
        | Command::StoreSteps(_)
        | Command::Complete(_)
        | Command::EraseRuns { .. }
        | Command::ForgetDead { .. }
        | Command::OrderWorker { .. }
        | Command::StopRun { .. }
        | Command::PrioritizeRun { .. }
        | Command::RescheduleRun { .. }
        | Command::MoveRun { .. }
        | Command::ReportMachine { .. }
        | Command::ForgetWorker { .. }
        | Command::By(_)
        | Command::RevokeToken { .. }
        | Command::DeleteSecret { .. }
        | Command::SetQuota { .. }
        | Command::PutRole { .. }
        | Command::DeleteRole { .. }
        | Command::SetNetworks { .. }
        | Command::RetryNow { .. }
        | Command::ReplaceFileToken { .. }
        | Command::DeleteCalendar { .. }
        | Command::CancelBackfill { .. }
        | Command::AddQueueToSet { .. }
        | Command::SetBroker { .. }
        | Command::ResumeCluster
        | node_commands!() => false,
    }
}
