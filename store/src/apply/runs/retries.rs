//! Retries of finished runs. From level 17 on, a run and its retries form a chain: each run names its retry. Only
//! the newest can be retried, unless the caller forces it, or the work is no workflow and has not succeeded yet.

use campanile_model::{
    Code, Due, EventKey, Json, OccurrenceId, PartRecords, Plan, Reply, RetryRun, RetrySteps, Rule, Run, RunDetails,
    RunId, RunState, StepLink, TaskState, WorkCause, WorkState,
};

use super::RunInput;
use crate::apply::context::{Apply, ApplyResult, reject};
use crate::chains::Chains;
use crate::dead_letters::is_discarded;
use crate::error::StoreResult;
use crate::lookups;
use crate::schema::{self, RunBlob};

/// See [`campanile_model::RunSource`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryKind {
    Plain,
    Replay,
    Forced,
}

impl Apply<'_> {
    /// Starts a new run to retry a finished one, which then stops being a dead letter.
    pub fn retry_run(&mut self, retry: &RetryRun) -> ApplyResult {
        let namespace = &retry.namespace;
        self.check_namespace(namespace)?;
        if let Some(reply) = self.stored_reply(namespace, retry.idempotency.as_ref())? {
            return Ok(reply);
        }
        self.check_payload(namespace, retry.payload.as_ref())?;
        let input = RunInput { payload: retry.payload.clone(), ..RunInput::default() };
        let reply = self.start_retry_run(namespace, retry.run, input, RetryKind::Plain)?;
        self.store_reply(namespace, retry.idempotency.as_ref(), &reply)?;
        Ok(reply)
    }

    /// Starts a new run to retry the finished run `id`. Without a new payload it reuses that run's payload, and
    /// resolves its keys from the current definition. A job that was cancelled while it was delayed keeps its due time.
    pub fn start_retry_run(&mut self, namespace: &str, id: RunId, mut input: RunInput, kind: RetryKind) -> ApplyResult {
        let (run, task) = self.retryable_run(namespace, id)?;
        if kind == RetryKind::Replay && !self.is_replayable(&run, namespace)? {
            return reject(
                Code::NoDeadLetter,
                format!("run {id} is not a dead letter; it may have been replayed or purged"),
            );
        }
        let newest = self.retry_to_follow(&run, kind)?;
        let details = RunDetails { parts: input.details.parts.take(), ..self.inherited_details(&run) };
        input.retry_of = Some(id);
        input.details = details;
        if kind != RetryKind::Forced {
            self.keep_made_parts(newest.as_ref().unwrap_or(&run), &task, &mut input)?;
        }
        if input.payload.is_none() && !run.own_payload {
            input.payload = lookups::retry_payload(&self.read(), &run, &task, self.level())?;
            if input.payload.is_some() {
                input.carried = Some(self.resolve_run_keys(&task, input.payload.as_ref())?);
            }
        }
        if self.level().has(Rule::WorkRecords) {
            self.plan_retry(&run, newest.as_ref(), &task, &mut input, kind)?;
        }
        let task = self.refresh_part(task)?;
        if input.payload.is_none() && run.own_payload {
            input.payload = schema::run_blob(&self.read(), id, RunBlob::Payload)?;
            input.carried = Some(self.resolve_run_keys(&task, input.payload.as_ref())?);
        }
        let last = newest.as_ref().unwrap_or(&run);
        if self.may_have_steps(last)? {
            self.continue_function(last, &task, &mut input, kind == RetryKind::Forced)?;
        }
        if kind != RetryKind::Forced {
            input.details.occurrence = self.retry_id(&run, input.payload.as_ref());
        }
        self.pass_on_to_retry(&run, &task, &mut input);
        if kind == RetryKind::Replay
            && let Some(holder) = self.check_replay(&task, &input)?
        {
            return Ok(Reply::Deduplicated(holder));
        }
        let is_early = run.details.submitted_at.is_some() && run.due_at > self.time;
        let has_steps = run.is_workflow() && task.flow.as_ref().is_some_and(|flow| flow.is_workflow) && !is_early;
        if has_steps
            && self.level().has(Rule::RetryChains)
            && let Some(reply) = self.retry_workflow(namespace, &run, &input, kind)?
        {
            return Ok(reply);
        }
        let reply = if is_early {
            self.submit_job(task, &input, Due::At(run.due_at))
        } else {
            self.check_retry_cancels_nothing(&task, &input)?;
            self.start_manual_run(task, &input)
        }?;
        let (Reply::Run(started) | Reply::Delayed(started, _)) = &reply else { return Ok(reply) };
        // If the dedup key was taken, the reply may name another run.
        if is_early || schema::required_live_run(&self.read(), started.run)?.retry_of == input.retry_of {
            for retried in newest.into_iter().chain([run]) {
                self.record_retry(retried, started.run, namespace)?;
            }
        }
        Ok(reply)
    }

    /// Returns the unsuccessful retry of a run that a new retry follows, if any. Rejects work that was retried already.
    fn retry_to_follow(&self, run: &Run, kind: RetryKind) -> ApplyResult<Option<Run>> {
        let has_records = self.level().has(Rule::WorkRecords);
        let newest = if kind == RetryKind::Plain || (kind == RetryKind::Forced && has_records) {
            self.unsuccessful_retry(run)?
        } else {
            None
        };
        newest.iter().try_for_each(Self::check_not_erased)?;
        if kind != RetryKind::Forced {
            self.check_not_retried(newest.as_ref().unwrap_or(run))?;
        }
        Ok(newest)
    }

    /// Gives a retry the cause and the inheritance of `run`, and its trace unless the retry has its own.
    fn pass_on_to_retry(&self, run: &Run, task: &TaskState, input: &mut RunInput) {
        let context = input.carried.get_or_insert_default();
        let passed_on = run.passed_on();
        context.trace = context.trace.take().or(passed_on.trace);
        context.cause = passed_on.cause;
        context.inherited = self.inheritance(run, task);
    }

    /// Makes the retry of a fan-out repeat only the parts that have failed. Rejects it if it has another payload or
    /// number of shards than the parts that would stay.
    fn keep_made_parts(&self, run: &Run, task: &TaskState, input: &mut RunInput) -> ApplyResult<()> {
        if !run.has_failed_parts() || !self.level().has(Rule::RetriesRepeatFailures) {
            return Ok(());
        }
        let read = self.read();
        let chains = Chains(&read);
        let has_made_parts = chains.parts(run.id)?.values().any(|part| part.is_made);
        let shards = |version| schema::required_spec(&read, task.id, version).map(|spec| spec.shards);
        if has_made_parts && shards(run.version)? != shards(task.version)? {
            let message = format!(
                "parts of run {} have succeeded with another number of shards; retry its failed parts by their ids, or \
                 use force to repeat all",
                run.id
            );
            return reject(Code::RetryRefused, message);
        }
        if input.details.parts.is_some() {
            return Ok(());
        }
        if has_made_parts
            && input.payload.is_some()
            && EventKey::of(input.payload.as_ref()) != EventKey::of(chains.payload(run)?.as_ref())
        {
            let message = format!(
                "parts of run {} have succeeded with another payload; retry from `failed` to keep them, or use force to \
                 repeat them",
                run.id
            );
            return reject(Code::RetryRefused, message);
        }
        input.details.parts = Some(Box::new(PartRecords { keeps_made: true, ..PartRecords::default() }));
        Ok(())
    }

    /// Asks the plan about the retry of a run, and gives the new run the work id that it keeps. `newest` is the last of
    /// the run's retries, if none has succeeded.
    fn plan_retry(
        &self,
        run: &Run,
        newest: Option<&Run>,
        task: &TaskState,
        input: &mut RunInput,
        kind: RetryKind,
    ) -> ApplyResult<()> {
        let read = self.read();
        let is_forced = kind == RetryKind::Forced;
        let chains = Chains(&read);
        let last = newest.unwrap_or(run);
        if !is_forced
            && input.call.is_none()
            && let Some(why) = chains.objection(last, input.payload.as_ref())?
        {
            return Self::refuse_alone(&why);
        }
        if !is_forced {
            self.check_repeat_of_success(last)?;
        }
        if last.details.work_state == Some(WorkState::Made) && !is_forced {
            return reject(
                Code::RetryRefused,
                format!("run {} was settled as made; use force to repeat the work", last.id),
            );
        }
        if self.may_have_steps(last)? {
            return Ok(());
        }
        // Force repeats what a retry has made, or is making, unless that is still in doubt.
        let (newest_id, end) = chains.newest(last.id)?;
        let last = if newest_id == last.id {
            Some(last)
        } else {
            end.as_ref().filter(|end| end.work_state() == WorkState::InDoubt)
        };
        if let Some(end) = end.as_ref().filter(|end| end.in_doubt() > 0 || end.owes_undo())
            && !chains.can_continue(Some(end), Some(task))?
        {
            let left = if end.in_doubt() > 0 { "has work in doubt" } else { "owes an undo" };
            let message = format!(
                "the task is of another kind now, and run {0} {left}; `campanile run get {0}` shows it, and a retry or \
                 `run settle` ends that",
                end.id
            );
            return reject(Code::RetryRefused, message);
        }
        let Some(last) = last.filter(|last| !last.is_workflow()) else { return Ok(()) };
        self.plan_pieces(run, last, task, input, is_forced)?;
        if last.shards().is_some() {
            input.retry_of = Some(last.id);
        }
        Ok(())
    }

    /// Asks the plan about `last`, which is `run` or a retry of it, or about each of its parts.
    fn plan_pieces(
        &self,
        run: &Run,
        last: &Run,
        task: &TaskState,
        input: &mut RunInput,
        is_forced: bool,
    ) -> ApplyResult<()> {
        let read = self.read();
        let chains = Chains(&read);
        let spec = schema::required_spec(&read, task.id, task.version)?;
        let payload = if input.payload.is_some() { input.payload.clone() } else { lookups::own_payload(&read, run)? };
        let pieces = match last.shards() {
            Some(_) => chains.parts(last.id)?.into_values().filter_map(|part| part.run).collect(),
            None => vec![last.clone()],
        };
        for piece in pieces {
            if piece.id != last.id && !piece.state.is_finished() {
                return reject(Code::RunLive, format!("run {}, a part of run {}, has not ended", piece.id, last.id));
            }
            match chains.plan_run(&piece, &spec, payload.as_ref(), is_forced)? {
                Plan::Stop(reason) => {
                    let mut message = format!("run {} cannot be retried: {}", piece.id, reason.describe(""));
                    if self.level().has(Rule::TypedFailures) {
                        message += &reason.advice(&piece.id.to_string());
                    }
                    return reject(Code::RetryRefused, message);
                }
                Plan::Resend if piece.id == last.id => input.details.resend(&piece.work_record()),
                _ => {}
            }
        }
        Ok(())
    }

    /// Rejects a retry that would repeat all work of a success, if its caller may only want to end a doubt.
    pub fn check_repeat_of_success(&self, run: &Run) -> ApplyResult<()> {
        if run.state != RunState::Succeeded || run.in_doubt() == 0 || !self.level().has(Rule::SuccessesStay) {
            return Ok(());
        }
        let message = format!(
            "run {} has succeeded, and this retry would repeat all its work; to end its doubt, {}; to repeat \
             everything, use force",
            run.id,
            run.how_to_settle()
        );
        reject(Code::RetryRefused, message)
    }

    /// Rejects the retry of a run that belongs to another.
    pub fn refuse_alone(why: &str) -> ApplyResult<()> {
        reject(Code::RetryRefused, format!("{why}; retry that run, or use force to repeat this one by itself"))
    }

    /// Retries a fan-out, and keeps the parts that are made.
    pub fn retry_failed_parts(&mut self, task: &TaskState, run: &Run, retry: &RetrySteps) -> ApplyResult {
        self.check_payload(&task.namespace, retry.payload.as_ref())?;
        let carried = retry.payload.as_ref().map(|payload| self.resolve_run_keys(task, Some(payload))).transpose()?;
        let mut input = RunInput { payload: retry.payload.clone(), carried, ..RunInput::default() };
        input.details.parts = Some(Box::new(PartRecords { keeps_made: true, ..PartRecords::default() }));
        self.start_retry_run(
            &task.namespace,
            run.id,
            input,
            if retry.force { RetryKind::Forced } else { RetryKind::Plain },
        )
    }

    /// Returns the id of a run's next retry. Repeating a run that has succeeded is new work, whose id is not derived.
    pub fn retry_id(&self, run: &Run, payload: Option<&Json>) -> Option<OccurrenceId> {
        let of = run.occurrence();
        let cause = WorkCause::Retry { of, earlier: run.details.retries, payload };
        self.derived_id(of.task, cause).filter(|_| run.state != RunState::Succeeded)
    }

    /// Returns the newest retry of a run that is no workflow, if it has ended without success. Another retry of the run
    /// then repeats nothing, and takes its place.
    fn unsuccessful_retry(&self, run: &Run) -> StoreResult<Option<Run>> {
        if !self.level().has(Rule::RetryChains) || run.is_workflow() || run.state == RunState::Succeeded {
            return Ok(None);
        }
        let is_open = |next: &Run| next.state != RunState::Succeeded && !next.is_workflow();
        let mut newest = run.clone();
        for _ in 0..Chains::MAX_RETRIES {
            let Some(id) = lookups::retried_as(&self.read(), &newest)? else {
                return Ok(Some(newest).filter(|newest| newest.id != run.id));
            };
            match schema::finished_run(&self.read(), id)? {
                Some(next) if is_open(&next) => newest = next,
                _ => break,
            }
        }
        Ok(None)
    }

    /// Makes a finished run name its retry. It is then no dead letter.
    pub fn record_retry(&mut self, mut run: Run, retry: RunId, namespace: &str) -> StoreResult<()> {
        if self.remove_dead_letter(&run, namespace)? {
            // Remember the new run for a caller that loses the reply and asks again.
            schema::put_run_blob(self.overlay, run.id, RunBlob::Replay, &Json::from_value(&retry.to_string().into()));
        }
        if !self.level().has(Rule::RetryChains) {
            return Ok(());
        }
        run.details.retried_as = Some(retry);
        run.details.retries += 1;
        schema::put_finished_run(self.overlay, &run);
        self.restored_run(&run)?.map_or(Ok(()), |restored| self.record_retry(restored, retry, namespace))
    }

    /// Returns the run that `retry` retried, if it has taken its place again because `retry` never began.
    fn restored_run(&self, retry: &Run) -> StoreResult<Option<Run>> {
        let Some(id) = retry.retry_of.filter(|_| retry.never_began()) else { return Ok(None) };
        let Some(run) = schema::finished_run(&self.read(), id)? else { return Ok(None) };
        Ok(lookups::retried_as(&self.read(), &run)?.is_none().then_some(run))
    }

    /// Rejects the retry of a run that is not the newest of its chain.
    pub fn check_not_retried(&self, run: &Run) -> ApplyResult<()> {
        if !self.level().has(Rule::RetryChains) {
            return Ok(());
        }
        self.check_not_awaiting_undo(run)?;
        // A retry that never began has handed the chain back to the run before it.
        let from = run.retry_of.filter(|_| run.never_began() && run.details.retried_as.is_none()).unwrap_or(run.id);
        let (newest, found) = self.newest_retry(from)?;
        if newest == from || newest == run.id {
            return Ok(());
        }
        let state = found.map_or_else(String::new, |newest| format!(" ({})", newest.state.as_str()));
        let message = format!(
            "run {} has already been retried, most recently as run {newest}{state}; retry that one, or use force to \
             repeat the work",
            run.id
        );
        reject(Code::AlreadyRetried, message)
    }

    /// Rejects the retry of a child workflow that has succeeded while its parent may still undo it. The retry would make
    /// its results final.
    fn check_not_awaiting_undo(&self, run: &Run) -> ApplyResult<()> {
        let is_child = run.state == RunState::Succeeded && run.is_workflow() && run.details.retried_as.is_none();
        let child = if is_child { schema::workflow_run(&self.read(), run.id)? } else { None };
        let root = child.filter(|child| child.has_undos).and_then(|child| child.ancestors.first().copied());
        match root.map(|root| self.newest_retry(root)).transpose()? {
            Some((root, Some(found))) if found.state != RunState::Succeeded => {
                let message = format!(
                    "run {} is part of run {root}, which may still have to undo it; retry that run, or use force to make \
                     the results final",
                    run.id
                );
                reject(Code::InvalidField, message)
            }
            _ => Ok(()),
        }
    }

    /// See [`Chains::newest`].
    pub fn newest_retry(&self, id: RunId) -> StoreResult<(RunId, Option<Run>)> {
        Chains(&self.read()).newest(id)
    }

    /// Returns what a retry takes over from the trigger of the run that it retries.
    pub fn inherited_details(&self, run: &Run) -> RunDetails {
        let RunDetails { priority, labels, starters, called_by, .. } = run.details.0.clone();
        let for_step = run.for_step().filter(|_| self.level().has(Rule::WorkRecords));
        RunDetails { priority, labels, starters, for_step, called_by, ..RunDetails::default() }
    }

    /// Returns a finished run and its task, or rejects a retry of the run.
    pub fn retryable_run(&self, namespace: &str, id: RunId) -> ApplyResult<(Run, TaskState)> {
        let run = lookups::run_or_delayed(&self.read(), id)?;
        let task = run.as_ref().map(|run| schema::required_task(&self.read(), run.task)).transpose()?;
        let (run, task) = match run.zip(task) {
            Some((run, task)) if task.namespace == namespace && !is_discarded(&self.read(), &run, &task)? => {
                (run, task)
            }
            _ => return reject(Code::RunNotFound, format!("there is no run {id}, or its task was deleted")),
        };
        // Checked after the namespace, so that other namespaces do not learn that the run exists.
        if let Some(StepLink { run: workflow, step, .. }) = run.owned_step() {
            let message = format!("run {id} is step {step:?} of run {workflow}; retry that run from the step instead");
            return reject(Code::InvalidField, message);
        }
        if !run.state.is_finished() {
            return reject(Code::RunLive, format!("run {id} has not finished"));
        }
        Self::check_not_erased(&run)?;
        Ok((run, task))
    }

    pub fn check_not_erased(run: &Run) -> ApplyResult<()> {
        if run.is_erased() {
            return reject(Code::RetryRefused, format!("the data of run {} has been erased", run.id));
        }
        Ok(())
    }
}
