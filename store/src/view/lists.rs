//! Lists, a page at a time: tasks, workers, dead letters, the audit; and the short ones, whole: tokens, roles, secrets.
//!
//! A page ends when it is full, or when [`limits::SCAN_ROWS`] rows have been looked at; `next` says where to go on. A
//! continuation is a key of this store, opaque to everyone else; one that was made up yields an empty page.

use std::ops::Bound;

use campanile_model::codec::Versioned;
use campanile_model::{
    AccessToken, AuditRow, Fan, Part, Role, Run, RunId, Secret, TaskId, TaskState, TaskStatus, Timestamp, WorkerState,
    limits,
};
use campanile_seam::{bound, sometimes};

use super::View;
use crate::error::StoreResult;
use crate::keys::{self, Beside, Left, is_empty_range};
use crate::{letters, tables};

/// Definitions that are looked into together: they may be large.
const DEFINITIONS_TOGETHER: usize = 64;

/// Some of the items of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T> {
    pub items: Vec<T>,
    /// The query's `after` for the rest; `None` at the end of the list.
    pub next: Option<Vec<u8>>,
}

/// Which tasks. Every condition given must hold.
#[derive(Clone, Debug)]
pub struct TaskQuery {
    pub namespace: String,
    /// Of the name clients use; empty for all.
    pub name_prefix: String,
    pub status: Option<TaskStatus>,
    /// The next occurrence is due at or after this instant.
    pub due_from: Option<Timestamp>,
    /// The next occurrence is due before this instant.
    pub due_until: Option<Timestamp>,
    /// The current version bears this label, key and value.
    pub label: Option<(String, String)>,
    /// Leaves out those that are parts of a run: there may be a thousand for each.
    pub no_parts: bool,
    pub after: Option<Vec<u8>>,
    pub max: usize,
}

impl Default for TaskQuery {
    fn default() -> Self {
        Self {
            namespace: "default".into(),
            name_prefix: String::new(),
            status: None,
            due_from: None,
            due_until: None,
            label: None,
            no_parts: false,
            after: None,
            max: bound!(PageItems, limits::PAGE_ITEMS_DEFAULT),
        }
    }
}

/// Which workers of a namespace.
#[derive(Clone, Debug)]
pub struct WorkerQuery {
    pub namespace: String,
    pub after: Option<Vec<u8>>,
    pub max: usize,
}

/// Which rows of the audit. Each thing that is said must be so.
#[derive(Clone, Debug, Default)]
pub struct AuditQuery {
    pub by: Option<String>,
    pub namespace: Option<String>,
    pub to: Option<String>,
    /// Written at or after the first instant, and before the second.
    pub from: Option<Timestamp>,
    pub until: Option<Timestamp>,
    pub refused_only: bool,
    pub after: Option<Vec<u8>>,
    pub max: usize,
}

impl AuditQuery {
    fn wants(&self, row: &AuditRow) -> bool {
        let is = |wanted: &Option<String>, value: &str| wanted.as_deref().is_none_or(|wanted| wanted == value);
        is(&self.by, &row.by.name)
            && is(&self.namespace, row.namespace.as_deref().unwrap_or_default())
            && self.to.as_deref().is_none_or(|wanted| is_to(row, wanted))
            && (row.refused.is_some() || !self.refused_only)
    }
}

/// Whether something was done to what is called so: by its name, or as people read it, with the namespace before it. A task that was
/// called by its id has that behind its name, in brackets.
fn is_to(row: &AuditRow, wanted: &str) -> bool {
    let both = row.to.strip_suffix(')').and_then(|to| to.split_once(" ("));
    let is_name = |wanted: &str| wanted == row.to || both.is_some_and(|(name, id)| [name, id].contains(&wanted));
    let within = row.namespace.as_deref().and_then(|namespace| wanted.strip_prefix(namespace));
    let is_it = |rest: &str| match rest.strip_prefix('/') {
        Some(name) => is_name(name),
        None => rest.is_empty() && row.to.is_empty(),
    };
    is_name(wanted) || within.is_some_and(is_it)
}

