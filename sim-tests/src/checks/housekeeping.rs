//! Checks garbage collection: expired data is removed within [`allowances::REMOVAL`] of undisturbed time, and live data
//! stays.
//!
//! This covers deleted and finished tasks, idempotency keys, time index rows, ledger entries beyond retention with
//! their runs, and unused task versions. The checker compares periodic row counts of the leader with what the history
//! implies. It also checks that nodes purge the log entries that a snapshot covers.

use std::collections::BTreeMap;
use std::ops::Range;

use campanile_model::{
    DELETED_KEPT, FINISHED_KEPT, Kind, Millis, NodeId, OnFinish, RunId, RunState, TaskId, TaskStatus, Timestamp, limits,
};
use campanile_seam::sim::Bound;

use super::allowances;
use super::index::{At, EntryFact, Facts, ReplicaEvent, TaskFacts};
use super::report::Report;
use super::tables::Tables;
use crate::history::{
    CATCH_UP_RATE, DefinitionEvent, Event, History, InboxEvent, NodeEvent, OrderEvent, Rows, RunCause, RunRow, TaskRow,
    TaskRows, WorkflowEvent,
};
use crate::verdict::Finding;

/// The default interval of garbage collection, and the default number of ledger entries between a task's trim requests.
const GC_INTERVAL: Millis = Millis::from_secs(10);
const TRIM_EVERY: u64 = 64;
/// The longest lease that the simulator's workers get, which is the default.
const LONGEST_LEASE: Millis = Millis::from_secs(30);
/// Reading one second of the time index costs a new leader this many decisions, because it also reads decided rows.
const DECISIONS_PER_SECOND: u64 = 10;
/// This many ledger entries may be added while a trim is in progress.
const ADDED_DURING_TRIM: usize = 8;
/// The default snapshot interval, and the longest delay in taking a due snapshot and purging the log.
const SNAPSHOT_EVERY: Millis = Millis::from_secs(20);
const PURGED_WITHIN: Millis = Millis::from_secs(10);
/// The ledger entries that one command removes of an expired task, by default.
const ENTRIES_PER_EXPIRY: u64 = 100;
/// More entries than a node keeps of the log that a snapshot covers.
const LOG_KEPT: u64 = 300;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("housekeeping");
    let expected = Expectations::new(facts);
    // A leader that was removed while paused leads its old term forever and commits nothing, so only the newest leader
    // is checked.
    let mut newest: Option<(u64, NodeId)> = None;
    for timed in &facts.history.events {
        match &timed.event {
            Event::Node { node, what: NodeEvent::Leads { term } } => newest = newest.max(Some((*term, *node))),
            Event::Rows(rows) if newest.is_none_or(|(_, leader)| leader == rows.node) => {
                expected.check_rows(timed.t, rows, &mut report);
            }
            _ => {}
        }
    }
    for (id, task) in &facts.tasks {
        if let (Some(ledger), Some(last)) = (task.ledger, task.rows.last()) {
            let fired = ledger.value.items.iter().filter(|entry| entry.run.is_some()).count() as u64;
            expected.check_compacted(ledger.t, *id, last.value.version, u64::MAX, fired, &mut report);
        }
    }
    check_logs_purged(facts, &mut report);
    report.finish_if_any("row counts of a leader")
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

/// Works out from a history which rows must be present and which must be gone.
struct Expectations<'f> {
    facts: &'f Facts<'f>,
    tables: Tables<'f, 'f>,
    runs: BTreeMap<TaskId, Vec<RunRows<'f>>>,
    workflows: WorkflowRows,
}

/// What the workflow, event and recovery workloads have stored. Their tasks and runs have no rows in the history.
#[derive(Default)]
struct WorkflowRows {
    /// For each run of a step with a `target`: the indexes of the entries that ended it and that removed it.
    step_runs: BTreeMap<RunId, Range<u64>>,
    /// For each deleted task: when it was deleted or, if that is later, when its last run ended.
    deleted: BTreeMap<TaskId, u64>,
    /// For each run of a `target` step of the scenario's definitions: when it ended, and the entry that removed it.
    defined_steps: BTreeMap<RunId, (u64, u64)>,
    /// When the deletion of those definitions, or of orders, first began.
    definitions_deleted: Option<u64>,
}

