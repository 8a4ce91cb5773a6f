//! Checks that membership changes and leadership transfers take effect, or fail for a reason.
//!
//! - A change reported as done must be observed: an added node is a voter, a removed node is gone, and the target of a
//!   transfer leads.
//! - The final membership must match the responses.
//! - A refusal, an unknown outcome or a missing response needs a cause: a fault at that time or shortly before, a
//!   concurrent change, or a request that is impossible.
//! - An operator must not exhaust its retries without such a cause.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::NodeId;

use super::index::Facts;
use super::report::Report;
use crate::history::{ChangeOutcome, ClusterChange, Event, Members, NodeEvent};
use crate::verdict::Finding;

const NAME: &str = "operators";
/// A change must be observed within the lateness bound divided by this number. The delay is needed because nodes are
/// polled.
const VISIBILITY_DIVISOR: u64 = 15;

pub fn check(facts: &Facts) -> Finding {
    let timeline = MembershipTimeline::new(facts);
    let mut report = Report::new(NAME);
    for call in &timeline.calls {
        timeline.check_call(call, &mut report);
    }
    for (t, change) in &timeline.given_up {
        timeline.check_giving_up(*t, *change, &mut report);
    }
    timeline.check_final_membership(&mut report);
    report.finish_if_any("membership or leadership changes requested by operators")
}

/// One request by an operator. Retries of the same change share `change`.
struct Call<'h> {
    change: u64,
    node: NodeId,
    request: ClusterChange,
    sent_at: u64,
    response: Option<(u64, &'h ChangeOutcome)>,
}

impl Call<'_> {
    fn is_done(&self) -> bool {
        matches!(self.response, Some((_, ChangeOutcome::Done)))
    }

    fn may_have_happened(&self) -> bool {
        !matches!(self.response, Some((_, ChangeOutcome::Refused { .. })))
    }
}

/// The events of a history that concern membership and leadership.
struct MembershipTimeline<'h> {
    facts: &'h Facts<'h>,
    calls: Vec<Call<'h>>,
    given_up: Vec<(u64, u64)>,
    members: Vec<(u64, &'h Members)>,
    /// The times at which a node reported that it was the leader.
    leaders: Vec<(u64, NodeId)>,
    /// When each node's process started (`true`) and stopped (`false`).
    up_changes: BTreeMap<NodeId, Vec<(u64, bool)>>,
    converged: Option<u64>,
}

impl<'h> MembershipTimeline<'h> {
    fn new(facts: &'h Facts<'h>) -> Self {
        let mut timeline = Self {
            facts,
            calls: Vec::new(),
            given_up: Vec::new(),
            members: Vec::new(),
            leaders: Vec::new(),
            up_changes: BTreeMap::new(),
            converged: None,
        };
        let mut positions = BTreeMap::new();
        for timed in &facts.history.events {
            let t = timed.t;
            match &timed.event {
                Event::ChangeRequested { call, change, node, request: wanted } => {
                    positions.insert(*call, timeline.calls.len());
                    let change = *change;
                    let node = *node;
                    let wanted = *wanted;
                    timeline.calls.push(Call { change, node, request: wanted, sent_at: t, response: None });
                }
                Event::ChangeReturned { call, outcome: answer } => {
                    if let Some(position) = positions.get(call) {
                        timeline.calls[*position].response = Some((t, answer));
                    }
                }
                Event::ChangeAbandoned { change } => timeline.given_up.push((t, *change)),
                Event::Members(members) => timeline.members.push((t, members)),
                Event::Raft(state) if state.leads => timeline.leaders.push((t, state.node)),
                Event::Node { node, what } => match what {
                    NodeEvent::Started => timeline.up_changes.entry(*node).or_default().push((t, true)),
                    NodeEvent::Killed | NodeEvent::PowerCut | NodeEvent::Stopped { .. } => {
                        timeline.up_changes.entry(*node).or_default().push((t, false));
                    }
                    NodeEvent::Leads { .. } => timeline.leaders.push((t, *node)),
                    NodeEvent::Paused | NodeEvent::Resumed | NodeEvent::Crashed { .. } => {}
                },
                Event::Converged => timeline.converged = Some(t),
                _ => {}
            }
        }
        timeline
    }

