//! Keeps the list of the tasks that write backups.

use campanile_model::{Rule, TaskId, TaskState};

use crate::apply::context::Apply;
use crate::error::StoreResult;
use crate::schema;

impl Apply<'_> {
    pub fn set_backup_task(&mut self, task: TaskId, is_listed: bool) {
        if self.level().has(Rule::BackupTasks) {
            schema::set_backup_task(self.overlay, task, is_listed);
        }
    }

    /// Takes a task off the list, because it is deleted or gets a new version.
    pub fn forget_backup_task(&mut self, task: &TaskState) -> StoreResult<()> {
        if task.may_back_up() && schema::is_backup_task(&self.read(), task.id)? {
            self.set_backup_task(task.id, false);
        }
        Ok(())
    }
}
