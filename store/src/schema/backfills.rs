//! The `backfills` family (level 16).
//!
//! | Key | Value |
//! |---|---|
//! | 0, `TaskId` | `Backfills`: the task's latest backfills |
//! | 1, `TaskId` | the occurrences of the backfill in progress |
//! | 2, namespace, 0, `TaskId` | [`BackfillTimer`] of the backfill in progress |

use bincode::{Decode, Encode};
use campanile_model::codec::Versioned;
use campanile_model::{Backfills, TaskId, TaskState, Timestamp};

use super::keys::{PARTITION, kind_key};
use super::rows::{decode, get, put, scan_prefix};
use super::tasks::task_key;
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const BACKFILLS: Family = Family::lazy("backfills");

const LIST: u8 = 0;
const TIMES: u8 = 1;
const TIMER: u8 = 2;

/// When a task's backfill may start its next run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BackfillTimer {
    pub task: TaskId,
    /// Microseconds since the epoch, because the interval of a rate need not be whole milliseconds.
    pub next_micros: i64,
}

impl BackfillTimer {
    pub fn due_at(self) -> Timestamp {
        Timestamp::from_millis(self.next_micros.saturating_add(999) / 1000)
    }
}

impl Versioned for BackfillTimer {
    const NAME: &'static str = "backfill timer";
}

#[derive(Debug, Encode, Decode)]
pub(crate) struct BackfillTimes(Vec<Timestamp>);

impl Versioned for BackfillTimes {
    const NAME: &'static str = "backfill times";
}

fn key(kind: u8, task: TaskId) -> Vec<u8> {
    [&[PARTITION, kind][..], &task_key(task)].concat()
}

fn timer_key(task: &TaskState) -> Vec<u8> {
    kind_key(TIMER, &task.namespace, &task_key(task.id))
}

pub(crate) fn backfills(read: &dyn Read, task: TaskId) -> StoreResult<Backfills> {
    Ok(get(read, BACKFILLS, &key(LIST, task))?.unwrap_or_default())
}

pub(crate) fn put_backfills(overlay: &mut Overlay, task: TaskId, backfills: &Backfills) {
    put(overlay, BACKFILLS, key(LIST, task), backfills);
}

pub(crate) fn delete_backfills(overlay: &mut Overlay, task: TaskId) {
    overlay.delete(BACKFILLS, key(LIST, task));
}

pub(crate) fn backfill_times(read: &dyn Read, task: TaskId) -> StoreResult<Vec<Timestamp>> {
    Ok(get(read, BACKFILLS, &key(TIMES, task))?.map_or_else(Vec::new, |BackfillTimes(times)| times))
}

pub(crate) fn put_backfill_times(overlay: &mut Overlay, task: TaskId, times: Vec<Timestamp>) {
    put(overlay, BACKFILLS, key(TIMES, task), &BackfillTimes(times));
}

pub(crate) fn backfill_timer(read: &dyn Read, task: &TaskState) -> StoreResult<Option<BackfillTimer>> {
    get(read, BACKFILLS, &timer_key(task))
}

/// Reads the timers of the backfills in progress, in one namespace or in all.
pub(crate) fn backfill_timers(read: &dyn Read, namespace: Option<&str>) -> StoreResult<Vec<BackfillTimer>> {
    let prefix = namespace.map_or(vec![PARTITION, TIMER], |namespace| kind_key(TIMER, namespace, &[]));
    scan_prefix(read, BACKFILLS, &prefix, None).map(|row| decode(&row?.1)).collect()
}

pub(crate) fn put_backfill_timer(overlay: &mut Overlay, task: &TaskState, next_micros: i64) {
    put(overlay, BACKFILLS, timer_key(task), &BackfillTimer { task: task.id, next_micros });
}

/// Deletes the rows that only a backfill in progress has.
pub(crate) fn delete_backfill_progress(overlay: &mut Overlay, task: &TaskState) {
    overlay.delete(BACKFILLS, key(TIMES, task.id));
    overlay.delete(BACKFILLS, timer_key(task));
}
