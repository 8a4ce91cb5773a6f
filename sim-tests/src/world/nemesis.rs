//! Injects the planned faults into the simulated cluster, and repairs them.

mod inject;
mod overlap;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use campanile_model::{Millis, NodeId};
use campanile_seam as seam;
use campanile_store::engine::MemDisk;
use madsim::runtime::{Handle, NodeHandle};
use rand::RngExt;
use tokio::sync::mpsc;

use super::cluster::{Cluster, NodeExit};
use super::network::Network;
use super::{api_address, peer_address};
use crate::history::{ClusterChange, Event, OmittedFault};
use crate::plan::{Candidates, Fault, NodeSelector, PlannedFault, both_ways, may_roll_back};
use crate::workload::operators::{Endpoint, Operators};
use crate::workload::receiver::Receiver;
use crate::workload::recorder::Recorder;

const OPERATOR: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 7, 1));
/// The delay before a node that exited on its own is restarted.
const RESTART_DELAY: Duration = Duration::from_millis(1500);
/// The reason recorded for a fault that found no node to affect.
const NO_TARGET: &str = "no matching node was running";

/// A scheduled action of the nemesis. A `usize` is the fault's index in the plan.
enum Step {
    Begin(usize),
    End(usize),
    /// Applies a repeating fault again.
    Repeat(usize),
    Restart(NodeId),
    /// Replaces a node that stopped with a corrupt or reverted disk.
    Replace(NodeId),
    /// Reconnects a node that a `flap` or `swizzle` fault isolated.
    Rejoin(usize, NodeId),
}

/// A fault that has begun.
struct ActiveFault {
    planned: PlannedFault,
    nodes: Vec<NodeId>,
    links: Vec<(NodeId, NodeId)>,
    /// Nodes to restart when the fault ends.
    down: Vec<NodeId>,
    /// What the node's disk goes back to when the fault ends.
    disk_copy: Option<MemDisk>,
    /// The machine that runs a second cluster until the fault ends.
    second_cluster: Option<madsim::task::NodeId>,
}

pub struct Nemesis {
    pub cluster: Cluster,
    network: Network,
    /// The machine that sends the operators' requests.
    operator: NodeHandle,
    operators: Operators,
    receiver: Receiver,
    recorder: Recorder,
    exits: mpsc::UnboundedReceiver<NodeExit>,
    plan: Vec<PlannedFault>,
    active: BTreeMap<usize, ActiveFault>,
    /// Pending steps, keyed by time in microseconds and then by sequence number.
    pending: BTreeMap<(u64, u64), Step>,
    sequence: u64,
    /// Nodes that are never restarted.
    lost: BTreeSet<NodeId>,
    /// The nodes whose removal has been requested.
    removed: BTreeSet<NodeId>,
    /// Nodes whose disks have gone back to a copy.
    reverted: BTreeSet<NodeId>,
    /// The blocked links, as last recorded.
    blocked_links: Vec<(NodeId, NodeId)>,
    /// The number of planned faults that had nothing to affect, by kind and reason.
    omitted: BTreeMap<(&'static str, &'static str), u64>,
    faults_ended: bool,
}

impl Nemesis {
    pub fn new(
        cluster: Cluster,
        exits: mpsc::UnboundedReceiver<NodeExit>,
        receiver: Receiver,
        recorder: Recorder,
        plan: Vec<PlannedFault>,
    ) -> Self {
        let network = Network::healthy();
        let operator = Handle::current().create_node().name("operator").ip(OPERATOR).build();
        let operators = Operators::new(recorder.clone(), peer_address);
        Self {
            cluster,
            network,
            operator,
            operators,
            receiver,
            recorder,
            exits,
            plan,
            active: BTreeMap::new(),
            pending: BTreeMap::new(),
            sequence: 0,
            lost: BTreeSet::new(),
            removed: BTreeSet::new(),
            reverted: BTreeSet::new(),
            blocked_links: Vec::new(),
            omitted: BTreeMap::new(),
            faults_ended: false,
        }
    }

    /// Returns the planned faults that had nothing to affect.
    pub fn omitted(&self) -> Vec<OmittedFault> {
        let to_omitted = |((fault, why), count): (&(&str, &str), &u64)| OmittedFault {
            fault: (*fault).to_owned(),
            count: *count,
            why: (*why).to_owned(),
        };
        self.omitted.iter().map(to_omitted).collect()
    }

    /// Records the set of blocked links if it has changed.
    fn record_links(&mut self) {
        let blocked_links = self.network.blocked_links(&self.cluster);
        if blocked_links != self.blocked_links {
            self.recorder.record(Event::Links { silent: blocked_links.clone() });
            self.blocked_links = blocked_links;
        }
    }

    fn schedule(&mut self, after: Duration, step: Step) {
        let at = self.recorder.now() + u64::try_from(after.as_micros()).unwrap_or(u64::MAX);
        self.sequence += 1;
        self.pending.insert((at, self.sequence), step);
    }

