//! A node, embeddable: started on a disk and a clock, it replicates, answers, conducts when it leads, and delivers.
//! Nothing here is global, so many nodes may live in one process.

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

use crate::api::{self, ApiState};
use crate::auth::{Auth, FileTokens, Issuers, Principal};
use crate::bind_check::Ports;
use crate::certificates::Certificates;
use crate::definition::check_node_labels;
use crate::delivery::{Dispatcher, DispatcherConfig, DispatcherHandle, Egress, Networks};
use crate::drain::{self, Drainer};
use crate::events::{self, RunEvents};
use crate::executor::{self, CommandsConfig, Executor, Handlers};
use crate::fd_budget::ConnectionLimits;
use crate::gauges;
use crate::http::{self, LocalRouter};
use crate::metrics::Metrics;
use crate::output::Logs;
use crate::plan_cache::PlanCache;
use crate::prepare::Preparer;
use crate::scheduler::{self, SchedulerConfig};
use crate::scrub;
use crate::service::{Service, is_registered, read_local_output};
use crate::vault::Vault;
use crate::waiters::{self, Waiters};
use shutdown::{await_peer_status, await_peer_work, is_cluster_stopping, transfer_leadership};

/// Threads for consensus, with the wheel, and for deliveries: neither is held up by the other, nor by requests.
const CONSENSUS_THREADS: usize = 4;
const DELIVERY_THREADS: usize = 16;
/// For long lists and digests, behind all others: whatever has to be on time goes before them.
const SCAN_THREADS: usize = 4;
const INSECURE_WARNING_INTERVAL: Duration = Duration::from_secs(3600);
/// Between two looks at whether a node that starts can take writes.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Everything a node is told.
#[derive(Clone)]
pub struct NodeConfig {
    /// Address the HTTP API listens on. Without one, only this process has it: see [`Node::router`].
    pub listen: Option<String>,
    pub replica: ReplicaConfig,
    /// Overdue timers handled per second once a leader takes over.
    pub catch_up_rate: u32,
    /// How much of the webhooks it delivers, beside the other nodes; 100 is usual.
    pub delivery_weight: u16,
    /// Webhooks in flight at once, in all and to one host.
    pub http_connections: usize,
    pub http_connections_per_host: usize,
    /// Signs webhooks whose target has no secret of its own.
    pub webhook_secret: Option<String>,
    /// What the API shows of itself (HTTPS). Without it, it speaks HTTP.
    pub tls: Option<Tls>,
    /// Anyone who reaches it may do everything, and somebody has insisted on that: it says so again and again.
    pub insecure: bool,
    /// Tokens by which callers are known, beside those in the log. Without this nobody is asked who he is, and everybody may do
    /// everything.
    pub access: Option<FileTokens>,
    /// Who else vouches for callers.
    pub issuers: Issuers,
    /// Seals secrets before they are written, and opens them when they are used.
    pub vault: Vault,
    /// Where webhooks may go, and how.
    pub networks: Networks,
    pub egress: Egress,
    /// How long it is remembered who has done what.
    pub audit_kept: Millis,
    /// Requests of one caller that it answers in a second: all, where nothing is said.
    pub requests_per_caller: Option<u32>,
    /// The reverse proxies whose `X-Forwarded-For` is believed.
    pub trusted_proxies: Vec<ipnet::IpNet>,
    /// What it is, for tasks that are done by every node with some label. Which one it is, it says by itself.
    pub labels: Labels,
    /// Programs that it runs for tasks. None, by default.
    pub commands: Option<CommandsConfig>,
    /// Functions that it calls for tasks.
    pub handlers: Handlers,
    /// Writes are refused while the disk has less free than this.
    pub min_free_disk_bytes: u64,
}

