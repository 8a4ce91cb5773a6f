//! Runs one incarnation of a node from start to exit, and records its state in the history meanwhile.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use campanile_model::{Level, NodeId, Origin, Run, TaskStatus};
use campanile_raft::{Replica, Role, Status};
use campanile_seam::{knob, sim};
use campanile_server::Node;
use campanile_store::engine::MemDisk;
use campanile_store::{RowCounts, StoreResult, View};

use super::{Incarnation, NodeExit, NodeSummary};
use crate::history::{Event, Members, NodeEvent, RaftState, Rows, STOP_REQUESTED, TaskRows};
use crate::workload::definitions::{self, FastForward};
use crate::workload::in_process;
use crate::workload::recorder::Recorder;
use crate::world::livelock;

/// The minimum number of polls between two digests of a changed state. The interval grows to a twentieth of the polls
/// so far, because a digest reads the whole state, which keeps growing.
const MIN_POLLS_PER_DIGEST: u32 = 40;
/// A peer port that no other node knows.
const WRONG_PEER_PORT: u16 = 7811;
/// The number of polls between two counts of the leader's rows.
const POLLS_PER_ROW_COUNT: u32 = 100;
/// How long a node may take to drain in a graceful shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts the node, and runs it until it fails or is asked to shut down.
pub(super) async fn run_node(mut incarnation: Incarnation) {
    if incarnation.founds_alone.load(Ordering::Relaxed) {
        return run_second_cluster(incarnation).await;
    }
    let node = incarnation.config.replica.node;
    incarnation.terminate.mark_unchanged();
    if incarnation.wrong_peer_port.load(Ordering::Relaxed) {
        incarnation.config.replica.peer_listen = format!("10.0.0.{node}:{WRONG_PEER_PORT}");
    }
    incarnation.config.replica.max_level = Level(incarnation.build.load(Ordering::Relaxed));
    let (reason, is_graceful) =
        match Node::start(incarnation.config.clone(), incarnation.disk.attach(), incarnation.clock.clone()).await {
            Err(error) => (error.to_string(), false),
            Ok(running) => {
                incarnation.recorder.record(Event::Node { node, what: NodeEvent::Started });
                if incarnation.config.listen.is_none() {
                    in_process::serve(&running);
                }
                let poller = tokio::spawn(poll(
                    running.replica().clone(),
                    incarnation.recorder.clone(),
                    incarnation.summaries.clone(),
                    incarnation.poll_interval,
                    incarnation.fast_forward.clone(),
                ));
                let fatal = tokio::select! {
                    biased;
                    error = running.failed() => Some(error.to_string()),
                    _ = incarnation.terminate.changed() => None,
                };
                let outcome = match fatal {
                    Some(error) => (error, false),
                    None => match running.shutdown(knob!(DrainTimeout, DRAIN_TIMEOUT)).await {
                        Ok(()) => (STOP_REQUESTED.to_owned(), true),
                        Err(error) => (error.to_string(), false),
                    },
                };
                poller.abort();
                outcome
            }
        };
    incarnation.recorder.record(Event::Node { node, what: NodeEvent::Stopped { reason } });
    // The simulation may have ended already, in which case the exit is irrelevant.
    let _ = incarnation.exit_sender.send(NodeExit { node, is_graceful });
}

/// Runs a node that lists only itself on an empty disk. It has no API, and nothing that it does is recorded.
async fn run_second_cluster(Incarnation { mut config, clock, .. }: Incarnation) {
    let node = config.replica.node;
    config.replica.cluster.retain(|listed, _| *listed == node);
    config.listen = None;
    let running = Node::start(config, MemDisk::new().attach(), clock).await.expect("an empty node starts");
    running.failed().await;
}

/// Counts the rows of a state, and checks them for consistency with each other.
fn count_rows(node: NodeId, view: &View) -> StoreResult<Rows> {
    let RowCounts { tasks, runs, first_key, first_timer, is_lease_first } = view.row_counts()?;
    let mut shards: BTreeMap<NodeId, u64> = BTreeMap::new();
    for shard in view.shards()?.shards {
        *shards.entry(shard.owner).or_default() += 1;
    }
    let tasks = tasks.into_iter().map(|(task, rows)| TaskRows {
        task,
        fired: rows.fired,
        ranges: rows.ranges,
        versions: rows.versions,
    });
    Ok(Rows {
        node,
        index: view.index(),
        tasks: tasks.collect(),
        runs,
        first_key,
        first_timer,
        is_lease_first,
        shards: shards.into_iter().collect(),
        contradictions: view.check_integrity()?,
    })
}

fn observation_failed(node: NodeId, what: &str, error: &impl ToString) -> Event {
    Event::ObservationFailed { node, what: what.to_owned(), error: error.to_string() }
}

