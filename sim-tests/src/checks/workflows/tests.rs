//! Each test changes one thing in a correct history.

use campanile_model::StepState::{self, Blocked, Cancelled, Failed, Skipped, Succeeded};
use campanile_model::api::{StepContext, StepView};
use campanile_model::{Json, RunState, TaskId};
use serde_json::{Value, json};

use crate::checks::testing::*;
use crate::history::{Event, RunRequest, WorkflowEvent};

const NAME: &str = "workflows";
/// The log index at which the workflow run starts. Runs are named by such indexes.
const ROOT: u64 = 10;

/// A workflow run whose payload is `{"n": 1, "list": [5, 6]}`. All its times are equal, so only the log orders steps.
struct Case {
    script: Script,
    id: u64,
    steps: Vec<StepView>,
}

fn payload() -> Json {
    Json::from_value(&json!({"n": 1, "list": [5, 6]}))
}

/// Returns a step with a target and these other fields.
fn step(mut fields: Value) -> Value {
    fields["target"] = json!({"queue": {"name": "q"}});
    fields
}

impl Case {
    fn new(definition: Value) -> Self {
        let workflow = Box::new(serde_json::from_value(definition).unwrap());
        let case = Self { script: Script::new(), id: ROOT, steps: Vec::new() };
        case.event(WorkflowEvent::Defined { task: TaskId(1), version: 1, workflow, has_deadline: false }).begin(ROOT)
    }

    fn begin(mut self, id: u64) -> Self {
        self.id = id;
        self.event(WorkflowEvent::WorkflowStarted { run: run(id), task: TaskId(1), version: 1, step: None })
    }

    fn event(self, event: WorkflowEvent) -> Self {
        Self { script: self.script.event(Event::Workflow(event)), ..self }
    }

    fn request(self, request: RunRequest) -> Self {
        let run = run(self.id);
        self.event(WorkflowEvent::Accepted { run, request })
    }

    /// Starts the run `id` for a step, or for what a suffix names: `#0` is an item, and `#undo` the undo.
    fn start(mut self, name: &str, id: u64) -> Self {
        let (name, part) = name.split_once('#').unwrap_or((name, ""));
        let mut step = StepContext::default();
        let mut view = StepView::new(name, StepState::Running);
        step.run = run(self.id);
        step.step = name.into();
        step.item = part.parse().ok();
        step.undo = part == "undo";
        view.run = Some(run(id));
        view.item = step.item;
        view.started_at = Some(second(1));
        view.finally = name == "last";
        match self.steps.iter_mut().find(|other| other.step == name && step.undo) {
            Some(undone) => undone.undo = Some(Box::new(view)),
            None => self.steps.push(view),
        }
        self.event(WorkflowEvent::StepStarted { run: run(id), step })
    }

    fn end(mut self, id: u64, state: StepState) -> Self {
        for step in &mut self.steps {
            let view = if step.run == Some(run(id)) { Some(step) } else { step.undo.as_deref_mut() };
            if let Some(view) = view.filter(|view| view.run == Some(run(id))) {
                view.state = state;
                view.finished_at = Some(second(1));
            }
        }
        let state = serde_json::from_value(state.as_str().into()).unwrap();
        self.event(WorkflowEvent::Ended { index: id, run: run(id), state })
    }

    fn ran(self, name: &str, id: u64, state: StepState) -> Self {
        self.start(name, id).end(id, state)
    }

    /// Adds a step that ended without a run.
    fn listed(mut self, name: &str, state: StepState, change: impl FnOnce(&mut StepView)) -> Self {
        let mut view = StepView::new(name, state);
        view.finished_at = Some(second(1));
        change(&mut view);
        self.steps.push(view);
        self
    }

    fn not_run(self, name: &str, state: StepState) -> Self {
        self.listed(name, state, |_| {})
    }

    fn read(mut self, state: RunState) -> Self {
        let id = self.id;
        let steps = std::mem::take(&mut self.steps);
        let mut view = view(&triggered(self.id));
        view.state = state;
        view.payload = Some(payload());
        view.retry_of = (id != ROOT).then(|| run(ROOT));
        self.event(WorkflowEvent::Ended { index: id, run: run(id), state })
            .event(WorkflowEvent::Read { run: Box::new(view), steps })
    }

