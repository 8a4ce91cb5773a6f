//! Checks reads of single runs and of run lists.

use std::cmp::Reverse;

use campanile_model::api::RunView;
use campanile_model::{Kind, OccurrenceId, Origin, RunId, RunState, TaskId, TaskSpec, Timestamp, limits};
use campanile_seam::sim::Bound;

use super::page::{ListModel, Membership, Page, Pages};
use super::{CheckResult, CompletedRead, check_any_state, check_equal};
use crate::checks::index::RunFacts;
use crate::checks::retention_kept::min_retention;
use crate::checks::tables::{NameBinding, Tables};
use crate::history::{Paging, RunRow};
use crate::workload::unfired::is_unfired;

/// The sort key of a run in its task's ledger: the scheduled time, then 0 or the number of the manual trigger.
pub type LedgerKey = (Timestamp, u32);

pub fn ledger_key(occurrence: OccurrenceId) -> LedgerKey {
    let origin = match occurrence.origin {
        Origin::Schedule => 0,
        Origin::Manual(nth) | Origin::Event(nth) => nth,
    };
    (occurrence.scheduled_at, origin)
}

/// Returns the run's row as of log entry `index`.
pub fn row_at<'h>(run: &RunFacts<'h>, index: u64) -> Option<&'h RunRow> {
    let next = run.rows.partition_point(|row| row.value.index <= index);
    Some(run.rows.get(next.checked_sub(1)?)?.value)
}

/// Checks a response that holds one run.
pub fn check_run(read: &CompletedRead, id: RunId, view: &RunView) -> CheckResult {
    check_equal("the run", &view.id, &id)?;
    check_any_state(read.tables.task_states(view.task_id, read.window), |index| check_view(read.tables, view, index))
}

/// Checks the response to a cancellation.
pub fn check_cancelled(read: &CompletedRead, id: RunId, view: &RunView) -> CheckResult {
    check_equal("the state of the cancelled run", &view.state, &RunState::Cancelled)?;
    check_run(read, id, view)
}

/// Checks a run against the state after log entry `index`.
fn check_view(tables: &Tables, view: &RunView, index: u64) -> CheckResult {
    if is_unfired(view) {
        let mut missed = missed_times(tables, view.task_id, index);
        return check_equal("the missed time", &Some(view.scheduled_at), &missed.find(|at| *at == view.scheduled_at));
    }
    let run = tables.facts.runs.get(&view.id);
    let Some((run, row)) = run.and_then(|run| Some((run, row_at(run, index)?))) else {
        return Err(format!("there is no run {}", view.id));
    };
    check_equal("the occurrence", &view.occurrence_id, &row.occurrence)?;
    check_equal("the task", &view.task_id, &row.occurrence.task)?;
    check_equal("the version", &view.version, &row.version)?;
    check_equal("the origin", &view.origin, &row.occurrence.origin.into())?;
    check_equal("scheduled_at", &view.scheduled_at, &row.occurrence.scheduled_at)?;
    check_equal("due_at", &view.due_at, &row.due_at)?;
    check_equal("fired_at", &view.fired_at, &row.fired_at)?;
    check_equal("the state", &view.state, &row.state)?;
    check_equal("the attempt", &view.attempt, &row.attempt)?;
    check_equal("the token", &view.fencing_token, &row.token)?;
    check_equal("the node", &view.node, &row.owner)?;
    check_equal("retry_at", &view.retry_at, &row.retry_at)?;
    check_equal("finished_at", &view.finished_at, &row.finished_at)?;
    check_equal("the attempts", &view.attempts, &tables.attempts(run, index))?;
    let task = tables.task(row.occurrence.task).and_then(|task| task.after(index));
    match (&view.task, task) {
        (Some(name), Some(row)) => check_equal("the task's name", name, &row.name),
        (Some(name), None) => Err(format!("there is no task {name:?}")),
        // A task is removed some time after it is deleted or expires.
        (None, task) => {
            let may_be_gone = |row| tables.may_have_expired(row, index);
            let gone = task.is_none_or(|row| row.status == campanile_model::TaskStatus::Deleted || may_be_gone(row));
            if gone { Ok(()) } else { Err("the run's task exists, but its name is missing".into()) }
        }
    }
}

