//! One history of an order: the faults that it meets, what people do about them, and the checks of the books.

use campanile_model::api::{FailureKind, SettleRequest, UnsettledWork};
use campanile_model::*;
use serde_json::{Value, json};

use super::books::{Books, Verdict, require};
use super::cluster::Cluster;
use crate::workflows::retry_plan::plan_steps;
use crate::workflows::stale;

pub struct Graph {
    /// The last is the order's.
    pub tasks: Vec<(&'static str, TaskSpec)>,
    /// The steps that have effects, in their order, each with whether it has an undo.
    pub effects: Vec<(&'static str, bool)>,
}

/// Returns an index below the given number of options. Index 0 means no fault and no action.
pub type Choose<'c> = &'c mut dyn FnMut(usize) -> usize;

pub const FAULTS: [&str; 6] =
    ["", "refused", "answer lost", "request lost", "cancelled by force", "error after effect"];

pub struct Order<'o> {
    graph: &'o Graph,
    pub cluster: Cluster,
    pub books: Books,
    pub story: Vec<String>,
    run: RunId,
    payload: Value,
    /// How often a person has asked to repeat steps, and whether results of other inputs may be kept.
    repeats: usize,
    pub may_be_stale: bool,
    /// The latest failed run of a `task` step.
    dead_letter: Option<RunId>,
    /// The steps that the plan of this run has promised to keep.
    promised: Vec<String>,
    /// Whether a retry was sent although the API would have refused it, and asked what becomes of a result.
    has_ignored_refusal: bool,
    /// Whether a person has accepted that made work is left out.
    has_accepted: bool,
    /// Whether an earlier run has completed the order, which then has to stay complete.
    was_complete: bool,
    /// Whether calls may be killed, or fail after their effect.
    pub has_errors: bool,
}

impl<'o> Order<'o> {
    pub fn place(graph: &'o Graph, mut cluster: Cluster) -> Self {
        let payload = json!({"total": 9000, "items": [1, 2], "is_large": true});
        let Reply::Run(RunReply { run, .. }) = cluster.start(RunSource::Task("order".into()), Some(&payload)) else {
            panic!()
        };
        Self {
            graph,
            cluster,
            books: Books::default(),
            story: Vec::new(),
            run,
            payload,
            repeats: 0,
            may_be_stale: false,
            dead_letter: None,
            promised: Vec::new(),
            has_ignored_refusal: false,
            has_accepted: false,
            was_complete: false,
            has_errors: true,
        }
    }

    fn read(&self) -> (Run, WorkflowRun) {
        let view = self.cluster.view();
        (view.run(self.run).unwrap().unwrap(), view.workflow_run(self.run).unwrap().unwrap())
    }

    /// Returns whether all steps have succeeded, whatever became of the `finally` step.
    pub fn has_succeeded(&self) -> bool {
        let (run, state) = self.read();
        let has_succeeded_steps = state.has_succeeded_steps || state.error.starts_with("step \"notify\"");
        self.was_complete || run.state == RunState::Succeeded || has_succeeded_steps
    }

    fn unsettled(&self) -> Vec<UnsettledWork> {
        self.cluster.view().chains().unsettled(&self.read().1, usize::MAX).unwrap()
    }

    /// Answers calls and waits until no run is live, and checks the books.
    pub fn work(&mut self, choose: Choose<'_>) -> Verdict {
        for _ in 0..100 {
            let Some(run) = self.cluster.view().live_runs(None, 9).unwrap().pop() else { return self.check() };
            if run.is_workflow() { self.answer_wait(&run, choose) } else { self.answer_call(&run, choose)? }
        }
        Err("the run does not end".to_owned())
    }

