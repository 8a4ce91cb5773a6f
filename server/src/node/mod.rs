//! An embeddable node. Given a disk and a clock, it replicates the log, serves the API, delivers webhooks, and
//! schedules while it is the leader. It has no global state, so one process may run many nodes.

pub(crate) mod bind_check;
mod fd_budget;
mod gauges;
mod scrub;
mod shutdown;

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::{Extension, Router};
use campanile_model::{Labels, Millis, limits};
use campanile_raft::{Replica, ReplicaConfig, RunQuery, RunQueryReply, StartError};
use campanile_seam::tls::Tls;
use campanile_seam::{self as seam, Clock, Failure, Supervisor, ThreadPool, Threads, knob};
use campanile_store::StoreError;
use campanile_store::engine::Disk;
use futures::future::BoxFuture;
use tokio::sync::oneshot;

use crate::auth::{Auth, FileTokens, Issuers, Principal};
use crate::definition::check_node_labels;
use crate::delivery::{Dispatcher, DispatcherConfig, DispatcherHandle};
use crate::drain::{self, Drainer};
use crate::egress::{Egress, Networks};
use crate::events::{self, RunEvents};
use crate::executor::{self, CommandsConfig, Executor, Handlers};
use crate::telemetry::certificates::Certificates;
use crate::transport::http::{self, ApiState};

use bind_check::Ports;
use fd_budget::ConnectionLimits;

use crate::definition::plan_cache::PlanCache;
use crate::output::Logs;
use crate::prepare::Preparer;
use crate::scheduler::{self, SchedulerConfig};
use crate::telemetry::metrics::Metrics;
use crate::transport::listener;
use crate::transport::listener::LocalRouter;

use crate::secrets::vault::Vault;
use crate::service::claims::waiters;
use crate::service::claims::waiters::Waiters;
use crate::service::{Service, is_registered, read_local_output};
use shutdown::{await_peer_status, await_peer_work, is_cluster_stopping, transfer_leadership};

/// Consensus (with the scheduler) and deliveries have separate thread pools, so that neither delays the other, and
/// requests delay neither.
const CONSENSUS_THREADS: usize = 4;
const DELIVERY_THREADS: usize = 16;
/// Low-priority threads for long lists and digests, so that time-critical work runs first.
const SCAN_THREADS: usize = 4;
const INSECURE_WARNING_INTERVAL: Duration = Duration::from_secs(3600);
/// How often a starting node checks whether it can accept writes.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A node's configuration.
#[derive(Clone)]
pub struct NodeConfig {
    /// The address that the HTTP API listens on. If `None`, the API is only available in this process: see
    /// [`Node::router`].
    pub listen: Option<String>,
    pub replica: ReplicaConfig,
    /// Overdue timers handled per second once a leader takes over.
    pub catch_up_rate: u32,
    /// This node's share of webhook deliveries, relative to the other nodes. The default is 100.
    pub delivery_weight: u16,
    /// Maximum webhooks in flight, in total and per host.
    pub http_connections: usize,
    pub http_connections_per_host: usize,
    /// Signs webhooks whose target has no secret of its own.
    pub webhook_secret: Option<String>,
    /// The API's TLS certificate. If `None`, the API uses plain HTTP.
    pub tls: Option<Tls>,
    /// Whether the operator accepts that the node is reachable without authentication or TLS. The node then logs a
    /// warning every hour.
    pub insecure: bool,
    /// Tokens that authenticate callers, in addition to those stored in the log. If `None`, authentication is off and
    /// every caller has full access.
    pub access: Option<FileTokens>,
    /// The OIDC issuers whose tokens are also accepted.
    pub issuers: Issuers,
    /// Encrypts secrets before they are written, and decrypts them for use.
    pub vault: Vault,
    /// The networks that webhooks may reach. `egress` has their proxy and TLS settings.
    pub networks: Networks,
    pub egress: Egress,
    /// How long audit rows are kept.
    pub audit_kept: Millis,
    /// Maximum requests per second from one caller. `None` means no limit.
    pub requests_per_caller: Option<u32>,
    /// The reverse proxies whose `X-Forwarded-For` header is trusted.
    pub trusted_proxies: Vec<ipnet::IpNet>,
    /// The node's labels, which tasks use to select nodes. The label with the node's id is added automatically.
    pub labels: Labels,
    /// The commands that this node may run for tasks. By default it runs none.
    pub commands: Option<CommandsConfig>,
    /// The in-process functions that this node calls for tasks.
    pub handlers: Handlers,
    /// Writes are rejected while the disk has fewer free bytes than this.
    pub min_free_disk_bytes: u64,
}

