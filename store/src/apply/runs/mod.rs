//! The start of a run and of its attempts. The modules below hold the rest of its lifecycle.

pub(crate) mod attempts;
pub(crate) mod counts;
mod dead_letters;
mod delayed;
mod doubts;
mod ending;
mod erasure;
mod failures;
mod index;
pub(crate) mod manual;
mod on_end;
mod outcomes;
mod overlap;
mod part_records;
pub(crate) mod parts;
mod retries;
mod sets;

use super::notice::{Notice, WorkflowStart};
pub(super) use outcomes::{AttemptReport, BreakerEvent};
pub(super) use overlap::OverlapDecision;
pub(crate) use retries::RetryKind;

use campanile_model::codec::{Marked, Trailing};
use campanile_model::{
    BACKUP_QUEUE, CallLink, FairnessBucket, FanOut, Json, Labels, NodeId, Origin, Parts, QueueBinding, QueuedRun, Rule,
    Run, RunContext, RunDetails, RunId, RunPolicy, RunPolicyState, RunReply, RunState, ShardOwner, TaskId, TaskName,
    TaskState, TaskStatus, Timestamp, Token,
};
use campanile_seam::sometimes;

use super::context::Apply;
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema::{self, RunBlob};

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
    pub call: Option<Call>,
}

/// The call of a durable function for which a run starts.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub link: CallLink,
    pub starters: Vec<String>,
    /// It may exceed the quota of live runs, which parked functions could otherwise fill for ever.
    pub is_only_child: bool,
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

    /// Returns what a new run stores about its policy. With the default policy and no cause, it stores nothing.
    fn policy_state(&self, task: &TaskState, mut flow: RunPolicy) -> Option<RunPolicyState> {
        if flow == RunPolicy::default() && self.caused_by.is_none() {
            return None;
        }
        flow.priority = if flow.is_ordered() { 0 } else { self.details.priority.unwrap_or(flow.priority) };
        let parts = makes_parts(&flow).then(|| Box::new(Parts { fair: self.fair_key().cloned(), ..Parts::default() }));
        Some(RunPolicyState {
            flow,
            namespace: task.namespace.clone(),
            caused_by: self.caused_by,
            parts: Trailing(parts),
            ..RunPolicyState::default()
        })
    }

    fn fair_key(&self) -> Option<&String> {
        self.carried.as_ref()?.fair.as_ref()
    }

    /// Returns the run's own labels, with those that its task gives to all its runs.
    pub fn labels_for(&self, task: &TaskState) -> Labels {
        task.details.run_labels.clone().into_iter().chain(self.details.labels.clone()).collect()
    }

    /// Returns whether the run is neither a step's, a call's nor one that only undoes.
    fn is_job(&self) -> bool {
        let inherited = self.carried.as_ref().and_then(|context| context.inherited.as_ref());
        let is_step = inherited.is_some_and(|inherited| inherited.step.is_some());
        !is_step && self.call.is_none() && !self.workflow.chain.only_undoes
    }
}

/// Returns whether a run with this policy is a parent, whose parts do the work.
fn makes_parts(policy: &RunPolicy) -> bool {
    matches!(policy.fan, Some(FanOut::Whole { .. } | FanOut::Each(_)))
}

const MAX_STARTERS: usize = 16;

