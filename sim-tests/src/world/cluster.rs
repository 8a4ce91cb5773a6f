//! The simulated machines. Each has an address, a disk and clocks that outlive the node process running on it.
//!
//! This module configures the nodes and controls their machines (kill, power cut, wipe). The nodes run the product's
//! own code.

mod incarnation;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use campanile_model::{Grant, Labels, Level, NodeId, Part, RunId, Token, limits};
use campanile_raft::{Limits, ReplicaConfig, SnapshotPolicy, Timing};
use campanile_seam::{Clock, knob, sim};
use campanile_server::{
    CommandsConfig, Egress, FileToken, FileTokens, HandlerContext, HandlerError, Handlers, Issuer, Issuers, Networks,
    NodeConfig, Rules, read_token,
};
use campanile_store::engine::MemDisk;
use madsim::runtime::Handle;
use rand::RngExt;
use tokio::sync::{mpsc, watch};

use super::keyring::Keyring;
use super::observe::NodeIds;
use crate::history::{AuthEvent, CATCH_UP_RATE, CONNECTIONS, CONNECTIONS_PER_HOST, Event, NodeEvent};
use crate::scenario::TimeScale;
use crate::scenario::settings::Settings;
use crate::scenario::world::World;
use crate::scenario::zones::Zones;
use crate::workload::clients::MASTER_KEY;
use crate::workload::definitions::FastForward;
use crate::workload::recorder::Recorder;
use crate::workload::{auth, generate, workers};
use crate::world::steady;
use incarnation::run_node;

/// How often a node's Raft state is polled. At the coarse time scale it is polled once a minute.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Low, so that some commands have to wait.
const EXEC_CONCURRENCY: usize = 2;
/// The commands of a user's definitions must not wait for a limit that real nodes do not have.
const EXEC_CONCURRENCY_OF_DEFINITIONS: usize = 64;

/// Returns the token file that makes the workloads' master token an admin.
fn master_token_file() -> FileTokens {
    let (name, hash) = read_token(MASTER_KEY).expect("the master token is well-formed");
    let grants = vec![Grant { role: "admin".into(), ..Grant::default() }];
    FileTokens::new([(name.to_owned(), FileToken { hash: Some(hash), grants, ..FileToken::default() })].into())
}

/// Returns a JWT issuer. Its group `visitors` may operate the auth workload's namespace, and its group `staff` has the
/// admin role.
fn test_issuers() -> Issuers {
    let grant = |role: &str, namespace: Option<&str>| {
        vec![Grant { role: role.into(), namespace: namespace.map(str::to_owned), queues: Vec::new() }]
    };
    let visitors = ("visitors".to_owned(), grant("operator", Some(auth::NAMESPACE)));
    let issuer = Issuer {
        issuer: "desk".into(),
        audience: "sim".into(),
        keys: "desk.json".into(),
        name: "sub".into(),
        groups: "groups".into(),
        grants: [visitors, ("staff".to_owned(), grant("admin", None))].into(),
    };
    let issuers = Issuers::default();
    issuers.replace([("desk".to_owned(), issuer)].into());
    issuers.learn("desk", "desk.json", auth::ISSUER_KEYS).expect("the issuer's key set is valid");
    issuers
}

/// Returns the programs that a node may execute.
fn programs(id: NodeId) -> Vec<String> {
    if workers::has_exec_program(id) { vec!["/bin/sleep".to_owned()] } else { Vec::new() }
}

