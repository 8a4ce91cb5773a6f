//! Admission control for batches and other large request bodies, so that submissions never delay due fires.
//!
//! A node takes a few batches at a time and rejects further ones without parsing them. It parses one batch at a time,
//! off the async worker threads. No namespace or caller may use the whole budget.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::body::{Body, HttpBody};
use campanile_model::{Code, limits};
use campanile_seam::{self as seam};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::extract::discard;
use crate::service::ServiceError;

/// Sizes are counted in KiB, so that they fit in a semaphore's permits.
const UNIT: u64 = 1024;

/// Limits the number and total size of the batches that a node processes at once.
pub struct BatchLimiter {
    batches: Semaphore,
    units: Semaphore,
    parsing: Semaphore,
    /// The number of batches and size units that each namespace holds.
    by_namespace: Mutex<BTreeMap<String, (usize, u32)>>,
}

/// The capacity reserved for one batch. Dropping it releases the capacity.
pub struct BatchPermit<'a> {
    _batch: SemaphorePermit<'a>,
    _units: SemaphorePermit<'a>,
    /// The limiter, the namespace and the size units to release.
    reservation: (&'a BatchLimiter, &'a str, u32),
}

impl Drop for BatchPermit<'_> {
    fn drop(&mut self) {
        let (limiter, namespace, units) = self.reservation;
        let mut usage = limiter.usage();
        match usage.get_mut(namespace) {
            Some((batches, used)) if *batches > 1 => (*batches, *used) = (*batches - 1, *used - units),
            _ => drop(usage.remove(namespace)),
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
    fn usage(&self) -> MutexGuard<'_, BTreeMap<String, (usize, u32)>> {
        self.by_namespace.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reserves capacity for a batch in `namespace`, or returns `None` if there is not enough. A body of unknown size
    /// counts as the maximum size.
    pub fn admit<'a>(&'a self, namespace: &'a str, body: &Body) -> Option<BatchPermit<'a>> {
        let max_bytes = limits::BATCH_BODY_BYTES as u64;
        let needed = units(body.size_hint().upper().unwrap_or(max_bytes).min(max_bytes));
        let mut usage = self.usage();
        let (batches, used) = usage.get(namespace).copied().unwrap_or_default();
        let namespace_limit =
            units(limits::BATCHES_BYTES as u64) as usize * limits::BATCHES_PER_NAMESPACE / limits::BATCHES;
        if batches >= limits::BATCHES_PER_NAMESPACE || (used + needed) as usize > namespace_limit {
            return None;
        }
        let batch = self.batches.try_acquire().ok()?;
        let units = self.units.try_acquire_many(needed).ok()?;
        usage.insert(namespace.to_owned(), (batches + 1, used + needed));
        Some(BatchPermit { _batch: batch, _units: units, reservation: (self, namespace, needed) })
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
        let result = seam::run_blocking(work).await;
        result.map_err(|error| ServiceError::new(Code::Internal, format!("cannot process the batch: {error}")))
    }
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
        let (units, capacity) = (units(bytes), units(limits::BODIES_BYTES as u64));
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
    let (total, per_namespace) = (limits::BATCHES, limits::BATCHES_PER_NAMESPACE);
    let message = format!(
        "this node is at its limit of concurrent batches ({total} in total, {per_namespace} per namespace); \
         retry later"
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
        let (first, second) = (fill("a"), fill("b"));
        assert_eq!([first.len(), second.len()], [capacity / 4 * 3, capacity / 4], "no caller gets the whole budget");
        assert!(budget.admit("c", &Body::from("{}")).unwrap().is_none());
        drop(second);
        assert!(budget.admit("a", &unknown()).is_err());
        assert!(budget.admit("c", &unknown()).unwrap().is_some());
        drop(first);
        assert!(budget.usage().is_empty());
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