    /// Runs the plan for `span`.
    pub async fn run(&mut self, span: Duration) {
        for id in 0..self.plan.len() {
            self.schedule(self.plan[id].at.to_std(), Step::Begin(id));
        }
        let end = self.recorder.now() + u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
        self.run_until(end).await;
    }

    /// Waits for `span` without starting new faults. Restarts nodes that exit on their own.
    pub async fn wait(&mut self, span: Duration) {
        let end = self.recorder.now() + u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
        self.run_until(end).await;
    }

    async fn run_until(&mut self, end: u64) {
        loop {
            let now = self.recorder.now();
            if now >= end {
                return;
            }
            let next = self.pending.keys().next().map_or(end, |(at, _)| (*at).min(end));
            if next > now {
                let wait = tokio::time::sleep(Duration::from_micros(next - now));
                tokio::select! {
                    biased;
                    Some(exit) = self.exits.recv() => self.on_exit(&exit),
                    () = wait => {}
                }
                continue;
            }
            if let Some((_, step)) = self.pending.pop_first() {
                self.step(step).await;
            }
        }
    }

    fn on_exit(&mut self, exit: &NodeExit) {
        self.cluster.on_exit(exit.node);
        if !exit.is_graceful {
            // After a failure of any kind, unsynced writes may be lost.
            self.cluster.lose_unsynced(exit.node);
        }
        if self.lost.contains(&exit.node) {
            return;
        }
        let refuses_for_good = self.faults_ended && !exit.is_graceful && self.reverted.contains(&exit.node);
        if refuses_for_good || self.cluster.hosts.get(&exit.node).is_some_and(|host| host.disk.is_damaged()) {
            return self.schedule(RESTART_DELAY, Step::Replace(exit.node));
        }
        let is_kept_down = self.active.values().any(|active| active.down.contains(&exit.node));
        if !is_kept_down {
            self.schedule(RESTART_DELAY, Step::Restart(exit.node));
        }
    }

    async fn step(&mut self, step: Step) {
        match step {
            Step::Begin(_) if self.faults_ended => {}
            Step::Begin(id) => self.begin(id),
            Step::End(id) => self.end(id),
            Step::Repeat(id) => self.repeat(id),
            Step::Restart(node) => self.start(node),
            Step::Replace(node) => self.replace(node, true),
            Step::Rejoin(id, node) => self.rejoin(id, node),
        }
        self.record_links();
    }

    /// Restarts a node unless it is lost, or a fault keeps it down.
    fn start(&mut self, node: NodeId) {
        if !self.lost.contains(&node) && !self.active.values().any(|active| active.down.contains(&node)) {
            self.cluster.start(node);
        }
    }

    fn candidates(&self) -> Candidates {
        Candidates { running: self.cluster.running(), leader: self.cluster.leader() }
    }

    fn resolve(&self, selector: NodeSelector) -> Option<NodeId> {
        let mut candidates = self.candidates();
        // A removed node goes on running, but has no role.
        if selector.id().is_none() {
            let members = self.cluster.members();
            candidates.running.retain(|node| !self.removed.contains(node) || members.contains(node));
        }
        candidates.one(selector, &mut seam::rng())
    }

    fn begin(&mut self, id: usize) {
        let planned = self.plan[id].clone();
        let active = match self.inject(&planned) {
            Ok(active) => active,
            Err(why) => {
                *self.omitted.entry((planned.fault.name(), why)).or_default() += 1;
                return;
            }
        };
        for (from, to) in active.links.clone() {
            self.network.cut(&self.cluster, from, to);
        }
        self.receiver.begin(id, &planned.fault);
        self.recorder.record(Event::FaultBegins { id, planned: planned.clone(), nodes: active.nodes.clone() });
        if matches!(planned.fault, Fault::LoseNode { .. }) {
            // This fault is never repaired.
            return;
        }
        let nodes = active.nodes.clone();
        self.active.insert(id, active);
        self.set_strongest(&planned.fault, &nodes);
        if let Some(duration) = planned.duration {
            self.schedule(duration.to_std(), Step::End(id));
        }
        if planned.fault.every().is_some() {
            self.repeat(id);
        }
    }

    /// Applies a repeating fault to its next node.
    fn repeat(&mut self, id: usize) {
        let Some(active) = self.active.get_mut(&id) else { return };
        let Some(every) = active.planned.fault.every().map(Millis::to_std) else { return };
        let Some(node) = active.nodes.first().copied() else { return };
        match active.planned.fault {
            Fault::Flap { .. } | Fault::Swizzle { .. } => {
                active.nodes.rotate_left(1);
                let others: Vec<NodeId> = self.cluster.hosts.keys().copied().filter(|other| *other != node).collect();
                let links = both_ways(&[node], &others);
                active.links.extend(links.iter().copied());
                for (from, to) in links {
                    self.network.cut(&self.cluster, from, to);
                }
                let rejoin_after = every / 2 + every.mul_f64(f64::from(seam::rng().random_range(0..100_u32)) / 100.0);
                self.schedule(rejoin_after, Step::Rejoin(id, node));
            }
            Fault::RollingRestart { .. } => {
                active.nodes.remove(0);
                self.cluster.kill(node);
                self.schedule(every / 2, Step::Restart(node));
            }
            Fault::RollingUpgrade { .. } => {
                active.nodes.remove(0);
                let outdated = self.cluster.outdated();
                // Roll a node back only if it has another turn in which to be upgraded.
                let rolls_back = active.nodes.contains(&node) && may_roll_back(&self.cluster.members(), &outdated);
                if (outdated.contains(&node) || rolls_back) && self.cluster.toggle_build(node) {
                    self.schedule(every / 2, Step::Restart(node));
                }
            }
            _ => {
                self.cluster.kill(node);
                self.schedule(every / 2, Step::Restart(node));
            }
        }
        self.schedule(every, Step::Repeat(id));
    }

