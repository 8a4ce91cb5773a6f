//! Appends commands to the log, from any node of the cluster.
//!
//! 1. Proposals wait in [`lanes`], each limited in bytes. On a follower, the [`forwarder`] sends them on to the
//!    leader's lanes.
//! 2. The [`batcher`], a single task, combines the proposals of a lane (of all lanes, if they are few and small),
//!    timestamps and prepares them, and appends them as one entry. Namespaces take turns in a lane, and each keeps its
//!    order there. Several entries may be in flight.
//! 3. A proposal that conflicted with another is prepared again. Otherwise its replies go to the caller.
//!
//! A proposal that may have been appended is never resent: the caller gets an unknown outcome. A proposal that waits
//! too long in its lane is withdrawn, and the caller learns that nothing was appended.

mod batcher;
mod dedup;
mod drafts;
mod forwarder;
mod in_flight;
mod lanes;
mod rejected;
mod write_window;

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use campanile_model::codec;
use campanile_model::{Code, Command, Rejection, Reply, Timestamp};
use campanile_seam::{self as seam, Clock, Supervisor, planted, sometimes};
use campanile_store::View;
use futures::future::join_all;
use tokio::sync::watch;

use crate::clock_guard::ClockGuard;
use crate::config::Limits;
use crate::error::ProposeError;
use crate::identity::Identity;
use crate::leaderless::LeaderlessTimer;
use crate::leadership::Leadership;
use crate::levels::Levels;
use crate::metrics::Metrics;
use crate::network::client::Peers;
use crate::network::wire::{MAX_PROPOSAL_BYTES, ProposeRequest, ProposeResponses};
use crate::state_machine::Raft;
use dedup::Dedup;
use lanes::{Job, Lanes, ProposeResponse};

pub use lanes::Lane;
pub use rejected::RejectedItems;
pub use write_window::MAX_APPLY_WAIT;

/// Fills in what a command needs from the leader: see `campanile_model::command`.
pub trait Prepare: Send + Sync + 'static {
    /// Runs on the leader just before commands are appended, with the entry's time. May insert commands in front, to
    /// settle what is due. `Err` rejects the whole proposal, and nothing is appended for it. Single commands may be
    /// rejected in the result.
    fn prepare(&self, view: &View, time: Timestamp, commands: Vec<Command>) -> Result<Prepared, Rejection>;

    /// Whether preparing this command takes no more than reading a few rows.
    fn is_quick(&self, command: &Command) -> bool;
}

/// Commands ready to be appended.
pub struct Prepared {
    pub commands: Vec<Command>,
    /// The range of `commands` whose replies belong to the proposal's accepted commands.
    pub replies: Range<usize>,
    /// The proposal's rejected commands, which are not in `commands`: the index of each in the proposal, and the
    /// reason.
    pub rejected: Vec<(usize, Rejection)>,
}

/// How long a proposal waits for a leader that accepts it.
const FIND_LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a proposal waits for its outcome, including the time in its lane.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(15);
/// The delay between attempts while the leader is unchanged.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Proposes commands. Clones share the lanes.
#[derive(Clone)]
pub struct Proposer {
    inner: Arc<Inner>,
}

struct Inner {
    /// Proposals that wait for this node's log, while it leads.
    lanes: Arc<Lanes>,
    /// Proposals that wait to be forwarded, while another node leads.
    outgoing: Arc<Lanes>,
    /// Detects duplicates among the proposals forwarded to this node.
    dedup: Mutex<Dedup>,
    leadership: watch::Receiver<Leadership>,
    clock: Clock,
    leaderless: LeaderlessTimer,
    levels: Levels,
    metrics: Arc<Metrics>,
    stopping: watch::Receiver<bool>,
}

impl Inner {
    /// Rejects a command that some member may not support. The level read here has been applied, so the entry that
    /// raised it precedes this command in the log.
    fn check_level(&self, command: &Command) -> Result<(), Rejection> {
        let required = command.since();
        let level = self.levels.current();
        if required <= level {
            return Ok(());
        }
        let message = format!(
            "this needs feature level {required}, but the cluster is at {level}; the level is raised once every \
             member runs a build that supports it"
        );
        Err(Rejection::new(Code::LevelTooLow, message))
    }
}

/// The arguments of [`Proposer::start`].
#[derive(Clone)]
pub struct Deps {
    pub identity: Identity,
    pub raft: Raft,
    pub store: campanile_store::Store,
    pub prepare: Arc<dyn Prepare>,
    pub peers: Peers,
    pub leadership: watch::Receiver<Leadership>,
    pub clock_guard: ClockGuard,
    pub clock: Clock,
    pub leaderless: LeaderlessTimer,
    pub limits: Limits,
    pub levels: Levels,
    pub metrics: Arc<Metrics>,
    pub stopping: watch::Receiver<bool>,
    pub supervisor: Supervisor,
}

