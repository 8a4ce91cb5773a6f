//! Checks reads of single tasks and of task lists, and the responses to task writes.

use campanile_model::api::{TaskView, TaskWritten};
use campanile_model::{TaskId, TaskSpec, TaskStatus, Timestamp, limits};
use campanile_seam::sim::Bound;

use super::page::{ListModel, Membership, Page, Pages};
use super::{CheckResult, CompletedRead, check_any_state, check_equal};
use crate::checks::linearizable::same_spec;
use crate::checks::tables::{NameBinding, Tables};
use crate::history::{Action, Paging, TaskFilter, TaskRow};

/// The placeholder that responses show for a signing secret.
const REDACTED_SECRET: &str = "whsec_***";

/// The sort key of a task in lists: named tasks by name, then unnamed tasks by id.
pub type Key = (Option<TaskId>, String);

fn key(id: TaskId, name: &str) -> Key {
    match name.parse::<TaskId>() {
        Ok(_) => (Some(id), String::new()),
        Err(_) => (None, name.to_owned()),
    }
}

/// Checks a task that was read by name or by id.
pub fn check_task(read: &CompletedRead, name: &str, view: &TaskView) -> CheckResult {
    if view.name != name && view.id.to_string() != name {
        return Err(format!("a read of {name:?} returned task {} ({:?})", view.id, view.name));
    }
    // The task may have expired without a row, and another task may have its name by the time of the response.
    check_any_state(read.tables.name_states(&view.name, read.window), |index| check_view(read.tables, view, index))
}

/// Checks that the response to a write matches a row that the write produced or found already in place. With an
/// idempotency key, the row may be arbitrarily old.
pub fn check_write(read: &CompletedRead, action: &Action, task: &TaskWritten) -> CheckResult {
    let Some(facts) = read.tables.task(task.id) else { return Err(format!("there is no task {}", task.id)) };
    let keyed = matches!(action, Action::Put { idempotency_key: Some(_), .. });
    let first = if keyed { 0 } else { read.window.first };
    let from = facts.rows.partition_point(|row| row.value.index <= first).saturating_sub(1);
    let candidates = facts.rows[from..].iter().map(|row| row.value).take_while(|row| row.index <= read.window.last);
    let next = task.next.map(|next| (next.scheduled_at, next.due_at));
    let response = (task.version, task.state, next, task.name.as_str());
    let rows: Vec<_> = candidates
        .map(|row| {
            let next = row.next.map(|next| (next.scheduled_at, next.due_at));
            (row.version, row.status, next, row.name.as_str())
        })
        .collect();
    if rows.contains(&response) {
        Ok(())
    } else {
        Err(format!("the response has {response:?}, but the rows during the request were {rows:?}"))
    }
}

/// Checks a task against the state after log entry `index`.
fn check_view(tables: &Tables, view: &TaskView, index: u64) -> CheckResult {
    let Some(row) = tables.find(&view.name, index).task().filter(|row| row.task == view.id) else {
        return Err(format!("{:?} is not task {}", view.name, view.id));
    };
    check_equal("the version", &view.version, &row.version)?;
    check_equal("the state", &view.state, &row.status)?;
    let due = |scheduled_at: Timestamp, due_at: Timestamp| (scheduled_at, due_at);
    let next = row.next.map(|next| due(next.scheduled_at, next.due_at));
    check_equal("the next occurrence", &view.next.map(|next| due(next.scheduled_at, next.due_at)), &next)?;
    let decided = Some(row.decided_until).filter(|until| *until > Timestamp::MIN);
    check_equal("decided_until", &view.decided_until, &decided)?;
    check_equal("remaining_fires", &view.remaining_fires, &row.remaining)?;
    check_equal("the tally", &view.tally, &row.tally)?;
    check_equal("created_at", &Some(view.created_at), &tables.created_at(row))?;
    check_equal("updated_at", &Some(view.updated_at), &tables.written_at(row))?;
    check_equal("the namespace", &view.namespace, &tables.facts.history.header.namespace)?;
    match tables.facts.spec(row.task, row.version) {
        Some(spec) => check_spec(&view.spec, spec),
        None => Ok(()),
    }
}

