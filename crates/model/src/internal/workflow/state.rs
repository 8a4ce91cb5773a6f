//! The state of a workflow run, and the results of its expressions.

use bincode::{Decode, Encode};

use super::chain::{Carrying, Chain, Undoing};
use super::compiled::GraphHeader;
use super::record::Recovery;
use super::step::{StepCounts, StepKey, StepRow, StepState};
use super::step_set::{ReadySteps, StepSet};
use crate::internal::codec::{Versioned, extended_layout};
use crate::{EventWait, Json, Origin, RunId, RunState, TaskId, Timestamp, Token};

/// The phases of a workflow run, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Phase {
    /// A retry copies the results that it keeps.
    Keeping,
    Steps,
    /// The leader is to evaluate the workflow's `output`.
    Output,
    /// Steps are undone one at a time, and this one is next.
    Undo(Option<u32>),
    Finally,
    /// Nothing is left to do.
    Done,
    /// Retention removes the run's rows, because its task expires or else because its task has too many runs.
    Removing {
        task_expires: bool,
    },
}

/// The row of a workflow run, beside its [`crate::Run`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkflowRun {
    pub id: RunId,
    /// What the runs of steps take from the workflow's run.
    pub context: WorkflowContext,
    pub graph: GraphHeader,
    pub phase: Phase,
    /// The run's token, once its task's overlap policy and limits have let it start.
    pub token: Option<Token>,
    pub paused: bool,
    /// How the run is going to end, once that is decided, and why.
    pub outcome: Option<RunState>,
    pub error: String,
    /// Set when the `steps` are stopped: the state of those that have not started. Their rows are not rewritten.
    pub unstarted: Option<StepState>,
    /// Whether the run itself has been ended, so that no undo and no `finally` runs.
    pub forced: bool,
    /// The time by which workers must end the runs of cancelled steps, if the cancel has a grace period.
    pub stop_by: Option<Timestamp>,
    /// The states of the `steps`, without `unstarted` applied.
    pub counts: StepCounts,
    /// Steps whose join holds, and `for_each` steps that can start another item.
    pub ready: ReadySteps,
    /// Steps that have left `ready` and have not ended.
    pub active: StepSet,
    /// What counts against `parallel`: each active step, and each of its running items but the first.
    pub permits: u32,
    /// Active steps that may be able to go on.
    pub changed: StepSet,
    /// Active steps that wait for the leader to evaluate expressions.
    pub evaluating: StepSet,
    /// Ended steps that have yet to be counted into their successors.
    pub ended: StepSet,
    /// The step that is being counted into its successors, and the position of the next one.
    pub counting: Option<(u32, u32)>,
    /// The next step and item of a pass over everything that is active, which follows a stop or a resume.
    pub sweep: Option<(u32, u32)>,
    /// No timer of a step is earlier than this.
    pub next_timer: Option<Timestamp>,
    pub deadline: Option<Timestamp>,
    /// The time of the run's timer in the time index.
    pub wake_at: Option<Timestamp>,
    /// The workflow runs above this one, from the root down.
    pub ancestors: Vec<RunId>,
    /// For a root: the steps and items of this run and of all runs below it.
    pub size: u32,
    pub retry: Option<RetrySource>,
    /// How many results of steps were copied from the retried run.
    pub kept: u32,
    /// How many retries still read this run's rows. Retention keeps it meanwhile.
    pub readers: u32,
    /// `None` for a run that began below level 17.
    pub chain: Option<Chain>,
    pub carrying: Option<Carrying>,
    pub undoing: Option<Undoing>,
    /// Whether results stand that have an undo, here or in a child workflow.
    pub has_undos: bool,
    /// How many undos have failed, here or in a child workflow, and why the first did.
    pub failed_undos: u32,
    pub undo_error: String,
    /// Whether one of those may have had its effect, or a part of it.
    pub has_unknown_undo: bool,
    /// When the undos or the `finally` steps run out of time.
    pub cleanup_by: Option<Timestamp>,
    /// How many steps of other runs may have to undo or continue this one. Retention keeps it meanwhile.
    pub holders: u32,
    /// How many runs its steps have started that have not ended.
    pub live_runs: u32,
    /// Active steps that wait for room in the quota of live runs.
    pub held_back: StepSet,
    pub events: EventPosition,
    /// Which step a person has rejected, here or in a child workflow, and why. Empty if none.
    pub rejection: String,
    pub recovery: Recovery,
    /// For a child workflow: the latest [`crate::WorkRecord::since`] of the steps before it in its parents.
    pub newest_in_parents: Option<RunId>,
    /// Whether an earlier run of its chain, or of a parent's, has undone results or has left that to this one.
    pub follows_undo: bool,
    /// For a top-level run: all its `steps` have succeeded. It then owes no undo, even if a `finally` step fails.
    pub has_succeeded_steps: bool,
}

