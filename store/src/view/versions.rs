//! Reads a task's earlier versions, pauses and latest results, and the cluster's outages.

use campanile_model::{Outages, Pauses, Results, Run, TaskId, TaskState, VersionRecord};

use super::{RunQuery, View};
use crate::error::StoreResult;
use crate::schema;

/// Runs that are read for a task whose row has no results.
const RESULT_RUNS: usize = 20;

impl View {
    /// Reads the record of a version, if the task's history has it. The current version is always there.
    pub fn version_record(&self, task: &TaskState, version: u32) -> StoreResult<Option<VersionRecord>> {
        if task.history.keeps(version) {
            return schema::version_record(self.read(), task.id, version);
        }
        Ok((version == task.version).then_some(VersionRecord { at: task.version_at, author: None, rollback_of: None }))
    }

    pub fn pauses(&self, task: TaskId) -> StoreResult<Pauses> {
        schema::pauses(self.read(), task)
    }

    pub fn outages(&self) -> StoreResult<Outages> {
        schema::outages(self.read())
    }

    /// Returns how a task's latest runs ended. They are read from the ledger for a one-shot, and for a task that has had
    /// no run end since level 16.
    pub fn results(&self, task: &TaskState) -> StoreResult<Results> {
        let mut results = task.history.results;
        if results != Results::default() || task.tally.fired == 0 {
            return Ok(results);
        }
        let mut runs: Vec<Run> = match task.one_shot_run.filter(|_| task.lines == 0) {
            Some((_, run)) => self.run(run)?.into_iter().collect(),
            None => self.runs_of(task.id, &RunQuery { state: None, after: None, max: RESULT_RUNS })?.items,
        };
        runs.sort_by_key(|run| run.finished_at);
        for run in runs {
            run.finished_at.into_iter().for_each(|at| results.record(run.id, run.state, at));
        }
        Ok(results)
    }
}
