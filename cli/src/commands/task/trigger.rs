//! The command `task trigger`, which submits a job, or a file of jobs.

use std::time::Instant;

use campanile_client::{Client, SubmitOptions};
use campanile_model::api::{JobLine, JobRequest, RunView, Triggered};
use campanile_model::json::{MAX_DEPTH, check};
use campanile_model::{Code, ContentKeys, Millis, RunId, RunState, Timestamp, limits};
use clap::Args;

use super::super::definition::parse_payload;
use super::super::failure::Failure;
use super::super::output::Output;
use super::super::times::{Clock, When};
use super::super::words::{self, plural};
use super::bulk::{Action, Selection};
use super::{batch, print_triggered, random_key, show};
use crate::files;

#[derive(Debug, Args)]
pub struct Trigger {
    #[command(flatten)]
    tasks: Selection,
    /// Use this JSON instead of the task's payload
    #[arg(long, value_name = "JSON")]
    payload: Option<String>,
    /// Start the run this long from now
    #[arg(long, value_name = "SPAN")]
    delay: Option<Millis>,
    /// Start the run at this time: a date or a time in the task's zone, or an instant
    #[arg(long, value_name = "TIME", conflicts_with = "delay")]
    at: Option<When>,
    /// Use this priority instead of the task's, from -100 to 100
    #[arg(long, allow_negative_numbers = true, value_parser = clap::value_parser!(i8).range(-100..=100))]
    priority: Option<i8>,
    /// Give the run a label, by which `run list` finds it; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = words::pair)]
    run_label: Vec<(String, String)>,
    /// Wait this long for the run to end, and print its output; fails unless it succeeded
    #[arg(long, value_name = "SPAN", conflicts_with = "label")]
    wait: Option<Millis>,
    /// Submit a job for each line of this file, or of standard input (-): {"payload": …, "delay": "5m", "key": "…"}
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["label", "payload", "delay", "at", "priority", "run_label", "wait"])]
    file: Option<String>,
    /// Key that makes it safe to repeat this command [default: a random key, used for internal retries]
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    /// How long keys are remembered, at most 30d [default: 10m]
    #[arg(long, value_name = "SPAN")]
    idempotency_ttl: Option<Millis>,
}

impl Trigger {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let key = self.idempotency_key.unwrap_or_else(random_key);
        let mut options = SubmitOptions::default();
        options.idempotency_key = Some(key);
        options.idempotency_ttl = self.idempotency_ttl;
        let mut job = JobRequest::new(self.payload.as_deref().map(parse_payload).transpose()?);
        job.priority = self.priority;
        job.labels = self.run_label.into_iter().collect();
        job.delay = self.delay;
        let Some(task) = self.tasks.name() else {
            return self
                .tasks
                .apply(Action::Trigger { job: Box::new(job), at: self.at, options }, client, output)
                .await;
        };
        if let Some(at) = self.at {
            (job.delay, job.at) = delay_or_time(at, Clock::of_task(client, task)).await?;
        }
        if let Some(file) = &self.file {
            return submit_file(client, output, task, file, options).await;
        }
        let Some(wait) = self.wait else {
            return print_triggered(output, &client.submit_job(task, &job, &options).await?);
        };
        let ended = submit_and_wait(client, task, &job, options, wait).await?;
        print_triggered(output, &ended)?;
        match ended.state {
            Some(RunState::Succeeded) => Ok(()),
            Some(state) if state.is_finished() => {
                Err(Failure::failed(format!("the run has ended as {}", state.as_str())))
            }
            _ => Err(Failure::failed("the job is stored, but has not ended yet")
                .with_hint(format!("do not submit it again; `campanile run get {} --wait 1m` waits on", ended.run))),
        }
    }
}

/// Converts `--at`. Only a time without an offset needs the task's `clock`, which the caller may be unable to read.
pub async fn delay_or_time(
    at: When,
    clock: impl Future<Output = Result<Clock, Failure>>,
) -> Result<(Option<Millis>, Option<Timestamp>), Failure> {
    match at {
        When::Span(_) | When::Instant(_) => Ok(Clock::utc().delay_or_time(at)),
        When::Day(_) | When::Local(_) => match clock.await {
            Err(failure) if failure.has_code(Code::Forbidden) => Err(failure.with_hint(
                "--at is read in the task's zone; add an offset, as in 2027-03-01T09:00:00+01:00, or Z for UTC",
            )),
            clock => Ok(clock?.delay_or_time(at)),
        },
    }
}

