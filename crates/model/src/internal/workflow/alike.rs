//! Decides which steps of a retry end as they did before, so that their rows are copied and nothing is evaluated.
//!
//! Only this keeps an approval or a skip. In `reserve → approve → charge → ship`, let `ship` fail:
//!
//! | The retry | Ends alike | Asks the [`crate::plan`] in its turn |
//! |---|---|---|
//! | Plain | `reserve`, `approve`, `charge` | `ship` |
//! | From `charge` | `reserve`, `approve` | `charge`, `ship` |
//! | With another payload | None | All. `approve` is asked for again |

use super::compiled::{ActionKind, CompiledStep, NumberedStep};
use super::state::{RetrySource, WorkflowRun};
use super::step::{StepRow, StepState};
use crate::{Level, Rule};

/// A step as the retried run has it.
#[derive(Clone, Copy, Debug)]
pub struct Earlier<'e> {
    pub run: &'e WorkflowRun,
    pub step: &'e CompiledStep,
    pub row: &'e StepRow,
}

impl WorkflowRun {
    /// Returns whether a step whose needs are all kept would end as it did in the retried run.
    pub fn ends_alike(&self, step: NumberedStep<'_>, earlier: Earlier<'_>, level: Level) -> bool {
        let Some(retry) = &self.retry else { return false };
        if retry.from.contains(step.number) || self.recovery.options.repeats_within(step.number) {
            return false;
        }
        has_final_end(retry, &step, earlier)
            && !(level.has(Rule::GuardedResults) && may_owe_undo(earlier))
            && self.evaluates_alike(&step, earlier)
            && !self.is_outdated(&step, earlier)
            && !(earlier.row.stands() && self.renews(&step, earlier.row, None))
            && !earlier.row.has_changed_since_its_end()
    }

    /// Returns whether the step's expressions would have the values that they had.
    fn evaluates_alike(&self, step: &CompiledStep, earlier: Earlier<'_>) -> bool {
        if self.chain.is_some_and(|chain| chain.has_new_payload) {
            return false;
        }
        if self.version() == earlier.run.version() {
            return true;
        }
        earlier.row.stage.state() == StepState::Succeeded
            && matches!(step.action.kind, ActionKind::Target(_) | ActionKind::Sleep(_))
            && step.condition.is_none()
            && step.for_each.is_none()
            && step.action.with == earlier.step.action.with
    }

    /// Returns whether the step depends on all that stands before it, and some of that is newer than its end.
    fn is_outdated(&self, step: &CompiledStep, earlier: Earlier<'_>) -> bool {
        let Earlier { run, row, .. } = earlier;
        let has_dependent_child = row.history.is_dependent || (step.task().is_some() && !run.has_records());
        let ended_in = match row.stage.state() {
            StepState::Succeeded => row.work.since.unwrap_or(run.id),
            _ => run.id,
        };
        (step.signal().is_some() || step.is_repeatable || has_dependent_child)
            && Some(ended_in) < self.recovery.newest_before
    }
}

/// Returns whether the retry has no reason to try the step again.
fn has_final_end(retry: &RetrySource, step: &CompiledStep, earlier: Earlier<'_>) -> bool {
    let Earlier { run, row, .. } = earlier;
    match row.stage.state() {
        StepState::Succeeded if retry.repeats_optional => row.items.is_none_or(|items| items.counts.failed == 0),
        StepState::Succeeded | StepState::Skipped => true,
        StepState::Failed if retry.repeats_optional || row.is_rejected || run.recovery.is_stopped => false,
        StepState::Failed => step.optional && !step.races,
        _ => false,
    }
}

/// Returns whether the step has a failure that may be that of a child workflow which has left an undo.
fn may_owe_undo(Earlier { run, step, row }: Earlier<'_>) -> bool {
    let has_failure = row.stage.state() == StepState::Failed || row.items.is_some_and(|items| items.counts.failed > 0);
    has_failure && step.task().is_some() && run.failed_undos > 0
}

impl StepRow {
    /// Returns whether anything but its own run has a say in the step's result.
    fn has_changed_since_its_end(&self) -> bool {
        self.history.is_settled
            || self.history.undo.is_in_doubt()
            || self.record.is_shared
            || self.has_lost
            // It was sent with a stored input, and not with the one that its run would have given it.
            || self.history.is_resent
    }
}
