//! Benchmarks of what an operator turns on: backups, traces and alert rules.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::BenchOptions;
use super::neighbours::steady;
use super::pending::{URL, fill, settle};
use super::submit::compare;
use super::tasks::BATCH;
use crate::cluster::{ClusterOptions, ProcessCluster, disk_bytes};
use crate::load::{Endpoint, Load};
use crate::receiver::Receiver;
use crate::report::{Floor, Row};

pub const BACKUP: &str = "backup_create";
pub const LATENESS: &str = "backup_lateness";
pub const RESTORE: &str = "backup_restore";
pub const TRACED: &str = "traced_submit";
pub const ALERTS: &str = "alert_rules_cpu";

/// Runs a command that prints JSON with the number of `tasks`. Returns the seconds that it took, and that number.
async fn time_command(cluster: &ProcessCluster, arguments: &[&str]) -> Result<(f64, u64)> {
    let mut command = cluster.command();
    let started = Instant::now();
    command.arg("--json").args(arguments);
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    ensure!(output.status.success(), "campanile {}: {}", arguments[0], String::from_utf8_lossy(&output.stderr));
    let tasks = serde_json::from_slice::<Value>(&output.stdout)?["tasks"].as_u64();
    Ok((started.elapsed().as_secs_f64(), tasks.context("the command did not print its number of tasks")?))
}

/// Measures a backup, the lateness of other tasks while backups follow each other, and a restore.
pub async fn backup(options: &BenchOptions) -> Result<Vec<Row>> {
    const AHEAD: Duration = Duration::from_secs(3);
    let (tasks, seconds) = options.size((1_000_000, 30), (50_000, 5));
    let cluster = options.cluster().await?;
    fill(&cluster, 0, tasks).await?;
    settle(&cluster).await?;
    let [location, data] = ["backups", "restored"].map(|name| cluster.directory().join(name).display().to_string());
    let create = ["backup", "create", &location, "--keep", "1"];
    let (took, _) = time_command(&cluster, &create).await?;
    let size = disk_bytes(location.as_ref())? >> 20;

    let alone = steady(&cluster, AHEAD, seconds).await?;
    let end = Instant::now() + AHEAD + Duration::from_secs(seconds);
    let (loaded, ()) = tokio::try_join!(steady(&cluster, AHEAD, seconds), async {
        while Instant::now() < end {
            time_command(&cluster, &create).await?;
        }
        Ok(())
    })?;
    let late = Row::new(LATENESS, loaded.p99_ms() / alone.p99_ms(), "times idle (p99)").latencies(&loaded);

    let restore = ["restore", &location, "--data", &data, "--node", "1", "--cluster", "1=127.0.0.1:7801"];
    let (restore_took, restored) = time_command(&cluster, &restore).await?;
    ensure!(restored >= tasks, "only {restored} of {tasks} tasks were restored");
    Ok(vec![
        Row::new(BACKUP, took, "s").detail(format!("{tasks} tasks, {size} MiB in a directory")),
        options.floor(late.detail(format!("idle {:.1} ms (p99)", alone.p99_ms())), Floor::AtMost(1.5)),
        options.floor(Row::new(RESTORE, restore_took, "s").detail("one node"), Floor::AtMost(60.0)),
    ])
}

/// Compares single submits on a cluster that samples 1 % of traces and on one without tracing.
pub async fn traced(options: &BenchOptions) -> Result<Vec<Row>> {
    // The receiver counts each export as a malformed webhook.
    let collector = Receiver::start()?;
    let environment = vec![
        ("OTEL_EXPORTER_OTLP_ENDPOINT", format!("http://{}", collector.address())),
        ("OTEL_TRACES_SAMPLER", "parentbased_traceidratio".into()),
        ("OTEL_TRACES_SAMPLER_ARG", "0.01".into()),
    ];
    let traced =
        ClusterOptions { scratch: options.scratch.clone(), environment, ..ClusterOptions::new(&options.binary) };
    let clusters = [options.cluster().await?, ProcessCluster::start(traced).await?];
    let row = compare(options, &clusters, TRACED, "1 % of traces sampled").await?;
    ensure!(collector.wait_for(Duration::from_secs(30), |counts| counts.malformed > 0).await, "no span was exported");
    Ok(vec![row.floor(Floor::AtLeast(0.95))])
}

/// Measures the processor time that alert rules add to an idle cluster. Each rule selects its tasks by a label.
pub async fn alerts(options: &BenchOptions) -> Result<Vec<Row>> {
    let (rules, tasks, seconds) = options.size((1000, 100_000, 20), (100, 10_000, 3));
    let cluster = options.cluster().await?;
    let line = move |n: u64| {
        let labels = json!({"team": format!("t{}", n % rules)});
        format!("{}\n", json!({"schedules": [{"every": "30d"}], "labels": labels, "target": {"http": {"url": URL}}}))
    };
    let batch = BATCH as u64;
    let client = cluster.client()?;
    let load = Load::closed(Endpoint::Batch, 4, tasks / batch, Duration::from_secs(120));
    let body = move |n: u64| (n * batch..(n + 1) * batch).map(line).collect::<String>().into();
    ensure!(load.run(&cluster.endpoints(), body).await?.tasks == tasks, "not all tasks were created");
    let percent = async || {
        settle(&cluster).await?;
        let before = cluster.cpu()?;
        let started = Instant::now();
        sleep(Duration::from_secs(seconds)).await;
        anyhow::Ok((cluster.cpu()? - before).as_secs_f64() / started.elapsed().as_secs_f64() * 100.0)
    };
    let without = percent().await?;
    let conditions = [
        json!({"consecutive_failures": 2}),
        json!({"failure_rate": {"ratio": 0.5}}),
        json!({"not_finished_within": "1h"}),
        json!({"no_success_for": "40d"}),
        json!({"anomaly": {}}),
    ];
    for (n, when) in (0..rules).zip(conditions.iter().cycle()) {
        let rule = json!({"match": {"labels": {"team": format!("t{n}")}}, "when": when});
        client.put_alert(&format!("rule-{n}"), &serde_json::from_value(rule)?).await?;
    }
    let with = percent().await?;
    let detail = format!("{rules} rules over {tasks} tasks: three nodes use {with:.1} %, and {without:.1} % without");
    Ok(vec![options.floor(Row::new(ALERTS, with - without, "% of a core").detail(detail), Floor::AtMost(2.0))])
}
