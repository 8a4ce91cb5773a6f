//! `cluster storage` and `task purge`: what fills the disk, and how to free it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::time::Duration;

use campanile_client::Client;
use campanile_model::Millis;
use campanile_model::api::{PurgeRequest, TaskStorage};
use clap::Args;

use super::failure::Failure;
use super::output::{Output, table};
use super::terminal::confirm;

const MAX_LISTED: usize = 20;
/// How often a purge is repeated for runs whose steps are being removed, and the pause before each repetition.
const REPEATS: usize = 30;
const REPEAT_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub struct Purge {
    /// Task name or id
    name: String,
    /// Only runs older than this
    #[arg(long, value_name = "DURATION")]
    older_than: Option<Millis>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

impl Purge {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let summary = format!("remove finished runs of task {:?} for good, with their payloads and outputs", self.name);
        if !self.yes && !io::stdin().is_terminal() {
            let failure = Failure::usage(format!("this would {summary}, and there is no terminal to ask on"));
            return Err(failure.with_hint("confirm with --yes"));
        }
        if !self.yes && !confirm(&format!("{summary}?")) {
            return Err(Failure::failed("not confirmed; nothing was changed"));
        }
        let mut request = PurgeRequest::default();
        request.older_than = self.older_than;
        let mut purged = client.purge_runs(&self.name, &request).await?;
        for _ in 0..REPEATS {
            if !purged.more {
                break;
            }
            tokio::time::sleep(REPEAT_DELAY).await;
            let earlier = purged.removed;
            purged = client.purge_runs(&self.name, &request).await?;
            purged.removed += earlier;
        }
        output.print(&purged, |purged| {
            let more = if purged.more { "; some could not go yet, so run this again" } else { "" };
            format!("ledger entries removed: {}, left: {}{more}\n", purged.removed, purged.left)
        })
    }
}

/// Lists the largest namespaces and tasks.
pub fn describe(tasks: &[TaskStorage]) -> String {
    let size = |bytes: u64| format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20));
    let mut namespaces = BTreeMap::<&str, u64>::new();
    tasks.iter().for_each(|task| *namespaces.entry(&task.namespace).or_default() += task.bytes);
    let mut namespaces: Vec<_> = namespaces.into_iter().collect();
    namespaces.sort_by_key(|(_, bytes)| Reverse(*bytes));
    let namespaces = namespaces.into_iter().take(MAX_LISTED).map(|(name, bytes)| vec![name.to_owned(), size(bytes)]);
    let rows = tasks.iter().take(MAX_LISTED).map(|task| {
        vec![task.namespace.clone(), task.task.as_deref().unwrap_or("(without a name)").to_owned(), size(task.bytes)]
    });
    let rest = if tasks.len() > MAX_LISTED { "these are the largest; --json lists all\n" } else { "" };
    format!("{}\n{}{rest}", table(&["NAMESPACE", "SIZE"], namespaces), table(&["NAMESPACE", "TASK", "SIZE"], rows))
}
