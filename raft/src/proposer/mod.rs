//! Takes commands from anywhere in the cluster into the log.
//!
//! 1. Proposals wait in [`lanes`], each with bounded bytes. On another node than the leader the [`forwarder`] takes them
//!    from there to the leader's.
//! 2. The [`batcher`], one task, puts proposals of a lane together (of all lanes, where they are few and small), stamps the
//!    time, has them prepared and appends them as one entry. Namespaces take turns in a lane; the order of what one
//!    proposes there is kept. Several entries are in flight.
//! 3. A proposal that conflicted with another is prepared again. Otherwise its replies are the answer.
//!
//! What may have been appended is never sent again from here: the caller is told that the outcome is unknown. What has
//! waited in its lane for too long is withdrawn, and the caller is told that nothing was appended.

mod batcher;
mod dedup;
mod forwarder;
mod lanes;
mod rejected;

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use campanile_model::codec;
use campanile_model::{Code, Command, Rejection, Reply, Timestamp};
use campanile_seam::{self as seam, Clock, Supervisor, planted, sometimes};
use campanile_store::View;
use futures::future::join_all;
use tokio::sync::{oneshot, watch};

use crate::clock_guard::ClockGuard;
use crate::config::Limits;
use crate::error::ProposeError;
use crate::leaderless::LeaderlessTimer;
use crate::leadership::Leadership;
use crate::levels::Levels;
use crate::metrics::Metrics;
use crate::network::client::Peers;
use crate::network::wire::{MAX_PROPOSAL_BYTES, ProposeRequest, ProposeResponses};
use crate::state_machine::Raft;
use dedup::Dedup;
use lanes::{Answer, Job, Lanes};

pub use lanes::Lane;
pub use rejected::RejectedItems;

/// Fills in what a command needs from the leader: see `campanile_model::command`.
pub trait Prepare: Send + Sync + 'static {
    /// Runs on the leader just before commands are appended, at the entry's time. May put commands in front (settling
    /// what is due). `Err` answers the proposal, and nothing is appended for it; of several commands each may be refused
    /// alone.
    fn prepare(&self, view: &View, time: Timestamp, commands: Vec<Command>) -> Result<Prepared, Rejection>;
}

/// Commands ready to be appended.
pub struct Prepared {
    pub commands: Vec<Command>,
    /// Which of the replies to `commands` answer the proposal, but for what was refused of it.
    pub replies: Range<usize>,
    /// What of the proposal is not among `commands`, by its place in it, and why not.
    pub rejected: Vec<(usize, Rejection)>,
}

/// How long a proposal looks for a leader that takes it.
const FIND_LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a proposal waits for its outcome, in its lane included.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(15);
/// Between two tries while nothing has changed.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Proposes commands. Clones share the lanes.
#[derive(Clone)]
pub struct Proposer {
    inner: Arc<Inner>,
}

struct Inner {
    /// What waits for the log of this node, while it leads.
    lanes: Arc<Lanes>,
    /// What waits for another node, while that leads.
    outgoing: Arc<Lanes>,
    /// What was forwarded to this node.
    dedup: Mutex<Dedup>,
    leadership: watch::Receiver<Leadership>,
    clock: Clock,
    leaderless: LeaderlessTimer,
    levels: Levels,
    metrics: Arc<Metrics>,
    stopping: watch::Receiver<bool>,
    /// Nothing is sent: its end ends the batcher of a node that is dropped. Before the thread, which is waited for.
    _stop_on_drop: oneshot::Sender<()>,
    /// The batcher's. It may be the last to hold the store, and must not close that while the process exits.
    _thread: seam::Dedicated,
}

impl Inner {
    /// Refuses a command that a member may not know. The level is never behind an entry that raised it and is in front of
    /// this one.
    fn check_level(&self, command: &Command) -> Result<(), Rejection> {
        let (required, level) = (command.since(), self.levels.current());
        if required <= level {
            return Ok(());
        }
        let message = format!(
            "this needs feature level {required}, the cluster is at {level}: it is raised when every member runs a build \
             that knows it"
        );
        Err(Rejection::new(Code::LevelTooLow, message))
    }
}

