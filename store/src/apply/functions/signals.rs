//! Signals. They belong to the journal: an acknowledged one stays until a wait takes it, also in a retry.
//!
//! A signal for a step is kept in that step's row, which holds one. A signal for a queue is a *message*, with a row of
//! its own. A name gets a queue when a wait listens for it, or when a signal with a key comes before any such step.

use campanile_model::{
    Code, Journal, JournalKind, JournalRow, Reply, Rule, Run, SentSignal, SignalAnswer, StepState, Timestamp, limits,
};

use crate::apply::context::{Apply, ApplyResult, reject};
use crate::chains::Chains;
use crate::error::StoreResult;
use crate::schema;

/// Ends a step by its answer.
pub(super) fn answered(row: JournalRow, now: Timestamp) -> JournalRow {
    let Some(SignalAnswer { by, is_rejection: true, text }) = &row.answer else {
        return row.ended(StepState::Succeeded, "", now);
    };
    let part = |before: &str, text: &str| if text.is_empty() { String::new() } else { format!("{before}{text}") };
    let error = format!("it was rejected{}{}", part(" by ", by), part(": ", text));
    row.ended(StepState::Failed, error, now)
}

/// Ends a wait by a signal that has a row.
pub(super) fn answered_by(signal: &JournalRow, wait: JournalRow, now: Timestamp) -> JournalRow {
    answered(JournalRow { answer: signal.answer.clone(), output: signal.output.clone(), ..wait }, now)
}

fn refuse<T>(signal: SentSignal<'_>, problem: &str) -> ApplyResult<T> {
    reject(Code::SignalRefused, format!("step {:?} {problem}", signal.name))
}

/// Returns whether a row holds a signal that has come before any wait of its name.
fn is_unasked(row: &JournalRow) -> bool {
    row.is_early_signal() && row.key.is_empty()
}

/// Returns whether a signal goes into a queue. `named` is the row that has its name.
fn is_for_queue(signal: SentSignal<'_>, journal: &Journal, named: Option<&JournalRow>) -> bool {
    let is_step = named.is_some_and(|row| !is_unasked(row) && row.queue.as_deref() != Some(signal.name));
    !is_step && (signal.key.is_some() || journal.queues.contains(signal.name))
}

/// Gives a name a queue, if it has none.
pub(super) fn open_queue(journal: &mut Journal, name: &str) -> ApplyResult<()> {
    if !journal.queues.contains(name) && journal.queues.len() >= limits::SIGNAL_QUEUES {
        return reject(Code::LimitExceeded, format!("at most {} signals may have a queue", limits::SIGNAL_QUEUES));
    }
    journal.queues.insert(name.to_owned());
    Ok(())
}

