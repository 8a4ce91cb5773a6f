//! Node heartbeats: every node reports to the leader that it is alive, and receives a lease to deliver webhooks under.
//! (Raft's own heartbeats are in `network::empty_appends`.)
//!
//! 1. A node sends a heartbeat with its incarnation. The leader records the arrival on its own monotonic clock.
//! 2. The leader responds with its wall clock and, if the state says that this incarnation is up, with a lease. The
//!    lease is counted from the last time that a quorum confirmed the leader. So all leases of a leader without a
//!    quorum expire before the next leader may declare a node lost. A lease is valid only after its holder has applied
//!    the log index at which it was granted, so a fenced node learns of its fence before it delivers again.
//! 3. The leader's own lease is its leadership: it starts no delivery once another node can be elected. The lease also
//!    ends when the leader transfers leadership, or proposes its own removal from the voters: a sole remaining voter
//!    elects itself at once. A leader that is the only voter is its own quorum, and is always confirmed.
//! 4. A leader that receives no heartbeats from a quorum of the voters for some time steps down. Otherwise a one-way
//!    partition could block the cluster: its appends would prevent elections while no proposal reaches it. Nodes that
//!    cannot reach it do not vote for it either ([`crate::peer_server`]). A leader also steps down if no quorum
//!    acknowledges its appends in time.
//! 5. A node that is about to stop reports that it is draining, and the leader moves its shards to other nodes. A node
//!    that starts far behind reports the same until it has caught up, and gets no shards until then.
//! 6. From the response, a node measures the offset of its wall clock from the leader's (assuming half a round trip, as
//!    NTP does), and reports it in its next heartbeat. If the leader's clock is too far from the median of the
//!    reporting voters and itself, the leader stops timestamping entries and transfers leadership. Responses carry the
//!    leader's monotonic time and heartbeats echo it, so the leader knows the age of each measurement. A new leader
//!    relies on what it measured as a follower until it has its first verdict.
//! 7. A node that sends heartbeats but does not receive the log cannot learn what to deliver. It gets no lease and
//!    counts as silent, so it loses its shards.

mod catch_up;
mod leader;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use campanile_model::codec::Trailing;
use campanile_model::{NodeId, Timestamp};
use campanile_seam::{Clock, granted, planted};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use tokio::sync::watch;

use crate::clock_guard::ClockGuard;
use crate::cluster_time::{Correction, RetentionTime};
use crate::config::Timing;
use crate::leaderless::LeaderlessTimer;
use crate::leadership::{Leadership, address_of};
use crate::leases::{Leases, may_start, own_lease};
use crate::levels::Levels;
use crate::liveness::{Liveness, PeerStatus};
use crate::network::client::{Peers, Traffic};
use crate::network::wire::{self, Capacity, ClockOffset, HeartbeatRequest, HeartbeatResponse, LeaderClock, Lease};
use crate::state_machine::{Position, Raft};
use crate::types::TypeConfig;

/// A leader that has not responded for this many heartbeat intervals is unreachable.
const REACHABLE_INTERVALS: u32 = 5;
/// How long after the end of a lease the leader waits before it declares the holder lost.
const LOST_MARGIN: Duration = Duration::from_millis(300);
/// A node distrusts its clock for this many heartbeat intervals after a jump.
pub const REMEASURE_INTERVALS: u32 = 6;
/// A clock measurement is valid for this many heartbeat intervals after the response that it was made from. That leaves
/// time to report it and the next one, even if a round trip takes a whole interval. It is below
/// [`REMEASURE_INTERVALS`], so once the distrust after a jump has ended, verdicts use only measurements made since the
/// jump.
const MEASUREMENT_INTERVALS: u32 = 4;
/// A leader steps down after this many heartbeat intervals without heartbeats from a quorum of the voters.
const STEP_DOWN_INTERVALS: u32 = 10;
/// The minimum time between two attempts of a leader to transfer leadership because of its clock.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
struct State {
    /// The term that this node leads, or led last.
    term: u64,
    leading_since: Option<Instant>,
    /// When this leader last found a confirmation that was recent enough to append.
    confirmed_at: Option<Instant>,
    /// The term in which this node stepped down for lack of a quorum.
    stepped_down: Option<u64>,
    liveness: Liveness,
    leases: Leases,
    correction: Correction,
}

