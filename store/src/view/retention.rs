//! Finds the ledger entries that a task's retention no longer keeps, from level 17 on.
//!
//! An entry goes if it is old and not among the last `retention.runs`, or if the task has more than
//! [`limits::LEDGER_LINES`] entries. The entries of live runs and of failed work neither go nor count towards that
//! limit. The search continues from a cursor, so its cost does not depend on how many of those there are.
//!
//! A job that has just succeeded stays beyond the limit for [`limits::RESULT_KEPT`].

use std::ops::Bound;

use campanile_model::{LedgerRow, Millis, Origin, Run, RunState, TaskId, TaskState, Timestamp, limits};
use campanile_seam::knob;

use super::View;
use crate::batches::in_batches;
use crate::error::StoreResult;
use crate::schema::{self, LedgerKey, RunBlob};
use crate::{dead_letters, lookups};

/// How many of a task's oldest runs, and of its newest, estimate the size of all.
const SIZE_SAMPLES: usize = 8;
/// What a run counts beside its payload and its output.
const RUN_BYTES: u64 = 2048;

/// Where a search continues, and what it has left behind. The default is the start of the ledger.
///
/// What was left behind may have become removable since. A search that goes on from here then removes too little, and
/// so a caller must start again now and then.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrimCursor {
    after: Option<LedgerKey>,
    /// The entries that were passed and that [`campanile_model::TaskCounts::failed`] counted, and the other ones.
    failed: u64,
    others: u64,
}

impl TrimCursor {
    /// Returns how many entries lie behind the cursor.
    pub fn passed(&self) -> u64 {
        self.failed + self.others
    }
}

/// One step of a search.
#[derive(Debug, Default)]
pub struct LedgerExcess {
    /// The entries to remove, oldest first.
    pub entries: Vec<(Timestamp, Origin)>,
    /// They all end before this instant.
    pub before: Timestamp,
    /// Where to continue if they are all removed, and where if not.
    pub next: TrimCursor,
    pub again: TrimCursor,
    /// Whether the step ended at its own limit.
    pub has_more: bool,
    /// When the entry at which the search has ended becomes old.
    pub old_at: Option<Timestamp>,
    /// When that entry goes, if it stays only because its result is new.
    pub result_expires_at: Option<Timestamp>,
}

impl View {
    /// Reads `max` tasks after one. Returns those that have more entries than their retention's number of runs, and the
    /// task after which to continue.
    pub fn tasks_over_retention(&self, after: TaskId, max: usize) -> StoreResult<(Vec<TaskId>, Option<TaskId>)> {
        let rows = self.read().scan(schema::TASKS, Bound::Excluded(&schema::task_key(after)), Bound::Unbounded, false);
        let mut found = Vec::new();
        for (count, row) in (1..).zip(rows) {
            let task: TaskState = schema::decode(&row?.1)?;
            found.extend((task.lines > task.retention.runs).then_some(task.id));
            if count == max {
                return Ok((found, Some(task.id)));
            }
        }
        Ok((found, None))
    }