extended_layout! {
    WorkflowRun,
    [
        id, context, graph, phase, token, paused, outcome, error, unstarted, forced, stop_by, counts, ready, active,
        permits, changed, evaluating, ended, counting, sweep, next_timer, deadline, wake_at, ancestors, size, retry, kept,
        readers,
    ],
    [
        chain, carrying, undoing, has_undos, failed_undos, undo_error, has_unknown_undo, cleanup_by, holders, live_runs,
        held_back, events,
    ],
    [rejection],
    [recovery],
    [newest_in_parents, follows_undo, has_succeeded_steps],
}

/// What a workflow run shares about events with its child workflows and its retries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct EventPosition {
    /// The first event that they all see. `None` if none of them waits for events.
    pub first: Option<u64>,
    /// For a root: what its child workflows wait for.
    pub of_children: Vec<EventWait>,
    /// The events that were taken before the step that started this run, and those that its own steps have taken.
    pub taken_before: Vec<u64>,
    pub taken: Vec<u64>,
    /// For a run that did not succeed: until when events are kept for its retry.
    pub kept_until: Option<Timestamp>,
}

impl Versioned for WorkflowRun {
    const NAME: &'static str = "workflow run";
}

/// See [`WorkflowRun::context`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkflowContext {
    pub task: TaskId,
    pub version: u32,
    pub namespace: String,
    /// The task's name.
    pub name: String,
    pub scheduled_at: Timestamp,
    pub origin: Origin,
    pub trace: Option<String>,
    /// The callers that `not_by_starter` refuses: those that started the run, retried it or caused it.
    pub starters: Vec<String>,
    pub cause: Option<Box<crate::Cause>>,
    /// The number of the first event that the run's steps see. 0 if no step waits for events.
    pub events_from: u64,
    /// The run's id, from which those of its steps are derived. `None` if it began below level 17.
    pub occurrence: Option<crate::OccurrenceId>,
}

extended_layout! {
    WorkflowContext, [task, version, namespace, name, scheduled_at, origin, trace, starters], [cause, events_from],
    [occurrence]
}

/// The run from which a retry keeps results.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RetrySource {
    pub run: RunId,
    pub version: u32,
    /// Steps that run again whatever their results were, by their numbers in the new run.
    pub from: StepSet,
    /// Whether optional steps that failed run again.
    pub repeats_optional: bool,
}

impl WorkflowRun {
    /// The error of a cancelled run.
    pub const CANCELLED: &str = "the run was cancelled";

    /// See [`RetrySource::repeats_optional`].
    pub fn repeats_optional(&self) -> bool {
        self.retry.as_ref().is_some_and(|retry| retry.repeats_optional)
    }

    /// Creates the state of a run that has no ready step yet.
    pub fn new(id: RunId, context: WorkflowContext, graph: GraphHeader) -> Self {
        Self {
            id,
            context,
            graph,
            phase: Phase::Steps,
            token: None,
            paused: false,
            outcome: None,
            error: String::new(),
            unstarted: None,
            forced: false,
            stop_by: None,
            counts: StepCounts::default(),
            ready: ReadySteps::default(),
            active: StepSet::default(),
            permits: 0,
            changed: StepSet::default(),
            evaluating: StepSet::default(),
            ended: StepSet::default(),
            counting: None,
            sweep: None,
            next_timer: None,
            deadline: None,
            wake_at: None,
            ancestors: Vec::new(),
            size: 0,
            retry: None,
            kept: 0,
            readers: 0,
            chain: None,
            carrying: None,
            undoing: None,
            has_undos: false,
            failed_undos: 0,
            undo_error: String::new(),
            has_unknown_undo: false,
            cleanup_by: None,
            holders: 0,
            live_runs: 0,
            held_back: StepSet::default(),
            events: EventPosition::default(),
            rejection: String::new(),
            recovery: Recovery::default(),
            newest_in_parents: None,
            follows_undo: false,
            has_succeeded_steps: false,
        }
    }

    /// Returns the task and the version that the run keeps.
    pub fn version(&self) -> (TaskId, u32) {
        (self.context.task, self.context.version)
    }

    /// Returns whether the leader has expressions to evaluate.
    pub fn needs_evaluation(&self) -> bool {
        self.phase == Phase::Output || !self.evaluating.is_empty()
    }

    /// Returns whether everything that is active is to be cancelled.
    pub fn is_stopping(&self) -> bool {
        self.forced || (self.phase <= Phase::Steps && self.unstarted.is_some())
    }

    /// Returns the key of the row through which an active step makes progress.
    pub fn active_key(&self, step: u32) -> StepKey {
        match self.phase {
            Phase::Undo(_) => self.undoing.and_then(|undoing| undoing.current).unwrap_or(StepKey::undo(step)),
            _ => StepKey::whole(step),
        }
    }

