//! Starts a node's components in order, and connects them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use axum::Router;
use campanile_model::NodeId;
use campanile_raft::{EffectStream, Replica, ReplicaConfig, RunQuery, RunQueryReply};
use campanile_seam::{self as seam, Clock, ThreadPool, Threads, knob};
use campanile_store::StoreError;
use campanile_store::engine::Disk;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};

use super::bind_check::reachable;
use super::config::NodeConfig;
use super::fd_budget::ConnectionLimits;
use super::reload::Reloadable;
use super::{Node, NodeError, gauges, scrub};
use crate::auth::{Auth, SingleSignOn};
use crate::definition::check_node_labels;
use crate::definition::plan_cache::PlanCache;
use crate::delivery::{Dispatcher, DispatcherConfig, DispatcherHandle, Query, Targets};
use crate::drain::{self, Drain};
use crate::events::brokers::{self, Publishers};
use crate::executor::output::Logs;
use crate::executor::{self, Executor, Runners};
use crate::leader::prepare::Preparer;
use crate::leader::scheduler::{self, SchedulerConfig};
use crate::leader::{self, observer};
use crate::run_feed;
use crate::service::claims::waiters;
use crate::service::{self, Service, read_local_output};
use crate::telemetry::certificates::Certificates;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::run_log;
use crate::telemetry::traces::Tracer;
use crate::transport::common::admission::{BatchLimiter, BodyBudget};
use crate::transport::common::subscribers::Subscribers;
use crate::transport::common::{Api, ApiState};
use crate::transport::listener;
use crate::transport::listener::LocalRouter;

/// Consensus, the leader's own work and deliveries have separate threads, so that none delays another, and requests
/// delay none. Consensus has only one: its tasks hand each entry to each other, and waking a thread for that costs more
/// than the task.
const CONSENSUS_THREADS: usize = 1;

const LEADER_THREADS: usize = 4;

const DELIVERY_THREADS: usize = 16;

/// Low-priority threads for long lists and digests, so that time-critical work runs first.
const SCAN_THREADS: usize = 4;

const INSECURE_WARNING_INTERVAL: Duration = Duration::from_secs(3600);

impl Node {
    /// Starts a node on its disk. Returns once the node listens, possibly before there is a leader. Requests are served
    /// on the caller's threads.
    ///
    /// The future is boxed, like that of [`Node::shutdown`]. Otherwise each crate that awaits it would compile it
    /// again, with everything that it starts.
    pub fn start(config: NodeConfig, disk: Arc<dyn Disk>, clock: Clock) -> BoxFuture<'static, Result<Self, NodeError>> {
        Box::pin(async move { Self::start_with_handlers_on(Threads::current(), config, disk, clock).await })
    }

    /// Like [`Node::start`], but handlers run on other threads than requests, so that they cannot delay those.
    pub fn start_with_handlers_on(
        handler_threads: Threads,
        config: NodeConfig,
        disk: Arc<dyn Disk>,
        clock: Clock,
    ) -> BoxFuture<'static, Result<Self, NodeError>> {
        Box::pin(Self::start_components(handler_threads, config, disk, clock))
    }

    async fn start_components(
        handler_threads: Threads,
        mut config: NodeConfig,
        disk: Arc<dyn Disk>,
        clock: Clock,
    ) -> Result<Self, NodeError> {
        check_node_labels(&config.labels).map_err(|rejection| NodeError::Labels(rejection.message))?;
        let (listener, address) = listen_and_advertise(&mut config).await?.unzip();
        let startup = Startup::start_replica(config, address, disk, clock).await?;
        let (drain_dispatcher, dispatcher_drain) = drain::channel();
        let (drain_executor, executor_drain) = drain::channel();
        let (drain_api, api_drain) = drain::channel();
        let draining = Arc::new(AtomicBool::new(false));

        let logs = startup.open_logs();
        let (dispatcher, queries) = DispatcherHandle::channel();
        answer_run_queries(&startup.replica, startup.config.replica.node, logs.clone(), dispatcher.clone());
        startup.start_log_writers(&logs);
        let (targets_sender, targets) = oneshot::channel();
        let dispatcher_ended = startup.start_dispatcher(dispatcher_drain, queries, targets_sender);
        startup.start_leader_work();
        let certificates = startup.start_node_checks();
        // Subscribe before the service reads the applied index, so that no event is missed in between.
        let changes =
            startup.replica.subscribe("run-events", knob!(EventEffects, run_feed::EFFECTS), run_feed::is_relevant);
        let service = startup.new_service(logs.clone(), dispatcher);
        startup.start_gauges_and_notifications(&service, targets);
        let executor_ended = startup.start_executor(&service, handler_threads, executor_drain);
        startup.start_background_work(&service);
        startup.start_wakeups(&service, changes);
        let waiters = service.waiters.clone();
        let events = service.events.clone();
        let router = startup.start_api(service, certificates, draining.clone());
        let local_router = LocalRouter::new(router.clone());
        let server_ended = listener.map(|listener| startup.start_server(listener, router, api_drain));
        Ok(Self {
            replica: startup.replica,
            api: address,
            access: startup.access,
            metrics: startup.metrics,
            local_router,
            drain_dispatcher,
            drain_executor,
            drain_api,
            draining,
            waiters,
            events,
            logs,
            settings: startup.settings,
            dispatcher_ended,
            executor_ended,
            server_ended,
            _threads: startup.pools,
        })
    }

    /// Returns a function with which the caller reports unusable configuration files, for the node's metrics.
    pub fn unusable_files_reporter(&self) -> impl Fn(Vec<String>) + Send + use<> {
        let metrics = self.metrics.clone();
        move |files| metrics.set_unusable_files(files)
    }
}