impl WorkflowRows {
    fn new(history: &History) -> Self {
        let (mut rows, mut tasks) = (Self::default(), BTreeMap::new());
        for timed in &history.events {
            match &timed.event {
                Event::Workflow(WorkflowEvent::WorkflowStarted { run, task, .. }) => _ = tasks.insert(run, *task),
                Event::Definition(DefinitionEvent::Started(run)) if matches!(run.cause, RunCause::TargetStep(_)) => {
                    rows.defined_steps.insert(run.run, (u64::MAX, u64::MAX));
                }
                Event::Definition(DefinitionEvent::Ended { run, .. }) => {
                    rows.defined_steps.entry(*run).and_modify(|(ended, _)| *ended = timed.t);
                }
                Event::Definition(DefinitionEvent::StepRemoved { index, run }) => {
                    rows.defined_steps.entry(*run).and_modify(|(_, removed)| *removed = *index);
                }
                Event::Definition(DefinitionEvent::Finished) | Event::Order(OrderEvent::Finished) => {
                    rows.definitions_deleted.get_or_insert(timed.t);
                }
                Event::Workflow(WorkflowEvent::Deleted { task }) => _ = rows.deleted.insert(*task, timed.t),
                Event::Workflow(WorkflowEvent::Ended { index, run, .. })
                | Event::Order(OrderEvent::StepEnded { index, run })
                | Event::Inbox(InboxEvent::StepEnded { index, run }) => match tasks.get(run) {
                    Some(task) => _ = rows.deleted.entry(*task).and_modify(|t| *t = timed.t),
                    None => _ = rows.step_runs.insert(*run, *index..u64::MAX),
                },
                Event::Workflow(WorkflowEvent::StepRemoved { index, run })
                | Event::Order(OrderEvent::StepRemoved { index, run })
                | Event::Inbox(InboxEvent::StepRemoved { index, run }) => {
                    rows.step_runs.entry(*run).and_modify(|stored| stored.end = *index);
                }
                _ => {}
            }
        }
        rows
    }
}

