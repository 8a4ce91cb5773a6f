//! A worker that runs as its own process, built on the SDK. It performs each run in short steps and logs every step.
//!
//! The process can be killed or suspended at any moment, so it writes each line immediately, using the machine-wide
//! monotonic clock. If it loses a run midway, it afterwards reports the run as failed. The cluster must reject that
//! report if another worker holds the run.

use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use campanile_client::{Client, Job, JobError, Worker};
use campanile_model::api::{CompleteRequest, RetryAsked, RunReport, WorkResult};
use campanile_model::{RunId, Token};
use clap::Args;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::runtime::{Builder, Handle};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use crate::history::LateCompletion;
use crate::workload::workers::{NAMESPACE, PROCESS_QUEUE};

/// The number of concurrent runs.
const CAPACITY: u32 = 2;
/// Shorter than many of the injected pauses, so that leases expire.
const LEASE: Duration = Duration::from_secs(2);
/// The number of steps in a run, and the interval between them.
const STEPS: u32 = 15;
const STEP_INTERVAL: Duration = Duration::from_millis(100);
/// How long runs in progress may take to finish after SIGTERM.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A line of the worker's log. Times come from [`monotonic`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "line", rename_all = "snake_case")]
pub enum LogLine {
    Step { run: RunId, token: Token, at: u64 },
    LateCompletion(LateCompletion),
}

/// Returns the machine-wide monotonic clock in microseconds.
pub fn monotonic() -> u64 {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default().as_micros() as u64
}

#[derive(Args)]
pub struct WorkerProcess {
    #[arg(long)]
    name: String,
    /// API addresses of the nodes, separated by commas
    #[arg(long, value_delimiter = ',', required = true)]
    nodes: Vec<String>,
    #[arg(long)]
    log: PathBuf,
}

impl WorkerProcess {
    /// Runs the worker until it receives SIGTERM.
    pub fn run(self) -> Result<()> {
        Builder::new_multi_thread().worker_threads(2).enable_all().build()?.block_on(self.run_async())
    }

    async fn run_async(self) -> Result<()> {
        let log = File::options().create(true).append(true).open(&self.log);
        let log = log.with_context(|| format!("opening {}", self.log.display()))?;
        let client = Client::builder(self.nodes).namespace(NAMESPACE).build()?;
        let shared = Arc::new(Shared { client: client.clone(), worker: self.name.clone(), log });
        let worker = Worker::builder(client, self.name)
            .capacity(CAPACITY)
            .lease(LEASE)
            .on_queue(PROCESS_QUEUE, move |job: Job| handle_job(shared.clone(), job))
            .on_error(|error| eprintln!("{error}"))
            .build()?;
        let handle = worker.handle();
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::spawn(async move {
            terminate.recv().await;
            handle.drain(DRAIN_TIMEOUT);
        });
        worker.run().await;
        Ok(())
    }
}

struct Shared {
    client: Client,
    worker: String,
    log: File,
}

impl Shared {
    /// Writes a whole line, without buffering.
    fn write(&self, line: &LogLine) -> io::Result<()> {
        let line = serde_json::to_string(line)? + "\n";
        (&self.log).write_all(line.as_bytes())
    }

    /// Reports a lost run as failed, and logs whether the cluster accepted the report.
    async fn complete_late(self: Arc<Self>, run: RunId, token: Token) {
        let failed = RunReport {
            error: Some("it was lost half way".into()),
            retry: Some(RetryAsked::Auto),
            ..RunReport::new(run, token, WorkResult::Fail)
        };
        let request = CompleteRequest { worker: self.worker.clone(), runs: vec![failed] };
        let sent_at = monotonic();
        let response = self.client.complete(&request).await;
        let accepted = response.is_ok_and(|completed| completed.runs.iter().all(|run| run.status == 200));
        if let Err(error) = self.write(&LogLine::LateCompletion(LateCompletion { run, token, sent_at, accepted })) {
            eprintln!("{error}");
        }
    }
}

async fn handle_job(shared: Arc<Shared>, job: Job) -> Result<(), JobError> {
    let mut attempt = ActiveAttempt { shared, run: job.run(), token: job.token(), is_done: false };
    for _ in 0..STEPS {
        attempt.log_step()?;
        sleep(STEP_INTERVAL).await;
    }
    attempt.is_done = true;
    Ok(())
}

/// An attempt in progress. Dropping it unfinished sends a late completion.
struct ActiveAttempt {
    shared: Arc<Shared>,
    run: RunId,
    token: Token,
    is_done: bool,
}

impl ActiveAttempt {
    fn log_step(&self) -> io::Result<()> {
        self.shared.write(&LogLine::Step { run: self.run, token: self.token, at: monotonic() })
    }
}

impl Drop for ActiveAttempt {
    fn drop(&mut self) {
        // Without a runtime, the process is exiting.
        if let (false, Ok(runtime)) = (self.is_done, Handle::try_current()) {
            runtime.spawn(self.shared.clone().complete_late(self.run, self.token));
        }
    }
}
