//! Describes and checks a step before anything is done for it. A key must be the same in every version of every SDK.

use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use campanile_model::api::{SignalWait, StepReport};
use campanile_model::{Json, json, limits};
use futures::future::BoxFuture;
use serde::Serialize;
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::worker::job_error::JobError;

/// The JSON nesting levels around a value in a request: the body, its runs, a run, its steps and a step.
const ENVELOPE_LEVELS: usize = 5;

/// A value as JSON, or what is wrong with it.
type Encoded = Result<Json, String>;
/// Takes the step's key.
pub(super) type Body<'a> = Box<dyn FnOnce(String) -> BoxFuture<'a, Result<Encoded, JobError>> + Send + 'a>;

/// A step has failed for good. If the function goes on to another step or succeeds, the failure is final.
///
/// A handler's error that has this one's text, as after `?`, fails the run without a further attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StepFailed {
    pub step: String,
    pub why: String,
    /// It is a wait, and no signal has come in time. Any other failure of a wait is a rejection.
    pub timed_out: bool,
}

impl fmt::Display for StepFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "step {:?} failed: {}", self.step, self.why)
    }
}

impl std::error::Error for StepFailed {}

/// The options of [`Steps::wait`](crate::Steps::wait).
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Wait {
    timeout: Option<Duration>,
    prompt: Option<String>,
    data: Option<Encoded>,
    signal: Option<String>,
}

impl Wait {
    pub fn new() -> Self {
        Self::default()
    }

    /// Fails the step if no signal has come after this long.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Sets the question for the approver.
    pub fn prompt(self, prompt: impl Into<String>) -> Self {
        Self { prompt: Some(prompt.into()), ..self }
    }

    /// Sets what the approver sees. Default: the run's payload.
    pub fn data(self, data: &impl Serialize) -> Self {
        Self { data: Some(encode(data, limits::SIGNAL_BYTES)), ..self }
    }

    /// Takes the next signal of this name, instead of the step's own. Those queue, so that the waits of a loop can listen
    /// for one name.
    pub fn signal(self, name: impl Into<String>) -> Self {
        Self { signal: Some(name.into()), ..self }
    }
}

/// A member of [`Steps::all`](crate::Steps::all), whose result is a `T`.
#[must_use = "nothing is done until this is passed to `Steps::all`"]
pub struct Step<'a, T> {
    pub(super) asked: AskedStep<'a>,
    result: PhantomData<fn() -> T>,
}

/// A step without the type of its result.
pub(super) struct AskedStep<'a> {
    /// Has the name, and the fields that open a sleep, a wait or a call.
    pub report: StepReport,
    pub kind: &'static str,
    pub body: Option<Body<'a>>,
    input: Encoded,
}

impl<'a, T> Step<'a, T> {
    fn new(name: String, kind: &'static str, input: Encoded) -> Self {
        Self { asked: AskedStep { report: StepReport::new(name, ""), kind, body: None, input }, result: PhantomData }
    }

    /// See [`Steps::run`](crate::Steps::run).
    pub fn run<I, E, F>(name: impl Into<String>, input: I, body: impl FnOnce(I, String) -> F + Send + 'a) -> Self
    where
        I: Serialize + Send + 'a,
        T: Serialize,
        E: Into<JobError>,
        F: Future<Output = Result<T, E>> + Send + 'a,
    {
        let mut step = Self::new(name.into(), "run", encode(&[&input], usize::MAX));
        step.asked.body = Some(Box::new(move |key| {
            Box::pin(async move {
                body(input, key).await.map(|output| encode(&output, limits::OUTPUT_BYTES)).map_err(Into::into)
            })
        }));
        step
    }

    /// See [`Steps::call`](crate::Steps::call).
    pub fn call(name: impl Into<String>, task: &str, payload: impl Serialize) -> Self {
        Self::checked_call(name.into(), task, Ok(payload))
    }

    /// Like [`Self::call`], for a payload that may have been refused.
    pub(crate) fn checked_call(name: String, task: &str, payload: Result<impl Serialize, String>) -> Self {
        let payload = payload.and_then(|payload| encode(&payload, limits::PAYLOAD_BYTES));
        let mut step = Self::new(name, "call", pair(task.into(), payload.clone()));
        step.asked.report.task = Some(task.to_owned());
        step.asked.report.payload = payload.ok();
        step
    }

    pub(super) fn sleep(name: String, length: Duration) -> Self {
        let mut step = Self::new(name, "sleep", Ok(Json::null()));
        step.asked.report.sleep = Some(length.into());
        step
    }

    pub(super) fn wait(name: String, Wait { timeout, prompt, data, signal }: Wait) -> Self {
        let input = data.clone().unwrap_or_else(|| Ok(Json::null())).map(|data| {
            let mut members = vec![Json::from_value(&prompt.clone().into()), data];
            members.extend(signal.as_deref().map(|signal| Json::from_value(&signal.into())));
            Json::list(members.iter().map(Some))
        });
        let mut step = Self::new(name, "wait", input);
        let wait = step.asked.report.signal.insert(SignalWait::default());
        wait.prompt = prompt;
        wait.name = signal;
        step.asked.report.timeout = timeout.map(Into::into);
        step.asked.report.payload = data.and_then(Result::ok);
        step
    }
}

impl AskedStep<'_> {
    /// Returns the step's key, or what is wrong with its name or its input.
    pub fn key(&self, seed: &str) -> Result<String, String> {
        let name = &self.report.step;
        let max = limits::STEP_NAME_BYTES;
        if name.trim_matches('.').is_empty() || name.len() > max || name.contains(char::is_control) {
            return Err(format!("a name must be 1 to {max} bytes of text, without control characters or only dots"));
        }
        let input = self.input.as_ref().map_err(|problem| format!("its input {problem}"))?;
        let mut input: Value =
            serde_json::from_str(input.as_str()).map_err(|error| format!("its input is not JSON: {error}"))?;
        input.sort_all_objects();
        make_whole(&mut input);
        let text = Value::Array(vec![seed.into(), name.as_str().into(), self.kind.into(), input]).to_string();
        Ok(hex::encode(Sha256::digest(text)))
    }
}

fn pair(first: Value, second: Encoded) -> Encoded {
    Ok(Json::list([Some(&Json::from_value(&first)), Some(&second?)]))
}

/// Other languages write 1.0 as 1.
fn make_whole(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(make_whole),
        Value::Object(fields) => fields.values_mut().for_each(make_whole),
        Value::Number(number) if number.is_f64() => {
            if let Some(whole) = number.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < i64::MAX as f64) {
                *number = (whole as i64).into();
            }
        }
        _ => {}
    }
}

fn encode(value: &impl Serialize, max_bytes: usize) -> Encoded {
    let json = Json::of(value).map_err(|error| format!("is not JSON: {error}"))?;
    if json.len() > max_bytes {
        return Err(format!("is too large: {} bytes as JSON, the limit is {max_bytes}", json.len()));
    }
    json::check(json.as_str().as_bytes(), json::MAX_DEPTH - ENVELOPE_LEVELS).map_err(|error| format!("is {error}"))?;
    Ok(json)
}
