//! What clients send about runs: jobs, events, cancels, retries, signals and settlements.

use campanile_model::api::SettleRequest;
use campanile_model::{
    CloudEvent, Command, Due, EventAction, Idempotency, JobOptions, Json, Millis, RetryRun, RetrySteps, RunContext,
    RunId, RunSource, StartRun, TaskName, TriggerTask, WorkflowAction, WorkflowCommand,
};
use rand::RngExt;
use serde_json::json;

use super::workers::FUNCTION_STEPS;
use super::{Generator, Known, MAX_LIVE_RUNS};

/// The first steps of a generated workflow.
const WORKFLOW_STEPS: [&str; 5] = ["s0", "s1", "s2", "s3", "f0"];

pub fn start(namespace: &str, what: RunSource) -> StartRun {
    let carried = RunContext::default();
    StartRun { namespace: namespace.into(), what, payload: None, carried, idempotency: None, options: None }
}

pub fn act(namespace: &str, run: RunId, action: WorkflowAction) -> Command {
    Command::Workflow(Box::new(WorkflowCommand { namespace: namespace.into(), run, action }))
}

/// Retries the failed steps of a run.
pub fn plain_retry() -> RetrySteps {
    RetrySteps {
        from: Vec::new(),
        latest: false,
        payload: None,
        idempotency: None,
        force: false,
        only_undoes: false,
        keep: Vec::new(),
        resend: false,
        repeats_all: false,
        is_replay: false,
    }
}

impl Generator {
    /// Returns a value that every key template and expression can read.
    pub(super) fn value(&mut self) -> Json {
        let list: Vec<u32> = (0..self.rng.random_range(0..4)).map(|_| self.rng.random_range(0..4)).collect();
        Json::from_value(&json!({"n": self.rng.random_range(0..3), "list": list}))
    }

    fn idempotency(&mut self) -> Option<Idempotency> {
        let key = format!("key-{}", self.count / 50);
        self.maybe(10, &[1, 1, 2]).map(|fingerprint| Idempotency { key, fingerprint })
    }

    pub(super) fn start_run(&mut self) -> Option<Command> {
        if self.live.len() > MAX_LIVE_RUNS {
            return self.cancel_run();
        }
        let task = self.task_name();
        let idempotency = self.idempotency();
        if self.chance(10) {
            return Some(Command::TriggerTask(TriggerTask { task, idempotency }));
        }
        let TaskName { namespace, name } = task;
        let options = JobOptions {
            due: self.chance(15).then(|| Due::After(self.span_up_to(1500))),
            priority: self.maybe(15, &[-2, 1, 3]),
            labels: self.maybe(30, &["a", "b"]).map(|name| ("tenant".into(), name.into())).into_iter().collect(),
            ..JobOptions::default()
        };
        let options = (options != JobOptions::default()).then(|| Box::new(options));
        let payload = self.chance(85).then(|| self.value());
        Some(Command::StartRun(Box::new(StartRun {
            payload,
            idempotency,
            options,
            ..start(&namespace, RunSource::Task(name))
        })))
    }

    pub(super) fn send_event(&mut self) -> Option<Command> {
        // Close ids are equal, so some events are duplicates.
        let mut event = CloudEvent::new("note", "/rules", (self.count / 20).to_string());
        event.data = Some(self.value());
        Some(Command::EventAction {
            namespace: self.namespace().into(),
            action: Box::new(EventAction::Send(vec![event])),
        })
    }

    fn cancel_run(&mut self) -> Option<Command> {
        let Known { namespace, run } = self.live_run(|_| true)?;
        Some(Command::CancelRun { namespace: namespace.into(), run: run.id })
    }

    pub(super) fn change_run(&mut self) -> Option<Command> {
        let (namespace, run) = match self.chance(70) {
            true => self.live_run(|_| true).map(|live| (live.namespace, live.run.id))?,
            false => self.known_run()?,
        };
        let namespace = namespace.to_owned();
        Some(match self.rng.random_range(0..9) {
            0 => Command::CancelRun { namespace, run },
            1 | 2 => Command::StopRun { namespace, run, within: self.pick(&[Millis(0), Millis(300)]) },
            3 | 4 => Command::PrioritizeRun { namespace, run, priority: self.rng.random_range(-2..3) },
            5 => Command::RetryNow { namespace, run },
            6 => Command::RescheduleRun { namespace, run, due: Due::After(self.span_up_to(800)) },
            7 => Command::MoveRun { namespace, run },
            _ => Command::ForgetDead { namespace, runs: vec![run] },
        })
    }

