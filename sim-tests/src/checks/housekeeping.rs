//! Takes one look at the settled cluster, and checks that it has removed what expired long ago: idempotency keys, rows
//! of the time index, deleted tasks, ledger entries beyond retention, unused versions, and the log below a snapshot.
//!
//! The postconditions of `apply` check that nothing is removed early.

use campanile_model::{DELETED_KEPT, Millis, RunState, TaskStatus, limits};
use campanile_seam::sim::Bound;

use super::index::{At, Facts, ReplicaEvent, RunFacts};
use super::report::Report;
use crate::history::{Rows, TaskRow, TaskRows};
use crate::verdict::Finding;

/// The default interval of garbage collection, and the default number of ledger entries between a task's trims.
const GC_INTERVAL: Millis = Millis::from_secs(10);
const TRIM_EVERY: u64 = 64;
/// A lease's timer stays in the index for this long at most.
const LONGEST_LEASE: Millis = Millis::from_secs(30);
/// The default snapshot interval, and the longest delay in taking a due snapshot and purging the log.
const SNAPSHOT_EVERY: Millis = Millis::from_secs(20);
const PURGED_WITHIN: Millis = Millis::from_secs(10);
/// More entries than a node keeps of the log that a snapshot covers.
const LOG_KEPT: u64 = 300;
/// If one of these is small, the removal is slow or may be put off, on purpose.
const SLOWING: [Bound; 5] =
    [Bound::CatchUpRate, Bound::LateTimers, Bound::ExpiredLedgerEntries, Bound::SchedulerEffects, Bound::TrimQueue];

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("housekeeping");
    if let Some(look) = facts.settled_rows() {
        check_rows(facts, look, &mut report);
    }
    check_logs_purged(facts, &mut report);
    report.finish_if_any("the rows of a settled cluster")
}

fn check_rows(facts: &Facts, At { t, value: rows }: At<&Rows>, report: &mut Report) {
    let header = &facts.history.header;
    let is_slowed = SLOWING.iter().any(|bound| header.bounds.contains_key(bound.name()));
    // Nothing expires beyond the time of the log's last entry.
    let removal = header.time(Bound::GcInterval, GC_INTERVAL).0 * 1000 + facts.lateness_bound();
    let earlier = facts.entries.iter().rfind(|entry| entry.t + removal <= t).filter(|_| !is_slowed);
    let long_ago = earlier.map_or(0, |entry| entry.t.saturating_sub(LONGEST_LEASE.0 * 1000 + facts.clock_error()));
    for (first, what) in [(rows.first_key, "an idempotency key"), (rows.first_timer, "a row of the time index")] {
        report.check(first.is_none_or(|at| facts.since_start(at) >= long_ago), t, || {
            format!("{what} for {} still exists at entry {}", first.unwrap_or_default(), rows.index)
        });
    }
    for (id, task) in &facts.tasks {
        let Some(last) = task.rows.iter().rfind(|row| row.value.index <= rows.index) else { continue };
        match rows.tasks.iter().find(|stored| stored.task == *id) {
            Some(stored) => check_task(facts, At { t, value: stored }, last, long_ago, report),
            None => report.check(matches!(last.value.status, TaskStatus::Finished | TaskStatus::Deleted), t, || {
                format!("task {id} is {:?}, but has no row at entry {}", last.value.status, rows.index)
            }),
        }
    }
}

fn check_task(facts: &Facts, stored: At<&TaskRows>, last: &At<&TaskRow>, long_ago: u64, report: &mut Report) {
    let header = &facts.history.header;
    let At { t, value: TaskRows { task, fired, ranges, versions } } = stored;
    let is_own = |run: &&RunFacts| run.rows.first().is_some_and(|row| row.value.occurrence.task == *task);
    let ends: Vec<_> = facts.runs.values().filter(is_own).filter_map(|run| run.rows.last()).collect();
    // A deleted task is checked once in each period, and stays while one of its runs is live.
    let kept = 2 * header.time(Bound::DeletedKept, DELETED_KEPT).0 * 1000;
    let has_expired = last.value.status == TaskStatus::Deleted
        && last.t + kept < long_ago
        && ends.iter().all(|row| row.value.state.is_finished() && row.t + kept < long_ago);
    report.check(!has_expired, t, || format!("task {task} was deleted long ago, but still has a row"));

    let Some(spec) = facts.spec(*task, last.value.version) else { return };
    // The current version, a one-time task's last one, one for each ledger entry, and those of the history.
    let most = 2 + fired + ranges + u64::from(spec.keep_versions.unwrap_or(limits::VERSIONS_DEFAULT));
    report.check(*versions <= most, t, || format!("task {task} has {versions} versions; at most {most} can be in use"));
    if last.value.version == 1 && last.value.status == TaskStatus::Active {
        let young_since = long_ago.saturating_sub(spec.retention.age.0.saturating_mul(1000));
        let may_stay = ends.iter().filter(|row| row.t >= young_since || row.value.state != RunState::Succeeded).count();
        let most = may_stay as u64 + u64::from(spec.retention.runs) + 2 * header.bound(Bound::TrimEvery, TRIM_EVERY);
        report.check(*fired <= most, t, || format!("task {task} keeps {fired} runs; its retention allows {most}"));
    }
}

