//! The check of references for commands that write or delete single definitions.

use std::time::Duration;

use campanile_client::{BatchMode, Client, NamedTask};
use campanile_definitions::Faults;
use campanile_model::Need;
use campanile_model::api::TaskView;

use super::super::failure::Failure;
use super::super::output::Output;
use super::current::for_each_named_task;
use super::writes;

/// How long a deletion looks for users.
const SEARCH_TIME: Duration = Duration::from_secs(5);
const MAX_LISTED: usize = 5;

/// Fails if the cluster would warn about one of the tasks.
pub async fn refuse_warnings(client: &Client, tasks: &[NamedTask]) -> Result<(), Failure> {
    let mut faults = Faults::default();
    let outcomes = writes::send(client, &tasks.iter().collect::<Vec<_>>(), BatchMode::DryRun).await?;
    for (task, outcome) in tasks.iter().zip(outcomes) {
        let name = task.name.as_ref().map(|name| format!("{name}: ")).unwrap_or_default();
        for warning in outcome.and_then(Result::ok).into_iter().flat_map(|written| written.warnings) {
            faults.push(&format!("{name}{}: {}", warning.code, warning.message));
        }
    }
    if faults.is_empty() { Ok(()) } else { Err(Failure::of_faults(faults, ", so nothing was changed")) }
}

/// Warns about the tasks that need something which was just deleted.
pub async fn warn_about_users(
    client: &Client,
    output: &mut Output,
    is_deleted: impl Fn(Need<'_>) -> bool,
    effect: &str,
) {
    let mut users = Vec::new();
    let visit = |task: TaskView| {
        let is_user = task.spec.references().iter().any(|reference| is_deleted(reference.need));
        users.extend(is_user.then(|| format!("{:?}", task.name)));
        Ok(())
    };
    // The deletion has succeeded, whether the tasks can be read or not.
    drop(tokio::time::timeout(SEARCH_TIME, for_each_named_task(client, None, visit)).await);
    if users.len() > MAX_LISTED {
        let more = users.split_off(MAX_LISTED).len();
        users.push(format!("and {more} more"));
    }
    if !users.is_empty() {
        output.note(&format!("warning: these tasks still use it, and {effect}: {}", users.join(", ")));
    }
}
