//! Polls `/cluster` on every node to track the leader and each node's progress. Faults aimed at the leader or a
//! follower use it to find their node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use campanile_client::Client;
use campanile_model::NodeId;
use campanile_model::api::ClusterView;
use tokio::time::{Instant, sleep};

use crate::history::{Event, NodeEvent};
use crate::workload::recorder::Recorder;

/// The interval between two polls of a node.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A view older than this is ignored.
const MAX_VIEW_AGE: Duration = Duration::from_millis(500);
/// How many entries a node may lag and still count as caught up. A busy log advances between the polls of two nodes.
const MAX_LAG: u64 = 20;

#[derive(Default)]
struct State {
    views: BTreeMap<NodeId, (Instant, ClusterView)>,
    /// The highest term whose leader has been recorded.
    recorded_term: u64,
}

pub struct Monitor {
    state: Arc<Mutex<State>>,
}

impl Monitor {
    /// Starts polling. Each client must talk to a single node and must not retry.
    pub fn start(clients: BTreeMap<NodeId, Client>, recorder: &Recorder) -> Self {
        let state: Arc<Mutex<State>> = Arc::default();
        for (node, client) in clients {
            tokio::spawn(poll(node, client, state.clone(), recorder.clone()));
        }
        Self { state }
    }

    /// Returns the recent views that were requested at or after `since`.
    fn views(&self, since: Instant) -> BTreeMap<NodeId, ClusterView> {
        let state = lock(&self.state);
        let fresh = state.views.iter().filter(|(_, (at, _))| *at >= since && at.elapsed() < MAX_VIEW_AGE);
        fresh.map(|(node, (_, view))| (*node, view.clone())).collect()
    }

    /// Returns the node that claims to be the leader in the highest term.
    pub fn leader(&self) -> Option<NodeId> {
        let since = Instant::now().checked_sub(MAX_VIEW_AGE)?;
        leader_view(&self.views(since)).map(|view| view.node)
    }

    /// Returns whether the views requested since `since` show that `nodes` have the same leader, have caught up and
    /// have no live runs.
    pub fn has_converged(&self, nodes: &[NodeId], since: Instant) -> bool {
        let views = self.views(since);
        let Some(leader) = leader_view(&views) else { return false };
        nodes.iter().all(|node| {
            views.get(node).is_some_and(|view| {
                let same = (view.leader, view.term) == (Some(leader.node), leader.term);
                same && view.applied + MAX_LAG >= leader.applied && view.live_runs == 0
            })
        })
    }
}

/// Returns the view of the node that claims to be the leader in the highest term.
fn leader_view(views: &BTreeMap<NodeId, ClusterView>) -> Option<&ClusterView> {
    let term = views.values().map(|view| view.term).max()?;
    views.values().find(|view| view.term == term && view.leader == Some(view.node))
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn poll(node: NodeId, client: Client, state: Arc<Mutex<State>>, recorder: Recorder) {
    loop {
        let requested_at = Instant::now();
        // If the node is down or does not respond, its last view stays and becomes stale.
        if let Ok(view) = client.cluster().await {
            let mut state = lock(&state);
            if view.leader == Some(node) && view.term > state.recorded_term {
                state.recorded_term = view.term;
                recorder.record(Event::Node { node, what: NodeEvent::Leads { term: view.term } });
            }
            state.views.insert(node, (requested_at, view));
        }
        sleep(POLL_INTERVAL).await;
    }
}
