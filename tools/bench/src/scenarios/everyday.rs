//! Benchmarks of everyday work at scale: applying, exporting and rehearsing definition files, and listing failed runs.
//!
//! The rows about files time the `campanile` command from its start to its exit.

use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use campanile_client::RunFilter;
use campanile_model::{Millis, RunState, limits};

use super::pending::MAX_GROWTH;
use super::tasks::PAYLOAD;
use super::{BenchOptions, queues};
use crate::clock;
use crate::cluster::{ClusterOptions, ProcessCluster};
use crate::latency::Latencies;
use crate::report::{Floor, Row};

pub const APPLY: &str = "everyday_apply";
pub const UNCHANGED: &str = "everyday_apply_unchanged";
pub const EXPORT: &str = "everyday_export";
pub const REHEARSAL: &str = "everyday_rehearsal";
pub const FAILED_RUNS: &str = "everyday_failed_runs";

const NAME_PREFIX: &str = "everyday-";
const TASKS_PER_FILE: u64 = 20;
const ZONES: [&str; 4] = ["UTC", "Europe/Berlin", "America/New_York", "Asia/Tokyo"];
/// The exit status of `campanile diff` when it finds differences.
const DIFFERENT: i32 = 1;

pub async fn definitions(options: &BenchOptions) -> Result<Vec<Row>> {
    let (small, large) = options.size((10_000, 100_000), (500, 5000));
    let cluster = options.cluster().await?;
    let directory = cluster.directory().join("definitions");
    let path = directory.to_str().context("the path of the scratch directory is not UTF-8")?;
    let apply = ["apply", "-f", path];

    write_definitions(&directory, small, 0)?;
    let (created, _) = time_command(&cluster, &apply, 0)?;
    let (unchanged, _) = time_command(&cluster, &apply, 0)?;
    let version = cluster.client()?.get_task(&task_name(small - 1)).await?.version;
    ensure!(version == 1, "the second apply changed a task");
    let small_export = export(&cluster, small)?;

    write_definitions(&directory, large, 0)?;
    time_command(&cluster, &apply, 0)?;
    let large_export = export(&cluster, large)?;
    let growth = (large_export.value / large as f64) / (small_export.value / small as f64);

    write_definitions(&directory, large, 5)?;
    let (rehearsed, plan) = time_command(&cluster, &["diff", "-f", path, "--rehearse", "7d"], DIFFERENT)?;
    ensure!(plan.to_lowercase().contains("moved"), "the rehearsal lists no moved occurrence");

    let created = Row::new(APPLY, created, "s").detail(format!("{small} new tasks, {TASKS_PER_FILE} to a YAML file"));
    let unchanged = Row::new(UNCHANGED, unchanged, "s").detail("the same files again");
    let growth = Row::new(EXPORT, growth, "times").detail(format!("time per task at {large} tasks and at {small}"));
    let rehearsed = Row::new(REHEARSAL, rehearsed, "s").detail(format!("a week of {large} daily tasks, all changed"));
    Ok(vec![
        options.floor(created, Floor::AtMost(5.0)),
        options.floor(unchanged, Floor::AtMost(2.0)),
        small_export,
        large_export,
        options.floor(growth, Floor::AtMost(MAX_GROWTH)),
        options.floor(rehearsed, Floor::AtMost(30.0)),
    ])
}

fn task_name(n: u64) -> String {
    format!("{NAME_PREFIX}{n:06}")
}

/// Writes daily tasks whose times are spread over the day, and are `later` minutes after their original times.
fn write_definitions(directory: &Path, count: u64, later: u64) -> Result<()> {
    fs::create_dir_all(directory).with_context(|| format!("creating {}", directory.display()))?;
    for file in 0..count / TASKS_PER_FILE {
        let mut text = String::new();
        for n in file * TASKS_PER_FILE..(file + 1) * TASKS_PER_FILE {
            let name = task_name(n);
            let zone = ZONES[n as usize % ZONES.len()];
            let hour = (n + later) / 60 % 24;
            let minute = (n + later) % 60;
            writeln!(text, "---\nname: {name}\nlabels: {{team: team-{}}}", n % 50)?;
            writeln!(text, "schedules:\n  - cron: \"{minute} {hour} * * *\"\n    time_zone: {zone}")?;
            writeln!(text, "target:\n  queue: {{name: work}}\npayload: \"{PAYLOAD}\"")?;
        }
        let path = directory.join(format!("tasks-{file:05}.yaml"));
        fs::write(&path, text).with_context(|| format!("writing {}", path.display()))?;
    }
    Ok(())
}

/// Runs a command that must exit with `status`. Returns the seconds that it took, and its output.
fn time_command(cluster: &ProcessCluster, arguments: &[&str], status: i32) -> Result<(f64, String)> {
    let name = format!("campanile {}", arguments.join(" "));
    let started = Instant::now();
    let output = cluster.command().args(arguments).output().with_context(|| format!("running {name}"))?;
    let seconds = started.elapsed().as_secs_f64();
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(status), "{name} ended with {}: {}", output.status, errors.trim_end());
    Ok((seconds, String::from_utf8_lossy(&output.stdout).into_owned()))
}

fn export(cluster: &ProcessCluster, count: u64) -> Result<Row> {
    let (seconds, text) = time_command(cluster, &["export"], 0)?;
    let exported = text.matches(NAME_PREFIX).count() as u64;
    ensure!(exported == count, "the export has {exported} of {count} tasks");
    Ok(Row::new(format!("{EXPORT}_{count}"), seconds, "s").detail(format!("{count} tasks")))
}

/// Measures consecutive pages of the last hour's failed runs. It uses one node, because three would take much longer to
/// finish the runs, and only one of them would serve a page.
pub async fn failed_runs(options: &BenchOptions) -> Result<Vec<Row>> {
    const ROUNDS: u64 = 20;
    const FAILS_ONE_IN: usize = 100;
    let count = options.size(1_000_000, 20_000);
    let scratch = options.scratch.clone();
    let cluster =
        ProcessCluster::start(ClusterOptions { scratch, nodes: 1, ..ClusterOptions::new(&options.binary) }).await?;
    for _ in 0..ROUNDS {
        queues::finish_runs(&cluster, count / ROUNDS, FAILS_ONE_IN).await?;
    }
    let client = cluster.client()?;
    let failed: usize = client.count_runs(None).await?.iter().map(|minute| minute.failed as usize).sum();
    let mut filter = RunFilter::default();
    filter.states = vec![RunState::Failed];
    filter.since = Some(clock::now().saturating_sub(Millis::from_mins(60)));
    let mut took = Latencies::default();
    let mut listed = 0;
    loop {
        let started = Instant::now();
        let page = client.find_runs(&filter).await?;
        took.record(started.elapsed());
        listed += page.items.iter().filter(|run| run.state == RunState::Failed).count();
        filter.page_token = page.next_page_token;
        if filter.page_token.is_none() {
            break;
        }
    }
    ensure!(listed == failed && failed > 0, "{listed} of {failed} failed runs were listed");
    let detail = format!("pages of {} of the {failed} failed runs among {count}, one node", limits::PAGE_ITEMS_DEFAULT);
    let row = Row::new(FAILED_RUNS, took.p99_ms(), "ms (p99)").latencies(&took).detail(detail);
    Ok(vec![options.floor(row, Floor::AtMost(50.0))])
}
