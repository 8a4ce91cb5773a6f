//! Finds the runs of an erasure, and the logs that belong to no readable run.

use campanile_model::api::RemainingReason;
use campanile_model::{Labels, Run, RunId, limits};

use super::View;
use crate::error::StoreResult;
use crate::{erasure, lookups, schema};

impl View {
    /// Returns the oldest runs after `after` that have all these labels, also steps and parts, and the run after which
    /// the next page begins.
    pub fn runs_with_labels(
        &self,
        namespace: &str,
        labels: &Labels,
        after: RunId,
    ) -> StoreResult<(Vec<Run>, Option<RunId>)> {
        let Some(((key, value), owner)) = labels.first_key_value().zip(self.namespace(namespace)?) else {
            return Ok((Vec::new(), None));
        };
        let ids = RunId(after.0.saturating_add(1))..RunId(u64::MAX);
        let ids = schema::labelled_runs(self.read(), namespace, key, value, ids, false);
        let ids = ids.take(limits::PAGE_ITEMS).collect::<StoreResult<Vec<_>>>()?;
        let mut runs = Vec::new();
        for run in lookups::runs_or_delayed(self.read(), &ids)? {
            let task = schema::required_task(self.read(), run.task)?;
            let has_labels = labels.iter().all(|(key, value)| run.details.labels.get(key) == Some(value));
            if has_labels && task.namespace == namespace && owner.owns(&task) {
                runs.push(run);
            }
        }
        Ok((runs, ids.last().copied().filter(|_| ids.len() == limits::PAGE_ITEMS)))
    }

    /// Returns why a run of this namespace cannot be erased yet.
    pub fn erasure_obstacle(&self, run: &Run, namespace: &str) -> StoreResult<Option<RemainingReason>> {
        erasure::obstacle(self.read(), run, namespace)
    }

    /// Returns whether a run was erased, or has existed and was removed.
    pub fn is_erased_or_removed(&self, id: RunId) -> StoreResult<bool> {
        Ok(self.run(id)?.map_or(id < self.next_run_id(), |run| run.is_erased()))
    }
}
