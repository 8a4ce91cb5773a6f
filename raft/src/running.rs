//! The components of a running replica, shared with the handlers of peer calls.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use campanile_model::RunId;
use campanile_store::Store;
use futures::future::BoxFuture;
use tokio::sync::Semaphore;

use crate::bootstrap::Bootstrap;
use crate::cluster_id::ClusterId;
use crate::heartbeat::Heartbeats;
use crate::identity::Identity;
use crate::log_store::LogStore;
use crate::membership::Members;
use crate::metrics::Metrics;
use crate::network::client::Peers;
use crate::network::wire::{RunQuery, RunQueryReply};
use crate::probes::Probes;
use crate::proposer::Proposer;
use crate::read_index::Reads;
use crate::self_check::SelfCheck;
use crate::state_machine::Raft;
use campanile_seam::{Clock, Supervisor};

/// Answers a query about a run on this node, or returns the reason why it cannot.
pub type RunQueryHandler =
    Box<dyn Fn(RunId, RunQuery) -> BoxFuture<'static, Result<RunQueryReply, String>> + Send + Sync>;

/// Ends the waiting claims that a worker has made with an id.
pub type EndClaimHandler = Box<dyn Fn(&campanile_model::WorkerName, &str) + Send + Sync>;

pub struct Components {
    pub identity: Identity,
    pub log: LogStore,
    pub store: Store,
    pub raft: Raft,
    pub proposer: Proposer,
    pub reads: Reads,
    pub heartbeats: Heartbeats,
    pub members: Members,
    pub bootstrap: Bootstrap,
    pub self_check: SelfCheck,
    pub probes: Arc<Probes>,
    /// The other cluster that has last called this node, and when.
    pub foreign_caller: tokio::sync::watch::Sender<Option<(ClusterId, Instant)>>,
    pub clock: Clock,
    /// See [`crate::ReplicaConfig::auth_enabled`].
    pub auth_enabled: bool,
    /// A connection is pinged after being idle for this long.
    pub keep_alive: Duration,
    pub peers: Peers,
    pub metrics: Arc<Metrics>,
    pub supervisor: Supervisor,
    /// Held while a snapshot is being received.
    pub receiving: Semaphore,
    /// Run queries are refused until this is set.
    pub run_query_handler: OnceLock<RunQueryHandler>,
    pub end_claim_handler: OnceLock<EndClaimHandler>,
    /// What this node reports about its load.
    pub load: tokio::sync::watch::Sender<campanile_model::api::NodeLoad>,
}
