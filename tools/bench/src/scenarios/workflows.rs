//! Benchmarks of workflows: latency, throughput, how the cost of a step grows with its graph, and the cost of runs that
//! wait. Each node has one worker of the Rust SDK, whose steps do no work.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use campanile_client::{Client, Condition};
use campanile_model::limits::LEDGER_LINES;
use campanile_model::{Millis, RunId, Signal, Step, StepState, Target, TaskSpec, Workflow};
use futures::future::try_join_all;
use futures::stream::{self, StreamExt, TryStreamExt};
use tokio::time::sleep;

use super::BenchOptions;
use super::pending::settle;
use crate::cluster::ProcessCluster;
use crate::cost::{Cost, Meter};
use crate::report::{Floor, Row};
use crate::workflow::{Graph, Workers, explain, succeeded};

pub const CHAIN: &str = "workflow_chain";
pub const DIAMONDS: &str = "workflow_diamonds";
pub const FAN_OUT: &str = "workflow_fan_out";
pub const LARGE: &str = "workflow_large";
pub const FILE: &str = "workflow_file";
pub const WAITING_RSS: &str = "workflow_waiting_rss";
pub const WAITING_CPU: &str = "workflow_waiting_cpu";

/// The size of the graph that larger ones are compared with.
const REFERENCE_STEPS: usize = 200;
const WITHIN: Duration = Duration::from_secs(120);
/// The pause between reads of whether the runs have ended. They begin only when the last step has been executed.
const POLL: Duration = Duration::from_millis(1);
const MIB: f64 = (1 << 20) as f64;

/// Returns a client for each node.
fn node_clients(cluster: &ProcessCluster) -> Result<Vec<Client>> {
    cluster.urls().into_iter().map(|url| Ok(Client::new(vec![url])?)).collect()
}

async fn trigger(client: &Client, task: &str) -> Result<RunId> {
    Ok(client.trigger_task(task, None).await.with_context(|| format!("triggering the workflow {task}"))?.run)
}

/// A cluster with workers.
struct Bench {
    workers: Workers,
    leader: Client,
    cluster: ProcessCluster,
}

/// What the steps of a graph cost.
struct Round {
    /// The steps of all runs that were triggered together.
    steps: usize,
    /// The median time from the first trigger until all runs had ended.
    took: Duration,
    /// Of one step, in the median round.
    step_cost: Cost,
}

impl Round {
    fn step_ms(&self) -> f64 {
        self.took.as_secs_f64() * 1000.0 / self.steps as f64
    }

    fn describe(&self) -> String {
        let cpu_ms = self.step_cost.cpu_us / 1000.0;
        format!("{} steps at {:.3} ms each (nodes' CPU {cpu_ms:.2} ms)", self.steps, self.step_ms())
    }
}

impl Bench {
    async fn start(options: &BenchOptions) -> Result<Self> {
        let cluster = options.cluster().await?;
        let leader = Client::new(vec![cluster.node(cluster.leader(WITHIN).await?).api.clone()])?;
        let workers = Workers::start(&node_clients(&cluster)?, |_: &str| std::future::ready(())).await?;
        Ok(Self { workers, leader, cluster })
    }

    /// Creates a workflow, and measures `rounds` rounds of `runs` simultaneous runs. One run comes before them, so that
    /// the workers are connected.
    async fn measure(&self, task: &str, graph: &Graph, runs: usize, rounds: u32) -> Result<Round> {
        let mut spec = graph.task();
        // The runs are read back after they have ended.
        spec.retention.runs = LEDGER_LINES;
        let written = self.leader.put_task(task, &spec, Condition::None).await;
        written.with_context(|| format!("creating the workflow {task} of {} steps", graph.size()))?;
        self.round(task, graph, 1).await?;
        let mut measured = Vec::new();
        for _ in 0..rounds {
            measured.push(self.round(task, graph, runs).await?);
        }
        measured.sort_by_key(|round| round.took);
        Ok(measured.swap_remove(measured.len() / 2))
    }

