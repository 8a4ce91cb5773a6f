//! Maintains the counts of level 17, which tell retention and the quotas what a task or a namespace holds.

use campanile_model::{JobCounts, TaskCounts, TaskId};
use campanile_seam::knob;

use crate::apply::context::Apply;
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema;

/// While a ledger is over its retention, `TrimDue` is emitted once per this many new entries.
pub(crate) const TRIM_EVERY: u32 = 64;

impl Apply<'_> {
    pub fn update_task_counts(&mut self, task: TaskId, update: impl FnOnce(&mut TaskCounts)) -> StoreResult<()> {
        let mut counts = schema::task_counts(&self.read(), task)?;
        let before = counts.live + counts.failed;
        update(&mut counts);
        schema::put_task_counts(self.overlay, task, counts);
        // A backlog that is worked off adds no ledger entries, but leaves more and more to trim.
        if counts.live + counts.failed < before && before.is_multiple_of(knob!(TrimEvery, TRIM_EVERY).into()) {
            self.emit(Effect::TrimDue { task });
        }
        Ok(())
    }

    pub fn job_counts(&self, namespace: &str) -> StoreResult<JobCounts> {
        schema::job_counts(&self.read(), namespace)
    }

    pub fn update_job_counts(&mut self, namespace: &str, update: impl FnOnce(&mut JobCounts)) -> StoreResult<()> {
        let mut counts = self.job_counts(namespace)?;
        update(&mut counts);
        schema::put_job_counts(self.overlay, namespace, counts);
        Ok(())
    }
}
