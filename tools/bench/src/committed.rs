//! Reads through the API what the cluster has committed for a set of tasks: which occurrences fired, which did not, and
//! whether each ledger adds up. [`crate::check`] verifies the result.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use campanile_client::{Client, LedgerQuery, RunQuery};
use campanile_model::api::{LedgerLineView, RunView};
use campanile_model::limits::PAGE_ITEMS;
use campanile_model::{Kind, RunId, Tally, TaskId};
use futures::stream::{self, StreamExt, TryStreamExt};

use crate::check::{Committed, Fire, Skip};

/// How many tasks are read concurrently.
const PARALLEL: usize = 64;

/// Which runs to read in full, in addition to their ledger entries.
#[derive(Clone, Debug)]
pub enum RunDetail {
    All,
    /// The runs that [`crate::check::redelivered_runs`] selects.
    Only(BTreeSet<RunId>),
}

/// Reads the committed history of these tasks, following every page.
pub async fn read(client: &Client, tasks: &[TaskId], runs: &RunDetail) -> Result<Committed> {
    let parts: Vec<Committed> = stream::iter(tasks.iter().map(|task| read_task(client, *task, runs)))
        .buffer_unordered(PARALLEL)
        .try_collect()
        .await?;
    let mut committed = Committed::default();
    for part in parts {
        committed.fires.extend(part.fires);
        committed.skips.extend(part.skips);
        committed.unbalanced.extend(part.unbalanced);
    }
    Ok(committed)
}

async fn read_task(client: &Client, task: TaskId, runs: &RunDetail) -> Result<Committed> {
    let (entries, tally, folded) =
        read_ledger(client, task).await.with_context(|| format!("reading the ledger of {task}"))?;
    let mut committed = from_ledger(task, &entries);
    let counted: u64 = entries.iter().map(|entry| entry.count).sum();
    if counted + folded.total() != tally.total() {
        let total = tally.total();
        let folded = folded.total();
        committed
            .unbalanced
            .push(format!("{task}: {counted} in ledger entries plus {folded} compacted is not the total of {total}"));
    }
    let detailed = match runs {
        RunDetail::All => read_runs(client, task).await?,
        RunDetail::Only(ids) => {
            let ids = committed.fires.iter().map(|fire| fire.run).filter(|run| ids.contains(run));
            let views = futures::future::try_join_all(ids.map(|run| client.get_run(run))).await?;
            views.into_iter().map(|view| (view.id, view)).collect()
        }
    };
    for fire in &mut committed.fires {
        if let Some(run) = detailed.get(&fire.run) {
            fire.state = run.state;
            fire.fired_at = Some(run.fired_at);
            fire.attempts.clone_from(&run.attempts);
        }
    }
    Ok(committed)
}

async fn read_ledger(client: &Client, task: TaskId) -> Result<(Vec<LedgerLineView>, Tally, Tally)> {
    let mut query = LedgerQuery { limit: Some(PAGE_ITEMS), ..LedgerQuery::default() };
    let mut entries = Vec::new();
    loop {
        let page = client.ledger(&task.to_string(), &query).await?;
        entries.extend(page.items);
        if page.next_page_token.is_none() {
            return Ok((entries, page.tally, page.folded));
        }
        query.page_token = page.next_page_token;
    }
}

async fn read_runs(client: &Client, task: TaskId) -> Result<BTreeMap<RunId, RunView>> {
    let mut query = RunQuery { limit: Some(PAGE_ITEMS), ..RunQuery::default() };
    let mut runs = BTreeMap::new();
    loop {
        let page =
            client.list_runs(&task.to_string(), &query).await.with_context(|| format!("reading the runs of {task}"))?;
        runs.extend(page.items.into_iter().map(|run| (run.id, run)));
        if page.next_page_token.is_none() {
            return Ok(runs);
        }
        query.page_token = page.next_page_token;
    }
}

fn from_ledger(task: TaskId, entries: &[LedgerLineView]) -> Committed {
    let mut committed = Committed::default();
    for entry in entries {
        match (entry.kind, entry.occurrence_id, entry.run, entry.run_state) {
            (Kind::Fired, Some(occurrence), Some(run), Some(state)) => {
                committed.fires.push(Fire { occurrence, run, state, fired_at: None, attempts: Vec::new() });
            }
            (Kind::Fired, ..) => {
                committed.unbalanced.push(format!(
                    "{task}: the ledger entry for {} is marked as fired but has no run",
                    entry.scheduled_at
                ));
            }
            _ => committed.skips.push(Skip { task, first: entry.scheduled_at, last: entry.last, count: entry.count }),
        }
    }
    committed
}
