//! Finds work that has outlived what it stood on: a step before it was undone, and has run again.
//!
//! In `deploy → sleep → check → route`, let `deploy` have an undo and `route` fail. The retry deploys again. The old
//! `sleep` and `check` say nothing about that deployment:
//!
//! | The step | The retry |
//! |---|---|
//! | Sleeps, polls, or is `repeatable` | Runs it again |
//! | Is a child workflow | Continues it, and it judges its own steps |
//! | Is any other call | Keeps it, and shows it as stale |
//! | Takes an event or a signal | Follows its own rules |

use super::compiled::{ActionKind, CompiledStep, NumberedStep};
use super::state::WorkflowRun;
use super::step::StepRow;
use crate::RunId;

impl WorkflowRun {
    /// Returns whether the work in this row is older than a step before it. `newest_before` is that of the step.
    pub fn is_outlived(&self, step: &CompiledStep, row: &StepRow, newest_before: Option<RunId>) -> bool {
        if !self.follows_undo || row.record.is_sealed || step.signal().is_some() || step.event().is_some() {
            return false;
        }
        // The receiver of a call that was sent again may have made it at the first time.
        let is_call = step.does_work() && !row.record.holds_latest;
        let made_in = if is_call { row.work.run } else { row.work.since.or(row.work.run) };
        made_in.is_some() && made_in < newest_before.max(self.newest_in_parents)
    }

    /// Returns the [`Self::newest_in_parents`] of a step's child workflow, if an undo may lie behind it.
    pub fn newest_for_child(&self, row: &StepRow) -> Option<RunId> {
        if self.follows_undo { row.history.newest_before.max(self.newest_in_parents) } else { None }
    }

    /// Returns whether outlived work in doubt runs under a new id, once its old id has had an answer.
    pub fn runs_after_resend(&self, step: NumberedStep<'_>, row: &StepRow) -> bool {
        let newest_before = row.history.newest_before;
        let is_named = self.retry.as_ref().is_some_and(|retry| retry.from.contains(step.number));
        let is_repeated = is_named && self.is_outlived(&step, row, newest_before);
        step.undo.is_none() && (is_repeated || self.renews(&step, row, newest_before))
    }

    /// Returns whether outlived work runs again. Work that still owes its undo is kept instead.
    pub fn renews(&self, step: &CompiledStep, row: &StepRow, newest_before: Option<RunId>) -> bool {
        let is_sleep = matches!(step.action.kind, ActionKind::Sleep(_) | ActionKind::SleepUntil);
        let is_child = row.record.holds_latest && !row.record.is_shared;
        let is_safe = is_sleep || is_child || step.action.repeat.is_some() || step.is_repeatable;
        is_safe && !(step.undo.is_some() && row.stands()) && self.is_outlived(step, row, newest_before)
    }
}