    fn ends(self, state: RunState) -> Script {
        self.read(state).script.healed()
    }
}

/// `b` needs `a`, and has these other fields.
fn pair(mut fields: Value) -> Case {
    fields["needs"] = json!(["a"]);
    Case::new(json!({"steps": {"a": step(json!({})), "b": step(fields)}}))
}

fn chain() -> Case {
    pair(json!({})).ran("a", 11, Succeeded)
}

#[test]
fn a_step_starts_once_and_after_its_needs() {
    accepts(NAME, chain().ran("b", 12, Succeeded).ends(RunState::Succeeded));
    refuses(NAME, chain().ran("b", 12, Succeeded).ran("b", 13, Succeeded).end(ROOT, Succeeded).script);
    let early = pair(json!({})).start("a", 11).start("b", 12).end(11, Succeeded).end(12, Succeeded);
    refuses(NAME, early.ends(RunState::Succeeded));
    refuses(NAME, chain().not_run("b", Skipped).ends(RunState::Succeeded));
    not_applicable(NAME, Script::new().healed());
}

#[test]
fn a_rejection_stops_and_fails_the_run() {
    let steps =
        json!({"a": step(json!({})), "b": step(json!({"needs": ["a"]})), "ask": {"signal": {}, "optional": true}});
    let rejected = |state| {
        let begun = Case::new(json!({"steps": steps})).ran("a", 11, Succeeded);
        begun.request(RunRequest::Reject { step: "ask".into() }).not_run("ask", state)
    };
    accepts(NAME, rejected(Failed).not_run("b", Blocked).ends(RunState::Failed));
    refuses(NAME, rejected(Failed).not_run("b", Blocked).ends(RunState::Succeeded));
    refuses(NAME, rejected(Failed).ran("b", 12, Succeeded).ends(RunState::Failed));
    refuses(NAME, rejected(Skipped).not_run("b", Blocked).ends(RunState::Failed));
}

#[test]
fn every_run_ends() {
    accepts(NAME, chain().script);
    refuses(NAME, chain().script.healed());
}

#[test]
fn a_failure_blocks_successors_and_fails_the_run() {
    let failed = |fields| pair(fields).ran("a", 11, Failed);
    accepts(NAME, failed(json!({})).not_run("b", Blocked).ends(RunState::Failed));
    refuses(NAME, failed(json!({})).not_run("b", Blocked).ends(RunState::Succeeded));
    refuses(NAME, failed(json!({})).ran("b", 12, Succeeded).ends(RunState::Failed));
    accepts(NAME, failed(json!({"join": "always"})).ran("b", 12, Succeeded).ends(RunState::Failed));
    let optional = || pair(json!({"optional": true})).ran("a", 11, Succeeded).ran("b", 12, Failed);
    accepts(NAME, optional().ends(RunState::Succeeded));
    refuses(NAME, optional().ends(RunState::Failed));
}

#[test]
fn joins_and_conditions_decide_what_runs() {
    let joined = |join: Value| {
        let b = step(json!({"if": "payload.n > 1"}));
        let c = step(json!({"needs": ["a", "b"], "join": join}));
        Case::new(json!({"steps": {"a": step(json!({})), "b": b, "c": c}})).ran("a", 11, Succeeded)
    };
    let never_holds = |state| joined(json!(2)).not_run("b", Skipped).not_run("c", state);
    accepts(NAME, never_holds(Failed).ends(RunState::Failed));
    refuses(NAME, never_holds(Blocked).ends(RunState::Succeeded));
    for (join, state) in [(json!("all"), Succeeded), (json!(1), Succeeded), (json!("strict"), Skipped)] {
        let case = || joined(join.clone()).not_run("b", Skipped);
        let (with_run, without) = if state == Succeeded { (true, Skipped) } else { (false, state) };
        let scripts = [case().ran("c", 12, Succeeded), case().not_run("c", without)];
        for (case, is_right) in scripts.into_iter().zip([with_run, !with_run]) {
            (if is_right { accepts } else { refuses })(NAME, case.ends(RunState::Succeeded));
        }
    }
    refuses(NAME, joined(json!("all")).ran("b", 12, Succeeded).ran("c", 13, Succeeded).ends(RunState::Succeeded));
}

