//! Erases the data of the runs with given labels, after a preview and a confirmation.

use std::io::{self, IsTerminal};

use campanile_client::Client;
use campanile_model::Millis;
use campanile_model::api::{EraseRequest, ErasedRuns, RemainingReason};
use clap::Args;

use super::super::failure::Failure;
use super::super::output::{Output, json_name, table};
use super::super::terminal::confirm;
use super::super::words::{self, plural};
use super::selection::labels_of;

/// The most runs that the text output lists.
const MAX_LISTED: usize = 20;

#[derive(Debug, Args)]
pub struct Erase {
    /// Only runs that have this label; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = words::pair, required = true)]
    run_label: Vec<(String, String)>,
    /// Wait this long for the cancelled runs to end
    #[arg(long, value_name = "SPAN", default_value = "1m")]
    wait: Millis,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Count the runs, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl Erase {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let labels = labels_of(self.run_label)?;
        if self.dry_run || !self.yes {
            let mut request = EraseRequest::new(labels.clone());
            request.dry_run = true;
            let preview = client.erase_all_pages(request).await?;
            let summary = describe_preview(&preview);
            if self.dry_run || (preview.erased == 0 && preview.remaining.is_empty()) {
                return output.print(&preview, |preview| format!("{}would {summary}", list_remaining(preview)));
            }
            if !io::stdin().is_terminal() {
                let failure = Failure::usage(format!("this would {summary}, and there is no terminal to ask on"));
                return Err(failure.with_hint("confirm with --yes"));
            }
            if !confirm(&format!("{summary}? This cannot be undone.")) {
                return Err(Failure::failed("not confirmed; nothing was changed"));
            }
        }
        let result = client.erase(labels, self.wait.to_std()).await?;
        output.print(&result, |result| format!("{}erased {}", list_remaining(result), plural(result.erased, "run")))?;
        if result.remaining.is_empty() {
            return Ok(());
        }
        let failure = Failure::failed(format!("could not erase {}", plural(result.remaining.len() as u64, "run")));
        Err(failure.with_hint("wait for the live ones, settle the others with `campanile run settle`, and repeat this"))
    }
}

fn describe_preview(preview: &ErasedRuns) -> String {
    let live = preview.remaining.iter().filter(|run| run.reason == RemainingReason::Live).count() as u64;
    format!("erase {}, after cancelling {live} of them", plural(preview.erased + live, "run"))
}

fn list_remaining(result: &ErasedRuns) -> String {
    if result.remaining.is_empty() {
        return String::new();
    }
    let rows = result.remaining.iter().take(MAX_LISTED).map(|run| vec![run.run.to_string(), json_name(run.reason)]);
    let more = result.remaining.len().saturating_sub(MAX_LISTED);
    table(&["RUN", "REMAINS AS"], rows) + &if more > 0 { format!("and {more} more\n") } else { String::new() }
}
