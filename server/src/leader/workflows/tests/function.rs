//! An order as a durable function: a draft, its approval, a call that pays, and a mail. If the approval or the call
//! fails, the draft is undone. The worker follows the protocol of `docs/reference/functions.md`.

use campanile_model::api::{RetryAsked, SettleRequest};
use campanile_model::*;
use serde_json::{Value, json};

use super::books::{Books, Verdict, require};
use super::cluster::Cluster;
use super::enumerate_choices;
use crate::expression::Engine;

enum Stop {
    /// The code sees this failure of a step.
    Failed(Box<StepWrite>),
    Attempt(Completion),
    Books(String),
}

fn failure(retry: RetryAsked, outcome: Outcome) -> Completion {
    Completion::Failed { error: "failed".into(), retry, prepared: Some(outcome) }
}

fn worker() -> WorkerName {
    WorkerName { namespace: DEFAULT_NAMESPACE.into(), name: "w".into() }
}

fn value(json: Option<Json>) -> Value {
    json.map_or(Value::Null, |json| serde_json::from_str(json.as_str()).unwrap())
}

#[derive(Clone, Copy, PartialEq)]
enum Variant {
    Plain,
    /// Signals also come early, twice and to earlier runs, and workers may have old code.
    Signals,
    /// The shortcut of a worker that goes on after a failure without saying so.
    SkipsHandled,
}

struct Order<'c> {
    cluster: Cluster,
    books: Books,
    choose: Option<&'c mut dyn FnMut(usize) -> usize>,
    variant: Variant,
    runs: Vec<RunId>,
    /// The first run of an order that `force` has replaced.
    replaced: Option<RunId>,
    story: Vec<String>,
}