/// Sends and serves node heartbeats. Clones share the state.
#[derive(Clone)]
pub struct Heartbeats {
    inner: Arc<Inner>,
}

struct Inner {
    node: NodeId,
    incarnation: u64,
    raft: Raft,
    peers: Peers,
    leadership: watch::Receiver<Leadership>,
    position: watch::Receiver<Position>,
    clock: Clock,
    cluster_clock: Clock,
    retention_time: RetentionTime,
    timing: Timing,
    levels: Levels,
    max_skew_us: i64,
    clock_guard: ClockGuard,
    leaderless: LeaderlessTimer,
    state: Mutex<State>,
    draining: watch::Sender<bool>,
    /// This node started far behind the others, and has not caught up yet.
    is_behind: watch::Sender<bool>,
    capacity: watch::Sender<Capacity>,
    /// This node was removed from the cluster.
    removed: AtomicBool,
    heartbeats_sent: AtomicU64,
    /// The instant that `responded_us` is counted from.
    origin: Instant,
}

/// The arguments of [`Heartbeats::new`].
pub struct Deps {
    pub node: NodeId,
    pub incarnation: u64,
    pub raft: Raft,
    pub peers: Peers,
    pub leadership: watch::Receiver<Leadership>,
    pub position: watch::Receiver<Position>,
    pub clock: Clock,
    pub timing: Timing,
    pub levels: Levels,
    pub max_clock_skew: Duration,
    pub clock_guard: ClockGuard,
    pub leaderless: LeaderlessTimer,
    /// Time of the last entry that this node had applied when it started.
    pub applied_until: Timestamp,
}