async fn submit_and_wait(
    client: &Client,
    task: &str,
    job: &JobRequest,
    mut options: SubmitOptions,
    wait: Millis,
) -> Result<Triggered, Failure> {
    options.wait = Some(wait.min(limits::RUN_WAIT));
    let started = Instant::now();
    let mut triggered = client.submit_job(task, job, &options).await?;
    let left = wait.to_std().saturating_sub(started.elapsed());
    // The job is stored, so an error from here on must not look like a rejection.
    if !triggered.state.is_some_and(RunState::is_finished)
        && let Ok(run) = wait_for_end(client, triggered.run, left.into()).await
    {
        let error = run.attempts.last().map(|attempt| attempt.error.clone()).filter(|error| !error.is_empty());
        triggered.state = Some(run.state);
        triggered.output = run.output;
        triggered.error = error.or(run.error);
    }
    Ok(triggered)
}

/// Submits the jobs of a file, in order. Submits none if a line cannot be read.
async fn submit_file(
    client: &Client,
    output: &mut Output,
    task: &str,
    file: &str,
    options: SubmitOptions,
) -> Result<(), Failure> {
    let text = files::read_argument(file).and_then(|bytes| files::decode(&bytes));
    let key = options.idempotency_key.clone().unwrap_or_default();
    let (numbers, jobs) = read_jobs(file, &text.map_err(|error| Failure::unreadable(file, &error))?, &key)?;
    let ttl = options.idempotency_ttl.unwrap_or(limits::IDEMPOTENCY_TTL);
    let hint = format!("within {ttl}, repeat the command with --idempotency-key {key} to submit only the rest");
    let mut numbers = numbers.into_iter();
    let mut rejected = 0;
    for jobs in batch::split(&jobs) {
        let results = client.submit_jobs(task, jobs, &options).await;
        for (mut result, number) in
            results.map_err(|error| Failure::from(error).with_hint(&hint))?.into_iter().zip(&mut numbers)
        {
            if let JobLine::Accepted { line, .. } | JobLine::Refused { line, .. } = &mut result {
                *line = number;
            }
            rejected += u64::from(!matches!(result, JobLine::Accepted { .. }));
            output.line(&result, describe_line)?;
        }
    }
    if rejected == 0 {
        return Ok(());
    }
    Err(Failure::failed(format!("the cluster rejected {rejected} of {}", plural(jobs.len() as u64, "job")))
        .with_hint(hint))
}

/// Parses the lines that are not blank, and returns their numbers too. A job without a key gets one from `key`.
pub fn read_jobs(file: &str, text: &str, key: &str) -> Result<(Vec<usize>, Vec<JobRequest>), Failure> {
    let mut contents = ContentKeys::default();
    let read = |(line, number): (&str, usize)| {
        let job = check(line.as_bytes(), MAX_DEPTH).map_err(|error| error.to_string());
        let job = job.and_then(|job| job.fields().map(|_| job).ok_or_else(|| "a job must be a JSON object".to_owned()));
        let job = job.and_then(|job| job.read::<JobRequest>().map_err(|error| error.to_string()));
        let mut job = job.map_err(|error| {
            Failure::rejected(Code::InvalidField, format!("{file}:{number}: {error}; nothing was submitted"))
        })?;
        if job.key.is_none() {
            job.key = Some(format!("{key}-{number}"));
            job.content_key = Some(contents.next(key, &job));
        }
        Ok((number, job))
    };
    let jobs: (Vec<_>, Vec<_>) =
        text.lines().zip(1..).filter(|(line, _)| !line.trim().is_empty()).map(read).collect::<Result<_, Failure>>()?;
    if jobs.0.is_empty() { Err(Failure::rejected(Code::InvalidField, format!("{file} has no jobs"))) } else { Ok(jobs) }
}

fn describe_line(result: &JobLine) -> String {
    match result {
        JobLine::Accepted { line, job, .. } if job.deduplicated || job.repeated => {
            format!("line {line}: nothing new, because of {}", show::triggered(job))
        }
        JobLine::Accepted { line, job, .. } => format!("line {line}: {}", show::triggered(job)),
        JobLine::Refused { line, error, .. } => format!("line {line}: {}: {}", error.code, error.detail),
        _ => String::new(),
    }
}

/// Returns a run once it has ended, or as it is after `wait`.
pub async fn wait_for_end(client: &Client, id: RunId, wait: Millis) -> Result<RunView, Failure> {
    if wait > Millis(0)
        && let Ok(ended) = tokio::time::timeout(wait.to_std(), client.wait_for_end(id)).await
    {
        return Ok(ended?);
    }
    Ok(client.get_run(id).await?)
}
