//! Checks runs that share a deduplication key, a rate limit key or an idempotency key, using the responses that the
//! worker workload recorded.
//!
//! - Triggers with the same deduplication key yield one run while the key is held. The key may expire, be extended by
//!   each duplicate, or pass to a run that replaces the earlier one.
//! - Runs with the same rate limit key start at least the rate's interval apart.
//! - A repeated request returns the same run.

use std::collections::BTreeMap;

use campanile_model::{Millis, RunId, RunState, Timestamp};

use super::index::Facts;
use super::report::Report;
use super::support::lease_intervals::WorkerRuns;
use crate::history::{Event, WorkEvent};
use crate::verdict::Finding;
use crate::workload::workers::{DEDUP_TTL, SHARED_RATE_SPACING};

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("shared_keys");
    let worker_runs = WorkerRuns::new(facts);
    let mut run_by_key: BTreeMap<u64, RunId> = BTreeMap::new();
    for (run, posted) in &worker_runs.keyed_triggers {
        for posted in posted {
            let first = *run_by_key.entry(posted.number).or_insert(*run);
            report.check(first == *run, posted.t, || {
                format!("deduplication key {} yielded both run {first} and run {run}", posted.number)
            });
        }
    }
    // Runs get their rate slots in log order. A run that never started used no slot.
    let started = worker_runs.keyed_triggers.iter().filter(|(run, _)| worker_runs.runs.contains_key(run));
    let requests = started.filter_map(|(run, posted)| Some((*run, posted.first()?.sent_at)));
    let runs: Vec<(RunId, u64)> = requests.collect();
    for (position, (run, _)) in runs.iter().enumerate() {
        let Some((_, lease)) = worker_runs.runs.get(run).and_then(|by_token| by_token.first_key_value()) else {
            continue;
        };
        let started_at = lease.first().t;
        for (before, (earlier, requested_at)) in runs[..position].iter().rev().enumerate().take(4) {
            let min_gap = (before as u64 + 1) * SHARED_RATE_SPACING.0 * 1000;
            if !facts.is_calm(*requested_at, started_at) {
                break;
            }
            report.check(started_at + facts.clock_error() + 1000 >= requested_at + min_gap, started_at, || {
                format!("rate-limited run {run} started less than {min_gap} µs after run {earlier} was requested")
            });
        }
    }
    check_expiring_keys(facts, &mut report);
    check_replacing_keys(facts, &mut report);
    check_repeated_requests(facts, &mut report);
    report.finish_if_any("runs with shared keys")
}

/// Checks deduplication keys with a time to live. While the key is held, a trigger returns the existing run and is
/// marked as deduplicated; afterwards it creates a new run. Log time decides, regardless of node clocks.
fn check_expiring_keys(facts: &Facts, report: &mut Report) {
    let (mut stamps, mut seen) = (BTreeMap::new(), Vec::new());
    // For fixed and for extending keys: the latest run, and the earliest time at which its key may expire.
    let mut last: BTreeMap<bool, (RunId, Timestamp)> = BTreeMap::new();
    for timed in &facts.history.events {
        let (run, is_extended, requested_at, deduplicated) = match &timed.event {
            Event::Entry { index, time, .. } => {
                stamps.insert(*index, *time);
                seen.push((timed.t, *time));
                continue;
            }
            Event::Work(WorkEvent::DedupTrigger { run, is_extended, sent_at: asked, deduplicated }) => {
                (*run, *is_extended, *asked, *deduplicated)
            }
            _ => continue,
        };
        let is_same_run = last.get(&is_extended).is_some_and(|(before, _)| *before == run);
        report.check(deduplicated || !is_same_run, timed.t, || {
            format!("run {run} was returned a second time without being marked as deduplicated")
        });
        let Some(created_at) = stamps.get(&run.place().index()).copied() else { continue };
        // A request is applied no earlier than the last entry applied before it was sent.
        let applied_before = seen.partition_point(|(t, _)| *t <= requested_at);
        let triggered_at = seen[..applied_before].last().map_or(created_at, |(_, time)| (*time).max(created_at));
        match last.get(&is_extended) {
            Some((before, until)) if *before != run => report.check(created_at >= *until, timed.t, || {
                format!(
                    "run {run} was created at {created_at}, although run {before} held the deduplication key \
                     until {until}"
                )
            }),
            Some(_) if !is_extended => {
                report.check(triggered_at < created_at.saturating_add(DEDUP_TTL), timed.t, || {
                    format!(
                        "run {run} was created at {created_at}, and still held its deduplication key at \
                     {triggered_at}, after it should have expired"
                    )
                })
            }
            _ => {}
        }
        let since = if is_extended { triggered_at } else { created_at };
        // No worker claims these runs, and a missed run releases its key.
        let missed = created_at.saturating_add(crate::workload::workers::DEDUP_START_BY);
        last.insert(is_extended, (run, since.saturating_add(DEDUP_TTL).min(missed)));
    }
}

/// Checks deduplication that replaces runs. A new run cancels the previous one only while that run holds the key, and
/// the cancelled run names its replacement. The oldest runs may be missing from the history.
fn check_replacing_keys(facts: &Facts, report: &mut Report) {
    let reserved = facts.history.events.iter().filter_map(|timed| match &timed.event {
        Event::Work(WorkEvent::ReplaceableRun { run, at, state, replaced_by }) => {
            Some((*run, (*at, *state, *replaced_by)))
        }
        _ => None,
    });
    let reserved: BTreeMap<RunId, (Timestamp, RunState, Option<RunId>)> = reserved.collect();
    let mut later = reserved.iter().skip(1);
    for (run, (at, state, replaced_by)) in &reserved {
        let (successor, next) = later.next().map(|(successor, (next, ..))| (*successor, *next)).unzip();
        let must_be_replaced = next.is_some_and(|next| next < at.saturating_add(DEDUP_TTL));
        report.check(*replaced_by == successor.filter(|_| must_be_replaced), facts.history.end(), || {
            format!("run {run} has replaced_by {replaced_by:?}, but the next run with its key was {successor:?}")
        });
        report.check((*state == RunState::Cancelled) == must_be_replaced, facts.history.end(), || {
            format!(
                "run {run}, created at {at}, is {}, but the next run with its key was created at {next:?}",
                state.as_str()
            )
        });
    }
}

