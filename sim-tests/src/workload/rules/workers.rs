//! What workers send, and what a node reports about a webhook. Some of it is late, repeated or from another worker.

use campanile_model::api::{MachineReport, RetryAsked};
use campanile_model::{
    AboutWorker, Beat, Claim, ClaimReply, Command, Complete, CompleteItem, Completion, DURABLE_LABEL, HeartbeatItem,
    Labels, Millis, Outcome, OutcomeItem, RunId, RunState, StepChange, StepWrite, StoreSteps, Token, WorkerName,
    WorkerOrder, private_queue,
};
use rand::RngExt;

use super::Generator;
use super::definitions::{QUEUES, TASKS};

/// The first has the label that some tasks require.
pub const WORKERS: [&str; 3] = ["gpu", "first", "second"];
/// How many attempts the workers keep in mind. They abandon older ones.
const MAX_HELD: usize = 16;
/// Each name stands for one kind of step.
pub const FUNCTION_STEPS: [&str; 6] = ["charge", "ship", "nap", "approve", "call", "listen"];

/// An attempt that a claim has returned.
#[derive(Clone)]
pub struct Held {
    worker: WorkerName,
    run: RunId,
    token: Token,
}

/// Returns a claim from a queue, and from the worker's private part of it.
pub fn claim_of(worker: WorkerName, queue: &str) -> Claim {
    let mut labels = Labels::from([(DURABLE_LABEL.to_owned(), String::new())]);
    labels.extend((worker.name == WORKERS[0]).then(|| ("gpu".to_owned(), "yes".to_owned())));
    Claim {
        id: None,
        queues: vec![private_queue(queue, &worker.name), queue.to_owned()],
        max: 8,
        lease: Millis::from_secs(1),
        about: AboutWorker { labels, queues: vec![queue.to_owned()], ..AboutWorker::default() },
        confirm: false,
        ahead: 0,
        worker,
    }
}

impl Generator {
    fn worker(&mut self) -> WorkerName {
        WorkerName { namespace: self.namespace().into(), name: self.pick(&WORKERS).into() }
    }

    pub(super) fn claim(&mut self) -> Option<Command> {
        let worker = self.worker();
        let queue = self.pick(&QUEUES);
        let confirm = self.chance(30);
        let ahead = if confirm && self.view().level() >= campanile_model::since!(ClaimsAhead) {
            self.pick(&[0, 2, 8])
        } else {
            0
        };
        Some(Command::Claim(Box::new(Claim {
            // Close ids are equal, so some claims are repeated.
            id: self.chance(50).then(|| (self.count / 8).to_string()),
            max: if ahead > 0 { self.pick(&[0, 1]) } else { self.pick(&[1, 1, 2, 4]) },
            lease: Millis::from_secs(self.pick(&[1, 3])),
            confirm,
            ahead,
            ..claim_of(worker, queue)
        })))
    }

    pub(super) fn hold(&mut self, claim: &Claim, reply: &ClaimReply) {
        let held =
            reply.runs.iter().map(|leased| Held { worker: claim.worker.clone(), run: leased.run, token: leased.token });
        self.held.extend(held);
        self.held.drain(..self.held.len().saturating_sub(MAX_HELD));
    }

    /// Picks a held attempt, and sometimes gives it a wrong token or worker. With `is_last`, it is forgotten.
    fn attempt(&mut self, is_last: bool) -> Option<Held> {
        let position = (!self.held.is_empty()).then(|| self.rng.random_range(0..self.held.len()))?;
        let held = self.held[position].clone();
        Some(match self.rng.random_range(0..25) {
            0 => Held { token: Token(held.token.0 - 1), ..held },
            1 => Held { worker: self.worker(), ..held },
            _ if is_last => self.held.remove(position),
            _ => held,
        })
    }

    pub(super) fn heartbeat(&mut self) -> Option<Command> {
        let Held { worker, run, token } = self.attempt(false)?;
        let progress = self.maybe(30, &[0, 500]);
        let checkpoint = self.chance(30).then(|| self.value());
        let progress_data = self.chance(20).then(|| self.value());
        let lines = vec![HeartbeatItem { run, token, progress, checkpoint, progress_data }];
        Some(Command::Beat(Box::new(Beat { worker, lines })))
    }

