//! The durable function, which does the operations of a script.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use campanile::client::Job;
use campanile::{JobError, Step, StepFailed, Wait};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{POLL_INTERVAL, PrintOnDrop, print_event, report_progress};

pub const CHANGED: &[&str] = &["changed", "changed-wait", "llm-*.ask"];
const HOUR: Duration = Duration::from_secs(3600);

#[derive(Deserialize)]
struct Payload {
    script: PathBuf,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Operation {
    op: String,
    name: String,
    input: Value,
    ms: Option<u64>,
    prompt: Option<String>,
    signal: Option<String>,
    task: String,
    steps: Vec<Operation>,
    catch: Vec<Operation>,
    rethrow: bool,
    file: Option<PathBuf>,
    r#do: String,
    attempt: Option<u32>,
    bytes: usize,
    fraction: f64,
    data: Option<Value>,
    text: String,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Data {
    Json(Value),
    /// JSON has no such keys.
    NotJson(BTreeMap<(u8, u8), u8>),
}

fn not_json() -> Data {
    Data::NotJson(BTreeMap::from([((0, 0), 0)]))
}

enum Failure {
    Step(StepFailed),
    Thrown,
}

impl From<StepFailed> for Failure {
    fn from(failure: StepFailed) -> Self {
        Self::Step(failure)
    }
}

impl From<Failure> for JobError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Step(failure) => failure.into(),
            Failure::Thrown => Self::new("asked to stop").never(),
        }
    }
}

pub async fn handle(job: Job) -> Result<Vec<Value>, JobError> {
    let script: Vec<Operation> = serde_json::from_slice(&std::fs::read(job.payload::<Payload>()?.script)?)?;
    print_event("start", &job);
    let _end = PrintOnDrop { event: Some("end"), job: &job };
    let mut results = Vec::new();
    block(&job, &script, &mut results).await?;
    Ok(results)
}

type Block<'a> = std::pin::Pin<Box<dyn Future<Output = Result<(), Failure>> + Send + 'a>>;

fn block<'a>(job: &'a Job, operations: &'a [Operation], results: &'a mut Vec<Value>) -> Block<'a> {
    Box::pin(async move {
        for operation in operations {
            operate(job, operation, results).await?;
        }
        Ok(())
    })
}

async fn operate(job: &Job, op: &Operation, results: &mut Vec<Value>) -> Result<(), Failure> {
    let steps = job.steps();
    let length = op.ms.map(Duration::from_millis);
    match op.op.as_str() {
        "run" => results.push(run(job, op, &op.name).await?),
        "sleep" => {
            steps.sleep(&op.name, length.unwrap_or_default()).await;
            results.push(Value::Null);
        }
        "wait" => {
            let wait = length.into_iter().fold(Wait::new().data(&op.input), Wait::timeout);
            let wait = op.prompt.iter().fold(wait, Wait::prompt);
            let wait = op.signal.iter().fold(wait, Wait::signal);
            results.push(steps.wait(&op.name, wait).await?);
        }
        "first_run" => results.push(json!(steps.first_run())),
        "call" => results.push(steps.call(&op.name, &op.task, &op.input).await?),
        "all" => results.push(json!(steps.all(op.steps.iter().map(|op| member(job, op))).await?)),
        "loop" => {
            for number in 0..u32::MAX {
                results.push(run(job, op, &format!("{}-{number}", op.name)).await?);
            }
        }
        "try" => match block(job, &op.steps, results).await {
            Err(Failure::Step(failure)) => {
                let mut result = json!({"failed": failure.step, "why": failure.why});
                if failure.timed_out {
                    result["timed_out"] = json!(true);
                }
                results.push(result);
                block(job, &op.catch, results).await?;
                if op.rethrow {
                    return Err(failure.into());
                }
            }
            other => other?,
        },
        "progress" => report_progress(job, op.fraction, op.data.as_ref()),
        "log" => job.log(&op.text),
        "ignore" => drop(block(job, &op.steps, results).await),
        _ => return Err(Failure::Thrown),
    }
    Ok(())
}

fn input(op: &Operation) -> Data {
    if op.r#do == "bad_input" { not_json() } else { Data::Json(op.input.clone()) }
}

async fn run(job: &Job, op: &Operation, name: &str) -> Result<Value, StepFailed> {
    Ok(json!(job.steps().run(name, input(op), |input, key| body(job, op, name, input, key)).await?))
}

fn member<'a>(job: &'a Job, op: &'a Operation) -> Step<'a, Data> {
    match op.op.as_str() {
        "call" => Step::call(&op.name, &op.task, &op.input),
        _ => Step::run(&op.name, input(op), move |input, key| body(job, op, &op.name, input, key)),
    }
}

async fn body(job: &Job, op: &Operation, name: &str, input: Data, key: String) -> Result<Data, JobError> {
    let attempt = job.attempt();
    let last = job.is_last_attempt();
    let event = json!({"event": "body", "run": job.run(), "attempt": attempt, "step": name, "key": key, "last": last});
    println!("{event}");
    while op.file.as_ref().is_some_and(|file| !file.exists()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    match op.r#do.as_str() {
        _ if op.attempt.is_some_and(|only| only != attempt) => Ok(input),
        "fail" => Err(JobError::new("asked to fail")),
        "fatal" => Err(Failure::Thrown.into()),
        "later" => Err(JobError::new("asked to wait").after(HOUR)),
        "release" => Err(JobError::release(HOUR)),
        "throttle" => Err(JobError::throttled(HOUR)),
        "text" => Ok(Data::Json("x".repeat(op.bytes).into())),
        "not_json" => Ok(not_json()),
        "nest" => block(job, &op.steps, &mut Vec::new()).await.map(|()| input).map_err(JobError::from),
        _ => Ok(input),
    }
}
