//! An app's task, and the jobs that it enqueues. Both have the types of the task's function.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::marker::PhantomData;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use campanile_model::api::{JobLine, JobRequest, RunView, Triggered};
use campanile_model::{ContentKeys, Json, Millis, RunId, RunState, Timestamp, limits};
use campanile_seam::Clock;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};

use super::middleware::{BoxFuture, Middleware, Next};
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::jobs::SubmitOptions;
use crate::worker::{Step, StepFailed, Steps};

/// The most jobs in one request, and the size of their payloads at which it ends.
const CHUNK_JOBS: usize = 1000;
const CHUNK_BYTES: usize = limits::BATCH_BODY_BYTES / 8;

/// The result of an [`EnqueueCall`]: an answer for each job.
pub type Enqueued = Result<Vec<Triggered>>;

/// A call that enqueues, as middleware sees it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct EnqueueCall {
    pub task: String,
    pub jobs: Vec<JobRequest>,
    /// The W3C Trace Context that the jobs pass on.
    pub traceparent: Option<String>,
}

/// What the tasks of an app share.
pub(super) struct Producer {
    pub app: String,
    pub client: Client,
    pub middleware: RwLock<Vec<Middleware<EnqueueCall, Enqueued>>>,
}

pub(super) fn random_id() -> u64 {
    RandomState::new().hash_one(())
}

/// Begins with the time, so that a node need not look for it among older keys.
fn random_key() -> String {
    format!("{:016x}{:016x}", Clock::system().now_us(), random_id())
}

/// A task whose payload is a `P`, and whose result is an `R`. It is cheap to clone.
pub struct Task<P, R = ()> {
    pub(super) producer: Arc<Producer>,
    pub(super) name: Arc<str>,
    /// Whether the definition has a payload.
    has_payload: bool,
    types: PhantomData<fn(P) -> R>,
}

impl<P, R> Clone for Task<P, R> {
    fn clone(&self) -> Self {
        Self { producer: self.producer.clone(), name: self.name.clone(), ..*self }
    }
}

impl<P, R> Task<P, R> {
    pub(super) fn new(producer: Arc<Producer>, name: &str, has_payload: bool) -> Self {
        Self { producer, name: name.into(), has_payload, types: PhantomData }
    }

    /// Returns the job with this id, which another process may have enqueued.
    pub fn run(&self, id: RunId) -> Run<R> {
        Run { client: self.producer.client.clone(), id, is_deduplicated: false, types: PhantomData }
    }
}

impl<P: Serialize + DeserializeOwned + PartialEq, R> Task<P, R> {
    /// Stores a job. Fails if the handler would get another value than this one.
    pub fn enqueue(&self, payload: &P) -> Enqueue<Run<R>> {
        self.prepare([payload], false, |client, jobs| Run::new(client, &jobs[0]))
    }

    /// Stores a job for each payload, in order. After an error, repeat the call with the same key to add the rest.
    pub fn enqueue_many<'p>(&self, payloads: impl IntoIterator<Item = &'p P>) -> Enqueue<Vec<Run<R>>>
    where
        P: 'p,
    {
        self.prepare(payloads, true, |client, jobs| jobs.iter().map(|job| Run::new(client, job)).collect())
    }

    /// Returns a call of this task, for [`Steps::all`].
    pub fn step<'a>(&self, name: impl Into<String>, payload: &P) -> Step<'a, R> {
        Step::checked_call(name.into(), &self.name, self.encode(payload))
    }

    fn prepare<'p, T>(
        &self,
        payloads: impl IntoIterator<Item = &'p P>,
        is_list: bool,
        finish: fn(&Client, &[Triggered]) -> T,
    ) -> Enqueue<T>
    where
        P: 'p,
    {
        let payloads = payloads.into_iter().map(|payload| self.job_payload(payload)).collect();
        let producer = self.producer.clone();
        Enqueue {
            producer,
            task: self.name.to_string(),
            payloads,
            is_list,
            options: JobRequest::default(),
            key_ttl: None,
            finish,
        }
    }

    pub(super) fn job_payload(&self, payload: &P) -> Result<Json> {
        self.encode(payload)
            .map_err(|why| Error::new(ErrorKind::InvalidRequest, format!("the payload for task {:?} {why}", self.name)))
    }

    fn encode(&self, payload: &P) -> std::result::Result<Json, String> {
        let json = Json::of(payload).map_err(|error| format!("is not JSON: {error}"))?;
        let read: P = serde_json::from_str(json.as_str()).map_err(|error| format!("cannot be read back: {error}"))?;
        if read != *payload {
            return Err("is read back as another value; look for an untagged enum, a skipped field or a NaN".into());
        }
        if self.has_payload && json.as_str() == "null" {
            return Err("is null, so the handler would get the payload of the definition".into());
        }
        Ok(json)
    }
}

