//! Finds work that should happen and does not: occurrences that do not fire, runs that nobody can take, and backups that
//! are not written.

use campanile_model::api::{Finding, Warning};
use campanile_model::{
    Labels, Millis, NODE_LABEL, NodeId, NodeInfo, QueueBinding, RunId, RunState, TaskId, TaskState, TaskStatus,
    Timestamp, labels_match, limits, node_labels, parse_private_queue,
};
use campanile_store::{RunKind, RunScope, View};

use super::ServiceResult;
use super::explain::describe_no_workers;
use super::machines::all_full;

/// How late an occurrence may be, and how long runs may wait before it matters whether anybody can take them.
const MAX_LATENESS: Millis = Millis::from_mins(1);
const MIN_WAIT: Millis = Millis::from_secs(10);
/// How long a backup may run while its next occurrences are skipped.
const MAX_BACKUP_OVERLAP: Millis = Millis::from_hours(1);
/// The most breakers that the findings of a namespace name.
const MAX_BREAKERS: usize = 100;

pub(super) fn overdue(view: &View, task: &TaskState, now: Timestamp) -> Option<Warning> {
    let next = task.next.filter(|_| task.status == TaskStatus::Active && !view.is_held())?;
    (now.since(next.due_at) > MAX_LATENESS).then(|| {
        Warning::new(
            "overdue",
            format!("its occurrence of {} has not fired; `campanile task why` says more", next.due_at),
        )
    })
}

/// Names the last run of a function that has succeeded without taking all its messages, while that run is kept.
pub(super) fn untaken_messages(view: &View, task: &TaskState) -> ServiceResult<Option<Warning>> {
    let Some((run, count)) = task.details.untaken_messages else { return Ok(None) };
    let messages = super::words::pluralize(count as usize, "message");
    let message =
        format!("run {run} has succeeded with {messages} that no wait took; `campanile run steps {run}` shows them");
    Ok(view.run(run)?.map(|_| Warning::new("untaken_messages", message)))
}

/// Names the breakers that are open and hold runs.
pub(super) fn open_breakers(view: &View, namespace: &str, now: Timestamp) -> ServiceResult<Vec<Finding>> {
    let mut findings = Vec::new();
    for held in view.held_keys(namespace) {
        let (key, count) = held?;
        let state = view.breaker_state(namespace, &key, now)?;
        if state.probe_at.is_some() {
            let runs = super::words::pluralize(count as usize, "run");
            let message = format!("it is open after {} failures in a row, and holds {runs}", state.failures);
            findings.push(Finding::new("breaker", key, Warning::new("breaker_open", message)));
        }
        if findings.len() == MAX_BREAKERS {
            break;
        }
    }
    Ok(findings)
}

/// Warns if the task runs on nodes, and no member has its labels.
pub(super) fn no_member(view: &View, task: &TaskState, members: &[NodeId]) -> ServiceResult<Option<Warning>> {
    let Some(route) = task.route.as_ref().filter(|route| route.queue.starts_with('@') && !route.labels.is_empty())
    else {
        return Ok(None);
    };
    for member in members {
        let reported = view.named::<NodeInfo>("", &member.to_string())?.and_then(|info| info.labels);
        let may_match = match reported {
            Some(labels) => labels_match(&route.labels, &labels.into_iter().chain(node_labels(*member)).collect()),
            None => route.labels.get(NODE_LABEL).is_none_or(|node| *node == member.to_string()),
        };
        if may_match {
            return Ok(None);
        }
    }
    let labels: Vec<String> = route.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let message =
        format!("no member can run it: none has {}; change its labels, and cancel its waiting runs", labels.join(", "));
    Ok(Some(Warning::new("no_member", message)))
}