    fn rejoin(&mut self, id: usize, node: NodeId) {
        let Some(active) = self.active.get_mut(&id) else { return };
        let (to_restore, keep) =
            std::mem::take(&mut active.links).into_iter().partition(|(from, to)| *from == node || *to == node);
        let to_restore: Vec<(NodeId, NodeId)> = to_restore;
        active.links = keep;
        for (from, to) in to_restore {
            self.network.restore(&self.cluster, from, to);
        }
    }

    fn end(&mut self, id: usize) {
        let Some(active) = self.active.remove(&id) else { return };
        for (from, to) in &active.links {
            self.network.restore(&self.cluster, *from, *to);
        }
        for node in &active.down {
            self.start(*node);
        }
        match active.planned.fault {
            Fault::PeerPortClosed { .. } | Fault::WrongAddress { .. } => {
                active.nodes.iter().for_each(|node| self.network.open_peer_port(*node));
            }
            Fault::RollingUpgrade { .. } => self.cluster.upgrade_all(),
            _ => {}
        }
        if let Some(copy) = &active.disk_copy {
            self.revert_disk(active.nodes[0], copy);
        }
        if let Some(machine) = active.second_cluster {
            Handle::current().kill(machine);
            self.replace(active.nodes[0], true);
        }
        if !self.set_strongest(&active.planned.fault, &active.nodes) {
            self.repair(&active.planned.fault, &active.nodes);
        }
        self.receiver.end(id);
        self.recorder.record(Event::FaultEnds { id });
    }

    fn revert_disk(&mut self, node: NodeId, copy: &MemDisk) {
        self.cluster.power_cut(node);
        let Some(host) = self.cluster.hosts.get(&node) else { return };
        host.disk.go_back_to(copy);
        self.reverted.insert(node);
        self.start(node);
    }

    /// Ends every fault. Returns the nodes that run afterwards, which are all except the lost ones.
    pub fn end_all(&mut self) -> Vec<NodeId> {
        self.faults_ended = true;
        self.pending.clear();
        for id in self.active.keys().copied().collect::<Vec<_>>() {
            self.end(id);
        }
        // Cancel pending sync failures. Otherwise a paused or idle node would hit one after the cluster is declared
        // healed.
        self.cluster.hosts.values().for_each(|host| host.disk.cancel_sync_failure());
        self.record_links();
        self.receiver.heal();
        let nodes = self.cluster.hosts.keys().copied().filter(|node| !self.lost.contains(node)).collect::<Vec<_>>();
        for node in &nodes {
            self.cluster.start(*node);
        }
        nodes
    }

    /// Waits until no node is shutting down, or until `timeout`. The cluster is not healed while a node is still
    /// stopping.
    pub async fn wait_for_shutdowns(&mut self, timeout: Duration) {
        let end = self.recorder.now() + u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX);
        while self.cluster.is_any_stopping() && self.recorder.now() < end {
            self.wait(RESTART_DELAY).await;
        }
    }

    /// Waits until no membership change is in progress. Returns `false` on timeout.
    pub async fn wait_for_operators(&mut self, timeout: Duration) -> bool {
        let end = self.recorder.now() + u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX);
        while self.operators.are_busy() && self.recorder.now() < end {
            self.wait(RESTART_DELAY).await;
        }
        !self.operators.are_busy()
    }

    /// Removes a node from the cluster. If its disk was wiped, adds a new node first.
    fn replace(&mut self, node: NodeId, wiped: bool) {
        self.removed.insert(node);
        let replacement = wiped.then(|| self.cluster.next_id());
        if wiped {
            self.cluster.discard(node);
        }
        if let Some(replacement) = replacement {
            self.cluster.add(replacement);
        }
        let added = replacement.map(|id| ClusterChange::AddNode { id });
        let changes = added.into_iter().chain([ClusterChange::RemoveNode { id: node }]).collect();
        self.change_members(self.endpoints(None), changes);
    }

    /// Returns the endpoints of all running nodes other than `except`.
    fn endpoints(&self, except: Option<NodeId>) -> Vec<Endpoint> {
        let running = self.cluster.running().into_iter().filter(|node| Some(*node) != except);
        running.map(|node| (node, api_address(node))).collect()
    }

    fn change_members(&self, endpoints: Vec<Endpoint>, changes: Vec<ClusterChange>) {
        let operators = self.operators.clone();
        self.operator.spawn(async move { operators.change_members(endpoints, changes).await });
    }
}
