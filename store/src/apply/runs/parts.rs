//! Fan-out: a parent run that is split into parts (`shards`, `broadcast`). Each part is a one-shot task of its own, so
//! limits, leases, retries and delivery work as for any other run.
//!
//! This module creates the parts, counts them as they end, and cancels them if the parent is cancelled or ends first.
//! Parts are created and cancelled in batches, because the work per log entry is bounded. Nothing here executes a part.

use campanile_model::{
    AbsentWorkers, AttemptItem, CatchUp, CatchUpPolicy, Counts, FanOut, Inherited, Json, Labels, LeftOut, Millis,
    OnEndState, Origin, Outcome, PARTS_AT_ONCE, Part, PreparedPut, PutMode, PutTask, QueueStage, Ratio, Rule, Run,
    RunContext, RunState, Schedule, TaskId, TaskName, TaskSpec, TaskState, TaskStatus, Timestamp, Token, WorkCause,
    WorkerOrder, WorkerState, labels_match, limits, parse_node_worker,
};
use campanile_seam::{knob, sometimes};

use super::AttemptReport;
use super::RunInput;
use crate::apply::context::{Apply, ApplyResult};
use crate::attempt_error::AttemptError;
use crate::chains::part_name;
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::lookups;
use crate::schema::{self, RunBlob};

/// A catch-up policy under which a part fires however overdue it is.
pub(super) const ALWAYS_CATCH_UP: CatchUp =
    CatchUp { grace: Millis::from_days(36_500), window: Millis::from_days(36_500), policy: CatchUpPolicy::FireAll };

/// The `start_by` of a part that is missed because its worker is absent. No task has this value.
const ABSENT_START_BY: Option<Millis> = Some(Millis(0));

/// Time that nodes need to register as workers of a new queue.
pub(crate) const NODE_REGISTRATION_DELAY: Millis = Millis::from_secs(2);

/// Builds the definition of a part. The part inherits the per-run settings of the parent's task.
fn part_spec(part: Part, run: &Run, parent_spec: TaskSpec, own_payload: Option<Json>, now: Timestamp) -> TaskSpec {
    let flow = run.flow.as_deref();
    let fair = flow.and_then(|flow| flow.parts.as_ref()?.fair.clone());
    let carried = flow.map(|flow| RunContext { fair, dedup: None, ..flow.flow.context() });
    let mut labels = if parent_spec.target.has_templates() { parent_spec.labels } else { Labels::new() };
    labels.insert("campanile/part-of".to_owned(), part.of.to_string());
    TaskSpec {
        payload: own_payload.or(parent_spec.payload),
        labels,
        priority: run.details.priority.unwrap_or(parent_spec.priority),
        timeout: parent_spec.timeout,
        deadline: parent_spec.deadline,
        catch_up: ALWAYS_CATCH_UP,
        retry: parent_spec.retry,
        delivery: parent_spec.delivery,
        concurrency: parent_spec.concurrency,
        rate_limit: parent_spec.rate_limit,
        breaker: parent_spec.breaker,
        start_by: parent_spec.start_by,
        carried: carried.map(Box::new),
        part: Some(part),
        ..TaskSpec::plain(vec![Schedule::At(now)], parent_spec.target)
    }
}

/// Whether the queue is an internal one that nodes serve.
fn is_node_queue(queue: &str) -> bool {
    queue.starts_with('@')
}

