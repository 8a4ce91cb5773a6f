//! Workflows, as users write them: a directed acyclic graph of steps.

use std::fmt;

use bincode::{Decode, Encode};
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::internal::codec::extended_layout;
use crate::{Concurrency, Json, Millis, RateLimit, Retry, Target};

/// A graph of steps. A run of the workflow starts each step when the steps that it needs have ended.
///
/// ```
/// use campanile_model::{QueueTarget, Step, Target, Workflow};
///
/// let queue = |name| Step::target(Target::Queue(QueueTarget::new(name)));
/// let workflow = Workflow::default()
///     .step("extract", queue("extract"))
///     .step("load", queue("load").needs(["extract"]).with(serde_json::json!({"rows": "steps.extract.output"})));
/// assert_eq!(workflow.steps.len(), 2);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Workflow {
    /// The most steps that run at one time. Each running item of a `for_each` counts. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parallel: Option<u32>,
    /// Cancels the running steps as soon as a step fails that is not `optional`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fail_fast: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub defaults: StepDefaults,
    /// The steps by name. Among ready steps of one priority, the first in this order starts first.
    #[cfg_attr(feature = "openapi", schema(value_type = std::collections::BTreeMap<String, Step>))]
    pub steps: Steps,
    /// Steps that run last, however the others ended.
    #[serde(default, skip_serializing_if = "is_default")]
    #[cfg_attr(feature = "openapi", schema(value_type = std::collections::BTreeMap<String, Step>))]
    pub finally: Steps,
    /// The output of a run that succeeds. Every string in it is a CEL expression.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Json>,
    /// The longest time for all undos, and again for all `finally` steps. What has not ended by then fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cleanup_timeout: Option<Millis>,
}

extended_layout! { Workflow, [parallel, fail_fast, defaults, steps, finally, output], [cleanup_timeout] }

impl Workflow {
    /// Adds a step.
    #[must_use]
    pub fn step(mut self, name: impl Into<String>, step: Step) -> Self {
        self.steps.push((name.into(), step));
        self
    }

    /// Adds a step that runs last, however the others ended.
    #[must_use]
    pub fn finally(mut self, name: impl Into<String>, step: Step) -> Self {
        self.finally.push((name.into(), step));
        self
    }

    /// Returns the steps, followed by the `finally` steps.
    pub fn all_steps(&self) -> impl Iterator<Item = &(String, Step)> {
        self.steps.iter().chain(self.finally.iter())
    }

    /// Returns the targets of all steps and undos.
    pub fn targets(&self) -> impl Iterator<Item = &Target> {
        let steps = self.all_steps().map(|(_, step)| step);
        steps.flat_map(|step| step.target.iter().chain(step.undo.iter().flat_map(|undo| &undo.target)))
    }

    /// Returns the targets of all steps and undos, each with the path of its field.
    pub fn targets_mut(&mut self) -> Vec<(String, &mut Target)> {
        let mut found = Vec::new();
        for (is_finally, steps) in [(false, &mut self.steps), (true, &mut self.finally)] {
            for (name, step) in steps.iter_mut() {
                let path = Self::step_path(name, is_finally);
                found.extend(step.target.as_mut().map(|target| (format!("{path}.target"), target)));
                let undo = step.undo.as_mut().and_then(|undo| undo.target.as_mut());
                found.extend(undo.map(|target| (format!("{path}.undo.target"), target)));
            }
        }
        found
    }

    /// Returns the path of a step's field in a task, for error messages.
    pub fn step_path(name: &str, is_finally: bool) -> String {
        let section = if is_finally { "finally" } else { "steps" };
        if name.contains('.') {
            format!("target.workflow.{section}[{name:?}]")
        } else {
            format!("target.workflow.{section}.{name}")
        }
    }
}

/// Named steps, in the order of their definition. In JSON this is an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Steps(Vec<(String, Step)>);

impl std::ops::Deref for Steps {
    type Target = Vec<(String, Step)>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl std::ops::DerefMut for Steps {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl Serialize for Steps {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter().map(|(name, step)| (name, step)))
    }
}

impl<'de> Deserialize<'de> for Steps {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct StepsVisitor;

        impl<'de> Visitor<'de> for StepsVisitor {
            type Value = Steps;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object that has a field for each step")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Steps, A::Error> {
                std::iter::from_fn(|| map.next_entry().transpose()).collect::<Result<_, _>>().map(Steps)
            }
        }

        deserializer.deserialize_map(StepsVisitor)
    }
}

