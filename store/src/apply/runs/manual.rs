//! Operators' commands on runs: trigger, start, stop, prioritize and cancel.

use campanile_model::{
    Code, Counts, DURABLE_LABEL, Due, FanOut, JobOptions, Json, Millis, Origin, Overlap, Reason, Reply, Rule, Run,
    RunContext, RunDetails, RunId, RunReply, RunSource, RunState, StartRun, TaskName, TaskState, TaskStatus,
    TriggerTask, templates,
};

use super::retries::RetryKind;
use crate::apply::context::{Apply, ApplyError, ApplyResult, reject};
use crate::apply::runs::{OverlapDecision, RunInput};
use crate::lookups;
use crate::schema;

impl Apply<'_> {
    /// Starts a manual run, even if the task is paused or finished.
    ///
    /// Under `skip`, `buffer_one` and `buffer_all` it is buffered, and is rejected if the buffer is full.
    pub fn trigger_task(&mut self, trigger: &TriggerTask) -> ApplyResult {
        let namespace = &trigger.task.namespace;
        self.check_namespace(namespace)?;
        if let Some(reply) = self.stored_reply(namespace, trigger.idempotency.as_ref())? {
            return Ok(reply);
        }
        let task = self.existing_task(&trigger.task)?;
        let reply = self.submit_job(task, &RunInput::default(), Due::At(self.time))?;
        self.store_reply(namespace, trigger.idempotency.as_ref(), &reply)?;
        Ok(reply)
    }

    /// Starts a manual run. If its dedup key is taken, starts nothing and replies with the run that holds the key. A
    /// retry is not blocked by a holder that has finished.
    pub fn start_manual_run(&mut self, mut task: TaskState, input: &RunInput) -> ApplyResult {
        if self.level().has(Rule::ClosingComesFirst) {
            self.check_namespace_open(&task.namespace)?;
        }
        self.check_run_keys(&task.namespace, self.policy_of(&task, input)?.as_ref())?;
        let dedup = self.dedup_of(&task, input)?;
        if input.retry_of.is_some() && self.level().has(Rule::DedupPerTask) {
            // A retry has an older payload than any live holder, so it neither replaces nor extends.
            if let Some(holder) = self.live_dedup_holder(&task.namespace, dedup.as_ref())? {
                return Ok(Reply::Deduplicated(holder));
            }
        } else if let Some(holder) = self.apply_dedup(&mut task, dedup.as_ref(), Some(Origin::Manual(0)), self.time)?
            && (input.retry_of.is_none() || schema::is_live(&self.read(), holder.run)?)
        {
            if input.is_job() && self.level().has(Rule::DedupPerTask) {
                task.details.deduplicated_jobs += 1;
                self.save_task(&task);
            }
            return Ok(Reply::Deduplicated(holder));
        }
        let needed = quota_for_run(&task);
        let has_quota = input.has_quota || input.call.as_ref().is_some_and(|call| call.is_only_child);
        self.check_quota(&task.namespace, if has_quota { Counts { live_runs: 0, ..needed } } else { needed })?;
        let origin = Origin::Manual(task.triggers.wrapping_add(1));
        let start = match task.overlap {
            // Undos cancel no other run, and wait for their turn.
            Overlap::CancelOther | Overlap::BufferOne
                if input.workflow.chain.only_undoes && !task.live.is_empty() && self.level().has(Rule::WorkRecords) =>
            {
                if self.buffer_is_full(&task)? {
                    OverlapDecision::Skip(Reason::BufferFull)
                } else {
                    OverlapDecision::Buffer
                }
            }
            _ => self.apply_overlap(&mut task, origin, input.is_job())?,
        };
        if let OverlapDecision::Skip(_) = start {
            return reject(
                Code::Overloaded,
                "the task's buffer of waiting runs is full; try again when some have finished",
            );
        }
        task.triggers = task.triggers.wrapping_add(1);
        let now = self.time;
        let scheduled_at = input.scheduled_at.unwrap_or(now);
        let started = self.start_run(&mut task, scheduled_at, now, origin, start == OverlapDecision::Buffer, input)?;
        self.save_task(&task);
        Ok(Reply::Run(started))
    }

    /// Applies `StartRun`: a manual run, retry or replay with its own payload, keys or trace context.
    pub fn handle_start_run(&mut self, start: &StartRun) -> ApplyResult {
        let StartRun { namespace, what: source, payload, carried: context, idempotency, options } = start;
        self.check_namespace(namespace)?;
        let none = JobOptions::default();
        let options = options.as_deref().unwrap_or(&none);
        if let Some(reply) = self.stored_job_reply(namespace, idempotency.as_ref(), options.content_key)? {
            return Ok(reply);
        }
        self.check_payload(namespace, payload.as_ref())?;
        self.check_key_ttl(namespace, options.key_ttl)?;
        let details =
            RunDetails { priority: options.priority, labels: options.labels.clone(), ..RunDetails::default() };
        let input =
            RunInput { payload: payload.clone(), carried: Some(context.clone()), details, ..RunInput::default() };
        let reply = match source {
            RunSource::Task(name) => {
                let task = self.existing_task(&TaskName { namespace: namespace.clone(), name: name.clone() })?;
                self.submit_job(task, &input, options.due.unwrap_or(Due::At(self.time)))?
            }
            RunSource::Again(run) => self.start_retry_run(namespace, *run, input, RetryKind::Plain)?,
            RunSource::Letter(run) => self.start_retry_run(namespace, *run, input, RetryKind::Replay)?,
            RunSource::Forced(run) => self.start_retry_run(namespace, *run, input, RetryKind::Forced)?,
        };
        self.store_reply_for(options, namespace, idempotency.as_ref(), &reply)?;
        Ok(reply)
    }

    /// Resolves the key templates of the task's definition for a run with this payload.
    pub fn resolve_run_keys(&self, task: &TaskState, payload: Option<&Json>) -> ApplyResult<RunContext> {
        let spec = schema::required_spec(&self.read(), task.id, task.version)?;
        let name = TaskName { namespace: task.namespace.clone(), name: task.display_name() };
        templates::keys(&spec, &name, payload, self.cached.globals.level).map_err(ApplyError::Rejected)
    }

    /// Cancels a run, giving the worker that holds it, or the workers of its child runs, a grace period to stop.
    pub fn handle_stop_run(&mut self, namespace: &str, id: RunId, grace: Millis) -> ApplyResult {
        if let Some(job) = self.find_delayed_job(namespace, id)? {
            return self.cancel_job(&job);
        }
        let (mut run, task) = self.existing_run(namespace, id)?;
        let is_cancelled_workflow = run.is_workflow() && run.state == RunState::Cancelled;
        if is_cancelled_workflow || self.cancel_workflow(&run, Some(self.time.saturating_add(grace))) {
            return Ok(Reply::Run(RunReply { run: id, occurrence: run.occurrence() }));
        }
        check_unfinished(&run)?;
        let already_requested = run.flow.as_ref().is_some_and(|flow| flow.cancelled_by.is_some());
        if already_requested && grace > Millis(0) && self.level().has(Rule::FirstGraceStays) {
            // A repeated request keeps the first request's grace period.
            return Ok(Reply::Run(RunReply { run: id, occurrence: run.occurrence() }));
        }
        let has_grace = grace > Millis(0) && !already_requested;
        let deadline = self.time.saturating_add(grace);
        if has_grace && run.lease().is_some() {
            self.end_lease_by(&mut run, deadline);
        } else if !(has_grace && self.cancel_parts_by(&mut run, deadline))
            && (already_requested || !self.stop_permit_holder(&run, &task))
        {
            return self.force_cancel_run(namespace, id);
        }
        Ok(Reply::Run(RunReply { run: id, occurrence: run.occurrence() }))
    }

    /// Tells the worker of a run to stop it, if other runs would start in its place. The run then ends with the
    /// worker's report or with its lease. Returns false and does nothing for any other run.
    pub fn stop_permit_holder(&mut self, run: &Run, task: &TaskState) -> bool {
        if run.shards().is_some() && task.route.is_some() && self.keeps_others_waiting(run, task) {
            let deadline = self.time.saturating_add(campanile_model::limits::STOP_WITHIN);
            return run.is_stopping() || self.cancel_parts_by(&mut run.clone(), deadline);
        }
        let Some(lease) = run.lease().filter(|_| self.keeps_others_waiting(run, task)) else { return false };
        let time_to_stop = match run.details.grace {
            _ if run.node().is_some() => campanile_model::limits::STOP_WITHIN,
            Millis(0) => lease.until.since(self.time),
            grace => grace,
        };
        if !run.is_stopping() {
            let mut run = run.clone();
            run.details.has_no_grace = true;
            self.end_lease_by(&mut run, self.time.saturating_add(time_to_stop));
        }
        true
    }

    /// Returns whether a limit or its task's `overlap` lets another run start when this one ends.
    pub fn keeps_others_waiting(&self, run: &Run, task: &TaskState) -> bool {
        let queue = run.work.as_ref().map(|work| schema::queue_key(&task.namespace, &work.route.queue));
        let settings = queue.and_then(|queue| self.queue_settings(&queue));
        // The parts of a fan-out hold their own permits.
        let has_key = run.shards().is_none() && run.flow.as_ref().is_some_and(|flow| flow.flow.concurrency.is_some());
        let holds_permit = has_key
            || settings.is_some_and(|settings| settings.concurrency.is_some())
            || (task.overlap != Overlap::Allow && task.status != TaskStatus::Deleted && run.owned_step().is_none());
        holds_permit
            && self.level().has(Rule::PermitsHeldUntilStopped)
            && !self.cached.closed_namespaces.contains(&task.namespace)
    }

    pub fn prioritize_run(&mut self, namespace: &str, id: RunId, priority: i8) -> ApplyResult {
        if let Some(mut job) = self.find_delayed_job(namespace, id)? {
            job.priority = Some(priority);
            schema::update_delayed_job(self.overlay, &job);
            return Ok(Reply::Run(job.reply()));
        }
        let (run, _) = self.unfinished_run(namespace, id)?;
        let has_children = run.shards().is_some() && self.level().has(Rule::Inheritance);
        let is_sent = run.state == RunState::Running && run.work.is_none() && !has_children;
        if is_sent {
            return reject(Code::RunLive, format!("run {id} is already running, so its priority has no effect"));
        }
        let reply = RunReply { run: id, occurrence: run.occurrence() };
        if has_children {
            self.prioritize_parts(&run, priority)?;
        }
        self.change_priority(run, priority)?;
        Ok(Reply::Run(reply))
    }

    /// Sets the priority of a live run, and moves it in the queues in which it waits.
    pub fn change_priority(&mut self, mut run: Run, priority: i8) -> ApplyResult<()> {
        self.set_priority(&mut run, priority)?;
        schema::put_live_run(self.overlay, &run);
        if run.blocked_on().is_some() {
            self.advance_combined_queue(&run)?;
        } else if run.waits_for_rate() {
            // Under its own task's rate, its slot may come sooner than that of the previous head of the queue.
            self.recheck_waiting_run(run)?;
        }
        Ok(())
    }

    /// Moves a run to its task's current queue, where it keeps its turn and gets the current worker labels.
    pub fn move_run(&mut self, namespace: &str, id: RunId) -> ApplyResult {
        let (mut run, task) = self.unfinished_run(namespace, id)?;
        if let Some(current) = task.route.filter(|current| run.old_queue(&current.queue).is_some()) {
            if let Some(lease) = run.lease() {
                return reject(
                    Code::RunLive,
                    format!("worker {:?} holds run {id}; move it if it returns", lease.worker),
                );
            }
            run.details.refusals = None;
            self.leave_set(&run, namespace)?;
            self.change_route(&mut run, |route| {
                route.queue = current.queue;
                route.labels.retain(|key, _| key == DURABLE_LABEL);
                route.labels.extend(current.labels);
            })?;
            self.join_set(&run, namespace)?;
            schema::put_live_run(self.overlay, &run);
        }
        Ok(Reply::Run(RunReply { run: id, occurrence: run.occurrence() }))
    }

    /// Cancels a run. A workflow run stops its steps first.
    pub fn cancel_run(&mut self, namespace: &str, id: RunId) -> ApplyResult {
        self.handle_stop_run(namespace, id, Millis(0))
    }

    /// Ends a run as cancelled now. Cancelling a workflow run again is no error.
    pub fn force_cancel_run(&mut self, namespace: &str, id: RunId) -> ApplyResult {
        if let Some(job) = self.find_delayed_job(namespace, id)? {
            return self.cancel_job(&job);
        }
        let (run, task) = self.existing_run(namespace, id)?;
        let occurrence = run.occurrence();
        if !(run.is_workflow() && run.state == RunState::Cancelled) {
            check_unfinished(&run)?;
            let run = self.end_run_as_cancelled(run, namespace)?;
            self.on_run_ended(task, &run, false)?;
        }
        Ok(Reply::Run(RunReply { run: id, occurrence }))
    }

    /// Returns a run and its task. Rejects the command if the run is unknown in this namespace, or delayed.
    pub fn existing_run(&self, namespace: &str, id: RunId) -> ApplyResult<(Run, TaskState)> {
        self.check_namespace(namespace)?;
        let run = lookups::run_or_delayed(&self.read(), id)?;
        let task = run.as_ref().map(|run| schema::required_task(&self.read(), run.task)).transpose()?;
        match run.zip(task.filter(|task| self.task_is_in_namespace(task, namespace))) {
            Some((run, _)) if run.is_delayed() => reject(
                Code::RunLive,
                format!("run {id} is delayed until {}; reschedule it to start it sooner", run.due_at),
            ),
            Some(found) => Ok(found),
            None => reject(Code::RunNotFound, format!("there is no run {id}")),
        }
    }

    /// Like [`Self::existing_run`], but also rejects the command if the run has finished.
    pub fn unfinished_run(&self, namespace: &str, id: RunId) -> ApplyResult<(Run, TaskState)> {
        let (run, task) = self.existing_run(namespace, id)?;
        check_unfinished(&run)?;
        Ok((run, task))
    }

    /// Returns whether a task belongs to this namespace, and not to a deleted namespace of the same name.
    fn task_is_in_namespace(&self, task: &TaskState, namespace: &str) -> bool {
        let cached = self.cached.namespaces.get(namespace);
        task.namespace == namespace && cached.is_none_or(|cached| cached.row.owns(task))
    }
}

