//! Recovery of stuck runs that no timer covers.
//!
//! 1. **Attempts whose owner was lost.** Fencing a node voids its attempts. Each is repeated with a higher token, or
//!    given up if the task's policy allows no further attempt. The fence is in the log, so a later report from the lost
//!    node is rejected, and a repeat proposed twice is a no-op the second time. A run that waits for one specific lost
//!    node (`broadcast`) loses an attempt too. An attempt that never had an owner does not count, and starts again.
//! 2. **Runs queued on a `concurrency` or `rate_limit` that was raised or removed.** The update itself admits only a
//!    bounded number of runs, and only those that wait on the task's own key.
//! 3. **Commands that wait for a removed node** because all other nodes have declined them. A node that removes another
//!    withdraws it as a worker in the log. A node that removes itself cannot write, so the next leader does it.

mod unblocked;

use crate::policy::attempt::after_loss;
use crate::policy::attempt::after_unowned;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use campanile_model::{
    AttemptAction, AttemptItem, Command, NodeId, NodeState, Reply, RunId, RunState, Timestamp, Token,
    parse_node_worker, parse_private_queue,
};
use campanile_raft::Lane;
use campanile_seam::{self as seam, knob, sometimes};
use campanile_store::{Queues, RunKind, RunScope, StoreResult, View};
use rand::Rng;

use super::Context;
use super::deregistration::deregistration_commands;
use crate::policy::attempt::after_pinned_node_lost;
use unblocked::is_unblocked;

/// Live runs scanned in one step.
const PAGE: usize = 2048;
const RETRY_AFTER: Duration = Duration::from_millis(200);

pub(crate) struct Recovery {
    /// Whether a scan of the live runs is needed.
    pub needs_scan: bool,
    scanning: Arc<AtomicBool>,
}

impl Default for Recovery {
    /// Starts with a scan pending, because a new leader does not know what its predecessor finished.
    fn default() -> Self {
        Self { needs_scan: true, scanning: Arc::default() }
    }
}

impl Recovery {
    pub fn request_scan(&mut self) {
        self.needs_scan = true;
    }

    pub fn tick(&mut self, context: &Arc<Context>) {
        if !self.needs_scan || self.scanning.swap(true, Ordering::AcqRel) {
            return;
        }
        self.needs_scan = false;
        let context = context.clone();
        let scanning = self.scanning.clone();
        context.replica.supervisor().clone().spawn("recovery", async move {
            let result = async {
                recover_runs(&context).await?;
                withdraw_removed_nodes(&context).await
            };
            if let Err(error) = result.await {
                context.replica.supervisor().raise(format!("scanning for orphaned attempts failed: {error}"));
            }
            scanning.store(false, Ordering::Release);
        });
    }
}

/// Returns whether `queue` is the private queue of a node that is lost.
pub(super) fn targets_lost_node(queue: &str, nodes: &[NodeState]) -> bool {
    let private = parse_private_queue(queue).filter(|(base, _)| base.starts_with('@'));
    let node = private.and_then(|(_, worker)| parse_node_worker(worker));
    node.is_some_and(|id| !nodes.iter().any(|node| node.id == id && node.up))
}

/// The result of scanning one page of live runs.
#[derive(Default)]
struct PageScan {
    /// Actions for the attempts of lost nodes.
    lost: Vec<AttemptItem>,
    /// Runs that their limit no longer blocks.
    unblocked: Vec<AttemptItem>,
    /// The last run of the page, if more may follow.
    last: Option<RunId>,
}

/// Scans the live runs that can be stuck, and proposes actions for those that are.
async fn recover_runs(context: &Context) -> StoreResult<()> {
    recover_runs_in(context, RunScope::of_cluster(&[RunKind::Unqueued, RunKind::Pending], Queues::OfNodes)).await?;
    if context.replica.store().view().has_runs_behind_limits()? {
        recover_runs_in(context, RunScope::of_cluster(&[RunKind::Pending], Queues::All)).await?;
    }
    Ok(())
}

/// Gives up if this node stops leading.
async fn recover_runs_in(context: &Context, scope: RunScope<'static>) -> StoreResult<()> {
    let mut after = None::<RunId>;
    loop {
        let view = context.replica.store().view();
        let now = context.clock.now();
        // There may be a million live runs, so keep the scan off the leader's async threads.
        let PageScan { lost, unblocked, last } =
            seam::run_blocking(move || scan_page(&view, scope, after, now)).await??;
        if !lost.is_empty() {
            sometimes!(AttemptRepeated);
            tracing::info!(attempts = lost.len(), "repeating attempts of a lost node");
            context.metrics.attempts_repeated.inc_by(lost.len() as u64);
        }
        let has_unblocked = !unblocked.is_empty();
        let lines = [lost, unblocked];
        let lines = lines.into_iter().filter(|lines| !lines.is_empty());
        let commands: Vec<Command> = lines.map(|lines| Command::Attempts { lines }).collect();
        if !commands.is_empty() {
            match context.replica.propose_as_leader(Lane::Fire, commands).await {
                // One entry admits a bounded number of runs, so scan this page again.
                Ok(replies) if has_unblocked && matches!(replies.last(), Some(Reply::Lines { done: 1.. })) => continue,
                Ok(_) => {}
                Err(error) => {
                    if !context.replica.leadership().borrow().is_leader {
                        // The next leader runs its own scan.
                        return Ok(());
                    }
                    tracing::warn!(%error, "recovery of runs was not committed; scanning them again");
                    context.clock.sleep(RETRY_AFTER).await;
                    continue;
                }
            }
        }
        if last.is_none() {
            return Ok(());
        }
        after = last;
    }
}

