//! Runs the scripts in `recovery/`, each of which shows one rule. `UPDATE_GOLDEN=1` records their results again.
//!
//! Empty lines separate the blocks of a script. A block is a comment, or an action with its body, the line `----`, and
//! what was recorded. Values and bodies are YAML.
//!
//! | Action | Body |
//! |---|---|
//! | `workflow NAME [SETTINGS]` | The steps, and `finally`. A step or an undo that names no kind calls the receiver. |
//! | `task NAME [SPEC]`, `delete NAME` | |
//! | `start NAME [PAYLOAD]` | The [faults](Fault) of calls, such as `undo charge: lost`. They end with the action. |
//! | `retry`, `plan` or `settle`, then `[RUN] [REQUEST]` | Faults |
//! | `signal` or `reject`, then `[RUN] STEP` | Faults |
//! | `cancel [RUN] [force]`, `payment NUMBER`, `show [RUN]` | Faults |
//!
//! The runs that a script starts or cancels are `run1`, `run2` and so on, and the last is the default. `run1/pay` is
//! the run of a step. After each action, calls are answered one by one until nothing happens any more.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;

use campanile_model::api::{FailureKind, RetryPlan, RetryRequest, StepView};
use campanile_model::{
    AttemptAction, AttemptItem, Code, Command, DEFAULT_NAMESPACE, DeleteTask, Json, Level, OccurrenceId, Outcome,
    OutcomeItem, Reply, Run, RunId, RunSource, RunState, StepKey, TaskName, WorkflowAction,
};
use regex::{Captures, Regex};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::cluster::Cluster;
use crate::expression::Engine;
use crate::service::retries::{check_request, needs_plan, plan_of, preview, retry_command};
use crate::service::steps::StepReader;
use crate::service::{ServiceError, ServiceResult, StepQuery, run_view};

const DIRECTORY: &str = "src/leader/workflows/tests/recovery";

/// What goes wrong with a call. A fault's key is the call's name, with or without its item, or its name and its input.
#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Fault {
    /// Status 400, without an effect.
    Refused,
    /// Status 500, without an effect.
    Error,
    /// Status 500, after the effect.
    ErrorAfterEffect,
    /// The effect is made, and its answer is lost.
    Lost,
    /// The call reaches the receiver only in a later action.
    Held,
}

type Faults = BTreeMap<String, Fault>;
type Checked<T> = Result<T, Box<dyn Error>>;

fn yaml(text: &str) -> Checked<Value> {
    Ok(serde_saphyr::from_str::<Value>(if text.is_empty() { "{}" } else { text })?)
}

fn parse<T: DeserializeOwned>(text: &str) -> Checked<T> {
    Ok(serde_json::from_str(&yaml(text)?.to_string())?)
}

fn first_word(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, ""))
}

/// Sends a task, a step or an undo to the receiver unless it has a kind, and likewise those within it.
fn add_targets(action: &mut Value) {
    if ["target", "task", "sleep", "signal", "event"].iter().all(|kind| action.get(*kind).is_none()) {
        action["target"] = json!({"http": {"url": "http://shop/", "capture": true}});
    }
    for pointer in ["/target/workflow/steps", "/target/workflow/finally"] {
        if let Some(steps) = action.pointer_mut(pointer).and_then(Value::as_object_mut) {
            steps.values_mut().for_each(add_targets);
        }
    }
    if let Some(undo) = action.get_mut("undo") {
        add_targets(undo);
    }
}

/// Appends the notes that apply, in parentheses.
fn with_notes(text: String, notes: &[(bool, &str)]) -> String {
    let notes: Vec<&str> = notes.iter().filter(|note| note.0).map(|note| note.1).collect();
    if notes.is_empty() { text } else { format!("{text} ({})", notes.join(", ")) }
}

fn piece_name(step: &str, item: Option<u32>, is_undo: bool) -> String {
    let undo = if is_undo { "undo " } else { "" };
    let item = item.map(|item| format!("[{item}]")).unwrap_or_default();
    format!("{undo}{step}{item}")
}

fn describe_step(step: &StepView) -> String {
    let undo = format!("undo {}", step.undo.as_ref().map_or("", |undo| undo.state.as_str()));
    let notes = [
        (step.kept, "kept"),
        (step.stale, "stale"),
        (step.outcome_unknown, "in doubt"),
        (step.awaits_signal, "awaits a signal"),
        (step.undo.is_some(), undo.as_str()),
    ];
    with_notes(format!("{} {}", step.step, step.state.as_str()), &notes)
}

/// A cluster, and a receiver that makes one effect for each id. It answers with the effect's name, such as `charge#2`.
struct Session {
    cluster: Cluster,
    /// The runs that the script has started, each with its last recorded description.
    runs: Vec<(RunId, Vec<String>)>,
    /// The effect of each id that the receiver has seen, if it has one.
    ids: BTreeMap<OccurrenceId, Option<String>>,
    effects: Vec<String>,
    /// What the current action has recorded.
    lines: Vec<String>,
}

