//! What has become of a task, a page at a time: its runs, their parts, its ledger. Pages are those of [`super::lists`].

use std::ops::Bound;

use campanile_model::{
    Kind, LedgerRow, LogPosition, Origin, Reason, Run, RunId, RunState, TaskId, TaskState, Timestamp, limits,
};
use campanile_seam::knob;

use super::View;
use super::lists::{DeadLetterQuery, Page, PageBuilder, part_of};
use crate::error::StoreResult;
use crate::keys::{self, LedgerKey, is_empty_range};
use crate::tables;

/// Which runs of a task.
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

/// Which ledger lines of a task.
#[derive(Clone, Debug)]
pub struct LedgerQuery {
    /// Lines that reach to this instant or beyond.
    pub from: Option<Timestamp>,
    /// Lines that start before this instant.
    pub until: Option<Timestamp>,
    pub after: Option<Vec<u8>>,
    pub max: usize,
}

impl Default for LedgerQuery {
    fn default() -> Self {
        Self { from: None, until: None, after: None, max: knob!(PageItems, limits::PAGE_ITEMS_DEFAULT) }
    }
}

/// What became of `count` neighbouring occurrences.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LedgerRecord {
    pub scheduled_at: Timestamp,
    /// `scheduled_at` of the last of them.
    pub last: Timestamp,
    pub origin: Origin,
    pub count: u64,
    pub kind: Kind,
    /// Why they did not fire.
    pub reason: Option<Reason>,
    /// The version under which they did not fire; a run names its own.
    pub version: Option<u32>,
    pub run: Option<RunId>,
}

impl LedgerRecord {
    fn new(entry: LedgerKey, row: LedgerRow) -> Self {
        let LedgerKey { scheduled_at, origin, .. } = entry;
        match row {
            LedgerRow::Fired { run } => Self {
                scheduled_at,
                last: scheduled_at,
                origin,
                count: 1,
                kind: Kind::Fired,
                reason: None,
                version: None,
                run: Some(run),
            },
            LedgerRow::Range { last, count, reason, version } => Self {
                scheduled_at,
                last,
                origin,
                count,
                kind: reason.kind(),
                reason: Some(reason),
                version: Some(version),
                run: None,
            },
        }
    }
}

impl View {
    /// The task's runs that retention has kept, newest first, live ones included.
    pub fn runs_of(&self, id: TaskId, query: &RunQuery) -> StoreResult<Page<Run>> {
        let mut paging = PageBuilder::new(query.max);
        let (start, end) = (keys::task_key(id), keys::prefix_end(&keys::task_key(id)));
        let after = query.after.as_deref();
        if after.is_some_and(|after| !after.starts_with(&start)) {
            return Ok(paging.page);
        }
        let upper = after.or(end.as_deref()).map_or(Bound::Unbounded, Bound::Excluded);
        self.walk_ledger(id, (Bound::Included(&start), upper), true, |entry, row| {
            let run = match row {
                LedgerRow::Fired { run } => Some(self.required_run(run)?),
                LedgerRow::Range { .. } => None,
            };
            let matches_state = |run: &Run| query.state.is_none_or(|state| run.state == state);
            let run = run.filter(matches_state);
            Ok(paging.push(run, || keys::ledger_key(entry)))
        })?;
        Ok(paging.page)
    }

    /// The dead letters of a queue that are the task's, oldest first: found by its ledger, because those of others may
    /// be very many.
    pub(super) fn dead_letters_of(
        &self,
        id: TaskId,
        queue_key: &[u8],
        query: &DeadLetterQuery,
    ) -> StoreResult<Page<Run>> {
        let mut paging = PageBuilder::new(query.max);
        if !self.task_exists(id)? {
            return Ok(paging.page);
        }
        let (start, end) = (keys::task_key(id), keys::prefix_end(&keys::task_key(id)));
        let lower = match query.after.as_deref() {
            Some(after) if after.starts_with(&start) => Bound::Excluded(after),
            _ => Bound::Included(start.as_slice()),
        };
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        self.walk_ledger(id, (lower, upper), false, |entry, row| {
            let run = match row {
                LedgerRow::Fired { run }
                    if self.read().get(keys::NAMES, &keys::dead_letter_key(queue_key, run))?.is_some() =>
                {
                    Some(self.required_run(run)?)
                }
                _ => None,
            };
            Ok(paging.push(run, || keys::ledger_key(entry)))
        })?;
        Ok(paging.page)
    }

