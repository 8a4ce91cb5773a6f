//! Checks that the leader decides the occurrences that an outage has left overdue at no more than `catch_up_rate`, so
//! that a backlog never delays punctual ones. An outage ends with a new term, or with the first entry after the log
//! has paused for half the time that makes an occurrence overdue.
//!
//! The checker replays the late decisions of each term through a token bucket. A task counts once per entry, however
//! many of its occurrences the entry decides. The bucket holds two batches, because both appear at once if the first
//! was slow to commit.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{Millis, Origin, Reason, TaskId, TaskStatus, Timestamp};
use campanile_seam::sim::Bound;

use super::index::Facts;
use super::report::Report;
use crate::history::{CATCH_UP_RATE, Event, Source};
use crate::verdict::Finding;

/// By default, an occurrence overdue by more than this belongs to the backlog.
const LATE_AFTER: Millis = Millis::from_secs(10);
/// A punctual decision may be committed this much later.
const COMMIT_DELAY: Millis = Millis::from_secs(2);

pub fn check(facts: &Facts) -> Finding {
    let header = &facts.history.header;
    if header.source != Source::Simulated {
        return Finding::NotApplicable { needs: "nodes with a known catch-up rate" };
    }
    let late_after = header.time(Bound::LateAfter, LATE_AFTER).0;
    let outage_ends = outage_ends(facts, Millis(late_after / 2));
    let late = late_after + COMMIT_DELAY.0;
    let mut report = Report::new("catch_up_rate");
    // By log index: the tasks for which the entry decided a long-overdue occurrence.
    let mut decided: BTreeMap<u64, BTreeSet<TaskId>> = BTreeMap::new();
    for timed in &facts.history.events {
        let (index, task, due_at) = match &timed.event {
            // Only the row written by the fire itself.
            Event::Run(row)
                if row.occurrence.origin == Origin::Schedule && facts.entry_time(row.index) == Some(row.fired_at) =>
            {
                (row.index, row.occurrence.task, row.due_at)
            }
            Event::Skipped { index, task, first, reason, .. } if *reason != Reason::Paused => (*index, *task, *first),
            _ => continue,
        };
        // An update, a pause or a similar command decides the due occurrences in its own entry, outside the rate.
        let is_late = outage_ends.range(..=index).next_back().is_some_and(|(_, end)| end.since(due_at).0 > late);
        if is_late && !is_changed(facts, task, index) {
            decided.entry(index).or_default().insert(task);
        }
    }
    let rate = header.bound(Bound::CatchUpRate, CATCH_UP_RATE);
    // Tokens are in thousandths. The leader saves up a quarter of a second's worth, and twice that may appear at once.
    let capacity = (rate * 1000 / 2 + 2000) as i64;
    let mut tokens = capacity;
    let mut last = 0;
    let mut term = 0;
    for (index, tasks) in decided {
        let Some(entry) = facts.entry(index) else { continue };
        if entry.term != term {
            tokens = capacity;
            term = entry.term;
        }
        let refill = (entry.t.saturating_sub(last) / 1000).saturating_mul(rate);
        tokens =
            tokens.saturating_add(i64::try_from(refill).unwrap_or(i64::MAX)).min(capacity) - 1000 * tasks.len() as i64;
        last = entry.t;
        report.check(tokens >= 0, entry.t, || {
            format!(
                "entry {index} decides {} overdue tasks, which exceeds the catch-up rate of {rate} per second",
                tasks.len()
            )
        });
    }
    report.finish_if_any("long-overdue occurrences")
}

/// Returns the index of each entry that begins a term or follows a pause, and the earliest time at which the leader can
/// have made its decisions. That is the entry's time, unless they had to wait for the previous entry to commit.
fn outage_ends(facts: &Facts, max_pause: Millis) -> BTreeMap<u64, Timestamp> {
    let mut ends = BTreeMap::from_iter(facts.entries.first().map(|first| (first.index, first.time)));
    for (previous, entry) in facts.entries.iter().zip(facts.entries.iter().skip(1)) {
        if entry.term != previous.term {
            ends.insert(entry.index, entry.time);
        } else if entry.time.since(previous.time).0 > max_pause.0 + COMMIT_DELAY.0 {
            let has_waited = facts.since_start(entry.time) < previous.t + COMMIT_DELAY.0 * 1000 + facts.clock_error();
            ends.insert(entry.index, if has_waited { entry.time.saturating_sub(max_pause) } else { entry.time });
        }
    }
    ends
}

/// Returns whether the entry changed the task in some way other than deciding its due occurrences.
fn is_changed(facts: &Facts, task: TaskId, index: u64) -> bool {
    let Some(task_facts) = facts.tasks.get(&task) else { return false };
    let Some((before, after)) = task_facts.before(index).zip(task_facts.after(index)) else { return true };
    before.version != after.version || (before.status != after.status && after.status != TaskStatus::Finished)
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    const NAME: &str = "catch_up_rate";

    /// Fires `count` tasks that were due at second 1, starting at second 30 and `apart` milliseconds apart.
    fn late(count: u64, apart: u64) -> Script {
        late_after(Script::new(), count, apart)
    }

    fn late_after(before: Script, count: u64, apart: u64) -> Script {
        (0..count).fold(before.with_bound(Bound::CatchUpRate, 10), |script, nth| {
            let index = 10 + nth;
            let at = 30_000 + nth * apart;
            let run = changed(&fired(index, 1), |row| {
                row.occurrence.task = TaskId(100 + nth);
                row.fired_at = campanile_model::Timestamp::from_millis(second(0).as_millis() + at as i64);
            });
            script.at(at).entry(index).row(&run)
        })
    }

    #[test]
    fn the_rate_applies_only_after_a_gap_in_the_log() {
        let log = |seconds: &[u64]| {
            (3..).zip(seconds).fold(Script::new(), |script, (index, second)| script.at(second * 1000).entry(index))
        };
        permits(NAME, late_after(log(&[1, 7, 13, 19, 25]), 8, 0));
        refuses(NAME, late_after(log(&[1, 7, 13, 19, 22]), 8, 0));
    }

    #[test]
    fn the_rate_applies_from_the_documented_lateness() {
        // The tasks were due at second 1, and the outage ends at this second.
        let ending_at = |end: u64| {
            let busy = (end..30).step_by(4);
            let log = (3..).zip(std::iter::once(0).chain(busy));
            late_after(log.fold(Script::new(), |script, (index, second)| script.at(second * 1000).entry(index)), 8, 0)
        };
        permits(NAME, ending_at(12));
        refuses(NAME, ending_at(14));
    }

    #[test]
    fn burst_and_rate_are_both_limited() {
        accepts(NAME, late(7, 0));
        refuses(NAME, late(8, 0));
        accepts(NAME, late(40, 100));
        refuses(NAME, late(40, 50));
    }
}
