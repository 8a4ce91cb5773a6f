//! Reads backfills.

use campanile_model::{Backfill, TaskId};

use super::View;
use crate::error::StoreResult;
use crate::lookups;
use crate::schema::{self, BackfillTimer};

impl View {
    /// Reads a task's latest backfills, oldest first.
    pub fn backfills(&self, task: TaskId) -> StoreResult<Vec<Backfill>> {
        Ok(schema::backfills(self.read(), task)?.0)
    }

    /// Returns whether a task's backfill may start a run now.
    pub fn backfill_may_start(&self, task: TaskId) -> StoreResult<bool> {
        let Some(task) = self.task(task)? else { return Ok(false) };
        Ok(!lookups::backfill_waits(self.read(), self.level(), &task)?)
    }

    /// Reads the timers of all backfills in progress.
    pub fn backfill_timers(&self) -> StoreResult<Vec<BackfillTimer>> {
        schema::backfill_timers(self.read(), None)
    }
}
