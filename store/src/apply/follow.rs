//! What follows the end of a run: other tasks are triggered, and those who want to know are called back.
//!
//! A run that ends only says that something is to follow, and arms a timer. What does is started by an entry of its own, once:
//! so the end of many runs costs no more than that, and whatever follows may lie in another partition one day.

use std::collections::{BTreeSet, VecDeque};

use campanile_model::api::EndedRun;
use campanile_model::{
    AttemptLine, Carried, Code, Counts, Followed, HttpTarget, Json, Level, Millis, Next, PreparedPut, PutMode, PutTask,
    Ratio, Rejection, Reply, Retry, Run, RunId, RunState, Schedule, Target, TaskId, TaskName, TaskSpec, TaskState,
    TaskStatus, limits,
};
use campanile_seam::sometimes;

use super::context::{Answer, Apply, Stop};
use super::runs::Given;
use crate::effect::Effect;
use crate::keys::Left;
use crate::{lookups, tables};

/// Who is to be called may be away for long: for a day it is tried again, once an hour at last.
const PATIENT: Retry = Retry {
    max_attempts: 36,
    initial: Millis::from_secs(1),
    factor: Ratio(2000),
    max: Millis::from_hours(1),
    jitter: Ratio(200),
};

impl Apply<'_> {
    /// A run has ended: what is to follow is due at once.
    pub fn arm_follow_up(&mut self, run: &Run) {
        if run.is_to_be_followed() {
            tables::put_retry_timer(self.overlay, self.time, run.id, run.token);
            self.emit(Effect::RetryArmed { run: run.id, token: run.token, wake_at: self.time });
        }
    }

    /// Whether the line took effect.
    pub fn follow(&mut self, line: &AttemptLine) -> Answer<bool> {
        let run = tables::finished_run(&self.read(), line.run)?;
        let is_meant = |run: &Run| run.token == line.expected && run.is_to_be_followed();
        let Some(mut run) = run.filter(is_meant) else { return Ok(false) };
        let task = tables::known_task(&self.read(), run.task)?;
        let spec = tables::known_spec(&self.read(), run.task, run.version)?;
        let output = if run.work.is_some() { tables::left(&self.read(), run.id, Left::Output)? } else { None };
        let ended = EndedRun::new(&run, task.display_name(), output);
        let outcome = ended.to_json(self.level());
        let next = match run.state {
            RunState::Succeeded => spec.on_success.as_ref(),
            RunState::Cancelled => None,
            _ => spec.on_failure.as_ref(),
        };
        self.count_part(&run)?;
        let (mut runs, mut callback) = (Vec::new(), None);
        // Into a namespace that is being deleted, nothing comes.
        if self.check_open(&task.namespace).is_ok() {
            let mut triggered = None;
            for name in next.into_iter().chain(&spec.on_end) {
                let name = TaskName { namespace: task.namespace.clone(), name: name.clone() };
                let Some(successor) = tables::find_task(&self.read(), self.partition, &name)? else { continue };
                // Two fields may name the same task.
                if triggered.replace(successor.id) == Some(successor.id) && self.level() >= Level::V16 {
                    continue;
                }
                let payload = lookups::original_payload(&self.read(), &run, &spec, self.level())?;
                let given = EndedRun { payload, ..ended.clone() }.to_json(self.level());
                runs.extend(self.trigger_after(&run, successor, given)?);
            }
            let one = Counts { tasks: 1, ..Counts::default() };
            let target = spec.callback.filter(|_| self.no_room(&task.namespace, one).is_none());
            callback = target.map(|target| self.call_back(&run, &task, target, outcome));
        }
        sometimes!(RunFollowed);
        if let Some(flow) = run.flow.as_mut() {
            flow.followed = Followed::Done { runs, callback };
        }
        tables::put_finished_run(self.overlay, &run);
        Ok(true)
    }

    /// The trace of a run is that of whatever it brings about. To builds before this level it ends with the run.
    pub fn trace_of(&self, run: &Run) -> Option<String> {
        let trace = run.flow.as_deref().and_then(|flow| flow.flow.trace.clone());
        trace.filter(|_| self.cached.globals.level >= Level::ACCOUNTS)
    }

    /// Nothing, if the task has no room, or has a key that this outcome does not make, or that is taken.
    fn trigger_after(&mut self, run: &Run, task: TaskState, outcome: Json) -> Answer<Option<RunId>> {
        let (payload, caused_by) = (Some(outcome), Some(run.id));
        let started = self.keys_of(&task, payload.as_ref()).and_then(|carried| {
            let carried = Some(Carried { trace: self.trace_of(run), ..carried });
            let given = Given { payload, caused_by, carried, ..Given::default() };
            self.start_by_hand(task, &given)
        });
        match started {
            Ok(Reply::Run(started)) => Ok(Some(started.run)),
            Ok(_) | Err(Stop::Rejected(_)) => Ok(None),
            Err(failed) => Err(failed),
        }
    }

    /// A task of its own: it is delivered, tried again and kept like any other.
    fn call_back(&mut self, run: &Run, of: &TaskState, target: HttpTarget, outcome: Json) -> TaskId {
        let mut spec = TaskSpec::new(vec![Schedule::At(self.time)], Target::Http(target));
        spec.payload = Some(outcome);
        if self.cached.globals.level >= Level::PATIENCE {
            spec.retry = PATIENT;
        }
        spec.labels = [("campanile/callback-of".to_owned(), run.id.to_string())].into();
        let trace = self.trace_of(run);
        spec.carried = trace.map(|trace| Box::new(Carried { trace: Some(trace), ..Carried::default() }));
        self.make_one_shot(&of.namespace, spec)
    }

    /// A task without a name that is due now, and no other time.
    pub fn make_one_shot(&mut self, namespace: &str, spec: TaskSpec) -> TaskId {
        let task = TaskName { namespace: namespace.to_owned(), name: String::new() };
        let (mode, begins) = (PutMode::Create, TaskStatus::Active);
        let next = Some(Next { scheduled_at: self.time, due_at: self.time });
        let prepared =
            PreparedPut { expected: None, unchanged: false, since: self.time, next, period: None, spread: 0 };
        let put = PutTask { task, spec, mode, begins, idempotency: None, prepared: None };
        self.create(&put, &prepared).id
    }

    /// Refuses a definition whose runs would bring about runs of the same task, over whatever others: there would be no end.
    pub fn check_no_circle(&self, put: &PutTask, current: Option<TaskId>) -> Answer<()> {
        let refused = |code, field: &'static str, message: String| {
            Err(Stop::Rejected(Rejection::new(code, message).with_field(field)))
        };
        let mut open: VecDeque<(&'static str, String)> =
            put.spec.successors().map(|(field, name)| (field, name.clone())).collect();
        let mut seen = BTreeSet::new();
        while let Some((field, name)) = open.pop_front() {
            let of = TaskName { namespace: put.task.namespace.clone(), name: name.clone() };
            let next = tables::find_task(&self.read(), self.partition, &of)?;
            let is_itself = next.as_ref().map_or(name == put.task.name, |next| Some(next.id) == current);
            if is_itself {
                let message = format!("a run of {name:?} would bring about the next one of itself, without end");
                return refused(Code::InvalidField, field, message);
            }
            if !seen.insert(name) {
                continue;
            }
            if seen.len() > limits::FOLLOWING_TASKS {
                let message = format!("more than {} tasks follow, one after another", limits::FOLLOWING_TASKS);
                return refused(Code::LimitExceeded, field, message);
            }
            if let Some(next) = next {
                let spec = tables::known_spec(&self.read(), next.id, next.version)?;
                open.extend(spec.successors().map(|(_, name)| (field, name.clone())));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use super::super::testing::*;
    use super::PATIENT;
    use crate::{Effect, Left};

    #[test]
    fn what_follows_has_a_key_of_its_own_each_time() {
        let mut m = Machine::new();
        let dedup = Dedup { key: "of-{{ payload.run }}".into(), ttl: Millis::from_secs(60), mode: DedupMode::Reject };
        let next = m.create("next", TaskSpec { dedup: Some(dedup), ..by_hand() }, None);
        m.create("a", TaskSpec { on_success: Some("next".into()), ..by_hand() }, None);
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
    fn what_follows_depends_on_how_it_ended() {
        let cases = [
            (Some(Outcome::Succeeded), [1, 0, 1]),
            (Some(Outcome::Failed), [0, 1, 1]),
            (Some(Outcome::TimedOut), [0, 1, 1]),
            // It is cancelled.
            (None, [0, 0, 1]),
        ];
        for (outcome, expected) in cases {
            let mut m = Machine::new();
            let names = ["well", "badly", "anyhow"];
            let tasks = names.map(|name| m.create(name, by_hand(), None));
            let [on_success, on_failure, on_end] = names.map(|name| Some(name.to_owned()));
            m.create("a", TaskSpec { on_success, on_failure, on_end, ..by_hand() }, None);
            let run = m.trigger("a");
            match outcome {
                Some(outcome) => assert!(m.outcome(run, outcome)),
                None => assert_eq!(code(&m.run(Command::CancelRun { namespace: "default".into(), run })), None),
            }
            let (token, wake_at) = (m.get_run(run).token, m.now);
            assert!(m.effects.contains(&Effect::RetryArmed { run, token, wake_at }), "at once: {:?}", m.effects);
            assert_eq!(m.view().contradictions().unwrap(), [""; 0], "the next leader finds it, too");
            assert_eq!([follow(&mut m, run), follow(&mut m, run)], [true, false], "once");
            assert_eq!(tasks.map(|id| m.task(id).triggers), expected, "{outcome:?}");
        }
    }

    #[test]
    fn who_follows_is_told_what_became_of_the_run() {
        let mut m = Machine::new();
        let Target::Http(http) = by_hand().target else { panic!("a webhook") };
        let receiver = HttpTarget { url: "http://127.0.0.1:9000/told".into(), ..http };
        m.create("after", by_hand(), None);
        let (on_end, callback) = (Some("after".into()), Some(receiver.clone()));
        m.create("a", TaskSpec { on_end, callback, ..by_hand() }, None);
        let run = m.trigger("a");
        m.outcome(run, Outcome::Failed);
        let payload = Some(api::EndedRun::new(&m.get_run(run), "a".into(), None).to_json(Level::NEWEST));
        m.now = at(7);
        assert!(follow(&mut m, run));
        let followed = m.get_run(run).flow.as_ref().map(|flow| flow.followed.clone());
        let Some(Followed::Done { runs, callback: Some(callback) }) = &followed else { panic!("{followed:?}") };
        let after = m.get_run(runs[0]);
        let caused_by = after.flow.as_ref().and_then(|flow| flow.caused_by);
        assert_eq!((runs.len(), after.own_payload, caused_by), (1, true, Some(run)));
        assert_eq!(m.view().left(after.id, Left::Payload).unwrap(), payload);
        let labels = [("campanile/callback-of".to_owned(), run.to_string())].into();
        let spec = TaskSpec::new(vec![Schedule::At(at(7))], Target::Http(receiver));
        assert_eq!(m.view().spec(*callback, 1).unwrap(), Some(TaskSpec { payload, labels, retry: PATIENT, ..spec }));
        assert_eq!(m.task(*callback).next, next(7));
    }

    #[test]
    fn what_a_run_brings_about_belongs_to_its_trace() {
        for (level, expected) in [(Level::PACE, None), (Level::ACCOUNTS, Some("trace"))] {
            let mut m = Machine::at_level(level).with_node();
            let Target::Http(receiver) = by_hand().target else { panic!("a webhook") };
            m.create("after", by_hand(), None);
            let (on_end, callback) = (Some("after".into()), Some(receiver));
            m.create("a", TaskSpec { on_end, callback, ..by_hand() }, None);
            let (namespace, what) = ("default".into(), Started::Task("a".into()));
            let carried = Carried { trace: Some("trace".into()), ..Carried::default() };
            let start = StartRun { namespace, what, payload: None, carried, idempotency: None };
            let Reply::Run(RunReply { run, .. }) = m.run(Command::StartRun(Box::new(start))) else {
                panic!("it starts")
            };
            m.outcome(run, Outcome::Failed);
            assert!(follow(&mut m, run));
            let followed = m.get_run(run).flow.as_ref().map(|flow| flow.followed.clone());
            let Some(Followed::Done { runs, callback: Some(callback) }) = &followed else { panic!("{followed:?}") };
            let retry = RetryRun { namespace: "default".into(), run, payload: None, idempotency: None };
            let Reply::Run(again) = m.run(Command::RetryRun(Box::new(retry))) else { panic!("it starts") };
            for run in [runs[0], again.run] {
                let trace = m.get_run(run).flow.as_ref().and_then(|flow| flow.flow.trace.clone());
                assert_eq!(trace.as_deref(), expected, "{level}");
            }
            let carried = m.view().spec(*callback, 1).unwrap().and_then(|spec| spec.carried);
            assert_eq!(carried.and_then(|carried| carried.trace).as_deref(), expected, "{level}");
        }
    }

    #[test]
    fn who_is_called_has_a_day_to_answer() {
        for (level, retry) in [(Level::RETRY_NOW, Retry::default()), (Level::PATIENCE, PATIENT)] {
            let mut m = Machine::at_level(level).with_node();
            let Target::Http(receiver) = by_hand().target else { panic!("a webhook") };
            m.create("a", TaskSpec { callback: Some(receiver), ..by_hand() }, None);
            let run = m.trigger("a");
            m.outcome(run, Outcome::Succeeded);
            assert!(follow(&mut m, run));
            let followed = m.get_run(run).flow.as_ref().map(|flow| flow.followed.clone());
            let Some(Followed::Done { callback: Some(callback), .. }) = followed else { panic!("{followed:?}") };
            assert_eq!(m.view().spec(callback, 1).unwrap().map(|spec| spec.retry), Some(retry), "{level}");
        }
        let waits =
            (1..PATIENT.max_attempts).map(|failed| (PATIENT.initial.0 << (failed - 1).min(20)).min(PATIENT.max.0));
        let whole = Millis(waits.sum());
        assert!((Millis::from_hours(24)..Millis::from_hours(25)).contains(&whole), "{whole}");
    }

    #[test]
    fn who_follows_is_given_what_the_worker_has_left() {
        let mut m = Machine::new();
        m.create("after", by_hand(), None);
        m.create("a", TaskSpec { on_success: Some("after".into()), ..for_workers() }, None);
        let run = m.trigger("a");
        let token = m.claim(claim_of("w", None, 1))[0].token;
        let output = Some(Json::from_value(&"sent".into()));
        m.complete("w", (run, token), Completion::Succeeded { output: output.clone() });
        let payload = Some(api::EndedRun::new(&m.get_run(run), "a".into(), output).to_json(Level::NEWEST));
        assert!(follow(&mut m, run));
        let live = m.view().live_runs(None, 9).unwrap();
        assert_eq!((live.len(), m.view().left(live[0].id, Left::Payload).unwrap()), (1, payload));
    }

    #[test]
    fn a_run_is_done_with_though_nothing_can_follow() {
        for is_there in [false, true] {
            let mut m = Machine::new();
            if is_there {
                m.create("after", by_hand(), None);
            }
            m.create("a", TaskSpec { on_end: Some("after".into()), ..by_hand() }, None);
            let run = m.trigger("a");
            m.outcome(run, Outcome::Succeeded);
            let quota = Quota { live_runs: Some(0), ..Quota::default() };
            assert_eq!(m.run(Command::SetQuota { namespace: "default".into(), quota }), Reply::Done);
            assert!(follow(&mut m, run));
            let followed = m.get_run(run).flow.as_ref().map(|flow| flow.followed.clone());
            assert_eq!(followed, Some(Followed::Done { runs: Vec::new(), callback: None }));
        }
    }

    #[test]
    fn a_call_back_needs_room_for_its_task() {
        for (level, tasks) in [(Level::PACE, 2), (Level::ACCOUNTS, 1)] {
            let mut m = Machine::at_level(level).with_node();
            let Target::Http(receiver) = by_hand().target else { panic!("a webhook") };
            m.create("a", TaskSpec { callback: Some(receiver), ..by_hand() }, None);
            let run = m.trigger("a");
            m.outcome(run, Outcome::Succeeded);
            let quota = Quota { tasks: Some(1), ..Quota::default() };
            assert_eq!(m.run(Command::SetQuota { namespace: "default".into(), quota }), Reply::Done);
            assert!(follow(&mut m, run));
            assert_eq!(m.view().counts().unwrap().tasks, tasks, "{level}");
        }
    }

    #[test]
    fn nothing_comes_into_a_namespace_that_goes() {
        let mut m = Machine::new();
        m.run(Command::CreateNamespace { namespace: "x".into() });
        let of = |name: &str| TaskName { namespace: "x".into(), name: name.into() };
        let Target::Http(receiver) = by_hand().target else { panic!("a webhook") };
        let (on_end, callback) = (Some("after".into()), Some(receiver));
        for (name, spec) in [("after", by_hand()), ("a", TaskSpec { on_end, callback, ..by_hand() })] {
            let put = m.prepared(of(name), spec, PutMode::Create, None);
            m.run(Command::PutTask(Box::new(put)));
        }
        let trigger = m.run(Command::TriggerTask(TriggerTask { task: of("a"), idempotency: None }));
        let Reply::Run(RunReply { run, .. }) = trigger else { panic!("{trigger:?}") };
        m.run(Command::DeleteNamespace { namespace: "x".into(), force: true, max_keys: 9 });
        m.outcome(run, Outcome::Succeeded);
        assert!(follow(&mut m, run));
        assert_eq!(m.view().counts().unwrap(), Counts { tasks: 2, ..Counts::default() });
        assert!(!m.get_run(run).is_to_be_followed());
    }

    #[test]
    fn tasks_follow_one_another_in_no_circle_and_not_for_ever() {
        let mut m = Machine::new();
        let mut put = |name: &str, spec: TaskSpec| match m.put(name, spec, None) {
            Reply::Rejected(refused) => Some((refused.code, refused.field.unwrap_or_default())),
            _ => None,
        };
        let then = |name: &str| Some(name.to_owned());
        let circle = |field: &str| Some((Code::InvalidField, field.to_owned()));
        assert_eq!(put("a", TaskSpec { on_failure: then("a"), ..by_hand() }), circle("on_failure"));
        assert_eq!(put("a", TaskSpec { on_success: then("b"), ..by_hand() }), None);
        assert_eq!(put("b", TaskSpec { on_success: then("c"), on_end: then("a"), ..by_hand() }), circle("on_end"));
        let refused = (0..).find_map(|number: usize| {
            let on_end = number.checked_sub(1).map(|before| format!("no{before}"));
            Some((number, put(&format!("no{number}"), TaskSpec { on_end, ..by_hand() })?))
        });
        let too_many = (Code::LimitExceeded, "on_end".to_owned());
        assert_eq!(refused, Some((limits::FOLLOWING_TASKS + 1, too_many)));
    }
}
