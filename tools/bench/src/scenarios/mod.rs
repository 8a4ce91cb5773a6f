//! The benchmarks. Each starts its own cluster, so that none inherits another's data.
//!
//! Every benchmark is bounded in size and time, and uses only loopback. If its work is incomplete or violates a
//! guarantee, it fails instead of reporting a result.

mod agents;
mod backlog;
mod deliver;
mod events;
mod everyday;
mod failover;
mod fire;
mod fleet;
mod growth;
mod interfaces;
mod jobs;
mod neighbours;
mod operations;
mod overdue;
mod overload;
mod pending;
mod placement;
mod queues;
mod soak;
mod submit;
mod tasks;
mod worker;
mod workflows;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::LocalBoxFuture;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

pub use soak::SHORTEST as SHORTEST_SOAK;

use self::interfaces::Interface;
use crate::baselines::{self, beanstalkd};
use crate::cluster::{ClusterOptions, ProcessCluster};
use crate::report::{Floor, Report, Row, load_average, merge};
use crate::workflow::Graph;

#[derive(Clone, Debug)]
pub struct BenchOptions {
    /// The path of the `campanile` binary.
    pub binary: PathBuf,
    /// Another binary, which is measured in turns with the first.
    pub against: Option<PathBuf>,
    /// The rows to measure (see [`row_name`]); all if empty.
    pub only: Vec<String>,
    /// Use smaller sizes.
    pub quick: bool,
    /// Also measure with ten million pending tasks, and run the overdue, growth and soak benchmarks.
    pub full: bool,
    /// The duration of the soak test; at least [`SHORTEST_SOAK`].
    pub soak: Duration,
    /// How many times to repeat the benchmarks that take under 20 s.
    pub runs: u32,
    /// The parent of the nodes' temporary directories.
    pub scratch: PathBuf,
    /// The graph of the row `workflow_file`, which is left out without one.
    pub graph: Option<Graph>,
}

impl BenchOptions {
    /// Picks the full or the quick size.
    fn size<T>(&self, full: T, quick: T) -> T {
        if self.quick { quick } else { full }
    }

    /// Sets a row's target, unless this is a quick run: targets apply only at full size.
    fn floor(&self, row: Row, floor: Floor) -> Row {
        if self.quick { row } else { row.floor(floor) }
    }

    /// Starts a cluster with authentication and TLS.
    async fn secured_cluster(&self) -> Result<ProcessCluster> {
        let scratch = self.scratch.clone();
        ProcessCluster::start(ClusterOptions { scratch, secure: true, ..ClusterOptions::new(&self.binary) }).await
    }

    /// Starts a three-node cluster, which is removed with its data when dropped.
    async fn cluster(&self) -> Result<ProcessCluster> {
        self.cluster_with(&[]).await
    }

    async fn one_node(&self) -> Result<ProcessCluster> {
        let scratch = self.scratch.clone();
        ProcessCluster::start(ClusterOptions { scratch, nodes: 1, ..ClusterOptions::new(&self.binary) }).await
    }

    /// Starts a three-node cluster with extra arguments for every node.
    async fn cluster_with(&self, serve_args: &[&str]) -> Result<ProcessCluster> {
        let scratch = self.scratch.clone();
        let serve_args = serve_args.iter().map(|arg| (*arg).to_owned()).collect();
        ProcessCluster::start(ClusterOptions { scratch, serve_args, ..ClusterOptions::new(&self.binary) }).await
    }
}

