//! Client methods for jobs, which are triggered runs: submit, wait, reschedule, and cancel, retry or move by filter.

use std::time::Duration;

use campanile_model::api::{JobLine, JobRequest, RescheduleRequest, RunSelection, RunView, SelectedRuns, Triggered};
use campanile_model::{Millis, RunId};
use http::{HeaderName, Method};

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::{ErrorKind, Result};

/// The first long poll of a wait, and the shortest that a proxy can bring it down to.
const LONGEST_POLL: Millis = Millis::from_secs(30);
const SHORTEST_POLL: Millis = Millis(500);
/// The pause between two polls. A busy node answers at once.
const POLL_PAUSE: Duration = Duration::from_millis(200);

/// Options for [`Client::submit_job`] and [`Client::submit_jobs`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SubmitOptions {
    /// Makes the call safe to repeat, so it is retried if its response is lost. In a batch, each job without a
    /// [`JobRequest::key`] gets one from this key and its position.
    pub idempotency_key: Option<String>,
    /// How long keys are remembered: ten minutes by default, at most 30 days.
    pub idempotency_ttl: Option<Millis>,
    /// For a single job: how long to wait for its run to end, at most a minute. See [`Triggered::state`].
    pub wait: Option<Millis>,
    /// The name of the calling app. The jobs are refused if the task belongs to another.
    pub app: Option<String>,
}

impl SubmitOptions {
    /// Creates options that have only an idempotency key.
    pub fn with_key(key: impl Into<String>) -> Self {
        Self { idempotency_key: Some(key.into()), ..Self::default() }
    }

    fn call(&self, target: String, jobs: &[JobRequest]) -> Result<Call> {
        let has_keys = jobs.iter().all(|job| job.key.is_some());
        let idempotency = if has_keys { Idempotency::Idempotent } else { Idempotency::NonIdempotent };
        let mut call = Call::new(Method::POST, target, idempotency).idempotency_key(self.idempotency_key.as_deref())?;
        if let Some(app) = &self.app {
            call = call.header(HeaderName::from_static("campanile-app"), app)?;
        }
        match self.idempotency_ttl {
            Some(ttl) => call.header(HeaderName::from_static("idempotency-ttl"), &ttl.to_string()),
            None => Ok(call),
        }
    }
}

impl Client {
    /// Submits a job: starts a run of a task, now or after a delay.
    pub async fn submit_job(&self, task: &str, job: &JobRequest, options: &SubmitOptions) -> Result<Triggered> {
        let target = self.task_path(task).literal("/trigger").query("wait", options.wait).finish();
        let call = options.call(target, std::slice::from_ref(job))?.json(job)?;
        self.send(call.long_poll(options.wait.unwrap_or_default().to_std())).await?.json()
    }

    /// Submits up to [`campanile_model::limits::BATCH_TASKS`] jobs in one request. Returns one result for each, in
    /// order; some may be rejected while others are accepted.
    pub async fn submit_jobs(&self, task: &str, jobs: &[JobRequest], options: &SubmitOptions) -> Result<Vec<JobLine>> {
        let target = self.task_path(task).literal("/trigger:batch").finish();
        self.send(options.call(target, jobs)?.json_lines(jobs)?).await?.json_lines()
    }

    /// Returns a run once it has ended, or as it is after `wait`, which is at most a minute.
    pub async fn wait_for_run(&self, id: RunId, wait: Millis) -> Result<RunView> {
        self.send(self.poll_run(id, wait)).await?.json()
    }

    /// Returns a run once it has ended, however long that takes, through outages and the timeouts of proxies. Use
    /// `tokio::time::timeout` for a limit.
    pub async fn wait_for_end(&self, id: RunId) -> Result<RunView> {
        let mut wait = LONGEST_POLL;
        let mut is_down = false;
        loop {
            let sent_at = tokio::time::Instant::now();
            // The sender must not repeat a poll that was cut, because the next one has to be shorter.
            let call = Call { idempotency: Idempotency::NonIdempotent, ..self.poll_run(id, wait) };
            match self.send(call).await.and_then(|reply| reply.json::<RunView>()) {
                Ok(run) if run.state.is_finished() => return Ok(run),
                Ok(_) => is_down = false,
                Err(error) if error.is_retryable() => {
                    let half = Millis::from(sent_at.elapsed() / 2);
                    if error.kind() == ErrorKind::OutcomeUnknown {
                        wait = half.clamp(SHORTEST_POLL, wait);
                    }
                    if !std::mem::replace(&mut is_down, true) {
                        tracing::warn!(run = %id, error = error.message(), "cannot read the run; still waiting");
                    }
                }
                Err(error) => return Err(error),
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }

    fn poll_run(&self, id: RunId, wait: Millis) -> Call {
        let target = self.namespace_path().literal("/runs").segment(&id.to_string()).query("wait", Some(wait));
        Call::get(target.finish()).long_poll(wait.to_std())
    }

    /// Changes when a delayed job is due.
    ///
    /// The call is not retried if its response is lost, because the job may be due by then, and a second call would be
    /// rejected.
    pub async fn reschedule_run(&self, id: RunId, request: &RescheduleRequest) -> Result<RunView> {
        let target = self.namespace_path().literal("/runs").segment(&id.to_string()).literal("/reschedule");
        self.send(Call::new(Method::POST, target.finish(), Idempotency::NonIdempotent).json(request)?).await?.json()
    }

    /// Cancels one page of the selected runs. Repeat it with the page's token until there is none.
    pub async fn cancel_runs(&self, selection: &RunSelection) -> Result<SelectedRuns> {
        self.change_runs("/runs:cancel", selection).await
    }

    /// Retries one page of the selected runs, except those that were already retried or purged. Repeat it with the page's
    /// token until there is none.
    pub async fn retry_runs(&self, selection: &RunSelection) -> Result<SelectedRuns> {
        self.change_runs("/runs:retry", selection).await
    }

    /// Moves one page of the selected live runs to the queue that their task has now. Repeat it with the page's token
    /// until there is none.
    pub async fn move_runs(&self, selection: &RunSelection) -> Result<SelectedRuns> {
        self.change_runs("/runs:move", selection).await
    }

    async fn change_runs(&self, path: &str, selection: &RunSelection) -> Result<SelectedRuns> {
        // A second call would not report the runs that the first has changed.
        let idempotency = if selection.dry_run { Idempotency::ReadOnly } else { Idempotency::NonIdempotent };
        let call = Call::new(Method::POST, self.namespace_path().literal(path).finish(), idempotency);
        self.send(call.json(selection)?).await?.json()
    }
}
