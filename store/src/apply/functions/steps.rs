//! Applies `StoreSteps`. Each step of the command is stored or refused by itself, and a repeat changes nothing.

use campanile_model::{
    Code, Journal, JournalKind, JournalLink, JournalRow, Reply, Rule, Run, StepChange, StepState, StepWrite,
    StepsReply, StoreSteps, limits,
};

use super::signals::open_queue;
use super::{check_no_job_in_doubt, require_durable_worker};
use crate::apply::context::{Apply, ApplyError, ApplyResult, reject};
use crate::chains::Chains;
use crate::schema;

fn kind_of(change: &StepChange) -> JournalKind {
    match change {
        StepChange::Output(_) | StepChange::Error(_) | StepChange::Doubt(_) => JournalKind::Run,
        StepChange::Sleep(_) => JournalKind::Sleep,
        StepChange::Wait { .. } | StepChange::Listen { .. } => JournalKind::Wait,
        StepChange::Call { .. } => JournalKind::Call,
    }
}

impl Apply<'_> {
    pub fn store_steps(&mut self, store: &StoreSteps) -> ApplyResult {
        self.check_namespace(&store.worker.namespace)?;
        let run = schema::live_run(&self.read(), store.run)?;
        let Some(before) = run.filter(|run| self.holds_lease(run, store.token, &store.worker)) else {
            return reject(Code::LeaseLost, "this worker does not hold the run");
        };
        if !self.is_function(&before)? {
            return reject(Code::InvalidField, "the run's task is not `durable`");
        }
        check_no_job_in_doubt(&before)?;
        let mut run = before.clone();
        let mut journal = self.open_journal(&mut run, &store.worker.namespace)?;
        let mut rows = Vec::new();
        let mut refusal = None;
        let mut is_changed = false;
        for write in &store.steps {
            let old = schema::find_journal_row(&self.read(), journal.id, &write.name)?;
            let row = match self.next_row(&run, &mut journal, old.as_ref(), write) {
                Ok(row) => row,
                Err(ApplyError::Rejected(rejection)) => {
                    refusal = Some(rejection);
                    break;
                }
                Err(failed) => return Err(failed),
            };
            if old.as_ref() != Some(&row) {
                is_changed = true;
                self.replace_row(&mut journal, old.as_ref(), &row);
                if self.level().has(Rule::JournalSignals) {
                    journal.last_step = Some(row.position);
                }
                if !matches!(write.change, StepChange::Doubt(_)) {
                    run.details.journal = Some(JournalLink { id: journal.id, earlier_attempts: run.attempt - 1 });
                    run.details.probes = run.details.is_probe.into();
                    run.details.work_state = None;
                }
            }
            rows.push(row);
        }
        if is_changed {
            schema::put_journal(self.overlay, &journal);
            // The task may have become durable since the claim.
            run.details.may_send_steps = true;
            require_durable_worker(&mut run);
            run.work.iter_mut().for_each(|work| work.begun = true);
            if run != before {
                schema::put_live_run(self.overlay, &run);
            }
        }
        let reply = Chains(&self.read()).steps_reply(&run, &journal, rows, self.level())?;
        Ok(Reply::Steps(Box::new(StepsReply { refusal, ..reply })))
    }

    /// Returns what a step becomes, and starts what it waits for.
    fn next_row(
        &mut self,
        run: &Run,
        journal: &mut Journal,
        old: Option<&JournalRow>,
        write: &StepWrite,
    ) -> ApplyResult<JournalRow> {
        let kind = kind_of(&write.change);
        let now = self.time;
        if old.is_some_and(JournalRow::is_message) {
            return reject(Code::SignalRefused, "other waits listen for a signal of this name");
        }
        if let Some(old) = old.filter(|old| !old.is_early_signal()) {
            let is_same = old.key == write.key;
            // A wait or a call gets one try in each run.
            let has_ended_here = is_same && old.kind != JournalKind::Run && old.run == run.id;
            if old.is_final() || old.is_open() {
                return Ok(old.clone());
            } else if has_ended_here {
                let is_handled = matches!(write.change, StepChange::Error(_)) && !old.is_in_doubt;
                return Ok(JournalRow { is_handled, ..old.clone() });
            } else if old.is_in_doubt && (!is_same || old.kind != kind) {
                return reject(Code::RetryRefused, "it is in doubt, and has another input now; settle it first");
            }
        }
        self.check_journal_room(journal, old, kind)?;
        if kind != JournalKind::Run {
            self.check_may_open(run, journal, kind)?;
        }
        let position = old.map_or(journal.rows, |old| old.position);
        let started_at = now.saturating_sub(write.took).max(run.fired_at);
        let row =
            JournalRow { key: write.key.clone(), ..JournalRow::new(position, &write.name, kind, run.id, started_at) };
        let old = old.filter(|old| old.kind == kind);
        Ok(match &write.change {
            StepChange::Output(output) => {
                JournalRow { output: output.clone(), ..row.ended(StepState::Succeeded, "", now) }
            }
            StepChange::Error(error) => {
                let is_in_doubt = old.is_some_and(|old| old.is_in_doubt);
                JournalRow { is_handled: true, is_in_doubt, ..row.ended(StepState::Failed, error, now) }
            }
            StepChange::Doubt(error) => JournalRow { is_in_doubt: true, ..row.ended(StepState::Failed, error, now) },
            StepChange::Sleep(_) if let Some(old) = old => {
                JournalRow { started_at: old.started_at, until: old.until, ..row }
            }
            StepChange::Sleep(span) => JournalRow { until: Some(now.saturating_add(*span)), ..row },
            StepChange::Wait { prompt, data, timeout } => {
                let until = timeout.map(|timeout| now.saturating_add(timeout));
                let row = JournalRow { prompt: prompt.clone(), data: data.clone(), until, ..row };
                self.begin_wait(run, journal, old, row)?
            }
            StepChange::Listen { queue, prompt, data, timeout } => {
                let until = timeout.map(|timeout| now.saturating_add(timeout));
                let row =
                    JournalRow { prompt: prompt.clone(), data: data.clone(), until, queue: Some(queue.clone()), ..row };
                self.check_may_listen(journal, old, &row, queue)?;
                open_queue(journal, queue)?;
                self.begin_wait(run, journal, old, row)?
            }
            StepChange::Call { task, payload } => self.begin_call(run, journal, old, row, task, payload.as_ref())?,
        })
    }

    /// Rejects a step for which the journal has no room.
    fn check_journal_room(&self, journal: &Journal, old: Option<&JournalRow>, kind: JournalKind) -> ApplyResult<()> {
        // A worker's result has been made already, so it gets more room.
        let is_new = old.is_none_or(JournalRow::is_early_signal);
        let level = self.level();
        let is_full = if kind == JournalKind::Run {
            journal.has_reached(2, level)
        } else {
            is_new && journal.has_reached(1, level)
        };
        if is_full {
            let rows = limits::JOURNAL_ROWS;
            let bytes = level.journal_bytes();
            return reject(
                Code::LimitExceeded,
                format!("a function may have at most {rows} steps, of {bytes} bytes in all"),
            );
        }
        Ok(())
    }

    fn check_may_open(&self, run: &Run, journal: &Journal, kind: JournalKind) -> ApplyResult<()> {
        match Chains(&self.read()).first_open(journal)? {
            _ if run.is_stopping() => reject(Code::RunFinished, "the run was cancelled"),
            Some(open) if kind != JournalKind::Call || open.kind != kind => {
                reject(Code::InvalidField, format!("step {:?} is open, and only calls can be open together", open.name))
            }
            _ if journal.open.len() >= limits::OPEN_CALLS => {
                let code =
                    if self.level().has(Rule::CallsWaitForRoom) { Code::Overloaded } else { Code::LimitExceeded };
                reject(code, format!("at most {} calls may be open", limits::OPEN_CALLS))
            }
            _ => Ok(()),
        }
    }
}
