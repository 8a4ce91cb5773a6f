//! Finds the runs of a namespace, a queue or a task without reading those of others.
//!
//! Until the sets of level 19 are complete, a search reads the tables that all namespaces share. So callers must check each
//! run that they get.

use std::collections::BinaryHeap;
use std::ops::Range;

use campanile_model::{LogPosition, Rule, Run, RunId, TaskState, Timestamp, limits};

use super::View;
use crate::batches::in_batches;
use crate::engine::Family;
use crate::error::StoreResult;
use crate::lookups;
use crate::schema::{self, RunKind, RunSet};

/// A task with more runs than this is not searched by its ledger.
const SMALL_TASK_RUNS: u64 = 2 * limits::LEDGER_LINES as u64;

/// Which runs to search.
#[derive(Clone, Copy, Debug)]
pub struct RunScope<'a> {
    /// `None` is all namespaces.
    pub namespace: Option<&'a str>,
    pub kinds: &'a [RunKind],
    pub queues: Queues<'a>,
}

/// Narrows those kinds of a [`RunScope`] that have a queue.
#[derive(Clone, Copy, Debug)]
pub enum Queues<'a> {
    All,
    One(&'a str),
    /// The queues that nodes serve.
    OfNodes,
}

impl<'a> RunScope<'a> {
    pub fn new(namespace: &'a str, kinds: &'a [RunKind]) -> Self {
        Self { namespace: Some(namespace), kinds, queues: Queues::All }
    }

    pub fn of_queue(namespace: &'a str, queue: &'a str, kinds: &'a [RunKind]) -> Self {
        Self { queues: Queues::One(queue), ..Self::new(namespace, kinds) }
    }

    pub fn of_cluster(kinds: &'a [RunKind], queues: Queues<'a>) -> Self {
        Self { namespace: None, kinds, queues }
    }

    fn families(&self) -> Vec<Family> {
        let family_of = |kind: &RunKind| match kind {
            RunKind::Unqueued | RunKind::Pending | RunKind::Started => schema::LIVE,
            RunKind::Delayed => schema::DELAYED,
            RunKind::Failed | RunKind::Cancelled | RunKind::TimedOut | RunKind::Missed => schema::RUNS,
        };
        let mut families: Vec<Family> = self.kinds.iter().map(family_of).collect();
        families.sort_unstable();
        families.dedup();
        families
    }
}

type Ids<'a> = Box<dyn Iterator<Item = StoreResult<RunId>> + 'a>;
pub(super) type Runs<'a> = Box<dyn Iterator<Item = StoreResult<Run>> + 'a>;

impl View {
    /// Iterates over the runs of a scope after `after`, oldest first. It may return other runs too.
    pub fn runs_in(&self, scope: RunScope<'_>, after: Option<RunId>) -> StoreResult<Runs<'_>> {
        let first = after.map_or(RunId(0), |after| RunId(after.0.saturating_add(1)));
        self.search(scope, None, first..self.next_run_id(), false)
    }

    /// Like [`Self::runs_in`], for a range of ids and in either order. With `task`, the runs of tasks that have other
    /// names may be left out.
    pub(super) fn search(
        &self,
        scope: RunScope<'_>,
        task: Option<&TaskState>,
        mut ids: Range<RunId>,
        newest_first: bool,
    ) -> StoreResult<Runs<'_>> {
        let families = scope.families();
        if !families.contains(&schema::RUNS) {
            ids.start = ids.start.max(self.inner.live_floor);
        }
        let mut sources: Vec<Ids<'_>> = Vec::new();
        if let Some(task) = task
            && let Some(mut own) = self.ids_of_small_task(task)?
        {
            own.retain(|id| ids.contains(id));
            own.sort_unstable_by_key(|id| urgency(*id, !newest_first));
            sources.push(Box::new(own.into_iter().map(Ok)));
            // A deleted task of the same name has only runs from before this task.
            ids.end = ids.end.min(RunId(task.id.0));
        }
        if !ids.is_empty() {
            sources.extend(self.id_sources(scope, ids, newest_first)?);
        }
        let read = move |ids: Vec<RunId>| lookups::runs_among(self.read(), &families, &ids);
        Ok(Box::new(in_batches(merged(sources, newest_first)?, read)))
    }

    /// Returns an id above those of all runs in this state.
    pub(super) fn next_run_id(&self) -> RunId {
        RunId::at(LogPosition::new(self.index() + 1, 0))
    }

    /// Returns whether the runs from before level 19 have yet to be added to their sets.
    pub fn has_sets_to_fill(&self) -> StoreResult<bool> {
        Ok(schema::run_sets_cursor(self.read())?.is_some())
    }

    pub(super) fn has_sets(&self) -> StoreResult<bool> {
        Ok(self.level().has(Rule::RunSets) && !self.has_sets_to_fill()?)
    }

