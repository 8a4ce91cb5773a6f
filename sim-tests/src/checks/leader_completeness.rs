//! Checks Raft's leader completeness: a new leader has every committed entry. Compares its last log index with the
//! highest index known to be committed.

use super::index::Facts;
use super::report::Report;
use crate::history::Event;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("leader_completeness");
    // Only the newest term is checked. A node that was paused after winning may report its leadership after later
    // leaders have committed more.
    let mut newest = 0;
    let mut committed = 0;
    for timed in &facts.history.events {
        match &timed.event {
            Event::Raft(state) => {
                if state.leads && state.term > newest {
                    newest = state.term;
                    report.check(state.last >= committed, timed.t, || {
                        format!(
                            "node {} leads term {} with a log up to entry {}, but entry {committed} was committed",
                            state.node, state.term, state.last
                        )
                    });
                }
                committed = committed.max(state.committed);
            }
            // An applied entry is committed.
            Event::Entry { index, term, .. } => {
                committed = committed.max(*index);
                newest = newest.max(*term);
            }
            _ => {}
        }
    }
    report.finish_if_any("Raft states of leaders")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;

    const NAME: &str = "leader_completeness";

    #[test]
    fn leader_missing_a_committed_entry_is_a_violation() {
        let leads = |last| {
            move |state: &mut crate::history::RaftState| {
                state.leads = true;
                state.last = last;
            }
        };
        let committed = || {
            Script::new().raft(1, 3, |state| {
                state.committed = 9;
                state.last = 9;
            })
        };
        accepts(NAME, committed().raft(2, 4, leads(9)));
        refuses(NAME, committed().raft(2, 4, leads(8)));
        refuses(NAME, Script::new().entry(9).raft(2, 4, leads(8)));
        accepts(NAME, committed().raft(3, 6, leads(9)).raft(2, 5, leads(8)));
    }
}
