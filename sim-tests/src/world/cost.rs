//! Counts the work of the cost guard's workloads. Counting begins when the cluster has settled and the workload's tasks
//! exist, so it covers the fires, submits or jobs, and the heartbeats meanwhile.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use campanile_client::{Client, Condition, Job, JobError, Worker};
use campanile_model::{
    DEFAULT_NAMESPACE, HttpTarget, Level, Millis, NodeId, QueueTarget, Retention, RunState, Schedule, Target, TaskSpec,
    Timestamp,
};
use campanile_store::engine::mem::DiskStats;
use futures::{TryStreamExt, stream};
use madsim::runtime::{Handle, Runtime};
use tokio::sync::mpsc;

use super::cluster::Cluster;
use super::nemesis::Nemesis;
use super::observe::{self, NodeIds};
use super::{allocator, connect, converge, receiver, start_receiver, wall_ms};
use crate::history::Event;
use crate::job::{CostWorkload, Measurement, WorkCounts};
use crate::scenario::TimeScale;
use crate::workload::recorder::Recorder;

const SEED: u64 = 1;
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 6, 1));
/// The wall clock at the start.
const START: Timestamp = Timestamp::from_millis(1_800_000_000_000);
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// How long fires are counted.
const FIRING_TIME: Duration = Duration::from_secs(60);
/// The number of submits or jobs, and how many requests for them are in flight.
const REQUESTS: u64 = 2000;
const CONCURRENCY: u32 = 16;
/// The number of jobs that are done one after another.
const LONE_JOBS: u64 = 200;
const QUEUE: &str = "jobs";

/// Runs a workload. Call it once per process, instead of [`super::simulate`].
pub fn measure(workload: CostWorkload) -> Result<Measurement> {
    let simulate = move || Runtime::with_seed_and_config(SEED, madsim::Config::default()).block_on(run(workload));
    std::thread::spawn(simulate).join().map_err(|_| anyhow!("the simulation panicked"))?
}

async fn run(workload: CostWorkload) -> Result<Measurement> {
    let recorder = Recorder::since(tokio::time::Instant::now());
    let names = NodeIds::default();
    observe::start(recorder.clone(), names.clone(), None, None);
    let shift = START.as_millis() - wall_ms();
    let (mut cluster, exits) =
        Cluster::new(NODES.len() as u32, Level::NEWEST, TimeScale::Normal, recorder.clone(), names, shift);
    for node in NODES {
        cluster.add(node);
    }
    let mut nemesis = Nemesis::new(cluster, exits, start_receiver(recorder.clone()), recorder.clone(), Vec::new());
    ensure!(converge::wait(&mut nemesis, &NODES, SETTLE_TIME * 4, &recorder).await, "the cluster did not start");
    let leader = nemesis.cluster.leader().context("the cluster has no leader")?;
    let machine = Handle::current().create_node().name("client").ip(CLIENT).build();
    let client = connect(leader, DEFAULT_NAMESPACE)?;
    machine.spawn(put_tasks(client.clone(), standing_tasks(workload))).await??;
    nemesis.wait(SETTLE_TIME).await;

    let deliveries = || recorder.count(|event| matches!(event, Event::Deliver(_)));
    let delivered = deliveries();
    recorder.take_messages();
    let before = work_so_far(&nemesis, &recorder);
    let units = match workload {
        CostWorkload::Standing | CostWorkload::Burst | CostWorkload::Aged => {
            nemesis.wait(FIRING_TIME).await;
            deliveries() - delivered
        }
        CostWorkload::Submit => {
            let later = Schedule::Delay(Millis::from_days(1));
            let tasks = (0..REQUESTS).map(|_| TaskSpec::plain(vec![later.clone()], webhook())).collect();
            machine.spawn(put_tasks(client, tasks)).await??;
            REQUESTS
        }
        CostWorkload::Job => machine.spawn(do_jobs(client)).await??,
        CostWorkload::LoneJob => machine.spawn(do_lone_jobs(client)).await??,
    };
    let work = work_so_far(&nemesis, &recorder).since(before);
    ensure!(units > 0, "nothing was delivered");
    Ok(Measurement { units, work })
}

fn webhook() -> Target {
    Target::Http(HttpTarget::new(format!("http://{}/beat", receiver::ADDRESS)))
}

