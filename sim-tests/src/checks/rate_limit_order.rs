//! Checks that rate limits release runs neither too early nor too late, using the log's record of each run's moves.
//!
//! - A rate-limited run leaves its wait queue no sooner than the next rate slot, by log time. In a calm period it also
//!   leaves promptly, even if runs ahead of it were removed.
//! - Workers get no more runs from a queue than its rate allows, even when they claim in batches. The checker models
//!   this with a token bucket.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{Millis, Rate, RunId, Timestamp};

use super::allowances;
use super::index::Facts;
use super::report::Report;
use crate::history::{Event, RunStage, StageChange, WorkEvent};
use crate::verdict::Finding;
use crate::workload::workers::{REORDER_QUEUE, REORDER_SPACING};

/// How late a rate slot may be used without delaying the slots after it.
const SLOT_TOLERANCE: Millis = Millis(50);
/// A queue's burst allowance is the number of runs that its rate allows in this time, and at least one.
const BURST_WINDOW: Millis = Millis(250);

pub fn check(facts: &Facts) -> Finding {
    let (mut report, mut wait_queue) = (Report::new("paced_lines"), WaitQueue::default());
    let mut buckets: BTreeMap<&str, TokenBucket> = BTreeMap::new();
    for timed in &facts.history.events {
        match &timed.event {
            Event::Work(WorkEvent::QueueConfigured { queue, settings }) => {
                let full = settings.rate.map(|rate| TokenBucket { rate, deficit: 0, at: Timestamp::MIN });
                buckets.extend(full.map(|bucket| (queue.as_str(), bucket)));
            }
            Event::Work(WorkEvent::StageChanged(moved)) if moved.queue == REORDER_QUEUE => {
                wait_queue.on_move(timed.t, moved, facts, &mut report);
            }
            Event::Work(WorkEvent::StageChanged(moved)) if moved.to == RunStage::Worker => {
                if let Some(bucket) = buckets.get_mut(moved.queue.as_str()) {
                    let is_allowed = bucket.take(moved.at);
                    report.check(is_allowed, timed.t, || {
                        format!(
                            "run {} went to a worker although queue {} had reached its rate of {}",
                            moved.run, moved.queue, bucket.rate
                        )
                    });
                }
            }
            _ => {}
        }
    }
    report.finish_if_any("rate-limited runs")
}

/// A token bucket that models a queue's rate limit.
struct TokenBucket {
    rate: Rate,
    /// The tokens missing from a full bucket. A run costs `rate.per` tokens (in milliseconds), and each millisecond
    /// refills `rate.count`.
    deficit: u64,
    at: Timestamp,
}

impl TokenBucket {
    /// Takes the tokens for one run, and returns whether the bucket had enough.
    fn take(&mut self, at: Timestamp) -> bool {
        let (count, cost) = (u64::from(self.rate.count), self.rate.per.0);
        let refilled = at.since(self.at).0.saturating_mul(count);
        self.deficit = self.deficit.saturating_sub(refilled) + cost;
        self.at = at;
        self.deficit <= cost.max(BURST_WINDOW.0 * count)
    }
}

#[derive(Default)]
struct WaitQueue {
    /// When each waiting run joined the queue.
    waiting: BTreeMap<RunId, u64>,
    /// Runs with a slot reserved in advance, as at older feature levels.
    reserved: BTreeSet<RunId>,
    /// The true time and the log time of the last release, if the next slot can be derived from it.
    last_release: Option<(u64, Timestamp)>,
}

