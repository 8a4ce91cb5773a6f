//! Typed access to rows: reads from any consistent state, and writes to the pending batch.
//!
//! This module makes no decisions. A row that fails to decode is corruption, which is fatal to the node.

mod reading;
mod writing;

use bincode::{Decode, Encode};
use campanile_model::codec::{self, CodecError, Versioned};
use campanile_model::{Counts, Json, Level, RunId, TaskId, Timestamp, Token};

use crate::effect::TaskTimer;
use crate::engine::{Family, Read};
use crate::error::{StoreError, StoreResult};
use crate::keys::TimerKey;
use crate::overlay::Overlay;
pub(crate) use reading::*;
pub(crate) use writing::*;

/// The last log entry applied to the state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct AppliedPosition {
    pub index: u64,
    /// Raft's opaque metadata for that index.
    pub applied_meta: Vec<u8>,
}

impl Versioned for AppliedPosition {
    const NAME: &'static str = "applied position";
}

/// Values that apply to the whole state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Globals {
    /// Time of the last entry.
    pub time: Timestamp,
    /// Timers before this instant have been removed from the time index.
    pub timers_trimmed_until: Timestamp,
    /// Totals over all namespaces.
    pub counts: Counts,
    pub level: Level,
}

impl Default for Globals {
    fn default() -> Self {
        let (time, counts) = (Timestamp::MIN, Counts::default());
        Self { time, timers_trimmed_until: Timestamp::MIN, counts, level: Level::FIRST }
    }
}

/// The encoding of [`Globals`] at the first feature level, which does not store the level.
#[derive(Encode, Decode)]
struct GlobalsV1 {
    time: Timestamp,
    timers_trimmed_until: Timestamp,
    counts: Counts,
}

impl Versioned for Globals {
    const NAME: &'static str = "global counters";
    const VERSION: u8 = 2;
    const SINCE: Level = Level(2);

    fn encode_previous(&self, out: &mut Vec<u8>) {
        let Self { time, timers_trimmed_until, counts, level: _ } = *self;
        codec::encode_body(&GlobalsV1 { time, timers_trimmed_until, counts }, out);
    }

    fn decode_previous(body: &[u8]) -> Result<Self, CodecError> {
        let GlobalsV1 { time, timers_trimmed_until, counts } = codec::decode_body(Self::NAME, body)?;
        Ok(Self { time, timers_trimmed_until, counts, level: Level::FIRST })
    }
}

/// The numbers of tokens and audit rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct AccessCounts {
    pub tokens: u64,
    /// Number of audit rows.
    pub rows: u64,
}

impl Versioned for AccessCounts {
    const NAME: &'static str = "access counts";
}

/// The number of audit rows in one bucket.
#[derive(Debug, Encode, Decode)]
pub(crate) struct AuditCount {
    rows: u64,
}

impl Versioned for AuditCount {
    const NAME: &'static str = "count of the audit";
}

/// Maps a task's name to its id.
#[derive(Debug, Encode, Decode)]
pub(crate) struct NameRow {
    task: TaskId,
}

impl Versioned for NameRow {
    const NAME: &'static str = "task name";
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

/// The value of a run's timer in the time index.
#[derive(Debug, Encode, Decode)]
pub(crate) struct RetryTimer {
    token: Token,
}

impl Versioned for RetryTimer {
    const NAME: &'static str = "retry timer";
}

impl Versioned for TaskTimer {
    const NAME: &'static str = "task timer";
}

/// The value of a lease timer in the time index: the runs whose leases expire together.
#[derive(Debug, Encode, Decode)]
pub(crate) struct LeaseTimer {
    runs: Vec<RunId>,
}

impl Versioned for LeaseTimer {
    const NAME: &'static str = "lease timer";
}

/// The value of a run's entry in a queue.
#[derive(Debug, Encode, Decode)]
pub(crate) struct QueueEntryRow {
    since: Timestamp,
}

impl Versioned for QueueEntryRow {
    const NAME: &'static str = "waiting run";
}

/// A JSON value stored next to a run, such as a checkpoint or an output.
#[derive(Debug, Encode, Decode)]
pub(crate) struct RunBlobRow {
    json: Json,
}

impl Versioned for RunBlobRow {
    const NAME: &'static str = "what a run left";
}

/// A row of the time index. If its task or run no longer matches it, the row is stale and must be ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimerRow {
    pub key: TimerKey,
    /// Set for [`campanile_model::Timer::Task`].
    pub task: Option<TaskTimer>,
    /// Set for [`campanile_model::Timer::Retry`]: the run's token when the timer was armed.
    pub token: Option<Token>,
}

pub(crate) fn decode<T: Versioned>(bytes: &[u8]) -> StoreResult<T> {
    codec::decode(bytes).map_err(|source| StoreError::Codec { what: T::NAME, source })
}

fn get<T: Versioned>(read: &dyn Read, family: Family, key: &[u8]) -> StoreResult<Option<T>> {
    read.get(family, key)?.map(|bytes| decode(&bytes)).transpose()
}

/// Reads several rows, and returns them in the order of `keys`.
fn get_many<T: Versioned, K: AsRef<[u8]>>(read: &dyn Read, family: Family, keys: &[K]) -> StoreResult<Vec<Option<T>>> {
    let keys: Vec<&[u8]> = keys.iter().map(AsRef::as_ref).collect();
    let rows = read.get_many(family, &keys)?;
    rows.into_iter().map(|row| row.map(|bytes| decode(&bytes)).transpose()).collect()
}

/// Returns a row with the pending batch's change applied. `stored` is the engine's row, which the caller has
/// prefetched.
fn overlaid<T: Versioned>(overlay: &Overlay, stored: Option<T>, family: Family, key: &[u8]) -> StoreResult<Option<T>> {
    match overlay.change(family, key) {
        Some(change) => change.map(decode).transpose(),
        None => Ok(stored),
    }
}

fn put<T: Versioned>(overlay: &mut Overlay, family: Family, key: Vec<u8>, row: &T) {
    overlay.put(family, key, codec::encode(row, overlay.level));
}

/// Returns the corruption error for a key that does not match its family's format.
pub(crate) fn bad_key(family: Family, key: &[u8]) -> StoreError {
    StoreError::Corrupt(format!("malformed key {key:02x?} in family {}", family.0))
}
