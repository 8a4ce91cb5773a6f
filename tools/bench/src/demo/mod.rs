//! The demo: three processes run a real workload, the leader is killed halfway, and the result is checked at the end.
//!
//! The steps: start the cluster and a webhook receiver; submit a crontab, repeating tasks and a steady stream of
//! one-time tasks; show progress; start a workflow; kill the leader with SIGKILL and restart it; stop the workload,
//! wait for it to finish, compare what fired and was delivered with what was due, and check the workflow's steps.

mod monitor;
mod oracle;
mod screen;
mod workflow;
mod workload;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use campanile_model::{Millis, NodeId};
use futures::future::LocalBoxFuture;
use tokio::sync::watch as tokio_watch;
use tokio::time::{Instant, interval, sleep_until};

use crate::check::{Verdict, check_history};
use crate::clock::{self, Micros};
use crate::cluster::{ClusterOptions, ProcessCluster};
use crate::committed::{self, RunDetail};
use crate::latency::Latencies;
use crate::receiver::Receiver;
use monitor::Monitor;
use screen::{Screen, print};
use workflow::DemoWorkflow;
use workload::SharedSubmissions;

/// The address that the example crontab sends its webhooks to.
const RECEIVER: &str = "127.0.0.1:9000";
/// When the leader is killed in a demo without a duration.
const KILL_AFTER: Duration = Duration::from_secs(15);
/// How long the killed leader stays down.
const DOWNTIME: Duration = Duration::from_secs(4);
/// The delay before the repeating tasks first fire, long enough to create them all.
const HEAD_START: Millis = Millis(2000);
/// How long outstanding deliveries may take to arrive at the end.
const SETTLE: Duration = Duration::from_secs(30);
const LEADER_WAIT: Duration = Duration::from_secs(10);
const SHUTDOWN: Duration = Duration::from_secs(40);
/// The minimum duration: one-time tasks must come due both before and after the kill.
const MIN_DURATION: Duration = Duration::from_secs(10);
/// How long the repeating tasks last in a demo without a duration.
const OPEN_ENDED_DURATION: Millis = Millis::from_hours(1);

#[derive(Clone, Debug)]
pub struct DemoOptions {
    /// The path of the `campanile` binary.
    pub binary: PathBuf,
    /// How long the demo runs. If `None`, it runs until Ctrl-C.
    pub duration: Option<Duration>,
    /// Text of the crontab to import.
    pub crontab: String,
    /// A directory in which to keep the data and logs. Default: a temporary directory.
    pub data: Option<PathBuf>,
    /// See [`ClusterOptions::secure`].
    pub secure: bool,
}

/// Runs the demo, and returns whether every check passed. Ctrl-C ends a demo without a duration normally, with its
/// verdict; it aborts a demo with a duration.
pub fn run(options: DemoOptions) -> LocalBoxFuture<'static, Result<bool>> {
    // The crate that awaits an unboxed future compiles its whole body.
    Box::pin(run_demo(options))
}

async fn run_demo(options: DemoOptions) -> Result<bool> {
    if let Some(duration) = options.duration {
        ensure!(duration >= MIN_DURATION, "the demo must run for at least {} s", MIN_DURATION.as_secs());
    }
    if cfg!(debug_assertions) {
        print("this build is unoptimised and several times slower than a release; `make demo RELEASE=1` builds one");
    }
    let screen = Screen::new();
    let interrupted = async { tokio::signal::ctrl_c().await.context("waiting for Ctrl-C") };
    let Some(duration) = options.duration else { return run_until(options, &screen, interrupted).await };
    tokio::select! {
        outcome = run_until(options, &screen, async { tokio::time::sleep(duration).await; Ok(()) }) => outcome,
        signal = interrupted => {
            screen.finish();
            signal?;
            print("interrupted; all nodes have been stopped");
            Ok(false)
        }
    }
}

