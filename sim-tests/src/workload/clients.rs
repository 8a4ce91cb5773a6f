//! Clients: send what the plan says when it says so, to the node it says, once, and write down what they learn.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use campanile_client::{Client, Condition, DeleteTask, Error, ErrorKind, NamedTask, RunQuery, RunsOnDelete};
use campanile_model::api::BatchLine;
use campanile_model::{Level, Millis, NodeId, RunId, RunState, TaskSpec, TaskStatus};

use super::auth::MASTER_KEY;
use super::pages;
use super::recorder::Recorder;
use crate::history::{Action, Event, LedgerFilter, Outcome, Paging, UNNAMED};
use crate::plan::PlannedOperation;

/// How long a client waits for an answer.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// Said to a caller who asks a node faster than it answers one caller, with the pause that it wants. He asks so often, at most.
pub const RATE_LIMITED: &str = "rate_limited";
pub const RETRY_AFTER: Duration = Duration::from_secs(1);
const MAX_TRIES: u32 = 4;
/// Of so many tasks that are written, one is read at once.
const READ_BACK_EVERY: u64 = 4;

/// Numbers operations, and records them. Clones share the numbers.
#[derive(Clone)]
pub struct Clients {
    recorder: Recorder,
    /// Where their tasks are.
    namespace: Arc<str>,
    /// API addresses, host and port.
    nodes: Arc<BTreeMap<NodeId, String>>,
    next_op: Arc<AtomicU64>,
    ids: Arc<Mutex<KnownIds>>,
}

/// What clients have learned that a plan cannot know: the ids of tasks without a name, and runs.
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

    /// The same clients, when these are the nodes.
    pub fn with_nodes(&self, nodes: BTreeMap<NodeId, String>) -> Self {
        Self { nodes: Arc::new(nodes), ..self.clone() }
    }

    /// Does what is planned, each operation when its time has come and in a task of its own, so that a slow answer holds
    /// nothing back. `any` picks the node of an operation that leaves it open.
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

    /// One request to one node, repeated only if it came too fast; none where it is about what the client has not heard of. Of what has
    /// pages, as many requests as it wants pages, each to another node.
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
            (op, token) = (next, outcome.next_page_token().map(str::to_owned));
        }
    }

    /// Asks the node after this one for what an answer makes a client want to know, and then for what that one does.
    async fn follow_up(&self, client: u32, node: NodeId, mut read: Option<Action>) {
        let next = self.nodes.keys().find(|other| **other > node).or_else(|| self.nodes.keys().next());
        let node = next.copied().unwrap_or(node);
        while let Some(action) = read {
            let (op, outcome) = self.request(client, node, &action, None).await;
            read = follow_up_read(op, &action, &outcome);
        }
    }

    /// Its number, and what came of it. Who is told that he asks too fast waits, and asks anew.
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

/// What a client wants to know at once when it has been told this: the task that it has written, what has lapsed of one that
/// was paused, and what a ledger says from the middle of a range on. Whoever is asked has to know of all that.
fn follow_up_read(op: u64, action: &Action, outcome: &Outcome) -> Option<Action> {
    let ledger = |name: &str, after| {
        let page = Paging { limit: None, pages: 1, rest: Millis(0), follows: None };
        Action::Ledger { name: name.to_owned(), filter: LedgerFilter { after, before: None }, page }
    };
    match (action, outcome) {
        (Action::Resume { name, .. }, Outcome::Written { .. }) => Some(ledger(name, None)),
        (_, Outcome::Written { .. }) if op.is_multiple_of(READ_BACK_EVERY) => {
            // One without a name has only just been given its id.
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

    /// What is really sent, or why nothing is.
    async fn resolve(&self, client: u32, node: NodeId, planned: Action) -> Result<Action, String> {
        let action = if planned.task_name() == Some(UNNAMED) {
            let id = self.ids().unnamed.get(&client).cloned();
            planned.with_task(id.ok_or("the client has heard of no task without a name")?)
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

    /// One that a trigger's answer has told, once; else the newest in the list.
    async fn run_of(&self, node: NodeId, name: String) -> Result<RunId, String> {
        let triggered = self.ids().runs.remove(&name);
        if let Some(triggered) = triggered {
            return Ok(triggered);
        }
        self.newest_run_of(node, &name, None).await
    }

    /// One that waits for its next attempt. In the middle of an upgrade there is none: the cluster does not know
    /// `retry-now` yet.
    async fn retrying_run_of(&self, node: NodeId, name: &str) -> Result<RunId, String> {
        let address = self.nodes.get(&node).map_or("", String::as_str);
        let cluster = async { connect(address, &self.namespace)?.cluster().await };
        let level = cluster.await.map_err(|error: Error| format!("the cluster did not tell its level: {error}"))?.level;
        if level < Level::RETRY_NOW {
            return Err(format!("the cluster is at level {level}"));
        }
        self.newest_run_of(node, name, Some(RunState::Retrying)).await
    }

    async fn newest_run_of(&self, node: NodeId, name: &str, state: Option<RunState>) -> Result<RunId, String> {
        let newest = RunQuery { state, limit: Some(1), ..RunQuery::default() };
        let address = self.nodes.get(&node).map_or("", String::as_str);
        let list = async { connect(address, &self.namespace)?.list_runs(name, &newest).await };
        let page = list.await.map_err(|error: Error| format!("its runs were not listed: {error}"))?;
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

/// A client of one node, by its API address, that tries once.
pub fn connect(address: &str, namespace: &str) -> Result<Client, Error> {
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
        Action::Get { name } => Outcome::Read { task: Box::new(api.get_task(&name).await?) },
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

/// What a failed call tells. A refusal had no effect; of anything else nothing is known.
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
            version: Some(1),
        };
        let outcome = |items| {
            let (tally, folded) = (Tally::default(), Tally::default());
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
