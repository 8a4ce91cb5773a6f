//! The `tasks` family: the state of each task, rewritten at every fire.
//!
//! | Key | Value |
//! |---|---|
//! | `TaskId` | `TaskState` |

use campanile_model::{TaskId, TaskState};
use campanile_seam::probe_row;

use super::rows::{get, get_many, overlaid, put};
use crate::engine::{Family, Read};
use crate::error::{StoreError, StoreResult};
use crate::overlay::Overlay;

pub const TASKS: Family = Family::new("tasks");

pub fn task_key(id: TaskId) -> [u8; 8] {
    id.0.to_be_bytes()
}

pub(crate) fn task(read: &dyn Read, id: TaskId) -> StoreResult<Option<TaskState>> {
    get(read, TASKS, &task_key(id))
}

/// Reads several tasks, and returns them in the order of `ids`.
pub(crate) fn tasks(read: &dyn Read, ids: &[TaskId]) -> StoreResult<Vec<Option<TaskState>>> {
    let keys: Vec<_> = ids.iter().map(|id| task_key(*id)).collect();
    get_many(read, TASKS, &keys)
}

/// Returns the task with the pending batch's change applied. `stored` is the engine's prefetched row.
pub(crate) fn overlaid_task(
    overlay: &Overlay,
    stored: Option<TaskState>,
    id: TaskId,
) -> StoreResult<Option<TaskState>> {
    overlaid(overlay, stored, TASKS, &task_key(id))
}

/// Reads a task that another row refers to. A missing task is corruption.
pub(crate) fn required_task(read: &dyn Read, id: TaskId) -> StoreResult<TaskState> {
    task(read, id)?.ok_or_else(|| StoreError::Corrupt(format!("task {id} has no row")))
}

/// Reads several tasks that other rows refer to. A missing task is corruption.
pub(crate) fn required_tasks(read: &dyn Read, ids: &[TaskId]) -> StoreResult<Vec<TaskState>> {
    let rows = tasks(read, ids)?.into_iter().zip(ids);
    rows.map(|(task, id)| task.ok_or_else(|| StoreError::Corrupt(format!("task {id} has no row")))).collect()
}

pub(crate) fn put_task(overlay: &mut Overlay, task: &TaskState) {
    probe_row!(Task, Box::new(task.clone()));
    put(overlay, TASKS, task_key(task.id).to_vec(), task);
}

pub(crate) fn delete_task(overlay: &mut Overlay, id: TaskId) {
    probe_row!(TaskDeleted, id);
    overlay.delete(TASKS, task_key(id).to_vec());
}
