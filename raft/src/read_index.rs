//! Linearizable reads: a barrier after which this node's state holds every write that was acknowledged before it.
//!
//! The leader confirms with a quorum that it still leads, and returns the index to wait for. It uses no lease, because
//! leases trust clocks. All reads that arrive before a confirmation starts share it. A follower asks the leader, then
//! waits until it has applied that index itself.

use std::sync::Arc;
use std::time::Duration;

use campanile_model::NodeId;
use campanile_seam::{self as seam, Clock, Supervisor, knob, planted};
use openraft::{LinearizerOption, ReadPolicy};
use tokio::sync::{mpsc, oneshot, watch};

use crate::encoding::StoredLogId;
use crate::error::ReadError;
use crate::leaderless::LeaderlessTimer;
use crate::leadership::{Leadership, address_of};
use crate::levels::Levels;
use crate::metrics::Metrics;
use crate::network::client::{Peers, Traffic};
use crate::network::wire::{self, ReadIndexResponse};
use crate::state_machine::{Position, Raft};

/// How long a read waits for a leader to confirm it, unless the node has been leaderless for long.
const FIND_LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long one confirmation may take.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a confirmed read waits for this node to apply.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The maximum number of reads that wait for the next confirmation.
const MAX_WAITING: usize = 65_536;

type Round = Result<StoredLogId, ReadError>;

/// The read barrier. Clones share its confirmation rounds.
#[derive(Clone)]
pub struct Reads {
    inner: Arc<Deps>,
    waiting: mpsc::Sender<oneshot::Sender<Round>>,
}

/// The arguments of [`Reads::start`].
pub struct Deps {
    pub raft: Raft,
    pub peers: Peers,
    pub leadership: watch::Receiver<Leadership>,
    pub position: watch::Receiver<Position>,
    pub levels: Levels,
    pub clock: Clock,
    pub leaderless: LeaderlessTimer,
    pub metrics: Arc<Metrics>,
    pub stopping: watch::Receiver<bool>,
}

impl Reads {
    pub fn start(deps: Deps, supervisor: &Supervisor) -> Self {
        let inner = Arc::new(deps);
        let (waiting, queue) = mpsc::channel(knob!(ReadsWaiting, MAX_WAITING));
        supervisor.start("read-index", run_rounds(inner.clone(), queue));
        Self { inner, waiting }
    }

    /// Waits until this node's state is current, and at a level that this build serves.
    pub async fn barrier(&self) -> Result<(), ReadError> {
        let at = self.round().await?;
        let mut position = self.inner.position.clone();
        let applied = position.wait_for(|position| position.index() >= at.index && self.inner.levels.is_served());
        match seam::timeout(APPLY_TIMEOUT, applied).await {
            Some(Ok(_)) => {
                self.inner.metrics.reads.add(1);
                Ok(())
            }
            Some(Err(_)) => Err(ReadError::ShuttingDown),
            None => Err(ReadError::CatchingUp),
        }
    }

    /// Waits up to `timeout` until this node has applied `index`. Returns whether it has.
    pub async fn wait_applied(&self, index: u64, timeout: Duration) -> bool {
        let mut position = self.inner.position.clone();
        let applied = position.wait_for(|position| position.applied.is_some() && position.index() >= index);
        matches!(seam::timeout(timeout, applied).await, Some(Ok(_)))
    }

    pub fn applied_index(&self) -> u64 {
        self.inner.position.borrow().index()
    }

    /// Handles a follower's request. Only a leader confirms; the request is never forwarded.
    pub async fn serve(&self) -> ReadIndexResponse {
        if !self.inner.leadership.borrow().is_leader {
            return ReadIndexResponse::NotLeader;
        }
        match seam::timeout(ROUND_TIMEOUT, self.round()).await {
            Some(Ok(at)) => ReadIndexResponse::At(at),
            Some(Err(ReadError::TimedOut)) | None => ReadIndexResponse::TimedOut,
            Some(Err(_)) => ReadIndexResponse::NotLeader,
        }
    }

    async fn round(&self) -> Round {
        let (sender, receiver) = oneshot::channel();
        self.waiting.send(sender).await.map_err(|_| ReadError::ShuttingDown)?;
        receiver.await.unwrap_or(Err(ReadError::ShuttingDown))
    }
}

/// Runs one confirmation after another, each for all reads that are waiting when it starts.
async fn run_rounds(inner: Arc<Deps>, mut queue: mpsc::Receiver<oneshot::Sender<Round>>) {
    let mut stopping = inner.stopping.clone();
    loop {
        let first = tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => return,
            first = queue.recv() => first,
        };
        let Some(first) = first else { return };
        let mut waiting = vec![first];
        while let Ok(next) = queue.try_recv() {
            waiting.push(next);
        }
        inner.metrics.read_rounds.add(1);
        let round = tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => Err(ReadError::ShuttingDown),
            round = inner.confirm() => round,
            () = inner.leaderless.expired() => Err(ReadError::NoLeader),
        };
        for sender in waiting {
            // The reader may have been cancelled.
            drop(sender.send(round.clone()));
        }
    }
}

impl Deps {
    async fn confirm(&self) -> Round {
        let deadline = self.clock.instant() + FIND_LEADER_TIMEOUT;
        let mut leadership = self.leadership.clone();
        loop {
            let now = *leadership.borrow_and_update();
            let confirmed = match now.leader {
                Some(_) if now.is_leader => self.confirm_locally().await,
                Some(leader) => self.ask_leader(leader).await,
                None => None,
            };
            if let Some(at) = confirmed {
                return Ok(at);
            }
            if self.clock.instant() >= deadline {
                return Err(if now.leader.is_some() { ReadError::TimedOut } else { ReadError::NoLeader });
            }
            // Retrying is harmless: a read changes nothing.
            tokio::select! {
                biased;
                changed = leadership.changed() => if changed.is_err() { return Err(ReadError::ShuttingDown) },
                () = self.clock.sleep(RETRY_DELAY) => {}
            }
        }
    }

    async fn confirm_locally(&self) -> Option<StoredLogId> {
        if planted!(ReadWithoutQuorum) {
            return self.position.borrow().applied.map(Into::into);
        }
        let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(ROUND_TIMEOUT);
        let linearizer = seam::timeout(ROUND_TIMEOUT, self.raft.get_read_linearizer(option)).await?.ok()?;
        Some((*linearizer.read_log_id().log_id()).into())
    }

    async fn ask_leader(&self, leader: NodeId) -> Option<StoredLogId> {
        let address = address_of(&self.raft, leader)?;
        let channel = self.peers.channel(leader, &address, Traffic::Control);
        match channel.call_empty(wire::READ_INDEX, ROUND_TIMEOUT).await {
            Ok(ReadIndexResponse::At(at)) => Some(at),
            Ok(ReadIndexResponse::NotLeader | ReadIndexResponse::TimedOut) | Err(_) => None,
        }
    }
}
