//! The delivery leases that leaders granted, including their own, in true time. Checkers use this to tell when a node
//! was allowed to deliver.

use std::collections::BTreeMap;

use campanile_model::NodeId;

use super::support::latency_bounds::LatencyBounds;
use crate::history::{Event, History, NodeEvent};

/// A node starts no delivery in the last this many microseconds of a lease.
pub const LEASE_MARGIN: u64 = 100_000;

/// A granted lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    pub t: u64,
    pub node: NodeId,
    pub incarnation: u64,
    /// The leader that granted the lease, and its term.
    pub by: NodeId,
    pub term: u64,
    /// In microseconds.
    pub lasts: u64,
}

/// The leases and role changes of one node.
#[derive(Default)]
struct NodeLeases {
    /// The leases granted to the node, in order.
    granted: Vec<Lease>,
    /// When its processes started and stopped.
    restarts: Vec<u64>,
    /// When it gave up its own lease, or learned that it is no longer a voter.
    resigned: Vec<u64>,
    /// For each term in which it was seen not to lead: the first such time, and the term.
    follows: Vec<(u64, u64)>,
    /// For each term in which it was seen to lead: the first such time, and the term.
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
                    let node = *node;
                    let incarnation = *incarnation;
                    let by = *by;
                    let term = *term;
                    let lease = Lease { t, node, incarnation, by, term, lasts: *lasts_us };
                    let holder = leases.nodes.entry(node).or_default();
                    if lease.lasts == 0 {
                        holder.resigned.push(t);
                    } else {
                        holder.granted.push(lease);
                    }
                }
                // A leader that removes itself records no resignation unless it is about to deliver. If it does
                // continue, it records a new lease.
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

    /// Returns whether the history records any lease.
    pub fn are_known(&self) -> bool {
        self.nodes.values().any(|holder| !holder.granted.is_empty())
    }

    /// Returns the latest time at which a node may have relied on a lease, leaving out the last `margin` microseconds.
    /// A lease ends with the process, or when its holder leads a later term. A leader's own lease ends when it resigns,
    /// or follows in that term or a later one.
    pub fn until(&self, lease: &Lease, margin: u64) -> u64 {
        let lasts = lease.lasts.saturating_sub(margin);
        let end = lease.t + lasts + self.transit.drift_allowance(lasts, lease.t, lease.t + lasts);
        let Some(holder) = self.nodes.get(&lease.node) else { return end };
        let death =
            holder.restarts.get(holder.restarts.partition_point(|t| *t <= lease.t)).copied().unwrap_or(u64::MAX);
        if lease.by != lease.node {
            // A node that has led a later term ignores leases of earlier terms, which a paused leader may still grant.
            let own_leases = holder
                .granted
                .iter()
                .filter(|granted| granted.by == granted.node)
                .map(|granted| (granted.t, granted.term));
            let leads = own_leases.chain(holder.leads.iter().copied()).filter(|(_, term)| *term > lease.term);
            return end.min(death).min(leads.map(|(t, _)| t.max(lease.t)).min().unwrap_or(u64::MAX));
        }
        // A leader may resign in the same microsecond as its last grant.
        let resigned =
            holder.resigned.get(holder.resigned.partition_point(|t| *t < lease.t)).copied().unwrap_or(u64::MAX);
        let deposed = holder.follows.iter().find(|(t, term)| *t > lease.t && *term >= lease.term).map(|(t, _)| *t);
        end.min(death).min(resigned).min(deposed.unwrap_or(u64::MAX))
    }

    /// Returns the leases that leaders granted themselves.
    pub fn own(&self) -> impl Iterator<Item = &Lease> {
        self.nodes.values().flat_map(|holder| &holder.granted).filter(|lease| lease.by == lease.node)
    }

    /// Returns the leases granted to a node up to time `t`, newest first.
    pub fn granted_to(&self, node: NodeId, t: u64) -> impl Iterator<Item = &Lease> {
        let granted = self.nodes.get(&node).map_or(&[][..], |holder| &holder.granted);
        granted[..granted.partition_point(|lease| lease.t <= t)].iter().rev()
    }
}
