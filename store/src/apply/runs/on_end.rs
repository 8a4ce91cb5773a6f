//! Triggers a run's successors and creates its callback after the run has ended.
//!
//! Ending a run only marks it and arms a timer. A separate entry then starts the follow-up work, exactly once. This
//! keeps ending many runs cheap.

use std::collections::{BTreeSet, VecDeque};

use campanile_model::api::EndedRun;
use campanile_model::{
    AttemptItem, CALLBACK_LABEL, Code, Counts, HttpTarget, Json, Labels, Next, OnEndState, PreparedPut, PutMode,
    PutTask, Rejection, Reply, Retry, Rule, Run, RunContext, RunId, RunState, Schedule, Step, Target, TaskId, TaskName,
    TaskSpec, TaskState, TaskStatus, WorkCause, Workflow, limits,
};
use campanile_seam::sometimes;

use super::RunInput;
use crate::apply::context::{Apply, ApplyError, ApplyResult};
use crate::effect::Effect;
use crate::schema::RunBlob;
use crate::{legacy, lookups, schema};

/// The label of the task that stands for a missing successor. Its value is the run that has ended.
const SUCCESSOR_LABEL: &str = "campanile/successor-of";

impl Apply<'_> {
    /// Arms an immediate timer for the follow-up work of a finished run, if it has any.
    pub fn arm_follow_up(&mut self, run: &Run) {
        if run.is_on_end_due() {
            schema::put_retry_timer(self.overlay, self.time, run.id, run.token);
            self.emit(Effect::RunTimerArmed { run: run.id, token: run.token, wake_at: self.time });
        }
    }

    /// Triggers the successors of a finished run, creates its callback, and counts it toward its fan-out parent.
    /// Returns whether the item took effect.
    pub fn apply_follow_up(&mut self, item: &AttemptItem) -> ApplyResult<bool> {
        let run = schema::finished_run(&self.read(), item.run)?;
        let is_pending = |run: &Run| run.token == item.expected && run.is_on_end_due();
        let Some(mut run) = run.filter(is_pending) else { return Ok(false) };
        if self.notify_waiters(&run)? {
            self.arm_follow_up(&run);
            return Ok(true);
        }
        let task = schema::required_task(&self.read(), run.task)?;
        let spec = schema::required_spec(&self.read(), run.task, run.version)?;
        let output =
            if run.may_have_output() { schema::run_blob(&self.read(), run.id, RunBlob::Output)? } else { None };
        let ended = legacy::ended_run(self.level(), &run, EndedRun::new(&run, task.display_name(), output));
        let outcome = ended.to_json(self.level());
        let next = match run.state {
            RunState::Succeeded => spec.on_success.as_ref(),
            RunState::Cancelled => None,
            _ => spec.on_failure.as_ref(),
        };
        self.record_part_result(&run)?;
        let mut runs = Vec::new();
        let mut callback = None;
        // Nothing may be added to a namespace that is being deleted.
        if self.check_namespace_open(&task.namespace).is_ok() {
            let mut triggered = None;
            let mut missing = None;
            for name in next.into_iter().chain(&spec.on_end) {
                let payload = lookups::original_payload(&self.read(), &run, &spec, self.level())?;
                let successor_payload = EndedRun { payload, ..ended.clone() }.to_json(self.level());
                let task_name = TaskName { namespace: task.namespace.clone(), name: name.clone() };
                // Two fields may name the same task.
                let Some(successor) = schema::find_task(&self.read(), &task_name)? else {
                    if missing.replace(name) != Some(name) && self.level().has(Rule::FollowUpsStay) {
                        self.keep_missing_successor(&run, task_name, successor_payload)?;
                    }
                    continue;
                };
                if triggered.replace(successor.id) == Some(successor.id) && self.level().has(Rule::OneRunPerSuccessor) {
                    continue;
                }
                runs.extend(self.trigger_successor(&run, successor, successor_payload)?);
            }
            let one_task = Counts { tasks: 1, ..Counts::default() };
            let has_room = || {
                self.level().has(Rule::FollowUpsStay) || self.check_derived_quota(&task.namespace, one_task).is_none()
            };
            let target = spec.callback.filter(|_| has_room());
            callback = target.map(|target| self.create_callback_task(&run, &task, spec.labels, target, outcome));
        }
        sometimes!(SuccessorTriggered);
        if let Some(flow) = run.flow.as_mut() {
            flow.followed = OnEndState::Done { runs, callback };
        }
        schema::put_finished_run(self.overlay, &run);
        Ok(true)
    }

    /// Starts a successor with the outcome as its payload. Returns `None` if it is deduplicated, or if it becomes a
    /// dead letter: for example, over quota, or because a key template does not resolve.
    fn trigger_successor(&mut self, run: &Run, task: TaskState, outcome: Json) -> ApplyResult<Option<RunId>> {
        let id = task.id;
        let mut input = RunInput { payload: Some(outcome), caused_by: Some(run.id), ..RunInput::default() };
        input.details.starters.clone_from(&run.details.starters);
        input.details.labels = self.labels_passed_on(run);
        input.details.occurrence = self.derived_id(id, WorkCause::Successor { of: run.occurrence(), state: run.state });
        let allowed = self.check_may_trigger(run.task, run.version, &task);
        let started = allowed.and_then(|()| self.resolve_run_keys(&task, input.payload.as_ref())).and_then(|context| {
            let RunContext { trace, cause, .. } = run.passed_on();
            input.carried = Some(RunContext { trace, cause, ..context });
            self.start_manual_run(task, &input)
        });
        match started {
            Ok(Reply::Run(started)) => Ok(Some(started.run)),
            Err(ApplyError::Rejected(Rejection { field, message, .. })) if self.level().has(Rule::FailedSuccessors) => {
                let field = field.map(|field| field + ": ").unwrap_or_default();
                input.details.error = Some(format!("it could not start after run {}: {field}{message}", run.id));
                let mut task = schema::required_task(&self.read(), id)?;
                task.triggers = task.triggers.wrapping_add(1);
                let number = task.triggers;
                self.end_unstarted(task, number, self.time, RunInput { caused_by: None, ..input }, RunState::Failed)?;
                Ok(None)
            }
            Ok(_) | Err(ApplyError::Rejected(_)) => Ok(None),
            Err(failed) => Err(failed),
        }
    }

    /// Creates a one-time workflow whose only step triggers a successor that does not exist. Its run fails, and a retry
    /// triggers the successor once it does.
    fn keep_missing_successor(&mut self, run: &Run, successor: TaskName, outcome: Json) -> ApplyResult<()> {
        let workflow = Workflow::default().step("successor", Step::task(&successor.name));
        let mut spec = TaskSpec::plain(vec![Schedule::At(self.time)], Target::Workflow(Box::new(workflow)));
        spec.payload = Some(outcome);
        spec.catch_up = super::parts::ALWAYS_CATCH_UP;
        spec.labels.insert(SUCCESSOR_LABEL.to_owned(), run.id.to_string());
        let cause = WorkCause::Successor { of: run.occurrence(), state: run.state };
        let id = self.make_one_shot(&successor.namespace, spec.clone(), run, cause);
        // The successor may come back as a backup task, which the run's author may not be allowed to trigger.
        let mut task = schema::required_task(&self.read(), id)?;
        task.details.spares_backups_until = task.version;
        self.save_task(&task);
        self.recompile_workflow((id, task.version), &spec)
    }

    /// Creates a callback as a one-shot task, which is delivered, retried and retained like any other.
    fn create_callback_task(
        &mut self,
        run: &Run,
        task: &TaskState,
        labels: Labels,
        target: HttpTarget,
        outcome: Json,
    ) -> TaskId {
        let mut context = run.passed_on();
        let has_templates = target.templates;
        let mut spec = TaskSpec::plain(vec![Schedule::At(self.time)], Target::Http(target));
        spec.payload = Some(outcome);
        spec.retry = Retry::FOR_A_DAY;
        if has_templates {
            // The placeholders refer to the task and the time of the run.
            spec.labels = labels;
            context.inherited = self.inheritance(run, task);
        }
        spec.labels.insert(CALLBACK_LABEL.to_owned(), run.id.to_string());
        spec.carried = Some(context).filter(|context| *context != RunContext::default()).map(Box::new);
        let of = run.occurrence();
        self.make_one_shot(&task.namespace, spec, run, WorkCause::Callback { of, state: run.state })
    }

    /// Creates an unnamed one-shot task that is due now, and does the work of the run `owner` for a cause.
    pub fn make_one_shot(&mut self, namespace: &str, spec: TaskSpec, owner: &Run, cause: WorkCause<'_>) -> TaskId {
        let task = TaskName { namespace: namespace.to_owned(), name: String::new() };
        let mode = PutMode::Create;
        let begins = TaskStatus::Active;
        let next = Some(Next { scheduled_at: self.time, due_at: self.time });
        let prepared = PreparedPut { since: self.time, next, ..PreparedPut::default() };
        let put =
            PutTask { task, spec, mode, begins, idempotency: None, prepared: None, author: None, rollback_of: None };
        let mut task = self.create_task(&put, &prepared);
        task.details.run_labels = self.labels_passed_on(owner);
        if let Some(id) = self.derived_id(owner.occurrence().task, cause) {
            task.details.occurrence = Some(Box::new(id));
            self.save_task(&task);
        }
        task.id
    }

    /// Rejects a definition whose successors lead back to the same task, or include too many tasks.
    pub fn check_no_successor_cycle(&self, put: &PutTask, current: Option<TaskId>) -> ApplyResult<()> {
        let reject_field = |code, field: &'static str, message: String| {
            Err(ApplyError::Rejected(Rejection::new(code, message).with_field(field)))
        };
        let mut to_visit: VecDeque<(&'static str, String)> =
            put.spec.successors().map(|(field, name)| (field, name.clone())).collect();
        let mut seen = BTreeSet::new();
        while let Some((field, name)) = to_visit.pop_front() {
            let task_name = TaskName { namespace: put.task.namespace.clone(), name: name.clone() };
            let next = schema::find_task(&self.read(), &task_name)?;
            let is_itself = next.as_ref().map_or(name == put.task.name, |next| Some(next.id) == current);
            if is_itself {
                let message = format!("successors form a cycle: task {name:?} would trigger itself forever");
                return reject_field(Code::InvalidField, field, message);
            }
            if !seen.insert(name) {
                continue;
            }
            if seen.len() > limits::FOLLOWING_TASKS {
                let message =
                    format!("a task may have at most {} direct and indirect successors", limits::FOLLOWING_TASKS);
                return reject_field(Code::LimitExceeded, field, message);
            }
            if let Some(next) = next {
                let spec = schema::required_spec(&self.read(), next.id, next.version)?;
                to_visit.extend(spec.successors().map(|(_, name)| (field, name.clone())));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use crate::apply::testing::*;
    use crate::{Effect, RunBlob};
    use campanile_model::Retry;

    #[test]
    fn successor_resolves_its_dedup_key_for_each_run() {
        let mut m = Machine::new();
        let dedup = Dedup { key: "of-{{ payload.run }}".into(), ttl: Millis::from_secs(60), mode: DedupMode::Reject };
        let next = m.create("next", TaskSpec { dedup: Some(dedup), ..manual_task() }, None);
        m.create("a", TaskSpec { on_success: Some("next".into()), ..manual_task() }, None);
        for _ in 0..2 {
            let run = m.trigger("a");
            m.outcome(run, Outcome::Succeeded);
            let token = m.get_run(run).token;
            assert!(m.attempt(run, token, AttemptAction::Follow));
        }
        assert_eq!(m.task(next).triggers, 2);
    }

    fn follow(m: &mut Machine, run: RunId) -> bool {
        let token = m.get_run(run).token;
        m.attempt(run, token, AttemptAction::Follow)
    }

    #[test]
    fn successors_depend_on_the_outcome() {
        let cases = [
            (Some(Outcome::Succeeded), [1, 0, 1]),
            (Some(Outcome::Failed), [0, 1, 1]),
            (Some(Outcome::TimedOut), [0, 1, 1]),
            // `None` cancels the run.
            (None, [0, 0, 1]),
        ];
        for (outcome, expected) in cases {
            let mut m = Machine::new();
            let names = ["well", "badly", "anyhow"];
            let tasks = names.map(|name| m.create(name, manual_task(), None));
            let [on_success, on_failure, on_end] = names.map(|name| Some(name.to_owned()));
            m.create("a", TaskSpec { on_success, on_failure, on_end, ..manual_task() }, None);
            let run = m.trigger("a");
            match outcome {
                Some(outcome) => assert!(m.outcome(run, outcome)),
                None => assert_eq!(code(&m.run(Command::CancelRun { namespace: "default".into(), run })), None),
            }
            let token = m.get_run(run).token;
            let wake_at = m.now;
            assert!(
                m.effects.contains(&Effect::RunTimerArmed { run, token, wake_at }),
                "the timer is due at once: {:?}",
                m.effects
            );
            assert_eq!(m.view().check_integrity().unwrap(), [""; 0], "a new leader can find the timer");
            assert_eq!([follow(&mut m, run), follow(&mut m, run)], [true, false], "successors are triggered once");
            assert_eq!(tasks.map(|id| m.task(id).triggers), expected, "{outcome:?}");
        }
    }

    #[test]
    fn successor_and_callback_receive_the_outcome() {
        let mut m = Machine::new();
        let Target::Http(http) = manual_task().target else { panic!("expected a webhook") };
        let receiver = HttpTarget { url: "http://127.0.0.1:9000/told".into(), ..http };
        m.create("after", manual_task(), None);
        let on_end = Some("after".into());
        let callback = Some(receiver.clone());
        m.create("a", TaskSpec { on_end, callback, ..manual_task() }, None);
        let run = m.trigger("a");
        m.outcome(run, Outcome::Failed);
        let payload = Some(api::EndedRun::new(&m.get_run(run), "a".into(), None).to_json(Level::NEWEST));
        m.now = at(7);
        assert!(follow(&mut m, run));
        let followed = m.get_run(run).flow.as_ref().map(|flow| flow.followed.clone());
        let Some(OnEndState::Done { runs, callback: Some(callback) }) = &followed else { panic!("{followed:?}") };
        let after = m.get_run(runs[0]);
        let caused_by = after.flow.as_ref().and_then(|flow| flow.caused_by);
        assert_eq!((runs.len(), after.own_payload, caused_by), (1, true, Some(run)));
        assert_eq!(m.view().run_blob(after.id, RunBlob::Payload).unwrap(), payload);
        let labels = [("campanile/callback-of".to_owned(), run.to_string())].into();
        let spec = TaskSpec::plain(vec![Schedule::At(at(7))], Target::Http(receiver));
        assert_eq!(
            m.view().spec(*callback, 1).unwrap(),
            Some(TaskSpec { payload, labels, retry: Retry::FOR_A_DAY, ..spec })
        );
        assert_eq!(m.task(*callback).next, next(7));
    }

    #[test]
    fn successors_callbacks_and_retries_inherit_the_trace() {
        let mut m = Machine::new();
        let Target::Http(receiver) = manual_task().target else { panic!("expected a webhook") };
        m.create("after", manual_task(), None);
        let on_end = Some("after".into());
        let callback = Some(receiver);
        m.create("a", TaskSpec { on_end, callback, ..manual_task() }, None);
        let namespace = "default".into();
        let what = RunSource::Task("a".into());
        let carried = RunContext { trace: Some("trace".into()), ..RunContext::default() };
        let start = StartRun { namespace, what, payload: None, carried, idempotency: None, options: None };
        let Reply::Run(RunReply { run, .. }) = m.run(Command::StartRun(Box::new(start))) else {
            panic!("the run did not start")
        };
        m.outcome(run, Outcome::Failed);
        assert!(follow(&mut m, run));
        let followed = m.get_run(run).flow.as_ref().map(|flow| flow.followed.clone());
        let Some(OnEndState::Done { runs, callback: Some(callback) }) = &followed else { panic!("{followed:?}") };
        let retry = RetryRun { namespace: "default".into(), run, payload: None, idempotency: None };
        let Reply::Run(again) = m.run(Command::RetryRun(Box::new(retry))) else { panic!("the retry did not start") };
        for run in [runs[0], again.run] {
            let trace = m.get_run(run).flow.as_ref().and_then(|flow| flow.flow.trace.clone());
            assert_eq!(trace.as_deref(), Some("trace"));
        }
        let carried = m.view().spec(*callback, 1).unwrap().and_then(|spec| spec.carried);
        assert_eq!(carried.and_then(|carried| carried.trace).as_deref(), Some("trace"));
    }

    #[test]
    fn reason_in_a_successors_payload_keeps_its_released_text_at_level_15() {
        let cases =
            [(Level::BASELINE, "it was not begun by its start_by"), (Level::V16, "not started by its start_by")];
        for (level, reason) in cases {
            let mut m = Machine::at_level(level).with_node();
            m.create("after", manual_task(), None);
            let start_by = Some(Millis::from_secs(5));
            let on_end = Some("after".into());
            m.create("a", TaskSpec { start_by, on_end, ..queue_task() }, None);
            let run = m.trigger("a");
            m.now = at(6);
            assert!(m.attempt(run, Token::default(), AttemptAction::Expire));
            assert!(follow(&mut m, run));
            let successor = m.view().live_runs(None, 9).unwrap()[0].id;
            let payload = m.view().run_blob(successor, RunBlob::Payload).unwrap().unwrap();
            assert!(payload.as_str().contains(reason), "{payload:?}");
        }
    }

    #[test]
    fn callback_is_retried_for_a_day() {
        let mut m = Machine::new();
        let Target::Http(receiver) = manual_task().target else { panic!("expected a webhook") };
        m.create("a", TaskSpec { callback: Some(receiver), ..manual_task() }, None);
        let run = m.trigger("a");
        m.outcome(run, Outcome::Succeeded);
        assert!(follow(&mut m, run));
        let followed = m.get_run(run).flow.as_ref().map(|flow| flow.followed.clone());
        let Some(OnEndState::Done { callback: Some(callback), .. }) = followed else { panic!("{followed:?}") };
        assert_eq!(m.view().spec(callback, 1).unwrap().map(|spec| spec.retry), Some(Retry::FOR_A_DAY));
        let delays = (1..Retry::FOR_A_DAY.max_attempts)
            .map(|failed| (Retry::FOR_A_DAY.initial.0 << (failed - 1).min(20)).min(Retry::FOR_A_DAY.max.0));
        let total = Millis(delays.sum());
        assert!((Millis::from_hours(24)..Millis::from_hours(25)).contains(&total), "{total}");
    }

    #[test]
    fn successor_receives_the_output_of_the_worker() {
        let mut m = Machine::new();
        m.create("after", manual_task(), None);
        m.create("a", TaskSpec { on_success: Some("after".into()), ..queue_task() }, None);
        let run = m.trigger("a");
        let token = m.claim(claim_of("w", None, 1))[0].token;
        let output = Some(Json::from_value(&"sent".into()));
        m.complete("w", (run, token), Completion::Succeeded { output: output.clone() });
        let payload = Some(api::EndedRun::new(&m.get_run(run), "a".into(), output).to_json(Level::NEWEST));
        assert!(follow(&mut m, run));
        let live = m.view().live_runs(None, 9).unwrap();
        assert_eq!((live.len(), m.view().run_blob(live[0].id, RunBlob::Payload).unwrap()), (1, payload));
    }

    #[test]
    fn follow_up_completes_when_the_successor_cannot_start() {
        for successor_exists in [false, true] {
            let mut m = Machine::new();
            if successor_exists {
                m.create("after", manual_task(), None);
            }
            m.create("a", TaskSpec { on_end: Some("after".into()), ..manual_task() }, None);
            let run = m.trigger("a");
            m.outcome(run, Outcome::Succeeded);
            let quota = Quota { live_runs: Some(0), ..Quota::default() };
            assert_eq!(m.run(Command::SetQuota { namespace: "default".into(), quota }), Reply::Done);
            assert!(follow(&mut m, run));
            let followed = m.get_run(run).flow.as_ref().map(|flow| flow.followed.clone());
            assert_eq!(followed, Some(OnEndState::Done { runs: Vec::new(), callback: None }));
        }
    }

    #[test]
    fn a_full_task_quota_drops_no_callback() {
        let mut m = Machine::new();
        let Target::Http(receiver) = manual_task().target else { panic!("expected a webhook") };
        m.create("a", TaskSpec { callback: Some(receiver), ..manual_task() }, None);
        let run = m.trigger("a");
        m.outcome(run, Outcome::Succeeded);
        let quota = Quota { tasks: Some(1), ..Quota::default() };
        assert_eq!(m.run(Command::SetQuota { namespace: "default".into(), quota }), Reply::Done);
        assert!(follow(&mut m, run));
        assert_eq!(m.view().counts().unwrap().tasks, 2);
    }

    #[test]
    fn no_follow_up_starts_in_a_closing_namespace() {
        let mut m = Machine::new();
        m.run(Command::CreateNamespace { namespace: "x".into() });
        let task_name = |name: &str| TaskName { namespace: "x".into(), name: name.into() };
        let Target::Http(receiver) = manual_task().target else { panic!("expected a webhook") };
        let on_end = Some("after".into());
        let callback = Some(receiver);
        for (name, spec) in [("after", manual_task()), ("a", TaskSpec { on_end, callback, ..manual_task() })] {
            let put = m.prepared(task_name(name), spec, PutMode::Create, None);
            m.run(Command::PutTask(Box::new(put)));
        }
        let trigger = m.run(Command::TriggerTask(TriggerTask { task: task_name("a"), idempotency: None }));
        let Reply::Run(RunReply { run, .. }) = trigger else { panic!("{trigger:?}") };
        m.run(Command::DeleteNamespace { namespace: "x".into(), force: true, max_keys: 9 });
        m.outcome(run, Outcome::Succeeded);
        assert!(follow(&mut m, run));
        assert_eq!(m.view().counts().unwrap(), Counts { tasks: 2, ..Counts::default() });
        assert!(!m.get_run(run).is_on_end_due());
    }

    #[test]
    fn successor_cycles_and_long_chains_are_rejected() {
        let mut m = Machine::new();
        let mut put = |name: &str, spec: TaskSpec| match m.put(name, spec, None) {
            Reply::Rejected(rejection) => Some((rejection.code, rejection.field.unwrap_or_default())),
            _ => None,
        };
        let then = |name: &str| Some(name.to_owned());
        let cycle = |field: &str| Some((Code::InvalidField, field.to_owned()));
        assert_eq!(put("a", TaskSpec { on_failure: then("a"), ..manual_task() }), cycle("on_failure"));
        assert_eq!(put("a", TaskSpec { on_success: then("b"), ..manual_task() }), None);
        assert_eq!(put("b", TaskSpec { on_success: then("c"), on_end: then("a"), ..manual_task() }), cycle("on_end"));
        let rejection = (0..).find_map(|number: usize| {
            let on_end = number.checked_sub(1).map(|before| format!("no{before}"));
            Some((number, put(&format!("no{number}"), TaskSpec { on_end, ..manual_task() })?))
        });
        let too_many = (Code::LimitExceeded, "on_end".to_owned());
        assert_eq!(rejection, Some((limits::FOLLOWING_TASKS + 1, too_many)));
    }
}
