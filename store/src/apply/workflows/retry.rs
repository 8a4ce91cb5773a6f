//! Checks the request to retry a workflow run, and starts the next run of its chain.

use campanile_model::{
    Chain, Code, Phase, Rejection, Reply, RetryOptions, RetrySource, RetrySteps, Rule, Run, RunContext, RunId,
    RunPolicy, RunState, StepKey, StepSet, TaskName, WorkflowRun, templates,
};

use crate::apply::context::{Apply, ApplyError, ApplyResult, reject};
use crate::apply::notice::WorkflowStart;
use crate::apply::runs::{Call, RetryKind, RunInput};
use crate::chains::Chains;
use crate::lookups;
use crate::schema::{self, GraphId, RunBlob};

fn invalid<T>(field: &str, message: String) -> ApplyResult<T> {
    Err(ApplyError::Rejected(Rejection::new(Code::InvalidField, message).with_field(field)))
}

impl Apply<'_> {
    /// Starts a run that keeps the results of the finished run `id`. `call` is set if its durable function asks.
    pub fn retry_steps(&mut self, namespace: &str, id: RunId, retry: &RetrySteps, call: Option<Call>) -> ApplyResult {
        let (run, task) = self.retryable_run(namespace, id)?;
        let has_records = self.level().has(Rule::WorkRecords);
        if has_records
            && run.shards().is_some()
            && retry.from.is_empty()
            && retry.keep.is_empty()
            && !retry.only_undoes
            && !retry.resend
        {
            return self.retry_failed_parts(&task, &run, retry);
        }
        let earlier = self.workflow_to_retry(&run, retry, call.is_some())?;
        self.check_payload(namespace, retry.payload.as_ref())?;
        let version = if retry.latest { task.version } else { run.version };
        let spec = schema::required_spec(&self.read(), task.id, version)?;
        let Some(mut policy) = RunPolicy::of(&spec).filter(|policy| policy.is_workflow) else {
            return reject(Code::NotAWorkflow, format!("version {version} of the task is not a workflow"));
        };
        self.check_results_fit(&earlier, version, retry.force || retry.repeats_all)?;
        if earlier.has_unknown_undo && !(has_records || retry.force || retry.only_undoes) {
            let message = format!(
                "an undo of run {id} may have had its effect ({}); retry from `undo` to finish it, or use force to keep \
                 the result or to run its step again",
                earlier.undo_error
            );
            return invalid("from", message);
        }
        if retry.only_undoes {
            policy.dedup = None;
            policy.deadline = None;
            policy.start_by = None;
        }
        let (source, options) = self.source_of_retry(&run, &earlier, version, retry)?;
        let payload = match &retry.payload {
            Some(payload) => Some(payload.clone()),
            None if version == run.version => schema::run_blob(&self.read(), id, RunBlob::Payload)?,
            None => lookups::retry_payload(&self.read(), &run, &task, self.level())?,
        };
        let name = TaskName { namespace: namespace.to_owned(), name: task.display_name() };
        let keys = templates::keys(&spec, &name, payload.as_ref(), self.level()).map_err(ApplyError::Rejected)?;
        let RunContext { trace, cause, .. } = run.passed_on();
        let context = RunContext { trace, cause, inherited: self.inheritance(&run, &task), ..keys };
        // A forced retry shares its results with a run that has succeeded.
        let seals = run.state == RunState::Succeeded || lookups::retried_as(&self.read(), &run)?.is_some();
        let chain = Chain { seals, only_undoes: retry.only_undoes, ..Chain::default() };
        let mut details = self.inherited_details(&run);
        // Steps that a person names run again on purpose.
        if !retry.force && retry.from.is_empty() && !retry.only_undoes {
            details.occurrence = self.retry_id(&run, payload.as_ref());
        }
        let input = RunInput {
            payload,
            carried: Some(context),
            retry_of: Some(id),
            version: Some((version, policy)),
            workflow: WorkflowStart { retry: Some(source), chain, options, ..WorkflowStart::default() },
            details,
            call,
            ..RunInput::default()
        };
        if retry.is_replay
            && let Some(holder) = self.check_replay(&task, &input)?
        {
            return Ok(Reply::Deduplicated(holder));
        }
        self.check_retry_cancels_nothing(&task, &input)?;
        let reply = self.start_manual_run(task, &input)?;
        if let Reply::Run(started) = &reply {
            self.record_retry(run, started.run, namespace)?;
        }
        Ok(reply)
    }

    /// Returns the workflow of a finished run, if the request may retry it. `is_called` says that its function asks.
    fn workflow_to_retry(&self, run: &Run, retry: &RetrySteps, is_called: bool) -> ApplyResult<WorkflowRun> {
        let id = run.id;
        if !retry.force || retry.only_undoes {
            self.check_not_retried(run)?;
        }
        if self.is_function(run)? {
            return invalid("from", format!("run {id} is a durable function; `campanile run retry {id}` continues it"));
        }
        let earlier = self.existing_workflow(run)?;
        self.check_results_stand(run, &earlier)?;
        self.check_retry_state(run, &earlier, retry)?;
        if retry.repeats_all && !retry.force {
            self.check_repeat_of_success(run)?;
        }
        let needs_owner = self.level().has(Rule::WorkRecords) && !retry.force && !retry.only_undoes && !is_called;
        if needs_owner && let Some(why) = Chains(&self.read()).objection(run, retry.payload.as_ref())? {
            Self::refuse_alone(&why)?;
        }
        Ok(earlier)
    }

    /// Resolves which steps of `run` a retry with `version` repeats, and which it keeps.
    fn source_of_retry(
        &self,
        run: &Run,
        earlier: &WorkflowRun,
        version: u32,
        retry: &RetrySteps,
    ) -> ApplyResult<(RetrySource, RetryOptions)> {
        let id = run.id;
        let (from, mut options) = self.resolve_request((run.task, version), retry)?;
        options.is_fork = run.details.retried_as.is_some();
        // The only failed steps of a run that succeeded are optional ones.
        let repeats_optional = run.state == RunState::Succeeded && retry.from.is_empty() && !retry.repeats_all;
        if repeats_optional && version == run.version && !self.has_failures(earlier)? {
            let message = format!("no step of run {id} has failed; name the steps that should run again");
            return invalid("from", message);
        }
        Ok((RetrySource { run: id, version: run.version, from, repeats_optional }, options))
    }

    /// Returns whether a step or an item of a run has failed.
    fn has_failures(&self, run: &WorkflowRun) -> ApplyResult<bool> {
        for step in (0..run.graph.steps).take_while(|_| run.counts.failed == 0) {
            let row = schema::step_row(&self.read(), run.id, StepKey::whole(step))?;
            if row.items.is_some_and(|items| items.counts.failed > 0) {
                return Ok(true);
            }
        }
        Ok(run.counts.failed > 0)
    }

    /// Rejects even the forced retry of a run if its first retry may have undone results that the new run would keep.
    fn check_results_stand(&self, run: &Run, state: &WorkflowRun) -> ApplyResult<()> {
        let is_undoable =
            self.level().has(Rule::RetryChains) && run.state != RunState::Succeeded && state.may_have_undos();
        let Some(retry) = lookups::retried_as(&self.read(), run)?.filter(|_| is_undoable) else { return Ok(()) };
        if schema::finished_run(&self.read(), retry)?.is_some_and(|retry| retry.state == RunState::Succeeded) {
            return Ok(());
        }
        let id = run.id;
        let newest = self.newest_retry(retry)?.0;
        let message = format!(
            "the retries of run {id} may have undone its results; retry run {newest}, or use force without `from` to run \
             every step again"
        );
        reject(Code::AlreadyRetried, message)
    }

    /// Rejects the retry of a run in a state that the request does not fit.
    fn check_retry_state(&self, run: &Run, state: &WorkflowRun, retry: &RetrySteps) -> ApplyResult<()> {
        let id = run.id;
        let read = self.read();
        let chains = self.level().has(Rule::WorkRecords).then_some(Chains(&read));
        if retry.only_undoes && (run.state == RunState::Succeeded || !state.may_have_undos()) {
            let left = chains.filter(|_| run.state != RunState::Succeeded).map(|it| it.unsettled(state, usize::MAX));
            let left = left.transpose()?.unwrap_or_default();
            let message = match left.first() {
                _ if left.iter().any(|piece| piece.undo || retry.resend) => None,
                Some(piece) => Some(format!(
                    "run {id} owes no undo, but step {:?} is in doubt; add `resend` to send it again and undo it, or settle it",
                    piece.step
                )),
                None if state.failed_undos > 0 && (run.state == RunState::Succeeded || chains.is_none()) => {
                    Some(format!("run {id} has succeeded; retry the undos of its child workflow: {}", state.undo_error))
                }
                None => Some(format!(
                    "run {id} has nothing left to undo, and what a run that succeeded did is never undone"
                )),
            };
            message.map_or(Ok(()), |message| invalid("from", message))?;
        }
        if state.phase < Phase::Done {
            return reject(Code::RunLive, format!("the steps of run {id} are still being cancelled"));
        }
        if chains.is_some()
            && let Some(newest) = self.unsettled_end(run)?.filter(|newest| *newest != id)
        {
            let message = format!("run {id} was retried as run {newest}, whose work is not settled; retry that one");
            return reject(Code::AlreadyRetried, message);
        }
        Ok(())
    }

    /// Returns the newest run of a chain that has been retried or is to be repeated, if it knows what a new chain would
    /// forget: work in doubt, an owed undo or a rejection.
    fn unsettled_end(&self, run: &Run) -> ApplyResult<Option<RunId>> {
        let read = self.read();
        let chains = Chains(&read);
        let (id, _) = self.newest_retry(run.id)?;
        let Some(newest) = chains.workflow(id)? else { return Ok(None) };
        let has_doubts =
            if newest.phase < Phase::Done { !newest.recovery.doubtful.is_empty() } else { chains.doubts(&newest)? > 0 };
        let has_failed = newest.outcome.is_some_and(|outcome| outcome != RunState::Succeeded);
        let is_open = newest.has_undos || newest.recovery.was_rejected || !newest.rejection.is_empty();
        Ok((has_doubts || newest.recovery.undoes_first || (has_failed && is_open)).then_some(id))
    }

    /// Retries a workflow run without `from`. Returns `None` if a new chain is to run every step instead.
    pub fn retry_workflow(
        &mut self,
        namespace: &str,
        run: &Run,
        input: &RunInput,
        kind: RetryKind,
    ) -> ApplyResult<Option<Reply>> {
        let has_records = self.level().has(Rule::WorkRecords);
        let retry = RetrySteps { latest: true, payload: input.payload.clone(), ..RetrySteps::default() };
        if run.state == RunState::Succeeded || kind == RetryKind::Forced {
            let Some(newest) = self.unsettled_end(run)?.filter(|_| has_records) else { return Ok(None) };
            let retry = RetrySteps { repeats_all: true, force: kind == RetryKind::Forced, ..retry };
            return self.retry_steps(namespace, newest, &retry, input.call.clone()).map(Some);
        }
        // Only a filter that asks for cancelled runs selects one in that state.
        let only_undoes = has_records
            && kind == RetryKind::Replay
            && run.state != RunState::Cancelled
            && self.existing_workflow(run)?.only_undoes_on_replay();
        self.retry_steps(namespace, run.id, &RetrySteps { only_undoes, ..retry }, input.call.clone()).map(Some)
    }

    /// Returns the steps that a retry in this version repeats, and what else it asks for.
    fn resolve_request(&self, graph: GraphId, retry: &RetrySteps) -> ApplyResult<(StepSet, RetryOptions)> {
        if !self.level().has(Rule::WorkRecords) {
            let from = retry.from.iter().map(|name| self.existing_step(graph, name));
            return Ok((from.collect::<ApplyResult<_>>()?, RetryOptions::default()));
        }
        Chains(&self.read()).request(graph, retry)?.map_err(ApplyError::Rejected)
    }

    /// Rejects a retry in another version that has no step for a record. A step that was renamed would run twice, and one
    /// that was removed would never be undone. `drops_results` allows that, except for work in doubt.
    pub(super) fn check_results_fit(&self, run: &WorkflowRun, version: u32, drops_results: bool) -> ApplyResult<()> {
        if !self.level().has(Rule::WorkRecords) {
            return if drops_results { Ok(()) } else { self.legacy_check_results_fit(run, version) };
        }
        let dropped = Chains(&self.read()).dropped_steps(run, version)?;
        let Some((name, is_in_doubt)) = dropped.into_iter().find(|(_, is_in_doubt)| *is_in_doubt || !drops_results)
        else {
            return Ok(());
        };
        let (has, or) = if is_in_doubt {
            ("work in doubt", "settle it")
        } else {
            ("a result", "add `latest` and force to drop the result")
        };
        invalid(
            "version",
            format!(
                "step {name:?} of run {} has {has}, but version {version} lacks the step or its undo, or has another kind; retry \
             that run with `from` in its own version, or {or}",
                run.id
            ),
        )
    }
}
