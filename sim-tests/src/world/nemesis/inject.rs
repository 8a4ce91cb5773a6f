//! Applies each kind of fault to the simulated cluster.

use campanile_model::NodeId;
use campanile_seam::{self as seam, supervisor::breaks};
use rand::RngExt;
use rand::seq::SliceRandom;

use super::{ActiveFault, NO_TARGET, Nemesis};
use crate::history::ClusterChange;
use crate::plan::{Fault, NodeSelector, PlannedFault, both_ways, one_way};
use crate::scenario::faults::COMPONENTS;
use crate::world::api_address;

impl Nemesis {
    /// Injects a fault. Returns the affected nodes and links, or the reason why it had nothing to affect.
    pub(super) fn inject(&mut self, planned: &PlannedFault) -> Result<ActiveFault, &'static str> {
        let all: Vec<NodeId> = self.cluster.hosts.keys().copied().collect();
        let others = |node: NodeId| -> Vec<NodeId> { all.iter().copied().filter(|other| *other != node).collect() };
        let mut active = ActiveFault {
            planned: planned.clone(),
            nodes: Vec::new(),
            links: Vec::new(),
            down: Vec::new(),
            disk_copy: None,
            second_cluster: None,
        };
        let mut select = |nemesis: &Self, selector: NodeSelector| -> Result<NodeId, &'static str> {
            let node = nemesis.resolve(selector).ok_or(NO_TARGET)?;
            active.nodes.push(node);
            Ok(node)
        };
        match &planned.fault {
            Fault::Partition { side } => {
                let [side] = self.candidates().lists([side], &mut seam::rng()).ok_or(NO_TARGET)?;
                let rest = all.iter().filter(|node| !side.contains(node));
                active.links = both_ways(&side, &rest.copied().collect::<Vec<_>>());
                active.nodes = side;
            }
            Fault::OneWay { from, to } => {
                let [from, to] = self.candidates().lists([from, to], &mut seam::rng()).ok_or(NO_TARGET)?;
                active.links = one_way(&from, &to);
                active.nodes = from;
            }
            Fault::Isolate { node } | Fault::Clog { node } => {
                let node = select(self, *node)?;
                active.links = both_ways(&[node], &others(node));
            }
            Fault::InboundCut { node } => {
                let node = select(self, *node)?;
                active.links = others(node).into_iter().map(|other| (other, node)).collect();
            }
            Fault::OutboundCut { node } => {
                let node = select(self, *node)?;
                active.links = others(node).into_iter().map(|other| (node, other)).collect();
            }
            Fault::PeerPortClosed { node } => {
                let node = select(self, *node)?;
                self.network.close_peer_port(node);
            }
            Fault::WrongAddress { node } => {
                let node = select(self, *node)?;
                self.network.close_peer_port(node);
                self.cluster.move_peer_port(node, true);
            }
            Fault::LeaderInMinority | Fault::LeaderInMajority => {
                let leader = self.cluster.leader().ok_or(NO_TARGET)?;
                let mut rest = others(leader);
                rest.shuffle(&mut seam::rng());
                let quorum = all.len() / 2 + 1;
                let side_size = if planned.fault == Fault::LeaderInMinority { all.len() - quorum } else { quorum };
                let mut side = vec![leader];
                side.extend(rest.drain(..side_size.saturating_sub(1)));
                active.links = both_ways(&side, &rest);
                active.nodes = side;
            }
            Fault::Flap { node, .. } => {
                select(self, *node)?;
            }
            Fault::Swizzle { .. } => {
                active.nodes = all.clone();
                active.nodes.shuffle(&mut seam::rng());
            }
            // `set_strongest` applies these.
            Fault::Loss { .. } | Fault::Delay { .. } | Fault::Replay { .. } => {}
            Fault::SlowLookups { .. } | Fault::FailingLookups => {}
            // The disk of a node that is down is slow when the node comes back.
            Fault::SlowDisk { node: NodeSelector::Node(node), .. } if all.contains(node) => active.nodes.push(*node),
            Fault::SlowDisk { node, .. } | Fault::ClockJump { node, .. } | Fault::ClockDrift { node, .. } => {
                select(self, *node)?;
            }
            Fault::Kill { node } => {
                let node = select(self, *node)?;
                self.cluster.kill(node);
                active.down.push(node);
            }
            Fault::PowerCut { node } => {
                let node = select(self, *node)?;
                self.cluster.power_cut(node);
                active.down.push(node);
            }
            Fault::PowerCutAll => {
                for node in self.cluster.running() {
                    self.cluster.power_cut(node);
                    active.nodes.push(node);
                    active.down.push(node);
                }
            }
            Fault::RollingRestart { .. } => active.nodes = self.cluster.running(),
            Fault::RollingUpgrade { back, .. } => {
                self.cluster.release_newest_build();
                let all = self.cluster.outdated();
                // Upgrade only half before rolling back. With all nodes upgraded, the feature level may rise, which
                // forbids a rollback.
                let half = &all[..if *back { all.len() / 2 } else { 0 }];
                active.nodes = [half, half, &all].concat();
            }
            Fault::RestartStorm { node, .. } => {
                select(self, *node)?;
            }
            Fault::Pause { node } => {
                let node = select(self, *node)?;
                self.cluster.pause(node);
            }
            Fault::Panic { node, part } => {
                let node = select(self, *node)?;
                let machine = self.cluster.hosts[&node].machine;
                let mut components = breaks::components(machine);
                components.sort_by_key(|name| COMPONENTS.iter().position(|known| known == name));
                let random_index = seam::rng().random_range(0..components.len().max(1));
                let chosen = match part {
                    Some(named) => components.iter().find(|part| **part == named.as_str()),
                    None => components.get(random_index),
                };
                let part = chosen.ok_or("the node had not started that component yet")?;
                breaks::panic_in(machine, part);
            }
            Fault::Terminate { node } => {
                let node = select(self, *node)?;
                self.cluster.terminate(node);
                active.down.push(node);
            }
            Fault::LoseNode { node } => {
                let named = match node {
                    NodeSelector::Node(node) => self.cluster.hosts.contains_key(node).then_some(*node),
                    NodeSelector::Role(_) => self.resolve(*node),
                };
                let node = named.ok_or(NO_TARGET)?;
                self.cluster.kill(node);
                self.lost.insert(node);
                active.nodes.push(node);
            }
            Fault::FailSync { node } => {
                let node = select(self, *node)?;
                self.cluster.hosts[&node].disk.fail_next_sync();
            }
            Fault::DiskErrors { node } => {
                let node = select(self, *node)?;
                self.cluster.hosts[&node].disk.set_failing(true);
            }
            Fault::DiskFull { node } => {
                let node = select(self, *node)?;
                self.cluster.hosts[&node].disk.set_full(true);
            }
            Fault::BitFlip { node } => {
                let node = select(self, *node)?;
                let random = seam::rng().random_range(0..u64::MAX);
                self.cluster.power_cut(node);
                self.cluster.hosts[&node].disk.flip_bit(random);
                active.down.push(node);
            }
            Fault::RepairState { node } => {
                let node = select(self, *node)?;
                self.cluster.power_cut(node);
                // A disk that fails takes no request, and its node only restarts.
                drop(campanile_raft::damage::request_repair(&*self.cluster.hosts[&node].disk.attach()));
                active.down.push(node);
            }
            Fault::WipeDisk { node } | Fault::RemoveNode { node } => {
                let is_replaced = planned.fault.name() == "wipe_disk";
                // The last member cannot be removed.
                if !is_replaced && self.cluster.members().len() == 1 {
                    return Err(NO_TARGET);
                }
                let node = select(self, *node)?;
                self.replace(node, is_replaced);
            }
            Fault::RevertDisk { node } => {
                let node = select(self, *node)?;
                active.disk_copy = Some(self.cluster.hosts[&node].disk.copy());
            }
            Fault::WipeFounder => {
                let node = select(self, NodeSelector::Node(NodeId(1)))?;
                active.second_cluster = self.cluster.found_second_cluster(node);
            }
            Fault::AddNode => {
                let id = self.cluster.next_id();
                active.nodes.push(id);
                self.cluster.add(id);
                let endpoints = self.endpoints(Some(id));
                self.change_members(endpoints, vec![ClusterChange::AddNode { id }]);
            }
            Fault::TransferLeader => {
                let leader = self.cluster.leader();
                let to = self.cluster.running().into_iter().find(|node| Some(*node) != leader);
                let (Some(leader), Some(to)) = (leader, to) else { return Err(NO_TARGET) };
                active.nodes.push(to);
                let operators = self.operators.clone();
                let endpoint = (leader, api_address(leader));
                self.operator.spawn(async move { operators.transfer_leader(endpoint, to).await });
            }
            Fault::ClockFreeze { node } => {
                let node = select(self, *node)?;
                self.cluster.hosts[&node].clock.freeze();
            }
            // `begin` passes these faults to the receiver.
            Fault::ReceiverHangs | Fault::ReceiverAnswers { .. } | Fault::ReceiverSlow { .. } => {}
            Fault::ReceiverGone | Fault::ReceiverFlaky { .. } => {}
        }
        // Do not record a cut that cuts no link: checkers would excuse failures that it did not cause.
        if only_cuts_links(&planned.fault) && active.links.is_empty() {
            return Err("there was no link to cut");
        }
        let needs_nodes = planned.fault.every().is_some() || planned.fault == Fault::PowerCutAll;
        if needs_nodes && active.nodes.is_empty() {
            return Err(NO_TARGET);
        }
        Ok(active)
    }
}

/// Returns whether the fault does nothing except cut links when it begins.
fn only_cuts_links(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::Partition { .. }
            | Fault::OneWay { .. }
            | Fault::Isolate { .. }
            | Fault::InboundCut { .. }
            | Fault::OutboundCut { .. }
            | Fault::LeaderInMinority
            | Fault::LeaderInMajority
            | Fault::Clog { .. }
    )
}
