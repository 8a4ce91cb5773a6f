//! [`Driver`], which advances one workflow run, and its access to the rows of steps. The other files of this folder add
//! its methods.

use std::rc::Rc;

use campanile_model::{
    CompiledStep, Gap, Json, LogPosition, Millis, Phase, Rule, RunId, StepKey, StepPart, StepRow, StepStage, Timestamp,
    WorkflowRun,
};
use campanile_seam::sometimes;

use crate::apply::context::Apply;
use crate::apply::notice::Notice;
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema::{self, StepValue};

/// Writing this many bytes counts as one more unit of work.
const BYTES_PER_WORK: usize = 4 << 10;
/// No work begins once an entry has allocated this many ids. One unit allocates only a few.
const MAX_POSITIONS: u32 = LogPosition::POSITIONS_PER_ENTRY - 64;

/// How often a run that waits for a limit looks again.
pub(super) const LIMIT_POLL: Millis = Millis::from_secs(1);

/// The retried run, and the number and the definition that a step has there.
type EarlierStep = (Rc<WorkflowRun>, u32, Rc<CompiledStep>);

/// Holds a workflow run's row while it changes.
pub(super) struct Driver<'d, 'a> {
    pub apply: &'d mut Apply<'a>,
    pub run: WorkflowRun,
    /// Whether the run or a run above it is paused.
    pub is_paused: bool,
    /// The definition that was read last. Consecutive units of work mostly concern one step.
    definition: Option<(u32, Rc<CompiledStep>)>,
    /// The list of a `for_each` that was read last, after its run and its step.
    list: Option<((RunId, u32), Vec<Json>)>,
    /// The run that this one retries, once it has been read.
    source: Option<Rc<WorkflowRun>>,
}

impl<'d, 'a> Driver<'d, 'a> {
    pub fn new(apply: &'d mut Apply<'a>, run: WorkflowRun) -> Self {
        Self { apply, run, is_paused: false, definition: None, list: None, source: None }
    }

    pub fn has(&self, rule: Rule) -> bool {
        self.apply.level().has(rule)
    }

    /// Handles all notices, does up to about `max_work` units of work, and writes the run. Returns the work done.
    pub fn advance(mut self, notices: Vec<Notice>, max_work: u32) -> StoreResult<u32> {
        if let Phase::Removing { task_expires } = self.run.phase {
            return self.remove_rows(task_expires, max_work);
        }
        if self.run.events.kept_until.is_some_and(|until| {
            until <= self.apply.time || self.apply.has_many_pending_events(&self.run.context.namespace)
        }) {
            self.apply.stop_keeping_events(&mut self.run)?;
        }
        let needed_evaluation = self.run.needs_evaluation();
        notices.into_iter().try_for_each(|notice| self.handle(notice))?;
        self.is_paused = self.run.paused || self.has_paused_ancestor()?;
        let mut work = 0;
        let mut has_more = self.run.phase < Phase::Done;
        while has_more && work < max_work && self.apply.next_position < MAX_POSITIONS {
            let bytes = self.apply.overlay.bytes();
            has_more = self.work_once()? && self.run.phase < Phase::Done;
            work += 1 + ((self.apply.overlay.bytes() - bytes) / BYTES_PER_WORK) as u32;
        }
        sometimes!(WorkflowContinued, has_more);
        if needed_evaluation != self.run.needs_evaluation() {
            schema::set_needs_evaluation(self.apply.overlay, self.run.id, !needed_evaluation);
        }
        if self.run.needs_evaluation() {
            self.apply.emit(Effect::EvaluationNeeded { run: self.run.id });
        }
        self.save(has_more);
        Ok(work)
    }

    fn handle(&mut self, notice: Notice) -> StoreResult<()> {
        match notice {
            _ if self.run.phase >= Phase::Done => {}
            Notice::Wake | Notice::RetriedAlone | Notice::JournalDue | Notice::CallEnded { .. } => {}
            // A timer that was armed under the earlier token is stale.
            Notice::Started(token) => {
                self.run.token = Some(token);
                self.run.wake_at = None;
            }
            Notice::Cancel { stop_by } => {
                self.run.recovery.is_cancelled = self.run.has_records();
                self.cancel(stop_by, WorkflowRun::CANCELLED);
            }
            Notice::Resumed => self.run.sweep = Some((0, 0)),
            Notice::Restored { gap, fired_at } => self.extend_waits(gap, fired_at)?,
            Notice::Ended => self.force(),
            Notice::RunEnded(key, result) => self.on_run_ended(key, result)?,
            Notice::Signalled(step) => self.accept_signal(step)?,
            Notice::Event { step, number, data } => self.on_event(step, number, &data)?,
            Notice::Evaluated(evaluation) => self.on_evaluated(evaluation)?,
        }
        Ok(())
    }