impl Heartbeats {
    pub fn new(deps: Deps) -> Self {
        let is_behind = !deps.levels.is_served() || catch_up::may_be_far_behind(deps.applied_until, deps.clock.now());
        let inner = Inner {
            origin: deps.clock.instant(),
            cluster_clock: deps.clock.correctable(),
            retention_time: RetentionTime::new(deps.clock.instant(), deps.applied_until),
            node: deps.node,
            incarnation: deps.incarnation,
            raft: deps.raft,
            peers: deps.peers,
            leadership: deps.leadership,
            position: deps.position,
            clock: deps.clock,
            timing: deps.timing,
            levels: deps.levels,
            max_skew_us: i64::try_from(deps.max_clock_skew.as_micros()).unwrap_or(i64::MAX),
            clock_guard: deps.clock_guard,
            leaderless: deps.leaderless,
            state: Mutex::default(),
            draining: watch::Sender::new(false),
            is_behind: watch::Sender::new(is_behind),
            capacity: watch::Sender::default(),
            removed: AtomicBool::new(false),
            heartbeats_sent: AtomicU64::new(0),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Returns the random number that identifies this start of the process.
    pub fn incarnation(&self) -> u64 {
        self.inner.incarnation
    }

    /// Reports to the leader, at once and in every later heartbeat, that this node is about to stop.
    pub fn drain(&self) {
        self.inner.draining.send_replace(true);
    }

    /// Transfers leadership to another node. This leader's own lease ends here even if the transfer fails, because
    /// openraft accepts no more proposals from it either.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), Fatal<TypeConfig>> {
        self.inner.transfer_leader(to).await
    }

    /// Sets the delivery capacity that this node reports from its next heartbeat on.
    pub fn set_capacity(&self, capacity: Capacity) {
        self.inner.capacity.send_replace(capacity);
    }

    pub fn capacity(&self) -> Capacity {
        *self.inner.capacity.borrow()
    }

    /// Whether this node is about to stop.
    pub fn is_draining(&self) -> bool {
        *self.inner.draining.borrow()
    }

    /// Returns a receiver that changes when this node starts to drain.
    pub fn watch_draining(&self) -> watch::Receiver<bool> {
        self.inner.draining.subscribe()
    }

    /// Whether all lease holders, including this leader, are draining. False on other nodes.
    pub fn all_draining(&self) -> bool {
        let inner = &self.inner;
        let leadership = *inner.leadership.borrow();
        let state = inner.state();
        if !leadership.is_leader || state.term != leadership.term {
            return false;
        }
        let peers = &state.liveness.peers;
        let is_draining =
            |node: NodeId| peers.get(&node).map_or(node == inner.node && self.is_draining(), |peer| peer.draining);
        state.leases.holders().next().is_some() && state.leases.holders().all(is_draining)
    }

    /// Records that this node was removed from the cluster, which stops its heartbeats. Returns true the first time.
    pub fn mark_removed(&self) -> bool {
        !self.inner.removed.swap(true, Ordering::Relaxed)
    }

    /// Whether this node knows that it was removed from the cluster.
    pub fn is_removed(&self) -> bool {
        self.inner.removed.load(Ordering::Relaxed)
    }

    /// Whether this node may start a delivery now. It must hold a lease, or lead and be up itself. The dispatcher,
    /// which has followed the log up to `applied`, must also have reached the index at which that was granted.
    pub fn may_deliver(&self, applied: u64) -> bool {
        if planted!(DeliversWithoutLease) {
            return true;
        }
        let inner = &self.inner;
        let now = inner.clock.instant();
        let leadership = *inner.leadership.borrow();
        if leadership.is_leader {
            let state = inner.state();
            let (is_holder, granted_at) = state.leases.grant_for(inner.node, inner.incarnation);
            let is_up = state.term == leadership.term && is_holder && granted_at <= applied;
            let resigned = state.leases.has_resigned(leadership.term);
            drop(state);
            // A transfer target is elected without any delay, and so is a sole remaining voter.
            let is_replaceable = resigned || inner.is_non_voter();
            let duration =
                if planted!(LeadsTooLong) { inner.timing.lease } else { own_lease(inner.timing.election_max) };
            let until = if is_replaceable { now } else { inner.confirmed_until(duration, now) };
            if !is_up {
                return false;
            }
            granted!(
                node: inner.node,
                incarnation: inner.incarnation,
                term: leadership.term,
                duration: until.saturating_duration_since(now),
            );
            return may_start(now, until);
        }
        inner.state().leases.may_deliver(applied, now)
    }

    /// Grants leases to exactly these incarnations from now on. The state at index `granted_at` says that they are up.
    /// Leader only.
    pub fn grant_to(&self, holders: BTreeMap<NodeId, u64>, granted_at: u64) {
        self.inner.state().leases.grant_to(holders, granted_at);
    }

    /// Returns how long after its last heartbeat a node is sure to hold no lease.
    pub fn lost_after(&self) -> Duration {
        self.inner.lost_after()
    }

    /// Returns the status of every other member, and of removed members that may still hold a lease. Empty unless this
    /// node leads.
    pub fn peer_statuses(&self) -> BTreeMap<NodeId, PeerStatus> {
        let leadership = *self.inner.leadership.borrow();
        if !leadership.is_leader {
            return BTreeMap::new();
        }
        // A term's table starts at its first use, so no node counts as silent before then.
        self.inner.refresh_leader_state(&leadership, self.inner.clock.instant());
        self.inner.state().liveness.peers.clone()
    }

    /// Leader: whether a member sends heartbeats, but does not receive the log.
    pub fn is_stalled(&self, node: NodeId) -> bool {
        let inner = &self.inner;
        let is_leader = inner.leadership.borrow().is_leader;
        is_leader && inner.state().liveness.is_stalled(node, inner.lost_after(), inner.clock.instant())
    }

    /// Returns the leader, if it is this node or has responded recently. The leader that openraft reports may be long
    /// gone, as long as no election has replaced it.
    pub fn reachable_leader(&self) -> Option<NodeId> {
        let inner = &self.inner;
        let leadership = *inner.leadership.borrow();
        if leadership.is_leader {
            // A leader that has stepped down does not count.
            return (inner.state().stepped_down != Some(leadership.term)).then_some(inner.node);
        }
        let (leader, at) = inner.state().liveness.last_response?;
        let fresh = inner.clock.instant().saturating_duration_since(at) <= inner.timing.beat * REACHABLE_INTERVALS;
        (fresh && leadership.leader == Some(leader)).then_some(leader)
    }

    /// How far this node's wall clock is ahead of its leader's, in milliseconds; zero on the leader.
    pub fn clock_skew_ms(&self) -> Option<f64> {
        let leadership = *self.inner.leadership.borrow();
        if leadership.is_leader {
            return Some(0.0);
        }
        let measured = self.inner.state().liveness.measured;
        measured.filter(|measured| measured.term == leadership.term).map(|measured| measured.ahead_us as f64 / 1000.0)
    }

    /// Returns how far a member's wall clock is ahead of this leader's, if the skew exceeds the limit.
    pub fn excessive_skew_ms(&self, node: NodeId) -> Option<i64> {
        let ahead_us = self.inner.state().liveness.peers.get(&node)?.ahead_us?;
        (ahead_us.abs() > self.inner.max_skew_us).then_some(ahead_us / 1000)
    }

    /// Whether this node, if it leads, may timestamp entries with its clock.
    pub fn is_clock_trusted(&self) -> bool {
        self.inner.clock_guard.is_trusted()
    }

    /// Returns the earliest end of the distrust that followed the last jump of this node's clock.
    pub fn clock_distrusted_until(&self) -> Option<Instant> {
        self.inner.clock_guard.distrusted_until()
    }

    pub fn is_clock_rejected(&self) -> bool {
        self.inner.clock_guard.is_rejected()
    }

    pub fn cluster_clock(&self) -> &Clock {
        &self.inner.cluster_clock
    }

    pub fn retention_time(&self) -> Timestamp {
        self.inner.retention_time.at(self.inner.clock.instant(), self.inner.clock.now())
    }

    /// Handles a heartbeat from another node.
    pub fn serve(&self, heartbeat: HeartbeatRequest) -> HeartbeatResponse {
        let inner = &self.inner;
        let leadership = *inner.leadership.borrow();
        if !leadership.is_leader {
            return HeartbeatResponse::NotLeader;
        }
        let now = inner.clock.instant();
        inner.refresh_leader_state(&leadership, now);
        let HeartbeatRequest { node, incarnation, number, measured, draining, max_level, capacity } = heartbeat;
        let capacity = capacity.as_deref().copied().unwrap_or_default();
        let measured = measured.filter(|measured| measured.term == leadership.term).and_then(|measured| {
            let at = inner.origin.checked_add(Duration::from_micros(measured.responded_us))?;
            Some((measured.ahead_us, at))
        });
        let ahead_us = measured.map(|(ahead_us, _)| ahead_us);
        let measured_at = measured.map_or(now, |(_, at)| at);
        let (matched, last) = inner.replicated_to(node);
        let mut peer = PeerStatus {
            last_seen: now,
            incarnation,
            number,
            ahead_us,
            measured_at,
            is_member: true,
            draining,
            capacity,
            max_level,
        };
        // Record the heartbeat and decide the lease under one lock. A caller that removes a holder and then finds it
        // silent can be sure that no lease was granted since.
        let (is_holder, granted_at) = {
            let mut state = inner.state();
            let receives_log = state.liveness.record_progress(node, matched, last, now);
            if !receives_log {
                peer.last_seen = state.liveness.peers.get(&node).map_or(now, |before| before.last_seen);
            }
            let Some(is_member) = state.liveness.record_heartbeat(node, peer) else {
                return HeartbeatResponse::NotLeader;
            };
            let (is_holder, granted_at) = state.leases.grant_for(node, incarnation);
            (is_member && receives_log && is_holder, granted_at)
        };
        let until = if is_holder { inner.confirmed_until(inner.timing.lease, now) } else { now };
        let grant = until.saturating_duration_since(now);
        granted!(node: node, incarnation: incarnation, term: leadership.term, duration: grant);
        HeartbeatResponse::Leader {
            term: leadership.term,
            clock: LeaderClock {
                responded_us: micros(now.saturating_duration_since(inner.origin)),
                wall_us: inner.clock.now_us(),
            },
            lease: Lease { granted_at, grant_ms: u64::try_from(grant.as_millis()).unwrap_or(u64::MAX) },
        }
    }

    /// Sends heartbeats until the node stops. As the leader, checks its quorum and its clock instead.
    pub async fn run(self, mut stopping: watch::Receiver<bool>) {
        let inner = &self.inner;
        let mut changes = inner.leadership.clone();
        let mut draining = inner.draining.subscribe();
        let mut is_behind = inner.is_behind.subscribe();
        loop {
            let leadership = *changes.borrow_and_update();
            self.retention_time();
            let exchange = async {
                match leadership.leader {
                    Some(_) if leadership.is_leader => inner.tick_as_leader(&leadership).await,
                    Some(leader) if !inner.removed.load(Ordering::Relaxed) => inner.send_heartbeat(leader).await,
                    _ => {}
                }
            };
            let watched = async {
                let mut exchange = std::pin::pin!(exchange);
                let mut has_ended = false;
                while !has_ended {
                    has_ended = campanile_seam::timeout(inner.timing.beat, &mut exchange).await.is_some();
                    inner.leaderless.update(self.reachable_leader().is_some());
                }
            };
            // The interval counts from the request, so a slow link does not add to it.
            let heartbeat = futures::future::join(watched, inner.clock.sleep(inner.timing.beat));
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                _ = heartbeat => {}
                // Send a heartbeat to a new leader at once.
                changed = changes.changed() => if changed.is_err() { return },
                // Also when this node starts to drain or has caught up. `inner` owns these senders, so they never
                // close.
                _ = draining.changed() => {}
                _ = is_behind.changed() => {}
            }
        }
    }
}

