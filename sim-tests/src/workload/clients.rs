//! API clients that execute a plan. Each operation goes to its planned node at its planned time, and its outcome is
//! recorded in the history. Only rate-limited requests are retried.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use campanile_client::{Client, Condition, DeleteTask, Error, ErrorKind, NamedTask, RunQuery, RunsOnDelete};
use campanile_model::api::BatchLine;
use campanile_model::{Millis, NodeId, RunId, RunState, TaskSpec, TaskStatus};

use super::recorder::Recorder;
use super::{in_process, pages};
use crate::history::{Action, Event, LedgerFilter, Outcome, Paging, UNNAMED};
use crate::plan::PlannedOperation;

/// The admin token of all simulated clients. Nodes have its hash in their token files.
pub const MASTER_KEY: &str = "cmp_master_simulated-known-to-everybody-who-reads-this";

/// How long a client waits for a response.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// The error code of a request that exceeds a node's rate limit. A client then waits `RETRY_AFTER`, and makes
/// `MAX_TRIES` tries in all.
pub const RATE_LIMITED: &str = "rate_limited";
pub const RETRY_AFTER: Duration = Duration::from_secs(1);
const MAX_TRIES: u32 = 4;
/// One in this many task writes is read back immediately.
const READ_BACK_EVERY: u64 = 4;

/// Sends, numbers and records operations. Clones share the counter.
#[derive(Clone)]
pub struct Clients {
    recorder: Recorder,
    /// The namespace of the clients' tasks.
    namespace: Arc<str>,
    /// API addresses, host and port.
    nodes: Arc<BTreeMap<NodeId, String>>,
    next_op: Arc<AtomicU64>,
    ids: Arc<Mutex<KnownIds>>,
}

/// Ids from responses, which a plan cannot know in advance: each client's latest unnamed task, and each task's latest
/// triggered run.
#[derive(Default)]
struct KnownIds {
    unnamed: BTreeMap<u32, String>,
    runs: BTreeMap<String, RunId>,
}

impl Clients {
    pub fn new(recorder: Recorder, namespace: &str, nodes: BTreeMap<NodeId, String>) -> Self {
        Self {
            recorder,
            namespace: namespace.into(),
            nodes: Arc::new(nodes),
            next_op: Arc::new(AtomicU64::new(1)),
            ids: Arc::default(),
        }
    }

    /// Returns the same clients with another set of nodes.
    pub fn with_nodes(&self, nodes: BTreeMap<NodeId, String>) -> Self {
        Self { nodes: Arc::new(nodes), ..self.clone() }
    }

    /// Starts each operation at its planned time in its own tokio task, so that a slow response delays no other.
    /// `pick_node` chooses the node when the plan leaves it open.
    pub async fn perform_all(self, operations: Vec<PlannedOperation>, mut pick_node: impl FnMut() -> NodeId) {
        let start = tokio::time::Instant::now();
        for operation in operations {
            tokio::time::sleep_until(start + operation.at.to_std()).await;
            let node = if operation.node == 0 { pick_node() } else { NodeId(u64::from(operation.node)) };
            let clients = self.clone();
            tokio::spawn(async move {
                clients.perform(operation.client, node, operation.action).await;
            });
        }
    }

    /// Sends one operation to one node, or records that it was not sent because its task or run is unknown. A paged
    /// read sends one request for each page, each to the next node.
    async fn perform(&self, client: u32, node: NodeId, planned: Action) {
        let action = match self.resolve(client, node, planned.clone()).await {
            Ok(action) => action,
            Err(reason) => return self.recorder.record(Event::NotSent { client, node, action: planned, reason }),
        };
        let (mut op, outcome) = self.request(client, node, &action, None).await;
        self.follow_up(client, node, follow_up_read(op, &action, &outcome)).await;
        let mut token = outcome.next_page_token().map(str::to_owned);
        let Some(page) = action.page() else { return };
        let nodes = self.nodes.keys().cycle().skip_while(|other| **other != node).skip(1);
        for node in nodes.take(page.pages.saturating_sub(1) as usize) {
            let Some(from) = token else { return };
            tokio::time::sleep(page.rest.to_std()).await;
            let (next, outcome) = self.request(client, *node, &action.clone().with_page_after(op), Some(from)).await;
            op = next;
            token = outcome.next_page_token().map(str::to_owned);
        }
    }

