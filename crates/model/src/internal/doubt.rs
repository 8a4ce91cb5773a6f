//! Judges from a run's attempts whether its work was done, was not done, or is in doubt.

use crate::{AttemptRecord, AttemptResult, OccurrenceId, Run, RunState, WorkState};

/// How the errors of failed attempts begin that may have had their effect. Every level has stored these texts, and
/// `apply` reads them, so they must not change.
pub mod unanswered {
    pub const CLOSED: &str = "the receiver closed the connection before it answered";
    pub const BROKEN: &str = "the connection to the receiver broke";
    pub const UNREADABLE: &str = "cannot parse the receiver's response headers";
    pub const SHUT_DOWN: &str = "the node shut down before the attempt finished";
    pub const LARGE_CAPTURE: &str = "the captured output is too large";
    pub const LARGE_OUTPUT: &str = "the output has";

    pub(super) const ALL: [&str; 6] = [CLOSED, BROKEN, UNREADABLE, SHUT_DOWN, LARGE_CAPTURE, LARGE_OUTPUT];

    /// What the SDKs, also the released ones, report when a handler has succeeded and its output cannot be stored.
    pub(super) const UNUSABLE_OUTPUT: [&str; 4] =
        ["invalid output: ", "the cluster rejected the output: ", "the output is ", "the output was rejected: "];
}

/// What the error of a durable function's attempt contains if its SDK has stopped it. `apply` reads these texts too.
pub mod stopped {
    /// A body has run, and the journal has no row for that.
    pub const UNSTORED: &str = "a step's result was not stored";
    /// The run has failed for good, and its code could not react.
    pub const FOR_GOOD: &str = "the function cannot go on";
}

impl Run {
    /// Returns the id that the run's target receives. A retry keeps it if it is the same piece of work.
    pub fn work_id(&self) -> OccurrenceId {
        self.details.work_id.unwrap_or_else(|| self.occurrence())
    }

    /// Returns the id and the state of the run's work.
    pub fn work_record(&self) -> crate::WorkRecord {
        crate::WorkRecord { state: self.work_state(), id: Some(self.work_id()), ..Default::default() }
    }

    /// Returns what is known of the work of a run that is no workflow.
    pub fn work_state(&self) -> WorkState {
        let is_refusal = |status: i32| (400..500).contains(&status) && ![408, 409, 425, 429].contains(&status);
        match self.details.work_state {
            _ if self.state == RunState::Succeeded => WorkState::Made,
            None | Some(WorkState::Refused) if self.attempts.iter().any(|it| self.is_unanswered(it)) => {
                WorkState::InDoubt
            }
            // A durable function may have made some of its steps, so no refusal gives it a new id.
            None | Some(WorkState::Refused) if self.details.journal.is_some() => {
                if self.details.in_doubt > 0 {
                    WorkState::InDoubt
                } else {
                    WorkState::NotMade
                }
            }
            Some(state) => state,
            None if self.attempts.last().and_then(|last| last.status).is_some_and(is_refusal) => WorkState::Refused,
            None => WorkState::NotMade,
        }
    }

    /// Returns whether an attempt that did not succeed may have had its effect.
    pub fn is_unanswered(&self, attempt: &AttemptRecord) -> bool {
        match attempt.result {
            _ if self.is_workflow() => false,
            _ if self.details.journal.is_some() && attempt.number <= self.uncounted_attempts() => false,
            AttemptResult::Succeeded => false,
            AttemptResult::OutcomeUnknown | AttemptResult::TimedOut => true,
            AttemptResult::Cancelled => {
                self.flow.as_ref().is_none_or(|flow| flow.cancelled_by <= Some(attempt.ended_at))
            }
            AttemptResult::Failed => {
                let mut texts = unanswered::ALL.iter().chain(&unanswered::UNUSABLE_OUTPUT);
                matches!(attempt.status, Some(200..300 | 502 | 504))
                    || texts.any(|text| attempt.error.starts_with(text))
                    || attempt.error.contains(stopped::UNSTORED)
            }
        }
    }

    /// Returns whether a handler that is not durable may have had its effect, which no key of a step would find.
    pub fn is_in_doubt_as_job(&self) -> bool {
        self.work_state() == WorkState::InDoubt && (self.details.has_job_doubt || self.details.journal.is_none())
    }

    /// Returns whether a durable function's own code has failed the run for good, and so could take its steps back.
    pub fn has_given_up(&self) -> bool {
        self.state == RunState::Failed
            && self.details.work_state == Some(WorkState::Refused)
            && self.attempts.last().is_some_and(|last| !last.error.contains(stopped::FOR_GOOD))
    }

    /// Returns how many pieces of a finished run's work are in doubt. A retry takes them over.
    pub fn in_doubt(&self) -> u32 {
        match self.details.retried_as {
            None if self.is_workflow() => self.details.in_doubt,
            // A durable function may have gone on after a failure that followed a lost answer.
            None if self.state == RunState::Succeeded => self.details.in_doubt,
            None if self.state.is_finished() && self.work_state() == WorkState::InDoubt => self.details.in_doubt.max(1),
            _ => 0,
        }
    }

    /// Says what a run has left that is [in doubt](Self::in_doubt) or [owes an undo](Self::owes_undo).
    pub fn describe_unsettled(&self) -> String {
        let left = if self.in_doubt() > 0 { "has work in doubt" } else { "owes an undo" };
        format!("run {0} {left}; `campanile run get {0}` shows it, and a retry or `run settle` ends that", self.id)
    }

    /// Returns whether a finished workflow run has left an undo that no retry has taken over.
    pub fn owes_undo(&self) -> bool {
        self.details.owes_undo && self.details.retried_as.is_none()
    }
}