/// Checks that a repeated request returns the same run for as long as the first is remembered, by log time. This covers
/// idempotency keys, runs that have started, and replayed dead letters.
fn check_repeated_requests(facts: &Facts, report: &mut Report) {
    let mut stamps: BTreeMap<u64, Timestamp> = BTreeMap::new();
    for timed in &facts.history.events {
        match &timed.event {
            Event::Entry { index, time, .. } => drop(stamps.insert(*index, *time)),
            Event::Work(WorkEvent::RepeatedRequest { run, returned: told, lasts_ms }) => {
                let [first, next] = [run, told].map(|run| stamps.get(&run.place().index()).copied());
                let Some((first, next)) = first.zip(next) else { continue };
                let until = first.saturating_add(Millis(*lasts_ms));
                report.check(run == told || next >= until, timed.t, || {
                    format!(
                        "a repeat of the request for run {run} created run {told} at {next}, but should have \
                         been deduplicated until {until}"
                    )
                });
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::RunState::{self, Cancelled, Missed};

    use super::super::testing::*;
    use crate::history::WorkEvent;

    const NAME: &str = "shared_keys";

    fn posted(fire: u64, number: u64, asked_ms: u64) -> WorkEvent {
        WorkEvent::PayloadDedupTrigger { run: run(fire), number, sent_at: asked_ms * 1000 }
    }

    #[test]
    fn one_deduplication_key_yields_one_run() {
        let first = || Script::new().at(100).work(posted(3, 7, 100));
        accepts(NAME, first().work(posted(3, 7, 200)).work(posted(4, 8, 300)));
        refuses(NAME, first().work(posted(4, 7, 200)));
        not_applicable(NAME, Script::new());
    }

    #[test]
    fn deduplication_key_expires_after_its_ttl() {
        // Entry 3 creates the first run at 1 s. Duplicates follow at `duplicates_ms`, and the last trigger, at
        // `last_ms`, returns the run of `entry`.
        let triggers = |is_extended, duplicates_ms: &[u64], last_ms: u64, entry| {
            let trigger = |fire, ms| {
                let deduplicated = fire == 3 && ms > 1000;
                WorkEvent::DedupTrigger { run: run(fire), is_extended, sent_at: ms * 1000, deduplicated }
            };
            let mut script = Script::new().at(1000).entry(3).work(trigger(3, 1000));
            for (position, ms) in duplicates_ms.iter().enumerate() {
                script = script.at(*ms).entry(4 + position as u64).work(trigger(3, *ms));
            }
            script.at(last_ms).entry(9).work(trigger(entry, last_ms))
        };
        accepts(NAME, triggers(false, &[], 6999, 3));
        refuses(NAME, triggers(false, &[], 7000, 3));
        accepts(NAME, triggers(false, &[4000], 7000, 9));
        refuses(NAME, triggers(false, &[4000], 6999, 9));
        refuses(
            NAME,
            triggers(false, &[], 3000, 3).edit_last(|work| {
                if let WorkEvent::DedupTrigger { deduplicated, .. } = work {
                    *deduplicated = false;
                }
            }),
        );
        // Each duplicate extends the key.
        accepts(NAME, triggers(true, &[4000], 10_000, 9));
        refuses(NAME, triggers(true, &[4000], 9999, 9));
    }

    #[test]
    fn run_is_replaced_only_while_it_holds_the_key() {
        let history = |first: RunState, next_s: i64, last: RunState, replaced_by| {
            let reserved = |fire, at_s, state, replaced_by: Option<u64>| {
                let replaced_by = replaced_by.map(run);
                WorkEvent::ReplaceableRun { run: run(fire), at: second(at_s), state, replaced_by }
            };
            Script::new().work(reserved(4, next_s, last, None)).work(reserved(3, 1, first, replaced_by))
        };
        let two = |first, next_s: i64, last| history(first, next_s, last, (next_s < 7).then_some(4));
        accepts(NAME, two(Cancelled, 6, Missed));
        refuses(NAME, two(Missed, 6, Missed));
        accepts(NAME, two(Missed, 7, Missed));
        refuses(NAME, two(Cancelled, 7, Missed));
        refuses(NAME, two(Missed, 7, Cancelled));
        refuses(NAME, history(Cancelled, 6, Missed, None));
        refuses(NAME, history(Missed, 7, Missed, Some(4)));
    }

    #[test]
    fn repeated_request_returns_the_same_run() {
        let repeated = |repeated, ms| {
            let script = Script::new().at(1000).entry(3).at(ms).entry(4);
            script.work(WorkEvent::RepeatedRequest { run: run(3), returned: run(repeated), lasts_ms: 6000 })
        };
        accepts(NAME, repeated(3, 2000));
        refuses(NAME, repeated(4, 6999));
        accepts(NAME, repeated(4, 7000));
    }

    #[test]
    fn runs_with_one_rate_key_start_apart() {
        let two = |starts_ms| {
            let script = Script::new().at(100).work(posted(3, 7, 100)).work(posted(4, 8, 100));
            script.at(110).claimed("x", 3, 20, 1, 100).at(starts_ms).claimed("x", 4, 21, 1, 100)
        };
        accepts(NAME, two(600));
        refuses(NAME, two(590));
    }
}
