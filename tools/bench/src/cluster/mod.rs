//! A cluster of real `campanile serve` processes on this machine, which callers can kill, pause, restart, wipe and
//! grow.
//!
//! Every child is killed when its owner is dropped, or when this process ends for any reason. Nodes are observed only
//! from outside: through the HTTP API, signals, `/proc` and file sizes.

pub mod group_launcher;
#[cfg(target_os = "linux")]
mod launcher;
mod ports;
mod process;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use campanile_client::{Client, ClientBuilder};
use campanile_model::NodeId;
use campanile_model::api::{AddNode, ClusterView};
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::time::sleep;

use crate::load::Credentials;
#[cfg(not(target_os = "linux"))]
pub use group_launcher::Launcher;
#[cfg(target_os = "linux")]
pub use launcher::Launcher;
use ports::Ports;
pub use process::{NodeProcess, describe_exit, disk_bytes, memory_bytes};

/// How often a process's state is polled.
const POLL: Duration = Duration::from_millis(10);
/// The timeout for a status request to one node.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// The ports of nodes that have their own IP address.
const API_PORT: u16 = 7701;
const PEER_PORT: u16 = 7801;
/// How long a whole cluster may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The network location of a node that is not on this machine's loopback address.
#[derive(Clone, Debug)]
pub struct NodeNetwork {
    pub address: IpAddr,
    /// A command prefix that execs the rest of the command line in that network, such as `ip netns exec NAME`.
    pub exec_prefix: Vec<String>,
}

/// How to start a cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// The path of the `campanile` binary.
    pub binary: PathBuf,
    pub nodes: u64,
    /// The directory for the nodes' data and logs. Default: a temporary directory.
    pub data: Option<PathBuf>,
    /// The parent of that temporary directory.
    pub scratch: PathBuf,
    /// Node *n* serves its API at this port + *n* - 1, and its peers 100 above that. Default: free ports.
    pub base_port: Option<u16>,
    /// The network of each node, in id order. If empty, all nodes use the loopback address.
    pub networks: Vec<NodeNetwork>,
    /// Extra arguments for every `campanile serve`.
    pub serve_args: Vec<String>,
    /// Extra environment variables for every node.
    pub environment: Vec<(&'static str, String)>,
    /// Whether the nodes also get the variables of this process.
    pub inherits_environment: bool,
    /// Whether to enable authentication and TLS, with keys from `campanile init`.
    pub secure: bool,
}

impl ClusterOptions {
    /// Returns options for three nodes on free ports, with data in a temporary directory.
    pub fn new(binary: impl Into<PathBuf>) -> Self {
        let scratch = std::env::temp_dir();
        Self {
            binary: binary.into(),
            nodes: 3,
            data: None,
            scratch,
            base_port: None,
            networks: Vec::new(),
            serve_args: Vec::new(),
            environment: Vec::new(),
            inherits_environment: true,
            secure: false,
        }
    }
}

/// A running cluster. Dropping it kills every process, and removes the data if it was temporary.
#[derive(Debug)]
pub struct ProcessCluster {
    // Fields drop in order: the processes first, their directory last.
    nodes: Vec<NodeProcess>,
    launcher: Launcher,
    ports: Ports,
    /// The highest id used so far. Ids are never reused, even those of removed nodes.
    last_id: u64,
    options: ClusterOptions,
    directory: PathBuf,
    _temporary: Option<TempDir>,
}

impl ProcessCluster {
    /// Starts all nodes and waits until every one is ready.
    pub async fn start(options: ClusterOptions) -> Result<Self> {
        let mut cluster = Self::prepare(options)?;
        for id in cluster.ids() {
            cluster.spawn(id)?;
        }
        cluster.wait_all_ready(START_TIMEOUT).await?;
        Ok(cluster)
    }

    /// Assigns every node its addresses and directory, without starting any.
    pub fn prepare(options: ClusterOptions) -> Result<Self> {
        let (directory, temporary) = match &options.data {
            Some(data) => (data.clone(), None),
            None => {
                let temporary = tempfile::Builder::new().prefix("campanile-").tempdir_in(&options.scratch);
                let temporary = temporary
                    .with_context(|| format!("creating a temporary directory in {}", options.scratch.display()))?;
                (temporary.path().to_owned(), Some(temporary))
            }
        };
        std::fs::create_dir_all(&directory).with_context(|| format!("creating {}", directory.display()))?;
        let count = options.nodes;
        let mut cluster = Self {
            nodes: Vec::new(),
            launcher: Launcher::start().context("starting the launcher")?,
            ports: Ports::default(),
            last_id: 0,
            options,
            directory,
            _temporary: temporary,
        };
        for _ in 0..count {
            cluster.allocate_node(false)?;
        }
        cluster.init_keys()?;
        Ok(cluster)
    }