    /// Sends a follow-up read to the node after `node`, and then any read that its outcome calls for.
    async fn follow_up(&self, client: u32, node: NodeId, mut read: Option<Action>) {
        let next = self.nodes.keys().find(|other| **other > node).or_else(|| self.nodes.keys().next());
        let node = next.copied().unwrap_or(node);
        while let Some(action) = read {
            let (op, outcome) = self.request(client, node, &action, None).await;
            read = follow_up_read(op, &action, &outcome);
        }
    }

    /// Sends a request, retrying while it is rate limited. Returns the number and outcome of the last try.
    async fn request(&self, client: u32, node: NodeId, action: &Action, page: Option<String>) -> (u64, Outcome) {
        for _ in 1..MAX_TRIES {
            let (op, outcome) = self.request_once(client, node, action, page.clone()).await;
            if !matches!(&outcome, Outcome::Refused { code, .. } if code == RATE_LIMITED) {
                return (op, outcome);
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
        self.request_once(client, node, action, page).await
    }

    async fn request_once(&self, client: u32, node: NodeId, action: &Action, page: Option<String>) -> (u64, Outcome) {
        let op = self.next_op.fetch_add(1, Ordering::Relaxed);
        self.recorder.record(Event::Invoke { op, client, node, action: action.clone() });
        let address = self.nodes.get(&node).map_or("", String::as_str);
        let outcome = match connect(address, &self.namespace) {
            Ok(api) => send(&api, action.clone(), page).await.unwrap_or_else(|error| error_outcome(&error)),
            Err(error) => Outcome::Unknown { reason: error.to_string() },
        };
        self.remember_ids(client, action, &outcome);
        self.recorder.record(Event::Return { op, outcome: outcome.clone() });
        (op, outcome)
    }
}

/// Returns the read that should follow this outcome immediately: the task after a write, the ledger after a resume, or
/// the ledger again from the last instant of a range entry. Every node must already reflect the outcome.
fn follow_up_read(op: u64, action: &Action, outcome: &Outcome) -> Option<Action> {
    let ledger = |name: &str, after| {
        let page = Paging { limit: None, pages: 1, rest: Millis(0), follows: None };
        Action::Ledger { name: name.to_owned(), filter: LedgerFilter { after, before: None }, page }
    };
    match (action, outcome) {
        (Action::Resume { name, .. }, Outcome::Written { .. }) => Some(ledger(name, None)),
        (_, Outcome::Written { .. }) if op.is_multiple_of(READ_BACK_EVERY) => {
            // An unnamed task cannot be read by name.
            let name = action.task_name().filter(|name| !name.is_empty())?;
            Some(Action::Get { name: name.to_owned() })
        }
        (Action::Ledger { name, filter, .. }, Outcome::Ledger { ledger: view }) if filter.after.is_none() => {
            let range = view.items.iter().rev().find(|entry| entry.last > entry.scheduled_at)?;
            Some(ledger(name, Some(range.last)))
        }
        _ => None,
    }
}

impl Clients {
    fn ids(&self) -> std::sync::MutexGuard<'_, KnownIds> {
        self.ids.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the plan's placeholders with real task and run ids, or returns why that is impossible.
    async fn resolve(&self, client: u32, node: NodeId, planned: Action) -> Result<Action, String> {
        let action = if planned.task_name() == Some(UNNAMED) {
            let id = self.ids().unnamed.get(&client).cloned();
            planned.with_task(id.ok_or("the client has not created an unnamed task yet")?)
        } else {
            planned
        };
        match action {
            Action::CancelRunOf { name } => Ok(Action::CancelRun { run: self.run_of(node, name).await? }),
            Action::GetRunOf { name } => Ok(Action::GetRun { run: self.run_of(node, name).await? }),
            Action::RetryNowOf { name } => Ok(Action::RetryNow { run: self.retrying_run_of(node, &name).await? }),
            action => Ok(action),
        }
    }

    /// Picks a run of the task: the last triggered one if it has not been picked yet, otherwise the newest listed.
    async fn run_of(&self, node: NodeId, name: String) -> Result<RunId, String> {
        let triggered = self.ids().runs.remove(&name);
        if let Some(triggered) = triggered {
            return Ok(triggered);
        }
        self.newest_run_of(node, &name, None).await
    }

    /// Picks a run that waits for a retry. Fails during an upgrade, while the feature level does not support
    /// `retry-now`.
    async fn retrying_run_of(&self, node: NodeId, name: &str) -> Result<RunId, String> {
        self.newest_run_of(node, name, Some(RunState::Retrying)).await
    }

    async fn newest_run_of(&self, node: NodeId, name: &str, state: Option<RunState>) -> Result<RunId, String> {
        let newest = RunQuery { state, limit: Some(1), ..RunQuery::default() };
        let address = self.nodes.get(&node).map_or("", String::as_str);
        let list = async { connect(address, &self.namespace)?.list_runs(name, &newest).await };
        let page = list.await.map_err(|error: Error| format!("cannot list the task's runs: {error}"))?;
        page.items.first().map(|run| run.id).ok_or_else(|| "the task has no such run".to_owned())
    }

    fn remember_ids(&self, client: u32, action: &Action, outcome: &Outcome) {
        match (action, outcome) {
            (Action::Put { name, .. }, Outcome::Written { task }) if name.is_empty() => {
                self.ids().unnamed.insert(client, task.id.to_string());
            }
            (Action::Trigger { name, .. }, Outcome::Triggered { triggered }) => {
                self.ids().runs.insert(name.clone(), triggered.run);
            }
            _ => {}
        }
    }
}

/// Builds a client that talks to one node and never retries.
pub fn connect(address: &str, namespace: &str) -> Result<Client, Error> {
    if let Some(client) = in_process::client(namespace) {
        return Ok(client);
    }
    Client::builder([address])
        .namespace(namespace)
        .token(MASTER_KEY)?
        .retries(0)
        .deadline(REQUEST_TIMEOUT)
        .attempt_timeout(REQUEST_TIMEOUT)
        .connect_timeout(Duration::from_secs(2))
        .build()
}

async fn send(api: &Client, action: Action, page: Option<String>) -> Result<Outcome, Error> {
    Ok(match action {
        Action::Put { name, spec, if_version, create_only, idempotency_key, initial_state: begins } => {
            let task = if idempotency_key.is_some() || name.is_empty() || begins.is_some() {
                api.create_task(&named_task(name, *spec, begins), idempotency_key.as_deref()).await?
            } else {
                let condition = match if_version {
                    Some(version) => Condition::Version(version),
                    None if create_only => Condition::Absent,
                    None => Condition::None,
                };
                api.put_task(&name, &spec, condition).await?
            };
            Outcome::Written { task }
        }
        Action::PutInvalid { name, spec } => {
            Outcome::Written { task: api.put_task(&name, &spec, Condition::None).await? }
        }
        Action::Batch { items: lines } => {
            let tasks = lines.into_iter().filter_map(|item| match item {
                Action::Put { name, spec, initial_state: begins, .. } => Some(named_task(name, *spec, begins)),
                Action::PutInvalid { name, spec } => Some(named_task(name, *spec, None)),
                _ => None,
            });
            let results = api.create_batch(&tasks.collect::<Vec<_>>(), None).await?;
            Outcome::Batch { items: results.into_iter().map(batch_item_outcome).collect() }
        }
        Action::Pause { name, if_version } => Outcome::Written { task: api.pause_task(&name, if_version).await? },
        Action::Resume { name, if_version } => Outcome::Written { task: api.resume_task(&name, if_version).await? },
        Action::Delete { name, cancel_runs, if_version } => {
            let runs = if cancel_runs { RunsOnDelete::Cancel } else { RunsOnDelete::Keep };
            let options = DeleteTask { runs, version: if_version };
            Outcome::Written { task: api.delete_task(&name, options).await? }
        }
        Action::Trigger { name, idempotency_key } => {
            Outcome::Triggered { triggered: api.trigger_task(&name, idempotency_key.as_deref()).await? }
        }
        Action::Get { name } => match api.get_task(&name).await? {
            // Every other request finds no task while its deletion is in progress.
            task if task.state == TaskStatus::Deleted => {
                Outcome::Refused { status: 404, code: "task_not_found".into() }
            }
            task => Outcome::Read { task: Box::new(task) },
        },
        Action::CancelRun { run } => Outcome::Run { run: Box::new(api.cancel_run(run).await?) },
        Action::GetRun { run } => Outcome::Run { run: Box::new(api.get_run(run).await?) },
        Action::RetryNow { run } => Outcome::Run { run: Box::new(api.retry_run_now(run).await?) },
        Action::ListTasks { filter, page: paging } => pages::tasks(api, filter, &paging, page).await?,
        Action::ListRuns { name, state, page: paging } => pages::runs(api, &name, state, &paging, page).await?,
        Action::Ledger { name, filter, page: paging } => pages::ledger(api, &name, &filter, &paging, page).await?,
        Action::Preview { name, count, after } => {
            Outcome::Preview { items: api.preview_task(&name, count as usize, after).await?.items }
        }
        Action::PreviewSpec { spec, count, after } => {
            Outcome::Preview { items: api.preview(&spec, count as usize, after).await?.items }
        }
        // Resolved before they are sent.
        Action::CancelRunOf { .. } | Action::GetRunOf { .. } | Action::RetryNowOf { .. } => {
            Outcome::Unknown { reason: "not sent".into() }
        }
    })
}

fn named_task(name: String, spec: TaskSpec, state: Option<TaskStatus>) -> NamedTask {
    NamedTask { name: Some(name).filter(|name| !name.is_empty()), state, decided_until: None, spec }
}

fn batch_item_outcome(item: BatchLine) -> Outcome {
    match item {
        BatchLine::Written { task, .. } => Outcome::Written { task },
        BatchLine::Refused { status, error, .. } => Outcome::Refused { status, code: error.code },
    }
}

/// Classifies a failed call. A rejected or undelivered request had no effect; the effect of any other is unknown.
fn error_outcome(error: &Error) -> Outcome {
    match (error.kind(), error.problem()) {
        (ErrorKind::Refused, Some(problem)) => Outcome::Refused { status: problem.status, code: problem.code.clone() },
        (ErrorKind::Unreachable, _) => Outcome::Refused { status: 0, code: "unreachable".into() },
        _ => Outcome::Unknown { reason: error.to_string() },
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::api::{LedgerLineView, LedgerView, OriginView};
    use campanile_model::{Kind, Reason, Tally, TaskId, Timestamp};

    use super::*;

    #[test]
    fn ledger_is_read_again_from_the_end_of_a_range() {
        let entry = |last| LedgerLineView {
            scheduled_at: Timestamp::from_millis(1000),
            last: Timestamp::from_millis(last),
            count: 2,
            kind: Kind::Paused,
            reason: Some(Reason::Paused),
            origin: OriginView::Schedule,
            occurrence_id: None,
            run: None,
            run_state: None,
            backfill: false,
            version: Some(1),
            detail: None,
            event: None,
        };
        let outcome = |items| {
            let tally = Tally::default();
            let folded = Tally::default();
            let ledger =
                LedgerView { task_id: TaskId(1), decided_until: None, tally, folded, items, next_page_token: None };
            Outcome::Ledger { ledger: Box::new(ledger) }
        };
        let unfiltered = Action::Ledger {
            name: "a".into(),
            filter: LedgerFilter::default(),
            page: Paging { limit: Some(3), pages: 2, rest: Millis(0), follows: None },
        };
        let again = follow_up_read(1, &unfiltered, &outcome(vec![entry(3000)])).unwrap();
        let Action::Ledger { filter, .. } = &again else { panic!("{again:?}") };
        assert_eq!(filter.after, Some(Timestamp::from_millis(3000)));
        assert_eq!(follow_up_read(2, &again, &outcome(vec![entry(3000)])), None);
        assert_eq!(follow_up_read(3, &unfiltered, &outcome(vec![entry(1000)])), None);
    }
}