/// Returns the voters and learners in a node's status.
fn members(node: NodeId, status: &Status) -> Members {
    let (learners, voters): (Vec<_>, Vec<_>) = status.nodes.iter().partition(|member| member.role == Role::Learner);
    let ids = |nodes: Vec<&campanile_raft::NodeStatus>| nodes.into_iter().map(|member| member.id).collect();
    let (term, index) = status.members_since;
    Members { node, term, index, joint: status.joint, voters: ids(voters), learners: ids(learners) }
}

/// Polls the node forever. Publishes its summary, and records changes of its Raft state, plus periodic row counts and
/// digests.
async fn poll(
    replica: Replica,
    recorder: Recorder,
    summaries: Arc<Mutex<BTreeMap<NodeId, NodeSummary>>>,
    interval: Duration,
    fast_forward: Option<FastForward>,
) {
    let node = replica.node_id();
    let mut last_state = None;
    let mut last_members = None;
    let mut last_led_term = 0;
    let mut digested = 0;
    let mut digest_at = MIN_POLLS_PER_DIGEST;
    let mut observe = |round: u32| {
        livelock::report_time(recorder.now());
        let status = replica.status();
        let leadership = *replica.leadership().borrow();
        if leadership.is_leader {
            // This records the leader's lease, also while it has nothing to deliver.
            replica.may_deliver(status.applied);
        }
        let view = replica.store().view();
        if let Some(time) = &fast_forward {
            // A node that has not looked at its clock for a week takes the difference for a mistake.
            replica.retention_time();
            time.observe(&view);
        }
        // A scenario's definitions may keep runs waiting for days. Their own checker judges those.
        let defined = view.namespace(definitions::NAMESPACE).ok().flatten().map_or(0, |it| it.counts.live_runs);
        let live_runs = view.counts().map_or(0, |counts| counts.live_runs - defined);
        let summary = NodeSummary {
            term: leadership.term,
            is_leader: leadership.is_leader,
            ready: leadership.ready,
            leader: leadership.leader,
            applied: status.applied,
            oldest_run: (live_runs > 0).then(|| oldest_run(&view, defined)).flatten(),
            members: status.nodes.iter().map(|member| member.id).collect(),
        };
        summaries.lock().unwrap_or_else(PoisonError::into_inner).insert(node, summary);
        let state = RaftState {
            node,
            term: status.term,
            voted_for: Some(status.voted_for).filter(|node| node.0 != 0),
            elected: status.elected,
            // The two are published by different tasks, and a pause may come between them.
            leads: leadership.is_leader && leadership.term == status.term,
            last: status.last_log,
            committed: status.committed,
            applied: status.applied,
            snapshot: status.snapshot,
            purged: status.purged,
        };
        if last_state.as_ref() != Some(&state) {
            recorder.record(Event::Raft(state.clone()));
            last_state = Some(state);
        }
        let members = members(node, &status);
        if last_members.as_ref() != Some(&members) {
            recorder.record(Event::Members(members.clone()));
            last_members = Some(members);
        }
        if leadership.ready && last_led_term != leadership.term {
            last_led_term = leadership.term;
            recorder.record(Event::Node { node, what: NodeEvent::Leads { term: last_led_term } });
        }
        if round.is_multiple_of(POLLS_PER_ROW_COUNT) && leadership.ready {
            recorder.record(match count_rows(node, &view) {
                Ok(rows) => Event::Rows(rows),
                Err(error) => observation_failed(node, "its rows", &error),
            });
        }
        if round >= digest_at && view.index() != digested {
            digested = view.index();
            digest_at = round + MIN_POLLS_PER_DIGEST.max(round / 20);
            recorder.record(match view.digest() {
                Ok(digest) => Event::Digest { node, index: digested, digest: digest.to_string() },
                Err(error) => observation_failed(node, "its digest", &error),
            });
        }
    };
    for round in 1..=u32::MAX {
        sim::uncounted(|| observe(round));
        // Vary the interval. Polling in step with a periodic event would see a short-lived state either always or
        // never.
        tokio::time::sleep(interval + Duration::from_millis(u64::from(round % 7))).await;
    }
}

/// Returns the index of the entry that created the oldest live run, apart from the `defined` runs of the definitions, and
/// those that wait for their task's resume.
fn oldest_run(view: &View, defined: u64) -> Option<u64> {
    let may_stay = |run: &Run| {
        let Ok(Some(task)) = view.task(run.task) else { return false };
        let is_held = task.status == TaskStatus::Paused && run.is_buffered() && run.origin == Origin::Schedule;
        is_held || task.namespace == definitions::NAMESPACE
    };
    let page = |after| view.live_runs(after, defined as usize + 1).ok();
    let pages = std::iter::successors(page(None), |runs| page(Some(runs.last()?.id)));
    pages.flatten().find(|run| !may_stay(run)).map(|run| campanile_model::LogPosition(run.id.0).index())
}