/// Returns a node's labels.
fn labels(id: NodeId, zones: Option<&Zones>) -> Labels {
    let zone = zones.and_then(|zones| zones.zone_of(id)).map(|zone| (campanile_model::ZONE_LABEL, zone));
    let labels = zone.into_iter().chain([(workers::ZONE_LABEL, workers::zone(id))]);
    labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// Registers a handler that takes two seconds and sometimes panics on the first attempt.
fn handlers() -> Handlers {
    struct HandlerGuard {
        run: RunId,
        token: Token,
        started_at: tokio::time::Instant,
        is_done: bool,
    }
    impl HandlerGuard {
        async fn work(&mut self) {
            tokio::time::sleep(Duration::from_millis(workers::HANDLER_MS)).await;
            self.is_done = true;
        }
    }
    impl Drop for HandlerGuard {
        fn drop(&mut self) {
            let ended = workers::handler_ended_ago(self.started_at.elapsed(), self.is_done);
            sim::record_execution(sim::Execution { run: self.run, token: self.token, ended: Some(ended) });
        }
    }
    let handlers = Handlers::default();
    handlers.register(workers::HANDLER_TASK, |context: HandlerContext, (): ()| async move {
        if context.attempt == 1 && campanile_seam::rng().random_bool(0.2) {
            // `panic!` would call the panic hook, which records a node crash.
            std::panic::resume_unwind(Box::new("the press is jammed"));
        }
        let HandlerContext { run, token, .. } = context;
        let mut guard = HandlerGuard { run, token, started_at: tokio::time::Instant::now(), is_done: false };
        sim::record_execution(sim::Execution { run, token, ended: None });
        guard.work().await;
        match context.part {
            Some(Part { index: 0, .. }) => Err(HandlerError::Refused(workers::FIRST_CHILD_ERROR.into())),
            _ => Ok(()),
        }
    });
    handlers
}

/// The most recently polled state of a node.
#[derive(Clone, Debug, Default)]
pub struct NodeSummary {
    pub term: u64,
    pub is_leader: bool,
    pub ready: bool,
    pub leader: Option<NodeId>,
    pub applied: u64,
    /// The index of the entry that created the oldest live run.
    pub oldest_run: Option<u64>,
    /// The membership as this node sees it.
    pub members: Vec<NodeId>,
}

/// A notification that a node process exited on its own.
#[derive(Debug)]
pub struct NodeExit {
    pub node: NodeId,
    /// Whether the node shut down on request, rather than because of a failure.
    pub is_graceful: bool,
}

/// One machine.
pub struct Host {
    pub id: NodeId,
    pub machine: madsim::task::NodeId,
    pub disk: MemDisk,
    pub clock: Clock,
    terminate: watch::Sender<u64>,
    /// Whether the next incarnation listens on a peer port that its peers do not know.
    wrong_peer_port: Arc<AtomicBool>,
    /// Whether the next incarnation founds a cluster of its own.
    founds_alone: Arc<AtomicBool>,
    /// The highest feature level that the installed build supports.
    build: Arc<AtomicU16>,
    pub up: bool,
    /// A fault has suspended the process.
    is_paused: Arc<AtomicBool>,
    /// The process was asked to shut down and has not exited yet.
    stopping: bool,
}

/// All machines.
pub struct Cluster {
    pub hosts: BTreeMap<NodeId, Host>,
    /// The number of initial nodes.
    pub founders: u32,
    /// The secret with which nodes sign the webhooks of tasks that have none of their own.
    pub webhook_secret: Option<String>,
    pub preferred_zone: Option<String>,
    /// `None` if the nodes have no zones.
    pub zones: Option<Zones>,
    pub settings: Settings,
    pub world: World,
    time_scale: TimeScale,
    recorder: Recorder,
    names: NodeIds,
    exit_sender: mpsc::UnboundedSender<NodeExit>,
    summaries: Arc<Mutex<BTreeMap<NodeId, NodeSummary>>>,
    /// The offset from madsim's wall clock to the scenario's wall clock.
    wall_shift_ms: i64,
    /// The highest feature level of the build that new machines get.
    newest_level: Level,
    /// That of the build that the cluster started on.
    first_level: Level,
    /// Whether nodes authenticate clients and peers.
    pub auth_enabled: bool,
    /// Whether nodes have keys to encrypt secrets with, even without authentication.
    pub has_secrets: bool,
    pub has_definitions: bool,
    /// Whether the workloads call the only node directly, and not over the network.
    pub is_in_process: bool,
    /// Whether the initial nodes know each other by host names.
    pub has_host_names: bool,
    pub fast_forward: Option<FastForward>,
    pub keyring: Keyring,
    /// The fake message broker.
    pub connector: Option<Arc<dyn campanile_seam::broker::Connector>>,
}

/// Everything that one incarnation of a node needs.
#[derive(Clone)]
struct Incarnation {
    config: NodeConfig,
    disk: MemDisk,
    clock: Clock,
    recorder: Recorder,
    summaries: Arc<Mutex<BTreeMap<NodeId, NodeSummary>>>,
    exit_sender: mpsc::UnboundedSender<NodeExit>,
    terminate: watch::Receiver<u64>,
    wrong_peer_port: Arc<AtomicBool>,
    founds_alone: Arc<AtomicBool>,
    build: Arc<AtomicU16>,
    poll_interval: Duration,
    fast_forward: Option<FastForward>,
}

impl Cluster {
    pub fn new(
        founders: u32,
        newest_level: Level,
        time_scale: TimeScale,
        recorder: Recorder,
        names: NodeIds,
        wall_shift_ms: i64,
    ) -> (Self, mpsc::UnboundedReceiver<NodeExit>) {
        let (exit_sender, exits) = mpsc::unbounded_channel();
        let summaries = Arc::default();
        let hosts = BTreeMap::new();
        (
            Self {
                hosts,
                founders,
                webhook_secret: None,
                preferred_zone: None,
                zones: None,
                settings: Settings::default(),
                world: World::default(),
                time_scale,
                recorder,
                names,
                exit_sender,
                summaries,
                wall_shift_ms,
                newest_level,
                first_level: newest_level,
                auth_enabled: false,
                has_secrets: false,
                has_definitions: false,
                is_in_process: false,
                has_host_names: false,
                fast_forward: None,
                connector: None,
                keyring: Keyring::default(),
            },
            exits,
        )
    }

    /// Creates a machine with an empty disk and starts a node on it.
    pub fn add(&mut self, id: NodeId) {
        let disk = MemDisk::new();
        steady::set_sync_delay(&disk, self.world.sync);
        let clock = Clock::system();
        clock.shift(self.wall_shift_ms);
        self.fast_forward.iter().for_each(|time| time.add_clock(&clock));
        let (terminate, terminated) = watch::channel(0);
        let wrong_peer_port = Arc::new(AtomicBool::new(false));
        let founds_alone = Arc::new(AtomicBool::new(false));
        let build = Arc::new(AtomicU16::new(self.newest_level.0));
        let incarnation = Incarnation {
            config: self.config(id),
            disk: disk.clone(),
            clock: clock.clone(),
            recorder: self.recorder.clone(),
            summaries: self.summaries.clone(),
            exit_sender: self.exit_sender.clone(),
            terminate: terminated,
            wrong_peer_port: wrong_peer_port.clone(),
            founds_alone: founds_alone.clone(),
            build: build.clone(),
            fast_forward: self.fast_forward.clone(),
            poll_interval: if self.time_scale == TimeScale::Coarse { POLL_INTERVAL * 1200 } else { POLL_INTERVAL },
        };
        let handle = Handle::current()
            .create_node()
            .name(format!("node-{id}"))
            .ip(machine_ip(id))
            .restart_on_panic()
            .init(move || run_node(incarnation.clone()))
            .build();
        self.names.set(handle.id(), id);
        campanile_seam::links::set_address(handle.id(), machine_ip(id));
        campanile_seam::links::set_name(host_name(id), machine_ip(id));
        for other in self.hosts.keys() {
            let round_trip = self.world.round_trip_between(id, *other).to_std();
            campanile_seam::delay::set_round_trip(machine_ip(id), machine_ip(*other), round_trip);
        }
        let is_paused = Arc::default();
        if self.world.throttle.0 > 0 {
            tokio::spawn(steady::throttle(handle.id(), self.world.throttle, Arc::downgrade(&is_paused)));
        }
        self.hosts.insert(
            id,
            Host {
                id,
                machine: handle.id(),
                disk,
                clock,
                terminate,
                wrong_peer_port,
                founds_alone,
                build,
                up: true,
                is_paused,
                stopping: false,
            },
        );
    }

    /// Releases the newest build. New machines get it at once, and existing machines when they are upgraded.
    pub fn release_newest_build(&mut self) {
        self.newest_level = Level::NEWEST;
    }

    /// Returns the machines that have an older build.
    pub fn outdated(&self) -> Vec<NodeId> {
        let is_outdated = |host: &&Host| host.build.load(Ordering::Relaxed) < self.newest_level.0;
        self.hosts.values().filter(is_outdated).map(|host| host.id).collect()
    }

    /// Kills the node, and switches its machine from the old build to the newest one or back. Returns whether the node
    /// was running.
    pub fn toggle_build(&mut self, node: NodeId) -> bool {
        let was_running = self.hosts.get(&node).is_some_and(|host| host.up);
        self.kill(node);
        if let Some(host) = self.hosts.get(&node) {
            let has_newest = host.build.load(Ordering::Relaxed) == self.newest_level.0;
            host.build.store(if has_newest { self.first_level.0 } else { self.newest_level.0 }, Ordering::Relaxed);
        }
        was_running
    }

    /// Upgrades every machine that has an older build.
    pub fn upgrade_all(&mut self) {
        for node in self.outdated() {
            if self.toggle_build(node) {
                self.start(node);
            }
        }
    }

    /// Searches all disks for secrets in plaintext, and records the result.
    pub fn search_disks(&self) {
        for host in self.hosts.values() {
            let has_plaintext =
                [auth::SECRET_PREFIX].iter().chain(&generate::SECRETS).any(|secret| host.disk.contains_text(secret));
            self.recorder.record(Event::Access(AuthEvent::DiskSearched { node: host.id, has_plaintext }));
        }
    }

    pub fn config(&self, id: NodeId) -> NodeConfig {
        let founder = id.0 <= u64::from(self.founders);
        let host = |id| if self.has_host_names { host_name(id) } else { machine_ip(id).to_string() };
        let peers = (1..=u64::from(self.founders)).map(NodeId).map(|id| (id, format!("{}:7801", host(id)))).collect();
        let api = format!("10.0.0.{id}:7701");
        let mut replica = ReplicaConfig::new(id, peers, format!("10.0.0.{id}:7801"), api.clone());
        replica.join = !founder;
        if self.fast_forward.is_some() {
            replica.max_clock_skew = FastForward::CLOCK_SKEW;
        }
        replica.snapshots = SnapshotPolicy {
            log_bytes: knob!(SnapshotLog, 64 << 10),
            interval: knob!(SnapshotInterval, Duration::from_secs(20)),
            keep_bytes: knob!(LogKept, 2 << 10),
            keep_bytes_needed: knob!(LogKeptNeeded, 4 << 10),
        };
        let limits = Limits::default();
        replica.limits.log_cache_bytes = knob!(LogCache, limits.log_cache_bytes);
        replica.limits.api_bytes = knob!(ApiLane, limits.api_bytes);
        replica.timing.heartbeat = self.settings.heartbeat.to_std();
        replica.timing.election_min = self.settings.election_min.to_std();
        replica.timing.election_max = self.settings.election_max.to_std();
        if self.time_scale == TimeScale::Coarse {
            let slow = |span: Duration| span * 1000;
            replica.snapshots.interval = slow(replica.snapshots.interval);
            let timing = Timing::default();
            replica.timing = Timing {
                heartbeat: slow(timing.heartbeat),
                election_min: slow(timing.election_min),
                election_max: slow(timing.election_max),
                beat: slow(timing.beat),
                lease: slow(timing.lease),
                tick: timing.tick * 100,
                keep_alive: slow(timing.keep_alive),
            };
        }
        let (tls, vault) = self.auth_enabled.then(|| self.keyring.keys_for(id)).unzip();
        let vault = vault.or_else(|| self.has_secrets.then(|| self.keyring.keys_for(id).1));
        replica.tls = tls;
        NodeConfig {
            handler_slots: 1024,
            slots_by_handler: Default::default(),
            listen: (!self.is_in_process).then_some(api),
            replica,
            catch_up_rate: knob!(CatchUpRate, CATCH_UP_RATE as u32),
            delivery_weight: if id.0.is_multiple_of(2) { 100 } else { knob!(DeliveryWeight, 100) },
            http_connections: knob!(Connections, CONNECTIONS as usize),
            http_connections_per_host: knob!(ConnectionsPerHost, CONNECTIONS_PER_HOST as usize),
            webhook_secret: self.webhook_secret.clone(),
            tls: None,
            insecure: false,
            issuers: test_issuers(),
            access: self.auth_enabled.then(master_token_file),
            vault: vault.unwrap_or_default(),
            networks: Networks::default(),
            egress: Egress::default(),
            connector: self.connector.clone(),
            backups: None,
            spans: None,
            preferred_zone: self.preferred_zone.clone(),
            audit_kept: limits::AUDIT_KEPT,
            trusted_proxies: Vec::new(),
            host_checks_origin: false,
            requests_per_caller: Some(knob!(RequestsPerCaller, 0)).filter(|allowed| *allowed > 0),
            labels: labels(id, self.zones.as_ref()),
            commands: Some(CommandsConfig {
                runner: Default::default(),
                rules: Rules { programs: programs(id), ..Rules::default() },
                at_once: if self.has_definitions { EXEC_CONCURRENCY_OF_DEFINITIONS } else { EXEC_CONCURRENCY },
                logs: None,
            }),
            load_check: None,
            logs: None,
            run_log: None,
            handlers: handlers(),
            min_free_disk_bytes: 1 << 20,
        }
    }

    /// Returns the running node that claims to be the leader in the highest term.
    pub fn leader(&self) -> Option<NodeId> {
        let summaries = self.summaries();
        let leaders = summaries
            .iter()
            .filter(|(node, summary)| summary.is_leader && self.hosts.get(node).is_some_and(|host| host.up));
        leaders.max_by_key(|(_, summary)| summary.term).map(|(node, _)| *node)
    }

    pub fn summaries(&self) -> MutexGuard<'_, BTreeMap<NodeId, NodeSummary>> {
        self.summaries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn running(&self) -> Vec<NodeId> {
        self.hosts.values().filter(|host| host.up).map(|host| host.id).collect()
    }

    /// Returns the running members, according to the leader.
    pub fn members(&self) -> Vec<NodeId> {
        // Call `leader` first, because it takes the same lock.
        let leader = self.leader();
        let members = leader.and_then(|leader| Some(self.summaries().get(&leader)?.members.clone()));
        let is_running = |node: &NodeId| self.hosts.get(node).is_some_and(|host| host.up);
        members.unwrap_or_default().into_iter().filter(is_running).collect()
    }

    fn stop(&mut self, node: NodeId, event: NodeEvent) {
        let Some(host) = self.hosts.get_mut(&node) else { return };
        if host.up {
            host.up = false;
            host.stopping = false;
            Handle::current().kill(host.machine);
            self.recorder.record(Event::Node { node, what: event });
        }
        self.summaries().remove(&node);
    }

    /// Kills the process. The disk keeps all writes, including unsynced ones.
    pub fn kill(&mut self, node: NodeId) {
        self.stop(node, NodeEvent::Killed);
    }

    /// Cuts the power. A random prefix of the unsynced writes survives.
    pub fn power_cut(&mut self, node: NodeId) {
        self.stop(node, NodeEvent::PowerCut);
        self.lose_unsynced(node);
    }

    /// Discards none, some or all of the unsynced writes, at random.
    pub fn lose_unsynced(&mut self, node: NodeId) {
        let Some(host) = self.hosts.get(&node) else { return };
        let mut rng = campanile_seam::rng();
        host.disk.power_off_keeping(|_, unsynced| match rng.random_range(0..3) {
            0 => 0,
            1 => unsynced,
            _ => rng.random_range(0..=unsynced),
        });
    }

    /// Marks a node as down after it has exited on its own.
    pub fn on_exit(&mut self, node: NodeId) {
        if let Some(host) = self.hosts.get_mut(&node)
            && host.up
        {
            host.up = false;
            host.stopping = false;
            Handle::current().kill(host.machine);
        }
        self.summaries().remove(&node);
    }

    /// Restarts the node if it is down.
    pub fn start(&mut self, node: NodeId) {
        if let Some(host) = self.hosts.get_mut(&node).filter(|host| !host.up) {
            host.up = true;
            host.is_paused.store(false, Ordering::Relaxed);
            Handle::current().restart(host.machine);
        }
    }

    /// Switches a node to a peer port that its peers do not know, or back to the right one. Restarts the node if it is
    /// running.
    pub fn move_peer_port(&mut self, node: NodeId, wrong_peer_port: bool) {
        let Some(host) = self.hosts.get(&node) else { return };
        host.wrong_peer_port.store(wrong_peer_port, Ordering::Relaxed);
        if host.up {
            self.kill(node);
            self.start(node);
        }
    }

    pub fn terminate(&mut self, node: NodeId) {
        if let Some(host) = self.hosts.get_mut(&node) {
            host.terminate.send_modify(|times| *times += 1);
            host.stopping = true;
        }
    }

    /// Returns whether any process was asked to shut down and has not exited yet.
    pub fn is_any_stopping(&self) -> bool {
        self.hosts.values().any(|host| host.up && host.stopping)
    }

    /// Suspends the process.
    pub fn pause(&mut self, node: NodeId) {
        if let Some(host) = self.hosts.get(&node).filter(|host| host.up) {
            host.is_paused.store(true, Ordering::Relaxed);
            Handle::current().pause(host.machine);
            self.recorder.record(Event::Node { node, what: NodeEvent::Paused });
        }
    }

    pub fn resume(&mut self, node: NodeId) {
        if let Some(host) = self.hosts.get(&node).filter(|host| host.up) {
            host.is_paused.store(false, Ordering::Relaxed);
            Handle::current().resume(host.machine);
            self.recorder.record(Event::Node { node, what: NodeEvent::Resumed });
        }
    }

    /// Sets the error of a node's wall clock to `by_ms`.
    pub fn shift_clock(&self, node: NodeId, by_ms: i64) {
        if let Some(host) = self.hosts.get(&node) {
            host.clock.shift(self.wall_shift_ms + by_ms);
        }
    }

    /// Makes a node's wall and monotonic clocks run fast by `ppm` parts per million. A value of 0 restores them.
    pub fn drift_clocks(&self, node: NodeId, ppm: i32) {
        if let Some(host) = self.hosts.get(&node) {
            host.clock.drift(ppm);
            campanile_seam::clock::rates::set(host.machine, ppm);
        }
    }

    /// Removes a machine permanently.
    pub fn discard(&mut self, node: NodeId) {
        self.kill(node);
        self.hosts.remove(&node);
    }

    /// Takes a machine out of the observed cluster, and has it found a second one. Returns the machine.
    pub fn found_second_cluster(&mut self, node: NodeId) -> Option<madsim::task::NodeId> {
        self.kill(node);
        let host = self.hosts.remove(&node)?;
        host.founds_alone.store(true, Ordering::Relaxed);
        self.names.set(host.machine, NodeId::default());
        Handle::current().restart(host.machine);
        Some(host.machine)
    }

    pub fn next_id(&self) -> NodeId {
        let last = self.hosts.keys().map(|id| id.0).max().unwrap_or(0);
        NodeId(last.max(u64::from(self.founders)) + 1)
    }
}

fn host_name(node: NodeId) -> String {
    format!("node-{node}.test")
}

pub fn machine_ip(node: NodeId) -> std::net::IpAddr {
    std::net::IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, node.0 as u8))
}
