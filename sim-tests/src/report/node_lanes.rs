//! The lanes of the timeline for the nodes: when each was up, when it led, and when it led without a lease.

use std::collections::BTreeMap;

use campanile_model::NodeId;
use serde::Serialize;

use crate::checks::Leases;
use crate::expectations::fires;
use crate::history::{DefinitionEvent, Event, History, NodeEvent, RunCause};

#[derive(Serialize)]
pub struct NodeLane {
    node: NodeId,
    states: Vec<Span>,
    leads: Vec<Span>,
    /// When a scheduled occurrence first fired in each term that the node took over.
    first_fires: Vec<FirstFire>,
}

#[derive(Serialize)]
struct Span {
    from: u64,
    to: u64,
    what: String,
    /// `up`, `down` or `paused`, or for a leader `leads` or `no-lease`.
    kind: &'static str,
}

#[derive(Serialize)]
struct FirstFire {
    t: u64,
    term: u64,
}

/// A period in which a node believed that it was the leader. During a partition, two nodes may believe that at once.
struct Leadership {
    from: u64,
    to: u64,
    term: u64,
}

#[derive(Default)]
struct LaneBuilder {
    states: Vec<Span>,
    terms: Vec<Leadership>,
    is_leading: bool,
}

impl LaneBuilder {
    /// Begins a state that lasts until the next one, or until `end`.
    fn set_state(&mut self, t: u64, end: u64, kind: &'static str, what: String) {
        if let Some(last) = self.states.last_mut() {
            last.to = t;
        }
        self.states.push(Span { from: t, to: end, what, kind });
    }

    fn set_leader_term(&mut self, t: u64, end: u64, term: Option<u64>) {
        if let Some(current) = self.terms.last_mut().filter(|_| self.is_leading) {
            if Some(current.term) == term {
                return;
            }
            current.to = t;
        }
        self.is_leading = term.is_some();
        self.terms.extend(term.map(|term| Leadership { from: t, to: end, term }));
    }
}

pub fn node_lanes(history: &History, end: u64) -> Vec<NodeLane> {
    let leases = Leases::new(history);
    let first_fires = first_fires(history);
    let builders = replay(history, end);
    let first_term = builders.values().flat_map(|lane| &lane.terms).map(|led| led.term).min();
    let finish = |(node, lane): (NodeId, LaneBuilder)| {
        let taken_over = lane.terms.iter().map(|led| led.term).filter(|term| Some(*term) != first_term);
        let first_fires = taken_over.filter_map(|term| Some(FirstFire { t: *first_fires.get(&term)?, term })).collect();
        let leads = lane.terms.iter().flat_map(|led| split_by_lease(node, led, &leases)).collect();
        NodeLane { node, states: lane.states, leads, first_fires }
    };
    builders.into_iter().map(finish).collect()
}

fn replay(history: &History, end: u64) -> BTreeMap<NodeId, LaneBuilder> {
    let has_raft = history.events.iter().any(|timed| matches!(timed.event, Event::Raft(_)));
    let mut lanes: BTreeMap<NodeId, LaneBuilder> = BTreeMap::new();
    for node in &history.header.nodes {
        lanes.entry(*node).or_default().set_state(0, end, "up", "up".into());
    }
    for timed in &history.events {
        let t = timed.t;
        match &timed.event {
            Event::Raft(raft) => {
                lanes.entry(raft.node).or_default().set_leader_term(t, end, raft.leads.then_some(raft.term));
            }
            Event::Node { node, what: NodeEvent::Leads { term } } => {
                if !has_raft {
                    lanes.values_mut().for_each(|other| other.set_leader_term(t, end, None));
                }
                lanes.entry(*node).or_default().set_leader_term(t, end, Some(*term));
            }
            Event::Node { node, what } => {
                let (kind, label) = match what {
                    // If the failure killed the process, a later event records that.
                    NodeEvent::Crashed { how } => ("up", format!("failed: {how}")),
                    NodeEvent::Started | NodeEvent::Resumed | NodeEvent::Leads { .. } => ("up", "up".to_string()),
                    NodeEvent::Paused => ("paused", "paused".into()),
                    NodeEvent::Killed => ("down", "killed".into()),
                    NodeEvent::PowerCut => ("down", "power cut".into()),
                    NodeEvent::Stopped { reason } => ("down", format!("stopped: {reason}")),
                };
                let lane = lanes.entry(*node).or_default();
                if kind == "down" {
                    lane.set_leader_term(t, end, None);
                }
                lane.set_state(t, end, kind, label);
            }
            _ => {}
        }
    }
    lanes
}

/// Splits a leadership into the parts with a lease and those without. Real processes do not record their leases.
fn split_by_lease(node: NodeId, led: &Leadership, leases: &Leases) -> Vec<Span> {
    let term = led.term;
    let with = |from, to| Span { from, to, what: format!("leads term {term}"), kind: "leads" };
    let without = |from, to| Span { from, to, what: format!("leads term {term} without a lease"), kind: "no-lease" };
    if !leases.are_known() {
        return vec![with(led.from, led.to)];
    }
    let mut spans: Vec<Span> = Vec::new();
    let mut drawn_until = led.from;
    for lease in leases.own().filter(|lease| lease.node == node && lease.term == term && lease.t < led.to) {
        let until = leases.until(lease, 0).min(led.to);
        if until <= drawn_until {
            continue;
        }
        if lease.t > drawn_until {
            spans.push(without(drawn_until, lease.t));
        }
        match spans.last_mut().filter(|last| last.kind == "leads") {
            Some(last) => last.to = until,
            None => spans.push(with(lease.t.max(drawn_until), until)),
        }
        drawn_until = until;
    }
    if drawn_until < led.to {
        spans.push(without(drawn_until, led.to));
    }
    spans
}

/// Returns when a scheduled occurrence first fired in each term.
fn first_fires(history: &History) -> BTreeMap<u64, u64> {
    let mut fires = fires(history).into_iter().map(|(_, row)| row.run).peekable();
    let mut first = BTreeMap::new();
    let mut current_term = None;
    for timed in &history.events {
        let is_fire = match &timed.event {
            Event::Entry { term, .. } => {
                current_term = Some(*term);
                false
            }
            Event::Run(row) => fires.next_if_eq(&row.run).is_some(),
            Event::Definition(DefinitionEvent::Started(run)) => run.cause == RunCause::Schedule,
            _ => false,
        };
        if let Some(term) = current_term.filter(|_| is_fire) {
            first.entry(term).or_insert(timed.t);
        }
    }
    first
}
