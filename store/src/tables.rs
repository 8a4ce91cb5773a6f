//! The rows as types: reading over any consistent state, writing into the batch being built.
//!
//! Nothing here decides anything. A row that does not decode is corruption, which is fatal to the node.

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

/// How far the state has been applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct AppliedPosition {
    pub index: u64,
    /// Raft's own words about that index.
    pub applied_meta: Vec<u8>,
}

impl Versioned for AppliedPosition {
    const NAME: &'static str = "applied position";
}

/// What belongs to no row in particular.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Globals {
    /// Time of the last entry.
    pub time: Timestamp,
    /// Timers before this instant are gone from the time index.
    pub timers_trimmed_until: Timestamp,
    /// Of all namespaces.
    pub counts: Counts,
    pub level: Level,
}

impl Default for Globals {
    fn default() -> Self {
        let (time, counts) = (Timestamp::MIN, Counts::default());
        Self { time, timers_trimmed_until: Timestamp::MIN, counts, level: Level::FIRST }
    }
}

/// [`Globals`] at the first level, which goes without saying.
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

/// How many of these rows there are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct AccessCounts {
    pub tokens: u64,
    /// Of the audit.
    pub rows: u64,
}

impl Versioned for AccessCounts {
    const NAME: &'static str = "access counts";
}

/// How many rows of the audit are somebody's.
#[derive(Debug, Encode, Decode)]
pub(crate) struct AuditCount {
    rows: u64,
}

impl Versioned for AuditCount {
    const NAME: &'static str = "count of the audit";
}

/// What a name stands for.
#[derive(Debug, Encode, Decode)]
pub(crate) struct NameRow {
    task: TaskId,
}

impl Versioned for NameRow {
    const NAME: &'static str = "task name";
}

/// What keeps a superseded version of a task.
#[derive(Debug, Encode, Decode)]
pub(crate) struct VersionRow {
    /// Ledger lines of this version.
    entries: u32,
}

impl Versioned for VersionRow {
    const NAME: &'static str = "superseded version";
}

/// What the time index holds of a retry.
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

/// What the time index holds of leases that end together.
#[derive(Debug, Encode, Decode)]
pub(crate) struct LeaseTimer {
    runs: Vec<RunId>,
}

impl Versioned for LeaseTimer {
    const NAME: &'static str = "lease timer";
}

/// What a queue holds of a run.
#[derive(Debug, Encode, Decode)]
pub(crate) struct QueueEntryRow {
    since: Timestamp,
}

impl Versioned for QueueEntryRow {
    const NAME: &'static str = "waiting run";
}

/// A checkpoint or an output.
#[derive(Debug, Encode, Decode)]
pub(crate) struct RunBlobRow {
    json: Json,
}

impl Versioned for RunBlobRow {
    const NAME: &'static str = "what a run left";
}

/// A row of the time index. It is stale, and to be ignored, if the task or run it speaks of no longer agrees with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimerRow {
    pub key: TimerKey,
    /// For [`campanile_model::Timer::Task`].
    pub task: Option<TaskTimer>,
    /// For [`campanile_model::Timer::Retry`]: the attempt after which the run waits.
    pub token: Option<Token>,
}

pub(crate) fn decode<T: Versioned>(bytes: &[u8]) -> StoreResult<T> {
    codec::decode(bytes).map_err(|source| StoreError::Codec { what: T::NAME, source })
}

fn get<T: Versioned>(read: &dyn Read, family: Family, key: &[u8]) -> StoreResult<Option<T>> {
    read.get(family, key)?.map(|bytes| decode(&bytes)).transpose()
}

/// The rows under these keys, in the order of the keys.
fn get_many<T: Versioned, K: AsRef<[u8]>>(read: &dyn Read, family: Family, keys: &[K]) -> StoreResult<Vec<Option<T>>> {
    let keys: Vec<&[u8]> = keys.iter().map(AsRef::as_ref).collect();
    let rows = read.get_many(family, &keys)?;
    rows.into_iter().map(|row| row.map(|bytes| decode(&bytes)).transpose()).collect()
}

/// The row as a batch leaves it, where `below` is what the engine has: read before, together with others.
fn overlaid<T: Versioned>(overlay: &Overlay, stored: Option<T>, family: Family, key: &[u8]) -> StoreResult<Option<T>> {
    match overlay.change(family, key) {
        Some(change) => change.map(decode).transpose(),
        None => Ok(stored),
    }
}

fn put<T: Versioned>(overlay: &mut Overlay, family: Family, key: Vec<u8>, row: &T) {
    overlay.put(family, key, codec::encode(row, overlay.level));
}

/// A key that does not read as its family's keys do.
pub(crate) fn bad_key(family: Family, key: &[u8]) -> StoreError {
    StoreError::Corrupt(format!("key {key:02x?} in family {}", family.0))
}