    pub(super) fn complete(&mut self) -> Option<Command> {
        let is_last = self.chance(90);
        let Held { worker, run, token } = self.attempt(is_last)?;
        let failed = |retry| Completion::Failed { error: "it broke".into(), retry, prepared: None };
        let result = match self.rng.random_range(0..24) {
            0..=3 => failed(RetryAsked::Auto),
            4 => failed(RetryAsked::Never),
            5 => failed(RetryAsked::After(self.span_up_to(500))),
            6 => failed(RetryAsked::TimedOut),
            7 => Completion::Released,
            8 => self.pick(&[Completion::Declined, Completion::Unhandled]),
            9 | 10 => Completion::Postponed(self.span_up_to(300)),
            _ => Completion::Succeeded { output: self.chance(90).then(|| self.value()) },
        };
        let mut item = CompleteItem::new(run, token, result);
        item.is_throttled = matches!(item.result, Completion::Postponed(_)) && self.chance(50);
        item.progress = self.maybe(10, &[700]);
        item.progress_data = self.chance(10).then(|| self.value());
        Some(Command::Complete(Box::new(Complete { worker, lines: vec![item] })))
    }

    /// Stores a step of a held run, most often of a durable function.
    pub(super) fn store_steps(&mut self) -> Option<Command> {
        let view = self.view();
        let is_function = |held: &&Held| {
            view.run(held.run)
                .ok()
                .flatten()
                .is_some_and(|run| run.details.may_send_steps || run.details.journal.is_some())
        };
        let of_function = self.held.iter().find(is_function).cloned();
        let Held { worker, run, token } = of_function.or_else(|| self.attempt(false))?;
        let name = self.pick(&FUNCTION_STEPS);
        let timeout = Some(self.span_up_to(600));
        let change = match (name, self.rng.random_range(0..5)) {
            ("nap", _) => StepChange::Sleep(self.span_up_to(300)),
            ("approve", _) => StepChange::Wait { prompt: None, data: None, timeout },
            ("call", _) => StepChange::Call { task: TASKS[5].into(), payload: Some(self.value()) },
            ("listen", _) => StepChange::Listen { queue: "inbox".into(), prompt: None, data: None, timeout },
            (_, 0) => StepChange::Error("it broke".into()),
            (_, 1) => StepChange::Doubt("no answer".into()),
            _ => StepChange::Output(Some(self.value())),
        };
        let steps = vec![StepWrite { name: name.into(), key: String::new(), took: Millis(1), change }];
        Some(Command::StoreSteps(Box::new(StoreSteps { worker, run, token, steps })))
    }

    /// Ends the attempt of a webhook that no receiver answers.
    pub(super) fn report_webhook(&mut self) -> Option<Command> {
        let run = self.live_run(|run| run.state == RunState::Running && run.work.is_none() && !run.is_parent())?.run;
        let (result, status) = self.pick(&[(Outcome::Succeeded, 200), (Outcome::Failed, 404), (Outcome::Gone, 410)]);
        let error = if result == Outcome::Succeeded { String::new() } else { format!("HTTP {status}") };
        let token = Token(run.token.0 - u64::from(self.chance(15)));
        let counts = result == Outcome::Gone && run.breaker().is_some();
        let breaker_delay = counts.then(|| self.pick(&[Millis(0), Millis(400)]));
        let item =
            OutcomeItem { status: Some(status), error, breaker_delay, ..OutcomeItem::new(run.id, token, result) };
        Some(Command::Outcomes { lines: vec![item] })
    }

    pub(super) fn change_worker(&mut self) -> Option<Command> {
        let worker = self.worker();
        Some(match self.rng.random_range(0..10) {
            0 => Command::ForgetWorker { worker },
            1 => Command::ForgetWorkers { workers: vec![worker] },
            2 => Command::HearWorkers { workers: vec![(worker, AboutWorker::default())] },
            3 => {
                let mut report = MachineReport::default();
                report.instance = self.pick(&["one", "one", "two", "three"]).into();
                report.signs_off = self.chance(30);
                Command::ReportMachine { worker, report: Box::new(report) }
            }
            _ => {
                let order = self.maybe(25, &[WorkerOrder::Pause, WorkerOrder::Drain]).unwrap_or(WorkerOrder::Work);
                Command::OrderWorker { worker, spares_backups: Default::default(), order }
            }
        })
    }
}
