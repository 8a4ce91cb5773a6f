//! The black box: the program `campanile` itself, as separate processes with RocksDB and sockets, under the faults that a
//! real machine can be made to have. The same plans, clients, receiver, histories and checkers as in the simulator.
//!
//! Time is real here, so a seed decides what is asked and done, never what comes of it. What cannot be done on this
//! machine is left out and listed in the history's header; it is never passed over in silence. Nothing looks into a node
//! other than through its HTTP API, its signals and its exit status.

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

/// After the faults have ended, what is due fires within this time; as in the simulator.
const LATENESS_BOUND: Millis = Millis::from_secs(15);
/// How long the nodes may take to agree at the start.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// How long they may take to agree and to owe nothing once the faults are over.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(90);
/// How long workers may take to finish what was ordered.
const WORKERS_TIMEOUT: Duration = Duration::from_secs(180);
/// How often the final state is tried to be read.
const FINAL_READ_ATTEMPTS: u32 = 5;
/// So that what is drawn on the way does not repeat what the plan was drawn from.
const SEED_SALT: u64 = 0x5245_414c;

/// Drives a cluster of real processes. `say` is told now and then how far it is. Ends early, with nothing left behind,
/// when this process is told to stop.
pub fn drive(job: &RealJob, progress: &(dyn Fn(&str) + Sync)) -> Result<RealResult> {
    ensure!(job.scenario.span.0 > 0, "the span is empty");
    ensure!(job.scenario.pace == TimeScale::Normal, "real processes have no coarse pace: their time is everybody's");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        tokio::select! {
            // Before anything is made that would be left behind.
            biased;
            signal = stop_signal() => bail!("ended by {}", signal?),
            result = run(job, progress) => result,
        }
    })
}

async fn stop_signal() -> Result<&'static str> {
    use tokio::signal::unix::{SignalKind, signal};
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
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
        // Real processes are slow: they are as many as a seed has most often.
        scenario.nodes = Scenario::default().nodes;
    }
    let sandbox = Sandbox::prepare(&scenario)?;
    let mut capabilities = Capabilities::detect(&sandbox);
    capabilities.restrict(&mut scenario);
    let rng = SmallRng::seed_from_u64(job.seed ^ SEED_SALT);

    let (recorder, epoch) = start_recorder();
    let listen = || async { TcpListener::bind((sandbox.host(), 0)).await.context("listening for webhooks") };
    let (listener, other) = (listen().await?, listen().await?);
    let (webhook_address, other_address) = (listener.local_addr()?.to_string(), other.local_addr()?.to_string());
    let receiver = Receiver::new(&other_address, recorder.clone());
    let source_nodes = SourceNodes::new(sandbox.has_network());
    for listener in [listener, other] {
        tokio::spawn(receiver::serve(listener, receiver.clone(), source_nodes.clone()));
    }
    progress("starting the nodes");
    let cluster = ProcessCluster::start(sandbox.options(&job.binary, scenario.nodes)).await?;
    let machines = Machines::new(cluster, recorder.clone(), source_nodes);
    let apis = machines.apis();
    let monitor = Monitor::start(machines.clients(), &recorder);

    let start = now();
    let mut plan = generate::plan(&scenario, start, job.seed);
    capabilities.prune(&mut plan, scenario.span);
    let operations = generate::all_operations(&scenario, plan.operations.clone(), &webhook_address);
    let faults = plan.faults.clone();
    let mut nemesis = Nemesis::new(machines, &sandbox, monitor, receiver.clone(), recorder.clone(), faults, rng);
    let all: Vec<NodeId> = apis.keys().copied().collect();
    ensure!(nemesis.converge(&all, START_TIMEOUT, progress).await?, "the nodes did not agree at the start");
    recorder.record(Event::Converged);

    let nodes = u64::from(scenario.nodes);
    let mut node_rng = SmallRng::seed_from_u64(job.seed ^ SEED_SALT ^ 1);
    let random_node = move || NodeId(node_rng.random_range(1..=nodes));
    tokio::spawn(Clients::new(recorder.clone(), DEFAULT_NAMESPACE, apis.clone()).perform_all(operations, random_node));
    let window = Arc::<ActiveWindow>::default();
    let workload = scenario.workload.workshop.then(|| {
        let rng = |stream: u64| SmallRng::seed_from_u64(job.seed ^ SEED_SALT ^ stream);
        let nodes: Vec<String> = apis.values().cloned().collect();
        let pool = worker_pool::run(nodes.clone(), sandbox.worker_log_dir(), window.clone(), rng(3), recorder.clone());
        let workload = workers::run(nodes, Some(sandbox.lock_dir()), window.clone(), rng(2), recorder.clone());
        (tokio::spawn(workload), tokio::spawn(pool))
    });
    nemesis.run(scenario.span.to_std(), progress).await?;
    window.stop_producing();

    let healed = nemesis.end_all()?;
    recorder.record(Event::Healed { nodes: healed.clone() });
    if nemesis.converge(&healed, CONVERGE_TIMEOUT, progress).await? {
        if let Some((workload, pool)) = workload {
            progress("waiting for the workers");
            ensure!(timeout(WORKERS_TIMEOUT, workload).await.is_ok(), "the workers did not come to an end");
            pool.await??;
        }
        // Long enough for every fire that is due to show, and for every client to have given up.
        nemesis.wait(LATENESS_BOUND.to_std(), progress).await?;
        // What has not come to rest and cannot be read has not converged, and the checkers say so.
        if nemesis.converge(&healed, CONVERGE_TIMEOUT, progress).await?
            && read_final(&mut nemesis, &recorder, progress).await?
        {
            recorder.record(Event::Converged);
        }
    }
    // However it ended: whether two did one thing at one time is known.
    sandbox.record_commands(&recorder)?;
    worker_pool::record_logs(&sandbox.worker_log_dir(), &recorder)?;
    nemesis.machines.record_panics()?;
    nemesis.machines.record_logs(recorder.now() / 1_000_000)?;
    for kind in nemesis.omitted() {
        capabilities.record_omitted(kind, "there was no node to strike".into());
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
        lateness_bound_ms: LATENESS_BOUND.0.cast_signed(),
        bounds: Default::default(),
        webhook_secret: None,
        namespace: DEFAULT_NAMESPACE.to_owned(),
        left_out: capabilities.into_omitted(),
    };
    Ok(RealResult { history: History { header, events: recorder.take() }, plan })
}

/// Reads the final state from the leader. Leadership may move meanwhile: then it is read again from the start.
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

/// A recorder whose time begins with a whole millisecond of the wall clock, and that millisecond.
fn start_recorder() -> (Recorder, Timestamp) {
    let wall = Micros::now().0;
    let sub_millis = Duration::from_micros(wall.rem_euclid(1000).unsigned_abs());
    let instant = Instant::now();
    let start = instant.checked_sub(sub_millis).unwrap_or(instant);
    (Recorder::since(start), Timestamp::from_millis(wall.div_euclid(1000)))
}

/// How far the wall clock, which the nodes read, has come away from the recorder's since the beginning.
fn clock_error_ms(recorder: &Recorder, epoch: Timestamp) -> i64 {
    let recorded = recorder.now() / 1000;
    let drift = now().millis_from(epoch) - i64::try_from(recorded).unwrap_or(i64::MAX);
    // A millisecond is what rounding makes.
    if drift.abs() <= 1 { 0 } else { drift.abs() }
}