impl NodeConfig {
    /// Returns the listen addresses and their security settings.
    pub fn ports(&self) -> Ports<'_> {
        Ports {
            api: self.listen.as_deref(),
            has_tokens: self.access.is_some(),
            has_tls: self.tls.is_some(),
            peer: &self.replica.peer_listen,
            peers_have_tls: self.replica.tls.is_some(),
        }
    }

    /// Returns a configuration with the same defaults as `campanile serve`.
    pub fn new(replica: ReplicaConfig) -> Self {
        Self {
            listen: None,
            replica,
            catch_up_rate: 2000,
            delivery_weight: 100,
            http_connections: 1024,
            http_connections_per_host: 512,
            webhook_secret: None,
            tls: None,
            insecure: false,
            access: None,
            issuers: Issuers::default(),
            vault: Vault::default(),
            networks: Networks::default(),
            egress: Egress::default(),
            audit_kept: limits::AUDIT_KEPT,
            requests_per_caller: None,
            trusted_proxies: Vec::new(),
            labels: Labels::new(),
            commands: None,
            handlers: Handlers::default(),
            min_free_disk_bytes: 256 << 20,
        }
    }
}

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
    dispatcher_ended: oneshot::Receiver<()>,
    executor_ended: oneshot::Receiver<()>,
    server_ended: Option<oneshot::Receiver<()>>,
    /// Declared last, so that it is dropped after the rest of the node.
    _threads: [ThreadPool; 3],
}

