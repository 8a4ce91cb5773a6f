//! Checks authentication, permissions, quotas and the audit log.
//!
//! A token works only in its own namespace, and on no node after it is revoked. Quotas and rate limits hold, and
//! changes appear in the audit log. Nodes reject peers that are not members, or no longer are. No disk holds a secret
//! in plain text.
//!
//! The authentication workload probes each rule and records the result as an `Access` event. This checker compares each
//! result with the expected one.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::NodeId;
use campanile_seam::sim::Bound;

use super::index::Facts;
use super::report::Report;
use crate::history::{AuthEvent, AuthOutcome, Event, Members};
use crate::verdict::Finding;

/// One second, in microseconds.
const SECOND: u64 = 1_000_000;
/// In a calm cluster, a removed node finishes its requests, and all members learn of the removal, within this many
/// microseconds.
const REMOVAL_KNOWN_WITHIN: u64 = 10 * SECOND;

/// The current and former members of the cluster.
#[derive(Default)]
struct Membership<'h> {
    last: Option<&'h Members>,
    members: BTreeSet<NodeId>,
    /// Removed nodes, with the time of their removal.
    removed: BTreeMap<NodeId, u64>,
}

impl<'h> Membership<'h> {
    fn update(&mut self, t: u64, config: &'h Members) {
        // A node reports no voters until the cluster has formed.
        let is_new = self.last.is_none_or(|last| (last.term, last.index) < (config.term, config.index));
        if config.voters.is_empty() || !is_new {
            return;
        }
        self.last = Some(config);
        let members = config.voters.iter().chain(&config.learners).copied().collect();
        let before = std::mem::replace(&mut self.members, members);
        self.removed.extend(before.difference(&self.members).map(|node| (*node, t)));
        self.removed.retain(|node, _| !self.members.contains(node));
    }

