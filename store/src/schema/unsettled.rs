//! The `unsettled` family (level 18): the finished runs that have work in doubt or owe an undo, and that nobody has
//! retried or purged.
//!
//! | Key | Value |
//! |---|---|
//! | 0, namespace, 0, `TaskId`, `RunId` | empty |

use campanile_model::{Run, RunId, TaskId};

use super::keys::kind_key;
use super::rows::{bad_key, scan_prefix};
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const UNSETTLED: Family = Family::lazy("unsettled");

fn key(namespace: &str, task: TaskId, run: RunId) -> Vec<u8> {
    kind_key(0, namespace, [task.0, run.0].map(u64::to_be_bytes).as_flattened())
}

pub(crate) fn set_unsettled(overlay: &mut Overlay, namespace: &str, run: &Run, is_listed: bool) {
    let key = key(namespace, run.task, run.id);
    if is_listed { overlay.put(UNSETTLED, key, Vec::new()) } else { overlay.delete(UNSETTLED, key) }
}

pub(crate) fn is_unsettled(read: &dyn Read, namespace: &str, run: &Run) -> StoreResult<bool> {
    Ok(read.get(UNSETTLED, &key(namespace, run.task, run.id))?.is_some())
}

/// Returns the oldest run of the first task from `from` on that has one.
pub(crate) fn next_unsettled(read: &dyn Read, namespace: &str, from: TaskId) -> StoreResult<Option<(TaskId, RunId)>> {
    let prefix = kind_key(0, namespace, &[]);
    let after = key(namespace, from, RunId(0));
    let Some((key, _)) = scan_prefix(read, UNSETTLED, &prefix, Some(&after)).next().transpose()? else {
        return Ok(None);
    };
    match key[prefix.len()..].as_chunks() {
        ([task, run], []) => Ok(Some((TaskId(u64::from_be_bytes(*task)), RunId(u64::from_be_bytes(*run))))),
        _ => Err(bad_key(UNSETTLED, &key)),
    }
}