/// The node's threads. They end in the order of the fields, so consensus ends last.
pub(super) struct Pools {
    scans: ThreadPool,
    deliveries: ThreadPool,
    leading: ThreadPool,
    consensus: ThreadPool,
}

impl Pools {
    fn start() -> std::io::Result<Self> {
        let consensus = ThreadPool::start("consensus", CONSENSUS_THREADS)?;
        let leading = ThreadPool::start("leader", LEADER_THREADS)?;
        let deliveries = ThreadPool::start("deliveries", DELIVERY_THREADS)?;
        let scans = ThreadPool::start_low_priority("reading", SCAN_THREADS)?;
        Ok(Self { scans, deliveries, leading, consensus })
    }
}

/// What a node's components share once its replica runs. Each method is a phase of the node's start.
struct Startup {
    config: NodeConfig,
    /// The address that the API listens on.
    address: Option<SocketAddr>,
    connections: ConnectionLimits,
    replica: Replica,
    clock: Clock,
    plans: Arc<PlanCache>,
    metrics: Arc<Metrics>,
    access: Auth,
    tracer: Tracer,
    settings: Reloadable,
    disk_full: Arc<AtomicBool>,
    pools: Pools,
}

impl Startup {
    /// Starts the threads and the replica, which all other components need.
    async fn start_replica(
        mut config: NodeConfig,
        address: Option<SocketAddr>,
        disk: Arc<dyn Disk>,
        clock: Clock,
    ) -> Result<Self, NodeError> {
        config.replica.peer_listen = reachable(&config.replica.peer_listen, &config).await;
        config.replica.asks_callers = config.access.is_some();
        let plans = Arc::new(PlanCache::default());
        let metrics = Arc::new(Metrics::default());
        let connections =
            ConnectionLimits::within(seam::max_open_files(), config.http_connections, config.http_connections_per_host);
        metrics.connections_limit.set(connections.api as i64);
        let access = Auth::new(config.access.clone(), config.issuers.clone(), config.vault.clone());
        let preparer = Arc::new(Preparer::new(plans.clone(), access.clone(), config.vault.clone(), seam::rng()));
        let pools = Pools::start().map_err(NodeError::Threads)?;
        let replica = {
            let config = config.replica.clone();
            let clock = clock.clone();
            let starting = pools.consensus.run(async move { Replica::start(config, disk, preparer, clock).await });
            starting.await.map_err(NodeError::Threads)??
        };
        Ok(Self {
            tracer: Tracer::new(replica.clone(), config.spans.clone()),
            settings: Reloadable::new(&config),
            disk_full: Arc::default(),
            config,
            address,
            connections,
            replica,
            clock,
            plans,
            metrics,
            access,
            pools,
        })
    }

