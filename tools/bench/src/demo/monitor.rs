//! Collects the figures for the demo's status line, from the cluster status of any reachable node and from the
//! receiver's log.

use std::collections::HashSet;
use std::time::Duration;

use campanile_client::Client;
use campanile_model::{NodeId, OccurrenceId};

use super::workload::{self, SharedSubmissions};
use crate::clock::{self, Micros};
use crate::cluster::ProcessCluster;
use crate::latency::Latencies;
use crate::receiver::Receiver;

/// Shorter than a display tick, so that the display does not lag.
const STATUS_TIMEOUT: Duration = Duration::from_millis(80);

pub struct Monitor<'a> {
    receiver: &'a Receiver,
    submissions: &'a SharedSubmissions,
    nodes: Vec<(NodeId, Client)>,
    down: Option<NodeId>,
    leader: Option<NodeId>,
    term: u64,
    live_runs: u64,
    /// How many deliveries have been read, their distinct occurrences, and how many were repeats.
    seen: usize,
    occurrences: HashSet<OccurrenceId>,
    repeats: usize,
    steady: Latencies,
    in_takeover: Latencies,
    killed_at: Option<Micros>,
    first_fire: Option<Micros>,
    announced: bool,
}

impl<'a> Monitor<'a> {
    pub fn new(cluster: &ProcessCluster, receiver: &'a Receiver, submissions: &'a SharedSubmissions) -> Self {
        let nodes = cluster.ids().into_iter().map(|id| (id, cluster.node(id).client.clone())).collect();
        Self {
            receiver,
            submissions,
            nodes,
            down: None,
            leader: None,
            term: 0,
            live_runs: 0,
            seen: 0,
            occurrences: HashSet::new(),
            repeats: 0,
            steady: Latencies::default(),
            in_takeover: Latencies::default(),
            killed_at: None,
            first_fire: None,
            announced: false,
        }
    }

    pub fn killed(&mut self, node: NodeId, at: Micros) {
        // Count earlier deliveries as before the kill.
        self.read_deliveries();
        self.down = Some(node);
        self.leader = None;
        self.killed_at = Some(at);
    }

    pub fn restarted(&mut self, node: NodeId) {
        self.down = self.down.filter(|down| *down != node);
    }

    /// Reads new deliveries and the cluster status. Returns a message once, when the new leader has first fired.
    pub async fn poll(&mut self) -> Option<String> {
        self.read_deliveries();
        for (id, client) in &self.nodes {
            if Some(*id) == self.down {
                continue;
            }
            let Ok(Ok(view)) = tokio::time::timeout(STATUS_TIMEOUT, client.cluster()).await else { continue };
            // A follower may still report the killed node as leader.
            if view.term >= self.term && view.leader.is_some() && view.leader != self.down {
                self.leader = view.leader;
                self.term = view.term;
                self.live_runs = view.live_runs;
                break;
            }
        }
        let leader = self.leader?;
        let took = self.takeover_ms().filter(|_| !self.announced)?;
        self.announced = true;
        Some(format!("node {leader} is leader in term {}: next on-time fire {took:.0} ms after the kill", self.term))
    }

    /// Adds the deliveries since the last call to the figures.
    pub fn read_deliveries(&mut self) {
        let new = self.receiver.deliveries_from(self.seen);
        self.seen += new.len();
        for delivery in new {
            if !self.occurrences.insert(delivery.occurrence) {
                self.repeats += 1;
                continue;
            }
            let due = Micros(delivery.scheduled_at.as_millis() * 1000);
            // Only a new leader can have fired what was due after the kill.
            if self.killed_at.is_some_and(|killed| due > killed) && self.first_fire.is_none() {
                self.first_fire = Some(delivery.received_at);
            }
            let overdue_by_the_kill = self.killed_at.is_some_and(|killed| {
                delivery.received_at > killed && self.first_fire.is_none_or(|first| due <= first)
            });
            let latencies = if overdue_by_the_kill { &mut self.in_takeover } else { &mut self.steady };
            latencies.record_us(delivery.lateness_us());
        }
    }

    pub fn status_line(&self) -> String {
        let now = clock::now();
        let due = workload::with(self.submissions, |submissions| {
            submissions.expected.occurrences().filter(|(id, _)| id.scheduled_at <= now).count()
        });
        let leader = self.leader.map_or("none".into(), |leader| format!("node {leader}"));
        format!(
            "leader {leader} term {} | due {due} received {} open {} | late {} | repeats {}",
            self.term,
            self.occurrences.len(),
            self.live_runs,
            self.steady,
            self.repeats,
        )
    }

    pub fn was_killed(&self) -> bool {
        self.killed_at.is_some()
    }

    /// Returns the time from the kill to the first delivery of an occurrence that came due after it.
    pub fn takeover_ms(&self) -> Option<f64> {
        Some(self.first_fire?.seconds_since(self.killed_at?) * 1000.0)
    }

    /// Returns the lateness of deliveries outside the failover.
    pub fn steady(&self) -> &Latencies {
        &self.steady
    }

    /// Returns the lateness of occurrences that were due while there was no leader.
    pub fn in_takeover(&self) -> &Latencies {
        &self.in_takeover
    }
}