/// A run and its rows.
type RunRows<'f> = (RunId, &'f [At<&'f RunRow>]);

impl<'f> Expectations<'f> {
    fn new(facts: &'f Facts<'f>) -> Self {
        let mut runs: BTreeMap<TaskId, Vec<_>> = BTreeMap::new();
        for (id, run) in &facts.runs {
            if let Some(first) = run.rows.first() {
                runs.entry(first.value.occurrence.task).or_default().push((*id, run.rows.as_slice()));
            }
        }
        Self { facts, tables: Tables::new(facts), runs, workflows: WorkflowRows::new(facts.history) }
    }

    /// Checks one sample of the leader's rows, taken at `t`.
    fn check_rows(&self, t: u64, rows: &Rows, report: &mut Report) {
        let quiet = self.facts.disruptions.quiet_since(t);
        // Whether data that expired at `due` must be gone by now.
        let is_overdue = |due: u64, extra: Millis| {
            let allowed = self.facts.allow(allowances::REMOVAL) + extra.0 * 1000 + self.facts.clock_error();
            quiet.is_some_and(|quiet| due.max(quiet).saturating_add(allowed) < t)
        };
        // A scan waits for the job before it, and then for its own trims. Each may commit once for every task.
        let trims = self.facts.history.header.world.commits(2 * rows.tasks.len() as u64);
        let every = Millis(self.facts.history.header.time(Bound::GcInterval, GC_INTERVAL).0 + trims.0);
        let backlog = self.backlog_time(rows, quiet);
        if let Some(first) = rows.first_key {
            report.check(!is_overdue(self.facts.since_start(first), every), t, || {
                format!("an idempotency key expired at {first}, but still exists at entry {}", rows.index)
            });
        }
        if let Some(first) = rows.first_timer {
            // The timer of leases that have all ended causes no entry, and nothing is trimmed beyond the log's time.
            let passed = self.facts.entries.iter().find(|entry| entry.index <= rows.index && entry.time > first);
            let is_ahead = passed.is_none_or(|entry| !is_overdue(entry.t, every));
            // The same holds for the timers that the deletion of a scenario's definitions, or of orders, has left.
            let is_left = is_ahead && self.workflows.definitions_deleted.is_some_and(|deleted| deleted <= t);
            // More held leases than fit in memory make the leader read the whole index again, until they have ended.
            let may_spill = self.facts.history.header.bound(Bound::LateTimers, u64::MAX) < u64::MAX;
            let waits_for_leases = (rows.is_lease_first || may_spill) && self.may_hold_a_lease(t, every);
            let is_held = is_left || (rows.is_lease_first && is_ahead) || waits_for_leases;
            report.check(!is_overdue(self.facts.since_start(first), Millis(every.0 + backlog.0)) || is_held, t, || {
                format!("the time index still has a row for {first} at entry {}", rows.index)
            });
        }
        let present: BTreeMap<TaskId, &TaskRows> = rows.tasks.iter().map(|rows| (rows.task, rows)).collect();
        for (id, task) in &self.facts.tasks {
            let Some(last) = latest(task, rows.index) else { continue };
            let stored = present.get(id);
            match last.value.status {
                TaskStatus::Active | TaskStatus::Paused => report.check(stored.is_some(), t, || {
                    format!("task {id} is {:?}, but has no row at entry {}", last.value.status, rows.index)
                }),
                status => {
                    let expires_at = self.expires_at(*id, last, rows.index);
                    let is_leaked = stored.is_some() && expires_at.is_some_and(|due| is_overdue(due, backlog));
                    report.check(!is_leaked, t, || {
                        format!("task {id} is {status:?} and has expired, but still has a row at entry {}", rows.index)
                    });
                    let removed_early = stored.is_none() && self.tables.has_recent_run(last.value, rows.index);
                    report.check(!removed_early, t, || {
                        format!(
                            "task {id} is gone at entry {}, although one of its runs has only just ended",
                            rows.index
                        )
                    });
                }
            }
            if let Some(stored) = stored {
                self.check_task_rows(t, *id, last.value, stored, rows.index, report);
            }
        }
        let kept = self.facts.history.header.time(Bound::DeletedKept, DELETED_KEPT);
        for (id, since) in &self.workflows.deleted {
            report.check(!present.contains_key(id) || !is_overdue(*since, Millis(kept.0 + backlog.0)), t, || {
                format!("workflow {id} is deleted and has expired, but still has a row at entry {}", rows.index)
            });
        }
        let fired: u64 = rows.tasks.iter().map(|task| task.fired).sum();
        let step_runs = self.workflows.step_runs.values().filter(|stored| stored.contains(&rows.index)).count();
        let is_stored = |(ended, removed): &&(u64, u64)| *ended <= t && rows.index < *removed;
        let defined_steps = self.workflows.defined_steps.values().filter(is_stored).count();
        let allowed = fired + (rows.tasks.len() + step_runs + defined_steps) as u64;
        report.check(rows.runs <= allowed, t, || {
            format!("{} finished runs exist at entry {}, but ledgers refer to at most {allowed}", rows.runs, rows.index)
        });
    }

    /// Returns how long the leader may need for its overdue timers. It reads the time index at the catch-up rate, up to
    /// the end of the faults. It then removes expired tasks in turns, each with a few ledger entries at a time.
    fn backlog_time(&self, rows: &Rows, quiet: Option<u64>) -> Millis {
        let header = &self.facts.history.header;
        let first = rows.first_timer.map(|first| self.facts.since_start(first));
        let behind_ms = quiet.zip(first).map_or(0, |(quiet, first)| quiet.saturating_sub(first) / 1000);
        let rate = header.bound(Bound::CatchUpRate, CATCH_UP_RATE).max(1);
        let per_expiry = header.bound(Bound::ExpiredLedgerEntries, ENTRIES_PER_EXPIRY).max(1);
        let expiries = header.world.commits(2 * rows.tasks.len() as u64 + rows.runs / per_expiry);
        Millis(behind_ms * DECISIONS_PER_SECOND / rate + expiries.0)
    }

    /// Returns whether a lease's timer may be kept in the index. For a full lease period, a leader expires no lease after
    /// a clock jump, and after its election it waits for the result of an attempt that has timed out.
    fn may_hold_a_lease(&self, t: u64, every: Millis) -> bool {
        let since = t.saturating_sub((LONGEST_LEASE.0 + every.0) * 1000 + allowances::REMOVAL.in_fast_world());
        let entries = &self.facts.entries;
        let is_election = |pair: &[EntryFact]| pair[0].term < pair[1].term && (since..=t).contains(&pair[1].t);
        entries.windows(2).any(is_election)
            || self.facts.replicas.keys().any(|node| self.facts.clock_skew_ms(*node, since, t) > 0)
    }

    /// Returns when a deleted or finished task may be removed, or `None` if it stays or that is not known.
    fn expires_at(&self, id: TaskId, last: &At<&TaskRow>, index: u64) -> Option<u64> {
        let header = &self.facts.history.header;
        let kept = match last.value.status {
            TaskStatus::Deleted => header.time(Bound::DeletedKept, DELETED_KEPT),
            TaskStatus::Finished => {
                let spec = self.facts.spec(id, last.value.version)?;
                if !spec.is_one_shot() && spec.on_finish != OnFinish::Delete {
                    return None;
                }
                header.time(Bound::FinishedKept, FINISHED_KEPT)
            }
            TaskStatus::Active | TaskStatus::Paused => return None,
        };
        // A live run keeps its task. The retention period starts again with the last change of any run.
        let mut since = last.t;
        let mut has_failed = self.tables.skips(id, index).any(|skip| skip.reason.kind() == Kind::Missed);
        for (_, rows) in self.runs.get(&id).into_iter().flatten() {
            let run = rows.iter().rev().find(|row| row.value.index <= index);
            if run.is_some_and(|run| !run.value.state.is_finished()) {
                return None;
            }
            since = run.map_or(since, |run| since.max(run.t));
            has_failed |= run.is_some_and(|run| is_failure(run.value));
        }
        // Failed work keeps a finished task for its own age. The task is checked once in each period.
        if has_failed && last.value.status == TaskStatus::Finished {
            since += header.time(Bound::DeadLetterAge, limits::DEAD_LETTER_AGE).0 * 1000;
        }
        Some(since.saturating_add(kept.0 * 1000))
    }

    /// Checks how many versions and ledger entries a stored task has.
    fn check_task_rows(&self, t: u64, id: TaskId, last: &TaskRow, stored: &TaskRows, index: u64, report: &mut Report) {
        // The current version, a one-time task's last one, one for each ledger entry, and those of the history.
        let kept = self.facts.spec(id, last.version).and_then(|spec| spec.keep_versions);
        let earlier = kept.unwrap_or(limits::VERSIONS_DEFAULT).min(last.version).saturating_sub(1);
        let allowed = 2 + stored.fired + stored.ranges + u64::from(earlier);
        report.check(stored.versions <= allowed, t, || {
            format!("task {id} has {} versions at entry {index}, but at most {allowed} can be in use", stored.versions)
        });
        self.check_compacted(t, id, last.version, index, stored.fired, report);
    }

    /// Checks that a task with `entries` ledger entries for fires, at log index `index`, has compacted those beyond
    /// retention.
    fn check_compacted(&self, t: u64, id: TaskId, version: u32, index: u64, entries: u64, report: &mut Report) {
        if let Some(gone) = self.min_compacted(t, id, version, index) {
            let fires = self.fires(id, index).count() as u64;
            report.check(entries + gone <= fires, t, || {
                format!(
                    "task {id} fired {fires} times and still has {entries} ledger entries for them; {gone} \
                     should have been compacted"
                )
            });
        }
    }

    /// Returns the fire time, scheduled time and rows of the task's runs up to `index`, in log order.
    fn fires(&self, id: TaskId, index: u64) -> impl Iterator<Item = (u64, Timestamp, &'f [At<&'f RunRow>])> {
        let runs = self.runs.get(&id).into_iter().flatten();
        runs.filter(move |(_, rows)| rows[0].value.index <= index)
            .map(|(_, rows)| (rows[0].t, rows[0].value.occurrence.scheduled_at, *rows))
    }

    /// Returns how many ledger entries must have been compacted, if that is known. A task requests a trim at regular
    /// counts of entries, and one request may have no effect. So entries that had expired two requests ago must be
    /// gone, if the cluster has been undisturbed since.
    fn min_compacted(&self, t: u64, id: TaskId, version: u32, index: u64) -> Option<u64> {
        let spec = self.facts.spec(id, version)?;
        let header = &self.facts.history.header;
        // A request is lost if effects are dropped or the trim queue is full.
        let lossy = [Bound::SchedulerEffects, Bound::TrimQueue];
        if spec.is_one_shot() || lossy.iter().any(|bound| header.bounds.contains_key(bound.name())) {
            return None;
        }
        let every = header.bound(Bound::TrimEvery, TRIM_EVERY);
        let limit = header.bound(Bound::LedgerEntries, u64::from(limits::LEDGER_LINES));
        let fires: Vec<_> = self.fires(id, index).collect();
        let then = fires.len().checked_sub(2 * every as usize + ADDED_DURING_TRIM)?;
        let (requested_at, _, rows) = fires[then];
        // An update may have changed the retention.
        if rows[0].value.version != version {
            return None;
        }
        let latest = fires.last()?.0;
        let quiet = self
            .facts
            .disruptions
            .quiet_since(t)
            .is_some_and(|quiet| quiet + allowances::REMOVAL.in_fast_world() <= requested_at);
        let in_final_phase = self.facts.final_phase.is_some_and(|closing| closing <= requested_at);
        if !(quiet || in_final_phase) || latest.saturating_add(self.facts.allow(allowances::REMOVAL)) > t {
            return None;
        }
        // Failed work neither goes nor counts.
        let mut before: Vec<_> = fires[..then].to_vec();
        before.retain(|(_, _, rows)| !rows.last().is_some_and(|row| is_failure(row.value)));
        before.sort_by_key(|(_, scheduled_at, _)| *scheduled_at);
        let kept = limit.min(u64::from(spec.retention.runs));
        // A trim passes over a run that is live, and comes back to it only after an interval of garbage collection.
        let interval = header.time(Bound::GcInterval, GC_INTERVAL).0 * 1000;
        let was_passed = |rows: &[At<&RunRow>]| {
            let ended = rows.iter().find(|row| row.value.state.is_finished()).map_or(u64::MAX, |row| row.t);
            let later = fires.iter().filter(|(fired, ..)| (rows[0].t..=ended).contains(fired)).count() as u64;
            ended > requested_at || (ended + interval > requested_at && later > kept)
        };
        // The count is not known from such a run on, nor from a manual run on: the skips before and after that form one
        // entry, whose age is that of its end.
        let held = before.iter().position(|(_, _, rows)| was_passed(rows) || !rows[0].value.is_scheduled());
        let held = held.unwrap_or(before.len());
        let clock = Timestamp::from_millis(self.facts.history.wall_ms(requested_at) - header.clock_error_ms);
        let old = clock.saturating_sub(spec.retention.age);
        let beyond = |position: u64, most: u64| position + most < before.len() as u64;
        let expired = before.iter().zip(0..).take(held).take_while(|((_, scheduled_at, _), position)| {
            beyond(*position, limit) || (beyond(*position, kept) && *scheduled_at < old)
        });
        Some(expired.count() as u64)
    }
}

