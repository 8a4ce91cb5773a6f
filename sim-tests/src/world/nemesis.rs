//! Does to the cluster what the plan says, and undoes it.

mod striking;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use campanile_model::{Millis, NodeId};
use campanile_seam as seam;
use madsim::runtime::{Handle, NodeHandle};
use rand::RngExt;
use tokio::sync::mpsc;

use super::cluster::{Cluster, Ended};
use super::network::Network;
use super::{api_address, peer_address};
use crate::drive::operators::{Helper, Operators};
use crate::drive::receiver::Receiver;
use crate::drive::recorder::Recorder;
use crate::history::{Event, LeftOut, Wanted};
use crate::plan::{Fault, PlannedFault, RoleOf, Who, both_ways, may_go_back};

const OPERATOR: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 7, 1));
/// Between the end of a node by itself and its restart.
const RESTART: Duration = Duration::from_millis(1500);
/// Why a fault strikes nobody.
const NOBODY: &str = "there was no node to strike";

/// A step of a fault: what is done now, and what later.
enum Step {
    Begin(usize),
    End(usize),
    /// A repeating fault strikes again.
    Again(usize),
    Restart(NodeId),
    /// The disk of a node that stopped lies: the operator replaces it.
    Replace(NodeId),
    /// Isolation of a flapping or swizzled node ends.
    Rejoin(usize, NodeId),
}

/// A fault that has begun.
struct Active {
    planned: PlannedFault,
    nodes: Vec<NodeId>,
    links: Vec<(NodeId, NodeId)>,
    /// Nodes that are to be started again at its end.
    down: Vec<NodeId>,
}

pub struct Nemesis {
    pub cluster: Cluster,
    network: Network,
    /// The machine operators sit at.
    operator: NodeHandle,
    operators: Operators,
    receiver: Receiver,
    recorder: Recorder,
    endings: mpsc::UnboundedReceiver<Ended>,
    plan: Vec<PlannedFault>,
    active: BTreeMap<usize, Active>,
    /// Steps to come, by time in microseconds and order of planning.
    agenda: BTreeMap<(u64, u64), Step>,
    planned: u64,
    /// Nodes that never come back.
    lost: BTreeSet<NodeId>,
    /// The silent links as they were last recorded.
    silent: Vec<(NodeId, NodeId)>,
    /// Planned faults that struck nobody, by kind and reason.
    missed: BTreeMap<(&'static str, &'static str), u64>,
    over: bool,
}

impl Nemesis {
    pub fn new(
        cluster: Cluster,
        endings: mpsc::UnboundedReceiver<Ended>,
        receiver: Receiver,
        recorder: Recorder,
        plan: Vec<PlannedFault>,
    ) -> Self {
        let network = Network::usual();
        let operator = Handle::current().create_node().name("operator").ip(OPERATOR).build();
        let operators = Operators::new(recorder.clone(), peer_address);
        let (active, agenda, planned, lost, silent, missed, over) = Default::default();
        Self {
            cluster,
            network,
            operator,
            operators,
            receiver,
            recorder,
            endings,
            plan,
            active,
            agenda,
            planned,
            lost,
            silent,
            missed,
            over,
        }
    }

    /// Planned faults that struck nobody.
    pub fn missed(&self) -> Vec<LeftOut> {
        let left_out = |((fault, why), count): (&(&str, &str), &u64)| LeftOut {
            fault: (*fault).to_owned(),
            count: *count,
            why: (*why).to_owned(),
        };
        self.missed.iter().map(left_out).collect()
    }

    /// Records which links are silent, if they have changed.
    fn note_links(&mut self) {
        let silent = self.network.silent(&self.cluster);
        if silent != self.silent {
            self.recorder.record(Event::Links { silent: silent.clone() });
            self.silent = silent;
        }
    }

    fn later(&mut self, after: Duration, step: Step) {
        let at = self.recorder.now() + u64::try_from(after.as_micros()).unwrap_or(u64::MAX);
        self.planned += 1;
        self.agenda.insert((at, self.planned), step);
    }

    /// Carries the plan out for so long.
    pub async fn run(&mut self, span: Duration) {
        for id in 0..self.plan.len() {
            self.later(self.plan[id].at.to_std(), Step::Begin(id));
        }
        let end = self.recorder.now() + u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
        self.until(end).await;
    }

    /// Goes on without new faults; what ends by itself is started again.
    pub async fn tend(&mut self, span: Duration) {
        let end = self.recorder.now() + u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
        self.until(end).await;
    }