impl Session {
    fn perform(&mut self, action: &str, body: &str) -> Checked<()> {
        let (verb, rest) = first_word(action);
        let (name, value) = first_word(rest);
        match verb {
            "task" => self.put(name, yaml(value)?),
            "workflow" => {
                let mut steps = yaml(body)?;
                let mut workflow = yaml(value)?;
                if let Some(last) = steps.as_object_mut().and_then(|steps| steps.shift_remove("finally")) {
                    workflow["finally"] = last;
                }
                workflow["steps"] = steps;
                self.put(name, json!({"target": {"workflow": workflow}}))
            }
            "delete" => {
                let task = TaskName { namespace: DEFAULT_NAMESPACE.into(), name: name.into() };
                let delete = DeleteTask { task, if_version: None, cancel_runs: true, only_closes: false };
                self.send(Command::DeleteTask(delete));
                Ok(())
            }
            "start" => {
                let payload = if value.is_empty() { None } else { Some(yaml(value)?) };
                let reply = self.cluster.start(RunSource::Task(name.into()), payload.as_ref());
                self.note(reply);
                self.work(&parse(body)?)
            }
            _ => {
                let (run, rest) = if name.starts_with("run") {
                    (self.find(name).ok_or("there is no such run")?, value)
                } else {
                    (self.runs.last().ok_or("no run has started")?.0, rest)
                };
                self.act(verb, run, rest)?;
                self.work(&parse(body)?)
            }
        }
    }

    fn put(&mut self, name: &str, mut spec: Value) -> Checked<()> {
        add_targets(&mut spec);
        let reply = self.cluster.put(name, serde_json::from_str(&spec.to_string())?);
        self.note(reply);
        Ok(())
    }

    fn act(&mut self, verb: &str, run: RunId, rest: &str) -> Checked<()> {
        match verb {
            "plan" | "retry" => {
                if let Err(error) = self.retry(run, &parse(rest)?, verb == "plan") {
                    self.note(Reply::Rejected(error.0));
                }
            }
            "settle" => self.send_to(run, WorkflowAction::Settle(parse(rest)?)),
            "signal" => self.send_to(run, WorkflowAction::Signal { step: rest.into(), output: None }),
            "reject" => self.send_to(run, WorkflowAction::Reject { step: rest.into(), reason: String::new() }),
            "cancel" if rest == "force" => self.send_to(run, WorkflowAction::ForceCancel),
            "cancel" => self.send(Command::CancelRun { namespace: DEFAULT_NAMESPACE.into(), run }),
            "payment" => self.cluster.send_payment(rest.parse()?),
            "show" => {
                let description = self.describe(run).map_err(ServiceError::detail)?;
                self.lines.extend(description);
            }
            _ => return Err("there is no such action".into()),
        }
        Ok(())
    }

    fn send(&mut self, command: Command) {
        let reply = self.cluster.run(command);
        self.note(reply);
    }

    fn send_to(&mut self, run: RunId, action: WorkflowAction) {
        let reply = self.cluster.act(run, action);
        self.note(reply);
    }

    fn note(&mut self, reply: Reply) {
        match reply {
            Reply::Run(started) if self.runs.iter().all(|known| known.0 != started.run) => {
                self.runs.push((started.run, Vec::new()));
            }
            Reply::Deduplicated(holder) => self.lines.push(format!("a duplicate of {}", holder.run)),
            Reply::Rejected(rejection) => {
                self.lines.push(format!("{}: {}", rejection.code.as_str(), rejection.message))
            }
            _ => {}
        }
    }

    /// Records the plan of a retry, and then takes the same steps as `Service::retry`.
    fn retry(&mut self, id: RunId, request: &RetryRequest, only_plans: bool) -> ServiceResult<()> {
        let view = self.cluster.view();
        check_request(request, view.level())?;
        let plan = preview(&view, DEFAULT_NAMESPACE, id, request);
        if let Ok(plan) = &plan {
            self.note_plan(plan);
        }
        let refusal = if only_plans {
            plan?.refusal
        } else {
            let run = view.run(id)?.unwrap();
            let refusal = if needs_plan(&view, &run, request)? { plan_of(&view, &run, request)?.refusal } else { None };
            if refusal.is_none() {
                let reply = self.cluster.run(retry_command(DEFAULT_NAMESPACE, id, Some(&run), request, None));
                let is_accepted = plan.is_ok_and(|plan| plan.refusal.is_none());
                assert_eq!(is_accepted, matches!(reply, Reply::Run(_)), "the plan did not foresee {reply:?}");
                self.note(reply);
            }
            refusal
        };
        refusal.map_or(Ok(()), |why| Err(ServiceError::new(Code::RetryRefused, why)))
    }

