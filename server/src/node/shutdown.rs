//! The cluster's side of a graceful shutdown. Leadership moves to a node that stays, and if all nodes stop, none exits
//! while its vote is still needed.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use campanile_model::{NodeId, limits};
use campanile_raft::{MembershipError, PeerStatus, Replica, Role};
use campanile_seam as seam;
use futures::future::BoxFuture;

use super::{Node, NodeError};

/// Only a node that was seen within this time can be given leadership.
const RECENTLY_SEEN: Duration = Duration::from_secs(1);
/// How long a stopping leader waits to learn which other nodes are also stopping, and how often it checks.
const PEER_STATUS_TIMEOUT: Duration = Duration::from_millis(300);
const PEER_STATUS_INTERVAL: Duration = Duration::from_millis(10);
/// How often to check whether the other nodes have finished their work, when all nodes stop.
const PEER_WORK_INTERVAL: Duration = Duration::from_millis(200);
/// After this many checks it is clear which nodes are stopping. Nodes that are stopped together learn of each other
/// gradually, and until then shards and leadership may move to nodes that are also about to stop.
const POLLS_UNTIL_SETTLED: u32 = 5;

/// Waits briefly for a fresh heartbeat from every live member, to learn which ones stay. A stopping node announces that
/// immediately, so a fresh heartbeat without the announcement means that its sender stays. Only a leader receives
/// heartbeats.
pub(super) async fn await_peer_status(replica: &Replica) {
    let clock = replica.clock();
    let started_at = replica.clock().instant();
    let is_up =
        |peer: &PeerStatus| peer.is_member && clock.instant().saturating_duration_since(peer.last_seen) < RECENTLY_SEEN;
    let is_awaited = |peer: &PeerStatus| peer.last_seen < started_at && is_up(peer);
    while replica.peer_statuses().values().any(is_awaited)
        && clock.instant() < started_at + replica.stretched(PEER_STATUS_TIMEOUT)
    {
        clock.sleep(PEER_STATUS_INTERVAL).await;
    }
}

/// Transfers leadership to the most up-to-date voter that is up, is not stopping and has a good clock. Does nothing on a
/// follower.
pub(super) async fn transfer_leadership(replica: &Replica) {
    let status = replica.status();
    if status.leader != Some(replica.node_id()) {
        return;
    }
    let peers = replica.peer_statuses();
    let stays = |node: NodeId| peers.get(&node).is_some_and(|heard| !heard.draining);
    let up: BTreeMap<NodeId, u64> = status
        .nodes
        .iter()
        .filter(|node| node.role == Role::Follower && node.last_seen.is_some_and(|ago| ago < RECENTLY_SEEN))
        .filter(|node| stays(node.id) && !replica.has_skewed_clock(node.id))
        .filter_map(|node| node.lag.map(|lag| (node.id, lag)))
        .collect();
    let Some((&to, _)) = up.iter().min_by_key(|(_, lag)| **lag) else { return };
    match seam::timeout(replica.stretched(Duration::from_secs(3)), replica.transfer_leader(to)).await {
        Some(Ok(())) => tracing::info!(%to, "leadership transferred"),
        Some(Err(error)) => log_failed_transfer(&error),
        None => tracing::warn!(%to, "the leadership transfer timed out"),
    }
}

/// Returns whether all nodes are stopping: either the leader said so, or other nodes are up but none has taken this
/// draining node's shards.
pub(super) fn is_cluster_stopping(replica: &Replica) -> bool {
    if replica.all_draining() {
        return true;
    }
    let view = replica.store().view();
    let node = replica.node_id();
    let has_others = view.nodes().is_ok_and(|nodes| nodes.iter().any(|other| other.up && other.id != node));
    has_others && view.shards().is_ok_and(|table| table.shards.iter().any(|shard| shard.owner == node))
}

/// When all nodes stop, waits until no node runs a command or a handler, because recording those outcomes needs a
/// majority.
pub(super) async fn await_peer_work(replica: &Replica) {
    let has_running_work = || {
        let queues = replica.store().view().first_queues(usize::MAX).unwrap_or_default();
        queues.iter().any(|(_, name, queue)| name.starts_with('@') && queue.leased > 0)
    };
    let mut polls = 0;
    while is_cluster_stopping(replica) || (polls < POLLS_UNTIL_SETTLED && has_running_work()) {
        // Sleep at least once, so that the other nodes learn of the work that ended here.
        seam::clock::sleep(PEER_WORK_INTERVAL).await;
        polls += 1;
        if !has_running_work() || (polls >= POLLS_UNTIL_SETTLED && replica.status().leader.is_none()) {
            return;
        }
    }
}

fn log_failed_transfer(error: &MembershipError) {
    tracing::warn!(%error, "cannot transfer leadership");
}

impl Node {
    /// Drains and stops the node. Leadership and shards move to other nodes, and current work gets `within` to finish.
    /// Commands and handlers that still run in the last part of that time are asked to stop. Requests are served until
    /// then, so that clients have time to notice that the node is not ready.
    ///
    /// Returns immediately if a fatal error occurs meanwhile. A node without consensus can neither vote nor record
    /// outcomes, and a quick restart may restore the majority sooner.
    pub fn shutdown(self, within: Duration) -> BoxFuture<'static, Result<(), NodeError>> {
        Box::pin(self.stop_components(within))
    }

    async fn stop_components(self, within: Duration) -> Result<(), NodeError> {
        let Self {
            local_router, replica, drain_dispatcher, drain_executor, drain_api, draining, waiters, events, ..
        } = self;
        let dispatcher_ended = self.dispatcher_ended;
        let executor_ended = self.executor_ended;
        let logs = self.logs;
        let server_ended = self.server_ended;
        let access = self.access;
        replica.supervisor().begin_shutdown();
        draining.store(true, Ordering::Relaxed);
        // Send waiting workers to other nodes.
        waiters.close();
        events.close();
        replica.drain();
        let drained = async {
            // First, so that running commands and handlers get the most time to finish.
            drain_executor.drain();
            await_peer_status(&replica).await;
            transfer_leadership(&replica).await;
            drain_dispatcher.drain();
            let mut ended = pin!(async {
                drop((dispatcher_ended.await, executor_ended.await));
                await_peer_work(&replica).await;
            });
            let grace = (within / 3).min(limits::STOP_WITHIN.to_std());
            if seam::timeout(within - grace, ended.as_mut()).await.is_none() {
                // Leave a tenth of the grace period for committing the outcomes.
                drain_executor.stop_within(grace / 10 * 9);
                if seam::timeout(grace, ended).await.is_none() {
                    tracing::warn!(after = ?within, "some attempts did not finish before shutdown; they will be repeated");
                }
            }
            // Otherwise a client that follows a command's output would delay the shutdown for as long as it waits.
            logs.close();
            drain_api.drain();
            if let Some(ended) = server_ended {
                let _ = ended.await;
            }
            logs.write_appended().await;
            access.flush_on_shutdown(&replica).await;
            // The node may have been elected while it drained.
            if !is_cluster_stopping(&replica) {
                transfer_leadership(&replica).await;
            }
        };
        tokio::select! {
            biased;
            failure = replica.failed() => return Err(failure.into()),
            () = drained => {}
        }
        drop(local_router);
        replica.shutdown().await;
        tracing::info!("stopped");
        Ok(())
    }
}
