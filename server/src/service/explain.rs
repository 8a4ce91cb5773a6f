//! Explains a run's state: what it is waiting for, or how it ended.

use std::fmt::Write as _;
use std::sync::atomic::Ordering;

use campanile_model::api::{EndedRun, Why, WhyView};
use campanile_model::{
    AttemptResult, BlockedOn, Code, EXCLUDED_HANDLERS_LABEL, EXCLUDED_NODES_LABEL, EXCLUDED_WORKERS_LABEL, EXEC_QUEUE,
    HANDLER_QUEUE, Labels, NodeId, OnEndState, Origin, QueueBinding, QueueStage, Run, RunId, RunState, TaskName,
    TaskStatus, Timestamp, WorkerName, excluded_nodes, labels_match, limits, templates,
};
use campanile_raft::RunQuery;
use campanile_store::{RunBlob, RunKind, RunScope, View};

use super::explain_limits::{
    MAX_LISTED, describe_breaker_wait, describe_concurrency_wait, describe_line_wait, describe_rate_wait,
    list_matching_runs, list_runs, next_admitted,
};
use super::explain_workflow::{explain_parked, explain_workflow};
use super::machines::{Workers, all_full, all_workers};
use super::selectors::serves;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, op};
use crate::service::runs::find_run;

/// The possible reasons why a successor did not start, although it exists and its keys could be built from the run's
/// outcome.
const SUCCESSOR_REJECTED: &str = "a limit on live runs was reached, or its `dedup` key was taken";

/// The kind of reason, its description, and when it may change.
type Reason = (Why, String, Option<Timestamp>);

impl Service {
    /// Explains what a run is waiting for, or how it ended.
    pub async fn explain_run(
        &self,
        by: &Principal,
        namespace: &str,
        run: RunId,
        consistency: Consistency,
    ) -> ServiceResult<WhyView> {
        self.authorize(&op::WHY, by, Some(namespace)).await?;
        self.barrier(consistency).await?;
        find_run(&self.view(), namespace, run)?;
        let now = self.clock.now();
        let reason = self.read(namespace, move |view| {
            let missing = || ServiceError::new(Code::RunNotFound, format!("there is no run {run}"));
            let row = view.run_or_delayed(run)?.ok_or_else(missing)?;
            let (why, mut detail, until) = Self::reason(view, &row, now)?;
            if let returns @ 1.. = row.returns() {
                let times = if returns == 1 { "once".to_owned() } else { format!("{returns} times") };
                let within = limits::CONFIRM_WITHIN;
                let _ = write!(
                    detail,
                    "; it was returned to its queue {times}, because the worker that claimed it sent no first \
                     heartbeat within {within}"
                );
            }
            if row.in_doubt() > 0 || row.owes_undo() {
                let _ = write!(detail, "; {}", row.describe_unsettled());
            } else if row.state == RunState::Failed && row.details.retried_as.is_none() && row.owner().is_none() {
                let noun = if row.is_workflow() { "workflow" } else { "run" };
                let _ = write!(detail, "; `campanile {noun} retry {run}` tries it again");
            }
            let is_webhook = row.state == RunState::Running && row.work.is_none() && !row.is_parent();
            Ok((WhyView { state: row.state, why, detail, until }, is_webhook.then_some(row.owner)))
        });
        let (mut why, delivering_node) = reason.await?;
        if self.disk_full.load(Ordering::Relaxed) && !why.state.is_finished() {
            let _ = write!(
                why.detail,
                "; the disk of node {} is nearly full, so it refuses new tasks and triggers",
                self.node
            );
        }
        let Some(node) = delivering_node else { return Ok(why) };
        let held_by = if node == self.node {
            Ok(self.deliveries.blocking_limit(run).await)
        } else {
            self.replica.query_run(node, run, RunQuery::BlockedBy).await.map(|reply| reply.blocked_by)
        };
        match held_by {
            Ok(None) => {}
            Ok(Some(held_by)) => {
                why.why = Why::ConcurrencyReached;
                why.detail = format!("it is waiting for a connection on node {node}: {held_by}");
            }
            Err(error) => {
                why.detail.push_str(&format!(
                    ", or it is waiting for a connection there: the node did not respond ({error})"
                ));
            }
        }
        Ok(why)
    }

