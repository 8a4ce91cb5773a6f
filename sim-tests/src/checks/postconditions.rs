//! Checks that each command in the log has its intended effect, in every namespace.
//!
//! [`crate::postconditions`] does the checking while commands are applied. The history holds only the failures and the
//! number of checks that passed, which this checker reports.

use super::index::Facts;
use super::report::Report;
use crate::history::Event;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("postconditions");
    for timed in &facts.history.events {
        match &timed.event {
            Event::PostconditionsHeld { count } => report.count_checks(*count),
            Event::PostconditionFailed { index, what } => report.violated(timed.t, format!("entry {index}: {what}")),
            _ => {}
        }
    }
    report.finish_if_any("a rule seed")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::Event;

    const NAME: &str = "postconditions";

    #[test]
    fn unmet_postcondition_is_reported() {
        let met = |count| Script::new().event(Event::PostconditionsHeld { count });
        accepts(NAME, met(7));
        refuses(NAME, met(7).event(Event::PostconditionFailed { index: 3, what: "it has done nothing".into() }));
        not_applicable(NAME, met(0));
    }
}
