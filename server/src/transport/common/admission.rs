//! Admission control for batches and other large request bodies, so that submissions never delay due fires.
//!
//! A node takes a few batches at a time and rejects further ones without parsing them. It parses one batch at a time,
//! off the async worker threads. No namespace or caller may use the whole budget, and a namespace whose batches already
//! wait long for the log gets no more in.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use axum::body::{Body, HttpBody};
use campanile_model::{Code, limits};
use campanile_seam::{self as seam, clock};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::extract::discard;
use crate::service::ServiceError;

/// Sizes are counted in KiB, so that they fit in a semaphore's permits.
const UNIT: u64 = 1024;

/// While a batch has waited this long for the log, its namespace's next ones are rejected. They would wait even longer, only
/// to be rejected then.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// Limits the number and total size of the batches that a node processes at once.
pub struct BatchLimiter {
    batches: Semaphore,
    units: Semaphore,
    parsing: Semaphore,
    by_namespace: Mutex<BTreeMap<String, Usage>>,
}

/// What the batches of one namespace hold.
#[derive(Default)]
struct Usage {
    batches: usize,
    units: u32,
    /// When each of the batches that wait for the log was parsed, oldest first.
    parsed_at: Vec<Instant>,
}

impl Usage {
    fn is_behind(&self, now: Instant) -> bool {
        self.parsed_at.first().is_some_and(|at| now >= *at + MAX_WAIT)
    }
}

/// The capacity reserved for one batch. Dropping it releases the capacity.
pub struct BatchPermit<'a> {
    _batch: SemaphorePermit<'a>,
    _units: SemaphorePermit<'a>,
    limiter: &'a BatchLimiter,
    namespace: &'a str,
    units: u32,
    parsed_at: Option<Instant>,
}

impl BatchPermit<'_> {
    /// Like [`BatchLimiter::compute_on`], for parsing the batch. Rejects it if its namespace has fallen behind by its turn.
    pub async fn parse<T: Send + 'static>(
        &mut self,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        if bytes as u64 <= SMALL_BODY_BYTES {
            return Ok(work());
        }
        let _turn = self.limiter.parsing.acquire().await;
        if self.limiter.usage().get(self.namespace).is_some_and(|usage| usage.is_behind(clock::instant())) {
            return Err(overloaded());
        }
        let parsed = run_blocking(work).await?;
        self.mark_parsed(clock::instant());
        Ok(parsed)
    }

    fn mark_parsed(&mut self, now: Instant) {
        self.parsed_at = Some(now);
        self.limiter.usage().entry(self.namespace.to_owned()).or_default().parsed_at.push(now);
    }
}

impl Drop for BatchPermit<'_> {
    fn drop(&mut self) {
        let mut all = self.limiter.usage();
        match all.get_mut(self.namespace) {
            Some(usage) if usage.batches > 1 => {
                usage.batches -= 1;
                usage.units -= self.units;
                if let Some(position) = usage.parsed_at.iter().position(|at| Some(*at) == self.parsed_at) {
                    usage.parsed_at.remove(position);
                }
            }
            _ => drop(all.remove(self.namespace)),
        }
    }
}

impl Default for BatchLimiter {
    fn default() -> Self {
        Self {
            batches: Semaphore::new(limits::BATCHES),
            units: Semaphore::new(units(limits::BATCHES_BYTES as u64) as usize),
            parsing: Semaphore::new(1),
            by_namespace: Mutex::default(),
        }
    }
}

fn units(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(UNIT)).unwrap_or(u32::MAX)
}

