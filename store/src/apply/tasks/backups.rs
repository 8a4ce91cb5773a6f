//! Keeps the list of the tasks that write backups, and says which tasks may trigger them.

use campanile_model::{Code, Rule, TaskId, TaskState};

use crate::apply::context::{Apply, ApplyResult, reject};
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

    /// Rejects triggering a backup task for a version of `caller` whose author could not have named it.
    pub fn check_may_trigger(&self, (caller, version): (TaskId, u32), task: &TaskState) -> ApplyResult<()> {
        if schema::writes_backups(&self.read(), task)?
            && let caller = schema::required_task(&self.read(), caller)?
            && version <= caller.details.spares_backups_until
        {
            let message = format!(
                "task {:?} writes backups, and version {version} of task {:?} was written without the permission `cluster`",
                task.display_name(),
                caller.display_name()
            );
            return reject(Code::Forbidden, message);
        }
        Ok(())
    }
}
