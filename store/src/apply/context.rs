//! [`Apply`], the context of every command handler: the state as the entry has changed it so far, new ids, effects and
//! rejections.

use campanile_model::{
    Code, Gap, Level, LogPosition, NodeId, OccurrenceId, Rejection, Reply, Restored, Rule, Run, ShardId, ShardOwner,
    TaskChange, TaskId, TaskName, TaskReply, TaskState, TaskStatus, Timestamp, Token, WorkCause,
};
use campanile_seam::{planted, probe_row, sometimes};

use super::StateCache;
use crate::attempt_error::AttemptError;
use crate::effect::{Effect, RunChange};
use crate::engine::Read;
use crate::error::StoreError;
use crate::overlay::{Layered, Overlay};
use crate::{legacy, schema};

use super::notice::Notices;

/// Why a handler stops early.
pub(super) enum ApplyError {
    /// The command is rejected, and nothing was written for it.
    Rejected(Rejection),
    /// A storage error, which is fatal to the node.
    Failed(StoreError),
}

impl From<StoreError> for ApplyError {
    fn from(error: StoreError) -> Self {
        Self::Failed(error)
    }
}

/// The result of a command handler.
pub(super) type ApplyResult<T = Reply> = Result<T, ApplyError>;

pub(super) fn reject<T>(code: Code, message: impl Into<String>) -> ApplyResult<T> {
    Err(ApplyError::Rejected(Rejection::new(code, message)))
}

/// The context for applying one log entry.
pub(super) struct Apply<'a> {
    /// The state before this batch.
    pub base: &'a dyn Read,
    pub overlay: &'a mut Overlay,
    pub cached: &'a mut StateCache,
    effects: &'a mut Vec<Effect>,
    pub index: u64,
    /// The entry's timestamp. Handlers must use no other clock.
    pub time: Timestamp,
    /// How many log positions the entry has allocated so far.
    pub next_position: u32,
    /// The log position behind [`Apply::shared_token`], once allocated.
    pub shared_position: Option<LogPosition>,
    /// How many waiting runs this entry has admitted because a limit was raised or a rate slot came due: see
    /// [`Apply::on_concurrency_changed`].
    pub admitted_in_entry: u32,
    /// Whether the command comes from an authenticated caller rather than from the cluster itself.
    pub is_external: bool,
    /// Whether the command repeated an earlier request, and only got the stored reply.
    pub is_repeated: bool,
    /// The name of the authenticated caller, for the commands that start or signal runs, or send events.
    pub caller: Option<String>,
    pub notices: Notices,
    /// See [`Apply::advance_freed_lines`].
    pub freed_lines: std::collections::VecDeque<Vec<u8>>,
}

impl<'a> Apply<'a> {
    pub fn new(
        base: &'a dyn Read,
        overlay: &'a mut Overlay,
        cached: &'a mut StateCache,
        effects: &'a mut Vec<Effect>,
        index: u64,
        time: Timestamp,
    ) -> Self {
        Self {
            base,
            overlay,
            cached,
            effects,
            index,
            time,
            next_position: 0,
            shared_position: None,
            admitted_in_entry: 0,
            is_external: false,
            is_repeated: false,
            caller: None,
            notices: Notices::new(),
            freed_lines: Default::default(),
        }
    }

    /// The cluster's feature level.
    pub fn level(&self) -> Level {
        self.cached.globals.level
    }

    /// Returns the id of a task's work for a cause. Below level 17 it has none.
    pub fn derived_id(&self, task: TaskId, cause: WorkCause<'_>) -> Option<OccurrenceId> {
        (self.level().has(Rule::WorkIds)).then(|| cause.id(task))
    }

    /// Returns the gap of the latest restore.
    pub fn gap(&self) -> Option<Gap> {
        self.cached.globals.restored.and_then(|restored| restored.gap)
    }

    /// Returns whether this is a restored cluster whose gap has not ended.
    pub fn is_in_gap(&self) -> bool {
        self.cached.globals.restored.is_some_and(Restored::is_in_gap)
    }