async fn run_until(options: DemoOptions, screen: &Screen, end: impl Future<Output = Result<()>>) -> Result<bool> {
    let data = options.data;
    let secure = options.secure;
    let nodes = ClusterOptions { data, secure, ..ClusterOptions::new(options.binary) };
    let mut cluster = ProcessCluster::start(nodes).await?;
    let receiver = start_receiver()?;
    show_addresses(&cluster, &receiver, screen);

    let client = cluster.client()?;
    let submissions = SharedSubmissions::default();
    let imported = workload::import_crontab(&cluster, &options.crontab, &receiver.address().to_string()).await?;
    screen.event(format!("imported {} tasks from the crontab", imported.len()));
    let now = clock::now();
    let start = now.saturating_add(HEAD_START);
    let stop = now.saturating_add(options.duration.map_or(OPEN_ENDED_DURATION, Millis::from));
    let repeating = workload::create_repeating(&client, &receiver.url(), start, stop, &submissions).await?;
    screen.event(format!("created {repeating} repeating tasks; submitting one-time tasks"));
    let mut workflow = DemoWorkflow::create(&client).await?;
    let (stop_submits, stopped) = tokio_watch::channel(false);
    let submits =
        tokio::spawn(workload::submit_one_shots(client.clone(), receiver.url(), submissions.clone(), stopped));

    let mut monitor = Monitor::new(&cluster, &receiver, &submissions);
    let kill_after = options.duration.map_or(KILL_AFTER, |duration| duration / 2);
    monitor_and_kill_leader(&mut cluster, &mut monitor, &mut workflow, screen, kill_after, end).await?;

    screen.event("stopping the workload");
    stop_submits.send_replace(true);
    submits.await.context("the submit task failed")?;
    imported.stop(&client, &submissions).await?;
    if options.duration.is_none() {
        workload::stop_repeating(&client, &submissions).await?;
    }
    workload::resolve_unanswered(&client, &submissions, SETTLE).await?;
    let steps = workflow.finish(&cluster, screen, SETTLE).await;
    if let Err(error) = &steps {
        // A run that has not ended also stops the next check, and then there is no summary.
        screen.event(format!("the workflow failed its check: {error:#}"));
    }
    let verdict = settle_and_check(&cluster, &receiver, &submissions, screen).await?;
    // On a slow machine, the new leader may first fire after the workload has stopped.
    monitor.read_deliveries();
    screen.finish();
    let refused = workload::with(&submissions, |submissions| std::mem::take(&mut submissions.refused));
    summarise(&verdict, &monitor, &refused, &steps);
    cluster.shutdown(SHUTDOWN).await.context("stopping the nodes")?;
    let took_over = monitor.takeover_ms().is_some() || !monitor.was_killed();
    Ok(verdict.passed() && refused.is_empty() && took_over && steps.is_ok())
}

/// Starts the receiver on the port that the example crontab names, or on a free port if that is in use.
fn start_receiver() -> Result<Receiver> {
    let address: SocketAddr = RECEIVER.parse()?;
    Receiver::start_at(address).or_else(|_| Receiver::start())
}

fn show_addresses(cluster: &ProcessCluster, receiver: &Receiver, screen: &Screen) {
    for id in cluster.ids() {
        let node = cluster.node(id);
        let pid = node.pid().unwrap_or_default();
        screen.event(format!("node {id}: {}  pid {pid}  log {}", node.api, node.log.display()));
    }
    screen.event(format!("receiver: {}", receiver.url()));
    screen.event(format!("console: {}/console, and the same on every other node", cluster.urls()[0]));
}

