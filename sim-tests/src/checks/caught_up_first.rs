//! Checks that a node is marked up, and so gets shards, only after it has caught up. Otherwise deliveries in those
//! shards would wait for it.
//!
//! A joining node must have applied the entries that existed when its process started. A returning node must have
//! applied those that were already old then. The checker looks for such an entry being applied after the node was
//! marked up.

use campanile_model::NodeId;

use super::index::{At, Facts, FenceFact, ReplicaEvent};
use super::report::Report;
use crate::history::{Event, NodeEvent};
use crate::verdict::Finding;

/// A node's components may run for this many microseconds before its start is recorded.
const STARTUP_SLACK: u64 = 1_000_000;
/// The age, in microseconds, of entries that a returning node must have applied: ten seconds by its own clock, plus
/// time to start.
const OLD_ENTRY_AGE: u64 = 16_000_000;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("caught_up_first");
    for (node, rows) in &facts.fences {
        let Some(events) = facts.replicas.get(node) else { continue };
        let mut is_up = false;
        for (position, row) in rows.iter().enumerate() {
            // A node that restarts while still marked up keeps its shards.
            let was_up = std::mem::replace(&mut is_up, row.up);
            if was_up || !row.up {
                continue;
            }
            let (before, after) = events.split_at(events.partition_point(|event| event.t <= row.t));
            if is_for_previous_process(row, rows.get(position + 1), after)
                || was_proposed_before_start(facts, row, before)
            {
                continue;
            }
            let Some(last) = required_index(facts, *node, before) else { continue };
            // The next process replays entries before its start is recorded.
            let has_caught_up =
                before.iter().any(|event| matches!(event.value, ReplicaEvent::Apply { index, .. } if index >= last));
            if has_caught_up && is_stopped(facts, *node, row.t) {
                continue;
            }
            let mut same_process = after.iter().take_while(|event| !matches!(event.value, ReplicaEvent::StartOrStop));
            let missing = same_process.find_map(|event| match event.value {
                ReplicaEvent::Apply { index, .. } if index <= last => Some(index),
                _ => None,
            });
            report.check(missing.is_none(), row.t, || {
                let first = missing.unwrap_or_default();
                format!("node {node} was given shards before it had applied entries {first} to {last}")
            });
        }
    }
    report.finish_if_any("nodes that join or return to a cluster with a log")
}

/// Returns whether `row` marks an earlier process as up: the node had already restarted, and the next row is about the
/// new process.
fn is_for_previous_process(row: &FenceFact, next: Option<&FenceFact>, after: &[At<ReplicaEvent>]) -> bool {
    let ends =
        after.iter().find(|event| matches!(event.value, ReplicaEvent::StartOrStop)).map_or(u64::MAX, |event| event.t);
    next.is_some_and(|next| next.up && next.incarnation != row.incarnation && next.t < ends)
}

/// Returns whether the node had no process at this time.
fn is_stopped(facts: &Facts, id: NodeId, t: u64) -> bool {
    let earlier = facts.history.events.iter().take_while(|timed| timed.t <= t);
    let last = earlier.fold(None, |last, timed| match &timed.event {
        Event::Node { node, what } if *node == id => Some(what),
        _ => last,
    });
    matches!(last, Some(NodeEvent::Stopped { .. } | NodeEvent::Killed | NodeEvent::PowerCut))
}

/// Returns the last entry that the node must have applied before it is marked up.
fn required_index(facts: &Facts, node: NodeId, before: &[At<ReplicaEvent>]) -> Option<u64> {
    let mut boundaries =
        before.iter().filter(|event| matches!(event.value, ReplicaEvent::StartOrStop)).map(|event| event.t);
    let (first, latest) = (boundaries.next()?, boundaries.next_back());
    let (began, age) = match latest {
        None => (first, STARTUP_SLACK),
        Some(began) => {
            (began, OLD_ENTRY_AGE + facts.clock_error() + facts.clock_skew_ms(node, began, began).saturating_mul(1000))
        }
    };
    let count = facts.entries.partition_point(|entry| entry.t.saturating_add(age) <= began);
    Some(facts.entries[..count].last()?.index)
}

