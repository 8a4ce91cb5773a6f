//! Sleeps, waits and their signals, and the parking of a run.

use campanile_model::{
    Code, EventKey, Gap, Journal, JournalCleanup, JournalKind, JournalRow, Json, Millis, OwnEventData, OwnEventType,
    Reply, Run, RunState, SignalAnswer, StepPart, StepState, Timer, Timestamp, WorkCause, limits,
};

use crate::apply::context::{Apply, ApplyResult, reject};
use crate::apply::correction::Correction;
use crate::chains::Chains;
use crate::error::StoreResult;
use crate::schema::{self, TimerKey};

/// A parked run needs a `retry_at`, also if its steps have no time. It then parks again.
const LONGEST_PARK: Millis = Millis::from_days(30);

/// Ends a wait by its answer.
fn answered(row: JournalRow, now: Timestamp) -> JournalRow {
    let Some(SignalAnswer { by, is_rejection: true, text }) = &row.answer else {
        return row.ended(StepState::Succeeded, "", now);
    };
    let part = |before: &str, text: &str| if text.is_empty() { String::new() } else { format!("{before}{text}") };
    let error = format!("it was rejected{}{}", part(" by ", by), part(": ", text));
    row.ended(StepState::Failed, error, now)
}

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
        old: Option<&JournalRow>,
        row: JournalRow,
    ) -> StoreResult<JournalRow> {
        // A signal holds only in the run that has got it, and only for the question that an earlier run has asked.
        let holds = |early: &JournalRow| early.run == run.id && (early.key.is_empty() || early.key == row.key);
        if let Some(early) = old.filter(|old| old.is_early_signal() && holds(old)) {
            return Ok(answered(
                JournalRow { answer: early.answer.clone(), output: early.output.clone(), ..row },
                self.time,
            ));
        }
        let row = JournalRow { rejected_before: old.and_then(earlier_rejection), ..row };
        let (task, kind) = (schema::required_task(&self.read(), run.task)?, OwnEventType::ApprovalWaiting);
        if self.is_listened_for(&task.namespace, kind)? {
            let payload = Chains(&self.read()).payload(run)?.filter(|payload| payload.len() <= limits::OUTPUT_BYTES);
            let (of, name) = (run.occurrence(), task.display_name());
            let cause = WorkCause::Step { of, name: &row.name, part: StepPart::Whole, round: 0, payload: None };
            let data = OwnEventData::Approval(row.clone().approval(name.clone(), payload));
            self.announce(&task.namespace, kind, (&name, Some(run)), Some(cause.id(run.task)), &data);
        }
        Ok(row)
    }

    /// Stores the output and the comment of a signal, or the reason of a rejection.
    pub fn signal_function(
        &mut self,
        mut run: Run,
        namespace: &str,
        name: &str,
        answer: Result<(Option<&Json>, &str), &str>,
    ) -> ApplyResult {
        let (id, is_rejection) = (run.id, answer.is_err());
        let (output, text) = answer.unwrap_or_else(|reason| (None, reason));
        let refuse = |problem: &str| reject(Code::SignalRefused, format!("step {name:?} {problem}"));
        let mut journal = self.open_journal(&mut run, namespace)?;
        let old = schema::find_journal_row(&self.read(), journal.id, name)?;
        let current = old.as_ref().filter(|old| old.run == id || old.is_final());
        if let Some(JournalRow { answer: Some(given), output: stored, .. }) = current {
            let is_same =
                EventKey::of(stored.as_ref()) == EventKey::of(output) && (text.is_empty() || text == given.text);
            self.is_repeated = given.is_rejection == is_rejection && (is_rejection || is_same);
            return if self.is_repeated { Ok(Reply::Done) } else { refuse("has already received a different signal") };
        }
        if run.state.is_finished() || run.is_stopping() {
            let newest = self.newest_retry(id)?.0;
            let hint = if newest == id { String::new() } else { format!(", and was retried as run {newest}") };
            return refuse(&format!("takes no signal, because run {id} has ended{hint}"));
        }
        let by = self.caller.clone().unwrap_or_default();
        let (answer, output) = (Some(SignalAnswer { by, is_rejection, text: text.to_owned() }), output.cloned());
        let row = match &old {
            Some(old) if old.kind != JournalKind::Wait => return refuse("does not wait for a signal"),
            Some(old) if old.is_open() => answered(JournalRow { answer, output, ..old.clone() }, self.time),
            Some(old) if current.is_some() => return refuse(&format!("has already ended ({})", old.state.as_str())),
            None if name.is_empty() || name.len() > limits::STEP_NAME_BYTES || name.contains(char::is_control) => {
                return reject(Code::StepNotFound, "no step can have that name");
            }
            None if journal.early_signals >= limits::EARLY_SIGNALS || journal.has_reached(1) => {
                return refuse("has not been reached, and the run has no room for another early signal");
            }
            _ => {
                let (position, key) =
                    old.as_ref().map_or((journal.rows, String::new()), |old| (old.position, old.key.clone()));
                let row = JournalRow::new(position, name, JournalKind::Wait, id, self.time);
                JournalRow { key, state: StepState::Waiting, answer, output, ..row }
            }
        };
        if journal.rows == 0 {
            schema::put_live_run(self.overlay, &run);
        }
        self.replace_row(&mut journal, old.as_ref(), &row);
        schema::put_journal(self.overlay, &journal);
        if !row.is_early_signal() {
            self.unpark(run)?;
        }
        Ok(Reply::Done)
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