    /// Returns whether `node` is a member and `peer` had been removed by time `t`.
    fn knows_removed(&self, node: NodeId, peer: NodeId, t: u64) -> bool {
        self.members.contains(&node) && self.removed.get(&peer).is_some_and(|at| *at <= t)
    }
}

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("access_kept");
    let audit_is_complete = !facts.history.header.bounds.contains_key(Bound::AuditKept.name());
    let mut revoked = BTreeMap::new();
    let mut membership = Membership::default();
    for timed in &facts.history.events {
        let access = match &timed.event {
            Event::Access(access) => access,
            Event::Members(seen) => {
                membership.update(timed.t, seen);
                continue;
            }
            Event::FinalRun { run } => {
                let lost = run.attempts.iter().find(|attempt| attempt.error.contains("a secret is sealed with"));
                if let Some(attempt) = lost {
                    report.check(false, timed.t, || {
                        format!("a secret is unreadable because its key was lost: {}", attempt.error)
                    });
                }
                continue;
            }
            _ => continue,
        };
        match access {
            AuthEvent::Revoked { token } => drop(revoked.insert(token, timed.t)),
            AuthEvent::UsedRevoked { token, sent_at, outcome: result } => {
                let was_revoked = revoked.get(token).is_some_and(|at| at <= sent_at);
                report.check(*result != AuthOutcome::Done || !was_revoked, timed.t, || {
                    format!("revoked token {token} was accepted for a queue update")
                });
            }
            AuthEvent::UsedOutOfScope { token, outcome: result, .. } => {
                report.check(*result != AuthOutcome::Done, timed.t, || {
                    format!("token {token} was accepted in another namespace")
                });
            }
            AuthEvent::Permitted { outcome: result } => {
                let is_admitted = !matches!(result, AuthOutcome::Refused { .. });
                report.check(is_admitted, timed.t, || format!("an authorized caller was rejected: {result:?}"));
            }
            AuthEvent::OversizedPayload { outcome: result } => {
                report.check(
                    *result != AuthOutcome::Done,
                    timed.t,
                    || "a payload above the namespace's size limit was accepted",
                );
            }
            AuthEvent::NodeRateLimit { answered, allowed, took } => {
                // The limit allows a burst of one second's worth, plus the refill while the requests ran.
                let limit = u64::from(*allowed) * (SECOND + took) / SECOND + 1;
                report.check(u64::from(*answered) <= limit, timed.t, || {
                    format!("{answered} requests were answered in {took} us; the limit is {allowed} per second")
                });
            }
            AuthEvent::ClusterRateLimit { answered, allowed, nodes, took } => {
                // Each node may answer at least one. Nodes agree on who is up, and so on their shares, only while the
                // cluster is calm.
                let limit = u64::from(*allowed.max(nodes)) * (SECOND + took) / SECOND + u64::from(*nodes);
                let within_limit =
                    u64::from(*answered) <= limit || !facts.is_undisturbed(timed.t.saturating_sub(*took), timed.t);
                report.check(within_limit, timed.t, || {
                    format!(
                        "{nodes} nodes answered {answered} requests in {took} us; the limit is {allowed} per second"
                    )
                });
            }
            AuthEvent::WriteDuringBurst { waited, longest } => {
                // The single write must go into one of the next entries, not behind the whole burst.
                let is_fair =
                    waited * 2 <= *longest || !facts.is_undisturbed(timed.t.saturating_sub(*longest), timed.t);
                report.check(is_fair, timed.t, || {
                    format!(
                        "a write took {waited} us during another namespace's burst, whose slowest write took \
                         {longest} us"
                    )
                });
            }
            AuthEvent::DeniedWebhook { error } => {
                report.check(error.contains("may not go"), timed.t, || {
                    format!("a webhook was not blocked by its namespace's network policy: {error:?}")
                });
            }
            AuthEvent::NetworkOverride { outcome: result } => {
                let message = "a caller without the permission wrote a task that may reach denied networks";
                report.check(*result != AuthOutcome::Done, timed.t, || message);
            }
            AuthEvent::CrossNamespaceRead { outcome: result } => {
                report.check(*result != AuthOutcome::Done, timed.t, || "a run was visible from another namespace");
            }
            AuthEvent::SecretRedirect { outcome: result } => {
                let message = "a caller pointed a webhook with a hidden header at another host";
                report.check(*result != AuthOutcome::Done, timed.t, || message);
            }
            AuthEvent::LeakProbe { is_shown } => {
                report.check(!is_shown, timed.t, || "a response showed data that the caller has no permission to read");
            }
            AuthEvent::DiskSearched { node, has_plaintext: is_bare } => {
                report.check(!is_bare, timed.t, || format!("the disk of node {node} holds a secret in plain text"));
            }
            AuthEvent::PeerImpersonation { is_foreign, outcome: result } => {
                let owner = if *is_foreign { "another cluster" } else { "another node" };
                report.check(*result != AuthOutcome::Done, timed.t, || {
                    format!("a peer with the certificate of {owner} was accepted as a member")
                });
            }
            AuthEvent::PeerCall { node, to, outcome: result } => {
                let from = timed.t.saturating_sub(REMOVAL_KNOWN_WITHIN);
                let is_known = membership.knows_removed(*to, *node, from) && facts.is_undisturbed(from, timed.t);
                report.check(*result != AuthOutcome::Done || !is_known, timed.t, || {
                    format!("node {node} was removed, but node {to} still accepts its certificate")
                });
            }
            AuthEvent::TaskCount { tasks, allowed } => {
                report.check(tasks <= allowed, timed.t, || {
                    format!("a namespace has {tasks} tasks; its quota is {allowed}")
                });
            }
            AuthEvent::FanOutOverQuota { runs, allowed, outcome: result } => {
                report.check(*result != AuthOutcome::Done || runs <= allowed, timed.t, || {
                    format!("{runs} runs were started at once; the quota is {allowed}")
                });
            }
            AuthEvent::ReplaceAtQuota { quota: room, outcome: result, waiting, live } => {
                report.check(*waiting == 1, timed.t, || {
                    format!("{waiting} runs are waiting, but each should have replaced the previous one")
                });
                let is_expected = match result {
                    AuthOutcome::Done => live <= room,
                    AuthOutcome::Refused { .. } => live > room,
                    AuthOutcome::Unknown => true,
                };
                report.check(is_expected, timed.t, || {
                    format!("{live} runs are live under a quota of {room}, but a request to replace one got {result:?}")
                });
            }
            AuthEvent::SecretsAfterRecreate { secrets } => {
                report.check(*secrets == 0, timed.t, || {
                    format!("a re-created namespace has {secrets} secrets of the deleted one")
                });
            }
            AuthEvent::DeleteRoleInUse { outcome: result, written } => {
                report.check(*result != AuthOutcome::Done, timed.t, || "a role was deleted while a token still had it");
                let message = "the audit log records the deletion of a role that a token still has";
                report.check(*written == 0, timed.t, || message);
            }
            AuthEvent::AuditByName { written } => {
                let message = "an action on a task by its id is missing from the audit log under its name";
                report.check(*written > 0 || !audit_is_complete, timed.t, || message);
            }
            AuthEvent::Audited { token, done, unknown, written } => {
                let count_matches = (*done..=done + unknown).contains(written);
                report.check(count_matches || !audit_is_complete, timed.t, || {
                    format!(
                        "token {token} made {done} queue updates and {unknown} of unknown outcome, but the \
                         audit log has {written}"
                    )
                });
            }
        }
    }
    report.finish_if_any("tokens")
}

