//! A node that runs, as the service that embeds it sees it.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use campanile_client::Client;
use campanile_server::{HandlerContext, HandlerError, Handlers, NodeError};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A running node. End it with [`Node::shutdown`]; dropped, it ends as if its process had been killed, which costs nothing
/// but time: others go on where it was.
pub struct Node {
    pub(crate) node: campanile_server::Node,
    pub(crate) handlers: Handlers,
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", &self.node.replica().node_id()).finish_non_exhaustive()
    }
}

impl Node {
    /// Waits until the node can take writes and the cluster counts on it. Fails if that will never be.
    pub async fn ready(&self) -> Result<(), NodeError> {
        self.node.ready().await
    }

    /// A client that asks this node, without a connection. It is the same as for clusters elsewhere, and outlives the node:
    /// then it is told that the node has shut down.
    pub fn client(&self) -> Client {
        Client::in_process(self.node.own_router())
    }

    /// All routes of the HTTP API, to be served by this service, under a prefix too (`Router::nest`). Who may ask, and how much,
    /// is then the service's business.
    pub fn router(&self) -> Router {
        self.node.router()
    }

    /// Registers a function while the node runs; see [`NodeBuilder::handler`](crate::NodeBuilder::handler). One of the
    /// same name is replaced.
    pub fn handler<P, T, F, Fut>(&self, name: impl Into<String>, function: F)
    where
        P: DeserializeOwned,
        T: Serialize,
        F: Fn(HandlerContext, P) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, HandlerError>> + Send + 'static,
    {
        self.handlers.register(name, function);
    }

    /// Where it listens, if it was told to: with the port that the system chose.
    pub fn api_address(&self) -> Option<SocketAddr> {
        self.node.api_address()
    }

    /// Ends when the node cannot go on: its disk has failed, or a part of it did. Shut it down then, or drop it, and start it
    /// again.
    pub async fn failed(&self) -> NodeError {
        self.node.failed().await
    }

    /// Takes nothing more, gives what it has so long to end, hands leadership over and stops.
    pub async fn shutdown(self, drain: Duration) -> Result<(), NodeError> {
        self.node.shutdown(drain).await
    }
}
