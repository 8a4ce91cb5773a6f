//! Lets identical requests share a long scan, so that many open consoles cost as much as one.
//!
//! A request takes only the result of a scan that began after it came. The result is therefore as fresh as its own.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// The scans that requests are waiting for, by query.
pub struct SharedScans<Q, T>(Mutex<BTreeMap<Q, Weak<Turns<T>>>>);

/// The requests with one query.
struct Turns<T> {
    /// How many scans have begun.
    begun: AtomicU64,
    /// The number and the result of the last scan that succeeded. It is locked during a scan.
    last: tokio::sync::Mutex<Option<(u64, T)>>,
}

impl<Q, T> Default for SharedScans<Q, T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<Q: Ord, T: Clone> SharedScans<Q, T> {
    /// Returns the result of `scan`, or of the same query's scan by another request.
    pub async fn run<E>(&self, query: Q, scan: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let turns = self.join(query);
        let too_old = turns.begun.load(Ordering::SeqCst);
        let mut last = turns.last.lock().await;
        if let Some((_, result)) = last.as_ref().filter(|(number, _)| *number > too_old) {
            return Ok(result.clone());
        }
        let number = turns.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let result = scan.await?;
        *last = Some((number, result.clone()));
        Ok(result)
    }

    fn join(&self, query: Q) -> Arc<Turns<T>> {
        let mut queries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        queries.retain(|_, turns| turns.strong_count() > 0);
        queries.get(&query).and_then(Weak::upgrade).unwrap_or_else(|| {
            let turns = Arc::new(Turns { begun: AtomicU64::new(0), last: tokio::sync::Mutex::new(None) });
            queries.insert(query, Arc::downgrade(&turns));
            turns
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::{BoxFuture, join_all, ready};
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn requests_that_came_during_a_scan_share_the_next_that_succeeds() {
        let scans = SharedScans::default();
        let (finish, finished) = oneshot::channel();
        let mut requests: Vec<BoxFuture<Result<u8, ()>>> = vec![scans.run("a", finished.map(Result::unwrap)).boxed()];
        for (query, result) in [("a", Err(())), ("a", Ok(2)), ("a", Ok(3)), ("b", Ok(4))] {
            requests.push(scans.run(query, ready(result)).boxed());
        }
        let mut all = join_all(requests);
        assert!((&mut all).now_or_never().is_none());
        finish.send(Ok(1)).unwrap();
        assert_eq!(all.await, [Ok(1), Err(()), Ok(2), Ok(2), Ok(4)]);
        assert_eq!(scans.run("a", ready(Ok::<_, ()>(5))).await, Ok(5));
    }
}
