//! Keys in `names` for queued runs, wait queues, claims and dead letters.

use campanile_model::{FairnessBucket, Partition, RunId};

use super::{Subspace, run_key, subspace_key};

/// Returns the key of one of a worker's stored claims.
pub fn claim_key(worker_key: &[u8], number: u8) -> Vec<u8> {
    let mut key = with_subspace(worker_key, Subspace::Claim, 2);
    key.extend_from_slice(&[0, number]);
    key
}

/// Returns the key of a dead letter in a queue.
pub fn dead_letter_key(queue_key: &[u8], id: RunId) -> Vec<u8> {
    let mut key = dead_letter_prefix(queue_key);
    key.extend_from_slice(&run_key(id));
    key
}

/// Returns the key prefix of a queue's dead letters.
pub fn dead_letter_prefix(queue_key: &[u8]) -> Vec<u8> {
    let mut key = with_subspace(queue_key, Subspace::DeadLetter, 9);
    key.push(0);
    key
}

pub fn parse_dead_letter_key(key: &[u8]) -> Option<RunId> {
    key.last_chunk::<8>().map(|id| RunId(u64::from_be_bytes(*id)))
}

/// Returns the key of the wait queue for a `rate_limit` key. It cannot collide with that of a `concurrency` key,
/// because limit keys contain no control characters.
pub fn rate_wait_queue_key(partition: Partition, namespace: &str, key: &str) -> Vec<u8> {
    subspace_key(partition, Subspace::WaitQueue, namespace, &format!("\u{1}{key}"))
}

/// Returns the key of the wait queue for runs that have both this `concurrency` key and this `rate_limit` key.
pub fn combined_wait_queue_key(
    partition: Partition,
    namespace: &str,
    concurrency_key: &str,
    rate_key: &str,
) -> Vec<u8> {
    subspace_key(partition, Subspace::WaitQueue, namespace, &format!("\u{2}{concurrency_key}\u{1}{rate_key}"))
}

/// Length of the priority and run id at the end of a wait queue entry's key.
pub const WAIT_ENTRY_SUFFIX_BYTES: usize = 9;

/// Returns the key of a run's entry in a wait queue. The highest priority sorts first.
pub fn wait_entry_key(queue_key: &[u8], (priority, id): (i8, RunId)) -> Vec<u8> {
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

/// Copies a key into another subspace, reserving capacity for `extra` more bytes.
fn with_subspace(key: &[u8], kind: Subspace, extra: usize) -> Vec<u8> {
    let mut copy = Vec::with_capacity(key.len() + extra);
    copy.extend_from_slice(key);
    copy[1] = kind as u8;
    copy
}

/// A run's position in a queue. Positions sort by priority (highest first), fairness bucket, label selector, and then
/// run id (oldest first). Priority aging is not part of this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueuePosition {
    pub rank: Rank,
    pub run: RunId,
}

/// A group of runs in one queue that differ only in how long they have waited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    priority: std::cmp::Reverse<i8>,
    pub bucket: FairnessBucket,
    /// The label selector that a worker must match: its 1-based index in the queue's row, or 0 for none.
    pub labels: u16,
}

impl Rank {
    pub fn new(priority: i8, bucket: FairnessBucket, labels: u16) -> Self {
        Self { priority: std::cmp::Reverse(priority), bucket, labels }
    }

    pub fn priority(self) -> i8 {
        self.priority.0
    }
}

/// Returns the key of a run's entry in a queue. A byte of 0 or 1 ends the queue's name, which cannot contain either.
pub fn queue_entry_key(queue_key: &[u8], position: QueuePosition) -> Vec<u8> {
    let mut key = queue_rank_prefix(queue_key, position.rank);
    key.extend_from_slice(&run_key(position.run));
    key
}

/// Returns the key prefix of a queue's entries of one rank.
pub fn queue_rank_prefix(queue_key: &[u8], rank: Rank) -> Vec<u8> {
    let mut key = with_subspace(queue_key, Subspace::QueueEntry, 14);
    // Inverted, so that the highest priority sorts first.
    let priority = (127 - i16::from(rank.priority())) as u8;
    key.extend_from_slice(&[u8::from(rank.labels > 0), priority]);
    key.extend_from_slice(&rank.bucket.0.to_be_bytes());
    if rank.labels > 0 {
        key.extend_from_slice(&rank.labels.to_be_bytes());
    }
    key
}

/// Splits a queue entry's key into the queue's key and the run's position.
pub fn parse_queue_entry_key(key: &[u8]) -> Option<(Vec<u8>, QueuePosition)> {
    let namespace_end = 2 + key.get(2..)?.iter().position(|byte| *byte == 0)?;
    let name_len = key[namespace_end + 1..].iter().position(|byte| *byte <= 1)?;
    let (queue_key, suffix) = key.split_at(namespace_end + 1 + name_len);
    let (rank_bytes, run) = suffix.split_last_chunk::<8>()?;
    let (priority, bucket, labels) = match *rank_bytes {
        [0, priority, a, b] => (priority, [a, b], [0, 0]),
        [1, priority, a, b, c, d] => (priority, [a, b], [c, d]),
        _ => return None,
    };
    let (bucket, labels) = (FairnessBucket(u16::from_be_bytes(bucket)), u16::from_be_bytes(labels));
    let rank = Rank::new((127 - i16::from(priority)) as i8, bucket, labels);
    let queue_key = queue_key.get(1).map(|_| with_subspace(queue_key, Subspace::Queue, 0))?;
    Some((queue_key, QueuePosition { rank, run: RunId(u64::from_be_bytes(*run)) }))
}