impl Inner {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Syncs the liveness table with the membership, and resets it and the leases when a new term of leadership has
    /// begun.
    fn refresh_leader_state(&self, leadership: &Leadership, now: Instant) {
        let members: Vec<NodeId> = {
            let position = self.position.borrow();
            position.membership.nodes().map(|(id, _)| NodeId(*id)).filter(|id| *id != self.node).collect()
        };
        let mut state = self.state();
        if state.term != leadership.term || state.leading_since.is_none() {
            state.term = leadership.term;
            state.leading_since = Some(now);
            state.liveness.clear();
            state.leases.start_leading();
        }
        state.liveness.sync_members(&members, self.lost_after(), now);
    }

    fn correct_cluster_clock(&self, ahead_us: i64, at: Instant, wall_us: i64) {
        self.cluster_clock.correct(self.state().correction.update(ahead_us, self.max_skew_us, at, wall_us));
    }

    fn lost_after(&self) -> Duration {
        if planted!(FencedUnderLease) {
            return self.timing.lease - LOST_MARGIN;
        }
        self.timing.lease + LOST_MARGIN
    }

    /// The last log index that a follower has acknowledged, and the leader's own last index.
    fn replicated_to(&self, node: NodeId) -> (Option<u64>, Option<u64>) {
        let metrics = self.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref().and_then(|all| all.get(&node.0).copied().flatten());
        (matched.map(|id| id.index), metrics.last_log.map(|id| id.index))
    }