pub fn check_page(
    read: &CompletedRead,
    pages: &mut Pages<Reverse<LedgerKey>>,
    name: &str,
    state: Option<RunState>,
    paging: &Paging,
    items: &[RunView],
    more: bool,
) -> CheckResult {
    let (tables, window) = (read.tables, read.window);
    let header = &tables.facts.history.header;
    let default_limit = header.bound(Bound::PageItems, limits::PAGE_ITEMS_DEFAULT as u64);
    let page = Page {
        op: read.operation.id,
        follows: paging.follows,
        keys: items.iter().map(|run| Reverse(ledger_key(run.occurrence_id))).collect(),
        limit: paging.limit.map_or(default_limit, u64::from),
        more,
        window,
    };
    let model = ListModel {
        states: |window| tables.name_states(name, window),
        check_items: |index| {
            let Some(task) = tables.find(name, index).task() else { return Err(format!("there is no task {name:?}")) };
            items.iter().try_for_each(|run| {
                check_equal("the task", &run.task_id, &task.task)?;
                check_equal("the name", &run.task.as_deref(), &Some(task.name.as_str()))?;
                check_view(tables, run, index).map_err(|why| format!("in run {}, {why}", run.id))?;
                if state.is_none_or(|state| run.state == state) {
                    Ok(())
                } else {
                    Err("a run does not match the state filter".into())
                }
            })
        },
        list: |index| {
            let runs = listed_runs(tables, tables.find(name, index), index);
            let task = tables.find(name, index).task();
            let rows = runs.len() + task.map_or(0, |task| tables.skips(task.task, index).count());
            let matching = runs.into_iter().filter(|run| state.is_none_or(|state| run.row.state == state));
            let mut list: Vec<_> = matching.map(|run| (Reverse(run.key), run.membership)).collect();
            let missed = task.into_iter().flat_map(|task| missed_times(tables, task.task, index));
            list.extend(missed.map(|at| (Reverse((at, 0)), Membership::Optional)));
            list.sort_by_key(|(key, _)| *key);
            (list, rows as u64)
        },
        scan_limit: header.bound(Bound::ScanRows, limits::SCAN_ROWS as u64),
    };
    pages.check(page, model)
}

/// Returns the times that a task has missed by log entry `index`, if it may have been a one-time task then.
fn missed_times<'t>(tables: &'t Tables, task: TaskId, index: u64) -> impl Iterator<Item = Timestamp> + 't {
    let is_one_shot = move |version| tables.facts.spec(task, version).is_none_or(TaskSpec::is_one_shot);
    let missed = tables.skips(task, index).filter(|skip| skip.reason.kind() == Kind::Missed);
    missed.filter(move |skip| is_one_shot(skip.version)).map(|skip| skip.first)
}

/// A run in its task's ledger.
pub struct ListedRun<'h> {
    pub key: LedgerKey,
    pub row: &'h RunRow,
    pub membership: Membership,
}

/// Returns a task's runs after log entry `index`, in ledger order. Runs that retention may have compacted are optional.
pub fn listed_runs<'h>(tables: &Tables<'_, 'h>, named: NameBinding<'h>, index: u64) -> Vec<ListedRun<'h>> {
    let Some((id, task)) = named.task().and_then(|row| Some((row.task, tables.task(row.task)?))) else {
        return Vec::new();
    };
    let facts = tables.facts;
    let mut runs: Vec<_> = tables
        .runs_of(id)
        .filter_map(|(id, run)| row_at(run, index).map(|row| (ledger_key(row.occurrence), id, run, row)))
        .collect();
    runs.sort_unstable_by_key(|(key, ..)| *key);
    let min_retention = min_retention(facts, id, task);
    let ledger_limit = facts.history.header.bound(Bound::LedgerEntries, limits::LEDGER_LINES.into());
    let is_small = ledger_limit < u64::from(limits::LEDGER_LINES);
    let now = tables.time(index).unwrap_or(Timestamp::MIN);
    let count = runs.len();
    let removal_may_have_started = tables.removal_may_have_started(task, index);
    let mut found = Vec::with_capacity(count);
    for (nth, (key, _, run, row)) in runs.into_iter().enumerate() {
        // A live run is never compacted, and does not block the compaction of other runs.
        let is_live = !row.state.is_finished();
        let by_policy = min_retention.is_some_and(|min_retention| {
            count - nth - 1 < min_retention.runs as usize || key.0.saturating_add(min_retention.age) > now
        });
        let is_retained = is_live || run.final_view.is_some() || (by_policy && !is_small && !removal_may_have_started);
        let is_required = is_retained && matches!(named, NameBinding::Task(_));
        found.push(ListedRun {
            key,
            row,
            membership: if is_required { Membership::Required } else { Membership::Optional },
        });
    }
    found
}