/// Withdraws nodes that were removed and are lost by now as workers, so that no run waits for them.
async fn withdraw_removed_nodes(context: &Context) -> StoreResult<()> {
    // Read the members after the tables: a node is a member before it has a row.
    let view = context.replica.store().view();
    let status = context.replica.status();
    let commands = seam::run_blocking(move || -> StoreResult<Vec<Command>> {
        let is_removed = |node: &NodeState| !node.up && status.nodes.iter().all(|member| member.id != node.id);
        let mut commands = Vec::new();
        for node in view.nodes()?.iter().filter(|node| is_removed(node)) {
            commands.extend(deregistration_commands(&view, node.id)?);
        }
        Ok(commands)
    });
    for command in commands.await?? {
        if let Err(error) = context.replica.propose_as_leader(Lane::Backlog, vec![command]).await {
            // The next leader runs its own scan, and a silent worker is soon ignored anyway.
            tracing::debug!(%error, "withdrawing a removed node as a worker was not committed");
        }
    }
    Ok(())
}

/// Scans one page of live runs, starting after `after`.
fn scan_page(view: &View, scope: RunScope<'_>, after: Option<RunId>, now: Timestamp) -> StoreResult<PageScan> {
    let nodes = view.nodes()?;
    let fences: BTreeMap<NodeId, Token> = nodes.iter().map(|node| (node.id, node.fence)).collect();
    let page = view.runs_in(scope, after)?.take(knob!(RecoveryPage, PAGE)).collect::<StoreResult<Vec<_>>>()?;
    let mut scan = PageScan::default();
    for run in &page {
        let line = |action| AttemptItem { run: run.id, expected: run.token, action };
        // While a cluster forms, an attempt can start before the shards have owners. The parent of a fan-out never has
        // an owner.
        let unowned = run.owner == NodeId(0) && run.work.is_none() && !run.is_parent();
        let fenced = unowned || fences.get(&run.owner).is_some_and(|fence| run.token < *fence);
        let queue = run.work.as_ref().filter(|_| run.is_in_queue()).map(|work| work.route.queue_name());
        if run.state == RunState::Running && fenced {
            let policy = if unowned { after_unowned } else { after_loss };
            let spec = view.run_spec(run)?;
            scan.lost.push(line(spec.map_or(AttemptAction::GiveUp, |spec| policy(run, &spec, now))));
        } else if queue.is_some_and(|queue| targets_lost_node(&queue, &nodes)) {
            let spec = view.run_spec(run)?;
            let action = spec.map(|spec| after_pinned_node_lost(run, &spec, now, seam::rng().next_u64()));
            scan.lost.extend(action.map(line));
        } else if is_unblocked(view, run)? {
            scan.unblocked.push(line(AttemptAction::Retry));
        }
    }
    scan.last = page.last().map(|run| run.id).filter(|_| page.len() == knob!(RecoveryPage, PAGE));
    Ok(scan)
}

#[cfg(test)]
mod tests {
    use campanile_model::Millis;
    use campanile_model::{
        AboutWorker, Broadcast, Decision, Delivery, EXEC_QUEUE, ExecTarget, FireItem, ShardId, Target, TaskSpec,
        WorkerName, node_worker,
    };

    use super::super::testing::leader_context;
    use super::*;
    use crate::testing::{OneNode, queue_task, webhook};

