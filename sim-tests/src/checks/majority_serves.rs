//! Checks availability during faults: whenever a majority of voters is up and fully connected, it soon has a ready
//! leader, and writes advance the log.
//!
//! A node that can only send or only receive is in no such majority, and must not block the others.
//!
//! The checker replays node, link and membership events, and times each minimal majority of the current voters once all
//! its nodes know that membership. It checks nothing during a joint configuration, or during faults that those events
//! do not describe (disks, clocks, lost or delayed messages).

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::NodeId;

use super::index::Facts;
use super::report::Report;
use crate::history::{Action, Event, History, Members, NodeEvent, Source};
use crate::plan::Fault;
use crate::verdict::Finding;

const NAME: &str = "majority_serves";
/// The log must advance after this many writes; a single one may change nothing.
const MIN_WRITES: usize = 3;

pub fn check(facts: &Facts) -> Finding {
    if facts.history.header.source != Source::Simulated {
        return Finding::NotApplicable { needs: "the simulator's record of which links are cut" };
    }
    let mut monitor = Monitor::new(facts.history);
    for timed in &facts.history.events {
        monitor.on_event(timed.t, &timed.event);
    }
    monitor.close_periods("the history ended");
    monitor.report.finish_if_any("a majority that was connected for long enough")
}

/// A minimal majority of the voters.
struct Majority {
    nodes: BTreeSet<NodeId>,
    /// Since when all its nodes have been up and connected.
    since: Option<u64>,
    /// Since when it has been connected but without a leader.
    leaderless_since: Option<u64>,
}

/// The state of the cluster while the history is replayed.
struct Monitor<'h> {
    now: u64,
    /// The lateness bound, in microseconds.
    lateness: u64,
    up: BTreeSet<NodeId>,
    /// Nodes that are shutting down. They may still lead, but count towards no majority.
    draining: BTreeSet<NodeId>,
    paused: BTreeSet<NodeId>,
    /// Cut links as (from, to).
    cut_links: BTreeSet<(NodeId, NodeId)>,
    founders: &'h [NodeId],
    /// The membership that each running node last reported.
    memberships: BTreeMap<NodeId, &'h Members>,
    /// The current voters; empty during a joint configuration.
    voters: &'h [NodeId],
    /// The ids of active faults that suspend the check.
    excusing_faults: BTreeSet<usize>,
    /// Nodes that report being a ready leader.
    leaders: BTreeSet<NodeId>,
    majorities: Vec<Majority>,
    /// The time and node of each put since the last entry.
    writes: Vec<(u64, NodeId)>,
    report: Report,
}

/// Returns all minimal majorities of `voters`.
fn majorities(voters: &[NodeId]) -> Vec<Majority> {
    let size = voters.len() / 2 + 1;
    let sets = (0..1_u32 << voters.len().min(16)).filter(|set| set.count_ones() as usize == size);
    let majorities = sets.map(|set| {
        let nodes = voters.iter().enumerate().filter(|(i, _)| (set >> i) & 1 == 1).map(|(_, node)| *node);
        Majority { nodes: nodes.collect(), since: None, leaderless_since: None }
    });
    majorities.collect()
}

impl<'h> Monitor<'h> {
    fn new(history: &'h History) -> Self {
        let founders = &history.header.nodes;
        Self {
            now: 0,
            lateness: u64::try_from(history.header.lateness_bound_ms).unwrap_or(0).saturating_mul(1000),
            up: BTreeSet::new(),
            draining: BTreeSet::new(),
            paused: BTreeSet::new(),
            cut_links: BTreeSet::new(),
            founders,
            memberships: BTreeMap::new(),
            voters: founders,
            excusing_faults: BTreeSet::new(),
            leaders: BTreeSet::new(),
            majorities: majorities(founders),
            writes: Vec::new(),
            report: Report::new(NAME),
        }
    }

    /// Returns how long a majority may take to elect a leader, in microseconds: a fifth of the lateness bound, plus a
    /// fifteenth for each voter.
    fn election_bound(&self) -> u64 {
        self.lateness / 15 * (3 + self.voters.len() as u64)
    }

