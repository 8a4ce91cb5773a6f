//! The state of each concurrency or rate limit key, and the runs that it blocks. They are subspaces of `names`.
//!
//! | Key | Value |
//! |---|---|
//! | 6, namespace, 0, key | `WaitQueue` |
//! | 7, namespace, 0, key, 0, priority, `RunId` | empty |

use campanile_model::{RunId, WaitQueue};

use super::names::{NAMES, Subspace, subspace_key, with_subspace};
use super::rows::{get, put};
use super::runs::run_key;
use crate::engine::Read;
use crate::error::StoreResult;
use crate::overlay::Overlay;

/// Returns the key of the wait queue for a `rate_limit` key. It cannot collide with that of a `concurrency` key,
/// because limit keys contain no control characters.
pub fn rate_wait_queue_key(namespace: &str, key: &str) -> Vec<u8> {
    subspace_key(Subspace::WaitQueue, namespace, &format!("\u{1}{key}"))
}

/// Returns the key of the wait queue for a `breaker` key.
pub fn breaker_wait_queue_key(namespace: &str, key: &str) -> Vec<u8> {
    subspace_key(Subspace::WaitQueue, namespace, &format!("\u{5}{key}"))
}

/// Returns the key of the wait queue for runs that have both this `concurrency` key and this `rate_limit` key.
pub fn combined_wait_queue_key(namespace: &str, concurrency_key: &str, rate_key: &str) -> Vec<u8> {
    subspace_key(Subspace::WaitQueue, namespace, &format!("\u{2}{concurrency_key}\u{1}{rate_key}"))
}

/// Length of the priority and run id at the end of a wait queue entry's key.
pub const WAIT_ENTRY_SUFFIX_BYTES: usize = 9;

/// Returns the key of a run's entry in a wait queue. The highest priority sorts first.
pub fn wait_entry_key(queue_key: &[u8], position: (i8, RunId)) -> Vec<u8> {
    let (priority, id) = position;
    let mut key = wait_entry_prefix(queue_key);
    key.push((127 - i16::from(priority)) as u8);
    key.extend_from_slice(&run_key(id));
    key
}

/// Returns the key prefix of a wait queue's entries.
pub fn wait_entry_prefix(queue_key: &[u8]) -> Vec<u8> {
    let mut key = with_subspace(queue_key, Subspace::WaitQueueEntry, 10);
    key.push(0);
    key
}

/// Returns the priority and run id in a wait queue entry's key.
pub fn parse_wait_entry_key(key: &[u8]) -> Option<(i8, RunId)> {
    let (rest, id) = key.split_last_chunk::<8>()?;
    let priority = (127 - i16::from(*rest.last()?)) as i8;
    Some((priority, RunId(u64::from_be_bytes(*id))))
}

/// Reads the wait queue of a limit key. An empty wait queue has no row.
pub(crate) fn wait_queue(read: &dyn Read, key: &[u8]) -> StoreResult<WaitQueue> {
    Ok(get(read, NAMES, key)?.unwrap_or_default())
}

pub(crate) fn put_wait_queue(overlay: &mut Overlay, key: &[u8], queue: &WaitQueue) {
    if *queue == WaitQueue::default() {
        overlay.delete(NAMES, key.to_vec());
    } else {
        put(overlay, NAMES, key.to_vec(), queue);
    }
}
