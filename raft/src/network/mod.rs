//! The network between nodes: HTTP/2 on the peer port, with bodies encoded by the codec.
//!
//! 1. [`wire`] defines the messages, and the headers of every call: feature levels, partition, cluster, sender and
//!    recipient. A call with mismatched headers is refused with a reason, and never decoded.
//! 2. [`channel`] is a connection to one peer, reopened with backoff, with a timeout on every call.
//! 3. [`stream`] frames long-lived bodies: log replication and snapshots.
//! 4. [`client`] makes openraft's calls, [`empty_appends`] sends Raft heartbeats, and [`server`] handles incoming
//!    calls.
//! 5. `connections` keeps idle clients from locking nodes out.

pub mod channel;
pub mod client;
pub mod commit_notices;
pub mod empty_appends;
#[cfg(madsim)]
pub mod fake_peer;
#[cfg(all(test, not(madsim)))]
pub mod mock_follower;
pub mod snapshot;
pub mod stream;
pub mod wire;
