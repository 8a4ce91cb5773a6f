//! The `counts` family (level 17). A row whose counts are all zero is absent.
//!
//! | Key | Value |
//! |---|---|
//! | 0, `TaskId` | `TaskCounts` |
//! | 1, namespace, 0 | `JobCounts` |

use campanile_model::{JobCounts, TaskCounts, TaskId};

use super::keys::{PARTITION, kind_key};
use super::rows::{get, set};
use super::tasks::task_key;
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const COUNTS: Family = Family::lazy("counts");

const OF_TASK: u8 = 0;
const OF_NAMESPACE: u8 = 1;

fn task_counts_key(task: TaskId) -> Vec<u8> {
    [&[PARTITION, OF_TASK][..], &task_key(task)].concat()
}

pub(crate) fn task_counts(read: &dyn Read, task: TaskId) -> StoreResult<TaskCounts> {
    Ok(get(read, COUNTS, &task_counts_key(task))?.unwrap_or_default())
}

pub(crate) fn put_task_counts(overlay: &mut Overlay, task: TaskId, counts: TaskCounts) {
    set(overlay, COUNTS, task_counts_key(task), (counts != TaskCounts::default()).then_some(&counts));
}

pub(crate) fn job_counts(read: &dyn Read, namespace: &str) -> StoreResult<JobCounts> {
    Ok(get(read, COUNTS, &kind_key(OF_NAMESPACE, namespace, &[]))?.unwrap_or_default())
}

pub(crate) fn put_job_counts(overlay: &mut Overlay, namespace: &str, counts: JobCounts) {
    let key = kind_key(OF_NAMESPACE, namespace, &[]);
    set(overlay, COUNTS, key, (counts != JobCounts::default()).then_some(&counts));
}