    fn on_event(&mut self, t: u64, event: &'h Event) {
        self.now = t;
        match event {
            Event::Node { node, what } => self.on_node_event(*node, what),
            Event::Members(members) if !members.voters.is_empty() => {
                self.memberships.insert(members.node, members);
                self.update_voters();
            }
            Event::Links { silent } => {
                self.cut_links = silent.iter().copied().collect();
            }
            Event::FaultBegins { id, planned, nodes } => match &planned.fault {
                Fault::Terminate { .. } => {
                    self.up.retain(|node| !nodes.contains(node));
                    self.draining.extend(nodes);
                }
                fault if is_modelled(fault) => return,
                _ => drop(self.excusing_faults.insert(*id)),
            },
            Event::FaultEnds { id } => {
                self.excusing_faults.remove(id);
            }
            Event::Raft(state) => {
                if state.leads || !self.leaders.remove(&state.node) {
                    return;
                }
            }
            Event::Entry { .. } => {
                self.check_log_advanced("the next entry");
                self.writes.clear();
                return;
            }
            Event::Invoke { node, action: Action::Put { .. }, .. } => {
                self.writes.push((t, *node));
                return;
            }
            _ => return,
        }
        self.reevaluate();
    }

    /// Takes the voters from the latest membership that a running node knows.
    fn update_voters(&mut self) {
        let latest = self.memberships.values().copied().max_by_key(|members| (members.term, members.index));
        let voters: &'h [NodeId] = match latest {
            Some(members) if members.joint => &[],
            Some(members) => &members.voters,
            None => self.founders,
        };
        if voters != self.voters {
            self.close_periods("the membership changed");
            self.voters = voters;
            self.majorities = majorities(voters);
        }
    }

    /// Returns whether a node's membership has the current voters.
    fn knows_voters(&self, node: NodeId) -> bool {
        let known = self.memberships.get(&node);
        known.map_or(self.founders == self.voters, |members| !members.joint && members.voters == self.voters)
    }

    fn on_node_event(&mut self, node: NodeId, what: &NodeEvent) {
        match what {
            NodeEvent::Started => {
                self.up.insert(node);
            }
            NodeEvent::Killed | NodeEvent::PowerCut | NodeEvent::Stopped { .. } | NodeEvent::Crashed { .. } => {
                self.up.remove(&node);
                self.draining.remove(&node);
                self.paused.remove(&node);
                self.leaders.remove(&node);
                self.memberships.remove(&node);
                self.update_voters();
            }
            NodeEvent::Paused => {
                self.paused.insert(node);
            }
            NodeEvent::Resumed => {
                self.paused.remove(&node);
            }
            NodeEvent::Leads { .. } => {
                self.leaders.insert(node);
            }
        }
    }

    /// Returns whether `node` is connected in both directions to each of `others`.
    fn is_connected(&self, node: NodeId, others: &BTreeSet<NodeId>) -> bool {
        let is_cut = |from: NodeId, to: NodeId| self.cut_links.contains(&(from, to));
        !others.iter().any(|other| is_cut(node, *other) || is_cut(*other, node))
    }

    /// Returns whether `nodes` are all up, connected and aware of the current voters, with no excusing fault.
    fn is_available(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let is_running =
            |node: &NodeId| self.up.contains(node) && !self.paused.contains(node) && self.knows_voters(*node);
        let is_internal = |(from, to): &(NodeId, NodeId)| nodes.contains(from) && nodes.contains(to);
        self.excusing_faults.is_empty() && nodes.iter().all(is_running) && !self.cut_links.iter().any(is_internal)
    }

    /// Recomputes which majorities are available and have a leader, and checks each leaderless period that ends.
    fn reevaluate(&mut self) {
        let available: Vec<bool> = self.majorities.iter().map(|majority| self.is_available(&majority.nodes)).collect();
        if self.majorities.iter().zip(&available).any(|(majority, available)| majority.since.is_some() && !available) {
            self.check_log_advanced("the majority broke up");
        }
        let serves = |node: &NodeId| {
            let reaches = |nodes| self.draining.contains(node) && self.is_connected(*node, nodes);
            let mut available = self.majorities.iter().zip(&available).filter(|(_, available)| **available);
            let in_one = available.any(|(majority, _)| majority.nodes.contains(node) || reaches(&majority.nodes));
            in_one && !self.paused.contains(node)
        };
        let has_leader = self.leaders.iter().any(serves);
        let now = self.now;
        let bound = self.election_bound();
        for (majority, available) in self.majorities.iter_mut().zip(available) {
            if let Some(from) = majority.leaderless_since.filter(|_| has_leader || !available) {
                majority.leaderless_since = None;
                check_leaderless(&mut self.report, majority, from, now, bound);
            }
            majority.since = if available { majority.since.or(Some(now)) } else { None };
            if available && !has_leader {
                majority.leaderless_since = majority.leaderless_since.or(Some(now));
            }
        }
    }

    /// Checks that the log has not stalled while clients wrote to a majority that had time to elect a leader. `until`
    /// names the event that ends the wait.
    fn check_log_advanced(&mut self, until: &str) {
        let now = self.now;
        let bound = self.election_bound();
        if self.writes.first().is_none_or(|(first, _)| now - first <= bound) {
            return;
        }
        for majority in &self.majorities {
            let Some(since) = majority.since else { continue };
            let is_counted = |(t, node): &&(u64, NodeId)| *t > since + bound && majority.nodes.contains(node);
            let mut writes = self.writes.iter().filter(is_counted);
            if let Some((first, _)) = writes.next()
                && now - first > bound
                && writes.count() + 1 >= MIN_WRITES
            {
                let message = format!(
                    "majority {:?} was available, but the log did not advance under writes until {until}",
                    majority.nodes
                );
                self.report.violated(*first, message);
                return;
            }
        }
    }

    /// Checks and closes all open periods, because they cannot be followed any further.
    fn close_periods(&mut self, until: &str) {
        self.check_log_advanced(until);
        let now = self.now;
        let bound = self.election_bound();
        for majority in &mut self.majorities {
            if let Some(from) = majority.leaderless_since.take() {
                check_leaderless(&mut self.report, majority, from, now, bound);
            }
        }
    }
}

