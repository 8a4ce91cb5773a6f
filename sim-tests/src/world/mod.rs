//! The simulated world: runs the product's nodes on simulated machines, deterministically from one seed, in one thread.
//!
//! Run only one simulation per process, because madsim's second simulation in a process differs from its first.
//! Simulated code must never read a real clock, start a thread, open a real socket or iterate in hash order.

pub mod allocator;
mod calendar_log;
mod cluster;
mod converge;
pub mod cost;
mod definition_log;
mod event_log;
mod keyring;
mod livelock;
mod logs;
mod nemesis;
mod network;
mod observe;
mod receiver;
mod restore_site;
mod run_stages;
mod steady;
mod trace;
mod workflow_log;
mod workflow_machine;
mod workload_machine;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use campanile_model::{DEFAULT_NAMESPACE, Millis, NodeId};
use campanile_seam::sim::{self, Bound, Bug};
use campanile_store::engine::mem::DiskStats;
use madsim::runtime::{Handle, NodeHandle, Runtime};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;

use crate::history::{
    Asked, ClockStep, Event, FORMAT, Header, History, Message, NamespaceDeletion, OmittedFault, Source, Timed,
};
use crate::job::{SimJob, SimResult, WorkCounts};
use crate::plan::{Fault, Plan, PlannedFault, PlannedOperation};
use crate::scenario::{Scenario, TimeScale};
use crate::workload::auth;
use crate::workload::clients::{self, Clients};
use crate::workload::definitions::{Brokers, FastForward, Setup, StandIns};
use crate::workload::events::Broker;
use crate::workload::final_state;
use crate::workload::generate;
use crate::workload::in_process;
use crate::workload::namespace_churn;
use crate::workload::receiver::Receiver;
use crate::workload::recorder::Recorder;
use crate::workload::rules::LateCommands;
use crate::workload::workers::{self, ActiveWindow};

use cluster::Cluster;
use definition_log::DefinitionLog;
use keyring::Keyring;
use nemesis::Nemesis;
use observe::NodeIds;
use workflow_machine::WorkflowMachine;
use workload_machine::WorkloadMachine;

/// The stack of the simulation's thread. An unoptimised build overflows the default one.
const STACK_BYTES: usize = 64 << 20;

