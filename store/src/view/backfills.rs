//! Reads backfills.

use campanile_model::{Backfill, TaskId};

use super::View;
use crate::error::StoreResult;
use crate::schema::{self, BackfillTimer};

impl View {
    /// Reads a task's latest backfills, oldest first.
    pub fn backfills(&self, task: TaskId) -> StoreResult<Vec<Backfill>> {
        Ok(schema::backfills(self.read(), task)?.0)
    }

    /// Reads the timers of all backfills in progress.
    pub fn backfill_timers(&self) -> StoreResult<Vec<BackfillTimer>> {
        schema::backfill_timers(self.read(), self.partition(), None)
    }
}
