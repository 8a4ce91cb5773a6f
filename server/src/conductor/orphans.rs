//! Runs that nobody goes on with, and of which no timer tells.
//!
//! 1. **Attempts whose owner was lost.** Once a node is fenced its attempts are void; each is repeated with a higher token, or
//!    given up where the task's policy allows no further attempt. The fence stands in the log, so a report that the lost node
//!    sends later is refused, and a repeat proposed twice is a no-op the second time. What waits for a lost node alone
//!    (`broadcast`) has lost an attempt as well. An attempt that nobody owned does not count: it begins anew.
//! 2. **Runs that stand in line for a `concurrency` or a `rate_limit` that was raised or taken away.** The change
//!    itself lets in only those who wait by the task's own key, and not without end.
//! 3. **Commands that wait for a node that was removed,** because all others have refused them. The node that removes
//!    another one tells the log not to count on it any more. One that removes itself can write nothing, so the next
//!    leader does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use campanile_model::{
    AttemptAction, AttemptLine, Command, Lack, Level, Millis, NodeId, NodeState, Reply, Run, RunId, RunState,
    Timestamp, Token, read_node_worker, read_own_queue,
};
use campanile_raft::Lane;
use campanile_seam::{self as seam, bound, sometimes};
use campanile_store::{StoreResult, View};
use rand::Rng;

use super::Context;
use crate::policy::attempt::{after_loss, after_none, after_waiting_in_vain};
use crate::service::dismissal;

/// Live runs looked at in one step.
const PAGE: usize = 2048;
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// Within this a new cluster's feature level has risen, unless some of its members are of an earlier build.
const RISES_WITHIN: Millis = Millis::from_secs(5);

pub(crate) struct Orphans {
    /// Whether the live runs are to be gone through.
    pub wanted: bool,
    searching: Arc<AtomicBool>,
}

impl Default for Orphans {
    /// A new leader does not know what the one before it had finished, so it looks once.
    fn default() -> Self {
        Self { wanted: true, searching: Arc::default() }
    }
}

impl Orphans {
    pub fn look_again(&mut self) {
        self.wanted = true;
    }

    pub fn tick(&mut self, context: &Arc<Context>) {
        if !self.wanted || self.searching.swap(true, Ordering::AcqRel) {
            return;
        }
        self.wanted = false;
        let (context, searching) = (context.clone(), self.searching.clone());
        context.replica.supervisor().clone().spawn("the search for orphans", async move {
            let searched = async {
                search(&context).await?;
                dismiss_removed(&context).await
            };
            if let Err(error) = searched.await {
                context.replica.supervisor().raise(format!("looking for orphaned attempts: {error}"));
            }
            searching.store(false, Ordering::Release);
        });
    }
}

/// Whether what waits there is for one node alone, which is lost.
pub(super) fn is_in_vain(queue: &str, nodes: &[NodeState]) -> bool {
    let own = read_own_queue(queue).filter(|(of, _)| of.starts_with('@'));
    let node = own.and_then(|(_, worker)| read_node_worker(worker));
    node.is_some_and(|id| !nodes.iter().any(|node| node.id == id && node.up))
}

/// What was found among some of the live runs.
#[derive(Default)]
struct Found {
    /// What becomes of attempts of lost nodes.
    lost: Vec<AttemptLine>,
    /// Runs that need not stand in line.
    eased: Vec<AttemptLine>,
    /// There are attempts that nobody had, and builds before this level count them: it may rise in a moment.
    is_early: bool,
    /// There may be more runs behind this one.
    last: Option<RunId>,
}

