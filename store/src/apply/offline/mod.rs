//! Repairs that a restore makes to a state while no node runs on it. They are in no log. Each node makes them alone, so
//! they must be as deterministic as `apply`.

mod clock;
mod salvage;

use std::ops::Bound;

use campanile_model::codec::Versioned;
use campanile_model::{Run, RunId, Timestamp};
pub use clock::{ClockReport, EarlyRun, NextOccurrence, SkippedSpan};
pub use salvage::Loss;

use super::context::{Apply, ApplyError, ApplyResult};
use super::{Applier, PendingBatch};
use crate::engine::{Family, KeyValue};
use crate::{Store, StoreError, StoreResult, schema};

/// The rows that one step visits.
const STEP_ROWS: usize = 128;

/// Changes a state in steps, each of which is written like a log entry.
pub struct Repair {
    store: Store,
    applier: Applier,
    time: Timestamp,
    /// The index of the latest step. New ids are made from it.
    index: u64,
}

impl Repair {
    /// Takes the store's applier. The steps get the log indexes after `index`.
    pub fn new(store: &Store, index: u64) -> Self {
        Self { store: store.clone(), applier: store.applier(), time: store.view().time(), index }
    }

    /// Returns the index of the last step.
    pub fn finish(self) -> u64 {
        self.index
    }

    fn step(&mut self, change: impl FnOnce(&mut Apply<'_>) -> ApplyResult<()>) -> StoreResult<()> {
        self.index += 1;
        let PendingBatch { recent, cached, overlay, effects, .. } = self.applier.pending_batch()?;
        cached.globals.time = self.time;
        let mut apply = Apply::new(recent, overlay, cached, effects, self.index, self.time);
        change(&mut apply).map_err(|error| match error {
            ApplyError::Failed(error) => error,
            ApplyError::Rejected(rejection) => StoreError::Corrupt(rejection.message),
        })?;
        apply.advance_workflows()?;
        apply.advance_freed_lines()?;
        self.applier.commit(self.index, &[]).map(drop)
    }

    /// Visits the rows with a prefix as they were at the call, from the last key to the first.
    fn each_raw(
        &mut self,
        family: Family,
        prefix: &[u8],
        mut visit: impl FnMut(&mut Apply<'_>, KeyValue) -> ApplyResult<()>,
    ) -> StoreResult<()> {
        let view = self.store.view();
        let end = schema::prefix_end(prefix);
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let lower = if prefix.is_empty() { Bound::Unbounded } else { Bound::Included(prefix) };
        let mut rows = view.read().scan(family, lower, upper, true).peekable();
        while rows.peek().is_some() {
            let page = rows.by_ref().take(STEP_ROWS).collect::<Result<Vec<_>, _>>()?;
            self.step(|apply| page.into_iter().try_for_each(|row| visit(apply, row)))?;
        }
        Ok(())
    }

    /// Like [`Self::each_raw`], for rows of one type.
    fn each<T: Versioned>(
        &mut self,
        family: Family,
        prefix: &[u8],
        mut visit: impl FnMut(&mut Apply<'_>, Vec<u8>, T) -> ApplyResult<()>,
    ) -> StoreResult<()> {
        self.each_raw(family, prefix, |apply, (key, value)| visit(apply, key, schema::decode(&value)?))
    }

    /// Visits the runs of `live` or `runs`, newest first.
    fn each_run(
        &mut self,
        family: Family,
        mut visit: impl FnMut(&mut Apply<'_>, Run) -> ApplyResult<()>,
    ) -> StoreResult<()> {
        self.each_raw(family, &[], |apply, (key, _)| {
            // Longer keys are blobs. The visit of another run may have changed this one.
            let run = if key.len() == size_of::<u64>() { schema::get(&apply.read(), family, &key)? } else { None };
            run.map_or(Ok(()), |run| visit(apply, run))
        })
    }
}

impl Apply<'_> {
    fn any_run(&self, id: RunId) -> StoreResult<Option<Run>> {
        Ok(schema::live_run(&self.read(), id)?.or(schema::finished_run(&self.read(), id)?))
    }
}