/// Returns the tasks that exist before the counting begins.
fn standing_tasks(workload: CostWorkload) -> Vec<TaskSpec> {
    let every = |period: u64, offset: u64| TaskSpec {
        start_at: Some(START.saturating_add(Millis(offset))),
        ..TaskSpec::plain(vec![Schedule::Every(Millis::from_secs(period))], webhook())
    };
    match workload {
        CostWorkload::Standing => (0..10).map(|number| every(1, number * 100)).collect(),
        CostWorkload::Burst => (0..500).map(|_| every(10, 0)).collect(),
        CostWorkload::Aged => {
            let retention = Retention { runs: 1, age: Millis::from_secs(1) };
            vec![TaskSpec { retention, ..every(5, 0) }; 200]
        }
        CostWorkload::Submit => Vec::new(),
        CostWorkload::Job | CostWorkload::LoneJob => {
            vec![TaskSpec::plain(Vec::new(), Target::Queue(QueueTarget::new(QUEUE)))]
        }
    }
}

async fn put_tasks(client: Client, tasks: Vec<TaskSpec>) -> Result<()> {
    let tasks = stream::iter(tasks.into_iter().enumerate().map(Ok));
    let put = |(number, spec): (usize, TaskSpec)| {
        let client = client.clone();
        async move { client.put_task(&format!("task-{number}"), &spec, Condition::None).await.map(drop) }
    };
    Ok(tasks.try_for_each_concurrent(CONCURRENCY as usize, put).await?)
}

/// Triggers jobs while a worker does them. Returns their number when the worker has reported them all.
async fn do_jobs(client: Client) -> Result<u64> {
    let (done, mut finished) = mpsc::unbounded_channel();
    let handler = move |_: Job| std::future::ready(done.send(()).or(Ok::<(), JobError>(())));
    let worker = Worker::builder(client.clone(), "worker").capacity(CONCURRENCY).on_queue(QUEUE, handler).build()?;
    let handle = worker.handle();
    let working = tokio::spawn(worker.run());
    let trigger = |_| async { client.trigger_task("task-0", None).await.map(drop) };
    stream::iter((0..REQUESTS).map(Ok)).try_for_each_concurrent(CONCURRENCY as usize, trigger).await?;
    for _ in 0..REQUESTS {
        tokio::time::timeout(FIRING_TIME, finished.recv()).await.context("a job was not done")?;
    }
    handle.drain(SETTLE_TIME);
    working.await?;
    Ok(REQUESTS)
}

/// Triggers each job when the one before has succeeded. Returns their number.
async fn do_lone_jobs(client: Client) -> Result<u64> {
    let handler = |_: Job| std::future::ready(Ok::<(), JobError>(()));
    let worker = Worker::builder(client.clone(), "worker").capacity(CONCURRENCY).on_queue(QUEUE, handler).build()?;
    let handle = worker.handle();
    let working = tokio::spawn(worker.run());
    for _ in 0..LONE_JOBS {
        let id = client.trigger_task("task-0", None).await?.run;
        let ended =
            tokio::time::timeout(FIRING_TIME, client.wait_for_end(id)).await.context("a job was not done")??;
        ensure!(ended.state == RunState::Succeeded, "job {id} did not succeed");
    }
    handle.drain(SETTLE_TIME);
    working.await?;
    Ok(LONE_JOBS)
}

/// Returns the totals since the start, but the peer calls since the last count.
fn work_so_far(nemesis: &Nemesis, recorder: &Recorder) -> WorkCounts {
    let disks: Vec<DiskStats> = nemesis.cluster.hosts.values().map(|host| host.disk.stats()).collect();
    WorkCounts {
        entries: recorder.count(|event| matches!(event, Event::Entry { .. })),
        calls: recorder.take_messages().len() as u64,
        packets: madsim::net::NetSim::current().stat().msg_count,
        allocations: allocator::allocations(),
        ..disk_work(&disks)
    }
}

/// Adds up the work of all disks.
pub(super) fn disk_work(disks: &[DiskStats]) -> WorkCounts {
    let sum = |field: fn(&DiskStats) -> u64| disks.iter().map(field).sum();
    WorkCounts {
        syncs: sum(|work| work.syncs),
        batches: sum(|work| work.batches),
        rows_written: sum(|work| work.rows_written),
        bytes_written: sum(|work| work.bytes_written),
        rows_read: sum(|work| work.rows_read),
        ..WorkCounts::default()
    }
}