fn check_unfinished(run: &Run) -> ApplyResult<()> {
    if run.state.is_finished() {
        return reject(Code::RunFinished, format!("run {} has already finished ({})", run.id, run.state.as_str()));
    }
    Ok(())
}

/// Returns the quota that one more run of the task uses. Each child of a fan-out takes one task and one run.
pub(crate) fn quota_for_run(task: &TaskState) -> Counts {
    let parts = match task.flow.as_ref().and_then(|flow| flow.fan) {
        Some(FanOut::Whole { parts, .. }) => u64::from(parts),
        _ => 0,
    };
    let live_runs = 1 + parts;
    Counts { tasks: parts, live_runs, ..Counts::default() }
}

pub(crate) fn reject_finished<T>(task: &TaskState) -> ApplyResult<T> {
    reject(Code::TaskFinished, format!("task {:?} has no occurrence left", task.display_name()))
}

#[cfg(test)]
mod tests {
    use crate::RunBlob;
    use crate::apply::testing::*;
    use campanile_model::*;

    #[test]
    fn trigger_starts_a_run_in_any_task_status() {
        let mut m = Machine::new();
        let id = m.create("a", with_overlap(Overlap::Skip), next(60));
        let first = m.trigger("a");
        assert_eq!(m.get_run(first).origin, Origin::Manual(1));
        let second = m.trigger("a");
        assert_eq!(m.get_run(second).state, RunState::Pending, "it waits for the live one");
        m.pause("a");
        m.trigger("a");
        let task = m.task(id);
        assert_eq!((task.triggers, task.tally.triggered, task.lines), (3, 3, 3));
        let done = m.create("b", one_shot(70), next(70));
        m.fire(done, None);
        m.trigger("b");
        assert_eq!(m.task(done).lines, 1);
        assert_eq!(code(&m.pause("b")), Some(Code::TaskFinished));
    }