impl NodeConfig {
    /// Who reaches its ports, and how they are guarded.
    pub fn ports(&self) -> Ports<'_> {
        Ports {
            api: self.listen.as_deref(),
            has_tokens: self.access.is_some(),
            has_tls: self.tls.is_some(),
            peer: &self.replica.peer_listen,
            peers_have_tls: self.replica.tls.is_some(),
        }
    }

    /// Defaults for everything that has one, as `campanile serve` has them.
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
    /// The node must not go on: its disk failed, or a part of it did.
    #[error(transparent)]
    Failed(#[from] Failure),
    #[error("this node was removed from the cluster, for good; start another one under a new id")]
    Removed,
}

/// A running node. [`Node::shutdown`] drains and stops it; dropping it ends it as if its process had been killed.
pub struct Node {
    replica: Replica,
    api: Option<SocketAddr>,
    access: Auth,
    metrics: Arc<Metrics>,
    local_router: LocalRouter,
    /// Of the dispatcher, and then of the API.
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
    /// Dropped last, when nothing else of the node is left.
    _threads: [ThreadPool; 3],
}

impl Node {
    /// Starts a node on its disk. Returns once it listens; it may still have no leader. Requests are answered on the
    /// caller's threads.
    ///
    /// Boxed, like [`Node::shutdown`]: each crate that awaits an `async fn` compiles it again, with all that it starts.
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
                    // Nobody waits here any more: who follows it would ask again and again.
                    () = logs.closed() => Err("it is shutting down".to_owned()),
                    log = read_local_output(node, &logs, run, attempt, from, wait) => Ok(RunQueryReply { log, blocked_by: None }),
                }
            };
            // It may be much: consensus is not to wait until it is put together.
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
        let dispatcher_ended = start(&deliveries, supervisor, "the dispatcher", dispatcher);
        let scheduler = scheduler::run(
            SchedulerConfig { node, catch_up_rate: config.catch_up_rate, tick: config.replica.timing.tick },
            replica.clone(),
            clock.clone(),
            plans.clone(),
            metrics.clone(),
        );
        start(&consensus, supervisor, "the conductor", scheduler);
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
        start(&consensus, supervisor, "the certificates", async move { watched.watch(watch_clock).await });
        metrics.insecure.set(i64::from(config.insecure));
        metrics.set_security(config.ports().describe(&config.networks), !config.networks.lead_to_credentials());
        start(&consensus, supervisor, "the gauges", gauges);
        if config.insecure {
            let clock = clock.clone();
            start(&consensus, supervisor, "the warning", async move {
                loop {
                    tracing::warn!("anyone who reaches this node may do everything, or read everything (--insecure)");
                    clock.sleep(INSECURE_WARNING_INTERVAL).await;
                }
            });
        }

        // Subscribed before the service looks how far the log has come: so no event falls between the two.
        let changes =
            replica.subscribe("the events of runs", knob!(EventEffects, events::EFFECTS), events::is_relevant);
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
            replica.subscribe("the executor", knob!(ExecutorEffects, executor::EFFECT_BUFFER), executor::is_relevant);
        let executor = Executor::new(
            service.clone(),
            config.labels.clone(),
            config.commands.as_ref(),
            config.handlers.clone(),
            executor_effects,
            metrics.clone(),
        );
        let executor_ended = start(&deliveries, supervisor, "the executor", executor.run(executor_drain));
        start(&consensus, supervisor, "the deletion of namespaces", service.clone().finish_deletions());
        start(
            &consensus,
            supervisor,
            "the keys of issuers",
            access.clone().run_key_fetcher(clock.clone(), config.egress.clone()),
        );
        let audit =
            access.clone().run_audit_flusher(replica.clone(), clock.clone(), config.audit_kept, metrics.clone());
        start(&consensus, supervisor, "the audit", audit);
        start(&consensus, supervisor, "the sealing of secrets", service.clone().run_key_rotation());
        start(&consensus, supervisor, "the search for lost keys", service.clone().run_missing_key_scan());
        start(&consensus, supervisor, "the hearing of workers", service.clone().run_worker_registry());
        start(&consensus, supervisor, "the search for rot", scrub::run(replica.clone(), clock.clone()));
        let (waiters, events, logs) = (service.waiters.clone(), service.events.clone(), service.logs.clone());
        let running = events.clone().run(changes);
        start(&Threads::current(), supervisor, "the events of runs", async move {
            running.await;
            Ok(())
        });
        let changes =
            replica.subscribe("the waiting room", knob!(WaiterEffects, waiters::EFFECT_BUFFER), waiters::is_relevant);
        let running = waiters.clone().run(changes, replica.leadership(), clock.clone());
        start(&Threads::current(), supervisor, "the waiting room", async move {
            running.await;
            Ok(())
        });
        let ReplicaConfig { api_advertise, cluster, .. } = &config.replica;
        let own_names = config.listen.iter().chain([api_advertise]).chain(cluster.get(&node));
        // A machine on its network reaches one that listens there, with any name.
        let names = address.is_some_and(|address| address.ip().is_loopback()).then(|| own_names.cloned().collect());
        let state = ApiState {
            service,
            metrics: metrics.clone(),
            certificates,
            batches: api::BatchLimiter::default(),
            bodies: api::BodyBudget::default(),
            subscribers: api::Subscribers::default(),
            rate_limiter: api::RateLimiter::new(config.requests_per_caller),
            trusted_proxies: config.trusted_proxies.clone(),
            names,
            draining: draining.clone(),
        };
        let router = api::router(state);
        let local_router = LocalRouter::new(router.clone());
        let server_ended = listening.map(|(listener, _)| {
            let server = http::serve(connections.api, (listener, config.tls), router, metrics.clone(), api_drain);
            start(&Threads::current(), supervisor, "the API", async move {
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

    /// Returns a function that tells the node which of its files cannot be used, for its metrics.
    pub fn unusable_files_reporter(&self) -> impl Fn(Vec<String>) + Send + use<> {
        let metrics = self.metrics.clone();
        move |files| metrics.set_unusable_files(files)
    }

    /// The address the API listens on, if it does, with the port the system chose.
    pub fn api_address(&self) -> Option<SocketAddr> {
        self.api
    }

    /// The HTTP API for this process. It may outlive the node, and answers then that the node has shut down.
    pub fn router(&self) -> Router {
        self.local_router.router()
    }

    /// The same for the node's owner: he is not asked who he is.
    pub fn own_router(&self) -> Router {
        self.local_router.router().layer(Extension(Principal::cluster()))
    }

    /// Ends when the node can take writes and the cluster counts on it, or when that will never be.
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

    /// Ends when the node cannot go on.
    pub async fn failed(&self) -> NodeError {
        self.replica.failed().await.into()
    }

    /// Drains and stops: leadership and shards go to other nodes, what this one has been given to do gets `within` to end.
    /// Commands and handlers that still run in the last part of that are asked to.
    /// Requests are answered until then, so that clients have time to notice that the node is not ready.
    ///
    /// Ends at once with what is fatal, if anything is meanwhile: a node without consensus neither votes nor records
    /// outcomes, and the sooner it is started again the sooner there may be a majority.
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
        // Workers ask elsewhere.
        waiters.close();
        events.close();
        replica.drain();
        let drained = async {
            // Before anything else, so that what it runs has the longest time to end.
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
                // The log has to hear of it, too.
                drain_executor.stop_within(grace / 10 * 9);
                if seam::timeout(grace, ended).await.is_none() {
                    tracing::warn!(after = ?within, "attempts were left behind; they will be repeated");
                }
            }
            // Who follows what a command prints would keep this node, and the command, for as long as it waits.
            logs.close();
            drain_api.drain();
            if let Some(ended) = server_ended {
                let _ = ended.await;
            }
            access.flush_on_shutdown(&replica).await;
            // It may have been elected while it drained.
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

/// Where others reach an API that listens there. One on all addresses is on the host by which the other nodes know this one.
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

/// Starts a part of the node; its error ends the whole. What is returned is over when the part is.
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