    /// Returns the directory with the keys of a secure cluster.
    pub fn keys_dir(&self) -> Option<PathBuf> {
        self.options.secure.then(|| self.directory.join("keys"))
    }

    /// Runs `campanile init` to create any missing keys, and gives the nodes' clients the credentials.
    fn init_keys(&mut self) -> Result<()> {
        let Some(keys) = self.keys_dir() else { return Ok(()) };
        let all = |address: fn(&NodeProcess) -> &String| {
            self.nodes.iter().map(|node| format!("{}={}", node.id, address(node))).collect::<Vec<_>>().join(",")
        };
        let mut init = Command::new(&self.options.binary);
        init.arg("init").arg(&keys).args(["--cluster", &all(|node| &node.peer), "--listen", &all(|node| &node.api)]);
        let output = init.output().context("running campanile init")?;
        ensure!(output.status.success(), "campanile init: {}", String::from_utf8_lossy(&output.stderr).trim_end());
        for index in 0..self.nodes.len() {
            let client = self
                .client_builder([self.url(&self.nodes[index])])?
                .retries(0)
                .attempt_timeout(STATUS_TIMEOUT)
                .build()?;
            self.nodes[index].client = client;
            self.nodes[index].config = Some(keys.join(format!("node-{}/campanile.toml", self.nodes[index].id)));
        }
        Ok(())
    }

    fn url(&self, node: &NodeProcess) -> String {
        format!("{}://{}", if self.options.secure { "https" } else { "http" }, node.api)
    }

    /// Returns a client builder, with the admin token and CA if the cluster is secure.
    fn client_builder(&self, urls: impl IntoIterator<Item = String>) -> Result<ClientBuilder> {
        let builder = Client::builder(urls);
        let Some((ca, token)) = self.ca_and_token()? else { return Ok(builder) };
        Ok(builder.ca(ca).token(&token)?)
    }

    /// Returns a client with an invalid token for a secure cluster. It does not retry.
    pub fn unauthenticated_client(&self) -> Result<Client> {
        let (ca, _) = self.ca_and_token()?.context("the cluster has authentication off")?;
        let token = "cmp_admin_guessed-as-often-as-somebody-likes-to-guess";
        Ok(Client::builder(self.urls()).ca(ca).token(token)?.retries(0).build()?)
    }

    /// Returns the credentials for generating load, if the cluster is secure.
    pub fn credentials(&self) -> Result<Option<Credentials>> {
        self.ca_and_token()?.map(|(ca, token)| Credentials::new(&ca, &token)).transpose()
    }

    fn ca_and_token(&self) -> Result<Option<(String, String)>> {
        let Some(keys) = self.keys_dir() else { return Ok(None) };
        let read = |file: &str| std::fs::read_to_string(keys.join(file)).with_context(|| format!("reading {file}"));
        Ok(Some((read("ca.pem")?, read("admin.token")?)))
    }

    fn allocate_node(&mut self, joins: bool) -> Result<NodeId> {
        let id = self.last_id + 1;
        let network = self.options.networks.get(usize::try_from(id - 1)?).cloned();
        let (api, peer) = match self.options.base_port {
            None if network.is_some() => (API_PORT, PEER_PORT),
            None => (self.ports.take()?, self.ports.take()?),
            Some(base) => {
                let offset = u16::try_from(id - 1).ok().filter(|offset| *offset < 100);
                let api = offset.and_then(|offset| base.checked_add(offset));
                let api = api.with_context(|| format!("no port for node {id} from base port {base}"))?;
                (api, api.checked_add(100).with_context(|| format!("no peer port for node {id} above {api}"))?)
            }
        };
        let address = network.as_ref().map_or(Ipv4Addr::LOCALHOST.into(), |network| network.address);
        if self.options.base_port.is_some() {
            for port in [api, peer] {
                // Another program on that port would be mistaken for the node.
                std::net::TcpListener::bind((address, port))
                    .with_context(|| format!("port {port} for node {id} is in use"))?;
            }
        }
        let api = SocketAddr::new(address, api).to_string();
        let client = Client::builder([api.as_str()]).retries(0).attempt_timeout(STATUS_TIMEOUT).build()?;
        self.nodes.push(NodeProcess {
            id: NodeId(id),
            peer: SocketAddr::new(address, peer).to_string(),
            exec_prefix: network.map_or_else(Vec::new, |network| network.exec_prefix),
            data: self.directory.join(format!("node-{id}")),
            log: self.directory.join(format!("node-{id}.log")),
            joins,
            client,
            config: None,
            api,
            child: None,
            paused: false,
        });
        self.last_id = id;
        Ok(NodeId(id))
    }

