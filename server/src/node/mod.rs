//! An embeddable node. Given a disk and a clock, it replicates the log, serves the API, delivers webhooks, and
//! schedules while it is the leader. It has no global state, so one process may run many nodes.

pub(crate) mod bind_check;
mod config;
mod disk;
mod fd_budget;
mod gauges;
#[cfg(not(madsim))]
pub mod keys;
mod problems;
mod reload;
mod scrub;
mod shutdown;
mod start;
mod warnings;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use axum::Router;
use campanile_raft::{Replica, StartError};
use campanile_seam::{self as seam, Failure};
use tokio::sync::oneshot;

use crate::auth::Auth;
use crate::drain::Drainer;
use crate::executor::output::Logs;
use crate::run_feed::RunEvents;
use crate::service::claims::waiters::Waiters;
use crate::service::is_registered;
use crate::telemetry::metrics::Metrics;
use crate::transport::listener::LocalRouter;
pub use config::NodeConfig;

/// How often a starting node checks whether it can accept writes.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error("cannot listen on {address}: {source}")]
    Listen { address: String, source: std::io::Error },
    #[error("the node's labels cannot be used: {0}")]
    Labels(String),
    #[error("cannot start threads: {0}")]
    Threads(std::io::Error),
    #[error(transparent)]
    Start(#[from] StartError),
    /// The node must stop, because its disk or one of its components failed.
    #[error(transparent)]
    Failed(#[from] Failure),
    #[error("this node was permanently removed from the cluster; start a new node with a new id")]
    Removed,
}

/// A running node. [`Node::shutdown`] drains and stops it; dropping it ends it as if its process had been killed.
pub struct Node {
    replica: Replica,
    api: Option<SocketAddr>,
    access: Auth,
    metrics: Arc<Metrics>,
    local_router: LocalRouter,
    /// The drain signals. The executor and the dispatcher drain first, then the API.
    drain_dispatcher: Drainer,
    drain_executor: Drainer,
    drain_api: Drainer,
    draining: Arc<AtomicBool>,
    waiters: Waiters,
    events: RunEvents,
    logs: Logs,
    settings: reload::Reloadable,
    dispatcher_ended: oneshot::Receiver<()>,
    executor_ended: oneshot::Receiver<()>,
    server_ended: Option<oneshot::Receiver<()>>,
    /// Declared last, so that it is dropped after the rest of the node.
    _threads: start::Pools,
}

impl Node {
    /// Returns the address that the API listens on, if any, with the port that the system chose.
    pub fn api_address(&self) -> Option<SocketAddr> {
        self.api
    }

    /// Returns the HTTP API as an in-process router. It may outlive the node, and then responds that the node has shut
    /// down.
    pub fn router(&self) -> Router {
        self.local_router.router()
    }

    /// Like [`Node::router`], but without authentication, for the program that embeds the node.
    pub fn own_router(&self) -> Router {
        self.local_router.own_router()
    }

    /// Waits until the node can accept writes and is registered in the cluster. Fails if the node fails, has been
    /// removed, or has lost its data.
    pub async fn ready(&self) -> Result<(), NodeError> {
        let mut leadership = self.replica.leadership();
        let ready = async {
            while leadership.borrow_and_update().leader.is_none()
                || self.replica.read_barrier().await.is_err()
                || !is_registered(&self.replica)
            {
                if self.replica.is_removed() {
                    return Err(NodeError::Removed);
                }
                if let Some(reason) = self.replica.exclusion() {
                    return Err(Failure::Fatal(reason.to_owned()).into());
                }
                let _ = seam::timeout(READY_POLL_INTERVAL, leadership.changed()).await;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            failure = self.failed() => Err(failure),
            ready = ready => ready,
        }
    }

    /// Takes over `delivery_weight`, `labels`, `commands`, `load_check` and the slots from a configuration, and ignores
    /// the rest. Running commands are not affected.
    pub fn reload(&self, config: &NodeConfig) -> Result<(), NodeError> {
        crate::definition::check_node_labels(&config.labels).map_err(|why| NodeError::Labels(why.message))?;
        self.settings.set(config);
        Ok(())
    }

    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Waits until the node fails, and returns the reason.
    pub async fn failed(&self) -> NodeError {
        self.replica.failed().await.into()
    }
}
