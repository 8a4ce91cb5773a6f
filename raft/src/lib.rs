//! Consensus: openraft, its log and the peer network, behind one interface, [`Replica`]: propose, read, watch.
//!
//! 1. `log_store` keeps the Raft log, with one fsync for all waiting writes.
//! 2. `state_machine` applies committed entries to the store and publishes their effects.
//! 3. `network` carries all calls between nodes.
//! 4. `proposer` appends commands to the log, `read_index` makes reads linearizable, and `heartbeat` tracks which nodes
//!    are alive.
//! 5. `bootstrap` and `membership` decide which nodes belong to the cluster.
//!
//! This crate knows nothing of schedules or webhooks. The crate that implements [`Prepare`] fills in what a command
//! needs from the leader.

#![cfg_attr(madsim, allow(clippy::useless_conversion, reason = "tokio's instant and std's are one type under madsim"))]

mod bootstrap;
mod clock_guard;
mod cluster_id;
mod cluster_time;
mod compaction;
mod config;
pub mod damage;
mod effects;
mod election_timeout;
mod encoding;
mod error;
#[cfg(test)]
mod formats_tests;
mod heartbeat;
mod identity;
mod latency;
mod leaderless;
mod leadership;
mod leases;
mod legacy;
mod levels;
mod liveness;
mod log_store;
mod membership;
pub mod metrics;
mod network;
pub mod peer_server;
mod probes;
mod proposer;
mod read_index;
mod replica;
pub mod restore;
mod running;
pub mod runtime;
mod self_check;
mod start_check;
mod state_machine;
mod status;
#[cfg(test)]
mod storage_tests;
mod types;

pub use cluster_id::ClusterId;
pub use config::{Limits, ReplicaConfig, SnapshotPolicy, Timing};
pub use effects::{Cursor, EffectEvent, EffectStream};
pub use error::{Damage, MembershipError, ProposeError, ReadError, StartError};
pub use leadership::Leadership;
pub use levels::{Levels, raises};
pub use liveness::PeerStatus;
pub use network::client::Transfer;
#[cfg(madsim)]
pub use network::fake_peer::{is_accepted_as_member, is_accepted_as_peer};
pub use network::wire::{Capacity, RunQuery, RunQueryReply};
pub use probes::ProbeResult;
pub use proposer::{Lane, Prepare, Prepared, RejectedItems};
pub use replica::Replica;
pub use status::{NodeStatus, Role, Status};