impl BatchLimiter {
    fn usage(&self) -> MutexGuard<'_, BTreeMap<String, Usage>> {
        self.by_namespace.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reserves capacity for a batch in `namespace`, or returns `None` if there is not enough. A body of unknown size
    /// counts as the maximum size.
    pub fn admit<'a>(&'a self, namespace: &'a str, body: &Body) -> Option<BatchPermit<'a>> {
        let max_bytes = limits::BATCH_BODY_BYTES as u64;
        let needed = units(body.size_hint().upper().unwrap_or(max_bytes).min(max_bytes));
        let mut all = self.usage();
        let unused = Usage::default();
        let usage = all.get(namespace).unwrap_or(&unused);
        let namespace_limit =
            units(limits::BATCHES_BYTES as u64) as usize * limits::BATCHES_PER_NAMESPACE / limits::BATCHES;
        let is_full =
            usage.batches >= limits::BATCHES_PER_NAMESPACE || (usage.units + needed) as usize > namespace_limit;
        if is_full || (needed > units(SMALL_BODY_BYTES) && usage.is_behind(clock::instant())) {
            return None;
        }
        let batch = self.batches.try_acquire().ok()?;
        let units = self.units.try_acquire_many(needed).ok()?;
        let usage = all.entry(namespace.to_owned()).or_default();
        usage.batches += 1;
        usage.units += needed;
        Some(BatchPermit { _batch: batch, _units: units, limiter: self, namespace, units: needed, parsed_at: None })
    }

    /// Like [`Self::compute`], for work on about `bytes` of a batch. If they are few, it runs at once: it takes less
    /// than the change of threads, and must not wait for a large batch.
    pub async fn compute_on<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        if bytes as u64 <= SMALL_BODY_BYTES { Ok(work()) } else { self.compute(work).await }
    }

    /// Runs CPU-heavy work for a batch on a blocking thread, one job at a time.
    pub async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        let _permit = self.parsing.acquire().await;
        run_blocking(work).await
    }
}

async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, ServiceError> {
    let result = seam::run_blocking(work).await;
    result.map_err(|error| ServiceError::new(Code::Internal, format!("cannot process the batch: {error}")))
}

/// Bodies up to this size are not counted, so clients that slowly send large bodies cannot block small writes.
const SMALL_BODY_BYTES: u64 = 16 << 10;

/// The memory budget for the bodies of non-batch requests, counted per caller. Clones share the budget.
#[derive(Clone, Default)]
pub struct BodyBudget(Arc<Mutex<BTreeMap<String, u32>>>);

/// The budget reserved for one body. Dropping it releases the budget.
pub struct BodyPermit {
    budget: BodyBudget,
    caller: String,
    units: u32,
}

impl BodyBudget {
    fn usage(&self) -> MutexGuard<'_, BTreeMap<String, u32>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reserves budget for a caller's body, or returns `None` if the body is too small to count. A body of unknown size
    /// counts as [`limits::BODY_BYTES`]. One caller may hold at most three quarters of the budget.
    pub fn admit(&self, caller: &str, body: &Body) -> Result<Option<BodyPermit>, ServiceError> {
        self.reserve(caller, body.size_hint().upper().unwrap_or(limits::BODY_BYTES as u64))
    }

    /// Like [`Self::admit`], for a body of a known size.
    pub fn reserve(&self, caller: &str, bytes: u64) -> Result<Option<BodyPermit>, ServiceError> {
        let bytes = bytes.min(limits::WORKFLOW_BYTES as u64);
        if bytes <= SMALL_BODY_BYTES {
            return Ok(None);
        }
        let capacity = units(limits::BODIES_BYTES as u64);
        let units = units(bytes);
        let mut usage = self.usage();
        let caller_units = usage.get(caller).copied().unwrap_or_default() + units;
        if usage.values().sum::<u32>() + units > capacity || caller_units > capacity / 4 * 3 {
            return Err(ServiceError::new(
                Code::Overloaded,
                "this node is receiving too many large request bodies; retry later",
            ));
        }
        usage.insert(caller.to_owned(), caller_units);
        Ok(Some(BodyPermit { budget: self.clone(), caller: caller.to_owned(), units }))
    }
}

impl Drop for BodyPermit {
    fn drop(&mut self) {
        let mut usage = self.budget.usage();
        match usage.get_mut(&self.caller) {
            Some(units) if *units > self.units => *units -= self.units,
            _ => drop(usage.remove(&self.caller)),
        }
    }
}

