//! Beats: every node tells the leader that it is there, and learns how long it may go on delivering.
//!
//! 1. A node sends a beat with its incarnation; the leader notes when it heard it, on its own monotonic clock.
//! 2. The leader answers with its wall clock and, if the tables say that this incarnation is up, with a grant. A grant
//!    never outlives the lease counted from the last moment at which a quorum confirmed the leader: so a leader cut off
//!    from its quorum lets every lease run out before the next leader may count a node as lost. It counts only once its
//!    receiver knows the tables in which the leader saw it up: so a node that was fenced knows of its fence before it
//!    delivers again.
//! 3. The leader's own lease is its leadership: it ends before any other node may be elected, with the leader's word
//!    that another one shall be, and with its proposal to take itself out of the voters: a voter that is the only one
//!    left elects itself at once. A leader that is the only voter is its own quorum, and confirmed at any time.
//! 4. A leader that is not heard to be there by a quorum of the voters for some time has no business leading: others may
//!    hear it, so that nobody else stands, while nothing that they say arrives. It gives up its term, and while others
//!    cannot reach it they do not vote for it either ([`crate::network::server`]).
//! 5. A node that is about to stop says so in its beats, and the leader gives its shards to others. One that starts far
//!    behind says the same until it has caught up: the leader gives it none before.
//! 6. From the answer the node measures how far its wall clock is from the leader's (half a round trip, as NTP does)
//!    and says so in its next beat. From these the leader judges its own clock: further than allowed from the median of
//!    the voters it hears, itself included, it stops stamping and hands over. How old a measurement is the leader sees
//!    from its own monotonic clock, whose time its answers carry and beats repeat. What a node measured as a follower
//!    counts until it has been judged as a leader.
//! 7. A node that sends beats but does not receive the log cannot learn what it is to deliver. It gets no lease and counts
//!    as silent, so it loses its shards.

mod catch_up;
mod leader;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use campanile_model::codec::Trailing;
use campanile_model::{Level, NodeId, Timestamp};
use campanile_seam::{Clock, granted, planted};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use tokio::sync::watch;

use crate::clock_guard::ClockGuard;
use crate::config::Timing;
use crate::leaderless::LeaderlessTimer;
use crate::leadership::{Leadership, address_of};
use crate::leases::{Leases, may_start};
use crate::levels::Levels;
use crate::liveness::{Liveness, PeerStatus};
use crate::network::client::{Peers, Traffic};
use crate::network::wire::{self, Capacity, ClockOffset, HeartbeatRequest, HeartbeatResponse, LeaderClock, Lease};
use crate::state_machine::{Position, Raft};
use crate::types::TypeConfig;

/// A leader that has not answered for this many beats is not reachable.
const REACHABLE_INTERVALS: u32 = 5;
/// What the leader allows beyond a lease before it counts its holder as lost.
const LOST_MARGIN: Duration = Duration::from_millis(300);
/// A leader whose clock has jumped distrusts it for so many beats.
pub const REMEASURE_INTERVALS: u32 = 6;
/// A measurement counts for so many beats after the answer it was made by. That is enough for it to be told, and for the
/// next one to be told over round trips of a beat; and a judgement, which is made every beat, never outlasts
/// [`REMEASURE_INTERVALS`]: what counts after them was measured within them.
const MEASUREMENT_INTERVALS: u32 = 4;
/// A leader that has not heard a quorum of the voters for so many beats gives up its term.
const STEP_DOWN_INTERVALS: u32 = 10;
/// Between two attempts of a leader to hand over because of its clock.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
struct State {
    /// The term that this node leads, or led last.
    term: u64,
    leading_since: Option<Instant>,
    /// The term that this leader has given up, as nobody was heard.
    stepped_down: Option<u64>,
    liveness: Liveness,
    leases: Leases,
}

/// Beats, sent and received. Clones share them.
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
    timing: Timing,
    levels: Levels,
    max_skew_us: i64,
    clock_guard: ClockGuard,
    leaderless: LeaderlessTimer,
    state: Mutex<State>,
    draining: watch::Sender<bool>,
    /// This node started far behind the others, and has yet to apply what they have.
    is_behind: watch::Sender<bool>,
    capacity: watch::Sender<Capacity>,
    /// This node is a member no more.
    removed: AtomicBool,
    heartbeats_sent: AtomicU64,
    /// From where `responded_us` is counted.
    origin: Instant,
}

