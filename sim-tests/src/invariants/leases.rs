//! Who was allowed to deliver when: the leases that leaders gave, their own among them, in true time.

use std::collections::BTreeMap;

use campanile_model::NodeId;

use super::latency_bounds::LatencyBounds;
use crate::history::{Event, History, NodeEvent};

/// The last of a lease, in microseconds, in which nothing is begun (docs/ARCHITECTURE.md).
pub const LEASE_MARGIN: u64 = 100_000;

/// A lease as it was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    pub t: u64,
    pub node: NodeId,
    pub incarnation: u64,
    /// The leader that gave it, and its term.
    pub by: NodeId,
    pub term: u64,
    /// In microseconds.
    pub lasts: u64,
}

/// What is known of one node.
#[derive(Default)]
struct NodeLeases {
    /// Its leases, in order.
    granted: Vec<Lease>,
    /// When its processes began and ended.
    restarts: Vec<u64>,
    /// When it gave up its own, or was seen to know that it is no voter.
    resigned: Vec<u64>,
    /// When it was first seen not to lead, and which term it was in.
    follows: Vec<(u64, u64)>,
    /// When it was first seen to lead, and which term it was in.
    leads: Vec<(u64, u64)>,
}

pub struct Leases {
    nodes: BTreeMap<NodeId, NodeLeases>,
    pub transit: LatencyBounds,
}

impl Leases {
    pub fn new(history: &History) -> Self {
        let mut leases = Self { nodes: BTreeMap::new(), transit: LatencyBounds::new(history) };
        for timed in &history.events {
            let t = timed.t;
            match &timed.event {
                Event::Lease { node, incarnation, by, term, lasts_us } => {
                    let (node, incarnation, by, term) = (*node, *incarnation, *by, *term);
                    let lease = Lease { t, node, incarnation, by, term, lasts: *lasts_us };
                    let holder = leases.nodes.entry(node).or_default();
                    if lease.lasts == 0 {
                        holder.resigned.push(t);
                    } else {
                        holder.granted.push(lease);
                    }
                }
                // A leader that takes itself out says nothing of its lease, unless it is about to deliver. If it goes on, it says so.
                Event::Members(members) if !members.voters.is_empty() && !members.voters.contains(&members.node) => {
                    leases.nodes.entry(members.node).or_default().resigned.push(t);
                }
                Event::Raft(state) => {
                    let holder = leases.nodes.entry(state.node).or_default();
                    let seen = if state.leads { &mut holder.leads } else { &mut holder.follows };
                    if seen.last().is_none_or(|(_, term)| *term < state.term) {
                        seen.push((t, state.term));
                    }
                }
                Event::Node {
                    node,
                    what: NodeEvent::Started | NodeEvent::Killed | NodeEvent::PowerCut | NodeEvent::Stopped { .. },
                } => leases.nodes.entry(*node).or_default().restarts.push(t),
                _ => {}
            }
        }
        leases
    }

    /// Whether the history tells of any.
    pub fn are_known(&self) -> bool {
        self.nodes.values().any(|holder| !holder.granted.is_empty())
    }

    /// Until when a node may have counted on its lease, at most, if it leaves the last of it unused. A lease dies with the
    /// process, and when its holder is the leader of a later term; a leader's own ends when it gives it up, or is
    /// seen to follow in that term or a later one.
    pub fn until(&self, lease: &Lease, margin: u64) -> u64 {
        let lasts = lease.lasts.saturating_sub(margin);
        let end = lease.t + lasts + self.transit.drift_allowance(lasts, lease.t, lease.t + lasts);
        let Some(holder) = self.nodes.get(&lease.node) else { return end };
        let death =
            holder.restarts.get(holder.restarts.partition_point(|t| *t <= lease.t)).copied().unwrap_or(u64::MAX);
        if lease.by != lease.node {
            // One that has led a later term takes no lease of an earlier one any more: a leader that stood still gives them.
            let own_leases = holder
                .granted
                .iter()
                .filter(|granted| granted.by == granted.node)
                .map(|granted| (granted.t, granted.term));
            let leads = own_leases.chain(holder.leads.iter().copied()).filter(|(_, term)| *term > lease.term);
            return end.min(death).min(leads.map(|(t, _)| t.max(lease.t)).min().unwrap_or(u64::MAX));
        }
        // It may give up in the microsecond in which it was last given one.
        let resigned =
            holder.resigned.get(holder.resigned.partition_point(|t| *t < lease.t)).copied().unwrap_or(u64::MAX);
        let deposed = holder.follows.iter().find(|(t, term)| *t > lease.t && *term >= lease.term).map(|(t, _)| *t);
        end.min(death).min(resigned).min(deposed.unwrap_or(u64::MAX))
    }

    /// Those that leaders had by themselves.
    pub fn own(&self) -> impl Iterator<Item = &Lease> {
        self.nodes.values().flat_map(|holder| &holder.granted).filter(|lease| lease.by == lease.node)
    }

    /// A node's leases that were given until `t`, newest first.
    pub fn granted_to(&self, node: NodeId, t: u64) -> impl Iterator<Item = &Lease> {
        let granted = self.nodes.get(&node).map_or(&[][..], |holder| &holder.granted);
        granted[..granted.partition_point(|lease| lease.t <= t)].iter().rev()
    }
}