#[cfg(test)]
mod tests {
    use campanile_model::RunState;

    use super::super::testing::*;
    use super::*;

    const NAME: &str = "access_kept";

    fn used(sent_ms: u64, result: AuthOutcome) -> Script {
        let token = || "t".to_owned();
        let script = Script::new().at(1000).event(Event::Access(AuthEvent::Revoked { token: token() }));
        script.at(2000).event(Event::Access(AuthEvent::UsedRevoked {
            token: token(),
            sent_at: sent_ms * 1000,
            outcome: result,
        }))
    }

    #[test]
    fn revoked_token_is_rejected() {
        refuses(NAME, used(1001, AuthOutcome::Done));
        accepts(NAME, used(999, AuthOutcome::Done));
        accepts(NAME, used(1001, AuthOutcome::Unknown));
        accepts(NAME, used(1001, AuthOutcome::Refused { code: "unauthenticated".into() }));
    }

    #[test]
    fn authorized_caller_is_admitted() {
        let passed = |result| Script::new().event(Event::Access(AuthEvent::Permitted { outcome: result }));
        accepts(NAME, passed(AuthOutcome::Done));
        accepts(NAME, passed(AuthOutcome::Unknown));
        refuses(NAME, passed(AuthOutcome::Refused { code: "forbidden".into() }));
    }

    #[test]
    fn task_and_run_quotas_hold() {
        let counted = |tasks| Script::new().event(Event::Access(AuthEvent::TaskCount { tasks, allowed: 2 }));
        accepts(NAME, counted(2));
        refuses(NAME, counted(3));
        let start_runs = |runs, result| {
            Script::new().event(Event::Access(AuthEvent::FanOutOverQuota { runs, allowed: 2, outcome: result }))
        };
        accepts(NAME, start_runs(2, AuthOutcome::Done));
        refuses(NAME, start_runs(3, AuthOutcome::Done));
        accepts(NAME, start_runs(3, AuthOutcome::Unknown));
        accepts(NAME, start_runs(3, AuthOutcome::Refused { code: "quota_exceeded".into() }));
    }

    #[test]
    fn replacing_a_run_needs_no_extra_quota() {
        let replaced = |room, result, waiting, live| {
            Script::new().event(Event::Access(AuthEvent::ReplaceAtQuota {
                quota: room,
                outcome: result,
                waiting,
                live,
            }))
        };
        let refused = || AuthOutcome::Refused { code: "quota_exceeded".into() };
        accepts(NAME, replaced(1, AuthOutcome::Done, 1, 1));
        refuses(NAME, replaced(1, refused(), 1, 1));
        accepts(NAME, replaced(1, refused(), 1, 2));
        accepts(NAME, replaced(0, refused(), 1, 1));
        refuses(NAME, replaced(0, AuthOutcome::Done, 1, 1));
        refuses(NAME, replaced(0, refused(), 0, 0));
        refuses(NAME, replaced(1, AuthOutcome::Unknown, 2, 2));
    }