    /// Extends a `run_live` error with what the run is waiting for, if `is_blocking` still holds for its state.
    pub async fn add_explanation(
        &self,
        by: &Principal,
        namespace: &str,
        run: RunId,
        error: ServiceError,
        is_blocking: fn(RunState) -> bool,
    ) -> ServiceError {
        if error.0.code != Code::RunLive || !by.may_read(namespace) {
            return error;
        }
        match self.explain_run(&Principal::cluster(), namespace, run, Consistency::Linearizable).await {
            Ok(why) => append_detail(error, &why, is_blocking),
            Err(_) => error,
        }
    }

    fn reason(view: &View, run: &Run, now: Timestamp) -> ServiceResult<Reason> {
        Ok(match run.state {
            state if view.is_held() && !state.is_finished() && run.due_at <= now => {
                (Why::InLine, "the cluster is held after a restore, until `campanile cluster resume`".into(), None)
            }
            RunState::Pending | RunState::Retrying if is_closed(view, run)? => {
                (Why::InLine, "its task or namespace is being deleted, which cancels it".into(), None)
            }
            RunState::Running if run.is_workflow() => {
                explain_workflow(view, run, |step| Self::reason(view, step, now))?
            }
            RunState::Running => match run.lease() {
                Some(lease) if run.is_stopping() => {
                    let detail = format!("it is cancelled, and ends when worker {:?} has stopped it", lease.worker);
                    (Why::Running, detail, Some(lease.until))
                }
                Some(lease) => (Why::Running, format!("worker {:?} is running it", lease.worker), Some(lease.until)),
                None => match run.shards().zip(run.parts()) {
                    Some(((total, _), parts)) => {
                        let ended = parts.succeeded + parts.failed;
                        let detail =
                            format!("{ended} of its {total} parts have ended: tasks with campanile/part-of={}", run.id);
                        (Why::Running, detail, None)
                    }
                    None => (Why::Running, format!("node {} is delivering it", run.owner), None),
                },
            },
            RunState::Retrying => {
                let error = last_error(run);
                let detail =
                    format!("an attempt failed{error}; the next one is due later, or can be started with retry-now");
                (Why::Retrying, detail, run.retry_at)
            }
            RunState::Pending
                if let Some(reason) = explain_parked(view, run, |child| Self::reason(view, child, now))? =>
            {
                reason
            }
            RunState::Pending if run.is_delayed() && run.due_at > now => {
                (Why::InLine, format!("it is delayed until {}", run.due_at), Some(run.due_at))
            }
            RunState::Pending if run.is_delayed() => {
                (Why::InLine, "it is due, and waits for earlier jobs or for room in its task's buffer".into(), None)
            }
            RunState::Pending if run.may_kill_workers() && run.retry_at.is_some() => {
                let detail = "its worker was lost twice, so it waits for a worker that holds no other such run";
                (Why::Retrying, detail.into(), run.retry_at)
            }
            RunState::Pending if run.retry_at.is_some() && has_come_back(run) => {
                (Why::Retrying, "it can be claimed again after a delay".into(), run.retry_at)
            }
            RunState::Pending if run.retry_at.is_some() && run.breaker().is_some() => {
                describe_breaker_wait(view, run, now)?
            }
            RunState::Pending if run.retry_at.is_some() => {
                let rate = run.flow.as_ref().and_then(|flow| flow.flow.rate.clone());
                let rate_text =
                    rate.map_or_else(String::new, |limit| format!("{} for key {:?}", limit.rate, limit.key));
                (Why::RateReached, format!("attempts are limited to {rate_text}"), run.retry_at)
            }
            RunState::Pending if run.waits_for_breaker() => describe_breaker_wait(view, run, now)?,
            RunState::Pending if run.waits_in_line() => describe_line_wait(run),
            RunState::Pending if run.waits_for_rate() => describe_rate_wait(view, run)?,
            RunState::Pending if run.blocked_on() == Some(BlockedOn::Turn) => {
                let first = view.combined_queue_heads(run)?;
                let Some(next) = next_admitted(&first).filter(|next| next.blocked_on() != Some(BlockedOn::Turn)) else {
                    return Ok((Why::InLine, "other runs with the same keys are ahead of it".into(), None));
                };
                // The first run waits for the limit that blocks them all.
                let (why, detail, _) = Self::reason(view, next, now)?;
                (why, format!("run {} has the same keys and is ahead of it: {detail}", next.id), None)
            }
            RunState::Pending if run.waits_for_limit() => {
                (Why::ConcurrencyReached, describe_concurrency_wait(view, run)?, None)
            }
            RunState::Pending => {
                let work = run.work.as_ref().filter(|work| matches!(work.stage, QueueStage::Waiting { .. }));
                let Some(work) = work else {
                    return explain_earlier_run(view, run);
                };
                explain_queue_wait(view, run, &work.route, now)?
            }
            _ => explain_end(view, run)?,
        })
    }
}