/// Returns whether the row's entry was written long before the node's process began, and only committed after that.
fn was_proposed_before_start(facts: &Facts, row: &FenceFact, before: &[At<ReplicaEvent>]) -> bool {
    let began =
        before.iter().rfind(|event| matches!(event.value, ReplicaEvent::StartOrStop)).map_or(0, |event| event.t);
    let term = facts.entries.iter().find(|entry| entry.index == row.index).map(|entry| entry.term);
    let mut earlier = facts.history.events.iter().take_while(|timed| timed.t + STARTUP_SLACK < began);
    earlier.any(|timed| matches!(&timed.event, Event::Raft(state) if state.leads && Some(state.term) == term && state.last >= row.index))
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;

    const NAME: &str = "caught_up_first";

    /// Node 4 joins a log of five entries, applies entry `applied`, and is then marked up.
    fn joined(applied: u64) -> Script {
        let begun = Script::new().started(1).at(1_000).entry(5).at(2_000).started(4).at(3_000).entry(6);
        begun.apply(4, applied, 0).at(4_000).entry(7).node_row(7, 4, 9, 7, true).at(4_001)
    }

    #[test]
    fn joining_node_applies_existing_entries_first() {
        accepts(NAME, joined(5).apply(4, 6, 0));
        refuses(NAME, joined(4).apply(4, 5, 0));
        // A snapshot replaces the entries.
        accepts(NAME, joined(4).snapshot(4, 6).apply(4, 7, 0));
        // After a crash the node applies them again.
        accepts(NAME, joined(5).killed(4).started(4).apply(4, 5, 0));
    }

    #[test]
    fn returning_node_applies_old_entries_first() {
        let back = |was_up, until| {
            let down = joined(5).apply(4, 7, 0).killed(4).at(5_000).entry(8).node_row(8, 4, 9, 8, was_up);
            let up = down.entry(9).at(until).started(4).entry(10).node_row(10, 4, 10, 10, true);
            up.at(until + 1).apply(4, 8, 0)
        };
        refuses(NAME, back(false, 21_000));
        accepts(NAME, back(false, 20_999));
        accepts(NAME, back(true, 21_000));
    }

    #[test]
    fn entry_for_a_previous_process_is_ignored() {
        // The node restarts again before the entry that marks it up is committed.
        let late = || {
            let lost = joined(5).apply(4, 7, 0).killed(4).at(5_000).entry(8).node_row(8, 4, 9, 8, false).entry(9);
            lost.at(21_000).started(4).killed(4).started(4).entry(10).node_row(10, 4, 10, 10, true)
        };
        refuses(NAME, late().at(21_001).apply(4, 8, 0));
        accepts(NAME, late().entry(11).node_row(11, 4, 11, 11, true).at(21_001).apply(4, 8, 0));
    }

    #[test]
    fn replay_of_the_next_process_is_no_lag() {
        // The node dies before the entry that marks it up, and replays its log before its start is recorded.
        let replayed = |applied| {
            let down = joined(5).apply(4, 7, 0).killed(4).at(5_000).entry(8).node_row(8, 4, 9, 8, false).entry(9);
            let dead = down.at(21_000).started(4).apply(4, applied, 0).killed(4).at(21_001).entry(10);
            dead.node_row(10, 4, 10, 10, true).at(21_002).apply(4, 8, 0)
        };
        accepts(NAME, replayed(9));
        refuses(NAME, replayed(8));
    }

    #[test]
    fn founding_nodes_need_no_catch_up() {
        let founded = Script::new().started(1).started(2).at(100).entry(2).node_row(2, 2, 9, 2, true);
        not_applicable(NAME, founded.at(200).apply(2, 2, 0));
    }
}
