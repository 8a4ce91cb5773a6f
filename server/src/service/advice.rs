//! Reports the consequences of a change to a task: cancelled runs, runs that keep the old version, and successors that
//! will not behave as expected.
//!
//! The change is already committed, so nothing here may fail the request. Advice that cannot be read in time is
//! omitted.

use std::time::Duration;

use campanile_model::api::{Change, TaskWritten, Warning};
use campanile_model::{
    AlertRule, FanOut, Need, Origin, RunId, RunPolicy, TaskChange, TaskName, TaskReply, TaskSpec, TaskState,
    TaskStatus, Timestamp, limits, templates,
};
use campanile_seam as seam;
use campanile_store::{TaskQuery, View};

use super::words::pluralize;
use super::{Consistency, Service, ServiceResult, calls, old_queues};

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
        let id = reply.id;
        let change = reply.change;
        let mut advice = Advice::default();
        let key_problem = spec
            .filter(|spec| change != TaskChange::Unchanged && !spec.is_one_shot())
            .and_then(templates::not_in_outcome);
        let has_old_queue = |spec: &TaskSpec| {
            let view = self.view();
            view.task(id)
                .ok()
                .flatten()
                .is_some_and(|task| old_queues::may_have_runs(&view, &task, spec).unwrap_or(true))
        };
        let requeued = spec
            .filter(|spec| change == TaskChange::Updated || (change == TaskChange::Unchanged && has_old_queue(spec)))
            .cloned();
        if matches!(change, TaskChange::Updated | TaskChange::Paused | TaskChange::Resumed | TaskChange::Deleted)
            || !successors.is_empty()
            || !calls.is_empty()
            || requeued.is_some()
            || key_problem.is_some()
        {
            let reading = async {
                self.barrier(Consistency::Linearizable).await?;
                let read = move |view: &View| match view.task(id)? {
                    Some(task) => {
                        let mut advice = consequences(view, &task, change, &successors)?;
                        advice.warnings.extend(calls::warnings(view, &task.namespace, &calls)?);
                        if let Some(spec) = &requeued {
                            advice.warnings.extend(old_queues::warning(view, &task, spec)?);
                        }
                        if let Some(why) = key_problem.filter(|_| !task.name.is_empty())
                            && let Some(users) = predecessors(view, &task)?
                        {
                            let message = format!("it will fail as a successor of {users}: {why}");
                            advice.warnings.push(Warning::new("successor_key", message));
                        }
                        Ok(advice)
                    }
                    None => Ok(Advice::default()),
                };
                self.read(namespace, read).await
            };
            advice = seam::timeout(self.replica.stretched(ADVICE_TIMEOUT), reading)
                .await
                .and_then(Result::ok)
                .unwrap_or_else(|| {
                    let message = "the change is made, but its consequences could not be checked in time; \
                                   `campanile doctor` finds those that last";
                    Advice { warnings: vec![Warning::new("not_checked", message)], ..Advice::default() }
                });
        }
        if !self.auth.is_enabled()
            && steps().any(|step| step.signal.as_ref().is_some_and(|signal| signal.not_by_starter))
        {
            let message = "authentication is off, so callers have no names and `not_by_starter` has no effect";
            advice.warnings.push(Warning::new("no_authentication", message));
        }
        advice
    }

    /// Warns that other tasks trigger a backup task. Their authors needed no `cluster` permission while it did not exist.
    pub(super) fn backup_callers(&self, written: &TaskWritten) -> Option<Warning> {
        if !self.auth.is_enabled() || written.change == Change::Unchanged {
            return None;
        }
        let view = self.view();
        let task = view.task(written.id).ok()??;
        let is_wanted =
            |need: Need<'_>| matches!(need, Need::Step(name) | Need::Successor(name) if is_named(&task, name));
        let users = users(&view, &task.namespace, |_| true, is_wanted).ok()??;
        let message = format!(
            "it is named by {users}, and each backup may delete an older one; a task that was written without the \
             permission `cluster` fails to trigger it, unless that was below feature level 18"
        );
        Some(Warning::new("backup_triggered", message))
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
        TaskChange::Updated => advice
            .warnings
            .extend(old_runs(view, task)?.into_iter().chain(unfired_warning(task)).chain(old_unless(view, task)?)),
        TaskChange::Paused => {
            advice.warnings.extend(still_triggered(view, task)?);
            let held = count_held_runs(view, task)?;
            if held > 0 {
                let message = format!("the pause holds {} until the resume", pluralize(held, "buffered run"));
                advice.warnings.push(Warning::new("runs_held", message));
            }
            if task.has_triggers() {
                let message = format!(
                    "events that come during the pause fire nothing, also after a resume; they are kept for {}, and \
                     `campanile event replay {}` fires them",
                    limits::UNFIRED_KEPT,
                    task.display_name()
                );
                advice.warnings.push(Warning::new("events_not_fired", message));
            }
        }
        TaskChange::Resumed => advice.warnings.extend(unfired_warning(task)),
        TaskChange::Deleted => {
            advice.fired = Some(task.tally.fired > 0);
            advice.live_runs = view.live_runs_of(task, limits::PAGE_ITEMS)?;
            advice.warnings.extend(still_needed(view, task)?);
            if let Some((_, run)) = view.next_unsettled(&task.namespace, task.id)?.filter(|(id, _)| *id == task.id) {
                let message = format!(
                    "this discards runs that have work in doubt or owe an undo; `campanile run get {run}` shows the oldest"
                );
                advice.warnings.push(Warning::new("unsettled", message));
            }
        }
        TaskChange::Created | TaskChange::Unchanged => {}
    }
    advice.warnings.extend(successor_warnings(view, &task.namespace, successors)?);
    Ok(advice)
}