    /// Returns the ids of all members, running or not.
    pub fn ids(&self) -> Vec<NodeId> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// Returns a node. Panics on an unknown id, which is a bug in the caller.
    pub fn node(&self, id: NodeId) -> &NodeProcess {
        self.nodes.iter().find(|node| node.id == id).unwrap_or_else(|| panic!("the cluster has no node {id}"))
    }

    fn node_mut(&mut self, id: NodeId) -> &mut NodeProcess {
        self.nodes.iter_mut().find(|node| node.id == id).unwrap_or_else(|| panic!("the cluster has no node {id}"))
    }

    pub fn binary(&self) -> &Path {
        &self.options.binary
    }

    /// Returns the directory with the data and logs.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the API addresses of the founding nodes. Joining nodes are left out, because they may not be members
    /// yet.
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().filter(|node| !node.joins).map(|node| node.api.clone()).collect()
    }

    /// Returns the API URLs of all nodes.
    pub fn urls(&self) -> Vec<String> {
        self.nodes.iter().map(|node| self.url(node)).collect()
    }

    /// Returns the total CPU time of the running nodes, each since it was started.
    pub fn cpu(&self) -> Result<Duration> {
        self.nodes.iter().filter(|node| node.child.is_some()).map(NodeProcess::cpu).sum()
    }

    /// Returns a client for all members.
    pub fn client(&self) -> Result<Client> {
        Ok(self.client_builder(self.urls())?.build()?)
    }

    /// Returns a client for one node that waits and retries like any other, unlike the node's own.
    pub fn patient_client(&self, id: NodeId) -> Result<Client> {
        Ok(self.client_builder([self.url(self.node(id))])?.build()?)
    }

    /// Returns the `campanile` command as a client of all members, without credentials.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.options.binary);
        process::remove_inherited_settings(&mut command);
        command.env("CAMPANILE_ENDPOINT", self.urls().join(","));
        command
    }

    /// Starts a stopped node on its existing data.
    pub fn spawn(&mut self, id: NodeId) -> Result<()> {
        let peers: Vec<String> = self.nodes.iter().map(|node| format!("{}={}", node.id, node.peer)).collect();
        let peers = peers.join(",");
        let Some(node) = self.nodes.iter_mut().find(|node| node.id == id) else { bail!("there is no node {id}") };
        node.spawn(&self.launcher, &self.options, &peers)
    }

    /// Replaces [`ClusterOptions::serve_args`] for nodes that are started from now on.
    pub fn set_serve_args(&mut self, serve_args: Vec<String>) {
        self.options.serve_args = serve_args;
    }

    /// Kills a node if it is running, starts it again and waits until it is ready.
    pub async fn restart(&mut self, id: NodeId, within: Duration) -> Result<()> {
        self.kill9(id)?;
        self.spawn(id)?;
        self.wait_ready(id, within).await
    }

    /// Sends SIGKILL, and returns once the process is gone.
    pub fn kill9(&mut self, id: NodeId) -> Result<()> {
        self.node_mut(id).kill()
    }

    /// Kills a node and its command runner with SIGKILL.
    pub fn kill9_with_runner(&mut self, id: NodeId) -> Result<()> {
        self.node(id).signal_runner(Signal::KILL);
        self.kill9(id)
    }

    /// Sends SIGTERM without waiting; see [`wait_exit`](Self::wait_exit).
    pub fn terminate(&mut self, id: NodeId) -> Result<()> {
        self.node(id).signal(Signal::TERM)
    }

    /// Sends SIGSTOP: the process is suspended, but its sockets stay open.
    pub fn pause(&mut self, id: NodeId) -> Result<()> {
        self.node(id).signal(Signal::STOP)?;
        self.node_mut(id).paused = true;
        Ok(())
    }

    /// Suspends a node and its command runner with SIGSTOP.
    pub fn pause_with_runner(&mut self, id: NodeId) -> Result<()> {
        self.node(id).signal_runner(Signal::STOP);
        self.pause(id)
    }

    /// Sends SIGCONT to a node and its command runner.
    pub fn cont(&mut self, id: NodeId) -> Result<()> {
        self.node(id).signal_runner(Signal::CONT);
        self.node(id).signal(Signal::CONT)?;
        self.node_mut(id).paused = false;
        Ok(())
    }

    /// Removes the data of a stopped node.
    pub fn wipe(&mut self, id: NodeId) -> Result<()> {
        let node = self.node(id);
        ensure!(node.child.is_none(), "node {id} is running; its data cannot be wiped");
        std::fs::remove_dir_all(&node.data).with_context(|| format!("removing {}", node.data.display()))
    }

    /// Starts a new node with `--join` and a fresh id. The node waits until [`add`](Self::add) is called.
    pub fn spawn_joining(&mut self) -> Result<NodeId> {
        let id = self.allocate_node(true)?;
        self.init_keys()?;
        self.spawn(id)?;
        Ok(id)
    }

    /// Adds a node started by [`spawn_joining`](Self::spawn_joining) to the cluster, and waits until it is ready.
    pub async fn add(&mut self, id: NodeId, within: Duration) -> Result<()> {
        let node = AddNode { id, peer: self.node(id).peer.clone(), votes: true };
        self.client()?.add_node(&node).await.with_context(|| format!("adding node {id}"))?;
        self.wait_ready(id, within).await
    }

    /// Removes a member from the cluster permanently, and kills its process.
    pub async fn remove(&mut self, id: NodeId) -> Result<()> {
        self.client()?.remove_node(id).await.with_context(|| format!("removing node {id}"))?;
        self.nodes.retain(|node| node.id != id);
        Ok(())
    }

    /// Returns the nodes that have exited by themselves since the last call, with their exit statuses.
    pub fn exited(&mut self) -> Result<Vec<(NodeId, ExitStatus)>> {
        let mut exited = Vec::new();
        for node in self.nodes.iter_mut().filter(|node| node.child.is_some()) {
            exited.extend(node.try_wait()?.map(|status| (node.id, status)));
        }
        Ok(exited)
    }

    /// Waits for a process to exit by itself.
    pub async fn wait_exit(&mut self, id: NodeId, within: Duration) -> Result<ExitStatus> {
        let deadline = Instant::now() + within;
        loop {
            if let Some(status) = self.node_mut(id).try_wait()? {
                return Ok(status);
            }
            ensure!(Instant::now() < deadline, "node {id} is still running after {} ms", within.as_millis());
            sleep(POLL).await;
        }
    }

    /// Waits until a node is ready to serve. If the process exits, fails immediately with the tail of its log.
    pub async fn wait_ready(&mut self, id: NodeId, within: Duration) -> Result<()> {
        let deadline = Instant::now() + within;
        loop {
            let client = self.node(id).client.clone();
            let Err(error) = client.ready().await else { return Ok(()) };
            if let Some(status) = self.node_mut(id).try_wait()? {
                let how = process::describe_exit(status);
                bail!("node {id} exited with {how}; end of its log:\n{}", self.node(id).log_tail());
            }
            if Instant::now() >= deadline {
                let waited = within.as_millis();
                bail!(
                    "node {id} is not ready after {waited} ms: {error}; end of its log:\n{}",
                    self.node(id).log_tail()
                );
            }
            sleep(POLL).await;
        }
    }

    /// Waits until every running node is ready.
    pub async fn wait_all_ready(&mut self, within: Duration) -> Result<()> {
        let deadline = Instant::now() + within;
        for id in self.ids() {
            if self.node(id).child.is_some() {
                self.wait_ready(id, deadline.saturating_duration_since(Instant::now())).await?;
            }
        }
        Ok(())
    }

    /// Waits for a leader: a node that reports itself as leader in the highest term that any running node knows.
    pub async fn leader(&self, within: Duration) -> Result<NodeId> {
        Ok(self.leader_view(within).await?.node)
    }

    /// Waits for a leader, and returns its view of the cluster.
    pub async fn leader_view(&self, within: Duration) -> Result<ClusterView> {
        let deadline = Instant::now() + within;
        loop {
            let running = self.nodes.iter().filter(|node| node.child.is_some() && !node.paused);
            let views = futures::future::join_all(running.map(|node| node.client.cluster())).await;
            let views: Vec<ClusterView> = views.into_iter().filter_map(Result::ok).collect();
            let term = views.iter().map(|view| view.term).max();
            let leader = views.into_iter().find(|view| Some(view.term) == term && view.leader == Some(view.node));
            if let Some(view) = leader {
                return Ok(view);
            }
            ensure!(Instant::now() < deadline, "no leader after {} ms", within.as_millis());
            sleep(POLL).await;
        }
    }

    /// Stops every node gracefully. Fails, and kills the remaining nodes, if that takes longer than `within`.
    pub async fn shutdown(mut self, within: Duration) -> Result<()> {
        let deadline = Instant::now() + within;
        let running: Vec<NodeId> = self.nodes.iter().filter(|node| node.child.is_some()).map(|node| node.id).collect();
        for id in &running {
            self.cont(*id)?;
            self.terminate(*id)?;
        }
        for id in running {
            self.wait_exit(id, deadline.saturating_duration_since(Instant::now())).await?;
        }
        Ok(())
    }
}
