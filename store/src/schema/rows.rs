//! Reads and writes typed rows. A row that fails to decode is corruption, which is fatal to the node.

use campanile_model::codec::{self, Versioned};

use std::ops::Bound;

use crate::engine::{Family, Read, Rows};
use crate::error::{StoreError, StoreResult};
use crate::overlay::Overlay;

pub(crate) fn decode<T: Versioned>(bytes: &[u8]) -> StoreResult<T> {
    codec::decode(bytes).map_err(|source| StoreError::Codec { what: T::NAME, source })
}

pub(crate) fn get<T: Versioned>(read: &dyn Read, family: Family, key: &[u8]) -> StoreResult<Option<T>> {
    read.get(family, key)?.map(|bytes| decode(&bytes)).transpose()
}

/// Reads several rows, and returns them in the order of `keys`.
pub(super) fn get_many<T: Versioned, K: AsRef<[u8]>>(
    read: &dyn Read,
    family: Family,
    keys: &[K],
) -> StoreResult<Vec<Option<T>>> {
    let keys: Vec<&[u8]> = keys.iter().map(AsRef::as_ref).collect();
    // Collecting results would grow the vector step by step, and rows are large.
    let mut rows = Vec::with_capacity(keys.len());
    for row in read.get_many(family, &keys)? {
        rows.push(row.map(|bytes| decode(&bytes)).transpose()?);
    }
    Ok(rows)
}

/// Returns a row with the pending batch's change applied. `stored` is the engine's row, which the caller has
/// prefetched.
pub(super) fn overlaid<T: Versioned>(
    overlay: &Overlay,
    stored: Option<T>,
    family: Family,
    key: &[u8],
) -> StoreResult<Option<T>> {
    match overlay.change(family, key) {
        Some(change) => change.map(decode).transpose(),
        None => Ok(stored),
    }
}

pub(crate) fn put<T: Versioned>(overlay: &mut Overlay, family: Family, key: Vec<u8>, row: &T) {
    overlay.put(family, key, codec::encode(row, overlay.level));
}

/// Writes a row, or deletes it.
pub(super) fn set<T: Versioned>(overlay: &mut Overlay, family: Family, key: Vec<u8>, row: Option<&T>) {
    match row {
        Some(row) => put(overlay, family, key, row),
        None => overlay.delete(family, key),
    }
}

/// Scans the rows whose keys start with `prefix` and, if it is given, come after `after`.
pub(crate) fn scan_prefix<'a>(read: &'a dyn Read, family: Family, prefix: &[u8], after: Option<&[u8]>) -> Rows<'a> {
    let end = super::prefix_end(prefix);
    let lower = after.filter(|after| after.starts_with(prefix)).map_or(Bound::Included(prefix), Bound::Excluded);
    read.scan(family, lower, end.as_deref().map_or(Bound::Unbounded, Bound::Excluded), false)
}

/// Deletes the rows whose keys start with `prefix`.
pub(super) fn delete_prefix(overlay: &mut Overlay, family: Family, prefix: Vec<u8>) {
    let end = super::prefix_end(&prefix).expect("a prefix has a byte below 255");
    overlay.delete_range(family, prefix, end);
}

/// A JSON value that has a row of its own, such as a run's checkpoint or a step's output.
#[derive(Debug, bincode::Encode, bincode::Decode)]
pub(crate) struct RunBlobRow {
    pub json: campanile_model::Json,
}

impl Versioned for RunBlobRow {
    const NAME: &'static str = "what a run left";
}

pub(super) fn get_json(read: &dyn Read, family: Family, key: &[u8]) -> StoreResult<Option<campanile_model::Json>> {
    Ok(get(read, family, key)?.map(|RunBlobRow { json }| json))
}

pub(super) fn put_json(overlay: &mut Overlay, family: Family, key: Vec<u8>, json: &campanile_model::Json) {
    put(overlay, family, key, &RunBlobRow { json: json.clone() });
}

/// Returns the corruption error for a key that does not match its family's format.
pub(crate) fn bad_key(family: Family, key: &[u8]) -> StoreError {
    StoreError::Corrupt(format!("malformed key {key:02x?} in family {}", family.name))
}
