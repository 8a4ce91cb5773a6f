//! Finds what slows down or stops this node's part in consensus, for its log, `cluster status` and `doctor`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::NodeId;
use campanile_model::api::Warning;
use campanile_raft::{Replica, Status, Transfer};

/// How long entries may wait without any being applied.
const MAX_STANDSTILL: Duration = Duration::from_secs(5);
/// A warning that lasts, or comes and goes, is logged this often.
const LOG_INTERVAL: Duration = Duration::from_secs(600);

pub struct Warnings {
    /// The peer addresses in the node's configuration.
    listed: BTreeMap<NodeId, String>,
    current: Arc<Mutex<Vec<Warning>>>,
    /// The applied index while entries wait, and since when it has been that.
    standstill: Option<(u64, Instant)>,
    logged_at: BTreeMap<String, Instant>,
}

impl Warnings {
    pub fn new(listed: BTreeMap<NodeId, String>, current: Arc<Mutex<Vec<Warning>>>) -> Self {
        Self { listed, current, standstill: None, logged_at: BTreeMap::new() }
    }

    pub fn refresh(&mut self, replica: &Replica, status: &Status) {
        let now = replica.clock().instant();
        let found = [
            slow_link(replica, status),
            slow_disk(replica),
            self.standstill(status, now),
            self.other_addresses(status),
            self.lists_only_itself(status),
            other_cluster(status),
            name_lookup(status),
            wrong_clock(replica, status),
        ];
        let found: Vec<Warning> = found.into_iter().flatten().chain(transfers(status)).collect();
        for Warning { code, message, .. } in &found {
            if self.logged_at.get(code).is_none_or(|at| now >= *at + LOG_INTERVAL) {
                self.logged_at.insert(code.clone(), now);
                tracing::warn!(code, "{message}");
            }
        }
        *self.current.lock().unwrap_or_else(PoisonError::into_inner) = found;
    }

    fn standstill(&mut self, status: &Status, now: Instant) -> Option<Warning> {
        let earlier = self.standstill.filter(|(applied, _)| *applied == status.applied);
        let is_waiting = status.leader.is_some() && status.last_log > status.applied;
        self.standstill = is_waiting.then(|| earlier.unwrap_or((status.applied, now)));
        let waited = now.saturating_duration_since(self.standstill?.1);
        (waited >= MAX_STANDSTILL).then(|| {
            let message = format!(
                "no entry has been committed and applied for {} s: check the nodes' disks and links",
                waited.as_secs()
            );
            Warning::new("not_committing", message)
        })
    }

    fn other_addresses(&self, status: &Status) -> Option<Warning> {
        let mut silent = status.nodes.iter().filter(|node| node.reachable == Some(false));
        silent.find(|node| self.listed.get(&node.id).is_some_and(|listed| *listed != node.peer))?;
        let stored: Vec<String> = status.nodes.iter().map(|node| format!("{}={}", node.id, node.peer)).collect();
        let message = format!(
            "--cluster is ignored: the nodes use the addresses that the cluster has stored, {}. Give a majority those \
             addresses back; or stop all nodes, and run `campanile restore` for each, with the new --cluster and from \
             the data directory whose log is longest",
            stored.join(",")
        );
        Some(Warning::new("other_addresses", message))
    }

    fn lists_only_itself(&self, status: &Status) -> Option<Warning> {
        if status.nodes.len() < 2 || !self.listed.keys().eq([&status.node]) {
            return None;
        }
        let members: Vec<String> = status.nodes.iter().map(|node| format!("{}={}", node.id, node.peer)).collect();
        let message = format!(
            "its --cluster lists only itself, so with an empty disk it would found a second cluster: set it to {}, and \
             restart the node",
            members.join(",")
        );
        Some(Warning::new("lists_only_itself", message))
    }
}

fn other_cluster(status: &Status) -> Option<Warning> {
    let message = format!(
        "another cluster calls it as a member: the nodes of cluster {} may fire the same tasks, or this node may have \
         the wrong data directory. Stop the wrong ones",
        status.foreign_caller?
    );
    Some(Warning::new("other_cluster", message))
}

fn name_lookup(status: &Status) -> Option<Warning> {
    let (node, why) = status.nodes.iter().find_map(|node| Some((node, node.probe.lookup_error.as_ref()?)))?;
    let message = format!(
        "a DNS lookup is slow or fails: for node {} at {}, {why}. It uses the last good addresses of its peers, but \
         webhooks wait or fail; check the name servers",
        node.id, node.peer
    );
    Some(Warning::new("name_lookup", message))
}

fn slow_link(replica: &Replica, status: &Status) -> Option<Warning> {
    // Two followers do not measure the link between them while they have a leader.
    let is_measured = |node: &NodeId| status.leader.is_none_or(|leader| leader == status.node || leader == *node);
    let nodes = status.nodes.iter().map(|node| node.id).filter(is_measured);
    let (round_trip, node) = nodes.map(|node| (replica.round_trip(node), node)).max()?;
    let advice = too_slow(replica, round_trip, replica.timing().max_round_trip())?;
    Some(Warning::new("slow_link", format!("a round trip to node {node} takes {advice}")))
}

fn slow_disk(replica: &Replica) -> Option<Warning> {
    let advice = too_slow(replica, replica.metrics().syncs.typical(), replica.timing().max_sync())?;
    Some(Warning::new("slow_disk", format!("a sync of the disk takes {advice}")))
}

/// Names the settings for a measurement that is clearly over its limit.
fn too_slow(replica: &Replica, measured: Duration, limit: Duration) -> Option<String> {
    (measured > limit * 5 / 4).then(|| {
        let [measured, limit] = [measured, limit].map(|span| span.as_millis().max(1));
        let needed = (replica.timing().election_max.as_millis() * measured * 5 / 4 / limit).next_multiple_of(100);
        format!(
            "{measured} ms, and the settings allow {limit} ms: start all nodes with --election-min {}ms --election-max \
             {needed}ms",
            needed / 2
        )
    })
}

fn wrong_clock(replica: &Replica, status: &Status) -> Option<Warning> {
    let message = if status.leader == Some(status.node) {
        replica
            .is_clock_rejected()
            .then_some("its clock is too far from those of the other voters, so it fires and writes nothing")
    } else {
        replica
            .cluster_clock()
            .is_corrected()
            .then_some("its clock is too far from the leader's, so it uses the leader's time and cannot lead")
    };
    Some(Warning::new("wrong_clock", format!("{}: check that NTP is running", message?)))
}

fn transfers(status: &Status) -> impl Iterator<Item = Warning> {
    status.nodes.iter().filter_map(|node| {
        Some(match node.transfer.as_ref()? {
            Transfer::Sending => Warning::new("snapshot_sending", format!("node {} is being sent a snapshot", node.id)),
            Transfer::Refused(why) => Warning::new(
                "snapshot_refused",
                format!("node {} cannot catch up, because it refuses the {why}", node.id),
            ),
        })
    })
}
