//! What is overdue is decided at a bounded rate (`catch_up_rate`), so that it never crowds out what is on time.
//!
//! A task that is decided late, in one entry, counts once, however many of its occurrences that takes. Two batches may
//! show at once when the first was slow to commit; more than that may not.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{Millis, Origin, Reason, TaskId, TaskStatus};
use campanile_seam::sim::Bound;

use super::index::Facts;
use super::report::Report;
use crate::history::{CATCH_UP_RATE, Event, Source};
use crate::verdict::Finding;

/// Overdue by more than this is the backlog's, usually.
const LATE_AFTER: Millis = Millis::from_secs(10);
/// A decision that was on time may be committed so much later.
const COMMIT_DELAY: Millis = Millis::from_secs(2);

pub fn check(facts: &Facts) -> Finding {
    let header = &facts.history.header;
    if header.source != Source::Simulated {
        return Finding::NotApplicable { needs: "nodes whose rate is known" };
    }
    let late = header.time(Bound::LateAfter, LATE_AFTER).0 + COMMIT_DELAY.0;
    let mut report = Report::new("catch_up_rate");
    // Tasks of which an entry decided something that was overdue for long, by their leaders' terms.
    let mut decided: BTreeMap<u64, BTreeSet<TaskId>> = BTreeMap::new();
    for timed in &facts.history.events {
        let (index, task, due_at) = match &timed.event {
            // The row that its fire wrote.
            Event::Run(row)
                if row.occurrence.origin == Origin::Schedule && facts.entry_time(row.index) == Some(row.fired_at) =>
            {
                (row.index, row.occurrence.task, row.due_at)
            }
            Event::Skipped { index, task, first, reason, .. } if *reason != Reason::Paused => (*index, *task, *first),
            _ => continue,
        };
        // An update, a pause and the like decide what is due themselves, in the same entry.
        let is_late = facts.entry_time(index).is_some_and(|time| time.since(due_at).0 > late);
        if is_late && !is_changed(facts, task, index) {
            decided.entry(index).or_default().insert(task);
        }
    }
    let rate = header.bound(Bound::CatchUpRate, CATCH_UP_RATE);
    // In thousandths: a quarter of a second's worth is saved up, and twice that may show at once.
    let capacity = (rate * 1000 / 2 + 2000) as i64;
    let (mut tokens, mut last, mut term) = (capacity, 0, 0);
    for (index, tasks) in decided {
        let Some(entry) = facts.entry(index) else { continue };
        if entry.term != term {
            (tokens, term) = (capacity, entry.term);
        }
        let refill = (entry.t.saturating_sub(last) / 1000).saturating_mul(rate);
        tokens =
            tokens.saturating_add(i64::try_from(refill).unwrap_or(i64::MAX)).min(capacity) - 1000 * tasks.len() as i64;
        last = entry.t;
        report.check(tokens >= 0, entry.t, || {
            format!("entry {index} decides {} overdue tasks; {rate} a second are allowed", tasks.len())
        });
    }
    report.finish_if_any("occurrences that were overdue for long")
}

/// Whether an entry changed the task otherwise than by deciding what is due.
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

    /// So many tasks, due at second one, fire at second thirty, so many milliseconds apart.
    fn late(count: u64, apart: u64) -> Script {
        (0..count).fold(Script::new().with_bound(Bound::CatchUpRate, 10), |script, nth| {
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
    fn burst_and_rate_are_both_limited() {
        accepts(NAME, late(7, 0));
        refuses(NAME, late(8, 0));
        accepts(NAME, late(40, 100));
        refuses(NAME, late(40, 50));
    }
}
