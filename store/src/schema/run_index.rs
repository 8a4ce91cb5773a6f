//! The `run_index` family (level 16): each namespace's finished runs by state and time, and their counts by minute.
//!
//! | Key | Value |
//! |---|---|
//! | 0 | the last run that was checked, while runs from before level 16 are being added |
//! | 1, namespace, 0, slot | `MinuteCounts`. A slot is used again after a day |
//! | 2, namespace, 0, state, `finished_at`, `RunId` | the run's `TaskId`, as in a key |

use std::ops::Bound;

use bincode::{Decode, Encode};
use campanile_model::codec::Versioned;
use campanile_model::{Millis, MinuteCounts, Run, RunId, RunState, TaskId, Timestamp};

use super::keys::{PARTITION, decode_instant, encode_instant, kind_key};
use super::rows::{bad_key, decode, delete_prefix, get, put, scan_prefix};
use super::runs::run_key;
use super::tasks::task_key;
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const RUN_INDEX: Family = Family::lazy("run_index");

const CURSOR: u8 = 0;
const COUNTS: u8 = 1;
const RUN: u8 = 2;

/// The minutes of a day, and the current minute.
const SLOTS: i64 = 24 * 60 + 1;

/// A run's place in a list across tasks: when it ended or, while it is live, when it fired.
pub type RunPosition = (Timestamp, RunId);

#[derive(Debug, Encode, Decode)]
pub(crate) struct IndexCursor {
    pub after: RunId,
}

impl Versioned for IndexCursor {
    const NAME: &'static str = "run index cursor";
}

/// Returns the place of a final state in [`RunState::FINISHED`].
pub(crate) fn state_number(state: RunState) -> usize {
    RunState::FINISHED.iter().position(|finished| *finished == state).expect("only finished runs are indexed")
}

fn index_key(namespace: &str, state: RunState, (at, run): RunPosition) -> Vec<u8> {
    let state = [0, state_number(state) as u8];
    [&[PARTITION, RUN], namespace.as_bytes(), &state, &encode_instant(at), &run_key(run)].concat()
}

fn key_of(run: &Run, namespace: &str) -> Vec<u8> {
    index_key(namespace, run.state, (run.finished_at.unwrap_or_default(), run.id))
}

pub(crate) fn put_indexed_run(overlay: &mut Overlay, run: &Run, namespace: &str) {
    overlay.put(RUN_INDEX, key_of(run, namespace), task_key(run.task).to_vec());
}

pub(crate) fn delete_indexed_run(overlay: &mut Overlay, run: &Run, namespace: &str) {
    overlay.delete(RUN_INDEX, key_of(run, namespace));
}

/// Iterates over a namespace's runs in one final state from `since` up to `before`, newest first.
pub(crate) fn indexed_runs<'a>(
    read: &'a dyn Read,
    namespace: &str,
    state: RunState,
    since: Timestamp,
    before: RunPosition,
) -> impl Iterator<Item = StoreResult<(RunPosition, TaskId)>> + use<'a> {
    let first = (since, RunId(0));
    let [lower, upper] = [first, before.max(first)].map(|position| index_key(namespace, state, position));
    read.scan(RUN_INDEX, Bound::Included(&lower), Bound::Excluded(&upper), true).map(|row| {
        let (key, task) = row?;
        let parse = || {
            let (rest, run) = key.split_last_chunk()?;
            let position = (decode_instant(*rest.last_chunk()?), RunId(u64::from_be_bytes(*run)));
            Some((position, TaskId(u64::from_be_bytes(*task.first_chunk()?))))
        };
        parse().ok_or_else(|| bad_key(RUN_INDEX, &key))
    })
}

/// Counts the indexed runs of all namespaces.
#[cfg(any(test, madsim))]
pub(crate) fn count_indexed_runs(read: &dyn Read) -> usize {
    scan_prefix(read, RUN_INDEX, &[PARTITION, RUN], None).count()
}

pub(crate) fn index_cursor(read: &dyn Read) -> StoreResult<Option<RunId>> {
    Ok(get(read, RUN_INDEX, &[PARTITION, CURSOR])?.map(|IndexCursor { after }| after))
}

pub(crate) fn set_index_cursor(overlay: &mut Overlay, after: Option<RunId>) {
    match after {
        Some(after) => put(overlay, RUN_INDEX, vec![PARTITION, CURSOR], &IndexCursor { after }),
        None => overlay.delete(RUN_INDEX, vec![PARTITION, CURSOR]),
    }
}

fn counts_key(namespace: &str, minute: Timestamp) -> Vec<u8> {
    let slot = minute.as_millis().div_euclid(60_000).rem_euclid(SLOTS) as u16;
    kind_key(COUNTS, namespace, &slot.to_be_bytes())
}

pub(crate) fn minute_counts(read: &dyn Read, namespace: &str, minute: Timestamp) -> StoreResult<MinuteCounts> {
    let stored: Option<MinuteCounts> = get(read, RUN_INDEX, &counts_key(namespace, minute))?;
    Ok(stored.filter(|stored| stored.minute == minute).unwrap_or(MinuteCounts {
        minute,
        counts: [0; 5],
        max_lateness: Millis(0),
    }))
}

/// Reads a namespace's counts in the order of their slots. Some may be older than a day.
pub(crate) fn all_minute_counts(read: &dyn Read, namespace: &str) -> StoreResult<Vec<MinuteCounts>> {
    scan_prefix(read, RUN_INDEX, &kind_key(COUNTS, namespace, &[]), None).map(|row| decode(&row?.1)).collect()
}

pub(crate) fn put_minute_counts(overlay: &mut Overlay, namespace: &str, counts: &MinuteCounts) {
    put(overlay, RUN_INDEX, counts_key(namespace, counts.minute), counts);
}

pub(crate) fn delete_minute_counts(overlay: &mut Overlay, namespace: &str) {
    delete_prefix(overlay, RUN_INDEX, kind_key(COUNTS, namespace, &[]));
}

pub(crate) fn indexed_run_prefix() -> [u8; 2] {
    [PARTITION, RUN]
}