impl Steps {
    /// Like [`Self::call`], with the types of an app's task.
    pub async fn call_task<P: Serialize + DeserializeOwned + PartialEq, R: DeserializeOwned>(
        &self,
        name: impl Into<String>,
        task: &Task<P, R>,
        payload: &P,
    ) -> std::result::Result<R, StepFailed> {
        self.one(task.step(name, payload)).await
    }
}

/// Jobs that are stored when this is awaited.
#[must_use = "nothing is stored until this is awaited"]
pub struct Enqueue<T> {
    producer: Arc<Producer>,
    task: String,
    payloads: Result<Vec<Json>>,
    is_list: bool,
    options: JobRequest,
    key_ttl: Option<Millis>,
    finish: fn(&Client, &[Triggered]) -> T,
}

impl<T> Enqueue<T> {
    pub fn delay(mut self, delay: Duration) -> Self {
        self.options.delay = Some(delay.into());
        self
    }

    pub fn at(mut self, at: Timestamp) -> Self {
        self.options.at = Some(at);
        self
    }

    /// Replaces the task's priority: -100 to 100.
    pub fn priority(mut self, priority: i8) -> Self {
        self.options.priority = Some(priority);
        self
    }

    pub fn label(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.options.labels.insert(key.into(), value.into());
        self
    }

    /// Makes the call safe to repeat. Without this it gets a random key, which its error names.
    pub fn idempotency_key(mut self, key: impl Into<String>) -> Self {
        self.options.key = Some(key.into());
        self
    }

    /// Sets how long the key is remembered: 10 minutes by default, at most 30 days.
    pub fn idempotency_ttl(mut self, ttl: Duration) -> Self {
        self.key_ttl = Some(ttl.into());
        self
    }

    async fn store(self) -> Result<T> {
        let Self { producer, task, payloads, is_list, options, key_ttl, finish } = self;
        let key = options.key.clone().unwrap_or_else(random_key);
        let mut contents = ContentKeys::default();
        let job = |(index, payload)| {
            // The options are those of the whole call, so only the payloads tell its jobs apart.
            let content = JobRequest::new(Some(payload));
            let mut job = options.clone();
            job.key = Some(if is_list { position_key(&key, index) } else { key.clone() });
            job.content_key = (is_list && options.key.is_some()).then(|| contents.next(&key, &content));
            job.payload = content.payload;
            job
        };
        let jobs: Vec<JobRequest> = payloads?.into_iter().enumerate().map(job).collect();
        let count = jobs.len();
        let client = producer.client.clone();
        let options =
            SubmitOptions { idempotency_ttl: key_ttl, app: Some(producer.app.clone()), ..SubmitOptions::default() };
        let chain = Next::chain(&producer.middleware.read().unwrap_or_else(PoisonError::into_inner), move |call| {
            Box::pin(send(client, call, options))
        });
        match chain.run(EnqueueCall { task, jobs, traceparent: None }).await {
            Ok(stored) if stored.len() == count => Ok(finish(&producer.client, &stored)),
            Ok(stored) => {
                Err(Error::new(ErrorKind::InvalidAnswer, format!("{count} jobs got {} answers", stored.len())))
            }
            Err(error) if is_list || error.kind() == ErrorKind::OutcomeUnknown => {
                Err(error.with_note(&format!("the call's idempotency key is {key:?}")))
            }
            Err(error) => Err(error),
        }
    }
}

impl<T: 'static> IntoFuture for Enqueue<T> {
    type Output = Result<T>;
    type IntoFuture = BoxFuture<Result<T>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.store())
    }
}