    #[test]
    fn a_run_is_cancelled_once() {
        let mut m = Machine::new();
        m.create("a", manual_task(), None);
        let run = m.trigger("a");
        assert!(matches!(m.run(Command::CancelRun { namespace: "default".into(), run }), Reply::Run(_)));
        assert!(!m.outcome(run, Outcome::Succeeded));
        assert_eq!(code(&m.run(Command::CancelRun { namespace: "default".into(), run })), Some(Code::RunFinished));
        assert_eq!(
            code(&m.run(Command::CancelRun { namespace: "default".into(), run: RunId(5) })),
            Some(Code::RunNotFound)
        );
        assert_eq!(m.view().counts().unwrap().live_runs, 0);
    }

    #[test]
    fn retry_reuses_the_payload_of_the_original_run() {
        let mut m = Machine::new();
        m.run(Command::CreateNamespace { namespace: "other".into() });
        m.create("a", manual_task(), None);
        let payload = Some(Json::from_value(&"given".into()));
        let namespace = "default".into();
        let what = RunSource::Task("a".into());
        let carried = RunContext::default();
        let start = StartRun { namespace, what, payload: payload.clone(), carried, idempotency: None, options: None };
        let Reply::Run(first) = m.run(Command::StartRun(Box::new(start))) else { panic!("the run did not start") };
        m.outcome(first.run, Outcome::Failed);
        let retry = |m: &mut Machine, namespace: &str, run, payload: Option<Json>| {
            let namespace = namespace.to_owned();
            m.run(Command::RetryRun(Box::new(RetryRun { namespace, run, payload, idempotency: None })))
        };
        assert_eq!(code(&retry(&mut m, "other", first.run, None)), Some(Code::RunNotFound), "another namespace");
        let Reply::Run(second) = retry(&mut m, "default", first.run, None) else { panic!("the retry did not start") };
        let run = m.get_run(second.run);
        assert_eq!((run.own_payload, run.retry_of, run.origin), (true, Some(first.run), Origin::Manual(2)));
        assert_eq!(m.view().run_blob(run.id, RunBlob::Payload).unwrap(), payload);
        let other = Some(Json::from_value(&"other".into()));
        assert_eq!(code(&retry(&mut m, "default", first.run, None)), Some(Code::AlreadyRetried));
        m.outcome(second.run, Outcome::TimedOut);
        assert_eq!(code(&retry(&mut m, "default", second.run, other.clone())), Some(Code::RetryRefused));
        let action = WorkflowAction::Settle(api::SettleRequest::new(false));
        m.run(Command::Workflow(Box::new(WorkflowCommand { namespace: "default".into(), run: second.run, action })));
        let Reply::Run(third) = retry(&mut m, "default", second.run, other.clone()) else { panic!("no retry") };
        assert_eq!(m.view().run_blob(third.run, RunBlob::Payload).unwrap(), other, "a new payload takes precedence");
        m.delete("a", true);
        assert_eq!(code(&retry(&mut m, "default", first.run, None)), Some(Code::RunNotFound), "the task was deleted");
    }