impl Apply<'_> {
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
        let policy = self.policy_of_new_run(task, input)?;
        let is_workflow = policy.is_workflow;
        let dedup = policy.dedup.clone();
        let route = self.route_of_new_run(task, input, &policy);
        let flow = input.policy_state(task, policy);
        let version = input.version.as_ref().map_or(task.version, |(version, _)| *version);
        let payload = input.payload.as_ref();
        let new = NewRun { id: input.id, task: task.id, version, scheduled_at, due_at, origin, route, payload, flow };
        let mut run = self.new_run(new);
        run.retry_of = input.retry_of;
        run.details = Marked(self.details_of_new_run(task, input, &run, is_buffered)?);

        self.index_new_run(task, &mut run)?;
        if is_workflow {
            self.create_workflow_run(&run, task, &input.workflow)?;
        }
        let started = RunReply { run: run.id, occurrence: run.occurrence() };
        self.take_dedup_key(&task.namespace, dedup.as_ref(), &started, due_at)?;
        self.update_counts(&task.namespace, |counts| counts.live_runs += 1);
        sometimes!(RunNotListed, task.tracks_runs() && !overlap::can_track_run(task));
        // The undos of a child workflow are part of its parent's, and no policy of the child's task holds them up.
        let undoes_child = input.workflow.chain.only_undoes && !input.workflow.ancestors.is_empty();
        if !undoes_child {
            self.track_run(task, run.id, is_buffered)?;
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

    /// Returns the policy of a new run, with its `dedup` key and the permit that its caller lends it.
    fn policy_of_new_run(&self, task: &TaskState, input: &RunInput) -> StoreResult<RunPolicy> {
        let mut policy = input.policy_for(task).unwrap_or_default();
        policy.dedup = self.dedup_of(task, input)?;
        if let Some(call) = &input.call {
            self.borrow_permit(call.link.run, &mut policy)?;
        }
        Ok(policy)
    }

    /// Returns where a new run is queued, if workers execute it.
    fn route_of_new_run(&mut self, task: &TaskState, input: &RunInput, policy: &RunPolicy) -> Option<QueueBinding> {
        let route = task.route.as_ref()?;
        if makes_parts(policy) {
            // A parent is never queued. Its parts are, so workers must be able to find the queue.
            self.ensure_queue(route);
            return None;
        }
        if policy.is_workflow {
            return None;
        }
        let mut route = route.clone();
        if let Some(fair) = input.fair_key() {
            route.share = FairnessBucket::of(fair);
        }
        if let Some(priority) = input.details.priority {
            route.priority = priority;
        }
        Some(route)
    }

    /// Returns the details of a new run. Takes from the task what it has kept for its next run.
    fn details_of_new_run(
        &self,
        task: &mut TaskState,
        input: &RunInput,
        run: &Run,
        is_buffered: bool,
    ) -> StoreResult<RunDetails> {
        let is_counted = self.level().has(Rule::Jobs) && !(task.one_shot && run.origin == Origin::Schedule);
        let starters = self.starters_of(input);
        let occurrence = match input.details.occurrence {
            None if run.origin == Origin::Schedule => task.details.occurrence.take().map(|id| *id),
            derived => derived,
        };
        let may_delay = if is_buffered { self.backfill_delay(task)? } else { 0 };
        let mut details = RunDetails {
            is_counted,
            turn: run.details.turn,
            starters,
            occurrence,
            may_delay,
            has_tagged_id: run.details.has_tagged_id,
            labels: input.labels_for(task),
            ..input.details.clone()
        };
        if let Some(work) = task.details.work.take() {
            details.resend(&work);
        }
        if let Some(call) = &input.call {
            details.called_by = Some(Box::new(call.link.clone()));
        }
        Ok(details)
    }

    /// Adds a new run to its journal, its set, the index of labels and its task's counts.
    fn index_new_run(&mut self, task: &TaskState, run: &mut Run) -> StoreResult<()> {
        if task.route.as_ref().is_some_and(|route| route.queue == BACKUP_QUEUE) && task.status != TaskStatus::Deleted {
            // The task may be from before level 17.
            self.set_backup_task(task.id, true);
        }
        self.join_journal(run)?;
        self.join_set(run, &task.namespace)?;
        schema::put_run_labels(self.overlay, &task.namespace, run.id, &run.details.labels);
        if run.counts_while_live() {
            self.update_task_counts(task.id, |counts| counts.live += 1)?;
        }
        Ok(())
    }

    /// Returns the [`RunDetails::starters`] of a new run: the first, and the latest of the others.
    fn starters_of(&self, input: &RunInput) -> Vec<String> {
        let mut starters = Vec::new();
        let of_call = input.call.iter().flat_map(|call| &call.starters);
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

    /// Returns the labels of the runs that a run causes.
    pub fn labels_passed_on(&self, run: &Run) -> Labels {
        if self.level().has(Rule::InheritedLabels) { run.details.labels.clone() } else { Default::default() }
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
        if self.is_closed(&run)? {
            return self.hold_for_deletion(run);
        }
        if run.shards().is_some() {
            return self.start_fan_out(run, token);
        }
        if let Some(delay) = self.parking_time(&run)? {
            return self.wait_for_attempt(run, RunState::Pending, delay);
        }
        if self.is_held_by_breaker(&run)? {
            return self.hold_for_breaker(run);
        }
        if !self.admit(&mut run)? {
            return Ok(());
        }
        // An ordered run may have got its place only now.
        if run.flow.as_ref().is_some_and(|flow| flow.flow.is_ordered()) && self.is_held_by_breaker(&run)? {
            return self.hold_for_breaker(run);
        }
        if run.work.is_some() {
            if !self.admit_to_queue(&mut run)? {
                return Ok(());
            }
            self.set_live_state(&mut run, RunState::Pending)?;
            run.retry_at = None;
            self.enqueue(&mut run, self.time);
            schema::put_live_run(self.overlay, &run);
            return Ok(());
        }
        assert!(token > run.token, "the token of run {} must increase: it has {} and got {token}", run.id, run.token);
        let shard = if run.is_workflow() { ShardOwner::default() } else { self.shard_owner(run.task) };
        self.note_attempt_start(&mut run)?;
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
        m.create("a", TaskSpec::plain(Vec::new(), Target::Exec(ExecTarget::new(vec!["/bin/true".into()]))), None);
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
        let namespace = "default".into();
        let what = RunSource::Task("a".into());
        let carried = RunContext { fair: Some("b".into()), ..RunContext::default() };
        let start = StartRun { namespace, what, payload: None, carried, idempotency: None, options: None };
        let Reply::Run(started) = m.run(Command::StartRun(Box::new(start))) else { panic!("the run should start") };
        let buckets =
            [started.run, m.trigger("a")].map(|run| m.get_run(run).work.expect("the run is for workers").route.share);
        assert_eq!(buckets, [FairnessBucket::of("b"), FairnessBucket::of("")]);
    }
}