    fn note_plan(&mut self, plan: &RetryPlan) {
        for step in &plan.steps {
            let items = step.items.map(|count| format!(" {count} of its items")).unwrap_or_default();
            let line = format!("plan {}: {}{items}", step.step, step.action);
            self.lines.push(with_notes(line, &[(!step.why.is_empty(), step.why.as_str())]));
        }
        self.lines.extend(plan.warnings.iter().map(|warning| format!("warning {}: {}", warning.code, warning.message)));
    }

    /// Answers calls and fires timers until nothing happens. Then records the runs that have changed, and the effects.
    fn work(&mut self, faults: &Faults) -> Checked<()> {
        let effects_before = self.effects.len();
        let mut idle_rounds = 0;
        while idle_rounds < 4 {
            assert!(self.lines.len() < 200, "the calls do not end: {:#?}", self.lines);
            let mut live = self.cluster.view().live_runs(None, 100).unwrap();
            live.retain(|run| run.state != RunState::Pending);
            if live.iter().any(|run| !run.is_workflow() && self.answer(run, faults)) {
                idle_rounds = 0;
                continue;
            }
            idle_rounds += 1;
            for run in live.iter().filter(|run| run.is_workflow()) {
                let item = AttemptItem { run: run.id, expected: run.token, action: AttemptAction::Steps };
                self.cluster.run(Command::Attempts { lines: vec![item] });
            }
        }
        for (position, (id, before)) in self.runs.clone().into_iter().enumerate() {
            let is_retried = self.cluster.view().run(id).unwrap().is_none_or(|run| run.details.retried_as.is_some());
            if is_retried {
                continue;
            }
            let description = self.describe(id).map_err(ServiceError::detail)?;
            if description != before {
                self.lines.extend_from_slice(&description);
                self.runs[position].1 = description;
            }
        }
        if self.effects.len() > effects_before {
            self.lines.push(format!("effects: {}", self.effects.join(", ")));
        }
        Ok(())
    }

    /// Answers a call. Returns false if it is held.
    fn answer(&mut self, run: &Run, faults: &Faults) -> bool {
        let view = self.cluster.view();
        let (whole, name) = match run.step() {
            Some(link) => {
                let owner = view.workflow_run(link.run).unwrap().unwrap();
                let path = view.chains().path(&owner, link.step.clone()).unwrap();
                let is_undo = link.key.is_undo();
                (piece_name(&path, None, is_undo), piece_name(&path, link.key.item_index(), is_undo))
            }
            None => {
                let task = view.task(run.task).unwrap().unwrap().display_name();
                (task.clone(), task)
            }
        };
        let input = view.own_payload(run).unwrap().map(|input| format!(" {}", input.as_str())).unwrap_or_default();
        let call = format!("{name}{input}");
        let fault = [&call, &name, &whole].into_iter().find_map(|key| faults.get(key)).copied();
        let (status, error) = match fault {
            Some(Fault::Held) => return false,
            Some(Fault::Refused) => (Some(400), "refused"),
            Some(Fault::Error | Fault::ErrorAfterEffect) => (Some(500), "error"),
            Some(Fault::Lost) => (None, "answer lost"),
            None => (Some(200), ""),
        };

        let is_known = self.ids.contains_key(&run.work_id());
        let effect = self.ids.entry(run.work_id()).or_default();
        let mut results = Vec::new();
        if !matches!(fault, Some(Fault::Refused | Fault::Error)) {
            let verb = if effect.is_some() { "already made" } else { "made" };
            let made = effect.get_or_insert_with(|| {
                let prefix = format!("{name}#");
                let number = 1 + self.effects.iter().filter(|earlier| earlier.starts_with(&prefix)).count();
                self.effects.push(format!("{prefix}{number}"));
                format!("{prefix}{number}")
            });
            results.push(format!("{verb} {made}"));
        }
        results.extend(fault.map(|_| error.to_owned()));
        let output = fault.is_none().then(|| Json::from_value(&json!(effect.clone())));
        let call = with_notes(format!("call {call}"), &[(is_known, "same id")]);
        self.lines.push(format!("{call}: {}", results.join(", ")));

        let item = OutcomeItem {
            run: run.id,
            token: run.token,
            result: if fault.is_none() { Outcome::Succeeded } else { Outcome::Failed },
            status,
            error: error.into(),
            output,
            failure: fault.map(|_| status.map_or(FailureKind::Unknown, FailureKind::of_status)),
            breaker_delay: None,
        };
        self.cluster.run(Command::Outcomes { lines: vec![item] });
        true
    }

