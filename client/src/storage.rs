//! Client methods for the space that tasks take.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use campanile_model::api::{Page, PurgeRequest, PurgedRuns, TaskStorage};
use http::Method;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::Result;
use crate::path::PathBuilder;

impl Client {
    /// Returns the bytes that each task of the cluster has stored, largest first. The node reads all runs for it.
    pub async fn storage(&self) -> Result<Vec<TaskStorage>> {
        let mut totals = BTreeMap::<_, TaskStorage>::new();
        let mut page_token = None;
        loop {
            let target = PathBuilder::new("/v1/cluster/storage").query("page_token", page_token);
            let page: Page<TaskStorage> = self.send(Call::get(target.finish())).await?.json()?;
            for item in page.items {
                let total = totals.entry((item.namespace.clone(), item.task.clone()));
                total.and_modify(|total| total.bytes += item.bytes).or_insert(item);
            }
            page_token = page.next_page_token;
            if page_token.is_none() {
                let mut totals: Vec<_> = totals.into_values().collect();
                totals.sort_by_key(|total| Reverse(total.bytes));
                return Ok(totals);
            }
        }
    }

    /// Removes a task's finished runs now, except dead letters and what a workflow still needs.
    pub async fn purge_runs(&self, task: &str, request: &PurgeRequest) -> Result<PurgedRuns> {
        let target = self.namespace_path().literal("/tasks").segment(task).literal("/purge").finish();
        // A second call would not count the runs that the first has removed.
        self.send(Call::new(Method::POST, target, Idempotency::NonIdempotent).json(request)?).await?.json()
    }
}
