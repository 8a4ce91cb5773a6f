//! The tasks that share a concurrency limit, which the workload both triggers and changes.

use campanile_model::{Concurrency, HttpTarget, Millis, TaskSpec};

use super::queue_task;

/// The queue of the tasks that share a concurrency limit. At most `MAX_SHARED_LIMIT` of their runs are in progress at
/// once.
pub(super) const SHARED_LIMIT_QUEUE: &str = "side";
/// The queue of the tasks that share a rate limit.
pub(super) const SHARED_RATE_QUEUE: &str = "post";
pub(super) const MAX_SHARED_LIMIT: u32 = if cfg!(madsim) { 2 } else { 1 };
/// Every run of this task triggers `SUCCESSOR_TASK` when it ends.
pub(super) const ON_END_TASK: &str = "errand";
pub(super) const SUCCESSOR_TASK: &str = "report";
/// A task with a short `start_by`, a successor on failure, and a callback.
pub(super) const START_BY_TASK: &str = "hasty";

/// Returns the tasks that share a concurrency limit of `limit`. A successor has priority over runs that arrived shortly
/// before it.
pub(super) fn shared_limit_tasks(limit: u32) -> [(&'static str, TaskSpec); 3] {
    let concurrency = || Some(Concurrency { key: "one".into(), limit });
    let base = || TaskSpec { concurrency: concurrency(), ..queue_task(Vec::new(), SHARED_LIMIT_QUEUE, None) };
    [
        (ON_END_TASK, TaskSpec { on_end: Some(SUCCESSOR_TASK.into()), ..base() }),
        (SUCCESSOR_TASK, TaskSpec { priority: 1, ..base() }),
        (START_BY_TASK, with_start_by(base())),
    ]
}

/// Adds a short `start_by`, a successor on failure, and a callback to an address that never responds.
fn with_start_by(spec: TaskSpec) -> TaskSpec {
    let start_by = Some(Millis(1500));
    let on_failure = Some(SUCCESSOR_TASK.to_owned());
    TaskSpec { start_by, on_failure, callback: Some(unreachable_target()), ..spec }
}

pub(super) fn unreachable_target() -> HttpTarget {
    HttpTarget::new(if cfg!(madsim) { "http://10.0.9.1:1/" } else { "http://127.0.0.1:1/" })
}