impl Apply<'_> {
    /// Stores a signal or a rejection for the newest run of a journal.
    pub fn signal_function(&mut self, mut run: Run, namespace: &str, signal: SentSignal<'_>) -> ApplyResult {
        let mut journal = self.open_journal(&mut run, namespace)?;
        let named = schema::find_journal_row(&self.read(), journal.id, signal.name)?;
        // The queue of an open wait is empty, so the wait takes this message, and the queue remembers the key.
        if let Some(queue) = named.as_ref().filter(|row| row.is_open()).and_then(|row| row.queue.as_deref())
            && queue != signal.name
            && signal.key.is_some()
        {
            return self.signal_function(run, namespace, SentSignal { name: queue, ..signal });
        }
        let is_kept = |row: &JournalRow| row.is_early_signal() && self.level().has(Rule::JournalSignals);
        let current = named.as_ref().filter(|row| row.run == run.id || row.is_final() || is_kept(row));
        let is_for_queue = is_for_queue(signal, &journal, named.as_ref());
        let is_repeat = if is_for_queue {
            // The first message may have come before the queue.
            let is_same_reason = |row: &JournalRow| match (signal.answer, &row.answer) {
                (Err(reason), Some(given)) => row.run == run.id && given.text == reason,
                _ => true,
            };
            (signal.key.is_none() && named.as_ref().is_some_and(|row| signal.repeats(row) && is_same_reason(row)))
                || schema::find_journal_row(&self.read(), journal.id, &signal.message_name(run.id))?.is_some()
        } else {
            current.is_some_and(|row| signal.repeats(row))
        };
        if is_repeat {
            self.is_repeated = true;
            return Ok(Reply::Done);
        }
        if !is_for_queue && current.is_some_and(|row| row.answer.is_some()) {
            return refuse(signal, "has already received a different signal");
        }
        if run.state.is_finished() || run.is_stopping() {
            let id = run.id;
            let newest = self.newest_retry(run.id)?.0;
            let hint = if newest != id {
                format!(", and was retried as run {newest}")
            } else if signal.answer.is_err() && self.level().has(Rule::JournalSignals) {
                ". To make it clean up, reject one of its stored steps, with the permission `write`".to_owned()
            } else {
                String::new()
            };
            return refuse(signal, &format!("takes no signal, because run {id} has ended{hint}"));
        }
        let is_first_row = journal.rows == 0;
        let has_ended_wait = if is_for_queue {
            self.queue_message(&run, &mut journal, signal)?
        } else {
            let row = match &named {
                Some(old) if old.kind != JournalKind::Wait => return refuse(signal, "does not wait for a signal"),
                Some(old) if old.is_open() => answered(self.with_signal(old.clone(), signal), self.time),
                Some(old) if current.is_some() => {
                    return refuse(signal, &format!("has already ended ({})", old.state.as_str()));
                }
                Some(old) => JournalRow { position: old.position, key: old.key.clone(), ..self.early(&run, signal) },
                None => self.new_early(&run, &journal, signal)?,
            };
            self.replace_row(&mut journal, named.as_ref(), &row);
            !row.is_early_signal()
        };
        if is_first_row {
            schema::put_live_run(self.overlay, &run);
        }
        schema::put_journal(self.overlay, &journal);
        if has_ended_wait {
            self.unpark(run)?;
        }
        Ok(Reply::Done)
    }

    pub(super) fn with_signal(&self, row: JournalRow, signal: SentSignal<'_>) -> JournalRow {
        let (output, text) = signal.answer.unwrap_or_else(|reason| (None, reason));
        let by = self.caller.clone().unwrap_or_default();
        let answer = SignalAnswer { by, is_rejection: signal.answer.is_err(), text: text.to_owned() };
        JournalRow { answer: Some(answer), output: output.cloned(), ..row }
    }

    /// Returns the row of a signal that no wait has taken, without a position.
    fn early(&self, run: &Run, signal: SentSignal<'_>) -> JournalRow {
        let row = JournalRow::new(0, signal.name, JournalKind::Wait, run.id, self.time);
        self.with_signal(JournalRow { state: StepState::Waiting, ..row }, signal)
    }

    /// Returns such a row for the end of a journal, if there is room.
    fn new_early(&self, run: &Run, journal: &Journal, signal: SentSignal<'_>) -> ApplyResult<JournalRow> {
        let name = signal.name;
        if name.is_empty() || name.len() > limits::STEP_NAME_BYTES || name.contains(char::is_control) {
            return reject(Code::StepNotFound, "no step can have that name");
        }
        if journal.early_signals >= limits::EARLY_SIGNALS || journal.has_reached(1, self.level()) {
            return refuse(signal, "has not been reached, and the run has no room for another early signal");
        }
        Ok(JournalRow { position: journal.rows, ..self.early(run, signal) })
    }

    /// Adds a message to its queue. Returns whether that has ended the open wait.
    fn queue_message(&mut self, run: &Run, journal: &mut Journal, signal: SentSignal<'_>) -> ApplyResult<bool> {
        let message = JournalRow {
            name: signal.message_name(run.id),
            kind: JournalKind::Message,
            queue: Some(signal.name.to_owned()),
            ..self.new_early(run, journal, signal)?
        };
        let timed_out = self.timed_out_wait(run, journal, signal)?;
        open_queue(journal, signal.name)?;
        self.replace_row(journal, None, &message);
        if let Some(wait) = timed_out {
            let reopened = JournalRow { state: StepState::Running, error: String::new(), ..wait.clone() };
            if let Some(answered) = self.take_message(journal, &reopened)? {
                self.replace_row(journal, Some(&wait), &answered);
            }
            return Ok(false);
        }
        let open = Chains(&self.read()).first_open(journal)?;
        let Some(wait) = open.filter(|row| row.awaits_signal() && row.queue == message.queue) else { return Ok(false) };
        let Some(answered) = self.take_message(journal, &wait)? else { return Ok(false) };
        self.replace_row(journal, Some(&wait), &answered);
        Ok(true)
    }

    /// Returns the function's last step, if that waited for this message and has timed out. Refuses the message once a
    /// worker may have seen that, because the function may be about to end.
    fn timed_out_wait(&self, run: &Run, journal: &Journal, signal: SentSignal<'_>) -> ApplyResult<Option<JournalRow>> {
        let Some(last) = journal.last_step.filter(|_| self.level().has(Rule::UntakenMessages)) else { return Ok(None) };
        let wait = schema::journal_row(&self.read(), journal.id, last)?;
        let has_timed_out = wait.kind == JournalKind::Wait && wait.state == StepState::Failed && wait.answer.is_none();
        if !has_timed_out || wait.run != run.id || wait.queue.as_deref() != Some(signal.name) {
            return Ok(None);
        }
        let was_claimed = run.details.starts.last().is_some_and(|start| Some(start.at) >= wait.finished_at);
        if was_claimed || wait.is_handled {
            return refuse(signal, "has timed out, and the function has not waited for it again");
        }
        Ok(Some(wait))
    }

    /// Records in its task that a function succeeds with messages that no wait has taken, and returns their number.
    pub fn note_untaken_messages(&mut self, run: &Run) -> StoreResult<Option<u32>> {
        let count = self.journal_of(run)?.map(|journal| journal.early_signals);
        let count = count.filter(|count| *count > 0 && self.level().has(Rule::UntakenMessages));
        if let Some(count) = count {
            let mut task = schema::required_task(&self.read(), run.task)?;
            task.details.untaken_messages = Some((run.id, count));
            self.save_task(&task);
        }
        Ok(count)
    }

    /// Returns a wait as it is ended by the oldest message for it, if there is one. The caller writes the wait.
    pub(super) fn take_message(&mut self, journal: &mut Journal, wait: &JournalRow) -> StoreResult<Option<JournalRow>> {
        let queue = wait.queue.as_ref().unwrap_or(&wait.name);
        let Some(message) = self.oldest_message(journal, queue, wait)? else { return Ok(None) };
        let mut taken = JournalRow { kind: JournalKind::Message, queue: Some(queue.clone()), ..message.clone() };
        // Only a signal that has come before its queue is known by its output.
        if message.is_message() {
            taken.output = None;
        }
        let why = format!("step {:?} has taken it", wait.name);
        self.replace_row(journal, Some(&message), &taken.ended(StepState::Succeeded, why, self.time));
        Ok(Some(answered_by(&message, wait.clone(), self.time)))
    }

    /// Refuses a wait that listens to a queue, if the journal is from other code. `old` is the wait's earlier row.
    pub(super) fn check_may_listen(
        &self,
        journal: &Journal,
        old: Option<&JournalRow>,
        wait: &JournalRow,
        queue: &str,
    ) -> ApplyResult<()> {
        let other = schema::find_journal_row(&self.read(), journal.id, queue)?.filter(|_| queue != wait.name);
        if other.is_some_and(|other| !other.key.is_empty() && other.queue != wait.queue) {
            return reject(Code::SignalRefused, format!("its signal {queue:?} has the name of another step"));
        }
        let has_asked_otherwise = old.is_some_and(|old| !old.key.is_empty() && old.key != wait.key);
        if has_asked_otherwise && self.oldest_message(journal, queue, wait)?.is_some() {
            let problem = "it has another prompt or other data now, for which a queued signal may not hold";
            return reject(Code::SignalRefused, format!("{problem}. Restore the code"));
        }
        Ok(())
    }

    fn oldest_message(&self, journal: &Journal, queue: &str, wait: &JournalRow) -> StoreResult<Option<JournalRow>> {
        if !journal.queues.contains(queue) {
            return Ok(None);
        }
        if queue != wait.name
            && let Some(first) = schema::find_journal_row(&self.read(), journal.id, queue)?.filter(is_unasked)
        {
            return Ok(Some(first));
        }
        for position in &journal.queued {
            let message = schema::journal_row(&self.read(), journal.id, *position)?;
            if message.queue.as_deref() == Some(queue) {
                return Ok(Some(message));
            }
        }
        Ok(None)
    }
}
