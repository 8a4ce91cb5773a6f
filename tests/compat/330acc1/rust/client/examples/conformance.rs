//! The worker that `tests/conformance` drives. The payload's `do` field selects what the handler does.
//!
//! ```sh
//! conformance ENDPOINTS QUEUE LEASE_SECONDS CONCURRENCY [TOKEN_FILE]
//! ```

use std::error::Error;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::time::Duration;

use campanile_client::{Client, Job, JobError, Worker};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::signal::unix::{SignalKind, signal};

const USAGE: &str = "usage: conformance ENDPOINTS QUEUE LEASE_SECONDS CONCURRENCY [TOKEN_FILE]";
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Deserialize)]
#[serde(tag = "do", rename_all = "lowercase")]
enum Action {
    Echo,
    Fail { times: u32 },
    Fatal,
    Block { file: PathBuf },
    Wait { file: PathBuf },
    Checkpoint,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [endpoints, queue, lease, concurrency, optional @ ..] = arguments.as_slice() else {
        return Err(USAGE.into());
    };
    let mut client = Client::builder(endpoints.split(','));
    if let Some(token_file) = optional.first().cloned() {
        client = client.token_source(move || std::future::ready(std::fs::read_to_string(&token_file)));
    }
    let worker = Worker::builder(client.build()?, format!("conformance-{:016x}", RandomState::new().hash_one(())))
        .capacity(concurrency.parse()?)
        .lease(Duration::try_from_secs_f64(lease.parse()?)?)
        .on_queue(queue.as_str(), handle_job)
        .on_error(|error| eprintln!("{error}"))
        .build()?;

    let handle = worker.handle();
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::spawn(async move {
        terminate.recv().await;
        handle.drain(Duration::MAX);
    });
    worker.run().await;
    Ok(())
}

async fn handle_job(job: Job) -> Result<Value, JobError> {
    print_event("start", &job);
    let _end = PrintOnDrop { event: Some("end"), job: &job };
    let (action, attempt): (Action, u32) = (job.payload()?, job.attempt());
    match action {
        Action::Echo => {
            let (payload, traceparent): (Value, _) = (job.payload()?, job.traceparent());
            return Ok(json!({"payload": payload, "task": job.task(), "attempt": attempt, "traceparent": traceparent}));
        }
        Action::Fail { times } if attempt <= times => return Err(JobError::new("asked to fail")),
        Action::Fail { .. } => {}
        Action::Fatal => return Err(JobError::new("asked to stop").never()),
        Action::Block { file } => tokio::task::spawn_blocking(move || block_until_exists(&file)).await?,
        Action::Wait { file } => wait_until_exists(&job, &file).await?,
        Action::Checkpoint => return resume_or_fail(&job),
    }
    Ok(json!({"attempt": attempt}))
}

fn block_until_exists(file: &Path) {
    while !file.exists() {
        std::thread::sleep(POLL_INTERVAL);
    }
}

async fn wait_until_exists(job: &Job, file: &Path) -> Result<(), JobError> {
    job.set_progress(0.5);
    let mut cancelled = PrintOnDrop { event: Some("cancelled"), job };
    while !file.exists() {
        if tokio::time::timeout(POLL_INTERVAL, job.cancelled()).await.is_ok() {
            return Err(JobError::new("cancelled"));
        }
    }
    cancelled.disarm();
    Ok(())
}

fn resume_or_fail(job: &Job) -> Result<Value, JobError> {
    if let Some(checkpoint) = job.checkpoint::<Value>()? {
        return Ok(json!({"resumed": checkpoint}));
    }
    // The worker reports a failure only after the cluster has acknowledged the checkpoint.
    job.save_checkpoint(&json!({"step": 1}))?;
    Err(JobError::new("asked to fail after a checkpoint"))
}

fn print_event(event: &str, job: &Job) {
    println!("{}", json!({"event": event, "run": job.run(), "attempt": job.attempt()}));
}

/// Prints an event when a handler returns, or when the worker drops the handler because its lease has expired.
struct PrintOnDrop<'a> {
    event: Option<&'static str>,
    job: &'a Job,
}

impl PrintOnDrop<'_> {
    fn disarm(&mut self) {
        self.event = None;
    }
}

impl Drop for PrintOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(event) = self.event {
            print_event(event, self.job);
        }
    }
}
