//! The end of a step, and the joins that it decides.

use campanile_model::{
    Join, NeedCounts, Phase, RunId, RunState, StepKey, StepPart, StepRow, StepStage, StepState, Successor, Timestamp,
    limits, text,
};
use campanile_seam::{knob, sometimes};

use super::driver::Driver;
use crate::apply::notice::RunResult;
use crate::error::StoreResult;
use crate::schema::{self, StepValue};

/// The successors that one unit of work counts an ended step into. Reading the list takes longer than a few of them.
const SUCCESSORS_PER_WORK: u32 = 8;

/// What a join decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Wait,
    Run,
    Skip(&'static str),
    Block(&'static str),
}

fn decide(join: Join, total: u32, needs: NeedCounts) -> Verdict {
    match join {
        Join::Count(count) if needs.succeeded >= count => Verdict::Run,
        Join::Count(count) if total - needs.skipped - needs.failed < count => {
            Verdict::Block("too few of its needs can still succeed")
        }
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
        self.stop_awaiting_event(key.step, &row)?;
        self.set_timer(key, &mut row, None);
        (row.finished_at, row.detail) = (Some(self.apply.time), text::shorten(detail.into(), limits::ERROR_BYTES));
        self.set_stage(key, &mut row, StepStage::Ended(state));
        let step = key.step;
        if let StepPart::Item(item) = key.part {
            return self.on_item_ended(step, item, &row);
        }
        self.run.permits -= u32::from(self.run.active.contains(step));
        [&mut self.run.active, &mut self.run.evaluating, &mut self.run.changed]
            .into_iter()
            .for_each(|set| set.remove(step));
        if key.part == StepPart::Whole && !self.run.is_stopping() {
            let priority = self.definition(step)?.priority;
            self.run.ready.remove(step, priority);
            self.run.ended.insert(step);
            self.on_result(step, state, &row.detail)?;
        }
        Ok(())
    }

    /// Fails the run if a step has failed or was cancelled, unless the failure is optional.
    pub fn on_result(&mut self, step: u32, state: StepState, detail: &str) -> StoreResult<()> {
        let definition = self.definition(step)?;
        match state {
            StepState::Failed if !definition.optional => {
                self.fail(format!("step {:?} failed: {detail}", definition.name))
            }
            StepState::Cancelled => self.fail(format!("step {:?} was cancelled", definition.name)),
            _ => return Ok(()),
        }
        if self.run.graph.fail_fast && self.run.phase <= Phase::Steps {
            sometimes!(WorkflowFailedFast);
            self.stop(StepState::Blocked);
        }
        Ok(())
    }

    /// Records that the run is going to fail. The first failure, or a cancel, stays.
    pub fn fail(&mut self, error: String) {
        if matches!(self.run.outcome, None | Some(RunState::Succeeded)) {
            (self.run.outcome, self.run.error) = (Some(RunState::Failed), text::shorten(error, limits::ERROR_BYTES));
        }
    }

    /// Counts an ended step into some of its successors, starting with the one at `first`.
    pub fn count_into_successors(&mut self, (step, first): (u32, u32)) -> StoreResult<()> {
        let successors = schema::step_edges(&self.apply.read(), self.run.version(), step)?.successors;
        if successors.is_empty() {
            return Ok(());
        }
        let state = match self.row(StepKey::whole(step))?.stage.state() {
            StepState::Failed if self.definition(step)?.optional => StepState::Succeeded,
            state => state,
        };
        // A long list is decoded a bounded number of times.
        let count = knob!(SuccessorsPerWork, SUCCESSORS_PER_WORK).max(successors.len() as u32 / 32);
        let end = successors.len().min((first + count) as usize);
        self.run.counting = (end < successors.len()).then_some((step, end as u32));
        successors[first as usize..end].iter().try_for_each(|successor| self.count_need(successor, state))
    }

    fn count_need(&mut self, successor: &Successor, need: StepState) -> StoreResult<()> {
        let Successor { step, needs, join, priority } = *successor;
        let key = StepKey::whole(step);
        let mut row = self.row(key)?;
        // A join of a number may be decided before all needs have ended.
        if row.stage != StepStage::Waiting {
            return Ok(());
        }
        match need {
            StepState::Succeeded => row.needs.succeeded += 1,
            StepState::Skipped => row.needs.skipped += 1,
            _ => row.needs.failed += 1,
        }
        let is_keeping = self.run.phase == Phase::Keeping;
        match decide(join, needs, row.needs) {
            Verdict::Wait => {}
            Verdict::Run => self.run.ready.insert(step, priority),
            Verdict::Skip(why) => {
                (row.kept, self.run.kept) = (is_keeping, self.run.kept + u32::from(is_keeping));
                return self.end(key, row, StepState::Skipped, why);
            }
            Verdict::Block(why) => return self.end(key, row, StepState::Blocked, why),
        }
        if is_keeping && row.needs.ended() == needs {
            self.run.changed.insert(step);
        }
        self.put_row(key, &row);
        Ok(())
    }

    /// Ends the step that waits for a run, with that run's result.
    pub fn on_run_ended(&mut self, key: StepKey, result: RunResult) -> StoreResult<()> {
        let mut row = self.row(key)?;
        if row.run != Some(result.run) || !matches!(row.stage, StepStage::Started | StepStage::Deduplicated) {
            return Ok(());
        }
        if result.state == StepState::Cancelled
            && row.detail.is_empty()
            && !self.run.is_stopping()
            && let Some(holder) = self.replacement_of(result.run)?
        {
            row.run = Some(holder);
            self.set_stage(key, &mut row, StepStage::Deduplicated);
            return self.wait_for_holder(key, row, holder);
        }
        self.end_with(key, row, result)
    }

    /// If a run was replaced by another with its dedup key, returns the run that holds the key now.
    fn replacement_of(&self, run: RunId) -> StoreResult<Option<RunId>> {
        let Some(run) = schema::finished_run(&self.apply.read(), run)? else { return Ok(None) };
        let dedup = run.flow.as_ref().and_then(|flow| flow.flow.dedup.as_ref());
        let Some((next, dedup)) = run.replaced_by().zip(dedup) else { return Ok(None) };
        let holder = self.apply.dedup_holder(&self.run.context.namespace, dedup, self.apply.time)?;
        Ok(Some(holder.map_or(next, |(_, holder)| holder.run)))
    }

    /// Ends a step with the result of its run.
    pub fn end_with(&mut self, key: StepKey, mut row: StepRow, result: RunResult) -> StoreResult<()> {
        self.put_output(key, &mut row, result.output.as_ref());
        // Only a timeout leaves a detail in a step that is still running.
        match std::mem::take(&mut row.detail) {
            timeout if !timeout.is_empty() && result.state == StepState::Cancelled => {
                self.end(key, row, StepState::Failed, timeout)
            }
            _ => self.end(key, row, result.state, result.detail),
        }
    }

    /// Ends a step that waits for a signal and has received it, or has the leader check the signal first.
    pub fn accept_signal(&mut self, step: u32) -> StoreResult<()> {
        let key = StepKey::whole(step);
        let mut row = self.row(key)?;
        if row.stage != StepStage::AwaitingSignal || row.signalled_by.is_none() {
            return Ok(());
        }
        sometimes!(StepSignalled);
        let output = schema::step_value(&self.apply.read(), self.run.id, key, StepValue::Output)?;
        row.output_bytes = output.map_or(0, |output| output.len() as u32);
        if self.definition(step)?.signal().is_none_or(|signal| signal.fail_unless.is_none()) {
            return self.end(key, row, StepState::Succeeded, "");
        }
        self.set_timer(key, &mut row, None);
        self.set_stage(key, &mut row, StepStage::CheckingSignal);
        self.run.evaluating.insert(step);
        Ok(())
    }

    /// Handles the first timer of a step if it is due. No timer is earlier than `from`.
    pub fn expire_timer(&mut self, from: Timestamp) -> StoreResult<()> {
        let timer = schema::next_step_timer(&self.apply.read(), self.run.id, from)?;
        self.run.next_timer = timer.map(|(at, _)| at);
        let Some((_, key)) = timer.filter(|(at, _)| *at <= self.apply.time) else { return Ok(()) };
        let mut row = self.row(key)?;
        let timeout = self.definition(key.step)?.action(key.part == StepPart::Undo).timeout.unwrap_or_default();
        let detail = format!("its task's run did not end within {timeout}");
        match (row.stage, row.run) {
            (StepStage::Sleeping, _) => self.end(key, row, StepState::Succeeded, ""),
            (StepStage::AwaitingSignal, _) => {
                self.end(key, row, StepState::Failed, format!("timed out: no signal arrived within {timeout}"))
            }
            (StepStage::AwaitingEvent(_), _) => {
                self.end(key, row, StepState::Failed, format!("timed out: no event arrived within {timeout}"))
            }
            (StepStage::Started, Some(run)) => {
                self.set_timer(key, &mut row, None);
                row.detail = detail;
                self.put_row(key, &row);
                self.cancel_run(run)
            }
            _ => self.end(key, row, StepState::Failed, detail),
        }
    }
}