    async fn until(&mut self, end: u64) {
        loop {
            let now = self.recorder.now();
            if now >= end {
                return;
            }
            let next = self.agenda.keys().next().map_or(end, |(at, _)| (*at).min(end));
            if next > now {
                let wait = tokio::time::sleep(Duration::from_micros(next - now));
                tokio::select! {
                    biased;
                    Some(ended) = self.endings.recv() => self.ended(&ended),
                    () = wait => {}
                }
                continue;
            }
            if let Some((_, step)) = self.agenda.pop_first() {
                self.step(step).await;
            }
        }
    }

    fn ended(&mut self, ended: &Ended) {
        self.cluster.note_ended(ended.node);
        if !ended.asked {
            // Whatever made it end, what it had not synced may be gone.
            self.cluster.lose_unsynced(ended.node);
        }
        if self.lost.contains(&ended.node) {
            return;
        }
        if self.cluster.hosts.get(&ended.node).is_some_and(|host| host.disk.is_damaged()) {
            return self.later(RESTART, Step::Replace(ended.node));
        }
        let held = self.active.values().any(|active| active.down.contains(&ended.node));
        if !held {
            self.later(RESTART, Step::Restart(ended.node));
        }
    }

    async fn step(&mut self, step: Step) {
        match step {
            Step::Begin(_) if self.over => {}
            Step::Begin(id) => self.begin(id),
            Step::End(id) => self.end(id),
            Step::Again(id) => self.again(id),
            Step::Restart(node) => self.start(node),
            Step::Replace(node) => self.replace(node, true),
            Step::Rejoin(id, node) => self.rejoin(id, node),
        }
        self.note_links();
    }

    /// Starts a node again, unless it is lost.
    fn start(&mut self, node: NodeId) {
        if !self.lost.contains(&node) {
            self.cluster.start(node);
        }
    }

    fn find(&self, who: Who) -> Option<NodeId> {
        let running = self.cluster.running();
        match who {
            Who::Node(node) => running.contains(&node).then_some(node),
            Who::Role(RoleOf::Leader) => self.cluster.leader(),
            Who::Role(RoleOf::Follower) => {
                let leader = self.cluster.leader();
                running.into_iter().find(|node| Some(*node) != leader)
            }
            Who::Role(RoleOf::Any) => {
                if running.is_empty() {
                    None
                } else {
                    Some(running[seam::rng().random_range(0..running.len())])
                }
            }
        }
    }

    fn begin(&mut self, id: usize) {
        let planned = self.plan[id].clone();
        let active = match self.strike(&planned) {
            Ok(active) => active,
            Err(why) => {
                *self.missed.entry((planned.fault.name(), why)).or_default() += 1;
                return;
            }
        };
        for (from, to) in active.links.clone() {
            self.network.cut(&self.cluster, from, to);
        }
        self.receiver.begin(id, &planned.fault);
        self.recorder.record(Event::FaultBegins { id, planned: planned.clone(), nodes: active.nodes.clone() });
        if matches!(planned.fault, Fault::LoseNode { .. }) {
            // It never ends.
            return;
        }
        self.active.insert(id, active);
        if let Some(lasts) = planned.lasts {
            self.later(lasts.to_std(), Step::End(id));
        }
        if planned.fault.every().is_some() {
            self.again(id);
        }
    }

