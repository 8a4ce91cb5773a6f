//! The building blocks of keys.

use campanile_model::{Partition, Timestamp};

pub use crate::engine::is_empty_range;

/// The first byte of every key. A cluster has one partition, so it is zero.
pub(crate) const PARTITION: u8 = Partition::FIRST.0;

/// Prefixes a key that is not an id with the partition.
pub(super) fn with_partition(rest: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + rest.len());
    key.push(PARTITION);
    key.extend_from_slice(rest);
    key
}

/// Encodes an instant so that byte order is time order. The sign bit is flipped, so instants before 1970 come first.
pub fn encode_instant(at: Timestamp) -> [u8; 8] {
    ((at.as_millis() as u64) ^ (1 << 63)).to_be_bytes()
}

/// Returns the prefix of the keys for the instant `at` in `time` and `idem_expiry`.
pub fn instant_prefix(at: Timestamp) -> [u8; 9] {
    let mut key = [PARTITION; 9];
    key[1..].copy_from_slice(&encode_instant(at));
    key
}

pub(super) fn decode_instant(bytes: [u8; 8]) -> Timestamp {
    Timestamp::from_millis((u64::from_be_bytes(bytes) ^ (1 << 63)) as i64)
}

/// Returns the key of a task name in `names`, or of an idempotency key in `idem`. A zero byte ends the namespace, whose
/// name cannot contain one.
pub fn namespaced_key(namespace: &str, name: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(namespace.len() + 2 + name.len());
    key.push(PARTITION);
    key.extend_from_slice(namespace.as_bytes());
    key.push(0);
    key.extend_from_slice(name.as_bytes());
    key
}

/// Like [`namespaced_key`], in a family with several kinds of rows: the kind follows the partition.
pub(super) fn kind_key(kind: u8, namespace: &str, rest: &[u8]) -> Vec<u8> {
    [&[PARTITION, kind], namespace.as_bytes(), &[0], rest].concat()
}

/// Returns the namespace of a key from [`namespaced_key`]. Does not work for the key of an unnamed task.
pub fn parse_key_namespace(key: &[u8]) -> Option<&str> {
    let end = key.iter().skip(1).position(|byte| *byte == 0)?;
    std::str::from_utf8(&key[1..=end]).ok()
}

/// Returns the exclusive upper bound for a scan of `prefix`, or `None` if the scan is unbounded.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}
