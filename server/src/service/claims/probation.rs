//! Puts workers on probation that claim runs and never acknowledge them.
//!
//! Such runs are stuck until they return to their queue. A worker that did not acknowledge its last claim therefore
//! gets one run at a time, after other workers, until it acknowledges one. A heartbeat, a completion and a release all
//! count.
//!
//! Each node tracks only the claims that it served. Probation never holds back a run or rejects a claim.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::{Run, RunId, Token, WorkerName};
use campanile_store::{StoreError, View};
use lru::LruCache;

/// Maximum workers tracked.
const MAX_WORKERS: usize = 10_000;
/// No unacknowledged run returns to its queue sooner, so there is nothing to look up before then.
const MIN_REQUEUE_DELAY: Duration = Duration::from_secs(1);

/// Keyed by namespace and worker name.
type Records = LruCache<(String, String), Record>;

pub struct Probation(Mutex<Records>);

impl Default for Probation {
    fn default() -> Self {
        // Unbounded so that it allocates on demand. `record_claim` enforces the limit.
        Self(Mutex::new(LruCache::unbounded()))
    }
}

#[derive(Clone, Copy, Default)]
struct Record {
    /// The run awaiting acknowledgement, with its fencing token and the time of the claim.
    unacknowledged: Option<(RunId, Token, Instant)>,
    /// The worker did not acknowledge the previous run.
    is_on_probation: bool,
}

impl Probation {
    fn records(&self) -> MutexGuard<'_, Records> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the worker is on probation, after checking whether it has acknowledged its last claim.
    pub fn applies_to(&self, worker: &WorkerName, view: &View, now: Instant) -> Result<bool, StoreError> {
        let key = (worker.namespace.clone(), worker.name.clone());
        let Some(mut record) = self.records().get(&key).copied() else { return Ok(false) };
        if let Some((run, token, at)) = record.unacknowledged
            && (record.is_on_probation || now.saturating_duration_since(at) >= MIN_REQUEUE_DELAY)
            && let Some(acknowledged) = is_acknowledged(view.run(run)?.as_ref(), token)
        {
            record = Record { unacknowledged: None, is_on_probation: !acknowledged };
            self.records().put(key, record);
        }
        Ok(record.is_on_probation)
    }

    /// Records a run that the worker must acknowledge, unless an earlier one is still outstanding.
    pub fn record_claim(&self, worker: &WorkerName, run: RunId, token: Token, now: Instant) {
        let key = (worker.namespace.clone(), worker.name.clone());
        let mut records = self.records();
        let record = records.get(&key).copied().unwrap_or_default();
        records.put(key, Record { unacknowledged: record.unacknowledged.or(Some((run, token, now))), ..record });
        if records.len() > MAX_WORKERS {
            records.pop_lru();
        }
    }

    /// Ends probation for a worker that releases runs. A release is an acknowledgement, but leaves no trace in the run.
    pub fn record_release(&self, worker: &WorkerName) {
        self.records().pop(&(worker.namespace.clone(), worker.name.clone()));
    }
}

/// Returns whether the attempt with this token was acknowledged, or `None` if that is still open. An attempt that was
/// requeued leaves no trace in the run.
fn is_acknowledged(run: Option<&Run>, token: Token) -> Option<bool> {
    let Some(run) = run else { return Some(true) };
    if run.token == token {
        return run.lease().is_none_or(|lease| lease.confirmed).then_some(true);
    }
    Some(run.attempts.iter().any(|attempt| attempt.token == token))
}