    /// Returns the time by which a change made at `t` must be observed.
    fn visible_by(&self, t: u64) -> u64 {
        t.saturating_add(self.facts.lateness_bound() / VISIBILITY_DIVISOR)
    }

    fn check_call(&self, call: &Call, report: &mut Report) {
        match call.response {
            Some((t, ChangeOutcome::Done)) => {
                // Skip the check if the history ends before the change has to be visible.
                if self.visible_by(t) <= self.facts.history.end() {
                    report.check(self.is_observed(call, t), t, || {
                        format!(
                            "node {} reported success for the request to {}, but the change was never observed",
                            call.node, call.request
                        )
                    });
                }
            }
            Some((t, answer)) => report.check(self.failure_cause(call, t).is_some(), t, || {
                format!("node {} failed to {} in a healthy cluster: {answer}", call.node, call.request)
            }),
            None => {
                let end = call.sent_at.saturating_add(2 * self.facts.lateness_bound());
                if end <= self.facts.history.end() {
                    report.check(self.failure_cause(call, end).is_some(), end, || {
                        format!(
                            "node {} never responded to the request to {} in a healthy cluster",
                            call.node, call.request
                        )
                    });
                }
            }
        }
    }

    /// Returns whether the change was observed between the request and shortly after the response, or could not have
    /// been observed.
    fn is_observed(&self, call: &Call, responded_at: u64) -> bool {
        let window = call.sent_at..=self.visible_by(responded_at);
        let observations = || self.members.iter().filter(|(t, _)| window.contains(t)).map(|(_, members)| *members);
        match call.request {
            // Real processes do not report their membership.
            _ if self.members.is_empty() && !matches!(call.request, ClusterChange::TransferLeader { .. }) => true,
            ClusterChange::AddNode { id } => {
                self.voters_at(call.sent_at).contains(&id) || observations().any(|members| members.voters.contains(&id))
            }
            ClusterChange::RemoveNode { id } => {
                let is_gone = |members: &Members| !members.voters.contains(&id) && !members.learners.contains(&id);
                observations().any(is_gone) || !self.voters_at(call.sent_at).contains(&id)
            }
            ClusterChange::TransferLeader { to } => {
                let led = self.leaders.iter().any(|(t, node)| *node == to && window.contains(t));
                led || self.leader_at(call.sent_at) == Some(to)
                    || !self.was_up(to, call.sent_at, self.visible_by(responded_at))
            }
        }
    }

