//! What a chain of runs records about each piece of work: a plain run, a step, an item, a round, or the undo of one.
//! [`crate::plan`] turns a record into what a retry does. All of it needs [`crate::Rule::WorkRecords`].

use bincode::{Decode, Encode};

use super::step_set::StepSet;
use crate::{EventKey, Late, OccurrenceId, RunId};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum WorkState {
    /// It was never sent, or every attempt was answered with a failure.
    #[default]
    NotMade,
    /// The same, and the receiver would give the same answer to its id again.
    Refused,
    /// An attempt may have had its effect.
    InDoubt,
    Made,
    Undone,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct WorkRecord {
    pub state: WorkState,
    /// The id that the target has received.
    pub id: Option<OccurrenceId>,
    /// The hash of the input. A result from below level 18 has none.
    pub input: Option<EventKey>,
    /// The workflow run whose variables gave the input.
    pub run: Option<RunId>,
    /// The workflow run in which the result came. For an undo, the one that sent its input first.
    pub since: Option<RunId>,
}

impl WorkRecord {
    pub fn is_in_doubt(&self) -> bool {
        self.state == WorkState::InDoubt
    }

    /// Returns whether a retry may send the work under the id that it has.
    pub fn may_be_resent(&self) -> bool {
        self.is_in_doubt() || (self.state == WorkState::NotMade && self.id.is_some())
    }

    /// For the one undo of several items: returns whether its input has this item's result.
    pub fn covers(&self, item: &Self) -> bool {
        !matches!(self.state, WorkState::InDoubt | WorkState::Made) || item.since <= self.since
    }
}

/// What else a chain knows about a step or an item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct StepHistory {
    /// The record of its undo, until that has a row of its own in this run.
    pub undo: WorkRecord,
    /// The latest [`WorkRecord::since`] of the steps before it.
    pub newest_before: Option<RunId>,
    /// Another input, for which a person has accepted the result.
    pub accepted: Option<EventKey>,
    /// The number of the event that is its result.
    pub event: Option<u64>,
    /// For an item: its index when it last started.
    pub item: Option<u32>,
    /// Its result, or one in its child workflow, is kept from another input.
    pub is_stale: bool,
    /// Its child workflow has a step that depends on all that stands before it. See [`Recovery::is_dependent`].
    pub is_dependent: bool,
    /// A person has settled it, or one of its items, since the run ended.
    pub is_settled: bool,
    /// Its last signal was a rejection, or failed `fail_unless`.
    pub was_rejected: bool,
    /// Its child workflow has yet to repeat every step.
    pub is_repeated: bool,
    /// This run undoes it before any step starts.
    pub undoes_first: bool,
    /// This run has sent it again in order to undo it.
    pub is_resent: bool,
    /// Its join has skipped it, unless the leader finds that this would pass an approval.
    pub is_unneeded: bool,
}

/// What the caller of a retry, or the parent of a child workflow, decides beside [`crate::RetrySource`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RetryOptions {
    /// The steps whose results are accepted for another input.
    pub keep: StepSet,
    /// The names in `from` and in `keep` that go on to a child workflow, each after the number of its step.
    pub child_from: Vec<(u32, String)>,
    pub child_keep: Vec<(u32, String)>,
    /// See [`crate::api::RetryRequest::resend`].
    pub resends: bool,
    pub is_forced: bool,
    /// Child workflows undo their results in their current versions.
    pub uses_latest: bool,
    /// Another retry has continued the chain, and has used its ids.
    pub is_fork: bool,
    /// This chain or a parent's has had a new payload, a new version or a `keep`, so results may be stale.
    pub may_be_stale: bool,
}

impl RetryOptions {
    /// Returns whether `from` names a step of this step's child workflow.
    pub fn repeats_within(&self, step: u32) -> bool {
        self.child_from.iter().any(|(of, _)| *of == step)
    }
}

/// What a workflow run records for its retries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Recovery {
    /// The first run of the chain. `None` for a run that began below level 18, which keeps no records.
    pub first: Option<RunId>,
    pub options: RetryOptions,
    /// The hash of the run's payload.
    pub payload: EventKey,
    /// The latest run that has changed the payload or the version, or something before this run's step in a parent.
    pub newest_before: Option<RunId>,
    /// Whether it has an approval or a `repeatable` step, also in a child workflow.
    pub is_dependent: bool,
    /// Whether a result is kept from another input.
    pub has_stale: bool,
    /// Whether it has yet to finish undos before its steps start.
    pub undoes_first: bool,
    /// Whether it has begun to undo its results after its steps.
    pub has_undone: bool,
    /// Whether a caller has cancelled it, or has asked only for undos.
    pub is_cancelled: bool,
    /// Whether a plan has stopped it, here or in a child workflow.
    pub is_stopped: bool,
    /// Whether an earlier run was rejected, and none has succeeded since.
    pub was_rejected: bool,
    /// The steps that may have work in doubt and, once the run has ended, how many pieces there are.
    pub doubtful: StepSet,
    pub in_doubt: u32,
    /// The events of waits that were undone or repeated. No step takes them again.
    pub spent_events: Vec<u64>,
    /// The event that fired the chain, if a source has read it late.
    pub late: Option<(u64, Late)>,
}
