//! The `run_sets` family (level 19): the ids of each namespace's runs by kind and queue, except for those that succeeded.
//!
//! | Key | Value |
//! |---|---|
//! | 0 | the last run that was checked, while earlier runs are being added |
//! | [`RunKind`], namespace, 0, queue, 0, `RunId` / 64 | a bit for each of these 64 ids |
//!
//! The runs of one entry have neighbouring ids, so a burst writes few rows.

use std::ops::{Bound, Range};

use campanile_model::{Run, RunId, RunState};

use super::keys::{PARTITION, prefix_end};
use super::rows::{bad_key, get, put};
use super::run_index::IndexCursor;
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::overlay::{Layered, Overlay};

pub const RUN_SETS: Family = Family::lazy("run_sets");

const CURSOR: u8 = 0;
const IDS_PER_ROW: u64 = u64::BITS as u64;

/// The discriminant is part of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunKind {
    /// Live and without a queue: a webhook, a workflow run, or the parent of a fan-out.
    Unqueued = 1,
    /// Has a queue, and is pending.
    Pending = 2,
    /// Has a queue, and is running or retrying.
    Started = 3,
    Delayed = 4,
    Failed = 5,
    Cancelled = 6,
    TimedOut = 7,
    Missed = 8,
}

impl RunKind {
    pub const LIVE: [Self; 3] = [Self::Unqueued, Self::Pending, Self::Started];

    /// Returns the kind of a run in this state. A live run must have a queue, and not be delayed.
    pub(crate) fn of_state(state: RunState) -> Option<Self> {
        match state {
            RunState::Pending => Some(Self::Pending),
            RunState::Running | RunState::Retrying => Some(Self::Started),
            RunState::Succeeded => None,
            RunState::Failed => Some(Self::Failed),
            RunState::Cancelled => Some(Self::Cancelled),
            RunState::TimedOut => Some(Self::TimedOut),
            RunState::Missed => Some(Self::Missed),
        }
    }

    pub(crate) fn has_queue(self) -> bool {
        matches!(self, Self::Pending | Self::Started)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RunSet<'a> {
    pub kind: RunKind,
    pub namespace: &'a str,
    /// Empty unless the kind has a queue.
    pub queue: &'a str,
}

impl<'a> RunSet<'a> {
    /// Returns the set that a run belongs to. A finished step or part belongs to none.
    pub fn of(run: &'a Run, namespace: &'a str) -> Option<Self> {
        let (kind, queue) = match &run.work {
            _ if run.is_delayed() => (RunKind::Delayed, ""),
            _ if run.state.is_finished() && !run.is_listed() => return None,
            _ if run.state.is_finished() => (RunKind::of_state(run.state)?, ""),
            Some(work) => (RunKind::of_state(run.state)?, work.route.queue.as_str()),
            None => (RunKind::Unqueued, ""),
        };
        Some(Self { kind, namespace, queue })
    }

    pub fn delayed(namespace: &'a str) -> Self {
        Self { kind: RunKind::Delayed, namespace, queue: "" }
    }

