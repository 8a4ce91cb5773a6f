//! What a node has to be told before it starts.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use campanile_model::{LEASE_CLOCK_MARGIN, NodeId};
use campanile_raft::ReplicaConfig;
use campanile_seam::Clock;
use campanile_server::{Exposed, HandlerContext, HandlerError, Handlers, NodeConfig, NodeError, Port};
use campanile_store::engine::{Disk, FsDisk};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::node::Node;

/// Who reaches the node's HTTP API, beside [`Node::client`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Listen {
    /// Nobody.
    #[default]
    None,
    /// Anyone who reaches the service, which serves [`Node::router`] at this `host:port`. Other nodes tell it to clients.
    Routes(String),
    /// Anyone who reaches this `host:port`. Port 0 takes a free one.
    Tcp(String),
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("a node needs a directory for its data: NodeBuilder::data")]
    NoData,
    #[error("data directory {}: {source}", path.display())]
    Data { path: PathBuf, source: std::io::Error },
    #[error("node {0} is not among the peers: NodeBuilder::id says which of them this one is")]
    NotAmongPeers(NodeId),
    #[error("`replica.max_clock_skew` must be at most {most}: workers would lose runs that they still have",
            most = LEASE_CLOCK_MARGIN)]
    ClockSkew,
    #[error("{0}: give {needed} with NodeBuilder::configure; `campanile init` makes them. NodeBuilder::insecure says that it \
             is meant so", needed = needed(.0))]
    Exposed(Exposed),
    #[error(transparent)]
    Node(#[from] NodeError),
}

/// What closes a port to strangers.
fn needed(exposed: &Exposed) -> &'static str {
    match exposed.port {
        Port::Api => "tokens (`access`) and certificates (`tls`)",
        Port::Peer => "certificates (`replica.tls`)",
    }
}

/// Where a node keeps what it knows.
pub(crate) enum Data {
    Directory(PathBuf),
    Disk(Arc<dyn Disk>),
}

/// A node that has yet to start. By default it is a cluster of its own, which only this process reaches.
#[must_use]
pub struct NodeBuilder {
    id: NodeId,
    data: Option<Data>,
    peers: BTreeMap<NodeId, String>,
    listen: Listen,
    clock: Clock,
    config: NodeConfig,
}

impl Default for NodeBuilder {
    fn default() -> Self {
        let config = NodeConfig::new(ReplicaConfig::new(NodeId(1), BTreeMap::new(), String::new(), String::new()));
        Self { id: NodeId(1), data: None, peers: BTreeMap::new(), listen: Listen::None, clock: Clock::system(), config }
    }
}

impl Node {
    pub fn builder() -> NodeBuilder {
        NodeBuilder::default()
    }
}

impl NodeBuilder {
    /// The directory of its data, which is made if it is not there. No two nodes can have the same one.
    pub fn data(mut self, directory: impl Into<PathBuf>) -> Self {
        self.data = Some(Data::Directory(directory.into()));
        self
    }

    /// Which of the peers this node is (1).
    pub fn id(mut self, id: u64) -> Self {
        self.id = NodeId(id);
        self
    }

    /// Every node of the cluster, this one too, and the `host:port` at which the others reach it: the same list on each.
    pub fn peers(mut self, peers: impl IntoIterator<Item = (u64, impl Into<String>)>) -> Self {
        self.peers = peers.into_iter().map(|(id, address)| (NodeId(id), address.into())).collect();
        self
    }

    /// Instead of forming a cluster, the node waits to be taken into that of the other peers (`campanile cluster add`, or
    /// [`Client::add_node`](campanile_client::Client::add_node)). Its id is one that none of them ever had.
    pub fn join(mut self) -> Self {
        self.config.replica.join = true;
        self
    }

    /// Who reaches its HTTP API (nobody).
    pub fn listen(mut self, listen: Listen) -> Self {
        self.listen = listen;
        self
    }

    /// Other machines may reach it although they can do everything then, or read everything. Without this, and without tokens and
    /// certificates, a node that listens to others does not start.
    pub fn insecure(mut self) -> Self {
        self.config.insecure = true;
        self
    }

    /// Runs of tasks with the target `{"handler": {"name": NAME}}` call this function, on one node of those that have it.
    /// It gets the payload as the type it asks for; what it answers is kept as the run's output.
    pub fn handler<P, T, F, Fut>(self, name: impl Into<String>, function: F) -> Self
    where
        P: DeserializeOwned,
        T: Serialize,
        F: Fn(HandlerContext, P) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, HandlerError>> + Send + 'static,
    {
        self.config.handlers.register(name, function);
        self
    }

    /// What the node is, for tasks that are done by every node with some label: `[("zone", "eu")]`. It has the label `node`, its id, by
    /// itself.
    pub fn labels(mut self, labels: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>) -> Self {
        self.config.labels = labels.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        self
    }

    /// Everything else that a node can be told, as the settings of `campanile serve` are.
    pub fn configure(mut self, change: impl FnOnce(&mut NodeConfig)) -> Self {
        change(&mut self.config);
        self
    }

    pub(crate) fn for_test(mut self, disk: Arc<dyn Disk>, clock: Clock, handlers: Handlers) -> Self {
        (self.data, self.clock, self.config.handlers) = (Some(Data::Disk(disk)), clock, handlers);
        self
    }

    /// Starts the node, on threads of its own and on those of the runtime that calls. It may still have to find the others:
    /// see [`Node::ready`].
    pub async fn start(self) -> Result<Node, StartError> {
        let Self { id, data, peers, listen, clock, mut config } = self;
        let data = data.ok_or(StartError::NoData)?;
        // Nobody looks for the only node there is.
        let peers = if peers.is_empty() { BTreeMap::from([(id, "127.0.0.1:0".to_owned())]) } else { peers };
        config.replica.node = id;
        let address = peers.get(&id).ok_or(StartError::NotAmongPeers(id))?;
        if config.replica.peer_listen.is_empty() {
            config.replica.peer_listen = address.clone();
        }
        config.replica.cluster = peers;
        match listen {
            Listen::None => {}
            Listen::Routes(address) => config.replica.api_advertise = address,
            Listen::Tcp(address) => config.listen = Some(address),
        }
        let exposed = config.ports().check().err();
        if let Some(exposed) = exposed.clone().filter(|_| !config.insecure) {
            return Err(StartError::Exposed(exposed));
        }
        // It says so again and again.
        config.insecure = exposed.is_some();
        let disk = match data {
            // The nodes of a cluster for tests have one clock.
            Data::Disk(disk) => disk,
            Data::Directory(_) if config.replica.max_clock_skew > LEASE_CLOCK_MARGIN.to_std() => {
                return Err(StartError::ClockSkew);
            }
            Data::Directory(path) => {
                let disk = FsDisk::open(&path).map_err(|source| StartError::Data { path, source })?;
                Arc::new(disk) as Arc<dyn Disk>
            }
        };
        let handlers = config.handlers.clone();
        let node = campanile_server::Node::start(config, disk, clock).await?;
        Ok(Node { node, handlers })
    }
}
