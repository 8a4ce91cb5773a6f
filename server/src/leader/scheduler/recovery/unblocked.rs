//! Finds queued runs that a changed limit no longer blocks. No timer fires for them.

use campanile_model::{BlockedOn, Millis, Run};
use campanile_store::{StoreResult, View};

/// Returns whether a queued run can proceed because its task's limit was raised or removed after it fired.
pub(super) fn is_unblocked(view: &View, run: &Run) -> StoreResult<bool> {
    if run.waits_for_rate() {
        return wakes_too_late(view, run);
    }
    let flow =
        run.flow.as_deref().filter(|_| run.waits_for_limit() && !run.waits_in_line() && !run.waits_for_breaker());
    let Some((flow, run_limit)) = flow.and_then(|flow| Some((flow, flow.flow.concurrency.as_ref()?))) else {
        return Ok(false);
    };
    if let Some(limit) = view.current_step_limit(run)?.filter(|_| run.blocked_on() != Some(BlockedOn::Turn)) {
        return Ok(view.concurrency_wait_queue(&flow.namespace, &run_limit.key)?.under_way < u64::from(limit));
    }
    let Some((task, _)) = view.updated_task_of(run)? else { return Ok(false) };
    let Some(limit) =
        task.flow.as_ref().and_then(|flow| flow.concurrency.as_ref()).map(|concurrency| concurrency.permits())
    else {
        return Ok(true);
    };
    if run.blocked_on() == Some(BlockedOn::Turn) {
        return Ok(task.flow.as_ref().is_some_and(|flow| flow.rate.is_none()));
    }
    Ok(limit > run_limit.permits()
        && view.concurrency_wait_queue(&flow.namespace, &run_limit.key)?.under_way < u64::from(limit))
}

/// Returns whether a rate-limited run would wake too late because its task's rate was raised or removed.
fn wakes_too_late(view: &View, run: &Run) -> StoreResult<bool> {
    let Some((flow, run_limit)) = run.flow.as_deref().and_then(|flow| Some((flow, flow.flow.rate.as_ref()?))) else {
        return Ok(false);
    };
    let Some((task, _)) = view.updated_task_of(run)? else { return Ok(false) };
    let Some(current_rate) = task.flow.as_ref().and_then(|flow| flow.rate.as_ref()).map(|rate_limit| rate_limit.rate)
    else {
        return Ok(true);
    };
    let next_slot_by = view.time().saturating_add(Millis(current_rate.per.0 / u64::from(current_rate.count)));
    let wakes_at = view.rate_wait_queue(&flow.namespace, &run_limit.key)?.bell.as_ref().map(|timer| timer.at);
    Ok(current_rate.interval_nanos() < run_limit.rate.interval_nanos() && wakes_at > Some(next_slot_by))
}

#[cfg(test)]
mod tests {
    use super::super::recover_runs;
    use super::*;
    use crate::leader::scheduler::testing::leader_context;
    use crate::testing::{OneNode, named, queue_task};
    use campanile_model::{Command, Reply};
    use campanile_model::{
        Concurrency, Json, PutMode, PutTask, RateLimit, RunContext, RunSource, StartRun, TaskSpec, TaskStatus,
    };
    use campanile_raft::Lane;

    /// Returns a task whose runs share a concurrency limit when their payloads are equal.
    fn limited(limit: u32) -> TaskSpec {
        let key = "customer-{{ payload }}".to_owned();
        TaskSpec { concurrency: Some(Concurrency { key, limit }), ..queue_task() }
    }

    /// Starts a run of the task `a`.
    fn start() -> Command {
        let namespace = "default".to_owned();
        let what = RunSource::Task("a".into());
        let payload = Some(Json::from_value(&7.into()));
        let carried = RunContext::default();
        Command::StartRun(Box::new(StartRun { namespace, what, payload, carried, idempotency: None, options: None }))
    }

    /// Updates the task `a`, then runs recovery.
    async fn update_and_recover(node: &OneNode, spec: TaskSpec) {
        let task = named("a");
        let mode = PutMode::Upsert;
        let begins = TaskStatus::Active;
        let put =
            PutTask { task, spec, mode, begins, idempotency: None, prepared: None, author: None, rollback_of: None };
        node.write(Command::PutTask(Box::new(put))).await;
        recover_runs(&leader_context(node)).await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn changed_concurrency_limit_admits_runs_under_any_key() {
        let node = OneNode::start().await;
        node.put("a", limited(1)).await;
        let start = async || match node.write(start()).await {
            Reply::Run(started) => started.run,
            reply => panic!("{reply:?}"),
        };
        let runs = [start().await, start().await, start().await, start().await];
        let queued = || runs.map(|run| node.run(run).waits_for_limit());
        assert_eq!(queued(), [false, true, true, true]);
        for (spec, expected) in [(limited(2), [false, false, true, true]), (queue_task(), [false; 4])] {
            update_and_recover(&node, spec).await;
            assert_eq!(queued(), expected);
            let view = node.replica.store().view();
            assert!(runs.iter().all(|run| !is_unblocked(&view, &node.run(*run)).unwrap()), "no run is left to admit");
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn changed_rate_limit_applies_to_runs_under_any_key() {
        let rate_limited = |rate: &str| {
            let key = "customer-{{ payload }}".to_owned();
            TaskSpec { rate_limit: Some(RateLimit { key, rate: rate.parse().unwrap() }), ..queue_task() }
        };
        let node = OneNode::start().await;
        node.put("a", rate_limited("1/h")).await;
        node.replica.propose(Lane::Api, vec![start(); 4]).await.unwrap();
        let waiting = || node.replica.store().view().rate_wait_queue("default", "customer-7").unwrap().waiting;
        assert_eq!(waiting(), 3);
        for (spec, left) in [(rate_limited("2/h"), 3), (rate_limited("1000/s"), 0)] {
            update_and_recover(&node, spec).await;
            assert_eq!(waiting(), left);
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn recovery_admits_more_runs_than_one_entry_can() {
        let node = OneNode::start().await;
        node.put("a", limited(1)).await;
        node.replica.propose(Lane::Api, vec![start(); 1500]).await.unwrap();
        let waiting = || node.replica.store().view().concurrency_wait_queue("default", "customer-7").unwrap().waiting;
        assert_eq!(waiting(), 1499);
        update_and_recover(&node, limited(2000)).await;
        assert_eq!(waiting(), 0);
        node.stop().await;
    }
}
