//! The receiver of the recovery workload: a worker that fails before and after its effects, loses answers, and drops repeats by id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use campanile_model::api::{
    BeatRequest, BeatRun, ClaimRequest, ClaimedAttempt, CompleteRequest, FailureKind, RetryAsked, RunReport, WorkResult,
};
use campanile_model::{Json, Millis, OccurrenceId, RunId};
use rand::RngExt;
use rand::rngs::SmallRng;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::definitions::FALLBACK;
use crate::history::{Event, OrderEvent};
use crate::workload::generate::QUEUE;
use crate::workload::nodes::{Nodes, RETRY_DELAY};
use crate::workload::recorder::Recorder;

const NAME: &str = "receiver";
/// The share of attempts that fail.
const FAILURES: f64 = 0.25;
/// The share of runs that have their effect, and of which every attempt times out or fails. A deep seed has the second.
const LOST_ANSWERS: [f64; 2] = [0.06, 0.12];

/// What the receiver has done. An operator may look it up.
#[derive(Clone, Default)]
pub struct Books(Arc<Mutex<Entries>>);

#[derive(Default)]
pub struct Entries {
    pub outputs: BTreeMap<OccurrenceId, Json>,
    /// For each order: requests are dropped that were accepted up to that time, or are of runs up to that one.
    pub voided: BTreeMap<u64, (Instant, RunId)>,
    /// Each order's pieces that were ever done.
    pub made: BTreeSet<(u64, String)>,
    /// The ids that were in doubt at a forced retry, with the pieces that it may repeat. Their work counts as done before
    /// that retry, whenever it arrives.
    pub forced: BTreeMap<OccurrenceId, Vec<String>>,
}

impl Books {
    pub fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes sure that no request that is still on its way changes the books of an order, whose run has ended.
    pub fn close(&self, order: u64, run: RunId) -> MutexGuard<'_, Entries> {
        let mut entries = self.lock();
        entries.voided.insert(order, (Instant::now(), run));
        entries
    }
}

#[derive(Deserialize)]
struct Work {
    order: u64,
    pieces: Vec<String>,
    #[serde(default)]
    needs_approval: bool,
    /// The work is done at every request, like a text message.
    #[serde(default)]
    ignores_id: bool,
}

pub struct Receiver {
    is_deep: bool,
    rng: SmallRng,
    recorder: Recorder,
    books: Books,
    /// Once this is set, nothing fails.
    stop: Arc<AtomicBool>,
    unanswered: BTreeSet<RunId>,
    inputs: BTreeMap<OccurrenceId, Json>,
}

impl Receiver {
    pub fn new(is_deep: bool, rng: SmallRng, recorder: Recorder, books: Books, stop: Arc<AtomicBool>) -> Self {
        Self { is_deep, rng, recorder, books, stop, unanswered: BTreeSet::new(), inputs: BTreeMap::new() }
    }

    pub async fn run(mut self, mut nodes: Nodes) {
        let wait = Millis::from_secs(2);
        let lease = Millis::from_secs(3);
        let plain = ClaimRequest::new(NAME, vec![QUEUE.to_owned()]);
        let claim = &ClaimRequest { max: 8, wait, lease, confirm: self.is_deep, ..plain };
        loop {
            let Ok(claimed) = nodes.call_once(|client| async move { client.claim(claim).await }).await else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            if claimed.runs.is_empty() {
                continue;
            }
            // Work begins only once the cluster knows that it may have.
            let beat = |run: &ClaimedAttempt| BeatRun::new(run.run, run.token);
            let beat = &BeatRequest { worker: NAME.to_owned(), runs: claimed.runs.iter().map(beat).collect() };
            let accepted_at = Instant::now();
            let Ok(held) = nodes.call_once(|client| async move { client.heartbeat(beat).await }).await else {
                continue;
            };
            let held = claimed.runs.iter().zip(held.runs).filter(|(_, held)| held.code.is_none());
            let reports = &held.filter_map(|(run, _)| self.work(run, accepted_at)).collect::<Vec<_>>();
            if reports.is_empty() {
                continue;
            }
            sleep(Duration::from_millis(self.rng.random_range(0..100))).await;
            let request = &CompleteRequest { worker: NAME.to_owned(), runs: reports.to_vec() };
            let answer = nodes.call_with_retry(|client| async move { client.complete(request).await }).await;
            for (report, result) in reports.iter().zip(answer.into_iter().flat_map(|answer| answer.runs)) {
                if report.result == WorkResult::Succeed && result.code.is_none() {
                    self.recorder.record(Event::Order(OrderEvent::Confirmed { run: report.run }));
                }
            }
        }
    }

