//! Listings. Tasks, workers, dead letters and audit rows are paginated; tokens, roles and secrets are few, and are
//! returned whole.
//!
//! A page ends when it is full, or after [`limits::SCAN_ROWS`] rows have been scanned. Its `next` cursor is a storage
//! key, opaque outside this crate. A forged cursor is harmless: it never selects rows outside the query.

use std::ops::Bound;

use campanile_model::codec::Versioned;
use campanile_model::{
    AccessToken, AuditRow, FanOut, Part, Role, Run, RunId, Secret, TaskId, TaskState, TaskStatus, Timestamp,
    WorkerState, limits,
};
use campanile_seam::{knob, sometimes};

use super::{RunScope, View};
use crate::engine::is_empty_range;
use crate::error::StoreResult;
use crate::schema::{self, RunBlob, RunKind, Subspace};

/// Definitions read in one batch. Kept small, because they may be large.
const SPEC_BATCH_SIZE: usize = 64;

/// One page of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T> {
    pub items: Vec<T>,
    /// The cursor to pass as `after` for the next page. `None` at the end of the listing.
    pub next: Option<Vec<u8>>,
}

/// Selects tasks. All given conditions must hold.
#[derive(Clone, Debug)]
pub struct TaskQuery {
    pub namespace: String,
    /// A prefix of the task's display name. Empty matches all tasks.
    pub name_prefix: String,
    pub status: Option<TaskStatus>,
    /// The next occurrence is due at or after this instant.
    pub due_from: Option<Timestamp>,
    /// The next occurrence is due before this instant.
    pub due_until: Option<Timestamp>,
    /// The current version has all these label keys and values.
    pub labels: Vec<(String, String)>,
    /// A part of the task's display name, in lower case. Empty matches all tasks.
    pub name_part: String,
    /// A run has failed, and none has succeeded since.
    pub failing: bool,
    /// Excludes the parts of fan-outs. A single run may have a thousand.
    pub exclude_parts: bool,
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
            labels: Vec::new(),
            name_part: String::new(),
            failing: false,
            exclude_parts: false,
            after: None,
            max: knob!(PageItems, limits::PAGE_ITEMS_DEFAULT),
        }
    }
}

/// Selects the workers of a namespace.
#[derive(Clone, Debug)]
pub struct WorkerQuery {
    pub namespace: String,
    pub after: Option<Vec<u8>>,
    pub max: usize,
}

/// Selects audit rows. All given conditions must hold.
#[derive(Clone, Debug, Default)]
pub struct AuditQuery {
    pub actor: Option<String>,
    pub namespace: Option<String>,
    pub resource: Option<String>,
    /// Only rows written at or after `from`, and before `until`.
    pub from: Option<Timestamp>,
    pub until: Option<Timestamp>,
    pub denied_only: bool,
    pub after: Option<Vec<u8>>,
    pub max: usize,
}

impl AuditQuery {
    fn matches(&self, row: &AuditRow) -> bool {
        let equals = |filter: &Option<String>, value: &str| filter.as_deref().is_none_or(|filter| filter == value);
        equals(&self.actor, &row.by.name)
            && equals(&self.namespace, row.namespace.as_deref().unwrap_or_default())
            && self.resource.as_deref().is_none_or(|filter| matches_resource(row, filter))
            && (row.refused.is_some() || !self.denied_only)
    }
}

/// Returns whether the row's resource matches `filter`, which is a name with or without a `namespace/` prefix. A task
/// that was addressed by id is recorded as `name (id)`, and matches either.
fn matches_resource(row: &AuditRow, filter: &str) -> bool {
    let name_and_id = row.to.strip_suffix(')').and_then(|to| to.split_once(" ("));
    let is_name =
        |candidate: &str| candidate == row.to || name_and_id.is_some_and(|(name, id)| [name, id].contains(&candidate));
    let after_namespace = row.namespace.as_deref().and_then(|namespace| filter.strip_prefix(namespace));
    let matches_rest = |rest: &str| match rest.strip_prefix('/') {
        Some(name) => is_name(name),
        None => rest.is_empty() && row.to.is_empty(),
    };
    is_name(filter) || after_namespace.is_some_and(matches_rest)
}

/// Selects the dead letters of a queue.
#[derive(Clone, Debug)]
pub struct DeadLetterQuery {
    pub namespace: String,
    pub queue: String,
    pub task: Option<TaskId>,
    pub after: Option<Vec<u8>>,
    pub max: usize,
}

