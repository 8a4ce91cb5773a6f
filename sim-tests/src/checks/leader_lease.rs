//! Checks that the delivery lease that a leader grants itself ends before another node leads. Otherwise two nodes could
//! deliver the same attempt.
//!
//! The checker compares the end of each such lease, by expiry or resignation, with the start of every later term. It
//! also checks that only the leader of a term grants itself a lease in it.

use std::collections::BTreeMap;

use campanile_model::NodeId;

use super::allowances;
use super::index::Facts;
use super::leases::{LEASE_MARGIN, Leases};
use super::report::Report;
use crate::history::{Event, NodeEvent};
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let leases = Leases::new(facts.history);
    let mut report = Report::new("leader_lease");
    let elections = elections(facts);
    for lease in leases.own() {
        let leader = elections.get(&lease.term).map_or(lease.node, |(_, leader)| *leader);
        report.check(leader == lease.node, lease.t, || {
            format!(
                "node {} granted itself a lease in term {}, but node {leader} leads that term",
                lease.node, lease.term
            )
        });
    }
    for (term, (t, leader)) in elections {
        for lease in leases.own().filter(|lease| lease.term < term && lease.node != leader) {
            let until = leases.until(lease, LEASE_MARGIN);
            report.check(until <= t + facts.allow(allowances::STEP_DOWN_SEEN), t, || {
                format!(
                    "node {leader} leads term {term}, but the lease that node {} granted itself in term {} \
                     lasts another {} us",
                    lease.node,
                    lease.term,
                    until - t
                )
            });
        }
    }
    report.finish_if_any("leases that leaders grant themselves")
}

/// Returns when each term's leader was first seen, and which node it was.
pub(super) fn elections(facts: &Facts) -> BTreeMap<u64, (u64, NodeId)> {
    let mut elections = BTreeMap::new();
    for timed in &facts.history.events {
        let led = match &timed.event {
            Event::Raft(state) if state.leads => Some((state.term, state.node)),
            Event::Node { node, what: NodeEvent::Leads { term } } => Some((*term, *node)),
            _ => None,
        };
        if let Some((term, node)) = led {
            elections.entry(term).or_insert((timed.t, node));
        }
    }
    elections
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;

    const NAME: &str = "leader_lease";

    /// Node 1 leads and grants itself a lease of 400 ms. Node 2 leads `after` milliseconds later.
    fn another_leads(after: u64, between: impl FnOnce(Script) -> Script) -> Script {
        let first = Script::new().at(1000).raft(1, 1, |state| state.leads = true).lease(1, 7, 1, 400);
        between(first).at(1000 + after).raft(2, 2, |state| state.leads = true)
    }

    #[test]
    fn lease_expires_before_the_next_leader() {
        accepts(NAME, another_leads(240, |script| script));
        refuses(NAME, another_leads(239, |script| script));
        accepts(NAME, another_leads(235, |script| script).slow());
        refuses(NAME, another_leads(234, |script| script).slow());
        // A renewal extends the lease.
        let again = |script: Script| script.at(1100).lease(1, 7, 1, 400);
        accepts(NAME, another_leads(340, again));
        refuses(NAME, another_leads(339, again));
        refuses(NAME, another_leads(300, |script| script).at(1500).lease(1, 7, 1, 400));
    }

    #[test]
    fn lease_ends_on_resignation_crash_or_step_down() {
        accepts(NAME, another_leads(100, |script| script.at(1050).lease(1, 7, 1, 0)));
        accepts(NAME, another_leads(100, |script| script.at(1050).killed(1)));
        accepts(NAME, another_leads(100, |script| script.at(1050).raft(1, 2, |_| {})));
        refuses(NAME, another_leads(100, |script| script.at(1050).killed(3)));
    }

    #[test]
    fn lease_ends_when_the_leader_learns_of_its_removal() {
        let removed = |script: Script| script.at(1050).members(1, 5, &[2, 3]);
        accepts(NAME, another_leads(100, removed));
        refuses(NAME, another_leads(100, |script| removed(script).at(1060).lease(1, 7, 1, 400)));
        refuses(NAME, another_leads(100, |script| script.at(1050).members(2, 5, &[2, 3])));
    }

    #[test]
    fn only_the_leader_of_a_term_grants_itself_a_lease() {
        let leads = |node| Script::new().at(1000).raft(node, 1, |state| state.leads = true).lease(1, 7, 1, 400);
        accepts(NAME, leads(1));
        refuses(NAME, leads(2));
    }

    #[test]
    fn leases_of_followers_are_ignored() {
        let follower = Script::new().at(1000).lease(3, 7, 1, 1500).at(1100);
        not_applicable(NAME, follower.raft(2, 2, |state| state.leads = true));
        not_applicable(NAME, Script::new().raft(2, 2, |state| state.leads = true));
    }
}
