//! Operators that request membership changes and leadership transfers, retry them, and record the responses.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use campanile_client::{Client, Error, ErrorKind};
use campanile_model::DEFAULT_NAMESPACE;
use campanile_model::NodeId;
use campanile_model::api::{AddNode, ClusterView, Role};

use super::clients::connect;
use super::recorder::Recorder;
use crate::history::{ChangeOutcome, ClusterChange, Event};

/// The most tries of one membership change, `RETRY_DELAY` apart.
const MAX_TRIES: usize = 12;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long a node with an even id stays a learner before it becomes a voter.
const LEARNER_PERIOD: Duration = Duration::from_secs(4);

/// Makes, numbers and records changes and their calls. Clones share the counters.
#[derive(Clone)]
pub struct Operators {
    recorder: Recorder,
    /// Maps a node to its peer address.
    peer: fn(NodeId) -> String,
    calls: Arc<AtomicU64>,
    changes: Arc<AtomicU64>,
    /// The number of `change_members` calls that have not returned.
    in_progress: Arc<AtomicU64>,
}

/// A node to send a request to, and its API address.
pub type Endpoint = (NodeId, String);

impl Operators {
    pub fn new(recorder: Recorder, peer: fn(NodeId) -> String) -> Self {
        let calls = Arc::new(AtomicU64::new(1));
        let changes = Arc::new(AtomicU64::new(1));
        Self { recorder, peer, calls, changes, in_progress: Arc::default() }
    }

    /// Returns whether a membership change is still in progress.
    pub fn are_busy(&self) -> bool {
        self.in_progress.load(Ordering::Relaxed) > 0
    }

    /// Requests a leadership transfer once, without retrying.
    pub async fn transfer_leader(&self, endpoint: Endpoint, to: NodeId) {
        let change = self.changes.fetch_add(1, Ordering::Relaxed);
        if !self.try_change(&endpoint, change, ClusterChange::TransferLeader { to }).await {
            self.recorder.record(Event::ChangeAbandoned { change });
        }
    }

    /// Makes these changes in order, trying one endpoint after another for each. Stops at the first change that fails.
    pub async fn change_members(&self, endpoints: Vec<Endpoint>, requests: Vec<ClusterChange>) {
        self.in_progress.fetch_add(1, Ordering::Relaxed);
        self.try_changes(endpoints, requests).await;
        self.in_progress.fetch_sub(1, Ordering::Relaxed);
    }

    async fn try_changes(&self, endpoints: Vec<Endpoint>, requests: Vec<ClusterChange>) {
        for request in requests {
            let change = self.changes.fetch_add(1, Ordering::Relaxed);
            let mut made = false;
            for endpoint in endpoints.iter().cycle().take(MAX_TRIES) {
                made = self.try_change(endpoint, change, request).await;
                if made {
                    break;
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
            if !made {
                self.recorder.record(Event::ChangeAbandoned { change });
                return;
            }
        }
    }

    /// Sends a change to one node. Returns whether the change is in effect, through this call or an earlier one.
    async fn try_change(&self, endpoint: &Endpoint, change: u64, request: ClusterChange) -> bool {
        let (node, address) = endpoint;
        let call = self.calls.fetch_add(1, Ordering::Relaxed);
        self.recorder.record(Event::ChangeRequested { call, change, node: *node, request });
        let client = match connect(address, DEFAULT_NAMESPACE) {
            Ok(client) => client,
            Err(error) => {
                self.recorder.record(Event::ChangeReturned { call, outcome: error_outcome(&error) });
                return false;
            }
        };
        let outcome = match self.send(&client, request).await {
            Ok(_) => ChangeOutcome::Done,
            Err(error) => error_outcome(&error),
        };
        let is_done = outcome == ChangeOutcome::Done;
        self.recorder.record(Event::ChangeReturned { call, outcome });
        // An earlier try may have succeeded after all. A failed read counts as not in effect.
        is_done || client.cluster().await.is_ok_and(|view| is_in_effect(&view, request))
    }

    async fn send(&self, client: &Client, request: ClusterChange) -> Result<ClusterView, Error> {
        match request {
            ClusterChange::AddNode { id } => {
                let add = |votes| AddNode { id, peer: (self.peer)(id), votes };
                if id.0.is_multiple_of(2) && client.add_node(&add(false)).await.is_ok() {
                    tokio::time::sleep(LEARNER_PERIOD).await;
                }
                client.add_node(&add(true)).await
            }
            ClusterChange::RemoveNode { id } => client.remove_node(id).await,
            ClusterChange::TransferLeader { to } => client.transfer_leader(to).await,
        }
    }
}

fn is_in_effect(view: &ClusterView, request: ClusterChange) -> bool {
    let role = |id| view.nodes.iter().find(|member| member.id == id).map(|member| member.role);
    match request {
        ClusterChange::AddNode { id } => role(id).is_some_and(|role| role != Role::Learner),
        ClusterChange::RemoveNode { id } => role(id).is_none(),
        ClusterChange::TransferLeader { to } => view.leader == Some(to),
    }
}

/// Classifies a failed call.
fn error_outcome(error: &Error) -> ChangeOutcome {
    match (error.kind(), error.problem()) {
        (ErrorKind::Refused, Some(problem)) => ChangeOutcome::Refused {
            status: problem.status,
            code: problem.code.clone(),
            detail: problem.detail.clone(),
        },
        (ErrorKind::Unreachable, _) => {
            ChangeOutcome::Refused { status: 0, code: "unreachable".into(), detail: error.to_string() }
        }
        _ => ChangeOutcome::Unknown { reason: error.to_string() },
    }
}