/// Explains a pending run that is in no queue, and that no limit holds back.
fn explain_earlier_run(view: &View, run: &Run) -> ServiceResult<Reason> {
    // A task whose runs wait for each other keeps a list of its live runs.
    let task = view.task(run.task)?;
    let is_paused = task.as_ref().is_some_and(|task| task.status == TaskStatus::Paused);
    if is_paused && run.origin == Origin::Schedule {
        return Ok((Why::InLine, "its task is paused, so it waits for the resume".into(), None));
    }
    let live = task.map(|task| task.live).unwrap_or_default();
    let before = list_runs(live.into_iter().take_while(|other| *other != run.id));
    Ok((Why::EarlierRun, format!("an earlier run of its task is live{before}"), None))
}

/// Explains why no worker has claimed a run that waits in its queue.
fn explain_queue_wait(view: &View, run: &Run, route: &QueueBinding, now: Timestamp) -> ServiceResult<Reason> {
    let namespace = &route.namespace;
    let name = &route.queue;
    let Some(queue) = view.queue(namespace, name)? else {
        return Ok((Why::InLine, format!("it is waiting in queue {name:?}"), None));
    };
    let full = queue.settings.concurrency.filter(|max| queue.leased >= u64::from(*max));
    let opens_at = queue.opens_in(now).map(|wait| now.saturating_add(wait));
    let workers = &all_workers(view, namespace)?;
    Ok(if queue.settings.paused {
        (Why::QueuePaused, format!("queue {name:?} is paused"), None)
    } else if let Some(max) = full {
        let is_same = |other: &QueueBinding| (&other.namespace, &other.queue) == (namespace, name);
        let of_queue = |run: &Run| run.work.as_ref().is_some_and(|work| is_same(&work.route));
        let started = RunScope::of_queue(namespace, name, &[RunKind::Started]);
        let holders = list_matching_runs(view, started, queue.leased, |run| run.lease().is_some() && of_queue(run))?;
        let detail = format!("workers hold {} runs of queue {name:?}{holders}, and the limit is {max}", queue.leased);
        (Why::ConcurrencyReached, detail, None)
    } else if let Some(rate) = queue.settings.rate.filter(|_| opens_at.is_some()) {
        (Why::RateReached, format!("queue {name:?} is limited to {rate}"), opens_at)
    } else if let Some(worker) = &route.worker {
        let row = view.worker(&WorkerName { namespace: namespace.clone(), name: worker.clone() })?;
        let busy = row.as_ref().and_then(|row| row.about.busy());
        let busy = busy.map(|reason| format!(", and it has no room ({reason})")).unwrap_or_default();
        (Why::InLine, format!("only worker {worker:?} can claim it{busy}"), None)
    } else if let Some(refusals) = run.details.refusals.as_ref().filter(|it| !it.workers.is_empty()) {
        let workers = super::words::pluralize(refusals.workers.len(), "worker");
        let until = refusals.since.saturating_add(limits::UNREADABLE_WAIT);
        let what = if run.details.journal.is_some() { "continue it" } else { "read its payload" };
        (Why::InLine, format!("{workers} cannot {what}, so it waits for another"), Some(until))
    } else if let Some(detail) = describe_unrunnable(workers, name, &route.labels, now) {
        (Why::InLine, detail, None)
    } else if let Some(missing) = describe_no_workers(workers, name, &route.labels, now) {
        (Why::NoWorkers, missing, None)
    } else if let Some(full) = all_full(view, workers, name, &route.labels, now)? {
        (Why::InLine, full.description, None)
    } else if route.labels.contains_key(EXCLUDED_HANDLERS_LABEL) {
        (Why::InLine, "some workers have no handler for it, so it waits for one of the others".into(), None)
    } else {
        (Why::InLine, format!("{} runs are waiting in queue {name:?}, including this one", queue.waiting), None)
    })
}