/// Raises the open-file limit to its maximum, for this process and for nodes started from now on.
fn raise_file_limit() -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    Ok(setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scenario {
    SubmitSingle { connections: usize },
    SubmitBatch { connections: usize },
    OneNodeSubmit,
    FireBurst,
    FireScattered,
    FireOneNode,
    FireLate,
    DeliverBurst,
    DeliverLargeBurst,
    PacedLateness,
    GrpcSubmit,
    EtcdSubmit,
    SecuredSubmit,
    SecuredLateness,
    Overload,
    Failover,
    DeadReceiver,
    Reads,
    WholeJobs,
    SingleJobs,
    Through(Interface),
    TriggerBatch,
    DelayedJobs,
    TriggerWait,
    QueueBatches,
    QueueSingle,
    OneNodeQueue,
    FireToWorker,
    IdleWorkers,
    RateLimited,
    Fairness,
    Commands,
    Agent,
    Fleet,
    ShardMove,
    Rebalance,
    RebalanceNodes,
    WorkflowChain,
    WorkflowDiamonds,
    WorkflowFanOut,
    WorkflowLarge,
    WorkflowFile,
    WorkflowWaiting,
    Definitions,
    FailedRuns,
    EventIntake,
    EventToWorker,
    EventSource,
    TracedSubmit,
    AlertRules,
    Backup,
    Pending,
    Backlog,
    JobGrowth,
    Overdue,
    Growth,
    Soak,
}

/// All scenarios, in running order. `Pending` and those after it come last because they fill the page cache.
const SCENARIOS: [Scenario; 64] = [
    Scenario::SubmitSingle { connections: 1 },
    Scenario::SubmitSingle { connections: 64 },
    Scenario::SubmitSingle { connections: 256 },
    Scenario::SubmitBatch { connections: 1 },
    Scenario::SubmitBatch { connections: 64 },
    Scenario::OneNodeSubmit,
    Scenario::FireBurst,
    Scenario::FireScattered,
    Scenario::FireOneNode,
    Scenario::FireLate,
    Scenario::DeliverBurst,
    Scenario::DeliverLargeBurst,
    Scenario::PacedLateness,
    Scenario::GrpcSubmit,
    Scenario::EtcdSubmit,
    Scenario::SecuredSubmit,
    Scenario::SecuredLateness,
    Scenario::Overload,
    Scenario::Failover,
    Scenario::DeadReceiver,
    Scenario::Reads,
    Scenario::WholeJobs,
    Scenario::SingleJobs,
    Scenario::Through(Interface::Rust),
    Scenario::Through(Interface::Grpc),
    Scenario::Through(Interface::GrpcSeparate),
    Scenario::Through(Interface::Event),
    Scenario::Through(Interface::Step),
    Scenario::TriggerBatch,
    Scenario::DelayedJobs,
    Scenario::TriggerWait,
    Scenario::QueueBatches,
    Scenario::QueueSingle,
    Scenario::OneNodeQueue,
    Scenario::FireToWorker,
    Scenario::IdleWorkers,
    Scenario::RateLimited,
    Scenario::Fairness,
    Scenario::Commands,
    Scenario::Agent,
    Scenario::Fleet,
    Scenario::ShardMove,
    Scenario::Rebalance,
    Scenario::RebalanceNodes,
    Scenario::WorkflowChain,
    Scenario::WorkflowDiamonds,
    Scenario::WorkflowFanOut,
    Scenario::WorkflowLarge,
    Scenario::WorkflowFile,
    Scenario::WorkflowWaiting,
    Scenario::Definitions,
    Scenario::FailedRuns,
    Scenario::EventIntake,
    Scenario::EventToWorker,
    Scenario::EventSource,
    Scenario::TracedSubmit,
    Scenario::AlertRules,
    Scenario::Backup,
    Scenario::Pending,
    Scenario::Backlog,
    Scenario::JobGrowth,
    Scenario::Overdue,
    Scenario::Growth,
    Scenario::Soak,
];

impl Scenario {
    /// Returns the names of the rows that the scenario produces.
    fn names(self) -> Vec<String> {
        match self {
            Self::SubmitSingle { connections } => vec![submit::single_name(connections)],
            Self::SubmitBatch { connections } => vec![submit::batch_name(connections)],
            Self::OneNodeSubmit => vec![submit::ONE_NODE.into()],
            Self::FireBurst => vec![fire::BURST.into()],
            Self::FireScattered => vec![fire::SCATTERED.into()],
            Self::FireOneNode => vec![fire::ONE_NODE.into(), fire::ONE_NODE_LATENESS.into()],
            Self::DeliverBurst => vec![deliver::BURST.into()],
            Self::DeliverLargeBurst => vec![deliver::LARGE_BURST.into()],
            Self::PacedLateness => vec![deliver::PACED.into()],
            Self::GrpcSubmit => vec![submit::GRPC.into()],
            Self::EtcdSubmit => vec![submit::ETCD.into()],
            Self::SecuredSubmit => vec![submit::SECURED.into()],
            Self::SecuredLateness => vec![deliver::SECURED.into(), deliver::GUESSED.into()],
            Self::Overload => {
                vec![
                    overload::THROUGHPUT.into(),
                    overload::REFUSAL.into(),
                    overload::CLAIM.into(),
                    overload::LATENESS.into(),
                    overload::RECOVERY.into(),
                ]
            }
            Self::Pending => vec![pending::RSS.into(), pending::DISK.into(), pending::RESTART.into()],
            Self::Failover => vec![failover::NAME.into()],
            Self::DeadReceiver => vec![neighbours::DEAD_RECEIVER.into(), neighbours::DEAD_RECEIVER_RSS.into()],
            Self::Reads => {
                vec![neighbours::READS.into(), neighbours::READS_LATENESS.into(), neighbours::READS_HEARTBEATS.into()]
            }
            Self::WholeJobs => vec![jobs::WHOLE.into()],
            Self::FireLate => vec![fire::LATE.into()],
            Self::Backlog => vec![backlog::PAGE.into(), backlog::DRAIN.into()],
            Self::JobGrowth => vec![backlog::GROWTH.into()],
            Self::SingleJobs => vec![jobs::SINGLE.into()],
            Self::Through(interface) => interface.row_names(),
            Self::TriggerBatch => vec![jobs::BATCHES.into()],
            Self::DelayedJobs => vec![jobs::DELAYED_RSS.into()],
            Self::TriggerWait => vec![jobs::WAIT.into()],
            Self::QueueBatches => vec![queues::BATCHES.into()],
            Self::QueueSingle => vec![queues::SINGLE.into(), beanstalkd::NAME.into()],
            Self::OneNodeQueue => vec![queues::ONE_NODE.into()],
            Self::FireToWorker => vec![queues::WAITING.into()],
            Self::IdleWorkers => vec![queues::IDLE.into(), queues::IDLE_RSS.into()],
            Self::RateLimited => vec![queues::RATE.into(), queues::RATE_CPU.into()],
            Self::Fairness => vec![queues::FAIRNESS.into()],
            Self::Commands => vec![placement::COMMANDS.into(), placement::COMMANDS_BESIDE.into()],
            Self::Agent => [agents::RSS, agents::RATE, agents::LOGS].map(String::from).into(),
            Self::Fleet => vec![fleet::IDLE.into(), fleet::BROADCAST.into()],
            Self::ShardMove => vec![placement::MOVE.into()],
            Self::Rebalance => vec![placement::REBALANCE.into()],
            Self::RebalanceNodes => vec![placement::REBALANCE_NODES.into()],
            Self::WorkflowChain => vec![workflows::CHAIN.into()],
            Self::WorkflowDiamonds => vec![workflows::DIAMONDS.into()],
            Self::WorkflowFanOut => vec![workflows::FAN_OUT.into()],
            Self::WorkflowLarge => vec![workflows::LARGE.into()],
            Self::WorkflowFile => vec![workflows::FILE.into()],
            Self::WorkflowWaiting => vec![workflows::WAITING_RSS.into(), workflows::WAITING_CPU.into()],
            Self::Definitions => {
                [everyday::APPLY, everyday::UNCHANGED, everyday::EXPORT, everyday::REHEARSAL].map(String::from).into()
            }
            Self::FailedRuns => vec![everyday::FAILED_RUNS.into()],
            Self::EventIntake => [events::INTAKE, events::FILTERED, events::OTHER_TRIGGERS].map(String::from).into(),
            Self::EventToWorker => vec![events::TO_WORKER.into()],
            Self::EventSource => vec![events::NATS.into()],
            Self::TracedSubmit => vec![operations::TRACED.into()],
            Self::AlertRules => vec![operations::ALERTS.into()],
            Self::Backup => [operations::BACKUP, operations::LATENESS, operations::RESTORE].map(String::from).into(),
            Self::Overdue => vec![overdue::OVERDUE.into(), overdue::RSS.into(), overdue::LATENESS.into()],
            Self::Growth => growth::names(),
            Self::Soak => {
                vec![soak::RSS.into(), soak::DISK.into(), soak::LOG.into(), soak::LATENESS.into(), soak::SUBMIT.into()]
            }
        }
    }

    /// Returns whether the scenario runs: `only` names it, or `only` is empty and it is part of a normal or full run.
    fn is_selected(self, only: &[String], full: bool) -> bool {
        let wanted = |name: &String| only.iter().any(|wanted| matches_row(wanted, name));
        if only.is_empty() {
            return full || !matches!(self, Self::Overdue | Self::Growth | Self::Soak);
        }
        self.names().iter().any(wanted)
    }

    /// Returns whether the scenario takes too long to repeat.
    fn is_long(self) -> bool {
        let is_short = matches!(self, Self::SubmitSingle { .. } | Self::SubmitBatch { .. } | Self::DeliverBurst);
        let is_short_workflow = matches!(self, Self::WorkflowChain | Self::WorkflowDiamonds | Self::WorkflowFanOut);
        let is_comparison =
            matches!(self, Self::GrpcSubmit | Self::EtcdSubmit | Self::SecuredSubmit | Self::TracedSubmit);
        let is_short = is_short || matches!(self, Self::OneNodeSubmit | Self::SingleJobs);
        !is_short && !is_short_workflow && !is_comparison
    }

    /// Returns the baseline that the scenario's rates are compared with.
    fn baseline(self) -> &'static str {
        match self {
            Self::SubmitBatch { .. } | Self::FireBurst | Self::FireScattered | Self::QueueBatches => baselines::PUTS,
            Self::FireOneNode | Self::TriggerBatch | Self::EventIntake | Self::EventSource => baselines::PUTS,
            Self::DeliverBurst | Self::DeliverLargeBurst => baselines::ECHO,
            // Single writes wait for the disk. Most other scenarios report no rates.
            _ => baselines::APPENDS,
        }
    }

    async fn measure(self, options: &BenchOptions) -> Result<Vec<Row>> {
        match self {
            Self::SubmitSingle { connections } => submit::single(options, connections).await,
            Self::SubmitBatch { connections } => submit::batch(options, connections).await,
            Self::OneNodeSubmit => submit::one_node(options).await,
            Self::FireBurst => fire::burst(options).await,
            Self::FireScattered => fire::scattered(options).await,
            Self::FireOneNode => fire::one_node(options).await,
            Self::DeliverBurst => deliver::burst(options).await,
            Self::DeliverLargeBurst => deliver::large_burst(options).await,
            Self::PacedLateness => deliver::paced(options).await,
            Self::GrpcSubmit => submit::over_grpc(options).await,
            Self::EtcdSubmit => submit::beside_etcd(options).await,
            Self::SecuredSubmit => submit::secured(options).await,
            Self::SecuredLateness => deliver::secured(options).await,
            Self::Overload => overload::measure(options).await,
            Self::Pending => pending::measure(options).await,
            Self::Failover => failover::measure(options).await,
            Self::DeadReceiver => neighbours::dead_receiver(options).await,
            Self::Reads => neighbours::reads(options).await,
            Self::WholeJobs => jobs::whole(options).await,
            Self::FireLate => fire::late(options).await,
            Self::Backlog => backlog::fill_and_drain(options).await,
            Self::JobGrowth => backlog::growth(options).await,
            Self::SingleJobs => jobs::single(options).await,
            Self::Through(interface) => interface.measure(options).await,
            Self::TriggerBatch => jobs::batches(options).await,
            Self::DelayedJobs => jobs::delayed(options).await,
            Self::TriggerWait => jobs::wait(options).await,
            Self::QueueBatches => queues::batches(options).await,
            Self::QueueSingle => queues::single(options).await,
            Self::OneNodeQueue => queues::one_node(options).await,
            Self::FireToWorker => queues::waiting(options).await,
            Self::IdleWorkers => queues::idle(options).await,
            Self::RateLimited => queues::rate(options).await,
            Self::Fairness => queues::fairness(options).await,
            Self::Commands => placement::commands(options).await,
            Self::Agent => agents::measure(options).await,
            Self::Fleet => fleet::measure(options).await,
            Self::ShardMove => placement::shard_move(options).await,
            Self::Rebalance => placement::rebalance(options).await,
            Self::RebalanceNodes => placement::rebalance_nodes(options).await,
            Self::WorkflowChain => workflows::chain(options).await,
            Self::WorkflowDiamonds => workflows::diamonds(options).await,
            Self::WorkflowFanOut => workflows::fan_out(options).await,
            Self::WorkflowLarge => workflows::large(options).await,
            Self::WorkflowFile => workflows::file(options).await,
            Self::WorkflowWaiting => workflows::waiting(options).await,
            Self::Definitions => everyday::definitions(options).await,
            Self::FailedRuns => everyday::failed_runs(options).await,
            Self::EventIntake => events::intake(options).await,
            Self::EventToWorker => events::to_worker(options).await,
            Self::EventSource => events::nats(options).await,
            Self::TracedSubmit => operations::traced(options).await,
            Self::AlertRules => operations::alerts(options).await,
            Self::Backup => operations::backup(options).await,
            Self::Overdue => overdue::measure(options).await,
            Self::Growth => growth::measure(options).await,
            Self::Soak => soak::measure(options).await,
        }
    }
}

