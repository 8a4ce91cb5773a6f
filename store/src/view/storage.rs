//! Counts bytes: those that a command would write beyond its own size, and those that tasks have stored.

use std::collections::BTreeMap;
use std::ops::Bound;

use campanile_model::{Command, RunId, RunSource, TaskId, WorkflowAction, limits};

use super::{Page, View};
use crate::StoreResult;
use crate::schema::{self, RunBlob};

/// The most bytes that one page counts.
const PAGE_BYTES: usize = 32 << 20;

impl View {
    /// Adds up a page of the rows of definitions and runs, by task. A cursor is a family's number and a key.
    pub fn stored_bytes(&self, cursor: Option<&[u8]>) -> StoreResult<Page<(TaskId, u64)>> {
        let (&first, mut after) = cursor.and_then(<[u8]>::split_first).unwrap_or((&0, &[]));
        let mut totals = BTreeMap::<TaskId, u64>::new();
        let mut rows = 0;
        let mut bytes = 0;
        for (number, family) in (0..).zip([schema::SPECS, schema::LIVE, schema::RUNS]).skip(first.into()) {
            for row in self.read().scan(family, Bound::Excluded(std::mem::take(&mut after)), Bound::Unbounded, false) {
                let (key, value) = row?;
                let id = u64::from_be_bytes(key.first_chunk().copied().unwrap_or_default());
                let task = if family == schema::SPECS {
                    Some(TaskId(id))
                } else {
                    self.run_or_delayed(RunId(id))?.map(|run| run.task)
                };
                *totals.entry(task.unwrap_or_default()).or_default() += (key.len() + value.len()) as u64;
                rows += 1;
                bytes += value.len();
                if rows == limits::SCAN_ROWS || bytes >= PAGE_BYTES {
                    return Ok(Page {
                        items: totals.into_iter().collect(),
                        next: Some([&[number], &key[..]].concat()),
                    });
                }
            }
        }
        Ok(Page { items: totals.into_iter().collect(), next: None })
    }

    /// Returns the size of the stored payload that a retry would copy to its new run, and zero for other commands.
    pub fn copied_bytes(&self, command: &Command) -> StoreResult<usize> {
        let retried = match command.inner() {
            Command::RetryRun(retry) => retry.run,
            Command::StartRun(start) => match start.what {
                RunSource::Again(run) | RunSource::Letter(run) | RunSource::Forced(run) => run,
                RunSource::Task(_) => return Ok(0),
            },
            Command::Workflow(command) if matches!(command.action, WorkflowAction::Retry(_)) => command.run,
            _ => return Ok(0),
        };
        Ok(self.read().get(schema::RUNS, &schema::run_blob_key(retried, RunBlob::Payload))?.map_or(0, |row| row.len()))
    }
}