    /// Describes a run and its steps as the API shows them.
    fn describe(&self, id: RunId) -> ServiceResult<Vec<String>> {
        let view = self.cluster.view();
        let run = view.run(id)?.unwrap();
        let shown = run_view(&view, DEFAULT_NAMESPACE, id)?;
        let notes = [(run.in_doubt() > 0, "in doubt"), (run.owes_undo(), "owes an undo")];
        let mut lines = vec![with_notes(format!("{id} {}", run.state.as_str()), &notes)];
        let error = shown.error.as_ref().or(run.attempts.last().map(|attempt| &attempt.error));
        lines.extend(error.filter(|error| !error.is_empty()).map(|error| format!("  error: {error}")));
        if run.is_workflow() {
            let (steps, _) = StepReader::new(&view, &run)?.page(&StepQuery { step: None, max: 100, after: None })?;
            lines.push(format!("  steps: {}", Vec::from_iter(steps.iter().map(describe_step)).join(", ")));
            lines.extend(shown.output.as_ref().map(|output| format!("  output: {}", output.as_str())));
        }
        for work in &shown.unsettled {
            let state = if work.in_doubt { "in doubt" } else { "owed" };
            lines.push(format!("  {state}: {}", piece_name(&work.step, work.item, work.undo)));
        }
        Ok(lines)
    }

    /// Finds a run by its name in the script.
    fn find(&self, name: &str) -> Option<RunId> {
        let Some((parent, step)) = name.rsplit_once('/') else {
            let number: usize = name.strip_prefix("run")?.parse().ok()?;
            return self.runs.get(number - 1).map(|known| known.0);
        };
        let view = self.cluster.view();
        let parent = view.workflow_run(self.find(parent)?).unwrap()?;
        let number = view.step_number(&parent, step).unwrap()?;
        view.step_row(parent.id, StepKey::whole(number)).unwrap().run
    }

    fn name_of(&self, id: RunId) -> Option<String> {
        if let Some(position) = self.runs.iter().position(|known| known.0 == id) {
            return Some(format!("run{}", position + 1));
        }
        let run = self.cluster.view().run(id).unwrap()?;
        let link = run.step()?;
        Some(format!("{}/{}", self.name_of(link.run)?, link.step))
    }

    /// Takes what the action has recorded, with names for the ids, which depend on positions in the log.
    fn take_record(&mut self, id_pattern: &Regex) -> String {
        let text = std::mem::take(&mut self.lines).join("\n");
        let name = |found: &Captures<'_>| {
            found[0].parse::<RunId>().ok().and_then(|id| self.name_of(id)).unwrap_or_else(|| "ID".to_owned())
        };
        id_pattern.replace_all(&text, name).into_owned()
    }
}

/// Runs a script, and returns it with the results of this run.
fn record(script: &str, engine: &Engine, id_pattern: &Regex) -> Result<String, String> {
    let cluster = Cluster::new(Level::NEWEST, engine, &[]);
    let mut session =
        Session { cluster, runs: Vec::new(), ids: BTreeMap::new(), effects: Vec::new(), lines: Vec::new() };
    let mut blocks = Vec::new();
    for block in script.trim_end().split("\n\n") {
        let input = block.split_once("\n----").map_or(block, |(input, _)| input);
        if !input.starts_with('#') {
            let (action, body) = input.split_once('\n').unwrap_or((input, ""));
            session.perform(action, body).map_err(|error| format!("{action}: {error}"))?;
        }
        let recorded = session.take_record(id_pattern);
        blocks.push(if recorded.is_empty() { input.to_owned() } else { format!("{input}\n----\n{recorded}") });
    }
    Ok(blocks.join("\n\n") + "\n")
}

#[test]
fn scripts_have_their_recorded_results() {
    let engine = Engine::default();
    let id_pattern = Regex::new(r"\b[rt]\d{5,}(-m?\d+)*\b").unwrap();
    let mut paths: Vec<_> = fs::read_dir(DIRECTORY).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(!paths.is_empty());
    let mut problems = Vec::new();
    for path in paths {
        // The output of a test that panics then names the script.
        println!("{}", path.display());
        let script = fs::read_to_string(&path).unwrap();
        match record(&script, &engine, &id_pattern) {
            Ok(actual) if actual == script => {}
            Ok(actual) if std::env::var_os("UPDATE_GOLDEN").is_some() => fs::write(&path, actual).unwrap(),
            Ok(actual) => {
                let changed = actual.split("\n\n").zip(script.split("\n\n")).find(|(now, before)| now != before);
                let (now, before) = changed.unwrap_or_default();
                problems.push(format!("{} has recorded\n{before}\n\nbut the result is\n{now}", path.display()));
            }
            Err(problem) => problems.push(format!("{}: {problem}", path.display())),
        }
    }
    assert!(problems.is_empty(), "{}\n\nIf a rule has changed, run with UPDATE_GOLDEN=1.", problems.join("\n\n"));
}