/// What a proposer is made of.
#[derive(Clone)]
pub struct Deps {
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
    /// Starts the batcher and the forwarder. `running` is dropped when the batcher has ended and let go of the store.
    pub fn start(deps: Deps, running: watch::Sender<()>) -> std::io::Result<Self> {
        let lanes = Arc::new(Lanes::new(&deps.limits));
        let outgoing = Arc::new(Lanes::new(&deps.limits));
        let Deps { leadership, clock, leaderless, levels, metrics, stopping, supervisor, .. } = deps.clone();
        forwarder::start(outgoing.clone(), &deps);
        let batcher = supervisor.watch("the batcher", batcher::run(lanes.clone(), deps));
        let (stop_on_drop, dropped) = oneshot::channel();
        let thread = seam::spawn_dedicated("campanile-propose", async move {
            tokio::select! {
                biased;
                _ = dropped => {}
                () = batcher => {}
            }
            drop(running);
        })?;
        let inner = Inner {
            lanes,
            outgoing,
            dedup: Mutex::default(),
            leadership,
            clock,
            leaderless,
            levels,
            metrics,
            stopping,
            _stop_on_drop: stop_on_drop,
            _thread: thread,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Commits commands in one entry and answers one reply for each. Those that a member may not know are refused, and
    /// the others go on.
    pub async fn propose(&self, lane: Lane, mut commands: Vec<Command>) -> Result<Vec<Reply>, ProposeError> {
        self.inner.metrics.proposals.add(1);
        let rejected = RejectedItems::extract(&mut commands, |command| self.inner.check_level(command))?;
        Ok(rejected.merge(self.propose_supported(lane, commands).await?))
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
            // Only clients ask too often for that: what nodes propose waits as long as it may.
            if lane == Lane::Api && inner.leaderless.is_expired() {
                return Err(ProposeError::NoLeader);
            }
            let now = *leadership.borrow_and_update();
            let response = match now.leader {
                None => Answer::NotLeader,
                Some(_) if now.is_leader => self.propose_locally(lane, commands.clone(), bytes).await,
                Some(_) => {
                    let response = enqueue_and_wait(&inner.outgoing, lane, commands.clone(), bytes).await;
                    response.unwrap_or_else(|| overloaded(&inner.outgoing, lane))
                }
            };
            // Nothing was appended if there is no outcome: another leader, or the same a little later, may take it.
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

    /// As [`Self::propose`], for what this node decided as the leader: it is refused at once if it leads no more. A
    /// decision is not to reach the log seconds later, or by way of another leader, who makes its own.
    pub async fn propose_as_leader(&self, lane: Lane, commands: Vec<Command>) -> Result<Vec<Reply>, ProposeError> {
        self.inner.metrics.proposals.add(1);
        let bytes = encoded_bytes(&commands)?;
        let response = self.propose_locally(lane, commands.into(), bytes).await;
        self.outcome(response).unwrap_or(Err(ProposeError::NoLeader))
    }

    /// What an answer says of the proposal; nothing if it was not taken.
    fn outcome(&self, response: Answer) -> Option<Result<Vec<Reply>, ProposeError>> {
        Some(match response {
            Answer::Replies(replies) => Ok(replies),
            Answer::Rejected(rejection) => Err(ProposeError::Rejected(rejection)),
            Answer::OutcomeUnknown => Err(ProposeError::OutcomeUnknown),
            Answer::ClockSkew => Err(ProposeError::ClockSkew),
            Answer::Overloaded { retry_after_ms } => {
                self.inner.metrics.proposals_overloaded.add(1);
                Err(ProposeError::Overloaded { retry_after: Duration::from_millis(retry_after_ms) })
            }
            Answer::NotLeader => return None,
        })
    }

    /// Answers proposals that another node forwarded. They are not forwarded again.
    pub async fn serve(&self, request: ProposeRequest) -> ProposeResponses {
        let ProposeRequest { term, origin, lane, proposals } = request;
        // All are in their lane, in their order, before the first is answered.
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
    ) -> Answer {
        let Some(lane) = lane else {
            return Answer::Rejected(Rejection::new(Code::Internal, "proposal in an unknown lane"));
        };
        let now = *self.inner.leadership.borrow();
        if term < now.term {
            // Too late for its leader, whenever it comes: it will never be taken.
            return Answer::NotLeader;
        }
        let is_first = {
            let mut dedup = self.inner.dedup.lock().unwrap_or_else(PoisonError::into_inner);
            dedup.insert(term, origin, sequence)
        };
        if !is_first && !planted!(ProposalAppliedTwice) {
            // It has been answered before; nobody waits for this answer.
            sometimes!(ProposalArrivedTwice);
            return Answer::OutcomeUnknown;
        }
        if !now.is_leader || now.term != term {
            return Answer::NotLeader;
        }
        match encoded_bytes(&commands) {
            Ok(bytes) => self.propose_locally(lane, commands.into(), bytes).await,
            Err(ProposeError::Rejected(rejection)) => Answer::Rejected(rejection),
            Err(_) => Answer::NotLeader,
        }
    }

    async fn propose_locally(&self, lane: Lane, commands: Arc<[Command]>, bytes: usize) -> Answer {
        if !self.inner.leadership.borrow().is_leader {
            return Answer::NotLeader;
        }
        let response = enqueue_and_wait(&self.inner.lanes, lane, commands, bytes).await;
        response.unwrap_or_else(|| {
            // It was not taken: this leader is not ready, or can commit nothing.
            let ready = self.inner.leadership.borrow().ready;
            if ready { overloaded(&self.inner.lanes, lane) } else { Answer::NotLeader }
        })
    }
}

/// Puts a proposal where it waits, for this node's log or for another node, until it is answered. `None` if it was not
/// taken from there in time, and never will be.
async fn enqueue_and_wait(lanes: &Lanes, lane: Lane, commands: Arc<[Command]>, bytes: usize) -> Option<Answer> {
    let Some(reservation) = lanes.reserve(lane, &commands, bytes) else { return Some(overloaded(lanes, lane)) };
    let (job, mut handle) = Job::new(lane, commands, bytes, reservation);
    lanes.push(job);
    let response = match seam::timeout(lane.queue_timeout(), &mut handle.response).await {
        // What is withdrawn was never appended.
        None if handle.withdraw() => return None,
        None => seam::timeout(OUTCOME_TIMEOUT - lane.queue_timeout(), handle.response).await,
        response => response,
    };
    Some(response.and_then(Result::ok).unwrap_or(Answer::OutcomeUnknown))
}

fn overloaded(lanes: &Lanes, lane: Lane) -> Answer {
    let waiting = lanes.entries_in_flight(lane) as u64;
    Answer::Overloaded { retry_after_ms: 50 + 10 * waiting }
}

/// How many bytes commands take in the log; an error if that is more than an entry may have.
fn encoded_bytes(commands: &[Command]) -> Result<usize, ProposeError> {
    let bytes = codec::encoded_len(commands);
    if bytes > MAX_PROPOSAL_BYTES {
        let message = format!("{bytes} bytes in one proposal, more than {MAX_PROPOSAL_BYTES}");
        return Err(ProposeError::Rejected(Rejection::new(Code::LimitExceeded, message)));
    }
    Ok(bytes)
}