    #[test]
    fn an_earlier_run_is_retried_only_while_its_chain_has_failed() {
        let mut m = Machine::new();
        m.create("a", manual_task(), None);
        let retry = |m: &mut Machine, run| {
            let retry = RetryRun { namespace: "default".into(), run, payload: None, idempotency: None };
            match m.run(Command::RetryRun(Box::new(retry))) {
                Reply::Run(started) => Ok(started.run),
                other => Err(code(&other)),
            }
        };
        let first = m.trigger("a");
        m.outcome(first, Outcome::Failed);
        let second = retry(&mut m, first).unwrap();
        m.outcome(second, Outcome::Failed);
        let third = retry(&mut m, first).unwrap();
        let refused = [Err(Some(Code::AlreadyRetried)); 2];
        assert_eq!([first, second].map(|run| retry(&mut m, run)), refused, "the third run is live");
        m.outcome(third, Outcome::Succeeded);
        assert_eq!([first, second].map(|run| retry(&mut m, run)), refused);
    }

    #[test]
    fn running_webhook_cannot_be_prioritized() {
        let mut m = Machine::new();
        let concurrency = Some(Concurrency { key: "k".into(), limit: 1 });
        m.create("a", TaskSpec { concurrency, ..manual_task() }, None);
        let [sent, waiting] = [m.trigger("a"), m.trigger("a")];
        let urgent = |run| Command::PrioritizeRun { namespace: "default".into(), run, priority: 5 };
        assert_eq!([sent, waiting].map(|run| code(&m.run(urgent(run)))), [Some(Code::RunLive), None]);
        assert_eq!(m.get_run(waiting).priority(), Some(5));
    }