/// Runs one simulation. Call it once per process.
///
/// The simulation gets its own thread. The standard library seeds its hash maps once per thread, and madsim can control
/// that seed only in a thread that has not created a map yet.
pub fn simulate(job: &SimJob) -> SimResult {
    let job = job.clone();
    if job.prints_logs {
        logs::print_to_stderr();
    }
    // Generate the plan outside the simulation thread, so that the thread creates the same hash maps for a generated
    // plan as for an explicit one.
    let scenario = generate::resolve_scenario(&job.scenario, job.seed);
    let plan = scenario.plan().unwrap_or_else(|| generate::plan(&scenario, scenario.start, job.seed));
    livelock::start();
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    let result = thread.spawn(move || simulate_on_this_thread(&job, scenario, plan)).expect("a thread starts").join();
    livelock::stop();
    match result {
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

fn simulate_on_this_thread(job: &SimJob, scenario: Scenario, plan: Plan) -> SimResult {
    let webhook_secret = generate::webhook_secret(job.seed);
    let runtime = Runtime::with_seed_and_config(job.seed, madsim::Config::default());
    // The command line has already rejected unknown bug names.
    sim::plant(job.planted.as_deref().and_then(Bug::by_name));
    for (bound, amount) in &plan.bounds {
        sim::set_bound(Bound::by_name(bound).expect("the scenario's bounds were validated"), *amount);
    }
    let bounds = plan.bounds.clone();
    let clock_error_ms = generate::clock_error_ms(&plan.faults, scenario.nodes);
    let namespace = generate::namespace(&plan, job.seed);
    let setup = Setup::new(
        &scenario.workload.definitions,
        &scenario.workload.samples,
        scenario.nodes,
        receiver::STAND_IN_ADDRESS,
    );
    let allocated = allocator::allocations();
    let Outcome { events, messages, network_messages, elapsed, disks, omitted, clock_steps } =
        runtime.block_on(Simulation::run(scenario.clone(), plan, setup, webhook_secret.clone(), namespace, job.seed));
    let work = WorkCounts {
        entries: events.iter().filter(|timed| matches!(timed.event, Event::Entry { .. })).count() as u64,
        calls: messages.len() as u64,
        packets: network_messages,
        allocations: allocator::allocations() - allocated,
        ..cost::disk_work(&disks)
    };
    if scenario.world.throttle.0 > 0 {
        // madsim would drop the tasks of a stopped node outside any node, where their destructors cannot read the clock.
        std::mem::forget(runtime);
    }
    let header = Header {
        format: FORMAT,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        source: Source::Simulated,
        scenario: job.scenario.name.clone(),
        seed: Some(job.seed),
        planted: job.planted.clone(),
        epoch_ms: scenario.start.as_millis(),
        nodes: (1..=u64::from(scenario.nodes)).map(NodeId).collect(),
        clock_error_ms,
        lateness_bound_ms: lateness_bound(&scenario).0 as i64,
        world: scenario.world.clone(),
        bounds,
        webhook_secret,
        namespace: namespace.to_owned(),
        left_out: omitted,
        clock_steps,
        asked: Some(Asked::of(&scenario)),
    };
    let trace_hash = trace::trace_hash(&events, network_messages);
    SimResult { history: History { header, events }, messages, trace_hash, simulated: elapsed, work }
}

/// Returns the time within which a due occurrence must fire after the faults end.
fn lateness_bound(scenario: &Scenario) -> Millis {
    match scenario.time_scale {
        TimeScale::Normal => Millis(15_000 + scenario.world.commits(30).0 + scenario.settings.extra_recovery_time().0),
        TimeScale::Coarse => Millis::from_secs(6000),
    }
}

/// Returns how far the jumps of clocks can have put the log's time ahead. Nothing new fires until it is reached.
fn time_ahead(faults: &[PlannedFault]) -> Millis {
    const MAX_WAIT: Millis = Millis::from_secs(600);
    let jumps = faults.iter().filter_map(|planned| match planned.fault {
        Fault::ClockJump { by_ms, .. } => u64::try_from(by_ms).ok(),
        _ => None,
    });
    Millis(jumps.max().unwrap_or(0)).min(MAX_WAIT)
}

/// The address of the machine that reads the final state.
const READER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 6, 1));
/// The number of attempts to read the final state, and the delay between them. The leader may change during a read.
const MAX_ATTEMPTS: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The page size for reading the final state. It is small, so that lists span several pages.
const FINAL_PAGE_SIZE: usize = 7;

/// How many times to check whether a workload has finished, `RETRY_DELAY` apart. The total covers the worker
/// workload's wait for its runs, and its clean-up in a world in which each write takes half a second.
const WORKLOAD_POLLS: u32 = 300;

/// The wait between convergence and the final phase, in which the last effects of the faults wear off.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// The longer wait that is needed when checkers that apply only to fault-free periods must cover the final phase.
const LONG_SETTLE_TIME: Duration = Duration::from_secs(9);

struct Simulation;

/// The raw results of a simulation.
struct Outcome {
    events: Vec<Timed>,
    /// Calls between nodes.
    messages: Vec<Message>,
    /// The number of packets sent.
    network_messages: u64,
    elapsed: Duration,
    /// The work counts of each machine's disk.
    disks: Vec<DiskStats>,
    /// Planned faults that had nothing to affect.
    omitted: Vec<OmittedFault>,
    clock_steps: Vec<ClockStep>,
}

