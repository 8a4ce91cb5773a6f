//! Limits concurrent long scans, so that other work keeps a processor. Waiting scans are served round-robin by
//! namespace, so a namespace that requests many lists delays mainly itself.

use std::collections::{BTreeMap, VecDeque};
use std::iter;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use campanile_seam::{self as seam, sometimes};
use tokio::sync::oneshot;

/// Maximum concurrent scans.
const MAX_SCANS: usize = 4;
/// How long a scan waits for a permit.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(5);

/// A semaphore that is fair between namespaces. Clones share state.
#[derive(Clone, Default)]
pub struct ScanLimiter(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    active: usize,
    /// Waiting scans, by namespace.
    waiting: BTreeMap<String, VecDeque<oneshot::Sender<Permit>>>,
    /// The namespace that was served last.
    last: String,
}

/// Allows one scan. Dropping it passes it to the next waiter.
pub struct Permit(ScanLimiter);

impl ScanLimiter {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a permit to scan in `namespace`, which is empty for cluster-wide scans. Returns `None` on timeout.
    pub async fn acquire(&self, namespace: &str) -> Option<Permit> {
        let receiver = {
            let mut state = self.state();
            if state.active < MAX_SCANS {
                state.active += 1;
                return Some(Permit(self.clone()));
            }
            let (sender, receiver) = oneshot::channel();
            state.waiting.entry(namespace.to_owned()).or_default().push_back(sender);
            receiver
        };
        seam::timeout(ACQUIRE_TIMEOUT, receiver).await?.ok()
    }
}

impl State {
    /// Takes the oldest live waiter of the next namespace in round-robin order.
    fn next(&mut self) -> Option<oneshot::Sender<Permit>> {
        sometimes!(ListsTookTurns, self.waiting.len() > 1);
        loop {
            let after_last: (Bound<&str>, Bound<&str>) = (Bound::Excluded(&self.last), Bound::Unbounded);
            let next = self.waiting.range::<str, _>(after_last).next().or_else(|| self.waiting.first_key_value());
            self.last = next?.0.clone();
            let waiting = self.waiting.get_mut(&self.last)?;
            let next = iter::from_fn(|| waiting.pop_front()).find(|sender| !sender.is_closed());
            if waiting.is_empty() {
                self.waiting.remove(&self.last);
            }
            if next.is_some() {
                return next;
            }
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let next = {
            let mut state = self.0.state();
            let next = state.next();
            state.active -= usize::from(next.is_none());
            next
        };
        if let Some(next) = next {
            // If the waiter has just left, the permit is dropped here and passes on again.
            drop(next.send(Self(self.0.clone())));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn namespaces_take_turns_however_long_their_queues_are() {
        let limiter = ScanLimiter::default();
        let mut held = Vec::new();
        for _ in 0..MAX_SCANS {
            held.push(limiter.acquire("a").await.unwrap());
        }
        let mut waiting = ["a", "a", "a", "b"].map(|namespace| Box::pin(limiter.acquire(namespace)));
        assert!(waiting.iter_mut().all(|permit| permit.as_mut().now_or_never().is_none()));
        held.truncate(MAX_SCANS - 2);
        let permits = waiting.each_mut().map(|permit| permit.as_mut().now_or_never().flatten());
        assert_eq!(permits.each_ref().map(Option::is_some), [true, false, false, true]);

        let [_, gone, last, _] = waiting;
        drop(gone);
        drop(permits);
        assert!(last.await.is_some(), "a waiter that has left is skipped");
        drop(held);
        let state = limiter.state();
        assert_eq!((state.active, state.waiting.len()), (0, 0));
    }
}