impl Apply<'_> {
    /// Starts an attempt of a parent run and arms the timer that creates its parts. A parent is never delivered, so it
    /// has no owner.
    pub fn start_fan_out(&mut self, mut run: Run, token: Token) -> StoreResult<()> {
        let start_at = self.fan_out_start_time(&run)?;
        run.state = RunState::Running;
        run.token = token;
        run.retry_at = None;
        run.attempt += 1;
        schema::put_live_run(self.overlay, &run);
        self.emit_run_changed(&run);
        self.arm_parts_timer(&run, start_at);
        Ok(())
    }

    fn arm_parts_timer(&mut self, run: &Run, wake_at: Timestamp) {
        schema::put_retry_timer(self.overlay, wake_at, run.id, run.token);
        self.emit(Effect::RunTimerArmed { run: run.id, token: run.token, wake_at });
    }

    /// Creates the next batch of a run's parts, or cancels the next batch if the run was cancelled or has ended.
    /// Returns false if the item is stale.
    pub fn advance_fan_out(&mut self, item: &AttemptItem) -> ApplyResult<bool> {
        let run = match schema::live_run(&self.read(), item.run)? {
            Some(run) => Some(run),
            None => schema::finished_run(&self.read(), item.run)?,
        };
        let is_current = |run: &Run| run.token == item.expected && run.has_pending_parts();
        let Some(run) = run.filter(is_current) else { return Ok(false) };
        match run.flow.as_ref().and_then(|flow| flow.cancelled_by) {
            _ if run.state.is_finished() => self.cancel_leftover_parts(run)?,
            Some(deadline) => self.notify_next_parts(run, deadline)?,
            None => self.create_next_parts(run)?,
        }
        Ok(true)
    }

    fn create_next_parts(&mut self, mut run: Run) -> ApplyResult<()> {
        let task = schema::required_task(&self.read(), run.task)?;
        let spec = schema::required_spec(&self.read(), run.task, run.version)?;
        let own_payload =
            if run.own_payload { schema::run_blob(&self.read(), run.id, RunBlob::Payload)? } else { None };
        let workers = match self.plan_parts(&mut run, &task, &spec)? {
            Ok(workers) => workers,
            Err(error) => {
                // Existing parts keep running, and the next attempt creates the rest.
                let after = spec.retry.initial;
                let retry = Outcome::Retry { after, timed_out: false };
                let outcome = if run.attempt < spec.retry.max_attempts { retry } else { Outcome::Failed };
                self.finish_attempt(run, None, outcome, AttemptReport::error(error))?;
                return Ok(());
            }
        };
        let (total, _) = run.shards().unwrap_or_default();
        let created = run.parts().map_or(0, |parts| parts.made);
        let mut at_once = knob!(ChildRunsPerEntry, PARTS_AT_ONCE);
        if self.level().has(Rule::PartsBoundedByBytes) {
            let part_bytes = spec.bytes() + own_payload.as_ref().map_or(0, |payload| payload.len());
            at_once = at_once.min(campanile_model::limits::COPIED_BYTES.div_ceil(part_bytes.max(1)) as u32);
        }
        let batch = created..total.min(created + at_once);
        let visited = batch.len() as u32;
        let earlier = self.earlier_parts(&run)?;
        if created == 0 && self.level().has(Rule::WorkRecords) {
            run.details.parts.get_or_insert_default();
        }
        let mut first = None;
        let mut count = 0;
        for index in batch {
            let for_worker = workers.as_ref().and_then(|workers| workers.get(index as usize));
            let earlier = earlier.get(&part_name(for_worker, index, total));
            if let Some(records) = run.details.parts.as_mut().filter(|records| records.keeps_made)
                && earlier.is_some_and(|earlier| earlier.is_made)
            {
                records.made.insert(index);
                continue;
            }
            let parent_spec = &spec;
            let part = Part { of: run.id, index, total };
            let mut spec = part_spec(part, &run, spec.clone(), own_payload.clone(), self.time);
            if self.level().has(Rule::Inheritance) {
                self.inherit_from_parent(&mut spec, &run, &task);
            }
            if let Some(worker) = for_worker {
                self.address_to_worker(&mut spec, parent_spec, &task, worker)?;
            }
            let of = run.occurrence();
            let cause =
                for_worker.map_or(WorkCause::Shard { of, index, total }, |worker| WorkCause::Broadcast { of, worker });
            let part_task = self.make_one_shot(&task.namespace, spec, &run, cause);
            if let Some(earlier) = earlier.and_then(|earlier| earlier.run.as_ref()) {
                self.continue_part(part_task, earlier, parent_spec, own_payload.as_ref())?;
            }
            first = first.or(Some(part_task));
            count += 1;
        }
        if let Some(parts) = run.flow.as_mut().and_then(|flow| flow.parts.as_mut()) {
            parts.made += visited;
            parts.succeeded = parts.succeeded + visited - count;
            parts.tasks.extend(first.map(|first| (first, count)));
        }
        run.details.parts.iter_mut().for_each(|records| records.tasks.extend(first.map(|first| (first, count))));
        sometimes!(ChildRunsCreatedInSteps, created > 0);
        schema::put_live_run(self.overlay, &run);
        if run.has_pending_parts() {
            self.arm_parts_timer(&run, self.time);
        }
        if count < visited { self.join_parts(run) } else { Ok(()) }
    }

    /// Gives a part the task, the step and the priority of its parent `run`.
    fn inherit_from_parent(&self, spec: &mut TaskSpec, run: &Run, task: &TaskState) {
        let mut inherited = self.inheritance(run, task);
        if let Some(inherited) = inherited.as_mut().filter(|_| self.level().has(Rule::StepParts)) {
            inherited.step = run.step().cloned();
        }
        spec.carried.get_or_insert_default().inherited = inherited;
        spec.priority = run.flow.as_ref().map_or(spec.priority, |flow| flow.flow.priority);
    }

    /// Makes a part of a broadcast one that only `worker` may start.
    fn address_to_worker(
        &self,
        spec: &mut TaskSpec,
        parent_spec: &TaskSpec,
        task: &TaskState,
        worker: &str,
    ) -> StoreResult<()> {
        spec.labels.insert("campanile/worker".to_owned(), worker.to_owned());
        if spec.deadline.is_none() {
            // Only this worker may start the part, so without a deadline it could wait forever.
            let start_by = spec.start_by.unwrap_or(limits::BROADCAST_DEADLINE);
            spec.start_by = Some(start_by);
            spec.deadline = Some(Millis(start_by.0.saturating_add(spec.timeout.0)));
        }
        let is_missed = match parent_spec.absent_workers {
            AbsentWorkers::Wait => false,
            AbsentWorkers::LeaveOut => self.level().has(Rule::AbsentMachinesCount),
            _ => true,
        };
        if is_missed && self.is_absent(task, worker)? {
            spec.start_by = ABSENT_START_BY;
        }
        spec.for_worker = Some(worker.to_owned());
        Ok(())
    }

    /// Returns the task name and scheduled time that a run's parts and replays inherit. `None` below level 16.
    pub fn inheritance(&self, run: &Run, task: &TaskState) -> Option<Box<Inherited>> {
        let name = run.task_name(&task.display_name()).to_owned();
        (self.level().has(Rule::Inheritance))
            .then(|| Box::new(Inherited { task: name, scheduled_at: run.scheduled_for(), step: None }))
    }

    /// Pauses the parent's task after the receiver of a part answered 410, as a 410 to an ordinary run would.
    pub fn pause_parent_task(&mut self, part: &Run) -> ApplyResult<()> {
        let (id, version) = lookups::definition_of(&self.read(), part, self.level())?;
        let is_current = |task: &TaskState| task.version == version && task.status == TaskStatus::Active;
        if id != part.task
            && let Some(mut task) = schema::task(&self.read(), id)?.filter(is_current)
        {
            self.set_paused(&mut task, Some(&campanile_model::Author::cluster(super::ending::GONE.into())))?;
            self.save_task(&task);
        }
        Ok(())
    }

    /// Sets the priority of the parts created so far, at most [`limits::SHARDS`].
    pub fn prioritize_parts(&mut self, parent: &Run, priority: i8) -> ApplyResult<()> {
        let task_ranges = parent.parts().map_or(&[][..], |parts| &parts.tasks);
        for id in task_ranges.iter().flat_map(|(first, count)| first.0..first.0 + u64::from(*count)) {
            let Some(mut task) = schema::task(&self.read(), TaskId(id))? else { continue };
            // The part may not have fired yet.
            task.route.iter_mut().for_each(|route| route.priority = priority);
            task.flow.iter_mut().for_each(|flow| flow.priority = priority);
            self.save_task(&task);
            for run in self.find_live_runs(&task, usize::MAX)? {
                let run = schema::required_live_run(&self.read(), run)?;
                self.change_priority(run, priority)?;
            }
        }
        Ok(())
    }

    /// Updates a part's task, before a replay, to the current target and policies of the parent's task, because any
    /// other replay also uses the current ones. Returns other tasks unchanged.
    pub fn refresh_part(&mut self, mut task: TaskState) -> ApplyResult<TaskState> {
        let Some(FanOut::Part(part)) = task.flow.as_ref().and_then(|flow| flow.fan) else { return Ok(task) };
        let read = self.read();
        let parent =
            lookups::run(&read, part.of)?.filter(|_| self.level().has(Rule::Inheritance) && task.next.is_none());
        let parent_task = parent.map(|parent| schema::task(&read, parent.task)).transpose()?.flatten();
        let Some(parent_task) = parent_task.filter(|parent_task| parent_task.status != TaskStatus::Deleted) else {
            return Ok(task);
        };
        let before = schema::required_spec(&read, task.id, task.version)?;
        let TaskSpec { target, timeout, retry, delivery, .. } =
            schema::required_spec(&read, parent_task.id, parent_task.version)?;
        let start_by =
            if before.start_by == ABSENT_START_BY { Some(limits::BROADCAST_DEADLINE) } else { before.start_by };
        let spec = TaskSpec { target, timeout, retry, delivery, start_by, ..before.clone() };
        // A broadcast part is bound to one worker of one queue, so its queue must not change.
        if spec == before || (spec.for_worker.is_some() && spec.target.queue() != before.target.queue()) {
            return Ok(task);
        }
        let name = TaskName { namespace: task.namespace.clone(), name: String::new() };
        let put = PutTask {
            task: name,
            spec,
            mode: PutMode::Update,
            begins: task.status,
            idempotency: None,
            prepared: None,
            author: None,
            rollback_of: None,
        };
        let TaskState { since, spread, .. } = task;
        let prepared = PreparedPut { since, spread, ..PreparedPut::default() };
        self.update_task(&mut task, &put, &prepared)?;
        Ok(task)
    }

    /// Checks that the run's next parts can be created. Returns the worker of each part for a broadcast, `None` for a
    /// sharded run, or an error for the attempt record. The quota must fit all remaining parts, so that a run does not
    /// start a fan-out that it cannot finish.
    fn plan_parts(
        &mut self,
        run: &mut Run,
        task: &TaskState,
        spec: &TaskSpec,
    ) -> StoreResult<Result<Option<Vec<String>>, String>> {
        let check_quota = |apply: &Self, tasks: u32, live_runs: u32| {
            let more = Counts { tasks: tasks.into(), live_runs: live_runs.into(), ..Counts::default() };
            apply.check_derived_quota(&task.namespace, more).map_or(Ok(()), Err)
        };
        let Some(FanOut::Each(ratio)) = run.flow.as_ref().and_then(|flow| flow.flow.fan) else {
            let (total, _) = run.shards().unwrap_or_default();
            let remaining = total - run.parts().map_or(0, |parts| parts.made);
            let workers = schema::run_blob(&self.read(), run.id, RunBlob::Workers)?.map(|names| names.names());
            return Ok(check_quota(self, remaining, 0).map(|()| workers));
        };
        // A retry of the failed parts uses the original list of workers, not the current one.
        let keeps_made = run.details.parts.as_ref().is_some_and(|records| records.keeps_made);
        let earlier = if keeps_made { Vec::from_iter(self.earlier_parts(run)?.into_keys()) } else { Vec::new() };
        let mut left_out = LeftOut::default();
        let workers = if earlier.is_empty() {
            self.broadcast_workers(&task.namespace, spec, &mut left_out)?
        } else {
            let retried = run.retry_of.map(|id| schema::finished_run(&self.read(), id)).transpose()?.flatten();
            left_out = retried.and_then(|run| run.details.0.parts).map_or(left_out, |parts| parts.left_out);
            Ok(earlier)
        };
        if self.level().has(Rule::Machines) {
            run.details.parts.get_or_insert_default().left_out = left_out;
        }
        let workers = workers.and_then(|workers| {
            let parts = workers.len() as u32;
            // The trigger's quota check counted one run, because the number of parts was not known then.
            check_quota(self, parts, if run.origin == Origin::Schedule { 0 } else { parts }).map(|()| workers)
        });
        Ok(workers.map(|workers| Some(self.fix_broadcast_workers(run, workers, ratio))))
    }

    /// Returns the names of the workers that a broadcast would reach now, or an error for the attempt record. Adds
    /// the other matching workers to `left_out`.
    fn broadcast_workers(
        &self,
        namespace: &str,
        spec: &TaskSpec,
        left_out: &mut LeftOut,
    ) -> StoreResult<Result<Vec<String>, String>> {
        let (Some(queue), Some(broadcast)) = (spec.target.queue(), &spec.broadcast) else {
            return Ok(Err(self.error_text(AttemptError::BroadcastUnsupported)));
        };
        let worker_count = self.cached.workers.get(namespace).copied().unwrap_or_default();
        if worker_count > limits::BROADCAST_WORKERS {
            return Ok(Err(self.error_text(AttemptError::TooManyWorkersToScan { count: worker_count })));
        }
        let selectors = || spec.target.labels().into_iter().chain([&broadcast.labels]);
        let prefix = schema::worker_key(namespace, "");
        let read = self.read();
        let mut found = Vec::new();
        let mut absent = Vec::new();
        for row in schema::scan_names(&read, &prefix) {
            let (key, row) = row?;
            let row: WorkerState = schema::decode(&row)?;
            let has_labels = selectors().all(|selector| labels_match(selector, &row.about.labels));
            let serves_queue = row.about.queues.contains(&queue);
            sometimes!(NodeNotSelected, serves_queue && !has_labels && queue.starts_with('@'));
            let Some((_, name)) = schema::parse_subspace_key(&key).filter(|_| has_labels && serves_queue) else {
                continue;
            };
            if spec.absent_workers != AbsentWorkers::LeaveOut
                || self.is_worker_available(&queue, name, &row)
                || self.is_expected_back(&queue, name, &row)
            {
                found.push(name.to_owned());
            } else {
                absent.push((row.machine.is_none(), name.to_owned(), row.absence(self.time)));
            }
        }
        sometimes!(WorkerLeftOut, !absent.is_empty());
        absent.sort_by_key(|(is_no_machine, ..)| *is_no_machine);
        absent.into_iter().for_each(|(_, name, reason)| left_out.add(name, reason));
        Ok(match found.len() {
            0 => {
                let has_labels = selectors().any(|labels| !labels.is_empty());
                Err(self.error_text(AttemptError::NoWorkers { queue: &queue, has_labels }))
            }
            count if count > limits::SHARDS as usize => Err(self.error_text(AttemptError::TooManyParts { count })),
            _ => Ok(found),
        })
    }

    /// Returns whether an absent worker is a node or a machine that has not signed off, or is paused.
    fn is_expected_back(&self, queue: &str, worker: &str, row: &WorkerState) -> bool {
        let is_lasting = match parse_node_worker(worker).filter(|_| is_node_queue(queue)) {
            Some(id) => self.cached.nodes.contains_key(&id),
            None => row.signed_off_at().is_none() && (row.machine.is_some() || row.order == WorkerOrder::Pause),
        };
        is_lasting && self.level().has(Rule::AbsentMachinesCount)
    }

    fn is_absent(&self, task: &TaskState, worker: &str) -> StoreResult<bool> {
        let key = schema::worker_key(&task.namespace, worker);
        let known = schema::worker(&self.read(), &key)?.zip(task.route.as_ref());
        Ok(known.is_none_or(|(row, route)| !self.is_worker_available(&route.queue, worker, &row)))
    }

    /// Whether a worker can take a broadcast part. A node must be up: a recent contact is not enough, because the node
    /// may have been lost since.
    fn is_worker_available(&self, queue: &str, worker: &str, row: &WorkerState) -> bool {
        match parse_node_worker(worker).filter(|_| is_node_queue(queue)) {
            Some(id) => row.order == WorkerOrder::Work && self.cached.nodes.get(&id).is_some_and(|node| node.up),
            None => row.is_accepting_runs(self.time),
        }
    }

    /// Whether a run waits in the private queue of a node that is lost.
    pub fn targets_lost_node(&self, run: &Run) -> bool {
        let route = run.work.as_ref().map(|work| &work.route).filter(|_| run.is_in_queue());
        let worker = route.filter(|route| is_node_queue(&route.queue)).and_then(|route| route.worker.as_deref());
        let node = worker.and_then(parse_node_worker);
        node.is_some_and(|id| self.cached.nodes.get(&id).is_none_or(|node| !node.up))
    }

    /// Records the wait for a lost node as a failed attempt. The node may be back in time for a retry.
    pub fn fail_on_lost_node(&mut self, mut run: Run, retry_after: Option<Millis>) -> ApplyResult<()> {
        self.leave_queue(&run)?;
        let mut error = String::new();
        if let Some(work) = run.work.as_mut() {
            work.stage = QueueStage::Outside;
            let worker = work.route.worker.as_deref().unwrap_or_default();
            error = self.error_text(AttemptError::NodeLost { worker });
        }
        self.set_live_state(&mut run, RunState::Running)?;
        run.token = Token::at(self.next_log_position());
        run.attempt += 1;
        let outcome = retry_after.map_or(Outcome::Failed, |after| Outcome::Retry { after, timed_out: false });
        self.finish_attempt(run, None, outcome, AttemptReport::error(error))?;
        Ok(())
    }

    /// Returns when to create a run's first parts: now, unless it is a broadcast to a node queue so new that nodes may
    /// not have registered for it yet.
    fn fan_out_start_time(&self, run: &Run) -> StoreResult<Timestamp> {
        let is_broadcast = run.flow.as_ref().is_some_and(|flow| matches!(flow.flow.fan, Some(FanOut::Each(_))));
        let task = if is_broadcast { Some(schema::required_task(&self.read(), run.task)?) } else { None };
        let route = task.and_then(|task| task.route).filter(|route| is_node_queue(&route.queue));
        let created_at = route.and_then(|route| self.queue_created_at(&route));
        Ok(created_at.map_or(self.time, |created_at| created_at.saturating_add(NODE_REGISTRATION_DELAY).max(self.time)))
    }

    /// Stores the workers of a broadcast, which fixes the run's number of parts at one for each.
    fn fix_broadcast_workers(&mut self, run: &mut Run, workers: Vec<String>, ratio: Ratio) -> Vec<String> {
        sometimes!(BroadcastBegun);
        if let Some(flow) = run.flow.as_mut() {
            flow.flow.fan = Some(FanOut::whole(workers.len() as u32, ratio));
        }
        schema::put_run_blob(self.overlay, run.id, RunBlob::Workers, &Json::from_names(&workers));
        workers
    }

    /// If the ended run is a part, counts its result in the parent. The last part ends the parent.
    pub fn record_part_result(&mut self, ended: &Run) -> ApplyResult<()> {
        self.record_part_work(ended)?;
        // Running a part again by hand does not change the parent's counts.
        let is_original = ended.origin == Origin::Schedule;
        let Some(part) = ended.part().filter(|_| is_original) else { return Ok(()) };
        let Some(mut parent) = schema::live_run(&self.read(), part.of)? else { return Ok(()) };
        let Some(parts) = parent.flow.as_mut().and_then(|flow| flow.parts.as_mut()) else { return Ok(()) };
        let has_succeeded = ended.state == RunState::Succeeded;
        *(if has_succeeded { &mut parts.succeeded } else { &mut parts.failed }) += 1;
        self.join_parts(parent)
    }

    /// Writes a live parent, or ends it if all its parts have ended.
    fn join_parts(&mut self, mut parent: Run) -> ApplyResult<()> {
        let (total, needed) = parent.shards().unwrap_or_default();
        let Some(parts) = parent.flow.as_mut().and_then(|flow| flow.parts.as_mut()) else { return Ok(()) };
        let succeeded = parts.succeeded;
        let failed = parts.failed;
        if succeeded + failed < total {
            schema::put_live_run(self.overlay, &parent);
            return Ok(());
        }
        parts.tasks.clear();
        let (outcome, error) = if succeeded >= needed {
            sometimes!(ChildRunsJoined);
            (Outcome::Succeeded, String::new())
        } else {
            (Outcome::Failed, self.error_text(AttemptError::TooFewPartsSucceeded { succeeded, total, needed }))
        };
        self.finish_attempt(parent, None, outcome, AttemptReport::error(error))?;
        Ok(())
    }

    /// Cancels a parent with a grace period: its parts must end by the deadline, and it ends with the last one. Returns
    /// false and changes nothing unless the run is running and all its parts exist.
    pub fn cancel_parts_by(&mut self, run: &mut Run, deadline: Timestamp) -> bool {
        let has_all_parts = run.state == RunState::Running && run.shards().is_some() && !run.has_pending_parts();
        let Some(flow) = run.flow.as_mut().filter(|_| has_all_parts) else { return false };
        flow.cancelled_by = Some(deadline);
        // From here on, `made` counts the parts that have been notified of the cancel.
        flow.parts.iter_mut().for_each(|parts| parts.made = 0);
        schema::put_live_run(self.overlay, run);
        self.arm_parts_timer(run, self.time);
        true
    }

    /// Passes the parent's cancel deadline on to the next batch of parts.
    fn notify_next_parts(&mut self, mut run: Run, deadline: Timestamp) -> ApplyResult<()> {
        let (total, _) = run.shards().unwrap_or_default();
        let Some(parts) = run.flow.as_mut().and_then(|flow| flow.parts.as_mut()) else { return Ok(()) };
        let task_ids = |(first, count): &(TaskId, u32)| first.0..first.0 + u64::from(*count);
        let batch_size = knob!(ChildRunsPerEntry, PARTS_AT_ONCE) as usize;
        let batch: Vec<u64> =
            parts.tasks.iter().flat_map(task_ids).skip(parts.made as usize).take(batch_size).collect();
        // A part that was kept has no task.
        parts.made = if batch.len() < batch_size { total } else { parts.made + batch.len() as u32 };
        schema::put_live_run(self.overlay, &run);
        if run.has_pending_parts() {
            self.arm_parts_timer(&run, self.time);
        }
        sometimes!(ChildRunsGivenGrace);
        batch.into_iter().try_for_each(|part| self.cancel_part(TaskId(part), Some(deadline)))
    }

    /// Cancels one batch of the parts of a parent that has already ended, newest batch first.
    fn cancel_leftover_parts(&mut self, mut run: Run) -> ApplyResult<()> {
        let Some(flow) = run.flow.as_mut() else { return Ok(()) };
        let parts = flow.parts.as_mut();
        let last = parts.and_then(|parts| parts.tasks.pop().map(|last| (last, parts.tasks.is_empty())));
        let Some(((first, count), is_last)) = last else { return Ok(()) };
        if is_last && !flow.flow.is_followed {
            flow.followed = OnEndState::No;
        }
        // One log entry created this batch, so its task ids are consecutive.
        for offset in 0..u64::from(count) {
            self.cancel_part(TaskId(first.0 + offset), None)?;
        }
        sometimes!(ChildRunsCancelled);
        schema::put_finished_run(self.overlay, &run);
        self.arm_follow_up(&run);
        Ok(())
    }

    /// Cancels a part. If a deadline is given, a worker that holds the part's lease may finish until then.
    fn cancel_part(&mut self, id: TaskId, deadline: Option<Timestamp>) -> ApplyResult<()> {
        let Some(mut task) = schema::task(&self.read(), id)? else { return Ok(()) };
        if let Some(next) = task.next.take() {
            // The part has not fired yet. Fire its only occurrence as a waiting run, which is cancelled below.
            self.start_run(&mut task, next.scheduled_at, next.due_at, Origin::Schedule, true, &RunInput::default())?;
            task.decided_until = next.scheduled_at;
            self.finish_task(&mut task);
            self.save_task(&task);
        }
        for run in self.find_live_runs(&task, usize::MAX)? {
            let mut run = schema::required_live_run(&self.read(), run)?;
            if let Some(deadline) = deadline.filter(|_| run.lease().is_some()) {
                self.end_lease_by(&mut run, deadline);
                continue;
            }
            if self.stop_permit_holder(&run, &task) {
                continue;
            }
            let run = self.end_run_as_cancelled(run, &task.namespace)?;
            self.on_run_ended(schema::required_task(&self.read(), id)?, &run, false)?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "parts_tests.rs"]
mod tests;
