//! The state of a workflow run: one row for the run, and one for each step, item and undo that has made progress.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::compiled::GraphHeader;
use super::step_set::{ReadySteps, StepSet};
use crate::internal::codec::Versioned;
use crate::{Json, Origin, RunId, RunState, TaskId, Timestamp, Token};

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
    /// An item of a `for_each`, from 0.
    Item(u32),
}

impl StepKey {
    pub fn whole(step: u32) -> Self {
        Self { step, part: StepPart::Whole }
    }

    pub fn undo(step: u32) -> Self {
        Self { step, part: StepPart::Undo }
    }

    pub fn item(step: u32, item: u32) -> Self {
        Self { step, part: StepPart::Item(item) }
    }

    /// Returns the item's index, if the key is that of an item.
    pub fn item_index(self) -> Option<u32> {
        if let StepPart::Item(item) = self.part { Some(item) } else { None }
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

impl StepLink {
    /// Returns the headers that tell a webhook about its step. A command's variables have the same names.
    pub fn fields(&self) -> impl Iterator<Item = (&'static str, String)> {
        let part = match self.key.part {
            StepPart::Whole => None,
            StepPart::Undo => Some(("campanile-undo", "true".to_owned())),
            StepPart::Item(item) => Some(("campanile-item", item.to_string())),
        };
        let (workflow, run, step) = (self.workflow.clone(), self.run.to_string(), self.step.clone());
        [("campanile-workflow", workflow), ("campanile-workflow-run-id", run), ("campanile-step", step)]
            .into_iter()
            .chain(part)
    }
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
    AwaitingEvent(crate::EventKey),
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

/// The row of a step, an item or an undo. A missing row equals the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct StepRow {
    pub stage: StepStage,
    pub needs: NeedCounts,
    pub run: Option<RunId>,
    /// Whether `run` is removed with this row. See [`StepLink::is_owned`].
    pub owns_run: bool,
    pub started_at: Option<Timestamp>,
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
    /// The step's number in the run that this run retries, if its items or its child workflow may keep their results.
    pub resumes: Option<u32>,
}

impl StepRow {
    /// Returns an upper bound on the length of the step's output.
    pub fn output_size(&self) -> u64 {
        let items = self.items.filter(|_| self.stage.state() == StepState::Succeeded);
        let list = |items: Items| items.output_bytes + u64::from(items.counts.total) * "null,".len() as u64 + 2;
        items.map_or(self.output_bytes.into(), list)
    }
}

impl Versioned for StepRow {
    const NAME: &'static str = "step";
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
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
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
    /// The callers that `not_by_starter` refuses: the first starter, and the caller of the latest retry.
    pub starters: Vec<String>,
    pub cause: Option<Box<crate::Cause>>,
    /// The number of the first event that the run's steps see. 0 if no step waits for events.
    pub events_from: u64,
}

crate::internal::codec::extended_layout! {
    WorkflowContext, [task, version, namespace, name, scheduled_at, origin, trace, starters], [cause, events_from]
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
        if matches!(self.phase, Phase::Undo(_)) { StepKey::undo(step) } else { StepKey::whole(step) }
    }

    /// Returns the state of a step as clients see it.
    pub fn state_of(&self, step: u32, row: &StepRow) -> StepState {
        let unstarted =
            if step < self.graph.steps { self.unstarted } else { self.forced.then_some(StepState::Cancelled) };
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
    /// For a step or an undo in [`StepStage::Evaluating`].
    Start { key: StepKey, result: Result<StepStart, String> },
    /// The payloads of the items from `first` on, for a step in [`StepStage::Items`].
    Items { step: u32, first: u32, payloads: Vec<Result<Json, String>> },
    /// For a step in [`StepStage::CheckingSignal`].
    Signal { step: u32, result: Result<(), String> },
    /// For a run in [`Phase::Output`].
    Output(Result<Json, String>),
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
            Self::Start { .. } | Self::Signal { .. } | Self::Output(Err(_)) => (1, 0),
        }
    }
}