impl Order<'_> {
    fn choose(&mut self, at: &str, options: &[&'static str]) -> &'static str {
        let choice = options[self.choose.as_mut().map_or(0, |choose| choose(options.len()))];
        self.story.push(format!("{at}: {choice}"));
        choice
    }

    /// Returns whether something happens that only [`Variant::Signals`] has.
    fn happens(&mut self, what: &str) -> bool {
        self.variant == Variant::Signals && self.choose(what, &["no", "yes"]) == "yes"
    }

    fn run(&self) -> Run {
        self.cluster.view().run(self.runs[self.runs.len() - 1]).unwrap().unwrap()
    }

    fn payload(&self, run: &Run) -> Value {
        value(self.cluster.view().chains().payload(run).unwrap())
    }

    fn rows(&self) -> Vec<JournalRow> {
        let view = self.cluster.view();
        let journal = view.chains().journal(&self.run()).unwrap().unwrap_or_default();
        view.chains().rows(&journal, 0).map(Result::unwrap).collect()
    }

    fn cancel(&mut self) {
        self.cluster.run(Command::CancelRun { namespace: DEFAULT_NAMESPACE.into(), run: self.run().id });
    }

    fn write(&self, name: &str, input: &Value, change: StepChange) -> StepWrite {
        let run = self.run();
        let input = Json::from_value(input);
        let cause = WorkCause::Step { of: run.work_id(), name, part: StepPart::Whole, round: 0, payload: Some(&input) };
        StepWrite { name: name.into(), key: cause.id(run.task).to_string(), took: Millis(0), change }
    }

    fn store(&mut self, write: StepWrite) -> Result<JournalRow, Stop> {
        let Run { id: run, token, .. } = self.run();
        let row = match self.cluster.run(Command::StoreSteps(Box::new(StoreSteps {
            worker: worker(),
            run,
            token,
            steps: vec![write],
        }))) {
            Reply::Steps(mut reply) => reply.rows.pop(),
            _ => None,
        };
        row.ok_or_else(|| Stop::Attempt(failure(RetryAsked::Never, Outcome::Failed)))
    }

    fn body(&mut self, name: &str, input: &Value) -> Result<Value, Stop> {
        if let Some(row) = self.rows().into_iter().find(|row| row.name == name && row.is_final()) {
            return Ok(value(row.output));
        }
        let doubt = self.write(name, input, StepChange::Doubt("no answer".into()));
        if self.run().work_state() == WorkState::InDoubt {
            self.store(doubt.clone())?;
        }
        let id = doubt.key.parse().unwrap();
        self.books.receive(id, name, input).map_err(Stop::Books)?;
        let choice = self.choose(name, &["answered", "refused", "answer lost", "worker lost", "cancelled"]);
        if choice == "refused" {
            return Err(Stop::Failed(Box::new(doubt)));
        }
        self.books.commit(id, name, input).map_err(Stop::Books)?;
        match choice {
            "answer lost" => {
                return self.store(doubt).and(Err(Stop::Attempt(failure(RetryAsked::Auto, Outcome::Failed))));
            }
            "worker lost" => return Err(Stop::Attempt(failure(RetryAsked::TimedOut, Outcome::TimedOut))),
            "cancelled" => self.cancel(),
            _ => {}
        }
        let change = StepChange::Output(Some(Json::from_value(&json!(self.books.answers[&id]))));
        Ok(value(self.store(StepWrite { change, ..doubt })?.output))
    }

    fn open(&mut self, name: &str, change: StepChange) -> Result<Value, Stop> {
        let write = self.write(name, &Value::Null, change);
        let row = self.store(write.clone())?;
        match row.state {
            StepState::Succeeded => Ok(value(row.output)),
            StepState::Running => Err(Stop::Attempt(Completion::Released)),
            _ if row.is_in_doubt => Err(Stop::Attempt(failure(RetryAsked::Never, Outcome::Failed))),
            _ => Err(Stop::Failed(Box::new(write))),
        }
    }

    fn function(&mut self) -> Result<Value, Stop> {
        let draft = self.body("draft", &self.payload(&self.run()))?;
        if self.books.approvals.is_empty() && self.happens("an early approval") {
            self.approve();
        }
        if self.happens("old code that nobody relieves") {
            return Err(Stop::Attempt(failure(RetryAsked::Unreadable, Outcome::Failed)));
        }
        let call = StepChange::Call { task: "pay".into(), payload: Some(Json::from_value(&json!({"from": draft}))) };
        let approved = self.open("approve", StepChange::Wait { prompt: None, data: None, timeout: None });
        match approved.and_then(|_| self.open("pay", call)) {
            Err(Stop::Failed(write)) => {
                if self.variant != Variant::SkipsHandled {
                    self.store(StepWrite { change: StepChange::Error("handled".into()), ..*write.clone() })?;
                }
                self.body("undo", &json!({"undo": draft})).and(Err(Stop::Failed(write)))
            }
            paid => self.body("mail", &json!({"from": paid?})),
        }
    }

    fn attempt(&mut self) -> Verdict {
        let about = AboutWorker { labels: [(DURABLE_LABEL.to_owned(), String::new())].into(), ..Default::default() };
        self.cluster.run(Command::Claim(Box::new(Claim { about, ..Claim::new(worker(), "q", Millis::from_secs(60)) })));
        let Run { id, token, .. } = self.run();
        let result = match self.function() {
            Ok(_) => Completion::Succeeded { output: None },
            Err(Stop::Failed(_)) => failure(RetryAsked::Never, Outcome::Failed),
            Err(Stop::Attempt(result)) => result,
            Err(Stop::Books(problem)) => return Err(problem),
        };
        let is_handed_over = result.is_unreadable();
        self.cluster.run(Command::Complete(Box::new(Complete {
            worker: worker(),
            lines: vec![CompleteItem::new(id, token, result)],
        })));
        require(!(is_handed_over && self.run().has_given_up()), || "a hand-over counts as a failure of the code".into())
    }

    fn deliver(&mut self, child: &Run) -> Verdict {
        let id = child.work_id();
        let input = self.payload(child);
        self.books.receive(id, "pay", &input)?;
        let choice = self.choose("pay", &["answered", "refused", "answer lost", "cancelled"]);
        if choice != "refused" {
            self.books.commit(id, "pay", &input)?;
        }
        if choice == "cancelled" {
            self.cancel();
        }
        let (result, status, output) = match choice {
            "refused" => (Outcome::Failed, Some(400), None),
            "answer lost" => (Outcome::TimedOut, None, None),
            _ => (Outcome::Succeeded, Some(200), Some(Json::from_value(&json!(self.books.answers[&id])))),
        };
        let item = OutcomeItem {
            run: child.id,
            token: child.token,
            result,
            status,
            error: String::new(),
            output,
            failure: None,
            breaker_delay: None,
        };
        self.cluster.run(Command::Outcomes { lines: vec![item] });
        Ok(())
    }

    /// Sends an approval, and returns whether it is acknowledged.
    fn signal(&mut self, run: RunId) -> bool {
        self.cluster.act(run, WorkflowAction::Signal { step: "approve".into(), output: None }) == Reply::Done
    }

    /// Approves by the link of the first run. Returns whether that is acknowledged.
    fn approve(&mut self) -> bool {
        let is_acknowledged = self.signal(self.runs[0]);
        if is_acknowledged {
            self.books.approvals.push((self.payload(&self.run())["total"].clone(), self.books.newest("draft")));
        }
        is_acknowledged
    }

    fn answer(&mut self, run: &Run) -> Verdict {
        require(self.books.approvals.is_empty(), || "it asks for an approval that it has acknowledged".into())?;
        if let Some(replaced) = self.replaced {
            self.signal(replaced);
            require(self.rows().iter().any(JournalRow::awaits_signal), || "an old link has approved".into())?;
        }
        let action = match self.choose("approve", &["approved", "rejected", "cancelled"]) {
            "approved" => return require(self.approve(), || "the approval is refused".into()),
            "rejected" => WorkflowAction::Reject { step: "approve".into(), reason: String::new() },
            _ => WorkflowAction::ForceCancel,
        };
        assert!(!matches!(self.cluster.act(run.id, action), Reply::Rejected(_)));
        Ok(())
    }

    /// Repeats an approval as a sender would that has lost the answer.
    fn resend_approval(&mut self) -> Verdict {
        if self.variant != Variant::Signals || self.books.approvals.is_empty() {
            return Ok(());
        }
        let rows = self.rows();
        require(self.signal(self.runs[0]) && self.rows() == rows, || "a resent approval is no repeat".into())
    }

    /// Works until no run is live, and checks the books.
    fn work(&mut self) -> Verdict {
        while let Some(run) = self.cluster.view().live_runs(None, 9).unwrap().pop() {
            self.resend_approval()?;
            match run.work {
                None => self.deliver(&run)?,
                Some(_) if run.is_in_queue() => self.attempt()?,
                Some(_) => self.answer(&run)?,
            }
        }
        self.resend_approval()?;
        let effects = &self.books.effects;
        let rows = self.rows();
        let names: Vec<&str> = effects.iter().map(|effect| effect.name.as_str()).collect();
        let allowed: &[&str] = if self.is_undone() { &["draft"] } else { &["draft", "pay", "mail"] };
        require(allowed.starts_with(&names), || format!("the effects are {effects:?}"))?;
        let is_stored = |name: &str| rows.iter().any(|row| row.name == name && row.state == StepState::Succeeded);
        let are_known = names.iter().copied().chain(self.is_undone().then_some("undo")).all(is_stored);
        require(are_known || self.run().in_doubt() > 0, || format!("one of {effects:?} is neither stored nor in doubt"))
    }

    fn is_undone(&self) -> bool {
        self.books.effects.iter().any(|effect| effect.is_undone)
    }

    fn start(&mut self, what: RunSource, payload: Option<&Value>) {
        if let Reply::Run(started) = self.cluster.start(what, payload) {
            self.runs.push(started.run);
        }
    }

    /// Settles each step in doubt as the books have it.
    fn settle(&mut self) {
        for row in self.rows().into_iter().filter(|row| row.is_in_doubt) {
            let receipt = if row.name == "undo" { self.is_undone().then_some(0) } else { self.books.newest(&row.name) };
            let mut request = SettleRequest::new(receipt.is_some());
            request.step = Some(row.name);
            request.output = receipt.map(|receipt| Json::from_value(&receipt.into()));
            assert_eq!(self.cluster.act(self.run().id, WorkflowAction::Settle(request)), Reply::Done);
        }
    }

    fn play(&mut self) -> Verdict {
        self.start(RunSource::Task("order".into()), Some(&json!({"total": 5000})));
        self.work()?;
        while self.run().state != RunState::Succeeded && self.choose.is_some() {
            let again = RunSource::Again(self.run().id);
            if self.happens("a person forces a new order") {
                let forced = RunSource::Forced(self.run().id);
                self.replaced = std::mem::take(&mut self.runs).first().copied();
                self.books = Books::default();
                self.start(forced, None);
                self.work()?;
                continue;
            }
            match self.choose(
                "a person",
                &["finishes", "retries", "retries the first", "changes", "settles", "retries the call"],
            ) {
                "finishes" => {
                    self.choose = None;
                    self.start(again, None);
                }
                "retries" => self.start(RunSource::Letter(self.run().id), None),
                "retries the first" => self.start(RunSource::Again(self.runs[0]), None),
                "changes" => self.start(again, Some(&json!({"total": 9000}))),
                "settles" => self.settle(),
                _ => {
                    for child in self.rows().into_iter().filter_map(|row| row.child) {
                        self.cluster.start(RunSource::Again(child), None);
                    }
                }
            }
            self.work()?;
        }
        let expected = if self.run().state == RunState::Succeeded { 3 } else { 0 };
        let is_finished = self.books.standing().count() == expected && (expected > 0 || self.is_undone());
        require(is_finished && self.run().in_doubt() == 0, || format!("a retry leaves {:?}", self.books.effects))
    }
}

fn enumerate(depth: usize, variant: Variant) -> Result<usize, String> {
    let tasks = [
        ("pay", r#"{"target": {"http": {"url": "http://shop/", "capture": true}}}"#),
        ("order", r#"{"target": {"queue": {"name": "q"}}, "durable": {"calls": ["pay"]}}"#),
    ];
    let tasks = tasks.map(|(name, spec)| (name, serde_json::from_str(spec).unwrap()));
    let engine = Engine::default();
    enumerate_choices(depth, |choose| {
        let cluster = Cluster::new(Level::NEWEST, &engine, &tasks);
        let mut order = Order {
            cluster,
            books: Books::default(),
            choose: Some(choose),
            variant,
            runs: Vec::new(),
            replaced: None,
            story: Vec::new(),
        };
        order.play().map_err(|problem| format!("{problem}\n{}", order.story.join("\n")))
    })
}

#[test]
fn books_are_right() {
    assert!(enumerate(3, Variant::Plain).unwrap_or_else(|problem| panic!("{problem}")) > 500);
}

#[test]
fn books_are_right_with_signals_and_old_code() {
    assert!(enumerate(2, Variant::Signals).unwrap_or_else(|problem| panic!("{problem}")) > 100);
}

#[test]
#[ignore = "takes minutes; `make test-long` runs it"]
fn books_are_right_in_all_histories_of_four() {
    let count = enumerate(4, Variant::Plain).unwrap_or_else(|problem| panic!("{problem}"));
    assert!(count > 2500, "only {count} histories");
    enumerate(3, Variant::Signals).unwrap_or_else(|problem| panic!("{problem}"));
}

#[test]
fn the_books_show_a_failure_that_was_not_stored_as_handled() {
    let problem = enumerate(1, Variant::SkipsHandled).unwrap_err();
    assert!(problem.contains("undo: answered\na person: finishes"), "{problem}");
}