fn is_failure(row: &RunRow) -> bool {
    matches!(row.state, RunState::Failed | RunState::TimedOut | RunState::Missed)
}

/// Returns the task's row after the entries up to `index`.
fn latest<'t, 'h>(task: &'t TaskFacts<'h>, index: u64) -> Option<&'t At<&'h TaskRow>> {
    let later = task.rows.partition_point(|row| row.value.index <= index);
    task.rows.get(later.checked_sub(1)?)
}

#[cfg(test)]
mod tests {
    use campanile_model::RunState;

    use super::super::testing::*;
    use super::*;
    use crate::history::RaftState;
    use crate::plan::{Fault, NodeSelector};

    const NAME: &str = "housekeeping";

    fn small(script: Script) -> Script {
        let script = script.with_bound(Bound::GcInterval, 1000).with_bound(Bound::DeletedKept, 2000);
        script.with_bound(Bound::FinishedKept, 2000)
    }

    fn counted(at: u64, change: impl FnOnce(&mut Rows)) -> Script {
        small(Script::new()).entry(3).task(3, 1, 0).at(at).rows(3, change)
    }

    #[test]
    fn expired_idempotency_key_is_removed() {
        accepts(NAME, counted(14_000, |rows| rows.first_key = Some(second(5))));
        refuses(NAME, counted(14_001, |rows| rows.first_key = Some(second(5))));
        accepts(NAME, counted(14_220, |rows| rows.first_key = Some(second(5))).slow());
        refuses(NAME, counted(14_221, |rows| rows.first_key = Some(second(5))).slow());
        let faulty = small(Script::new()).begin(0, Fault::AddNode).at(6_000).end(0).at(15_000);
        accepts(NAME, faulty.rows(3, |rows| rows.first_key = Some(second(1))));
    }

