//! The lifecycle of a run within its task: the overlap policy is applied, the run starts or is buffered, it ends, and
//! the next buffered run starts.
//!
//! A task that tracks its runs lists the live ones in log order. Buffered runs (`overlap: buffer_*`) are always at the
//! end of that list, because a run starts at once only if none is buffered.

pub(crate) mod attempts;
pub(crate) mod counts;
mod dead_letters;
mod delayed;
mod failures;
mod index;
pub(crate) mod manual;
mod on_end;
mod outcomes;
mod part_records;
pub(crate) mod parts;
mod retries;

use super::notice::{Notice, WorkflowStart};
pub use on_end::CALLBACK_LABEL;
pub(crate) use retries::RetryKind;

use campanile_model::codec::{Marked, Trailing};
use campanile_model::{
    AttemptRecord, AttemptResult, Author, BACKUP_QUEUE, FINISHED_KEPT, FairnessBucket, FanOut, Json, Millis, NodeId,
    OnEndState, OnFinish, Origin, Overlap, Parts, QueueBinding, QueueStage, QueuedRun, Reason, Rule, Run, RunContext,
    RunDetails, RunId, RunPolicy, RunPolicyState, RunReply, RunState, ShardOwner, TaskId, TaskName, TaskState,
    TaskStatus, Timestamp, Token, WorkState, WorkerName, limits,
};
use campanile_seam::{knob, sometimes};

use super::context::{Apply, ApplyResult};
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema::RunBlob;
use crate::{lookups, schema};

/// What the overlap policy decides for a new occurrence.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OverlapDecision {
    StartNow,
    /// Wait until the live runs have ended.
    Buffer,
    Skip(Reason),
}

/// Extra input of a run that no schedule fired: a manual run, a retry, a successor or the run of an event.
#[derive(Clone, Debug, Default)]
pub(super) struct RunInput {
    /// Overrides the task's payload.
    pub payload: Option<Json>,
    pub carried: Option<RunContext>,
    /// The run that this one retries.
    pub retry_of: Option<RunId>,
    /// The run whose end triggered this one.
    pub caused_by: Option<RunId>,
    /// For a workflow: the version to run and its policy, instead of the task's current ones.
    pub version: Option<(u32, Box<RunPolicy>)>,
    pub workflow: WorkflowStart,
    /// For a backfill: the past occurrence that the run is for.
    pub scheduled_at: Option<Timestamp>,
    /// For a delayed job: the id that it already has.
    pub id: Option<RunId>,
    pub details: RunDetails,
    /// The run ignores its `dedup` key, and leaves it to others.
    pub takes_no_dedup_key: bool,
    /// The run is a workflow step's, which has already waited for room in the quota of live runs.
    pub has_quota: bool,
}

/// What distinguishes one new run from another. See [`Apply::new_run`].
pub(super) struct NewRun<'p> {
    /// See [`RunInput::id`].
    pub id: Option<RunId>,
    pub task: TaskId,
    pub version: u32,
    pub scheduled_at: Timestamp,
    pub due_at: Timestamp,
    pub origin: Origin,
    pub route: Option<QueueBinding>,
    pub payload: Option<&'p Json>,
    pub flow: Option<RunPolicyState>,
}

impl RunInput {
    /// Returns the task's run policy with this run's resolved keys, or `None` if that is the default policy.
    pub fn policy_for(&self, task: &TaskState) -> Option<RunPolicy> {
        let mut flow = self.version.as_ref().map(|(_, policy)| &**policy).or(task.flow.as_deref()).cloned();
        if let Some(carried) = &self.carried {
            flow.get_or_insert_default().apply_context(carried);
        }
        flow.filter(|flow| *flow != RunPolicy::default())
    }
}

const MAX_STARTERS: usize = 16;

/// The reason of a pause that a receiver has caused. Like the other reason, it is stored.
const GONE: &str = "the receiver answered 410 Gone";

