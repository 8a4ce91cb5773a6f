//! Shows which tasks fill the disk, and purges finished runs ahead of their retention.

use std::collections::BTreeMap;

use campanile_model::api::{PurgeRequest, PurgedRuns, TaskStorage};
use campanile_model::{Command, Reply, Retention, TaskId, TaskName, TaskState, limits};
use campanile_raft::Lane;
use campanile_store::{LedgerExcess, TrimCursor};

use super::tasks::Listed;
use super::{Consistency, Principal, Service, ServiceResult, find_task, op};

impl Service {
    /// Counts the bytes of one page of rows, by task.
    pub async fn list_storage(&self, by: &Principal, after: Option<Vec<u8>>) -> ServiceResult<Listed<TaskStorage>> {
        self.authorize(&op::LIST_STORAGE, by, None).await?;
        self.barrier(Consistency::Linearizable).await?;
        self.read("", move |view| {
            let page = view.stored_bytes(after.as_deref())?;
            let mut items = BTreeMap::<_, TaskStorage>::new();
            for (task, bytes) in page.items {
                let Some(TaskState { namespace, name, .. }) = view.task(task)? else { continue };
                let item = items.entry((namespace.clone(), name.clone())).or_default();
                item.namespace = namespace;
                item.task = Some(name).filter(|name| !name.is_empty());
                item.bytes += bytes;
            }
            Ok((items.into_values().collect(), page.next))
        })
        .await
    }

    /// Removes the runs that a retention of no runs would remove. So live runs, dead letters and what a workflow may
    /// still undo or continue all stay.
    pub async fn purge_runs(&self, by: &Principal, name: TaskName, request: PurgeRequest) -> ServiceResult<PurgedRuns> {
        self.authorize(&op::PURGE_RUNS, by, Some(&name.namespace)).await?;
        self.barrier(Consistency::Linearizable).await?;
        let task = match find_task(&self.view(), &name) {
            Err(error) => deleted_task(&self.view(), &name)?.ok_or(error)?,
            Ok(task) => task,
        };
        self.auth.authorize_purge(&self.view(), self.clock.now(), by, &task)?;
        if let Some(audit) = self.audit_command(by, "purge_runs", &name) {
            self.replica.propose(Lane::Backlog, vec![audit]).await?;
        }
        let retention = Retention { runs: 0, age: request.older_than.unwrap_or_default() };
        let mut purged = self.trim(&name.namespace, task.id, retention).await?;
        purged.left = self.view().task(task.id)?.map_or(0, |task| task.lines.into());
        Ok(purged)
    }

    async fn trim(&self, namespace: &str, task: TaskId, retention: Retention) -> ServiceResult<PurgedRuns> {
        let now = self.clock.now();
        let mut purged = PurgedRuns::default();
        let mut cursor = TrimCursor::default();
        loop {
            let plans = self.plans.clone();
            let search = self.read(namespace, move |view| match view.task(task)? {
                Some(task) => {
                    Ok(plans.ledger_excess(view, &TaskState { retention, ..task }, cursor, now, limits::PAGE_ITEMS)?)
                }
                None => Ok(LedgerExcess::default()),
            });
            let LedgerExcess { entries, before, next, has_more, .. } = search.await?;
            let count = entries.len() as u32;
            if count > 0 {
                let replies =
                    self.replica.propose(Lane::Backlog, vec![Command::CompactLedger { task, entries, before }]).await?;
                let done = if let [Reply::Lines { done }] = replies[..] { done } else { 0 };
                purged.removed += u64::from(done);
                purged.more |= done < count;
                self.barrier(Consistency::Linearizable).await?;
            }
            if !has_more {
                return Ok(purged);
            }
            cursor = next;
        }
    }
}

/// Returns a deleted task whose runs are still stored. By its name, only if its namespace still exists.
fn deleted_task(view: &campanile_store::View, name: &TaskName) -> ServiceResult<Option<TaskState>> {
    let namespace = name.namespace.clone();
    let id = match name.name.parse() {
        Ok(id) => Some(id),
        Err(_) => {
            let filter =
                campanile_store::RunFilter { namespace, task: Some(name.name.clone()), max: 1, ..Default::default() };
            view.list_runs(&filter)?.items.first().map(|(run, _)| run.task)
        }
    };
    let task = id.map(|id| view.task(id)).transpose()?.flatten();
    Ok(task.filter(|task| task.namespace == name.namespace))
}
