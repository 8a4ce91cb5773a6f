//! The `backup_tasks` family (level 17): the ids of the tasks that write backups. The values are empty.

use campanile_model::{TaskId, TaskState};

use super::rows::bad_key;
use super::tasks::task_key;
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const BACKUP_TASKS: Family = Family::lazy("backup_tasks");

pub(crate) fn backup_tasks(read: &dyn Read) -> StoreResult<Vec<TaskId>> {
    let rows = read.scan(BACKUP_TASKS, std::ops::Bound::Unbounded, std::ops::Bound::Unbounded, false);
    let id =
        |key: &[u8]| key.try_into().map(|id| TaskId(u64::from_be_bytes(id))).map_err(|_| bad_key(BACKUP_TASKS, key));
    rows.map(|row| id(&row?.0)).collect()
}

pub(crate) fn is_backup_task(read: &dyn Read, task: TaskId) -> StoreResult<bool> {
    Ok(read.get(BACKUP_TASKS, &task_key(task))?.is_some())
}

/// Like [`is_backup_task`], but also knows a `backup` target that is not listed yet.
pub(crate) fn writes_backups(read: &dyn Read, task: &TaskState) -> StoreResult<bool> {
    Ok(task.may_back_up() && (task.route.is_some() || is_backup_task(read, task.id)?))
}

pub(crate) fn set_backup_task(overlay: &mut Overlay, task: TaskId, is_listed: bool) {
    let key = task_key(task).to_vec();
    if is_listed { overlay.put(BACKUP_TASKS, key, Vec::new()) } else { overlay.delete(BACKUP_TASKS, key) }
}
