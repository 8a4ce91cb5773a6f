//! Sleeps and waits, and the parking of a run.

use campanile_model::{
    Gap, Journal, JournalCleanup, JournalKind, JournalRow, Millis, OwnEventData, OwnEventType, Rule, Run, RunState,
    StepPart, StepState, Timer, WorkCause, limits,
};

use super::signals::answered_by;
use crate::apply::context::Apply;
use crate::apply::correction::Correction;
use crate::chains::Chains;
use crate::error::StoreResult;
use crate::schema::{self, TimerKey};

/// A parked run needs a `retry_at`, also if its steps have no time. It then parks again.
const LONGEST_PARK: Millis = Millis::from_days(30);

/// Describes the latest rejection of a wait that an earlier run has left.
fn earlier_rejection(old: &JournalRow) -> Option<String> {
    let is_rejected = old.state == StepState::Failed && old.answer.is_some();
    is_rejected.then(|| format!("in run {}, {}", old.run, old.error)).or(old.rejected_before.clone())
}

impl Apply<'_> {
    /// Opens a wait, or ends it with a signal that has come early.
    pub(super) fn begin_wait(
        &mut self,
        run: &Run,
        journal: &mut Journal,
        old: Option<&JournalRow>,
        row: JournalRow,
    ) -> StoreResult<JournalRow> {
        if let Some(early) = old.filter(|old| old.is_early_signal()) {
            // A signal for the question of an earlier run answers no other.
            let is_for_it = early.key.is_empty() || early.key == row.key;
            if is_for_it && (early.run == run.id || self.level().has(Rule::JournalSignals)) {
                return Ok(answered_by(early, row, self.time));
            }
        }
        if let Some(answered) = self.take_message(journal, &row)? {
            return Ok(answered);
        }
        let row = JournalRow { rejected_before: old.and_then(earlier_rejection), ..row };
        let task = schema::required_task(&self.read(), run.task)?;
        let kind = OwnEventType::ApprovalWaiting;
        if self.is_listened_for(&task.namespace, kind)? {
            let payload = Chains(&self.read()).payload(run)?.filter(|payload| payload.len() <= limits::SIGNAL_BYTES);
            let of = run.occurrence();
            let name = task.display_name();
            let cause = WorkCause::Step { of, name: &row.name, part: StepPart::Whole, round: 0, payload: None };
            let data = OwnEventData::Approval(row.clone().approval(name.clone(), payload));
            self.announce(&task.namespace, kind, &name, Some(run), Some(cause.id(run.task)), &data);
        }
        Ok(row)
    }

    /// Ends a sleep or a wait whose time has come. Returns how long the run is to be parked, if a step stays open.
    pub fn parking_time(&mut self, run: &Run) -> StoreResult<Option<Millis>> {
        let Some((mut journal, open)) = self.open_step(run)? else { return Ok(None) };
        // The resume of a restored cluster has yet to extend the wait.
        if open.until.is_some_and(|until| until <= self.time) && !self.is_in_gap() {
            let row = match open.kind {
                JournalKind::Sleep => open.clone().ended(StepState::Succeeded, "", self.time),
                _ => open.clone().ended(StepState::Failed, "no signal came before its timeout", self.time),
            };
            self.replace_row(&mut journal, Some(&open), &row);
            schema::put_journal(self.overlay, &journal);
            return Ok(None);
        }
        let past_deadline = run.ends_by().map(|deadline| deadline.saturating_add(Millis(1)));
        Ok(Some(open.until.into_iter().chain(past_deadline).min().map_or(LONGEST_PARK, |at| at.since(self.time))))
    }

    fn open_step(&self, run: &Run) -> StoreResult<Option<(Journal, JournalRow)>> {
        let Some(journal) = self.journal_of(run)? else { return Ok(None) };
        Ok(Chains(&self.read()).first_open(&journal)?.map(|row| (journal, row)))
    }

    /// Queues a run whose last open step has ended, unless a worker holds it or it is in a back-off.
    pub(super) fn unpark(&mut self, run: Run) -> StoreResult<()> {
        let Some(wake_at) = run.retry_at.filter(|_| run.state == RunState::Pending) else { return Ok(()) };
        self.overlay.delete(schema::TIME, schema::timer_key(TimerKey { wake_at, timer: Timer::Retry(run.id) }));
        let token = run.token;
        self.start_attempt(run, token)
    }

    /// Gives a wait back the time that a restore has taken from it. Its run wakes early, and parks again.
    pub fn extend_wait(&mut self, run: &Run, gap: Gap) -> StoreResult<()> {
        if let Some((mut journal, open)) = self.open_step(run)?.filter(|(_, open)| open.awaits_signal()) {
            let until = open.until.map(|until| until.saturating_add(gap.after(open.started_at)));
            self.replace_row(&mut journal, Some(&open), &JournalRow { until, ..open.clone() });
            schema::put_journal(self.overlay, &journal);
        }
        Ok(())
    }

    /// Corrects the times that a journal waits for, after a wrong clock. The caller writes the run.
    pub fn correct_journal(&mut self, run: &mut Run, clock: Correction) -> StoreResult<()> {
        let journal = Chains(&self.read()).stored_journal(run)?;
        let Some(mut journal) = journal.filter(|journal| journal.run == run.id) else { return Ok(()) };
        for position in 0..journal.rows {
            let old = schema::journal_row(&self.read(), journal.id, position)?;
            let mut row =
                JournalRow { until: old.until.map(|until| clock.restart(until, old.started_at)), ..old.clone() };
            row.finished_at.iter_mut().chain([&mut row.started_at]).for_each(|at| clock.clamp(at));
            if row != old {
                self.replace_row(&mut journal, Some(&old), &row);
            }
        }
        if let Some((cleanup, at)) = &mut journal.cleanup {
            *at = clock.now;
            if let JournalCleanup::Stop { by, .. } = cleanup {
                clock.clamp(by);
            }
        }
        if run.state == RunState::Pending && !journal.open.is_empty() {
            run.retry_at = Some(clock.now);
        }
        schema::put_retry_timer(self.overlay, clock.now, run.id, run.token);
        schema::put_journal(self.overlay, &journal);
        Ok(())
    }
}
