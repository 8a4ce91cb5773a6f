//! Steps that trigger a task, which may be a child workflow. Such a step continues the chain of its task's runs, whoever
//! has retried them.

use campanile_model::{
    Chain, Code, Json, Millis, PartRecords, Phase, Reply, RetryOptions, RetrySource, Rule, Run, RunId, RunState,
    StepKey, StepRow, StepSet, StepStage, StepState, TaskName, TaskState, TaskStatus, WorkflowRun, limits,
};
use campanile_seam::sometimes;

use super::driver::Driver;
use super::events::{MAX_TAKEN, add_events};
use crate::apply::context::{ApplyError, ApplyResult, reject};
use crate::apply::notice::{RunResult, WorkflowStart};
use crate::apply::runs::RunInput;
use crate::chains::Chains;
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema::{self, RunBlob};

impl Driver<'_, '_> {
    /// Triggers the task of a step. Returns the step's stage and the run that it waits for.
    pub fn trigger_task(
        &mut self,
        key: StepKey,
        row: &mut StepRow,
        name: &str,
        payload: Option<Json>,
    ) -> ApplyResult<(StepStage, RunId)> {
        let name = TaskName { namespace: self.run.context.namespace.clone(), name: name.to_owned() };
        self.apply.check_namespace_open(&name.namespace)?;
        let task = self.apply.existing_task(&name)?;
        self.apply.check_may_trigger(self.run.context.task, self.run.context.version, &task)?;
        let payload = self.or_workflow_payload(payload)?;
        self.apply.check_payload(&name.namespace, payload.as_ref())?;
        let earlier = match row.record.latest {
            Some(latest) => self.run_to_continue(latest)?,
            None => self.earlier_run(key, row)?,
        };
        let earlier = self.unless_erased(row, earlier.filter(|earlier| earlier.task == task.id))?;
        if let Some(earlier) = earlier.as_ref().filter(|_| row.record.latest.is_some())
            && self.waits_for_earlier_run(row, earlier, payload.as_ref())?
        {
            // A person has retried the step's run, or else a step of another workflow run.
            row.record.is_shared |= Some(earlier.id) != row.record.latest && earlier.step().is_some();
            return Ok((StepStage::Deduplicated, earlier.id));
        }
        let mut input = self.task_input(key, row, &task, payload, earlier.as_ref())?;
        let mut policy = input.policy_for(&task).unwrap_or_default();
        if self.lend_permit(&mut policy)? {
            input.carried.iter_mut().for_each(|context| context.concurrency = None);
            input.version = Some((task.version, Box::new(policy.clone())));
        }
        let has_chains = self.has(Rule::RetryChains);
        let dedup = self.apply.dedup_of(&task, &input)?;
        if let Some(dedup) = dedup.as_ref().filter(|_| key.is_undo() && has_chains) {
            self.free_key_of_undo(dedup)?;
        }
        let size = self.child_size(&task)?;
        match self.apply.start_manual_run(task, &input) {
            Ok(Reply::Run(started)) => {
                if has_chains {
                    // A result that stands is undone by the step's own undo, or else by the child that continues it.
                    row.record.stands &= self.definition(key.step)?.undo.is_some();
                    row.record.is_sealed &= row.record.stands;
                    row.record.made_by.take_if(|_| !row.record.stands && !key.is_undo() && !row.history.is_resent);
                    row.record.is_shared = false;
                    row.record.dedup = dedup.map(|dedup| dedup.key);
                    earlier.map_or(Ok(()), |earlier| self.apply.record_retry(earlier, started.run, &name.namespace))?;
                }
                Ok((StepStage::Started, started.run))
            }
            Ok(Reply::Deduplicated(holder))
                if holder.run != self.run.id && !self.run.ancestors.contains(&holder.run) =>
            {
                row.record.is_shared = has_chains;
                Ok((StepStage::Deduplicated, holder.run))
            }
            Ok(_) => {
                reject(Code::Deduplicated, "the task's dedup key is held by a workflow run that waits for this step")
            }
            Err(error) => {
                // The step may try again.
                self.change_size(|total| total - if has_chains { size } else { 0 })?;
                Err(error)
            }
        }
    }