/// Returns whether `pattern` is the row's name, or a prefix of it that is followed by an underscore.
fn matches_row(pattern: &str, name: &str) -> bool {
    name.strip_prefix(pattern).is_some_and(|rest| rest.is_empty() || rest.starts_with('_'))
}

/// Validates a row name or prefix. The error lists all rows.
pub fn row_name(pattern: &str) -> Result<String, String> {
    let all: Vec<String> = SCENARIOS.iter().flat_map(|scenario| scenario.names()).collect();
    if all.iter().any(|name| matches_row(pattern, name)) {
        return Ok(pattern.to_owned());
    }
    Err(format!("unknown benchmark; choose from {}", all.join(", ")))
}

/// Runs the selected benchmarks, and calls `report_progress` before each step. After a failure or an interruption, the
/// report has the rows that were finished.
pub fn run<'a>(
    options: &'a BenchOptions,
    interrupted: LocalBoxFuture<'a, ()>,
    report_progress: &'a mut dyn FnMut(&str),
) -> LocalBoxFuture<'a, Result<Report>> {
    // The crate that awaits an unboxed or generic future compiles its whole body.
    Box::pin(run_selected(options, interrupted, report_progress))
}

async fn run_selected(
    options: &BenchOptions,
    mut interrupted: LocalBoxFuture<'_, ()>,
    report_progress: &mut dyn FnMut(&str),
) -> Result<Report> {
    let needs_graph = options.only.iter().any(|name| name == workflows::FILE);
    ensure!(!needs_graph || options.graph.is_some(), "{} needs a graph; give one with --graph", workflows::FILE);
    std::fs::create_dir_all(&options.scratch).with_context(|| format!("creating {}", options.scratch.display()))?;
    let load = load_average();
    let within = options.size(Duration::from_secs(3), Duration::from_secs(1));
    let mut results = baselines::measure(&options.scratch, within, &mut *report_progress).await?;
    let baselines = results.clone();
    let mut failures = Vec::new();
    for scenario in SCENARIOS.into_iter().filter(|scenario| scenario.is_selected(&options.only, options.full)) {
        if scenario == Scenario::WorkflowFile && options.graph.is_none() {
            report_progress(&format!("skipping {}, which needs --graph", workflows::FILE));
            continue;
        }
        let baseline = baselines.iter().find(|row| row.name == scenario.baseline());
        let measured = tokio::select! {
            biased;
            () = &mut interrupted => {
                failures.push("the run was interrupted".to_owned());
                break;
            }
            measured = repeat(scenario, options, report_progress) => measured,
        };
        match measured {
            Ok(rows) => results.extend(rows.into_iter().map(|row| with_ratio(row, baseline))),
            Err(error) => {
                report_progress(&format!("failed: {error:#}"));
                failures.push(format!("{error:#}"));
            }
        }
    }
    Ok(Report { failures, ..Report::new(load, results) })
}

