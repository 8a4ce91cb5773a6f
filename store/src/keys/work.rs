//! Keys of what lies beside the names for workers: runs in queues and in lines, claims, dead letters.

use campanile_model::{FairnessBucket, Partition, RunId};

use super::{Subspace, run_key, subspace_key};

/// One of the claims that a worker's row names.
pub fn claim_key(worker_key: &[u8], number: u8) -> Vec<u8> {
    let mut key = with_subspace(worker_key, Subspace::Claim, 2);
    key.extend_from_slice(&[0, number]);
    key
}

/// A run of the queue of this key that has failed for good.
pub fn dead_letter_key(queue_key: &[u8], id: RunId) -> Vec<u8> {
    let mut key = dead_letter_prefix(queue_key);
    key.extend_from_slice(&run_key(id));
    key
}

/// What the keys of all of a queue's dead letters begin with.
pub fn dead_letter_prefix(queue_key: &[u8]) -> Vec<u8> {
    let mut key = with_subspace(queue_key, Subspace::DeadLetter, 9);
    key.push(0);
    key
}

pub fn parse_dead_letter_key(key: &[u8]) -> Option<RunId> {
    key.last_chunk::<8>().map(|id| RunId(u64::from_be_bytes(*id)))
}

/// The line of those who wait for their times under a `rate_limit` key. None of `concurrency` has the same: no key has
/// such a character.
pub fn rate_wait_queue_key(partition: Partition, namespace: &str, key: &str) -> Vec<u8> {
    subspace_key(partition, Subspace::WaitQueue, namespace, &format!("\u{1}{key}"))
}

/// The line of those who have both of these keys, of `concurrency` and of `rate_limit`.
pub fn combined_wait_queue_key(
    partition: Partition,
    namespace: &str,
    concurrency_key: &str,
    rate_key: &str,
) -> Vec<u8> {
    subspace_key(partition, Subspace::WaitQueue, namespace, &format!("\u{2}{concurrency_key}\u{1}{rate_key}"))
}

/// What the key of a run in a line ends with: its priority and its id.
pub const WAIT_ENTRY_SUFFIX_BYTES: usize = 9;

/// A run in the line of this key, by its priority: the highest is the least.
pub fn wait_entry_key(queue_key: &[u8], (priority, id): (i8, RunId)) -> Vec<u8> {
    let mut key = wait_entry_prefix(queue_key);
    key.push((127 - i16::from(priority)) as u8);
    key.extend_from_slice(&run_key(id));
    key
}

/// What the keys of all runs in a line begin with.
pub fn wait_entry_prefix(queue_key: &[u8]) -> Vec<u8> {
    let mut key = with_subspace(queue_key, Subspace::WaitQueueEntry, 10);
    key.push(0);
    key
}

/// Priority and id of a run in a line.
pub fn parse_wait_entry_key(key: &[u8]) -> Option<(i8, RunId)> {
    let (rest, id) = key.split_last_chunk::<8>()?;
    let priority = (127 - i16::from(*rest.last()?)) as i8;
    Some((priority, RunId(u64::from_be_bytes(*id))))
}

/// The same key as if it were of another kind, with room for more.
fn with_subspace(key: &[u8], kind: Subspace, extra: usize) -> Vec<u8> {
    let mut copy = Vec::with_capacity(key.len() + extra);
    copy.extend_from_slice(key);
    copy[1] = kind as u8;
    copy
}

/// A place in a queue. Ordered as runs go, waiting time aside: the highest priority first, by share, the oldest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueuePosition {
    pub rank: Rank,
    pub run: RunId,
}

/// Runs of one queue that differ only in how long they have waited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    priority: std::cmp::Reverse<i8>,
    pub bucket: FairnessBucket,
    /// Which labels they want of a worker: the set's place in the queue's row, from 1; 0 for none.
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

/// A run in the queue of this key. No queue has a zero byte in its name, so the one behind it ends it.
pub fn queue_entry_key(queue_key: &[u8], position: QueuePosition) -> Vec<u8> {
    let mut key = queue_rank_prefix(queue_key, position.rank);
    key.extend_from_slice(&run_key(position.run));
    key
}

/// What the keys of all runs of a rank begin with.
pub fn queue_rank_prefix(queue_key: &[u8], rank: Rank) -> Vec<u8> {
    let mut key = with_subspace(queue_key, Subspace::QueueEntry, 14);
    // The highest is the least.
    let priority = (127 - i16::from(rank.priority())) as u8;
    key.extend_from_slice(&[u8::from(rank.labels > 0), priority]);
    key.extend_from_slice(&rank.bucket.0.to_be_bytes());
    if rank.labels > 0 {
        key.extend_from_slice(&rank.labels.to_be_bytes());
    }
    key
}

/// The queue's key and the place in it.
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