fn explain_end(view: &View, run: &Run) -> ServiceResult<Reason> {
    let reason = run.no_attempt_reason().map_or_else(|| last_error(run), |reason| format!(": {reason}"));
    let state = run.state.as_str();
    let replacement = list_runs(run.replaced_by());
    // A run that has not succeeded has this in its error.
    let steps = if run.state == RunState::Succeeded { view.workflow_run(run.id)? } else { None };
    let undo = steps.filter(|steps| steps.failed_undos > 0).map(|steps| format!(", but {}", steps.undo_error));
    let reason = undo.unwrap_or(reason);
    Ok((Why::Finished, format!("it has ended ({state}){reason}{replacement}{}", skipped_successors(view, run)?), None))
}

/// Appends the explanation to the error, unless the run has moved on since: the two would then contradict each other.
fn append_detail(mut error: ServiceError, why: &WhyView, is_blocking: fn(RunState) -> bool) -> ServiceError {
    if is_blocking(why.state) {
        error.0.message = format!("{}: {}", error.0.message, why.detail);
    }
    error
}

/// Returns why the last attempt failed, as a suffix for the explanation.
fn last_error(run: &Run) -> String {
    match run.attempts.last() {
        Some(last) if !last.error.is_empty() => format!(": {}", last.error),
        Some(last) if last.result == AttemptResult::OutcomeUnknown => {
            ": the node or worker that made the last attempt was lost, so its outcome is unknown".into()
        }
        _ => String::new(),
    }
}

