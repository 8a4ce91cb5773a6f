//! The `steps` family (level 16), with the state of workflow runs, and `evaluations`, which lists the runs that wait
//! for the leader to evaluate expressions.
//!
//! | Key: `RunId`, then | Value |
//! |---|---|
//! | `steps`: 0 | `WorkflowRun` |
//! | `steps`: 1, step, part | `StepRow` |
//! | `steps`: 2, 3 or 8, step, part | see [`StepValue`] |
//! | `steps`: 4, time, step, part | empty: a sleep ends or a wait times out |
//! | `steps`: 5, workflow's `RunId`, step, part | empty: that step was deduplicated, and waits for this run |
//! | `steps`: 6, hash of an item, step, part | empty: the carried item has this value (level 17) |
//! | `steps`: 7, `RunId` | the payload of that earlier run of the chain (level 17) |
//! | `evaluations`: nothing | empty |

use std::ops::Bound;

use campanile_model::{EventKey, Json, RunId, StepKey, StepPart, StepRow, StepState, Timestamp, WorkflowRun};
use campanile_seam::probe_row;
#[cfg(madsim)]
use campanile_seam::sim::Detail;

use super::keys::{decode_instant, encode_instant};
use super::rows::{bad_key, decode, get, get_json, put, put_json};
use super::runs::run_key;
use crate::engine::{Family, Read, Rows};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const STEPS: Family = Family::lazy("steps");
pub const EVALUATIONS: Family = Family::lazy("evaluations");

const RUN: u8 = 0;
const ROW: u8 = 1;
const TIMER: u8 = 4;
const WAITER: u8 = 5;
const CARRIED: u8 = 6;
const PAYLOAD: u8 = 7;
/// The part of the undo of item 0.
const FIRST_ITEM_UNDO: u32 = 1 << 31;

/// The JSON values that are stored next to a step's row. The discriminant is part of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepValue {
    /// The step's output. A signal is stored here as soon as it arrives.
    Output = 2,
    /// The payload of a step or item that has not started yet, or that takes a signal. For a step with `for_each`, the
    /// list of its items, and for a carried item its value.
    Input = 3,
    /// The input of work that is in doubt, unless it is a payload of the workflow (level 18).
    Sent = 8,
}

fn encode_step(key: StepKey) -> [u8; 8] {
    let part = match key.part {
        StepPart::Whole => 0,
        StepPart::Undo => 1,
        StepPart::Item(item) => 2 + item,
        StepPart::ItemUndo(item) => FIRST_ITEM_UNDO + item,
    };
    (u64::from(key.step) << 32 | u64::from(part)).to_be_bytes()
}

fn decode_step(bytes: [u8; 8]) -> StepKey {
    let packed = u64::from_be_bytes(bytes);
    let part = match packed as u32 {
        0 => StepPart::Whole,
        1 => StepPart::Undo,
        part @ FIRST_ITEM_UNDO.. => StepPart::ItemUndo(part - FIRST_ITEM_UNDO),
        part => StepPart::Item(part - 2),
    };
    StepKey { step: (packed >> 32) as u32, part }
}

fn key(run: RunId, kind: u8, rest: &[u8]) -> Vec<u8> {
    [&run_key(run)[..], &[kind], rest].concat()
}

/// Returns the key of a timer or a waiter. `first` is the time or the waiting run.
fn pair_key(run: RunId, kind: u8, first: [u8; 8], step: StepKey) -> Vec<u8> {
    key(run, kind, [first, encode_step(step)].as_flattened())
}

fn parse_pair_key(key: &[u8]) -> StoreResult<([u8; 8], StepKey)> {
    match key.get(9..).unwrap_or_default().as_chunks() {
        ([first, step], []) => Ok((*first, decode_step(*step))),
        _ => Err(bad_key(STEPS, key)),
    }
}

/// Scans a run's rows from `start` to the end of the kind `last`.
fn scan<'a>(read: &'a dyn Read, run: RunId, start: &[u8], last: u8) -> Rows<'a> {
    read.scan(STEPS, Bound::Included(start), Bound::Excluded(&key(run, last + 1, &[])), false)
}

pub(crate) fn workflow_run(read: &dyn Read, run: RunId) -> StoreResult<Option<WorkflowRun>> {
    get(read, STEPS, &key(run, RUN, &[]))
}

pub(crate) fn put_workflow_run(overlay: &mut Overlay, run: &WorkflowRun) {
    probe_row!(Detail, Detail::Workflow(run.id, run.phase >= campanile_model::Phase::Done));
    put(overlay, STEPS, key(run.id, RUN, &[]), run);
}

pub(crate) fn delete_workflow_run(overlay: &mut Overlay, run: RunId) {
    overlay.delete(STEPS, key(run, RUN, &[]));
}