/// Which dead letters of a queue.
#[derive(Clone, Debug)]
pub struct DeadQuery {
    pub namespace: String,
    pub queue: String,
    pub task: Option<TaskId>,
    pub after: Option<Vec<u8>>,
    pub max: usize,
}

/// Collects a page and counts what is looked at.
pub(super) struct Paging<T> {
    pub page: Page<T>,
    max: usize,
    scanned: usize,
}

impl<T> Paging<T> {
    pub fn new(max: usize) -> Self {
        Self { page: Page { items: Vec::new(), next: None }, max, scanned: 0 }
    }

    /// How many rows may be looked at before the page can be full.
    fn room(&self) -> usize {
        (self.max - self.page.items.len()).min(bound!(ScanRows, limits::SCAN_ROWS) - self.scanned).max(1)
    }

    /// Takes one row of the list, at `place`. Whether there is room for another.
    pub fn take(&mut self, item: Option<T>, place: impl FnOnce() -> Vec<u8>) -> bool {
        self.scanned += 1;
        self.page.items.extend(item);
        let full = self.page.items.len() >= self.max || self.scanned >= bound!(ScanRows, limits::SCAN_ROWS);
        if full {
            sometimes!(PageFull);
            self.page.next = Some(place());
        }
        !full
    }
}

/// Which part of a run the task is, if it is one.
pub(super) fn part_of(task: &TaskState) -> Option<Part> {
    match task.flow.as_ref()?.fan? {
        Fan::Part(part) => Some(part),
        Fan::Whole { .. } | Fan::Each(_) => None,
    }
}

/// Whether the task itself, without its definition, is what the query wants.
fn is_wanted(query: &TaskQuery, task: &TaskState) -> bool {
    let due = task.next.map(|next| next.due_at);
    task.namespace == query.namespace
        && task.status != TaskStatus::Deleted
        && !(query.no_parts && part_of(task).is_some())
        && query.status.is_none_or(|status| task.status == status)
        && query.due_from.is_none_or(|from| due.is_some_and(|due| due >= from))
        && query.due_until.is_none_or(|until| due.is_some_and(|due| due < until))
        && (query.name_prefix.is_empty() || task.display_name().starts_with(&query.name_prefix))
}

impl View {
    /// Tasks with a name in the order of their names, then those without in the order of their ids.
    pub fn list_tasks(&self, query: &TaskQuery) -> StoreResult<Page<TaskState>> {
        let mut paging = Paging::new(query.max);
        let mut parts = vec![keys::named(self.partition(), &query.namespace, &query.name_prefix)];
        // Without a name of its own, a task is called by its id.
        if query.name_prefix.is_empty() || query.name_prefix.starts_with('t') {
            parts.push(keys::unnamed_prefix(self.partition(), &query.namespace));
        }
        for prefix in parts {
            let end = keys::after_prefix(&prefix);
            let lower = match query.after.as_deref() {
                Some(after) if after >= prefix.as_slice() => Bound::Excluded(after),
                _ => Bound::Included(prefix.as_slice()),
            };
            let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            if is_empty_range(lower, upper) {
                continue;
            }
            let mut names = self.read().scan(keys::NAMES, lower, upper, false);
            loop {
                let rows = names.by_ref().take(paging.room()).collect::<Result<Vec<_>, _>>()?;
                if rows.is_empty() {
                    break;
                }
                let ids = rows.iter().map(|(_, value)| tables::read_name(value)).collect::<StoreResult<Vec<_>>>()?;
                let found = self.matching(query, tables::known_tasks(self.read(), &ids)?)?;
                for ((key, _), task) in rows.into_iter().zip(found) {
                    if !paging.take(task, || key) {
                        return Ok(paging.page);
                    }
                }
            }
        }
        Ok(paging.page)
    }