/// Finds the queues whose runs have no worker or node, and names a run for each set of labels.
pub(super) fn unserved_queues(view: &View, namespace: &str, now: Timestamp) -> ServiceResult<Vec<Finding>> {
    let mut findings = Vec::new();
    let any = Labels::new();
    let workers = &super::machines::all_workers(view, namespace)?;
    for (name, queue) in view.queues(namespace)? {
        let is_open =
            queue.waiting > 0 && !queue.settings.paused && !view.is_held() && parse_private_queue(&name).is_none();
        if !is_open || view.waiting_since(namespace, &name)?.is_none_or(|since| now.since(since) < MIN_WAIT) {
            continue;
        }
        let wanted = queue.selectors().iter().filter(|selector| selector.waiting > 0).map(|selector| &selector.labels);
        for labels in wanted.chain((queue.waiting_for(&any) > 0).then_some(&any)) {
            let first_waiting = |other_than: Option<TaskId>| -> ServiceResult<Option<RunId>> {
                let runs = view.runs_in(RunScope::of_queue(namespace, &name, &[RunKind::Pending]), None)?;
                for run in runs.take(limits::PAGE_ITEMS) {
                    let run = run?;
                    let route = run.work.as_ref().map(|work| &work.route).filter(|_| run.is_in_queue());
                    let is_here = |route: &QueueBinding| route.namespace == namespace && route.queue == name;
                    if route.is_some_and(|route| is_here(route) && route.labels == *labels)
                        && Some(run.task) != other_than
                    {
                        return Ok(Some(run.id));
                    }
                }
                Ok(None)
            };
            let warning = if let Some(why) = describe_no_workers(workers, &name, labels, now) {
                let example = first_waiting(None)?.map(|run| format!("; one is run {run}")).unwrap_or_default();
                Warning::new("no_workers", format!("its runs wait: {why}{example}"))
            } else if let Some(full) = all_full(view, workers, &name, labels, now)?
                // A backlog of the task that fills the agent is what a queue is for.
                && let Some(other) = first_waiting(Some(full.task))?
            {
                let message = format!("run {other} of another task waits, because {}", full.description);
                Warning::new("worker_full", message)
            } else {
                continue;
            };
            findings.push(Finding::new("queue", &name, warning));
        }
    }
    Ok(findings)
}

/// Warns about a backup task whose latest backup has failed, waits, or was not started.
pub(super) fn backup_warning(view: &View, task: &TaskState, now: Timestamp) -> ServiceResult<Option<Warning>> {
    if view.is_held() {
        return failed_backup(view, task);
    }
    let blocking = view.live_among(&view.live_runs_of(task, 1)?)?.pop();
    let skipped = task.open_line.filter(|_| task.status != TaskStatus::Finished);
    let message = match (blocking, skipped) {
        (Some(run), _) if run.state == RunState::Pending && now.since(run.due_at) > MIN_WAIT => {
            format!(
                "run {0} has waited since {1}; `campanile run why {0}` says why, and `run cancel` lets later ones start",
                run.id, run.due_at
            )
        }
        (Some(run), Some(skipped)) if now.since(skipped.first) > MAX_BACKUP_OVERLAP => {
            format!("run {} has not ended, and has held up those since {}", run.id, skipped.first)
        }
        (None, Some(skipped))
            if task.history.results.last_success < Some(skipped.first) && task.history.results.failures == 0 =>
        {
            format!("none has started since {}; `campanile task why` says why", skipped.first)
        }
        _ => return failed_backup(view, task),
    };
    Ok(Some(Warning::new("backup_overdue", format!("its backup is overdue: {message}"))))
}

fn failed_backup(view: &View, task: &TaskState) -> ServiceResult<Option<Warning>> {
    let results = view.results(task)?;
    let restored_at = view.restored().and_then(|restored| restored.gap).map(|gap| gap.from);
    if restored_at.is_some_and(|at| task.version_at <= at && results.last_success <= Some(at)) {
        let message = "it writes backups to the location of the cluster that this one was restored from, which refuses \
                       them; give it a new location";
        return Ok(Some(Warning::new("backup_location", message)));
    }
    let last = results.last.filter(|(_, state, _)| results.failures > 0 && *state != RunState::Cancelled);
    let Some((run, ..)) = last else { return Ok(None) };
    let error = view.run(run)?.and_then(|mut run| run.attempts.pop()).map(|attempt| attempt.error).unwrap_or_default();
    Ok(Some(Warning::new("backup_failed", format!("its latest backup, run {run}, failed: {error}"))))
}

/// Names the oldest run of each task that has work in doubt or owes an undo, for the first tasks that have one.
pub(super) fn unsettled_runs(view: &View, namespace: &str) -> ServiceResult<Vec<Finding>> {
    let mut findings = Vec::new();
    let mut from = TaskId::default();
    while let Some((task, run)) =
        view.next_unsettled(namespace, from)?.filter(|_| findings.len() < limits::PAGE_ITEMS_DEFAULT)
    {
        from = TaskId(task.0 + 1);
        if let Some((task, run)) = view.task(task)?.zip(view.run(run)?)
            && !view.is_discarded(&run)?
        {
            findings.push(Finding::new(
                "task",
                task.display_name(),
                Warning::new("unsettled", run.describe_unsettled()),
            ));
        }
    }
    Ok(findings)
}