    /// Finds at most `max` entries to remove by the retention of `task`, which may differ from the stored one. The entry
    /// of the occurrence `needed` stays.
    pub fn ledger_excess(
        &self,
        task: &TaskState,
        needed: Option<Timestamp>,
        from: TrimCursor,
        now: Timestamp,
        max: usize,
    ) -> StoreResult<LedgerExcess> {
        let mut found = LedgerExcess { next: from, again: from, ..LedgerExcess::default() };
        let counts = self.task_counts(task)?;
        let kept = u64::from(task.retention.runs);
        let limit = u64::from(knob!(LedgerEntries, limits::LEDGER_LINES));
        // What lies behind the cursor and may no longer be counted must not push out newer entries.
        let exempt = counts.live + counts.failed.max(from.failed) + from.others;
        let mut over_limit = u64::from(task.lines).saturating_sub(exempt + limit);
        let mut over_retention = u64::from(task.lines).saturating_sub(from.passed() + kept);
        // The last `retention.runs` runs are kept, however many entries of skipped occurrences lie between them.
        let fired = task.tally.fired.saturating_sub(task.folded.fired + u64::from(task.one_shot_run.is_some()));
        let mut older_runs = fired.saturating_sub(from.passed() + kept);
        let max_results =
            if over_limit > 0 { limits::RESULTS_KEPT_BYTES / self.mean_run_bytes(task.id, from)? } else { 0 };
        if (over_limit, over_retention) == (0, 0) {
            return Ok(found);
        }
        let rows = in_batches(schema::ledger_rows_after(self.read(), task.id, from.after), |rows| self.with_runs(rows));
        for (scanned, row) in rows.enumerate() {
            found.has_more = found.entries.len() == max || scanned == knob!(ScanRows, limits::SCAN_ROWS);
            if found.has_more || (over_limit, over_retention) == (0, 0) {
                break;
            }
            let (key, row, run) = row?;
            let last = if let LedgerRow::Range { last, .. } = row { last } else { key.scheduled_at };
            let is_fired = matches!(row, LedgerRow::Fired { .. });
            // A job may have waited for long, and a backfill's run is for a past occurrence.
            let ended = run.as_ref().filter(|_| key.origin != Origin::Schedule).and_then(|run| run.finished_at);
            let is_old = ended.unwrap_or(last) < now.saturating_sub(task.retention.age);
            if over_limit == 0 && (!is_old || (is_fired && older_runs == 0)) {
                found.old_at = (!is_old).then(|| ended.unwrap_or(last).saturating_add(task.retention.age));
                break;
            }
            let succeeded_at = ended.filter(|_| run.as_ref().is_some_and(|run| run.state == RunState::Succeeded));
            let expires_at = succeeded_at.map(|at| at.saturating_add(limits::RESULT_KEPT.min(task.retention.age)));
            if over_limit <= max_results && expires_at > Some(now) {
                found.result_expires_at = expires_at;
                break;
            }
            over_retention = over_retention.saturating_sub(1);
            older_runs = older_runs.saturating_sub(is_fired.into());
            let is_live = run.as_ref().is_some_and(|run| !run.state.is_finished());
            let is_kept = run.as_ref().map_or(Ok(false), |run| self.is_kept_failure(run, task, now))?;
            let is_held = run.as_ref().map_or(Ok(false), |run| self.is_held_run(run))?;
            let is_needed =
                key.origin == Origin::Schedule && needed.is_some_and(|at| (key.scheduled_at..=last).contains(&at));
            let is_counted = match run.as_ref().filter(|run| run.details.is_counted) {
                Some(run) => (is_live && run.counts_while_live()) || self.is_open_failure(run, task)?,
                None => false,
            };
            over_limit = over_limit.saturating_sub((!is_counted).into());
            found.next.after = Some(key);
            if is_kept && is_counted {
                found.next.failed += 1;
            } else if is_kept || is_live || is_held || is_needed {
                found.next.others += 1;
            } else {
                found.entries.push((key.scheduled_at, key.origin));
                found.before = found.before.max(last.saturating_add(Millis(1)));
            }
            if found.entries.is_empty() {
                found.again = found.next;
            }
        }
        Ok(found)
    }

    /// Adds to each ledger entry its run, if it has one.
    fn with_runs(&self, rows: Vec<(LedgerKey, LedgerRow)>) -> StoreResult<Vec<(LedgerKey, LedgerRow, Option<Run>)>> {
        let ids: Vec<_> = rows.iter().filter_map(|(_, row)| row.run()).collect();
        let mut runs = lookups::runs_or_delayed(self.read(), &ids)?.into_iter().peekable();
        let mut read = Vec::with_capacity(rows.len());
        for (key, row) in rows {
            let run = row.run().map(|id| runs.next_if(|run| run.id == id).map_or_else(|| self.required_run(id), Ok));
            read.push((key, row, run.transpose()?));
        }
        Ok(read)
    }

    fn mean_run_bytes(&self, task: TaskId, from: TrimCursor) -> StoreResult<u64> {
        let oldest = schema::ledger_rows_after(self.read(), task, from.after).take(SIZE_SAMPLES);
        let mut bytes = 0;
        for row in oldest.chain(schema::newest_ledger_rows(self.read(), task).take(SIZE_SAMPLES)) {
            let Some(run) = row?.1.run() else { continue };
            for blob in [RunBlob::Payload, RunBlob::Output] {
                bytes += self.run_blob(run, blob)?.map_or(0, |json| json.len());
            }
        }
        Ok(RUN_BYTES + (bytes / (2 * SIZE_SAMPLES)) as u64)
    }

    fn is_kept_failure(&self, run: &Run, task: &TaskState, now: Timestamp) -> StoreResult<bool> {
        let retention_of = |queue: &[u8]| Ok(schema::queue(self.read(), queue)?.and_then(|row| row.settings.retention));
        dead_letters::is_kept(self.read(), run, task, now, retention_of)
    }

    /// Returns whether the parent or a retry of a run may still undo or continue it.
    fn is_held_run(&self, run: &Run) -> StoreResult<bool> {
        if self.chains().may_be_continued(run, self.level())? {
            return Ok(true);
        }
        Ok(run.is_workflow()
            && (self.workflow_run(run.id)?.is_some_and(|workflow| workflow.holders > 0)
                || self.chains().is_needed_for_undos(run)?))
    }

    fn is_open_failure(&self, run: &Run, task: &TaskState) -> StoreResult<bool> {
        Ok(dead_letters::is_failure(run, self.level()) && schema::failure(self.read(), &task.namespace, run)?.is_some())
    }
}
