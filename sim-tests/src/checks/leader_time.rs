//! Checks that a node answers by its leader's time, even if its own clock is wrong.
//!
//! The preview of an interval begins one period after the node's time, and so reveals it. A node can follow its leader
//! only while it hears from it, so the checker judges where no fault is active but the one on that node's clock.

use campanile_model::Schedule;

use super::index::Facts;
use super::report::Report;
use crate::history::{Action, FaultPeriod, Outcome};
use crate::plan::Fault;
use crate::verdict::Finding;

/// A node keeps its own time while that is this close to its leader's, and measures the difference to within half of it.
const TOLERANCE_MS: i64 = 750;
/// A node has noticed a change of its clock after this part of the lateness bound.
const NOTICED_DIVISOR: u64 = 5;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("leader_time");
    let faults = facts.history.fault_periods();
    for operation in &facts.operations {
        let Action::PreviewSpec { spec, after: None, .. } = operation.action else { continue };
        let Some((t, Outcome::Preview { items })) = operation.acknowledged() else { continue };
        let ([Schedule::Every(period)], None, Some(first)) = (&spec.schedules[..], spec.start_at, items.first()) else {
            continue;
        };
        let is_recent =
            |fault: &&FaultPeriod| fault.from <= t && operation.invoked <= fault.to + facts.lateness_bound();
        let mut recent = faults.iter().filter(is_recent).filter(|it| !it.planned.fault.name().starts_with("receiver_"));
        let (Some(fault), None) = (recent.next(), recent.next()) else { continue };
        let is_own_jump = matches!(fault.planned.fault, Fault::ClockJump { .. }) && fault.nodes == [operation.node];
        let is_noticed = fault.from + facts.lateness_bound() / NOTICED_DIVISOR <= operation.invoked && t <= fault.to;
        if is_own_jump && is_noticed {
            let error = facts.history.header.clock_error_ms + TOLERANCE_MS;
            let shown = first.scheduled_at.saturating_sub(*period);
            let allowed = facts.history.wall_ms(operation.invoked) - error..=facts.history.wall_ms(t) + error;
            report.check(allowed.contains(&shown.as_millis()), t, || {
                format!("node {} answered a preview as if the time were {shown}", operation.node)
            });
        }
    }
    report.finish_if_any("a preview by a node whose clock has jumped")
}

#[cfg(test)]
mod tests {
    use campanile_model::api::NextView;

    use super::super::testing::*;
    use super::*;
    use crate::plan::{NodeRole, NodeSelector};

    const NAME: &str = "leader_time";

    /// Node 1 is a minute ahead. At second 1, it previews a task that fires every ten seconds.
    fn preview(script: Script, first_ms: i64) -> Script {
        let jump = Fault::ClockJump { node: NodeSelector::Role(NodeRole::Any), by_ms: 60_000 };
        let action = Action::PreviewSpec { spec: Box::new(spec()), count: 1, after: None };
        let first: NextView = campanile_model::Next { scheduled_at: millis(first_ms), due_at: millis(first_ms) }.into();
        script.begin_at(1, 0, jump).at(1000).invoke(1, action).returned(1, Outcome::Preview { items: vec![first] })
    }

    #[test]
    fn a_node_with_a_wrong_clock_uses_its_leaders() {
        accepts(NAME, preview(Script::new(), 11_000));
        refuses(NAME, preview(Script::new(), 71_000));
        not_applicable(NAME, preview(Script::new().begin(1, Fault::LeaderInMajority), 71_000));
    }
}
