//! Runs that are done in parts (`shards`, `broadcast`). Each part is a task of its own that fires once: so its limits, leases, retries and
//! deliveries are those of any other.
//!
//! Here parts are made, counted as they end, and taken back when their run has ended before them, a few at a time, because
//! an entry is bounded by the work it causes. How a part is done is nobody's business here.

use campanile_model::{
    AttemptLine, Carried, CatchUp, CatchUpPolicy, Counts, EXEC_QUEUE, Fan, Followed, HANDLER_QUEUE, Inherited, Json,
    Level, Millis, Origin, Outcome, PARTS_AT_ONCE, Part, PreparedPut, PutMode, PutTask, Ratio, Run, RunState, Schedule,
    Stage, TaskId, TaskName, TaskSpec, TaskState, TaskStatus, Timestamp, Token, WorkerOrder, WorkerState, limits,
    read_node_worker, suits,
};
use campanile_seam::{bound, sometimes};

use super::context::{Answer, Apply};
use super::runs::Given;
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::keys::{self, Beside, Left};
use crate::{lookups, tables};

/// What is overdue by less fires: a part always does.
const ALWAYS: CatchUp =
    CatchUp { grace: Millis::from_days(36_500), window: Millis::from_days(36_500), policy: CatchUpPolicy::FireAll };

/// Nodes have said by then that they do what is in a new queue.
pub(super) const INTRODUCED_WITHIN: Millis = Millis::from_secs(2);

/// The definition of a part, which holds for it alone what the whole says of every run.
fn spec_of(part: Part, run: &Run, whole: TaskSpec, own_payload: Option<Json>, now: Timestamp) -> TaskSpec {
    let flow = run.flow.as_deref();
    let fair = flow.and_then(|flow| flow.parts.as_ref()?.fair.clone());
    let carried = flow.map(|flow| Carried { fair, dedup: None, ..flow.flow.carried() });
    TaskSpec {
        payload: own_payload.or(whole.payload),
        labels: [("campanile/part-of".to_owned(), part.of.to_string())].into(),
        priority: whole.priority,
        timeout: whole.timeout,
        deadline: whole.deadline,
        catch_up: ALWAYS,
        retry: whole.retry,
        delivery: whole.delivery,
        concurrency: whole.concurrency,
        rate_limit: whole.rate_limit,
        start_by: whole.start_by,
        carried: carried.map(Box::new),
        part: Some(part),
        ..TaskSpec::new(vec![Schedule::At(now)], whole.target)
    }
}

/// Why there is none to do what all are to do. It fits into an attempt's record, however long the queue's name is.
fn nobody(queue: &str, have_labels: bool) -> String {
    let with = if have_labels { " with the labels wanted" } else { "" };
    match queue.strip_prefix(HANDLER_QUEUE) {
        Some(handler) => format!("no node{with} has a handler {handler:?}, or all that do are down or paused"),
        None if queue == EXEC_QUEUE => {
            format!("no node{with} runs commands (exec_allow), or all that do are down or paused")
        }
        None => format!("no worker of queue {queue:?}{with} was heard in the last minute, or all are paused"),
    }
}

