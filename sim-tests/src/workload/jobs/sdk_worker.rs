//! A worker of the Rust SDK with one slot. Its jobs are short, so it claims ahead. Now and then a job takes long, and
//! the worker is killed or drained.

use std::sync::Arc;
use std::time::Duration;

use campanile_client::{Client, Error, JobError, Worker};
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::history::{Event, Job, JobEvent};
use crate::workload::recorder::Recorder;

/// The name of its task, and of that task's queue.
pub const SHORT: &str = "short";
/// A job whose number is a multiple of this takes longer than others may wait.
const LONG_EVERY: u64 = 23;

/// Runs one worker after another, for as long as the future is polled.
pub async fn run(client: Client, lease: Duration, mut rng: SmallRng, recorder: Recorder) -> Result<(), Error> {
    loop {
        let slot = Arc::new(Semaphore::new(1));
        let recorder = recorder.clone();
        let builder = Worker::builder(client.clone(), SHORT).lease(lease);
        let worker = builder.on_queue(SHORT, move |job| work(job, slot.clone(), recorder.clone())).build()?;
        let handle = worker.handle();
        let mut working = Box::pin(worker.run());
        let lifetime = lease.mul_f64(rng.random_range(1.0..4.0));
        if timeout(lifetime, &mut working).await.is_err() && rng.random_bool(0.5) {
            handle.drain(Duration::from_secs(1));
            working.await;
        }
    }
}

async fn work(claimed: campanile_client::Job, slot: Arc<Semaphore>, recorder: Recorder) -> Result<(), JobError> {
    let job: Job = claimed.payload()?;
    let slot = slot.try_acquire();
    let started = JobEvent::Started { run: claimed.run(), token: claimed.token(), has_slot: slot.is_ok() };
    recorder.record(Event::Job(started));
    sleep(Duration::from_millis(if job.number.is_multiple_of(LONG_EVERY) { 300 } else { 2 })).await;
    if claimed.attempt() <= job.failures {
        return Err(JobError::new("asked to fail"));
    }
    recorder.record(Event::Job(JobEvent::Done { job: job.number }));
    Ok(())
}
