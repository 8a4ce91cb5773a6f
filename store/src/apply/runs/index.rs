//! Maintains what lists across tasks read: the index of finished runs, their counts by minute, and each task's latest
//! results. Nothing is written below level 16.

use std::ops::Bound;

use campanile_model::{Reply, Results, Rule, Run, RunId, TaskState};

use crate::apply::context::{Apply, ApplyResult};
use crate::effect::{Effect, RunSummary};
use crate::engine::Read;
use crate::error::{StoreError, StoreResult};
use crate::schema;

impl Apply<'_> {
    pub fn is_indexed(&self, run: &Run) -> bool {
        self.level().has(Rule::RunIndex) && run.is_listed()
    }

    /// Reports, indexes and counts a run that has just ended. The counts are written once, with the batch.
    pub fn index_ended_run(&mut self, run: &Run, namespace: &str) -> StoreResult<()> {
        let summary = RunSummary {
            run: run.id,
            task: run.task,
            state: run.state,
            target: run.target_kind(),
            duration: self.time.since(run.fired_at),
            is_listed: run.is_listed(),
            is_step: run.step().is_some(),
        };
        self.record_activity(namespace, |activity| activity.ended.push(summary));
        if !self.is_indexed(run) {
            return Ok(());
        }
        schema::put_indexed_run(self.overlay, run, namespace);
        self.join_set(run, namespace)?;
        let minute = self.time.minute();
        let mut counts = match self.cached.namespaces[namespace].run_counts {
            Some(counts) if counts.minute == minute => counts,
            earlier => {
                earlier.iter().for_each(|counts| schema::put_minute_counts(self.overlay, namespace, counts));
                schema::minute_counts(&self.read(), namespace, minute)?
            }
        };
        let count = &mut counts.counts[schema::state_number(run.state)];
        *count = count.saturating_add(1);
        counts.max_lateness = counts.max_lateness.max(run.fired_at.since(run.due_at));
        self.cached.namespaces.get_mut(namespace).into_iter().for_each(|cached| cached.run_counts = Some(counts));
        Ok(())
    }

    /// Adds an ended run to its task's results, and returns whether it did. A one-shot's only run is left out, so that
    /// the task's row need not be written: readers find that run through the ledger.
    pub fn record_result(&self, task: &mut TaskState, run: &Run) -> bool {
        let is_only_run =
            task.one_shot_run.is_some_and(|(_, id)| id == run.id) && task.history.results == Results::default();
        let is_recorded = self.level().has(Rule::TaskHistory) && !is_only_run;
        if is_recorded {
            task.history.results.record(run.id, run.state, self.time);
            if self.level().has(Rule::RecentResults) {
                task.details.recent.record(run.state);
            }
        }
        is_recorded
    }

    /// Has the leader index the finished runs of a cluster that has just reached level 16, if there are any.
    pub fn start_indexing(&mut self) -> StoreResult<()> {
        if self.read().scan(schema::RUNS, Bound::Unbounded, Bound::Unbounded, false).next().transpose()?.is_some() {
            schema::set_index_cursor(self.overlay, Some(RunId::default()));
            self.emit(Effect::BackgroundWork);
        }
        Ok(())
    }

    /// Adds the next runs to the first index that is incomplete, and replies with their number. Indexing a run again
    /// changes nothing.
    pub fn index_runs(&mut self, max_runs: u32) -> ApplyResult {
        if let Some(after) = schema::index_cursor(&self.read())? {
            self.index_finished_runs(after, max_runs)
        } else if let Some(after) = schema::approvals_cursor(&self.read())? {
            self.index_approvals(after, max_runs)
        } else if let Some(after) = schema::run_sets_cursor(&self.read())? {
            self.fill_sets(after, max_runs)
        } else {
            Ok(Reply::Lines { done: 0 })
        }
    }

    fn index_finished_runs(&mut self, after: RunId, max_runs: u32) -> ApplyResult {
        let after = schema::run_key(after);
        let read = self.read();
        // Longer keys are run blobs.
        let rows = read.scan(schema::RUNS, Bound::Excluded(&after), Bound::Unbounded, false);
        let rows = rows.filter(|row| row.as_ref().map_or(true, |(key, _)| key.len() == after.len()));
        let runs = rows.take(max_runs as usize).map(|row| schema::decode::<Run>(&row.map_err(StoreError::from)?.1));
        let runs = runs.collect::<StoreResult<Vec<_>>>()?;
        for run in runs.iter().filter(|run| run.is_listed()) {
            let task = schema::required_task(&self.read(), run.task)?;
            schema::put_indexed_run(self.overlay, run, &task.namespace);
        }
        let after = runs.last().filter(|_| runs.len() == max_runs as usize).map(|run| run.id);
        schema::set_index_cursor(self.overlay, after);
        Ok(Reply::Lines { done: runs.len() as u32 })
    }
}
