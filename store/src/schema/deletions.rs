//! The `deletions` family (level 19): the deleted tasks whose runs are still being cancelled. Such a task keeps its name.
//!
//! | Key | Value |
//! |---|---|
//! | `TaskId` | the key of the last ledger entry that was checked, or empty |

use std::ops::Bound;

use campanile_model::TaskId;

use super::ledger::{LedgerKey, ledger_key, parse_ledger_key};
use super::rows::bad_key;
use super::tasks::task_key;
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const DELETIONS: Family = Family::lazy("deletions");

pub(crate) struct Deletion {
    /// No run is live from this entry on.
    pub checked_from: Option<LedgerKey>,
}

pub(crate) fn deletion(read: &dyn Read, task: TaskId) -> StoreResult<Option<Deletion>> {
    Ok(read.get(DELETIONS, &task_key(task))?.map(|row| Deletion { checked_from: parse_ledger_key(&row) }))
}

pub(crate) fn deletions(read: &dyn Read) -> impl Iterator<Item = StoreResult<TaskId>> {
    read.scan(DELETIONS, Bound::Unbounded, Bound::Unbounded, false).map(|row| {
        let (key, _) = row?;
        key.first_chunk().map(|id| TaskId(u64::from_be_bytes(*id))).ok_or_else(|| bad_key(DELETIONS, &key))
    })
}

pub(crate) fn put_deletion(overlay: &mut Overlay, task: TaskId, deletion: Deletion) {
    overlay.put(DELETIONS, task_key(task).to_vec(), deletion.checked_from.map(ledger_key).unwrap_or_default());
}

pub(crate) fn delete_deletion(overlay: &mut Overlay, task: TaskId) {
    overlay.delete(DELETIONS, task_key(task).to_vec());
}
