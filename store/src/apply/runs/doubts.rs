//! Decides what a failed attempt says about its work.
//!
//! An error is no proof that nothing happened. A plain job that reports one counts as not made all the same, because its
//! retry keeps its id. Where there is an undo, more depends on it: a refund that counted as not made would let a retry
//! ship the order unpaid. Such work is in doubt unless it was refused.

use campanile_model::api::{FailureKind, RetryAsked};
use campanile_model::{CompleteItem, Completion, Owner, Rule, Run, WorkState, legacy_doubt, limits};

use crate::apply::context::Apply;
use crate::error::StoreResult;
use crate::{lookups, schema};

impl Apply<'_> {
    /// Returns the kind of the failure that a worker reports.
    pub fn reported_failure(&self, item: &CompleteItem) -> Option<FailureKind> {
        let Completion::Failed { error, retry, .. } = &item.result else { return None };
        let kind = item.failure.unwrap_or_else(|| legacy_doubt::failure_of(None, error, self.level()));
        Some(match (kind, retry) {
            (FailureKind::Error, RetryAsked::Never | RetryAsked::Unreadable | RetryAsked::Elsewhere) => {
                FailureKind::Refused
            }
            _ => kind,
        })
    }

    /// Returns the kind that a run's failed attempt is stored with.
    pub(super) fn failure_to_store(&self, run: &Run, kind: Option<FailureKind>) -> StoreResult<Option<FailureKind>> {
        Ok(match kind {
            _ if !self.level().has(Rule::TypedFailures) => None,
            Some(FailureKind::Error) if self.needs_refusal(run)? => Some(FailureKind::Unknown),
            kind => kind,
        })
    }

    /// Notes that a handler was started, and has given its run back without a result. The caller writes the run.
    pub fn note_interruption(&self, run: &mut Run) -> StoreResult<()> {
        if self.level().has(Rule::TypedFailures) && self.needs_refusal(run)? {
            self.set_work_state(run, WorkState::InDoubt);
        }
        Ok(())
    }

    /// Returns whether a run does the work of an undo, or of a step that has one, also in a child workflow.
    fn needs_refusal(&self, run: &Run) -> StoreResult<bool> {
        // The journal of a durable function judges each of its steps.
        if run.owner().is_none() || run.details.journal.is_some() || run.details.may_send_steps {
            return Ok(false);
        }
        let read = self.read();
        let mut next = Some(run.clone());
        for _ in 0..=limits::WORKFLOW_DEPTH + 1 {
            next = match next.as_ref().and_then(Run::owner) {
                Some(Owner::Step(_, key)) if key.is_undo() => return Ok(true),
                Some(Owner::Step(id, key)) => match lookups::run(&read, id)? {
                    Some(above)
                        if schema::compiled_step(&read, (above.task, above.version), key.step)?.undo.is_some() =>
                    {
                        return Ok(true);
                    }
                    above => above,
                },
                Some(Owner::Whole(id)) => lookups::run(&read, id)?,
                Some(Owner::Call(_)) | None => break,
            };
        }
        Ok(false)
    }
}