    fn id_sources(&self, scope: RunScope<'_>, ids: Range<RunId>, newest_first: bool) -> StoreResult<Vec<Ids<'_>>> {
        let read = self.read();
        if !self.has_sets()? {
            let scan = |family| Box::new(lookups::run_ids(read, family, ids.clone(), newest_first)) as Ids<'_>;
            return Ok(scope.families().into_iter().map(scan).collect());
        }
        let mut prefixes = Vec::new();
        for &kind in scope.kinds {
            let queues = if kind.has_queue() { scope.queues } else { Queues::One("") };
            if let (Some(namespace), Queues::One(queue)) = (scope.namespace, queues) {
                prefixes.push(RunSet { kind, namespace, queue }.prefix());
                continue;
            }
            for (prefix, queue) in schema::set_prefixes(read, kind, scope.namespace)? {
                let is_selected = match queues {
                    Queues::All => true,
                    Queues::One(name) => name == queue,
                    Queues::OfNodes => queue.starts_with('@'),
                };
                prefixes.extend(is_selected.then_some(prefix));
            }
        }
        let members =
            |prefix: Vec<u8>| Box::new(schema::set_members(read, &prefix, ids.clone(), newest_first)) as Ids<'_>;
        Ok(prefixes.into_iter().map(members).collect())
    }

    /// Returns the ids of all runs and delayed jobs of a task, if they are few beside those of its namespace.
    fn ids_of_small_task(&self, task: &TaskState) -> StoreResult<Option<Vec<RunId>>> {
        let jobs = self.job_counts(&task.namespace)?;
        let live = self.namespace(&task.namespace)?.map_or(0, |namespace| namespace.counts.live_runs);
        let own = u64::from(task.lines) + self.task_counts(task)?.delayed;
        if own > SMALL_TASK_RUNS.min((live + jobs.delayed + jobs.failed) / 2) {
            return Ok(None);
        }
        let mut ids = Vec::from_iter(task.one_shot_run.map(|(_, run)| run));
        for row in schema::ledger_rows_after(self.read(), task.id, None) {
            ids.extend(row?.1.run());
        }
        for job in schema::delayed_jobs_of(self.read(), task.id, None, None, false) {
            ids.push(job?.id);
        }
        Ok(Some(ids))
    }

    /// Returns an id, at most `end`, from which on all live runs were created at `until` or later.
    pub(super) fn end_of_runs_before(&self, until: Timestamp, end: RunId) -> StoreResult<RunId> {
        let mut low = self.inner.live_floor;
        let mut high = end.min(self.next_run_id());
        while low < high {
            let middle = RunId(low.0.midpoint(high.0));
            let first = lookups::run_ids(self.read(), schema::LIVE, middle..high, false).next();
            match first.transpose()?.map(|id| self.required_run(id)).transpose()? {
                // A repair of the clock keeps the time at which a delayed job was submitted, so that time proves nothing.
                Some(run) if run.created_at() < until || run.details.submitted_at.is_some() => {
                    low = RunId(run.id.0 + 1)
                }
                _ => high = middle,
            }
        }
        Ok(high)
    }

    /// Reads at most `max` of a task's live runs, in the order of its ledger.
    pub fn oldest_live_runs(&self, task: &TaskState, max: usize) -> StoreResult<Vec<Run>> {
        let rows = schema::ledger_rows_after(self.read(), task.id, None);
        let ids = rows.filter_map(|row| row.map(|(_, row)| row.run()).transpose());
        let ids = task.one_shot_run.map(|(_, run)| Ok(run)).into_iter().chain(ids);
        in_batches(ids, |ids| self.live_among(&ids)).take(max).collect()
    }

    /// Returns whether any run waits for a `concurrency` or a `rate_limit`.
    pub fn has_runs_behind_limits(&self) -> StoreResult<bool> {
        let prefix = schema::subspace_prefix(schema::Subspace::WaitQueueEntry);
        Ok(schema::scan_names(self.read(), &prefix).next().transpose()?.is_some())
    }
}

/// Returns a number that is higher for the id that comes first.
fn urgency(id: RunId, newest_first: bool) -> u64 {
    if newest_first { id.0 } else { !id.0 }
}

/// Merges sources that are each in the given order.
fn merged(mut sources: Vec<Ids<'_>>, newest_first: bool) -> StoreResult<impl Iterator<Item = StoreResult<RunId>>> {
    let mut heads = BinaryHeap::new();
    for (number, source) in sources.iter_mut().enumerate() {
        heads.extend(source.next().transpose()?.map(|id| (urgency(id, newest_first), id, number)));
    }
    Ok(std::iter::from_fn(move || {
        let (_, id, number) = heads.pop()?;
        let next = sources[number].next().transpose();
        Some(next.map(|next| {
            heads.extend(next.map(|next| (urgency(next, newest_first), next, number)));
            id
        }))
    }))
}