    /// Returns a reason why the call may have failed by `end`, if there is one.
    fn failure_cause(&self, call: &Call, end: u64) -> Option<&'static str> {
        let members = self.voters_at(call.sent_at);
        let is_voter = |id: NodeId| members.contains(&id) && self.voters_at(end).contains(&id);
        if !self.facts.is_healthy(call.sent_at, end) {
            return Some("the cluster was unhealthy");
        }
        if self.calls.iter().any(|other| self.is_concurrent(other, call, end)) {
            return Some("another change was in progress");
        }
        if !is_voter(call.node) || !self.was_up(call.node, call.sent_at, end) {
            return Some("the node that received the request is not a voter, or was down");
        }
        let impossible = match call.request {
            ClusterChange::AddNode { id } => {
                let removed = |other: &Call| other.request == ClusterChange::RemoveNode { id } && other.sent_at < end;
                members.contains(&id) || self.calls.iter().any(removed) || !self.was_up(id, call.sent_at, end)
            }
            ClusterChange::RemoveNode { id } => !members.contains(&id) || members.len() == 1,
            ClusterChange::TransferLeader { to } => !is_voter(to) || !self.was_up(to, call.sent_at, end),
        };
        impossible.then_some("the change was impossible")
    }

    /// Returns whether `other` belongs to a different change and was close enough in time to interfere with `call`.
    fn is_concurrent(&self, other: &Call, call: &Call, end: u64) -> bool {
        let other_end = other.response.map_or(u64::MAX, |(t, _)| t);
        other.change != call.change
            && other.sent_at <= end
            && other_end.saturating_add(self.facts.lateness_bound()) >= call.sent_at
    }

    fn check_giving_up(&self, t: u64, change: u64, report: &mut Report) {
        let tries: Vec<&Call> = self.calls.iter().filter(|call| call.change == change).collect();
        let (Some(first), Some(last)) = (tries.first(), tries.last()) else { return };
        let end = last.response.map_or(t, |(responded_at, _)| responded_at);
        // Look for a cause anywhere between the first try and the last.
        let excused =
            self.failure_cause(&Call { sent_at: first.sent_at, response: last.response, ..**last }, end).is_some();
        report.check(excused || tries.iter().any(|call| call.is_done()), t, || {
            format!("the request to {} failed {} times in a healthy cluster", last.request, tries.len())
        });
    }

    /// Checks that the membership after convergence matches the responses.
    fn check_final_membership(&self, report: &mut Report) {
        let (Some(converged), false) = (self.converged, self.members.is_empty()) else { return };
        // A node adopts a membership before its entry commits, and reverts if a new leader lacks that entry. So only
        // each node's last report counts.
        let last_reports: BTreeMap<NodeId, _> = self.members.iter().map(|seen| (seen.1.node, seen)).collect();
        let Some(last) = latest(last_reports.into_values()) else { return };
        report.check(!last.joint, converged, || {
            format!("the last membership change, entry {}, was left in joint consensus", last.index)
        });
        let mut calls_by_node: BTreeMap<NodeId, Vec<&Call>> = BTreeMap::new();
        for call in self.calls.iter().filter(|call| call.may_have_happened()) {
            match call.request {
                ClusterChange::AddNode { id } | ClusterChange::RemoveNode { id } => {
                    calls_by_node.entry(id).or_default().push(call)
                }
                ClusterChange::TransferLeader { .. } => {}
            }
        }
        let founders = self.facts.history.header.nodes.iter().copied();
        let all: BTreeSet<NodeId> =
            founders.chain(calls_by_node.keys().copied()).chain(last.voters.iter().copied()).collect();
        for id in all {
            let calls = calls_by_node.get(&id).map_or(&[][..], Vec::as_slice);
            let Some(is_member) = self.should_be_member(id, calls) else { continue };
            report.check(last.voters.contains(&id) == is_member, converged, || {
                let expectation = if is_member { "should be" } else { "should not be" };
                format!(
                    "according to the responses, node {id} {expectation} a member, but entry {} disagrees",
                    last.index
                )
            });
        }
    }

    /// Returns whether a node should be a member according to the responses, or `None` if they leave it open.
    fn should_be_member(&self, id: NodeId, calls: &[&Call]) -> Option<bool> {
        let founder = self.facts.history.header.nodes.contains(&id);
        let removal = |call: &&&Call| matches!(call.request, ClusterChange::RemoveNode { .. });
        // Node ids are never reused, so a removal is final.
        match calls.iter().find(removal) {
            Some(_) if calls.iter().filter(removal).any(|call| call.is_done()) => Some(false),
            Some(_) => None,
            None if founder || calls.is_empty() => Some(founder),
            None => calls.iter().any(|call| call.is_done()).then_some(true),
        }
    }

    /// Returns the voters of the latest membership that any node had reported by `t`, or else the initial nodes.
    fn voters_at(&self, t: u64) -> BTreeSet<NodeId> {
        let known = latest(self.members.iter().filter(|(seen, _)| *seen <= t));
        match known {
            Some(members) => members.voters.iter().copied().collect(),
            None => self.facts.history.header.nodes.iter().copied().collect(),
        }
    }

    fn leader_at(&self, t: u64) -> Option<NodeId> {
        self.leaders.iter().rev().find(|(led, _)| *led <= t).map(|(_, node)| *node)
    }

    /// Returns whether a node was running for the whole interval.
    fn was_up(&self, node: NodeId, from: u64, to: u64) -> bool {
        let changes = self.up_changes.get(&node).map_or(&[][..], Vec::as_slice);
        let before = changes.iter().rev().find(|(t, _)| *t <= from);
        before.is_some_and(|(_, up)| *up) && !changes.iter().any(|(t, up)| !up && (from..=to).contains(t))
    }
}