    /// The runs that the parts of a run have got, in the order of the parts, without those that somebody has started again later.
    ///
    /// A part is a task, and goes by its own retention. All were made after their run had begun, most of them at once: they lie
    /// close together among the tasks.
    pub fn parts_of(&self, parent: &Run, after: Option<&[u8]>, max: usize) -> StoreResult<Page<Run>> {
        let mut paging = PageBuilder::new(max);
        if parent.shards().is_none() || parent.attempt == 0 {
            return Ok(paging.page);
        }
        let first_key = keys::task_key(TaskId::at(LogPosition::new(self.partition(), parent.token.index(), 0)));
        let lower = match after {
            Some(after) if after >= first_key.as_slice() => Bound::Excluded(after),
            _ => Bound::Included(first_key.as_slice()),
        };
        for row in self.read().scan(keys::TASKS, lower, Bound::Unbounded, false) {
            let (key, row) = row?;
            let task: TaskState = tables::decode(&row)?;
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

    /// The task's ledger lines that retention has kept, oldest first.
    pub fn ledger(&self, id: TaskId, query: &LedgerQuery) -> StoreResult<Page<LedgerRecord>> {
        let mut paging = PageBuilder::new(query.max);
        let first = match query.from {
            Some(from) => self.ledger_scan_start(id, from)?,
            None => keys::task_key(id).to_vec(),
        };
        let end = match query.until {
            Some(until) => Some(keys::ledger_prefix(id, until)),
            None => keys::prefix_end(&keys::task_key(id)),
        };
        let lower = match &query.after {
            Some(after) if *after >= first => Bound::Excluded(after.as_slice()),
            _ => Bound::Included(first.as_slice()),
        };
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        self.walk_ledger(id, (lower, upper), false, |entry, row| {
            let item = LedgerRecord::new(entry, row);
            let item = Some(item).filter(|item| query.from.is_none_or(|from| item.last >= from));
            Ok(paging.push(item, || keys::ledger_key(entry)))
        })?;
        Ok(paging.page)
    }

    /// The oldest ledger rows, of which retention may fold some. A one-shot's own line is not among them.
    pub fn oldest_ledger_rows(&self, task: TaskId, max: usize) -> StoreResult<Vec<LedgerRecord>> {
        let rows = tables::oldest_ledger_rows(self.read(), task, max)?;
        Ok(rows.into_iter().map(|(entry, row)| LedgerRecord::new(entry, row)).collect())
    }

    /// Where lines begin that may reach to `from`: at the latest range that starts before it, else at `from`. Ranges
    /// do not overlap, so no earlier one can; manual triggers between them are points.
    fn ledger_scan_start(&self, id: TaskId, from: Timestamp) -> StoreResult<Vec<u8>> {
        let (start, end) = (keys::task_key(id), keys::ledger_prefix(id, from));
        let rows = self.read().scan(keys::LEDGER, Bound::Included(&start), Bound::Excluded(&end), true);
        for row in rows.take(knob!(ScanRows, limits::SCAN_ROWS)) {
            let (entry, row) = tables::decode_ledger_row(row?)?;
            if entry.origin == Origin::Schedule {
                return Ok(match row {
                    LedgerRow::Range { .. } => keys::ledger_key(entry),
                    LedgerRow::Fired { .. } => end,
                });
            }
        }
        Ok(end)
    }

    /// Shows `each` the ledger lines between two keys until it has enough, a one-shot's own line in its place.
    fn walk_ledger(
        &self,
        id: TaskId,
        (lower, upper): (Bound<&[u8]>, Bound<&[u8]>),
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
        one_shot = one_shot.filter(|(entry, _)| within(&keys::ledger_key(*entry)));
        for row in self.read().scan(keys::LEDGER, lower, upper, reverse) {
            let (entry, row) = tables::decode_ledger_row(row?)?;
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
        self.run(id)?.ok_or_else(|| crate::StoreError::Corrupt(format!("run {id} is in the ledger and has no row")))
    }
}