    #[test]
    fn run_of_a_deleted_namespace_is_not_found_in_its_namesake() {
        let mut m = Machine::new();
        let namespace = || "x".to_owned();
        let task = TaskName { namespace: namespace(), name: "a".into() };
        m.run(Command::CreateNamespace { namespace: namespace() });
        let put = m.prepared(task.clone(), manual_task(), PutMode::Create, None);
        m.run(Command::PutTask(Box::new(put)));
        let trigger = TriggerTask { task: task.clone(), idempotency: None };
        let Reply::Run(RunReply { run, .. }) = m.run(Command::TriggerTask(trigger)) else {
            panic!("the run did not start")
        };
        m.run(Command::DeleteTask(DeleteTask { task, if_version: None, cancel_runs: true, only_closes: false }));
        let commands = [
            Command::CancelRun { namespace: namespace(), run },
            Command::StopRun { namespace: namespace(), run, within: Millis::from_secs(9) },
            Command::PrioritizeRun { namespace: namespace(), run, priority: 5 },
        ];
        let codes = |m: &mut Machine| commands.clone().map(|command| code(&m.run(command)));
        assert_eq!(codes(&mut m), [Some(Code::RunFinished); 3]);
        // Log time does not advance here, so it cannot distinguish the two namespaces.
        let deleted = m.run(Command::DeleteNamespace { namespace: namespace(), force: false, max_keys: 9 });
        assert_eq!(deleted, Reply::Namespace(NamespaceChange::Deleted));
        m.run(Command::CreateNamespace { namespace: namespace() });
        assert_eq!(codes(&mut m), [Some(Code::RunNotFound); 3]);
    }