/// Describes the successors and callback of a run that did not start, with the reasons that can still be determined.
fn skipped_successors(view: &View, run: &Run) -> ServiceResult<String> {
    let followed = run.flow.as_deref().map(|flow| &flow.followed);
    let (Some(OnEndState::Done { runs, callback }), Some(task), Some(spec)) =
        (followed, view.task(run.task)?, view.run_spec(run)?)
    else {
        return Ok(String::new());
    };
    let next = match run.state {
        RunState::Succeeded => spec.on_success.as_ref(),
        RunState::Cancelled => None,
        _ => spec.on_failure.as_ref(),
    };
    let mut successors: Vec<&String> = next.into_iter().chain(&spec.on_end).collect();
    successors.dedup();
    let mut text = String::new();
    if spec.callback.is_some() && callback.is_none() {
        text.push_str("; the callback was not sent: the namespace was being deleted, or had reached its quota");
    }
    if runs.len() >= successors.len() {
        return Ok(text);
    }
    let mut started: Vec<Run> = runs.iter().filter_map(|run| view.run(*run).transpose()).collect::<Result<_, _>>()?;
    // The task of a run that has been deleted is unknown.
    let found_all = started.len() == runs.len();
    let output = view.run_blob(run.id, RunBlob::Output)?;
    let payload = view.original_payload(run, &spec)?;
    let outcome = EndedRun { payload, ..EndedRun::new(run, task.display_name(), output) }.to_json(view.level());
    for name in successors {
        let name = TaskName { namespace: task.namespace.clone(), name: name.clone() };
        let next = view.find_task(&name)?;
        let is_run_of_next = |run: &Run| next.as_ref().is_some_and(|next| next.id == run.task);
        if let Some(index) = started.iter().position(is_run_of_next) {
            started.swap_remove(index);
            continue;
        }
        let spec = match next {
            Some(next) => view.spec(next.id, next.version)?,
            None => None,
        };
        let reason = match spec {
            Some(spec) => {
                let reason = templates::keys(&spec, &name, Some(&outcome), view.level()).err();
                reason.map(|rejection| rejection.message).or_else(|| found_all.then(|| SUCCESSOR_REJECTED.to_owned()))
            }
            None => Some(format!(
                "there is no such task; a retry of the run of the task labelled campanile/successor-of={} triggers it",
                run.id
            )),
        };
        if let Some(why) = reason {
            text.push_str(&format!("; successor {:?} was not triggered: {why}", name.name));
        }
    }
    Ok(text)
}

fn is_closed(view: &View, run: &Run) -> ServiceResult<bool> {
    Ok(view.task(run.task)?.map_or(Ok(false), |task| view.is_closed(run, &task.namespace))?)
}

/// Lists the nodes that cannot execute a run, if there are any, and says why no other node has claimed it.
fn describe_unrunnable(workers: &Workers, queue: &str, labels: &Labels, now: Timestamp) -> Option<String> {
    let nodes: Vec<String> = excluded_nodes(labels).iter().map(NodeId::to_string).collect();
    if nodes.is_empty() {
        return None;
    }
    let noun = if nodes.len() == 1 { "node" } else { "nodes" };
    let others = match describe_no_workers(workers, queue, labels, now) {
        Some(missing) => format!("among the others, {missing}"),
        None => "the others have had no capacity for it yet".into(),
    };
    Some(format!("{noun} {} cannot run it, and {others}", nodes.join(", ")))
}

/// Explains why no worker with these labels claims from the queue. Returns `None` if one can.
pub(super) fn describe_no_workers(workers: &Workers, queue: &str, labels: &Labels, now: Timestamp) -> Option<String> {
    let mut inactive = Vec::new();
    let mut busy = Vec::new();
    for (name, row) in workers {
        if !serves(queue, name, row, now) || !labels_match(labels, &row.about.labels) {
            continue;
        }
        // A node's load holds back only its commands.
        match row.about.busy().filter(|_| queue == EXEC_QUEUE || !queue.starts_with('@')) {
            _ if !row.may_claim_from(queue) => inactive.push(name.clone()),
            Some(reason) => busy.push(format!("{name} ({reason})")),
            None => return None,
        }
    }
    for (state, mut workers) in [("have no room", busy), ("are paused or drained", inactive)] {
        if !workers.is_empty() {
            let others = if workers.len() > MAX_LISTED { " and others" } else { "" };
            workers.truncate(MAX_LISTED);
            return Some(format!("the matching workers {state}: {}{others}", workers.join(", ")));
        }
    }
    if labels.contains_key(EXCLUDED_WORKERS_LABEL) {
        return Some("the workers of its queue cannot read its payload".into());
    }
    if labels.contains_key(EXCLUDED_HANDLERS_LABEL) {
        return Some("the workers of its queue have no handler for it; it waits for one that has".into());
    }
    let labels = labels.iter().filter(|(key, _)| *key != EXCLUDED_NODES_LABEL);
    let describe = |(key, value): (&String, _)| match key.as_str() {
        campanile_model::DURABLE_LABEL => "durable functions".to_owned(),
        _ => format!("{key}={value}"),
    };
    let labels: Vec<_> = labels.map(describe).collect();
    let with = if labels.is_empty() { String::new() } else { format!(" with {}", labels.join(", ")) };
    Some(match queue.strip_prefix(HANDLER_QUEUE) {
        Some(handler) => format!("no node{with} has a handler {handler:?}, or it is busy"),
        None if queue == campanile_model::PUBLISH_QUEUE => {
            "no node has clients for brokers, or all are busy".to_owned()
        }
        None if queue == campanile_model::BACKUP_QUEUE => format!("no node{with} writes backups, or it is busy"),
        None if queue == campanile_model::PLUGIN_QUEUE => format!("no node{with} runs plug-ins, or it is busy"),
        None if queue == EXEC_QUEUE => format!("no node{with} runs commands (exec_allow), or it is busy"),
        None => format!("no worker{with} that claims from this queue has been seen recently"),
    })
}

