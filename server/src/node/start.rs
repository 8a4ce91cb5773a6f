//! Starts a node's components in order, and connects them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use campanile_raft::{Replica, ReplicaConfig, RunQuery, RunQueryReply};
use campanile_seam::{self as seam, Clock, Supervisor, ThreadPool, Threads, knob};
use campanile_store::StoreError;
use campanile_store::engine::Disk;
use futures::future::BoxFuture;
use tokio::sync::oneshot;

use super::bind_check::reachable;
use super::config::NodeConfig;
use super::fd_budget::ConnectionLimits;
use super::reload::Reloadable;
use super::{Node, NodeError, gauges, scrub};
use crate::auth::{Auth, SingleSignOn};
use crate::definition::check_node_labels;
use crate::definition::plan_cache::PlanCache;
use crate::delivery::{Dispatcher, DispatcherConfig, DispatcherHandle};
use crate::drain::{self};
use crate::events::brokers::{self, Publishers};
use crate::executor::output::Logs;
use crate::executor::{self, Executor};
use crate::leader::observer;
use crate::leader::prepare::Preparer;
use crate::leader::scheduler::{self, SchedulerConfig};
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
        let listening = match &config.listen {
            Some(address) => Some(listen(&reachable(address, &config).await).await?),
            None => None,
        };
        let address = listening.as_ref().map(|(_, address)| *address);
        if let Some(address) = address.filter(|_| config.replica.api_advertise.is_empty()) {
            config.replica.api_advertise = advertised_address(address, &config);
        }
        config.replica.peer_listen = reachable(&config.replica.peer_listen, &config).await;
        config.replica.asks_callers = config.access.is_some();
        let node = config.replica.node;
        let plans = Arc::new(PlanCache::default());
        let metrics = Arc::new(Metrics::default());
        let connections =
            ConnectionLimits::within(seam::max_open_files(), config.http_connections, config.http_connections_per_host);
        metrics.connections_limit.set(connections.api as i64);
        let access = Auth::new(config.access.clone(), config.issuers.clone(), config.vault.clone());
        let preparer = Arc::new(Preparer::new(plans.clone(), access.clone(), config.vault.clone(), seam::rng()));
        let consensus = ThreadPool::start("consensus", CONSENSUS_THREADS).map_err(NodeError::Threads)?;
        let leading = ThreadPool::start("leader", LEADER_THREADS).map_err(NodeError::Threads)?;
        let deliveries = ThreadPool::start("deliveries", DELIVERY_THREADS).map_err(NodeError::Threads)?;
        let scans = ThreadPool::start_low_priority("reading", SCAN_THREADS).map_err(NodeError::Threads)?;
        let replica = {
            let config = config.replica.clone();
            let disk = disk.clone();
            let clock = clock.clone();
            let starting = consensus.run(async move { Replica::start(config, disk, preparer, clock).await });
            starting.await.map_err(NodeError::Threads)??
        };

        let (drain_dispatcher, dispatcher_drain) = drain::channel();
        let (drain_executor, executor_drain) = drain::channel();
        let (drain_api, api_drain) = drain::channel();
        let draining = Arc::new(AtomicBool::new(false));
        let disk_full = Arc::new(AtomicBool::new(false));

        let logs = config.commands.as_ref().and_then(|commands| commands.logs.clone()).or(config.logs.clone());
        let logs = logs.map_or_else(Logs::default, |dir| Logs::open(dir, replica.levels().clone()));
        let (dispatcher_handle, queries) = DispatcherHandle::channel();
        let query_logs = logs.clone();
        let query_dispatcher = dispatcher_handle.clone();
        let api_threads = Threads::current();
        replica.set_run_query_handler(move |run, query| {
            let logs = query_logs.clone();
let dispatcher_handle = query_dispatcher.clone();
let api_threads = api_threads.clone();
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
        let tracer = Tracer::new(replica.clone(), config.spans.clone());
        if let Some(path) = config.run_log.clone() {
            let ends = replica.subscribe("run-log", run_log::EFFECT_BUFFER, run_log::is_relevant);
            start(&deliveries, supervisor, "run-log", run_log::write(path, ends, replica.clone(), tracer.clone()));
        }
        let writing = logs.clone().keep_writing();
        start(&deliveries, supervisor, "logs", async move {
            writing.await;
            Ok(())
        });
        let erasing = logs.clone().keep_erasing(replica.clone());
        start(&deliveries, supervisor, "log-erasure", erasing);
        let settings = Reloadable::new(&config);
        let (targets_sender, targets) = oneshot::channel();
        let dispatcher = {
            let config = DispatcherConfig {
                node,
                weight: settings.delivery_weight.clone(),
                connections: connections.webhooks,
                connections_per_host: connections.webhooks_per_host,
                max_open_connections: connections.webhooks_open,
                webhook_secret: config.webhook_secret.clone(),
                api: address,
                networks: config.networks.clone(),
                egress: config.egress.clone(),
                vault: config.vault.clone(),
                tick: config.replica.timing.tick,
                spans: config.spans.clone(),
            };
            let (replica, clock, metrics) = (replica.clone(), replica.cluster_clock().clone(), metrics.clone());
            async move {
                let dispatcher = Dispatcher::new(config, replica, clock, metrics, seam::rng());
                drop(targets_sender.send(dispatcher.targets()));
                dispatcher.run(dispatcher_drain, queries).await
            }
        };
        let dispatcher_ended = start(&deliveries, supervisor, "dispatcher", dispatcher);
        let scheduler = scheduler::run(
            SchedulerConfig { node, catch_up_rate: config.catch_up_rate, tick: config.replica.timing.tick },
            replica.clone(),
            clock.clone(),
            plans.clone(),
            metrics.clone(),
        );
        start(&leading, supervisor, "scheduler", scheduler);
        start(
            &leading,
            supervisor,
            "background",
            crate::leader::background::run(replica.clone(), clock.clone(), plans.clone()),
        );
        start(&leading, supervisor, "delayed-jobs", crate::leader::delayed::run(replica.clone(), clock.clone()));
        start(&leading, supervisor, "evaluator", crate::leader::workflows::run(replica.clone(), clock.clone()));
        start(&leading, supervisor, "inboxes", crate::events::inbox::run(replica.clone(), clock.clone()));
        start(&scans, supervisor, "alerts", crate::leader::alerts::evaluate(replica.clone(), metrics.clone()));
        start(&deliveries, supervisor, "observer", observer::run(replica.clone(), metrics.clone(), tracer.clone()));
        start(
            &leading,
            supervisor,
            "zones",
            crate::leader::zones::run(replica.clone(), settings.info.subscribe(), config.replica.timing.beat),
        );
        let disk_watcher = super::disk::DiskWatcher {
            replica: replica.clone(),
            metrics: metrics.clone(),
            is_full: disk_full.clone(),
            info: settings.info.clone(),
            min_free_bytes: config.min_free_disk_bytes,
        };
        start(&leading, supervisor, "disk", disk_watcher.run());
        let certificates = Certificates::new(config.tls.clone(), config.replica.tls.clone());
        let watched = certificates.clone();
        let watch_clock = clock.clone();
        start(&leading, supervisor, "certificates", async move { watched.watch(watch_clock).await });
        metrics.insecure.set(i64::from(config.insecure));
        metrics.set_security(config.ports().describe(&config.networks), !config.networks.lead_to_credentials());
        if config.insecure {
            let clock = clock.clone();
            start(&leading, supervisor, "insecure-warning", async move {
                loop {
                    tracing::warn!(
                        "running with --insecure: anyone who can reach this node can read or change everything"
                    );
                    clock.sleep(INSECURE_WARNING_INTERVAL).await;
                }
            });
        }

        // Subscribe before the service reads the applied index, so that no event is missed in between.
        let changes = replica.subscribe("run-events", knob!(EventEffects, run_feed::EFFECTS), run_feed::is_relevant);
        let service = Service::new(service::Deps {
            insecure: config.insecure,
            replica: replica.clone(),
            auth: access.clone(),
            single_sign_on: SingleSignOn::new(config.issuers.clone(), config.egress.clone(), config.vault.clone()),
            vault: config.vault.clone(),
            clock: replica.cluster_clock().clone(),
            plans,
            disk_full,
            scan_threads: Threads::clone(&scans),
            logs,
            deliveries: dispatcher_handle,
            requests_per_caller: config.requests_per_caller,
            tracer,
            preferred_zone: config.preferred_zone.clone(),
        });
        let warnings = super::warnings::Warnings::new(config.replica.cluster.clone(), service.warnings.clone());
        let gauges = gauges::watch(node, replica.clone(), clock.clone(), metrics.clone(), warnings);
        start(&leading, supervisor, "gauges", gauges);
        let notifying = replica.clone();
        let testing = service.clone();
        start(&deliveries, supervisor, "notifications", async move {
            let Ok(targets) = targets.await else { return Ok(()) };
            testing.targets.get_or_init(|| targets.clone());
            drop(testing);
            crate::leader::alerts::notify(notifying, targets).await
        });
        let executor_effects =
            replica.subscribe("executor", knob!(ExecutorEffects, executor::EFFECT_BUFFER), executor::is_relevant);
        let executor = Executor::new(
            handler_threads,
            service.clone(),
            settings.executor.subscribe(),
            (
                config.handlers.clone(),
                config.connector.clone().map(|connector| Publishers::new(service.clone(), connector)),
                config.backups.clone(),
            ),
            executor_effects,
            metrics.clone(),
        );
        let executor_ended = start(&deliveries, supervisor, "executor", executor.run(executor_drain));
        start(&deliveries, supervisor, "sources", brokers::read_sources(service.clone(), config.connector.clone()));
        start(&leading, supervisor, "namespace-deletion", service.clone().finish_deletions());
        start(
            &leading,
            supervisor,
            "issuer-keys",
            access.clone().run_key_fetcher(clock.clone(), config.egress.clone()),
        );
        let audit =
            access.clone().run_audit_flusher(replica.clone(), clock.clone(), config.audit_kept, metrics.clone());
        start(&leading, supervisor, "audit", audit);
        start(&leading, supervisor, "key-rotation", service.clone().run_key_rotation());
        start(&leading, supervisor, "missing-key-scan", service.clone().run_missing_key_scan(settings.info.clone()));
        start(&leading, supervisor, "worker-registry", service.clone().run_worker_registry());
        start(&leading, supervisor, "scrub", scrub::run(replica.clone(), clock.clone()));
        let waiters = service.waiters.clone();
        let events = service.events.clone();
        let logs = service.logs.clone();
        let running = events.clone().run(changes);
        start(&Threads::current(), supervisor, "run-events", async move {
            running.await;
            Ok(())
        });
        let ending = waiters.clone();
        replica.set_end_claim_handler(move |worker, claim_id| ending.end(worker, claim_id));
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
            batches: BatchLimiter::default(),
            bodies: BodyBudget::default(),
            subscribers: Subscribers::default(),
            trusted_proxies: config.trusted_proxies.clone(),
            names,
            host_checks_origin: config.host_checks_origin,
            draining: draining.clone(),
        };
        let api = Api::new(state);
        start(&scans, supervisor, "problems", super::problems::report(api.clone(), settings.info.clone()));
        let router = crate::transport::router(api);
        let local_router = LocalRouter::new(router.clone());
        let server_ended = listening.map(|(listener, _)| {
            let server = listener::serve(connections.api, listener, config.tls, router, metrics.clone(), api_drain);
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
            settings,
            dispatcher_ended,
            executor_ended,
            server_ended,
            _threads: [scans, deliveries, leading, consensus],
        })
    }

    /// Returns a function with which the caller reports unusable configuration files, for the node's metrics.
    pub fn unusable_files_reporter(&self) -> impl Fn(Vec<String>) + Send + use<> {
        let metrics = self.metrics.clone();
        move |files| metrics.set_unusable_files(files)
    }
}

pub(super) async fn listen(address: &str) -> Result<(seam::Listener, SocketAddr), NodeError> {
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
pub(super) fn start(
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