/// Builds a page, and counts the rows scanned for it.
pub(super) struct PageBuilder<T> {
    pub page: Page<T>,
    max: usize,
    scanned: usize,
}

impl<T> PageBuilder<T> {
    pub fn new(max: usize) -> Self {
        Self { page: Page { items: Vec::new(), next: None }, max, scanned: 0 }
    }

    /// Returns how many more rows can be scanned before the page may be full. At least 1.
    fn remaining(&self) -> usize {
        (self.max - self.page.items.len()).min(knob!(ScanRows, limits::SCAN_ROWS) - self.scanned).max(1)
    }

    /// Records one scanned row, and adds `item` if the row matched. `cursor` returns the row's key. Returns whether the
    /// scan should continue.
    pub fn push(&mut self, item: Option<T>, cursor: impl FnOnce() -> Vec<u8>) -> bool {
        self.scanned += 1;
        self.page.items.extend(item);
        let full = self.page.items.len() >= self.max || self.scanned >= knob!(ScanRows, limits::SCAN_ROWS);
        if full {
            sometimes!(PageFull);
            self.page.next = Some(cursor());
        }
        !full
    }
}

/// Returns which part of a fan-out the task is, if it is one.
pub(super) fn part_of(task: &TaskState) -> Option<Part> {
    match task.flow.as_ref()?.fan? {
        FanOut::Part(part) => Some(part),
        FanOut::Whole { .. } | FanOut::Each(_) => None,
    }
}

/// Returns whether the task matches the conditions that do not need its definition.
fn matches_task_row(query: &TaskQuery, task: &TaskState) -> bool {
    let due = task.next.map(|next| next.due_at);
    task.namespace == query.namespace
        && task.status != TaskStatus::Deleted
        && !(query.exclude_parts && part_of(task).is_some())
        && query.status.is_none_or(|status| task.status == status)
        && query.due_from.is_none_or(|from| due.is_some_and(|due| due >= from))
        && query.due_until.is_none_or(|until| due.is_some_and(|due| due < until))
        && (query.name_prefix.is_empty() || task.display_name().starts_with(&query.name_prefix))
}

/// Returns whether `name` contains `part`, in any case. `part` is not empty.
fn contains(name: &[u8], part: &str) -> bool {
    name.windows(part.len()).any(|window| window.eq_ignore_ascii_case(part.as_bytes()))
}

pub(super) fn has_labels(spec: &campanile_model::TaskSpec, labels: &[(String, String)]) -> bool {
    labels.iter().all(|(key, value)| spec.labels.get(key) == Some(value))
}

impl View {
    /// Lists named tasks by name, then unnamed tasks by id.
    pub fn list_tasks(&self, query: &TaskQuery) -> StoreResult<Page<TaskState>> {
        let mut builder = PageBuilder::new(query.max);
        let mut prefixes = vec![schema::namespaced_key(&query.namespace, &query.name_prefix)];
        // An unnamed task is displayed as its id, which starts with `t`.
        if query.name_prefix.is_empty() || query.name_prefix.starts_with('t') {
            prefixes.push(schema::unnamed_task_prefix(&query.namespace));
        }
        let name_start = prefixes[0].len() - query.name_prefix.len();
        let mut passed_over = 0;
        for (prefix, is_named) in prefixes.into_iter().zip([true, false]) {
            let end = schema::prefix_end(&prefix);
            let lower = match query.after.as_deref() {
                Some(after) if after >= prefix.as_slice() => Bound::Excluded(after),
                _ => Bound::Included(prefix.as_slice()),
            };
            let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            if is_empty_range(lower, upper) {
                continue;
            }
            let mut names = self.read().scan(schema::NAMES, lower, upper, false);
            loop {
                // A search compares names first, which is much cheaper than reading their tasks.
                let mut rows = Vec::new();
                let mut stopped_at = None;
                for row in names.by_ref() {
                    let (key, value) = row?;
                    let is_match = match &query.name_part {
                        part if part.is_empty() => true,
                        part if is_named => contains(&key[name_start..], part),
                        part => contains(schema::decode_name_row(&value)?.to_string().as_bytes(), part),
                    };
                    passed_over += usize::from(!is_match);
                    if is_match {
                        rows.push((key, value));
                    } else if passed_over >= knob!(ScanRows, limits::SEARCH_NAMES) {
                        stopped_at = Some(key);
                    }
                    if stopped_at.is_some() || rows.len() >= builder.remaining() {
                        break;
                    }
                }
                if rows.is_empty() && stopped_at.is_none() {
                    break;
                }
                let ids =
                    rows.iter().map(|(_, value)| schema::decode_name_row(value)).collect::<StoreResult<Vec<_>>>()?;
                let matched = self.matching(query, schema::required_tasks(self.read(), &ids)?)?;
                for ((key, _), task) in rows.into_iter().zip(matched) {
                    if !builder.push(task, || key) {
                        return Ok(builder.page);
                    }
                }
                if stopped_at.is_some() {
                    return Ok(Page { next: stopped_at, ..builder.page });
                }
            }
        }
        Ok(builder.page)
    }