    /// Those of the tasks that the query wants, each in its place.
    fn matching(&self, query: &TaskQuery, tasks: Vec<TaskState>) -> StoreResult<Vec<Option<TaskState>>> {
        let mut wanted: Vec<Option<TaskState>> =
            tasks.into_iter().map(|task| is_wanted(query, &task).then_some(task)).collect();
        if let Some((key, value)) = &query.label {
            for some in wanted.chunks_mut(DEFINITIONS_TOGETHER) {
                let versions: Vec<_> = some.iter().flatten().map(|task| (task.id, task.version)).collect();
                let mut specs = tables::known_specs(self.read(), &versions)?.into_iter();
                for task in some {
                    let bears = task.is_some() && specs.next().is_some_and(|spec| spec.labels.get(key) == Some(value));
                    *task = task.take().filter(|_| bears);
                }
            }
        }
        Ok(wanted)
    }

    /// Workers by name.
    pub fn list_workers(&self, query: &WorkerQuery) -> StoreResult<Page<(String, WorkerState)>> {
        let mut paging = Paging::new(query.max);
        let prefix = keys::beside_named(self.partition(), Beside::Worker, &query.namespace, "");
        let end = keys::after_prefix(&prefix);
        let lower = match query.after.as_deref() {
            Some(after) if after >= prefix.as_slice() => Bound::Excluded(after),
            _ => Bound::Included(prefix.as_slice()),
        };
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        if is_empty_range(lower, upper) {
            return Ok(paging.page);
        }
        for row in self.read().scan(keys::NAMES, lower, upper, false) {
            let (key, row) = row?;
            let name = keys::read_beside(&key).map(|(_, name)| name.to_owned()).unwrap_or_default();
            if !paging.take(Some((name, tables::decode(&row)?)), || key) {
                break;
            }
        }
        Ok(paging.page)
    }

    /// The audit, the newest first.
    pub fn list_audit(&self, query: &AuditQuery) -> StoreResult<Page<(Timestamp, AuditRow)>> {
        let mut paging = Paging::new(query.max);
        let from = keys::audit_from(self.partition(), query.from.unwrap_or(Timestamp::MIN));
        let of_all = keys::after_prefix(&keys::beside(self.partition(), Beside::Audit)).unwrap_or_default();
        let until = query.until.map_or(of_all, |until| keys::audit_from(self.partition(), until));
        let until = query.after.clone().map_or(until.clone(), |after| after.min(until));
        if until <= from {
            return Ok(paging.page);
        }
        for row in self.read().scan(keys::NAMES, Bound::Included(&from), Bound::Excluded(&until), true) {
            let (key, row) = row?;
            let at = keys::read_audit(&key).ok_or_else(|| tables::bad_key(keys::NAMES, &key))?;
            let row: AuditRow = tables::decode(&row)?;
            if !paging.take(query.wants(&row).then_some((at, row)), || key) {
                break;
            }
        }
        Ok(paging.page)
    }

    /// Whether there are rows from before this instant, or more than so many.
    pub fn has_old_audit(&self, before: Timestamp, kept: u64) -> StoreResult<bool> {
        if tables::access_counts(self.read(), self.partition())?.rows > kept {
            return Ok(true);
        }
        let first = tables::beside(self.read(), &keys::beside(self.partition(), Beside::Audit)).next().transpose()?;
        Ok(first.and_then(|(key, _)| keys::read_audit(&key)).is_some_and(|at| at < before))
    }

    /// All tokens, by name: see [`limits::TOKENS`].
    pub fn tokens(&self) -> StoreResult<Vec<(String, AccessToken)>> {
        self.named_rows(&keys::beside(self.partition(), Beside::Token))
    }

    /// The roles that somebody has made, by name: see [`limits::ROLES`].
    pub fn roles(&self) -> StoreResult<Vec<(String, Role)>> {
        self.named_rows(&keys::beside(self.partition(), Beside::Role))
    }

    /// The secrets of a namespace, by name: see [`limits::SECRETS`].
    pub fn secrets(&self, namespace: &str) -> StoreResult<Vec<(String, Secret)>> {
        self.named_rows(&keys::beside_named(self.partition(), Beside::Secret, namespace, ""))
    }

    fn named_rows<T: Versioned>(&self, prefix: &[u8]) -> StoreResult<Vec<(String, T)>> {
        let rows = tables::beside(self.read(), prefix);
        rows.map(|row| {
            let (key, row) = row?;
            let (_, name) = keys::read_beside(&key).ok_or_else(|| tables::bad_key(keys::NAMES, &key))?;
            Ok((name.to_owned(), tables::decode(&row)?))
        })
        .collect()
    }