    /// Triggers the runs, waits until all have ended, and then checks them.
    async fn round(&self, task: &str, graph: &Graph, runs: usize) -> Result<Round> {
        let steps = graph.size() * runs;
        let meter = Meter::read(&self.cluster).await?;
        let started = Instant::now();
        let runs = try_join_all((0..runs).map(|_| trigger(&self.leader, task))).await?;
        let ended = self.wait_until_ended(steps).await;
        let took = started.elapsed();
        let step_cost = meter.cost(&self.cluster, steps as u64).await?;
        explain(ended, try_join_all(runs.iter().map(|run| succeeded(&self.leader, *run))).await)?;
        graph.check(&runs, &self.workers.take())?;
        Ok(Round { steps, took, step_cost })
    }

    /// Waits until the leader reports no live runs. Run events are not used, because a node holds them back to send
    /// several together.
    async fn wait_until_ended(&self, steps: usize) -> Result<()> {
        self.workers.wait_for(steps, WITHIN).await?;
        let deadline = Instant::now() + WITHIN;
        loop {
            let live = self.leader.cluster().await.context("reading the number of live runs")?.live_runs;
            if live == 0 {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "all steps were executed, but {live} runs have not ended");
            sleep(POLL).await;
        }
    }
}

pub async fn chain(options: &BenchOptions) -> Result<Vec<Row>> {
    let cost = Bench::start(options).await?.measure("chain", &Graph::layered(&[1; 50], 1), 1, 1).await?;
    let row = Row::new(CHAIN, cost.step_ms(), "ms a step").detail("a chain of 50 steps, from trigger to end");
    Ok(vec![options.floor(row, Floor::AtMost(10.0))])
}

pub async fn diamonds(options: &BenchOptions) -> Result<Vec<Row>> {
    const RUNS: usize = 200;
    let cost = Bench::start(options).await?.measure("diamond", &Graph::layered(&[1, 2, 1], 2), RUNS, 1).await?;
    let row = Row::new(DIAMONDS, 1000.0 / cost.step_ms(), "steps/s").cost(cost.step_cost);
    let row =
        row.detail(format!("{RUNS} diamonds at once, from the first trigger to the last end; {}", cost.describe()));
    Ok(vec![options.floor(row, Floor::AtLeast(3000.0))])
}

pub async fn fan_out(options: &BenchOptions) -> Result<Vec<Row>> {
    const WIDTH: usize = 500;
    let cost = Bench::start(options).await?.measure("fan-out", &Graph::layered(&[WIDTH, 1], WIDTH), 1, 1).await?;
    let row = Row::new(FAN_OUT, cost.took.as_secs_f64(), "s");
    let row = row.detail(format!("{WIDTH} parallel steps and their join, from trigger to end"));
    Ok(vec![options.floor(row, Floor::AtMost(0.3))])
}

/// Compares two generated graphs. They are equally wide, so that the larger one does not gain from larger batches.
pub async fn large(options: &BenchOptions) -> Result<Vec<Row>> {
    const WIDTH: usize = 50;
    let graph = |steps: usize| Graph::layered(&vec![WIDTH; steps / WIDTH], 3);
    compare(options, LARGE, &graph(options.size(10_000, 1000)), &graph(REFERENCE_STEPS)).await
}

/// Compares the user's graph with a generated graph of the same shape.
pub async fn file(options: &BenchOptions) -> Result<Vec<Row>> {
    let graph = options.graph.as_ref().context("no graph was given")?;
    compare(options, FILE, graph, &graph.scaled(REFERENCE_STEPS)?).await
}

