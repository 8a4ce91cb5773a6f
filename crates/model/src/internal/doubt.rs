//! Judges from a run's attempts whether its work was done, was not done, or is in doubt.

pub mod legacy;

use crate::api::FailureKind;
use crate::{AttemptRecord, AttemptResult, Level, OccurrenceId, Run, RunState, WorkState};

impl FailureKind {
    /// Returns what the status of a failed webhook says about its work.
    #[doc(hidden)]
    pub fn of_status(status: i32) -> Self {
        match status {
            400..500 | 503 => Self::Refused,
            // A success fails only if its output is unusable. A gateway does not know what its receiver did.
            200..300 | 502 | 504 => Self::Unknown,
            _ => Self::Error,
        }
    }
}

impl AttemptRecord {
    fn failure_kind(&self) -> FailureKind {
        self.failure.unwrap_or_else(|| legacy::failure_of(self.status, &self.error, Level::V18))
    }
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
            AttemptResult::Failed => attempt.failure_kind() == FailureKind::Unknown,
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
            && self.attempts.last().is_some_and(|last| last.failure_kind() != FailureKind::Stopped)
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
        format!("run {0} {left}, which `campanile run get {0}` shows; {1}", self.id, self.how_to_settle())
    }

    /// Gives the commands that end what the run has left unsettled, and that repeat nothing else.
    pub fn how_to_settle(&self) -> String {
        let id = self.id;
        let step = if self.is_workflow() || self.details.journal.is_some() { " STEP" } else { "" };
        let settle = format!("record what happened with `campanile run settle {id}{step} --made` or `--not-made`");
        match (self.is_workflow(), self.state == RunState::Succeeded) {
            (true, true) if self.in_doubt() == 0 => {
                "finish it in the run of the child workflow, with `campanile workflow retry CHILD --undo`".to_owned()
            }
            (true, false) if self.in_doubt() == 0 => {
                format!("finish the undos with `campanile workflow retry {id} --undo`")
            }
            (true, true) => {
                format!("send only the failed steps again with `campanile workflow retry {id}`, or {settle}")
            }
            (true, false) if self.details.owes_undo || self.state == RunState::Cancelled => {
                format!("finish the undos with `campanile workflow retry {id} --undo --resend`, or {settle}")
            }
            (true, false) => format!("go on with `campanile workflow retry {id}`, or {settle}"),
            (false, true) => settle,
            (false, false) => format!("send it again under its id with `campanile run retry {id}`, or {settle}"),
        }
    }

    /// Returns whether a finished workflow run has left an undo that no retry has taken over.
    pub fn owes_undo(&self) -> bool {
        self.details.owes_undo && self.details.retried_as.is_none()
    }
}
