//! Retries of durable functions, and the settlement of their steps.

use campanile_model::api::SettleRequest;
use campanile_model::{
    Code, EventKey, Journal, JournalKind, JournalLink, JournalRow, Rule, Run, RunState, SentSignal, StepState,
    TaskState, WorkRecord, WorkState,
};

use super::signals::answered;
use super::{check_no_job_in_doubt, require_durable_worker};
use crate::apply::context::{Apply, ApplyResult, reject};
use crate::apply::runs::RunInput;
use crate::chains::Chains;
use crate::error::StoreResult;
use crate::schema;

const SETTLED: &str = "it was settled as made";

impl Apply<'_> {
    /// Returns whether a run may have sent steps under keys that derive from its work id.
    pub fn may_have_steps(&self, run: &Run) -> StoreResult<bool> {
        let has_version = self.level().has(Rule::Functions) && run.work.is_some() && run.is_listed();
        let spec = if has_version { schema::spec(&self.read(), run.task, run.version)? } else { None };
        Ok(spec.is_some_and(|spec| spec.durable.is_some()) || self.is_function(run)?)
    }

    /// Gives the retry of `earlier` its seed and its journal, or new ones if it repeats work on purpose.
    pub fn continue_function(
        &self,
        earlier: &Run,
        task: &TaskState,
        input: &mut RunInput,
        is_forced: bool,
    ) -> ApplyResult<()> {
        let id = earlier.id;
        let journal = self.journal_of(earlier)?;
        input.details.resend(&WorkRecord::default());
        if journal.as_ref().is_some_and(|journal| (journal.run == id || !is_forced) && !journal.open.is_empty()) {
            return reject(Code::RunLive, format!("the steps of run {id} are still being cancelled"));
        }
        if is_forced || earlier.work_state() == WorkState::Made {
            return Ok(());
        }
        let spec = schema::required_spec(&self.read(), task.id, task.version)?;
        let payload = input.payload.as_ref().or(spec.payload.as_ref());
        let problem = if EventKey::of(payload) != EventKey::of(Chains(&self.read()).payload(earlier)?.as_ref()) {
            "the payload has changed"
        } else if spec.durable.is_none() {
            "its task is no longer durable, so restore `durable` first"
        } else if journal.is_none() && earlier.details.journal.is_some() {
            "retention has removed its steps"
        } else if let Some(journal) = &journal
            && schema::is_live(&self.read(), journal.run)?
        {
            return reject(Code::RunLive, format!("run {} continues run {id}", journal.run));
        } else {
            check_no_job_in_doubt(earlier)?;
            // The journal keeps the doubts of its steps, and the run only that of a lost attempt.
            let mut attempts = earlier.clone();
            attempts.details.in_doubt = 0;
            input.details.resend(&attempts.work_record());
            input.details.has_job_doubt = false;
            input.details.journal = journal.map(|journal| JournalLink { id: journal.id, earlier_attempts: 0 });
            return Ok(());
        };
        if !earlier.has_begun() && earlier.details.work_id.is_none() {
            return Ok(());
        }
        let advice = "force starts the function afresh, and repeats all its steps under new keys";
        reject(
            Code::RetryRefused,
            format!("run {id} may have made steps, and cannot be continued: {problem}; {advice}"),
        )
    }

    /// Makes a new run the newest of its journal, if it has one. The caller writes the run.
    pub fn join_journal(&mut self, run: &mut Run) -> StoreResult<()> {
        if let Some(journal) = self.journal_of(run)? {
            schema::put_journal(self.overlay, &Journal { run: run.id, runs: journal.runs + 1, ..journal });
            require_durable_worker(run);
        }
        Ok(())
    }

    /// Rejects settling a run as a whole where a step of a journal is more likely meant.
    pub fn check_settles_no_step(&self, run: &Run, request: &SettleRequest) -> ApplyResult<()> {
        let id = run.id;
        if let Some(link) = &run.details.called_by
            && let Some(journal) = schema::journal(&self.read(), link.journal)?.filter(|it| !it.is_being_removed())
            && run.details.journal.is_none()
        {
            return reject(
                Code::InvalidField,
                format!("run {id} is a call; settle step {:?} of run {}", link.step, journal.run),
            );
        }
        if request.made && request.output.is_none() && self.may_have_steps(run)? {
            let advice = "settle one step, retry it, or give the output of the whole function";
            return reject(Code::InvalidField, format!("this would skip the remaining steps of run {id}; {advice}"));
        }
        if !request.made && self.journal_of(run)?.is_some_and(|journal| journal.in_doubt > 0) {
            return reject(Code::InvalidField, format!("run {id} has steps in doubt; name the step to settle"));
        }
        Ok(())
    }

    /// Settles a step of the newest run of a chain, which has ended.
    pub fn settle_function_step(
        &mut self,
        mut run: Run,
        namespace: &str,
        name: &str,
        request: &SettleRequest,
    ) -> ApplyResult<()> {
        let id = run.id;
        let mut journal = self.open_journal(&mut run, namespace)?;
        let invalid = |problem: &str| reject(Code::InvalidField, format!("step {name:?} of run {id} {problem}"));
        if !journal.open.is_empty() || schema::is_live(&self.read(), journal.run)? {
            return reject(Code::RunLive, format!("the steps of run {} have not ended", journal.run));
        }
        let Some(old) = schema::find_journal_row(&self.read(), journal.id, name)? else {
            let advice = "if its worker was stopped in that step, a retry sends it again under the same key";
            return reject(Code::StepNotFound, format!("run {id} has stored no step {name:?}; {advice}"));
        };
        // A person can correct a settlement until a retry has built on it.
        let last = schema::journal_row(&self.read(), journal.id, journal.rows - 1)?;
        let may_correct = old.error == SETTLED && request.made && last.run <= old.run;
        if request.item.is_some() || request.undo || request.work_id.is_some() {
            return invalid("has no items, undo or work id");
        } else if old.kind == JournalKind::Wait && request.made && self.level().has(Rule::JournalSignals) {
            return self.replace_signal(&run, journal, &old, request);
        } else if matches!(old.kind, JournalKind::Sleep | JournalKind::Wait | JournalKind::Message) {
            return invalid("only waits, so it cannot be settled");
        } else if old.state == StepState::Succeeded && !may_correct {
            let is_repeat = request.made && EventKey::of(request.output.as_ref()) == EventKey::of(old.output.as_ref());
            return if is_repeat { Ok(()) } else { invalid("has succeeded, so there is nothing to settle") };
        } else if old.is_handled && request.made {
            return invalid(
                "has failed, and the function has gone on; take its effect back, and settle it as not made",
            );
        }
        let mut row = JournalRow { is_in_doubt: false, is_partial: false, ..old.clone() };
        match old.child.map(|child| self.newest_retry(child)).transpose()?.and_then(|(_, newest)| newest) {
            Some(child) if !child.state.is_finished() => {
                return reject(Code::RunLive, format!("run {} is doing that work now", child.id));
            }
            Some(child) if child.state == RunState::Succeeded && request.made => {}
            Some(child) if child.state == RunState::Succeeded => row.child = None,
            Some(child) if child.is_workflow() || child.details.journal.is_some() => {
                if child.in_doubt() > 0 {
                    return invalid(&format!("has steps of its own; settle those of run {} first", child.id));
                }
            }
            Some(child) => self.settle_run(child, namespace, request)?,
            None => row.child = None,
        }
        if request.made {
            row = JournalRow { output: request.output.clone(), ..row.ended(StepState::Succeeded, SETTLED, self.time) };
        }
        self.replace_row(&mut journal, Some(&old), &row);
        schema::put_journal(self.overlay, &journal);
        if old.is_in_doubt && journal.in_doubt == 0 && run.work_state() == WorkState::InDoubt {
            self.list_unsettled(&run, namespace, false);
            run.details.work_state = Some(WorkState::NotMade);
        }
        self.recount_doubts(run, &journal)?;
        Ok(())
    }

    /// Replaces a signal that the code could not use, if nothing was done after it.
    fn replace_signal(
        &mut self,
        run: &Run,
        mut journal: Journal,
        old: &JournalRow,
        request: &SettleRequest,
    ) -> ApplyResult<()> {
        let problem = if old.state != StepState::Succeeded {
            "has no signal to replace; retry the run, and signal it then"
        } else if run.state != RunState::Failed {
            "keeps its signal, because the run has not failed"
        } else if journal.last_step.unwrap_or(journal.rows - 1) != old.position {
            "keeps its signal, because the function has gone on with it"
        } else if run.in_doubt() > 0 {
            "keeps its signal while work that may have used it is in doubt"
        } else {
            let signal = SentSignal { name: &old.name, key: None, answer: Ok((request.output.as_ref(), SETTLED)) };
            let row = self.with_signal(old.clone(), signal);
            self.replace_row(&mut journal, Some(old), &row);
            schema::put_journal(self.overlay, &journal);
            return Ok(());
        };
        reject(Code::InvalidField, format!("step {:?} of run {} {problem}", old.name, run.id))
    }

    /// Makes the failure of a step final in a run that has ended, so that its retry gets `StepFailed`.
    pub fn fail_function_step(&mut self, run: &Run, name: &str, reason: &str) -> ApplyResult<()> {
        let id = run.id;
        let refuse = |problem: &str| reject(Code::SignalRefused, format!("step {name:?} of run {id} {problem}"));
        let missing = || reject(Code::StepNotFound, format!("run {id} has stored no step {name:?}"));
        let Some(mut journal) = self.journal_of(run)? else { return missing() };
        let Some(old) = schema::find_journal_row(&self.read(), journal.id, name)? else { return missing() };
        let child = old.child.map(|child| self.newest_retry(child)).transpose()?.and_then(|(_, newest)| newest);
        if old.is_handled && old.answer.is_some() {
            self.is_repeated = true;
            return Ok(());
        } else if !run.state.is_finished() || !journal.open.is_empty() {
            return reject(Code::RunLive, format!("the steps of run {id} have not ended"));
        } else if run.state == RunState::Succeeded || run.details.retried_as.is_some() {
            return refuse("cannot fail, because no retry will continue that run");
        } else if run.in_doubt() > 0 {
            return refuse(&format!("cannot fail while work is in doubt; {}", run.how_to_settle()));
        } else if old.kind == JournalKind::Sleep {
            return refuse("is a sleep, which never fails");
        } else if old.is_handled {
            return refuse("has failed already, and the function has gone on after that");
        } else if old.is_final() || old.is_early_signal() {
            return refuse("has its result");
        } else if old.is_partial
            || child.is_some_and(|it| !it.state.is_finished() || it.work_state() == WorkState::Made)
        {
            return refuse("is made, at least in part");
        }
        let row = self.with_signal(old.clone(), SentSignal { name, key: None, answer: Err(reason) });
        self.replace_row(&mut journal, Some(&old), &JournalRow { is_handled: true, ..answered(row, self.time) });
        schema::put_journal(self.overlay, &journal);
        Ok(())
    }
}