pub(crate) fn step_row(read: &dyn Read, run: RunId, step: StepKey) -> StoreResult<StepRow> {
    Ok(get(read, STEPS, &key(run, ROW, &encode_step(step)))?.unwrap_or_default())
}

pub(crate) fn put_step_row(overlay: &mut Overlay, run: RunId, step: StepKey, row: &StepRow) {
    put(overlay, STEPS, key(run, ROW, &encode_step(step)), row);
}

pub(crate) fn step_value(read: &dyn Read, run: RunId, step: StepKey, kind: StepValue) -> StoreResult<Option<Json>> {
    get_json(read, STEPS, &key(run, kind as u8, &encode_step(step)))
}

pub(crate) fn put_step_value(overlay: &mut Overlay, run: RunId, step: StepKey, kind: StepValue, json: &Json) {
    put_json(overlay, STEPS, key(run, kind as u8, &encode_step(step)), json);
}

pub(crate) fn delete_step_value(overlay: &mut Overlay, run: RunId, step: StepKey, kind: StepValue) {
    overlay.delete(STEPS, key(run, kind as u8, &encode_step(step)));
}

/// Returns a run's first timer at or after `from`.
pub(crate) fn next_step_timer(
    read: &dyn Read,
    run: RunId,
    from: Timestamp,
) -> StoreResult<Option<(Timestamp, StepKey)>> {
    let row = scan(read, run, &key(run, TIMER, &encode_instant(from)), TIMER).next().transpose()?;
    let timer = row.map(|(key, _)| parse_pair_key(&key)).transpose()?;
    Ok(timer.map(|(at, step)| (decode_instant(at), step)))
}

pub(crate) fn step_timers(read: &dyn Read, run: RunId) -> StoreResult<Vec<(Timestamp, StepKey)>> {
    let first = key(run, TIMER, &[]);
    let timers = scan(read, run, &first, TIMER).map(|row| parse_pair_key(&row?.0));
    timers.map(|timer| timer.map(|(at, step)| (decode_instant(at), step))).collect()
}

pub(crate) fn put_step_timer(overlay: &mut Overlay, run: RunId, at: Timestamp, step: StepKey) {
    overlay.put(STEPS, pair_key(run, TIMER, encode_instant(at), step), Vec::new());
}

pub(crate) fn delete_step_timer(overlay: &mut Overlay, run: RunId, at: Timestamp, step: StepKey) {
    overlay.delete(STEPS, pair_key(run, TIMER, encode_instant(at), step));
}

/// Returns at most `max` of the steps that wait for `holder`, each with its workflow run.
pub(crate) fn step_waiters(read: &dyn Read, holder: RunId, max: usize) -> StoreResult<Vec<(RunId, StepKey)>> {
    let rows = scan(read, holder, &key(holder, WAITER, &[]), WAITER).take(max);
    rows.map(|row| parse_pair_key(&row?.0).map(|(run, step)| (RunId(u64::from_be_bytes(run)), step))).collect()
}

pub(crate) fn put_step_waiter(overlay: &mut Overlay, holder: RunId, run: RunId, step: StepKey) {
    overlay.put(STEPS, pair_key(holder, WAITER, run_key(run), step), Vec::new());
}

pub(crate) fn delete_step_waiter(overlay: &mut Overlay, holder: RunId, run: RunId, step: StepKey) {
    overlay.delete(STEPS, pair_key(holder, WAITER, run_key(run), step));
}

fn carried_key(run: RunId, item: &Json, step: StepKey) -> Vec<u8> {
    key(run, CARRIED, &[&EventKey::of(Some(item)).0.to_be_bytes()[..], &encode_step(step)].concat())
}

/// Returns the first carried item of a step that has this value.
pub(crate) fn carried_item(read: &dyn Read, run: RunId, step: u32, item: &Json) -> StoreResult<Option<StepKey>> {
    let [lower, upper] = [step, step + 1].map(|step| carried_key(run, item, StepKey::whole(step)));
    let row = read.scan(STEPS, Bound::Included(&lower), Bound::Excluded(&upper), false).next().transpose()?;
    row.map(|(key, _)| key.last_chunk().copied().map(decode_step).ok_or_else(|| bad_key(STEPS, &key))).transpose()
}

pub(crate) fn put_carried_item(overlay: &mut Overlay, run: RunId, step: StepKey, item: &Json) {
    overlay.put(STEPS, carried_key(run, item, step), Vec::new());
    put_step_value(overlay, run, step, StepValue::Input, item);
}

/// Keeps a carried item from being found by this value.
pub(crate) fn unlist_carried_item(overlay: &mut Overlay, run: RunId, step: StepKey, item: &Json) {
    overlay.delete(STEPS, carried_key(run, item, step));
}

