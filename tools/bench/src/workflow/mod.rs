//! Workflows for the benchmarks and the demo: their graphs, workers that record each step that they execute, and a
//! check of that record.

mod graph;
mod workers;

use anyhow::{Context, Result, bail};
use campanile_client::Client;
use campanile_model::api::RunView;
use campanile_model::{RunId, RunState, StepState};

pub use graph::{Execution, Graph};
pub use workers::Workers;

/// The queue of all steps.
pub const QUEUE: &str = "steps";

/// Returns a workflow run that has succeeded in every step. Otherwise the error names a step that has not.
pub async fn succeeded(client: &Client, id: RunId) -> Result<RunView> {
    let run = client.get_run(id).await.with_context(|| format!("reading workflow run {id}"))?;
    if run.state == RunState::Succeeded && run.steps.is_some_and(|steps| steps.succeeded == steps.total) {
        return Ok(run);
    }
    let steps = client.all_steps(id, None).await.with_context(|| format!("reading the steps of {id}"))?;
    let (done, rest): (Vec<_>, Vec<_>) = steps.iter().partition(|step| step.state == StepState::Succeeded);
    // A step that has not started is seldom the cause.
    let cause = rest.iter().min_by_key(|step| step.started_at.is_none()).map_or(String::new(), |step| {
        format!("; step {:?} is {}: {}", step.step, step.state.as_str(), step.why.as_deref().unwrap_or("no reason"))
    });
    bail!("workflow run {id} is {}, and {} of {} steps succeeded{cause}", run.state.as_str(), done.len(), steps.len())
}

/// Combines the outcome of waiting for runs with that of reading them afterwards, which says why a wait has failed.
pub fn explain<T>(waited: Result<()>, read: Result<T>) -> Result<T> {
    match (waited, read) {
        (Err(waited), Err(read)) => Err(read.context(format!("{waited:#}"))),
        (waited, read) => waited.and(read),
    }
}
