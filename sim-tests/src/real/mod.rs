//! Black-box testing: runs the `campanile` binary as separate processes with RocksDB and sockets, and injects the
//! faults that a real machine allows. It uses the same plans, clients, receiver, histories and checkers as the
//! simulator.
//!
//! Time is real, so a seed determines the operations and faults but never their outcome. A fault that this machine
//! cannot inject is omitted and listed in the history's header, never skipped silently. Nodes are observed only from
//! outside: through the HTTP API, signals, logs and exit status.

mod capabilities;
mod disks;
mod machines;
mod monitor;
mod nemesis;
mod network;
mod receiver;
mod sandbox;
mod source_node;
mod worker_pool;
mod worker_process;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use campanile_bench::clock::Micros;
use campanile_bench::cluster::ProcessCluster;
use campanile_model::{DEFAULT_NAMESPACE, Millis, NodeId, Timestamp};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::net::TcpListener;
use tokio::time::{Instant, timeout};

use crate::history::{Event, FORMAT, Header, History, Source};
use crate::job::{RealJob, RealResult};
use crate::scenario::{NODES_FROM_SEED, Scenario, TimeScale};
use crate::workload::clients::{self, Clients};
use crate::workload::final_state;
use crate::workload::generate;
use crate::workload::receiver::Receiver;
use crate::workload::recorder::Recorder;
use crate::workload::workers::{self, ActiveWindow};

use capabilities::Capabilities;
use machines::Machines;
use monitor::Monitor;
use nemesis::Nemesis;
use sandbox::Sandbox;
use source_node::SourceNodes;
pub use worker_process::WorkerProcess;

/// After the faults end, a due occurrence must fire within this time. The simulator uses the same bound.
const LATENESS_BOUND: Millis = Millis::from_secs(15);
/// How long the nodes may take to converge at the start.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the nodes may take to converge and finish all runs after the faults end.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(90);
/// How long the workers may take to finish the remaining runs.
const WORKERS_TIMEOUT: Duration = Duration::from_secs(180);
/// The number of attempts to read the final state.
const FINAL_READ_ATTEMPTS: u32 = 5;
/// Mixed into the seed, so that random choices during the run are independent of the plan.
const SEED_SALT: u64 = 0x5245_414c;

/// Runs a scenario against a cluster of real processes, and reports its progress to `progress`. On SIGINT, SIGTERM or
/// SIGHUP it cleans up and returns an error.
pub fn drive(job: &RealJob, progress: &(dyn Fn(&str) + Sync)) -> Result<RealResult> {
    ensure!(job.scenario.span.0 > 0, "`span` must be longer than 0");
    ensure!(
        job.scenario.time_scale == TimeScale::Normal,
        "`time_scale = \"coarse\"` works only in the simulator; remove it to run real processes"
    );
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        tokio::select! {
            // Install the signal handlers before creating anything that needs cleanup.
            biased;
            signal = stop_signal() => bail!("interrupted by {}", signal?),
            result = run(job, progress) => result,
        }
    })
}

async fn stop_signal() -> Result<&'static str> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hang_up = signal(SignalKind::hangup())?;
    Ok(tokio::select! {
        _ = interrupt.recv() => "Ctrl-C",
        _ = terminate.recv() => "SIGTERM",
        _ = hang_up.recv() => "SIGHUP",
    })
}

