//! Checks that writing a task back as it was read does not fire its decided occurrences again. The workload records the
//! number of repeated runs, which must be zero.

use super::index::Facts;
use super::report::Report;
use crate::history::{Event, WorkEvent};
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("restored_tasks");
    for timed in &facts.history.events {
        if let Event::Work(WorkEvent::Restored { runs }) = &timed.event {
            report.check(*runs == 0, timed.t, || {
                format!("a restored task fired {runs} runs for occurrences that were already decided")
            });
        }
    }
    report.finish_if_any("restored tasks")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::WorkEvent;

    const NAME: &str = "restored_tasks";

    #[test]
    fn decided_occurrences_do_not_fire_again() {
        accepts(NAME, Script::new().work(WorkEvent::Restored { runs: 0 }));
        refuses(NAME, Script::new().work(WorkEvent::Restored { runs: 1 }));
        not_applicable(NAME, Script::new());
    }
}
