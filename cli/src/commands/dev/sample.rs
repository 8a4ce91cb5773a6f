//! The sample tasks of `dev --sample`, and a worker that pretends to do their work.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use campanile_client::{Client, Job, JobError, Worker};
use serde::Deserialize;
use serde_json::Value;

use crate::commands::apply;
use crate::commands::failure::Failure;

const DEFINITIONS: &str = include_str!("sample.yaml");
const QUEUES: [&str; 3] = ["shop", "billing", "mail"];
/// The tasks that run at once, so that there is something to see before the first schedule is due.
const TRIGGERED: [&str; 5] =
    ["sync-inventory", "fetch-exchange-rates", "back-up-database", "sales-report", "supplier-payouts"];

/// What a payload tells the worker to do.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Work {
    seconds: f64,
    error: Option<String>,
    fails_one_in: u64,
    output: Value,
}

/// Creates the sample tasks, and starts their worker.
pub async fn start(client: &Client) -> Result<(), Failure> {
    apply::apply_text(client, "sample.yaml", DEFINITIONS).await?;
    for task in TRIGGERED {
        client.trigger_task(task, None).await?;
    }
    let worker = Worker::builder(client.clone(), "sample-worker").capacity(16).version(env!("CARGO_PKG_VERSION"));
    tokio::spawn(QUEUES.into_iter().fold(worker, |worker, queue| worker.on_queue(queue, pretend)).build()?.run());
    Ok(())
}

async fn pretend(job: Job) -> Result<Value, JobError> {
    const STEPS: u32 = 10;
    let work: Work = job.payload().unwrap_or_default();
    let random = RandomState::new().hash_one(job.run());
    let seconds = work.seconds.clamp(0.0, 3600.0) * (0.7 + (random % 61) as f64 / 100.0);
    for step in 1..=STEPS {
        tokio::time::sleep(Duration::from_secs_f64(seconds) / STEPS).await;
        job.set_progress(f64::from(step) / f64::from(STEPS));
        job.log(format_args!("finished part {step} of {STEPS}"));
    }
    match work.error {
        Some(error) if random.is_multiple_of(work.fails_one_in.max(1)) => {
            job.log(format_args!("error: {error}"));
            Err(JobError::new(error))
        }
        _ => Ok(work.output),
    }
}