/// Goes through the live runs once and proposes what becomes of these, for as long as this node leads.
async fn search(context: &Context) -> StoreResult<()> {
    let (mut after, mut looks_again) = (None::<RunId>, false);
    loop {
        let (view, now) = (context.replica.store().view(), context.clock.now());
        // There may be a million of them, and the leader has more urgent things to do on its threads.
        let Found { lost, eased, is_early, last } = seam::run_blocking(move || look(&view, after, now)).await??;
        looks_again |= is_early;
        if !lost.is_empty() {
            sometimes!(AttemptRepeated);
            tracing::info!(attempts = lost.len(), "repeating attempts of a lost node");
            context.metrics.attempts_repeated.inc_by(lost.len() as u64);
        }
        let (is_eased, lines) = (!eased.is_empty(), [lost, eased]);
        let lines = lines.into_iter().filter(|lines| !lines.is_empty());
        let commands: Vec<Command> = lines.map(|lines| Command::Attempts { lines }).collect();
        if !commands.is_empty() {
            match context.replica.propose_as_leader(Lane::Fire, commands).await {
                // One entry lets in so many: others of these may go as well.
                Ok(replies) if is_eased && matches!(replies.last(), Some(Reply::Lines { done: 1.. })) => continue,
                Ok(_) => {}
                Err(error) => {
                    if !context.replica.leadership().borrow().is_leader {
                        // The next leader looks for itself.
                        return Ok(());
                    }
                    tracing::warn!(%error, "what becomes of these runs was not committed; looking at them again");
                    context.clock.sleep(RETRY_AFTER).await;
                    continue;
                }
            }
        }
        if last.is_none() {
            if !looks_again || !context.replica.leadership().borrow().is_leader {
                return Ok(());
            }
            context.clock.sleep(RETRY_AFTER).await;
            looks_again = false;
        }
        after = last;
    }
}

/// Tells the log not to count on nodes that were removed and are lost by now.
async fn dismiss_removed(context: &Context) -> StoreResult<()> {
    // The members are read after the tables: a node is one before it has a row.
    let (view, status) = (context.replica.store().view(), context.replica.status());
    let commands = seam::run_blocking(move || -> StoreResult<Vec<Command>> {
        let is_removed = |node: &NodeState| !node.up && status.nodes.iter().all(|member| member.id != node.id);
        let mut commands = Vec::new();
        for node in view.nodes()?.iter().filter(|node| is_removed(node)) {
            commands.extend(dismissal(&view, node.id)?);
        }
        Ok(commands)
    });
    for command in commands.await?? {
        if let Err(error) = context.replica.propose_as_leader(Lane::Backlog, vec![command]).await {
            // The next leader looks for itself; and nobody counts for long on who is silent.
            tracing::debug!(%error, "that a node was removed is not written down for those who count on it");
        }
    }
    Ok(())
}

/// Looks at some of the live runs, behind this one.
fn look(view: &View, after: Option<RunId>, now: Timestamp) -> StoreResult<Found> {
    let nodes = view.nodes()?;
    let fences: BTreeMap<NodeId, Token> = nodes.iter().map(|node| (node.id, node.fence)).collect();
    // To builds before this level nodes are workers like others.
    let knows_nodes = view.level() >= Level::ROOM;
    let knows_nobodys = view.level() >= Level::PACE;
    let page = view.live_runs(after, bound!(OrphansPage, PAGE))?;
    let mut found = Found::default();
    for run in &page {
        let line = |action| AttemptLine { run: run.id, expected: run.token, action };
        // As a cluster is formed, an attempt may be handed out before the shards have owners. What is done in parts
        // has none.
        let unowned = run.owner == NodeId(0) && run.work.is_none() && run.shards().is_none();
        let fenced = unowned || fences.get(&run.owner).is_some_and(|fence| run.token < *fence);
        let queue = run.work.as_ref().filter(|_| knows_nodes && run.is_in_queue()).map(|work| work.route.place());
        if run.state == RunState::Running && fenced {
            if unowned && !knows_nobodys && now.since(run.fired_at) < RISES_WITHIN {
                found.is_early = true;
                continue;
            }
            let after = if unowned && knows_nobodys { after_none } else { after_loss };
            let spec = view.spec(run.task, run.version)?;
            found.lost.push(line(spec.map_or(AttemptAction::GiveUp, |spec| after(run, &spec, now))));
        } else if queue.is_some_and(|queue| is_in_vain(&queue, &nodes)) {
            let spec = view.spec(run.task, run.version)?;
            let action = spec.map(|spec| after_waiting_in_vain(run, &spec, now, seam::rng().next_u64()));
            found.lost.extend(action.map(line));
        } else if may_go(view, run)? {
            found.eased.push(line(AttemptAction::Retry));
        }
    }
    found.last = page.last().map(|run| run.id).filter(|_| page.len() == bound!(OrphansPage, PAGE));
    Ok(found)
}

