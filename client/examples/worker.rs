//! An example worker that pretends to send emails.
//!
//! Start a cluster in one terminal with `campanile dev`. In another, create a task that fires every five seconds:
//!
//! ```sh
//! curl -X PUT http://127.0.0.1:7701/v1/namespaces/default/tasks/newsletter -d '{
//!   "schedules": [{"every": "5s"}], "target": {"queue": {"name": "mail"}},
//!   "payload": ["ann@example.org", "bob@example.org"]
//! }'
//! ```
//!
//! Then start this worker to process the task's runs:
//!
//! ```sh
//! cargo run -p campanile-client --example worker
//! ```
//!
//! On Ctrl-C or SIGTERM the worker drains: it finishes the runs in progress, and returns those that take too long to
//! the queue.

use std::error::Error;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use campanile_client::{Client, Job, JobError, Worker};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::new(vec!["127.0.0.1:7701".into(), "127.0.0.1:7702".into(), "127.0.0.1:7703".into()])?;
    work(client, Duration::from_secs(20)).await
}

/// Processes runs until the process gets SIGINT or SIGTERM, then drains for at most `drain_timeout`.
pub async fn work(client: Client, drain_timeout: Duration) -> Result<(), Box<dyn Error>> {
    // Worker names must be unique. The process id would not do, because it is the same in every container.
    let worker = Worker::builder(client, format!("mailer-{:016x}", RandomState::new().hash_one(())))
        .capacity(4)
        .version(env!("CARGO_PKG_VERSION"))
        .on_queue("mail", send_all)
        .on_error(|error| eprintln!("{error}"))
        .build()?;

    let handle = worker.handle();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::spawn(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        handle.drain(drain_timeout);
    });
    worker.run().await;
    Ok(())
}

/// Sends the emails of one run and returns their number, which is stored as the run's output.
async fn send_all(job: Job) -> Result<usize, JobError> {
    let addresses: Vec<String> = job.payload()?;
    // Resume where an earlier attempt stopped.
    let sent: usize = job.checkpoint()?.unwrap_or(0);
    for (index, address) in addresses.iter().enumerate().skip(sent) {
        tokio::time::sleep(Duration::from_millis(500)).await;
        println!("{}: sent an email to {address} (fencing token {})", job.occurrence(), job.token());
        job.save_checkpoint(&(index + 1))?;
        job.set_progress((index + 1) as f64 / addresses.len() as f64);
    }
    Ok(addresses.len())
}