#[test]
fn a_step_gets_its_payload() {
    let received = |n: u32| {
        let payload = Some(Json::from_value(&json!({"n": n})));
        let output = Json::from_value(&Value::Null);
        let case = pair(json!({"with": {"n": "payload.n"}})).ran("a", 11, Succeeded).start("b", 12);
        case.event(WorkflowEvent::Received { run: run(12), payload, output, is_refused: false }).end(12, Succeeded)
    };
    accepts(NAME, received(1).ends(RunState::Succeeded));
    refuses(NAME, received(2).ends(RunState::Succeeded));
}

#[test]
fn each_item_runs_within_the_limit() {
    let case = || {
        let case =
            Case::new(json!({"steps": {"a": step(json!({"for_each": {"items": "payload.list", "parallel": 1}}))}}));
        case.listed("a", Succeeded, |view| view.output = Some(Json::from_value(&json!([null, null]))))
    };
    accepts(NAME, case().ran("a#0", 11, Succeeded).ran("a#1", 12, Succeeded).ends(RunState::Succeeded));
    refuses(NAME, case().ran("a#0", 11, Succeeded).ends(RunState::Succeeded));
    refuses(NAME, case().ran("a#0", 11, Succeeded).ran("a#1", 12, Failed).ends(RunState::Succeeded));
    refuses(NAME, case().start("a#0", 11).ran("a#1", 12, Succeeded).end(11, Succeeded).ends(RunState::Succeeded));
}

#[test]
fn a_step_tolerates_its_number_of_failed_items() {
    let case = |first, state: StepState| {
        let a = step(json!({"for_each": {"items": "payload.list", "max_failures": 1}}));
        let output = Some(Json::from_value(&json!([null])));
        let case = Case::new(json!({"steps": {"a": a}})).listed("a", state, |view| view.output = output);
        let case = case.ran("a#0", 11, first).ran("a#1", 12, Failed);
        case.ends(if state == Succeeded { RunState::Succeeded } else { RunState::Failed })
    };
    accepts(NAME, case(Succeeded, Succeeded));
    refuses(NAME, case(Succeeded, Failed));
    accepts(NAME, case(Failed, Failed));
    refuses(NAME, case(Failed, Succeeded));
}

#[test]
fn a_step_repeats_until_its_condition_holds_or_its_rounds_are_used_up() {
    let case = |until: &str, rounds: u64, state: StepState| {
        let a = step(json!({"repeat": {"until": until, "every": "1s", "max": 2}}));
        let mut case = (11..11 + rounds).fold(Case::new(json!({"steps": {"a": a}})), |mut case, id| {
            case.steps.clear();
            case.ran("a", id, Succeeded)
        });
        case.steps[0].state = state;
        case.ends(if state == Succeeded { RunState::Succeeded } else { RunState::Failed })
    };
    accepts(NAME, case("payload.n > 0", 1, Succeeded));
    refuses(NAME, case("payload.n > 0", 2, Succeeded));
    accepts(NAME, case("payload.n > 1", 2, Failed));
    refuses(NAME, case("payload.n > 1", 1, Failed));
    refuses(NAME, case("payload.n > 1", 2, Succeeded));
}

#[test]
fn a_race_needs_one_success() {
    let race = |first| {
        let c = step(json!({"needs": ["a", "b"], "join": "first"}));
        Case::new(json!({"steps": {"a": step(json!({})), "b": step(json!({})), "c": c}})).ran("a", 11, first)
    };
    accepts(NAME, race(Succeeded).not_run("b", Skipped).ran("c", 13, Succeeded).ends(RunState::Succeeded));
    accepts(NAME, race(Failed).ran("b", 12, Succeeded).ran("c", 13, Succeeded).ends(RunState::Succeeded));
    refuses(NAME, race(Failed).ran("b", 12, Succeeded).ran("c", 13, Succeeded).ends(RunState::Failed));
    accepts(NAME, race(Failed).ran("b", 12, Failed).not_run("c", Failed).ends(RunState::Failed));
    refuses(NAME, race(Failed).ran("b", 12, Failed).ran("c", 13, Succeeded).ends(RunState::Succeeded));
    refuses(NAME, race(Failed).not_run("b", Skipped).not_run("c", Failed).ends(RunState::Failed));
}