    #[test]
    fn deleted_workflow_is_removed() {
        let deleted = || small(Script::new()).event(Event::Workflow(WorkflowEvent::Deleted { task: TaskId(7) }));
        let keep = |rows: &mut Rows| rows.tasks = vec![TaskRows { task: TaskId(7), fired: 0, ranges: 0, versions: 1 }];
        accepts(NAME, deleted().at(10_000).rows(3, keep));
        refuses(NAME, deleted().at(10_001).rows(3, keep));
    }

    #[test]
    fn past_time_index_rows_are_removed() {
        accepts(NAME, counted(14_000, |rows| rows.first_timer = Some(second(5))));
        refuses(NAME, counted(14_001, |rows| rows.first_timer = Some(second(5))));
    }

    #[test]
    fn only_deleted_definitions_leave_timers_ahead_of_the_log() {
        let deleted = || Event::Definition(DefinitionEvent::Finished);
        let stale = |rows: &mut Rows| rows.first_timer = Some(second(5));
        accepts(NAME, small(Script::new()).entry(3).event(deleted()).at(20_000).rows(3, stale));
        refuses(NAME, counted(20_000, stale).at(21_000).event(deleted()));
    }

    #[test]
    fn a_leader_reads_the_time_index_at_its_rate() {
        let seen_at = |rate, at| {
            let faulty = small(Script::new()).with_bound(Bound::CatchUpRate, rate).begin(0, Fault::AddNode);
            faulty.at(32_000).end(0).at(at).rows(3, |rows| rows.first_timer = Some(second(2)))
        };
        accepts(NAME, seen_at(30, 51_000));
        refuses(NAME, seen_at(30, 53_000));
        refuses(NAME, seen_at(2000, 43_000));
    }