/// Discards the body of a batch that was not admitted, and returns the `overloaded` error.
pub async fn reject(mut body: Body) -> ServiceError {
    discard(&mut body, limits::BATCH_BODY_BYTES, limits::REQUEST_READ.to_std()).await;
    overloaded()
}

fn overloaded() -> ServiceError {
    let total = limits::BATCHES;
    let per_namespace = limits::BATCHES_PER_NAMESPACE;
    let message = format!(
        "this node is at its limit of concurrent batches ({total} in total, {per_namespace} per namespace, and fewer \
         while they wait for over a second); retry later"
    );
    ServiceError::new(Code::Overloaded, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_bodies_use_the_budget_and_small_ones_do_not() {
        let budget = BodyBudget::default();
        let unknown = || Body::from_stream(futures::stream::empty::<Result<bytes::Bytes, std::io::Error>>());
        let fill = |caller: &str| std::iter::from_fn(|| budget.admit(caller, &unknown()).ok()).collect::<Vec<_>>();
        let capacity = limits::BODIES_BYTES / limits::BODY_BYTES;
        let first = fill("a");
        let second = fill("b");
        assert_eq!([first.len(), second.len()], [capacity / 4 * 3, capacity / 4], "no caller gets the whole budget");
        assert!(budget.admit("c", &Body::from("{}")).unwrap().is_none());
        drop(second);
        assert!(budget.admit("a", &unknown()).is_err());
        assert!(budget.admit("c", &unknown()).unwrap().is_some());
        drop(first);
        assert!(budget.usage().is_empty());
    }

    #[tokio::test]
    async fn a_namespace_whose_batch_waits_long_gets_no_large_batch_in() {
        const BYTES: usize = SMALL_BODY_BYTES as usize + 1;
        let limiter = BatchLimiter::default();
        let large = Body::from(vec![0; BYTES]);
        let [mut slow, mut unparsed, mut later] = [(); 3].map(|()| limiter.admit("a", &large).unwrap());
        slow.mark_parsed(clock::instant() - MAX_WAIT);
        assert!(limiter.admit("a", &large).is_none());
        assert!(limiter.admit("a", &Body::from("{}")).is_some() && limiter.admit("b", &large).is_some());
        assert_eq!(
            unparsed.parse(BYTES, || panic!("it is parsed")).await.err().map(|error| error.0.code),
            Some(Code::Overloaded)
        );
        drop(slow);
        assert!(later.parse(BYTES, || ()).await.is_ok());
    }

    #[test]
    fn batches_are_limited_by_count_and_size() {
        let limiter = BatchLimiter::default();
        let small = Body::from("{}");
        let permits: Vec<BatchPermit<'_>> =
            (0..limits::BATCHES_PER_NAMESPACE).map(|_| limiter.admit("a", &small).unwrap()).collect();
        assert!(limiter.admit("a", &small).is_none(), "the namespace is at its limit");
        let others: Vec<BatchPermit<'_>> = std::iter::from_fn(|| limiter.admit("b", &small)).collect();
        assert_eq!(permits.len() + others.len(), limits::BATCHES);
        drop((permits, others));

        let unknown = || Body::from_stream(futures::stream::empty::<Result<bytes::Bytes, std::io::Error>>());
        let largest = limits::BATCHES_BYTES / limits::BATCH_BODY_BYTES;
        let permits: Vec<BatchPermit<'_>> = std::iter::from_fn(|| limiter.admit("a", &unknown())).collect();
        let others: Vec<BatchPermit<'_>> = std::iter::from_fn(|| limiter.admit("b", &unknown())).collect();
        assert_eq!((permits.len(), permits.len() + others.len()), (largest * 3 / 4, largest));
        assert!(limiter.admit("c", &small).is_none(), "the total size is at its limit");
        drop((permits, others));
        assert!(limiter.admit("a", &small).is_some() && limiter.usage().is_empty());
    }
}
