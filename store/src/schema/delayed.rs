//! The `delayed` family (level 17): jobs that are not due yet. Their payloads are stored like those of runs.
//!
//! | Key | Value |
//! |---|---|
//! | 0, `RunId` | `DelayedJob` |
//! | 1, instant, `TaskId`, `RunId` or 0 | empty (a `DelayTimer`) |
//! | 2, `TaskId`, `due_at`, `RunId` | empty |
//! | 3, the turn of a live run that was delayed | its `RunId`, as in a key |

use std::ops::Bound;

use campanile_model::{DelayTimer, DelayedJob, RunId, TaskId, Timestamp};

use super::keys::{PARTITION, decode_instant, encode_instant};
use super::rows::{bad_key, decode, get, put};
use super::run_index::RunPosition;
use super::runs::{parse_run_suffix, run_key};
use super::tasks::task_key;
use crate::engine::{Family, Read};
use crate::error::{StoreError, StoreResult};
use crate::overlay::Overlay;

pub const DELAYED: Family = Family::lazy("delayed");

const JOB: u8 = 0;
const TIMER: u8 = 1;
const OF_TASK: u8 = 2;
const TURN: u8 = 3;

fn id_key(kind: u8, id: RunId) -> Vec<u8> {
    [&[PARTITION, kind][..], &run_key(id)].concat()
}

fn job_key(id: RunId) -> Vec<u8> {
    id_key(JOB, id)
}

fn turn_key(turn: RunId) -> Vec<u8> {
    id_key(TURN, turn)
}

fn timer_prefix(at: Timestamp) -> Vec<u8> {
    [&[PARTITION, TIMER][..], &encode_instant(at)].concat()
}

fn delay_timer_key(DelayTimer { at, task, job }: DelayTimer) -> Vec<u8> {
    [&timer_prefix(at)[..], &task_key(task), &run_key(job.unwrap_or_default())].concat()
}

fn of_task_key(task: TaskId, due_at: Timestamp, id: RunId) -> Vec<u8> {
    [&[PARTITION, OF_TASK][..], &task_key(task), &encode_instant(due_at), &run_key(id)].concat()
}

pub(crate) fn delayed_job(read: &dyn Read, id: RunId) -> StoreResult<Option<DelayedJob>> {
    get(read, DELAYED, &job_key(id))
}

/// Reads a job that another row lists. A missing job is corruption.
pub(crate) fn required_delayed_job(read: &dyn Read, id: RunId) -> StoreResult<DelayedJob> {
    delayed_job(read, id)?.ok_or_else(|| StoreError::Corrupt(format!("job {id} is listed as delayed but has no row")))
}

/// Iterates over the jobs of all namespaces whose ids are at least `from` and below `before`.
pub(crate) fn delayed_jobs<'a>(
    read: &'a dyn Read,
    from: RunId,
    before: RunId,
    newest_first: bool,
) -> impl Iterator<Item = StoreResult<DelayedJob>> + use<'a> {
    let [lower, upper] = [from, before.max(from)].map(|id| id_key(JOB, id));
    read.scan(DELAYED, Bound::Included(&lower), Bound::Excluded(&upper), newest_first).map(|row| decode(&row?.1))
}

/// Iterates over a task's jobs by due time and id, between two such positions that are both left out.
pub(crate) fn delayed_jobs_of(
    read: &dyn Read,
    task: TaskId,
    after: Option<RunPosition>,
    before: Option<RunPosition>,
    latest_first: bool,
) -> impl Iterator<Item = StoreResult<DelayedJob>> {
    let ends = [after.unwrap_or((Timestamp::MIN, RunId(0))), before.unwrap_or((Timestamp::LAST, RunId(u64::MAX)))];
    let [lower, upper] = ends.map(|(at, id)| of_task_key(task, at, id));
    read.scan(DELAYED, Bound::Excluded(&lower), Bound::Excluded(&upper), latest_first)
        .map(|row| required_delayed_job(read, parse_run_suffix(DELAYED, &row?.0)?))
}

/// Rewrites a job whose due time has not changed.
pub(crate) fn update_delayed_job(overlay: &mut Overlay, job: &DelayedJob) {
    put(overlay, DELAYED, job_key(job.id), job);
}

pub(crate) fn put_delayed_job(overlay: &mut Overlay, job: &DelayedJob) {
    update_delayed_job(overlay, job);
    overlay.put(DELAYED, of_task_key(job.task, job.due_at, job.id), Vec::new());
    put_delay_timer(overlay, job.timer());
}

pub(crate) fn delete_delayed_job(overlay: &mut Overlay, job: &DelayedJob) {
    overlay.delete(DELAYED, job_key(job.id));
    overlay.delete(DELAYED, of_task_key(job.task, job.due_at, job.id));
    delete_delay_timer(overlay, job.timer());
}

/// Iterates over the timers from `from` on, soonest first.
pub(crate) fn delay_timers(read: &dyn Read, from: Timestamp) -> impl Iterator<Item = StoreResult<DelayTimer>> {
    let lower = timer_prefix(from);
    let upper = [PARTITION, TIMER + 1];
    read.scan(DELAYED, Bound::Included(&lower), Bound::Excluded(&upper), false).map(|row| {
        let (key, _) = row?;
        let (&[at, task, job], []) = key[2..].as_chunks() else { return Err(bad_key(DELAYED, &key)) };
        let job = Some(RunId(u64::from_be_bytes(job))).filter(|job| *job != RunId::default());
        Ok(DelayTimer { at: decode_instant(at), task: TaskId(u64::from_be_bytes(task)), job })
    })
}

pub(crate) fn has_delay_timer(read: &dyn Read, timer: DelayTimer) -> StoreResult<bool> {
    Ok(read.get(DELAYED, &delay_timer_key(timer))?.is_some())
}

pub(crate) fn put_delay_timer(overlay: &mut Overlay, timer: DelayTimer) {
    overlay.put(DELAYED, delay_timer_key(timer), Vec::new());
}

pub(crate) fn delete_delay_timer(overlay: &mut Overlay, timer: DelayTimer) {
    overlay.delete(DELAYED, delay_timer_key(timer));
}

/// Returns the live run that has this turn, if it was delayed. See [`campanile_model::Run::turn`].
pub(crate) fn run_of_turn(read: &dyn Read, turn: RunId) -> StoreResult<Option<RunId>> {
    read.get(DELAYED, &turn_key(turn))?.map(|id| parse_run_suffix(DELAYED, &id)).transpose()
}

pub(crate) fn put_turn(overlay: &mut Overlay, turn: RunId, run: RunId) {
    overlay.put(DELAYED, turn_key(turn), run_key(run).to_vec());
}

pub(crate) fn delete_turn(overlay: &mut Overlay, turn: RunId) {
    overlay.delete(DELAYED, turn_key(turn));
}

pub(crate) fn delayed_job_prefix() -> [u8; 2] {
    [PARTITION, JOB]
}
