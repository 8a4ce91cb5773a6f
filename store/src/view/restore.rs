//! Reads the tasks that write backups, and what a resume would fire.

use campanile_model::{DelayedMatch, MatchId, TaskId, TaskState, TaskStatus, Timestamp};

use super::View;
use crate::error::StoreResult;
use crate::schema::{self};

impl View {
    /// Lists the tasks that write backups. One that was written below level 17 is listed from its next run on.
    pub fn backup_tasks(&self) -> StoreResult<Vec<TaskState>> {
        let tasks = self.tasks(&schema::backup_tasks(self.read())?)?;
        Ok(tasks.into_iter().flatten().filter(|task| task.status != TaskStatus::Deleted).collect())
    }

    pub fn is_backup_task(&self, task: &TaskState) -> StoreResult<bool> {
        schema::writes_backups(self.read(), task)
    }

    /// Visits a namespace's delayed matches that are stored as due by `until`, each with its task and that time.
    pub fn visit_due_matches(
        &self,
        namespace: &str,
        until: Timestamp,
        mut visit: impl FnMut(TaskId, Timestamp, DelayedMatch) -> StoreResult<()>,
    ) -> StoreResult<()> {
        let mut from = MatchId::first_at(Timestamp::MIN);
        while let Some((id, delayed)) = self.next_delayed_match(namespace, from)?.filter(|(id, _)| id.at <= until) {
            visit(id.task, id.at, delayed)?;
            from = id.successor();
        }
        Ok(())
    }
}
