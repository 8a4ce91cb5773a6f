//! Reads from a task's ledger whether it has begun its day with the zone data of release 0.5.

use campanile_model::{Millis, Origin, TaskSpec, TaskState, Timestamp};
use campanile_store::{LedgerQuery, StoreError, View};
use campanile_timer::Plan;

/// Gives a plan the offsets of release 0.5, if its task has passed over an occurrence that only newer zone data has.
/// The task then keeps those offsets to the end of its hours, and so gets all of that day's runs.
pub fn with_old_offsets(view: &View, task: &TaskState, spec: &TaskSpec, plan: Plan) -> Result<Plan, StoreError> {
    if task.details.zone_offsets.is_some() {
        return Ok(plan);
    }
    let Some(new) = plan.new_occurrences(task.decided_until) else { return Ok(plan) };
    let is_restored = view.restored().is_some_and(|restored| restored.covers(new.last));
    let is_passed_over =
        !is_restored && had_times_at(view, task, spec, new.last)? && !is_in_ledger(view, task, new.last)?;
    Ok(if is_passed_over { plan.with_old_offsets(new.next) } else { plan })
}

/// Returns whether a task has had the times of `spec` since before `at`.
fn had_times_at(view: &View, task: &TaskState, spec: &TaskSpec, at: Timestamp) -> Result<bool, StoreError> {
    let mut since = task.since;
    let mut version = task.version;
    while since >= at {
        version -= 1;
        match view.spec(task.id, version)?.zip(view.version_record(task, version)?) {
            Some((earlier, record)) if earlier.has_same_times(spec) => since = record.at,
            _ => return Ok(false),
        }
    }
    Ok(true)
}

fn is_in_ledger(view: &View, task: &TaskState, at: Timestamp) -> Result<bool, StoreError> {
    let query = LedgerQuery { from: Some(at), until: Some(at.saturating_add(Millis(1))), ..LedgerQuery::default() };
    Ok(view.ledger(task.id, &query)?.items.iter().any(|entry| entry.origin == Origin::Schedule))
}

#[cfg(test)]
#[path = "legacy_tests.rs"]
mod tests;
