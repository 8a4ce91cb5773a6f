//! The receiver of the recovery workload: a worker that fails before and after its effects, loses answers, and drops repeats by id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use campanile_model::api::{
    BeatRequest, BeatRun, ClaimRequest, ClaimedRun, CompleteRun, FailureKind, RetryAsked, RunReport, WorkResult,
};
use campanile_model::{Json, Millis, OccurrenceId, Rule, RunId};
use rand::RngExt;
use rand::rngs::SmallRng;
use serde::Deserialize;
use tokio::time::sleep;

use crate::history::{Event, OrderEvent};
use crate::workload::generate::QUEUE;
use crate::workload::nodes::{Nodes, RETRY_DELAY};
use crate::workload::recorder::Recorder;

const NAME: &str = "receiver";
/// The share of attempts that fail.
const FAILURES: f64 = 0.25;
/// The share of runs that have their effect, and of which every attempt times out or fails.
const LOST_ANSWERS: f64 = 0.06;

/// The output of each piece of work that was done.
pub type Books = Arc<Mutex<BTreeMap<OccurrenceId, Json>>>;

#[derive(Deserialize)]
struct Work {
    order: u64,
    pieces: Vec<String>,
}

pub struct Receiver {
    pub rng: SmallRng,
    pub recorder: Recorder,
    pub books: Books,
    pub unanswered: BTreeSet<RunId>,
}

impl Receiver {
    pub async fn run(mut self, mut nodes: Nodes) {
        let (wait, lease) = (Millis::from_secs(2), Millis::from_secs(3));
        let claim = &ClaimRequest { max: 8, wait, lease, ..ClaimRequest::new(NAME, vec![QUEUE.to_owned()]) };
        let mut may_fail_late = false;
        loop {
            let Ok(claimed) = nodes.call_once(|client| async move { client.claim(claim).await }).await else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            if claimed.runs.is_empty() {
                continue;
            }
            // Below that level, an error counts as proof that nothing happened.
            may_fail_late = may_fail_late || nodes.has(Rule::TypedFailures).await.unwrap_or(false);
            // Work begins only once the cluster knows that it may have.
            let beat = |run: &ClaimedRun| BeatRun { run: run.run, token: run.token, progress: None, checkpoint: None };
            let beat = &BeatRequest { worker: NAME.to_owned(), runs: claimed.runs.iter().map(beat).collect() };
            let Ok(held) = nodes.call_once(|client| async move { client.heartbeat(beat).await }).await else {
                continue;
            };
            let held = claimed.runs.iter().zip(held.runs).filter(|(_, held)| held.code.is_none());
            let reports = &held.filter_map(|(run, _)| self.work(run, may_fail_late)).collect::<Vec<_>>();
            if reports.is_empty() {
                continue;
            }
            sleep(Duration::from_millis(self.rng.random_range(0..100))).await;
            let answer = nodes.call_with_retry(|client| async move { client.report(NAME, reports).await }).await;
            for (report, result) in reports.iter().zip(answer.into_iter().flat_map(|answer| answer.runs)) {
                if report.result == WorkResult::Succeed && result.code.is_none() {
                    self.recorder.record(Event::Order(OrderEvent::Confirmed { run: report.run }));
                }
            }
        }
    }

    fn work(&mut self, claimed: &ClaimedRun, may_fail_late: bool) -> Option<RunReport> {
        let Work { order, pieces } = serde_json::from_str(claimed.payload.as_ref()?.as_str()).ok()?;
        let (run, token, is_undo) =
            (claimed.run, claimed.token, claimed.workflow.as_ref().is_some_and(|step| step.undo));
        let mut books = self.books.lock().unwrap_or_else(PoisonError::into_inner);
        if !books.contains_key(&claimed.occurrence) && !self.rng.random_bool(FAILURES) {
            let status = if self.rng.random_bool(0.5) { "ready" } else { "busy" };
            books.insert(claimed.occurrence, Json::from_value(&pieces.first().map_or(status, String::as_str).into()));
            self.unanswered.extend(self.rng.random_bool(LOST_ANSWERS).then_some(run));
            self.recorder.record(Event::Order(OrderEvent::Applied { order, pieces, is_undo, run }));
        }
        let is_unanswered = self.unanswered.contains(&run);
        let output = books.get(&claimed.occurrence).filter(|_| !is_unanswered).cloned();
        let result = if output.is_some() { WorkResult::Succeed } else { WorkResult::Fail };
        let mut report = RunReport::from(CompleteRun { run, token, result, output, error: None, retry: None });
        match (is_unanswered, self.rng.random_range(0..4)) {
            // The error of a job that a function calls says that it was not done.
            (true, 0 | 1) if may_fail_late && claimed.workflow.is_some() => report.failure = Some(FailureKind::Error),
            (true, 2) if may_fail_late => report.failure = Some(FailureKind::Unknown),
            (true, _) => report.retry = Some(RetryAsked::TimedOut),
            (false, 1..) if result == WorkResult::Fail => report.failure = Some(FailureKind::Refused),
            (false, _) => {}
        }
        Some(report)
    }
}
