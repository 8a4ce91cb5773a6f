//! A worker that is a process of its own: the SDK's, which works at the forge blow by blow, and writes each of them down.
//!
//! It may be killed or stand still at any moment. So it writes at once, by the clock that all processes of the machine have. Of a
//! run that it loses half way it says afterwards that it has failed, which nobody may believe when another one has the run.

use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use campanile_client::{Client, Job, JobError, Worker};
use campanile_model::api::{CompleteRequest, CompleteRun, RetryAsked, WorkResult};
use campanile_model::{RunId, Token};
use clap::Args;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::runtime::{Builder, Handle};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use crate::history::LateCompletion;
use crate::workload::workers::{NAMESPACE, PROCESS_QUEUE};

/// Runs at one time.
const CAPACITY: u32 = 2;
/// It often stands still for longer.
const LEASE: Duration = Duration::from_secs(2);
/// A run takes so many blows, so far apart.
const STEPS: u32 = 15;
const STEP_INTERVAL: Duration = Duration::from_millis(100);
/// What it is at may take so long to end when the process is told to.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A line of its log. Times are those of [`monotonic`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "line", rename_all = "snake_case")]
pub enum LogLine {
    Step { run: RunId, token: Token, at: u64 },
    LateCompletion(LateCompletion),
}

/// Microseconds by a clock that every process of the machine has.
pub fn monotonic() -> u64 {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default().as_micros() as u64
}

#[derive(Args)]
pub struct WorkerProcess {
    #[arg(long)]
    name: String,
    /// API addresses
    #[arg(long, value_delimiter = ',', required = true)]
    nodes: Vec<String>,
    #[arg(long)]
    log: PathBuf,
}

impl WorkerProcess {
    /// Works until it is told to stop.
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
        let (handle, mut terminate) = (worker.handle(), signal(SignalKind::terminate())?);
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
    /// As a whole, and before anything else happens.
    fn write(&self, line: &LogLine) -> io::Result<()> {
        let line = serde_json::to_string(line)? + "\n";
        (&self.log).write_all(line.as_bytes())
    }

    async fn complete_late(self: Arc<Self>, run: RunId, token: Token) {
        let failed = CompleteRun {
            run,
            token,
            result: WorkResult::Fail,
            output: None,
            error: Some("it was lost half way".into()),
            retry: Some(RetryAsked::Auto),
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

/// A run that it is at.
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
        // Without a runtime the process is at its end.
        if let (false, Ok(runtime)) = (self.is_done, Handle::try_current()) {
            runtime.spawn(self.shared.clone().complete_late(self.run, self.token));
        }
    }
}
