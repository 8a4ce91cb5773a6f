//! The `history` family (level 16): the authors of a task's versions, its pauses, and the cluster's outages. The
//! definitions of the versions are in `specs`.
//!
//! | Key | Value |
//! |---|---|
//! | `TaskId`, version | `VersionRecord` |
//! | `TaskId` | `Pauses` |
//! | the partition | `Outages` |

use campanile_model::{Outages, Pauses, TaskId, VersionRecord};

use super::keys::PARTITION;
use super::rows::{get, put};
use super::specs::version_key;
use super::tasks::task_key;
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const HISTORY: Family = Family::lazy("history");

pub(crate) fn version_record(read: &dyn Read, task: TaskId, version: u32) -> StoreResult<Option<VersionRecord>> {
    get(read, HISTORY, &version_key(task, version))
}

pub(crate) fn put_version_record(overlay: &mut Overlay, task: TaskId, version: u32, record: &VersionRecord) {
    put(overlay, HISTORY, version_key(task, version), record);
}

pub(crate) fn delete_version_record(overlay: &mut Overlay, task: TaskId, version: u32) {
    overlay.delete(HISTORY, version_key(task, version));
}

pub(crate) fn pauses(read: &dyn Read, task: TaskId) -> StoreResult<Pauses> {
    Ok(get(read, HISTORY, &task_key(task))?.unwrap_or_default())
}

pub(crate) fn put_pauses(overlay: &mut Overlay, task: TaskId, pauses: &Pauses) {
    put(overlay, HISTORY, task_key(task).to_vec(), pauses);
}

pub(crate) fn delete_pauses(overlay: &mut Overlay, task: TaskId) {
    overlay.delete(HISTORY, task_key(task).to_vec());
}

pub(crate) fn outages(read: &dyn Read) -> StoreResult<Outages> {
    Ok(get(read, HISTORY, &[PARTITION])?.unwrap_or_default())
}

pub(crate) fn put_outages(overlay: &mut Overlay, outages: &Outages) {
    super::rows::set(overlay, HISTORY, vec![PARTITION], (!outages.0.is_empty()).then_some(outages));
}