    /// Names runs that may be live, gone or of another namespace.
    pub(super) fn erase_runs(&mut self) -> Option<Command> {
        let (namespace, first) = self.known_run()?;
        let others = (0..3).filter_map(|_| Some(self.known_run()?.1));
        let erase = others.chain([first]).collect();
        let live = self.live_run(|_| true).filter(|_| self.chance(20));
        let cancel = live.map(|live| live.run.id).into_iter().collect();
        Some(Command::EraseRuns { namespace: namespace.into(), cancel, erase })
    }

    pub(super) fn retry_run(&mut self) -> Option<Command> {
        let Known { namespace, run } = self.stored_run(|run| run.state.is_finished())?;
        let payload = self.chance(30).then(|| self.value());
        let idempotency = self.idempotency();
        if run.is_workflow() || run.details.journal.is_some() {
            let steps: &[&str] = if run.is_workflow() { &WORKFLOW_STEPS } else { &FUNCTION_STEPS };
            let retry = match self.rng.random_range(0..9) {
                0 => RetrySteps { only_undoes: true, ..plain_retry() },
                1 | 2 => RetrySteps { from: vec![self.pick(steps).to_owned()], payload, ..plain_retry() },
                3 => RetrySteps { keep: vec![self.pick(steps).to_owned()], payload, latest: true, ..plain_retry() },
                4 => RetrySteps { resend: true, ..plain_retry() },
                _ => RetrySteps { latest: self.chance(40), payload, ..plain_retry() },
            };
            return Some(act(
                namespace,
                run.id,
                WorkflowAction::Retry(RetrySteps { force: self.chance(20), idempotency, ..retry }),
            ));
        }
        if self.chance(15) {
            return Some(act(namespace, run.id, WorkflowAction::Settle(SettleRequest::new(self.chance(50)))));
        }
        let sources: [fn(RunId) -> RunSource; 3] = [RunSource::Again, RunSource::Letter, RunSource::Forced];
        Some(match self.maybe(80, &sources) {
            Some(source) => {
                Command::StartRun(Box::new(StartRun { payload, idempotency, ..start(namespace, source(run.id)) }))
            }
            None => {
                Command::RetryRun(Box::new(RetryRun { namespace: namespace.into(), run: run.id, payload, idempotency }))
            }
        })
    }

    /// Acts on a run of a workflow or a durable function, which may have ended.
    pub(super) fn act_on_steps(&mut self) -> Option<Command> {
        let Known { namespace, run } = self.stored_run(|run| run.is_workflow() || run.details.journal.is_some())?;
        let steps: &[&str] = if run.is_workflow() { &WORKFLOW_STEPS } else { &FUNCTION_STEPS };
        let step = self.pick(steps).to_owned();
        let output = Some(self.value());
        let action = match self.rng.random_range(0..14) {
            _ if run.state.is_finished() && self.chance(70) => {
                let mut request = SettleRequest::default();
                request.made = self.chance(50);
                request.output = output.filter(|_| request.made);
                request.step = Some(step);
                request.item = self.maybe(20, &[0, 1]);
                request.undo = self.chance(15);
                WorkflowAction::Settle(request)
            }
            0 => WorkflowAction::Pause,
            1..=3 => WorkflowAction::Resume,
            4 => WorkflowAction::ForceCancel,
            5 => WorkflowAction::Reject { step, reason: "no".into() },
            6 => WorkflowAction::FailStep { step, reason: "broken".into() },
            7 => WorkflowAction::SignalWithComment { step, output, comment: "checked".into() },
            8 | 9 => WorkflowAction::SignalWithKey {
                step,
                output,
                comment: String::new(),
                key: self.pick(&["k", "l"]).into(),
            },
            _ => WorkflowAction::Signal { step, output },
        };
        Some(act(namespace, run.id, action))
    }
}