/// Divides the time per step of `graph` by that of `reference`, on one cluster.
async fn compare(options: &BenchOptions, name: &str, graph: &Graph, reference: &Graph) -> Result<Vec<Row>> {
    let bench = Bench::start(options).await?;
    let reference = bench.measure("reference", reference, 1, options.size(15, 3)).await?;
    let cost = bench.measure("graph", graph, 1, options.size(3, 1)).await?;
    let detail = format!("{}, compared with {}", cost.describe(), reference.describe());
    let row = Row::new(name, cost.step_ms() / reference.step_ms(), "times").detail(detail);
    Ok(vec![options.floor(row, Floor::AtMost(2.0))])
}

/// Measures the memory and CPU that waiting runs cost. Half of them sleep, and half wait for a signal.
pub async fn waiting(options: &BenchOptions) -> Result<Vec<Row>> {
    const IN_FLIGHT: usize = 128;
    const SAMPLES: usize = 100;
    let count = options.size(100_000, 5000);
    let watched = Duration::from_secs(options.size(25, 5));
    let cluster = options.cluster().await?;
    let client = cluster.client()?;
    let nodes = node_clients(&cluster)?;
    let tasks = [("sleep", Step::sleep(Millis::from_days(1))), ("signal", Step::signal(Signal::default()))];
    for (name, step) in &tasks {
        let last = Step::sleep(Millis(0)).needs(["wait"]);
        let workflow = Workflow::default().step("wait", step.clone()).step("last", last);
        let spec = TaskSpec::plain(Vec::new(), Target::Workflow(workflow.into()));
        client.put_task(name, &spec, Condition::None).await.with_context(|| format!("creating the workflow {name}"))?;
    }
    let (rss_before, cpu_before) = at_rest(&cluster, watched).await?;
    let triggers = (0..count).map(|n| trigger(&nodes[n % nodes.len()], tasks[n % tasks.len()].0));
    let runs: Vec<RunId> = stream::iter(triggers).buffer_unordered(IN_FLIGHT).try_collect().await?;
    let (rss_after, cpu_after) = at_rest(&cluster, watched).await?;
    let live = cluster.leader_view(WITHIN).await?.live_runs;
    ensure!(live == count as u64, "{live} runs are live, but {count} should be waiting");
    for run in runs.into_iter().step_by(count / SAMPLES) {
        let steps = client.all_steps(run, None).await.with_context(|| format!("reading the steps of {run}"))?;
        let states: Vec<StepState> = steps.iter().map(|step| step.state).collect();
        ensure!(states == [StepState::Running, StepState::Waiting], "{run} is not waiting: its steps are {states:?}");
    }
    let added = rss_after.iter().zip(&rss_before).map(|(after, before)| after - before).fold(0.0, f64::max);
    let detail = format!("{count} waiting runs; the most that a node grew (from {rss_before:.0?} to {rss_after:.0?})");
    let rss = Row::new(WAITING_RSS, added, "MiB").detail(detail);
    let detail = format!("extra CPU of all three nodes, which used {cpu_before:.2} % without runs");
    let cpu = Row::new(WAITING_CPU, (cpu_after - cpu_before).max(0.0), "% of a core").detail(detail);
    Ok(vec![options.floor(rss, Floor::AtMost(50.0)), options.floor(cpu, Floor::AtMost(1.0))])
}

/// Lets the cluster settle, and watches it. Returns each node's memory in MiB, and the CPU of all nodes together as a
/// percentage of a core.
async fn at_rest(cluster: &ProcessCluster, watched: Duration) -> Result<(Vec<f64>, f64)> {
    settle(cluster).await?;
    let begun = Instant::now();
    let cpu = cluster.cpu()?;
    sleep(watched).await;
    let per_cent = (cluster.cpu()? - cpu).as_secs_f64() / begun.elapsed().as_secs_f64() * 100.0;
    let rss = cluster.ids().into_iter().map(|id| Ok(cluster.node(id).rss_bytes()? as f64 / MIB));
    Ok((rss.collect::<Result<_>>()?, per_cent))
}