/// Returns the reported membership with the highest term and index. Ignores the empty report of a node that has not
/// joined yet.
fn latest<'a, 'h: 'a>(seen: impl Iterator<Item = &'a (u64, &'h Members)>) -> Option<&'h Members> {
    let known = seen.map(|(_, members)| *members).filter(|members| !members.voters.is_empty());
    known.max_by_key(|members| (members.term, members.index))
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;
    use crate::checks::support::fixtures::violation_text;
    use crate::plan::{Fault, NodeRole, NodeSelector};

    const ADD: ClusterChange = ClusterChange::AddNode { id: NodeId(4) };
    const REMOVE: ClusterChange = ClusterChange::RemoveNode { id: NodeId(3) };
    const HAND_OVER: ClusterChange = ClusterChange::TransferLeader { to: NodeId(2) };

    /// Starts a cluster of three nodes led by node 1, and a fourth node. The lateness bound is 2 s, so a change must be
    /// visible within 133 ms.
    fn calm() -> Script {
        let script = Script::new().started(1).started(2).started(3).started(4);
        script.raft(1, 1, |state| state.leads = true).members(1, 1, &[1, 2, 3]).at(9_000)
    }

    fn refused() -> ChangeOutcome {
        ChangeOutcome::Refused { status: 409, code: "conflict".into(), detail: "no".into() }
    }

    fn unknown() -> ChangeOutcome {
        ChangeOutcome::Unknown { reason: "no answer".into() }
    }

    fn requested(script: Script, wanted: ClusterChange, answer: ChangeOutcome) -> Script {
        script.operator_request(1, 1, 1, wanted).at(9_500).operator_response(1, answer)
    }

    /// Lets a long time pass without events, then ends the history with convergence.
    fn converged(script: Script) -> Script {
        script.at(60_000).converged()
    }

    #[test]
    fn successful_change_must_be_observed() {
        accepts(NAME, converged(requested(calm(), ADD, ChangeOutcome::Done).at(9_600).members(2, 5, &[1, 2, 3, 4])));
        refuses(NAME, converged(requested(calm(), ADD, ChangeOutcome::Done)));
        refuses(NAME, converged(requested(calm(), ADD, ChangeOutcome::Done).at(9_800).members(2, 5, &[1, 2, 3, 4])));
        accepts(NAME, converged(requested(calm(), REMOVE, ChangeOutcome::Done).at(9_600).members(2, 5, &[1, 2])));
        refuses(NAME, converged(requested(calm(), REMOVE, ChangeOutcome::Done)));
        let leads = |node| {
            requested(calm(), HAND_OVER, ChangeOutcome::Done).at(9_600).raft(node, 2, |state| state.leads = true)
        };
        accepts(NAME, converged(leads(2)));
        refuses(NAME, converged(leads(3)));
        // The target may have led briefly before it was killed.
        accepts(NAME, converged(requested(calm(), HAND_OVER, ChangeOutcome::Done).at(9_600).killed(2)));
        // The history ends before the change has to be visible.
        permits(NAME, requested(calm(), HAND_OVER, ChangeOutcome::Done));
    }

    #[test]
    fn failed_change_needs_a_cause() {
        for answer in [refused(), unknown()] {
            refuses(NAME, requested(calm(), ADD, answer.clone()));
            accepts(
                NAME,
                requested(calm().begin(7, Fault::Isolate { node: NodeSelector::Role(NodeRole::Any) }), ADD, answer),
            );
        }
        // A fault excuses failures for one lateness bound after it ends. The operator's own change is not a fault.
        let isolated =
            |at| calm().begin(7, Fault::Isolate { node: NodeSelector::Role(NodeRole::Any) }).at(9_100).end(7).at(at);
        let ask = |script: Script, at| script.operator_request(1, 1, 1, ADD).at(at).operator_response(1, refused());
        accepts(NAME, ask(isolated(11_000), 11_100));
        refuses(NAME, ask(isolated(11_200), 11_300));
        refuses(NAME, requested(calm().begin(7, Fault::AddNode), ADD, refused()));
        // A concurrent change is a cause, but a retry of the same change is not.
        accepts(NAME, ask(calm().operator_request(2, 2, 2, REMOVE), 9_100));
        refuses(NAME, ask(calm().operator_request(2, 1, 2, ADD), 9_100));
    }

    #[test]
    fn impossible_change_may_be_refused() {
        accepts(NAME, requested(calm().members(1, 2, &[1, 2, 3, 4]), ADD, refused()));
        accepts(NAME, requested(calm().members(1, 2, &[1, 2]), REMOVE, refused()));
        let last = ClusterChange::RemoveNode { id: NodeId(1) };
        accepts(NAME, requested(calm().members(1, 2, &[1]), last, refused()));
        refuses(NAME, requested(calm(), last, refused()));
        accepts(NAME, requested(calm().members(1, 2, &[1, 3]), HAND_OVER, refused()));
        refuses(NAME, requested(calm(), HAND_OVER, refused()));
        // A node that is down or not a member may refuse anything.
        accepts(NAME, requested(calm().members(1, 2, &[2, 3]), REMOVE, refused()));
        accepts(NAME, calm().operator_request(1, 1, 9, ADD).at(9_500).operator_response(1, refused()));
    }

    #[test]
    fn missing_response_needs_a_cause() {
        let asked = || calm().operator_request(1, 1, 1, ADD);
        permits(NAME, asked().at(12_999).entry(9));
        refuses(NAME, asked().at(13_001).entry(9));
        accepts(NAME, asked().at(12_000).killed(3).at(14_000).entry(9));
    }

    #[test]
    fn exhausting_retries_needs_a_cause() {
        let tries = |script: Script| {
            (1..=12).fold(script, |script, call| {
                let at = 9_000 + call * 100;
                script.at(at).operator_request(call, 1, 1, ADD).at(at + 50).operator_response(call, refused())
            })
        };
        // Each refusal is a violation too, so look for the one about giving up.
        let found = finding(NAME, tries(calm()).event(Event::ChangeAbandoned { change: 1 }));
        assert!(violation_text(&found).contains("failed 12 times"), "{found:?}");
        let killed = || tries(calm().killed(3)).event(Event::ChangeAbandoned { change: 1 });
        accepts(NAME, killed());
    }

    #[test]
    fn final_membership_matches_the_responses() {
        let added = |at_end: &[u64]| {
            let added = requested(calm(), ADD, ChangeOutcome::Done).at(9_600).members(2, 5, &[1, 2, 3, 4]);
            converged(added.at(20_000).members(2, 6, at_end))
        };
        accepts(NAME, added(&[1, 2, 3, 4]));
        refuses(NAME, added(&[1, 2, 3]));
        refuses(NAME, added(&[1, 2, 4]));
        // An unknown outcome allows either membership; a refused change must not take effect.
        let ended = |answer, at_end: &[u64]| converged(requested(calm().killed(3), ADD, answer).members(2, 5, at_end));
        for at_end in [&[1, 2, 3][..], &[1, 2, 3, 4]] {
            accepts(NAME, ended(unknown(), at_end));
        }
        accepts(NAME, ended(refused(), &[1, 2, 3]));
        refuses(NAME, ended(refused(), &[1, 2, 3, 4]));
        let joint = Members { node: NodeId(1), term: 1, index: 9, joint: true, voters: vec![], learners: vec![] };
        let half = Members { voters: vec![NodeId(1), NodeId(2), NodeId(3)], ..joint };
        let half_made = || requested(calm().killed(3), ADD, unknown()).event(Event::Members(half.clone()));
        refuses(NAME, converged(half_made()));
        // The entry never committed, and its node reverted it. A report from another node does not revert it.
        accepts(NAME, converged(half_made().members(1, 1, &[1, 2, 3])));
        refuses(NAME, converged(half_made().members(2, 1, &[1, 2, 3])));
        // A node that is waiting to be added reports no members.
        accepts(NAME, ended(refused(), &[1, 2, 3]).members(4, 9, &[]));
    }

    #[test]
    fn real_processes_are_checked_without_membership_reports() {
        let real = || Script::new().real().started(1).started(2).at(9_000);
        let leads = |script: Script| script.at(9_600).node(2, NodeEvent::Leads { term: 2 });
        accepts(NAME, converged(leads(requested(real(), HAND_OVER, ChangeOutcome::Done))));
        refuses(NAME, converged(requested(real(), HAND_OVER, ChangeOutcome::Done)));
        refuses(NAME, requested(real(), HAND_OVER, refused()));
        not_applicable(NAME, real());
    }
}
