//! Keeps the list of the tasks that write backups, and says which tasks may trigger them.

use campanile_model::{Code, Rule, TaskId, TaskState, Timestamp};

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

    /// Returns whether a task writes backups, but has not done so ever since `time`. Whoever submitted a job then needed
    /// no permission for backups. A version that is no longer kept counts as one that wrote none.
    pub fn began_backups_since(&self, task: &TaskState, time: Timestamp) -> StoreResult<bool> {
        if !self.level().has(Rule::EarlierJobsSpareBackups) || !schema::writes_backups(&self.read(), task)? {
            return Ok(false);
        }
        let mut version = task.version;
        let mut written_at = task.version_at;
        while written_at >= time && version > 1 {
            version -= 1;
            let backed_up = schema::spec(&self.read(), task.id, version)?.is_some_and(|spec| spec.backs_up());
            match schema::version_record(&self.read(), task.id, version)? {
                Some(record) if backed_up => written_at = record.at,
                _ => return Ok(true),
            }
        }
        Ok(false)
    }

    /// Rejects triggering a backup task for a version of `caller` whose author could not have named it.
    pub fn check_may_trigger(&self, caller: TaskId, version: u32, task: &TaskState) -> ApplyResult<()> {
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
