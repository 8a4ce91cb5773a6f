//! Benchmarks of the agent: its memory, its rate of programs, and what their logs cost the cluster.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use campanile_model::RunState;

use super::BenchOptions;
use super::jobs::{cluster_with_task, submit_batches};
use super::neighbours::steady;
use super::tasks::BATCH;
use super::worker::QUEUE;
use crate::cluster::{Launcher, ProcessCluster, memory_bytes};
use crate::cost::Meter;
use crate::report::{Floor, Row};
use crate::settle;

pub const RSS: &str = "agent_rss";
pub const RATE: &str = "agent_rate";
pub const LOGS: &str = "agent_logs_lateness";

const SETTLE: Duration = Duration::from_secs(120);
const CONCURRENCY: usize = 100;
/// Prints 100 lines a second. `read` waits without starting a process.
const LOGGER: &str = r"exec 3<> <(:); while true; do
    printf 'line %s of a log with about as much text as the lines of other logs\n' {0..9}; read -t 0.1 -u 3
done";

/// A running agent, which is killed when dropped.
struct Agent {
    process: Child,
    _launcher: Launcher,
}

impl Agent {
    fn start(options: &BenchOptions, cluster: &ProcessCluster, program: &[&str]) -> Result<Self> {
        let mut command = Command::new(&options.binary);
        command.env_clear().stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command.args(["worker", "run", "--endpoint", &cluster.urls().join(","), "--queue", QUEUE]);
        command.args(["--concurrency", &CONCURRENCY.to_string(), "--"]).args(program);
        let launcher = Launcher::start()?;
        Ok(Self { process: launcher.spawn(command)?, _launcher: launcher })
    }

    fn mib(&self, field: &str) -> Result<f64> {
        Ok(memory_bytes(self.process.id(), field)? as f64 / f64::from(1 << 20))
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub async fn measure(options: &BenchOptions) -> Result<Vec<Row>> {
    let (jobs, seconds) = options.size((5 * BATCH as u64, 10), (BATCH as u64, 3));
    let cluster = cluster_with_task(options).await?;
    let ahead = Duration::from_secs(3);
    let agent = Agent::start(options, &cluster, &["/bin/true"])?;
    let alone = steady(&cluster, ahead, seconds).await?;
    let detail = format!("an idle agent; {:.1} MiB are not pages of files, such as the binary", agent.mib("RssAnon")?);
    let rss = Row::new(RSS, agent.mib("VmRSS")?, "MiB").detail(detail);

    let meter = Meter::read(&cluster).await?;
    let started = Instant::now();
    submit_batches(&cluster, jobs, "").await?;
    settle::runs_ended(&cluster, SETTLE).await?;
    let rate = Row::new(RATE, jobs as f64 / started.elapsed().as_secs_f64(), "commands/s");
    let rate = rate.cost(meter.cost(&cluster, jobs).await?);
    let rate = rate.detail(format!("{jobs} runs of /bin/true, up to {CONCURRENCY} at once"));
    drop(agent);

    let cluster = cluster_with_task(options).await?;
    let _agent = Agent::start(options, &cluster, &["/bin/bash", "-c", LOGGER])?;
    let client = cluster.client()?;
    let mut runs = Vec::new();
    for _ in 0..CONCURRENCY {
        runs.push(client.trigger_task("job", None).await?.run);
    }
    let loaded = steady(&cluster, ahead, seconds).await?;
    for run in runs {
        ensure!(client.get_run(run).await?.state == RunState::Running, "run {run} did not log until the end");
    }
    let late = Row::new(LOGS, loaded.p99_ms() / alone.p99_ms(), "times alone (p99)").latencies(&loaded);
    let detail = format!("{CONCURRENCY} programs log 100 lines a second each; alone {:.1} ms (p99)", alone.p99_ms());
    Ok(vec![
        options.floor(rss, Floor::AtMost(20.0)),
        options.floor(rate, Floor::AtLeast(300.0)),
        options.floor(late.detail(detail), Floor::AtMost(1.5)),
    ])
}
