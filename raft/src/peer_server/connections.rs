//! Limits the connections to the peer port.
//!
//! A node makes a valid call as soon as it connects, which verifies the connection. When there are too many unverified
//! connections, the oldest is evicted. So a client that opens many idle connections cannot lock nodes out.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use campanile_seam as seam;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// The range of the limit on verified connections, from all peers together. The same limit applies separately to
/// unverified ones. It is lower if the process may open few files, because the databases need some too.
const CONNECTIONS: RangeInclusive<usize> = 32..=256;
/// Each of the two kinds may use the file limit divided by this.
const FILE_LIMIT_DIVISOR: usize = 16;

/// All connections to the peer port. Clones share the state.
#[derive(Clone)]
pub struct Connections {
    limit: usize,
    permits: Arc<Semaphore>,
    unverified: Arc<Mutex<Unverified>>,
}

/// The connections that have made no valid call, oldest first.
#[derive(Default)]
struct Unverified {
    next: u64,
    waiting: BTreeMap<u64, Arc<Notify>>,
}

/// Counts a connection until it is dropped.
pub struct Connection {
    connections: Connections,
    number: u64,
    evict: Arc<Notify>,
    /// Set once the connection has made a valid call.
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

    /// Registers a new connection, and evicts the oldest unverified one if there are too many.
    pub fn admit(&self) -> Connection {
        let mut unverified = self.lock();
        if unverified.waiting.len() >= self.limit
            && let Some((_, oldest)) = unverified.waiting.pop_first()
        {
            oldest.notify_one();
        }
        unverified.next += 1;
        let number = unverified.next;
        let evict = Arc::new(Notify::new());
        unverified.waiting.insert(number, evict.clone());
        Connection { connections: self.clone(), number, evict, permit: OnceLock::new() }
    }
}

impl Connection {
    /// Marks the connection as verified, which exempts it from eviction. Returns false if too many are verified
    /// already.
    pub fn try_verify(&self) -> bool {
        if self.is_verified() {
            return true;
        }
        let Ok(permit) = self.connections.permits.clone().try_acquire_owned() else { return false };
        self.connections.lock().waiting.remove(&self.number);
        // A concurrent call on this connection may have set a permit already.
        let _ = self.permit.set(permit);
        true
    }

    pub fn is_verified(&self) -> bool {
        self.permit.get().is_some()
    }

    /// Waits until the connection is evicted.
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
        assert_eq!(others.len() + 1, connections.limit, "verified connections are limited too");
        drop((silent, others, node));
        assert!(connections.lock().waiting.is_empty());
        assert!(connections.admit().try_verify());
    }
}