    /// Does the most urgent unit of work. Returns false if there is none.
    ///
    /// Every ended step is counted into its successors before any step starts, so that priorities see all ready steps.
    fn work_once(&mut self) -> StoreResult<bool> {
        let now = self.apply.time;
        let has_permit = self.run.graph.parallel.is_none_or(|max| self.run.permits < max);
        let may_start = self.run.token.is_some()
            && self.run.phase != Phase::Keeping
            && !self.run.recovery.undoes_first
            && !self.is_paused;
        let has_room = self.has_room_for_run();
        let marks_repeats = self.has(Rule::RepeatsMarkedFirst);
        let is_due = |at: &Timestamp| *at <= now && !self.apply.is_in_gap();
        if self.deadline().as_ref().is_some_and(is_due) {
            self.pass_deadline();
        } else if let Some((step, item)) = self.run.sweep {
            self.sweep(step, item)?;
        } else if let Some(at) = self.run.next_timer.filter(is_due) {
            self.expire_timer(at)?;
        } else if marks_repeats && let Some(carrying) = self.run.carrying.take_if(|it| !it.repeated.is_empty()) {
            self.carry(carrying)?;
        } else if let Some((step, first)) = self.run.counting.take().or_else(|| Some((self.run.ended.pop_first()?, 0)))
        {
            self.count_into_successors(step, first)?;
        } else if let Some(step) = self.run.changed.pop_first() {
            if self.run.phase == Phase::Keeping { self.keep_step(step) } else { self.continue_step(step) }?;
        } else if has_room && let Some(step) = self.run.held_back.pop_first() {
            self.continue_step(step)?;
        } else if may_start
            && has_permit
            && has_room
            && let Some(step) = self.run.ready.pop_first()
        {
            self.take_turn(step)?;
        } else {
            return self.next_phase();
        }
        Ok(true)
    }