impl Node {
    /// Starts a node on its disk. Returns once the node listens, possibly before there is a leader. Requests are served
    /// on the caller's threads.
    ///
    /// The future is boxed, like that of [`Node::shutdown`]. Otherwise each crate that awaits it would compile it
    /// again, with everything that it starts.
    pub fn start(config: NodeConfig, disk: Arc<dyn Disk>, clock: Clock) -> BoxFuture<'static, Result<Self, NodeError>> {
        Box::pin(Self::start_components(config, disk, clock))
    }

    async fn start_components(mut config: NodeConfig, disk: Arc<dyn Disk>, clock: Clock) -> Result<Self, NodeError> {
        check_node_labels(&config.labels).map_err(|rejection| NodeError::Labels(rejection.message))?;
        let listening = match &config.listen {
            Some(address) => Some(listen(address).await?),
            None => None,
        };
        let address = listening.as_ref().map(|(_, address)| *address);
        if let Some(address) = address.filter(|_| config.replica.api_advertise.is_empty()) {
            config.replica.api_advertise = advertised_address(address, &config);
        }
        config.replica.auth_enabled = config.access.is_some();
        let node = config.replica.node;
        let plans = Arc::new(PlanCache::default());
        let metrics = Arc::new(Metrics::default());
        let connections =
            ConnectionLimits::within(seam::max_open_files(), config.http_connections, config.http_connections_per_host);
        metrics.connections_limit.set(connections.api as i64);
        let access = Auth::new(config.access.clone(), config.issuers.clone());
        let preparer = Arc::new(Preparer::new(plans.clone(), access.clone(), config.vault.clone(), seam::rng()));
        let consensus = ThreadPool::start("consensus", CONSENSUS_THREADS).map_err(NodeError::Threads)?;
        let deliveries = ThreadPool::start("deliveries", DELIVERY_THREADS).map_err(NodeError::Threads)?;
        let scans = ThreadPool::start_low_priority("reading", SCAN_THREADS).map_err(NodeError::Threads)?;
        let replica = {
            let (config, disk, clock) = (config.replica.clone(), disk.clone(), clock.clone());
            let starting = consensus.run(async move { Replica::start(config, disk, preparer, clock).await });
            starting.await.map_err(NodeError::Threads)??
        };

        let (drain_dispatcher, dispatcher_drain) = drain::channel();
        let (drain_executor, executor_drain) = drain::channel();
        let (drain_api, api_drain) = drain::channel();
        let draining = Arc::new(AtomicBool::new(false));
        let disk_full = Arc::new(AtomicBool::new(false));

        let logs = config.commands.as_ref().and_then(|commands| commands.logs.clone());
        let logs = logs.map_or_else(Logs::default, |dir| Logs::open(dir, replica.levels().clone()));
        let (dispatcher_handle, queries) = DispatcherHandle::channel();
        let (query_logs, query_dispatcher, api_threads) = (logs.clone(), dispatcher_handle.clone(), Threads::current());
        replica.set_run_query_handler(move |run, query| {
            let (logs, dispatcher_handle, api_threads) = (query_logs.clone(), query_dispatcher.clone(), api_threads.clone());
            let reply = async move {
                let (attempt, from, wait) = match query {
                    RunQuery::BlockedBy => return Ok(RunQueryReply { log: None, blocked_by: dispatcher_handle.blocking_limit(run).await }),
                    RunQuery::Output { from, wait } => (None, from, wait),
                    RunQuery::AttemptOutput { attempt, from, wait } => (Some(attempt), from, wait),
                };
                tokio::select! {
                    biased;
                    // Fail instead of returning no output, or a client that follows the output would poll in a tight
                    // loop.
                    () = logs.closed() => Err("the node is shutting down".to_owned()),
                    log = read_local_output(node, &logs, run, attempt, from, wait) => Ok(RunQueryReply { log, blocked_by: None }),
                }
            };
            // The reply may be large, so build it off the consensus threads.
            Box::pin(async move { api_threads.run(reply).await.unwrap_or_else(|error| Err(error.to_string())) })
        });

        let supervisor = replica.supervisor();
        let dispatcher = {
            let config = DispatcherConfig {
                node,
                weight: config.delivery_weight,
                connections: connections.webhooks,
                connections_per_host: connections.webhooks_per_host,
                max_open_connections: connections.webhooks_open,
                webhook_secret: config.webhook_secret.clone(),
                api: address,
                networks: config.networks.clone(),
                egress: config.egress.clone(),
                vault: config.vault.clone(),
                tick: config.replica.timing.tick,
            };
            let (replica, clock, metrics) = (replica.clone(), clock.clone(), metrics.clone());
            async move { Dispatcher::new(config, replica, clock, metrics, seam::rng()).run(dispatcher_drain, queries).await }
        };
        let dispatcher_ended = start(&deliveries, supervisor, "dispatcher", dispatcher);
        let scheduler = scheduler::run(
            SchedulerConfig { node, catch_up_rate: config.catch_up_rate, tick: config.replica.timing.tick },
            replica.clone(),
            clock.clone(),
            plans.clone(),
            metrics.clone(),
        );
        start(&consensus, supervisor, "scheduler", scheduler);
        let gauges = gauges::watch(
            node,
            replica.clone(),
            disk,
            clock.clone(),
            metrics.clone(),
            disk_full.clone(),
            config.min_free_disk_bytes,
        );
        let certificates = Certificates::new(config.tls.clone(), config.replica.tls.clone());
        let (watched, watch_clock) = (certificates.clone(), clock.clone());
        start(&consensus, supervisor, "certificates", async move { watched.watch(watch_clock).await });
        metrics.insecure.set(i64::from(config.insecure));
        metrics.set_security(config.ports().describe(&config.networks), !config.networks.lead_to_credentials());
        start(&consensus, supervisor, "gauges", gauges);
        if config.insecure {
            let clock = clock.clone();
            start(&consensus, supervisor, "insecure-warning", async move {
                loop {
                    tracing::warn!(
                        "running with --insecure: anyone who can reach this node can read or change everything"
                    );
                    clock.sleep(INSECURE_WARNING_INTERVAL).await;
                }
            });
        }

        // Subscribe before the service reads the applied index, so that no event is missed in between.
        let changes = replica.subscribe("run-events", knob!(EventEffects, events::EFFECTS), events::is_relevant);
        let service = Service::new(
            (node, config.insecure),
            (replica.clone(), Threads::clone(&scans)),
            (access.clone(), config.vault.clone()),
            clock.clone(),
            plans,
            disk_full,
            (logs, dispatcher_handle),
        );
        let executor_effects =
            replica.subscribe("executor", knob!(ExecutorEffects, executor::EFFECT_BUFFER), executor::is_relevant);
        let executor = Executor::new(
            service.clone(),
            config.labels.clone(),
            config.commands.as_ref(),
            config.handlers.clone(),
            executor_effects,
            metrics.clone(),
        );
        let executor_ended = start(&deliveries, supervisor, "executor", executor.run(executor_drain));
        start(&consensus, supervisor, "namespace-deletion", service.clone().finish_deletions());
        start(
            &consensus,
            supervisor,
            "issuer-keys",
            access.clone().run_key_fetcher(clock.clone(), config.egress.clone()),
        );
        let audit =
            access.clone().run_audit_flusher(replica.clone(), clock.clone(), config.audit_kept, metrics.clone());
        start(&consensus, supervisor, "audit", audit);
        start(&consensus, supervisor, "key-rotation", service.clone().run_key_rotation());
        start(&consensus, supervisor, "missing-key-scan", service.clone().run_missing_key_scan());
        start(&consensus, supervisor, "worker-registry", service.clone().run_worker_registry());
        start(&consensus, supervisor, "scrub", scrub::run(replica.clone(), clock.clone()));
        let (waiters, events, logs) = (service.waiters.clone(), service.events.clone(), service.logs.clone());
        let running = events.clone().run(changes);
        start(&Threads::current(), supervisor, "run-events", async move {
            running.await;
            Ok(())
        });
        let changes =
            replica.subscribe("claim-waiters", knob!(WaiterEffects, waiters::EFFECT_BUFFER), waiters::is_relevant);
        let running = waiters.clone().run(changes, replica.leadership(), clock.clone());
        start(&Threads::current(), supervisor, "claim-waiters", async move {
            running.await;
            Ok(())
        });
        let ReplicaConfig { api_advertise, cluster, .. } = &config.replica;
        let own_names = config.listen.iter().chain([api_advertise]).chain(cluster.get(&node));
        // Only a loopback listener restricts host names. Other machines may reach a public one under any name.
        let names = address.is_some_and(|address| address.ip().is_loopback()).then(|| own_names.cloned().collect());
        let state = ApiState {
            service,
            metrics: metrics.clone(),
            certificates,
            batches: http::BatchLimiter::default(),
            bodies: http::BodyBudget::default(),
            subscribers: http::Subscribers::default(),
            rate_limiter: http::RateLimiter::new(config.requests_per_caller),
            trusted_proxies: config.trusted_proxies.clone(),
            names,
            draining: draining.clone(),
        };
        let router = http::router(state);
        let local_router = LocalRouter::new(router.clone());
        let server_ended = listening.map(|(listener, _)| {
            let server = listener::serve(connections.api, (listener, config.tls), router, metrics.clone(), api_drain);
            start(&Threads::current(), supervisor, "api", async move {
                server.await;
                Ok(())
            })
        });
        Ok(Self {
            replica,
            api: address,
            access,
            metrics,
            local_router,
            drain_dispatcher,
            drain_executor,
            drain_api,
            draining,
            waiters,
            events,
            logs,
            dispatcher_ended,
            executor_ended,
            server_ended,
            _threads: [scans, deliveries, consensus],
        })
    }

    /// Returns a function with which the caller reports unusable configuration files, for the node's metrics.
    pub fn unusable_files_reporter(&self) -> impl Fn(Vec<String>) + Send + use<> {
        let metrics = self.metrics.clone();
        move |files| metrics.set_unusable_files(files)
    }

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
        self.local_router.router().layer(Extension(Principal::cluster()))
    }

    /// Waits until the node can accept writes and is registered in the cluster. Fails if the node fails or has been
    /// removed.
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

    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Waits until the node fails, and returns the reason.
    pub async fn failed(&self) -> NodeError {
        self.replica.failed().await.into()
    }

    /// Drains and stops the node. Leadership and shards move to other nodes, and current work gets `within` to finish.
    /// Commands and handlers that still run in the last part of that time are asked to stop. Requests are served until
    /// then, so that clients have time to notice that the node is not ready.
    ///
    /// Returns immediately if a fatal error occurs meanwhile. A node without consensus can neither vote nor record
    /// outcomes, and a quick restart may restore the majority sooner.
    pub fn shutdown(self, within: Duration) -> BoxFuture<'static, Result<(), NodeError>> {
        Box::pin(self.stop_components(within))
    }

    async fn stop_components(self, within: Duration) -> Result<(), NodeError> {
        let Self {
            local_router, replica, drain_dispatcher, drain_executor, drain_api, draining, waiters, events, ..
        } = self;
        let (dispatcher_ended, executor_ended, logs) = (self.dispatcher_ended, self.executor_ended, self.logs);
        let (server_ended, access) = (self.server_ended, self.access);
        replica.supervisor().begin_shutdown();
        draining.store(true, Ordering::Relaxed);
        // Send waiting workers to other nodes.
        waiters.close();
        events.close();
        replica.drain();
        let drained = async {
            // First, so that running commands and handlers get the most time to finish.
            drain_executor.drain();
            await_peer_status(&replica).await;
            transfer_leadership(&replica).await;
            drain_dispatcher.drain();
            let mut ended = pin!(async {
                drop((dispatcher_ended.await, executor_ended.await));
                await_peer_work(&replica).await;
            });
            let grace = (within / 3).min(limits::STOP_WITHIN.to_std());
            if seam::timeout(within - grace, ended.as_mut()).await.is_none() {
                // Leave a tenth of the grace period for committing the outcomes.
                drain_executor.stop_within(grace / 10 * 9);
                if seam::timeout(grace, ended).await.is_none() {
                    tracing::warn!(after = ?within, "some attempts did not finish before shutdown; they will be repeated");
                }
            }
            // Otherwise a client that follows a command's output would delay the shutdown for as long as it waits.
            logs.close();
            drain_api.drain();
            if let Some(ended) = server_ended {
                let _ = ended.await;
            }
            access.flush_on_shutdown(&replica).await;
            // The node may have been elected while it drained.
            if !is_cluster_stopping(&replica) {
                transfer_leadership(&replica).await;
            }
        };
        tokio::select! {
            biased;
            failure = replica.failed() => return Err(failure.into()),
            () = drained => {}
        }
        drop(local_router);
        replica.shutdown().await;
        tracing::info!("stopped");
        Ok(())
    }
}

