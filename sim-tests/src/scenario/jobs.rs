//! The jobs that a scenario submits to its definitions, and the sample data that they and the stand-ins use.

use std::collections::BTreeMap;

use campanile_definitions::documents::{self, to_yaml};
use campanile_model::{Json, Millis, Step, TaskSpec};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use super::definitions::{Definitions, is_for_own_events};
use super::validation::unknown_name;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Job {
    pub task: String,
    /// The offset from the start of the workload.
    pub at: Millis,
    /// Sends an event for the task's trigger with this index, instead of triggering the task by hand.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trigger: Option<usize>,
    /// The task, or the step as `WORKFLOW/STEP`, that fails until the job's run has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fail: Option<String>,
    /// The job's run is cancelled when this task or step has begun.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cancel: Option<String>,
    /// The task or step whose first attempt does its work and reports no result. With `fail` or `cancel`, its undo's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lose: Option<String>,
    /// These steps get no signal or event, or else fail. Unlike `fail`, this does not excuse a failure of the run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withhold: Vec<String>,
    /// Retries the run if it does not succeed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retry: bool,
}

/// Returns the name of a step in jobs and reports.
pub fn step_label(workflow: &str, step: &str) -> String {
    format!("{workflow}/{step}")
}

/// Returns a task's steps and `finally` steps, if it is a workflow.
pub fn steps_of(spec: &TaskSpec) -> impl Iterator<Item = &(String, Step)> {
    spec.target.workflow().into_iter().flat_map(|workflow| workflow.steps.iter().chain(workflow.finally.iter()))
}

impl Job {
    /// Returns the task or step at which the job's run is made to fail, or is cancelled.
    pub fn stops_at(&self) -> Option<&String> {
        self.fail.as_ref().or(self.cancel.as_ref())
    }

    /// Returns whether the job does more than start a run.
    pub fn steers_its_run(&self) -> bool {
        self.stops_at().is_some() || self.lose.is_some() || !self.withhold.is_empty() || self.retry
    }

    /// Checks that the job names what exists. An error has its field.
    pub(super) fn check(&self, definitions: &Definitions, span: Millis) -> Result<(), (&'static str, String)> {
        let Some(spec) = definitions.tasks.get(&self.task) else {
            return Err(("task", unknown_name("task", &self.task, definitions.tasks.keys().map(String::as_str))));
        };
        if self.at >= span {
            return Err(("at", format!("the job is at {}, and the span ends at {span}", self.at)));
        }
        if let Some(index) = self.trigger {
            if index >= spec.triggers.len() {
                return Err(("trigger", format!("the task has {} triggers, counted from 0", spec.triggers.len())));
            }
            if is_for_own_events(&spec.triggers[index]) {
                return Err(("trigger", "only the cluster can send the events of this trigger".into()));
            }
            if self.steers_its_run() {
                return Err((
                    "trigger",
                    "cannot be combined with `fail`, `cancel`, `lose`, `withhold` or `retry`".into(),
                ));
            }
        }
        let mut labels = Vec::new();
        for task in definitions.with_triggered([self.task.as_str()]) {
            let spec = &definitions.tasks[task];
            labels.extend(spec.target.workflow().is_none().then(|| task.to_owned()));
            labels.extend(steps_of(spec).map(|(step, _)| step_label(task, step)));
        }
        let single = [("fail", &self.fail), ("cancel", &self.cancel), ("lose", &self.lose)];
        let single = single.map(|(field, label)| (field, label.as_slice()));
        for (field, named) in single.into_iter().chain([("withhold", self.withhold.as_slice())]) {
            if let Some(label) = named.iter().find(|label| !labels.contains(label)) {
                return Err((field, unknown_name("task or step", label, labels.iter().map(String::as_str))));
            }
        }
        Ok(())
    }
}

/// Sample data by task. In a scenario file, this is YAML or JSON text.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Samples(pub BTreeMap<String, Sample>);

/// What is absent is guessed from the expressions that read it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Sample {
    /// The payload of a job.
    pub payload: Option<Json>,
    /// The output of a task that is no workflow.
    pub output: Option<Json>,
    /// The outputs of a workflow's steps. With `for_each`, that of each item.
    pub steps: BTreeMap<String, Json>,
    /// The data of the events that trigger the task.
    pub event: Option<Json>,
    /// The steps that need no undo.
    pub no_undo: Vec<String>,
    /// The steps whose `if`, list, timeout or race is not to be tried another way.
    pub one_path: Vec<String>,
}

impl Samples {
    /// Parses a file in the format that its name implies.
    pub fn parse(name: &str, text: String) -> Result<Self, String> {
        let (documents, errors) = documents::parse_all(name, text, documents::Content::Any);
        if let Some(error) = errors.first() {
            return Err(error.summary());
        }
        let mut all = BTreeMap::new();
        for document in documents {
            let tasks = document.json().fields().ok_or_else(|| format!("{name}: expected samples by task name"))?;
            for (task, sample) in tasks {
                let describe = |error: serde_json::Error| {
                    let position = document.part(sample).position("");
                    format!("{position}: task {task:?}: {}", campanile_server::humanize(&error.to_string()))
                };
                let sample = sample.read().map_err(describe)?;
                all.insert(task, sample);
            }
        }
        Ok(Self(all))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks that every task and step exists.
    pub fn check(&self, definitions: &Definitions) -> Result<(), String> {
        for (task, sample) in &self.0 {
            let unknown = || unknown_name("task", task, definitions.tasks.keys().map(String::as_str));
            let spec = definitions.tasks.get(task).ok_or_else(unknown)?;
            if sample.event.is_some() && spec.triggers.is_empty() {
                return Err(format!("task {task:?} has no `triggers`, so it takes no `event`"));
            }
            if sample.output.is_some() && spec.target.workflow().is_some() {
                return Err(format!("task {task:?} is a workflow, so its outputs go under `steps`"));
            }
            let steps = steps_of(spec);
            let steps: Vec<&str> = steps.map(|(name, _)| name.as_str()).collect();
            if let Some(step) = sample
                .steps
                .keys()
                .chain(&sample.no_undo)
                .chain(&sample.one_path)
                .find(|step| !steps.contains(&step.as_str()))
            {
                return Err(format!("task {task:?}: {}", unknown_name("step", step, steps)));
            }
        }
        Ok(())
    }
}

impl Serialize for Samples {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let text = serde_json::to_string(&self.0).map_err(ser::Error::custom)?;
        serializer.serialize_str(&to_yaml(&text.parse().map_err(ser::Error::custom)?))
    }
}

impl<'de> Deserialize<'de> for Samples {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse("samples", String::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}
