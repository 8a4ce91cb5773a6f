//! Configures and starts an embedded node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use campanile_model::{LEASE_CLOCK_MARGIN, NodeId};
use campanile_raft::ReplicaConfig;
use campanile_seam::{Clock, ThreadPool, Threads};
use campanile_server::keys::{KeyError, Keys};
use campanile_server::{Exposed, HandlerContext, HandlerError, Handlers, NodeConfig, NodeError, Port};
use campanile_store::engine::{Disk, FsDisk};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::init::InitSettings;
use crate::node::{Node, Stopping};

/// The most threads for requests, and for the claims and heartbeats of the node's own workers.
const API_THREADS: usize = 8;

/// How the node's HTTP API is exposed. [`Node::client`] works in every case.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Listen {
    /// The API is not exposed.
    #[default]
    None,
    /// The host service serves [`Node::router`] at this `host:port`. The cluster advertises the address to clients.
    Routes(String),
    /// The node listens on this `host:port`. Port 0 picks a free port.
    Tcp(String),
}

/// Why [`NodeBuilder::start`] failed.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("no data directory: set one with NodeBuilder::data")]
    NoData,
    #[error("data directory {}: {source}", path.display())]
    Data { path: PathBuf, source: std::io::Error },
    #[error("node {0} is not among the peers: add it to NodeBuilder::peers, or set its id with NodeBuilder::id")]
    NotAmongPeers(NodeId),
    #[error("`replica.max_clock_skew` must be at most {most}: with more, workers could lose runs before their \
         leases expire",
            most = LEASE_CLOCK_MARGIN)]
    ClockSkew,
    #[error("{0}: set {needed} with NodeBuilder::configure (`campanile init` creates them), or accept the risk with \
         NodeBuilder::insecure", needed = needed(.0))]
    Exposed(Exposed),
    #[error("{0}")]
    Setting(String),
    #[error(transparent)]
    Node(#[from] NodeError),
}

/// Names the settings that would secure the exposed port.
fn needed(exposed: &Exposed) -> &'static str {
    match exposed.port {
        Port::Api => "tokens (`access`) and certificates (`tls`)",
        Port::Peer => "certificates (`replica.tls`)",
    }
}

/// Where a node stores its data.
pub(crate) enum Data {
    Directory(PathBuf),
    Disk(Arc<dyn Disk>),
}

/// Builds an embedded node. The default is a single-node cluster whose API only this process can call.
#[must_use]
pub struct NodeBuilder {
    id: NodeId,
    data: Option<Data>,
    peers: BTreeMap<NodeId, String>,
    listen: Listen,
    clock: Clock,
    config: NodeConfig,
    /// The files that the node reloads, beside its certificates.
    keys: Keys,
}

impl Default for NodeBuilder {
    fn default() -> Self {
        let config = NodeConfig::new(ReplicaConfig::new(NodeId(1), BTreeMap::new(), String::new(), String::new()));
        #[cfg(any(feature = "amqp", feature = "kafka", feature = "mqtt", feature = "nats"))]
        let config = NodeConfig { connector: Some(std::sync::Arc::new(campanile_connectors::Connectors)), ..config };
        #[cfg(feature = "backup")]
        let config = NodeConfig { backups: Some(Arc::new(campanile_exporters::Backups)), ..config };
        Self {
            id: NodeId(1),
            data: None,
            peers: BTreeMap::new(),
            listen: Listen::None,
            clock: Clock::system(),
            config,
            keys: Keys::default(),
        }
    }
}

impl Node {
    /// Returns a builder with the default settings.
    pub fn builder() -> NodeBuilder {
        NodeBuilder::default()
    }
}

impl NodeBuilder {
    /// Takes the id, the addresses, the data directory, the certificates and the tokens from a node's directory that
    /// `campanile init` has written, such as `keys/node-1`. The node reloads the certificates and tokens when they
    /// change. Later calls override these settings.
    pub fn init_directory(self, directory: impl AsRef<Path>) -> Result<Self, StartError> {
        let unusable = |error: KeyError| StartError::Setting(error.to_string());
        let settings = InitSettings::read(directory.as_ref()).map_err(unusable)?;
        let keys = Keys::load(&settings.key_files(directory.as_ref())).map_err(unusable)?;
        let builder = self.id(settings.node).data(settings.data).peers(settings.cluster);
        let builder = builder.listen(Listen::Tcp(settings.listen)).configure(|config| {
            config.replica.peer_listen = settings.peer;
            config.replica.join = settings.join;
            config.replica.tls = keys.peers.clone();
            config.tls = keys.api.clone();
            config.access = keys.tokens.as_ref().map(|(_, tokens)| tokens.clone());
            config.vault = keys.vault.as_ref().map(|(_, vault)| vault.clone()).unwrap_or_default();
        });
        Ok(Self { keys, ..builder })
    }

    /// Sets the data directory, which is created if it is missing. Every node needs its own.
    pub fn data(mut self, directory: impl Into<PathBuf>) -> Self {
        self.data = Some(Data::Directory(directory.into()));
        self
    }

    /// Sets this node's id, which must be among the peers. The default is 1.
    pub fn id(mut self, id: u64) -> Self {
        self.id = NodeId(id);
        self
    }

    /// Lists every node of the cluster, including this one, with the `host:port` at which the others reach it. Pass the
    /// same list to each node.
    pub fn peers(mut self, peers: impl IntoIterator<Item = (u64, impl Into<String>)>) -> Self {
        self.peers = peers.into_iter().map(|(id, address)| (NodeId(id), address.into())).collect();
        self
    }