#[test]
fn nothing_starts_during_a_pause_or_after_a_cancel() {
    let paused = || chain().request(RunRequest::Pause);
    accepts(NAME, paused().request(RunRequest::Resume).ran("b", 12, Succeeded).ends(RunState::Succeeded));
    refuses(NAME, paused().ran("b", 12, Succeeded).ends(RunState::Succeeded));
    accepts(NAME, chain().request(RunRequest::Cancel).not_run("b", Cancelled).ends(RunState::Cancelled));
    refuses(NAME, chain().request(RunRequest::Cancel).ran("b", 12, Succeeded).ends(RunState::Cancelled));
    refuses(NAME, chain().not_run("b", Cancelled).ends(RunState::Cancelled));
    refuses(NAME, chain().start("b", 12).request(RunRequest::Cancel).end(12, Succeeded).ends(RunState::Succeeded));
}

#[test]
fn undos_run_in_reverse_and_finally_runs_last() {
    let failed = || {
        let undone = |needs: Value| step(json!({"needs": needs, "undo": step(json!({}))}));
        let steps = json!({"a": undone(json!([])), "b": undone(json!(["a"])), "c": undone(json!(["b"]))});
        let case = Case::new(json!({"steps": steps, "finally": {"last": step(json!({}))}}));
        case.ran("a", 11, Succeeded).ran("b", 12, Succeeded).ran("c", 13, Failed)
    };
    let then = |names: &[&str]| {
        names.iter().zip(14..).fold(failed(), |case, (name, id)| case.ran(name, id, Succeeded)).ends(RunState::Failed)
    };
    accepts(NAME, then(&["b#undo", "a#undo", "last"]));
    refuses(NAME, then(&["a#undo", "b#undo", "last"]));
    refuses(NAME, then(&["b#undo", "last", "a#undo"]));
    refuses(NAME, then(&["b#undo", "last"]));
    refuses(NAME, then(&["c#undo", "b#undo", "a#undo", "last"]));
}

#[test]
fn a_retry_sends_only_work_in_doubt_twice() {
    let twice = |was_in_doubt| {
        let mut failed = Case::new(json!({"steps": {"a": step(json!({}))}})).ran("a", 11, Failed);
        failed.steps[0].outcome_unknown = was_in_doubt;
        let retry = failed.read(RunState::Failed).begin(20).request(RunRequest::Retry { from: vec!["a".into()] });
        let mut retry = retry.ran("a", 21, Succeeded);
        retry.steps.clear();
        retry.ran("a", 22, Succeeded).ends(RunState::Succeeded)
    };
    accepts(NAME, twice(true));
    refuses(NAME, twice(false));
}

#[test]
fn a_retry_keeps_exactly_the_results_before_its_steps() {
    let retry = |from: &[&str]| {
        let from = from.iter().map(|name| (*name).to_owned()).collect();
        chain().ran("b", 12, Failed).read(RunState::Failed).begin(20).request(RunRequest::Retry { from })
    };
    let keep = |case: Case, name| case.listed(name, Succeeded, |view| view.kept = true);
    accepts(NAME, keep(retry(&[]), "a").ran("b", 21, Succeeded).ends(RunState::Succeeded));
    refuses(NAME, keep(retry(&["a"]), "a").ran("b", 21, Succeeded).ends(RunState::Succeeded));
    refuses(NAME, keep(keep(retry(&[]), "a"), "b").ends(RunState::Succeeded));
    refuses(NAME, retry(&[]).ran("a", 21, Succeeded).ran("b", 22, Succeeded).ends(RunState::Succeeded));
}