/// Checks, after a long enough final phase, that each follower has purged the entries that it applied long ago, if many
/// have followed. Leaders are skipped, because they may keep entries that they are still replicating.
fn check_logs_purged(facts: &Facts, report: &mut Report) {
    let (Some(healed), Some(_)) = (facts.healed, facts.final_phase) else { return };
    let end = facts.history.end();
    let every = facts.history.header.time(Bound::SnapshotInterval, SNAPSHOT_EVERY);
    let long_ago = end.saturating_sub((every.0 + PURGED_WITHIN.0) * 1000);
    if long_ago < healed {
        return;
    }
    for (node, events) in &facts.replicas {
        // A process that started since then does not know how old the earlier log is.
        if events.iter().any(|event| event.t > long_ago && matches!(event.value, ReplicaEvent::StartOrStop)) {
            continue;
        }
        let state = |event: &At<ReplicaEvent<'_>>| match event.value {
            ReplicaEvent::Raft(state) => Some((state.applied, state.purged, state.leads)),
            _ => None,
        };
        let then = events.iter().rev().filter(|event| event.t <= long_ago).find_map(state);
        let last = events.iter().rev().find_map(state);
        if let (Some((then, ..)), Some((applied, purged, false))) = (then, last)
            && applied >= then + LOG_KEPT
        {
            report.check(purged >= then, end, || {
                format!("node {node} has purged its log only up to entry {purged}, but applied entry {then} long ago")
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::Retention;
    use campanile_model::api::Change;

    use super::super::testing::*;
    use super::*;
    use crate::plan::Fault;

    const NAME: &str = "housekeeping";

    /// Looks at the rows at second 100. What expired before second 50 must be gone by then.
    fn look(script: Script, change: impl FnOnce(&mut Rows)) -> Script {
        script.at(80_000).entry(900).at(100_000).rows(900, change)
    }

    fn stored(fired: u64, versions: u64) -> impl FnOnce(&mut Rows) {
        move |rows| rows.tasks = vec![TaskRows { task: TASK, fired, ranges: 0, versions }]
    }

    #[test]
    fn old_keys_and_timers_are_gone() {
        accepts(NAME, look(Script::new(), |rows| rows.first_key = Some(second(50))));
        refuses(NAME, look(Script::new(), |rows| rows.first_key = Some(second(49))));
        refuses(NAME, look(Script::new(), |rows| rows.first_timer = Some(second(49))));
        let under_a_fault = Script::new().begin(0, Fault::LeaderInMinority);
        not_applicable(NAME, look(under_a_fault, |rows| rows.first_key = Some(second(1))));
    }

    #[test]
    fn a_task_has_a_row_until_it_is_deleted() {
        let with = |status| Script::new().with_bound(Bound::DeletedKept, 1000).task_is(3, 1, status);
        accepts(NAME, look(with(TaskStatus::Active), stored(0, 1)));
        refuses(NAME, look(with(TaskStatus::Active), |rows| rows.tasks.clear()));
        accepts(NAME, look(with(TaskStatus::Deleted), |rows| rows.tasks.clear()));
        refuses(NAME, look(with(TaskStatus::Deleted), stored(0, 1)));
    }

    #[test]
    fn runs_and_versions_beyond_retention_are_gone() {
        let task = || {
            let put = put_with(|spec| spec.retention = Retention { runs: 2, age: Millis(1000) });
            Script::new().with_bound(Bound::TrimEvery, 1).invoke(1, put).task(3, 1, 0).wrote(1, Change::Created, 1)
        };
        accepts(NAME, look(task(), stored(4, 1)));
        refuses(NAME, look(task(), stored(5, 1)));
        refuses(NAME, look(task(), stored(0, 1000)));
    }
}
