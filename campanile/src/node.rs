//! The host service's handle to a running embedded node.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use campanile_client::Client;
use campanile_server::{HandlerContext, HandlerError, Handlers, NodeError};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A running node. Stop it with [`Node::shutdown`]. Dropping it acts like a killed process: no data is lost, but the
/// other nodes need time to take over its work.
pub struct Node {
    /// Declared first, so that it is dropped before the components end.
    pub(crate) _stopping: Stopping,
    pub(crate) node: campanile_server::Node,
    pub(crate) handlers: Handlers,
    #[cfg(feature = "traces")]
    pub(crate) traces: Option<std::sync::Arc<campanile_exporters::Otlp>>,
    /// Declared last, so that it is dropped after the node. A test cluster's node has none.
    pub(crate) own_threads: Option<campanile_seam::ThreadPool>,
}

/// Says, when it is dropped, that the end of the node's components is no failure.
pub(crate) struct Stopping(pub campanile_seam::Supervisor);

impl Drop for Stopping {
    fn drop(&mut self) {
        self.0.begin_shutdown();
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", &self.node.replica().node_id()).finish_non_exhaustive()
    }
}

impl Node {
    /// Waits until the node accepts writes and the cluster has registered it as up. Fails if the node can never become
    /// ready.
    pub async fn ready(&self) -> Result<(), NodeError> {
        self.node.ready().await
    }

    /// Returns a client that calls this node in process, without a connection. It has the same type as a client of a
    /// remote cluster. It may outlive the node; its calls then fail with an error that says the node has shut down.
    /// A worker that is spawned with it sends its heartbeats from the node's threads, and ends with the node.
    pub fn client(&self) -> Client {
        let client = Client::in_process(self.node.own_router());
        match self.own_threads.as_deref() {
            Some(threads) => client.with_worker_threads(threads.clone()),
            None => client,
        }
    }

    /// Returns the routes of the HTTP API for the host service to serve, optionally under a prefix
    /// (`Router::nest_service`). The service is then responsible for who can reach them, with a `layer` or
    /// `route_layer`, and for limiting their load. With the `console` feature, they include the web console at `/console`.
    pub fn router(&self) -> Router {
        self.node.router()
    }

    /// Registers a handler on the running node, replacing any of the same name. See
    /// [`NodeBuilder::handler`](crate::NodeBuilder::handler).
    pub fn handler<P, T, F, Fut>(&self, name: impl Into<String>, function: F)
    where
        P: DeserializeOwned,
        T: Serialize,
        F: Fn(HandlerContext, P) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, HandlerError>> + Send + 'static,
    {
        self.handlers.register(name, function);
    }

    /// Like [`Self::handler`], for [a durable function](crate::NodeBuilder::durable_handler).
    pub fn durable_handler<P, T, F, Fut>(&self, name: impl Into<String>, changed: &[&str], function: F)
    where
        P: DeserializeOwned,
        T: Serialize,
        F: Fn(HandlerContext, P) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, HandlerError>> + Send + 'static,
    {
        self.handlers.register_with(name, Some(changed), function);
    }

    /// Returns the address that the API listens on, if any, with the port that the system chose.
    pub fn api_address(&self) -> Option<SocketAddr> {
        self.node.api_address()
    }

    /// Waits for a fatal error: a disk failure or a failed component. Then shut the node down or drop it, and start it
    /// again.
    pub async fn failed(&self) -> NodeError {
        self.node.failed().await
    }

    /// Stops taking new work, gives running work up to `drain` to finish, transfers leadership and stops.
    pub async fn shutdown(self, drain: Duration) -> Result<(), NodeError> {
        self.node.shutdown(drain).await?;
        #[cfg(feature = "traces")]
        if let Some(traces) = self.traces {
            drop(tokio::task::spawn_blocking(move || traces.flush()).await);
        }
        Ok(())
    }
}
