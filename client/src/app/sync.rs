//! Sends an app's tasks to a node, which makes the cluster's tasks match them.

use std::collections::BTreeMap;
use std::time::Duration;

pub use campanile_model::api::Removed;
use campanile_model::api::{AppTask, Change, SyncRequest};
use campanile_model::{Code, Json};

use super::declare::Declared;
use super::task::Producer;
use crate::error::{Error, ErrorKind, Result};

/// A node answers `overloaded` while it deletes an earlier task with one of the names, which can take minutes.
const OVERLOADED_WAIT: Duration = Duration::from_mins(10);
const OVERLOADED_PAUSE: Duration = Duration::from_secs(1);

/// Options for [`App::sync`](crate::App::sync), as in `SyncOptions::default().removed(Removed::Pause)`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SyncOptions {
    /// Also takes over the tasks that another app or a person has written, unless they are in a set.
    pub force: bool,
    /// Reports what would happen, and changes nothing.
    pub dry_run: bool,
    /// Moves live runs out of the queues that their tasks have left.
    pub move_runs: bool,
    pub removed: Removed,
}

impl SyncOptions {
    pub fn force(self, force: bool) -> Self {
        Self { force, ..self }
    }

    pub fn dry_run(self, dry_run: bool) -> Self {
        Self { dry_run, ..self }
    }

    pub fn move_runs(self, move_runs: bool) -> Self {
        Self { move_runs, ..self }
    }

    pub fn removed(self, removed: Removed) -> Self {
        Self { removed, ..self }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SyncReport {
    /// What happened to each task of the code. `None` if it was skipped, because it is not this app's.
    pub tasks: BTreeMap<String, Option<Change>>,
    pub warnings: Vec<String>,
}

pub(super) async fn run(producer: &Producer, tasks: &[Declared], options: SyncOptions) -> Result<SyncReport> {
    let request = SyncRequest {
        app: Some(producer.app.clone()),
        tasks: tasks.iter().map(app_task).collect::<Result<_>>()?,
        queues: Vec::new(),
        force: options.force,
        dry_run: options.dry_run,
        move_runs: options.move_runs,
        removed: options.removed,
    };
    let give_up_at = tokio::time::Instant::now() + OVERLOADED_WAIT;
    let mut is_waiting = false;
    let synced = loop {
        match producer.client.sync_tasks(&request).await {
            Err(error)
                if error.code() == Some(Code::Overloaded.as_str()) && tokio::time::Instant::now() < give_up_at =>
            {
                if !is_waiting {
                    tracing::warn!(app = producer.app, "sync waits up to 10 minutes for the cluster: {error}");
                }
                is_waiting = true;
                tokio::time::sleep(OVERLOADED_PAUSE).await;
            }
            Err(error)
                if [Code::NotFound, Code::MethodNotAllowed].iter().any(|code| error.code() == Some(code.as_str())) =>
            {
                return Err(error.with_note("a sync needs nodes of 0.7 or later, so upgrade them first"));
            }
            result => break result?,
        }
    };
    let warnings: Vec<_> = synced.warnings.into_iter().map(|warning| warning.message).collect();
    for warning in &warnings {
        tracing::warn!(app = producer.app, "{warning}");
    }
    Ok(SyncReport { tasks: synced.tasks.into_iter().map(|task| (task.name, task.change)).collect(), warnings })
}

fn app_task(task: &Declared) -> Result<AppTask> {
    let definition = Json::of(&task.spec).map_err(|error| Error::new(ErrorKind::InvalidRequest, error.to_string()))?;
    Ok(AppTask { name: task.name.clone(), former_names: task.former_names.clone(), definition })
}
