//! The `time` family: the index of timers by time. Rows are deleted only in ranges, so readers must skip stale ones.
//!
//! | Key | Value |
//! |---|---|
//! | `wake_at`, kind, id | `TaskTimer`, a token, or runs |

use bincode::{Decode, Encode};
use campanile_model::codec::Versioned;
use campanile_model::{LogPosition, Millis, RunId, TaskId, Timer, Timestamp, Token};

use super::keys::{decode_instant, instant_prefix};
use super::rows::{bad_key, decode, get, put};
use crate::effect::TaskTimer;
use crate::engine::{Family, KeyValue, Read};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const TIME: Family = Family::new("time");

/// A position in the time index. It sorts like its encoded key: by instant, then kind, then id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TimerKey {
    pub wake_at: Timestamp,
    pub timer: Timer,
}

impl TimerKey {
    /// Returns the last possible key before `instant`, so that a scan after it starts at that instant.
    pub fn before(instant: Timestamp) -> Self {
        let last = LogPosition::new((1 << 40) - 1, LogPosition::POSITIONS_PER_ENTRY - 1);
        Self { wake_at: instant.saturating_sub(Millis(1)), timer: Timer::Leases(last) }
    }
}

/// Encodes a timer's key in `time`.
pub fn timer_key(key: TimerKey) -> Vec<u8> {
    let (kind, id) = match key.timer {
        Timer::Task(id) => (0, id.0),
        Timer::Retry(id) => (1, id.0),
        Timer::Expire(id) => (2, id.0),
        Timer::Leases(position) => (3, position.0),
    };
    let mut bytes = Vec::with_capacity(18);
    bytes.extend_from_slice(&instant_prefix(key.wake_at));
    bytes.push(kind);
    bytes.extend_from_slice(&id.to_be_bytes());
    bytes
}

pub fn parse_timer_key(key: &[u8]) -> Option<TimerKey> {
    let (_, rest) = key.split_first()?;
    let (at, rest) = rest.split_first_chunk::<8>()?;
    let (&kind, id) = rest.split_first()?;
    let id = u64::from_be_bytes(id.try_into().ok()?);
    let timer = match kind {
        0 => Timer::Task(TaskId(id)),
        1 => Timer::Retry(RunId(id)),
        2 => Timer::Expire(TaskId(id)),
        3 => Timer::Leases(LogPosition(id)),
        _ => return None,
    };
    Some(TimerKey { wake_at: decode_instant(*at), timer })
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

/// A row of the time index. If its task or run no longer matches it, the row is stale and must be ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimerRow {
    pub key: TimerKey,
    /// Set for [`campanile_model::Timer::Task`].
    pub task: Option<TaskTimer>,
    /// Set for [`campanile_model::Timer::Retry`]: the run's token when the timer was armed.
    pub token: Option<Token>,
}

pub(crate) fn decode_timer_row((key, value): KeyValue) -> StoreResult<TimerRow> {
    let key = parse_timer_key(&key).ok_or_else(|| bad_key(TIME, &key))?;
    Ok(match key.timer {
        Timer::Task(_) => TimerRow { key, task: Some(decode(&value)?), token: None },
        Timer::Retry(_) => TimerRow { key, task: None, token: Some(decode::<RetryTimer>(&value)?.token) },
        Timer::Expire(_) | Timer::Leases(_) => TimerRow { key, task: None, token: None },
    })
}

/// Reads the runs listed in a lease timer. Returns no runs if the timer has been removed.
pub(crate) fn lease_timer_runs(read: &dyn Read, key: TimerKey) -> StoreResult<Vec<RunId>> {
    let row: Option<LeaseTimer> = get(read, TIME, &timer_key(key))?;
    Ok(row.map_or_else(Vec::new, |row| row.runs))
}

pub(crate) fn put_task_timer(overlay: &mut Overlay, wake_at: Timestamp, task: TaskId, timer: &TaskTimer) {
    put(overlay, TIME, timer_key(TimerKey { wake_at, timer: Timer::Task(task) }), timer);
}

pub(crate) fn put_retry_timer(overlay: &mut Overlay, wake_at: Timestamp, run: RunId, token: Token) {
    put(overlay, TIME, timer_key(TimerKey { wake_at, timer: Timer::Retry(run) }), &RetryTimer { token });
}

/// Arms a task's expiry timer. The key holds all the data, so the value is empty.
pub(crate) fn put_expiry_timer(overlay: &mut Overlay, wake_at: Timestamp, task: TaskId) {
    overlay.put(TIME, timer_key(TimerKey { wake_at, timer: Timer::Expire(task) }), Vec::new());
}

pub(crate) fn put_lease_timer(overlay: &mut Overlay, key: TimerKey, runs: Vec<RunId>) {
    put(overlay, TIME, timer_key(key), &LeaseTimer { runs });
}