    /// A repeating fault strikes its next node.
    fn again(&mut self, id: usize) {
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
                let back = every / 2 + every.mul_f64(f64::from(seam::rng().random_range(0..100_u32)) / 100.0);
                self.later(back, Step::Rejoin(id, node));
            }
            Fault::RollingRestart { .. } => {
                active.nodes.remove(0);
                self.cluster.kill(node);
                self.later(every / 2, Step::Restart(node));
            }
            Fault::RollingUpgrade { .. } => {
                active.nodes.remove(0);
                let behind = self.cluster.behind();
                // Back only if its turn to go on comes again.
                let goes_back = active.nodes.contains(&node) && may_go_back(&self.cluster.members(), &behind);
                if (behind.contains(&node) || goes_back) && self.cluster.change_build(node) {
                    self.later(every / 2, Step::Restart(node));
                }
            }
            _ => {
                self.cluster.kill(node);
                self.later(every / 2, Step::Restart(node));
            }
        }
        self.later(every, Step::Again(id));
    }

    fn rejoin(&mut self, id: usize, node: NodeId) {
        let Some(active) = self.active.get_mut(&id) else { return };
        let (mend, keep) =
            std::mem::take(&mut active.links).into_iter().partition(|(from, to)| *from == node || *to == node);
        let mend: Vec<(NodeId, NodeId)> = mend;
        active.links = keep;
        for (from, to) in mend {
            self.network.mend(&self.cluster, from, to);
        }
    }

    fn end(&mut self, id: usize) {
        let Some(active) = self.active.remove(&id) else { return };
        for (from, to) in &active.links {
            self.network.mend(&self.cluster, *from, *to);
        }
        for node in &active.down {
            self.start(*node);
        }
        for node in &active.nodes {
            match active.planned.fault {
                Fault::PeerPortClosed { .. } => self.network.open(*node),
                Fault::WrongAddress { .. } => {
                    self.network.open(*node);
                    self.cluster.move_peer_port(*node, false);
                }
                _ => {}
            }
            let Some(host) = self.cluster.hosts.get(node) else { continue };
            match active.planned.fault {
                Fault::Pause { .. } => self.cluster.resume(*node),
                Fault::SlowDisk { .. } => super::cluster::usual_disk(&host.disk),
                Fault::DiskErrors { .. } => host.disk.set_failing(false),
                Fault::DiskFull { .. } => host.disk.set_full(false),
                Fault::ClockJump { .. } => self.cluster.shift_clock(*node, 0),
                Fault::ClockDrift { .. } => self.cluster.drift_clocks(*node, 0),
                Fault::ClockFreeze { .. } => host.clock.thaw(),
                _ => {}
            }
        }
        match active.planned.fault {
            Fault::Loss { .. } => self.network.lose(0),
            Fault::Delay { .. } => self.network.no_delay(),
            Fault::Replay { .. } => seam::links::set_replay(0),
            Fault::RollingUpgrade { .. } => self.cluster.upgrade_all(),
            _ => {}
        }
        self.receiver.end(id);
        self.recorder.record(Event::FaultEnds { id });
    }

    /// Ends every fault. The nodes that run afterwards: all but the lost.
    pub fn end_all(&mut self) -> Vec<NodeId> {
        self.over = true;
        self.agenda.clear();
        for id in self.active.keys().copied().collect::<Vec<_>>() {
            self.end(id);
        }
        // A node that stood still or had nothing to write would be struck when all is said to be well.
        self.cluster.hosts.values().for_each(|host| host.disk.spare_next_sync());
        self.note_links();
        self.receiver.heal();
        let nodes = self.cluster.hosts.keys().copied().filter(|node| !self.lost.contains(node)).collect::<Vec<_>>();
        for node in &nodes {
            self.cluster.start(*node);
        }
        nodes
    }

    /// Waits for those that were asked to end and are still about it: until they are back, not all is healed.
    pub async fn see_out(&mut self, within: Duration) {
        let end = self.recorder.now() + u64::try_from(within.as_micros()).unwrap_or(u64::MAX);
        while self.cluster.is_any_stopping() && self.recorder.now() < end {
            self.tend(RESTART).await;
        }
    }

    /// Waits until nobody tries to change the members any more. Answers whether it is so.
    pub async fn see_operators_out(&mut self, within: Duration) -> bool {
        let end = self.recorder.now() + u64::try_from(within.as_micros()).unwrap_or(u64::MAX);
        while self.operators.are_busy() && self.recorder.now() < end {
            self.tend(RESTART).await;
        }
        !self.operators.are_busy()
    }

    /// Takes a node out of the cluster; if its disk was lost, a new one takes its place.
    fn replace(&mut self, node: NodeId, wiped: bool) {
        let newcomer = wiped.then(|| self.cluster.next_id());
        if wiped {
            self.cluster.discard(node);
        }
        if let Some(newcomer) = newcomer {
            self.cluster.add(newcomer);
        }
        let added = newcomer.map(|id| Wanted::AddNode { id });
        let wanted = added.into_iter().chain([Wanted::RemoveNode { id: node }]).collect();
        self.operate(self.helpers(None), wanted);
    }

    /// Who can be asked: all that run, but one.
    fn helpers(&self, but: Option<NodeId>) -> Vec<Helper> {
        let running = self.cluster.running().into_iter().filter(|node| Some(*node) != but);
        running.map(|node| (node, api_address(node))).collect()
    }

    fn operate(&self, helpers: Vec<Helper>, wanted: Vec<Wanted>) {
        let operators = self.operators.clone();
        self.operator.spawn(async move { operators.change_members(helpers, wanted).await });
    }
}