    fn answer_call(&mut self, run: &Run, choose: Choose<'_>) -> Verdict {
        let input = self.cluster.view().own_payload(run).unwrap().unwrap();
        let id = run.work_id();
        let input = serde_json::from_str::<Value>(input.as_str()).unwrap();
        let name = if input.get("undo").is_some() { "undo" } else { run.step().map_or("charge", |link| &link.step) };
        let fault = match FAULTS[choose(FAULTS.len())] {
            "answer lost" if self.has_errors && self.story.len().is_multiple_of(2) => "killed",
            "error after effect" if !self.has_errors => "answer lost",
            fault => fault,
        };
        // Without an undo, an error counts as not made. Another input or a refusal then gives the work a new id.
        if fault == "error after effect" && self.graph.effects.contains(&(name, false)) {
            self.repeats += 1;
        }
        self.story.push(format!("{name} {input} {fault}"));
        require(!self.promised.iter().any(|kept| kept == name), || format!("the plan said that {name} is kept"))?;
        self.books.receive(id, name, &input)?;
        match fault {
            "refused" => _ = self.books.answers.entry(id).or_default(),
            "request lost" => {}
            _ => self.books.commit(id, name, &input)?,
        }
        let (result, status, error, receipt) = match (fault, self.books.answers.get(&id)) {
            ("cancelled by force", _) => {
                self.cluster.act(if run.step().is_some() { self.run } else { run.id }, WorkflowAction::ForceCancel);
                return Ok(());
            }
            ("answer lost", _) => (Outcome::Failed, None, unanswered::CLOSED, None),
            ("killed", _) => (Outcome::Failed, None, "killed", None),
            ("error after effect", _) => (Outcome::Failed, Some(500), "error", None),
            ("request lost", _) => (Outcome::TimedOut, None, "no answer", None),
            ("", Some(Some(receipt))) => (Outcome::Succeeded, Some(200), "", Some(*receipt)),
            _ => (Outcome::Failed, Some(402), "refused", None),
        };
        if receipt.is_none() && run.owned_step().is_none() {
            self.dead_letter = Some(run.id);
        }
        let output = receipt.map(|receipt| Json::from_value(&receipt.into()));
        let is_typed = result == Outcome::Failed && self.cluster.view().level().has(Rule::TypedFailures);
        let failure = is_typed.then(|| status.map_or(FailureKind::Unknown, FailureKind::of_status));
        let item = OutcomeItem {
            run: run.id,
            token: run.token,
            result,
            status,
            error: error.into(),
            output,
            failure,
            breaker_delay: None,
        };
        self.cluster.run(Command::Outcomes { lines: vec![item] });
        Ok(())
    }

    fn answer_wait(&mut self, run: &Run, choose: Choose<'_>) {
        let view = self.cluster.view();
        let state = view.workflow_run(run.id).unwrap().unwrap();
        let number = state.active.first_from(0).unwrap_or_default();
        match view.step_row(run.id, state.active_key(number)).unwrap().stage {
            StepStage::AwaitingSignal => {
                let step = "approve".to_owned();
                let answer = ["approved", "rejected", "cancelled"][choose(3)];
                self.story.push(answer.to_owned());
                if answer == "cancelled" {
                    self.cluster.run(Command::CancelRun { namespace: DEFAULT_NAMESPACE.into(), run: self.run });
                } else if answer == "rejected" {
                    self.cluster.act(run.id, WorkflowAction::Reject { step, reason: String::new() });
                } else {
                    let stale = stale::read_behind(&view, &state, number).unwrap().pop().and_then(|stale| stale.input);
                    let shown =
                        stale.map_or(self.payload.clone(), |input| serde_json::from_str(input.as_str()).unwrap());
                    self.books.approvals.push((shown["total"].clone(), self.books.newest("draft")));
                    self.cluster.act(run.id, WorkflowAction::Signal { step, output: None });
                }
            }
            StepStage::AwaitingEvent(_) => {
                self.story.push("paid".to_owned());
                self.cluster.send_payment(self.books.add("paid", &Value::Null));
            }
            _ => {
                let item = AttemptItem { run: run.id, expected: run.token, action: AttemptAction::Steps };
                self.cluster.run(Command::Attempts { lines: vec![item] });
            }
        }
    }

