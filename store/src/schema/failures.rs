//! The `failures` family (level 17): failed runs that nobody has dealt with, and live runs that may kill their workers.
//!
//! | Key | Value |
//! |---|---|
//! | 0, namespace, 0, `finished_at`, `RunId` | `FailureRow` |
//! | 1, namespace, 0, worker | the `RunId` of the suspect run that the worker holds, as in a key |

use bincode::{Decode, Encode};
use campanile_model::codec::Versioned;
use campanile_model::{Run, RunId, Timestamp};

use super::keys::{PARTITION, encode_instant, kind_key};
use super::rows::{delete_prefix, get, scan_prefix, set};
use super::runs::{parse_run_suffix, run_key};
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const FAILURES: Family = Family::lazy("failures");

const FAILURE: u8 = 0;
const SUSPECT: u8 = 1;

#[derive(Debug, Encode, Decode)]
pub(crate) struct FailureRow {
    /// What the run counts for in [`campanile_model::JobCounts::failed_bytes`].
    pub bytes: u64,
}

impl Versioned for FailureRow {
    const NAME: &'static str = "failure";
}

fn failure_key(namespace: &str, run: &Run) -> Vec<u8> {
    let position = [encode_instant(run.finished_at.unwrap_or_default()), run_key(run.id)].concat();
    kind_key(FAILURE, namespace, &position)
}

pub(crate) fn failure(read: &dyn Read, namespace: &str, run: &Run) -> StoreResult<Option<FailureRow>> {
    get(read, FAILURES, &failure_key(namespace, run))
}

pub(crate) fn set_failure(overlay: &mut Overlay, namespace: &str, run: &Run, row: Option<&FailureRow>) {
    set(overlay, FAILURES, failure_key(namespace, run), row);
}

/// Iterates over a namespace's failed runs that ended at `since` or later, oldest first.
pub(crate) fn failures<'a>(
    read: &'a dyn Read,
    namespace: &str,
    since: Timestamp,
) -> impl Iterator<Item = StoreResult<RunId>> + use<'a> {
    let [prefix, after] = [&[][..], &encode_instant(since)].map(|rest| kind_key(FAILURE, namespace, rest));
    scan_prefix(read, FAILURES, &prefix, Some(&after)).map(|row| parse_run_suffix(FAILURES, &row?.0))
}

pub(crate) fn delete_namespace_failures(overlay: &mut Overlay, namespace: &str) {
    delete_prefix(overlay, FAILURES, kind_key(FAILURE, namespace, &[]));
}

fn suspect_key(namespace: &str, worker: &str) -> Vec<u8> {
    kind_key(SUSPECT, namespace, worker.as_bytes())
}

/// Returns the suspect run that a worker of a namespace holds.
pub(crate) fn suspect_run(read: &dyn Read, namespace: &str, worker: &str) -> StoreResult<Option<RunId>> {
    read.get(FAILURES, &suspect_key(namespace, worker))?.map(|id| parse_run_suffix(FAILURES, &id)).transpose()
}

pub(crate) fn set_suspect_run(overlay: &mut Overlay, namespace: &str, worker: &str, run: Option<RunId>) {
    match run {
        Some(run) => overlay.put(FAILURES, suspect_key(namespace, worker), run_key(run).to_vec()),
        None => overlay.delete(FAILURES, suspect_key(namespace, worker)),
    }
}

pub(crate) fn failure_prefix() -> [u8; 2] {
    [PARTITION, FAILURE]
}
