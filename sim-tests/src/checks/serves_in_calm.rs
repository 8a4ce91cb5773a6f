//! Checks that a cluster without faults serves every request promptly, on whichever member receives it.
//!
//! Each response must arrive within a fixed time, and must be a success, a client error, or a refusal for lack of
//! capacity. Only requests in the scenario's final phase are checked, because before it clients may reach nodes that
//! are still recovering. Requests to nodes that are gone for good are ignored.

use super::allowances;
use super::index::Facts;
use super::report::Report;
use crate::history::{Event, Outcome};
use crate::verdict::Finding;

const NAME: &str = "serves_in_calm";
/// Refusals for lack of capacity, which lowered limits can cause even without faults.
const CAPACITY_CODES: [&str; 2] = ["quota_exceeded", "overloaded"];

pub fn check(facts: &Facts) -> Finding {
    let Some(final_phase) = facts.final_phase else { return Finding::NotApplicable { needs: "a final phase" } };
    let mut report = Report::new(NAME);
    let end = facts.history.end();
    let remaining_nodes = facts.history.events.iter().find_map(|timed| match &timed.event {
        Event::Healed { nodes } => Some(nodes),
        _ => None,
    });
    let is_remaining = |node| remaining_nodes.is_none_or(|nodes| nodes.contains(&node));
    for operation in
        facts.operations.iter().filter(|operation| operation.invoked >= final_phase && is_remaining(operation.node))
    {
        let is_stepwise = matches!(operation.action, crate::history::Action::Delete { cancel_runs: true, .. });
        let timeout = facts.allow(if is_stepwise { allowances::STEPWISE_RESPONSE } else { allowances::RESPONSE });
        let deadline = operation.invoked + timeout;
        let subject = || operation.action.task_name().unwrap_or("a run or a batch").to_owned();
        let answered = operation.returned.map(|(t, _)| t);
        report.check(answered.unwrap_or(end) <= deadline, deadline, || {
            format!("a request about {} was not answered within {} ms", subject(), timeout / 1000)
        });
        match operation.returned {
            Some((t, Outcome::Unknown { reason })) => {
                report.violated(t, format!("a request about {} was not served: {reason}", subject()));
            }
            Some((t, Outcome::Refused { status, code }))
                if !(400..500).contains(status) && !CAPACITY_CODES.contains(&code.as_str()) =>
            {
                report.violated(t, format!("a request about {} was not served: {status} {code}", subject()));
            }
            _ => {}
        }
    }
    report.finish_if_any("requests in the final phase")
}

#[cfg(test)]
mod tests {
    use campanile_model::NodeId;

    use super::super::testing::*;
    use super::*;

    fn calm() -> Script {
        Script::new().at(1_000).event(Event::FinalPhase)
    }

    fn answered(outcome: Outcome) -> Script {
        calm().at(2_000).invoke(1, put()).at(2_100).returned(1, outcome)
    }

    fn delete_with_runs() -> crate::history::Action {
        crate::history::Action::Delete { name: "a".into(), if_version: None, cancel_runs: true }
    }

    fn refused(status: u16, code: &str) -> Outcome {
        Outcome::Refused { status, code: code.into() }
    }

    #[test]
    fn requests_are_served_in_calm() {
        accepts(NAME, answered(refused(409, "version_conflict")));
        accepts(NAME, answered(refused(503, CAPACITY_CODES[1])));
        refuses(NAME, answered(refused(503, "no_leader")));
        refuses(NAME, answered(refused(0, "unreachable")));
        refuses(NAME, answered(Outcome::Unknown { reason: "time".into() }));
    }

    #[test]
    fn requests_to_nodes_that_are_gone_are_ignored() {
        let healed = |nodes: &[u64]| {
            let nodes = nodes.iter().copied().map(NodeId).collect();
            let script = Script::new().event(Event::Healed { nodes }).at(1_000).event(Event::FinalPhase);
            script.at(2_000).invoke(1, put()).at(2_100).returned(1, refused(0, "unreachable"))
        };
        refuses(NAME, healed(&[1, 2, 3]));
        not_applicable(NAME, healed(&[2, 3]));
    }

    #[test]
    fn requests_are_answered_at_once() {
        let late = |at| calm().at(2_000).invoke(1, put()).at(at).returned(1, refused(404, "not_found"));
        accepts(NAME, late(2_150));
        refuses(NAME, late(2_151));
        accepts(NAME, late(2_270).slow());
        refuses(NAME, late(2_271).slow());
        let deleted = |at| calm().at(2_000).invoke(1, delete_with_runs()).at(at).returned(1, refused(404, "not_found"));
        accepts(NAME, deleted(2_390).slow());
        refuses(NAME, deleted(2_391).slow());
        refuses(NAME, calm().at(2_000).invoke(1, put()).at(9_000).converged());
        accepts(NAME, calm().at(2_000).invoke(1, put()).at(2_140).converged());
    }

    #[test]
    fn requests_before_the_final_phase_are_ignored() {
        not_applicable(NAME, Script::new().invoke(1, put()).at(9_000).converged());
        let before =
            Script::new().invoke(1, put()).at(9_000).event(Event::FinalPhase).returned(1, refused(503, "no_leader"));
        not_applicable(NAME, before);
    }
}
