//! Durable functions: jobs whose workers store steps in a journal, which a run shares with its retries.
//!
//! A sleep, a wait or a call is *open* until it ends. A run with an open step is never queued: it is *parked*, as a
//! pending run with a `retry_at`. So a worker that claims a run finds all its steps ended. A final result never changes.

mod calls;
mod ends;
mod retries;
mod signals;
mod steps;
#[cfg(test)]
pub(super) mod tests;
mod waits;

use campanile_model::{Code, DURABLE_LABEL, Journal, JournalLink, JournalRow, Run};

use super::context::{Apply, ApplyResult, reject};
use crate::chains::Chains;
use crate::error::StoreResult;
use crate::schema;

/// Keeps a run that is in no queue from workers that would ignore its journal. Every node of the level knows journals.
fn require_durable_worker(run: &mut Run) {
    if let Some(work) = run.work.as_mut().filter(|work| !work.route.queue.starts_with('@')) {
        work.route.labels.insert(DURABLE_LABEL.to_owned(), String::new());
    }
}

/// Returns a new journal, and links the run to it. The caller writes both.
fn new_journal(run: &mut Run, namespace: &str) -> Journal {
    run.details.journal = Some(JournalLink { id: run.id, earlier_attempts: 0 });
    Journal { id: run.id, namespace: namespace.to_owned(), run: run.id, runs: 1, ..Journal::default() }
}

/// Rejects steps after a job that is in doubt. They would do its work again under other keys.
fn check_no_job_in_doubt(run: &Run) -> ApplyResult<()> {
    if !run.is_in_doubt_as_job() {
        return Ok(());
    }
    let message = format!(
        "run {} may have had its effect in a handler that is not durable, and steps have other keys; settle it, or retry it \
         with force",
        run.id
    );
    reject(Code::RetryRefused, message)
}

impl Apply<'_> {
    pub fn journal_of(&self, run: &Run) -> StoreResult<Option<Journal>> {
        Chains(&self.read()).journal(run)
    }

    pub fn is_function(&self, run: &Run) -> StoreResult<bool> {
        Chains(&self.read()).is_function(run, self.level())
    }

    /// Keeps a run for durable handlers after an attempt that may have sent a step and not stored it. The caller writes
    /// the run.
    pub fn keep_for_durable_handlers(&mut self, run: &mut Run) {
        let Some(work) = run.work.as_ref().filter(|_| run.details.may_send_steps) else { return };
        if run.details.journal.is_none() {
            let namespace = work.route.namespace.clone();
            schema::put_journal(self.overlay, &new_journal(run, &namespace));
        }
        require_durable_worker(run);
    }

    /// Returns a run's journal, or links the run to a new one. The caller writes both.
    fn open_journal(&self, run: &mut Run, namespace: &str) -> ApplyResult<Journal> {
        if run.details.journal.is_none() {
            run.details.has_job_doubt = run.is_in_doubt_as_job();
            return Ok(new_journal(run, namespace));
        }
        let removed = || reject(Code::RunNotFound, format!("retention has removed the steps of run {}", run.id));
        self.journal_of(run)?.map_or_else(removed, Ok)
    }

    /// Writes a row in place of `old`, and counts it. The caller writes the journal.
    pub fn replace_row(&mut self, journal: &mut Journal, old: Option<&JournalRow>, row: &JournalRow) {
        journal.rows += u32::from(old.is_none());
        journal.bytes += row.bytes();
        journal.effects += u32::from(row.has_effect());
        journal.in_doubt += u32::from(row.is_in_doubt);
        journal.early_signals += u32::from(row.is_early_signal());
        if let Some(old) = old {
            journal.bytes -= old.bytes();
            journal.effects -= u32::from(old.has_effect());
            journal.in_doubt -= u32::from(old.is_in_doubt);
            journal.early_signals -= u32::from(old.is_early_signal());
            journal.open.remove(&old.position);
            journal.partial.remove(&old.position);
            journal.queued.remove(&old.position);
        }
        journal.queued.extend((row.is_message() && row.is_early_signal()).then_some(row.position));
        journal.open.extend(row.is_open().then_some(row.position));
        journal.partial.extend((row.is_partial && !row.is_final()).then_some(row.position));
        if row.awaits_signal() != old.is_some_and(JournalRow::awaits_signal) {
            schema::list_approval(self.overlay, &journal.namespace, row.run, row.position, row.awaits_signal());
        }
        schema::put_journal_row(self.overlay, journal.id, row, old.is_none());
    }
}