    fn work(&mut self, claimed: &ClaimedAttempt, accepted_at: Instant) -> Option<RunReport> {
        let id = claimed.occurrence;
        let run = claimed.run;
        let token = claimed.token;
        let input = claimed.payload.as_ref()?;
        let Work { order, mut pieces, needs_approval, ignores_id } = serde_json::from_str(input.as_str()).ok()?;
        if let Some(part) = claimed.part {
            pieces = vec![pieces.swap_remove(part.index as usize)];
        }
        if let Some(first) = self.inputs.insert(id, input.clone()).filter(|first| first != input) {
            let first = first.as_str().to_owned();
            let second = input.as_str().to_owned();
            self.recorder.record(Event::Order(OrderEvent::InputChanged { run, first, second }));
        }
        let is_undo = claimed.workflow.as_ref().is_some_and(|step| step.undo);
        // An ordinary error says that nothing was done, unless the step has an undo. A function or a fallback acts on it.
        let may_err = claimed.workflow.is_some() && !pieces.iter().any(|piece| piece == FALLBACK) && !ignores_id;
        let may_fail = !self.stop.load(Ordering::Relaxed);
        let mut books = self.books.lock();
        if books.voided.get(&order).is_some_and(|(at, _)| accepted_at <= *at) {
            return None;
        }
        let is_new = ignores_id || !books.outputs.contains_key(&id);
        if is_new && !(may_fail && self.rng.random_bool(FAILURES)) {
            let status = if may_fail && self.rng.random_bool(0.5) { "busy" } else { "ready" };
            books.outputs.insert(id, Json::from_value(&pieces.first().map_or(status, String::as_str).into()));
            books.made.extend(pieces.iter().map(|piece| (order, piece.clone())));
            if may_fail && self.rng.random_bool(LOST_ANSWERS[usize::from(self.is_deep)]) {
                self.unanswered.insert(run);
            }
            let forced = books.forced.remove(&id).filter(|_| !ignores_id);
            let excused = forced.map(|repeated| repeated.into_iter().filter(|piece| pieces.contains(piece)).collect());
            self.recorder.record(Event::Order(OrderEvent::Applied { order, pieces, is_undo, run, needs_approval }));
            if let Some(pieces) = excused {
                self.recorder.record(Event::Order(OrderEvent::Excused { order, pieces }));
            }
        }
        let is_unanswered = self.unanswered.contains(&run);
        let output = books.outputs.get(&id).filter(|_| !is_unanswered).cloned();
        let result = if output.is_some() { WorkResult::Succeed } else { WorkResult::Fail };
        let mut report = RunReport { output, ..RunReport::new(run, token, result) };
        match (is_unanswered, self.rng.random_range(0..4)) {
            (true, 0 | 1) if may_err => report.failure = Some(FailureKind::Error),
            (true, 2) => report.failure = Some(FailureKind::Unknown),
            (true, _) => report.retry = Some(RetryAsked::TimedOut),
            (false, 1..) if result == WorkResult::Fail => report.failure = Some(FailureKind::Refused),
            (false, _) => {}
        }
        Some(report)
    }
}
