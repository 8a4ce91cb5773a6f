//! Queues, the runs that wait in them for a worker, and their dead letters. They are subspaces of `names`.
//!
//! | Key | Value |
//! |---|---|
//! | 1, namespace, 0, queue | `Queue` |
//! | 2, namespace, 0, queue, [`Rank`], `RunId` | time of enqueueing |
//! | 5, namespace, 0, queue, 0, `RunId` | empty (a dead letter) |

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use campanile_model::codec::Versioned;
use campanile_model::{FairnessBucket, Queue, RunId, Timestamp};

use super::names::{NAMES, Subspace, scan_names, with_subspace};
use super::rows::{bad_key, decode, get, put};
use super::runs::run_key;
use crate::engine::{KeyValue, Read};
use crate::error::{StoreError, StoreResult};
use crate::overlay::Overlay;

/// A run's position in a queue. Positions sort by priority (highest first), fairness bucket, label selector, and then
/// [`campanile_model::Run::turn`] (oldest first). Priority aging is not part of this order.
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
    let bucket = FairnessBucket(u16::from_be_bytes(bucket));
    let labels = u16::from_be_bytes(labels);
    let rank = Rank::new((127 - i16::from(priority)) as i8, bucket, labels);
    let queue_key = queue_key.get(1).map(|_| with_subspace(queue_key, Subspace::Queue, 0))?;
    Some((queue_key, QueuePosition { rank, run: RunId(u64::from_be_bytes(*run)) }))
}

/// The value of a run's entry in a queue.
#[derive(Debug, Encode, Decode)]
pub(crate) struct QueueEntryRow {
    since: Timestamp,
}

impl Versioned for QueueEntryRow {
    const NAME: &'static str = "waiting run";
}

/// Reads all queues whose keys start with `prefix`, by key.
pub(crate) fn queues(read: &dyn Read, prefix: &[u8]) -> StoreResult<BTreeMap<Vec<u8>, Queue>> {
    let rows = scan_names(read, prefix);
    rows.map(|row| row.map_err(StoreError::from).and_then(|(key, row)| Ok((key, decode(&row)?)))).collect()
}

pub(crate) fn queue(read: &dyn Read, key: &[u8]) -> StoreResult<Option<Queue>> {
    get(read, NAMES, key)
}

/// Decodes a queue entry into the queue's key, the run's position, and the time since which it has waited.
pub(crate) fn decode_queue_entry((key, value): KeyValue) -> StoreResult<(Vec<u8>, QueuePosition, Timestamp)> {
    let (queue, position) = parse_queue_entry_key(&key).ok_or_else(|| bad_key(NAMES, &key))?;
    Ok((queue, position, decode::<QueueEntryRow>(&value)?.since))
}

pub(crate) fn put_queue(overlay: &mut Overlay, key: Vec<u8>, queue: &Queue) {
    put(overlay, NAMES, key, queue);
}

pub(crate) fn put_queue_entry(overlay: &mut Overlay, queue_key: &[u8], position: QueuePosition, since: Timestamp) {
    put(overlay, NAMES, queue_entry_key(queue_key, position), &QueueEntryRow { since });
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