async fn send(
    client: Client,
    EnqueueCall { task, jobs, traceparent }: EnqueueCall,
    options: SubmitOptions,
) -> Enqueued {
    let client = traceparent.map_or(Ok(client.clone()), |trace| client.with_trace(&trace))?;
    if let [job] = &jobs[..]
        && job.content_key.is_none()
    {
        return Ok(vec![client.submit_job(&task, job, &options).await?]);
    }
    let mut stored = Vec::with_capacity(jobs.len());
    let mut failure = None;
    let mut sent = 0;
    while sent < jobs.len() && !failure.as_ref().is_some_and(Error::is_retryable) {
        let chunk = first_chunk(&jobs[sent..]);
        let lines = match client.submit_jobs(&task, chunk, &options).await {
            Ok(lines) => lines,
            Err(error) => {
                failure = Some(error);
                break;
            }
        };
        for (index, line) in (sent..).zip(lines) {
            match line {
                JobLine::Accepted { job, .. } => stored.push(job),
                JobLine::Refused { error, .. } if failure.is_none() => {
                    failure = Some(Error::refused(error).with_note(&format!("this is about job {index}")));
                }
                _ => {}
            }
        }
        sent += chunk.len();
    }
    match failure {
        None => Ok(stored),
        Some(error) if stored.is_empty() && error.code() != Some("outcome_unknown") => Err(error),
        // Every other kind of error says that the call had no effect.
        Some(error) => {
            Err(error.into_unknown().with_note(&format!("{} of {} jobs are stored", stored.len(), jobs.len())))
        }
    }
}

/// Returns the key of a job in a list, as all SDKs make it.
fn position_key(key: &str, index: usize) -> String {
    let prefix = Sha256::digest(key).iter().take(16).fold(0, |number, byte| number << 8 | u128::from(*byte));
    format!("{prefix:032x}-{index}")
}

fn first_chunk(jobs: &[JobRequest]) -> &[JobRequest] {
    let mut bytes = 0;
    let fits = |job: &&JobRequest| {
        let has_room = bytes < CHUNK_BYTES;
        bytes += job.payload.as_ref().map_or(0, Json::len);
        has_room
    };
    &jobs[..jobs.iter().take(CHUNK_JOBS).take_while(fits).count()]
}

/// A job that the cluster has stored. The methods of [`Client`] take its id, to cancel or reschedule it.
#[derive(Clone, Debug)]
pub struct Run<R = ()> {
    client: Client,
    pub id: RunId,
    /// The task's `dedup` key was taken, and this is the run that holds it.
    pub is_deduplicated: bool,
    types: PhantomData<fn() -> R>,
}

impl<R> Run<R> {
    fn new(client: &Client, job: &Triggered) -> Self {
        Self { client: client.clone(), id: job.run, is_deduplicated: job.deduplicated, types: PhantomData }
    }
}

impl<R: DeserializeOwned> Run<R> {
    /// Waits for the run's end, as [`Client::wait_for_end`] does, and returns its output.
    pub async fn result(&self) -> std::result::Result<R, RunError> {
        let run = self.client.wait_for_end(self.id).await.map_err(RunError::Unknown)?;
        if run.state != RunState::Succeeded {
            return Err(RunError::Failed(Box::new(run)));
        }
        serde_json::from_str(run.output.as_ref().map_or("null", Json::as_str)).map_err(RunError::Output)
    }
}

/// Why [`Run::result`] has no result.
#[derive(Debug)]
#[non_exhaustive]
pub enum RunError {
    /// The run has ended without success.
    Failed(Box<RunView>),
    /// The run has succeeded, with an output of another type.
    Output(serde_json::Error),
    /// The run cannot be read, for example because retention has removed it.
    Unknown(Error),
}

impl fmt::Display for RunError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(run) => {
                write!(f, "run {} ended as {}", run.id, run.state.as_str())?;
                let error = run.error.as_ref().or(run.attempts.last().map(|attempt| &attempt.error));
                error.filter(|error| !error.is_empty()).map_or(Ok(()), |error| write!(f, ": {error}"))
            }
            Self::Output(error) => write!(f, "the run succeeded, but its output cannot be read: {error}"),
            Self::Unknown(error) => write!(f, "cannot read the run: {error}"),
        }
    }
}

impl std::error::Error for RunError {}