    /// Returns the other voters, according to the applied membership.
    fn other_voters(&self) -> Vec<NodeId> {
        let position = self.position.borrow();
        position.membership.voter_ids().map(NodeId).filter(|voter| *voter != self.node).collect()
    }

    /// Whether this node is a quorum by itself.
    fn is_sole_voter(&self) -> bool {
        let position = self.position.borrow();
        let mut voters = position.membership.voter_ids();
        voters.next() == Some(self.node.0) && voters.next().is_none()
    }

    /// Whether this node is not a voter in the newest membership, which takes effect as soon as it is in the log.
    fn is_non_voter(&self) -> bool {
        let metrics = self.raft.server_metrics();
        let is_voter = metrics.borrow_watched().membership_config.voter_ids().any(|voter| voter == self.node.0);
        !is_voter
    }

    /// Returns the instant `span` after a quorum last confirmed this leader.
    fn confirmed_until(&self, span: Duration, now: Instant) -> Instant {
        // openraft records a quorum's acknowledgement only when another node responds. A sole voter is safe without
        // one: no other node can be elected until this node has applied a membership with more voters.
        if self.is_sole_voter() {
            return now + span;
        }
        let metrics = self.raft.data_metrics();
        let acknowledged = metrics.borrow_watched().last_quorum_acked.map(|at| at.0);
        acknowledged.map_or(now, |acknowledged| acknowledged.min(now) + span)
    }

