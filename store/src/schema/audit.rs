//! The audit log, with an index and a count for each bucket of actors. They are subspaces of `names`.
//!
//! | Key | Value |
//! |---|---|
//! | 10, time, log position | `AuditRow` |
//! | 12, bucket, time, log position | empty |
//! | 13, bucket | number of rows |

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use campanile_model::codec::Versioned;
use campanile_model::{AuditRow, LogPosition, RunId, Timestamp};

use super::keys::{decode_instant, encode_instant};
use super::names::{NAMES, Subspace, scan_names, subspace_prefix};
use super::rows::{bad_key, decode, put};
use super::runs::run_key;
use crate::engine::Read;
use crate::error::StoreResult;
use crate::overlay::Overlay;

/// Returns the key of an audit row. The keys sort by time.
pub fn audit_key(at: Timestamp, position: LogPosition) -> Vec<u8> {
    [&subspace_prefix(Subspace::Audit)[..], &encode_instant(at), &run_key(RunId::at(position))].concat()
}

/// Returns the prefix of the audit rows written at the instant `at`.
pub fn audit_prefix(at: Timestamp) -> Vec<u8> {
    [&subspace_prefix(Subspace::Audit)[..], &encode_instant(at)].concat()
}

/// Returns the time in an audit row's key.
pub fn parse_audit_time(key: &[u8]) -> Option<Timestamp> {
    key.get(2..)?.first_chunk::<8>().map(|at| decode_instant(*at))
}

/// Returns an audit bucket's key: the key of its count in [`Subspace::AuditCount`], or the prefix of its entries in
/// [`Subspace::AuditIndex`].
pub fn audit_bucket_key(kind: Subspace, bucket: u64) -> Vec<u8> {
    [&subspace_prefix(kind)[..], &bucket.to_be_bytes()].concat()
}

/// Returns the bucket in a key of an audit count or of the audit index.
pub fn parse_audit_bucket(key: &[u8]) -> Option<u64> {
    key.get(2..)?.first_chunk::<8>().map(|bucket| u64::from_be_bytes(*bucket))
}

/// Returns the key of the index entry that lists an audit row under its bucket.
pub fn audit_index_key(bucket: u64, row_key: &[u8]) -> Vec<u8> {
    [&subspace_prefix(Subspace::AuditIndex)[..], &bucket.to_be_bytes(), &row_key[2..]].concat()
}

/// Returns the key of the audit row that an index entry points to.
pub fn audit_key_from_index(key: &[u8]) -> Option<Vec<u8>> {
    let suffix = key.get(10..)?;
    Some([&subspace_prefix(Subspace::Audit)[..], suffix].concat())
}

/// The number of audit rows in one bucket.
#[derive(Debug, Encode, Decode)]
pub(crate) struct AuditCount {
    rows: u64,
}

impl Versioned for AuditCount {
    const NAME: &'static str = "count of the audit";
}

/// Reads the number of audit rows in each bucket.
pub(crate) fn audit_counts(read: &dyn Read) -> StoreResult<BTreeMap<u64, u64>> {
    let rows = scan_names(read, &subspace_prefix(Subspace::AuditCount));
    rows.map(|row| {
        let (key, value) = row?;
        let bucket = parse_audit_bucket(&key).ok_or_else(|| bad_key(NAMES, &key))?;
        Ok((bucket, decode::<AuditCount>(&value)?.rows))
    })
    .collect()
}

pub(crate) fn put_audit(overlay: &mut Overlay, key: Vec<u8>, row: &AuditRow) {
    put(overlay, NAMES, key, row);
}

pub(crate) fn put_audit_count(overlay: &mut Overlay, bucket: u64, rows: u64) {
    let key = audit_bucket_key(Subspace::AuditCount, bucket);
    if rows == 0 {
        overlay.delete(NAMES, key);
    } else {
        put(overlay, NAMES, key, &AuditCount { rows });
    }
}
