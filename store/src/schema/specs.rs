//! The `specs` family, with the definition of each version of a task, and `versions`, which counts the ledger entries
//! that still use a superseded version.
//!
//! | Key | Value |
//! |---|---|
//! | `specs`: `TaskId`, version | `TaskSpec` |
//! | `versions`: `TaskId`, version | number of ledger entries |

use bincode::{Decode, Encode};
use campanile_model::codec::Versioned;
use campanile_model::{TaskId, TaskSpec};
use campanile_seam::probe_row;
#[cfg(madsim)]
use campanile_seam::sim::Detail;

use super::rows::{get, get_many, put};
use super::tasks::task_key;
use crate::engine::{Family, Read};
use crate::error::{StoreError, StoreResult};
use crate::overlay::Overlay;

pub const SPECS: Family = Family::new("specs");

pub const VERSIONS: Family = Family::new("versions");

/// Returns the key of a task's version in `specs` and `versions`.
pub fn version_key(id: TaskId, version: u32) -> Vec<u8> {
    let mut key = Vec::with_capacity(12);
    key.extend_from_slice(&task_key(id));
    key.extend_from_slice(&version.to_be_bytes());
    key
}

pub fn parse_version_key(key: &[u8]) -> Option<(TaskId, u32)> {
    let (id, version) = key.split_at_checked(8)?;
    Some((TaskId(u64::from_be_bytes(id.try_into().ok()?)), u32::from_be_bytes(version.try_into().ok()?)))
}

/// The reference count of a superseded task version.
#[derive(Debug, Encode, Decode)]
pub(crate) struct VersionRow {
    /// Number of ledger entries that use this version.
    entries: u32,
}

impl Versioned for VersionRow {
    const NAME: &'static str = "superseded version";
}

pub(crate) fn spec(read: &dyn Read, id: TaskId, version: u32) -> StoreResult<Option<TaskSpec>> {
    get(read, SPECS, &version_key(id, version))
}

/// Reads several task definitions, and returns them in the order of `versions`.
pub(crate) fn specs(read: &dyn Read, versions: &[(TaskId, u32)]) -> StoreResult<Vec<Option<TaskSpec>>> {
    let keys: Vec<_> = versions.iter().map(|(id, version)| version_key(*id, *version)).collect();
    get_many(read, SPECS, &keys)
}

/// Reads a definition that a task refers to. A missing definition is corruption.
pub(crate) fn required_spec(read: &dyn Read, id: TaskId, version: u32) -> StoreResult<TaskSpec> {
    spec(read, id, version)?.ok_or_else(|| StoreError::Corrupt(format!("version {version} of task {id} has no row")))
}

/// Reads several definitions that tasks refer to. A missing definition is corruption.
pub(crate) fn required_specs(read: &dyn Read, versions: &[(TaskId, u32)]) -> StoreResult<Vec<TaskSpec>> {
    let missing = |(id, version)| StoreError::Corrupt(format!("version {version} of task {id} has no row"));
    let rows = specs(read, versions)?.into_iter().zip(versions);
    rows.map(|(spec, version)| spec.ok_or_else(|| missing(*version))).collect()
}

/// Reads the number of ledger entries that use a superseded version. A missing row is corruption.
pub(crate) fn required_version_refs(read: &dyn Read, id: TaskId, version: u32) -> StoreResult<u32> {
    let row: Option<VersionRow> = get(read, VERSIONS, &version_key(id, version))?;
    row.map(|row| row.entries).ok_or_else(|| {
        StoreError::Corrupt(format!("version {version} of task {id} has ledger entries but no reference count"))
    })
}

/// Decodes the number of ledger entries in a row of `versions`.
#[cfg(any(test, madsim))]
pub(crate) fn decode_version_refs(value: &[u8]) -> StoreResult<u32> {
    super::decode::<VersionRow>(value).map(|row| row.entries)
}

pub(crate) fn put_spec(overlay: &mut Overlay, id: TaskId, version: u32, spec: &TaskSpec) {
    probe_row!(Detail, Detail::Spec(id, version, Box::new(spec.clone())));
    put(overlay, SPECS, version_key(id, version), spec);
}

pub(crate) fn delete_spec(overlay: &mut Overlay, id: TaskId, version: u32) {
    overlay.delete(SPECS, version_key(id, version));
}

pub(crate) fn put_version_refs(overlay: &mut Overlay, id: TaskId, version: u32, entries: u32) {
    put(overlay, VERSIONS, version_key(id, version), &VersionRow { entries });
}

pub(crate) fn delete_version_refs(overlay: &mut Overlay, id: TaskId, version: u32) {
    overlay.delete(VERSIONS, version_key(id, version));
}

/// Returns whether any ledger entry uses a superseded version.
pub(crate) fn has_version_refs(read: &dyn Read, id: TaskId, version: u32) -> StoreResult<bool> {
    Ok(read.get(VERSIONS, &version_key(id, version))?.is_some())
}
