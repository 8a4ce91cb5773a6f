//! Starts steps, items and undos: their runs, sleeps and waits.

use campanile_model::{
    ActionKind, Code, Counts, EventKey, FairnessBucket, Inherited, Json, Phase, QueueBinding, Reply, Run, RunContext,
    RunId, RunPolicy, RunPolicyState, StepKey, StepLink, StepPart, StepRow, StepStage, StepState, TaskName, TaskSpec,
    Token, limits, templates,
};
use campanile_seam::sometimes;

use super::driver::Driver;
use crate::apply::context::{ApplyError, ApplyResult, reject};
use crate::apply::notice::{RunResult, WorkflowStart};
use crate::apply::runs::{NewRun, RunInput};
use crate::error::StoreResult;
use crate::lookups;
use crate::schema::{self, RunBlob, StepValue};

impl Driver<'_, '_> {
    /// Gives a permit to a ready step.
    pub fn take_turn(&mut self, step: u32) -> StoreResult<()> {
        let key = StepKey::whole(step);
        let row = self.row(key)?;
        if row.stage == StepStage::Items { self.start_item(step, row) } else { self.activate(key, row) }
    }

    /// Starts a step or an undo, or has the leader evaluate its expressions first.
    pub fn activate(&mut self, key: StepKey, mut row: StepRow) -> StoreResult<()> {
        assert!(row.stage == StepStage::Waiting, "{key:?} of run {} starts twice: it is {:?}", self.run.id, row.stage);
        self.run.active.insert(key.step);
        self.run.permits += 1;
        let (definition, is_undo) = (self.definition(key.step)?, key.part == StepPart::Undo);
        let decides = !is_undo && (definition.condition.is_some() || definition.for_each.is_some());
        if !decides && definition.action(is_undo).with.is_none() {
            return self.start(key, row);
        }
        self.set_stage(key, &mut row, StepStage::Evaluating);
        self.run.evaluating.insert(key.step);
        Ok(())
    }

    /// Goes on with an active step, if it can.
    pub fn continue_step(&mut self, step: u32) -> StoreResult<()> {
        let key = self.run.active_key(step);
        let row = self.row(key)?;
        match row.stage {
            StepStage::Items => self.continue_items(step, row),
            StepStage::Evaluated if !self.is_paused => self.start(key, row),
            _ => Ok(()),
        }
    }

    /// Starts a step, an item or an undo whose expressions are evaluated. It fails if its run is refused.
    pub fn start(&mut self, key: StepKey, mut row: StepRow) -> StoreResult<()> {
        let definition = self.definition(key.step)?;
        let action = definition.action(key.part == StepPart::Undo);
        let mut payload = None;
        if action.with.is_some() {
            payload = schema::step_value(&self.apply.read(), self.run.id, key, StepValue::Input)?;
            schema::delete_step_value(self.apply.overlay, self.run.id, key, StepValue::Input);
        }
        let now = self.apply.time;
        row.started_at = Some(now);
        let (started, wait) = match &action.kind {
            ActionKind::Sleep(duration) => (Ok((StepStage::Sleeping, None)), Some(*duration)),
            ActionKind::Signal(_) => (Ok((StepStage::AwaitingSignal, None)), action.timeout),
            ActionKind::Event(_) => {
                (Ok((StepStage::AwaitingEvent(EventKey::of(payload.as_ref())), None)), action.timeout)
            }
            ActionKind::Target(spec) => {
                let started = self.start_owned_run(key, spec, payload);
                (started.map(|run| (StepStage::Started, Some(run))), None)
            }
            ActionKind::Task(name) => {
                let started = self.trigger_task(key, &row, name, payload);
                (started.map(|(stage, run)| (stage, Some(run))), action.timeout)
            }
        };
        let (stage, run) = match started {
            Ok(started) => started,
            Err(ApplyError::Rejected(rejection)) => return self.end(key, row, StepState::Failed, rejection.message),
            Err(ApplyError::Failed(error)) => return Err(error),
        };
        (row.run, row.owns_run) = (run, action.spec().is_some());
        self.set_timer(key, &mut row, wait.map(|wait| now.saturating_add(wait)));
        self.set_stage(key, &mut row, stage);
        match (stage, run) {
            (StepStage::AwaitingSignal, _) => self.accept_signal(key.step),
            (StepStage::AwaitingEvent(value), _) => {
                definition.event().map_or(Ok(()), |event| self.await_event(key.step, event, value))
            }
            (StepStage::Deduplicated, Some(holder)) => self.wait_for_holder(key, row, holder),
            _ => Ok(()),
        }
    }

