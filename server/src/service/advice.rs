//! Reports the consequences of a change to a task: cancelled runs, runs that keep the old version, and successors that
//! will not behave as expected.
//!
//! The change is already committed, so nothing here may fail the request. Advice that cannot be read in time is
//! omitted.

use std::time::Duration;

use campanile_model::api::Warning;
use campanile_model::{
    DELETED_KEPT, FanOut, Overlap, RunId, TaskChange, TaskName, TaskReply, TaskSpec, TaskState, TaskStatus, limits,
};
use campanile_seam as seam;
use campanile_store::{TaskQuery, View};

use super::{Consistency, Service, ServiceResult, calls};

/// The longest that advice may delay a response.
const ADVICE_TIMEOUT: Duration = Duration::from_secs(2);
/// Predecessors listed in a warning.
const MAX_LISTED: usize = 3;

/// Extra information for the response to a change of a task.
#[derive(Default)]
pub struct Advice {
    pub warnings: Vec<Warning>,
    /// For a deleted task: whether it had fired.
    pub fired: Option<bool>,
    /// For a deleted task: its runs that have not ended.
    pub live_runs: Vec<RunId>,
}

impl Service {
    /// Describes the consequences of a committed change. `spec` is the definition, if the change wrote one.
    pub async fn advise(&self, namespace: &str, reply: &TaskReply, spec: Option<&TaskSpec>) -> Advice {
        let successors = spec.into_iter().flat_map(TaskSpec::successors);
        let successors: Vec<_> = successors.map(|(field, name)| (field, name.clone())).collect();
        let workflow = spec.and_then(|spec| spec.target.workflow());
        let steps = || workflow.into_iter().flat_map(|workflow| workflow.all_steps()).map(|(_, step)| step);
        let calls = workflow.map(calls::of).unwrap_or_default();
        let (id, change) = (reply.id, reply.change);
        let mut advice = Advice::default();
        if matches!(change, TaskChange::Updated | TaskChange::Paused | TaskChange::Deleted)
            || !successors.is_empty()
            || !calls.is_empty()
        {
            let reading = async {
                self.barrier(Consistency::Linearizable).await?;
                let read = move |view: &View| match view.task(id)? {
                    Some(task) => {
                        let mut advice = consequences(view, &task, change, &successors)?;
                        advice.warnings.extend(calls::warnings(view, &task.namespace, &calls)?);
                        Ok(advice)
                    }
                    None => Ok(Advice::default()),
                };
                self.read(namespace, read).await
            };
            advice = seam::timeout(ADVICE_TIMEOUT, reading).await.and_then(Result::ok).unwrap_or_default();
        }
        if !self.auth.is_enabled()
            && steps().any(|step| step.signal.as_ref().is_some_and(|signal| signal.not_by_starter))
        {
            let message = "authentication is off, so callers have no names and `not_by_starter` has no effect";
            advice.warnings.push(Warning::new("no_authentication", message));
        }
        if reply.cancelled > 0 {
            let message = format!("this cancelled {}", pluralize(reply.cancelled as usize, "buffered run"));
            advice.warnings.insert(0, Warning::new("runs_cancelled", message));
        }
        advice
    }
}

fn consequences(
    view: &View,
    task: &TaskState,
    change: TaskChange,
    successors: &[(&'static str, String)],
) -> ServiceResult<Advice> {
    let mut advice = Advice::default();
    match change {
        TaskChange::Updated => advice.warnings.extend(old_runs(view, task)?),
        TaskChange::Paused => advice.warnings.extend(still_triggered(view, task)?),
        TaskChange::Deleted => {
            advice.fired = Some(task.tally.fired > 0);
            advice.live_runs = view.live_runs_of(task, limits::PAGE_ITEMS)?;
            advice.warnings.extend(calls::still_called(view, task)?);
            let failed = view.task_counts(task)?.failed;
            if failed > 0 {
                let message = format!(
                    "this discards {}; `run list --task {}` finds them, with their payloads, for {DELETED_KEPT} more",
                    pluralize(failed as usize, "dead letter"),
                    task.id
                );
                advice.warnings.push(Warning::new("dead_letters_discarded", message));
            }
        }
        TaskChange::Created | TaskChange::Unchanged | TaskChange::Resumed => {}
    }
    for (field, name) in successors {
        let successor = view.find_task(&TaskName { namespace: task.namespace.clone(), name: name.clone() })?;
        let (code, problem) = match successor {
            None => ("unknown_successor", "does not exist; nothing is triggered until it is created"),
            Some(successor) if successor.status == TaskStatus::Paused => {
                ("successor_paused", "is paused, but a successor is triggered even while it is paused")
            }
            Some(successor) if successor.overlap == Overlap::Skip => {
                ("successor_overlaps", "has `overlap: skip`, but a successor is triggered even beside a live run")
            }
            Some(_) => continue,
        };
        advice.warnings.push(Warning::new(code, format!("task {name:?} {problem}")).with_field(*field));
    }
    Ok(advice)
}

/// Warns that live runs finish under the version that fired them.
fn old_runs(view: &View, task: &TaskState) -> ServiceResult<Option<Warning>> {
    let live = view.live_runs_of(task, limits::SCAN_ROWS)?;
    let old = view.live_among(&live)?.iter().filter(|run| run.version < task.version).count();
    let or_more = if live.len() == limits::SCAN_ROWS { " or more" } else { "" };
    let message = format!("the old version still applies to {}{or_more}", pluralize(old, "live run"));
    Ok((old > 0).then(|| Warning::new("runs_keep_old_version", message)))
}

/// Warns that other tasks name a paused task as their successor. There is no index of successors, so only the first
/// [`limits::SCAN_ROWS`] tasks of the namespace are searched.
fn still_triggered(view: &View, paused: &TaskState) -> ServiceResult<Option<Warning>> {
    let query = TaskQuery { namespace: paused.namespace.clone(), max: limits::SCAN_ROWS, ..TaskQuery::default() };
    let (id, mut predecessors) = (paused.id.to_string(), Vec::new());
    for task in view.list_tasks(&query)?.items {
        if !task.flow.as_ref().is_some_and(|flow| flow.is_followed && !matches!(flow.fan, Some(FanOut::Part(_)))) {
            continue;
        }
        let is_predecessor = |spec: TaskSpec| spec.successors().any(|(_, name)| *name == paused.name || *name == id);
        if view.spec(task.id, task.version)?.is_some_and(is_predecessor) {
            predecessors.push(format!("{:?}", task.display_name()));
        }
    }
    let others = if predecessors.len() > MAX_LISTED { " and others" } else { "" };
    predecessors.truncate(MAX_LISTED);
    let message =
        format!("it is a successor of {}{others}, and is triggered even while paused", predecessors.join(", "));
    Ok((!predecessors.is_empty()).then(|| Warning::new("successor_paused", message)))
}

fn pluralize(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
