//! Lookups over several rows that `apply` and `view` both need, so that both get the same answer.

use campanile_model::json::Text;
use campanile_model::{Json, LedgerRow, Level, Run, RunId, TaskId, TaskSpec, TaskState, limits};

use crate::engine::Read;
use crate::error::StoreResult;
use crate::keys::RunBlob;
use crate::tables;

/// A run, live or finished.
pub fn run(read: &dyn Read, id: RunId) -> StoreResult<Option<Run>> {
    match tables::live_run(read, id)? {
        Some(run) => Ok(Some(run)),
        None => tables::finished_run(read, id),
    }
}

/// The newest `max` live runs of a task, in log order. They are found in its ledger, because only a task that tracks its
/// runs lists them. If there are fewer, the whole ledger is read.
pub fn live_runs_of(read: &dyn Read, task: &TaskState, max: usize) -> StoreResult<Vec<RunId>> {
    let ledger_runs = tables::newest_ledger_rows(read, task.id).filter_map(|row| match row {
        Ok((_, LedgerRow::Fired { run })) => Some(Ok(run)),
        Ok((_, LedgerRow::Range { .. })) => None,
        Err(error) => Some(Err(error)),
    });
    let one_shot_run = task.one_shot_run.map(|(_, run)| Ok(run));
    let mut live = Vec::new();
    for run in one_shot_run.into_iter().chain(ledger_runs) {
        if live.len() >= max {
            break;
        }
        let run = run?;
        if tables::is_live(read, run)? {
            live.push(run);
        }
    }
    live.sort_unstable();
    Ok(live)
}

/// The task and version whose updates concern a run: for a part those of the whole run, otherwise its own.
pub fn definition_of(read: &dyn Read, subject: &Run, level: Level) -> StoreResult<(TaskId, u32)> {
    let part = subject.part().filter(|_| level >= Level::V16);
    let parent = part.map(|part| run(read, part.of)).transpose()?.flatten();
    Ok(parent.map_or((subject.task, subject.version), |parent| (parent.task, parent.version)))
}

/// The payload that a run passes on to its successors. A run that is itself a successor passes on the payload that it
/// got in this way, so payloads do not grow along a chain.
pub fn original_payload(read: &dyn Read, run: &Run, spec: &TaskSpec, level: Level) -> StoreResult<Option<Json>> {
    if level < Level::V16 {
        return Ok(None);
    }
    let run_payload =
        if run.own_payload { tables::run_blob(read, run.id, RunBlob::Payload)? } else { spec.payload.clone() };
    let payload = match run.flow.as_ref().and_then(|flow| flow.caused_by) {
        Some(_) => run_payload.and_then(|outcome| Text::from(&outcome).fields()?.get("payload")?.as_str().parse().ok()),
        None => run_payload,
    };
    // The replay of a successor has a whole outcome as its payload, which may be larger.
    Ok(payload.filter(|payload| payload.len() <= limits::PAYLOAD_BYTES))
}