/// Measures a scenario as often as it is repeated, in turns with the other build if there is one.
async fn repeat(scenario: Scenario, options: &BenchOptions, report_progress: &mut dyn FnMut(&str)) -> Result<Vec<Row>> {
    let names = scenario.names().join(", ");
    let count = if scenario.is_long() && options.against.is_none() { 1 } else { options.runs };
    let other = options.against.clone().map(|binary| BenchOptions { binary, ..options.clone() });
    let mut own = Vec::new();
    let mut others = Vec::new();
    for n in 1..=count {
        report_progress(&format!("measuring {names} ({n} of {count})"));
        own.push(scenario.measure(options).await.with_context(|| format!("measuring {names}"))?);
        let Some(other) = &other else { continue };
        match scenario.measure(other).await {
            Ok(rows) => others.push(rows),
            // An older build may lack what the scenario uses.
            Err(error) => report_progress(&format!("{} has no result: {error:#}", other.binary.display())),
        }
    }
    let others = merge(others);
    let against = |row: &Row| others.iter().find(|other| other.name == row.name).cloned().map(Box::new);
    Ok(merge(own).into_iter().map(|row| Row { against: against(&row), ..row }).collect())
}

/// Adds to a rate its ratio to a baseline measured in the same run.
fn with_ratio(row: Row, baseline: Option<&Row>) -> Row {
    match baseline {
        Some(baseline) if row.unit.ends_with("/s") => {
            Row { baseline: Some(baseline.name.clone()), ratio: Some(row.value / baseline.value), ..row }
        }
        _ => row,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_selects_a_family_of_rows() {
        let selected = |only: &str| {
            let only: Vec<String> = vec![only.into()];
            SCENARIOS
                .iter()
                .filter(|scenario| scenario.is_selected(&only, false))
                .flat_map(|scenario| scenario.names())
                .collect::<Vec<_>>()
        };
        assert_eq!(selected("submit_single"), ["submit_single_1", "submit_single_64", "submit_single_256"]);
        assert_eq!(selected("submit_single_6"), [""; 0]);
        assert_eq!(selected("submit_batch_1"), ["submit_batch_1"]);
        assert_eq!(selected("pending_disk"), ["pending_rss", "pending_disk", "restart"]);
        assert_eq!(row_name("growth"), Ok("growth".into()));
        for unknown in ["", "submit_single_6", "nothing"] {
            assert!(row_name(unknown).is_err_and(|error| error.ends_with("soak_submit")), "{unknown:?}");
        }
    }

    #[test]
    fn long_scenarios_run_only_on_request() {
        let count =
            |only: &[String], full| SCENARIOS.iter().filter(|scenario| scenario.is_selected(only, full)).count();
        assert_eq!([count(&[], false), count(&[], true)], [SCENARIOS.len() - 3, SCENARIOS.len()]);
        assert_eq!(count(&["growth".into()], false), 1);
    }

    #[test]
    fn only_rates_have_a_ratio() {
        let baseline = Row::new("b", 250.0, "appends/s");
        assert_eq!(with_ratio(Row::new("a", 500.0, "tasks/s"), Some(&baseline)).ratio, Some(2.0));
        assert_eq!(with_ratio(Row::new("a", 500.0, "MiB"), Some(&baseline)).ratio, None);
    }
}
