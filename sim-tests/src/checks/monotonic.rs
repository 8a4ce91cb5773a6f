//! Checks that a node's Raft state never goes backwards, by comparing its consecutive samples.
//!
//! Within one process, the term and the committed, applied, snapshot and purged indexes never decrease, and entries are
//! applied in order. Across restarts, including power cuts, a node never votes twice in a term.

use std::collections::BTreeMap;

use campanile_model::NodeId;

use super::index::{At, Facts, ReplicaEvent};
use super::report::Report;
use crate::history::{Event, NodeEvent, RaftState};
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("monotonic");
    let leaders = leaders(facts, &mut report);
    for (node, events) in &facts.replicas {
        check_within_process(*node, events, &mut report);
        check_votes(*node, events, &leaders, &mut report);
    }
    report.finish_if_any("Raft states")
}

fn check_within_process(node: NodeId, events: &[At<ReplicaEvent>], report: &mut Report) {
    let mut state: Option<&RaftState> = None;
    let mut applied = None;
    for event in events {
        match event.value {
            ReplicaEvent::StartOrStop => {
                state = None;
                applied = None;
            }
            ReplicaEvent::Raft(now) => {
                report.count_check();
                if let Some(before) = state {
                    for (field, before, now) in [
                        ("term", before.term, now.term),
                        ("committed index", before.committed, now.committed),
                        ("applied index", before.applied, now.applied),
                        ("snapshot", before.snapshot, now.snapshot),
                        ("purged index", before.purged, now.purged),
                    ] {
                        report.check(now >= before, event.t, || {
                            format!("the {field} of node {node} went back from {before} to {now}")
                        });
                    }
                }
                state = Some(now);
            }
            ReplicaEvent::Apply { index, .. } => {
                report.check(applied.is_none_or(|last| index > last), event.t, || {
                    format!("node {node} applied entry {index} after entry {}", applied.unwrap_or_default())
                });
                applied = Some(index);
            }
            ReplicaEvent::Digest { .. } => {}
        }
    }
}

/// Checks that a node keeps its vote in a term. The vote may change only to that term's elected leader.
fn check_votes(node: NodeId, events: &[At<ReplicaEvent>], leaders: &BTreeMap<u64, NodeId>, report: &mut Report) {
    let mut votes: BTreeMap<u64, NodeId> = BTreeMap::new();
    for event in events {
        let ReplicaEvent::Raft(state) = event.value else { continue };
        let leader = leaders.get(&state.term);
        match (votes.get(&state.term).copied(), state.voted_for) {
            (Some(before), Some(now)) => report.check(before == now || leader == Some(&now), event.t, || {
                format!("node {node} voted for node {before} and for node {now} in term {}", state.term)
            }),
            (Some(before), None) => report.violated(
                event.t,
                format!("node {node} forgot in term {} that it had voted for node {before}", state.term),
            ),
            (None, _) => {}
        }
        if let Some(now) = state.voted_for {
            votes.insert(state.term, now);
        }
    }
}

/// Returns the leader of each term, as reported by leaders and by their followers, and checks that each term has at
/// most one.
fn leaders(facts: &Facts, report: &mut Report) -> BTreeMap<u64, NodeId> {
    let mut leaders = BTreeMap::new();
    for timed in &facts.history.events {
        let (term, leader) = match &timed.event {
            Event::Raft(state) if state.leads => (state.term, state.node),
            Event::Raft(RaftState { term, voted_for: Some(leader), elected: true, .. }) => (*term, *leader),
            Event::Node { node, what: NodeEvent::Leads { term } } => (*term, *node),
            _ => continue,
        };
        let known = *leaders.entry(term).or_insert(leader);
        report.check(known == leader, timed.t, || format!("nodes {known} and {leader} were elected in term {term}"));
    }
    leaders
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::RaftState;
    use campanile_model::NodeId;

    const NAME: &str = "monotonic";

    #[test]
    fn state_never_decreases_within_a_process() {
        accepts(NAME, Script::new().raft(1, 3, |_| {}).raft(1, 4, |_| {}));
        refuses(NAME, Script::new().raft(1, 4, |_| {}).raft(1, 3, |_| {}));
        let fields: [fn(&mut RaftState) -> &mut u64; 4] =
            [|s| &mut s.committed, |s| &mut s.applied, |s| &mut s.snapshot, |s| &mut s.purged];
        for field in fields {
            let fell = || Script::new().raft(1, 3, |state| *field(state) = 9);
            refuses(NAME, fell().raft(1, 3, |state| *field(state) = 8));
            accepts(NAME, fell().killed(1).started(1).raft(1, 3, |state| *field(state) = 8));
        }
    }

    #[test]
    fn entries_are_applied_in_order() {
        accepts(NAME, Script::new().apply(1, 5, 0).apply(1, 6, 0).killed(1).started(1).apply(1, 5, 0));
        refuses(NAME, Script::new().apply(1, 6, 0).apply(1, 5, 0));
        refuses(NAME, Script::new().apply(1, 5, 0).apply(1, 5, 0));
    }

    #[test]
    fn voting_twice_is_a_violation() {
        let votes = |node| move |state: &mut RaftState| state.voted_for = Some(NodeId(node));
        accepts(NAME, Script::new().raft(1, 3, votes(2)).raft(1, 4, votes(1)));
        refuses(NAME, Script::new().raft(1, 3, votes(2)).killed(1).started(1).raft(1, 3, votes(1)));
        refuses(NAME, Script::new().raft(1, 3, votes(2)).killed(1).started(1).raft(1, 3, |_| {}));
        // The node was a candidate, and then followed the winner.
        let won = |script: Script| script.raft(2, 3, |state| state.leads = true);
        accepts(NAME, won(Script::new().raft(1, 3, votes(1)).raft(1, 3, votes(2))));
        refuses(NAME, won(Script::new().raft(1, 3, votes(2)).raft(1, 3, votes(1))));
        // The winner was gone before it was seen to lead.
        let follows = |node| {
            move |state: &mut RaftState| {
                state.voted_for = Some(NodeId(node));
                state.elected = true;
            }
        };
        accepts(NAME, Script::new().raft(1, 3, votes(1)).raft(1, 3, follows(2)));
        refuses(NAME, Script::new().raft(1, 3, follows(1)).raft(1, 3, follows(2)));
        refuses(NAME, Script::new().raft(1, 3, follows(1)).raft(2, 3, follows(2)));
    }
}