    /// Filters `tasks` by the query. A task that does not match becomes `None`, so that positions are preserved.
    fn matching(&self, query: &TaskQuery, tasks: Vec<TaskState>) -> StoreResult<Vec<Option<TaskState>>> {
        let mut matched: Vec<Option<TaskState>> =
            tasks.into_iter().map(|task| matches_task_row(query, &task).then_some(task)).collect();
        for task in matched.iter_mut().filter(|_| query.failing) {
            if task.as_ref().map(|task| self.results(task)).transpose()?.is_some_and(|results| results.failures == 0) {
                *task = None;
            }
        }
        if !query.labels.is_empty() {
            for chunk in matched.chunks_mut(SPEC_BATCH_SIZE) {
                let versions: Vec<_> = chunk.iter().flatten().map(|task| (task.id, task.version)).collect();
                let mut specs = schema::required_specs(self.read(), &versions)?.into_iter();
                for task in chunk {
                    let has_label = task.is_some() && specs.next().is_some_and(|spec| has_labels(&spec, &query.labels));
                    *task = task.take().filter(|_| has_label);
                }
            }
        }
        Ok(matched)
    }

    /// Lists a namespace's workers by name.
    pub fn list_workers(&self, query: &WorkerQuery) -> StoreResult<Page<(String, WorkerState)>> {
        let mut builder = PageBuilder::new(query.max);
        let prefix = schema::worker_key(&query.namespace, "");
        let end = schema::prefix_end(&prefix);
        let lower = match query.after.as_deref() {
            Some(after) if after >= prefix.as_slice() => Bound::Excluded(after),
            _ => Bound::Included(prefix.as_slice()),
        };
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        if is_empty_range(lower, upper) {
            return Ok(builder.page);
        }
        for row in self.read().scan(schema::NAMES, lower, upper, false) {
            let (key, row) = row?;
            let name = schema::parse_subspace_key(&key).map(|(_, name)| name.to_owned()).unwrap_or_default();
            if !builder.push(Some((name, schema::decode(&row)?)), || key) {
                break;
            }
        }
        Ok(builder.page)
    }

    /// Lists audit rows, newest first.
    pub fn list_audit(&self, query: &AuditQuery) -> StoreResult<Page<(Timestamp, AuditRow)>> {
        let mut builder = PageBuilder::new(query.max);
        let from = schema::audit_prefix(query.from.unwrap_or(Timestamp::MIN));
        let audit_end = schema::prefix_end(&schema::subspace_prefix(Subspace::Audit)).unwrap_or_default();
        let until = query.until.map_or(audit_end, schema::audit_prefix);
        let until = query.after.clone().map_or(until.clone(), |after| after.min(until));
        if until <= from {
            return Ok(builder.page);
        }
        for row in self.read().scan(schema::NAMES, Bound::Included(&from), Bound::Excluded(&until), true) {
            let (key, row) = row?;
            let at = schema::parse_audit_time(&key).ok_or_else(|| schema::bad_key(schema::NAMES, &key))?;
            let row: AuditRow = schema::decode(&row)?;
            if !builder.push(query.matches(&row).then_some((at, row)), || key) {
                break;
            }
        }
        Ok(builder.page)
    }

    /// Returns whether the audit has rows older than `before`, or more than `max_rows` rows.
    pub fn has_old_audit(&self, before: Timestamp, max_rows: u64) -> StoreResult<bool> {
        if schema::access_counts(self.read())?.rows > max_rows {
            return Ok(true);
        }
        let first = schema::scan_names(self.read(), &schema::subspace_prefix(Subspace::Audit)).next().transpose()?;
        Ok(first.and_then(|(key, _)| schema::parse_audit_time(&key)).is_some_and(|at| at < before))
    }