/// Whether another run may be added to the task's list of live runs. Only `allow` and `skip` need a cap: the other
/// overlap policies need the complete list, and bound it themselves.
fn can_track_run(task: &TaskState) -> bool {
    let needs_full_list = !matches!(task.overlap, Overlap::Allow | Overlap::Skip);
    needs_full_list || task.live.len() < knob!(TrackedRuns, limits::TRACKED_RUNS)
}

impl Apply<'_> {
    /// Applies the overlap policy before a new run is created. The policy may cancel live runs.
    pub fn apply_overlap(&mut self, task: &mut TaskState, origin: Origin) -> StoreResult<OverlapDecision> {
        if task.live.is_empty() {
            return Ok(OverlapDecision::StartNow);
        }
        let starts_beside = task.overlap == Overlap::Skip && matches!(origin, Origin::Manual(_));
        if self.backfill_delay(task)? > 0 && !starts_beside {
            return Ok(OverlapDecision::Buffer);
        }
        Ok(match task.overlap {
            Overlap::Allow => OverlapDecision::StartNow,
            Overlap::Skip if !starts_beside => OverlapDecision::Skip(Reason::Overlap),
            Overlap::Skip if self.has_runs_behind_backfill(task)? => OverlapDecision::Buffer,
            Overlap::Skip => OverlapDecision::StartNow,
            Overlap::BufferOne => {
                self.cancel_buffered_runs(task)?;
                OverlapDecision::Buffer
            }
            Overlap::BufferAll if self.buffer_is_full(task)? => {
                sometimes!(BufferFull);
                OverlapDecision::Skip(Reason::BufferFull)
            }
            Overlap::BufferAll => OverlapDecision::Buffer,
            Overlap::CancelOther => {
                // A workflow run stays live for its undos and `finally` steps, unless too many already do.
                let has_room = task.live.len() < knob!(TrackedRuns, limits::TRACKED_RUNS);
                for id in std::mem::take(&mut task.live) {
                    let run = schema::required_live_run(&self.read(), id)?;
                    if has_room && self.cancel_workflow(&run, None) {
                        task.live.push(id);
                    } else {
                        self.end_run_as_cancelled(run, &task.namespace)?;
                    }
                }
                let awaits_cleanup = !task.live.is_empty() && self.level().has(Rule::OverlapAwaitsCleanup);
                if awaits_cleanup { OverlapDecision::Buffer } else { OverlapDecision::StartNow }
            }
        })
    }

    /// Returns whether runs of a task with `overlap: skip` are buffered, and the list has room for another.
    fn has_runs_behind_backfill(&self, task: &TaskState) -> StoreResult<bool> {
        let last = task.live.last().filter(|_| task.history.backfills > 0 && can_track_run(task));
        last.map_or(Ok(false), |last| Ok(schema::required_live_run(&self.read(), *last)?.is_buffered()))
    }

    /// Whether the task has the maximum number of buffered runs. They are at the end of the list, so one lookup is
    /// enough.
    pub fn buffer_is_full(&self, task: &TaskState) -> StoreResult<bool> {
        let Some(index) = task.live.len().checked_sub(knob!(BufferedRuns, limits::BUFFERED_RUNS)) else {
            return Ok(false);
        };
        let run = schema::required_live_run(&self.read(), task.live[index])?;
        Ok(run.is_buffered())
    }

    /// See [`lookups::live_runs_of`].
    pub fn find_live_runs(&self, task: &TaskState, max: usize) -> StoreResult<Vec<RunId>> {
        lookups::live_runs_of(&self.read(), task, max)
    }

    /// Creates the run and the ledger entry of an occurrence. Starts the first attempt unless the run is buffered.
    pub fn start_run(
        &mut self,
        task: &mut TaskState,
        scheduled_at: Timestamp,
        due_at: Timestamp,
        origin: Origin,
        is_buffered: bool,
        input: &RunInput,
    ) -> StoreResult<RunReply> {
        let mut flow = input.policy_for(task).unwrap_or_default();
        flow.dedup.take_if(|_| input.takes_no_dedup_key);
        if let Some(call) = &self.call {
            self.borrow_permit(call.link.run, &mut flow)?;
        }
        let is_workflow = flow.is_workflow;
        let dedup = flow.dedup.clone();
        let is_parent = matches!(flow.fan, Some(FanOut::Whole { .. } | FanOut::Each(_)));
        let fair = input.carried.as_ref().and_then(|carried| carried.fair.clone());
        let has_flow = flow != RunPolicy::default() || input.caused_by.is_some();
        flow.priority = if flow.is_ordered() { 0 } else { input.details.priority.unwrap_or(flow.priority) };
        let flow = has_flow.then(|| {
            let (namespace, caused_by) = (task.namespace.clone(), input.caused_by);
            let parts = is_parent.then(|| Box::new(Parts { fair: fair.clone(), ..Parts::default() }));
            RunPolicyState { flow, namespace, caused_by, parts: Trailing(parts), ..RunPolicyState::default() }
        });
        // A parent is never queued. Its parts are, so workers must be able to find the queue.
        let mut route = task.route.clone().filter(|_| !is_parent && !is_workflow);
        if let Some(route) = task.route.as_ref().filter(|_| is_parent) {
            self.ensure_queue(route);
        }
        if let (Some(route), Some(fair)) = (&mut route, &fair) {
            route.share = FairnessBucket::of(fair);
        }
        if let (Some(route), Some(priority)) = (&mut route, input.details.priority) {
            route.priority = priority;
        }
        let version = input.version.as_ref().map_or(task.version, |(version, _)| *version);
        let payload = input.payload.as_ref();
        let new = NewRun { id: input.id, task: task.id, version, scheduled_at, due_at, origin, route, payload, flow };
        let run = self.new_run(new);
        let is_counted = self.level().has(Rule::Jobs) && !(task.one_shot && origin == Origin::Schedule);
        let starters = self.starters_of(input);
        let occurrence = match input.details.occurrence {
            None if origin == Origin::Schedule => task.details.occurrence.take().map(|id| *id),
            derived => derived,
        };
        let may_delay = if is_buffered { self.backfill_delay(task)? } else { 0 };
        let RunDetails { turn, has_tagged_id, .. } = *run.details;
        let mut details = Marked(RunDetails {
            is_counted,
            turn,
            starters,
            occurrence,
            may_delay,
            has_tagged_id,
            ..input.details.clone()
        });
        task.details.work.take().into_iter().for_each(|work| details.resend(&work));
        if task.route.as_ref().is_some_and(|route| route.queue == BACKUP_QUEUE) && task.status != TaskStatus::Deleted {
            // The task may be from before level 17.
            self.set_backup_task(task.id, true);
        }
        if let Some(call) = self.call.take() {
            details.called_by = Some(Box::new(call.link));
        }
        let mut run = Run { retry_of: input.retry_of, details, ..run };
        self.join_journal(&mut run)?;
        schema::put_run_labels(self.overlay, &task.namespace, run.id, &run.details.labels);
        if run.counts_while_live() {
            self.update_task_counts(task.id, |counts| counts.live += 1)?;
        }
        if is_workflow {
            self.create_workflow_run(&run, task, &input.workflow)?;
        }
        let started = RunReply { run: run.id, occurrence: run.occurrence() };
        self.take_dedup_key(&task.namespace, dedup.as_ref(), &started, due_at)?;
        self.update_counts(&task.namespace, |counts| counts.live_runs += 1);
        sometimes!(RunNotListed, task.tracks_runs() && !can_track_run(task));
        // The undos of a child workflow are part of its parent's, and no policy of the child's task holds them up.
        let undoes_child = input.workflow.chain.only_undoes && !input.workflow.ancestors.is_empty();
        if task.tracks_runs() && can_track_run(task) && !undoes_child {
            task.live.push(run.id);
        }
        self.record_fired(task, &run);
        self.retain_version(task, version)?;
        if is_buffered {
            self.arm_deadline(&run);
            self.emit_run_changed(&run);
            schema::put_live_run(self.overlay, &run);
        } else {
            let token = Token::at(run.turn().place());
            self.start_attempt_of(Some(task), run, token)?;
        }
        Ok(started)
    }

    /// Returns the [`RunDetails::starters`] of a new run: the first, and the latest of the others.
    fn starters_of(&self, input: &RunInput) -> Vec<String> {
        let mut starters = Vec::new();
        let of_call = self.call.iter().flat_map(|call| &call.starters);
        let all = input.details.starters.iter().chain(&input.workflow.starters).chain(of_call).chain(&self.caller);
        for starter in all.filter(|_| self.level().has(Rule::Approvals)) {
            if !starters.contains(starter) {
                starters.push(starter.clone());
            }
            if starters.len() > MAX_STARTERS {
                starters.remove(1);
            }
        }
        starters
    }

    /// Allocates the id of a run and stores its payload. The caller writes the run, which is pending.
    pub fn new_run(&mut self, new: NewRun<'_>) -> Run {
        let NewRun { id, task, version, scheduled_at, due_at, origin, route, payload, flow } = new;
        let turn = RunId::at(self.next_log_position());
        let has_tagged_id = self.level().has(Rule::WorkIds)
            && route.as_ref().is_some_and(|route| route.queue == campanile_model::PUBLISH_QUEUE);
        let details = Marked(RunDetails { turn: id.map(|_| turn), has_tagged_id, ..RunDetails::default() });
        id.into_iter().for_each(|id| schema::put_turn(self.overlay, turn, id));
        // A delayed job has its id, and has stored its payload under it.
        if let Some(payload) = payload.filter(|_| id.is_none()) {
            schema::put_run_blob(self.overlay, turn, RunBlob::Payload, payload);
        }
        let id = id.unwrap_or(turn);
        Run {
            id,
            task,
            version,
            scheduled_at,
            origin,
            due_at,
            fired_at: self.time,
            state: RunState::Pending,
            attempt: 0,
            token: Token::default(),
            owner: NodeId::default(),
            epoch: 0,
            retry_at: None,
            finished_at: None,
            attempts: Vec::new(),
            work: route.map(|route| Box::new(QueuedRun::new(route))),
            retry_of: None,
            details,
            own_payload: payload.is_some(),
            flow: Trailing(flow.map(Box::new)),
        }
    }

    /// Starts the run's next attempt, unless a limit blocks it. The owner of the task's shard delivers the attempt
    /// under `token`. A run for workers is enqueued instead, and gets its token when it is claimed. A parent run starts
    /// its fan-out, and a workflow run its steps.
    pub fn start_attempt(&mut self, run: Run, token: Token) -> StoreResult<()> {
        self.start_attempt_of(None, run, token)
    }

    fn start_attempt_of(&mut self, task: Option<&TaskState>, mut run: Run, token: Token) -> StoreResult<()> {
        if run.shards().is_some() {
            return self.start_fan_out(run, token);
        }
        if let Some(delay) = self.parking_time(&run)? {
            return self.wait_for_attempt(run, RunState::Pending, delay);
        }
        if !self.admit(&mut run)? {
            return Ok(());
        }
        if run.work.is_some() {
            run.state = RunState::Pending;
            run.retry_at = None;
            self.enqueue(&mut run, self.time);
            schema::put_live_run(self.overlay, &run);
            return Ok(());
        }
        assert!(token > run.token, "the token of run {} must increase: it has {} and got {token}", run.id, run.token);
        let shard = if run.is_workflow() { ShardOwner::default() } else { self.shard_owner(run.task) };
        run.state = RunState::Running;
        run.attempt += 1;
        run.token = token;
        run.owner = shard.owner;
        run.epoch = shard.epoch;
        run.retry_at = None;
        schema::put_live_run(self.overlay, &run);
        self.emit_run_changed(&run);
        if run.is_workflow() {
            self.notify(run.id, Notice::Started(token));
        } else {
            let task = task.map(|task| TaskName { namespace: task.namespace.clone(), name: task.name.clone() });
            self.emit(Effect::AttemptReady { run: Box::new(run), task });
        }
        Ok(())
    }

    /// Appends the result of the current attempt to the run's history, dropping the oldest record if the history is
    /// full.
    pub fn record_attempt(&mut self, run: &mut Run, result: AttemptResult, status: Option<i32>, error: String) {
        assert!(run.state == RunState::Running, "run {} has no attempt to record: it is {:?}", run.id, run.state);
        if run.attempts.len() >= knob!(AttemptHistory, limits::ATTEMPT_HISTORY) {
            sometimes!(AttemptForgotten);
            let forgotten = run.attempts.remove(0);
            if run.is_unanswered(&forgotten) {
                self.set_work_state(run, WorkState::InDoubt);
            }
        }
        let node = run.node().unwrap_or_default();
        let attempt =
            AttemptRecord { number: run.attempt, token: run.token, node, ended_at: self.time, result, status, error };
        if run.details.may_send_steps && run.is_unanswered(&attempt) {
            self.keep_for_durable_handlers(run);
        }
        run.attempts.push(attempt);
        // An early signal opens the journal, and leaves the run to any worker.
        if run.details.journal.is_some() && !run.details.may_send_steps {
            run.details.has_job_doubt = run.work_state() == WorkState::InDoubt;
        }
    }

    /// Moves a run to a final state. The caller must then update the task: see [`Self::on_run_ended`].
    pub fn end_run(&mut self, mut run: Run, state: RunState, namespace: &str) -> StoreResult<Run> {
        assert!(!run.state.is_finished(), "run {} has already ended", run.id);
        assert!(state.is_finished(), "run {} cannot end as {state:?}, which is not a final state", run.id);
        self.leave_queue(&run)?;
        self.release_limits(&mut run)?;
        let has_parts = |flow: &RunPolicyState| flow.parts.as_ref().is_some_and(|parts| !parts.tasks.is_empty());
        if let Some(flow) = run.flow.as_mut().filter(|flow| flow.flow.is_followed || has_parts(flow)) {
            flow.followed = OnEndState::Due;
        }
        if let Some(work) = &mut run.work {
            if std::mem::take(&mut work.checkpoint) {
                schema::delete_run_blob(self.overlay, run.id, RunBlob::Checkpoint);
            }
            if matches!(work.stage, QueueStage::Waiting { .. }) {
                work.stage = QueueStage::Outside;
            }
        }
        run.state = state;
        run.retry_at = None;
        run.finished_at = Some(self.time);
        self.end_function(&mut run)?;
        self.add_dead_letter(&run, namespace)?;
        if run.counts_while_live() {
            self.update_task_counts(run.task, |counts| counts.live -= 1)?;
        }
        run.details.turn.into_iter().for_each(|turn| schema::delete_turn(self.overlay, turn));
        if run.never_began() && self.level().has(Rule::DedupFollowsRuns) {
            self.free_dedup_key(&run)?;
            self.restore_dead_letter(&run, namespace)?;
        }
        schema::move_finished_run(self.overlay, &run);
        self.index_ended_run(&run, namespace)?;
        self.update_counts(namespace, |counts| counts.live_runs -= 1);
        self.emit_run_changed(&run);
        self.emit(Effect::RunEnded { run: run.id, token: run.token, owner: run.owner });
        self.arm_follow_up(&run);
        self.notify_run_ended(&run)?;
        self.announce_run(&run, namespace)?;
        Ok(run)
    }

    /// Tells a running workflow run to stop its steps. It ends after its undos and `finally` steps. Returns false and
    /// does nothing for any other run, and in a namespace that is being deleted.
    pub fn cancel_workflow(&mut self, run: &Run, stop_by: Option<Timestamp>) -> bool {
        let flow = run.flow.as_ref().filter(|_| run.is_workflow() && run.state == RunState::Running);
        let is_notified = flow.is_some_and(|flow| self.check_namespace_open(&flow.namespace).is_ok());
        if is_notified {
            self.notify(run.id, Notice::Cancel { stop_by });
        }
        is_notified
    }

    /// Ends a run as cancelled without the answer of its target. That cuts a grace period short, so an attempt is in doubt.
    /// The caller must then update the task.
    pub fn end_run_as_cancelled(&mut self, mut run: Run, namespace: &str) -> StoreResult<Run> {
        if let Some(flow) = run.flow.as_mut().filter(|_| self.level().has(Rule::WorkRecords)) {
            flow.cancelled_by = flow.cancelled_by.min(Some(self.time));
        }
        self.end_stopped_run(run, namespace)
    }

    /// Ends a run as cancelled, and notifies the worker that holds its lease. Within a grace period, its attempt counts as
    /// stopped. The caller must then update the task.
    pub fn end_stopped_run(&mut self, mut run: Run, namespace: &str) -> StoreResult<Run> {
        if let Some(lease) = run.lease() {
            let worker = WorkerName { namespace: namespace.to_owned(), name: lease.worker.clone() };
            self.emit(Effect::WorkCancelled { worker, run: run.id, token: run.token });
        }
        if run.state == RunState::Running {
            self.record_attempt(&mut run, AttemptResult::Cancelled, None, String::new());
        }
        self.end_run(run, RunState::Cancelled, namespace)
    }

    /// Cancels the task's buffered runs, and returns their number.
    pub fn cancel_buffered_runs(&mut self, task: &mut TaskState) -> StoreResult<u32> {
        let mut cancelled = 0;
        while let Some(id) = task.live.last() {
            let run = schema::required_live_run(&self.read(), *id)?;
            if !run.is_buffered() {
                break;
            }
            task.live.pop();
            self.end_run_as_cancelled(run, &task.namespace)?;
            cancelled += 1;
        }
        Ok(cancelled)
    }

    /// Cancels the buffered runs that a schedule has fired, because their task is changed, paused or deleted. Returns
    /// their number. Jobs and the runs of events stay, because nothing would repeat them.
    pub fn cancel_buffered_occurrences(&mut self, task: &mut TaskState) -> StoreResult<u32> {
        if !self.level().has(Rule::Jobs) {
            return self.cancel_buffered_runs(task);
        }
        let mut cancelled = 0;
        for run in self.buffered_runs(task)?.into_iter().filter(|run| run.origin == Origin::Schedule) {
            task.live.retain(|id| *id != run.id);
            self.end_run_as_cancelled(run, &task.namespace)?;
            cancelled += 1;
        }
        Ok(cancelled)
    }

    /// Lets all buffered runs start, because the task no longer buffers. Timers start them, which bounds this entry.
    pub fn release_buffered_runs(&mut self, task: &mut TaskState) -> StoreResult<()> {
        let runs = self.buffered_runs(task)?;
        if !runs.is_empty() {
            task.live.truncate(knob!(TrackedRuns, limits::TRACKED_RUNS));
        }
        runs.into_iter().try_for_each(|run| self.wait_for_attempt(run, RunState::Pending, Millis(0)))
    }

    /// Returns the task's buffered runs, newest first.
    fn buffered_runs(&self, task: &TaskState) -> StoreResult<Vec<Run>> {
        let runs = task.live.iter().rev().map(|id| schema::required_live_run(&self.read(), *id));
        runs.take_while(|run| run.as_ref().map_or(true, Run::is_buffered)).collect()
    }

    /// Updates a task after one of its runs ended: counts the result, and starts the next buffered run. `gone` means
    /// that the receiver answered 410, which pauses the task.
    pub fn on_run_ended(&mut self, mut task: TaskState, run: &Run, gone: bool) -> ApplyResult<()> {
        // A step's result concerns its workflow run, not the task.
        if run.owned_step().is_some() {
            return Ok(());
        }
        if run.state == RunState::Missed {
            sometimes!(RunMissed);
            task.tally.add(Reason::NotStarted, 1);
        }
        let is_recorded = self.record_result(&mut task, run);
        if gone {
            self.pause_parent_task(run)?;
        }
        if !task.tracks_runs() && !gone {
            if is_recorded || run.state == RunState::Missed {
                self.save_task(&task);
            }
            return Ok(());
        }
        task.live.retain(|id| *id != run.id);
        task.last_ended = self.time;
        self.count_failure(&mut task, run, gone)?;
        self.start_next_buffered_run(&mut task)?;
        if task.status == TaskStatus::Finished && self.may_expire(&task) && !task.one_shot {
            self.arm_expiry(task.id, knob!(FinishedKept, FINISHED_KEPT));
        }
        self.save_task(&task);
        Ok(())
    }

    /// Updates the count of consecutive failures, and pauses the task at its limit or on a 410. Ignores runs of older
    /// versions, which may have had another target, and those of backfills.
    fn count_failure(&mut self, task: &mut TaskState, run: &Run, gone: bool) -> ApplyResult<()> {
        if run.version != task.version || (run.is_backfill() && self.level().has(Rule::SeparateBackfills)) {
            return Ok(());
        }
        // A task that may not trigger backups must not pause them by trying.
        if run.never_began() && self.level().has(Rule::TasksSpareBackups) && schema::writes_backups(&self.read(), task)?
        {
            return Ok(());
        }
        match run.state {
            RunState::Succeeded => task.failures = 0,
            RunState::Failed | RunState::TimedOut => task.failures = task.failures.saturating_add(1),
            _ => {}
        }
        let limit_met = task.pause_on_failure.is_some_and(|limit| task.failures >= limit);
        if task.status == TaskStatus::Active && (gone || limit_met) {
            let reason = if gone { GONE.into() } else { format!("{} runs in a row have failed", task.failures) };
            self.set_paused(task, Some(&Author::cluster(reason)))?;
        }
        Ok(())
    }

    /// Starts the first buffered run if no other run is live.
    pub fn start_next_buffered_run(&mut self, task: &mut TaskState) -> StoreResult<()> {
        let Some(first) = task.live.first() else { return Ok(()) };
        let run = schema::required_live_run(&self.read(), *first)?;
        if run.is_buffered() {
            let token = Token::at(self.next_log_position());
            self.start_attempt(run, token)?;
        }
        Ok(())
    }

    /// Marks a task that has no occurrence left as finished.
    pub fn finish_task(&mut self, task: &mut TaskState) {
        assert!(task.next.is_none(), "task {} cannot finish: it has an occurrence left", task.id);
        task.status = TaskStatus::Finished;
        // The clocks may be ahead, and a repair can reopen the occurrences only while the task exists.
        let is_late = task.open_line.take().is_some_and(|unfired| self.time.since(unfired.first) > FINISHED_KEPT)
            && self.level().has(Rule::ClockRepair);
        self.emit(Effect::TaskDisarmed { task: task.id });
        if self.may_expire(task) {
            self.arm_expiry(
                task.id,
                if is_late { limits::DEAD_LETTER_AGE } else { knob!(FinishedKept, FINISHED_KEPT) },
            );
        }
    }

    /// Whether a finished task is removed automatically. A one-shot is removed with its run a day after it was decided,
    /// once the run has ended. Any other task is removed only with `on_finish: delete`, a day after its last run ended.
    pub fn may_expire(&self, task: &TaskState) -> bool {
        task.one_shot || (task.on_finish == OnFinish::Delete && task.live.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use super::super::testing::*;

    #[test]
    fn run_records_its_occurrence_and_owner() {
        let mut m = Machine::new();
        let due = Some(Next { scheduled_at: at(60), due_at: at(61) });
        let task = m.create("a", recurring(), due);
        m.now = at(62);
        let id = m.fire(task, next(120)).unwrap();
        let expected = Run {
            id,
            task,
            version: 1,
            scheduled_at: at(60),
            origin: Origin::Schedule,
            due_at: at(61),
            fired_at: at(62),
            state: RunState::Running,
            attempt: 1,
            token: Token(id.0),
            owner: NodeId(1),
            epoch: 1,
            retry_at: None,
            finished_at: None,
            attempts: Vec::new(),
            work: None,
            retry_of: None,
            details: campanile_model::codec::Marked(campanile_model::RunDetails {
                is_counted: true,
                ..Default::default()
            }),
            own_payload: false,
            flow: Default::default(),
        };
        assert_eq!(m.get_run(id), expected);
    }

    #[test]
    fn attempt_records_the_node_that_executed_it() {
        let mut m = Machine::new();
        m.create("a", TaskSpec::new(Vec::new(), Target::Exec(ExecTarget::new(vec!["/bin/true".into()]))), None);
        let run = m.trigger("a");
        let claim = Claim { queues: vec![EXEC_QUEUE.to_owned()], ..claim_of("node-7", None, 1) };
        let token = m.claim(claim)[0].token;
        m.complete("node-7", (run, token), Completion::Succeeded { output: None });
        assert_eq!((m.get_run(run).attempts[0].node, m.get_run(run).node()), (NodeId(7), Some(NodeId(7))));
    }

    #[test]
    fn manual_run_can_set_its_fair_key() {
        let mut m = Machine::new();
        m.create("a", queue_task(), None);
        let (namespace, what) = ("default".into(), RunSource::Task("a".into()));
        let carried = RunContext { fair: Some("b".into()), ..RunContext::default() };
        let start = StartRun { namespace, what, payload: None, carried, idempotency: None, options: None };
        let Reply::Run(started) = m.run(Command::StartRun(Box::new(start))) else { panic!("the run should start") };
        let buckets =
            [started.run, m.trigger("a")].map(|run| m.get_run(run).work.expect("the run is for workers").route.share);
        assert_eq!(buckets, [FairnessBucket::of("b"), FairnessBucket::of("")]);
    }

    #[test]
    fn cancelled_run_leaves_its_queue() {
        let mut m = Machine::new();
        m.create("a", queue_task(), None);
        let run = m.trigger("a");
        assert!(m.get_run(run).is_in_queue());
        m.run(Command::CancelRun { namespace: "default".into(), run });
        assert!(!m.get_run(run).is_in_queue());
    }

    #[test]
    fn task_stays_active_however_its_run_is_aborted() {
        let dedup = Some(Dedup { key: "k".into(), ttl: Millis::from_secs(60), mode: DedupMode::Replace });
        let (start_by, pause_on_failure) = (Some(Millis::from_secs(5)), Some(9));
        let spec = TaskSpec { dedup, start_by, pause_on_failure, ..queue_task() };
        let claim_and_stop = |m: &mut Machine, run: RunId| {
            let token = m.claim(claim_of("w", None, 1))[0].token;
            m.heartbeat("w", (run, token), None);
            m.run(Command::StopRun { namespace: "default".into(), run, within: Millis::from_secs(9) });
            token
        };
        type End<'a> = &'a dyn Fn(&mut Machine, RunId);
        let ends: [End<'_>; 5] = [
            &|m, run| assert_eq!(code(&m.run(Command::CancelRun { namespace: "default".into(), run })), None),
            &|m, run| assert_ne!(m.trigger("a"), run, "the new run replaces the old one"),
            &|m, run| {
                m.now = at(6);
                assert!(m.attempt(run, Token::default(), AttemptAction::Expire));
            },
            &|m, run| {
                let token = claim_and_stop(m, run);
                assert_eq!(
                    m.complete("w", (run, token), Completion::Released),
                    CompleteReply::Taken(RunState::Cancelled)
                );
            },
            &|m, run| {
                let token = claim_and_stop(m, run);
                m.now = at(11);
                assert!(m.attempt(run, token, AttemptAction::Cancel));
            },
        ];
        for (number, end) in ends.iter().enumerate() {
            let mut m = Machine::new();
            let id = m.create("a", spec.clone(), None);
            let run = m.trigger("a");
            end(&mut m, run);
            assert_eq!((m.get_run(run).state.is_finished(), m.task(id).status), (true, TaskStatus::Active), "{number}");
            assert!(!m.task(id).live.contains(&run), "{number}: the task no longer lists the run as live");
        }
    }
}