/// The settings of each step or undo that has a `target` and does not set them itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct StepDefaults {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<i8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<Millis>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<Concurrency>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate_limit: Option<RateLimit>,
}

/// One node of a workflow. It has exactly one of `target`, `task`, `sleep`, `sleep_until`, `signal` and `event`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Step {
    /// The steps that this one waits for.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub join: Join,
    /// A CEL expression. The step is skipped if it is false.
    #[serde(rename = "if", skip_serializing_if = "Option::is_none", deserialize_with = "condition")]
    pub condition: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub for_each: Option<ForEach>,
    /// Where the step's run goes. Any target but a workflow.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(no_recursion))]
    pub target: Option<Target>,
    /// The task to trigger, which may be a workflow. The step ends with the task's run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// The step waits this long, and succeeds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sleep: Option<Millis>,
    /// A CEL expression that gives a time. The step waits until then, and succeeds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sleep_until: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signal: Option<Signal>,
    /// The step waits for an event that was accepted since its run began. The event's data is the step's output.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event: Option<crate::EventWait>,
    /// The step's payload. Every string in it is a CEL expression. Default: the workflow's payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub with: Option<Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repeat: Option<Repeat>,
    /// A failure counts as a success, for joins and for the run.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
    /// The step is safe to repeat. A retry runs it again whenever a step before it has, or its input has changed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub repeatable: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo: Option<Box<Undo>>,
    /// Orders ready steps, and the step's run in its queue. Default: the priority of the workflow's task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<i8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
    /// The longest time for one attempt at a `target`, for the run of a `task`, or until a signal or an event arrives.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<Millis>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<Concurrency>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate_limit: Option<RateLimit>,
}

extended_layout! {
    Step,
    [
        needs, join, condition, for_each, target, task, sleep, signal, with, optional, undo, priority, retry, timeout,
        concurrency, rate_limit,
    ],
    [event],
    [sleep_until, repeat],
    [repeatable],
}

impl Step {
    /// Creates a step whose run goes to a target.
    pub fn target(target: Target) -> Self {
        Self { target: Some(target), ..Self::default() }
    }

    /// Creates a step that triggers a task.
    pub fn task(name: impl Into<String>) -> Self {
        Self { task: Some(name.into()), ..Self::default() }
    }

    /// Creates a step that waits for a time.
    pub fn sleep(duration: Millis) -> Self {
        Self { sleep: Some(duration), ..Self::default() }
    }

    /// Creates a step that waits for a signal.
    pub fn signal(signal: Signal) -> Self {
        Self { signal: Some(signal), ..Self::default() }
    }

    /// Creates a step that waits for an event.
    pub fn event(event: crate::EventWait) -> Self {
        Self { event: Some(event), ..Self::default() }
    }

    /// Sets the steps that this one waits for.
    #[must_use]
    pub fn needs(self, needs: impl IntoIterator<Item: Into<String>>) -> Self {
        Self { needs: needs.into_iter().map(Into::into).collect(), ..self }
    }

    /// Sets the step's `if`.
    #[must_use]
    pub fn only_if(self, expression: impl Into<String>) -> Self {
        Self { condition: Some(expression.into()), ..self }
    }

    /// Runs the step once for each item of the list that the expression gives.
    #[must_use]
    pub fn for_each(self, expression: &str, parallel: Option<u32>) -> Self {
        Self {
            for_each: Some(ForEach { items: Json::from_value(&expression.into()), parallel, max_failures: 0 }),
            ..self
        }
    }

    /// Sets the step's payload. Every string in it is an expression.
    #[must_use]
    pub fn with(self, template: serde_json::Value) -> Self {
        Self { with: Some(Json::from_value(&template)), ..self }
    }

    /// Sets the step's undo. Only the `target`, `task`, `with`, `retry` and `timeout` of `undo` are used.
    #[must_use]
    pub fn undo(self, undo: Self) -> Self {
        let Self { target, task, with, retry, timeout, .. } = undo;
        Self { undo: Some(Box::new(Undo { target, task, with, retry, timeout, per_item: false })), ..self }
    }

