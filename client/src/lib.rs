//! The Rust SDK for Campanile: an [`App`] of typed functions, a [`Client`] for the HTTP API, and a [`Worker`] that
//! processes runs from queues.
//!
//! ```no_run
//! # async fn example() -> Result<(), campanile_client::Error> {
//! use campanile_client::{Client, Condition};
//! use campanile_client::model::{Schedule, TaskSpec};
//!
//! let client = Client::new(vec!["127.0.0.1:7701".into(), "127.0.0.1:7702".into(), "127.0.0.1:7703".into()])?;
//! let target = serde_json::from_str(r#"{"http": {"url": "http://127.0.0.1:9000/hook"}}"#).expect("a target");
//! let every = Schedule::Every("15m".parse().expect("a span"));
//! let spec = TaskSpec::new(vec![every], target);
//! let written = client.put_task("heartbeat", &spec, Condition::None).await?;
//! println!("version {} fires next at {:?}", written.version, written.next);
//! # Ok(())
//! # }
//! ```
//!
//! # Failover and retries
//!
//! A client takes several endpoints, and starts each call at the one that last responded. If that node is unreachable,
//! or reports that it did nothing (it has no leader, or is shutting down), the client tries the next. When every
//! endpoint has failed, or the cluster is busy, the client backs off and tries again, within the limits set on
//! [`ClientBuilder`].
//!
//! If the response to a write is lost, the client resends the write only if it is idempotent: for example an
//! unconditional put or pause of a task, its deletion by id, or a write with an idempotency key. Any other write fails with
//! [`ErrorKind::OutcomeUnknown`].
//!
//! # Compatibility
//!
//! A client needs nodes of its own release or later, so upgrade the nodes first.
//!
//! Later releases add fields to structs and variants to enums. Build values with their constructors or
//! `..Default::default()`, and end each `match` with a `_` arm.
//!
//! # Runtime
//!
//! The crate runs on tokio. The client and [`Worker::run`] also run in Campanile's deterministic simulator, so they
//! must never start threads or read the system clock.

mod access;
mod activity;
mod alerts;
#[cfg(not(madsim))]
mod app;
mod backfills;
mod brokers;
mod calendars;
mod call;
mod client;
mod cluster;
mod erasure;
mod error;
mod events;
mod history;
mod jobs;
mod namespaces;
mod options;
mod path;
mod plugins;
mod proxy;
mod queues;
mod resolver;
mod runs;
mod sender;
mod storage;
mod tasks;
mod tls;
mod transport;
mod worker;
mod workflows;

/// The API's data types: tasks, schedules, ids, and request and response bodies.
pub use campanile_model as model;

pub use access::AuditQuery;
pub use activity::{ForecastQuery, RunFilter};
#[cfg(not(madsim))]
pub use app::{
    App, Context, Enqueue, EnqueueCall, Enqueued, JobResult, NewSchedule, Next, Removed, Run, RunError, StoredSchedule,
    SyncOptions, SyncReport, Task, TaskBuilder,
};
pub use client::Client;
pub use error::{Error, ErrorKind, Result, UPGRADE_ADVICE};
pub use events::CloudEventQuery;
pub use jobs::SubmitOptions;
pub use options::ClientBuilder;
pub use runs::{EventQuery, LedgerQuery, RunQuery};
pub use tasks::{BatchMode, Condition, DeleteTask, NamedTask, RunsOnDelete, TaskFilter, TaskQuery};
#[cfg(not(madsim))]
pub use worker::RunningWorker;
pub use worker::{
    Job, JobError, JobFilter, JobLog, Step, StepFailed, StepTransport, Steps, Wait, Worker, WorkerBuilder, WorkerHandle,
};
pub use workflows::StepQuery;
