//! The workflows of a scenario, and their validation. Generated workflows have the same form.

use std::collections::BTreeMap;

use campanile_model::api::{RetryFrom, RetryRequest, RetryVersion};
use campanile_model::{Json, Millis, Step, Target, TaskSpec, Workflow};
use serde::{Deserialize, Serialize};

use super::Scenario;
use super::validation::{ValidationError, check_task, unknown_name};

/// Workflows by task name. Their `task` steps name each other.
pub type Scripts = BTreeMap<String, Script>;

/// A workflow, how its steps behave, and what a client does with its run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Script {
    pub definition: Workflow,
    pub deadline: Option<Millis>,
    /// When the workflow is triggered. Without it, only the steps of other workflows trigger it.
    pub at: Option<Millis>,
    pub payload: Option<Json>,
    /// How long a worker takes for one attempt.
    #[serde(default)]
    pub step_time: Millis,
    /// The steps, items and undos whose attempts all fail in the workflow's first run. See [`label`].
    #[serde(default)]
    pub fail: Vec<String>,
    /// Those whose first attempt fails.
    #[serde(default)]
    pub fail_once: Vec<String>,
    /// The outputs of steps. Any other step returns its payload.
    #[serde(default)]
    pub outputs: BTreeMap<String, Json>,
    #[serde(default)]
    pub actions: Vec<TimedAction>,
    /// Retries the run once it has finished.
    pub retry: Option<RetryRequest>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TimedAction {
    /// The offset from the trigger.
    pub after: Millis,
    pub action: RunAction,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum RunAction {
    Pause,
    Resume,
    Cancel,
    ForceCancel,
    Signal {
        step: String,
        output: Option<Json>,
    },
    /// Rejects a step of the run or, with `workflow`, of the live runs of that child workflow.
    Reject {
        step: String,
        workflow: Option<String>,
    },
    /// Writes a new version of the workflow.
    Update(Box<Workflow>),
}

/// Returns the name of a step, an item or an undo in scripts and reports: `pack`, `pack[2]` or `pack[undo]`.
pub fn label(step: &str, item: Option<u32>, is_undo: bool) -> String {
    match item {
        Some(item) if is_undo => format!("{step}[{item}][undo]"),
        None if is_undo => format!("{step}[undo]"),
        Some(item) => format!("{step}[{item}]"),
        None => step.to_owned(),
    }
}

impl Script {
    /// Returns the task of one version of the workflow.
    pub fn spec(&self, definition: &Workflow) -> TaskSpec {
        let target = Target::Workflow(Box::new(definition.clone()));
        TaskSpec { deadline: self.deadline, ..TaskSpec::plain(Vec::new(), target) }
    }

    /// Returns the workflows and steps that the script signals or rejects. `own` is the name of its own workflow.
    fn answered<'s>(&'s self, own: &'s str) -> impl Iterator<Item = (&'s str, &'s str)> {
        self.actions.iter().filter_map(move |timed| match &timed.action {
            RunAction::Signal { step, .. } => Some((own, step.as_str())),
            RunAction::Reject { step, workflow } => Some((workflow.as_deref().unwrap_or(own), step.as_str())),
            _ => None,
        })
    }

    /// Returns the definition, followed by its updates.
    fn versions(&self) -> impl Iterator<Item = &Workflow> {
        let updates = self.actions.iter().filter_map(|timed| match &timed.action {
            RunAction::Update(definition) => Some(&**definition),
            _ => None,
        });
        std::iter::once(&self.definition).chain(updates)
    }

    fn steps(&self) -> impl Iterator<Item = &(String, Step)> {
        self.versions().flat_map(Workflow::all_steps)
    }

    fn step(&self, name: &str) -> Result<&Step, String> {
        let found = self.steps().find(|(other, _)| other == name).map(|(_, step)| step);
        found.ok_or_else(|| unknown_name("step", name, self.steps().map(|(name, _)| name.as_str()).collect::<Vec<_>>()))
    }

    /// Returns the tasks that steps and undos trigger.
    fn calls(&self) -> impl Iterator<Item = &String> {
        self.steps().flat_map(|(_, step)| step.task.iter().chain(step.undo.iter().flat_map(|undo| &undo.task)))
    }

    /// Checks that a label names something that a worker or a webhook executes.
    fn check_label(&self, label: &str) -> Result<(), String> {
        let (name, part) = label.strip_suffix(']').and_then(|label| label.split_once('[')).unzip();
        let step = self.step(name.unwrap_or(label))?;
        let has_target = match part {
            None => step.target.is_some(),
            Some("undo") => step.undo.as_ref().is_some_and(|undo| undo.target.is_some()),
            Some(item) => item.parse::<u32>().is_ok() && step.for_each.is_some() && step.target.is_some(),
        };
        has_target.then_some(()).ok_or_else(|| format!("{label:?} is not a step, an item or an undo with a `target`"))
    }
}

pub(super) fn check(scenario: &Scenario) -> Result<(), ValidationError> {
    for (name, script) in &scenario.workload.workflows {
        check_script(scenario, name, script).map_err(|(field, message)| {
            ValidationError::new(["workload", "workflows", name, field], format!("workflow {name:?}: {message}"))
        })?;
    }
    Ok(())
}

