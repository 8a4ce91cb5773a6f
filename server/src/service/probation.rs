//! Workers that take runs and are not heard of them again. Until those go back, nobody does them: so a worker that was
//! not heard of what it was given last gets a run at a time, after others, until it is. Who ends runs, or gives them
//! back, need not beat for them.
//!
//! Each node knows what it has given out itself. No run waits for this, and none is refused.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::{Run, RunId, Token, WorkerName};
use campanile_store::{StoreError, View};
use lru::LruCache;

/// Workers remembered.
const MAX_WORKERS: usize = 10_000;
/// No run goes back sooner: until then there is nothing to look up.
const MIN_REQUEUE_DELAY: Duration = Duration::from_secs(1);

/// By namespace and name.
type Records = LruCache<(String, String), Record>;

pub struct Probation(Mutex<Records>);

impl Default for Probation {
    fn default() -> Self {
        // It grows as it is filled.
        Self(Mutex::new(LruCache::unbounded()))
    }
}

#[derive(Clone, Copy, Default)]
struct Record {
    /// What it was given, and when, and has yet to be heard of.
    unacknowledged: Option<(RunId, Token, Instant)>,
    /// Of the one before it was not heard.
    is_on_probation: bool,
}

impl Probation {
    fn records(&self) -> MutexGuard<'_, Records> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the worker was not heard of what it was given last.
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

    /// The worker is to be heard of this run, unless there is an earlier one already.
    pub fn record_claim(&self, worker: &WorkerName, (run, token): (RunId, Token), now: Instant) {
        let key = (worker.namespace.clone(), worker.name.clone());
        let mut records = self.records();
        let record = records.get(&key).copied().unwrap_or_default();
        records.put(key, Record { unacknowledged: record.unacknowledged.or(Some((run, token, now))), ..record });
        if records.len() > MAX_WORKERS {
            records.pop_lru();
        }
    }

    /// The worker gives back what it has, of which there is no trace later: it was heard.
    pub fn record_release(&self, worker: &WorkerName) {
        self.records().pop(&(worker.namespace.clone(), worker.name.clone()));
    }
}

/// Whether a worker was heard of an attempt, if that is known yet. One that went back has left no trace.
fn is_acknowledged(run: Option<&Run>, token: Token) -> Option<bool> {
    let Some(run) = run else { return Some(true) };
    if run.token == token {
        return run.lease().is_none_or(|lease| lease.confirmed).then_some(true);
    }
    Some(run.attempts.iter().any(|attempt| attempt.token == token))
}
