//! Paginated reads of a task's history: its runs, their fan-out parts, and its ledger. Pagination works as in
//! [`super::lists`].

use std::ops::Bound;

use campanile_model::{
    Kind, LedgerRow, LogPosition, Origin, Reason, Run, RunId, RunState, TaskId, TaskState, Timestamp, UnfiredEvent,
    limits,
};
use campanile_seam::knob;

use super::View;
use super::lists::{DeadLetterQuery, Page, PageBuilder, part_of};
use crate::engine::is_empty_range;
use crate::error::StoreResult;
use crate::schema::{self, LedgerKey};

/// Selects runs of a task.
#[derive(Clone, Debug)]
pub struct RunQuery {
    pub state: Option<RunState>,
    pub after: Option<Vec<u8>>,
    pub max: usize,
}

impl Default for RunQuery {
    fn default() -> Self {
        Self { state: None, after: None, max: knob!(PageItems, limits::PAGE_ITEMS_DEFAULT) }
    }
}

/// Selects ledger entries of a task.
#[derive(Clone, Debug)]
pub struct LedgerQuery {
    /// Only entries that end at or after this instant.
    pub from: Option<Timestamp>,
    /// Only entries that start before this instant.
    pub until: Option<Timestamp>,
    pub newest_first: bool,
    pub after: Option<Vec<u8>>,
    pub max: usize,
}

impl Default for LedgerQuery {
    fn default() -> Self {
        Self {
            from: None,
            until: None,
            newest_first: false,
            after: None,
            max: knob!(PageItems, limits::PAGE_ITEMS_DEFAULT),
        }
    }
}

/// The outcome of `count` consecutive occurrences.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LedgerRecord {
    pub scheduled_at: Timestamp,
    /// The `scheduled_at` of the last occurrence.
    pub last: Timestamp,
    pub origin: Origin,
    pub count: u64,
    pub kind: Kind,
    /// Why the occurrences did not fire.
    pub reason: Option<Reason>,
    /// The task version under which they did not fire. For a fired occurrence, the run has the version.
    pub version: Option<u32>,
    pub run: Option<RunId>,
    /// For an event that did not fire.
    pub unfired: Option<Box<UnfiredEvent>>,
}

impl LedgerRecord {
    fn new(entry: LedgerKey, row: LedgerRow) -> Self {
        let LedgerKey { scheduled_at, origin, .. } = entry;
        let last = scheduled_at;
        let count = 1;
        let kind = Kind::Fired;
        let one =
            Self { scheduled_at, last, origin, count, kind, reason: None, version: None, run: None, unfired: None };
        let lapsed = |reason: Reason, version| Self {
            kind: reason.kind(),
            reason: Some(reason),
            version: Some(version),
            ..one.clone()
        };
        match row {
            LedgerRow::Fired { run } => Self { run: Some(run), ..one },
            LedgerRow::Missed { reason, run } => Self { run: Some(run), version: None, ..lapsed(reason, 0) },
            LedgerRow::Range { last, count, reason, version } => Self { last, count, ..lapsed(reason, version) },
            LedgerRow::Unfired { reason, version, event } => Self { unfired: Some(event), ..lapsed(reason, version) },
        }
    }
}

impl View {
    /// Lists a task's retained runs, live and finished, newest first.
    pub fn runs_of(&self, id: TaskId, query: &RunQuery) -> StoreResult<Page<Run>> {
        let mut paging = PageBuilder::new(query.max);
        let start = schema::task_key(id);
        let end = schema::prefix_end(&schema::task_key(id));
        let after = query.after.as_deref();
        if after.is_some_and(|after| !after.starts_with(&start)) {
            return Ok(paging.page);
        }
        let upper = after.or(end.as_deref()).map_or(Bound::Unbounded, Bound::Excluded);
        self.walk_ledger(id, Bound::Included(&start), upper, true, |entry, row| {
            let run = row.run().map(|run| self.required_run(run)).transpose()?;
            let matches_state = |run: &Run| query.state.is_none_or(|state| run.state == state);
            let run = run.filter(matches_state);
            Ok(paging.push(run, || schema::ledger_key(entry)))
        })?;
        Ok(paging.page)
    }

    /// Lists a task's dead letters in a queue, oldest first. Scans the task's ledger, because the queue may hold very
    /// many dead letters of other tasks.
    pub(super) fn dead_letters_of(
        &self,
        id: TaskId,
        queue_key: &[u8],
        query: &DeadLetterQuery,
    ) -> StoreResult<Page<Run>> {
        let mut paging = PageBuilder::new(query.max);
        if self.task(id)?.is_none_or(|task| task.status == campanile_model::TaskStatus::Deleted) {
            return Ok(paging.page);
        }
        let start = schema::task_key(id);
        let end = schema::prefix_end(&schema::task_key(id));
        let lower = match query.after.as_deref() {
            Some(after) if after.starts_with(&start) => Bound::Excluded(after),
            _ => Bound::Included(start.as_slice()),
        };
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        self.walk_ledger(id, lower, upper, false, |entry, row| {
            let run = match row.run() {
                Some(run) if self.read().get(schema::NAMES, &schema::dead_letter_key(queue_key, run))?.is_some() => {
                    Some(self.required_run(run)?)
                }
                _ => None,
            };
            Ok(paging.push(run, || schema::ledger_key(entry)))
        })?;
        Ok(paging.page)
    }