impl WaitQueue {
    fn on_move(&mut self, t: u64, moved: &StageChange, facts: &Facts, report: &mut Report) {
        let (run, waiting_since) = (moved.run, self.waiting.remove(&moved.run));
        match moved.to {
            RunStage::WaitQueue => {
                self.waiting.insert(run, waiting_since.unwrap_or(t));
            }
            RunStage::Queue => {
                if let (Some(since), Some((released_at, at))) = (waiting_since, self.last_release) {
                    let interval = moved.at.since(at);
                    report.check(interval.0 + SLOT_TOLERANCE.0 >= REORDER_SPACING.0, t, || {
                        format!("run {run} was released only {interval} after the previous run")
                    });
                    let eligible_at = since.max(released_at + REORDER_SPACING.0 * 1000);
                    report.check(
                        t <= eligible_at + facts.allow(allowances::RATE_SLOT) || !facts.is_calm(eligible_at, t),
                        t,
                        || format!("run {run} waited {} µs beyond its rate slot", t - eligible_at),
                    );
                }
                self.last_release = (!self.reserved.contains(&run)).then_some((t, moved.at));
            }
            RunStage::Inactive if waiting_since.is_none() => {
                self.reserved.insert(run);
                self.last_release = None;
            }
            RunStage::Inactive | RunStage::RateWait | RunStage::Worker => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::QueueSettings;

    use super::super::testing::*;
    use super::*;
    use crate::plan::Fault;

    const NAME: &str = "paced_lines";

    fn moved(script: Script, ms: u64, fire: u64, to: RunStage) -> Script {
        let (run, queue, at) = (run(fire), REORDER_QUEUE.into(), millis(ms.cast_signed()));
        script.at(ms).work(WorkEvent::StageChanged(StageChange { run, queue, priority: 0, at, to, since: None }))
    }

    /// Releases one run at second 10, and queues two more.
    fn two_waiting(script: Script) -> Script {
        let script = moved(script, 10_000, 3, RunStage::Queue);
        moved(moved(script, 10_010, 4, RunStage::WaitQueue), 10_020, 5, RunStage::WaitQueue)
    }

    #[test]
    fn run_is_released_at_the_next_slot() {
        let second = |ms| moved(two_waiting(Script::new()), ms, 4, RunStage::Queue);
        accepts(NAME, second(10_450));
        refuses(NAME, second(10_449));
        accepts(NAME, second(10_900));
        refuses(NAME, second(10_901));
        accepts(NAME, second(10_940).slow());
        refuses(NAME, second(10_941).slow());
        accepts(NAME, moved(two_waiting(Script::new().begin(0, Fault::LeaderInMinority)), 12_000, 4, RunStage::Queue));
        not_applicable(NAME, moved(Script::new(), 10_000, 3, RunStage::Queue));
    }

    #[test]
    fn workers_get_no_more_than_the_rate_allows() {
        let taken = |rate: &str, times: &[u64]| {
            let settings = QueueSettings { rate: Some(rate.parse().unwrap()), ..QueueSettings::default() };
            let ruled = Script::new().work(WorkEvent::QueueConfigured { queue: "mail".into(), settings });
            times.iter().zip(3..).fold(ruled, |script, (ms, fire)| script.at(*ms).moved(fire, 0, RunStage::Worker))
        };
        accepts(NAME, taken("4/s", &[1000, 1250, 1500]));
        refuses(NAME, taken("4/s", &[1000, 1249]));
        accepts(NAME, taken("12/s", &[1000, 1000, 1000, 1084]));
        refuses(NAME, taken("12/s", &[1000, 1000, 1000, 1083]));
        refuses(NAME, taken("12/s", &[1000, 1000, 1000, 1030, 1030]));
    }

    #[test]
    fn run_that_leaves_the_queue_uses_no_slot() {
        let left = || moved(two_waiting(Script::new()), 10_100, 4, RunStage::Inactive);
        accepts(NAME, moved(left(), 10_500, 5, RunStage::Queue));
        refuses(NAME, moved(left(), 11_000, 5, RunStage::Queue));
    }

    #[test]
    fn next_slot_is_unknown_after_a_reserved_slot() {
        let timed = moved(moved(two_waiting(Script::new()), 10_030, 6, RunStage::Inactive), 10_500, 6, RunStage::Queue);
        not_applicable(NAME, moved(timed, 12_000, 4, RunStage::Queue));
    }
}