impl Apply<'_> {
    /// Begins a run that is done in parts. Nobody delivers it, so it has no owner.
    pub fn split(&mut self, mut run: Run, token: Token) -> StoreResult<()> {
        let begin = self.parts_begin(&run)?;
        (run.state, run.token, run.retry_at) = (RunState::Running, token, None);
        run.attempt += 1;
        tables::put_live_run(self.overlay, &run);
        self.announce(&run);
        self.arm_parts(&run, begin);
        Ok(())
    }

    fn arm_parts(&mut self, run: &Run, wake_at: Timestamp) {
        tables::put_retry_timer(self.overlay, wake_at, run.id, run.token);
        self.emit(Effect::RetryArmed { run: run.id, token: run.token, wake_at });
    }

    /// Makes the next parts of a run or, if it was cancelled, takes some back. Whether the line took effect.
    pub fn go_on_with_parts(&mut self, line: &AttemptLine) -> Answer<bool> {
        let run = match tables::live_run(&self.read(), line.run)? {
            Some(run) => Some(run),
            None => tables::finished_run(&self.read(), line.run)?,
        };
        let is_meant = |run: &Run| run.token == line.expected && run.has_parts_to_go();
        let Some(run) = run.filter(is_meant) else { return Ok(false) };
        match run.flow.as_ref().and_then(|flow| flow.cancelled_by) {
            _ if run.state.is_finished() => self.take_parts_back(run)?,
            Some(by) => self.tell_parts(run, by)?,
            None => self.make_parts(run)?,
        }
        Ok(true)
    }

    fn make_parts(&mut self, mut run: Run) -> Answer<()> {
        let task = tables::known_task(&self.read(), run.task)?;
        let spec = tables::known_spec(&self.read(), run.task, run.version)?;
        let own_payload = if run.own_payload { tables::left(&self.read(), run.id, Left::Payload)? } else { None };
        let workers = match self.count_parts(&mut run, &task, &spec)? {
            Ok(workers) => workers,
            Err(why) => {
                // Those that are there go on, and the next attempt makes the others.
                let after = spec.retry.initial;
                let again = Outcome::Retry { after, timed_out: false };
                let outcome = if run.attempt < spec.retry.max_attempts { again } else { Outcome::Failed };
                self.conclude(run, None, outcome, None, why)?;
                return Ok(());
            }
        };
        let (total, _) = run.shards().unwrap_or_default();
        let made = run.parts().map_or(0, |parts| parts.made);
        let next = made..total.min(made + bound!(PartsAtOnce, PARTS_AT_ONCE));
        let count = next.len() as u32;
        let mut first = None;
        for index in next {
            let for_worker = workers.as_ref().and_then(|workers| workers.get(index as usize));
            let part = Part { of: run.id, index, total };
            let mut spec = spec_of(part, &run, spec.clone(), own_payload.clone(), self.time);
            if self.level() >= Level::V16 {
                spec.carried.get_or_insert_default().inherited = self.inheritance(&run, &task);
                spec.priority = run.flow.as_ref().map_or(spec.priority, |flow| flow.flow.priority);
            }
            if let Some(worker) = for_worker {
                spec.labels.insert("campanile/worker".to_owned(), worker.clone());
                if spec.deadline.is_none() {
                    // Nobody else may begin it: without an end it would wait for ever.
                    let begins = spec.start_by.unwrap_or(limits::BROADCAST_DEADLINE);
                    spec.start_by = Some(begins);
                    spec.deadline = Some(Millis(begins.0.saturating_add(spec.timeout.0)));
                }
                spec.for_worker = Some(worker.clone());
            }
            let made = self.make_one_shot(&task.namespace, spec);
            first = first.or(Some(made));
        }
        if let Some(parts) = run.flow.as_mut().and_then(|flow| flow.parts.as_mut()) {
            parts.made += count;
            parts.tasks.extend(first.map(|first| (first, count)));
        }
        sometimes!(PartsMadeInSteps, made > 0);
        tables::put_live_run(self.overlay, &run);
        if run.has_parts_to_go() {
            self.arm_parts(&run, self.time);
        }
        Ok(())
    }

    /// What the parts of a run, and its replays, take over from it.
    pub fn inheritance(&self, run: &Run, task: &TaskState) -> Option<Box<Inherited>> {
        let name = run.task_name(&task.display_name()).to_owned();
        (self.level() >= Level::V16).then(|| Box::new(Inherited { task: name, scheduled_at: run.scheduled_for() }))
    }

    /// The receiver of a part has answered 410: pauses the task whose run it is a part of, as that run's own 410 would.
    pub fn pause_task_of_whole(&mut self, part: &Run) -> Answer<()> {
        let (id, version) = lookups::definition_of(&self.read(), part, self.level())?;
        let is_current = |task: &TaskState| task.version == version && task.status == TaskStatus::Active;
        if id != part.task
            && let Some(mut task) = tables::task(&self.read(), id)?.filter(is_current)
        {
            self.set_paused(&mut task)?;
            self.put(&task);
        }
        Ok(())
    }

    /// Gives the parts that a run has so far a new priority. There are at most [`limits::SHARDS`] of them.
    pub fn prioritize_parts(&mut self, whole: &Run, priority: i8) -> Answer<()> {
        let made = whole.parts().map_or(&[][..], |parts| &parts.tasks);
        for id in made.iter().flat_map(|(first, count)| first.0..first.0 + u64::from(*count)) {
            let Some(mut task) = tables::task(&self.read(), TaskId(id))? else { continue };
            // The part may not have fired yet.
            task.route.iter_mut().for_each(|route| route.priority = priority);
            task.flow.iter_mut().for_each(|flow| flow.priority = priority);
            self.put(&task);
            for run in self.find_live_runs(&task, usize::MAX)? {
                let run = tables::known_live_run(&self.read(), run)?;
                self.change_priority(run, priority)?;
            }
        }
        Ok(())
    }

    /// Before a part is replayed, gives its task the target and the policies that the task of the whole run has by now,
    /// as the replay of any other run gets them. Other tasks are returned as they are.
    pub fn refresh_part(&mut self, mut task: TaskState) -> Answer<TaskState> {
        let Some(Fan::Part(part)) = task.flow.as_ref().and_then(|flow| flow.fan) else { return Ok(task) };
        let read = self.read();
        let whole = lookups::run(&read, part.of)?.filter(|_| self.level() >= Level::V16 && task.next.is_none());
        let owner = whole.map(|whole| tables::task(&read, whole.task)).transpose()?.flatten();
        let Some(owner) = owner.filter(|owner| owner.status != TaskStatus::Deleted) else { return Ok(task) };
        let before = tables::known_spec(&read, task.id, task.version)?;
        let TaskSpec { target, timeout, retry, delivery, .. } = tables::known_spec(&read, owner.id, owner.version)?;
        let spec = TaskSpec { target, timeout, retry, delivery, ..before.clone() };
        // A part of a broadcast is for one worker of one queue.
        if spec == before || (spec.for_worker.is_some() && spec.target.queue() != before.target.queue()) {
            return Ok(task);
        }
        let name = TaskName { namespace: task.namespace.clone(), name: String::new() };
        let put =
            PutTask { task: name, spec, mode: PutMode::Update, begins: task.status, idempotency: None, prepared: None };
        let TaskState { since, spread, .. } = task;
        let prepared = PreparedPut { expected: None, unchanged: false, since, next: None, period: None, spread };
        self.update(&mut task, &put, &prepared)?;
        Ok(task)
    }

    /// The workers that a run's parts are for, if each has its own; or why its next parts cannot be made now. There has to be room
    /// for all that are left, so that no run begins what it cannot end.
    fn count_parts(
        &mut self,
        run: &mut Run,
        task: &TaskState,
        spec: &TaskSpec,
    ) -> StoreResult<Result<Option<Vec<String>>, String>> {
        let room_for = |apply: &Self, tasks: u32, live_runs: u32| {
            let more = Counts { tasks: tasks.into(), live_runs: live_runs.into(), ..Counts::default() };
            apply.no_room(&task.namespace, more).map_or(Ok(()), Err)
        };
        let Some(Fan::Each(ratio)) = run.flow.as_ref().and_then(|flow| flow.flow.fan) else {
            let (total, _) = run.shards().unwrap_or_default();
            let left = total - run.parts().map_or(0, |parts| parts.made);
            let workers = tables::left(&self.read(), run.id, Left::Workers)?.map(|names| names.names());
            return Ok(room_for(self, left, 0).map(|()| workers));
        };
        let found = self.workers_for(&task.namespace, spec)?.and_then(|found| {
            let parts = found.len() as u32;
            // Who has triggered it was let in with one run: nobody knew of how many parts.
            room_for(self, parts, if run.origin == Origin::Schedule { 0 } else { parts }).map(|()| found)
        });
        Ok(found.map(|found| Some(self.count_workers(run, found, ratio))))
    }

    /// The workers that are to do a run now, by name; or why there are none.
    fn workers_for(&self, namespace: &str, spec: &TaskSpec) -> StoreResult<Result<Vec<String>, String>> {
        let (Some(queue), Some(broadcast)) = (spec.target.queue(), &spec.broadcast) else {
            return Ok(Err("no worker does what it wants".to_owned()));
        };
        let there_are = self.cached.workers.get(namespace).copied().unwrap_or_default();
        if there_are > limits::BROADCAST_WORKERS {
            let most = limits::BROADCAST_WORKERS;
            return Ok(Err(format!("the namespace remembers {there_are} workers, and {most} can be looked at")));
        }
        let wanted = || spec.target.labels().into_iter().chain([&broadcast.labels]);
        let prefix = keys::beside_named(self.partition, Beside::Worker, namespace, "");
        let (read, mut found) = (self.read(), Vec::new());
        for row in tables::beside(&read, &prefix) {
            let (key, row) = row?;
            let row: WorkerState = tables::decode(&row)?;
            let is_wanted = wanted().all(|it| suits(it, &row.about.labels));
            let does_it = row.about.queues.contains(&queue);
            sometimes!(NodeNotMeant, does_it && !is_wanted && queue.starts_with('@'));
            if is_wanted && does_it {
                let name = keys::read_beside(&key).map(|(_, name)| name.to_owned());
                found.extend(name.filter(|name| self.is_there(&queue, name, &row)));
            }
        }
        Ok(match found.len() {
            // Builds before this level say so whatever is wanted, and the run's row has to be the same.
            0 if self.cached.globals.level < Level::RETRY_NOW => {
                Err(format!("no worker of queue {queue:?} that was heard in the last minute has the labels wanted"))
            }
            0 => Err(nobody(&queue, wanted().any(|labels| !labels.is_empty()))),
            many if many > limits::SHARDS as usize => {
                Err(format!("{many} workers are to do it, and a run has at most {} parts", limits::SHARDS))
            }
            _ => Ok(found),
        })
    }

    /// Whether a worker of a queue is there. A node is for as long as it is up: one that was lost may have been heard a moment before.
    fn is_there(&self, queue: &str, worker: &str, row: &WorkerState) -> bool {
        match read_node_worker(worker).filter(|_| self.knows_nodes(queue)) {
            Some(id) => row.order == WorkerOrder::Work && self.cached.nodes.get(&id).is_some_and(|node| node.up),
            None => row.is_at_work(self.time),
        }
    }

    /// Whether a queue is one of the nodes. To builds before this level they are workers like others.
    fn knows_nodes(&self, queue: &str) -> bool {
        self.cached.globals.level >= Level::ROOM && queue.starts_with('@')
    }

    /// Whether a run waits for one node alone, which is lost.
    pub fn waits_in_vain(&self, run: &Run) -> bool {
        let route = run.work.as_ref().map(|work| &work.route).filter(|_| run.is_in_queue());
        let worker = route.filter(|route| self.knows_nodes(&route.queue)).and_then(|route| route.worker.as_deref());
        let node = worker.and_then(read_node_worker);
        node.is_some_and(|id| self.cached.nodes.get(&id).is_none_or(|node| !node.up))
    }

    /// To have waited for a lost node counts as an attempt. For the next one it may be there again.
    pub fn wait_no_longer(&mut self, mut run: Run, retry_after: Option<Millis>) -> Answer<()> {
        self.leave_queue(&run)?;
        let mut why = String::new();
        if let Some(work) = run.work.as_mut() {
            work.stage = Stage::Outside;
            why = format!("{} was lost before it began", work.route.worker.as_deref().unwrap_or_default());
        }
        (run.state, run.token) = (RunState::Running, Token::at(self.next_place()));
        run.attempt += 1;
        let outcome = retry_after.map_or(Outcome::Failed, |after| Outcome::Retry { after, timed_out: false });
        self.conclude(run, None, outcome, None, why)?;
        Ok(())
    }

    /// When the first parts of a run are made: now, unless its queue has just begun, and nodes have yet to say that they do what is in it.
    fn parts_begin(&self, run: &Run) -> StoreResult<Timestamp> {
        let is_for_each = run.flow.as_ref().is_some_and(|flow| matches!(flow.flow.fan, Some(Fan::Each(_))));
        let task = if is_for_each { Some(tables::known_task(&self.read(), run.task)?) } else { None };
        let route = task.and_then(|task| task.route).filter(|route| self.knows_nodes(&route.queue));
        let begun = route.and_then(|route| self.queue_began(&route));
        Ok(begun.map_or(self.time, |begun| begun.saturating_add(INTRODUCED_WITHIN).max(self.time)))
    }

    /// From now on the run has a part for each of these.
    fn count_workers(&mut self, run: &mut Run, workers: Vec<String>, ratio: Ratio) -> Vec<String> {
        sometimes!(BroadcastBegun);
        if let Some(flow) = run.flow.as_mut() {
            flow.flow.fan = Some(Fan::whole(workers.len() as u32, ratio));
        }
        tables::put_left(self.overlay, run.id, Left::Workers, &Json::from_names(&workers));
        workers
    }

    /// A run has ended, and was perhaps a part. The last part ends the run that it is of.
    pub fn count_part(&mut self, ended: &Run) -> Answer<()> {
        // To do a part again changes nothing of what was.
        let counts = ended.origin == Origin::Schedule;
        let Some(part) = ended.part().filter(|_| counts) else { return Ok(()) };
        let Some(mut whole) = tables::live_run(&self.read(), part.of)? else { return Ok(()) };
        let (total, needed) = whole.shards().unwrap_or_default();
        let Some(parts) = whole.flow.as_mut().and_then(|flow| flow.parts.as_mut()) else { return Ok(()) };
        let has_succeeded = ended.state == RunState::Succeeded;
        *(if has_succeeded { &mut parts.succeeded } else { &mut parts.failed }) += 1;
        let (succeeded, failed) = (parts.succeeded, parts.failed);
        if succeeded + failed < total {
            tables::put_live_run(self.overlay, &whole);
            return Ok(());
        }
        parts.tasks.clear();
        let (outcome, error) = if succeeded >= needed {
            sometimes!(PartsJoined);
            (Outcome::Succeeded, String::new())
        } else {
            (Outcome::Failed, format!("{succeeded} of {total} parts have succeeded, and {needed} had to"))
        };
        self.conclude(whole, None, outcome, None, error)?;
        Ok(())
    }

    /// The parts of a cancelled run are to end by then, and it ends with the last of them. Whether it has all its parts.
    pub fn end_parts_by(&mut self, run: &mut Run, by: Timestamp) -> bool {
        let is_whole = run.state == RunState::Running && run.shards().is_some() && !run.has_parts_to_go();
        let knows = self.cached.globals.level >= Level::ROOM;
        let Some(flow) = run.flow.as_mut().filter(|_| is_whole && knows) else { return false };
        flow.cancelled_by = Some(by);
        // From here on those are counted that know of it.
        flow.parts.iter_mut().for_each(|parts| parts.made = 0);
        tables::put_live_run(self.overlay, run);
        self.arm_parts(run, self.time);
        true
    }

    /// Tells the next parts of a run that it was cancelled.
    fn tell_parts(&mut self, mut run: Run, by: Timestamp) -> Answer<()> {
        let Some(parts) = run.flow.as_mut().and_then(|flow| flow.parts.as_mut()) else { return Ok(()) };
        let of_entry = |(first, count): &(TaskId, u32)| first.0..first.0 + u64::from(*count);
        let most = bound!(PartsAtOnce, PARTS_AT_ONCE) as usize;
        let next: Vec<u64> = parts.tasks.iter().flat_map(of_entry).skip(parts.made as usize).take(most).collect();
        parts.made += next.len() as u32;
        tables::put_live_run(self.overlay, &run);
        if run.has_parts_to_go() {
            self.arm_parts(&run, self.time);
        }
        sometimes!(PartsToldToEnd);
        next.into_iter().try_for_each(|part| self.take_part_back(TaskId(part), Some(by)))
    }

    /// The run was cancelled. Its parts are, too.
    fn take_parts_back(&mut self, mut run: Run) -> Answer<()> {
        let Some(flow) = run.flow.as_mut() else { return Ok(()) };
        let parts = flow.parts.as_mut();
        let last = parts.and_then(|parts| parts.tasks.pop().map(|last| (last, parts.tasks.is_empty())));
        let Some(((first, count), is_last)) = last else { return Ok(()) };
        if is_last && !flow.flow.is_followed {
            flow.followed = Followed::No;
        }
        // They were made by one entry, one after the other.
        for place in 0..u64::from(count) {
            self.take_part_back(TaskId(first.0 + place), None)?;
        }
        sometimes!(PartsTakenBack);
        tables::put_finished_run(self.overlay, &run);
        self.arm_follow_up(&run);
        Ok(())
    }

    /// Cancels a part. The worker that has it may end it until then, if that is said.
    fn take_part_back(&mut self, id: TaskId, by: Option<Timestamp>) -> Answer<()> {
        let Some(mut task) = tables::task(&self.read(), id)? else { return Ok(()) };
        if let Some(next) = task.next.take() {
            // Its only occurrence has fired, then, and its run never begins.
            let due = (next.scheduled_at, next.due_at);
            self.start_run(&mut task, due, Origin::Schedule, true, &Given::default())?;
            task.decided_until = next.scheduled_at;
            self.finish_task(&mut task);
            self.put(&task);
        }
        for run in self.find_live_runs(&task, usize::MAX)? {
            let mut run = tables::known_live_run(&self.read(), run)?;
            if let Some(by) = by.filter(|_| run.lease().is_some()) {
                self.end_lease_by(&mut run, by);
                continue;
            }
            let run = self.cancel(run, &task.namespace)?;
            self.tell(tables::known_task(&self.read(), id)?, &run, false)?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "parts_tests.rs"]
mod tests;
