//! Workers of the Rust SDK that execute workflow steps and record each execution.

use std::time::Duration;

use anyhow::{Context, Result};
use campanile_client::{Client, Job, JobError, Worker};
use campanile_model::QueueSettings;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Execution, QUEUE};

/// How many steps one worker executes at a time.
const CAPACITY: u32 = 256;

/// Running workers; dropping this stops them.
pub struct Workers {
    executions: watch::Sender<Vec<Execution>>,
    last_error: watch::Sender<Option<String>>,
    _tasks: JoinSet<()>,
}

impl Workers {
    /// Creates the queue, and starts one worker for each client. `work` gets the name of the step to execute.
    pub async fn start<F, W>(clients: &[Client], work: F) -> Result<Self>
    where
        F: Fn(&str) -> W + Clone + Send + Sync + 'static,
        W: Future<Output = ()> + Send + 'static,
    {
        let first = clients.first().context("the workers need at least one client")?;
        first.put_queue(QUEUE, &QueueSettings::default()).await.context("creating the queue for steps")?;
        let executions = watch::Sender::new(Vec::new());
        let last_error = watch::Sender::new(None);
        let mut tasks = JoinSet::new();
        for (number, client) in clients.iter().enumerate() {
            let executions = executions.clone();
            let last_error = last_error.clone();
            let work = work.clone();
            let handler = move |job: Job| {
                let executions = executions.clone();
                let work = work.clone();
                async move {
                    let step = job.workflow().ok_or_else(|| JobError::new("the claim names no step").never())?;
                    work(&step.step).await;
                    executions.send_modify(|all| all.push(Execution { run: step.run, step: step.step.clone() }));
                    Ok::<_, JobError>(())
                }
            };
            let worker = Worker::builder(client.clone(), format!("steps-{number}")).capacity(CAPACITY);
            let worker = worker.on_error(move |error| drop(last_error.send_replace(Some(error.to_string()))));
            tasks.spawn(worker.on_queue(QUEUE, handler).build()?.run());
        }
        Ok(Self { executions, last_error, _tasks: tasks })
    }

    /// Waits until `count` steps have been executed.
    pub async fn wait_for(&self, count: usize, within: Duration) -> Result<()> {
        let mut executions = self.executions.subscribe();
        let waited = timeout(within, executions.wait_for(|all| all.len() >= count)).await.map(drop);
        waited.ok().with_context(|| {
            let done = self.executions.borrow().len();
            let seconds = within.as_secs();
            let error = self.last_error.borrow().clone().unwrap_or_else(|| "none".into());
            format!("only {done} of {count} steps were executed in {seconds} s (last error of a worker: {error})")
        })
    }

    /// Returns the executions from index `start` on, in the order in which their work ended.
    pub fn executions_from(&self, start: usize) -> Vec<Execution> {
        self.executions.borrow().get(start..).unwrap_or_default().to_vec()
    }

    /// Returns all executions, and clears the record.
    pub fn take(&self) -> Vec<Execution> {
        self.executions.send_replace(Vec::new())
    }
}
