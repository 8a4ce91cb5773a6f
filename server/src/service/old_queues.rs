//! Warns about live runs that stay in a queue which their task has left. Its workers may no longer claim from there.

use std::collections::BTreeMap;

use campanile_model::api::Warning;
use campanile_model::{Target, TaskSpec, TaskState, limits};
use campanile_store::{StoreResult, View};

use super::words::pluralize;

/// Returns whether a task has live runs, and a version with another queue than `spec`. This reads few rows.
pub(super) fn may_have_runs(view: &View, task: &TaskState, spec: &TaskSpec) -> StoreResult<bool> {
    let Target::Queue(queue) = &spec.target else { return Ok(false) };
    if view.task_counts(task)?.live == 0 {
        return Ok(false);
    }
    for version in (1..=task.version).rev().take(limits::VERSIONS_MAX as usize) {
        let target = view.spec(task.id, version)?.map(|old| old.target);
        if matches!(target, Some(Target::Queue(old)) if old.name != queue.name) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Counts the task's oldest live runs that are in another queue than `spec` has.
pub(super) fn warning(view: &View, task: &TaskState, spec: &TaskSpec) -> StoreResult<Option<Warning>> {
    if !may_have_runs(view, task, spec)? {
        return Ok(None);
    }
    let runs = view.oldest_live_runs(task, limits::SCAN_ROWS)?;
    let current = spec.target.queue().unwrap_or_default();
    let mut counts = BTreeMap::<&str, usize>::new();
    for queue in runs.iter().filter_map(|run| run.old_queue(&current)) {
        *counts.entry(queue).or_default() += 1;
    }
    let or_more = if view.task_counts(task)?.live > runs.len() as u64 { " or more" } else { "" };
    let describe = |(queue, count)| format!("its old queue {queue:?} has {}{or_more}", pluralize(count, "live run"));
    let queues: Vec<String> = counts.into_iter().map(describe).collect();
    let message = format!(
        "{}; keep a worker there, or move them to {current:?} with `campanile run move --task {}`",
        queues.join(", and "),
        task.display_name()
    );
    Ok((!queues.is_empty()).then(|| Warning::new("runs_in_old_queue", message)))
}