    /// Does one of the things that a person can do about a run that has not succeeded. Returns false for nothing.
    pub fn act(&mut self, choose: Choose<'_>) -> bool {
        let other = match self.payload["is_large"] == true {
            true => json!({"total": 900, "items": [1, 3], "is_large": false}),
            false => json!({"total": 9000, "items": [1, 2], "is_large": true}),
        };
        let first = vec![self.graph.effects[0].0.to_owned()];
        let payload = Some(Json::from_value(&other));
        let left = self.unsettled();
        let plain = RetrySteps::default();
        let mut actions = vec!["nothing", "retry", "other payload", "from", "force"];
        actions.extend(self.graph.effects.contains(&("draft", false)).then_some("keep"));
        actions.extend(left.iter().any(|piece| piece.undo).then_some("undo"));
        actions.extend(left.iter().any(|piece| piece.in_doubt).then_some(["resend", "settle"]).into_iter().flatten());
        actions.extend(self.dead_letter.map(|_| "replay"));
        let action = actions[choose(actions.len())];
        self.story.push(format!("-- {action}"));
        self.promised.clear();
        match action {
            "retry" => self.retry(plain),
            "other payload" => self.retry(RetrySteps { payload, ..plain }),
            "keep" => self.retry(RetrySteps { payload, keep: first, ..plain }),
            "from" => self.retry(RetrySteps { from: first, ..plain }),
            "undo" | "resend" => self.retry(RetrySteps { only_undoes: true, resend: action == "resend", ..plain }),
            "force" => {
                let Reply::Run(started) = self.cluster.start(RunSource::Forced(self.run), None) else { panic!() };
                self.run = started.run;
                self.repeats += 1;
            }
            "settle" => self.settle(left.iter().find(|piece| piece.in_doubt).unwrap()),
            "replay" => _ = self.cluster.start(RunSource::Letter(self.dead_letter.take().unwrap()), None),
            _ => return false,
        }
        true
    }

    /// Sends the request even if its plan has a refusal, because the steps must be safe without that.
    fn retry(&mut self, retry: RetrySteps) {
        let payload = retry.payload.clone().unwrap_or_else(|| Json::from_value(&self.payload));
        self.promised.clear();
        if !retry.only_undoes && self.cluster.view().level().has(Rule::WorkRecords) {
            let plan = plan_steps(&self.cluster.view(), &self.read().1, 1, Some(payload.clone()), &retry).unwrap();
            self.has_ignored_refusal |= plan.refusal.is_some();
            let kept =
                plan.steps.into_iter().filter(|it| it.action == "keep" && it.why.is_empty() && it.items.is_none());
            self.promised.extend(kept.map(|planned| planned.step));
        }
        if let Reply::Run(started) = self.cluster.act(self.run, WorkflowAction::Retry(retry.clone())) {
            self.run = started.run;
            self.payload = serde_json::from_str(payload.as_str()).unwrap();
            self.repeats += usize::from(!retry.from.is_empty());
            self.may_be_stale |= !retry.keep.is_empty();
        }
    }

    /// Looks a piece of work up in the books, and says what they show.
    fn settle(&mut self, piece: &UnsettledWork) {
        let receipt = self.books.answers.get(&piece.work_id.unwrap()).copied().flatten();
        let mut request = SettleRequest::new(receipt.is_some());
        request.output = receipt.filter(|_| !piece.undo).map(|receipt| Json::from_value(&receipt.into()));
        request.step = Some(piece.step.clone());
        request.item = piece.item;
        request.undo = piece.undo;
        request.work_id = piece.work_id;
        let reply = self.cluster.act(piece.run, WorkflowAction::Settle(request));
        self.story.push(format!("settled {piece:?}: {reply:?}"));
    }

    /// Finishes the order, or undoes it, by what its errors advise. Nothing fails any more.
    pub fn finish(&mut self, undoes: bool) -> Verdict {
        let mut accepted = Vec::new();
        for round in 0..8 {
            let left = self.unsettled();
            if self.has_succeeded() {
                return self.finish_success();
            }
            if undoes && left.is_empty() {
                return Ok(());
            }
            self.story.push(format!("-- finish, undoes: {undoes}"));
            left.iter().filter(|piece| piece.in_doubt && round > 0).for_each(|piece| self.settle(piece));
            let error = self.read().1.error;
            let named = error.split("name \"").nth(1).and_then(|rest| rest.split('"').next()).filter(|_| !undoes);
            let mut retry = RetrySteps { only_undoes: undoes, resend: undoes, ..RetrySteps::default() };
            if error.contains("leave its effect") {
                accepted.extend(named.map(str::to_owned));
                self.has_accepted = true;
            } else {
                retry.from.extend(named.map(str::to_owned));
            }
            retry.keep.extend(accepted.iter().filter(|name| !retry.from.contains(name)).cloned());
            self.retry(retry);
            self.work(&mut |_| 0)?;
        }
        Err("no advice leads to an end".to_owned())
    }

