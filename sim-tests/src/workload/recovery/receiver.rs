//! The receiver of the recovery workload: a worker that fails at random, and drops repeated attempts of a run.

use std::collections::BTreeSet;
use std::time::Duration;

use campanile_model::api::{ClaimRequest, ClaimedRun, CompleteRun, RunReport, WorkResult};
use campanile_model::{Json, Millis, RunId};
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

#[derive(Deserialize)]
struct Work {
    order: u64,
    pieces: Vec<String>,
}

pub struct Receiver {
    pub rng: SmallRng,
    pub recorder: Recorder,
    pub applied: BTreeSet<RunId>,
}

impl Receiver {
    pub async fn run(mut self, mut nodes: Nodes) {
        let (wait, lease) = (Millis::from_secs(2), Millis::from_secs(3));
        let claim = &ClaimRequest { max: 8, wait, lease, ..ClaimRequest::new(NAME, vec![QUEUE.to_owned()]) };
        loop {
            let Ok(claimed) = nodes.call_once(|client| async move { client.claim(claim).await }).await else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            let reports = &claimed.runs.iter().filter_map(|run| self.work(run)).collect::<Vec<_>>();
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

    fn work(&mut self, claimed: &ClaimedRun) -> Option<RunReport> {
        let Work { order, pieces } = serde_json::from_str(claimed.payload.as_ref()?.as_str()).ok()?;
        let (run, token, is_undo) =
            (claimed.run, claimed.token, claimed.workflow.as_ref().is_some_and(|step| step.undo));
        let succeeds = self.applied.contains(&run) || !self.rng.random_bool(FAILURES);
        let status = if self.rng.random_bool(0.5) { "ready" } else { "busy" };
        let output = succeeds.then(|| Json::from_value(&pieces.first().map_or(status, String::as_str).into()));
        if succeeds && self.applied.insert(run) {
            self.recorder.record(Event::Order(OrderEvent::Applied { order, pieces, is_undo, run }));
        }
        let result = if succeeds { WorkResult::Succeed } else { WorkResult::Fail };
        Some(CompleteRun { run, token, result, output, error: None, retry: None }.into())
    }
}
