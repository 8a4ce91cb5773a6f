//! Checks that the stored state is consistent: counters equal what they count, names lead to their tasks, everything
//! due has a timer, and every run has a ledger entry.
//!
//! The leader's store periodically recomputes these from scratch. This checker reports the contradictions that it
//! found.

use super::index::Facts;
use super::report::Report;
use crate::history::Event;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("integrity");
    for timed in &facts.history.events {
        let Event::Rows(rows) = &timed.event else { continue };
        report.count_check();
        for problem in &rows.contradictions {
            report.violated(timed.t, format!("after entry {}: {problem}", rows.index));
        }
    }
    report.finish_if_any("integrity checks of a leader's rows")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;

    #[test]
    fn contradiction_is_a_violation() {
        accepts("integrity", Script::new().rows(3, |_| {}));
        refuses("integrity", Script::new().rows(3, |rows| rows.contradictions.push("two of one".into())));
    }
}
