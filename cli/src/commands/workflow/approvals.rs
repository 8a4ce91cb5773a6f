//! `workflow approvals`: the steps that wait for a signal.

use campanile_client::Client;
use campanile_model::api::ApprovalView;
use clap::Args;

use crate::commands::failure::Failure;
use crate::commands::output::{Output, excerpt, or_dash, table};

#[derive(Debug, Args)]
pub struct Approvals {
    /// Only the steps of the workflow with this name, and of its child workflows
    #[arg(long, value_name = "NAME")]
    task: Option<String>,
    /// How many steps to show at most
    #[arg(long, value_name = "COUNT", default_value_t = 1000)]
    limit: usize,
}

impl Approvals {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let mut approvals = Vec::new();
        let mut token = None;
        loop {
            let page = client.list_approvals(self.task.as_deref(), token.as_deref()).await?;
            approvals.extend(page.items);
            token = page.next_page_token;
            if token.is_none() || approvals.len() > self.limit {
                break;
            }
        }
        if approvals.len() > self.limit {
            approvals.truncate(self.limit);
            output.note("more steps wait; raise --limit to see them");
        }
        if let Some(task) = self.task.as_deref().filter(|_| approvals.is_empty()) {
            // A mistyped name must not look like a workflow that waits for nothing.
            client.get_task(task).await?;
        }
        for approval in &approvals {
            let warning = |why| format!("warning: {} was rejected before: {why}", approval.run);
            approval.rejected_before.iter().for_each(|why| output.note(&warning(why)));
            let run = approval.run;
            approval
                .failure
                .iter()
                .for_each(|why| output.note(&format!("warning: {run} fails whatever the answer is: {why}")));
            for stale in &approval.stale {
                let input = stale.input.as_ref().map_or("another input", |input| input.as_str());
                output.note(&format!("warning: {run} uses the result that step {} made from {input}", stale.step));
            }
        }
        let row = |approval: &ApprovalView| {
            vec![
                approval.run.to_string(),
                approval.task.clone(),
                approval.step.clone(),
                approval.since.to_string(),
                or_dash(approval.until),
                or_dash(approval.prompt.as_deref().map(excerpt)),
                or_dash(approval.data.as_ref().map(|data| excerpt(data.as_str()))),
            ]
        };
        let header = ["RUN", "TASK", "STEP", "SINCE", "UNTIL", "PROMPT", "DATA"];
        output.print(&approvals, |approvals| table(&header, approvals.iter().map(row)))
    }
}