    #[test]
    fn a_task_expires_only_once_the_leader_has_read_its_timer() {
        let seen_at = |rate| {
            let deleted =
                small(Script::new()).with_bound(Bound::CatchUpRate, rate).entry(3).task_is(3, 1, TaskStatus::Deleted);
            let faulty = deleted.begin(0, Fault::AddNode).at(32_000).end(0);
            faulty.at(41_000).rows(3, |rows| rows.first_timer = Some(second(2)))
        };
        accepts(NAME, seen_at(30));
        refuses(NAME, seen_at(2000));
    }

    #[test]
    fn a_lease_may_hold_the_time_index_after_a_clock_has_jumped() {
        let jump = Fault::ClockJump { node: NodeSelector::Node(NodeId(1)), by_ms: 2000 };
        let seen_at = |is_lease, at| {
            let jumped = small(Script::new()).node(1, NodeEvent::Started).begin_at(1, 0, jump.clone()).at(6_000).end(0);
            jumped.entry(3).at(at).rows(3, |rows| (rows.first_timer, rows.is_lease_first) = (Some(second(5)), is_lease))
        };
        accepts(NAME, seen_at(true, 45_000));
        refuses(NAME, seen_at(true, 45_001));
        refuses(NAME, seen_at(false, 16_000));
    }