    fn has_paused_ancestor(&self) -> StoreResult<bool> {
        for ancestor in &self.run.ancestors {
            if schema::workflow_run(&self.apply.read(), *ancestor)?.is_some_and(|ancestor| ancestor.paused) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the deadline while it applies: from the run's start until its undos or `finally` steps begin.
    fn deadline(&self) -> Option<Timestamp> {
        self.run.deadline.filter(|_| self.run.token.is_some() && self.run.phase <= Phase::Output)
    }

    /// Moves the deadline and the timeouts of steps past the gap of a restore. Sleeps end on time.
    fn extend_waits(&mut self, gap: Gap, fired_at: Timestamp) -> StoreResult<()> {
        let cleanup_by = self.run.cleanup_by;
        for limit in [&mut self.run.deadline, &mut self.run.cleanup_by].into_iter().flatten() {
            *limit = limit.saturating_add(gap.after(fired_at));
        }
        for (at, key) in schema::step_timers(&self.apply.read(), self.run.id)? {
            let mut row = self.row(key)?;
            let until = match row.stage {
                _ if Some(at) == cleanup_by => self.run.cleanup_by,
                StepStage::Sleeping | StepStage::Delayed => continue,
                _ => Some(at.saturating_add(gap.after(row.started_at.unwrap_or(fired_at)))),
            };
            self.set_timer(key, &mut row, until);
            self.put_row(key, &row);
        }
        Ok(())
    }

    /// Writes the run, and arms its timer for the next time at which it has work.
    pub fn save(&mut self, has_more: bool) {
        let now = self.apply.time;
        // A timer that is already armed stays, so that other work does not leave one more behind each time.
        let latest = now.saturating_add(LIMIT_POLL);
        let poll = self.run.wake_at.filter(|at| now < *at && *at <= latest).unwrap_or(latest);
        let next = if self.run.phase >= Phase::Done {
            self.run.events.kept_until
        } else {
            let wants_room = !self.run.held_back.is_empty() || (!self.run.ready.is_empty() && !self.has_room_for_run());
            self.run.next_timer.into_iter().chain(self.deadline()).chain(wants_room.then_some(poll)).min()
        };
        let wake_at = if has_more { Some(now) } else { next.map(|at| at.max(now)) };
        if let Some(wake_at) = wake_at.filter(|at| *at == now || Some(*at) != self.run.wake_at) {
            let run = self.run.id;
            let token = self.run.token.unwrap_or_default();
            schema::put_retry_timer(self.apply.overlay, wake_at, run, token);
            self.apply.emit(Effect::RunTimerArmed { run, token, wake_at });
        }
        self.run.wake_at = wake_at;
        schema::put_workflow_run(self.apply.overlay, &self.run);
    }

    pub fn definition(&mut self, step: u32) -> StoreResult<Rc<CompiledStep>> {
        if let Some((_, definition)) = self.definition.as_ref().filter(|(cached, _)| *cached == step) {
            return Ok(definition.clone());
        }
        let definition = Rc::new(schema::compiled_step(&self.apply.read(), self.run.version(), step)?);
        self.definition = Some((step, definition.clone()));
        Ok(definition)
    }

    /// Finds a step in the retried run, if its results there fit it.
    pub fn earlier_step(&mut self, step: u32) -> StoreResult<Option<EarlierStep>> {
        if let Some(retry) = self.run.retry.as_ref().filter(|_| self.source.is_none()) {
            self.source = schema::workflow_run(&self.apply.read(), retry.run)?.map(Rc::new);
        }
        let (Some(source), definition) = (self.source.clone(), self.definition(step)?) else { return Ok(None) };
        if source.version() == self.run.version() {
            return Ok(Some((source, step, definition)));
        }
        let read = self.apply.read();
        let Some(earlier) = schema::step_number(&read, source.version(), &definition.name)? else { return Ok(None) };
        let old = schema::compiled_step(&read, source.version(), earlier)?;
        Ok(definition.accepts_result_of(&old).then(|| (source, earlier, Rc::new(old))))
    }

    /// Returns the value of an item of this run or an earlier one. Below level 17, a kept step has no list.
    pub fn item_value(&mut self, run: RunId, key: StepKey) -> StoreResult<Json> {
        let input = |key| schema::step_value(&self.apply.read(), run, key, StepValue::Input);
        let Some(index) = key.item_index() else { return Ok(input(key)?.unwrap_or_else(Json::null)) };
        if self.list.as_ref().is_none_or(|(cached, _)| *cached != (run, key.step)) {
            self.list =
                Some(((run, key.step), input(StepKey::whole(key.step))?.map(|list| list.items()).unwrap_or_default()));
        }
        Ok(self.list.as_ref().and_then(|(_, list)| list.get(index as usize)).cloned().unwrap_or_else(Json::null))
    }

    pub fn row(&self, key: StepKey) -> StoreResult<StepRow> {
        schema::step_row(&self.apply.read(), self.run.id, key)
    }

    pub fn put_row(&mut self, key: StepKey, row: &StepRow) {
        schema::put_step_row(self.apply.overlay, self.run.id, key, row);
    }

    /// Moves a row to a stage, writes it, and updates the run's counts and the list of approvals.
    pub fn set_stage(&mut self, key: StepKey, row: &mut StepRow, stage: StepStage) {
        if key.part == StepPart::Whole && key.step < self.run.graph.steps {
            self.run.counts.shift(1, row.stage.state(), stage.state());
        }
        if [row.stage, stage].contains(&StepStage::AwaitingSignal) && self.has(Rule::Approvals) {
            schema::set_approval(self.apply.overlay, &self.run, key.step, stage == StepStage::AwaitingSignal);
        }
        row.stage = stage;
        self.put_row(key, row);
    }

    pub fn put_value(&mut self, key: StepKey, kind: StepValue, json: &Json) {
        schema::put_step_value(self.apply.overlay, self.run.id, key, kind, json);
    }

    /// Stores a step's output. The caller writes the row.
    pub fn put_output(&mut self, key: StepKey, row: &mut StepRow, output: Option<&Json>) {
        if let Some(output) = output {
            row.output_bytes = output.len() as u32;
            self.put_value(key, StepValue::Output, output);
        }
    }

    /// Sets the timer of a step, or clears it. The caller writes the row.
    pub fn set_timer(&mut self, key: StepKey, row: &mut StepRow, at: Option<Timestamp>) {
        if let Some(before) = std::mem::replace(&mut row.until, at) {
            schema::delete_step_timer(self.apply.overlay, self.run.id, before, key);
        }
        if let Some(at) = at {
            schema::put_step_timer(self.apply.overlay, self.run.id, at, key);
            self.run.next_timer = Some(self.run.next_timer.map_or(at, |next| next.min(at)));
        }
    }
}