/// Returns the field and the message of the script's first error.
fn check_script(scenario: &Scenario, name: &str, script: &Script) -> Result<(), (&'static str, String)> {
    let scripts = &scenario.workload.workflows;
    let span = scenario.span;
    let of = |field: &'static str| move |message: String| (field, message);
    for definition in script.versions() {
        check_task(scenario, name, &script.spec(definition)).map_err(of("definition"))?;
    }
    if let Some(task) = script.calls().find(|task| !scripts.contains_key(*task)) {
        return Err(("definition", unknown_name("workflow", task, scripts.keys().map(String::as_str))));
    }
    let is_called = scripts.values().flat_map(Script::calls).any(|task| task == name);
    match script.at {
        Some(at) if at >= span => return Err(("at", format!("it is triggered at {at}, and the span ends at {span}"))),
        Some(_) if is_called => return Err(("at", "a step triggers it, so it cannot also have `at`".into())),
        None if !is_called => return Err(("definition", "nothing triggers it; set `at`".into())),
        None if !script.actions.is_empty() || script.retry.is_some() || script.payload.is_some() => {
            return Err(("definition", "`payload`, `actions` and `retry` need `at`".into()));
        }
        _ => {}
    }
    for (field, labels) in [("fail", &script.fail), ("fail_once", &script.fail_once)] {
        labels.iter().try_for_each(|label| script.check_label(label)).map_err(of(field))?;
    }
    script.outputs.keys().try_for_each(|label| script.check_label(label)).map_err(of("outputs"))?;
    if !script.actions.is_sorted_by_key(|timed| timed.after) {
        return Err(("actions", "the actions must be in the order of `after`".into()));
    }
    for (workflow, step) in script.answered(name) {
        let unknown = || ("actions", unknown_name("workflow", workflow, scripts.keys().map(String::as_str)));
        let script = scripts.get(workflow).ok_or_else(unknown)?;
        if script.step(step).map_err(of("actions"))?.signal.is_none() {
            return Err(("actions", format!("step {step:?} does not wait for a signal")));
        }
    }
    if let Some(RetryRequest { from: Some(RetryFrom::Steps(steps)), version, .. }) = &script.retry {
        let first = Script { definition: script.definition.clone(), ..Script::default() };
        let retried = if *version == Some(RetryVersion::Latest) { script } else { &first };
        steps.iter().try_for_each(|step| retried.step(step).map(drop)).map_err(of("retry"))?;
    }
    // The cluster converges only when every run has ended.
    let answered = scripts.iter().flat_map(|(own, script)| script.answered(own));
    let answered: Vec<_> = answered.filter(|(workflow, _)| *workflow == name).map(|(_, step)| step).collect();
    for (name, step) in script.steps() {
        let is_unsignalled = step.signal.is_some() && !answered.contains(&name.as_str());
        if is_unsignalled && step.timeout.is_none_or(|timeout| timeout >= span) {
            return Err(("definition", format!("step {name:?} needs a signal action, or a timeout below {span}")));
        }
        if let Some(sleep) = step.sleep.filter(|sleep| *sleep >= span) {
            return Err(("definition", format!("step {name:?} sleeps for {sleep}, and the span ends at {span}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::scenario::{self, Scenario};

    fn read(fields: &str) -> Result<Scenario, String> {
        let text = format!("[workload.workflows.w]\ndefinition.steps.pack.target.queue.name = \"q\"\n{fields}");
        scenario::read_str(&text, "s.toml".as_ref()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_script_survives_being_written() {
        let scenario = scenario::read("scenarios/workflow-with-undo.toml".as_ref()).unwrap();
        assert_eq!(scenario::read_str(&scenario.text().unwrap(), "s.toml".as_ref()).unwrap(), scenario);
    }

    #[test]
    fn errors_name_the_mistake() {
        assert!(read("at = \"1s\"\nfail = [\"pack\"]").is_ok());
        assert!(read("").unwrap_err().contains("nothing triggers it"));
        assert!(read("at = \"2m\"").unwrap_err().contains("the span ends at"));
        for (fields, message) in [
            ("fail = [\"pakc\"]", "workflow \"w\": unknown step \"pakc\""),
            ("fail_once = [\"pack[undo]\"]", "is not a step, an item or an undo with a `target`"),
            ("outputs.\"pack[0]\" = 1", "is not a step, an item or an undo with a `target`"),
            ("retry.from = [\"other\"]", "unknown step \"other\""),
            ("actions = [{ after = \"1s\", action.signal.step = \"pack\" }]", "does not wait for a signal"),
            ("actions = [{ after = \"2s\", action = \"pause\" }, { after = \"1s\", action = \"resume\" }]", "order"),
            ("definition.steps.pack.needs = [\"pack\"]", "target.workflow.steps"),
            ("definition.steps.call.task = \"other\"", "unknown workflow \"other\""),
            ("definition.steps.ask.signal = {}", "needs a signal action"),
            ("definition.steps.rest.sleep = \"1h\"", "sleeps for 1h"),
        ] {
            let error = read(&format!("at = \"1s\"\n{fields}")).unwrap_err();
            assert!(error.contains(message), "{fields}: {error}");
        }
    }
}
