//! What a workflow run and its retries, which form a chain, know about their results. Each retry takes the whole record
//! over from the run before it, so only the newest run of a chain is ever read.

use bincode::{Decode, Encode};

use super::step::StepKey;
use super::step_set::StepSet;
use crate::{RunId, TaskId};

/// How a run relates to the earlier runs of its chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Chain {
    /// Its payload differs from that of the run that it retries.
    pub has_new_payload: bool,
    /// Some of its results may have been made for another payload.
    pub had_other_payload: bool,
    /// The results that it takes over must never be undone.
    pub seals: bool,
    /// It starts no step, and only undoes what stands.
    pub only_undoes: bool,
    /// For a child workflow and its retries: the task and the version of the top-level run.
    pub root: Option<(TaskId, u32)>,
}

/// How far a retry has got with taking over the record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Carrying {
    /// Steps that run again on purpose, and whose successors have yet to be marked as such.
    pub repeated: StepSet,
    /// The next step, and the position among its items.
    pub step: u32,
    pub position: u32,
}

/// How far the undo of a step with `for_each` has got. It visits the items from the last to the first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Undoing {
    pub step: u32,
    pub items_left: u32,
    /// The undo of an item that began last.
    pub current: Option<StepKey>,
    /// Whether the step's one undo has anything to do.
    pub has_results: bool,
    /// The [`crate::StepRecord::made_by`] of those results, if they all have the same.
    pub made_by: Option<RunId>,
    /// That undo has succeeded, and this pass frees the items' `dedup` keys.
    pub frees_keys: bool,
}
