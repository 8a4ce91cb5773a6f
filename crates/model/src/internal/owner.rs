//! The other run that a run works for.

use crate::{CallLink, Run, RunId, StepKey};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner<'r> {
    /// It is a part of this fan-out.
    Whole(RunId),
    /// It works for a step of this workflow run, also if a caller has retried it by itself.
    Step(RunId, StepKey),
    /// A durable function has called it.
    Call(&'r CallLink),
}

impl Run {
    /// Returns the nearest run above this one, or `None` if it stands alone.
    pub fn owner(&self) -> Option<Owner<'_>> {
        if let Some(part) = self.part() {
            return Some(Owner::Whole(part.of));
        }
        match self.for_step() {
            Some((run, key)) => Some(Owner::Step(run, key)),
            None => self.details.called_by.as_deref().map(Owner::Call),
        }
    }

    /// Like [`Owner::Step`], and also for the parts of a step's run.
    pub fn for_step(&self) -> Option<(RunId, StepKey)> {
        if self.details.is_detached {
            return None;
        }
        self.step().map(|link| (link.run, link.key)).or(self.details.for_step)
    }
}
