//! What `run` and `workflow` share for recovery: the plan of a retry, and settling work in doubt.

use campanile_client::Client;
use campanile_model::api::{PlannedStep, RetryRequest, RunView, SettleRequest, Triggered, UnsettledWork};
use campanile_model::{OccurrenceId, RunId};
use clap::Args;

use super::definition::parse_payload;
use super::failure::Failure;
use super::output::{Output, or_dash, table};
use super::task::random_key;

/// Retries a run and returns the new one. A dry run prints the plan instead.
pub async fn retry(
    client: &Client,
    id: RunId,
    request: &RetryRequest,
    dry_run: bool,
    output: &mut Output,
) -> Result<Option<Triggered>, Failure> {
    if !dry_run {
        let started = client.retry_run(id, request, Some(&random_key())).await?;
        started.warnings.iter().for_each(|warning| output.note(&format!("warning: {}", warning.message)));
        return Ok(Some(started));
    }
    let plan = client.plan_retry(id, request).await?;
    plan.warnings.iter().for_each(|warning| output.note(&format!("warning: {}", warning.message)));
    let row = |step: &PlannedStep| vec![step.step.clone(), or_dash(step.items), step.action.clone(), step.why.clone()];
    output.print(&plan, |plan| table(&["STEP", "ITEMS", "ACTION", "WHY"], plan.steps.iter().map(row)))?;
    output.flush()?;
    plan.refusal.map_or(Ok(None), |why| Err(Failure::failed(format!("the retry would be refused: {why}"))))
}

#[derive(Debug, Args)]
pub struct Settle {
    /// The run's id, such as r81923
    id: RunId,
    /// For a workflow run or a durable function: the step
    step: Option<String>,
    /// The work had its effect
    #[arg(long, required_unless_present = "not_made", conflicts_with = "not_made")]
    made: bool,
    /// The work had no effect
    #[arg(long)]
    not_made: bool,
    /// The output of work that was made, for the steps and undos that read it
    #[arg(long, value_name = "JSON", conflicts_with_all = ["not_made", "undo"])]
    result: Option<String>,
    /// The item's index, from 0
    #[arg(long, value_name = "INDEX", requires = "step")]
    item: Option<u32>,
    /// Settle the undo of the step or the item
    #[arg(long, requires = "step")]
    undo: bool,
    /// Settle only the work with this id or webhook-id
    #[arg(long, value_name = "ID", value_parser = OccurrenceId::from_webhook_id)]
    work_id: Option<OccurrenceId>,
}

impl Settle {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<RunView, Failure> {
        let mut request = SettleRequest::new(self.made);
        request.step = self.step;
        request.item = self.item;
        request.undo = self.undo;
        request.work_id = self.work_id;
        request.output = self.result.as_deref().map(parse_payload).transpose()?;
        let run = client.settle_run(self.id, &request).await?;
        run.warnings.iter().for_each(|warning| output.note(&format!("warning: {}", warning.message)));
        Ok(run)
    }
}

/// Returns the table of what a workflow run has left, after an empty line, or nothing.
pub fn describe_unsettled(run: &RunView) -> String {
    let row = |work: &UnsettledWork| {
        let state = match (work.undo, work.in_doubt) {
            (true, true) => "undo in doubt",
            (true, false) => "undo owed",
            (false, _) => "in doubt",
        };
        let id = work.webhook_id.clone().unwrap_or_else(|| or_dash(work.work_id));
        vec![state.to_owned(), work.run.to_string(), work.step.clone(), or_dash(work.item), id]
    };
    let header = ["UNSETTLED", "RUN", "STEP", "ITEM", "WORK ID"];
    if run.unsettled.is_empty() {
        String::new()
    } else {
        format!("\n{}", table(&header, run.unsettled.iter().map(row)))
    }
}