    /// Returns whether the run follows [`crate::Rule::WorkRecords`]. One that began below that level does not.
    pub fn has_records(&self) -> bool {
        self.recovery.first.is_some()
    }

    /// Returns whether a caller has cancelled the run, also if it has failed since, or has asked only for its undos.
    pub fn is_cancelled(&self) -> bool {
        self.recovery.is_cancelled || self.only_undoes() || self.forced || self.error.starts_with(Self::CANCELLED)
    }

    /// Returns whether a bulk retry only finishes the undos of this failed run.
    pub fn only_undoes_on_replay(&self) -> bool {
        self.is_cancelled() && !self.has_succeeded_steps
    }

    /// Returns whether a finished run should have undone its results.
    pub fn must_undo(&self) -> bool {
        self.outcome != Some(RunState::Succeeded) && !self.has_succeeded_steps
    }

    /// Returns whether results may stand that have an undo. A run from below level 17 does not say.
    pub fn may_have_undos(&self) -> bool {
        self.has_undos || (self.chain.is_none() && self.graph.first_undo.is_some())
    }

    /// Returns whether the run only undoes the results of its chain.
    pub fn only_undoes(&self) -> bool {
        self.chain.is_some_and(|chain| chain.only_undoes)
    }

    /// Returns the state of a step as clients see it.
    pub fn state_of(&self, step: u32, row: &StepRow) -> StepState {
        let skips_finally = self.forced || self.only_undoes();
        let unstarted =
            if step < self.graph.steps { self.unstarted } else { skips_finally.then_some(StepState::Cancelled) };
        unstarted.filter(|_| row.stage.state() == StepState::Waiting).unwrap_or(row.stage.state())
    }

    /// Returns the counts of the `steps` as clients see them.
    pub fn step_counts(&self) -> StepCounts {
        let mut counts = self.counts;
        counts.shift(counts.waiting, StepState::Waiting, self.unstarted.unwrap_or(StepState::Waiting));
        counts
    }
}

/// The result of evaluating expressions, which the leader proposes. It is a no-op unless the step still waits for it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Evaluation {
    /// For a step or an undo in [`crate::StepStage::Evaluating`].
    Start { key: StepKey, result: Result<StepStart, String> },
    /// The payloads of the items from `first` on, for a step in [`crate::StepStage::Items`].
    Items { step: u32, first: u32, payloads: Vec<Result<Json, String>> },
    /// For a step in [`crate::StepStage::CheckingSignal`].
    Signal { step: u32, result: Result<(), String> },
    /// For a run in [`Phase::Output`].
    Output(Result<Json, String>),
    /// The result of `repeat.until`, for a step in [`crate::StepStage::CheckingRound`] after this many rounds.
    Round { step: u32, rounds: u32, result: Result<bool, String> },
    /// For a step in [`crate::StepStage::AwaitingEvent`]: its event, if that was accepted before the one that fired the
    /// run. With `is_last`, its time is up, and no source is behind.
    Wait { step: u32, event: Option<(u64, Json)>, is_last: bool },
    /// For a step with `for_each` in [`crate::StepStage::Evaluating`]: the new values of items of earlier runs that would
    /// get the same input. The step is then evaluated again.
    Matches { step: u32, items: Vec<(StepKey, Json)> },
}

/// What the expressions of a step decide.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum StepStart {
    /// Its `if` is false.
    Skip,
    /// It runs, with the result of its `with` if it has one.
    Run(Option<Json>),
    /// It runs once for each of the `total` items of `list`. If it has a `with`, `payloads` has the first results.
    Items { list: Json, total: u32, payloads: Vec<Result<Json, String>> },
    /// It would be skipped, and that would let a stale result past an approval in its child workflow.
    PassesApproval,
}

impl Evaluation {
    /// Returns the number of payloads that the result holds, and their total length.
    pub fn size(&self) -> (usize, usize) {
        let length = |result: &Result<Json, String>| result.as_ref().map_or_else(String::len, Json::len);
        match self {
            Self::Start { result: Ok(StepStart::Items { list, payloads, .. }), .. } => {
                (1 + payloads.len(), list.len() + payloads.iter().map(length).sum::<usize>())
            }
            Self::Items { payloads, .. } => (payloads.len(), payloads.iter().map(length).sum()),
            Self::Start { result: Ok(StepStart::Run(Some(json))), .. } | Self::Output(Ok(json)) => (1, json.len()),
            Self::Start { result: Err(error), .. } | Self::Signal { result: Err(error), .. } => (1, error.len()),
            Self::Wait { event, .. } => (1, event.as_ref().map_or(0, |(_, data)| data.len())),
            Self::Matches { items, .. } => (items.len(), items.iter().map(|(_, value)| value.len()).sum()),
            Self::Round { result: Err(error), .. } => (1, error.len()),
            Self::Start { .. } | Self::Signal { .. } | Self::Round { .. } | Self::Output(Err(_)) => (1, 0),
        }
    }
}