pub(crate) fn delete_carried_item(overlay: &mut Overlay, run: RunId, step: StepKey, item: &Json) {
    unlist_carried_item(overlay, run, step, item);
    for kind in [ROW, StepValue::Output as u8, StepValue::Input as u8] {
        overlay.delete(STEPS, key(run, kind, &encode_step(step)));
    }
}

/// Returns the copy that `run` has of the payload of an earlier run of its chain.
pub(crate) fn earlier_payload(read: &dyn Read, run: RunId, earlier: RunId) -> StoreResult<Option<Json>> {
    get_json(read, STEPS, &key(run, PAYLOAD, &run_key(earlier)))
}

pub(crate) fn put_earlier_payload(overlay: &mut Overlay, run: RunId, earlier: RunId, payload: &Json) {
    put_json(overlay, STEPS, key(run, PAYLOAD, &run_key(earlier)), payload);
}

/// A row of a workflow run's steps, as removal sees it.
pub(crate) struct RemovableRow {
    pub key: Vec<u8>,
    /// The run that goes with the row.
    pub owned_run: Option<RunId>,
    /// The child workflow's run that stays as long as the row does.
    pub held_run: Option<RunId>,
    /// For a step or an item that has failed: the step, and the run of its task.
    pub failed_run: Option<(u32, RunId)>,
}

/// Returns at most `max` of the rows of a workflow run's steps.
pub(crate) fn removable_step_rows(read: &dyn Read, run: RunId, max: usize) -> StoreResult<Vec<RemovableRow>> {
    let removable = |(key, value): (Vec<u8>, Vec<u8>)| {
        let row: Option<StepRow> = is_step_row_key(&key).then(|| decode(&value)).transpose()?;
        let held_run = row.as_ref().and_then(|row| row.record.latest.filter(|_| row.record.holds_latest));
        let failed = row.as_ref().filter(|row| row.stage.state() == StepState::Failed && !row.record.is_shared);
        let step = key.last_chunk().map(|step| decode_step(*step).step);
        let failed_run = step.zip(failed.and_then(|row| row.record.latest));
        Ok(RemovableRow { key, held_run, failed_run, owned_run: row.and_then(|row| row.run.filter(|_| row.owns_run)) })
    };
    scan(read, run, &key(run, ROW, &[]), StepValue::Sent as u8).take(max).map(|row| removable(row?)).collect()
}

/// A row of a workflow run's steps, as erasure sees it.
pub(crate) enum ErasableRow {
    Step(StepKey, Box<StepRow>),
    /// An input, an output or a payload, or the hash of one.
    Value,
    /// A timer or a waiter.
    Other,
}

/// Iterates over the rows of a workflow run's steps after the key `after`, each with its key and its size.
pub(crate) fn erasable_step_rows<'a>(
    read: &'a dyn Read,
    run: RunId,
    after: &[u8],
) -> impl Iterator<Item = StoreResult<(Vec<u8>, usize, ErasableRow)>> + use<'a> {
    let start = key(run, ROW, &[]).max([after, &[0]].concat());
    scan(read, run, &start, StepValue::Sent as u8).map(|row| {
        let (key, value) = row?;
        let erasable = match (key.get(8), key.last_chunk()) {
            (Some(&ROW), Some(step)) => ErasableRow::Step(decode_step(*step), Box::new(decode(&value)?)),
            (Some(&TIMER | &WAITER), _) => ErasableRow::Other,
            _ => ErasableRow::Value,
        };
        Ok((key, value.len(), erasable))
    })
}

/// Adds a run to `evaluations`, or removes it.
pub(crate) fn set_needs_evaluation(overlay: &mut Overlay, run: RunId, is_needed: bool) {
    if is_needed {
        overlay.put(EVALUATIONS, run_key(run).to_vec(), Vec::new());
    } else {
        overlay.delete(EVALUATIONS, run_key(run).to_vec());
    }
}

/// Returns at most `max` runs of `evaluations`, starting with `from`.
pub(crate) fn runs_to_evaluate(read: &dyn Read, from: RunId, max: usize) -> StoreResult<Vec<RunId>> {
    let rows = read.scan(EVALUATIONS, Bound::Included(&run_key(from)), Bound::Unbounded, false).take(max);
    let parse = |key: Vec<u8>| key[..].try_into().map(u64::from_be_bytes).map_err(|_| bad_key(EVALUATIONS, &key));
    rows.map(|row| parse(row?.0).map(RunId)).collect()
}

pub(crate) fn is_step_row_key(key: &[u8]) -> bool {
    key.get(8) == Some(&ROW)
}