impl Simulation {
    async fn run(
        scenario: Scenario,
        plan: Plan,
        setup: Setup,
        webhook_secret: Option<String>,
        namespace: &'static str,
        seed: u64,
    ) -> Outcome {
        let started = tokio::time::Instant::now();
        let recorder = Recorder::since(started);
        let names = NodeIds::default();
        let has_secrets = !setup.secrets.is_empty();
        let stand_ins = StandIns::new(setup, recorder.clone());
        campanile_runner::set_stand_in(stand_ins.clone());
        let definition_log = DefinitionLog::new(&scenario, namespace, stand_ins.clone());
        let late_commands = scenario.workload.rules.then(LateCommands::default);
        let gauges = observe::start(recorder.clone(), names.clone(), definition_log, late_commands.clone());
        let shift = scenario.start.as_millis() - wall_ms();
        let level = generate::first_level(&plan);
        let (mut cluster, exits) =
            Cluster::new(scenario.nodes, level, scenario.time_scale, recorder.clone(), names, shift);
        cluster.webhook_secret = webhook_secret;
        cluster.has_secrets = has_secrets;
        configure(&mut cluster, &scenario, &plan.faults, shift);
        let auth_rng = generate::auth_workload_rng(&scenario, namespace, seed);
        cluster.auth_enabled = auth_rng.is_some();
        let broker = Broker::new(seed, scenario.start, recorder.clone());
        cluster.connector = Some(Arc::new(Brokers::new(Arc::new(broker.clone()), stand_ins.clone())));
        let receiver = start_receiver(recorder.clone());
        for id in 1..=u64::from(scenario.nodes) {
            cluster.add(NodeId(id));
        }
        let ahead = time_ahead(&plan.faults);
        let mut nemesis = Nemesis::new(cluster, exits, receiver.clone(), recorder.clone(), plan.faults);
        let start_timeout_secs = if scenario.time_scale == TimeScale::Coarse { 6000 } else { 20 };
        let all: Vec<NodeId> = nemesis.cluster.running();
        let start_timeout = Duration::from_secs(start_timeout_secs) + scenario.settings.extra_recovery_time().to_std();
        converge::wait(&mut nemesis, &all, start_timeout, &recorder).await;

        let reader = Handle::current().create_node().name("reader").ip(READER).build();
        create_namespace(&mut nemesis, &reader, namespace, &recorder).await;
        if let Some(warm_up) = scenario.warm_up {
            nemesis.wait(warm_up.to_std().saturating_sub(started.elapsed())).await;
        }
        let clients = ClientMachine::start(&recorder, namespace);
        let operations = generate::all_operations(&scenario, plan.operations, receiver::ADDRESS);
        let founders: Vec<NodeId> = (1..=u64::from(scenario.nodes)).map(NodeId).collect();
        let churn = (namespace != DEFAULT_NAMESPACE).then(|| ChurnMachine::start(scenario.nodes, &recorder));
        let workers_rng = generate::worker_workload_rng(&scenario, namespace, seed);
        let confirm = generate::workers_confirm(&scenario, seed);
        let workers = workers_rng.map(|rng| WorkerMachine::start(scenario.nodes, confirm, rng, &recorder));
        let auth = auth_rng.map(|rng| AuthMachine::start(scenario.nodes, rng, &nemesis.cluster.keyring, &recorder));
        let workflows = WorkflowMachine::start(&scenario, seed, &recorder);
        let calendars = WorkloadMachine::calendars(&scenario, seed, &recorder);
        let events = WorkloadMachine::events(&scenario, seed, broker, &recorder);
        let jobs = WorkloadMachine::jobs(&scenario, seed, level, &recorder);
        let recovery = WorkloadMachine::recovery(&scenario, seed, &recorder);
        let restore = WorkloadMachine::restore(&scenario, seed, &nemesis.cluster, &recorder);
        let machines = WorkloadMachine::machines(&scenario, seed, &recorder);
        let functions = WorkloadMachine::functions(&scenario, seed, &recorder);
        let rules = late_commands.and_then(|late| WorkloadMachine::rules(&scenario, seed, late, &recorder));
        let others: Vec<_> =
            [calendars, events, jobs, recovery, restore, machines, functions, rules].into_iter().flatten().collect();
        let definitions =
            WorkloadMachine::definitions(&scenario, stand_ins, receiver, nemesis.cluster.fast_forward.clone());
        let workloads = Workloads { churn, workers, auth, workflows, others, definitions };
        let load = clients.perform(operations, founders);
        nemesis.run(scenario.span.to_std()).await;

        let nodes = nemesis.end_all();
        let bound = lateness_bound(&scenario).to_std() * 6;
        nemesis.wait_for_shutdowns(bound).await;
        recorder.record(Event::Healed { nodes: nodes.clone() });
        if nemesis.cluster.auth_enabled {
            nemesis.cluster.search_disks();
        }
        workloads.stop();
        let converged = converge::wait(&mut nemesis, &nodes, bound, &recorder).await;
        workloads.finish(converged, &mut nemesis, &recorder).await;
        // Operators retry failed membership changes for a long time. Wait for them, or the final phase could send
        // requests to a node that is then removed.
        let has_final_phase = converged && scenario.final_phase && nemesis.wait_for_operators(bound * 4).await;
        // There is a leader, but a clock that was just corrected needs time to be trusted again.
        if has_final_phase {
            let settle_time = if generate::has_host_backlog(&plan.bounds) { LONG_SETTLE_TIME } else { SETTLE_TIME };
            let longer_by = [scenario.world.commits(20), scenario.settings.extra_recovery_time(), ahead];
            nemesis.wait(settle_time + longer_by.into_iter().map(Millis::to_std).sum::<Duration>()).await;
        }
        let final_phase = has_final_phase.then(|| {
            recorder.record(Event::FinalPhase);
            // Skip nodes that were added after the faults ended, because they may still be joining.
            let members: Vec<NodeId> = nemesis.cluster.members().into_iter().filter(|id| nodes.contains(id)).collect();
            let operations = generate::final_phase_operations(
                &members,
                scenario.start.saturating_add(millis_of(recorder.now())),
                seed,
                &plan.bounds,
            );
            clients.perform(generate::redirect_webhooks(operations, receiver::ADDRESS), members)
        });
        // Wait long enough for every due fire to appear and for the final phase to finish. After this, a missing fire
        // is a violation.
        nemesis.wait(lateness_bound(&scenario).to_std()).await;
        converge::wait(&mut nemesis, &nodes, bound, &recorder).await;
        load.abort();
        final_phase.inspect(JoinHandle::abort);
        if converged {
            if !scenario.world.is_default() {
                // Each page takes a round trip, in which a busy task adds more entries than a short scan reads.
                sim::set_bound(Bound::ScanRows, campanile_model::limits::SCAN_ROWS as u64);
            }
            read_final_state(&mut nemesis, &reader, namespace, &recorder).await;
        }
        gauges.record(&recorder);
        end_history(&nemesis, &reader, namespace, converged, &recorder, started).await
    }
}