impl Proposer {
    /// Starts the batcher and the forwarder. `running` is dropped when the batcher has ended and released the store.
    pub fn start(deps: Deps, running: watch::Sender<()>) -> Self {
        let lanes = Arc::new(Lanes::new(&deps.limits));
        let outgoing = Arc::new(Lanes::new(&deps.limits));
        let Deps { leadership, clock, leaderless, levels, metrics, stopping, supervisor, .. } = deps.clone();
        forwarder::start(outgoing.clone(), &deps);
        let batcher = batcher::run(lanes.clone(), deps);
        supervisor.start("batcher", async move {
            batcher.await;
            drop(running);
        });
        let dedup = Mutex::default();
        let inner = Inner { lanes, outgoing, dedup, leadership, clock, leaderless, levels, metrics, stopping };
        Self { inner: Arc::new(inner) }
    }

    /// Commits commands in one entry and returns one reply for each. Commands above the cluster's feature level are
    /// rejected individually.
    pub async fn propose(&self, lane: Lane, mut commands: Vec<Command>) -> Result<Vec<Reply>, ProposeError> {
        self.inner.metrics.proposals.add(1);
        self.wait_until_served().await?;
        let rejected = RejectedItems::extract(&mut commands, |command| self.inner.check_level(command))?;
        Ok(rejected.merge(self.propose_supported(lane, commands).await?))
    }

    /// Waits until a leader has raised the level to one that this build serves. A leader of the last release would
    /// append a command that the level, and older members, do not know.
    async fn wait_until_served(&self) -> Result<(), ProposeError> {
        let inner = &self.inner;
        let mut waited = Duration::ZERO;
        while !inner.levels.is_served() {
            if *inner.stopping.borrow() {
                return Err(ProposeError::ShuttingDown);
            }
            if waited >= FIND_LEADER_TIMEOUT {
                return Err(ProposeError::NoLeader);
            }
            inner.clock.sleep(RETRY_DELAY).await;
            waited += RETRY_DELAY;
        }
        Ok(())
    }

    async fn propose_supported(&self, lane: Lane, commands: Vec<Command>) -> Result<Vec<Reply>, ProposeError> {
        let inner = &self.inner;
        let bytes = encoded_bytes(&commands)?;
        let commands: Arc<[Command]> = commands.into();
        let mut leadership = inner.leadership.clone();
        let mut stopping = inner.stopping.clone();
        let deadline = inner.clock.instant() + FIND_LEADER_TIMEOUT;
        loop {
            if *stopping.borrow_and_update() {
                return Err(ProposeError::ShuttingDown);
            }
            // Only clients' writes fail fast, because they would pile up. The nodes' own proposals wait the full
            // timeout.
            if lane == Lane::Api && inner.leaderless.is_expired() {
                return Err(ProposeError::NoLeader);
            }
            let now = *leadership.borrow_and_update();
            let response = match now.leader {
                None => ProposeResponse::NotLeader,
                Some(_) if now.is_leader => self.propose_locally(lane, commands.clone(), bytes).await,
                Some(_) => {
                    let response = enqueue_and_wait(&inner.outgoing, lane, commands.clone(), bytes).await;
                    response.unwrap_or_else(|| overloaded(&inner.outgoing, lane))
                }
            };
            // Without an outcome nothing was appended, so it is safe to retry with the same or another leader.
            if let Some(outcome) = self.outcome(response) {
                return outcome;
            }
            if inner.clock.instant() >= deadline {
                return Err(ProposeError::NoLeader);
            }
            tokio::select! {
                biased;
                _ = stopping.changed() => {}
                changed = leadership.changed() => if changed.is_err() { return Err(ProposeError::ShuttingDown) },
                () = inner.clock.sleep(RETRY_DELAY) => {}
            }
        }
    }

    /// Like [`Self::propose`], for a decision that this node made as the leader: fails at once if it no longer leads.
    /// Such a decision must not reach the log seconds later, or through another leader, which makes its own.
    pub async fn propose_as_leader(&self, lane: Lane, commands: Vec<Command>) -> Result<Vec<Reply>, ProposeError> {
        self.inner.metrics.proposals.add(1);
        let bytes = encoded_bytes(&commands)?;
        let response = self.propose_locally(lane, commands.into(), bytes).await;
        self.outcome(response).unwrap_or(Err(ProposeError::NoLeader))
    }