/// Checks the length of a period, from `from` to `now`, in which a majority had no leader.
fn check_leaderless(report: &mut Report, majority: &Majority, from: u64, now: u64, bound: u64) {
    report.check(now - from <= bound, from.saturating_add(bound), || {
        let nodes: Vec<String> = majority.nodes.iter().map(ToString::to_string).collect();
        format!(
            "nodes {} were up and connected for {} ms without a leader that could serve them",
            nodes.join(", "),
            (now - from) / 1000
        )
    });
}

/// Returns whether node, link and membership events describe all the fault's effects on the cluster.
fn is_modelled(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::Partition { .. }
            | Fault::OneWay { .. }
            | Fault::Isolate { .. }
            | Fault::InboundCut { .. }
            | Fault::OutboundCut { .. }
            | Fault::PeerPortClosed { .. }
            | Fault::WrongAddress { .. }
            | Fault::LeaderInMinority
            | Fault::LeaderInMajority
            | Fault::Flap { .. }
            | Fault::Swizzle { .. }
            | Fault::Clog { .. }
            | Fault::Kill { .. }
            | Fault::PowerCut { .. }
            | Fault::PowerCutAll
            | Fault::RollingRestart { .. }
            | Fault::RollingUpgrade { .. }
            | Fault::RestartStorm { .. }
            | Fault::Pause { .. }
            | Fault::Panic { .. }
            | Fault::LoseNode { .. }
            | Fault::BitFlip { .. }
            | Fault::RepairState { .. }
            | Fault::WipeDisk { .. }
            | Fault::RevertDisk { .. }
            | Fault::WipeFounder
            | Fault::SlowLookups { .. }
            | Fault::FailingLookups
            | Fault::AddNode
            | Fault::RemoveNode { .. }
            | Fault::TransferLeader
            | Fault::ReceiverHangs
            | Fault::ReceiverAnswers { .. }
            | Fault::ReceiverSlow { .. }
            | Fault::ReceiverGone
            | Fault::ReceiverFlaky { .. }
    )
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    use crate::plan::{NodeRole, NodeSelector};

    /// Starts three nodes, with node 1 as leader. The election bound is 2 s / 15 * 6 = 800 ms.
    fn three() -> Script {
        leads(Script::new().started(1).started(2).started(3).at(100), 1, 1)
    }

    fn leads(script: Script, node: u64, term: u64) -> Script {
        script.raft(node, term, |state| state.leads = true).node(node, NodeEvent::Leads { term })
    }

    fn follows(script: Script, node: u64, term: u64) -> Script {
        script.raft(node, term, |state| state.leads = false)
    }

    fn cut_links(script: Script, links: &[(u64, u64)]) -> Script {
        let silent = links.iter().map(|(from, to)| (NodeId(*from), NodeId(*to))).collect();
        script.event(Event::Links { silent })
    }

    const ISOLATED: [(u64, u64); 4] = [(1, 2), (2, 1), (1, 3), (3, 1)];

    #[test]
    fn connected_majority_elects_a_leader() {
        accepts(NAME, leads(cut_links(three().at(1_000), &ISOLATED).at(1_700), 2, 2).at(9_000).converged());
        refuses(NAME, leads(cut_links(three().at(1_000), &ISOLATED).at(1_900), 2, 2));
        // No node ever leads.
        refuses(NAME, Script::new().started(1).started(2).at(1_000).killed(2));
        accepts(NAME, Script::new().started(1).started(2).at(700).killed(2));
        // A leaderless period at the end of the history counts too.
        refuses(NAME, follows(three().at(1_000), 1, 1).at(2_000).converged());
    }

    #[test]
    fn leader_with_one_way_links_is_replaced() {
        for half in [[(2, 1), (3, 1)], [(1, 2), (1, 3)]] {
            refuses(NAME, cut_links(cut_links(three().at(1_000), &half).at(2_000), &[]));
            accepts(NAME, leads(cut_links(three().at(1_000), &half).at(1_500), 3, 2).at(4_000).converged());
        }
        // Each node still has a two-way link to one other.
        accepts(NAME, cut_links(cut_links(three().at(1_000), &[(1, 3)]).at(5_000), &[]));
    }

    #[test]
    fn minority_need_not_serve() {
        let alone = || cut_links(three().at(1_000).killed(2), &[(1, 3)]);
        accepts(NAME, follows(alone(), 1, 1).at(9_000).converged());
        accepts(NAME, three().at(1_000).node(1, NodeEvent::Paused).killed(2).at(9_000).converged());
        refuses(NAME, three().at(1_000).node(1, NodeEvent::Paused).at(9_000).converged());
    }

    #[test]
    fn draining_node_may_lead_but_is_in_no_majority() {
        let terminate = Fault::Terminate { node: NodeSelector::Role(NodeRole::Any) };
        let drains = |node: u64| three().at(1_000).begin_at(node, 7, terminate.clone());
        accepts(NAME, leads(drains(1), 1, 2).at(9_000).converged());
        refuses(NAME, leads(cut_links(drains(1), &ISOLATED), 1, 2).at(9_000).converged());
        refuses(NAME, leads(drains(1), 1, 2).killed(1).at(9_000).converged());
        // Only one node is left besides the draining one.
        accepts(NAME, follows(drains(2).killed(3), 1, 1).at(9_000).converged());
    }

    #[test]
    fn other_faults_suspend_the_check() {
        let node = NodeSelector::Role(NodeRole::Any);
        let slow = || follows(three().at(1_000).begin(7, Fault::DiskErrors { node }), 1, 1).at(5_000);
        accepts(NAME, leads(slow().end(7).at(5_500), 2, 2));
        refuses(NAME, leads(slow().end(7).at(6_000), 2, 2));
        let cut = three().at(1_000).begin(7, Fault::Isolate { node });
        refuses(NAME, follows(cut, 1, 1).at(5_000).end(7));
    }

    #[test]
    fn majorities_follow_the_current_voters() {
        let nobody_leads = |script: Script| follows(script, 1, 1).at(9_000).converged();
        let known_by = |nodes: &[u64]| {
            let begun = three().at(1_000).begin(7, Fault::RemoveNode { node: NodeSelector::Node(NodeId(3)) });
            nodes.iter().fold(begun, |script, node| script.members(*node, 5, &[1, 2]))
        };
        // Two voters are left, so a majority needs both.
        accepts(NAME, nobody_leads(known_by(&[1, 2, 3]).killed(2)));
        refuses(NAME, nobody_leads(known_by(&[1, 2, 3]).killed(3)));
        // Only the leader knows the new membership, which is lost if it dies.
        accepts(NAME, nobody_leads(known_by(&[1])));
        refuses(NAME, nobody_leads(known_by(&[1]).killed(1)));
        let node = NodeId(1);
        let voters = vec![NodeId(1), NodeId(2)];
        let learners = Vec::new();
        let half_way = Event::Members(Members { node, term: 1, index: 6, joint: true, voters, learners });
        accepts(NAME, nobody_leads(known_by(&[1, 2, 3]).event(half_way)));
    }

    #[test]
    fn the_log_moves_under_writes() {
        let writes = |mut script: Script| {
            for op in 1..=3 {
                script = script.at(1_000 + op * 100).invoke(op, put());
            }
            script
        };
        accepts(NAME, writes(three()).at(1_890).entry(2));
        refuses(NAME, writes(three()).at(2_000).entry(2));
        refuses(NAME, writes(three()).at(9_000).converged());
        accepts(NAME, three().at(1_100).invoke(1, put()).at(9_000).entry(2));
    }

    #[test]
    fn not_applicable_to_real_processes() {
        not_applicable(NAME, three().real());
    }
}
