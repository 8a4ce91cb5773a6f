//! The `live` family of unfinished runs, and the `runs` family of finished runs and of the JSON values that runs store.
//!
//! | Key | Value |
//! |---|---|
//! | `live`, `runs`: `RunId` | `Run` |
//! | `runs`: `RunId`, kind | see [`RunBlob`] |

use campanile_model::{Json, Run, RunId};
use campanile_seam::probe_row;
#[cfg(madsim)]
use campanile_seam::sim::Detail;

use super::rows::{bad_key, get, get_json, get_many, overlaid, put, put_json};
use crate::engine::{Family, Read};
use crate::error::{StoreError, StoreResult};
use crate::overlay::Overlay;

pub const LIVE: Family = Family::new("live");

pub const RUNS: Family = Family::new("runs");

/// Returns a run's key in `live` and `runs`.
pub fn run_key(id: RunId) -> [u8; 8] {
    id.0.to_be_bytes()
}

/// Returns the run whose key ends `bytes`, which are from `family`.
pub(crate) fn parse_run_suffix(family: Family, bytes: &[u8]) -> StoreResult<RunId> {
    bytes.last_chunk().map(|id| RunId(u64::from_be_bytes(*id))).ok_or_else(|| bad_key(family, bytes))
}

/// The kinds of JSON values stored next to a run. The discriminant is part of the key, so the order must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunBlob {
    /// Progress saved for the next attempt.
    Checkpoint,
    /// The result of the run, for clients to read.
    Output,
    /// A payload that overrides the task's.
    Payload,
    /// The names of the workers that each get one part of the run.
    Workers,
    /// For a dead letter, the id of the run that last replayed it.
    Replay,
    /// The stack trace of the latest failure that had one.
    Stack,
    /// The end of the log of the latest failed attempt that had one.
    OutputTail,
    /// The data that a worker has last reported with its progress.
    Progress,
}

/// Returns the key of a run's blob in `runs`. It sorts directly after the run's own key.
pub fn run_blob_key(id: RunId, kind: RunBlob) -> Vec<u8> {
    let mut key = run_key(id).to_vec();
    key.push(kind as u8);
    key
}

pub(crate) fn live_run(read: &dyn Read, id: RunId) -> StoreResult<Option<Run>> {
    get(read, LIVE, &run_key(id))
}

/// Reads several live runs, and returns them in the order of `ids`. A run that is not live is `None`.
pub(crate) fn live_runs(read: &dyn Read, ids: &[RunId]) -> StoreResult<Vec<Option<Run>>> {
    let keys: Vec<_> = ids.iter().map(|id| run_key(*id)).collect();
    get_many(read, LIVE, &keys)
}

/// Returns the live run with the pending batch's change applied. `stored` is the engine's prefetched row.
pub(crate) fn overlaid_live_run(overlay: &Overlay, stored: Option<Run>, id: RunId) -> StoreResult<Option<Run>> {
    overlaid(overlay, stored, LIVE, &run_key(id))
}

/// Reads a run that another row lists as live, by its id or its [`Run::turn`]. A missing run is corruption.
pub(crate) fn required_live_run(read: &dyn Read, id: RunId) -> StoreResult<Run> {
    let run = match live_run(read, id)? {
        None if let Some(id) = super::run_of_turn(read, id)? => live_run(read, id)?,
        run => run,
    };
    run.ok_or_else(|| StoreError::Corrupt(format!("run {id} is listed as live but has no row")))
}

pub(crate) fn is_live(read: &dyn Read, id: RunId) -> StoreResult<bool> {
    Ok(read.get(LIVE, &run_key(id))?.is_some())
}

pub(crate) fn finished_run(read: &dyn Read, id: RunId) -> StoreResult<Option<Run>> {
    get(read, RUNS, &run_key(id))
}

/// Like [`live_runs`], for finished runs.
pub(crate) fn finished_runs(read: &dyn Read, ids: &[RunId]) -> StoreResult<Vec<Option<Run>>> {
    let keys: Vec<_> = ids.iter().map(|id| run_key(*id)).collect();
    get_many(read, RUNS, &keys)
}

/// Like [`overlaid_live_run`], for a finished run.
pub(crate) fn overlaid_finished_run(overlay: &Overlay, stored: Option<Run>, id: RunId) -> StoreResult<Option<Run>> {
    overlaid(overlay, stored, RUNS, &run_key(id))
}

/// Reads a run that is in its task's ledger and is not live. A missing run is corruption.
pub(crate) fn required_finished_run(read: &dyn Read, id: RunId) -> StoreResult<Run> {
    finished_run(read, id)?.ok_or_else(|| StoreError::Corrupt(format!("run {id} is in the ledger but has no row")))
}

pub(crate) fn run_blob(read: &dyn Read, run: RunId, kind: RunBlob) -> StoreResult<Option<Json>> {
    get_json(read, RUNS, &run_blob_key(run, kind))
}

pub(crate) fn put_live_run(overlay: &mut Overlay, run: &Run) {
    probe_row!(Run, Box::new(run.clone()));
    put(overlay, LIVE, run_key(run.id).to_vec(), run);
}

/// Moves a run from `live` to `runs`.
pub(crate) fn move_finished_run(overlay: &mut Overlay, run: &Run) {
    probe_row!(Run, Box::new(run.clone()));
    overlay.delete(LIVE, run_key(run.id).to_vec());
    put(overlay, RUNS, run_key(run.id).to_vec(), run);
}

/// Updates a run that is already in `runs`.
pub(crate) fn put_finished_run(overlay: &mut Overlay, run: &Run) {
    probe_row!(Detail, Detail::Ended(Box::new(run.clone())));
    put(overlay, RUNS, run_key(run.id).to_vec(), run);
}

pub(crate) fn delete_finished_run(overlay: &mut Overlay, id: RunId) {
    overlay.delete(RUNS, run_key(id).to_vec());
}

pub(crate) fn put_run_blob(overlay: &mut Overlay, run: RunId, kind: RunBlob, json: &Json) {
    put_json(overlay, RUNS, run_blob_key(run, kind), json);
}

pub(crate) fn delete_run_blob(overlay: &mut Overlay, run: RunId, kind: RunBlob) {
    overlay.delete(RUNS, run_blob_key(run, kind));
}