    pub fn prefix(self) -> Vec<u8> {
        let mut prefix = Vec::with_capacity(self.namespace.len() + self.queue.len() + 12);
        prefix.extend_from_slice(&[PARTITION, self.kind as u8]);
        for name in [self.namespace, self.queue] {
            prefix.extend_from_slice(name.as_bytes());
            prefix.push(0);
        }
        prefix
    }
}

fn row_key(mut set_prefix: Vec<u8>, id: RunId) -> Vec<u8> {
    set_prefix.extend_from_slice(&(id.0 / IDS_PER_ROW).to_be_bytes());
    set_prefix
}

fn parse_bits(key: &[u8], value: &[u8]) -> StoreResult<u64> {
    value.try_into().map(u64::from_be_bytes).map_err(|_| bad_key(RUN_SETS, key))
}

/// Adds a run to a set, or removes it. `base` is `None` if the run's id is from the entry that is being applied.
pub(crate) fn set_member(
    base: Option<&dyn Read>,
    overlay: &mut Overlay,
    set: RunSet<'_>,
    id: RunId,
    is_member: bool,
) -> StoreResult<()> {
    let key = row_key(set.prefix(), id);
    let stored = match base {
        Some(base) => Layered { base, overlay }.get(RUN_SETS, &key)?.map(|row| parse_bits(&key, &row)),
        None => overlay.change(RUN_SETS, &key).flatten().map(|row| parse_bits(&key, row)),
    };
    let before = stored.transpose()?.unwrap_or(0);
    let bit = 1 << (id.0 % IDS_PER_ROW);
    match if is_member { before | bit } else { before & !bit } {
        after if after == before => {}
        0 => overlay.delete(RUN_SETS, key),
        after => overlay.put(RUN_SETS, key, after.to_be_bytes().to_vec()),
    }
    Ok(())
}

/// Returns the prefixes of the sets of a kind that have runs, each with the name of its queue.
pub(crate) fn set_prefixes(
    read: &dyn Read,
    kind: RunKind,
    namespace: Option<&str>,
) -> StoreResult<Vec<(Vec<u8>, String)>> {
    let mut lower = vec![PARTITION, kind as u8];
    lower.extend(namespace.iter().flat_map(|namespace| namespace.bytes().chain([0])));
    let mut upper = prefix_end(&lower).expect("a kind is below 255");
    let mut sets = Vec::new();
    // Backwards, because the deleted rows of a set are mostly at its start.
    while let Some(row) = read.scan(RUN_SETS, Bound::Included(&lower), Bound::Excluded(&upper), true).next() {
        let (key, _) = row?;
        let (prefix, _) = key.split_last_chunk::<8>().ok_or_else(|| bad_key(RUN_SETS, &key))?;
        let queue = prefix.rsplit(|byte| *byte == 0).nth(1).ok_or_else(|| bad_key(RUN_SETS, &key))?;
        sets.push((prefix.to_vec(), String::from_utf8_lossy(queue).into_owned()));
        upper = prefix.to_vec();
    }
    Ok(sets)
}

/// Iterates over those runs of a set that are among `ids`.
pub(crate) fn set_members<'a>(
    read: &'a dyn Read,
    set_prefix: &[u8],
    ids: Range<RunId>,
    newest_first: bool,
) -> impl Iterator<Item = StoreResult<RunId>> + use<'a> {
    let [lower, upper] = [ids.start, ids.end].map(|id| row_key(set_prefix.to_vec(), id));
    read.scan(RUN_SETS, Bound::Included(&lower), Bound::Included(&upper), newest_first).flat_map(move |row| {
        let members = || -> StoreResult<Vec<RunId>> {
            let (key, value) = row?;
            let first = key.last_chunk().map(|row| u64::from_be_bytes(*row) * IDS_PER_ROW);
            let first = first.ok_or_else(|| bad_key(RUN_SETS, &key))?;
            let bits = parse_bits(&key, &value)?;
            let members = (0..IDS_PER_ROW).filter(|bit| bits >> bit & 1 == 1).map(|bit| RunId(first + bit));
            let members = members.filter(|id| ids.contains(id));
            Ok(if newest_first { members.rev().collect() } else { members.collect() })
        };
        match members() {
            Ok(members) => members.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        }
    })
}

pub(crate) fn run_sets_cursor(read: &dyn Read) -> StoreResult<Option<RunId>> {
    Ok(get(read, RUN_SETS, &[PARTITION, CURSOR])?.map(|IndexCursor { after }| after))
}

pub(crate) fn set_run_sets_cursor(overlay: &mut Overlay, after: Option<RunId>) {
    match after {
        Some(after) => put(overlay, RUN_SETS, vec![PARTITION, CURSOR], &IndexCursor { after }),
        None => overlay.delete(RUN_SETS, vec![PARTITION, CURSOR]),
    }
}

pub(crate) fn delete_run_sets(overlay: &mut Overlay) {
    overlay.delete_range(RUN_SETS, vec![PARTITION, CURSOR], vec![PARTITION, u8::MAX]);
}