/// Checks that `shown` equals `spec` with its signing secret redacted.
fn check_spec(shown: &TaskSpec, spec: &TaskSpec) -> CheckResult {
    if !same_spec(shown, spec) {
        return Err(format!("the definition is {shown:?}, expected {spec:?}"));
    }
    let secret = |spec: &TaskSpec| match &spec.target {
        campanile_model::Target::Http(target) => target.signing_secret.clone(),
        _ => None,
    };
    check_equal("the signing secret", &secret(shown).as_deref(), &secret(spec).map(|_| REDACTED_SECRET))
}

/// Returns whether a task's row matches the filter, ignoring labels.
fn matches_row(filter: &TaskFilter, row: &TaskRow) -> bool {
    let due = row.next.map(|next| next.due_at);
    filter.prefix.as_ref().is_none_or(|prefix| row.name.starts_with(prefix))
        && row.status != TaskStatus::Deleted
        && filter.state.is_none_or(|state| row.status == state)
        && filter.due_after.is_none_or(|from| due.is_some_and(|due| due >= from))
        && filter.due_before.is_none_or(|until| due.is_some_and(|due| due < until))
}

fn matches_label(filter: &TaskFilter, spec: &TaskSpec) -> bool {
    filter.label.as_ref().is_none_or(|(key, value)| spec.labels.get(key) == Some(value))
}

pub fn check_page(
    read: &CompletedRead,
    pages: &mut Pages<Key>,
    filter: &TaskFilter,
    paging: &Paging,
    items: &[TaskView],
    more: bool,
) -> CheckResult {
    let (tables, window) = (read.tables, read.window);
    let header = &tables.facts.history.header;
    let default_limit = header.bound(Bound::PageItems, limits::PAGE_ITEMS_DEFAULT as u64);
    let limit = paging.limit.map_or(default_limit, u64::from);
    let definitions = items.iter().map(|task| task.spec.bytes() as u64);
    let page = Page {
        op: read.operation.id,
        follows: paging.follows,
        keys: items.iter().map(|task| key(task.id, &task.name)).collect(),
        limit: limit.min(items_within_bytes(definitions, header.bound(Bound::PageBytes, limits::PAGE_BYTES as u64))),
        more,
        window,
    };
    let model = ListModel {
        states: |window| tables.states(window),
        check_items: |index| {
            items.iter().try_for_each(|task| {
                check_view(tables, task, index).map_err(|why| format!("in task {}, {why}", task.id))?;
                let row = tables.find(&task.name, index).task();
                if row.is_some_and(|row| matches_row(filter, row)) && matches_label(filter, &task.spec) {
                    return Ok(());
                }
                Err(format!("task {} does not match the filter", task.id))
            })
        },
        list: |index| list(tables, filter, index),
        scan_limit: header.bound(Bound::ScanRows, limits::SCAN_ROWS as u64),
    };
    pages.check(page, model)
}

/// Returns how many items fit on a page, which ends with the item whose definition reaches the byte limit.
fn items_within_bytes(definitions: impl Iterator<Item = u64>, max_bytes: u64) -> u64 {
    let mut bytes = 0;
    let reaching = definitions.zip(1..).find(|(definition, _)| {
        bytes += definition;
        bytes >= max_bytes
    });
    reaching.map_or(u64::MAX, |(_, items)| items)
}

/// Returns the tasks that match the filter after log entry `index`, and the total number of tasks.
fn list(tables: &Tables, filter: &TaskFilter, index: u64) -> (Vec<(Key, Membership)>, u64) {
    let mut rows = 0;
    let mut found = Vec::new();
    for (_, named) in tables.names(index) {
        let Some(row) = named.task() else { continue };
        rows += 1;
        let spec = tables.facts.spec(row.task, row.version);
        if !matches_row(filter, row) || spec.is_some_and(|spec| !matches_label(filter, spec)) {
            continue;
        }
        let known = spec.is_some() || filter.label.is_none();
        let is_required = known && matches!(named, NameBinding::Task(_));
        found.push((key(row.task, &row.name), if is_required { Membership::Required } else { Membership::Optional }));
    }
    found.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
    (found, rows)
}