/// Whether a run stands in line that need not: since it fired, its task's limit was taken away, or raised.
fn may_go(view: &View, run: &Run) -> StoreResult<bool> {
    if run.is_slowed() {
        return is_woken_late(view, run);
    }
    let flow = run.flow.as_deref().filter(|_| run.is_in_line());
    let Some((flow, own)) = flow.and_then(|flow| Some((flow, flow.flow.concurrency.as_ref()?))) else {
        return Ok(false);
    };
    let Some((task, _)) = view.updated_task_of(run)? else { return Ok(false) };
    let Some(limit) = task.flow.as_ref().and_then(|flow| flow.concurrency.as_ref()).map(|it| it.limit) else {
        return Ok(true);
    };
    if run.lacks() == Some(Lack::Turn) {
        return Ok(task.flow.as_ref().is_some_and(|flow| flow.rate.is_none()));
    }
    Ok(limit > own.limit && view.line(&flow.namespace, &own.key)?.under_way < u64::from(limit))
}

/// Whether the line of those who wait for their times has yet to hear of a run's rate as it is now.
fn is_woken_late(view: &View, run: &Run) -> StoreResult<bool> {
    let Some((flow, own)) = run.flow.as_deref().and_then(|flow| Some((flow, flow.flow.rate.as_ref()?))) else {
        return Ok(false);
    };
    let Some((task, _)) = view.updated_task_of(run)? else { return Ok(false) };
    let Some(now) = task.flow.as_ref().and_then(|flow| flow.rate.as_ref()).map(|it| it.rate) else { return Ok(true) };
    let comes_by = view.time().saturating_add(Millis(now.per.0 / u64::from(now.count)));
    let wakes_at = view.paced_line(&flow.namespace, &own.key)?.bell.as_ref().map(|bell| bell.at);
    Ok(now.apart() < own.rate.apart() && wakes_at > Some(comes_by))
}

#[cfg(test)]
mod tests {
    use campanile_model::{
        AboutWorker, Broadcast, Carried, Concurrency, Decision, Delivery, EXEC_QUEUE, ExecTarget, FireLine, Json,
        PutMode, PutTask, RateLimit, ShardId, StartRun, Started, Target, TaskSpec, TaskStatus, WorkerName, node_worker,
    };

    use super::super::testing::conducting;
    use super::*;
    use crate::testing::{OneNode, for_workers, named, webhook};

    /// Its runs share a limit if their payloads are the same.
    fn limited(limit: u32) -> TaskSpec {
        let key = "customer-{{ payload }}".to_owned();
        TaskSpec { concurrency: Some(Concurrency { key, limit }), ..for_workers() }
    }

    /// Starts a run of the task `a`.
    fn start() -> Command {
        let (namespace, what) = ("default".to_owned(), Started::Task("a".into()));
        let (payload, carried) = (Some(Json::from_value(&7.into())), Carried::default());
        Command::StartRun(Box::new(StartRun { namespace, what, payload, carried, idempotency: None }))
    }

