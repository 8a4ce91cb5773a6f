//! Converts a state. Keys that are not ids gain a partition. Three rows have another layout, and all others are copied.

use std::ops::Bound;
use std::sync::Arc;

use bincode::{Decode, Encode};
use campanile_model::codec::{self, CodecError};
use campanile_model::{
    AttemptResult, Level, Millis, Next, NodeId, OnFinish, OpenRange, Origin, Overlap, Retention, Run, RunId, RunState,
    Tally, TaskId, TaskState, TaskStatus, Timestamp, Token,
};

use crate::dump::{DumpPage, Loader};
use crate::engine::{Disk, Family, KeyValue};
use crate::error::{StoreError, StoreResult};
use crate::schema::{self, AppliedPosition};
use crate::snapshot::Snapshots;

const BATCH_ROWS: usize = 10_000;

/// The fields of a task's row up to `version_at`.
#[derive(Encode, Decode)]
struct TaskHead(TaskId, String, String, TaskStatus, u32, Timestamp, Timestamp);

/// From `next` to `live`.
#[derive(Encode, Decode)]
struct TaskMiddle(TaskProgress, Overlap, Option<u32>, Retention, OnFinish, Millis, Vec<RunId>);

#[derive(Encode, Decode)]
struct TaskProgress(Option<Next>, Timestamp, u64, Option<u32>, u32, u32, bool, Option<Millis>);

/// From `one_shot_run` to the end.
#[derive(Encode, Decode)]
struct TaskTail(Option<(Timestamp, RunId)>, Option<OpenRange>, u32, u32, Tally, Tally);

/// The fields of a run's row before its attempts.
#[derive(Encode, Decode)]
struct RunHead(
    (RunId, TaskId, u32, Timestamp, Origin, Timestamp, Timestamp, RunState),
    (u32, Token, NodeId, u64, Option<Timestamp>, Option<Timestamp>),
);

type Attempt<Status> = (u32, Token, NodeId, Timestamp, AttemptResult, Option<Status>, String);

/// Returns a row of version 1 with these fields.
fn row_of(fields: &impl Encode) -> Vec<u8> {
    let mut row = vec![1];
    codec::encode_body(fields, &mut row);
    row
}

/// Adds `since` and `last_ended`.
fn task(body: &[u8]) -> Result<Vec<u8>, CodecError> {
    let (head, middle, tail): (TaskHead, TaskMiddle, TaskTail) = codec::decode_body("task of format 1", body)?;
    let created_at = head.5;
    let version_at = head.6;
    let task: TaskState = codec::decode(&row_of(&(head, version_at, middle, created_at, tail)))?;
    Ok(codec::encode(&task, Level::FIRST))
}

/// Widens the status of each attempt.
fn run(body: &[u8]) -> Result<Vec<u8>, CodecError> {
    let (head, attempts): (RunHead, Vec<Attempt<u16>>) = codec::decode_body("run of format 1", body)?;
    let widen = |(number, token, node, at, result, status, error): Attempt<u16>| -> Attempt<i32> {
        (number, token, node, at, result, status.map(i32::from), error)
    };
    let run: Run = codec::decode(&row_of(&(head, attempts.into_iter().map(widen).collect::<Vec<_>>())))?;
    Ok(codec::encode(&run, Level::FIRST))
}

fn convert(family: Family, (mut key, mut value): KeyValue) -> StoreResult<KeyValue> {
    let undecodable = |source| StoreError::Codec { what: "row of format 1", source };
    match family {
        schema::TASKS => value = task(value.get(1..).unwrap_or_default()).map_err(undecodable)?,
        schema::LIVE | schema::RUNS => value = run(value.get(1..).unwrap_or_default()).map_err(undecodable)?,
        // A task's timer had version 3, and the other timers version 1.
        schema::TIME => value.first_mut().into_iter().for_each(|version| *version = 1),
        // The key ends with a key of `idem`.
        schema::IDEM_EXPIRY => key.insert(key.len().min(8), schema::PARTITION),
        _ => {}
    }
    if [schema::META, schema::NAMES, schema::TIME, schema::IDEM, schema::IDEM_EXPIRY, schema::NODES].contains(&family) {
        key.insert(0, schema::PARTITION);
    }
    Ok((key, value))
}

/// Loads the state on `source` into `target`, and returns its log index. Opening `source` changes its files.
pub fn convert_state(source: Arc<dyn Disk>, target: &Loader) -> StoreResult<u64> {
    let (_snapshots, generation) = Snapshots::open(source, &schema::FAMILIES)?;
    let engine = generation.engine();
    for family in schema::FAMILIES {
        let mut rows = engine.scan(family, Bound::Unbounded, Bound::Unbounded, false).peekable();
        while rows.peek().is_some() {
            let rows = rows.by_ref().take(BATCH_ROWS).map(|row| convert(family, row?)).collect::<StoreResult<_>>()?;
            target.add(DumpPage { family: family.name.to_owned(), rows, next: None })?;
        }
    }
    let position = engine.get(schema::META, schema::POSITION)?.map(|row| schema::decode::<AppliedPosition>(&row));
    Ok(position.transpose()?.unwrap_or_default().index)
}