    /// Forgets the earlier run of a step if its data is erased. Rejects the step if it would then repeat work unasked.
    fn unless_erased(&self, row: &StepRow, earlier: Option<Run>) -> ApplyResult<Option<Run>> {
        let Some(erased) = earlier.as_ref().filter(|earlier| earlier.is_erased()) else { return Ok(earlier) };
        let has_pieces = erased.is_workflow() || erased.details.journal.is_some() || erased.shards().is_some();
        let is_asked_for = row.history.is_repeated || self.run.recovery.options.is_forced;
        if (has_pieces || erased.state == RunState::Succeeded) && !is_asked_for {
            let message = format!("the data of its run {} has been erased; use force to repeat the work", erased.id);
            return reject(Code::RetryRefused, message);
        }
        Ok(None)
    }

    /// Returns whether a step waits for an earlier run of its task, or takes its result, instead of starting another.
    fn waits_for_earlier_run(&self, row: &StepRow, earlier: &Run, payload: Option<&Json>) -> ApplyResult<bool> {
        // The plan has decided that a child workflow judges its steps again.
        let goes_on = self.run.has_records()
            && earlier.is_workflow()
            && (Some(earlier.id) == row.record.latest || row.history.is_repeated);
        let waits = !earlier.state.is_finished()
            || (earlier.state == RunState::Succeeded && !goes_on && !self.has_other_payload(earlier, payload)?);
        if waits
            && self.run.has_records()
            && earlier.step().is_none()
            && (row.history.is_repeated || self.has_other_payload(earlier, payload)?)
        {
            return reject(Code::Overloaded, format!("run {} of its child workflow has to end first", earlier.id));
        }
        Ok(waits)
    }

    /// Returns the newest run in the chain of a step's `latest` run. Without one, the step starts a new chain.
    fn run_to_continue(&self, latest: RunId) -> ApplyResult<Option<Run>> {
        match self.apply.newest_retry(latest)? {
            (newest, None) if newest != latest => {
                let message = format!(
                    "its run {latest} was retried as run {newest}, whose result retention has removed; to run the step \
                     again, name it in `from`"
                );
                reject(Code::RunNotFound, message)
            }
            (_, run) => Ok(run),
        }
    }

    /// Returns whether a run is a child workflow's that had another payload, so that its conditions do not hold now.
    pub fn has_other_payload(&self, run: &Run, payload: Option<&Json>) -> StoreResult<bool> {
        Ok(run.is_workflow()
            && !is_same(schema::run_blob(&self.apply.read(), run.id, RunBlob::Payload)?.as_ref(), payload))
    }

