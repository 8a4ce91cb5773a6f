//! Embeds a node of a Campanile cluster in your own service. It needs no other process and no database, and every
//! occurrence of a task fires exactly once and is delivered at least once.
//!
//! ```no_run
#![doc = include_str!("../examples/app.rs")]
//! ```
//!
//! With [`NodeBuilder::peers`], several services form one cluster, which may also include `campanile serve` nodes. The
//! same [`App`] also runs without a node. [`testing`] provides test clusters with a manual clock.
//!
//! Later releases add fields to structs and variants to enums. Build values with their constructors or
//! `..Default::default()`, and end each `match` with a `_` arm.
//!
//! An embedded node leaves the process to its host. It never exits, handles no signals, and installs no allocator,
//! `tracing` subscriber or crypto provider. [`Node::failed`] reports fatal errors.

mod builder;
mod init;
mod node;
pub mod testing;

/// The HTTP API client, for workers and remote clusters.
pub use campanile_client as client;
pub use campanile_client::{App, Context, JobError, Step, StepFailed, Steps, Task, Wait};
/// The data model: tasks, schedules and ids.
pub use campanile_model as model;
pub use campanile_server::{HandlerContext, HandlerError, NodeConfig, NodeError};

// Types used with `NodeBuilder::configure`.
pub use campanile_raft::{SnapshotPolicy, Timing};
pub use campanile_seam::tls::{Tls, TlsError, TlsFiles};
pub use campanile_server::{
    CommandsConfig, DENIED_NETWORKS, Egress, FileToken, FileTokens, Issuer, IssuerConfig, Issuers, Networks, Proxies,
    ReceiverTls, Rules, SignInConfig, Vault, VaultError, VaultKeys, new_token, read_token,
};

pub use builder::{Listen, NodeBuilder, StartError};
pub use node::Node;