    /// Starts a component whose error stops the node. The returned channel completes when the component ends.
    fn start(
        &self,
        threads: &Threads,
        name: &'static str,
        component: impl Future<Output = Result<(), StoreError>> + Send + 'static,
    ) -> oneshot::Receiver<()> {
        let (done, ended) = oneshot::channel();
        let supervisor = self.replica.supervisor();
        let failed = supervisor.clone();
        supervisor.start_on(threads, name, async move {
            if let Err(error) = component.await {
                failed.raise(format!("{name}: {error}"));
            }
            let _ = done.send(());
        });
        ended
    }

    fn open_logs(&self) -> Logs {
        let config = &self.config;
        let dir = config.commands.as_ref().and_then(|commands| commands.logs.clone()).or(config.logs.clone());
        dir.map_or_else(Logs::default, |dir| Logs::open(dir, self.replica.levels().clone()))
    }

    fn start_log_writers(&self, logs: &Logs) {
        let Self { config, replica, tracer, .. } = self;
        let deliveries = &self.pools.deliveries;
        if let Some(path) = config.run_log.clone() {
            let ends = replica.subscribe("run-log", run_log::EFFECT_BUFFER, run_log::is_relevant);
            self.start(deliveries, "run-log", run_log::write(path, ends, replica.clone(), tracer.clone()));
        }
        self.start(deliveries, "logs", logs.clone().keep_writing().map(Ok));
        self.start(deliveries, "log-erasure", logs.clone().keep_erasing(replica.clone()));
    }

    /// Starts the dispatcher, which is built on the delivery threads and then sends its targets to `targets`.
    fn start_dispatcher(
        &self,
        drain: Drain,
        queries: mpsc::Receiver<Query>,
        targets: oneshot::Sender<Targets>,
    ) -> oneshot::Receiver<()> {
        let Self { config, connections, .. } = self;
        let config = DispatcherConfig {
            node: config.replica.node,
            weight: self.settings.delivery_weight.clone(),
            connections: connections.webhooks,
            connections_per_host: connections.webhooks_per_host,
            max_open_connections: connections.webhooks_open,
            webhook_secret: config.webhook_secret.clone(),
            api: self.address,
            networks: config.networks.clone(),
            egress: config.egress.clone(),
            vault: config.vault.clone(),
            tick: config.replica.timing.tick,
            spans: config.spans.clone(),
        };
        let replica = self.replica.clone();
        let clock = replica.cluster_clock().clone();
        let metrics = self.metrics.clone();
        self.start(&self.pools.deliveries, "dispatcher", async move {
            let dispatcher = Dispatcher::new(config, replica, clock, metrics, seam::rng());
            drop(targets.send(dispatcher.targets()));
            dispatcher.run(drain, queries).await
        })
    }

    fn start_leader_work(&self) {
        let Self { config, replica, clock, plans, metrics, tracer, settings, .. } = self;
        let Pools { leading, scans, deliveries, .. } = &self.pools;
        let timing = &config.replica.timing;
        let scheduling =
            SchedulerConfig { node: config.replica.node, catch_up_rate: config.catch_up_rate, tick: timing.tick };
        let scheduler = scheduler::run(scheduling, replica.clone(), clock.clone(), plans.clone(), metrics.clone());
        self.start(leading, "scheduler", scheduler);
        self.start(leading, "background", leader::background::run(replica.clone(), clock.clone(), plans.clone()));
        self.start(leading, "delayed-jobs", leader::delayed::run(replica.clone(), clock.clone()));
        self.start(leading, "evaluator", leader::workflows::run(replica.clone(), clock.clone()));
        self.start(leading, "inboxes", crate::events::inbox::run(replica.clone(), clock.clone()));
        self.start(scans, "alerts", leader::alerts::evaluate(replica.clone(), metrics.clone()));
        self.start(deliveries, "observer", observer::run(replica.clone(), metrics.clone(), tracer.clone()));
        self.start(leading, "zones", leader::zones::run(replica.clone(), settings.info.subscribe(), timing.beat));
    }

