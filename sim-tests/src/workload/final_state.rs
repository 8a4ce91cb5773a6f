//! Reads the final state of a converged cluster through the public API.
//!
//! A failed read is recorded just like a successful one, so that it is visible when the final-state checkers had
//! nothing to check.

use campanile_client::{Client, Error, LedgerQuery, RunQuery, TaskQuery};
use campanile_model::NodeId;
use campanile_model::api::{LedgerView, NamespaceView};

use super::clients::{RATE_LIMITED, RETRY_AFTER};
use super::recorder::Recorder;
use super::unfired::{is_unfired, without_unfired_runs};
use crate::history::{Event, FinalRead, NamespaceDeletion};

/// How many times a namespace deletion is retried after it got no response.
const MAX_UNANSWERED: u32 = 3;

/// Reads all tasks, ledgers and runs from one node, `limit` items to the first page of each list.
pub async fn read(client: &Client, limit: Option<usize>) -> Result<Vec<Event>, Error> {
    let mut events = Vec::new();
    let mut query = TaskQuery { limit, ..TaskQuery::default() };
    loop {
        let page = retry_rate_limited(|| client.list_tasks(&query)).await?;
        for task in page.items {
            let id = task.id.to_string();
            events.push(Event::FinalTask { task: Box::new(task) });
            read_runs(client, &id, limit, &mut events).await?;
            events.push(Event::FinalLedger { ledger: read_ledger(client, &id, limit).await? });
        }
        let Some(token) = page.next_page_token else { return Ok(events) };
        query.page_token = Some(token);
    }
}

/// Repeats a call for as long as the node's rate limit rejects it.
async fn retry_rate_limited<T, F>(call: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    loop {
        match call().await {
            Err(error) if error.code() == Some(RATE_LIMITED) => tokio::time::sleep(RETRY_AFTER).await,
            result => return result,
        }
    }
}

/// Deletes the client's namespace, first without `force` and then with it, and reports the results.
pub async fn delete_namespace(client: &Client) -> Result<NamespaceDeletion, Error> {
    let name = client.namespace();
    let tasks = retry_rate_limited(|| client.get_namespace(name)).await?.tasks;
    let code_of = |result: Result<(), Error>| match result {
        Ok(()) => "deleted".to_owned(),
        Err(error) => error.problem().map_or_else(|| error.to_string(), |problem| problem.code.clone()),
    };
    let unforced = code_of(retry_rate_limited(|| client.delete_namespace(name, false)).await);
    let forced = code_of(force_delete(client, name).await);
    // Count what the cluster still has outside the remaining namespaces.
    let others = retry_rate_limited(|| client.list_namespaces()).await?;
    let cluster = retry_rate_limited(|| client.cluster()).await?;
    let sum_of_others = |count: fn(&NamespaceView) -> u64| others.iter().map(count).sum::<u64>();
    let tasks_left = cluster.tasks.saturating_sub(sum_of_others(|other| other.tasks));
    let runs_left = cluster.live_runs.saturating_sub(sum_of_others(|other| other.live_runs));
    Ok(NamespaceDeletion { tasks, unforced, forced, left: (tasks_left, runs_left), leaked_events: 0 })
}

/// Deletes a namespace with `force`. With small read batches this can outlast the client's timeout, so it retries, and
/// then treats `namespace_not_found` as success.
async fn force_delete(client: &Client, name: &str) -> Result<(), Error> {
    let mut unanswered = 0;
    loop {
        match retry_rate_limited(|| client.delete_namespace(name, true)).await {
            Err(error) if error.problem().is_none() && unanswered < MAX_UNANSWERED => unanswered += 1,
            Err(error) if unanswered > 0 && error.code() == Some("namespace_not_found") => return Ok(()),
            result => return result,
        }
    }
}

/// Records that the read of the final state begins.
pub fn begin(node: NodeId, recorder: &Recorder) {
    recorder.record(Event::FinalState { node, read: FinalRead::Begun });
}

/// Records the events that were read, or the error.
pub fn record(read: Result<Vec<Event>, String>, node: NodeId, recorder: &Recorder) {
    let status = match read {
        Ok(events) => {
            events.into_iter().for_each(|event| recorder.record(event));
            FinalRead::Complete
        }
        Err(error) => FinalRead::Failed { error },
    };
    recorder.record(Event::FinalState { node, read: status });
}

async fn read_runs(client: &Client, task: &str, limit: Option<usize>, events: &mut Vec<Event>) -> Result<(), Error> {
    let mut query = RunQuery { limit, ..RunQuery::default() };
    loop {
        let page = retry_rate_limited(|| client.list_runs(task, &query)).await?;
        let fired = page.items.into_iter().filter(|run| !is_unfired(run));
        events.extend(fired.map(|run| Event::FinalRun { run: Box::new(run) }));
        let Some(token) = page.next_page_token else { return Ok(()) };
        query.page_token = Some(token);
        query.limit = grown(query.limit);
    }
}

/// Returns the size of the next page. In a slow world, a busy task adds runs faster than small pages are read.
fn grown(limit: Option<usize>) -> Option<usize> {
    limit.map(|limit| (limit * 4).min(campanile_model::limits::PAGE_ITEMS))
}

async fn read_ledger(client: &Client, task: &str, limit: Option<usize>) -> Result<LedgerView, Error> {
    // A ledger that changes between pages may not add up. Read it again with larger pages, a limited number of times.
    let mut tries = 20;
    let mut limit = limit;
    loop {
        tries -= 1;
        let mut query = LedgerQuery { limit, ..LedgerQuery::default() };
        limit = grown(limit);
        let mut ledger = retry_rate_limited(|| client.ledger(task, &query)).await?;
        while let Some(token) = ledger.next_page_token.take() {
            query.page_token = Some(token);
            query.limit = grown(query.limit);
            let page = retry_rate_limited(|| client.ledger(task, &query)).await?;
            // Entries added meanwhile are usually on the last pages, whose counts include them.
            let mut items = std::mem::take(&mut ledger.items);
            items.extend(page.items);
            ledger = LedgerView { items, ..page };
        }
        if adds_up(&ledger) || tries == 0 {
            return Ok(without_unfired_runs(ledger));
        }
    }
}

fn adds_up(ledger: &LedgerView) -> bool {
    let occurrences: u64 = ledger.items.iter().map(|entry| entry.count).sum();
    ledger.folded.total() + occurrences == ledger.tally.total()
}