/// Shows progress until `end`, and meanwhile starts the workflow, and kills and restarts the leader.
async fn monitor_and_kill_leader(
    cluster: &mut ProcessCluster,
    monitor: &mut Monitor<'_>,
    workflow: &mut DemoWorkflow,
    screen: &Screen,
    kill_after: Duration,
    end: impl Future<Output = Result<()>>,
) -> Result<()> {
    let mut ticks = interval(Duration::from_millis(100));
    let mut tick = 0_u32;
    let mut kill_at = Some(Instant::now() + kill_after);
    let mut trigger_at = Some(Instant::now() + kill_after.saturating_sub(workflow::LEAD));
    let mut restart: Option<(NodeId, Instant)> = None;
    tokio::pin!(end);
    loop {
        tokio::select! {
            // On a slow machine, the end may be due at the same time as the kill, which must come first.
            biased;
            () = sleep_until_some(trigger_at) => {
                trigger_at = None;
                workflow.trigger(screen).await?;
            }
            () = sleep_until_some(kill_at), if trigger_at.is_none() => {
                kill_at = None;
                let view = cluster.leader_view(LEADER_WAIT).await?;
                let pid = cluster.node(view.node).pid().unwrap_or_default();
                cluster.kill9(view.node)?;
                let killed_at = Micros::now();
                monitor.killed(view.node, killed_at);
                workflow.killed(killed_at);
                screen.event(format!("killed the leader: kill -9 {pid} (node {}, term {})", view.node, view.term));
                restart = Some((view.node, Instant::now() + DOWNTIME));
            }
            () = sleep_until_some(restart.map(|(_, when)| when)) => {
                if let Some((id, _)) = restart.take() {
                    restart_node(cluster, monitor, screen, id)?;
                }
            }
            outcome = &mut end => {
                outcome?;
                if let Some((id, _)) = restart {
                    restart_node(cluster, monitor, screen, id)?;
                }
                return Ok(());
            }
            _ = ticks.tick() => {
                if let Some(event) = monitor.poll().await {
                    screen.event(event);
                }
                workflow.show_progress(screen);
                if tick.is_multiple_of(10) {
                    screen.status(monitor.status_line());
                }
                tick += 1;
            }
        }
    }
}

fn restart_node(cluster: &mut ProcessCluster, monitor: &mut Monitor<'_>, screen: &Screen, id: NodeId) -> Result<()> {
    cluster.spawn(id)?;
    monitor.restarted(id);
    screen.event(format!("restarted node {id}"));
    Ok(())
}

async fn sleep_until_some(instant: Option<Instant>) {
    match instant {
        Some(instant) => sleep_until(instant).await,
        None => std::future::pending().await,
    }
}

/// Waits until every due occurrence has been delivered and every run has ended, then checks the history.
async fn settle_and_check(
    cluster: &ProcessCluster,
    receiver: &Receiver,
    submissions: &SharedSubmissions,
    screen: &Screen,
) -> Result<Verdict> {
    let (tasks, expected) =
        workload::with(submissions, |submissions| (submissions.tasks.clone(), submissions.expected.clone()));
    // After a timeout, the verdict lists what is missing.
    receiver.wait_occurrences(expected.must_fire(), SETTLE).await;
    crate::settle::runs_ended(cluster, SETTLE).await?;
    screen.event(format!("reading the runs and ledgers of {} tasks", tasks.len()));
    let committed = committed::read(&cluster.client()?, &tasks, &RunDetail::All).await?;
    Ok(check_history(&expected, &committed, &receiver.received()))
}

fn summarise(verdict: &Verdict, monitor: &Monitor<'_>, refused: &[String], steps: &Result<String>) {
    let takeover = match (monitor.was_killed(), monitor.takeover_ms()) {
        (false, _) => "not killed".into(),
        (true, Some(millis)) => format!("killed; next on-time fire {millis:.0} ms later"),
        (true, None) => "killed; nothing fired afterwards".into(),
    };
    let lateness = |latencies: &Latencies| if latencies.is_empty() { "-".into() } else { latencies.to_string() };
    print("");
    print(&format!("expected      {:>8} occurrences", verdict.expected));
    print(&format!("fired         {:>8} (committed)", verdict.committed));
    print(&format!("received      {:>8} distinct occurrences", verdict.received));
    print(&format!("early         {:>8}", verdict.count(crate::check::Violation::Early)));
    print(&format!(
        "repeats       {:>8} (redelivered because the previous attempt's outcome was not committed)",
        verdict.repeats
    ));
    print(&format!("lateness      {}", lateness(monitor.steady())));
    print(&format!("  in takeover {}", lateness(monitor.in_takeover())));
    print(&format!("leader        {takeover}"));
    match steps {
        Ok(steps) => print(&format!("workflow      {steps}")),
        Err(error) => print(&format!("workflow      FAILED: {error:#}")),
    }
    for error in refused.iter().take(3) {
        print(&format!("submit failed: {error}"));
    }
    if verdict.passed() {
        print("every occurrence fired exactly once");
    } else {
        print(&format!("guarantees VIOLATED:\n{verdict}"));
    }
}