    #[test]
    fn namespace_limits_and_permissions_hold() {
        let event = |access| Script::new().event(Event::Access(access));
        let refused = || AuthOutcome::Refused { code: "quota_exceeded".into() };
        refuses(NAME, event(AuthEvent::OversizedPayload { outcome: AuthOutcome::Done }));
        accepts(NAME, event(AuthEvent::OversizedPayload { outcome: refused() }));
        refuses(NAME, event(AuthEvent::NetworkOverride { outcome: AuthOutcome::Done }));
        accepts(NAME, event(AuthEvent::NetworkOverride { outcome: AuthOutcome::Refused { code: "forbidden".into() } }));
        let burst = |answered, took| event(AuthEvent::NodeRateLimit { answered, allowed: 3, took });
        refuses(NAME, burst(5, 0));
        accepts(NAME, burst(4, 0));
        accepts(NAME, burst(7, SECOND));
        let shared = |answered| event(AuthEvent::ClusterRateLimit { answered, allowed: 4, nodes: 3, took: 0 });
        refuses(NAME, shared(8));
        accepts(NAME, shared(7));
        refuses(NAME, event(AuthEvent::WriteDuringBurst { waited: 51, longest: 100 }));
        accepts(NAME, event(AuthEvent::WriteDuringBurst { waited: 50, longest: 100 }));
        refuses(NAME, event(AuthEvent::CrossNamespaceRead { outcome: AuthOutcome::Done }));
        accepts(
            NAME,
            event(AuthEvent::CrossNamespaceRead { outcome: AuthOutcome::Refused { code: "run_not_found".into() } }),
        );
        refuses(NAME, event(AuthEvent::SecretRedirect { outcome: AuthOutcome::Done }));
        accepts(
            NAME,
            event(AuthEvent::SecretRedirect { outcome: AuthOutcome::Refused { code: "invalid_field".into() } }),
        );
        for is_found in [true, false] {
            let expect = if is_found { refuses } else { accepts };
            expect(NAME, event(AuthEvent::DiskSearched { node: NodeId(1), has_plaintext: is_found }));
            expect(NAME, event(AuthEvent::LeakProbe { is_shown: is_found }));
        }
        let delete_role = |result, written| event(AuthEvent::DeleteRoleInUse { outcome: result, written });
        let in_use = || AuthOutcome::Refused { code: "role_in_use".into() };
        accepts(NAME, delete_role(in_use(), 0));
        refuses(NAME, delete_role(in_use(), 1));
        refuses(NAME, delete_role(AuthOutcome::Done, 0));
        accepts(NAME, delete_role(AuthOutcome::Unknown, 0));
        refuses(NAME, event(AuthEvent::SecretsAfterRecreate { secrets: 1 }));
        accepts(NAME, event(AuthEvent::SecretsAfterRecreate { secrets: 0 }));
        refuses(NAME, event(AuthEvent::DeniedWebhook { error: "unreachable".into() }));
        accepts(
            NAME,
            event(AuthEvent::DeniedWebhook { error: "10.0.9.1 is in 10.0.9.0/24, where webhooks may not go".into() }),
        );
        for is_foreign in [true, false] {
            refuses(NAME, event(AuthEvent::PeerImpersonation { is_foreign, outcome: AuthOutcome::Done }));
            accepts(NAME, event(AuthEvent::PeerImpersonation { is_foreign, outcome: AuthOutcome::Unknown }));
        }
    }

    #[test]
    fn removed_node_is_rejected_as_a_peer() {
        let called = |ms, to, result| {
            let script = Script::new().members(1, 1, &[1, 2, 3]).at(1000).members(1, 5, &[1, 2]).at(ms);
            script.event(Event::Access(AuthEvent::PeerCall { node: NodeId(3), to: NodeId(to), outcome: result }))
        };
        refuses(NAME, called(11_000, 2, AuthOutcome::Done));
        accepts(NAME, called(11_000, 2, AuthOutcome::Refused { code: "forbidden".into() }));
        accepts(NAME, called(10_999, 2, AuthOutcome::Done));
        // The removed node itself need not know of its removal.
        accepts(NAME, called(11_000, 3, AuthOutcome::Done));
    }

    #[test]
    fn secret_with_a_lost_key_is_a_violation() {
        let failed_with = |error: &str| {
            Script::new().final_view(&ended(&fired(5, 10), 6, RunState::Failed), |run| {
                run.attempts[0].error = error.into();
            })
        };
        refuses(NAME, failed_with("a secret is sealed with key \"k0\", which this node does not have"));
        not_applicable(NAME, failed_with("unreachable"));
    }

    #[test]
    fn token_is_scoped_to_its_namespace_and_audited() {
        let event = |access| Script::new().event(Event::Access(access));
        refuses(NAME, event(AuthEvent::UsedOutOfScope { token: "t".into(), sent_at: 0, outcome: AuthOutcome::Done }));
        let audited = |written| event(AuthEvent::Audited { token: "t".into(), done: 2, unknown: 1, written });
        accepts(NAME, event(AuthEvent::AuditByName { written: 1 }));
        refuses(NAME, event(AuthEvent::AuditByName { written: 0 }));
        accepts(NAME, audited(2));
        accepts(NAME, audited(3));
        refuses(NAME, audited(1));
        refuses(NAME, audited(4));
        not_applicable(NAME, Script::new());
    }
}
