//! Raises a load of jobs on a cluster that is already running, until the jobs are late.
//!
//! It works in a namespace of its own, which it deletes at the end, and must never touch another. Lateness is the time
//! from when a job should have been submitted until a worker has it, all on this machine's clock.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use campanile_client::{Client, Condition, Job, JobError, SubmitOptions, Worker};
use campanile_model::api::{JobLine, JobRequest};
use campanile_model::{Json, QueueTarget, Target, TaskSpec};
use futures::future::LocalBoxFuture;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

use crate::clock;
use crate::latency::Latencies;
use crate::report::{Floor, Report, Row, load_average};

const TASK: &str = "job";
const QUEUE: &str = "work";
/// The jobs are submitted in this many batches a second.
const BATCHES_PER_SECOND: u32 = 50;
const FIRST_BATCH: u32 = 2;
/// The ramp ends here at the latest: 409,600 jobs a second.
const LAST_BATCH: u32 = 8192;
const WORKERS: usize = 4;
const WORKER_CAPACITY: u32 = 1000;
/// How long after its last submit a step waits for its jobs, beyond the bound.
const GRACE: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug)]
pub struct RampOptions {
    /// The highest p99 lateness that counts as sustained.
    pub bound: Duration,
    /// How long each rate is offered.
    pub step: Duration,
}

/// Doubles the rate until the lateness passes the bound, or the cluster refuses a job. Reports a row for each rate, and
/// one for the highest that was sustained. `interrupted` ends it early.
pub fn run<'a>(
    client: &'a Client,
    options: RampOptions,
    interrupted: LocalBoxFuture<'a, ()>,
    report_progress: &'a mut dyn FnMut(&str),
) -> LocalBoxFuture<'a, Result<Report>> {
    Box::pin(async move {
        let load = load_average();
        let namespace = format!("bench-{}-{}", clock::now().as_millis(), std::process::id());
        client.create_namespace(&namespace).await.with_context(|| format!("creating the namespace {namespace}"))?;
        report_progress(&format!("working in the namespace {namespace}"));
        let ramp = Ramp { client: client.with_namespace(&namespace), options, lateness: Arc::default() };
        let rows = tokio::select! {
            rows = ramp.measure(report_progress) => rows,
            () = interrupted => Err(anyhow::anyhow!("interrupted")),
        };
        if let Err(error) = client.delete_namespace(&namespace, true).await {
            report_progress(&format!("the namespace {namespace} may be left over; delete it with --force: {error}"));
        }
        Ok(Report::new(load, rows?))
    })
}

struct Ramp {
    client: Client,
    options: RampOptions,
    /// Of the current step's jobs that have reached a worker.
    lateness: Arc<Mutex<Latencies>>,
}

fn lock(lateness: &Mutex<Latencies>) -> MutexGuard<'_, Latencies> {
    lateness.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Ramp {
    async fn measure(&self, report_progress: &mut dyn FnMut(&str)) -> Result<Vec<Row>> {
        let spec = TaskSpec::plain(Vec::new(), Target::Queue(QueueTarget::new(QUEUE)));
        self.client.put_task(TASK, &spec, Condition::None).await.context("creating the task")?;
        let origin = Instant::now();
        let _workers = self.start_workers(origin)?;
        let mut rows = Vec::new();
        let mut sustained = 0;
        let mut reason = "the highest rate that is offered".to_owned();
        let bound_ms = self.options.bound.as_secs_f64() * 1000.0;
        for batch in std::iter::successors(Some(FIRST_BATCH), |batch| (*batch < LAST_BATCH).then_some(batch * 2)) {
            let rate = batch * BATCHES_PER_SECOND;
            report_progress(&format!("offering {rate} jobs a second"));
            let lateness = match self.step(batch, origin).await {
                Ok(lateness) => lateness,
                Err(error) if rows.is_empty() => {
                    return Err(error.context("the first jobs failed"));
                }
                Err(error) => {
                    reason = format!("at {rate} jobs a second, {error:#}");
                    break;
                }
            };
            let row = Row::new(format!("ramp_{rate}"), lateness.p99_ms(), "ms (p99)").latencies(&lateness);
            rows.push(row.floor(Floor::AtMost(bound_ms)));
            if lateness.p99_ms() > bound_ms {
                reason = format!("at {rate} jobs a second, the lateness passed the bound");
                break;
            }
            sustained = rate;
        }
        rows.push(Row::new("ramp", sustained.into(), "jobs/s").detail(reason));
        Ok(rows)
    }

    /// Starts workers that record each job's lateness. A job's payload is its time in microseconds after `origin`.
    fn start_workers(&self, origin: Instant) -> Result<JoinSet<()>> {
        let mut workers = JoinSet::new();
        for number in 0..WORKERS {
            let lateness = self.lateness.clone();
            let handler = move |job: Job| {
                let due = job.payload::<u64>().map(Duration::from_micros);
                let recorded = due.map(|due| lock(&lateness).record(origin.elapsed().saturating_sub(due)));
                std::future::ready(recorded.map_err(|error| JobError::new(error.to_string()).never()))
            };
            let worker = Worker::builder(self.client.clone(), format!("bench-{number}")).capacity(WORKER_CAPACITY);
            // The step reports jobs that do not arrive.
            workers.spawn(worker.on_error(|_| {}).on_queue(QUEUE, handler).build()?.run());
        }
        Ok(workers)
    }

    /// Offers one rate, whatever the cluster answers meanwhile, and returns the lateness of its jobs.
    async fn step(&self, batch: u32, origin: Instant) -> Result<Latencies> {
        let started = Instant::now();
        let interval = Duration::from_secs(1) / BATCHES_PER_SECOND;
        let batches = self.options.step.div_duration_f64(interval) as u32;
        let mut submits = JoinSet::new();
        for due in (0..batches).map(|number| started + interval * number) {
            sleep_until(due.into()).await;
            submits.spawn(submit(self.client.clone(), batch, due - origin));
            while let Some(submitted) = submits.try_join_next() {
                submitted??;
            }
        }
        submits.join_all().await.into_iter().collect::<Result<()>>()?;
        let jobs = u64::from(batches * batch);
        let deadline = Instant::now() + self.options.bound + GRACE;
        loop {
            let arrived = lock(&self.lateness).len();
            if arrived >= jobs {
                return Ok(std::mem::take(&mut *lock(&self.lateness)));
            }
            if Instant::now() >= deadline {
                bail!("only {arrived} of {jobs} jobs reached a worker in time");
            }
            sleep(POLL).await;
        }
    }
}

async fn submit(client: Client, count: u32, due: Duration) -> Result<()> {
    let mut job = JobRequest::default();
    job.payload = Some(Json::from_value(&(due.as_micros() as u64).into()));
    for line in client.submit_jobs(TASK, &vec![job; count as usize], &SubmitOptions::default()).await? {
        if let JobLine::Refused { error, .. } = line {
            bail!("a job was refused: {}", error.detail);
        }
    }
    Ok(())
}