    /// Retries a run that only its `finally` step has failed. That must undo nothing, also with another payload.
    fn finish_success(&mut self) -> Verdict {
        if self.read().0.state == RunState::Succeeded {
            return Ok(());
        }
        self.was_complete = true;
        let standing = |books: &Books| books.standing().filter(|(_, it)| it.name == "reserve").count();
        let before = standing(&self.books);
        let mut payload = self.payload.clone();
        if self.story.len().is_multiple_of(2) {
            payload["note"] = json!("corrected");
        }
        self.retry(RetrySteps { payload: Some(Json::from_value(&payload)), ..RetrySteps::default() });
        let first = self.story.len();
        self.work(&mut |_| 0)?;
        let has_undone = self.story[first..].iter().any(|line| line.starts_with("undo"));
        require(!has_undone && standing(&self.books) == before, || "a complete order is undone".to_owned())
    }

    /// Checks the effects of one step of an order that has succeeded.
    fn is_complete(&self, name: &str, has_undo: bool, left: &[UnsettledWork]) -> bool {
        let books = &self.books;
        let named = |name: &str| Vec::from_iter(books.standing().map(|(_, it)| it).filter(|it| it.name == name));
        let standing = named(name);
        let max = if has_undo { 1 } else { 1 + self.repeats };
        let mut items: Vec<_> = standing.iter().map(|effect| effect.input["item"].clone()).collect();
        items.sort_by_key(Value::as_u64);
        match name {
            "book" => json!(items) == self.payload["items"],
            "send" => self.payload["items"]
                .as_array()
                .unwrap()
                .iter()
                .all(|item| (1..=max).contains(&items.iter().filter(|sent| *sent == item).count())),
            "card" | "invoice" => {
                let is_known = self.repeats > 0 || self.has_accepted || left.iter().any(|piece| piece.step == "card");
                let payments = named("card").len() + named("invoice").len();
                standing.len() <= max && (payments == 1 || (payments > 1 && is_known))
            }
            "check" => books.newest("check") > books.newest("reserve"),
            _ => {
                let is_current =
                    standing.last().is_some_and(|last| self.may_be_stale || books.is_current(last, &self.payload));
                let is_outlived = name == "note" && books.newest(name) < books.newest("reserve");
                let is_known = self.repeats > 0 || self.has_ignored_refusal;
                is_current && standing.len() <= max && (!is_outlived || is_known)
            }
        }
    }

    fn check(&mut self) -> Verdict {
        let (run, state) = self.read();
        let left = self.unsettled();
        let books = &self.books;
        self.story.push(format!("{:?} {}", run.state, state.error));
        let is_shown = left.iter().all(|piece| if piece.in_doubt { run.in_doubt() > 0 } else { run.owes_undo() });
        require(is_shown || !state.has_records(), || format!("the run does not show {left:?}"))?;
        for name in &self.promised {
            let view = self.cluster.view();
            let Some(step) = view.step_number(&state, name).unwrap() else { continue };
            let is_skipped = view.step_row(run.id, StepKey::whole(step)).unwrap().stage.state() == StepState::Skipped;
            require(!is_skipped, || format!("the plan said that {name} is kept, and it is skipped"))?;
        }
        let has_succeeded = self.has_succeeded();
        for &(name, has_undo) in &self.graph.effects {
            let standing: Vec<_> = books.standing().map(|(_, effect)| effect).filter(|it| it.name == name).collect();
            let is_right = if has_succeeded {
                self.is_complete(name, has_undo, &left)
            } else {
                !has_undo || standing.is_empty() || left.iter().any(|piece| piece.step == name)
            };
            require(is_right, || format!("the books have {standing:?} for {name}"))?;
        }
        // Only an optional step may stay in doubt.
        let is_settled = left.iter().all(|piece| piece.step == "card" && !piece.undo);
        require(!has_succeeded || is_settled, || format!("a success has left {left:?}"))
    }
}
