//! The end of a step, and the joins that it decides.

use campanile_model::{
    Join, NeedCounts, Phase, Rule, RunState, StepKey, StepPart, StepRow, StepStage, StepState, Successor, limits, text,
};
use campanile_seam::{knob, sometimes};

use super::driver::Driver;
use super::events::add_events;
use crate::error::StoreResult;
use crate::schema::{self, StepValue};

/// Why a step is skipped whose successor has `join: first`.
pub(super) const LOST: &str = "another step was first";
const TOO_FEW: &str = "too few of its needs can still succeed";
/// The successors that one unit of work counts an ended step into. Reading the list takes longer than a few of them.
const SUCCESSORS_PER_WORK: u32 = 8;

/// What a join decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Wait,
    Run,
    Skip(&'static str),
    Block(&'static str),
    /// The join can never hold, and no failure of a need tells the run.
    Fail(&'static str),
}

fn decide(join: Join, total: u32, needs: NeedCounts) -> Verdict {
    match join {
        Join::Count(count) if needs.succeeded >= count => Verdict::Run,
        Join::First if needs.succeeded > 0 => Verdict::Run,
        Join::First if needs.ended() == total => Verdict::Fail("none of its needs succeeded"),
        Join::Count(count) if total - needs.skipped < count && needs.failed == 0 => {
            Verdict::Fail("so many of its needs were skipped that its join can never hold")
        }
        Join::Count(count) if total - needs.skipped - needs.failed < count => Verdict::Block(TOO_FEW),
        _ if needs.ended() < total => Verdict::Wait,
        Join::Always => Verdict::Run,
        _ if needs.failed > 0 => Verdict::Block("a step that it needs did not succeed"),
        Join::Strict if needs.skipped > 0 => Verdict::Skip("a step that it needs was skipped"),
        _ if needs.skipped == total => Verdict::Skip("all steps that it needs were skipped"),
        _ => Verdict::Run,
    }
}

impl Driver<'_, '_> {
    /// Ends a step, an item or an undo. `detail` says why it did not succeed.
    pub fn end(
        &mut self,
        key: StepKey,
        mut row: StepRow,
        state: StepState,
        detail: impl Into<String>,
    ) -> StoreResult<()> {
        if row.is_rejected && matches!(state, StepState::Skipped | StepState::Blocked) {
            return self.end_as_rejected(key, row);
        }
        if state == StepState::Skipped
            && !row.has_lost
            && let Some(planned) = self.plan_dropped(key.step, &row, None)?
        {
            return self.end_as_stopped(key, row, planned);
        }
        if self.run.has_records() && !key.is_undo() {
            self.record_state(key, &mut row, state)?;
        }
        self.stop_awaiting_event(key.step, &row)?;
        self.set_timer(key, &mut row, None);
        row.finished_at = Some(self.apply.time);
        row.detail = text::shorten(detail.into(), limits::ERROR_BYTES);
        self.set_stage(key, &mut row, StepStage::Ended(state));
        let step = key.step;
        if self.has(Rule::RetryChains) {
            self.record_end(key, &row)?;
        }
        if let StepPart::Item(item) = key.part
            && !row.history.is_resent
        {
            return self.on_item_ended(step, item, &row);
        }
        self.run.permits -= u32::from(self.run.active.contains(step));
        [&mut self.run.active, &mut self.run.evaluating, &mut self.run.changed, &mut self.run.held_back]
            .into_iter()
            .for_each(|set| set.remove(step));
        if key.part == StepPart::Whole && !self.run.is_stopping() && !row.history.is_resent {
            let priority = self.definition(step)?.priority;
            self.run.ready.remove(step, priority);
            self.run.ended.insert(step);
            self.on_result(step, state, &row.detail)?;
        }
        Ok(())
    }

    pub fn end_as_rejected(&mut self, key: StepKey, row: StepRow) -> StoreResult<()> {
        let by = row.signalled_by.as_ref().filter(|name| !name.is_empty()).map(|name| format!(" by {name}"));
        let reason = (!row.detail.is_empty()).then(|| format!(": {}", row.detail));
        let why = format!("it was rejected{}{}", by.unwrap_or_default(), reason.unwrap_or_default());
        self.end(key, row, StepState::Failed, why)
    }

    /// Notes what the end of a step, an item or an undo means for the run's undos.
    fn record_end(&mut self, key: StepKey, row: &StepRow) -> StoreResult<()> {
        if row.history.is_resent {
            return self.on_resent(key, row);
        }
        let definition = self.definition(key.step)?;
        let action = definition.action(key.is_undo());
        let holds_list = key.part == StepPart::Whole && definition.for_each.is_some();
        if action.may_restart() && action.with.is_some() && !holds_list {
            schema::delete_step_value(self.apply.overlay, self.run.id, key, StepValue::Input);
        }
        if key.is_undo() {
            return self.on_undo_ended(key, row);
        }
        self.run.has_undos |= definition.undo.is_some() && row.is_undoable();
        Ok(())
    }

    /// Fails the run if a step has failed or was cancelled, unless the failure is optional.
    pub fn on_result(&mut self, step: u32, state: StepState, detail: &str) -> StoreResult<()> {
        let definition = self.definition(step)?;
        // No other step may take the place of one that a person has rejected, by any join.
        let is_veto = state == StepState::Failed && self.row(StepKey::whole(step))?.is_rejected;
        if is_veto && self.run.rejection.is_empty() {
            self.run.rejection =
                text::shorten(format!("step {:?} failed: {detail}", definition.name), limits::ERROR_BYTES);
        }
        match state {
            _ if definition.races && !is_veto => return Ok(()),
            StepState::Failed if !definition.optional || is_veto => {
                self.fail(format!("step {:?} failed: {detail}", definition.name))
            }
            StepState::Cancelled => self.fail(format!("step {:?} was cancelled", definition.name)),
            _ => return Ok(()),
        }
        if (self.run.graph.fail_fast || is_veto) && self.run.phase <= Phase::Steps {
            sometimes!(WorkflowFailedFast);
            self.stop(StepState::Blocked);
        }
        Ok(())
    }

    /// Records that the run is going to fail. The first failure stays, and so does a cancel unless a `finally` step
    /// fails.
    pub fn fail(&mut self, error: String) {
        let fails_cleanup = self.run.phase == Phase::Finally
            && self.run.outcome == Some(RunState::Cancelled)
            && self.has(Rule::CompleteUndos);
        if matches!(self.run.outcome, None | Some(RunState::Succeeded)) || fails_cleanup {
            self.run.outcome = Some(RunState::Failed);
            self.run.error = text::shorten(error, limits::ERROR_BYTES);
        }
    }

    /// Counts an ended step into some of its successors, starting with the one at `first`.
    pub fn count_into_successors(&mut self, step: u32, first: u32) -> StoreResult<()> {
        let successors = schema::step_edges(&self.apply.read(), self.run.version(), step)?.successors;
        if successors.is_empty() {
            return Ok(());
        }
        let row = self.row(StepKey::whole(step))?;
        let state = match row.stage.state() {
            StepState::Failed
                if self.definition(step)?.optional && !self.definition(step)?.races && !row.is_rejected =>
            {
                StepState::Succeeded
            }
            // An approval that its join had skipped opens no branch.
            StepState::Succeeded if row.history.is_unneeded => StepState::Skipped,
            state => state,
        };
        // A long list is decoded a bounded number of times.
        let count = knob!(SuccessorsPerWork, SUCCESSORS_PER_WORK).max(successors.len() as u32 / 32);
        let end = successors.len().min((first + count) as usize);
        self.run.counting = (end < successors.len()).then_some((step, end as u32));
        successors[first as usize..end].iter().try_for_each(|successor| {
            if self.run.is_stopping() { Ok(()) } else { self.count_need(successor, step, state, &row) }
        })
    }

    fn count_need(&mut self, successor: &Successor, need: u32, state: StepState, ended: &StepRow) -> StoreResult<()> {
        let Successor { step, needs, join, priority } = *successor;
        let key = StepKey::whole(step);
        let mut row = self.row(key)?;
        // A join of a number may be decided before all needs have ended.
        if row.stage != StepStage::Waiting || row.winner.is_some() {
            return Ok(());
        }
        add_events(&mut row.events, &ended.events);
        if self.run.retry.is_some() {
            let since = ended.work.since.filter(|_| ended.stands() || ended.items.is_some());
            row.history.newest_before = row.history.newest_before.max(ended.history.newest_before).max(since);
        }
        match state {
            StepState::Succeeded => row.needs.succeeded += 1,
            StepState::Skipped => row.needs.skipped += 1,
            _ => row.needs.failed += 1,
        }
        let is_keeping = self.run.phase == Phase::Keeping;
        if is_keeping && !self.has(Rule::RepeatsMarkedFirst) {
            self.legacy_repeat_with_need(step, need);
        }
        match decide(join, needs, row.needs) {
            Verdict::Wait => {}
            Verdict::Run if join == Join::First => {
                row.winner = Some(need);
                self.run.ready.insert(step, priority);
                self.stop_losers(step)?;
            }
            Verdict::Run => self.run.ready.insert(step, priority),
            Verdict::Fail(why) if self.has(Rule::ImpossibleJoinsFail) => {
                return self.end(key, row, StepState::Failed, why);
            }
            Verdict::Fail(_) => return self.end(key, row, StepState::Blocked, TOO_FEW),
            Verdict::Skip(_)
                if self.run.recovery.options.may_be_stale && self.definition(step)?.may_have_approval() =>
            {
                row.history.is_unneeded = true;
                self.run.ready.insert(step, priority);
            }
            Verdict::Skip(why) => {
                row.kept = is_keeping;
                self.run.kept += u32::from(is_keeping);
                return self.end(key, row, StepState::Skipped, why);
            }
            Verdict::Block(why) => return self.end(key, row, StepState::Blocked, why),
        }
        if is_keeping && (row.needs.ended() == needs || row.winner.is_some()) {
            self.run.changed.insert(step);
        }
        self.put_row(key, &row);
        Ok(())
    }

    /// Stops the needs of a step with `join: first` that have not ended, because one has succeeded.
    fn stop_losers(&mut self, step: u32) -> StoreResult<()> {
        for name in schema::step_edges(&self.apply.read(), self.run.version(), step)?.needs {
            let Some(loser) = schema::step_number(&self.apply.read(), self.run.version(), &name)? else { continue };
            let key = StepKey::whole(loser);
            let row = StepRow { has_lost: true, ..self.row(key)? };
            match (row.stage, row.run) {
                (StepStage::Ended(_), _) => {}
                (StepStage::Started, Some(run)) => {
                    self.put_row(key, &row);
                    self.stop_run(key, row, run)?;
                }
                _ => self.end(key, row, StepState::Skipped, LOST)?,
            }
        }
        Ok(())
    }
}