    /// Starts watching the node's disk and certificates, and reports how secure the node is.
    fn start_node_checks(&self) -> Certificates {
        let Self { config, metrics, .. } = self;
        let leading = &self.pools.leading;
        let disk_watcher = super::disk::DiskWatcher {
            replica: self.replica.clone(),
            metrics: metrics.clone(),
            is_full: self.disk_full.clone(),
            info: self.settings.info.clone(),
            min_free_bytes: config.min_free_disk_bytes,
        };
        self.start(leading, "disk", disk_watcher.run());
        let certificates = Certificates::new(config.tls.clone(), config.replica.tls.clone());
        let watched = certificates.clone();
        let clock = self.clock.clone();
        self.start(leading, "certificates", async move { watched.watch(clock).await });
        metrics.insecure.set(i64::from(config.insecure));
        metrics.set_security(config.ports().describe(&config.networks), !config.networks.lead_to_credentials());
        if config.insecure {
            let clock = self.clock.clone();
            self.start(leading, "insecure-warning", async move {
                loop {
                    tracing::warn!(
                        "running with --insecure: anyone who can reach this node can read or change everything"
                    );
                    clock.sleep(INSECURE_WARNING_INTERVAL).await;
                }
            });
        }
        certificates
    }

    fn new_service(&self, logs: Logs, deliveries: DispatcherHandle) -> Service {
        let config = &self.config;
        Service::new(service::Deps {
            insecure: config.insecure,
            replica: self.replica.clone(),
            auth: self.access.clone(),
            single_sign_on: SingleSignOn::new(config.issuers.clone(), config.egress.clone(), config.vault.clone()),
            vault: config.vault.clone(),
            clock: self.replica.cluster_clock().clone(),
            plans: self.plans.clone(),
            disk_full: self.disk_full.clone(),
            scan_threads: Threads::clone(&self.pools.scans),
            logs,
            deliveries,
            requests_per_caller: config.requests_per_caller,
            tracer: self.tracer.clone(),
            preferred_zone: config.preferred_zone.clone(),
        })
    }

    fn start_gauges_and_notifications(&self, service: &Service, targets: oneshot::Receiver<Targets>) {
        let Self { config, replica, clock, metrics, .. } = self;
        let warnings = super::warnings::Warnings::new(config.replica.cluster.clone(), service.warnings.clone());
        let gauges = gauges::watch(config.replica.node, replica.clone(), clock.clone(), metrics.clone(), warnings);
        self.start(&self.pools.leading, "gauges", gauges);
        let replica = replica.clone();
        let service = service.clone();
        self.start(&self.pools.deliveries, "notifications", async move {
            let Ok(targets) = targets.await else { return Ok(()) };
            service.targets.get_or_init(|| targets.clone());
            drop(service);
            leader::alerts::notify(replica, targets).await
        });
    }

    fn start_executor(&self, service: &Service, handler_threads: Threads, drain: Drain) -> oneshot::Receiver<()> {
        let Self { config, replica, .. } = self;
        let effects =
            replica.subscribe("executor", knob!(ExecutorEffects, executor::EFFECT_BUFFER), executor::is_relevant);
        let settings = self.settings.executor.subscribe();
        let publishers = config.connector.clone().map(|connector| Publishers::new(service.clone(), connector));
        let runners = Runners { handlers: config.handlers.clone(), publishers, backups: config.backups.clone() };
        let executor =
            Executor::new(handler_threads, service.clone(), settings, runners, effects, self.metrics.clone());
        self.start(&self.pools.deliveries, "executor", executor.run(drain))
    }

    fn start_background_work(&self, service: &Service) {
        let Self { config, replica, clock, metrics, access, settings, .. } = self;
        let Pools { leading, deliveries, .. } = &self.pools;
        self.start(deliveries, "sources", brokers::read_sources(service.clone(), config.connector.clone()));
        self.start(leading, "namespace-deletion", service.clone().finish_deletions());
        self.start(leading, "issuer-keys", access.clone().run_key_fetcher(clock.clone(), config.egress.clone()));
        let audit =
            access.clone().run_audit_flusher(replica.clone(), clock.clone(), config.audit_kept, metrics.clone());
        self.start(leading, "audit", audit);
        self.start(leading, "key-rotation", service.clone().run_key_rotation());
        self.start(leading, "missing-key-scan", service.clone().run_missing_key_scan(settings.info.clone()));
        self.start(leading, "worker-registry", service.clone().run_worker_registry());
        self.start(leading, "scrub", scrub::run(replica.clone(), clock.clone()));
    }

