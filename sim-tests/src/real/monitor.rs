//! Looks at every node's `/cluster` all the time: who leads, how far each is. What faults that strike "the leader" go by.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use campanile_client::Client;
use campanile_model::NodeId;
use campanile_model::api::ClusterView;
use tokio::time::{Instant, sleep};

use crate::history::{Event, NodeEvent};
use crate::workload::recorder::Recorder;

/// Between two looks at a node.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A view older than this says nothing of the node.
const MAX_VIEW_AGE: Duration = Duration::from_millis(500);
/// A busy log moves between two looks at two nodes.
const MAX_LAG: u64 = 20;

#[derive(Default)]
struct State {
    views: BTreeMap<NodeId, (Instant, ClusterView)>,
    /// The highest term whose leader has been written down.
    recorded_term: u64,
}

pub struct Monitor {
    state: Arc<Mutex<State>>,
}

impl Monitor {
    /// The clients speak to one node each and never try twice.
    pub fn start(clients: BTreeMap<NodeId, Client>, recorder: &Recorder) -> Self {
        let state: Arc<Mutex<State>> = Arc::default();
        for (node, client) in clients {
            tokio::spawn(poll(node, client, state.clone(), recorder.clone()));
        }
        Self { state }
    }

    /// What the nodes say that answer, of those asked at this moment or later.
    fn views(&self, since: Instant) -> BTreeMap<NodeId, ClusterView> {
        let state = lock(&self.state);
        let fresh = state.views.iter().filter(|(_, (at, _))| *at >= since && at.elapsed() < MAX_VIEW_AGE);
        fresh.map(|(node, (_, view))| (*node, view.clone())).collect()
    }

    /// The node that says it leads, in the highest term.
    pub fn leader(&self) -> Option<NodeId> {
        let since = Instant::now().checked_sub(MAX_VIEW_AGE)?;
        leader_view(&self.views(since)).map(|view| view.node)
    }

    /// Whether these nodes have one leader, are equally far, and owe nothing, as they have said since a moment.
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

/// The view of the node that says it leads, in the highest term.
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
        // A node that is down or does not answer leaves its last view to age.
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