/// Gives the cluster what the scenario and its faults ask for. `shift` is the simulated clock's offset, in milliseconds.
fn configure(cluster: &mut Cluster, scenario: &Scenario, faults: &[PlannedFault], shift: i64) {
    cluster.preferred_zone.clone_from(&scenario.preferred_zone);
    let has_zones = scenario.preferred_zone.is_some() || !scenario.zones.is_empty();
    cluster.zones = has_zones.then(|| scenario.zones.clone());
    cluster.settings = scenario.settings;
    cluster.is_in_process = scenario.workload.rules;
    cluster.world.clone_from(&scenario.world);
    cluster.has_host_names =
        faults.iter().any(|planned| matches!(planned.fault, Fault::SlowLookups { .. } | Fault::FailingLookups));
    cluster.fast_forward = scenario.workload.fast_forward.map(|span| FastForward::new(span, shift));
    cluster.has_definitions = !scenario.workload.definitions.is_empty();
}

/// Deletes the clients' namespace if the cluster has converged, and returns all that was recorded.
async fn end_history(
    nemesis: &Nemesis,
    reader: &NodeHandle,
    namespace: &'static str,
    converged: bool,
    recorder: &Recorder,
    started: tokio::time::Instant,
) -> Outcome {
    // The deletion is not a client operation, so only its result is recorded.
    let t = recorder.now();
    let messages = recorder.take_messages();
    let mut events = recorder.take();
    if converged && namespace != DEFAULT_NAMESPACE {
        let event = match delete_namespace(nemesis, reader, namespace).await {
            Ok(deletion) => Event::NamespaceDeleted(deletion),
            Err(error) => Event::ObservationFailed {
                node: NodeId(0),
                what: "the result of deleting the clients' namespace".into(),
                error,
            },
        };
        events.push(Timed { t, event });
    }
    in_process::stop();
    let marks = sim::marks().into_iter().map(|(mark, count)| Event::Sometimes { mark: mark.name().to_owned(), count });
    events.extend(marks.map(|event| Timed { t, event }));
    Outcome {
        messages,
        events,
        network_messages: madsim::net::NetSim::current().stat().msg_count,
        elapsed: started.elapsed(),
        disks: nemesis.cluster.hosts.values().map(|host| host.disk.stats()).collect(),
        omitted: nemesis.omitted(),
        clock_steps: nemesis.cluster.fast_forward.iter().flat_map(FastForward::steps).collect(),
    }
}