    /// Returns the context of a run that a step starts. `task` is the task name that the run's target sees.
    fn run_context(&mut self, key: StepKey, task: String, keys: RunContext, is_owned: bool) -> StoreResult<RunContext> {
        let step = self.definition(key.step)?.name.clone();
        let context = &self.run.context;
        let link = StepLink { run: self.run.id, key, workflow: context.name.clone(), step, is_owned };
        let inherited = Inherited { task, scheduled_at: context.scheduled_at, step: Some(link) };
        Ok(RunContext {
            trace: context.trace.clone(),
            cause: context.cause.clone(),
            inherited: Some(Box::new(inherited)),
            ..keys
        })
    }

    /// Starts the run of a step that has a `target`. Without a payload, the run uses the workflow's.
    fn start_owned_run(&mut self, key: StepKey, spec: &TaskSpec, payload: Option<Json>) -> ApplyResult<RunId> {
        let name = TaskName { namespace: self.run.context.namespace.clone(), name: self.run.context.name.clone() };
        let namespace = &name.namespace;
        self.apply.check_namespace_open(namespace)?;
        self.apply.check_payload(namespace, payload.as_ref())?;
        // Undos and `finally` steps must be able to clean up after the quota has failed a step.
        if self.run.phase == Phase::Steps {
            self.apply.check_quota(namespace, Counts { live_runs: 1, ..Counts::default() })?;
        }
        let mut keys = RunContext::default();
        if templates::has_placeholders(spec) {
            let payload = self.or_workflow_payload(payload.clone())?;
            keys = templates::keys(spec, &name, payload.as_ref(), self.apply.level()).map_err(ApplyError::Rejected)?;
        }
        let context = self.run_context(key, name.name.clone(), keys, true)?;
        let mut policy = RunPolicy::of(spec).map_or_else(RunPolicy::default, |policy| *policy);
        policy.apply_context(&context);
        self.apply.check_run_keys(namespace, Some(&policy))?;
        let mut route = QueueBinding::of(namespace, spec);
        if let Some(route) = &mut route {
            self.apply.check_queue_fits(namespace, &route.queue, &route.labels)?;
            self.apply.ensure_queue(route);
            route.share = context.fair.as_deref().map_or(route.share, FairnessBucket::of);
        }
        let (task, version) = self.run.version();
        let run = self.apply.new_run(NewRun {
            id: None,
            task,
            version,
            scheduled_at: self.run.context.scheduled_at,
            due_at: self.apply.time,
            origin: self.run.context.origin,
            route,
            payload: payload.as_ref(),
            flow: Some(RunPolicyState { flow: policy, namespace: namespace.clone(), ..RunPolicyState::default() }),
        });
        let id = run.id;
        self.apply.update_counts(namespace, |counts| counts.live_runs += 1);
        self.apply.start_attempt(run, Token::at(id.place()))?;
        Ok(id)
    }

    fn or_workflow_payload(&self, payload: Option<Json>) -> StoreResult<Option<Json>> {
        match payload {
            Some(payload) => Ok(Some(payload)),
            None => lookups::workflow_payload(&self.apply.read(), self.run.id, self.run.version()),
        }
    }