    /// Runs of a queue that failed for good and can be started again, the oldest first; of one task, if that is asked for.
    pub fn dead_letters(&self, query: &DeadQuery) -> StoreResult<Page<Run>> {
        let queue = keys::beside_named(self.partition(), Beside::Queue, &query.namespace, &query.queue);
        if let Some(task) = query.task {
            return self.dead_letters_of(task, &queue, query);
        }
        let (mut paging, prefix) = (Paging::new(query.max), keys::dead_of(&queue));
        let end = keys::after_prefix(&prefix);
        let lower = match query.after.as_deref() {
            Some(after) if after >= prefix.as_slice() => Bound::Excluded(after),
            _ => Bound::Included(prefix.as_slice()),
        };
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        if is_empty_range(lower, upper) {
            return Ok(paging.page);
        }
        for row in self.read().scan(keys::NAMES, lower, upper, false) {
            let (key, _) = row?;
            let run = keys::read_dead(&key).map(|id| self.known_run(id)).transpose()?;
            let is_there = run.as_ref().map(|run| self.is_there(run.task)).transpose()?;
            if !paging.take(run.filter(|_| is_there == Some(true)), || key) {
                break;
            }
        }
        Ok(paging.page)
    }

    /// Whether there is a task, and not only what is left of one that was deleted.
    pub(super) fn is_there(&self, task: TaskId) -> StoreResult<bool> {
        Ok(self.task(task)?.is_some_and(|task| task.status != TaskStatus::Deleted))
    }

    /// Runs of a queue that have not ended, the oldest first: those that wait there, and those that workers have.
    pub fn runs_in(&self, queue: (&str, &str), after: Option<Vec<u8>>, max: usize) -> StoreResult<Page<Run>> {
        let (mut paging, first) = (Paging::new(max), keys::run(self.inner.live_floor));
        let lower = match after.as_deref() {
            Some(after) if after >= first.as_slice() => Bound::Excluded(after),
            _ => Bound::Included(first.as_slice()),
        };
        for row in self.read().scan(keys::LIVE, lower, Bound::Unbounded, false) {
            let (key, value) = row?;
            let run: Run = tables::decode(&value)?;
            let is_there = run.work.as_ref().is_some_and(|work| {
                let route = &work.route;
                (route.namespace.as_str(), route.queue.as_str()) == queue
            });
            if !paging.take(is_there.then_some(run), || key) {
                break;
            }
        }
        Ok(paging.page)
    }

    /// Whether a run is among a queue's dead letters.
    pub fn is_dead_letter(&self, namespace: &str, queue: &str, run: RunId) -> StoreResult<bool> {
        let queue = keys::beside_named(self.partition(), Beside::Queue, namespace, queue);
        let is_one = self.read().get(keys::NAMES, &keys::dead(&queue, run))?.is_some();
        Ok(is_one && self.is_there(self.known_run(run)?.task)?)
    }

    /// The run that took the place of one that had failed for good.
    pub fn successor(&self, run: RunId) -> StoreResult<Option<RunId>> {
        let name = self.left(run, Left::Successor)?;
        Ok(name.and_then(|name| name.as_str().trim_matches('"').parse().ok()))
    }

    /// Whether a run of a task is a dead letter that its queue keeps at this time, although the task may not.
    pub fn is_kept_letter(&self, task: &TaskState, run: RunId, now: Timestamp) -> StoreResult<bool> {
        let Some(run) = tables::finished_run(self.read(), run)? else { return Ok(false) };
        let Some(queue) = letters::queue_of(&run, self.level()) else { return Ok(false) };
        let key = keys::beside_named(self.partition(), Beside::Queue, &task.namespace, queue);
        let Some(row) = tables::queue(self.read(), &key)? else { return Ok(false) };
        letters::is_kept(self.read(), (&key, &row.settings), &run, now)
    }
}

#[cfg(test)]
#[path = "lists_tests.rs"]
mod tests;
