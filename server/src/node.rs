//! A node, embeddable: started on a disk and a clock, it replicates, answers, conducts when it leads, and delivers.
//! Nothing here is global, so many nodes may live in one process.

mod leaving;

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::{Extension, Router};
use campanile_model::{Labels, Millis, limits};
use campanile_raft::{AboutRun, Asked, Replica, ReplicaConfig, StartError};
use campanile_seam::tls::Tls;
use campanile_seam::{self as seam, Clock, Failure, OwnThreads, Supervisor, Threads, bound};
use campanile_store::StoreError;
use campanile_store::engine::Disk;
use futures::future::BoxFuture;
use tokio::sync::oneshot;

use crate::access::{Access, FileTokens, Issuers, Principal};
use crate::api::{self, ApiState};
use crate::certificates::Certificates;
use crate::conductor::{self, ConductorConfig};
use crate::definition::check_node_labels;
use crate::dispatcher::{Deliveries, Dispatcher, DispatcherConfig, Egress, Networks};
use crate::drain::{self, Drainer};
use crate::events::{self, RunEvents};
use crate::executor::{self, CommandsConfig, Executor, Handlers};
use crate::exposure::Ports;
use crate::files::Connections;
use crate::gauges;
use crate::http::{self, Door};
use crate::logs::Logs;
use crate::metrics::Metrics;
use crate::plans::Plans;
use crate::prepare::Preparer;
use crate::room::{self, Room};
use crate::service::{Service, is_taken_in, printed};
use crate::vault::Vault;
use crate::wear;
use leaving::{all_stop, hand_over, hear_who_stays, stay_for_others};

/// Threads for consensus, with the wheel, and for deliveries: neither is held up by the other, nor by requests.
const CONSENSUS_THREADS: usize = 4;
const DELIVERY_THREADS: usize = 16;
/// For long lists and digests, behind all others: whatever has to be on time goes before them.
const READING_THREADS: usize = 4;
const WARN_EVERY: Duration = Duration::from_secs(3600);
/// Between two looks at whether a node that starts can take writes.
const READY_AGAIN: Duration = Duration::from_millis(10);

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
    access: Access,
    metrics: Arc<Metrics>,
    door: Door,
    /// Of the dispatcher, and then of the API.
    drain_dispatcher: Drainer,
    drain_executor: Drainer,
    drain_api: Drainer,
    draining: Arc<AtomicBool>,
    room: Room,
    events: RunEvents,
    logs: Logs,
    dispatcher_ended: oneshot::Receiver<()>,
    executor_ended: oneshot::Receiver<()>,
    server_ended: Option<oneshot::Receiver<()>>,
    /// Dropped last, when nothing else of the node is left.
    _threads: [OwnThreads; 3],
}

