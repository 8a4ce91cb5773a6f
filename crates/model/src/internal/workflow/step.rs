//! The state of a step, an item or an undo of a workflow run. It has a row once it has made progress.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::record::{StepHistory, WorkRecord};
use crate::internal::codec::{Versioned, extended_layout};
use crate::{EventKey, RunId, Timestamp};

/// Addresses a step of a workflow run, one of its items, or its undo.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct StepKey {
    /// The step's number in its [`crate::Graph`].
    pub step: u32,
    pub part: StepPart,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum StepPart {
    Whole,
    Undo,
    /// An item of a `for_each`, from 0. From [`StepKey::FIRST_CARRIED`] on, an item of an earlier run of the chain.
    Item(u32),
    /// The undo of the item with this number.
    ItemUndo(u32),
}

impl StepKey {
    pub const FIRST_CARRIED: u32 = 1 << 24;

    pub fn whole(step: u32) -> Self {
        Self { step, part: StepPart::Whole }
    }

    pub fn undo(step: u32) -> Self {
        Self { step, part: StepPart::Undo }
    }

    pub fn item(step: u32, item: u32) -> Self {
        Self { step, part: StepPart::Item(item) }
    }

    /// Returns the key of the undo of this step or item alone.
    pub fn own_undo(self) -> Self {
        match self.part {
            StepPart::Item(item) => Self { part: StepPart::ItemUndo(item), ..self },
            _ => Self::undo(self.step),
        }
    }

    /// Returns the key of the step or item that this undo is for.
    pub fn undone(self) -> Self {
        match self.part {
            StepPart::ItemUndo(item) => Self::item(self.step, item),
            _ => Self::whole(self.step),
        }
    }

    /// Returns where the row of this undo is kept if it ran before the steps, so that it can run again after them.
    pub fn first_undo(self) -> Self {
        let position = if let StepPart::ItemUndo(item) = self.part { 1 + item } else { 0 };
        Self { part: StepPart::ItemUndo(2 * Self::FIRST_CARRIED + position), ..self }
    }

    pub fn is_undo(self) -> bool {
        matches!(self.part, StepPart::Undo | StepPart::ItemUndo(_))
    }

    /// Returns the item's index, if the key is that of an item in the run's own list, or of its undo.
    pub fn item_index(self) -> Option<u32> {
        match self.part {
            StepPart::Item(item) | StepPart::ItemUndo(item) => (item < Self::FIRST_CARRIED).then_some(item),
            StepPart::Whole | StepPart::Undo => None,
        }
    }
}

/// Connects a run to the step that started it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StepLink {
    /// The workflow's run.
    pub run: RunId,
    pub key: StepKey,
    /// The names of the workflow's task and of the step.
    pub workflow: String,
    pub step: String,
    /// Whether the step has a `target`. Its run then belongs to the workflow's task, has no ledger entry, and is removed
    /// with the workflow's run. The run of a `task` step is an ordinary run of that task.
    pub is_owned: bool,
}

/// The state of a step or of an item. A step's retries happen inside `running`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StepState {
    /// The step has not started.
    Waiting,
    /// The step has started. It may be waiting for a worker, a time, a signal or an event.
    Running,
    Succeeded,
    Failed,
    Cancelled,
    /// A condition kept the step from running.
    Skipped,
    /// A failure kept the step from running.
    Blocked,
}

impl StepState {
    pub fn has_ended(self) -> bool {
        !matches!(self, Self::Waiting | Self::Running)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Skipped => "skipped",
            Self::Blocked => "blocked",
        }
    }
}