    /// Returns the step's undo as a step of its own.
    pub fn undo_step(&self) -> Option<Self> {
        let Undo { target, task, with, retry, timeout, .. } = self.undo.as_deref()?.clone();
        Some(Self { target, task, with, retry, timeout, priority: self.priority, ..Self::default() })
    }
}

/// Runs a step once for each item of a list. The step's output is the list of the outputs of those that succeed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ForEach {
    /// A CEL expression that gives a list, or a list in which every string is an expression.
    pub items: Json,
    /// The most items that run at one time. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parallel: Option<u32>,
    /// The step succeeds if at most this many items fail. Default: 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub max_failures: u32,
}

extended_layout! { ForEach, [items, parallel], [max_failures] }

/// Runs a step's `target` again and again, until its output meets a condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Repeat {
    /// A CEL expression, which also sees the round's `output`. The step succeeds when it is true.
    pub until: String,
    /// The pause between the end of a round and the next.
    pub every: Millis,
    /// The step fails after this many rounds.
    pub max: u32,
    /// A CEL expression like `until`. The step fails if it is false for the round that meets `until`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fail_unless: Option<String>,
    /// A webhook's statuses that mean "not yet", such as 404. A round that ends with one is followed by the next.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub while_status: Vec<u16>,
}

extended_layout! { Repeat, [until, every, max, fail_unless], [while_status] }

impl Repeat {
    pub fn new(until: impl Into<String>, every: Millis, max: u32) -> Self {
        Self { until: until.into(), every, max, fail_unless: None, while_status: Vec::new() }
    }
}

/// Waits for `POST …/runs/{id}/steps/{step}/signal`. The signal's `output` becomes the step's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Signal {
    /// The question for the person who approves, as plain text. They see it with the step's payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prompt: Option<String>,
    /// Refuses a signal from the caller that started the run. It has no effect without authentication.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub not_by_starter: bool,
    /// A CEL expression, which also sees the signal's `output`. The step fails if it is false.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "condition")]
    pub fail_unless: Option<String>,
}

extended_layout! { Signal, [not_by_starter, fail_unless], [prompt] }

/// Reverses a step that succeeded, if the run then fails or is cancelled. It has either a `target` or a `task`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Undo {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(no_recursion))]
    pub target: Option<Target>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub with: Option<Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<Millis>,
    /// For a step with `for_each`: runs once for each item that succeeded, instead of once for all of them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub per_item: bool,
}

extended_layout! { Undo, [target, task, with, retry, timeout], [per_item] }

/// The rule that decides when a step starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[non_exhaustive]
pub enum Join {
    /// When all needs have ended: blocked if one did not succeed, skipped if all were skipped, and otherwise run.
    #[default]
    All,
    /// Like `All`, but skipped if any need was skipped.
    Strict,
    /// Runs when all needs have ended, however they ended.
    Always,
    /// Runs when this many needs have succeeded, and does not succeed if that can no longer happen.
    Count(u32),
    /// Runs when one need has succeeded, and stops the others. It fails, and they do not fail the run, if none does.
    First,
}

impl Serialize for Join {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::All => serializer.serialize_str("all"),
            Self::Strict => serializer.serialize_str("strict"),
            Self::Always => serializer.serialize_str("always"),
            Self::First => serializer.serialize_str("first"),
            Self::Count(count) => serializer.serialize_u32(*count),
        }
    }
}

impl<'de> Deserialize<'de> for Join {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = serde_json::Value::deserialize(deserializer)?;
        let join = match value.as_str() {
            Some("all") => Some(Self::All),
            Some("strict") => Some(Self::Strict),
            Some("always") => Some(Self::Always),
            Some("first") => Some(Self::First),
            _ => value.as_u64().and_then(|count| count.try_into().ok()).map(Self::Count),
        };
        join.ok_or_else(|| {
            Error::custom("join must be all, strict, always, first, or the number of needs that must succeed")
        })
    }
}

/// Reads an expression. YAML makes a boolean of an unquoted `true` or `false`, so those are accepted too.
pub(super) fn condition<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    match serde_json::Value::deserialize(deserializer)? {
        serde_json::Value::Null => Ok(None),
        serde_json::Value::String(text) => Ok(Some(text)),
        serde_json::Value::Bool(value) => Ok(Some(value.to_string())),
        _ => Err(Error::custom("expected a CEL expression, such as \"payload.total > 1000\"")),
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