    async fn send_heartbeat(&self, leader: NodeId) {
        let Some(address) = address_of(&self.raft, leader) else { return };
        self.state().leading_since = None;
        let term = self.leadership.borrow().term;
        let measured = self.state().liveness.measured.filter(|measured| measured.term == term);
        let number = self.heartbeats_sent.fetch_add(1, Ordering::Relaxed) + 1;
        let draining = *self.draining.borrow() || *self.is_behind.borrow();
        let max_level = self.levels.newest();
        let capacity = *self.capacity.borrow();
        let sends_capacity = capacity != Capacity::default();
        let capacity = Trailing(sends_capacity.then(|| Box::new(capacity)));
        let message = HeartbeatRequest {
            node: self.node,
            incarnation: self.incarnation,
            number,
            measured,
            draining,
            max_level,
            capacity,
        };
        let channel = self.peers.channel(leader, &address, Traffic::Control);
        let sent = self.clock.instant();
        let sent_us = self.clock.now_us();
        let response = channel.call(wire::HEARTBEAT, &message, self.timing.call_timeout()).await;
        let Ok(HeartbeatResponse::Leader { term, clock, lease }) = response else {
            self.state().liveness.measured = None;
            return;
        };
        // Measure the round trip on the monotonic clock, because the wall clock may have jumped meanwhile.
        let round_trip = self.clock.instant().saturating_duration_since(sent);
        let midpoint_us = sent_us + i64::try_from(round_trip.as_micros() / 2).unwrap_or(0);
        let grant = Duration::from_millis(lease.grant_ms).min(self.timing.lease);
        // A measurement is off by up to half its round trip, so a slow one is useless.
        let is_precise = round_trip <= Duration::from_micros(self.max_skew_us.unsigned_abs());
        let ahead_us = midpoint_us - clock.wall_us;
        if is_precise {
            // If the clock has jumped since the request, the difference no longer applies to it.
            if (self.clock.now_us() - midpoint_us).abs() <= self.max_skew_us {
                self.correct_cluster_clock(ahead_us, sent, sent_us);
            }
            if ahead_us.abs() <= self.max_skew_us {
                self.clock_guard.record_verdict(true);
            } else {
                // Either this clock or the leader's is wrong.
                self.clock_guard.clear_verdict();
            }
        }
        let mut state = self.state();
        let measured = ClockOffset { term, responded_us: clock.responded_us, ahead_us };
        state.liveness.measured = is_precise.then_some(measured);
        state.liveness.last_response = Some((leader, self.clock.instant()));
        if !grant.is_zero() {
            state.leases.accept(lease.granted_at, sent + grant);
        }
    }

    async fn transfer_leader(&self, to: NodeId) -> Result<(), Fatal<TypeConfig>> {
        let term = self.leadership.borrow().term;
        self.state().leases.resign(term);
        granted!(node: self.node, incarnation: self.incarnation, term: term, duration: Duration::ZERO);
        self.raft.trigger().transfer_leader(to.0).await
    }
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}