/// Warns about the work that the resume of a paused task would start at `now`.
pub(super) fn before_resume(view: &View, task: &TaskState, now: Timestamp, skip: bool) -> ServiceResult<Vec<Warning>> {
    let mut warnings = Vec::new();
    if let Some(held) = task.overdue_held(view.level(), now).filter(|_| !skip) {
        let message = format!("its time, {}, has passed, so it fires at once", held.scheduled_at);
        warnings.push(Warning::new("fires_now", message));
    }
    let held = count_held_runs(view, task)?;
    if held > 0 {
        let message = format!("this releases {} from before the pause", pluralize(held, "buffered run"));
        warnings.push(Warning::new("held_runs_start", message));
    }
    warnings.extend(unfired_warning(task));
    Ok(warnings)
}

/// Counts the buffered runs that wait for the resume of a paused task.
fn count_held_runs(view: &View, task: &TaskState) -> ServiceResult<usize> {
    let live = view.live_among(&task.live)?;
    Ok(live.iter().filter(|run| run.is_buffered() && run.origin == Origin::Schedule).count())
}

/// Warns about successors that are paused.
pub(super) fn successor_warnings(
    view: &View,
    namespace: &str,
    successors: &[(&'static str, String)],
) -> ServiceResult<Vec<Warning>> {
    let mut warnings = Vec::new();
    for (field, name) in successors {
        let successor = view.find_task(&TaskName { namespace: namespace.to_owned(), name: name.clone() })?;
        if successor.is_some_and(|successor| successor.status == TaskStatus::Paused) {
            let message = format!("task {name:?} is paused, but a successor is triggered even while it is paused");
            warnings.push(Warning::new("successor_paused", message).with_field(*field));
        }
    }
    Ok(warnings)
}

/// Warns that a task has events that did not fire it.
pub(super) fn unfired_warning(task: &TaskState) -> Option<Warning> {
    let count = task.details.matches.unfired as usize;
    let name = task.display_name();
    let message = || {
        format!(
            "{} did not fire it; `campanile event pending {name}` says why, and `event replay` or `event cancel` \
             deals with them",
            pluralize(count, "event")
        )
    };
    (count > 0).then(|| Warning::new("events_unfired", message()))
}

/// Warns that live runs finish under the version that fired them.
fn old_runs(view: &View, task: &TaskState) -> ServiceResult<Option<Warning>> {
    let live = view.live_runs_of(task, limits::SCAN_ROWS)?;
    let old = view.live_among(&live)?.iter().filter(|run| run.version < task.version).count();
    let or_more = if live.len() == limits::SCAN_ROWS { " or more" } else { "" };
    let message = format!("the old version still applies to {}{or_more}", pluralize(old, "live run"));
    Ok((old > 0).then(|| Warning::new("runs_keep_old_version", message)))
}

/// Names the candidates whose definitions have a need that `is_wanted`. There is no index of references, so only the
/// first [`limits::SCAN_ROWS`] tasks with names are searched; the findings of the namespace cover all.
fn users(
    view: &View,
    namespace: &str,
    is_candidate: impl Fn(&TaskState) -> bool,
    is_wanted: impl Fn(Need<'_>) -> bool,
) -> ServiceResult<Option<String>> {
    let query = TaskQuery { namespace: namespace.to_owned(), max: limits::SCAN_ROWS, ..TaskQuery::default() };
    let mut names = Vec::new();
    for task in view.list_tasks(&query)?.items {
        if names.len() <= MAX_LISTED
            && is_candidate(&task)
            && let Some(spec) = view.spec(task.id, task.version)?
            && spec.references().iter().any(|reference| is_wanted(reference.need))
        {
            names.push(format!("{:?}", task.display_name()));
        }
    }
    let others = if names.len() > MAX_LISTED { " and others" } else { "" };
    names.truncate(MAX_LISTED);
    Ok((!names.is_empty()).then(|| names.join(", ") + others))
}

fn predecessors(view: &View, task: &TaskState) -> ServiceResult<Option<String>> {
    let is_followed = |flow: &RunPolicy| flow.is_followed && !matches!(flow.fan, Some(FanOut::Part(_)));
    let may_precede = |task: &TaskState| task.flow.as_deref().is_some_and(is_followed);
    users(view, &task.namespace, may_precede, |need| matches!(need, Need::Successor(name) if is_named(task, name)))
}

fn is_named(task: &TaskState, name: &str) -> bool {
    name == task.name || name == task.id.to_string()
}

/// Warns that other tasks name a paused task as their successor.
fn still_triggered(view: &View, paused: &TaskState) -> ServiceResult<Option<Warning>> {
    let users = predecessors(view, paused)?;
    let message = |users| format!("it is a successor of {users}, and is triggered even while paused");
    Ok(users.map(|users| Warning::new("successor_paused", message(users))))
}

/// Warns that tasks trigger a task that has been deleted, or that alert rules watch it.
fn still_needed(view: &View, deleted: &TaskState) -> ServiceResult<Vec<Warning>> {
    if deleted.name.is_empty() {
        return Ok(Vec::new());
    }
    let namespace = &deleted.namespace;
    // Any task with a queue may be a durable function.
    let may_call = |task: &TaskState| task.route.is_some() || task.flow.as_ref().is_some_and(|flow| flow.is_workflow);
    let steps = users(view, namespace, may_call, |need| matches!(need, Need::Step(name) if is_named(deleted, name)))?;
    let predecessors = predecessors(view, deleted)?;
    let mut rules = view.all_named::<AlertRule>(Some(namespace))?.into_iter();
    let rule = rules.find(|(_, _, rule)| rule.spec.selector.task.as_ref() == Some(&deleted.name));
    let warnings = [
        steps.map(|users| {
            ("task_still_called", format!("a step, an undo or a call of {users} triggers it, and will fail"))
        }),
        predecessors.map(|users| {
            (
                "task_still_follows",
                format!("it is a successor of {users}, whose runs now leave failed work in its place"),
            )
        }),
        rule.map(|(_, name, _)| {
            ("task_still_watched", format!("alert rule {name:?} watches it; change or delete the rule"))
        }),
    ];
    Ok(warnings.into_iter().flatten().map(|(code, message)| Warning::new(code, message)).collect())
}

/// Warns if events wait under an `unless` that the task's new version has changed.
fn old_unless(view: &View, task: &TaskState) -> ServiceResult<Option<Warning>> {
    let pending = task.details.matches.pending as usize;
    let waits = |version| -> ServiceResult<Vec<_>> {
        Ok(view.spec(task.id, version)?.into_iter().flat_map(|spec| spec.triggers).filter_map(|it| it.unless).collect())
    };
    if pending == 0 || waits(task.version)? == waits(task.version - 1)? {
        return Ok(None);
    }
    let message = format!(
        "the old `unless` still holds for {} that came before this change; pause the task until they are due, resume it, and \
         `campanile event replay {}` then applies the new one",
        pluralize(pending, "waiting event"),
        task.display_name()
    );
    Ok(Some(Warning::new("old_unless", message)))
}