    /// Lists the runs of a fan-out's parts, in part order. Later retries of a part are not included.
    ///
    /// Each part is a task with its own retention. Parts are created after the parent run starts, most of them at once,
    /// so their ids are close together and a short scan of `tasks` finds them.
    pub fn parts_of(&self, parent: &Run, after: Option<&[u8]>, max: usize) -> StoreResult<Page<Run>> {
        let mut paging = PageBuilder::new(max);
        if parent.shards().is_none() || parent.attempt == 0 {
            return Ok(paging.page);
        }
        let first_key = schema::task_key(TaskId::at(LogPosition::new(parent.token.index(), 0)));
        let lower = match after {
            Some(after) if after >= first_key.as_slice() => Bound::Excluded(after),
            _ => Bound::Included(first_key.as_slice()),
        };
        for row in self.read().scan(schema::TASKS, lower, Bound::Unbounded, false) {
            let (key, row) = row?;
            let task: TaskState = schema::decode(&row)?;
            if parent.finished_at.is_some_and(|ended| task.created_at > ended) {
                break;
            }
            let part = part_of(&task).filter(|part| part.of == parent.id);
            let run = part.and(task.one_shot_run).map(|(_, run)| self.required_run(run)).transpose()?;
            if part.is_some_and(|part| part.index + 1 == part.total) {
                paging.page.items.extend(run);
                break;
            }
            if !paging.push(run, || key) {
                break;
            }
        }
        Ok(paging.page)
    }

    /// Lists a task's retained ledger entries, oldest first.
    pub fn ledger(&self, id: TaskId, query: &LedgerQuery) -> StoreResult<Page<LedgerRecord>> {
        let mut paging = PageBuilder::new(query.max);
        let first = match query.from {
            Some(from) => self.ledger_scan_start(id, from)?,
            None => schema::task_key(id).to_vec(),
        };
        let end = match query.until {
            Some(until) => Some(schema::ledger_prefix(id, until)),
            None => schema::prefix_end(&schema::task_key(id)),
        };
        let end = end.into_iter().chain(query.after.clone().filter(|_| query.newest_first)).min();
        let lower = match &query.after {
            Some(after) if *after >= first && !query.newest_first => Bound::Excluded(after.as_slice()),
            _ => Bound::Included(first.as_slice()),
        };
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        self.walk_ledger(id, lower, upper, query.newest_first, |entry, row| {
            let item = LedgerRecord::new(entry, row);
            let item = Some(item).filter(|item| query.from.is_none_or(|from| item.last >= from));
            Ok(paging.push(item, || schema::ledger_key(entry)))
        })?;
        Ok(paging.page)
    }

    /// Returns at most `max` of the oldest ledger rows, which retention may compact. Excludes a one-shot's entry, which
    /// is stored in the task's row.
    pub fn oldest_ledger_rows(&self, task: TaskId, max: usize) -> StoreResult<Vec<LedgerRecord>> {
        let rows = schema::oldest_ledger_rows(self.read(), task, max)?;
        Ok(rows.into_iter().map(|(entry, row)| LedgerRecord::new(entry, row)).collect())
    }

    /// Returns the key at which to start a scan for entries that end at or after `from`: the key of the last scheduled
    /// entry before `from` if that is a range, otherwise `from` itself. Ranges do not overlap, so no earlier one can
    /// reach `from`, and manual triggers are single points.
    fn ledger_scan_start(&self, id: TaskId, from: Timestamp) -> StoreResult<Vec<u8>> {
        let start = schema::task_key(id);
        let end = schema::ledger_prefix(id, from);
        let rows = self.read().scan(schema::LEDGER, Bound::Included(&start), Bound::Excluded(&end), true);
        for row in rows.take(knob!(ScanRows, limits::SCAN_ROWS)) {
            let (entry, row) = schema::decode_ledger_row(row?)?;
            if entry.origin == Origin::Schedule {
                return Ok(match row {
                    LedgerRow::Range { .. } => schema::ledger_key(entry),
                    LedgerRow::Fired { .. } | LedgerRow::Unfired { .. } | LedgerRow::Missed { .. } => end,
                });
            }
        }
        Ok(end)
    }

    /// Calls `visit` for each ledger entry between two keys until it returns `false`. A one-shot's entry, which is
    /// stored in the task's row, is merged in at its position.
    fn walk_ledger(
        &self,
        id: TaskId,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
        reverse: bool,
        mut visit: impl FnMut(LedgerKey, LedgerRow) -> StoreResult<bool>,
    ) -> StoreResult<()> {
        let Some(task) = self.task(id)? else { return Ok(()) };
        if is_empty_range(lower, upper) {
            return Ok(());
        }
        let within = |key: &[u8]| {
            let above = match lower {
                Bound::Included(lower) => key >= lower,
                Bound::Excluded(lower) => key > lower,
                Bound::Unbounded => true,
            };
            let below = match upper {
                Bound::Included(upper) => key <= upper,
                Bound::Excluded(upper) => key < upper,
                Bound::Unbounded => true,
            };
            above && below
        };
        let mut one_shot = task.one_shot_run.map(|(scheduled_at, run)| {
            (LedgerKey { task: id, scheduled_at, origin: Origin::Schedule }, LedgerRow::Fired { run })
        });
        one_shot = one_shot.filter(|(entry, _)| within(&schema::ledger_key(*entry)));
        for row in self.read().scan(schema::LEDGER, lower, upper, reverse) {
            let (entry, row) = schema::decode_ledger_row(row?)?;
            if let Some((one_shot_entry, one_shot_row)) =
                one_shot.take_if(|(one_shot, _)| (*one_shot < entry) != reverse)
                && !visit(one_shot_entry, one_shot_row)?
            {
                return Ok(());
            }
            if !visit(entry, row)? {
                return Ok(());
            }
        }
        if let Some((entry, row)) = one_shot {
            visit(entry, row)?;
        }
        Ok(())
    }

    pub(super) fn required_run(&self, id: RunId) -> StoreResult<Run> {
        self.run(id)?.ok_or_else(|| crate::StoreError::Corrupt(format!("run {id} is in the ledger but has no row")))
    }
}