/// Returns whether a worker has released the run, or has claimed it and sent no heartbeat. A run that has its rate slot
/// has a delay for another reason.
fn has_come_back(run: &Run) -> bool {
    let is_paced = run.flow.as_ref().is_some_and(|flow| flow.is_paced);
    run.returns() > 0 || (!is_paced && run.work.as_ref().is_some_and(|work| work.released.is_some()))
}

#[cfg(test)]
mod tests {
    use std::iter;

    use campanile_model::{
        AboutWorker, AttemptAction, AttemptItem, Command, HttpTarget, Outcome, Quota, Reply, TaskSpec, TriggerTask,
        node_labels, node_worker,
    };
    use campanile_raft::Lane;

    use super::*;
    use crate::testing::{OneNode, named as named_task, queue_task, webhook};

    #[test]
    fn an_error_is_not_explained_by_a_later_state() {
        let message = |state| {
            let why = WhyView { state, why: Why::Running, detail: "node 2 delivers it".into(), until: None };
            let error = ServiceError::new(Code::RunLive, "run r1 has not finished");
            append_detail(error, &why, |state| !state.is_finished()).0.message
        };
        assert_eq!(message(RunState::Running), "run r1 has not finished: node 2 delivers it");
        assert_eq!(message(RunState::Succeeded), "run r1 has not finished");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_full_quota_drops_no_callback() {
        let node = OneNode::start().await;
        let callback = Some(HttpTarget::new("http://127.0.0.1:9/"));
        node.put("a", TaskSpec { callback, ..webhook(Vec::new()) }).await;
        for tasks in [Some(1), None] {
            let quota = Quota { tasks, ..Quota::default() };
            node.write(Command::SetQuota { namespace: "default".into(), quota }).await;
            let run = node.trigger("a").await;
            node.end(run, Outcome::Succeeded).await;
            let expected = node.run(run).token;
            let lines = vec![AttemptItem { run, expected, action: AttemptAction::Follow }];
            assert_eq!(node.write(Command::Attempts { lines }).await, Reply::Lines { done: 1 });
            let view = node.replica.store().view();
            assert_eq!(skipped_successors(&view, &node.run(run)).unwrap(), "");
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_successor_skipped_for_quota_is_explained() {
        let node = OneNode::start().await;
        node.put("next", webhook(Vec::new())).await;
        node.put("always", webhook(Vec::new())).await;
        let [on_success, on_end] = ["next", "always"].map(|name| Some(name.to_owned()));
        node.put("a", TaskSpec { on_success, on_end, ..webhook(Vec::new()) }).await;
        let expected_text = format!("; successor \"always\" was not triggered: {SUCCESSOR_REJECTED}");
        for (live_runs, expected_text) in [(Some(1), expected_text.as_str()), (None, "")] {
            let quota = Quota { live_runs, ..Quota::default() };
            node.write(Command::SetQuota { namespace: "default".into(), quota }).await;
            let run = node.trigger("a").await;
            node.end(run, Outcome::Succeeded).await;
            let expected = node.run(run).token;
            let lines = vec![AttemptItem { run, expected, action: AttemptAction::Follow }];
            assert_eq!(node.write(Command::Attempts { lines }).await, Reply::Lines { done: 1 });
            let view = node.replica.store().view();
            assert_eq!(skipped_successors(&view, &node.run(run)).unwrap(), expected_text);
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_node_without_queues_does_not_count_as_a_worker() {
        let node = OneNode::start().await;
        let explain = async |name: String| {
            let worker = WorkerName { namespace: "default".into(), name };
            node.write(Command::HearWorkers { workers: vec![(worker, AboutWorker::default())] }).await;
            let view = node.replica.store().view();
            describe_no_workers(&all_workers(&view, "default").unwrap(), "mail", &Labels::new(), view.time())
        };
        assert!(explain(node_worker(NodeId(2))).await.is_some_and(|why| why.contains("no worker")));
        assert_eq!(explain("w".into()).await, None, "earlier builds did not record a worker's queues");
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn nodes_that_run_no_commands_are_not_reported_as_full() {
        let node = OneNode::start().await;
        let selector = Labels::from([(EXCLUDED_NODES_LABEL.to_owned(), "1".to_owned())]);
        let explain = || {
            let view = node.replica.store().view();
            describe_unrunnable(&all_workers(&view, "default").unwrap(), EXEC_QUEUE, &selector, view.time()).unwrap()
        };
        let no_node = "node 1 cannot run it, and among the others, no node runs commands (exec_allow), or it is busy";
        assert_eq!(explain(), no_node);
        for (number, expected) in
            [(1, no_node), (2, "node 1 cannot run it, and the others have had no capacity for it yet")]
        {
            let worker = WorkerName { namespace: "default".into(), name: node_worker(NodeId(number)) };
            let labels = node_labels(NodeId(number));
            let about = AboutWorker { queues: vec![EXEC_QUEUE.into()], labels, ..AboutWorker::default() };
            node.write(Command::HearWorkers { workers: vec![(worker, about)] }).await;
            assert_eq!(explain(), expected);
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_matching_worker_is_found_beyond_the_first_page() {
        let node = OneNode::start().await;
        let selector = Labels::from([("gpu".to_owned(), "yes".to_owned())]);
        let explain_with_workers = async |count: usize, labels: &Labels| {
            let about = AboutWorker { queues: vec!["mail".into()], labels: labels.clone(), ..AboutWorker::default() };
            let worker = |number: usize| WorkerName { namespace: "default".into(), name: format!("w{count}-{number}") };
            let workers = (0..count).map(|number| (worker(number), about.clone())).collect();
            node.write(Command::HearWorkers { workers }).await;
            let view = node.replica.store().view();
            describe_no_workers(&all_workers(&view, "default").unwrap(), "mail", &selector, view.time())
        };
        let why = explain_with_workers(limits::PAGE_ITEMS + 50, &Labels::new()).await;
        assert!(why.is_some_and(|why| why.contains("no worker with gpu=yes")));
        assert_eq!(explain_with_workers(2, &selector).await, None);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_blocking_run_is_found_beyond_the_first_batch() {
        let node = OneNode::start().await;
        node.put("work", queue_task()).await;
        let trigger = || Command::TriggerTask(TriggerTask { task: named_task("work"), idempotency: None });
        for _ in 0..5 {
            node.replica.propose(Lane::Api, iter::repeat_with(trigger).take(500).collect()).await.unwrap();
        }
        let last = node.trigger("work").await;
        let view = node.replica.store().view();
        let scope = RunScope::new("default", &RunKind::LIVE);
        assert_eq!(list_matching_runs(&view, scope, 1, |run| run.id == last).unwrap(), format!(" ({last})"));
        assert_eq!(list_matching_runs(&view, scope, 1, |_| false).unwrap(), "");
        node.stop().await;
    }
}