    #[test]
    fn a_lease_may_hold_the_time_index_after_an_election() {
        let seen_at = |is_lease, at| {
            let elected = small(Script::new()).entry(2).at(6_000).entry_of(3, 2);
            elected.at(at).rows(3, |rows| (rows.first_timer, rows.is_lease_first) = (Some(second(5)), is_lease))
        };
        accepts(NAME, seen_at(true, 45_000));
        refuses(NAME, seen_at(true, 45_001));
        refuses(NAME, seen_at(false, 16_000));
        accepts(NAME, seen_at(false, 16_000).with_bound(Bound::LateTimers, 4));
    }

    #[test]
    fn deleted_task_is_removed() {
        let deleted = || small(Script::new()).entry(3).task_is(3, 1, TaskStatus::Deleted);
        accepts(NAME, deleted().at(10_000).rows(3, |_| {}));
        refuses(NAME, deleted().at(10_001).rows(3, |_| {}));
        accepts(NAME, deleted().at(10_220).rows(3, |_| {}).slow());
        refuses(NAME, deleted().at(10_221).rows(3, |_| {}).slow());
        accepts(NAME, deleted().at(10_001).rows(3, |rows| rows.tasks.clear()));
        // A live run keeps the task.
        let run = fired(4, 1);
        accepts(NAME, deleted().row(&run).at(60_000).rows(4, |rows| rows.tasks[0].fired = 1));
        let ended = ended(&run, 5, RunState::Succeeded);
        let over = || deleted().row(&run).at(50_000).row(&ended);
        accepts(NAME, over().at(60_000).rows(5, |_| {}));
        refuses(NAME, over().at(60_001).rows(5, |_| {}));
    }

    #[test]
    fn only_the_newest_leader_is_checked() {
        // The rows are node 1's. In the second case it still leads its old term, cut off from the others.
        let led = |leader| {
            let leads = |script: Script, node, term| script.node(node, NodeEvent::Leads { term });
            let script = leads(leads(small(Script::new()), 1, 4), leader, 5);
            script.entry(3).task_is(3, 1, TaskStatus::Deleted).at(30_000).rows(3, |_| {})
        };
        refuses(NAME, led(1));
        not_applicable(NAME, led(2));
    }

    #[test]
    fn finished_task_is_removed_according_to_on_finish() {
        let finished = |on_finish| {
            let put = put_with(|spec| spec.on_finish = on_finish);
            let script = small(Script::new()).invoke(1, put).entry(3).task_is(3, 1, TaskStatus::Finished);
            script.wrote(1, campanile_model::api::Change::Created, 1).at(10_001).rows(3, |_| {})
        };
        refuses(NAME, finished(OnFinish::Delete));
        accepts(NAME, finished(OnFinish::Keep));
    }

    #[test]
    fn a_finished_task_stays_for_a_while_after_its_last_run() {
        let gone = |at| {
            let put = put_with(|spec| spec.on_finish = OnFinish::Delete);
            let script = small(Script::new()).invoke(1, put).entry(3).task_is(3, 1, TaskStatus::Finished);
            let script = script.wrote(1, campanile_model::api::Change::Created, 1);
            // The finished task was triggered, and that run ended at second 10.
            let run = triggered(4);
            let script = script.at(10_000).entry(4).row(&run).row(&ended(&run, 4, RunState::Succeeded));
            script.at(at).entry(5).rows(5, |rows| rows.tasks.clear())
        };
        refuses(NAME, gone(11_999));
        accepts(NAME, gone(12_000));
    }