impl Node {
    /// Starts a node on its disk. Returns once it listens; it may still have no leader. Requests are answered on the
    /// caller's threads.
    ///
    /// Boxed, like [`Node::shutdown`]: each crate that awaits an `async fn` compiles it again, with all that it starts.
    pub fn start(config: NodeConfig, disk: Arc<dyn Disk>, clock: Clock) -> BoxFuture<'static, Result<Self, NodeError>> {
        Box::pin(Self::start_parts(config, disk, clock))
    }

    async fn start_parts(mut config: NodeConfig, disk: Arc<dyn Disk>, clock: Clock) -> Result<Self, NodeError> {
        check_node_labels(&config.labels).map_err(|refused| NodeError::Labels(refused.message))?;
        let listening = match &config.listen {
            Some(address) => Some(listen(address).await?),
            None => None,
        };
        let address = listening.as_ref().map(|(_, address)| *address);
        if let Some(address) = address.filter(|_| config.replica.api_advertise.is_empty()) {
            config.replica.api_advertise = reached_at(address, &config);
        }
        config.replica.asks_callers = config.access.is_some();
        let node = config.replica.node;
        let plans = Arc::new(Plans::default());
        let metrics = Arc::new(Metrics::default());
        let connections =
            Connections::within(seam::most_files(), config.http_connections, config.http_connections_per_host);
        metrics.connections_limit.set(connections.api as i64);
        let access = Access::new(config.access.clone(), config.issuers.clone());
        let preparer = Arc::new(Preparer::new(plans.clone(), access.clone(), config.vault.clone(), seam::rng()));
        let consensus = OwnThreads::start("consensus", CONSENSUS_THREADS).map_err(NodeError::Threads)?;
        let deliveries = OwnThreads::start("deliveries", DELIVERY_THREADS).map_err(NodeError::Threads)?;
        let reading = OwnThreads::start_behind("reading", READING_THREADS).map_err(NodeError::Threads)?;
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
        let (delivering, questions) = Deliveries::channel();
        let (its_logs, its_deliveries, answering) = (logs.clone(), delivering.clone(), Threads::current());
        replica.tell_of_runs(move |run, asked| {
            let (logs, delivering, answering) = (its_logs.clone(), its_deliveries.clone(), answering.clone());
            let told = async move {
                let (attempt, from, wait) = match asked {
                    Asked::HeldBy => return Ok(AboutRun { log: None, held_by: delivering.held_by(run).await }),
                    Asked::Printed { from, wait } => (None, from, wait),
                    Asked::PrintedBy { attempt, from, wait } => (Some(attempt), from, wait),
                };
                tokio::select! {
                    biased;
                    // Nobody waits here any more: who follows it would ask again and again.
                    () = logs.closed() => Err("it is shutting down".to_owned()),
                    log = printed(node, &logs, run, attempt, from, wait) => Ok(AboutRun { log, held_by: None }),
                }
            };
            // It may be much: consensus is not to wait until it is put together.
            Box::pin(async move { answering.run(told).await.unwrap_or_else(|error| Err(error.to_string())) })
        });

        let supervisor = replica.supervisor();
        let dispatcher = {
            let config = DispatcherConfig {
                node,
                weight: config.delivery_weight,
                connections: connections.webhooks,
                connections_per_host: connections.webhooks_per_host,
                connections_open: connections.webhooks_open,
                webhook_secret: config.webhook_secret.clone(),
                api: address,
                networks: config.networks.clone(),
                egress: config.egress.clone(),
                vault: config.vault.clone(),
                tick: config.replica.timing.tick,
            };
            let (replica, clock, metrics) = (replica.clone(), clock.clone(), metrics.clone());
            async move {
                Dispatcher::new(config, replica, clock, metrics, seam::rng()).run(dispatcher_drain, questions).await
            }
        };
        let dispatcher_ended = start(&deliveries, supervisor, "the dispatcher", dispatcher);
        let conductor = conductor::run(
            ConductorConfig { node, catch_up_rate: config.catch_up_rate, tick: config.replica.timing.tick },
            replica.clone(),
            clock.clone(),
            plans.clone(),
            metrics.clone(),
        );
        start(&consensus, supervisor, "the conductor", conductor);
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
        let (watched, its_clock) = (certificates.clone(), clock.clone());
        start(&consensus, supervisor, "the certificates", async move { watched.watch(its_clock).await });
        metrics.insecure.set(i64::from(config.insecure));
        metrics.show_guard(config.ports().describe(&config.networks), !config.networks.lead_to_credentials());
        start(&consensus, supervisor, "the gauges", gauges);
        if config.insecure {
            let clock = clock.clone();
            start(&consensus, supervisor, "the warning", async move {
                loop {
                    tracing::warn!("anyone who reaches this node may do everything, or read everything (--insecure)");
                    clock.sleep(WARN_EVERY).await;
                }
            });
        }

        // Subscribed before the service looks how far the log has come: so no event falls between the two.
        let changes = replica.subscribe("the events of runs", bound!(EventEffects, events::EFFECTS), events::concerns);
        let service = Service::new(
            (node, config.insecure),
            (replica.clone(), Threads::clone(&reading)),
            (access.clone(), config.vault.clone()),
            clock.clone(),
            plans,
            disk_full,
            (logs, delivering),
        );
        let changes_for_it =
            replica.subscribe("the executor", bound!(ExecutorEffects, executor::EFFECTS), executor::concerns);
        let executor = Executor::new(
            service.clone(),
            config.labels.clone(),
            config.commands.as_ref(),
            config.handlers.clone(),
            changes_for_it,
            metrics.clone(),
        );
        let executor_ended = start(&deliveries, supervisor, "the executor", executor.run(executor_drain));
        start(&consensus, supervisor, "the deletion of namespaces", service.clone().finish_deletions());
        start(
            &consensus,
            supervisor,
            "the keys of issuers",
            access.clone().ask_issuers(clock.clone(), config.egress.clone()),
        );
        let audit = access.clone().tell(replica.clone(), clock.clone(), config.audit_kept, metrics.clone());
        start(&consensus, supervisor, "the audit", audit);
        start(&consensus, supervisor, "the sealing of secrets", service.clone().seal_anew());
        start(&consensus, supervisor, "the search for lost keys", service.clone().look_for_lost_keys());
        start(&consensus, supervisor, "the hearing of workers", service.clone().hear_workers());
        start(&consensus, supervisor, "the search for rot", wear::look_for(replica.clone(), clock.clone()));
        let (room, events, logs) = (service.room.clone(), service.events.clone(), service.logs.clone());
        let following = events.clone().follow(changes);
        start(&Threads::current(), supervisor, "the events of runs", async move {
            following.await;
            Ok(())
        });
        let changes = replica.subscribe("the waiting room", bound!(RoomEffects, room::EFFECTS), room::concerns);
        let following = room.clone().follow(changes, replica.leadership(), clock.clone());
        start(&Threads::current(), supervisor, "the waiting room", async move {
            following.await;
            Ok(())
        });
        let ReplicaConfig { api_advertise, cluster, .. } = &config.replica;
        let own = config.listen.iter().chain([api_advertise]).chain(cluster.get(&node));
        // A machine on its network reaches one that listens there, with any name.
        let names = address.is_some_and(|address| address.ip().is_loopback()).then(|| own.cloned().collect());
        let state = ApiState {
            service,
            metrics: metrics.clone(),
            certificates,
            batches: api::Admission::default(),
            bodies: api::Bodies::default(),
            followers: api::Followers::default(),
            paces: api::Paces::new(config.requests_per_caller),
            trusted_proxies: config.trusted_proxies.clone(),
            names,
            draining: draining.clone(),
        };
        let router = api::router(state);
        let door = Door::to(router.clone());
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
            door,
            drain_dispatcher,
            drain_executor,
            drain_api,
            draining,
            room,
            events,
            logs,
            dispatcher_ended,
            executor_ended,
            server_ended,
            _threads: [reading, deliveries, consensus],
        })
    }

    /// Returns a function that tells the node which of its files cannot be used, for its metrics.
    pub fn unusable_files_reporter(&self) -> impl Fn(Vec<String>) + Send + use<> {
        let metrics = self.metrics.clone();
        move |files| metrics.show_unusable_files(files)
    }

    /// The address the API listens on, if it does, with the port the system chose.
    pub fn api_address(&self) -> Option<SocketAddr> {
        self.api
    }

    /// The HTTP API for this process. It may outlive the node, and answers then that the node has shut down.
    pub fn router(&self) -> Router {
        self.door.router()
    }

    /// The same for the node's owner: he is not asked who he is.
    pub fn own_router(&self) -> Router {
        self.door.router().layer(Extension(Principal::cluster()))
    }

    /// Ends when the node can take writes and the cluster counts on it, or when that will never be.
    pub async fn ready(&self) -> Result<(), NodeError> {
        let mut leadership = self.replica.leadership();
        let ready = async {
            while leadership.borrow_and_update().leader.is_none()
                || self.replica.read_barrier().await.is_err()
                || !is_taken_in(&self.replica)
            {
                if self.replica.is_removed() {
                    return Err(NodeError::Removed);
                }
                let _ = seam::timeout(READY_AGAIN, leadership.changed()).await;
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
        Box::pin(self.stop_parts(within))
    }

    async fn stop_parts(self, within: Duration) -> Result<(), NodeError> {
        let Self { door, replica, drain_dispatcher, drain_executor, drain_api, draining, room, events, .. } = self;
        let (dispatcher_ended, executor_ended, logs) = (self.dispatcher_ended, self.executor_ended, self.logs);
        let (server_ended, access) = (self.server_ended, self.access);
        replica.supervisor().expect_the_end();
        draining.store(true, Ordering::Relaxed);
        // Workers ask elsewhere.
        room.close();
        events.close();
        replica.drain();
        let drained = async {
            // Before anything else, so that what it runs has the longest time to end.
            drain_executor.drain();
            hear_who_stays(&replica).await;
            hand_over(&replica).await;
            drain_dispatcher.drain();
            let mut ended = pin!(async {
                drop((dispatcher_ended.await, executor_ended.await));
                stay_for_others(&replica).await;
            });
            let last = (within / 3).min(limits::STOP_WITHIN.to_std());
            if seam::timeout(within - last, ended.as_mut()).await.is_none() {
                // The log has to hear of it, too.
                drain_executor.end(last / 10 * 9);
                if seam::timeout(last, ended).await.is_none() {
                    tracing::warn!(after = ?within, "attempts were left behind; they will be repeated");
                }
            }
            // Who follows what a command prints would keep this node, and the command, for as long as it waits.
            logs.close();
            drain_api.drain();
            if let Some(ended) = server_ended {
                let _ = ended.await;
            }
            access.tell_the_last(&replica).await;
            // It may have been elected while it drained.
            if !all_stop(&replica) {
                hand_over(&replica).await;
            }
        };
        tokio::select! {
            biased;
            failure = replica.failed() => return Err(failure.into()),
            () = drained => {}
        }
        drop(door);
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
fn reached_at(address: SocketAddr, config: &NodeConfig) -> String {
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
    part: impl Future<Output = Result<(), StoreError>> + Send + 'static,
) -> oneshot::Receiver<()> {
    let (done, ended) = oneshot::channel();
    let failed = supervisor.clone();
    supervisor.start_on(threads, name, async move {
        if let Err(error) = part.await {
            failed.raise(format!("{name}: {error}"));
        }
        let _ = done.send(());
    });
    ended
}