/// What beats are made of.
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
        let is_behind = catch_up::may_be_far_behind(deps.applied_until, deps.clock.now());
        let inner = Inner {
            origin: deps.clock.instant(),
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

    /// Drawn anew each time the process starts.
    pub fn incarnation(&self) -> u64 {
        self.inner.incarnation
    }

    /// The leader hears at once, and from now on, that this node is about to stop.
    pub fn drain(&self) {
        self.inner.draining.send_replace(true);
    }

    /// Leader: another node is to lead. This one delivers nothing as the leader from here on, whatever becomes of it:
    /// nothing it proposed would be taken either.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), Fatal<TypeConfig>> {
        self.inner.transfer_leader(to).await
    }

    /// From its next beat on the leader knows what this node offers to deliver.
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

    /// Changes when this node is about to stop.
    pub fn watch_draining(&self) -> watch::Receiver<bool> {
        self.inner.draining.subscribe()
    }

    /// Leader: whether all that deliver are about to stop, this node too. False on other nodes.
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

    /// This node has been taken out of the cluster, and sends no beats any more. Whether that is new.
    pub fn mark_removed(&self) -> bool {
        !self.inner.removed.swap(true, Ordering::Relaxed)
    }

    /// Whether this node has been taken out of the cluster, as far as it knows.
    pub fn is_removed(&self) -> bool {
        self.inner.removed.load(Ordering::Relaxed)
    }

    /// Whether this node may start a delivery now: it holds a lease, or leads and is itself up, and the part that delivers
    /// knows the tables that say so, having followed the log up to the index `known`.
    pub fn may_deliver(&self, applied: u64) -> bool {
        if planted!(DeliversWithoutLease) {
            return true;
        }
        let inner = &self.inner;
        let now = inner.clock.instant();
        let leadership = *inner.leadership.borrow();
        if leadership.is_leader {
            // No voter listens to a candidate before `election_max` has passed since it last heard its leader.
            let state = inner.state();
            let (is_holder, granted_at) = state.leases.grant_for(inner.node, inner.incarnation);
            let is_up = state.term == leadership.term && is_holder && granted_at <= applied;
            let resigned = state.leases.has_resigned(leadership.term);
            drop(state);
            // Whom it has named is elected without waiting for that, and so is a voter that is to be the only one.
            let is_replaceable = resigned || inner.is_non_voter();
            let duration = if planted!(LeadsTooLong) { inner.timing.lease } else { inner.timing.election_max };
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

    /// Leader: from now on exactly these incarnations get leases, because the tables at this index say that they are up.
    pub fn grant_to(&self, holders: BTreeMap<NodeId, u64>, granted_at: u64) {
        self.inner.state().leases.grant_to(holders, granted_at);
    }

    /// A node not heard for so long has no lease left.
    pub fn lost_after(&self) -> Duration {
        self.inner.lost_after()
    }

    /// Leader: who was heard when, other than itself; every other member is in it, and each that was one until so lately
    /// that it may have a lease. Empty on other nodes.
    pub fn peer_statuses(&self) -> BTreeMap<NodeId, PeerStatus> {
        let leadership = *self.inner.leadership.borrow();
        if !leadership.is_leader {
            return BTreeMap::new();
        }
        // The table of a term begins with the first look at it: nobody is silent before that.
        self.inner.refresh_leader_state(&leadership, self.inner.clock.instant());
        self.inner.state().liveness.peers.clone()
    }

    /// Leader: whether a member sends heartbeats, but does not receive the log.
    pub fn is_stalled(&self, node: NodeId) -> bool {
        let inner = &self.inner;
        let is_leader = inner.leadership.borrow().is_leader;
        is_leader && inner.state().liveness.is_stalled(node, inner.lost_after(), inner.clock.instant())
    }

    /// The leader, if it has answered this node lately, or is this node. What openraft calls the leader may be one of
    /// long ago that nobody has voted out.
    pub fn reachable_leader(&self) -> Option<NodeId> {
        let inner = &self.inner;
        let leadership = *inner.leadership.borrow();
        if leadership.is_leader {
            // It leads nobody once it has given up.
            return Some(inner.node).filter(|_| inner.state().stepped_down != Some(leadership.term));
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

    /// How far a member's wall clock is ahead of this leader's, if it is further than may be.
    pub fn excessive_skew_ms(&self, node: NodeId) -> Option<i64> {
        let ahead_us = self.inner.state().liveness.peers.get(&node)?.ahead_us?;
        (ahead_us.abs() > self.inner.max_skew_us).then_some(ahead_us / 1000)
    }

    /// Whether this node, if it leads, may stamp its clock into entries.
    pub fn is_clock_trusted(&self) -> bool {
        self.inner.clock_guard.is_trusted()
    }

    /// Until when this node distrusted its clock, at least, because it had jumped.
    pub fn clock_distrusted_until(&self) -> Option<Instant> {
        self.inner.clock_guard.distrusted_until()
    }

    /// Answers a beat.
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
        let (ahead_us, measured_at) = (measured.map(|(ahead_us, _)| ahead_us), measured.map_or(now, |(_, at)| at));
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
        // Heard and granted in one step: who takes a node off the list and then finds it not heard knows that it was
        // granted nothing since.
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

    /// Sends beats, or as leader looks after its own lease and clock, until the node stops.
    pub async fn run(self, mut stopping: watch::Receiver<bool>) {
        let inner = &self.inner;
        let mut changes = inner.leadership.clone();
        let (mut draining, mut is_behind) = (inner.draining.subscribe(), inner.is_behind.subscribe());
        loop {
            let leadership = *changes.borrow_and_update();
            let heartbeat = async {
                match leadership.leader {
                    Some(_) if leadership.is_leader => inner.tick_as_leader(&leadership).await,
                    Some(leader) if !inner.removed.load(Ordering::Relaxed) => inner.send_heartbeat(leader).await,
                    _ => {}
                }
                inner.leaderless.update(self.reachable_leader().is_some());
                inner.clock.sleep(inner.timing.beat).await;
            };
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                () = heartbeat => {}
                // A new leader hears of this node at once.
                changed = changes.changed() => if changed.is_err() { return },
                // And that this one is about to stop, or has caught up. The senders are `inner`'s own.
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

    /// Starts a new table when a new term of leading has begun.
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

    /// The other voters, by what this node has applied.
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

    /// Whether this node is no voter by the newest members it knows of, in force from when they are in its log.
    fn is_non_voter(&self) -> bool {
        let metrics = self.raft.server_metrics();
        let is_voter = metrics.borrow_watched().membership_config.voter_ids().any(|voter| voter == self.node.0);
        !is_voter
    }

    /// `span` after the last time a quorum confirmed this leader.
    fn confirmed_until(&self, span: Duration, now: Instant) -> Instant {
        // Openraft notes a quorum's word only when another node answers. A node that is to be elected without this one has
        // applied, on this node, that there are others.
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
        let (max_level, capacity) = (self.levels.newest(), *self.capacity.borrow());
        let sends_capacity = capacity != Capacity::default() && self.levels.current() >= Level::COMMANDS;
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
        let (sent, sent_us) = (self.clock.instant(), self.clock.now_us());
        let response = channel.call(wire::HEARTBEAT, &message, self.timing.election_min).await;
        let Ok(HeartbeatResponse::Leader { term, clock, lease }) = response else {
            self.state().liveness.measured = None;
            return;
        };
        // Half the round trip on the monotonic clock: the wall clock may have jumped meanwhile.
        let round_trip = self.clock.instant().saturating_duration_since(sent);
        let midpoint_us = sent_us + i64::try_from(round_trip.as_micros() / 2).unwrap_or(0);
        let grant = Duration::from_millis(lease.grant_ms).min(self.timing.lease);
        // A measurement is off by up to half its round trip: one that took too long says nothing.
        let is_precise = round_trip <= Duration::from_micros(self.max_skew_us.unsigned_abs());
        let ahead_us = midpoint_us - clock.wall_us;
        if is_precise {
            if ahead_us.abs() <= self.max_skew_us {
                self.clock_guard.record_verdict(true);
            } else {
                // This clock is wrong, or the leader's.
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