    /// Makes the node wait to be added to the other peers' cluster (`campanile cluster add`, or
    /// [`Client::add_node`](campanile_client::Client::add_node)) instead of forming a new one. That cluster must never
    /// have used this node's id.
    pub fn join(mut self) -> Self {
        self.config.replica.join = true;
        self
    }

    /// Sets how the HTTP API is exposed. The default is [`Listen::None`].
    pub fn listen(mut self, listen: Listen) -> Self {
        self.listen = listen;
        self
    }

    /// Lets the node accept connections from other machines without tokens and certificates, although anyone who
    /// reaches it can then read or change everything. Without this call, such a node refuses to start.
    pub fn insecure(mut self) -> Self {
        self.config.insecure = true;
        self
    }

    /// Registers a handler for tasks with the target `{"handler": {"name": NAME}}`. Each run calls the function on one
    /// of the nodes that have registered it. The payload is deserialized into `P`, and the return value is stored as
    /// the run's output.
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

    /// Like [`Self::handler`], for a durable function: it has [`HandlerContext::steps`], and its tasks need `durable`.
    /// `changed` names the steps that were inserted, removed or given another input while runs were live.
    pub fn durable_handler<P, T, F, Fut>(self, name: impl Into<String>, changed: &[&str], function: F) -> Self
    where
        P: DeserializeOwned,
        T: Serialize,
        F: Fn(HandlerContext, P) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, HandlerError>> + Send + 'static,
    {
        self.config.handlers.register_with(name, Some(changed), function);
        self
    }

    /// Sets how many runs of handlers this node does at once. The default is 1,024.
    pub fn handler_slots(mut self, slots: usize) -> Self {
        self.config.handler_slots = slots;
        self
    }

    /// Limits one handler to some of the [slots](Self::handler_slots), so that its backlog leaves room for the others.
    pub fn slots_for(mut self, handler: impl Into<String>, slots: usize) -> Self {
        self.config.slots_by_handler.insert(handler.into(), slots);
        self
    }

    /// Sets the node's labels, such as `[("zone", "eu")]`, by which broadcast tasks select nodes. The label `node`,
    /// with the node's id, is set automatically.
    pub fn labels(mut self, labels: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>) -> Self {
        self.config.labels = labels.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        self
    }

    /// Changes any other setting. The settings correspond to those of `campanile serve`.
    pub fn configure(mut self, change: impl FnOnce(&mut NodeConfig)) -> Self {
        change(&mut self.config);
        self
    }

    /// Replaces the disk, the clock and the handlers, for test clusters.
    pub(crate) fn for_test(mut self, disk: Arc<dyn Disk>, clock: Clock, handlers: Handlers) -> Self {
        self.data = Some(Data::Disk(disk));
        self.clock = clock;
        self.config.handlers = handlers;
        self
    }

    /// Starts the node on threads of its own. Only handlers run on the caller's runtime. The node may not have found its
    /// peers yet: see [`Node::ready`].
    pub async fn start(self) -> Result<Node, StartError> {
        let Self { id, data, peers, listen, clock, mut config, mut keys } = self;
        let data = data.ok_or(StartError::NoData)?;
        if config.slots_by_handler.values().chain([&config.handler_slots]).any(|slots| *slots == 0) {
            return Err(StartError::Setting("handlers need at least one slot".into()));
        }
        #[cfg(feature = "traces")]
        let traces = export_traces(id, &mut config)?;
        // No peer connects to a single node, so any port will do.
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
        // The node warns periodically while this is set, so set it only if a port really is exposed.
        config.insecure = exposed.is_some();
        // A test cluster's clock waits for what runs on the test's runtime.
        let own_threads = matches!(data, Data::Directory(_)).then(|| ThreadPool::start("api", API_THREADS));
        let own_threads = own_threads.transpose().map_err(NodeError::Threads)?;
        let disk = match data {
            // The nodes of a test cluster share one clock, so the skew limit does not apply.
            Data::Disk(disk) => disk,
            Data::Directory(_) if config.replica.max_clock_skew > LEASE_CLOCK_MARGIN.to_std() => {
                return Err(StartError::ClockSkew);
            }
            Data::Directory(path) => {
                config.logs.get_or_insert_with(|| path.join("logs"));
                let disk = FsDisk::open(&path).map_err(|source| StartError::Data { path, source })?;
                Arc::new(disk) as Arc<dyn Disk>
            }
        };
        let handlers = config.handlers.clone();
        keys.api = config.tls.clone();
        keys.peers = config.replica.tls.clone();
        let starting = campanile_server::Node::start_with_handlers_on(Threads::current(), config, disk, clock);
        let node = match &own_threads {
            Some(threads) => {
                let node = threads.run(starting).await.map_err(NodeError::Threads)??;
                if keys.has_files() {
                    let watching = keys.watch(None, node.unusable_files_reporter());
                    node.replica().supervisor().start_on(threads, "key-reload", watching);
                }
                node
            }
            None => starting.await?,
        };
        Ok(Node {
            _stopping: Stopping(node.replica().supervisor().clone()),
            node,
            handlers,
            #[cfg(feature = "traces")]
            traces,
            own_threads,
        })
    }
}

/// Gives the node the exporter that the environment asks for, unless it has one.
#[cfg(feature = "traces")]
fn export_traces(id: NodeId, config: &mut NodeConfig) -> Result<Option<Arc<campanile_exporters::Otlp>>, StartError> {
    if config.spans.is_some() {
        return Ok(None);
    }
    let exporter = campanile_exporters::Otlp::from_env(id)
        .map_err(|why| StartError::Setting(format!("cannot export traces: {why}")))?
        .map(Arc::new);
    config.spans = exporter.clone().map(|exporter| exporter as _);
    Ok(exporter)
}