    /// Starts what wakes the requests that wait for a change of a run, or for a run to claim.
    fn start_wakeups(&self, service: &Service, run_changes: EffectStream) {
        let replica = &self.replica;
        self.start(&Threads::current(), "run-events", service.events.clone().run(run_changes).map(Ok));
        let ending = service.waiters.clone();
        replica.set_end_claim_handler(move |worker, claim_id| ending.end(worker, claim_id));
        let changes =
            replica.subscribe("claim-waiters", knob!(WaiterEffects, waiters::EFFECT_BUFFER), waiters::is_relevant);
        let running = service.waiters.clone().run(changes, replica.leadership(), self.clock.clone());
        self.start(&Threads::current(), "claim-waiters", running.map(Ok));
    }

    /// Builds the API, starts reporting the problems that it finds, and returns its router.
    fn start_api(&self, service: Service, certificates: Certificates, draining: Arc<AtomicBool>) -> Router {
        let config = &self.config;
        let ReplicaConfig { node, api_advertise, cluster, .. } = &config.replica;
        let own_names = config.listen.iter().chain([api_advertise]).chain(cluster.get(node));
        // Only a loopback listener restricts host names. Other machines may reach a public one under any name.
        let names =
            self.address.is_some_and(|address| address.ip().is_loopback()).then(|| own_names.cloned().collect());
        let api = Api::new(ApiState {
            service,
            metrics: self.metrics.clone(),
            certificates,
            batches: BatchLimiter::default(),
            bodies: BodyBudget::default(),
            subscribers: Subscribers::default(),
            trusted_proxies: config.trusted_proxies.clone(),
            names,
            host_checks_origin: config.host_checks_origin,
            draining,
        });
        self.start(&self.pools.scans, "problems", super::problems::report(api.clone(), self.settings.info.clone()));
        crate::transport::router(api)
    }

    fn start_server(&self, listener: seam::Listener, router: Router, drain: Drain) -> oneshot::Receiver<()> {
        let tls = self.config.tls.clone();
        let server = listener::serve(self.connections.api, listener, tls, router, self.metrics.clone(), drain);
        self.start(&Threads::current(), "api", server.map(Ok))
    }
}

/// Lets other nodes ask this one for a run's output, and for the limit that blocks its delivery.
fn answer_run_queries(replica: &Replica, node: NodeId, logs: Logs, dispatcher: DispatcherHandle) {
    let api_threads = Threads::current();
    replica.set_run_query_handler(move |run, query| {
        let logs = logs.clone();
        let dispatcher = dispatcher.clone();
        let api_threads = api_threads.clone();
        let reply = async move {
            let (attempt, from, wait) = match query {
                RunQuery::BlockedBy => {
                    return Ok(RunQueryReply { log: None, blocked_by: dispatcher.blocking_limit(run).await });
                }
                RunQuery::Output { from, wait } => (None, from, wait),
                RunQuery::AttemptOutput { attempt, from, wait } => (Some(attempt), from, wait),
            };
            tokio::select! {
                biased;
                // Fail instead of returning no output, or a client that follows the output would poll in a tight loop.
                () = logs.closed() => Err("the node is shutting down".to_owned()),
                log = read_local_output(node, &logs, run, attempt, from, wait) => {
                    Ok(RunQueryReply { log, blocked_by: None })
                }
            }
        };
        // The reply may be large, so build it off the consensus threads.
        Box::pin(async move { api_threads.run(reply).await.unwrap_or_else(|error| Err(error.to_string())) })
    });
}

/// Binds the API's address, if it has one, and advertises that address unless the configuration names another.
async fn listen_and_advertise(config: &mut NodeConfig) -> Result<Option<(seam::Listener, SocketAddr)>, NodeError> {
    let Some(given) = &config.listen else { return Ok(None) };
    let (listener, address) = listen(&reachable(given, config).await).await?;
    if config.replica.api_advertise.is_empty() {
        config.replica.api_advertise = advertised_address(address, config);
    }
    Ok(Some((listener, address)))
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