async fn listen(address: &str) -> Result<(seam::Listener, SocketAddr), NodeError> {
    let failed = |source| NodeError::Listen { address: address.to_owned(), source };
    let listener = seam::Listener::bind(address).await.map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    Ok((listener, address))
}

/// Returns the API address to advertise. An API on the unspecified address uses the host by which peers know this node.
fn advertised_address(address: SocketAddr, config: &NodeConfig) -> String {
    let replica = &config.replica;
    let peer = replica.cluster.get(&replica.node).unwrap_or(&replica.peer_listen);
    // A certificate names the host as it was given, not the address that the name resolved to.
    let given = if address.ip().is_unspecified() { Some(peer) } else { config.listen.as_ref() };
    match given.and_then(|given| given.rsplit_once(':')) {
        Some((host, _)) => format!("{host}:{}", address.port()),
        None => address.to_string(),
    }
}

/// Starts a component whose error stops the node. The returned channel completes when the component ends.
fn start(
    threads: &Threads,
    supervisor: &Supervisor,
    name: &'static str,
    component: impl Future<Output = Result<(), StoreError>> + Send + 'static,
) -> oneshot::Receiver<()> {
    let (done, ended) = oneshot::channel();
    let failed = supervisor.clone();
    supervisor.start_on(threads, name, async move {
        if let Err(error) = component.await {
            failed.raise(format!("{name}: {error}"));
        }
        let _ = done.send(());
    });
    ended
}