/// How many steps, or items of a step, are in each state. Counts of zero are omitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct StepCounts {
    pub total: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub succeeded: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub failed: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub cancelled: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub skipped: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub blocked: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub running: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub waiting: u32,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl StepCounts {
    /// Returns the counts of `total` steps that are all waiting.
    pub fn waiting(total: u32) -> Self {
        Self { total, waiting: total, ..Self::default() }
    }

    /// Returns how many have ended.
    pub fn ended(&self) -> u32 {
        self.total - self.waiting - self.running
    }

    /// Moves `count` steps from one state to another.
    #[doc(hidden)]
    pub fn shift(&mut self, count: u32, from: StepState, to: StepState) {
        *self.of(from) -= count;
        *self.of(to) += count;
    }

    fn of(&mut self, state: StepState) -> &mut u32 {
        match state {
            StepState::Waiting => &mut self.waiting,
            StepState::Running => &mut self.running,
            StepState::Succeeded => &mut self.succeeded,
            StepState::Failed => &mut self.failed,
            StepState::Cancelled => &mut self.cancelled,
            StepState::Skipped => &mut self.skipped,
            StepState::Blocked => &mut self.blocked,
        }
    }
}

/// The progress of a step, an item or an undo. It is finer than the [`StepState`] that clients see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum StepStage {
    #[default]
    Waiting,
    /// The step's turn has come, and the leader is to evaluate its expressions.
    Evaluating,
    /// Its payload is stored, and it starts as soon as the workflow run is not paused.
    Evaluated,
    /// It waits for the run that it started.
    Started,
    /// It was deduplicated, and waits for the run that holds the key.
    Deduplicated,
    Sleeping,
    AwaitingSignal,
    /// The signal has arrived, and the leader is to evaluate `fail_unless`.
    CheckingSignal,
    /// It runs its items.
    Items,
    Ended(StepState),
    /// It waits for an event whose `match` has this value.
    AwaitingEvent(EventKey),
    /// It starts again when its timer expires: for its next round or attempt, or because a limit refused its run.
    Delayed,
    /// A round has succeeded, and the leader is to evaluate `repeat.until`.
    CheckingRound,
}

impl StepStage {
    pub fn state(self) -> StepState {
        match self {
            Self::Waiting | Self::Evaluating | Self::Evaluated => StepState::Waiting,
            Self::Ended(state) => state,
            _ => StepState::Running,
        }
    }
}

/// The row of a step, an item or an undo. A missing row equals the default. `transitions.rs` has its legal states.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StepRow {
    pub stage: StepStage,
    pub needs: NeedCounts,
    pub run: Option<RunId>,
    /// Whether `run` is removed with this row. See [`StepLink::is_owned`].
    pub owns_run: bool,
    pub started_at: Option<Timestamp>,
    /// Before an event step has ended: when its time was up.
    pub finished_at: Option<Timestamp>,
    /// When the sleep ends or the wait times out.
    pub until: Option<Timestamp>,
    /// Why the step did not succeed. Before the step has ended, why it is going to fail.
    pub detail: String,
    pub items: Option<Items>,
    /// The length of the output, which has a row of its own. 0 if there is none.
    pub output_bytes: u32,
    /// The caller that sent a signal. Empty without authentication.
    pub signalled_by: Option<String>,
    /// Whether the result was copied from the run that this run retries.
    pub kept: bool,
    /// Below level 17: the step's number in the run that this run retries, if its items or its child workflow may keep
    /// their results.
    pub resumes: Option<u32>,
    pub record: StepRecord,
    /// How many items of earlier runs the step has taken over. See [`StepKey::FIRST_CARRIED`].
    pub carried_items: u32,
    /// How many rounds of a `repeat`, or runs of a `task`, have ended.
    pub rounds: u32,
    /// Whether an attempt may have had its effect, although it did not succeed.
    pub is_unknown: bool,
    /// Whether a person has rejected the step, or one in its child workflow. [`Self::detail`] has their reason.
    pub is_rejected: bool,
    /// For [`crate::Join::First`]: the need that succeeded first, and on the other needs that they are stopped for it.
    pub winner: Option<u32>,
    pub has_lost: bool,
    /// The numbers of the events that this step and its ancestors have taken.
    pub events: Vec<u64>,
    /// What the sender of the signal has said about it.
    pub comment: String,
    pub work: WorkRecord,
    pub history: StepHistory,
}

