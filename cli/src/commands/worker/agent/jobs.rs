//! Runs the program of each job, and masks its secrets in the log and the error.

use std::io::Write;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use campanile_client::{Job, JobError, JobLog};
use campanile_model::api::{FailureKind, RetryAsked};
use campanile_model::{Completion, Json, Millis};
use campanile_runner::{self as runner, Commands, End, Program, Stream};
use campanile_server::{Captured, Redactor};

use super::super::programs::checks::with_program_found;
use super::super::programs::resolve::Resolved;
use super::reload::{Loaded, Reloader};

/// A program is killed this long before its handler would be dropped, so that it is gone before its run moves on.
pub const KILL_MARGIN: Duration = Duration::from_millis(200);
/// The worker enforces timeouts and grace periods through the lease, so the runner's own must never end.
const NEVER: Millis = Millis::from_days(365);

pub struct Jobs {
    pub programs: Arc<Reloader>,
    outlasts_outages: bool,
    /// Each running program holds a clone.
    running: Arc<()>,
}

impl Jobs {
    pub fn new(programs: Arc<Reloader>, outlasts_outages: bool) -> Self {
        Self { programs, outlasts_outages, running: Arc::new(()) }
    }

    pub fn running(&self) -> u32 {
        Arc::strong_count(&self.running) as u32 - 1
    }

    pub async fn work(self: Arc<Self>, mut job: Job) -> Result<Option<Json>, JobError> {
        let Loaded { programs, commands } = self.programs.latest().await;
        // Since the claim, the file may have lost the program.
        let program = programs.find(job.task(), job.workflow()).filter(|_| !job.is_cancelled());
        let program = program.ok_or_else(JobError::decline)?;
        if self.outlasts_outages && !job.outlasts_outages() {
            let why = match job.workflow() {
                Some(_) => "it is a step of a workflow",
                None => "that needs `delivery: at_most_once`, no `overlap` or `concurrency`, and feature level 18",
            };
            tracing::info!(run = %job.run(), task = job.task(), "this run cannot outlast an outage: {why}");
        }
        let _running = self.running.clone();
        let result = run_program(&commands, program, &mut job).await;
        result.map_err(|failed| {
            let masked =
                Redactor::new(program.secrets.clone()).redact(Stream::Error, failed.message().as_bytes(), true);
            let error = String::from_utf8_lossy(&masked).into_owned();
            let attempt = job.attempt();
            tracing::warn!(run = %job.run(), task = job.task(), attempt, error, "a program did not succeed");
            let error = JobError::new(error).with_failure(failed.failure());
            if failed.retry() == RetryAsked::Never { error.never() } else { error }
        })
    }
}

struct MaskedLog {
    log: JobLog,
    redactor: Mutex<Redactor>,
}

impl MaskedLog {
    /// What may be the start of a secret is held back until `is_last`.
    fn add(&self, stream: Stream, bytes: &[u8], is_last: bool) {
        let masked = self.redactor.lock().unwrap_or_else(PoisonError::into_inner).redact(stream, bytes, is_last);
        let mut log = if stream == Stream::Error { self.log.clone().errors() } else { self.log.clone() };
        let _ = log.write_all(&masked);
    }
}

/// Runs a job's program to its end. Returns the run's output, or its error with the secrets still in it.
async fn run_program(commands: &Commands, resolved: &Resolved, job: &mut Job) -> Result<Option<Json>, JobError> {
    let exec =
        with_program_found(&resolved.exec).map_err(|error| JobError::new(error).with_failure(FailureKind::Refused))?;
    let mut run_env = runner::variables(job.claimed(), job.cluster_tag());
    run_env.insert("CAMPANILE_QUEUE".to_owned(), job.queue().to_owned());
    let input = runner::input(job.claimed().payload.as_ref());
    let program = Program { exec: exec.clone(), input, run_env, timeout: NEVER, grace: NEVER };
    let captured = exec.capture.then(Arc::<Mutex<Captured>>::default);
    let redactor = Mutex::new(Redactor::new(resolved.secrets.clone()));
    let log = Arc::new(MaskedLog { log: job.log_writer(), redactor });
    let logging = log.clone();
    let capturing = captured.clone();
    let on_output = move |stream, bytes: &[u8]| {
        if let Some(captured) = capturing.as_ref().filter(|_| stream == Stream::Output) {
            captured.lock().unwrap_or_else(PoisonError::into_inner).add(bytes);
        }
        logging.add(stream, bytes, false);
    };
    let kill_at = |job: &Job| job.deadline().into_std().checked_sub(KILL_MARGIN).unwrap_or_else(Instant::now);
    let mut running = if resolved.keep_processes {
        commands.start_keeping_processes(program, kill_at(job), Box::new(on_output))
    } else {
        commands.start(program, kill_at(job), Box::new(on_output))
    };
    let end = loop {
        tokio::select! {
            biased;
            end = running.ended() => break end,
            () = job.changed() => {
                running.renew(kill_at(job));
                if job.is_cancelled() {
                    running.stop(Instant::now() + NEVER.to_std());
                }
            }
        }
    };
    log.add(Stream::Output, &[], true);
    log.add(Stream::Error, &[], true);
    if let Some(note) = end.killed_note() {
        let _ = writeln!(job.log_writer().errors(), "campanile: {note}");
    }
    match (end.completion(&exec, NEVER), captured) {
        (Some(Completion::Succeeded { .. }), Some(captured)) => {
            let mut captured = captured.lock().unwrap_or_else(PoisonError::into_inner);
            captured.is_text = exec.capture_text;
            captured.output(Vec::new(), true).map_err(JobError::unusable_output)
        }
        (Some(Completion::Succeeded { output }), None) => Ok(output),
        (Some(Completion::Failed { error, retry, .. }), _) => {
            let error = JobError::new(error).with_failure(end.failure());
            Err(if retry == RetryAsked::Never { error.never() } else { error })
        }
        _ if end == End::Stopped => {
            let error = "the program was told to stop, so its exit code does not count";
            let _ = writeln!(job.log_writer().errors(), "campanile: {error}");
            Err(JobError::new(error).with_failure(end.failure()))
        }
        // Only the cluster knows whether the run has timed out, and it decides when the lease has ended.
        _ => {
            let why = "the program was killed at the end of its lease: its time was up, or no node could be reached";
            let _ = writeln!(job.log_writer().errors(), "campanile: {why}");
            tracing::warn!(run = %job.run(), task = job.task(), attempt = job.attempt(), "{why}");
            std::future::pending().await
        }
    }
}