    #[test]
    fn run_is_not_found_from_another_namespace() {
        let mut m = Machine::new();
        m.run(Command::CreateNamespace { namespace: "other".into() });
        m.create("a", queue_task(), None);
        let run = m.trigger("a");
        let retry = |namespace: &str| {
            let namespace = namespace.to_owned();
            Command::RetryRun(Box::new(RetryRun { namespace, run, payload: None, idempotency: None }))
        };
        let cancel = |namespace: &str| Command::CancelRun { namespace: namespace.into(), run };
        assert_eq!(code(&m.run(retry("default"))), Some(Code::RunLive));
        for _ in ["while it is live", "when it has ended"] {
            assert_eq!(code(&m.run(retry("other"))), Some(Code::RunNotFound));
            assert_eq!(code(&m.run(cancel("other"))), Some(Code::RunNotFound));
            m.run(cancel("default"));
        }
    }

    #[test]
    fn same_idempotency_key_returns_the_same_run() {
        let mut m = Machine::new();
        m.create("a", manual_task(), None);
        let [ended, other] = [m.trigger("a"), m.trigger("a")];
        m.outcome(ended, Outcome::Succeeded);
        m.outcome(other, Outcome::Succeeded);
        let namespace = || "default".to_owned();
        let key = |key: &str| Some(Idempotency { key: key.into(), fingerprint: 1 });
        let start = |what, idempotency| {
            let payload = None;
            let carried = RunContext::default();
            Command::StartRun(Box::new(StartRun {
                namespace: namespace(),
                what,
                payload,
                carried,
                idempotency,
                options: None,
            }))
        };
        let retry = RetryRun { namespace: namespace(), run: ended, payload: None, idempotency: key("retry") };
        let commands = [
            Command::TriggerTask(TriggerTask { task: named("a"), idempotency: key("trigger") }),
            start(RunSource::Task("a".into()), key("start")),
            start(RunSource::Again(other), key("again")),
            Command::RetryRun(Box::new(retry)),
        ];
        for (command, live) in commands.into_iter().zip(1..) {
            let first = m.run(command.clone());
            assert!(matches!(first, Reply::Run(_)), "{first:?}");
            assert_eq!(m.run(command), Reply::Repeated(Box::new(first)));
            assert_eq!(m.view().counts().unwrap().live_runs, live);
        }
    }
}
