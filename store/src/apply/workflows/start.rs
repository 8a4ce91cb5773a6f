//! Starts steps, items and undos: their runs, sleeps and waits.

use campanile_model::{
    Action, ActionKind, Code, Concurrency, Counts, EventKey, FairnessBucket, Inherited, Json, Labels, Millis,
    OccurrenceId, Phase, Plan, QueueBinding, Rejection, Rule, RunContext, RunId, RunPolicy, RunPolicyState, StepKey,
    StepLink, StepPart, StepRecord, StepRow, StepStage, StepState, TaskId, TaskName, TaskSpec, Timestamp, Token,
    WorkCause, limits, templates, text,
};

use super::driver::{Driver, LIMIT_POLL};
use crate::apply::context::{ApplyError, ApplyResult, reject};
use crate::apply::runs::NewRun;
use crate::error::StoreResult;
use crate::lookups::{self, LENT_PERMIT};
use crate::schema::{self, StepValue};

/// Returns whether a limit has refused a run that it will accept once others have ended or keys have expired.
fn is_temporary(rejection: &Rejection) -> bool {
    rejection.code == Code::Overloaded || (rejection.code == Code::QuotaExceeded && rejection.field.is_none())
}

/// Returns whether work in doubt is sent again while its run undoes, so that nothing is evaluated for it.
fn sends_stored_input(key: StepKey, row: &StepRow) -> bool {
    row.work.is_in_doubt() && (key.is_undo() || row.history.is_resent)
}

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
        let definition = self.definition(key.step)?;
        let is_undo = key.is_undo();
        if self.end_if_replaced(key, &row)? {
            return Ok(());
        }
        let decides =
            !is_undo && (definition.condition.is_some() || definition.for_each.is_some() || row.history.is_unneeded);
        if sends_stored_input(key, &row) || (!decides && definition.action(is_undo).with.is_none()) {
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

    /// Returns whether the quota lets a step start a run. A workflow run may always have one, or runs that fill the quota
    /// would wait for each other. Undos and `finally` steps never wait.
    pub fn has_room_for_run(&self) -> bool {
        let one = Counts { live_runs: 1, ..Counts::default() };
        self.run.live_runs == 0
            || self.run.phase != Phase::Steps
            || self.apply.exceeded_quota(&self.run.context.namespace, one, 0).is_none()
    }

    /// Starts a step, an item or an undo whose expressions are evaluated, unless an earlier run has its result.
    pub fn start(&mut self, key: StepKey, mut row: StepRow) -> StoreResult<()> {
        let definition = self.definition(key.step)?;
        let action = definition.action(key.is_undo());
        let payload = self.payload_of(key, &row, action)?;
        let starts_run = definition.does_work();
        if self.is_out_of_time() {
            return self.end(key, row, StepState::Failed, self.out_of_time());
        }
        let (planned, started) = self.plan_start(key, &mut row, &definition, payload.as_ref())?;
        match planned {
            Plan::Keep | Plan::KeepStale => return self.end_with_earlier_result(key, row),
            Plan::UndoFirst | Plan::Stop(_) => return self.end_as_stopped(key, row, planned),
            Plan::Run | Plan::Resend => {}
        }
        if starts_run && key.part == StepPart::Whole && row.stage != StepStage::Delayed && !self.has_room_for_run() {
            self.set_stage(key, &mut row, StepStage::Evaluated);
            self.run.held_back.insert(key.step);
            return Ok(());
        }
        let other_key = definition.event().and_then(|_| EventKey::of_other_form(payload.as_ref()));
        let (stage, run, wait) = match self.begin(key, &mut row, action, payload) {
            Ok(begun) => begun,
            Err(ApplyError::Rejected(rejection)) if is_temporary(&rejection) && self.has(Rule::StepLimits) => {
                return self.delay(key, row, LIMIT_POLL, rejection.message);
            }
            Err(ApplyError::Rejected(rejection)) => {
                self.release_payload(key, &row, action);
                return self.end(key, row, StepState::Failed, rejection.message);
            }
            Err(ApplyError::Failed(error)) => return Err(error),
        };
        if !self.runs_after_resend(key, &row, &definition)? {
            self.release_payload(key, &row, action);
        }
        if row.stage == StepStage::Delayed {
            row.detail = String::new();
            row.output_bytes = 0;
            self.remove_owned_run(row.run.filter(|_| row.owns_run))?;
        }
        row.run = run;
        row.owns_run = action.spec().is_some();
        row.work = started;
        row.history.is_repeated = false;
        if self.run.has_records() && !(key.is_undo() || row.history.is_resent || row.record.stands) {
            row.record.made_by = None;
        }
        self.enter_with(key, row, stage, wait, other_key)
    }

    /// Returns the payload of a step, an item or an undo, unless it is this run's.
    fn payload_of(&self, key: StepKey, row: &StepRow, action: &Action) -> StoreResult<Option<Json>> {
        let read = self.apply.read();
        let id = self.run.id;
        let is_stored = sends_stored_input(key, row);
        if is_stored && let Some(sent) = schema::step_value(&read, id, key, StepValue::Sent)? {
            return Ok(Some(sent));
        }
        match row.record.made_by.filter(|_| key.is_undo() || is_stored) {
            _ if action.with.is_some() && !is_stored => schema::step_value(&read, id, key, StepValue::Input),
            Some(earlier) => schema::earlier_payload(&read, id, earlier),
            None => Ok(None),
        }
    }

    /// Moves a step to the stage in which it waits, for at most `wait`.
    pub fn enter(&mut self, key: StepKey, row: StepRow, stage: StepStage, wait: Option<Millis>) -> StoreResult<()> {
        self.enter_with(key, row, stage, wait, None)
    }

    /// Like [`Self::enter`]. `other` is the other form of an event step's key.
    fn enter_with(
        &mut self,
        key: StepKey,
        mut row: StepRow,
        stage: StepStage,
        wait: Option<Millis>,
        other: Option<EventKey>,
    ) -> StoreResult<()> {
        let until = wait.map(|wait| self.apply.time.saturating_add(wait));
        self.set_timer(key, &mut row, until.into_iter().chain(self.run.cleanup_by).min());
        self.set_stage(key, &mut row, stage);
        self.run.live_runs += u32::from(stage == StepStage::Started && self.has(Rule::StepLimits));
        match (stage, row.run) {
            (StepStage::AwaitingSignal, _) if row.signalled_by.is_none() => self.announce_approval(key.step, &row),
            (StepStage::AwaitingSignal, _) => self.accept_signal(key.step),
            (StepStage::AwaitingEvent(value), _) => self.await_event(key.step, &row, value, other),
            (StepStage::Deduplicated, Some(holder)) => self.wait_for_holder(key, row, holder),
            _ => Ok(()),
        }
    }

    /// Makes a step start again later.
    pub fn delay(&mut self, key: StepKey, mut row: StepRow, delay: Millis, why: String) -> StoreResult<()> {
        row.detail = text::shorten(why, limits::ERROR_BYTES);
        self.enter(key, row, StepStage::Delayed, Some(delay))
    }

    /// Starts the run of an action, if it has one. Returns the stage, the run, and the longest wait in that stage.
    fn begin(
        &mut self,
        key: StepKey,
        row: &mut StepRow,
        action: &Action,
        payload: Option<Json>,
    ) -> ApplyResult<(StepStage, Option<RunId>, Option<Millis>)> {
        row.started_at.get_or_insert(self.apply.time);
        Ok(match &action.kind {
            ActionKind::Sleep(duration) => (StepStage::Sleeping, None, Some(*duration)),
            ActionKind::SleepUntil => (StepStage::Sleeping, None, Some(self.time_until(payload.as_ref())?)),
            ActionKind::Signal(_) => (StepStage::AwaitingSignal, None, action.timeout),
            ActionKind::Event(_) => {
                let value = EventKey::of(payload.as_ref());
                if self.has(Rule::EventStepPositions) {
                    row.record = StepRecord { event_key: Some(value), ..Default::default() };
                }
                (StepStage::AwaitingEvent(value), None, action.timeout)
            }
            ActionKind::Target(spec) => {
                row.record.is_sealed = false;
                (StepStage::Started, Some(self.start_owned_run(key, row, spec, payload)?), None)
            }
            ActionKind::Task(name) => {
                let (stage, run) = self.trigger_task(key, row, name, payload)?;
                (stage, Some(run), action.timeout)
            }
        })
    }

    fn time_until(&self, time: Option<&Json>) -> ApplyResult<Millis> {
        let text = time.map_or("null", Json::as_str);
        let problem = match text.trim_matches('"').parse::<Timestamp>().map(|at| at.since(self.apply.time)) {
            Ok(wait) if wait <= limits::STEP_WAIT_MAX => return Ok(wait),
            Ok(_) => format!("is more than {} ahead", limits::STEP_WAIT_MAX),
            Err(_) => "is not a time such as \"2026-12-01T09:00:00Z\"".to_owned(),
        };
        reject(Code::InvalidField, format!("sleep_until: {} {problem}", text::shorten(text.to_owned(), 100)))
    }

    /// Deletes the payload of a step that has started, unless it is still needed.
    fn release_payload(&mut self, key: StepKey, row: &StepRow, action: &Action) {
        if action.with.is_some() && !row.history.is_resent && !(action.keeps_payload() && self.has(Rule::Approvals)) {
            schema::delete_step_value(self.apply.overlay, self.run.id, key, StepValue::Input);
        }
    }

    /// Returns the context of a run that a step starts. `task` is the task name that the run's target sees.
    pub fn run_context(
        &mut self,
        key: StepKey,
        task: String,
        keys: RunContext,
        is_owned: bool,
    ) -> StoreResult<RunContext> {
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

    /// Returns the id of the work that `task` does for one round of a step, an item or an undo.
    pub fn step_id(
        &mut self,
        task: TaskId,
        key: StepKey,
        round: u32,
        payload: Option<&Json>,
    ) -> StoreResult<Option<OccurrenceId>> {
        let Some(of) = self.run.context.occurrence else { return Ok(None) };
        let name = &self.definition(key.step)?.name;
        // The same undo may run before the steps and after them.
        let key = if self.run.recovery.undoes_first { key.first_undo() } else { key };
        let takes_input = self.run.graph.has_signals || !self.run.graph.event_steps.is_empty();
        let payload = payload.filter(|_| takes_input || matches!(key.part, StepPart::Item(_) | StepPart::ItemUndo(_)));
        Ok(Some(WorkCause::Step { of, name, part: key.part, round, payload }.id(task)))
    }

    /// Starts the run of a step that has a `target`. Without a payload, the run uses the workflow's.
    fn start_owned_run(
        &mut self,
        key: StepKey,
        row: &StepRow,
        spec: &TaskSpec,
        payload: Option<Json>,
    ) -> ApplyResult<RunId> {
        let name = TaskName { namespace: self.run.context.namespace.clone(), name: self.run.context.name.clone() };
        let namespace = &name.namespace;
        self.apply.check_namespace_open(namespace)?;
        self.apply.check_payload(namespace, payload.as_ref())?;
        if self.run.phase == Phase::Steps && !self.has(Rule::StepLimits) {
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
        self.lend_permit(&mut policy)?;
        self.apply.check_run_keys(namespace, Some(&policy))?;
        let mut route = QueueBinding::of(namespace, spec);
        if let Some(route) = &mut route {
            self.apply.check_queue_fits(namespace, &route.queue, &route.labels)?;
            self.apply.ensure_queue(route);
            route.share = context.fair.as_deref().map_or(route.share, FairnessBucket::of);
        }
        let (task, version) = self.run.version();
        let mut run = self.apply.new_run(NewRun {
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
        run.details.occurrence = self.step_id(task, key, row.rounds, payload.as_ref())?;
        run.details.resend(&row.work);
        run.details.labels = self.run_labels()?;
        schema::put_run_labels(self.apply.overlay, namespace, run.id, &run.details.labels);
        let id = run.id;
        self.apply.join_set(&run, namespace)?;
        self.apply.update_counts(namespace, |counts| counts.live_runs += 1);
        self.apply.start_attempt(run, Token::at(id.place()))?;
        Ok(id)
    }

    /// Returns the labels of the runs of steps.
    pub fn run_labels(&self) -> StoreResult<Labels> {
        let run = schema::live_run(&self.apply.read(), self.run.id)?;
        Ok(run.map(|run| self.apply.labels_passed_on(&run)).unwrap_or_default())
    }

    pub fn or_workflow_payload(&self, payload: Option<Json>) -> StoreResult<Option<Json>> {
        match payload {
            Some(payload) => Ok(Some(payload)),
            None => lookups::workflow_payload(&self.apply.read(), self.run.id, self.run.version()),
        }
    }

    /// Lets a step share the permit of the nearest workflow run above it that has the same concurrency key. Waiting for
    /// another permit could last for ever.
    pub fn lend_permit(&self, policy: &mut RunPolicy) -> StoreResult<bool> {
        let Some(limit) = policy.concurrency.as_mut().filter(|_| self.has(Rule::StepLimits)) else { return Ok(false) };
        for id in std::iter::once(&self.run.id).chain(self.run.ancestors.iter().rev()) {
            let held = schema::live_run(&self.apply.read(), *id)?.and_then(|run| run.flow.0?.flow.concurrency);
            if held.is_some_and(|held| held.key.split(LENT_PERMIT).next() == Some(&limit.key)) {
                *limit = Concurrency { key: format!("{}{LENT_PERMIT}{id}", limit.key), limit: 1 };
                return Ok(true);
            }
        }
        let root = schema::live_run(&self.apply.read(), *self.run.ancestors.first().unwrap_or(&self.run.id))?;
        root.and_then(|root| root.details.0.called_by)
            .map_or(Ok(false), |link| self.apply.borrow_permit(link.run, policy))
    }
}