extended_layout! {
    StepRow,
    [stage, needs, run, owns_run, started_at, finished_at, until, detail, items, output_bytes, signalled_by, kept, resumes],
    [record, carried_items, rounds, is_unknown, is_rejected, winner, has_lost, events],
    [comment],
    [work, history],
}

impl StepRow {
    /// Returns the counts of the items whose outputs make up the step's, once it has ended.
    pub fn ended_items(&self) -> Option<Items> {
        self.items.filter(|_| self.stage.state().has_ended())
    }

    /// Returns an upper bound on the length of the step's output.
    pub fn output_size(&self) -> u64 {
        let list = |items: Items| items.output_bytes + u64::from(items.counts.total) * "null,".len() as u64 + 2;
        self.ended_items().map_or(self.output_bytes.into(), list)
    }

    /// Returns whether the step or item has a result that has not been undone, from this run or an earlier one.
    pub fn stands(&self) -> bool {
        self.record.stands || self.stage.state() == StepState::Succeeded
    }

    /// Returns whether it has a result that a failure of the run undoes.
    pub fn is_undoable(&self) -> bool {
        self.stands() && self.record.is_own()
    }

    /// Returns how many items of a `for_each` may have a result: those that have started, and the carried ones.
    pub fn item_rows(&self) -> u32 {
        self.items.map_or(0, |items| items.started) + self.carried_items
    }

    /// Returns the key of one of the [`Self::item_rows`].
    pub fn item_key(&self, step: u32, position: u32) -> StepKey {
        let carried = position.checked_sub(self.items.map_or(0, |items| items.started));
        StepKey::item(step, carried.map_or(position, |carried| StepKey::FIRST_CARRIED + carried))
    }
}

impl Versioned for StepRow {
    const NAME: &'static str = "step";
}

/// What a run and the earlier runs of its chain have done for a step or an item.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct StepRecord {
    /// An earlier run made a result that has not been undone. The step takes it instead of starting.
    pub stands: bool,
    /// The length of the earlier output, which is stored as the step's own. Undos can read it.
    pub output_bytes: u32,
    /// The run that made the earlier result.
    pub run: Option<RunId>,
    /// The result is that of a run that succeeded.
    pub is_sealed: bool,
    /// The result is that of another caller's run with the same `dedup` key.
    pub is_shared: bool,
    /// For a `task`: its latest run, which a retry continues from.
    pub latest: Option<RunId>,
    /// Whether `latest` counts this row among its [`crate::WorkflowRun::holders`].
    pub holds_latest: bool,
    /// The `dedup` key that `latest` has taken.
    pub dedup: Option<String>,
    /// The key of the event that is the result.
    pub event_key: Option<EventKey>,
    /// The run of the chain that made the result, if the payload has changed since. The undo sees that run's payload.
    pub made_by: Option<RunId>,
    /// The run of an undo's `task` that did not succeed, which the next undo continues.
    pub undo_run: Option<RunId>,
}

impl StepRecord {
    /// Returns whether the chain may undo the result.
    pub fn is_own(&self) -> bool {
        !self.is_sealed && !self.is_shared
    }
}

/// How the needs of a step have ended so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct NeedCounts {
    /// Includes optional steps that failed.
    pub succeeded: u32,
    pub skipped: u32,
    /// Failed, cancelled or blocked.
    pub failed: u32,
}

impl NeedCounts {
    pub fn ended(self) -> u32 {
        self.succeeded + self.skipped + self.failed
    }
}

/// The progress of a `for_each`. Items start in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Items {
    pub counts: StepCounts,
    /// How many items have their payloads.
    pub evaluated: u32,
    /// How many items have started.
    pub started: u32,
    /// The total length of the items' outputs.
    pub output_bytes: u64,
}
