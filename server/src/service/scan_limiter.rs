//! Who reads long lists, where many want to: few at one time, so that the others' work has a processor left, and of those who wait each
//! namespace in its turn. Who asks for a thousand lists waits for his own.

use std::collections::{BTreeMap, VecDeque};
use std::iter;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use campanile_seam::{self as seam, sometimes};
use tokio::sync::oneshot;

/// At one time.
const MAX_SCANS: usize = 4;
/// How long somebody waits for his turn.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(5);

/// Clones are the same.
#[derive(Clone, Default)]
pub struct ScanLimiter(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    active: usize,
    /// By namespace.
    waiting: BTreeMap<String, VecDeque<oneshot::Sender<Permit>>>,
    /// The namespace that had the last turn.
    last: String,
}

/// Somebody's, until it is dropped.
pub struct Permit(ScanLimiter);

impl ScanLimiter {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A turn for somebody who reads in a namespace; without a name, what is the cluster's. None, if that takes too long.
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
    /// Who has waited longest in the namespace behind the last one, of those who have not gone.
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
            // If he has gone just now, it is dropped here, and somebody else's.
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
        assert!(last.await.is_some(), "who has gone is passed over");
        drop(held);
        let state = limiter.state();
        assert_eq!((state.active, state.waiting.len()), (0, 0));
    }
}
