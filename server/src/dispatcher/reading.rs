//! What the dispatcher reads from the tables: all attempts that are this node's, when it begins to serve or has missed
//! effects; and those of a receiver that found no room in memory. A page at a time, so that a long list holds up nobody.
//!
//! Pages are of the current state, and may be ahead of the effects that are still to come. That does no harm: whatever
//! attempt is queued, in flight or reported is known by run and token, and is not taken again.

use std::collections::BTreeSet;
use std::sync::Arc;

use campanile_model::{Level, Run, RunId, RunState, TaskSpec, Token};
use campanile_seam::{filled, sometimes};
use campanile_store::{Left, StoreError};

use super::hosts::{Receiver, Waiting};
use super::{Attempt, Dispatcher};

/// Rows read in one step.
pub(super) const PAGE: usize = 4096;
/// Definitions read together: as many are in memory beside what waits.
const READ_AT_ONCE: usize = 512;

/// All live runs are being read.
pub(super) struct Reading {
    after: Option<RunId>,
    /// Reports whose run has not been seen yet. The end of those that never are was missed.
    unseen: BTreeSet<RunId>,
}

impl Dispatcher {
    /// Reads all tables again, from the start.
    pub(super) fn read_all(&mut self) {
        self.reading = Some(Reading { after: None, unseen: self.reported.keys().copied().collect() });
        self.has_more_to_read = true;
    }

    /// Reads a page, if there is reason to. Whether more is to be read is in `has_more_to_read`.
    pub(super) fn read_on(&mut self) -> Result<(), StoreError> {
        self.has_more_to_read = false;
        let Some(fence) = self.serving else { return Ok(()) };
        if let Some(reading) = self.reading.take() {
            self.has_more_to_read = true;
            return self.read_page(reading, fence);
        }
        if let Some((receiver, from)) = self.hosts.next_hungry() {
            self.has_more_to_read = true;
            return self.read_receiver(&receiver, from, fence);
        }
        Ok(())
    }

    fn read_page(&mut self, mut reading: Reading, fence: Token) -> Result<(), StoreError> {
        let (page, last) = self.page(reading.after)?;
        for run in &page {
            reading.unseen.remove(&run.id);
        }
        self.queue(self.mine(page, fence))?;
        if last.is_some() {
            reading.after = last;
            self.reading = Some(reading);
        } else {
            self.reported.retain(|run, _| !reading.unseen.contains(run));
        }
        Ok(())
    }

    /// Attempts to one receiver, from a run on.
    fn read_receiver(&mut self, receiver: &Receiver, from: RunId, fence: Token) -> Result<(), StoreError> {
        let (page, last) = self.page(Some(RunId(from.0.saturating_sub(1))))?;
        self.push(self.mine(page, fence), Some(receiver))?;
        if let Some(last) = last {
            self.hosts.leave(receiver, RunId(last.0 + 1));
        }
        Ok(())
    }

    /// Live runs, and the last of them if there are more.
    fn page(&self, after: Option<RunId>) -> Result<(Vec<Run>, Option<RunId>), StoreError> {
        let page = self.replica.store().view().live_runs(after, self.page_size)?;
        let last = page.last().filter(|_| page.len() == self.page_size).map(|run| run.id);
        Ok((page, last))
    }

    /// Those that this node is to send.
    fn mine(&self, runs: Vec<Run>, fence: Token) -> Vec<Run> {
        let is_mine = |run: &Run| run.owner == self.config.node && run.state == RunState::Running && run.token >= fence;
        runs.into_iter().filter(is_mine).collect()
    }

    /// Queues attempts, as far as there is room for their receivers; the others stay in the tables.
    pub(super) fn queue(&mut self, runs: Vec<Run>) -> Result<(), StoreError> {
        self.push(runs, None)
    }

    /// The same of those to one receiver only, if one is named.
    fn push(&mut self, mut runs: Vec<Run>, only: Option<&Receiver>) -> Result<(), StoreError> {
        while !runs.is_empty() {
            let later = runs.split_off(runs.len().min(READ_AT_ONCE));
            for (receiver, attempt) in self.attempts(std::mem::replace(&mut runs, later))? {
                if only.is_none_or(|only| receiver == *only) {
                    self.hosts.push(receiver, attempt);
                }
            }
            filled!("dispatcher miscounted", self.hosts.miscounted(self.in_flight.len()), 0);
        }
        Ok(())
    }

    /// An attempt whose turn has come. One that has waited without its definition is read now: nothing comes of it if it is over by
    /// the tables.
    pub(super) fn whole(&mut self, waiting: Waiting) -> Result<Option<Attempt>, StoreError> {
        if waiting.attempt.is_some() {
            return Ok(waiting.attempt);
        }
        sometimes!(DefinitionLeft);
        let is_it = |run: &Run| run.token == waiting.token && run.state == RunState::Running;
        let run = self.replica.store().view().run(waiting.run)?.filter(is_it);
        Ok(self.attempts(run.into_iter().collect())?.pop().map(|(_, attempt)| attempt))
    }

    /// The attempts of these runs that are not taken yet, with those they go to.
    fn attempts(&mut self, mut runs: Vec<Run>) -> Result<Vec<(Receiver, Attempt)>, StoreError> {
        runs.retain(|run| !self.has(run.id, run.token));
        self.specs.sealed_with(self.config.vault.generation());
        let known = self.specs.get(&self.replica, &self.targets, &runs)?;
        let mut attempts = Vec::with_capacity(runs.len());
        // By the log, as the run was fired: this node's own clock may be wrong.
        let (time, now) = (self.replica.store().view().time(), self.clock.instant());
        // To others a run has begun when a node has it.
        let knows_missed = self.replica.levels().current() >= Level::ACCOUNTS;
        for (run, known) in runs.into_iter().zip(known) {
            let Some((mut spec, receiver, task_name)) = known else {
                tracing::error!(run = %run.id, task = %run.task, version = run.version, "a run's version is gone");
                continue;
            };
            if run.own_payload {
                let payload = self.replica.store().view().left(run.id, Left::Payload)?;
                spec = Arc::new(TaskSpec { payload, ..TaskSpec::clone(&spec) });
            }
            let namespace = receiver.namespace.clone();
            let deadline = spec.deadline;
            let ends_by = deadline.map(|deadline| now + run.fired_at.saturating_add(deadline).since(time).to_std());
            let start_by = spec.start_by.filter(|_| run.attempt == 1 && knows_missed);
            let starts_by = start_by.map(|span| now + run.due_at.saturating_add(span).since(time).to_std());
            attempts.push((receiver, Attempt { run, spec, task_name, namespace, ends_by, starts_by }));
        }
        Ok(attempts)
    }

    /// Whether this attempt, or a later one of its run, is queued, in flight or being reported.
    fn has(&self, run: RunId, token: Token) -> bool {
        let is_reported = self.reported.get(&run).is_some_and(|reported| *reported >= token);
        self.hosts.is_queued(run, token)
            || self.in_flight.get(&run).is_some_and(|flight| flight.token >= token)
            || is_reported
    }
}
