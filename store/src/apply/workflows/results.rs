//! What ends a step that has started: the result of its run, a signal, or its timer.

use campanile_model::{Millis, Phase, Retry, Rule, RunId, StepKey, StepRow, StepStage, StepState, Timestamp};
use campanile_seam::sometimes;

use super::driver::{Driver, LIMIT_POLL};
use super::graph::LOST;
use crate::apply::notice::RunResult;
use crate::error::StoreResult;
use crate::schema::{self, StepValue};

/// How long a wait for an event goes on past its timeout, again and again, while earlier events are unmatched.
const UNMATCHED_POLL: Millis = Millis(200);

/// Returns the pause after this many runs have failed. It has no jitter, because `apply` draws no random numbers.
fn back_off(retry: Retry, failed: u32) -> Millis {
    let grow = |delay: u64, _| (delay.saturating_mul(retry.factor.0.into()) / 1000).min(retry.max.0);
    Millis((1..failed).fold(retry.initial.0, grow))
}

impl Driver<'_, '_> {
    /// Ends the step that waits for a run, with that run's result.
    pub fn on_run_ended(&mut self, key: StepKey, result: RunResult) -> StoreResult<()> {
        let mut row = self.row(key)?;
        if row.run != Some(result.run) || !matches!(row.stage, StepStage::Started | StepStage::Deduplicated) {
            return Ok(());
        }
        self.run.live_runs = self.run.live_runs.saturating_sub((row.stage == StepStage::Started).into());
        if result.state == StepState::Cancelled
            && row.detail.is_empty()
            && !row.has_lost
            && !self.run.is_stopping()
            && let Some(holder) = self.replacement_of(result.run)?
        {
            row.run = Some(holder);
            row.record.is_shared = self.has(Rule::RetryChains);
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

    /// Ends a step with the result of its run, unless it has another round or attempt.
    pub fn end_with(&mut self, key: StepKey, mut row: StepRow, mut result: RunResult) -> StoreResult<()> {
        if row.record.is_shared && result.state == StepState::Succeeded && !self.share_result(key, result.run)? {
            if self.run.is_stopping() {
                return self.end(key, row, StepState::Cancelled, "");
            }
            if self.run.has_records() {
                self.drop_result(&mut row)?;
            }
            let why = format!("run {} holds its dedup key, and is being undone", result.run);
            return self.delay(key, row, LIMIT_POLL, why);
        }
        self.put_output(key, &mut row, result.output.as_ref());
        // Only a timeout leaves a detail in a step that is still running.
        let timeout = std::mem::take(&mut row.detail);
        if !timeout.is_empty() && result.state == StepState::Cancelled {
            result.state = StepState::Failed;
            result.detail = timeout;
        }
        if !self.has(Rule::RetryChains) {
            return self.end(key, row, result.state, result.detail);
        }
        row.is_unknown = result.is_unknown;
        let child = if row.owns_run { None } else { self.take_task_result(key, &mut row, &mut result)? };
        let is_in_doubt = child.as_ref().is_some_and(|child| child.has_unknown_undo);
        // An undo that is a workflow may have done a part of its work.
        let has_begun = child.as_ref().is_some_and(|child| !child.only_undoes() && child.counts.succeeded > 0);
        row.is_unknown |= key.is_undo() && result.state != StepState::Succeeded && (is_in_doubt || has_begun);
        let definition = self.definition(key.step)?;
        let runs_again = self.runs_after_resend(key, &row, &definition)?;
        let may_retry = self.note_result(key, &mut row, &result, child.as_ref())?;
        let was_rejected = child.as_ref().is_some_and(|child| !child.rejection.is_empty());
        row.is_rejected = was_rejected && result.state == StepState::Failed && !key.is_undo();
        row.has_lost &= !row.is_rejected;
        let action = definition.action(key.is_undo());
        let may_go_on =
            !self.run.is_stopping() && !row.has_lost && !self.is_out_of_time() && may_retry && !row.is_rejected;
        let retry =
            action.retry.filter(|_| !(key.is_undo() && child.as_ref().is_some_and(|child| child.only_undoes())));
        match (result.state, retry) {
            (StepState::Succeeded, _) if runs_again && may_go_on => {
                self.drop_result(&mut row)?;
                row.rounds += 1;
                row.work.run = Some(self.run.id);
                return self.delay(key, row, Millis(0), "a step before it was undone".to_owned());
            }
            (StepState::Succeeded, _) if action.repeat.is_some() && may_go_on => {
                row.rounds += 1;
                self.set_timer(key, &mut row, self.run.cleanup_by);
                self.set_stage(key, &mut row, StepStage::CheckingRound);
                self.run.evaluating.insert(key.step);
                return Ok(());
            }
            (StepState::Succeeded, _) if action.repeat.is_some() => result.state = StepState::Cancelled,
            (StepState::Failed, _)
                if let Some(repeat) = action.repeat.as_ref().filter(|_| may_go_on)
                    && repeat.while_status.iter().any(|status| result.status == Some((*status).into())) =>
            {
                row.rounds += 1;
                row.work.id.take_if(|_| !row.is_unknown);
                if row.rounds < repeat.max {
                    return self.delay(key, row, repeat.every, result.detail);
                }
                result.detail = format!("after {} rounds, still {}", row.rounds, result.detail);
            }
            (StepState::Failed, Some(retry)) if may_go_on && row.rounds + 1 < retry.max_attempts => {
                row.rounds += 1;
                let delay = back_off(retry, row.rounds);
                let why = format!("its run failed: {}", result.detail);
                return self.delay(key, row, delay, why);
            }
            _ => {}
        }
        if let Some(child) = child.filter(|_| !key.is_undo() && !row.record.is_shared) {
            self.add_child_undos(&child);
        }
        if row.has_lost && result.state != StepState::Succeeded {
            return self.end(key, row, StepState::Skipped, LOST);
        }
        self.end(key, row, result.state, result.detail)
    }

    /// Ends a step with `repeat` after the leader has evaluated `until`, or arranges its next round.
    pub fn on_round_checked(&mut self, step: u32, rounds: u32, result: Result<bool, String>) -> StoreResult<()> {
        let key = StepKey::whole(step);
        let definition = self.definition(step)?;
        let row = self.row(key)?;
        let is_current = row.stage == StepStage::CheckingRound && row.rounds == rounds;
        let Some(repeat) = definition.action.repeat.as_ref().filter(|_| is_current) else { return Ok(()) };
        self.run.evaluating.remove(step);
        match result {
            Ok(true) => self.end(key, row, StepState::Succeeded, ""),
            Ok(false) if rounds < repeat.max => self.delay(key, row, repeat.every, "`until` was false".to_owned()),
            Ok(false) => {
                let why = format!("`{}` was still false after {rounds} rounds", repeat.until);
                self.end(key, row, StepState::Failed, why)
            }
            Err(error) => self.end(key, row, StepState::Failed, error),
        }
    }

    /// Ends a step that waits for a signal and has received it, or has the leader check the signal first.
    pub fn accept_signal(&mut self, step: u32) -> StoreResult<()> {
        let key = StepKey::whole(step);
        let mut row = self.row(key)?;
        // A rejection does not wait for its step's turn, which an `if` or a join might never give it.
        let is_running = self.run.phase == Phase::Steps && self.run.token.is_some() && !self.run.is_stopping();
        let is_urgent = row.is_rejected && is_running && step < self.run.graph.steps && !row.stage.state().has_ended();
        if !(row.stage == StepStage::AwaitingSignal || is_urgent) || row.signalled_by.is_none() {
            return Ok(());
        }
        sometimes!(StepSignalled);
        if row.is_rejected {
            return self.end_as_rejected(key, row);
        }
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
        let timeout = self.definition(key.step)?.action(key.is_undo()).timeout.unwrap_or_default();
        let detail = format!("its task's run did not end within {timeout}");
        match (row.stage, row.run) {
            (StepStage::Started, Some(run)) => {
                self.set_timer(key, &mut row, None);
                if self.is_out_of_time() {
                    row.detail = self.out_of_time();
                } else if !self.is_stopping_webhook(run)? {
                    row.detail = detail;
                }
                self.put_row(key, &row);
                self.stop_run(key, row, run)
            }
            _ if self.is_out_of_time() => self.end(key, row, StepState::Failed, self.out_of_time()),
            (StepStage::Sleeping, _) => self.end(key, row, StepState::Succeeded, ""),
            (StepStage::Delayed, _) if self.is_paused => {
                // The resume sets the timer again.
                self.set_timer(key, &mut row, None);
                self.put_row(key, &row);
                Ok(())
            }
            (StepStage::Delayed, _) => self.start(key, row),
            (StepStage::AwaitingSignal, _) => {
                self.end(key, row, StepState::Failed, format!("timed out: no signal arrived within {timeout}"))
            }
            (StepStage::AwaitingEvent(_), _) => {
                let started_at = row.started_at.unwrap_or_default();
                let gap = self.apply.gap().map(|gap| gap.after(started_at)).unwrap_or_default();
                let last = started_at.saturating_add(timeout).saturating_add(gap);
                if self.has(Rule::EventStepPositions)
                    && self.apply.has_unmatched_event(&self.run.context.namespace, last)?
                {
                    self.set_timer(key, &mut row, Some(self.apply.time.saturating_add(UNMATCHED_POLL)));
                    self.put_row(key, &row);
                    return Ok(());
                }
                self.time_out_wait(key, row, format!("timed out: no event arrived within {timeout}"))
            }
            _ => self.end(key, row, StepState::Failed, detail),
        }
    }
}