    /// Builds the input of a step's run, which retries `earlier`.
    fn task_input(
        &mut self,
        key: StepKey,
        row: &StepRow,
        task: &TaskState,
        payload: Option<Json>,
        earlier: Option<&Run>,
    ) -> ApplyResult<RunInput> {
        let keys = self.apply.resolve_run_keys(task, payload.as_ref())?;
        let mut input = RunInput {
            carried: Some(self.run_context(key, task.display_name(), keys, false)?),
            retry_of: earlier.map(|run| run.id),
            has_quota: self.has(Rule::StepLimits),
            ..RunInput::default()
        };
        input.details.starters.clone_from(&self.run.context.starters);
        input.details.labels = self.run_labels()?;
        input.details.occurrence = self.step_id(task.id, key, row.rounds, payload.as_ref())?;
        if task.flow.as_ref().is_some_and(|flow| flow.is_workflow) {
            if self.run.ancestors.len() >= limits::WORKFLOW_DEPTH {
                let message = format!("child workflows may be at most {} levels deep", limits::WORKFLOW_DEPTH);
                return reject(Code::LimitExceeded, message);
            }
            let retry = match earlier {
                Some(earlier) if row.record.latest.is_some() => {
                    self.source_to_continue(earlier.id, task.version, row.history.is_repeated)?
                }
                earlier => self.legacy_retry_source(earlier, payload.as_ref())?,
            };
            let has_own_undo = row.record.stands && self.definition(key.step)?.undo.is_some();
            let chain = Chain { seals: row.record.is_sealed || has_own_undo, ..Chain::default() };
            input.workflow = WorkflowStart { retry, chain, ..self.child_start(&row.events) };
            if self.run.has_records() && !key.is_undo() {
                self.pass_request(key.step, row, task, &mut input.workflow)?;
            }
            sometimes!(ChildWorkflowStarted);
        } else {
            input.details.resend(&row.work);
            if row.work.id.is_some() && earlier.is_some_and(|earlier| earlier.shards().is_some()) {
                input.details.parts = Some(Box::new(PartRecords { keeps_made: true, ..PartRecords::default() }));
            }
        }
        input.payload = payload;
        if let Some(earlier) = earlier
            && self.apply.may_have_steps(earlier)?
        {
            let is_forced = self.run.recovery.options.is_forced && row.history.is_repeated && row.rounds == 0;
            match self.apply.continue_function(earlier, task, &mut input, is_forced) {
                Err(ApplyError::Rejected(refusal)) if refusal.code == Code::RunLive => {
                    reject(Code::Overloaded, refusal.message)
                }
                result => result,
            }?;
        }
        Ok(input)
    }

    /// Passes on to the run of a child workflow what the caller of this run has asked for.
    fn pass_request(&self, step: u32, row: &StepRow, task: &TaskState, start: &mut WorkflowStart) -> ApplyResult<()> {
        start.newest_before = row.history.newest_before.max(self.run.recovery.newest_before);
        start.newest_in_parents = self.run.newest_for_child(row);
        let Some(source) = &mut start.retry else { return Ok(()) };
        let request = Chains(&self.apply.read()).child_request(
            &self.run,
            step,
            (task.id, task.version),
            row.history.is_repeated,
        )?;
        (source.from, start.options) = request.map_err(ApplyError::Rejected)?;
        // A person asks for one repeat, and not for one in each run of the step's `retry`.
        if row.rounds > 0 {
            source.from = StepSet::default();
            start.options.child_from.clear();
            start.options.resends = false;
            start.options.is_forced = false;
        }
        Ok(())
    }

    /// Counts the steps of a child workflow against the limit of the root run, and returns their number.
    fn child_size(&mut self, task: &TaskState) -> ApplyResult<u32> {
        if !task.flow.as_ref().is_some_and(|flow| flow.is_workflow) {
            return Ok(0);
        }
        let size = schema::graph_header(&self.apply.read(), (task.id, task.version))?.all_steps;
        self.add_to_size(size).map(|()| size)
    }

    /// Returns what a child workflow inherits from a step whose ancestors have taken these events.
    pub fn child_start(&self, events: &[u64]) -> WorkflowStart {
        let mut events_taken = self.run.events.taken_before.clone();
        add_events(&mut events_taken, events);
        add_events(&mut events_taken, &self.run.recovery.spent_events);
        let RetryOptions { resends, uses_latest, may_be_stale, .. } = self.run.recovery.options;
        WorkflowStart {
            ancestors: self.run.ancestors.iter().copied().chain([self.run.id]).collect(),
            starters: self.run.context.starters.clone(),
            // A full list may lack events that were taken, so the child must not look back.
            events_from: self.run.events.first.filter(|_| events_taken.len() < MAX_TAKEN),
            events_taken,
            options: RetryOptions { resends, uses_latest, may_be_stale, ..RetryOptions::default() },
            late: self.run.recovery.late,
            ..WorkflowStart::default()
        }
    }

