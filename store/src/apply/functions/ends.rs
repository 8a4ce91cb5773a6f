//! What follows the end of a call or of the function's own run: results, cancels and retention. Like the work of a
//! workflow run, it is done at the end of the entry, and continues by a timer.

use campanile_model::{
    Journal, JournalCleanup, JournalKind, JournalRow, Millis, Run, RunId, RunState, StepState, TaskState, Timestamp,
    limits,
};

use crate::apply::context::{Apply, ApplyError};
use crate::apply::notice::Notice;
use crate::chains::Chains;
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::{lookups, schema};

impl Apply<'_> {
    /// Starts to cancel the open steps of a run that is ending, and counts its doubts. The caller writes the run.
    pub fn end_function(&mut self, run: &mut Run) -> StoreResult<()> {
        let Some(mut journal) = self.journal_of(run)? else { return Ok(()) };
        run.details.in_doubt = self.doubts(&journal)?;
        if !journal.open.is_empty() {
            let by = self.time.saturating_add(limits::STOP_WITHIN);
            journal.cleanup = Some((JournalCleanup::Stop { from: 0, by }, self.time));
            schema::put_journal(self.overlay, &journal);
            self.notify(journal.id, Notice::JournalDue);
        }
        Ok(())
    }

    /// Counts the steps in doubt, and the calls that may still succeed.
    fn doubts(&self, journal: &Journal) -> StoreResult<u32> {
        let has_calls = Chains(&self.read()).first_open(journal)?.is_some_and(|row| row.kind == JournalKind::Call);
        Ok(journal.in_doubt + if has_calls { journal.open.len() as u32 } else { 0 })
    }

    /// Writes a finished run with the doubts that its journal has now.
    pub(super) fn recount_doubts(&mut self, mut run: Run, journal: &Journal) -> StoreResult<Run> {
        self.list_unsettled(&run, &journal.namespace, false);
        run.details.in_doubt = self.doubts(journal)?;
        self.list_unsettled(&run, &journal.namespace, true);
        schema::put_finished_run(self.overlay, &run);
        Ok(run)
    }

    /// Handles a journal's notices, and does up to `max_work` units of its clean-up. Returns the units done.
    pub fn advance_journal(&mut self, id: RunId, notices: Vec<Notice>, max_work: u32) -> StoreResult<u32> {
        let Some(mut journal) = schema::journal(&self.read(), id)? else { return Ok(0) };
        let Some(run) = lookups::run(&self.read(), journal.run)? else { return Ok(0) };
        let was_open = journal.open.len();
        for notice in notices {
            if let Notice::CallEnded { position, result, is_in_doubt, is_partial } = notice
                && journal.open.contains(&position)
                && let old = schema::journal_row(&self.read(), id, position)?
                && old.child == Some(result.run)
            {
                let row = old.clone().ended(result.state, result.detail, self.time);
                self.replace_row(
                    &mut journal,
                    Some(&old),
                    &JournalRow { output: result.output, is_in_doubt, is_partial, ..row },
                );
            }
        }
        let work = match journal.cleanup.filter(|(_, at)| *at <= self.time) {
            Some((JournalCleanup::Stop { from, by }, _)) => self.stop_steps(&mut journal, from, by, max_work)?,
            Some((JournalCleanup::Remove { .. }, _)) => self.remove_steps(&mut journal, max_work)?,
            None => 0,
        };
        match &mut journal.cleanup {
            Some((JournalCleanup::Stop { .. }, _)) if journal.open.is_empty() => journal.cleanup = None,
            Some((JournalCleanup::Remove { task_expires }, _)) if journal.rows == 0 => {
                schema::delete_journal(self.overlay, id);
                if *task_expires {
                    self.arm_expiry(run.task, Millis(0))
                } else {
                    self.emit(Effect::TrimDue { task: run.task })
                }
                return Ok(work);
            }
            Some((_, wake_at)) => {
                *wake_at = self.time.max(*wake_at);
                schema::put_retry_timer(self.overlay, *wake_at, run.id, run.token);
                self.emit(Effect::RunTimerArmed { run: run.id, token: run.token, wake_at: *wake_at });
            }
            None => {}
        }
        schema::put_journal(self.overlay, &journal);
        if was_open > 0 && journal.open.is_empty() {
            if run.state.is_finished() {
                let run = self.recount_doubts(run, &journal)?;
                self.notify_run_ended(&run)?;
            } else {
                self.unpark(run)?;
            }
        }
        Ok(work)
    }

    /// Cancels the next open steps. A second pass at `by` ends the webhooks that have not answered.
    fn stop_steps(&mut self, journal: &mut Journal, from: u32, by: Timestamp, max_work: u32) -> StoreResult<u32> {
        let mut rest = journal.open.range(from..).copied();
        let positions: Vec<u32> = rest.by_ref().take(max_work as usize).collect();
        let next = rest.next().map(|from| (from, self.time)).or((self.time < by).then_some((0, by)));
        journal.cleanup = next.map(|(from, at)| (JournalCleanup::Stop { from, by }, at));
        for position in &positions {
            let row = schema::journal_row(&self.read(), journal.id, *position)?;
            match row.child {
                Some(child) => self.stop_call(&journal.namespace, child, by)?,
                None => self.replace_row(journal, Some(&row), &row.clone().ended(StepState::Cancelled, "", self.time)),
            }
        }
        Ok(positions.len() as u32)
    }

    fn stop_call(&mut self, namespace: &str, child: RunId, by: Timestamp) -> StoreResult<()> {
        let Some(mut run) = schema::live_run(&self.read(), child)? else { return Ok(()) };
        // A webhook's answer says whether it had its effect.
        let is_sent = run.state == RunState::Running && run.work.is_none() && !run.is_parent();
        if let Some(flow) = run.flow.as_mut().filter(|_| is_sent && self.time < by) {
            flow.cancelled_by.get_or_insert(by);
            schema::put_live_run(self.overlay, &run);
            return Ok(());
        }
        match self.handle_stop_run(namespace, child, by.since(self.time)) {
            Ok(_) | Err(ApplyError::Rejected(_)) => Ok(()),
            Err(ApplyError::Failed(error)) => Err(error),
        }
    }

    fn remove_steps(&mut self, journal: &mut Journal, max_work: u32) -> StoreResult<u32> {
        let count = journal.rows.min(max_work);
        for _ in 0..count {
            journal.rows -= 1;
            let row = schema::journal_row(&self.read(), journal.id, journal.rows)?;
            schema::delete_journal_row(self.overlay, journal.id, &row);
        }
        Ok(count)
    }

    /// Returns whether retention has to keep a finished run for a journal. The last run of a journal stays until the
    /// rows are gone, which this begins.
    pub fn is_kept_for_journal(&mut self, run: &Run, task: &TaskState, task_expires: bool) -> StoreResult<bool> {
        if !task_expires && Chains(&self.read()).may_be_continued(run, self.level())? {
            return Ok(true);
        }
        let Some(mut journal) = Chains(&self.read()).stored_journal(run)? else { return Ok(false) };
        if journal.runs == 1 && journal.open.is_empty() {
            self.expire_with_steps(run, task)?;
            journal.run = run.id;
            journal.cleanup = Some((JournalCleanup::Remove { task_expires }, self.time));
            schema::put_journal(self.overlay, &journal);
            self.notify(journal.id, Notice::JournalDue);
        }
        Ok(journal.runs == 1 || (journal.run == run.id && !journal.open.is_empty()))
    }

    /// Stops counting a run that is being removed.
    pub fn leave_journal(&mut self, run: &Run) -> StoreResult<()> {
        if let Some(journal) = self.journal_of(run)? {
            schema::put_journal(self.overlay, &Journal { runs: journal.runs - 1, ..journal });
        }
        Ok(())
    }
}
