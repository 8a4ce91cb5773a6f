//! Checks Raft's log matching: all nodes see the same term and timestamp at each log index.
//!
//! Every row must also come from a known entry, and no node may apply an entry from a term above its own.
//! `replica_determinism` compares what the entries do.

use std::collections::BTreeMap;

use super::index::{Facts, ReplicaEvent};
use super::report::Report;
use crate::history::Event;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("log_matching");
    for entry in &facts.entries {
        let Some(first) = facts.entry(entry.index) else { continue };
        report.check((first.term, first.time) == (entry.term, entry.time), entry.t, || {
            format!(
                "entry {} has term {} and time {} on one node, but term {} and time {} on another",
                entry.index, first.term, first.time, entry.term, entry.time
            )
        });
    }
    if facts.has_log() {
        check_rows_have_entries(facts, &mut report);
    }
    check_applied_terms(facts, &mut report);
    report.finish_if_any("log entries")
}

fn check_rows_have_entries(facts: &Facts, report: &mut Report) {
    for timed in &facts.history.events {
        let index = match &timed.event {
            Event::Task(row) => row.index,
            Event::Run(row) => row.index,
            Event::Skipped { index, .. } | Event::NodeRow { index, .. } => *index,
            _ => continue,
        };
        report.check(facts.entry(index).is_some(), timed.t, || {
            format!("a row was written by entry {index}, which is unknown")
        });
    }
}

/// Checks that a node's term is at least that of every entry it has applied.
fn check_applied_terms(facts: &Facts, report: &mut Report) {
    // An index has the term of the last known entry at or before it.
    let mut terms: BTreeMap<u64, u64> = BTreeMap::new();
    for entry in &facts.entries {
        terms.entry(entry.index).or_insert(entry.term);
    }
    for (node, events) in &facts.replicas {
        for event in events {
            let ReplicaEvent::Raft(state) = event.value else { continue };
            let Some((index, term)) = terms.range(..=state.applied).next_back() else { continue };
            report.check(state.term >= *term, event.t, || {
                format!("node {node} is in term {}, but has applied entry {index} of term {term}", state.term)
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;

    const NAME: &str = "log_matching";

    #[test]
    fn differing_entries_are_a_violation() {
        accepts(NAME, Script::new().entry_of(5, 1).entry_of(5, 1));
        refuses(NAME, Script::new().entry_of(5, 1).entry_of(5, 2));
        refuses(NAME, Script::new().entry_of(5, 1).at(10).entry_of(5, 1));
    }

    #[test]
    fn row_without_an_entry_is_a_violation() {
        accepts(NAME, Script::new().entry(5).task(5, 1, 0));
        refuses(NAME, Script::new().entry(5).task(6, 1, 0));
    }

    #[test]
    fn applying_an_entry_of_a_later_term_is_a_violation() {
        accepts(NAME, Script::new().entry_of(5, 3).raft(1, 3, |state| state.applied = 5));
        refuses(NAME, Script::new().entry_of(5, 3).raft(1, 2, |state| state.applied = 5));
    }
}
