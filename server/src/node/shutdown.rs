//! How a node leaves the others: leadership goes to one that stays, and where all stop, none goes too early.

use std::collections::BTreeMap;
use std::time::Duration;

use campanile_model::NodeId;
use campanile_raft::{MembershipError, PeerStatus, Replica, Role};
use campanile_seam as seam;

/// A node heard within this time can be handed leadership.
const RECENTLY_SEEN: Duration = Duration::from_secs(1);
/// A leader that is to stop hears within this time which others are, too; and looks so often.
const PEER_STATUS_TIMEOUT: Duration = Duration::from_millis(300);
const PEER_STATUS_INTERVAL: Duration = Duration::from_millis(10);
/// Between two looks at whether the other nodes have ended what they run, where all stop.
const PEER_WORK_INTERVAL: Duration = Duration::from_millis(200);
/// After so many looks it is settled which nodes stop. Those that are told to at one moment hear of each other by and by, and until then
/// shards and leadership go to some that are about to stop as well.
const POLLS_UNTIL_SETTLED: u32 = 5;

/// Nodes that are told to stop at one moment say so at once: anyone who has been heard since then, and has not, stays. Only a
/// leader hears others.
pub(super) async fn await_peer_status(replica: &Replica) {
    let (clock, started_at) = (replica.clock(), replica.clock().instant());
    let is_up =
        |peer: &PeerStatus| peer.is_member && clock.instant().saturating_duration_since(peer.last_seen) < RECENTLY_SEEN;
    let is_awaited = |peer: &PeerStatus| peer.last_seen < started_at && is_up(peer);
    while replica.peer_statuses().values().any(is_awaited) && clock.instant() < started_at + PEER_STATUS_TIMEOUT {
        clock.sleep(PEER_STATUS_INTERVAL).await;
    }
}

/// Leadership goes to the voter that stays, is up and has the most of the log.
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
        .filter(|node| stays(node.id))
        .filter_map(|node| node.lag.map(|lag| (node.id, lag)))
        .collect();
    let Some((&to, _)) = up.iter().min_by_key(|(_, lag)| **lag) else { return };
    match seam::timeout(Duration::from_secs(3), replica.transfer_leader(to)).await {
        Some(Ok(())) => tracing::info!(%to, "leadership handed over"),
        Some(Err(error)) => log_failed_transfer(&error),
        None => tracing::warn!(%to, "leadership was not taken over in time"),
    }
}

/// Whether all nodes are about to stop: the leader has said so, or no other one has taken the shards of this one, which drains.
pub(super) fn is_cluster_stopping(replica: &Replica) -> bool {
    if replica.all_draining() {
        return true;
    }
    let (view, node) = (replica.store().view(), replica.node_id());
    let has_others = view.nodes().is_ok_and(|nodes| nodes.iter().any(|other| other.up && other.id != node));
    has_others && view.shards().is_ok_and(|table| table.shards.iter().any(|shard| shard.owner == node))
}

/// Where all nodes stop, none goes while another one has a command or a handler under way: how that ends, a majority has to record.
pub(super) async fn await_peer_work(replica: &Replica) {
    let has_running_work = || {
        let queues = replica.store().view().first_queues(usize::MAX).unwrap_or_default();
        queues.iter().any(|(_, name, queue)| name.starts_with('@') && queue.leased > 0)
    };
    let mut polls = 0;
    while is_cluster_stopping(replica) || (polls < POLLS_UNTIL_SETTLED && has_running_work()) {
        // Once at least: the others have yet to hear of what has ended here.
        seam::clock::sleep(PEER_WORK_INTERVAL).await;
        polls += 1;
        if !has_running_work() || (polls >= POLLS_UNTIL_SETTLED && replica.status().leader.is_none()) {
            return;
        }
    }
}

fn log_failed_transfer(error: &MembershipError) {
    tracing::warn!(%error, "leadership could not be handed over");
}