/// Reads the final state from `machine`. The simulator's main task has no address, so it could not receive responses.
async fn read_final_state(nemesis: &mut Nemesis, machine: &NodeHandle, namespace: &'static str, recorder: &Recorder) {
    for _ in 0..MAX_ATTEMPTS {
        // Without a leader this asks node 0, which does not respond. That is recorded like any other failure.
        let node = nemesis.cluster.leader().unwrap_or_default();
        final_state::begin(node, recorder);
        let reading = machine.spawn(async move {
            let read = async { final_state::read(&connect(node, namespace)?, Some(FINAL_PAGE_SIZE)).await };
            read.await.map_err(|error: campanile_client::Error| error.to_string())
        });
        let read = reading.await.unwrap_or_else(|error| Err(error.to_string()));
        let failed = read.is_err();
        final_state::record(read, node, recorder);
        if !failed {
            return;
        }
        nemesis.wait(RETRY_DELAY).await;
    }
}

/// Creates the clients' namespace, unless it is the default namespace.
async fn create_namespace(nemesis: &mut Nemesis, machine: &NodeHandle, name: &'static str, recorder: &Recorder) {
    if name == DEFAULT_NAMESPACE {
        return;
    }
    let mut error = String::new();
    for _ in 0..MAX_ATTEMPTS {
        let node = nemesis.cluster.leader().unwrap_or_default();
        let creating = machine.spawn(async move { connect(node, name)?.create_namespace(name).await });
        error = match creating.await {
            Ok(Ok(_)) => return,
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        nemesis.wait(RETRY_DELAY).await;
    }
    recorder.record(Event::ObservationFailed {
        node: NodeId(0),
        what: "the creation of the clients' namespace".into(),
        error,
    });
}

async fn delete_namespace(
    nemesis: &Nemesis,
    machine: &NodeHandle,
    name: &'static str,
) -> Result<NamespaceDeletion, String> {
    let node = nemesis.cluster.leader().unwrap_or_default();
    let deleting = machine.spawn(async move { final_state::delete_namespace(&connect(node, name)?).await });
    let deletion = deleting.await.map_err(|error| error.to_string())?;
    deletion.map_err(|error: campanile_client::Error| error.to_string())
}

fn wall_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

fn start_receiver(recorder: Recorder) -> Receiver {
    let receiver = Receiver::new(receiver::OTHER_ADDRESS, recorder);
    let machine =
        Handle::current().create_node().name("receiver").ip("10.0.9.1".parse().expect("a valid IP address")).build();
    for address in [receiver::ADDRESS, receiver::OTHER_ADDRESS] {
        let respond = |receiver: Receiver, request, from| async move { receiver.respond(request, from).await };
        machine.spawn(receiver::serve(address, receiver.clone(), respond));
    }
    receiver
}

/// The workloads that run beside the clients.
struct Workloads {
    churn: Option<ChurnMachine>,
    workers: Option<WorkerMachine>,
    auth: Option<AuthMachine>,
    workflows: Option<WorkflowMachine>,
    others: Vec<WorkloadMachine>,
    definitions: Option<WorkloadMachine>,
}

impl Workloads {
    /// Stops producing work, because a cluster that always has work never converges.
    fn stop(&self) {
        self.workers.iter().for_each(|workers| workers.window.stop_producing());
        self.auth.iter().for_each(|auth| auth.stop.store(true, Ordering::Relaxed));
        self.workflows.iter().for_each(WorkflowMachine::stop);
        self.others.iter().for_each(WorkloadMachine::stop);
    }

    /// Waits until each workload has recorded its final state.
    async fn finish(self, converged: bool, nemesis: &mut Nemesis, recorder: &Recorder) {
        let Self { churn, workers, workflows, others, definitions, .. } = self;
        definitions.iter().for_each(WorkloadMachine::stop);
        if let Some(churn) = churn
            && converged
        {
            churn.finish(nemesis, recorder).await;
        }
        if let Some(workers) = workers {
            finish_workload("worker", workers.task, nemesis, recorder).await;
        }
        if let Some(workflows) = workflows {
            finish_workload("workflow", workflows.task, nemesis, recorder).await;
        }
        for other in others.into_iter().chain(definitions) {
            finish_workload(other.name, other.task, nemesis, recorder).await;
        }
    }
}

/// The clients' machine.
struct ClientMachine {
    machine: NodeHandle,
    clients: Clients,
}

impl ClientMachine {
    fn start(recorder: &Recorder, namespace: &str) -> Self {
        let machine =
            Handle::current().create_node().name("clients").ip("10.0.8.1".parse().expect("a valid IP address")).build();
        Self { machine, clients: Clients::new(recorder.clone(), namespace, BTreeMap::new()) }
    }

    /// Starts performing `operations` against `nodes`.
    fn perform(&self, operations: Vec<PlannedOperation>, nodes: Vec<NodeId>) -> JoinHandle<()> {
        let clients = self.clients.with_nodes(nodes.iter().map(|node| (*node, api_address(*node))).collect());
        let random_node =
            move || nodes.get(campanile_seam::rng().random_range(0..nodes.len().max(1))).copied().unwrap_or_default();
        self.machine.spawn(clients.perform_all(operations, random_node))
    }
}

/// The machine of the workload that repeatedly creates and deletes its own namespace.
struct ChurnMachine {
    stop: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl ChurnMachine {
    fn start(founders: u32, recorder: &Recorder) -> Self {
        let machine = Handle::current()
            .create_node()
            .name("neighbour")
            .ip("10.0.8.2".parse().expect("a valid IP address"))
            .build();
        let stop = Arc::<AtomicBool>::default();
        let nodes = api_addresses(founders).collect();
        Self { task: machine.spawn(namespace_churn::run(nodes, stop.clone(), recorder.clone())), stop }
    }

    /// Stops the workload and waits for it to clean up, which is quick in a converged cluster.
    async fn finish(self, nemesis: &mut Nemesis, recorder: &Recorder) {
        self.stop.store(true, Ordering::Relaxed);
        // A round that has just begun needs about this many commits.
        let delay = nemesis.cluster.world.commits(40).to_std();
        for _ in 0..MAX_ATTEMPTS * 3 + delay.div_duration_f32(RETRY_DELAY) as u32 {
            if self.task.is_finished() {
                return;
            }
            nemesis.wait(RETRY_DELAY).await;
        }
        let what = "the deletion of the churn workload's namespace".to_owned();
        let error = "the namespace still exists".to_owned();
        recorder.record(Event::ObservationFailed { node: NodeId(0), what, error });
    }
}

/// The machine of the auth workload. It also rotates the nodes' keys and impersonates nodes.
struct AuthMachine {
    stop: Arc<AtomicBool>,
}

impl AuthMachine {
    fn start(founders: u32, mut rng: SmallRng, keyring: &Keyring, recorder: &Recorder) -> Self {
        let machine =
            Handle::current().create_node().name("porter").ip("10.0.8.4".parse().expect("a valid IP address")).build();
        let stop = Arc::<AtomicBool>::default();
        let [rotation_rng, impersonation_rng] = std::array::from_fn(|_| SmallRng::from_rng(&mut rng));
        machine.spawn(auth::run(api_addresses(founders).collect(), stop.clone(), rng, recorder.clone()));
        machine.spawn(keyring.clone().rotate(api_addresses(founders).collect(), stop.clone(), rotation_rng));
        machine.spawn(keyring.clone().impersonate(stop.clone(), impersonation_rng, recorder.clone()));
        Self { stop }
    }
}

/// The machine of the worker workload, including its workers.
struct WorkerMachine {
    window: Arc<ActiveWindow>,
    task: JoinHandle<()>,
}

impl WorkerMachine {
    /// Starts the workload against the initial nodes and their possible replacements.
    fn start(founders: u32, confirm: bool, rng: SmallRng, recorder: &Recorder) -> Self {
        let machine = Handle::current()
            .create_node()
            .name("workshop")
            .ip("10.0.8.3".parse().expect("a valid IP address"))
            .build();
        let window = Arc::<ActiveWindow>::default();
        let nodes = api_addresses(founders).collect();
        let workload = workers::run(nodes, None, confirm, window.clone(), rng, recorder.clone());
        Self { task: machine.spawn(workload), window }
    }
}

/// Waits until a workload has recorded the final state of its runs and cleaned up.
async fn finish_workload(name: &str, task: JoinHandle<()>, nemesis: &mut Nemesis, recorder: &Recorder) {
    let skipping = nemesis.cluster.fast_forward.as_ref().map_or(Duration::ZERO, |_| FastForward::LONGEST_RUN);
    for _ in 0..u64::from(WORKLOAD_POLLS) + skipping.as_secs() / RETRY_DELAY.as_secs() {
        if task.is_finished() {
            return;
        }
        nemesis.wait(RETRY_DELAY).await;
    }
    task.abort();
    let what = format!("the result of the {name} workload");
    let error = "the workload is still running".to_owned();
    recorder.record(Event::ObservationFailed { node: NodeId(0), what, error });
}

/// Returns the API addresses of the initial nodes, and of three more that may replace them.
fn api_addresses(founders: u32) -> impl Iterator<Item = String> {
    (1..=u64::from(founders) + 3).map(|node| api_address(NodeId(node)))
}

fn millis_of(micros: u64) -> Millis {
    Millis(micros / 1000)
}

fn api_address(node: NodeId) -> String {
    format!("10.0.0.{}:7701", node.0)
}

/// Returns the address at which other nodes reach a node.
fn peer_address(node: NodeId) -> String {
    format!("10.0.0.{}:7801", node.0)
}

/// Returns a client that talks to one node and does not retry.
fn connect(node: NodeId, namespace: &str) -> Result<campanile_client::Client, campanile_client::Error> {
    clients::connect(&api_address(node), namespace)
}
