//! The current leader as one value to watch: openraft's view, and whether the leader has applied enough to act.

use std::time::Duration;

use campanile_model::NodeId;
use campanile_seam::clock;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::vote::RaftLeaderId;
use tokio::sync::watch;

use crate::config::Timing;
use crate::levels::Levels;
use crate::state_machine::{Position, Raft};
use crate::types::term_of;

/// How often to ask [`awaits_confirmation`] again.
pub const CONFIRMATION_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The current leader and term, as this node sees them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub leader: Option<NodeId>,
    pub term: u64,
    /// This node leads.
    pub is_leader: bool,
    /// This node leads and has applied its term's first entry, hence everything committed before its term.
    pub has_caught_up: bool,
    /// It has caught up, and the cluster is at a level that this build serves.
    pub ready: bool,
}

/// Returns a member's peer address, according to the newest membership that this node knows.
pub fn address_of(raft: &Raft, node: NodeId) -> Option<String> {
    let metrics = raft.server_metrics();
    let metrics = metrics.borrow_watched();
    metrics.membership_config.get_node(&node.0).map(|node| node.peer.clone())
}

/// Keeps `leadership` up to date until openraft stops.
///
/// Also switches openraft's ticker, which drives elections and heartbeats about eighty times a second. A leader that is
/// the only member needs neither, so the ticker is off until another member is in its log or it stops leading.
pub async fn run(
    raft: Raft,
    mut position: watch::Receiver<Position>,
    levels: Levels,
    leadership: watch::Sender<Leadership>,
) {
    let mut metrics = raft.server_metrics();
    loop {
        let now = {
            let metrics = metrics.borrow_and_update();
            let position = position.borrow_and_update();
            let term = metrics.vote.leader_id().term();
            let is_leader = metrics.state == ServerState::Leader;
            let is_only_member = metrics.membership_config.nodes().all(|(id, _)| *id == metrics.id);
            raft.runtime_config().tick(!(is_leader && is_only_member));
            let has_caught_up = is_leader && position.applied.as_ref().is_some_and(|applied| term_of(applied) == term);
            Leadership {
                leader: metrics.current_leader.map(NodeId),
                term,
                is_leader,
                has_caught_up,
                ready: has_caught_up && levels.is_served(),
            }
        };
        leadership.send_if_modified(|current| std::mem::replace(current, now) != now);
        // The position matters only until the leader is ready. Do not wake up for every applied entry.
        let getting_ready = now.is_leader && !now.ready;
        tokio::select! {
            biased;
            changed = metrics.changed() => if changed.is_err() { return },
            changed = position.changed(), if getting_ready => if changed.is_err() { return },
        }
    }
}

/// Returns how long ago this leader sent the last append that a quorum has acknowledged. Returns `None` before the
/// first, and on other nodes.
fn confirmation_age(raft: &Raft) -> Option<Duration> {
    let confirmed = raft.data_metrics().borrow_watched().last_quorum_acked?;
    Some(clock::instant().saturating_duration_since(confirmed.0))
}

/// Whether this leader should wait before it appends. openraft refuses entries once the last confirmation is
/// `election_max` old, which on a slow link happens shortly before each next one arrives.
pub fn awaits_confirmation(raft: &Raft, timing: &Timing) -> bool {
    let gap = timing.election_max.saturating_sub(CONFIRMATION_POLL_INTERVAL)..timing.election_max * 2;
    let has_other_voters = || raft.server_metrics().borrow_watched().membership_config.voter_ids().count() > 1;
    confirmation_age(raft).is_some_and(|age| gap.contains(&age)) && has_other_voters()
}