    #[test]
    fn a_log_is_trimmed() {
        // Entries applied twelve seconds ago must be purged.
        let begun = || Script::new().with_bound(Bound::SnapshotInterval, 2_000);
        let logs = |script: Script, applied, purged| {
            let script = script.event(Event::FinalPhase).at(10_000).raft(1, 1, |state| state.applied = 100);
            script.at(22_000).raft(1, 1, |state| (state.applied, state.purged) = (applied, purged))
        };
        accepts(NAME, logs(begun().healed(), 400, 100));
        refuses(NAME, logs(begun().healed(), 400, 99));
        // A node may keep this many entries.
        not_applicable(NAME, logs(begun().healed(), 399, 0));
        not_applicable(NAME, logs(begun(), 400, 0));
        not_applicable(NAME, logs(begun().healed(), 400, 0).started(1));
        let leads = |state: &mut RaftState| (state.applied, state.leads) = (400, true);
        not_applicable(NAME, logs(begun().healed(), 400, 0).raft(1, 1, leads));
    }

    #[test]
    fn active_task_must_have_a_row() {
        refuses(NAME, counted(100, |rows| rows.tasks.clear()));
        accepts(NAME, counted(100, |_| {}));
    }

    #[test]
    fn versions_and_runs_are_removed_with_ledger_entries() {
        accepts(NAME, counted(100, |rows| (rows.tasks[0].versions, rows.tasks[0].fired) = (5, 3)));
        refuses(NAME, counted(100, |rows| (rows.tasks[0].versions, rows.tasks[0].fired) = (6, 3)));
        accepts(NAME, counted(100, |rows| (rows.runs, rows.tasks[0].fired) = (4, 3)));
        refuses(NAME, counted(100, |rows| (rows.runs, rows.tasks[0].fired) = (5, 3)));
    }

    #[test]
    fn ledger_entries_beyond_retention_are_compacted() {
        let fires = |live: bool, midway: fn(Script) -> Script| {
            let retention = campanile_model::Retention { runs: 2, age: Millis::from_secs(1) };
            let put = put_with(|spec| spec.retention = retention);
            let mut script = small(Script::new()).with_bound(Bound::TrimEvery, 2).invoke(1, put).entry(3).task(3, 1, 0);
            script = script.wrote(1, campanile_model::api::Change::Created, 1);
            for nth in 0..30 {
                let run = fired(10 + 2 * nth, 10 + nth as i64);
                script = script.at(10_000 + nth * 1000).entry(10 + 2 * nth).row(&run);
                if nth > 0 || !live {
                    script = script.row(&ended(&run, 11 + 2 * nth, RunState::Succeeded));
                }
                script = if nth == 15 { midway(script) } else { script };
            }
            script.at(48_000)
        };
        let kept = |script: Script, lines: u64| script.rows(100, |rows| rows.tasks[0].fired = lines);
        // The last twelve fires are too recent to check; two of the eighteen before them are kept.
        accepts(NAME, kept(fires(false, |script| script), 14));
        refuses(NAME, kept(fires(false, |script| script), 15));
        accepts(NAME, kept(fires(true, |script| script), 30));
        // After a recent fault compaction may take longer, except in the final phase.
        let faulty = |script: Script| script.begin(0, Fault::AddNode).end(0);
        accepts(NAME, kept(fires(false, faulty), 30));
        refuses(NAME, kept(fires(false, |script| script.begin(0, Fault::AddNode).end(0).event(Event::FinalPhase)), 15));
        // The final ledger is checked too.
        let read = |lines: u64| {
            let runs: Vec<RunRow> = (0..lines).map(|nth| fired(10 + 2 * nth, 10 + nth as i64)).collect();
            fires(false, |script| script).ledger(&runs)
        };
        accepts(NAME, read(14));
        refuses(NAME, read(15));
    }
}
