//! Reloads attempts from the tables: all of this node's attempts when it starts delivering or has missed effects, and
//! one destination's attempts after they were spilled. It reads a page at a time, so that a long list does not block
//! the dispatcher.
//!
//! Pages show the current state, which may be ahead of the pending effects. That is harmless: an attempt that is
//! queued, in flight or reported is recognized by run and token, and is not queued again.

use std::collections::BTreeSet;
use std::sync::Arc;

use campanile_model::{Run, RunId, RunState, TaskSpec, Token};
use campanile_seam::{probe_fill, sometimes};
use campanile_store::{Queues, RunKind, RunScope, StoreError};

use super::host_queues::{Destination, QueuedAttempt};
use super::specs::TaskNames;
use super::{Attempt, Dispatcher};

/// Rows read in one step.
pub(super) const PAGE: usize = 4096;
/// Definitions read in one batch. This bounds their memory in addition to the queues.
const SPEC_BATCH: usize = 512;

/// The progress of a scan of all live webhooks.
pub(super) struct Reload {
    after: Option<RunId>,
    /// Reported runs that the scan has not seen yet. Those that it never sees have ended, and their effect was missed.
    unseen: BTreeSet<RunId>,
}

impl Dispatcher {
    /// Starts a scan of all live webhooks from the beginning.
    pub(super) fn start_reload(&mut self) {
        self.reload = Some(Reload { after: None, unseen: self.reported.keys().copied().collect() });
        self.has_more_to_read = true;
    }

    /// Reads one page, if a scan is in progress or a queue needs a refill. Sets `has_more_to_read`.
    pub(super) fn reload_step(&mut self) -> Result<(), StoreError> {
        self.has_more_to_read = false;
        let Some(fence) = self.fence else { return Ok(()) };
        if let Some(reload) = self.reload.take() {
            self.has_more_to_read = true;
            return self.read_page(reload, fence);
        }
        if let Some((destination, from)) = self.queues.next_refill() {
            self.has_more_to_read = true;
            return self.refill(&destination, from, fence);
        }
        Ok(())
    }

    fn read_page(&mut self, mut reload: Reload, fence: Token) -> Result<(), StoreError> {
        let (page, last) = self.page(reload.after)?;
        for run in &page {
            reload.unseen.remove(&run.id);
        }
        self.queue(self.owned_runs(page, fence))?;
        if last.is_some() {
            reload.after = last;
            self.reload = Some(reload);
        } else {
            self.reported.retain(|run, _| !reload.unseen.contains(run));
        }
        Ok(())
    }

    /// Reloads one page of a destination's attempts, starting at the run `from`.
    fn refill(&mut self, destination: &Destination, from: RunId, fence: Token) -> Result<(), StoreError> {
        let (page, last) = self.page(Some(RunId(from.0.saturating_sub(1))))?;
        self.push(self.owned_runs(page, fence), &TaskNames::new(), Some(destination))?;
        if let Some(last) = last {
            self.queues.spill(destination, RunId(last.0 + 1));
        }
        Ok(())
    }

    /// Returns a page of the live runs that have no queue, and its last id if more may follow.
    fn page(&self, after: Option<RunId>) -> Result<(Vec<Run>, Option<RunId>), StoreError> {
        let view = self.replica.store().view();
        let scope = RunScope::of_cluster(&[RunKind::Unqueued], Queues::All);
        let page = view.runs_in(scope, after)?.take(self.page_size).collect::<Result<Vec<_>, _>>()?;
        let last = page.last().filter(|_| page.len() == self.page_size).map(|run| run.id);
        Ok((page, last))
    }

    /// Keeps the runs that this node must send.
    fn owned_runs(&self, runs: Vec<Run>, fence: Token) -> Vec<Run> {
        let is_owned =
            |run: &Run| run.owner == self.config.node && run.state == RunState::Running && run.token >= fence;
        runs.into_iter().filter(is_owned).collect()
    }

    /// Queues the attempts of these runs. Those that do not fit stay in the tables.
    pub(super) fn queue(&mut self, runs: Vec<Run>) -> Result<(), StoreError> {
        self.push(runs, &TaskNames::new(), None)
    }

    /// Like [`Self::queue`], but only for the destination `only`, if one is given.
    pub(super) fn push(
        &mut self,
        runs: Vec<Run>,
        names: &TaskNames,
        only: Option<&Destination>,
    ) -> Result<(), StoreError> {
        let mut runs = runs.into_iter();
        while runs.len() > 0 {
            for (destination, attempt) in self.attempts(runs.by_ref().take(SPEC_BATCH).collect(), names)? {
                if only.is_none_or(|only| destination == *only) {
                    self.queues.push(destination, attempt);
                }
            }
            probe_fill!("dispatcher miscounted", self.queues.inconsistencies(self.in_flight.len()), 0);
        }
        Ok(())
    }

    /// Returns the full attempt for a dequeued entry. If it was queued without its definition, reads it now, and
    /// returns `None` if the tables show that the attempt has ended.
    pub(super) fn load_attempt(&mut self, waiting: QueuedAttempt) -> Result<Option<Attempt>, StoreError> {
        if waiting.attempt.is_some() {
            return Ok(waiting.attempt);
        }
        sometimes!(DefinitionDeferred);
        let is_current = |run: &Run| run.token == waiting.token && run.state == RunState::Running;
        let run = self.replica.store().view().run(waiting.run)?.filter(is_current);
        Ok(self.attempts(run.into_iter().collect(), &TaskNames::new())?.pop().map(|(_, attempt)| attempt))
    }

    /// Builds the attempts of these runs with their destinations, skipping those that are already tracked.
    fn attempts(&mut self, mut runs: Vec<Run>, names: &TaskNames) -> Result<Vec<(Destination, Attempt)>, StoreError> {
        runs.retain(|run| !self.is_tracked(run.id, run.token));
        self.specs.set_key_generation(self.config.vault.generation());
        let cached = self.specs.get(&self.replica, &self.targets, &runs, names)?;
        let mut attempts = Vec::with_capacity(runs.len());
        // Deadlines use log time, as the fire did: this node's wall clock may be wrong.
        let time = self.replica.store().view().time();
        let now = self.clock.instant();
        for (run, cached) in runs.into_iter().zip(cached) {
            let Some((mut spec, destination, task_name)) = cached else {
                tracing::error!(run = %run.id, task = %run.task, version = run.version, "the run's task version is missing");
                continue;
            };
            if run.own_payload || run.owned_step().is_some() {
                let payload = self.replica.store().view().own_payload(&run)?;
                spec = Arc::new(TaskSpec { payload, ..TaskSpec::clone(&spec) });
            }
            let namespace = destination.namespace.clone();
            let deadline = spec.deadline;
            let ends_by = deadline.map(|deadline| now + run.end_limit(deadline).since(time).to_std());
            let start_by = spec.start_by.filter(|_| run.attempt == 1);
            let starts_by = start_by.map(|span| now + run.start_limit(span).since(time).to_std());
            attempts.push((destination, Attempt { run, spec, task_name, namespace, ends_by, starts_by }));
        }
        Ok(attempts)
    }

    /// Returns whether this attempt, or a later one of its run, is queued, in flight or being reported.
    fn is_tracked(&self, run: RunId, token: Token) -> bool {
        let is_reported = self.reported.get(&run).is_some_and(|reported| *reported >= token);
        self.queues.is_queued(run, token)
            || self.in_flight.get(&run).is_some_and(|flight| flight.token >= token)
            || is_reported
    }
}