    /// Returns the source from which a child's new run of this version takes its results, if that is a workflow run.
    pub fn source_to_continue(&self, run: RunId, version: u32, repeats: bool) -> ApplyResult<Option<RetrySource>> {
        match schema::workflow_run(&self.apply.read(), run)? {
            Some(earlier) if earlier.phase < Phase::Done => {
                reject(Code::Overloaded, format!("the steps of run {run} are still being cancelled"))
            }
            Some(earlier) if earlier.phase == Phase::Done => {
                self.apply.check_results_fit(&earlier, version, repeats)?;
                let version = earlier.context.version;
                Ok(Some(RetrySource { run, version, from: StepSet::default(), repeats_optional: false }))
            }
            _ => Ok(None),
        }
    }

    /// Records the finished run of a step's task. Returns its state if it is a child workflow.
    pub fn take_task_result(
        &mut self,
        key: StepKey,
        row: &mut StepRow,
        result: &mut RunResult,
    ) -> StoreResult<Option<WorkflowRun>> {
        self.release_child(row.record.latest.filter(|_| row.record.holds_latest))?;
        let child = if result.is_workflow { self.hold_child(result.run)? } else { None };
        row.record.latest = Some(result.run);
        row.record.holds_latest = child.is_some();
        let Some(child) = child else { return Ok(None) };
        add_events(&mut row.events, &child.events.taken);
        add_events(&mut self.run.events.taken, &child.events.taken);
        if key.is_undo()
            && child.only_undoes()
            && !child.forced
            && !child.has_undos
            && !(child.has_records() && child.failed_undos > 0)
        {
            result.state = StepState::Succeeded;
            result.detail = String::new();
        }
        Ok(Some(child))
    }

    /// Keeps the finished run of a child workflow from retention, and returns its state, if it still has one.
    pub fn hold_child(&mut self, run: RunId) -> StoreResult<Option<WorkflowRun>> {
        let mut child = schema::workflow_run(&self.apply.read(), run)?.filter(|child| child.phase <= Phase::Done);
        if let Some(child) = &mut child {
            child.holders += 1;
            schema::put_workflow_run(self.apply.overlay, child);
        }
        Ok(child)
    }

    pub fn release_child(&mut self, run: Option<RunId>) -> StoreResult<()> {
        if let Some(mut child) = run.map(|run| schema::workflow_run(&self.apply.read(), run)).transpose()?.flatten() {
            child.holders -= 1;
            schema::put_workflow_run(self.apply.overlay, &child);
            let task = schema::required_task(&self.apply.read(), child.context.task)?;
            match task.status {
                _ if child.holders > 0 => {}
                TaskStatus::Deleted => self.apply.arm_expiry(task.id, Millis(0)),
                _ => self.apply.emit(Effect::TrimDue { task: task.id }),
            }
        }
        Ok(())
    }

    /// Counts more steps or items against the limit of the root run.
    pub fn add_to_size(&mut self, count: u32) -> ApplyResult<()> {
        let max = limits::WORKFLOW_RUN_SIZE;
        if self.change_size(|size| if size + count > max { size } else { size + count })? + count > max {
            let message = format!("a run and its child workflows may have at most {max} steps and items");
            return reject(Code::LimitExceeded, message);
        }
        Ok(())
    }

    /// Changes the size of the root run, and returns what it was.
    fn change_size(&mut self, change: impl FnOnce(u32) -> u32) -> StoreResult<u32> {
        let root = self.run.ancestors.first().map(|root| schema::workflow_run(&self.apply.read(), *root));
        let mut root = root.transpose()?.flatten();
        let size = root.as_mut().map_or(&mut self.run.size, |root| &mut root.size);
        let before = std::mem::replace(size, change(*size));
        root.iter().for_each(|root| schema::put_workflow_run(self.apply.overlay, root));
        Ok(before)
    }
}

/// Returns whether two payloads are the same, however they are written.
pub(super) fn is_same(one: Option<&Json>, other: Option<&Json>) -> bool {
    one.zip(other).map_or(one.is_none() && other.is_none(), |(one, other)| one.is_equivalent(other))
}
