//! Checks a fleet from outside. A broadcast that succeeds has reached or named every machine, occurrences do not pile
//! up for a machine that is away, and a late result ends the doubt about its run.

use super::index::Facts;
use super::report::Report;
use crate::history::{Event, MachineEvent};
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("machines");
    for timed in &facts.history.events {
        let Event::Machine(event) = &timed.event else { continue };
        let (holds, rule) = match event {
            MachineEvent::BroadcastSucceeded { fleet, reached, left_out, .. } => (
                fleet.iter().all(|name| reached.contains(name) != left_out.contains(name)),
                "each machine must be either reached or named",
            ),
            MachineEvent::Returned { runs } => (*runs <= 1, "at most one occurrence may wait"),
            MachineEvent::ReportedLate { has_succeeded, shown_as_made, .. } => {
                (*shown_as_made == Some(*has_succeeded), "the run must show the result")
            }
        };
        report.check(holds, timed.t, || format!("{rule}: {event:?}"));
    }
    report.finish_if_any("the machine workload")
}

#[cfg(test)]
mod tests {
    use campanile_model::RunId;

    use super::*;
    use crate::checks::testing::{Script, accepts, refuses};

    #[test]
    fn each_rule_can_fail() {
        let run = RunId(1);
        let broadcast = |left_out: &str| {
            let [fleet, reached, left_out] =
                ["ab", "a", left_out].map(|names| names.chars().map(String::from).collect());
            MachineEvent::BroadcastSucceeded { run, fleet, reached, left_out }
        };
        let late = |shown_as_made| MachineEvent::ReportedLate { run, has_succeeded: true, shown_as_made };
        for good in [broadcast("b"), MachineEvent::Returned { runs: 1 }, late(Some(true))] {
            accepts("machines", Script::new().event(Event::Machine(good)));
        }
        for bad in [broadcast(""), broadcast("ab"), MachineEvent::Returned { runs: 2 }, late(None), late(Some(false))] {
            refuses("machines", Script::new().event(Event::Machine(bad)));
        }
    }
}