    /// Returns the text that an attempt record stores for `error`.
    pub fn error_text(&self, error: AttemptError<'_>) -> String {
        legacy::attempt_error(self.level(), error)
    }

    /// Returns the state, including this entry's changes so far.
    pub fn read(&self) -> Layered<'_> {
        Layered { base: self.base, overlay: self.overlay }
    }

    /// Allocates a unique log position, from which ids and fencing tokens are made.
    pub fn next_log_position(&mut self) -> LogPosition {
        let position = LogPosition::new(self.index, self.next_position);
        if !planted!(ReuseRunId) {
            self.next_position += 1;
        }
        position
    }

    pub fn emit(&mut self, effect: Effect) {
        probe_row!(Detail, campanile_seam::sim::Detail::Hint(effect.hint()));
        self.effects.push(effect);
    }

    /// Adds to the batch's summary of a namespace.
    pub fn record_activity(&mut self, namespace: &str, add: impl FnOnce(&mut crate::effect::Activity)) {
        if let Some(cached) = self.cached.namespaces.get_mut(namespace) {
            add(cached.activity.get_or_insert_default());
        }
    }

    /// Emits the run's current state for event subscribers.
    pub fn emit_run_changed(&mut self, run: &Run) {
        let Run { id, task, state, attempt, .. } = *run;
        let workflow_run = run.step().map(|link| link.run);
        self.emit(Effect::RunChanged(RunChange {
            index: self.index,
            at: self.time,
            run: id,
            task,
            state,
            attempt,
            workflow_run,
        }));
    }

    pub fn save_task(&mut self, task: &TaskState) {
        schema::put_task(self.overlay, task);
    }

    /// Finds the task that a client names, or rejects the command.
    pub fn existing_task(&self, name: &TaskName) -> ApplyResult<TaskState> {
        self.check_namespace(&name.namespace)?;
        match schema::find_task(&self.read(), name)? {
            Some(task) => Ok(task),
            None => reject(Code::TaskNotFound, format!("there is no task {:?}", name.name)),
        }
    }

    /// Rejects a change to a task that has an undecided due occurrence. The leader must decide that occurrence first,
    /// in the same entry.
    pub fn check_nothing_due(&self, task: &TaskState) -> ApplyResult<()> {
        match task.next.filter(|_| !task.is_held(self.level())) {
            Some(next) if next.due_at <= self.time && !planted!(ChangeOvertakes) => {
                sometimes!(NotSettled);
                reject(Code::Conflict, format!("the occurrence due at {} is not decided yet", next.due_at))
            }
            _ => Ok(()),
        }
    }

    /// Like [`Self::check_nothing_due`], but an active task's occurrences in the gap of a restore may stay undecided.
    pub fn check_settled(&self, task: &TaskState) -> ApplyResult<()> {
        if self.is_in_gap() && task.status == TaskStatus::Active { Ok(()) } else { self.check_nothing_due(task) }
    }

    /// Builds the reply to a task change that cancelled `cancelled` buffered runs.
    pub fn task_reply(&self, task: &TaskState, change: TaskChange, cancelled: u32) -> Reply {
        let cancelled = if self.level().has(Rule::CancelledCount) { cancelled } else { 0 };
        let TaskState { id, version, status, next, .. } = *task;
        Reply::Task(TaskReply { id, version, change, status, next, cancelled })
    }

    /// Returns the current owner of the task's shard, which delivers its runs.
    pub fn shard_owner(&self, task: TaskId) -> ShardOwner {
        self.cached.shards.shards[usize::from(ShardId::of(task).0)]
    }

    /// Returns whether no node can still be working on an attempt: its node was fenced after it began, or it never had
    /// one.
    pub fn is_fenced(&self, owner: NodeId, token: Token) -> bool {
        owner == NodeId::default() || self.cached.nodes.get(&owner).is_some_and(|node| token < node.fence)
    }
}

pub(super) fn check_version(task: &TaskState, expected: Option<u32>) -> ApplyResult<()> {
    match expected {
        Some(version) if version != task.version => {
            reject(Code::VersionMismatch, format!("the task is at version {}, not {version}", task.version))
        }
        _ => Ok(()),
    }
}
