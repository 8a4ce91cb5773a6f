//! The `ledger` family: what became of each occurrence of a task. A one-shot that fired needs no row.
//!
//! | Key | Value |
//! |---|---|
//! | `TaskId`, `scheduled_at`, origin | `LedgerRow` |

use std::ops::Bound;

use campanile_model::{LedgerRow, Origin, TaskId, Timestamp};

use super::keys::{decode_instant, encode_instant, prefix_end};
use super::rows::{bad_key, decode, get, get_many, put, scan_prefix};
use super::tasks::task_key;
use crate::engine::{Family, KeyValue, Read};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const LEDGER: Family = Family::new("ledger");

/// Identifies a ledger entry. It sorts like its encoded key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LedgerKey {
    pub task: TaskId,
    pub scheduled_at: Timestamp,
    pub origin: Origin,
}

/// Encodes an entry's key in `ledger`.
pub fn ledger_key(entry: LedgerKey) -> Vec<u8> {
    let mut key = ledger_prefix(entry.task, entry.scheduled_at);
    match entry.origin {
        Origin::Schedule => key.push(0),
        Origin::Manual(n) | Origin::Event(n) => {
            key.push(if entry.origin == Origin::Manual(n) { 1 } else { 2 });
            key.extend_from_slice(&n.to_be_bytes());
        }
    }
    key
}

/// Returns the prefix of the task's ledger entries at `at`. It sorts after all earlier entries and before all others.
pub fn ledger_prefix(id: TaskId, at: Timestamp) -> Vec<u8> {
    let mut key = Vec::with_capacity(21);
    key.extend_from_slice(&task_key(id));
    key.extend_from_slice(&encode_instant(at));
    key
}

pub fn parse_ledger_key(key: &[u8]) -> Option<LedgerKey> {
    let (id, rest) = key.split_first_chunk::<8>()?;
    let (at, rest) = rest.split_first_chunk::<8>()?;
    let origin = match rest {
        [0] => Origin::Schedule,
        [1, n @ ..] => Origin::Manual(u32::from_be_bytes(n.try_into().ok()?)),
        [2, n @ ..] => Origin::Event(u32::from_be_bytes(n.try_into().ok()?)),
        _ => return None,
    };
    Some(LedgerKey { task: TaskId(u64::from_be_bytes(*id)), scheduled_at: decode_instant(*at), origin })
}

pub(crate) fn ledger_row(read: &dyn Read, entry: LedgerKey) -> StoreResult<Option<LedgerRow>> {
    get(read, LEDGER, &ledger_key(entry))
}

/// Reads several entries, and returns them in the order of `entries`.
pub(crate) fn ledger_rows(read: &dyn Read, entries: &[LedgerKey]) -> StoreResult<Vec<Option<LedgerRow>>> {
    get_many(read, LEDGER, &entries.iter().map(|entry| ledger_key(*entry)).collect::<Vec<_>>())
}

pub(crate) fn decode_ledger_row((key, value): KeyValue) -> StoreResult<(LedgerKey, LedgerRow)> {
    let entry = parse_ledger_key(&key).ok_or_else(|| bad_key(LEDGER, &key))?;
    Ok((entry, decode(&value)?))
}

/// Reads at most `max` of a task's oldest ledger rows.
pub(crate) fn oldest_ledger_rows(
    read: &dyn Read,
    task: TaskId,
    max: usize,
) -> StoreResult<Vec<(LedgerKey, LedgerRow)>> {
    ledger_rows_after(read, task, None).take(max).collect()
}

/// Iterates over a task's ledger rows after the entry `after`, oldest first.
pub(crate) fn ledger_rows_after(
    read: &dyn Read,
    task: TaskId,
    after: Option<LedgerKey>,
) -> impl Iterator<Item = StoreResult<(LedgerKey, LedgerRow)>> {
    scan_prefix(read, LEDGER, &task_key(task), after.map(ledger_key).as_deref()).map(|row| decode_ledger_row(row?))
}

/// Iterates over a task's ledger rows, newest first.
pub(crate) fn newest_ledger_rows(
    read: &dyn Read,
    task: TaskId,
) -> impl Iterator<Item = StoreResult<(LedgerKey, LedgerRow)>> {
    ledger_rows_before(read, task, None)
}

/// Iterates over a task's ledger rows before the entry `before`, newest first.
pub(crate) fn ledger_rows_before(
    read: &dyn Read,
    task: TaskId,
    before: Option<LedgerKey>,
) -> impl Iterator<Item = StoreResult<(LedgerKey, LedgerRow)>> {
    let lower = task_key(task);
    let end = before.map(ledger_key).or_else(|| prefix_end(&lower));
    let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    let rows = read.scan(LEDGER, Bound::Included(&lower), upper, true);
    rows.map(|row| decode_ledger_row(row?))
}

pub(crate) fn put_ledger_row(overlay: &mut Overlay, entry: LedgerKey, row: &LedgerRow) {
    put(overlay, LEDGER, ledger_key(entry), row);
}

pub(crate) fn delete_ledger_row(overlay: &mut Overlay, entry: LedgerKey) {
    overlay.delete(LEDGER, ledger_key(entry));
}
