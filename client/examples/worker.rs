//! A worker that sends mails, or says that it does.
//!
//! Start a cluster in one terminal, with `campanile dev`. In another, make a task that is due every five seconds:
//!
//! ```sh
//! curl -X PUT http://127.0.0.1:7701/v1/namespaces/default/tasks/newsletter -d '{
//!   "schedules": [{"every": "5s"}], "target": {"queue": {"name": "mail"}},
//!   "payload": ["ann@example.org", "bob@example.org"]
//! }'
//! ```
//!
//! and have this worker do its runs:
//!
//! ```sh
//! cargo run -p campanile-client --example worker
//! ```
//!
//! Ctrl-C or SIGTERM lets it finish what it is at. What takes too long goes back into the queue.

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

/// Until the process is told to end, and then so much longer at most.
pub async fn work(client: Client, drain_timeout: Duration) -> Result<(), Box<dyn Error>> {
    // No other worker may have its name. In containers all have the same process id.
    let worker = Worker::builder(client, format!("mailer-{:016x}", RandomState::new().hash_one(())))
        .capacity(4)
        .version(env!("CARGO_PKG_VERSION"))
        .on_queue("mail", send_all)
        .on_error(|error| eprintln!("{error}"))
        .build()?;

    let handle = worker.handle();
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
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

/// Answers how many mails there were, which is kept with the run.
async fn send_all(job: Job) -> Result<usize, JobError> {
    let addresses: Vec<String> = job.payload()?;
    // An attempt before this one may have got some way.
    let sent: usize = job.checkpoint()?.unwrap_or(0);
    for (index, address) in addresses.iter().enumerate().skip(sent) {
        tokio::time::sleep(Duration::from_millis(500)).await;
        println!("{}: a mail to {address}, under token {}", job.occurrence(), job.token());
        job.save_checkpoint(&(index + 1))?;
        job.set_progress((index + 1) as f64 / addresses.len() as f64);
    }
    Ok(addresses.len())
}
