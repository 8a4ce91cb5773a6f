//! Who is connected to the peer port, and whether it has shown that it is a node.
//!
//! A node makes a valid call as soon as it is connected. Of those that have made none the oldest gives way when there are too many: a stranger who
//! opens many connections and says nothing keeps no node out.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use campanile_seam as seam;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// Connections at one time that have made a valid call, from all peers together; and as many that have made none. Where the
/// process may have few files open there are fewer: a database needs some, too.
const CONNECTIONS: RangeInclusive<usize> = 32..=256;
/// The part of those files that each of the two may take.
const FILE_LIMIT_DIVISOR: usize = 16;

/// All of them. Clones are the same.
#[derive(Clone)]
pub struct Connections {
    limit: usize,
    permits: Arc<Semaphore>,
    unverified: Arc<Mutex<Unverified>>,
}

/// Those that have made no valid call, the oldest first.
#[derive(Default)]
struct Unverified {
    next: u64,
    waiting: BTreeMap<u64, Arc<Notify>>,
}

/// A connection, until it is dropped.
pub struct Connection {
    connections: Connections,
    number: u64,
    evict: Arc<Notify>,
    /// Once it has made a valid call.
    permit: OnceLock<OwnedSemaphorePermit>,
}

impl Default for Connections {
    fn default() -> Self {
        let limit = (seam::max_open_files() / FILE_LIMIT_DIVISOR).clamp(*CONNECTIONS.start(), *CONNECTIONS.end());
        Self { limit, permits: Arc::new(Semaphore::new(limit)), unverified: Arc::default() }
    }
}

impl Connections {
    fn lock(&self) -> MutexGuard<'_, Unverified> {
        self.unverified.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes one in.
    pub fn admit(&self) -> Connection {
        let mut unverified = self.lock();
        if unverified.waiting.len() >= self.limit
            && let Some((_, oldest)) = unverified.waiting.pop_first()
        {
            oldest.notify_one();
        }
        unverified.next += 1;
        let (number, evict) = (unverified.next, Arc::new(Notify::new()));
        unverified.waiting.insert(number, evict.clone());
        Connection { connections: self.clone(), number, evict, permit: OnceLock::new() }
    }
}

impl Connection {
    /// It makes a valid call, and stays for as long as it likes; unless there are too many that do.
    pub fn try_verify(&self) -> bool {
        if self.is_verified() {
            return true;
        }
        let Ok(permit) = self.connections.permits.clone().try_acquire_owned() else { return false };
        self.connections.lock().waiting.remove(&self.number);
        // Another call of it may have found a place at the same time.
        let _ = self.permit.set(permit);
        true
    }

    pub fn is_verified(&self) -> bool {
        self.permit.get().is_some()
    }

    /// Waits until it has to give way.
    pub async fn evicted(&self) {
        self.evict.notified().await;
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.connections.lock().waiting.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn idle_connections_cannot_lock_nodes_out() {
        let connections = Connections::default();
        let node = connections.admit();
        assert!(!node.is_verified() && node.try_verify() && node.is_verified());
        let silent: Vec<Connection> = (0..=connections.limit).map(|_| connections.admit()).collect();
        let is_evicted = |connection: &Connection| connection.evicted().now_or_never().is_some();
        assert_eq!((is_evicted(&silent[0]), is_evicted(&silent[1]), is_evicted(&node)), (true, false, false));
        let others: Vec<Connection> =
            std::iter::from_fn(|| Some(connections.admit()).filter(Connection::try_verify)).collect();
        assert_eq!(others.len() + 1, connections.limit, "those that make calls are counted, too");
        drop((silent, others, node));
        assert!(connections.lock().waiting.is_empty());
        assert!(connections.admit().try_verify());
    }
}
