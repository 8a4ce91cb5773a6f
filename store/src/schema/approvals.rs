//! The `approvals` family (level 17): the steps that wait for a signal.
//!
//! | Key | Value |
//! |---|---|
//! | 0, namespace, 0, `RunId`, step | empty |
//! | 1 | `IndexCursor`: the live runs after this one may have steps that began to wait below level 17 |

use campanile_model::{RunId, WorkflowRun};

use super::keys::{PARTITION, kind_key};
use super::rows::{bad_key, get, scan_prefix, set};
use super::run_index::IndexCursor;
use super::runs::run_key;
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const APPROVALS: Family = Family::lazy("approvals");

const STEP: u8 = 0;
const CURSOR: u8 = 1;

/// Returns the end of a step's key, which orders the steps of a namespace.
pub fn approval_position(run: RunId, step: u32) -> Vec<u8> {
    [&run_key(run)[..], &step.to_be_bytes()].concat()
}

pub(crate) fn set_approval(overlay: &mut Overlay, run: &WorkflowRun, step: u32, is_waiting: bool) {
    list_approval(overlay, &run.context.namespace, run.id, step, is_waiting);
}

/// The step of a durable function is its position in the journal.
pub(crate) fn list_approval(overlay: &mut Overlay, namespace: &str, run: RunId, step: u32, is_waiting: bool) {
    let key = kind_key(STEP, namespace, &approval_position(run, step));
    if is_waiting { overlay.put(APPROVALS, key, Vec::new()) } else { overlay.delete(APPROVALS, key) }
}

/// Iterates over a namespace's waiting steps after a position, oldest run first.
pub(crate) fn approvals<'a>(
    read: &'a dyn Read,
    namespace: &str,
    after: &[u8],
) -> impl Iterator<Item = StoreResult<(RunId, u32)>> + use<'a> {
    let [prefix, after] = [&[][..], after].map(|rest| kind_key(STEP, namespace, rest));
    scan_prefix(read, APPROVALS, &prefix, Some(&after)).map(|row| parse_key(&row?.0))
}

/// Iterates over the waiting steps of all namespaces.
#[cfg(any(test, madsim))]
pub(crate) fn all_approvals(read: &dyn Read) -> impl Iterator<Item = StoreResult<(RunId, u32)>> {
    scan_prefix(read, APPROVALS, &[PARTITION, STEP], None).map(|row| parse_key(&row?.0))
}

fn parse_key(key: &[u8]) -> StoreResult<(RunId, u32)> {
    let position = key.split_last_chunk().and_then(|(rest, step)| Some((rest.last_chunk()?, step)));
    let (run, step) = position.ok_or_else(|| bad_key(APPROVALS, key))?;
    Ok((RunId(u64::from_be_bytes(*run)), u32::from_be_bytes(*step)))
}

pub(crate) fn approvals_cursor(read: &dyn Read) -> StoreResult<Option<RunId>> {
    Ok(get(read, APPROVALS, &[PARTITION, CURSOR])?.map(|IndexCursor { after }| after))
}

pub(crate) fn set_approvals_cursor(overlay: &mut Overlay, after: Option<RunId>) {
    set(overlay, APPROVALS, vec![PARTITION, CURSOR], after.map(|after| IndexCursor { after }).as_ref());
}