async fn run(job: &RealJob, progress: &(dyn Fn(&str) + Sync)) -> Result<RealResult> {
    let mut scenario = job.scenario.clone();
    if scenario.nodes == NODES_FROM_SEED {
        // Real processes are slow, so use the most common cluster size instead of a random one.
        scenario.nodes = Scenario::default().nodes;
    }
    let sandbox = Sandbox::prepare(&scenario)?;
    let mut capabilities = Capabilities::new(sandbox.network().err(), sandbox.disks().err());
    capabilities.restrict(&mut scenario);
    let rng = SmallRng::seed_from_u64(job.seed ^ SEED_SALT);

    let (recorder, epoch) = start_recorder();
    let listen = || async { TcpListener::bind((sandbox.host(), 0)).await.context("listening for webhooks") };
    let listener = listen().await?;
    let other = listen().await?;
    let webhook_address = listener.local_addr()?.to_string();
    let other_address = other.local_addr()?.to_string();
    let receiver = Receiver::new(&other_address, recorder.clone());
    let source_nodes = SourceNodes::new(sandbox.has_network());
    for listener in [listener, other] {
        tokio::spawn(receiver::serve(listener, receiver.clone(), source_nodes.clone()));
    }
    progress("starting the nodes");
    let cluster = ProcessCluster::start(sandbox.options(&job.binary, &scenario)).await?;
    let machines = Machines::new(cluster, recorder.clone(), source_nodes);
    let apis = machines.apis();
    let monitor = Monitor::start(machines.clients(), &recorder);

    let recovery_time = scenario.settings.extra_recovery_time();
    let lateness_bound = Millis(LATENESS_BOUND.0 + recovery_time.0);
    let start = now();
    let mut plan = generate::plan(&scenario, start, job.seed);
    capabilities.prune(&mut plan, scenario.span);
    let operations = generate::all_operations(&scenario, plan.operations.clone(), &webhook_address);
    let faults = plan.faults.clone();
    let mut nemesis = Nemesis::new(machines, &sandbox, monitor, receiver.clone(), recorder.clone(), faults, rng);
    let all: Vec<NodeId> = apis.keys().copied().collect();
    ensure!(
        nemesis.converge(&all, START_TIMEOUT + recovery_time.to_std(), progress).await?,
        "the nodes did not converge at the start"
    );
    recorder.record(Event::Converged);

    let nodes = u64::from(scenario.nodes);
    let mut node_rng = SmallRng::seed_from_u64(job.seed ^ SEED_SALT ^ 1);
    let random_node = move || NodeId(node_rng.random_range(1..=nodes));
    tokio::spawn(Clients::new(recorder.clone(), DEFAULT_NAMESPACE, apis.clone()).perform_all(operations, random_node));
    let window = Arc::<ActiveWindow>::default();
    let workload = scenario.workload.workers.then(|| {
        let rng = |stream: u64| SmallRng::seed_from_u64(job.seed ^ SEED_SALT ^ stream);
        let nodes: Vec<String> = apis.values().cloned().collect();
        let pool = worker_pool::run(nodes.clone(), sandbox.worker_log_dir(), window.clone(), rng(3), recorder.clone());
        let workload = workers::run(nodes, Some(sandbox.lock_dir()), false, window.clone(), rng(2), recorder.clone());
        (tokio::spawn(workload), tokio::spawn(pool))
    });
    nemesis.run(scenario.span.to_std(), progress).await?;

    let healed = nemesis.end_all()?;
    recorder.record(Event::Healed { nodes: healed.clone() });
    // On a busy machine, setting up the workload can outlast the faults.
    for _ in (0..CONVERGE_TIMEOUT.as_secs()).take_while(|_| workload.is_some() && !window.has_produced()) {
        nemesis.wait(Duration::from_secs(1), progress).await?;
    }
    window.stop_producing();
    if nemesis.converge(&healed, CONVERGE_TIMEOUT, progress).await? {
        if let Some((workload, pool)) = workload {
            progress("waiting for the workers");
            ensure!(timeout(WORKERS_TIMEOUT, workload).await.is_ok(), "the workers did not finish in time");
            pool.await??;
        }
        // Wait long enough for every due fire to appear and for every client to time out.
        nemesis.wait(lateness_bound.to_std(), progress).await?;
        // If the cluster is not idle or cannot be read, `Converged` is not recorded, and the checkers report that.
        if nemesis.converge(&healed, CONVERGE_TIMEOUT, progress).await?
            && read_final(&mut nemesis, &recorder, progress).await?
        {
            recorder.record(Event::Converged);
        }
    }
    // Record the evidence of concurrent execution whether or not the cluster converged.
    sandbox.record_commands(&recorder)?;
    worker_pool::record_logs(&sandbox.worker_log_dir(), &recorder)?;
    nemesis.machines.record_panics()?;
    nemesis.machines.record_logs(recorder.now() / 1_000_000)?;
    for kind in nemesis.omitted() {
        capabilities.record_omitted(kind, "no matching node was running".into());
    }
    if let Some(logs) = &job.logs {
        nemesis.machines.copy_logs(logs)?;
        worker_pool::copy_logs(&sandbox.worker_log_dir(), logs)?;
    }
    let header = Header {
        format: FORMAT,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        source: Source::RealProcesses,
        scenario: scenario.name.clone(),
        seed: Some(job.seed),
        planted: None,
        epoch_ms: epoch.as_millis(),
        nodes: all,
        clock_error_ms: clock_error_ms(&recorder, epoch),
        lateness_bound_ms: lateness_bound.0.cast_signed(),
        world: Default::default(),
        bounds: Default::default(),
        webhook_secret: None,
        namespace: DEFAULT_NAMESPACE.to_owned(),
        left_out: capabilities.into_omitted(),
        clock_steps: Vec::new(),
        // Without a log, the tasks cannot be counted one by one.
        asked: Some(crate::history::Asked { tasks: Vec::new(), ..crate::history::Asked::of(&scenario) }),
    };
    Ok(RealResult { history: History { header, events: recorder.take() }, plan })
}

/// Reads the final state from the leader, and starts over if the read fails, for example on a leader change. Returns
/// whether it succeeded.
async fn read_final(nemesis: &mut Nemesis<'_>, recorder: &Recorder, progress: &dyn Fn(&str)) -> Result<bool> {
    for _ in 0..FINAL_READ_ATTEMPTS {
        progress("reading the final state");
        let leader = nemesis.leader().and_then(|node| Some((node, nemesis.machines.apis().remove(&node)?)));
        if let Some((node, leader)) = leader {
            final_state::begin(node, recorder);
            let read = final_state::read(&clients::connect(&leader, DEFAULT_NAMESPACE)?, None)
                .await
                .map_err(|error| error.to_string());
            let is_complete = read.is_ok();
            final_state::record(read, node, recorder);
            if is_complete {
                return Ok(true);
            }
        }
        nemesis.wait(Duration::from_secs(1), progress).await?;
    }
    Ok(false)
}

fn now() -> Timestamp {
    Timestamp::from_millis(Micros::now().0.div_euclid(1000))
}

/// Starts a recorder whose time zero is a whole millisecond of the wall clock. Returns the recorder and that
/// millisecond.
fn start_recorder() -> (Recorder, Timestamp) {
    let wall = Micros::now().0;
    let sub_millis = Duration::from_micros(wall.rem_euclid(1000).unsigned_abs());
    let instant = Instant::now();
    let start = instant.checked_sub(sub_millis).unwrap_or(instant);
    (Recorder::since(start), Timestamp::from_millis(wall.div_euclid(1000)))
}

/// Returns how far the wall clock, which the nodes use, has drifted from the recorder's clock since the start.
fn clock_error_ms(recorder: &Recorder, epoch: Timestamp) -> i64 {
    let recorded = recorder.now() / 1000;
    let drift = now().millis_from(epoch) - i64::try_from(recorded).unwrap_or(i64::MAX);
    // Rounding alone can account for one millisecond.
    if drift.abs() <= 1 { 0 } else { drift.abs() }
}