    /// Lists all tokens by name. [`limits::TOKENS`] bounds their number.
    pub fn tokens(&self) -> StoreResult<Vec<(String, AccessToken)>> {
        self.named_rows(&schema::subspace_prefix(Subspace::Token))
    }

    /// Lists the user-defined roles by name. [`limits::ROLES`] bounds their number.
    pub fn roles(&self) -> StoreResult<Vec<(String, Role)>> {
        self.named_rows(&schema::subspace_prefix(Subspace::Role))
    }

    /// Lists a namespace's secrets by name. [`limits::SECRETS`] bounds their number.
    pub fn secrets(&self, namespace: &str) -> StoreResult<Vec<(String, Secret)>> {
        self.named_rows(&schema::subspace_key(Subspace::Secret, namespace, ""))
    }

    fn named_rows<T: Versioned>(&self, prefix: &[u8]) -> StoreResult<Vec<(String, T)>> {
        let rows = schema::scan_names(self.read(), prefix);
        rows.map(|row| {
            let (key, row) = row?;
            let (_, name) = schema::parse_subspace_key(&key).ok_or_else(|| schema::bad_key(schema::NAMES, &key))?;
            Ok((name.to_owned(), schema::decode(&row)?))
        })
        .collect()
    }

    /// Lists a queue's dead letters, oldest first: runs that failed permanently and can be replayed. The query may
    /// limit them to one task.
    pub fn dead_letters(&self, query: &DeadLetterQuery) -> StoreResult<Page<Run>> {
        let queue = schema::queue_key(&query.namespace, &query.queue);
        if let Some(task) = query.task {
            return self.dead_letters_of(task, &queue, query);
        }
        let mut builder = PageBuilder::new(query.max);
        let prefix = schema::dead_letter_prefix(&queue);
        let end = schema::prefix_end(&prefix);
        let lower = match query.after.as_deref() {
            Some(after) if after >= prefix.as_slice() => Bound::Excluded(after),
            _ => Bound::Included(prefix.as_slice()),
        };
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        if is_empty_range(lower, upper) {
            return Ok(builder.page);
        }
        for row in self.read().scan(schema::NAMES, lower, upper, false) {
            let (key, _) = row?;
            let run = schema::parse_dead_letter_key(&key).map(|id| self.required_run(id)).transpose()?;
            let is_discarded = run.as_ref().map(|run| self.is_discarded(run)).transpose()?;
            if !builder.push(run.filter(|_| is_discarded == Some(false)), || key) {
                break;
            }
        }
        Ok(builder.page)
    }

    /// Returns whether a deletion of its task has discarded a run.
    pub fn is_discarded(&self, run: &Run) -> StoreResult<bool> {
        self.task(run.task)?.map_or(Ok(true), |task| crate::dead_letters::is_discarded(self.read(), run, &task))
    }

    /// Lists a queue's unfinished runs, both waiting and leased, oldest first.
    pub fn runs_in_queue(
        &self,
        namespace: &str,
        queue: &str,
        after: Option<Vec<u8>>,
        max: usize,
    ) -> StoreResult<Page<Run>> {
        let mut builder = PageBuilder::new(max);
        let after = after.and_then(|key| key.first_chunk().copied()).map(|id| RunId(u64::from_be_bytes(id)));
        for run in self.runs_in(RunScope::of_queue(namespace, queue, &[RunKind::Pending, RunKind::Started]), after)? {
            let run = run?;
            let key = schema::run_key(run.id);
            let route = run.work.as_ref().map(|work| (work.route.namespace.as_str(), work.route.queue.as_str()));
            if !builder.push((route == Some((namespace, queue))).then_some(run), || key.to_vec()) {
                break;
            }
        }
        Ok(builder.page)
    }

    /// Returns whether a run is one of a queue's dead letters.
    pub fn is_dead_letter(&self, namespace: &str, queue: &str, run: RunId) -> StoreResult<bool> {
        let queue = schema::queue_key(namespace, queue);
        let has_row = self.read().get(schema::NAMES, &schema::dead_letter_key(&queue, run))?.is_some();
        Ok(has_row && !self.is_discarded(&self.required_run(run)?)?)
    }

    /// Returns the run that last replayed a dead letter.
    pub fn replay_of(&self, run: RunId) -> StoreResult<Option<RunId>> {
        let name = self.run_blob(run, RunBlob::Replay)?;
        Ok(name.and_then(|name| name.as_str().trim_matches('"').parse().ok()))
    }
}

#[cfg(test)]
#[path = "lists_tests.rs"]
mod tests;
