//! Benchmarks of a fleet of machines: what idle agents cost the nodes, and how long a broadcast to all of them takes.
//!
//! Each machine is the agent's worker in this process, with connections of its own. It starts no programs.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use campanile_client::{Client, Condition, Job, JobError, Worker};
use campanile_model::api::MachineReport;
use campanile_model::{Broadcast, QueueTarget, RunState, Target, TaskSpec};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

use super::worker::QUEUE;
use super::{BenchOptions, raise_file_limit};
use crate::cluster::ProcessCluster;
use crate::cost::Meter;
use crate::report::{Floor, Row};

pub const IDLE: &str = "fleet_idle";
pub const BROADCAST: &str = "fleet_broadcast";

const TASK: &str = "everywhere";
/// How often an agent reports. Its claims wait equally long.
const PERIOD: Duration = Duration::from_secs(20);
const SETTLE: Duration = Duration::from_secs(2);
const BROADCAST_TIMEOUT: Duration = Duration::from_secs(120);

pub async fn measure(options: &BenchOptions) -> Result<Vec<Row>> {
    let count: u32 = options.size(500, 50);
    raise_file_limit()?;
    let cluster = options.cluster().await?;
    let mut spec = TaskSpec::plain(Vec::new(), Target::Queue(QueueTarget::new(QUEUE)));
    spec.broadcast = Some(Broadcast::default());
    let client = cluster.client()?;
    client.put_task(TASK, &spec, Condition::None).await?;
    sleep(SETTLE).await;
    let alone = core_share(&cluster, options.size(PERIOD / 2, SETTLE)).await?;

    // Machines that start together would claim and report together, which costs the nodes less.
    let mut starts = interval(options.size(PERIOD, SETTLE) / count);
    let mut machines = JoinSet::new();
    for (number, node) in (0..count).zip(cluster.ids().into_iter().cycle()) {
        starts.tick().await;
        machines.spawn(run_machine(cluster.patient_client(node)?, format!("machine-{number}")));
    }
    sleep(SETTLE).await;
    let share = core_share(&cluster, options.size(PERIOD * 2, PERIOD)).await?;
    if let Some(stopped) = machines.try_join_next() {
        stopped??;
    }
    let detail = format!("{count} idle agents; all three nodes, which take {alone:.1} % without them");
    let idle = Row::new(IDLE, share, "% of a core").detail(detail);

    let meter = Meter::read(&cluster).await?;
    let seconds = time_broadcast(&client, count).await?.as_secs_f64();
    let broadcast = Row::new(BROADCAST, seconds, "s").cost(meter.cost(&cluster, u64::from(count)).await?);
    let broadcast = broadcast.detail(format!("from the trigger until the run has succeeded on {count} agents"));
    Ok(vec![options.floor(idle, Floor::AtMost(10.0)), options.floor(broadcast, Floor::AtMost(5.0))])
}

/// Returns the processor time of all nodes during the next `span`, in per cent of a core.
async fn core_share(cluster: &ProcessCluster, span: Duration) -> Result<f64> {
    let before = cluster.cpu()?;
    let started = Instant::now();
    sleep(span).await;
    Ok(cluster.cpu()?.saturating_sub(before).as_secs_f64() / started.elapsed().as_secs_f64() * 100.0)
}

/// Claims and reports as an agent with ten programs does. Returns only with an error.
async fn run_machine(client: Client, name: String) -> Result<()> {
    let mut report = MachineReport::default();
    report.instance.clone_from(&name);
    report.queues.push(QUEUE.to_owned());
    report.tasks.push(TASK.to_owned());
    report.tasks.extend((1..10).map(|number| format!("{name}-job-{number}")));
    client.report_machine(&name, &report).await?;

    let worker = Worker::builder(client.clone(), name.clone()).queues([QUEUE]);
    let worker = worker.on_task(TASK, |_: Job| async { Ok::<(), JobError>(()) }).build()?;
    tokio::select! {
        () = worker.run() => bail!("{name} has stopped claiming"),
        failed = keep_reporting(&client, &name, &report) => failed,
    }
}

async fn keep_reporting(client: &Client, name: &str, report: &MachineReport) -> Result<()> {
    loop {
        sleep(PERIOD).await;
        client.report_machine(name, report).await?;
    }
}

/// Returns the time from a trigger to the end of its run, which must succeed on `count` machines.
async fn time_broadcast(client: &Client, count: u32) -> Result<Duration> {
    let started = Instant::now();
    let id = client.trigger_task(TASK, None).await?.run;
    loop {
        let run = client.get_run(id).await?;
        let succeeded = run.parts.as_ref().map_or(0, |parts| parts.succeeded);
        if run.state == RunState::Succeeded && succeeded == count {
            return Ok(started.elapsed());
        }
        ensure!(
            !run.state.is_finished() && started.elapsed() < BROADCAST_TIMEOUT,
            "the broadcast has succeeded on only {succeeded} of {count} machines"
        );
        sleep(Duration::from_millis(20)).await;
    }
}