    #[tokio::test(flavor = "multi_thread")]
    async fn run_started_before_any_node_is_up_loses_no_attempt() {
        let node = OneNode::unregistered().await;
        let once = TaskSpec { delivery: Delivery::AtMostOnce, ..webhook(Vec::new()) };
        let late = TaskSpec { deadline: Some(Millis(1)), ..once.clone() };
        node.put("once", once).await;
        node.put("late", late).await;
        let runs = [node.trigger("once").await, node.trigger("late").await];
        node.clock.shift(2);
        let shards = (0..ShardId::COUNT).map(|shard| (ShardId(shard), NodeId(1))).collect();
        node.write(Command::NodeUp { node: NodeId(1), incarnation: 1, shards }).await;
        recover_runs(&leader_context(&node)).await.unwrap();
        let [once, late] = runs.map(|run| node.run(run));
        assert_eq!((once.state, once.attempt, once.owner, once.attempts.len()), (RunState::Running, 1, NodeId(1), 0));
        assert_eq!(late.state, RunState::Failed, "its deadline has passed");
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn attempts_of_a_lost_node_are_repeated_or_given_up() {
        let node = OneNode::start().await;
        node.put("again", webhook(Vec::new())).await;
        node.put("once", TaskSpec { delivery: Delivery::AtMostOnce, ..webhook(Vec::new()) }).await;
        node.put("work", queue_task()).await;
        let lost = [node.trigger("again").await, node.trigger("once").await];
        let queued = node.trigger("work").await;
        node.write(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() }).await;
        node.write(Command::NodeLost { node: NodeId(1), shards: Vec::new() }).await;
        let others = [queued, node.trigger("again").await];
        let before = others.map(|run| node.run(run));
        let mut recovery = Recovery::default();
        recovery.tick(&Arc::new(leader_context(&node)));
        while recovery.scanning.load(Ordering::Acquire) {
            node.clock.sleep(Duration::from_millis(1)).await;
        }
        assert!(!recovery.needs_scan, "one scan is enough");
        recovery.request_scan();
        assert!(recovery.needs_scan);
        let [again, once] = lost.map(|run| node.run(run));
        assert_eq!((again.state, again.attempt, again.owner), (RunState::Running, 2, NodeId(2)));
        assert_eq!((once.state, once.attempt), (RunState::Failed, 1));
        assert_eq!(others.map(|run| node.run(run)), before);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn run_pinned_to_a_lost_node_loses_an_attempt() {
        let node = OneNode::start().await;
        let target = Target::Exec(ExecTarget::new(vec!["/bin/true".into()]));
        node.put("all", TaskSpec { broadcast: Some(Broadcast::default()), ..TaskSpec::plain(Vec::new(), target) })
            .await;
        node.write(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() }).await;
        let worker = WorkerName { namespace: "default".into(), name: "node-2".into() };
        let about = AboutWorker { queues: vec![EXEC_QUEUE.into()], ..AboutWorker::default() };
        node.write(Command::HearWorkers { workers: vec![(worker, about)] }).await;
        let parent = node.trigger("all").await;
        let expected = node.run(parent).token;
        let action = AttemptAction::Parts;
        node.write(Command::Attempts { lines: vec![AttemptItem { run: parent, expected, action }] }).await;
        let task = node.run(parent).parts().expect("the run has a child").tasks[0].0;
        let view = node.replica.store().view();
        let due = view.task(task).unwrap().and_then(|part| part.next).expect("the child has a next occurrence");
        let scheduled_at = due.scheduled_at;
        let decision = Decision::Fire;
        let line = FireItem {
            task,
            version: 1,
            scheduled_at,
            decision,
            next: None,
            calendars: Default::default(),
            covered: Default::default(),
            offsets: Vec::new(),
        };
        node.write(Command::Fire { lines: vec![line] }).await;
        let part = node.replica.store().view().live_runs(Some(parent), 9).unwrap().remove(0);

        recover_runs(&leader_context(&node)).await.unwrap();
        assert_eq!(node.run(part.id), part, "the node is up");
        node.write(Command::NodeLost { node: NodeId(2), shards: Vec::new() }).await;
        let nodes = node.replica.store().view().nodes().unwrap();
        let pinned_to_lost =
            ["@exec@node-2", "@exec@node-1", "@exec", "mail@node-2"].map(|queue| targets_lost_node(queue, &nodes));
        assert_eq!(pinned_to_lost, [true, false, false, false]);
        recover_runs(&leader_context(&node)).await.unwrap();
        assert_eq!((node.run(part.id).state, node.run(part.id).attempt), (RunState::Retrying, 1));
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn node_that_removed_itself_is_withdrawn_as_a_worker() {
        let node = OneNode::start().await;
        let worker = |id| WorkerName { namespace: "default".into(), name: node_worker(NodeId(id)) };
        let about = AboutWorker { queues: vec![EXEC_QUEUE.into()], ..AboutWorker::default() };
        node.write(Command::HearWorkers { workers: vec![(worker(1), about.clone()), (worker(2), about)] }).await;
        node.write(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() }).await;
        let are_registered = async || {
            withdraw_removed_nodes(&leader_context(&node)).await.unwrap();
            let view = node.replica.store().view();
            [1, 2].map(|id| !view.worker(&worker(id)).unwrap().expect("the worker has a row").about.queues.is_empty())
        };
        assert_eq!(are_registered().await, [true, true], "node 2 may still hold a lease");
        node.write(Command::NodeLost { node: NodeId(2), shards: Vec::new() }).await;
        assert_eq!(are_registered().await, [true, false]);
        node.stop().await;
    }
}
