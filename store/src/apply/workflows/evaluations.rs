//! Records the results of expressions. The leader evaluates from a state that may be old, so each result counts only
//! if its step still waits for it.

use campanile_model::{
    Evaluation, Phase, Plan, Reply, RunId, RunState, StepKey, StepStage, StepStart, StepState, StopReason,
};
use campanile_seam::sometimes;

use super::driver::Driver;
use crate::apply::context::{Apply, ApplyResult};
use crate::apply::notice::Notice;
use crate::error::StoreResult;
use crate::schema::{self, RunBlob, StepValue};

impl Apply<'_> {
    pub fn handle_evaluations(&mut self, items: &[(RunId, Evaluation)]) -> ApplyResult {
        items.iter().for_each(|(run, evaluation)| self.notify(*run, Notice::Evaluated(evaluation.clone())));
        Ok(Reply::Done)
    }
}

impl Driver<'_, '_> {
    pub fn on_evaluated(&mut self, evaluation: Evaluation) -> StoreResult<()> {
        if self.run.is_stopping() {
            return Ok(());
        }
        match evaluation {
            Evaluation::Start { key, result } => return self.on_start_evaluated(key, result),
            Evaluation::Items { step, first, payloads } => {
                let row = self.row(StepKey::whole(step))?;
                if row.stage == StepStage::Items && row.items.is_some_and(|items| items.evaluated == first) {
                    self.store_payloads(step, row, payloads);
                }
            }
            Evaluation::Signal { step, result } => {
                let row = self.row(StepKey::whole(step))?;
                if row.stage == StepStage::CheckingSignal {
                    let state = if result.is_ok() { StepState::Succeeded } else { StepState::Failed };
                    self.end(StepKey::whole(step), row, state, result.err().unwrap_or_default())?;
                }
            }
            Evaluation::Output(result) if self.run.phase == Phase::Output => {
                self.run.outcome = Some(RunState::Succeeded);
                match result {
                    Ok(output) => schema::put_run_blob(self.apply.overlay, self.run.id, RunBlob::Output, &output),
                    Err(error) => self.fail(error),
                }
                self.begin_undo();
            }
            Evaluation::Output(_) => {}
            Evaluation::Matches { step, items } => return self.rename_carried_items(step, &items),
            Evaluation::Wait { step, event, is_last } => return self.on_wait_checked(step, event, is_last),
            Evaluation::Round { step, rounds, result } => return self.on_round_checked(step, rounds, result),
        }
        Ok(())
    }

    fn on_start_evaluated(&mut self, key: StepKey, result: Result<StepStart, String>) -> StoreResult<()> {
        let mut row = self.row(key)?;
        if row.stage != StepStage::Evaluating {
            return Ok(());
        }
        sometimes!(StepEvaluated);
        match result {
            Err(error) => self.end(key, row, StepState::Failed, error),
            Ok(StepStart::PassesApproval) => self.end_as_stopped(key, row, Plan::Stop(StopReason::PassesApproval)),
            Ok(StepStart::Skip) if row.history.is_unneeded => {
                self.end(key, row, StepState::Skipped, "a step that it needs was skipped")
            }
            Ok(StepStart::Skip) => self.end(key, row, StepState::Skipped, "if was false"),
            Ok(StepStart::Items { list, total, payloads }) => self.start_items(key.step, row, &list, total, payloads),
            Ok(StepStart::Run(payload)) => {
                payload.iter().for_each(|payload| self.put_value(key, StepValue::Input, payload));
                self.set_stage(key, &mut row, StepStage::Evaluated);
                self.run.evaluating.remove(key.step);
                self.run.changed.insert(key.step);
                Ok(())
            }
        }
    }
}