    /// Converts a response to the proposal's result. Returns `None` if no leader accepted the proposal.
    fn outcome(&self, response: ProposeResponse) -> Option<Result<Vec<Reply>, ProposeError>> {
        Some(match response {
            ProposeResponse::Replies(replies) => Ok(replies),
            ProposeResponse::Rejected(rejection) => Err(ProposeError::Rejected(rejection)),
            ProposeResponse::OutcomeUnknown => Err(ProposeError::OutcomeUnknown),
            ProposeResponse::ClockSkew => Err(ProposeError::ClockSkew),
            ProposeResponse::Overloaded { retry_after_ms } => {
                self.inner.metrics.proposals_overloaded.add(1);
                Err(ProposeError::Overloaded { retry_after: Duration::from_millis(retry_after_ms) })
            }
            ProposeResponse::NotLeader => return None,
        })
    }

    /// Handles proposals that another node forwarded. They are never forwarded again.
    pub async fn serve(&self, request: ProposeRequest) -> ProposeResponses {
        let ProposeRequest { term, origin, lane, proposals } = request;
        // All proposals are queued, in order, before the first one completes.
        let responses = proposals.into_iter().map(|proposal| {
            self.serve_one(term, origin, proposal.sequence, Lane::from_number(lane), proposal.commands)
        });
        ProposeResponses(join_all(responses).await)
    }

    async fn serve_one(
        &self,
        term: u64,
        origin: u64,
        sequence: u64,
        lane: Option<Lane>,
        commands: Vec<Command>,
    ) -> ProposeResponse {
        let Some(lane) = lane else {
            return ProposeResponse::Rejected(Rejection::new(Code::Internal, "proposal in an unknown lane"));
        };
        let now = *self.inner.leadership.borrow();
        if term < now.term {
            // The proposal's term is over, so no copy of it can be accepted any more.
            return ProposeResponse::NotLeader;
        }
        let is_first = {
            let mut dedup = self.inner.dedup.lock().unwrap_or_else(PoisonError::into_inner);
            dedup.insert(term, origin, sequence)
        };
        if !is_first && !planted!(ProposalAppliedTwice) {
            // A duplicate. The sender uses the response to the first copy.
            sometimes!(ProposalArrivedTwice);
            return ProposeResponse::OutcomeUnknown;
        }
        if !now.is_leader || now.term != term {
            return ProposeResponse::NotLeader;
        }
        match encoded_bytes(&commands) {
            Ok(bytes) => self.propose_locally(lane, commands.into(), bytes).await,
            Err(ProposeError::Rejected(rejection)) => ProposeResponse::Rejected(rejection),
            Err(_) => ProposeResponse::NotLeader,
        }
    }

    async fn propose_locally(&self, lane: Lane, commands: Arc<[Command]>, bytes: usize) -> ProposeResponse {
        if !self.inner.leadership.borrow().is_leader {
            return ProposeResponse::NotLeader;
        }
        let response = enqueue_and_wait(&self.inner.lanes, lane, commands, bytes).await;
        response.unwrap_or_else(|| {
            // The proposal timed out in its lane: this leader is not ready, or cannot commit.
            let ready = self.inner.leadership.borrow().ready;
            if ready { overloaded(&self.inner.lanes, lane) } else { ProposeResponse::NotLeader }
        })
    }
}

/// Queues a proposal, for this node's log or for forwarding, and waits for its response. Returns `None` if it timed out
/// in the queue and was withdrawn.
async fn enqueue_and_wait(
    lanes: &Lanes,
    lane: Lane,
    commands: Arc<[Command]>,
    bytes: usize,
) -> Option<ProposeResponse> {
    let Some(reservation) = lanes.reserve(lane, &commands, bytes) else { return Some(overloaded(lanes, lane)) };
    let (job, mut handle) = Job::new(lane, commands, bytes, reservation);
    let arrival = lanes.push(job);
    // Other work that is ready on this thread may propose too, and then shares the entry.
    tokio::task::yield_now().await;
    drop(arrival);
    let response = match seam::timeout(lane.queue_timeout(), &mut handle.response).await {
        // A withdrawn proposal is never appended.
        None if handle.withdraw() => return None,
        None => seam::timeout(OUTCOME_TIMEOUT - lane.queue_timeout(), handle.response).await,
        response => response,
    };
    Some(response.and_then(Result::ok).unwrap_or(ProposeResponse::OutcomeUnknown))
}

fn overloaded(lanes: &Lanes, lane: Lane) -> ProposeResponse {
    let waiting = lanes.entries_in_flight(lane) as u64;
    ProposeResponse::Overloaded { retry_after_ms: 50 + 10 * waiting }
}

/// Returns the size of commands in the log, or an error if it exceeds the limit of a proposal.
fn encoded_bytes(commands: &[Command]) -> Result<usize, ProposeError> {
    let bytes = codec::encoded_len(commands);
    if bytes > MAX_PROPOSAL_BYTES {
        let message = format!("the proposal has {bytes} bytes; the limit is {MAX_PROPOSAL_BYTES}");
        return Err(ProposeError::Rejected(Rejection::new(Code::LimitExceeded, message)));
    }
    Ok(bytes)
}
