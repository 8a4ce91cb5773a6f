//! A worker of the job workload. It does what each job's payload says, and at times loses a run. Half of its
//! reports travel in a claim.

use campanile_model::Millis;
use campanile_model::api::{ClaimRequest, ClaimedAttempt, CompleteRequest, RunReport, WorkResult};
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use super::MAX_ATTEMPTS;
use crate::history::{Event, Job, JobEvent};
use crate::workload::generate::QUEUE;
use crate::workload::nodes::{Nodes, RETRY_DELAY};
use crate::workload::recorder::Recorder;

pub struct Worker {
    /// It also names the worker's set of handlers.
    pub name: &'static str,
    /// A task for which the worker has no handler.
    pub unknown_task: Option<&'static str>,
    /// The worker cannot read the payloads of jobs whose number is a multiple of this.
    pub unreadable: u64,
    pub confirm: bool,
    pub rng: SmallRng,
    pub recorder: Recorder,
}

impl Worker {
    pub async fn run(mut self, mut nodes: Nodes) {
        let name = self.name;
        let wait = Millis::from_secs(2);
        let lease = Millis::from_secs(3);
        let handlers = Some(name.to_owned());
        let grace = self.unknown_task.map(|_| lease);
        let plain = ClaimRequest::new(name, vec![QUEUE.to_owned()]);
        let claim = &ClaimRequest { max: 8, wait, lease, handlers, grace, confirm: self.confirm, ..plain };
        let mut runs = Vec::new();
        loop {
            if runs.is_empty() {
                let Ok(claimed) = nodes.call_once(|client| async move { client.claim(claim).await }).await else {
                    sleep(RETRY_DELAY).await;
                    continue;
                };
                runs = claimed.runs;
            }
            let (jobs, reports): (Vec<u64>, Vec<_>) = runs.drain(..).filter_map(|run| self.work(&run)).unzip();
            if reports.is_empty() {
                continue;
            }
            let combined = &ClaimRequest { completions: reports, ..claim.clone() };
            let reports = &combined.completions;
            let mut answer = None;
            if self.rng.random_bool(0.5) {
                answer = nodes.call_once(|client| async move { client.claim(combined).await }).await.ok();
            }
            let results = if let Some(answer) = answer {
                runs = answer.runs;
                answer.completions
            } else {
                let request = &CompleteRequest { worker: name.to_string(), runs: reports.to_vec() };
                let answer = nodes.call_with_retry(|client| async move { client.complete(request).await }).await;
                answer.map(|answer| answer.runs).unwrap_or_default()
            };
            for ((job, report), result) in jobs.into_iter().zip(reports).zip(results) {
                if report.result == WorkResult::Succeed && result.code.is_none() {
                    self.recorder.record(Event::Job(JobEvent::Succeeded { job, run: report.run }));
                }
            }
        }
    }

    /// Returns the job's number and the report, unless the worker loses the run.
    fn work(&mut self, claimed: &ClaimedAttempt) -> Option<(u64, RunReport)> {
        let job: Job = serde_json::from_str(claimed.payload.as_ref()?.as_str()).ok()?;
        let run = claimed.run;
        let token = claimed.token;
        self.recorder.record(Event::Job(JobEvent::Claimed { job: job.clone(), run, token }));
        let is_unhandled = self.unknown_task == Some(claimed.task.as_str());
        // A run that all workers refuse before its last attempt would wait for minutes.
        let may_refuse = self.unknown_task.is_some() || claimed.attempt >= MAX_ATTEMPTS;
        let is_unreadable = may_refuse && !is_unhandled && job.number.is_multiple_of(self.unreadable);
        let result = if is_unhandled {
            WorkResult::Decline
        } else if self.rng.random_bool(0.02) {
            return None;
        } else if is_unreadable || claimed.attempt <= job.failures {
            WorkResult::Fail
        } else {
            self.recorder.record(Event::Job(JobEvent::Done { job: job.number }));
            WorkResult::Succeed
        };
        let mut report = RunReport::new(run, token, result);
        report.unhandled = is_unhandled;
        report.unreadable = is_unreadable;
        report.stack = (result == WorkResult::Fail).then(|| "in the handler".to_owned());
        report.output_tail = report.stack.as_ref().map(|_| "the last line\n".to_owned());
        Some((job.number, report))
    }
}