    /// Triggers the task of a step. Returns the step's stage and the run that it waits for.
    fn trigger_task(
        &mut self,
        key: StepKey,
        row: &StepRow,
        name: &str,
        payload: Option<Json>,
    ) -> ApplyResult<(StepStage, RunId)> {
        let name = TaskName { namespace: self.run.context.namespace.clone(), name: name.to_owned() };
        self.apply.check_namespace_open(&name.namespace)?;
        let task = self.apply.existing_task(&name)?;
        let payload = self.or_workflow_payload(payload)?;
        self.apply.check_payload(&name.namespace, payload.as_ref())?;
        let keys = self.apply.resolve_run_keys(&task, payload.as_ref())?;
        let context = self.run_context(key, task.display_name(), keys, false)?;
        let earlier = self.earlier_run(key, row)?.filter(|earlier| earlier.task == task.id);
        let mut input =
            RunInput { carried: Some(context), retry_of: earlier.as_ref().map(|run| run.id), ..RunInput::default() };
        if task.flow.as_ref().is_some_and(|flow| flow.is_workflow) {
            if self.run.ancestors.len() >= limits::WORKFLOW_DEPTH {
                let message = format!("child workflows may be at most {} levels deep", limits::WORKFLOW_DEPTH);
                return reject(Code::LimitExceeded, message);
            }
            self.add_to_size(schema::graph_header(&self.apply.read(), (task.id, task.version))?.all_steps)?;
            // Results are kept only if they were computed from the same payload.
            let read = self.apply.read();
            let earlier_payload =
                earlier.as_ref().map(|run| schema::run_blob(&read, run.id, RunBlob::Payload)).transpose()?;
            let resumed = earlier.filter(|_| earlier_payload.as_ref() == Some(&payload));
            input.workflow = WorkflowStart {
                ancestors: self.run.ancestors.iter().copied().chain([self.run.id]).collect(),
                starters: self.run.context.starters.clone(),
                retry: resumed.map(|run| self.retry_source(run.id)).transpose()?.flatten(),
                events_from: None,
            };
            sometimes!(ChildWorkflowStarted);
        }
        input.payload = payload;
        match self.apply.start_manual_run(task, &input)? {
            Reply::Run(started) => Ok((StepStage::Started, started.run)),
            Reply::Deduplicated(holder) if holder.run != self.run.id && !self.run.ancestors.contains(&holder.run) => {
                Ok((StepStage::Deduplicated, holder.run))
            }
            _ => reject(Code::Deduplicated, "the task's dedup key is held by a workflow run that waits for this step"),
        }
    }

    /// Returns the finished run of this step in the workflow run that is retried.
    fn earlier_run(&self, key: StepKey, row: &StepRow) -> StoreResult<Option<Run>> {
        let Some((source, step)) = self.run.retry.as_ref().zip(row.resumes) else { return Ok(None) };
        let read = self.apply.read();
        let earlier = schema::step_row(&read, source.run, StepKey { step, ..key })?.run;
        Ok(earlier.map(|run| schema::finished_run(&read, run)).transpose()?.flatten())
    }

    /// Makes a deduplicated step end with the run that holds the key.
    pub fn wait_for_holder(&mut self, key: StepKey, row: StepRow, holder: RunId) -> StoreResult<()> {
        match lookups::run(&self.apply.read(), holder)? {
            None => self.end(key, row, StepState::Failed, format!("run {holder} holds its dedup key, and was removed")),
            Some(run) if run.state.is_finished() => {
                let result = RunResult::of(&self.apply.read(), &run)?;
                self.end_with(key, row, result)
            }
            Some(mut run) => {
                run.flow.iter_mut().for_each(|flow| flow.flow.is_followed = true);
                schema::put_live_run(self.apply.overlay, &run);
                schema::put_step_waiter(self.apply.overlay, holder, self.run.id, key);
                Ok(())
            }
        }
    }

    /// Counts more steps or items against the limit of the root run.
    pub fn add_to_size(&mut self, count: u32) -> ApplyResult<()> {
        let root = self.run.ancestors.first().map(|root| schema::workflow_run(&self.apply.read(), *root));
        let mut root = root.transpose()?.flatten();
        let size = root.as_mut().map_or(&mut self.run.size, |root| &mut root.size);
        if *size + count > limits::WORKFLOW_RUN_SIZE {
            let max = limits::WORKFLOW_RUN_SIZE;
            return reject(
                Code::LimitExceeded,
                format!("a run and its child workflows may have at most {max} steps and items"),
            );
        }
        *size += count;
        root.iter().for_each(|root| schema::put_workflow_run(self.apply.overlay, root));
        Ok(())
    }
}