    /// Gives the task `a` another definition, and looks for those who may go.
    async fn change(node: &OneNode, spec: TaskSpec) {
        let (task, mode, begins) = (named("a"), PutMode::Upsert, TaskStatus::Active);
        let put = PutTask { task, spec, mode, begins, idempotency: None, prepared: None };
        node.write(Command::PutTask(Box::new(put))).await;
        search(&conducting(node)).await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn who_stands_in_line_hears_of_a_changed_limit_whatever_his_key_is() {
        let node = OneNode::start().await;
        node.put("a", limited(1)).await;
        let start = async || match node.write(start()).await {
            Reply::Run(started) => started.run,
            reply => panic!("{reply:?}"),
        };
        let runs = [start().await, start().await, start().await, start().await];
        let in_line = || runs.map(|run| node.run(run).is_in_line());
        assert_eq!(in_line(), [false, true, true, true]);
        for (spec, expected) in [(limited(2), [false, false, true, true]), (for_workers(), [false; 4])] {
            change(&node, spec).await;
            assert_eq!(in_line(), expected);
            let view = node.replica.store().view();
            assert!(runs.iter().all(|run| !may_go(&view, &node.run(*run)).unwrap()), "there is nobody left to let in");
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn who_waits_for_his_time_hears_of_another_rate_whatever_his_key_is() {
        let paced = |rate: &str| {
            let key = "customer-{{ payload }}".to_owned();
            TaskSpec { rate_limit: Some(RateLimit { key, rate: rate.parse().unwrap() }), ..for_workers() }
        };
        let node = OneNode::start().await;
        node.put("a", paced("1/h")).await;
        node.replica.propose(Lane::Api, vec![start(); 4]).await.unwrap();
        let waiting = || node.replica.store().view().paced_line("default", "customer-7").unwrap().waiting;
        assert_eq!(waiting(), 3);
        for (spec, left) in [(paced("2/h"), 3), (paced("1000/s"), 0)] {
            change(&node, spec).await;
            assert_eq!(waiting(), left);
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn nobody_stays_in_line_because_one_entry_lets_in_only_so_many() {
        let node = OneNode::start().await;
        node.put("a", limited(1)).await;
        node.replica.propose(Lane::Api, vec![start(); 1500]).await.unwrap();
        let waiting = || node.replica.store().view().line("default", "customer-7").unwrap().waiting;
        assert_eq!(waiting(), 1499);
        change(&node, limited(2000)).await;
        assert_eq!(waiting(), 0);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn what_begins_before_any_node_is_known_loses_no_attempt() {
        let node = OneNode::unknown().await;
        let once = TaskSpec { delivery: Delivery::AtMostOnce, ..webhook(Vec::new()) };
        let late = TaskSpec { deadline: Some(Millis(1)), ..once.clone() };
        node.put("once", once).await;
        node.put("late", late).await;
        let runs = [node.trigger("once").await, node.trigger("late").await];
        node.clock.shift(2);
        let shards = (0..ShardId::COUNT).map(|shard| (ShardId(shard), NodeId(1))).collect();
        node.write(Command::NodeUp { node: NodeId(1), incarnation: 1, shards }).await;
        search(&conducting(&node)).await.unwrap();
        let [once, late] = runs.map(|run| node.run(run));
        assert_eq!((once.state, once.attempt, once.owner, once.attempts.len()), (RunState::Running, 1, NodeId(1), 0));
        assert_eq!(late.state, RunState::Failed, "its deadline has passed");
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn what_nobody_had_waits_for_a_moment_until_all_members_know_that_it_does_not_count() {
        let node = OneNode::at_level(Level::PATIENCE).await;
        node.put("a", webhook(Vec::new())).await;
        let run = node.trigger("a").await;
        let found = |millis: u64| {
            let now = node.run(run).fired_at.saturating_add(Millis(millis));
            let Found { lost, is_early, .. } = look(&node.replica.store().view(), None, now).unwrap();
            (lost.into_iter().map(|line| line.action).collect::<Vec<_>>(), is_early)
        };
        assert_eq!(found(4999), (Vec::new(), true));
        assert_eq!(found(5000), (vec![AttemptAction::Repeat], false), "an earlier build may be here to stay");
        node.write(Command::RaiseLevel { to: Level::PACE }).await;
        assert_eq!(found(0), (vec![AttemptAction::Return], false));
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn what_a_lost_node_had_is_repeated_or_given_up() {
        let node = OneNode::start().await;
        node.put("again", webhook(Vec::new())).await;
        node.put("once", TaskSpec { delivery: Delivery::AtMostOnce, ..webhook(Vec::new()) }).await;
        node.put("work", for_workers()).await;
        let lost = [node.trigger("again").await, node.trigger("once").await];
        let waits = node.trigger("work").await;
        node.write(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() }).await;
        node.write(Command::NodeLost { node: NodeId(1), shards: Vec::new() }).await;
        let others = [waits, node.trigger("again").await];
        let before = others.map(|run| node.run(run));
        let mut orphans = Orphans::default();
        orphans.tick(&Arc::new(conducting(&node)));
        while orphans.searching.load(Ordering::Acquire) {
            node.clock.sleep(Duration::from_millis(1)).await;
        }
        assert!(!orphans.wanted, "once is enough");
        orphans.look_again();
        assert!(orphans.wanted);
        let [again, once] = lost.map(|run| node.run(run));
        assert_eq!((again.state, again.attempt, again.owner), (RunState::Running, 2, NodeId(2)));
        assert_eq!((once.state, once.attempt), (RunState::Failed, 1));
        assert_eq!(others.map(|run| node.run(run)), before);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn what_waits_for_a_lost_node_alone_goes_on_without_it() {
        let node = OneNode::start().await;
        let target = Target::Exec(ExecTarget::new(vec!["/bin/true".into()]));
        node.put("all", TaskSpec { broadcast: Some(Broadcast::default()), ..TaskSpec::new(Vec::new(), target) }).await;
        node.write(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() }).await;
        let worker = WorkerName { namespace: "default".into(), name: "node-2".into() };
        let about = AboutWorker { queues: vec![EXEC_QUEUE.into()], ..AboutWorker::default() };
        node.write(Command::HearWorkers { workers: vec![(worker, about)] }).await;
        let whole = node.trigger("all").await;
        let (expected, action) = (node.run(whole).token, AttemptAction::Parts);
        node.write(Command::Attempts { lines: vec![AttemptLine { run: whole, expected, action }] }).await;
        let task = node.run(whole).parts().expect("it has a part").tasks[0].0;
        let view = node.replica.store().view();
        let due = view.task(task).unwrap().and_then(|part| part.next).expect("it is to fire");
        let (scheduled_at, decision) = (due.scheduled_at, Decision::Fire);
        let line = FireLine { task, version: 1, scheduled_at, decision, next: None };
        node.write(Command::Fire { lines: vec![line] }).await;
        let part = node.replica.store().view().live_runs(Some(whole), 9).unwrap().remove(0);

        search(&conducting(&node)).await.unwrap();
        assert_eq!(node.run(part.id), part, "the node is there");
        node.write(Command::NodeLost { node: NodeId(2), shards: Vec::new() }).await;
        let nodes = node.replica.store().view().nodes().unwrap();
        let waits_in_vain = ["@exec@node-2", "@exec@node-1", "@exec", "mail@node-2"].map(|it| is_in_vain(it, &nodes));
        assert_eq!(waits_in_vain, [true, false, false, false]);
        search(&conducting(&node)).await.unwrap();
        assert_eq!((node.run(part.id).state, node.run(part.id).attempt), (RunState::Retrying, 1));
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn nobody_counts_on_a_node_that_has_removed_itself() {
        let node = OneNode::start().await;
        let worker = |id| WorkerName { namespace: "default".into(), name: node_worker(NodeId(id)) };
        let about = AboutWorker { queues: vec![EXEC_QUEUE.into()], ..AboutWorker::default() };
        node.write(Command::HearWorkers { workers: vec![(worker(1), about.clone()), (worker(2), about)] }).await;
        node.write(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() }).await;
        let are_counted_on = async || {
            dismiss_removed(&conducting(&node)).await.unwrap();
            let view = node.replica.store().view();
            [1, 2].map(|id| !view.worker(&worker(id)).unwrap().expect("it was heard").about.queues.is_empty())
        };
        assert_eq!(are_counted_on().await, [true, true], "it may have a lease still");
        node.write(Command::NodeLost { node: NodeId(2), shards: Vec::new() }).await;
        assert_eq!(are_counted_on().await, [true, false]);
        node.stop().await;
    }
}
