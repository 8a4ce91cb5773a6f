//! A node of a Campanile cluster inside your own service: no other process, no database, and every task rings exactly
//! once.
//!
//! ```no_run
//! use campanile::client::Condition;
//! use campanile::model::{HandlerTarget, Json, Schedule, Target, TaskSpec};
//! use campanile::{HandlerContext, HandlerError, Node};
//!
//! async fn send_report(context: HandlerContext, to: String) -> Result<(), HandlerError> {
//!     println!("the report of {} for {to}", context.scheduled_at);
//!     Ok(())
//! }
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let node = Node::builder().data("/var/lib/my-service/schedule").handler("send-report", send_report).start().await?;
//! node.ready().await?;
//!
//! let target = Target::Handler(HandlerTarget::new("send-report"));
//! let mut spec = TaskSpec::new(vec![Schedule::Every("15m".parse()?)], target);
//! spec.payload = Some(Json::from_value(&"ann@example.org".into()));
//! node.client().put_task("report", &spec, Condition::None).await?;
//! # Ok(())
//! # }
//! ```
//!
//! With [`NodeBuilder::peers`] several services, or nodes of `campanile serve` among them, are one cluster: a task's run
//! is done by one of those that have its handler. [`testing`] has clusters for tests, whose time you set.
//!
//! Later releases add fields to structs and variants to enums. Build values with their constructors or
//! `..Default::default()`, and end each `match` with a `_` arm.
//!
//! A node inside a service is its guest: it never ends the process, handles no signals, and sets no allocator, no
//! subscriber for `tracing` and no provider for cryptography. What is fatal to it is the value of [`Node::failed`].

mod builder;
mod node;
pub mod testing;

/// The client of the HTTP API, for workers and for clusters elsewhere.
pub use campanile_client as client;
/// The vocabulary: tasks, schedules, ids.
pub use campanile_model as model;
pub use campanile_server::{HandlerContext, HandlerError, NodeConfig, NodeError};

// What `NodeBuilder::configure` may need.
pub use campanile_raft::{SnapshotPolicy, Timing};
pub use campanile_seam::tls::{Tls, TlsError, TlsFiles};
pub use campanile_server::{
    CommandsConfig, DENIED_NETWORKS, Egress, FileToken, FileTokens, Issuer, IssuerConfig, Issuers, Networks, Proxies,
    ReceiverTls, Rules, Vault, VaultError, VaultKeys, new_token, read_token,
};

pub use builder::{Listen, NodeBuilder, StartError};
pub use node::Node;
